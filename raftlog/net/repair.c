/* SPDX-License-Identifier: Apache-2.0 */
/* Encodes and decodes the repair messages; repair.h has their format.
 *
 * Invariant: every length in a received message is checked against the bytes that are there. */
#include "raftlog/net/repair.h"

#include <raftguard/crc32c.h>

static uint32_t checksum(const uint8_t *head, const struct rguard_repair_msg *a)
{
    return rguard_crc32c(rguard_crc32c(0, head + 4, RGUARD_REPAIR_MSG_HEAD - 4), a->items, a->len);
}

void rguard__repair_msg_head(uint8_t head[RGUARD_REPAIR_MSG_HEAD],
                             const struct rguard_repair_msg *a)
{
    uint8_t *p = rguard__put64(rguard__put32(head + 4, a->kind), a->cluster);
    rguard__put64(rguard__put64(rguard__put64(p, a->echo), a->term), a->index);
    rguard__put32(head, checksum(head, a));
}

/* Tells whether the items of @a are complete, of the right type for its kind, and not too many. */
static bool items_are_complete(struct rguard_repair_msg a)
{
    struct rguard_want want;
    struct rguard_copy copy;
    for (unsigned i = 0; i < RGUARD_MOST_WANTS && a.len > 0; i++) {
        if (!(a.kind == RGUARD_REPAIR_MSG_WANTS && rguard__want_next(&a, &want)) &&
            !(a.kind == RGUARD_REPAIR_MSG_COPIES && rguard__copy_next(&a, &copy))) {
            return false;
        }
    }
    return a.len == 0;
}

bool rguard__repair_msg_decode(const uint8_t *body, size_t len, struct rguard_repair_msg *a)
{
    if (len < RGUARD_REPAIR_MSG_HEAD) {
        return false;
    }
    *a = (struct rguard_repair_msg){.kind = rguard__get32(body + 4),
                                    .cluster = rguard__get64(body + 8),
                                    .echo = rguard__get64(body + 16),
                                    .term = rguard__get64(body + 24),
                                    .index = rguard__get64(body + 32),
                                    .items = body + RGUARD_REPAIR_MSG_HEAD,
                                    .len = len - RGUARD_REPAIR_MSG_HEAD};
    return rguard__get32(body) == checksum(body, a) && items_are_complete(*a);
}

void rguard__want_put(uint8_t *p, struct rguard_want want)
{
    rguard__put64(rguard__put64(rguard__put64(p, want.index), want.anchor), want.term);
}

void rguard__copy_put(uint8_t *p, const struct rguard_copy *c)
{
    p = rguard__put64(rguard__put64(p, c->record.index), c->record.term);
    rguard__put32(rguard__put32(rguard__put64(p, c->prev_term), c->record.type), c->record.len);
}

bool rguard__want_next(struct rguard_repair_msg *a, struct rguard_want *want)
{
    const uint8_t *p = a->items;
    if (a->len < RGUARD_WANT_BYTES) {
        return false;
    }
    *want = (struct rguard_want){rguard__get64(p), rguard__get64(p + 8), rguard__get64(p + 16)};
    a->items += RGUARD_WANT_BYTES;
    a->len -= RGUARD_WANT_BYTES;
    return true;
}

bool rguard__copy_next(struct rguard_repair_msg *a, struct rguard_copy *c)
{
    const uint8_t *p = a->items;
    if (a->len < RGUARD_COPY_HEAD || rguard__get32(p + 28) > a->len - RGUARD_COPY_HEAD) {
        return false;
    }
    *c = (struct rguard_copy){.record = {.index = rguard__get64(p),
                                         .term = rguard__get64(p + 8),
                                         .type = rguard__get32(p + 24),
                                         .len = rguard__get32(p + 28),
                                         .data = p + RGUARD_COPY_HEAD},
                              .prev_term = rguard__get64(p + 16)};
    a->items += (size_t)RGUARD_COPY_HEAD + c->record.len;
    a->len -= (size_t)RGUARD_COPY_HEAD + c->record.len;
    return true;
}
