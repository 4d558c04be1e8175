/* SPDX-License-Identifier: Apache-2.0 */
/* The shared log: opening it, writing and reading its records, and compacting it.
 *
 * The open reads the shared log twice: first for where each group log begins and ends, and then for
 * its records. The records of one group lie far apart, and each would cost a device read. So their
 * data is cached until the group log is first processed, or for a minute. */
#include "wal/shared/shared.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#define LOADED_MS 60000u

static int read_all(struct rguard_shared *s, int (*take)(struct rguard_shared *s, uint64_t at,
                                                         const struct shared_record *r))
{
    int rc = 0;
    for (uint64_t at = s->compacted + 1; at <= s->durable && rc == 0; at++) {
        struct shared_record r;
        rc = rguard__shared_read(s, at, &r);
        rc = rc != 0 ? rc : take(s, at, &r);
    }
    return rc;
}

static void take_state(rguard_wal *w, const struct group_state *state)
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

static int take_bounds(struct rguard_shared *s, uint64_t at, const struct shared_record *r)
{
    struct group_log *l = rguard__group_log_get(s, r->group);
    if (l == NULL) {
        return -ENOMEM;
    }
    if (r->type == GROUP_DELETE) {
        rguard__group_log_remove(l);
    } else if (r->type == GROUP_STATE) {
        take_state(&l->wal, &r->state);
        l->state_at = at;
    } else if (r->entry.index > l->wal.tail_index) {
        l->wal.tail_index = r->entry.index;
    }
    return 0;
}

static int allocate_entries(struct rguard_shared *s)
{
    uint64_t left = s->durable - s->compacted;
    for (size_t i = 0; i < s->n; i++) {
        struct group_log *l = s->groups[i].group;
        if (l->state_at == 0 || count_of(l) > left) {
            return RGUARD_ECORRUPT;
        }
        left -= count_of(l);
        l->capacity = count_of(l) + 1;
        l->entries = calloc(l->capacity, sizeof *l->entries);
        if (l->entries == NULL) {
            return -ENOMEM;
        }
    }
    return 0;
}

static int take_entry(struct rguard_shared *s, uint64_t at, const struct shared_record *r)
{
    const struct group_entry *e = &r->entry;
    struct group_log *l = rguard__group_log_find(s, r->group);
    struct entry_ref *p = r->type == GROUP_ENTRY ? entry_in(l, e->index) : NULL;
    if (p == NULL) {
        return 0;
    }
    uint32_t len = r->len - (uint32_t)sizeof *e;
    free(p->loaded);
    *p = (struct entry_ref){at, e->term, e->type, len, e->crc, len > 0 ? malloc(len) : NULL};
    if (p->loaded != NULL) {
        memcpy(p->loaded, r->bytes + sizeof *e, len);
        l->loaded = true;
    }
    return 0;
}

static int count(struct group_log *l)
{
    for (size_t i = 0; i < count_of(l); i++) {
        if (l->entries[i].at == 0 || l->entries[i].term < l->wal.tail_term) {
            return RGUARD_ECORRUPT;
        }
        l->wal.tail_term = l->entries[i].term;
        l->shared->live += cost_of(l->entries[i].len);
    }
    return 0;
}

/* Marks every group as a recovering member if the shared log has been cut by
 * rguard_wal_drop_tail(), because any of them may have lost acknowledged records or a vote. */
static int mark_all_recovering(struct rguard_shared *s)
{
    const struct rguard_wal_member whole = {.size = sizeof whole};
    if (s->shared_log->meta.returning == 0 || RGUARD_TEST_OFF("lane_loss")) {
        return 0;
    }
    for (size_t i = 0; i < s->n; i++) {
        struct group_log *l = s->groups[i].group;
        l->wal.meta.returning = s->shared_log->meta.returning;
        l->wal.meta.company |= l->wal.meta.cluster == 0;
        (void)rguard__shared_write_state(l); /* The flush reports a failure. */
    }
    int rc = rguard__shared_flush(s);
    return rc != 0 ? rc : rguard_wal_member_set(s->shared_log, &whole);
}

static int load(struct rguard_shared *s)
{
    int rc = read_all(s, take_bounds);
    rc = rc != 0 ? rc : allocate_entries(s);
    rc = rc != 0 ? rc : read_all(s, take_entry);
    for (size_t i = 0; i < s->n && rc == 0; i++) {
        rc = count(s->groups[i].group);
    }
    return rc != 0 ? rc : mark_all_recovering(s);
}

int rguard__shared_open(rguard_wal *shared_log, void (*wake)(void *owner),
                        struct rguard_shared **out)
{
    struct rguard_shared *s = malloc(sizeof *s);
    if (s == NULL) {
        return -ENOMEM;
    }
    *s = (struct rguard_shared){.shared_log = shared_log,
                                .wake = wake,
                                .compacted = shared_log->base_index,
                                .durable = shared_log->tail_index,
                                .stepped_lsn = shared_log->end};
    int rc = load(s);
    if (rc != 0) {
        rguard__shared_close(s);
        return rc;
    }
    s->unload_ms = rguard__wal_now_ms(shared_log) + LOADED_MS;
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
        RGUARD_TEST_ASSERT(s->groups[s->n - 1].group->owner == NULL);
        rguard__group_log_remove(s->groups[s->n - 1].group);
    }
    free(s->groups);
    free(s->buf);
    free(s);
}

/* ==== writing and reading the shared log ===================================================== */

/* Invariant: no callback of a group log runs from a callback of the shared log. So one group may
 * flush in the middle of its work without re-entering another. */

/* Poisons and wakes all group logs, because any of them may have counted on the failed write.
 * Returns @status. */
static int fail(struct rguard_shared *s, int status)
{
    RGUARD_ASSERT(status != 0);
    if (s->failed != 0) {
        return status;
    }
    s->failed = status;
    for (size_t i = 0; i < s->n; i++) {
        struct group_log *l = s->groups[i].group;
        rguard__wal_poison(&l->wal, status);
        if (l->owner != NULL) {
            s->wake(l->owner);
        }
    }
    return status;
}

/* ---- writing ---- */

struct shared_write *rguard__shared_write_new(struct group_log *l, size_t n, size_t bytes)
{
    struct shared_write *w = malloc(sizeof *w + n * sizeof w->records[0] + bytes);
    if (w != NULL) {
        *w = (struct shared_write){.group = l,
                                   .last = rguard_wal_last_index(l->shared->shared_log),
                                   .end = (uint8_t *)&w->records[n]};
    }
    return w;
}

void *rguard__shared_write_add(struct shared_write *w, uint32_t type, size_t len)
{
    RGUARD_TEST_ASSERT(w->n == 0 || (const void *)&w->records[w->n] < w->records[0].data);
    w->records[w->n++] = (struct rguard_wal_record){
        .index = ++w->last, .term = 1, .type = type, .len = (uint32_t)len, .data = w->end};
    w->end += len;
    return w->end - len;
}

/* Points the group log at the durable copy of its record, unless it has dropped the record
 * meanwhile. */
static void move_to_copy(const struct shared_write *w)
{
    RGUARD_ASSERT(w->n == 1 && w->records[0].type == GROUP_ENTRY);
    struct group_entry e;
    memcpy(&e, w->records[0].data, sizeof e);
    struct entry_ref *p = entry_in(w->group, e.index);
    if (p != NULL && p->at == w->copies) {
        p->at = w->last;
    }
}

static void on_written(void *user, int status)
{
    struct shared_write *w = user;
    struct rguard_shared *s = w->group->shared;
    w->status = status != 0 ? fail(s, status) : s->failed;
    if (w->status == 0) {
        RGUARD_TEST_ASSERT(w->last > s->durable);
        s->durable = w->last;
    }
    if (w->status == 0 && w->copies != 0) {
        move_to_copy(w);
    }
    if (w->cb == NULL) {
        free(w);
        return;
    }
    STAILQ_INSERT_TAIL(&w->group->done, w, link);
    s->wake(w->group->owner);
}

int rguard__shared_write_begin(struct shared_write *w)
{
    RGUARD_ASSERT(w->n > 0);
    struct rguard_shared *s = w->group->shared;
    int rc = s->failed != 0 ? RGUARD_EPOISONED
                            : rguard_wal_append(s->shared_log, w->records, w->n, on_written, w);
    if (rc != 0) {
        free(w);
        return fail(s, rc);
    }
    return 0;
}

int rguard__shared_write_state(struct group_log *l)
{
    const struct wal_meta *m = &l->wal.meta;
    const struct group_state state = {.group = l->id,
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
    struct shared_write *w = rguard__shared_write_new(l, 1, sizeof state);
    if (w == NULL) {
        return fail(l->shared, -ENOMEM);
    }
    memcpy(rguard__shared_write_add(w, GROUP_STATE, sizeof state), &state, sizeof state);
    l->state_at = w->last;
    return rguard__shared_write_begin(w);
}

int rguard__shared_flush(struct rguard_shared *s)
{
    int rc = rguard_wal_flush(s->shared_log);
    return rc != 0 ? fail(s, rc) : s->failed;
}

uint64_t rguard__shared_durable(const struct rguard_shared *s)
{
    return s->durable;
}

/* ---- reading ---- */

static bool is_sound(const struct shared_record *r)
{
    switch (r->type) {
        case GROUP_ENTRY:
            return r->len >= sizeof r->entry && r->entry.index != 0 && r->entry.index <= INT64_MAX;
        case GROUP_STATE:
            return r->len == sizeof r->state && r->state.base_index <= r->state.last_index &&
                   r->state.last_index <= INT64_MAX;
        default:
            return r->type == GROUP_DELETE && r->len == sizeof r->group;
    }
}

int rguard__shared_read(struct rguard_shared *s, uint64_t at, struct shared_record *out)
{
    struct rguard_wal_record r;
    int rc = rguard_wal_stat(s->shared_log, at, &r);
    if (rc != 0) {
        return rc;
    }
    rc = grow_buffer(&s->buf, &s->buf_bytes, ((size_t)r.len / WAL_BLOCK + 1) * WAL_BLOCK);
    if (rc != 0) {
        return rc;
    }
    rc = rguard_wal_read(s->shared_log, at, &r, s->buf, s->buf_bytes);
    if (rc != 0) {
        return rc;
    }
    *out = (struct shared_record){.type = r.type, .len = r.len, .bytes = s->buf};
    memcpy(&out->state, s->buf, r.len < sizeof out->state ? r.len : sizeof out->state);
    return is_sound(out) && out->group != 0 ? 0 : RGUARD_ECORRUPT;
}

/* ==== compaction ============================================================================= */

/* An idle group would keep the oldest segment alive for ever. So while the shared log is longer
 * than twice its live records plus two segments, compaction walks along its front and appends a
 * copy of each live record.
 *
 *     | compacted: to be freed | a . . b . . . a . . c . . . | copies: a b
 *
 * Invariant: the front is freed only when the copies, and the records that have made the rest
 * obsolete, are durable. */

/* One compaction step covers this many bytes, plus twice what was written since the last step, but
 * at most MOST_BYTES. */
#define STEP_BYTES (128u << 10)
#define MOST_BYTES (8u << 20)
#define STUCK_MS   10000u

/* Returns the LSN of the first record that compaction has not passed yet. */
static uint64_t front(const struct rguard_shared *s)
{
    const struct wal_locator *next = rguard__wal_index_get(&s->shared_log->index, s->compacted + 1);
    return next != NULL ? next->lsn : s->shared_log->end;
}

static bool is_long(const struct rguard_shared *s)
{
    return s->shared_log->end - front(s) > 2 * (s->live + s->shared_log->options.segment_bytes);
}

static bool frees_a_segment(const struct rguard_shared *s)
{
    const struct wal_segments *all = &s->shared_log->segments;
    return s->compacted > s->shared_log->base_index && all->n > 1 &&
           front(s) >= all->v[1].first_lsn;
}

static bool is_due(const struct rguard_shared *s)
{
    return s->failed == 0 && s->durable >= s->copied && (is_long(s) || frees_a_segment(s)) &&
           (s->stuck == 0 || rguard__wal_now_ms(s->shared_log) >= s->again_ms);
}

/* Lets compaction pass the unreadable record @at. A live STATE is written again from memory. A live
 * ENTRY stops compaction with @error until its group drops it. */
static int pass_unreadable(struct rguard_shared *s, uint64_t at, int error)
{
    for (size_t i = 0; i < s->n; i++) {
        struct group_log *l = s->groups[i].group;
        if (l->state_at == at) {
            return rguard__shared_write_state(l);
        }
        for (size_t k = 0; k < count_of(l); k++) {
            if (l->entries[k].at == at) {
                return error;
            }
        }
    }
    return 0;
}

static int copy_if_live(struct rguard_shared *s, uint64_t at)
{
    struct shared_record r;
    int rc = rguard__shared_read(s, at, &r);
    if (rc != 0) {
        return pass_unreadable(s, at, rc);
    }
    struct group_log *l = rguard__group_log_find(s, r.group);
    if (l != NULL && l->state_at == at) {
        return rguard__shared_write_state(l);
    }
    const struct entry_ref *p = r.type == GROUP_ENTRY ? entry_in(l, r.entry.index) : NULL;
    if (p == NULL || p->at != at || RGUARD_TEST_OFF("lane_copy")) {
        return 0;
    }
    struct shared_write *w = rguard__shared_write_new(l, 1, r.len);
    if (w == NULL) {
        return -ENOMEM;
    }
    memcpy(rguard__shared_write_add(w, GROUP_ENTRY, r.len), r.bytes, r.len);
    w->copies = at;
    return rguard__shared_write_begin(w);
}

static int compact_step(struct rguard_shared *s)
{
    RGUARD_ASSERT(s->compacted <= s->durable && s->copied <= s->durable);
    const uint64_t bytes = STEP_BYTES + 2 * (s->shared_log->end - s->stepped_lsn);
    const uint64_t until = front(s) + (bytes < MOST_BYTES ? bytes : MOST_BYTES);
    int rc = frees_a_segment(s) ? rguard_wal_truncate_prefix(s->shared_log, s->compacted) : 0;
    bool go_on = is_long(s);
    while (rc == 0 && go_on && s->compacted < s->durable && front(s) < until) {
        rc = copy_if_live(s, s->compacted + 1);
        s->compacted += rc == 0;
    }
    s->copied = s->shared_log->tail_index;
    s->stepped_lsn = s->shared_log->end;
    return rc;
}

void rguard__shared_process(struct rguard_shared *s)
{
    if (is_due(s)) {
        s->stuck = compact_step(s);
        s->again_ms = rguard__wal_now_ms(s->shared_log) + STUCK_MS;
    } else if (!is_long(s)) {
        s->stepped_lsn = s->shared_log->end;
    }
    if (rguard_wal_process(s->shared_log) != 0) {
        (void)rguard__shared_flush(s); /* The flush poisons the group logs. */
    }
    if (s->unload_ms != 0 && rguard__wal_now_ms(s->shared_log) >= s->unload_ms) {
        s->unload_ms = 0;
        for (size_t i = 0; i < s->n; i++) {
            rguard__group_log_unload(s->groups[i].group);
        }
    }
}

int rguard__shared_timeout_ms(const struct rguard_shared *s)
{
    int ms = rguard_wal_timeout_ms(s->shared_log);
    return ms != 0 && is_due(s) ? 1 : ms;
}

int rguard__shared_stuck(const struct rguard_shared *s)
{
    return s->stuck;
}
