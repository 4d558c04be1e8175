/* SPDX-License-Identifier: Apache-2.0 */
/* The frames by which members help one whose directory is damaged.
 *
 *     frame    {crc32c of the rest u32, kind u32, cluster u64, echo u64, term u64, index u64, items}
 *
 *     kind     term, index                          items
 *     WANTS                                         {index, anchor, term u64}
 *     COPIES   index: the last want it looked at    {index, term, term before u64, type, len u32, data}
 *     MAY_I
 *     YOU_MAY  term: the leader's
 *     ENDS_ASK term: the asker's
 *     ENDS     of its last entry
 *     LEADS    the same, from a leader of the asker's term or a later one
 *     LOST     in the place of ENDS, from a member that is damaged or returning
 *
 * An answer repeats the echo of its question, which is used once. */
#ifndef RGUARD_RAFTLOG_AID_H
#define RGUARD_RAFTLOG_AID_H

#include "raftlog/net/wire.h"
#include "wal/repair/member.h"

#define RGUARD_AID_HEAD   40u
#define RGUARD_WANT_BYTES 24u
#define RGUARD_COPY_HEAD  32u
#define RGUARD_MOST_WANTS 256u

enum {
    RGUARD_AID_WANTS = 1,
    RGUARD_AID_COPIES,
    RGUARD_AID_MAY_I,
    RGUARD_AID_YOU_MAY,
    RGUARD_AID_ENDS_ASK,
    RGUARD_AID_ENDS,
    RGUARD_AID_LEADS,
    RGUARD_AID_LOST
};

struct rguard_aid
{
    uint32_t kind;
    uint64_t cluster, echo, term, index;
    const uint8_t *items;
    size_t len;
};

struct rguard_copy
{
    struct rguard_wal_record record;
    uint64_t prev_term;
};

void rguard__aid_head(uint8_t head[RGUARD_AID_HEAD], const struct rguard_aid *a);
/* False: it is damaged, or its items are not whole. */
bool rguard__aid_read(const uint8_t *body, size_t len, struct rguard_aid *a);

void rguard__want_put(uint8_t *p, struct rguard_want want);
/* All but the data. */
void rguard__copy_put(uint8_t *p, const struct rguard_copy *c);
/* These take the next item off @a. False: there is none. */
bool rguard__want_next(struct rguard_aid *a, struct rguard_want *want);
bool rguard__copy_next(struct rguard_aid *a, struct rguard_copy *c);

#endif
