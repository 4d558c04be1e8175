/* SPDX-License-Identifier: Apache-2.0 */
/* The repair messages, by which peers help a member whose directory is damaged. protocol/repair.c
 * and protocol/vote_floor.c use them.
 *
 *     message   {crc32c of the rest u32, kind u32, cluster, echo, term, index u64} items
 *     want      {index, anchor, term u64}
 *     copy      {index, term, previous term u64, type, len u32} data
 *
 * A *want* requests the record at `index`. Its anchor is the index of that record or a later one,
 * whose `term` the asker still knows. By Log Matching, a peer that holds the anchor has the right
 * record. A *copy* is a record that a peer supplies.
 *
 * A reply repeats the echo of its request. No echo is used for two different requests. */
#ifndef RGUARD_RAFTLOG_NET_REPAIR_H
#define RGUARD_RAFTLOG_NET_REPAIR_H

#include "raftlog/net/codec.h"
#include "wal/repair/member.h"

/* These are the encoded lengths in bytes of a repair message's head, of the request for one record,
 * and of a supplied record without its data. */
#define RGUARD_REPAIR_MSG_HEAD 40u
#define RGUARD_WANT_BYTES      24u
#define RGUARD_COPY_HEAD       32u
/* A repair message requests or supplies at most this many records. */
#define RGUARD_MOST_WANTS 256u

/* These are the kinds of repair messages. */
enum {
    /* The sender requests missing records. Each item is a struct rguard_want. */
    RGUARD_REPAIR_MSG_WANTS = 1,
    /* The items are copies of requested records. `index` is that of the last requested record that
     * the sender has looked for. */
    RGUARD_REPAIR_MSG_COPIES,
    /* The sender asks the leader for a grant to discard its log and re-sync. */
    RGUARD_REPAIR_MSG_RESYNC_REQUEST,
    /* The leader of `term` allows the receiver to discard its log and re-sync. */
    RGUARD_REPAIR_MSG_RESYNC_GRANT,
    /* The sender, which is in `term`, asks where the receiver's log ends. */
    RGUARD_REPAIR_MSG_ENDS_ASK,
    /* The sender's last entry has this `term` and `index`. */
    RGUARD_REPAIR_MSG_ENDS,
    /* The sender's last entry has this `term` and `index`, and the sender leads in the asker's term
     * or a later one. */
    RGUARD_REPAIR_MSG_LEADS,
    /* The sender is damaged or recovering, so it cannot say where its log ended. */
    RGUARD_REPAIR_MSG_LOST
};

/* A decoded repair message. `items` points to `len` encoded bytes that the struct does not own. */
struct rguard_repair_msg
{
    uint32_t kind;
    uint64_t cluster, echo, term, index;
    const uint8_t *items;
    size_t len;
};

/* A log record that a peer supplies, with the term of the record before it. */
struct rguard_copy
{
    struct rguard_wal_record record;
    uint64_t prev_term;
};

/* Encodes the head of @a. Its checksum also covers the items, which are sent right after it. */
void rguard__repair_msg_head(uint8_t head[RGUARD_REPAIR_MSG_HEAD],
                             const struct rguard_repair_msg *a);
/* Decodes a repair message, whose items then point into @body. Returns false if the checksum is
 * wrong or the items are malformed. */
bool rguard__repair_msg_decode(const uint8_t *body, size_t len, struct rguard_repair_msg *a);

/* Encodes the request for one record into RGUARD_WANT_BYTES at @p. */
void rguard__want_put(uint8_t *p, struct rguard_want want);
/* Encodes the head of the supplied record @c into RGUARD_COPY_HEAD bytes at @p. The caller appends
 * the data. */
void rguard__copy_put(uint8_t *p, const struct rguard_copy *c);
/* Decodes the next request for a record in the message @a and advances past it. Returns false if
 * none is left. */
bool rguard__want_next(struct rguard_repair_msg *a, struct rguard_want *want);
/* Decodes the next supplied record in the message @a and advances past it. Returns false if none is
 * left. */
bool rguard__copy_next(struct rguard_repair_msg *a, struct rguard_copy *c);

#endif
