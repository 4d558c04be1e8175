/* SPDX-License-Identifier: Apache-2.0 */
/* From a trunk to its lanes, in two readings: where each begins and ends; then its records.
 *
 * The records of one lane lie far apart, and each would cost its owner a read of the device. So
 * their data stays in memory until the lane is first processed, or for a minute. */
#include "wal/shared/lanes.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#define LOADED_MS 60000u

static int read_all(struct rguard_shared *s,
                    int (*take)(struct rguard_shared *s, uint64_t at, const struct trunk_record *r))
{
    int rc = 0;
    for (uint64_t at = s->swept + 1; at <= s->durable && rc == 0; at++) {
        struct trunk_record r;
        rc = rguard__trunk_read(s, at, &r);
        rc = rc != 0 ? rc : take(s, at, &r);
    }
    return rc;
}

static void take_state(rguard_wal *w, const struct lane_state *state)
{
    w->base_index = state->base_index;
    w->base_term = w->tail_term = state->base_term;
    w->tail_index = state->last_index;
    w->meta = (struct wal_meta){.term = state->term,
                                .vote = state->vote,
                                .cluster = state->cluster,
                                .former = state->former,
                                .returning = state->returning,
                                .company = state->company,
                                .proposed = state->proposed};
}

static int take_bounds(struct rguard_shared *s, uint64_t at, const struct trunk_record *r)
{
    struct lane *l = rguard__lane_get(s, r->lane);
    if (l == NULL) {
        return -ENOMEM;
    }
    if (r->type == LANE_DELETE) {
        rguard__lane_remove(l);
    } else if (r->type == LANE_STATE) {
        take_state(&l->wal, &r->state);
        l->state_at = at;
    } else if (r->entry.index > l->wal.tail_index) {
        l->wal.tail_index = r->entry.index;
    }
    return 0;
}

static int make_places(struct rguard_shared *s)
{
    uint64_t left = s->durable - s->swept;
    for (size_t i = 0; i < s->n; i++) {
        struct lane *l = s->lanes[i].lane;
        if (l->state_at == 0 || places_of(l) > left) {
            return RGUARD_ECORRUPT;
        }
        left -= places_of(l);
        l->capacity = places_of(l) + 1;
        l->places = calloc(l->capacity, sizeof *l->places);
        if (l->places == NULL) {
            return -ENOMEM;
        }
    }
    return 0;
}

static int take_entry(struct rguard_shared *s, uint64_t at, const struct trunk_record *r)
{
    const struct lane_entry *e = &r->entry;
    struct lane *l = rguard__lane_find(s, r->lane);
    struct place *p = r->type == LANE_ENTRY ? place_in(l, e->index) : NULL;
    if (p == NULL) {
        return 0;
    }
    uint32_t len = r->len - (uint32_t)sizeof *e;
    free(p->loaded);
    *p = (struct place){at, e->term, e->type, len, e->crc, len > 0 ? malloc(len) : NULL};
    if (p->loaded != NULL) {
        memcpy(p->loaded, r->bytes + sizeof *e, len);
        l->loaded = true;
    }
    return 0;
}

static int count(struct lane *l)
{
    for (size_t i = 0; i < places_of(l); i++) {
        if (l->places[i].at == 0 || l->places[i].term < l->wal.tail_term) {
            return RGUARD_ECORRUPT;
        }
        l->wal.tail_term = l->places[i].term;
        l->shared->live += cost_of(l->places[i].len);
    }
    return 0;
}

/* The trunk has been cut (rguard_wal_drop_tail()): any lane may have lost what it had promised. */
static int pass_on_loss(struct rguard_shared *s)
{
    const struct rguard_wal_member whole = {.size = sizeof whole};
    if (s->trunk->meta.returning == 0 || RGUARD_TEST_OFF("lane_loss")) {
        return 0;
    }
    for (size_t i = 0; i < s->n; i++) {
        struct lane *l = s->lanes[i].lane;
        l->wal.meta.returning = s->trunk->meta.returning;
        l->wal.meta.company |= l->wal.meta.cluster == 0;
        (void)rguard__write_state(l); /* the flush reports a failure */
    }
    int rc = rguard__shared_flush(s);
    return rc != 0 ? rc : rguard_wal_member_set(s->trunk, &whole);
}

static int load(struct rguard_shared *s)
{
    int rc = read_all(s, take_bounds);
    rc = rc != 0 ? rc : make_places(s);
    rc = rc != 0 ? rc : read_all(s, take_entry);
    for (size_t i = 0; i < s->n && rc == 0; i++) {
        rc = count(s->lanes[i].lane);
    }
    return rc != 0 ? rc : pass_on_loss(s);
}

int rguard__shared_open(rguard_wal *trunk, void (*wake)(void *owner), struct rguard_shared **out)
{
    struct rguard_shared *s = malloc(sizeof *s);
    if (s == NULL) {
        return -ENOMEM;
    }
    *s = (struct rguard_shared){.trunk = trunk,
                                .wake = wake,
                                .swept = trunk->base_index,
                                .durable = trunk->tail_index,
                                .stepped_lsn = trunk->end};
    int rc = load(s);
    if (rc != 0) {
        rguard__shared_close(s);
        return rc;
    }
    s->unload_ms = rguard__wal_now_ms(trunk) + LOADED_MS;
    *out = s;
    return 0;
}

void rguard__shared_close(struct rguard_shared *s)
{
    if (s == NULL) {
        return;
    }
    (void)rguard__shared_flush(s);
    while (s->n > 0) {
        rguard__lane_remove(s->lanes[s->n - 1].lane);
    }
    free(s->lanes);
    free(s->buf);
    free(s);
}
