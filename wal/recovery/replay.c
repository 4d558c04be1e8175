/* SPDX-License-Identifier: Apache-2.0 */
/* What a batch does to the index: DATA adds records, TRUNC and RESET take them away.
 *
 * Invariant: the index has no gaps. A record that is damaged has a locator all the same, without
 * bytes and with the number of its fault, so that those behind it can be found. */
#include "wal/recovery/scan.h"

#include <errno.h>

static bool push_lost(struct wal_scan *s, uint64_t n, uint64_t term, uint32_t fault)
{
    if (n > SIZE_MAX / 64 || rguard__wal_index_reserve(&s->index, (size_t)n) != 0) {
        s->error = -ENOMEM;
        return false;
    }
    struct wal_locator lost = {.term = term, .fault = fault};
    for (uint64_t i = 0; i < n; i++) {
        rguard__wal_index_push(&s->index, &lost);
    }
    return true;
}

/* The records of a batch that is as it should be. One that stands in for others leaves locators
 * without bytes where they had become void. */
static void push_records(struct wal_scan *s, const struct wal_batch_header *h, const uint8_t *batch)
{
    struct wal_index *ix = &s->index;
    const struct wal_table_row *t = rguard__wal_batch_table(batch, h);
    uint64_t first = h->n_records > 0 ? t[0].index : h->last_index + 1;
    if (!push_lost(s, first - h->first_index, 0, 0)) {
        return;
    }
    if (rguard__wal_index_reserve(ix, h->n_records) != 0) {
        s->error = -ENOMEM;
        return;
    }
    for (uint32_t i = 0; i < h->n_records; i++) {
        struct wal_locator loc = locate(&t[i], h->lsn);
        rguard__wal_index_push(ix, &loc);
    }
    if (h->n_records > 0) {
        push_lost(s, h->last_index - t[h->n_records - 1].index, 0, 0);
    }
}

static void replay_data(struct wal_scan *s, const struct wal_batch_header *h, const uint8_t *batch,
                        uint32_t fault)
{
    struct wal_index *ix = &s->index;
    bool stands_in = (h->flags & WAL_STANDS_IN) != 0;
    if (h->first_index == 0) {
        return; /* stands in for batches without records */
    }
    if (!s->anchored) {
        rguard__wal_index_clear(ix, h->first_index);
        s->anchored = true;
    } else if (h->first_index != ix->first + ix->n) {
        rguard__wal_contradiction(s, h, "record indexes have a gap or repeat");
        return;
    }
    if (h->first_term < s->last_term && !stands_in) {
        rguard__wal_contradiction(s, h, "the term decreases");
    }
    if (fault != 0) {
        /* The header bounds the number by the length, as far as it can be believed. */
        push_lost(s, h->n_records, h->first_term == h->last_term ? h->first_term : 0, fault);
        struct wal_locator *last = rguard__wal_index_get(ix, h->last_index);
        if (last != NULL) {
            last->term = h->last_term;
        }
    } else {
        push_records(s, h, batch);
    }
    s->last_index = h->last_index;
    s->last_term = h->last_term != 0 ? h->last_term : s->last_term;
}

static void replay_trunc(struct wal_scan *s, const struct wal_batch_header *h)
{
    struct wal_index *ix = &s->index;
    if (h->arg_index == 0 || (s->anchored && h->arg_index > ix->first + ix->n)) {
        rguard__wal_contradiction(s, h, "a truncation starts behind the end");
        return;
    }
    if (!s->anchored) {
        rguard__wal_index_clear(ix, h->arg_index);
        s->anchored = true;
    } else {
        rguard__wal_index_drop_from(ix, h->arg_index);
    }
    s->last_index = h->arg_index - 1;
    const struct wal_locator *loc = rguard__wal_index_get(ix, s->last_index);
    s->last_term = loc != NULL ? loc->term : 0;
}

void rguard__wal_replay(struct wal_scan *s, const struct wal_batch_header *h, const uint8_t *batch,
                        uint32_t fault)
{
    switch (h->type) {
        case WAL_DATA:
            replay_data(s, h, batch, fault);
            break;
        case WAL_TRUNC:
            replay_trunc(s, h);
            break;
        case WAL_RESET:
            rguard__wal_index_clear(&s->index, h->arg_index + 1);
            s->anchored = true;
            s->base_index = h->arg_index;
            s->base_term = h->arg_term;
            s->base_lsn = h->lsn;
            s->last_index = h->arg_index;
            s->last_term = h->arg_term;
            break;
        default: /* MARK and CLOSE say what was acknowledged, and how far the log went */
            if (!s->anchored) {
                rguard__wal_index_clear(&s->index, h->tail_index + 1);
                s->anchored = true;
                s->last_index = h->tail_index;
            }
            break;
    }
}

bool rguard__wal_bridge(struct wal_scan *s, uint64_t last, uint64_t bytes, uint32_t fault)
{
    uint64_t next = s->index.first + s->index.n;
    if (!s->anchored && last <= s->meta.base_index) {
        return true;
    }
    if (!s->anchored) {
        next = s->meta.base_index + 1;
        rguard__wal_index_clear(&s->index, next);
        s->anchored = true;
    }
    if (last < next) {
        return true;
    }
    /* A record takes at least its table row, which bounds what a wrong index can make us
     * allocate. */
    if (last - next >= bytes / sizeof(struct wal_table_row)) {
        return false;
    }
    s->last_index = last;
    return push_lost(s, last - next + 1, 0, fault);
}
