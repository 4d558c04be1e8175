/* SPDX-License-Identifier: Apache-2.0 */
/* Records into the trunk, and out of it.
 *
 * Invariant: no callback of a lane runs from the trunk's. So one owner may flush in the middle of
 * its work, and no other owner is entered. */
#include "wal/shared/lanes.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

/* Lanes have counted on what is lost now. */
static int fail(struct rguard_shared *s, int status)
{
    if (s->failed != 0) {
        return status;
    }
    s->failed = status;
    for (size_t i = 0; i < s->n; i++) {
        struct lane *l = s->lanes[i].lane;
        rguard__wal_poison(&l->wal, status);
        if (l->owner != NULL) {
            s->wake(l->owner);
        }
    }
    return status;
}

/* ---- writing ---- */

struct write *rguard__write_new(struct lane *l, size_t n, size_t bytes)
{
    struct write *w = malloc(sizeof *w + n * sizeof w->records[0] + bytes);
    if (w != NULL) {
        *w = (struct write){.lane = l,
                            .last = rguard_wal_last_index(l->shared->trunk),
                            .end = (uint8_t *)&w->records[n]};
    }
    return w;
}

void *rguard__write_add(struct write *w, uint32_t type, size_t len)
{
    w->records[w->n++] = (struct rguard_wal_record){
        .index = ++w->last, .term = 1, .type = type, .len = (uint32_t)len, .data = w->end};
    w->end += len;
    return w->end - len;
}

/* Unless the record was given up while its copy was being written. */
static void move_to_copy(const struct write *w)
{
    struct lane_entry e;
    memcpy(&e, w->records[0].data, sizeof e);
    struct place *p = place_in(w->lane, e.index);
    if (p != NULL && p->at == w->copies) {
        p->at = w->last;
    }
}

static void on_written(void *user, int status)
{
    struct write *w = user;
    struct rguard_shared *s = w->lane->shared;
    w->status = status != 0 ? fail(s, status) : s->failed;
    if (w->status == 0) {
        s->durable = w->last;
    }
    if (w->status == 0 && w->copies != 0) {
        move_to_copy(w);
    }
    if (w->cb == NULL) {
        free(w);
        return;
    }
    STAILQ_INSERT_TAIL(&w->lane->done, w, link);
    s->wake(w->lane->owner);
}

int rguard__write_begin(struct write *w)
{
    struct rguard_shared *s = w->lane->shared;
    int rc = s->failed != 0 ? RGUARD_EPOISONED
                            : rguard_wal_append(s->trunk, w->records, w->n, on_written, w);
    if (rc != 0) {
        free(w);
        return fail(s, rc);
    }
    return 0;
}

int rguard__write_state(struct lane *l)
{
    const struct wal_meta *m = &l->wal.meta;
    const struct lane_state state = {.lane = l->id,
                                     .base_index = l->wal.base_index,
                                     .base_term = l->wal.base_term,
                                     .last_index = l->wal.tail_index,
                                     .term = m->term,
                                     .vote = m->vote,
                                     .cluster = m->cluster,
                                     .former = m->former,
                                     .returning = m->returning,
                                     .company = m->company,
                                     .proposed = m->proposed};
    struct write *w = rguard__write_new(l, 1, sizeof state);
    if (w == NULL) {
        return fail(l->shared, -ENOMEM);
    }
    memcpy(rguard__write_add(w, LANE_STATE, sizeof state), &state, sizeof state);
    l->state_at = w->last;
    return rguard__write_begin(w);
}

int rguard__shared_flush(struct rguard_shared *s)
{
    int rc = rguard_wal_flush(s->trunk);
    return rc != 0 ? fail(s, rc) : s->failed;
}

uint64_t rguard__shared_durable(const struct rguard_shared *s)
{
    return s->durable;
}

/* ---- reading ---- */

static bool is_sound(const struct trunk_record *r)
{
    switch (r->type) {
        case LANE_ENTRY:
            return r->len >= sizeof r->entry && r->entry.index != 0 && r->entry.index <= INT64_MAX;
        case LANE_STATE:
            return r->len == sizeof r->state && r->state.base_index <= r->state.last_index &&
                   r->state.last_index <= INT64_MAX;
        default:
            return r->type == LANE_DELETE && r->len == sizeof r->lane;
    }
}

int rguard__trunk_read(struct rguard_shared *s, uint64_t at, struct trunk_record *out)
{
    struct rguard_wal_record r;
    int rc = rguard_wal_stat(s->trunk, at, &r);
    if (rc != 0) {
        return rc;
    }
    rc = grow_buffer(&s->buf, &s->buf_bytes, ((size_t)r.len / WAL_BLOCK + 1) * WAL_BLOCK);
    if (rc != 0) {
        return rc;
    }
    rc = rguard_wal_read(s->trunk, at, &r, s->buf, s->buf_bytes);
    if (rc != 0) {
        return rc;
    }
    *out = (struct trunk_record){.type = r.type, .len = r.len, .bytes = s->buf};
    memcpy(&out->state, s->buf, r.len < sizeof out->state ? r.len : sizeof out->state);
    return is_sound(out) && out->lane != 0 ? 0 : RGUARD_ECORRUPT;
}
