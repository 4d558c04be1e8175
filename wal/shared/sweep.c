/* SPDX-License-Identifier: Apache-2.0 */
/* What keeps the trunk going, and short. An idle lane would hold its oldest segment for ever. So
 * while the trunk is longer than twice of what counts in it, and two segments, a sweep goes along
 * its front and writes what still counts to the end once more.
 *
 *     | swept: to be freed | a . . b . . . a . . c . . . | copies: a b
 *
 * Invariant: the front is given up only when the copies, and whatever has made the rest void, are
 * durable. */
#include "wal/shared/lanes.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <string.h>

#define STEP_BYTES (128u << 10) /* and twice of what was written since the last step */
#define MOST_BYTES (8u << 20)
#define STUCK_MS   10000u

/* The LSN of the first record that has not been swept. */
static uint64_t front(const struct rguard_shared *s)
{
    const struct wal_locator *next = rguard__wal_index_get(&s->trunk->index, s->swept + 1);
    return next != NULL ? next->lsn : s->trunk->end;
}

static bool is_long(const struct rguard_shared *s)
{
    return s->trunk->end - front(s) > 2 * (s->live + s->trunk->options.segment_bytes);
}

static bool frees_a_segment(const struct rguard_shared *s)
{
    const struct wal_segments *all = &s->trunk->segments;
    return s->swept > s->trunk->base_index && all->n > 1 && front(s) >= all->v[1].first_lsn;
}

static bool is_due(const struct rguard_shared *s)
{
    return s->failed == 0 && s->durable >= s->copied && (is_long(s) || frees_a_segment(s)) &&
           (s->stuck == 0 || rguard__wal_now_ms(s->trunk) >= s->again_ms);
}

/* For a record that cannot be read: an ENTRY that counts has to stay until its lane gives it up. */
static int pass_unread(struct rguard_shared *s, uint64_t at, int error)
{
    for (size_t i = 0; i < s->n; i++) {
        struct lane *l = s->lanes[i].lane;
        if (l->state_at == at) {
            return rguard__write_state(l);
        }
        for (size_t k = 0; k < places_of(l); k++) {
            if (l->places[k].at == at) {
                return error;
            }
        }
    }
    return 0;
}

static int pass(struct rguard_shared *s, uint64_t at)
{
    struct trunk_record r;
    int rc = rguard__trunk_read(s, at, &r);
    if (rc != 0) {
        return pass_unread(s, at, rc);
    }
    struct lane *l = rguard__lane_find(s, r.lane);
    if (l != NULL && l->state_at == at) {
        return rguard__write_state(l);
    }
    const struct place *p = r.type == LANE_ENTRY ? place_in(l, r.entry.index) : NULL;
    if (p == NULL || p->at != at || RGUARD_TEST_OFF("lane_copy")) {
        return 0;
    }
    struct write *w = rguard__write_new(l, 1, r.len);
    if (w == NULL) {
        return -ENOMEM;
    }
    memcpy(rguard__write_add(w, LANE_ENTRY, r.len), r.bytes, r.len);
    w->copies = at;
    return rguard__write_begin(w);
}

static int step(struct rguard_shared *s)
{
    const uint64_t bytes = STEP_BYTES + 2 * (s->trunk->end - s->stepped_lsn);
    const uint64_t until = front(s) + (bytes < MOST_BYTES ? bytes : MOST_BYTES);
    int rc = frees_a_segment(s) ? rguard_wal_truncate_prefix(s->trunk, s->swept) : 0;
    bool goes_on = is_long(s);
    while (rc == 0 && goes_on && s->swept < s->durable && front(s) < until) {
        rc = pass(s, s->swept + 1);
        s->swept += rc == 0;
    }
    s->copied = s->trunk->tail_index;
    s->stepped_lsn = s->trunk->end;
    return rc;
}

void rguard__shared_process(struct rguard_shared *s)
{
    if (is_due(s)) {
        s->stuck = step(s);
        s->again_ms = rguard__wal_now_ms(s->trunk) + STUCK_MS;
    } else if (!is_long(s)) {
        s->stepped_lsn = s->trunk->end;
    }
    if (rguard_wal_process(s->trunk) != 0) {
        (void)rguard__shared_flush(s); /* tells the lanes */
    }
    if (s->unload_ms != 0 && rguard__wal_now_ms(s->trunk) >= s->unload_ms) {
        s->unload_ms = 0;
        for (size_t i = 0; i < s->n; i++) {
            rguard__lane_unload(s->lanes[i].lane);
        }
    }
}

int rguard__shared_timeout_ms(const struct rguard_shared *s)
{
    int ms = rguard_wal_timeout_ms(s->trunk);
    return ms != 0 && is_due(s) ? 1 : ms;
}

int rguard__shared_stuck(const struct rguard_shared *s)
{
    return s->stuck;
}
