/* SPDX-License-Identifier: Apache-2.0 */
/* A command may begin with stamps, which differ between the tries of one request:
 *
 *     envelope [request id] [time] [engine.stamp_bytes] the rest
 *                                  `------ apply() gets this ---'
 *
 *     time = {0xf5 u8, 0xc1 u8, and a u48 of: 0xb in 4 bits, is alone in 1, ms since 1970 in 43}
 *
 * The leader writes the time for RGUARD_ENGINE_TIME (replica/time/stamps.c). A time that is alone has no command.
 * No UTF-8 text has the first two bytes of the tag, and few numbers do.
 *
 * Invariant: the stamps of an entry follow from its bytes and from the engine's settings, never from a state. */
#ifndef RGUARD_RAFTLOG_NODE_STAMP_H
#define RGUARD_RAFTLOG_NODE_STAMP_H

#include "raftlog/node/node.h"

#define RGUARD_TIME_BYTES 8u
/* engine.stamp_bytes is at most this. */
#define RGUARD_MOST_STAMP_BYTES 256u

/* This struct is what an entry has for the engine. */
struct rguard_content
{
    /* This is the command as it was submitted. It is NULL if the entry has only a time. */
    const void *cmd;
    size_t len;
    int64_t time_ms;  /* This is 0 if the entry has no time. */
    uint16_t version; /* The entry needs this engine.version. */
};

/* Two commands count as the same if they are equally long, and have the same @len bytes after their stamps. */
struct rguard_compared
{
    size_t stamp_bytes;
    const void *bytes;
    size_t len;
};

/* Returns the engine's settings for the time as one number: 0 without a time, and else engine.stamp_version plus 1. */
static inline uint32_t rguard__time_setting(const struct rguard_engine *e)
{
    return (e->flags & RGUARD_ENGINE_TIME) != 0 ? (uint32_t)e->stamp_version + 1 : 0;
}
/* Tells whether an engine with this @setting wants a time in the entries that need this @version of it. */
static inline bool rguard__setting_has_time(uint32_t setting, uint64_t version)
{
    return setting != 0 && version + 1 >= setting;
}
static inline bool rguard__wants_time(const struct rguard_engine *e, uint64_t version)
{
    return rguard__setting_has_time(rguard__time_setting(e), version);
}
/* Returns how many bytes an entry of the engine @e may have before its command, which @has_id or not. */
static inline size_t rguard__head_bytes(const struct rguard_engine *e, bool has_id)
{
    const bool has_time = (e->flags & RGUARD_ENGINE_TIME) != 0;
    /* Only a request id can name a version. */
    const bool needs_id = has_id || (has_time && e->stamp_version > 0);
    return RGUARD_ENVELOPE_BYTES + (needs_id ? RGUARD_REQUEST_ID_BYTES : 0) +
           (has_time ? RGUARD_TIME_BYTES : 0);
}
/* Writes the time of @c to the RGUARD_TIME_BYTES at @to. A time that does not fit becomes the nearest that does. */
void rguard__time_write(uint8_t *to, const struct rguard_content *c);
/* Returns the bytes behind the envelope and the request id in the buffer @buf of a command, with any time. */
struct iovec rguard__command_bytes(const struct raft_buffer *buf);
/* Tells whether an engine that wants a time would find one in these @bytes. */
bool rguard__has_time_tag(struct iovec bytes);
/* Returns what the buffer @buf of a command has for the engine @e. Its checksum need not be right. */
struct rguard_content rguard__content(const struct rguard_engine *e, const struct raft_buffer *buf);
/* Returns the bytes by which the command of @c is compared with others. */
struct rguard_compared rguard__compared(const struct rguard_engine *e,
                                        const struct rguard_content *c);

#endif
