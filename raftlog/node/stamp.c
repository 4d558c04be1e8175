/* SPDX-License-Identifier: Apache-2.0 */
/* This file reads and writes the stamps of a command. stamp.h has their format. */
#include "raftlog/node/stamp.h"

#include "guard/support/testing.h"

#include <sys/param.h>

/* These describe the time as one little-endian u64. */
#define TAG        UINT64_C(0xbc1f5)
#define TAG_MASK   UINT64_C(0xfffff)
#define IS_ALONE   (UINT64_C(1) << 20)
#define TIME_SHIFT 21
#define LATEST_MS  (int64_t)(UINT64_MAX >> TIME_SHIFT) /* This is in the year 2248. */

void rguard__time_write(uint8_t *to, const struct rguard_content *c)
{
    const int64_t ms = MAX(MIN(c->time_ms, LATEST_MS), 1);
    rguard__put64(to, (uint64_t)ms << TIME_SHIFT | (c->cmd == NULL ? IS_ALONE : 0) | TAG);
}

struct iovec rguard__command_bytes(const struct raft_buffer *buf)
{
    const size_t id = rguard__has_request_id(buf) ? RGUARD_REQUEST_ID_BYTES : 0;
    const size_t head = MIN(RGUARD_ENVELOPE_BYTES + id, buf->len);
    return (struct iovec){(uint8_t *)buf->base + head, buf->len - head};
}

bool rguard__has_time_tag(struct iovec bytes)
{
    const uint64_t word = bytes.iov_len >= RGUARD_TIME_BYTES ? rguard__get64(bytes.iov_base) : 0;
    return (word & TAG_MASK) == TAG &&
           ((word & IS_ALONE) == 0 || bytes.iov_len == RGUARD_TIME_BYTES);
}

/* Takes the time off the command of @c, which begins with one. */
static void take_time(struct rguard_content *c)
{
    const uint64_t word = rguard__get64(c->cmd);
    const bool is_alone = (word & IS_ALONE) != 0;
    c->time_ms = (int64_t)(word >> TIME_SHIFT);
    c->cmd = is_alone ? NULL : (const uint8_t *)c->cmd + RGUARD_TIME_BYTES;
    c->len -= RGUARD_TIME_BYTES;
}

struct rguard_content rguard__content(const struct rguard_engine *e, const struct raft_buffer *buf)
{
    struct rguard_request_id t = {.version = 0};
    (void)rguard__request_id_read(buf, &t);
    const struct iovec bytes = rguard__command_bytes(buf);
    struct rguard_content c = {.cmd = bytes.iov_base, .len = bytes.iov_len, .version = t.version};
    if (rguard__wants_time(e, c.version) && rguard__has_time_tag(bytes)) {
        take_time(&c);
    }
    return c;
}

struct rguard_compared rguard__compared(const struct rguard_engine *e,
                                        const struct rguard_content *c)
{
    RGUARD_TEST_ASSERT(c->cmd != NULL);
    const bool has_stamp = c->version >= e->stamp_version && c->len >= e->stamp_bytes;
    const size_t n = has_stamp && !RGUARD_TEST_OFF("stamp_bytes") ? (size_t)e->stamp_bytes : 0;
    return (struct rguard_compared){n, (const uint8_t *)c->cmd + n, c->len - n};
}
