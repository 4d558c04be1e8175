/* SPDX-License-Identifier: Apache-2.0 */
/* The shared log in use: writing and reading its records, checkpoints, and compaction. */
#include "wal/shared/shared.h"
#include "guard/support/testing.h"

#include <raftguard/crc32c.h>

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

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

struct entry_ref rguard__shared_write_entry(struct shared_write *w,
                                            const struct rguard_wal_record *r)
{
    const struct group_entry e = {w->group->id, r->index, r->term, r->type,
                                  rguard_crc32c(0, r->data, r->len)};
    void *data = mempcpy(rguard__shared_write_add(w, GROUP_ENTRY, sizeof e + r->len), &e, sizeof e);
    if (r->len > 0) {
        memcpy(data, r->data, r->len);
    }
    return (struct entry_ref){
        .at = w->last, .term = r->term, .type = r->type, .len = r->len, .crc = e.crc};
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
    if (l->shared->shared_log->options.read_only) {
        return 0;
    }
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
                                      .proposed = m->proposed,
                                      .commit = m->commit};
    const size_t bytes =
        rguard__wal_commit_mark_is_volatile(&l->wal) ? SHORT_STATE_BYTES : sizeof state;
    struct shared_write *w = rguard__shared_write_new(l, 1, bytes);
    if (w == NULL) {
        return fail(l->shared, -ENOMEM);
    }
    memcpy(rguard__shared_write_add(w, GROUP_STATE, bytes), &state, bytes);
    l->wal.high_water.committed = bytes == sizeof state ? m->commit.index : 0;
    l->state_at = w->last;
    return rguard__shared_write_begin(w);
}

int rguard__shared_flush(struct rguard_shared *s)
{
    int rc = s->shared_log->options.read_only ? 0 : rguard_wal_flush(s->shared_log);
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
            return (r->len == sizeof r->state || r->len == SHORT_STATE_BYTES) &&
                   r->state.base_index <= r->state.last_index && r->state.last_index <= INT64_MAX;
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
    *out = (struct shared_record){.type = r.type, .len = r.len, .bytes = s->buf, .state = {}};
    memcpy(&out->state, s->buf, r.len < sizeof out->state ? r.len : sizeof out->state);
    return is_sound(out) && out->group != 0 ? 0 : RGUARD_ECORRUPT;
}

/* ==== checkpoints ============================================================================ */

/* A damaged record does not say whose it was, so it casts doubt on every group that has not written
 * since. A checkpoint ends that. One follows any write after this many milliseconds for each group,
 * but after no less than a second, and one is written at the close. */
#define CHECKPOINT_MS_PER_GROUP 50u

int rguard__shared_checkpoint(struct rguard_shared *s)
{
    int rc = 0;
    for (size_t i = 0; i < s->n && rc == 0; i++) {
        rc = rguard__shared_write_state(s->groups[i].group);
    }
    return rc;
}

/* Tells whether a STATE for every group can be written without filling the disk. */
static bool has_room_for_states(const struct rguard_shared *s)
{
    const rguard_wal *w = s->shared_log;
    return s->failed == 0 && !w->options.read_only &&
           rguard_wal_room(w) >
               w->options.segment_bytes / 2 + s->n * cost_of(sizeof(struct group_state));
}

/* Writes a STATE for each group whose commit mark has risen since its last one. */
static void write_commit_marks(struct rguard_shared *s)
{
    rguard_wal *w = s->shared_log;
    /* The next segment may not be ready yet. */
    if (!has_room_for_states(s)) {
        w->group_marks_due_ms = rguard__wal_now_ms(w) + RGUARD_COMMIT_MARK_MS;
        return;
    }
    w->group_marks_due_ms = 0;
    for (size_t i = 0; i < s->n; i++) {
        struct group_log *l = s->groups[i].group;
        if (l->wal.meta.commit.index > l->wal.high_water.committed) {
            (void)rguard__shared_write_state(l); /* A failure poisons the group logs. */
        }
    }
}

/* Returns the milliseconds until write_commit_marks() is due, or -1. */
static int commit_marks_timeout_ms(const struct rguard_shared *s)
{
    const uint64_t due = s->shared_log->group_marks_due_ms;
    return due == 0 ? -1 : (int)(due - MIN(due, rguard__wal_now_ms(s->shared_log)));
}

/* Writes a checkpoint, unless the log ends with one or the disk is nearly full. */
static void checkpoint_if_needed(struct rguard_shared *s)
{
    const rguard_wal *w = s->shared_log;
    bool needed = false;
    for (size_t i = 0; i < s->n; i++) {
        needed = needed || s->groups[i].group->state_at + s->n <= w->tail_index;
    }
    s->checkpoint_ms = rguard__wal_now_ms(w) + MAX(s->n * CHECKPOINT_MS_PER_GROUP, 1000);
    if (needed && !RGUARD_TEST_OFF("checkpoint") && has_room_for_states(s)) {
        (void)rguard__shared_checkpoint(s); /* A failure poisons the group logs. */
    }
}

void rguard__shared_close(struct rguard_shared *s)
{
    if (s == NULL) {
        return;
    }
    if (s->checkpoint_ms != 0) {
        checkpoint_if_needed(s);
    }
    if (commit_marks_timeout_ms(s) >= 0) {
        write_commit_marks(s);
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

/* ==== compaction ============================================================================= */

/* An idle group would keep the oldest segment alive for ever. So while the shared log is longer
 * than twice its live records plus two segments, compaction walks along its front and appends a
 * copy of each live record.
 *
 *     | compacted: to be freed | a . . b . . . a . . c . . . | copies: a b
 *
 * Compaction is also how the log gets rid of damage while it is in use (a purge). A record that
 * cannot be read is marked as lost, and its group writes it again or drops it.
 *
 * Invariant: the front is freed only when the copies, and the records that have made the rest
 * obsolete, are durable, and when it holds no lost record. */

/* One compaction step covers this many bytes, plus twice what was written since the last step, but
 * at most MOST_BYTES. */
#define STEP_BYTES (128u << 10)
#define MOST_BYTES (8u << 20)
#define STUCK_MS   10000u
/* A purge needs this many segments of space. It copies two before it frees the first, and leaves
 * the rest to the groups. */
#define PURGE_SEGMENTS 4u

/* Returns the LSN of record @at of the shared log, or the end of the log if it is not durable. */
static uint64_t lsn_of(const struct rguard_shared *s, uint64_t at)
{
    const struct wal_locator *loc = rguard__wal_index_get(&s->shared_log->index, at);
    return loc != NULL ? loc->lsn : s->shared_log->end;
}

/* Returns the LSN of the first record that compaction has not passed yet. */
static uint64_t front(const struct rguard_shared *s)
{
    return lsn_of(s, s->compacted + 1);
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
    return s->failed == 0 && s->durable >= s->copied &&
           (is_long(s) || frees_a_segment(s) || s->purge > s->shared_log->base_index) &&
           (s->stuck == 0 || rguard__wal_now_ms(s->shared_log) >= s->again_ms);
}

/* One compaction step passes the records from `first` to `last` of the shared log. */
struct step
{
    uint64_t first, last;
    /* This has a flag for each of those records that cannot be read. It is NULL while all can. */
    bool *unreadable;
};

/* Lets compaction pass the unreadable record @at. It may be a live STATE, which has to be written
 * before the ENTRYs that follow it. So at the first such record of a step, all live STATEs in the
 * rest of the step are written again from memory. */
static int pass_unreadable(struct rguard_shared *s, struct step *step, uint64_t at)
{
    int rc = 0;
    if (step->unreadable == NULL) {
        step->unreadable = calloc(step->last - step->first + 1, sizeof *step->unreadable);
        if (step->unreadable == NULL) {
            return -ENOMEM;
        }
        for (size_t i = 0; i < s->n && rc == 0; i++) {
            struct group_log *l = s->groups[i].group;
            rc = l->state_at >= at && l->state_at <= step->last ? rguard__shared_write_state(l) : 0;
        }
    }
    step->unreadable[at - step->first] = true;
    return rc;
}

/* Marks the live ENTRYs that @step could not read as lost. An unreadable record does not say whose
 * it is, so this searches the records of all groups, but only once in a step. */
static void mark_lost(struct rguard_shared *s, const struct step *step)
{
    s->searches++;
    for (size_t i = 0; i < s->n; i++) {
        struct group_log *l = s->groups[i].group;
        for (size_t k = 0; k < count_of(l); k++) {
            struct entry_ref *p = &l->entries[k];
            if (p->at >= step->first && p->at <= step->last &&
                step->unreadable[p->at - step->first]) {
                l->n_lost += !p->lost;
                p->lost = true;
            }
        }
    }
}

/* Frees the records that compaction has passed. It returns RGUARD_ECHECKSUM instead while a group
 * still needs one that is damaged. */
static int free_front(struct rguard_shared *s)
{
    for (size_t i = 0; i < s->n; i++) {
        const struct group_log *l = s->groups[i].group;
        for (size_t k = 0; l->n_lost > 0 && k < count_of(l); k++) {
            if (l->entries[k].lost && l->entries[k].at != 0) {
                return RGUARD_ECHECKSUM;
            }
        }
    }
    return rguard_wal_truncate_prefix(s->shared_log, s->compacted);
}

static int copy_if_live(struct rguard_shared *s, struct step *step, uint64_t at)
{
    struct shared_record r;
    int rc = rguard__shared_read(s, at, &r);
    if (rc != 0) {
        return is_loss(rc) ? pass_unreadable(s, step, at) : rc;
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

/* Passes the durable records among the next @bytes of the front. */
static int pass(struct rguard_shared *s, uint64_t bytes)
{
    struct step step = {.first = s->compacted + 1, .last = s->compacted};
    const uint64_t until = front(s) + bytes;
    while (step.last < s->durable && lsn_of(s, step.last + 1) < until) {
        step.last++;
    }
    int rc = 0;
    while (rc == 0 && s->compacted < step.last) {
        rc = copy_if_live(s, &step, s->compacted + 1);
        s->compacted += rc == 0;
    }
    if (step.unreadable != NULL) {
        mark_lost(s, &step);
        free(step.unreadable);
    }
    return rc;
}

/* Tells whether the disk has space for a step of a purge, which copies at most one segment. If the
 * front cannot be freed (@blocked), the copies pile up. Then there must be space for all that is
 * live, and once more for a salvage. */
static bool has_space_to_purge(const struct rguard_shared *s, bool blocked)
{
    const rguard_wal *w = s->shared_log;
    const uint64_t needed = PURGE_SEGMENTS * w->options.segment_bytes + (blocked ? 2 * s->live : 0);
    return w->disk->ops->free_bytes == NULL ||
           w->disk->ops->free_bytes(w->disk) >= needed - MIN(needed, rguard_wal_room(w));
}

/* A purge goes on past a front that cannot be freed yet, because other groups have to learn what
 * they have lost. */
static int compact_step(struct rguard_shared *s)
{
    RGUARD_ASSERT(s->compacted <= s->durable && s->copied <= s->durable);
    const rguard_wal *w = s->shared_log;
    const uint64_t bytes = MIN(STEP_BYTES + 2 * (w->end - s->stepped_lsn), MOST_BYTES);
    const bool purges = s->purge > s->compacted;
    const bool frees = purges ? frees_a_segment(s) : frees_a_segment(s) || s->purge > w->base_index;
    int rc = frees ? free_front(s) : 0;
    const bool blocked = rc == RGUARD_ECHECKSUM;
    if (rc == 0 && is_long(s)) {
        rc = pass(s, bytes);
    } else if (purges && (rc == 0 || blocked)) {
        rc = has_space_to_purge(s, blocked) ? pass(s, MIN(bytes, w->options.segment_bytes))
                                            : -ENOSPC;
    }
    s->copied = w->tail_index;
    s->stepped_lsn = w->end;
    return rc;
}

void rguard__shared_purge(struct rguard_shared *s, uint64_t index)
{
    if (index > s->purge) {
        s->purge = MIN(index, s->durable);
        s->again_ms = 0;
    }
}

void rguard__shared_process(struct rguard_shared *s)
{
    if (rguard__wal_now_ms(s->shared_log) >= s->checkpoint_ms) {
        checkpoint_if_needed(s);
    }
    if (commit_marks_timeout_ms(s) == 0) {
        write_commit_marks(s);
    }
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
    const int log_ms = rguard_wal_timeout_ms(s->shared_log), marks_ms = commit_marks_timeout_ms(s);
    const int ms = log_ms < 0 || marks_ms < 0 ? MAX(log_ms, marks_ms) : MIN(log_ms, marks_ms);
    return ms != 0 && is_due(s) ? 1 : ms;
}

int rguard__shared_stuck(const struct rguard_shared *s)
{
    return is_long(s) || (s->stuck == -ENOSPC && s->purge > s->compacted) ? s->stuck : 0;
}
