/* SPDX-License-Identifier: Apache-2.0 */
/* Joins the logs of several backups (backup_series.h). Two rules of Raft do the work:
 *
 *     the end       comes from the log with the highest last term, and then index. Among those of a
 *                   majority, that log has every committed entry
 *     each joint    is the last entry of a snapshot, which is committed. A log that has this entry in
 *                   the same term has all committed entries before it too
 *
 * A backup may end with entries that a later leader has replaced. Those have another term, and are left out.
 *
 * Invariant: the result does not depend on the order of the files, so that all members get the same log.
 *
 * Tests: tests/unit/test_backup_series.c. */
#include "raftlog/storage/backup_series.h"

#include "guard/support/testing.h"
#include "raftlog/storage/archive.h"
#include "wal/log/array.h"

#include <raftguard/crc32c.h>

#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <sys/param.h>

#define FOR_EACH_PART(p, s) \
    for (struct rguard_series_part *p = (s)->parts; p < (s)->parts + (s)->n; p++)

static int scan(struct rguard_series *s, struct rguard_series_part *p, const char *file,
                char *errmsg, size_t cap);
static int by_snapshot(const void *a, const void *b);
static void join(struct rguard_series *s);
static int check_part(const struct rguard_series *s, const struct rguard_series_part *p,
                      char *errmsg, size_t cap);
static void describe(struct rguard_series *s);

int rguard__series_open(struct rguard_series *s, const char *const *files, size_t n, char *errmsg,
                        size_t cap)
{
    RGUARD_ASSERT(n > 0);
    s->parts = calloc(n, sizeof *s->parts);
    if (s->parts == NULL) {
        return rguard__fail(errmsg, cap, -ENOMEM, "no memory");
    }
    s->n = n;
    s->parts[n - 1].backup.is_bundle = s->whole.is_bundle;
    int rv = 0;
    for (size_t i = 0; i < n && rv == 0; i++) {
        rv = scan(s, &s->parts[i], files[i], errmsg, cap);
    }
    if (rv != 0) {
        return rv;
    }
    qsort(s->parts, n, sizeof *s->parts, by_snapshot);
    join(s);
    /* The nearest of the parts that are cut off shows the gap best. */
    for (size_t i = n; n > 1 && i-- > 0 && rv == 0;) {
        rv = check_part(s, &s->parts[i], errmsg, cap);
    }
    describe(s);
    return rv;
}

void rguard__series_close(struct rguard_series *s)
{
    FOR_EACH_PART(p, s)
    {
        free(p->entries);
        free(p->rejections.each);
    }
    free(s->parts);
}

/* ---- the first reading ----------------------------------------------------------------------- */

static struct rguard_entry_sum *sum_at(const struct rguard_series_part *p, uint64_t index)
{
    RGUARD_ASSERT(index > p->backup.info.snapshot_index && index <= p->backup.info.last_index);
    return &p->entries[index - p->backup.info.snapshot_index - 1];
}

static int add_sum(void *part, const struct rguard_wal_record *e)
{
    struct rguard_series_part *p = part;
    struct rguard_entry_sum *sums =
        grow_array(p->entries, p->n_entries, &p->capacity, sizeof *sums);
    if (sums == NULL) {
        return -ENOMEM;
    }
    p->entries = sums;
    sums[p->n_entries++] = (struct rguard_entry_sum){e->term, rguard_crc32c(0, e->data, e->len)};
    return rguard__rejection_list_add(&p->rejections, e);
}

static int scan(struct rguard_series *s, struct rguard_series_part *p, const char *file,
                char *errmsg, size_t cap)
{
    const struct rguard_backup_sink sums = {.user = p, .entry = add_sum};
    p->backup.observer = s->whole.observer;
    p->backup.verb = "checked";
    p->backup.choice = s->whole.choice;
    /* Several files give their earliest snapshot. */
    if (s->n > 1) {
        p->backup.choice = (struct rguard_archive_choice){.is_oldest = true};
    }
    const bool needs_sums = s->n > 1 || (s->marks_rejected && !p->backup.is_bundle);
    const int rv =
        rguard__backup_read_any(&p->backup, file, needs_sums ? &sums : NULL, errmsg, cap);
    const struct rguard_backup *other = &s->parts[0].backup;
    if (rv == 0 && p->backup.info.cluster != other->info.cluster) {
        return rguard__fail(errmsg, cap, RGUARD_EREFUSED,
                            "%s is of cluster %016" PRIx64 ", and %s of cluster %016" PRIx64, file,
                            p->backup.info.cluster, other->path, other->info.cluster);
    }
    return rv;
}

/* ---- joining --------------------------------------------------------------------------------- */

static int by_snapshot(const void *a, const void *b)
{
    const struct rguard_backup *x = &((const struct rguard_series_part *)a)->backup,
                               *y = &((const struct rguard_series_part *)b)->backup;
    if (x->info.snapshot_index != y->info.snapshot_index) {
        return x->info.snapshot_index < y->info.snapshot_index ? -1 : 1;
    }
    return (x->crc > y->crc) - (x->crc < y->crc);
}

/* Returns the term of the entry @index in @p, or 0 if that part does not know the entry. */
static uint64_t term_at(const struct rguard_series_part *p, uint64_t index)
{
    const struct rguard_backup_info *i = &p->backup.info;
    if (index < i->snapshot_index || index > i->last_index) {
        return 0;
    }
    return index == i->snapshot_index ? i->snapshot_term : sum_at(p, index)->term;
}

/* Tells whether the series is to end with @p rather than with @other. */
static bool ends_better(const struct rguard_series_part *p, const struct rguard_series_part *other)
{
    const struct rguard_backup_info *own = &p->backup.info, *theirs = &other->backup.info;
    if (p->backup.is_bundle || other->backup.is_bundle) {
        return p->backup.is_bundle;
    }
    return own->last_term != theirs->last_term ? own->last_term > theirs->last_term
                                               : own->last_index > theirs->last_index;
}

/* Returns the earliest part whose log leads up to the snapshot of @later, or NULL. */
static struct rguard_series_part *predecessor(const struct rguard_series *s,
                                              const struct rguard_series_part *later)
{
    const struct rguard_backup_info *joint = &later->backup.info;
    FOR_EACH_PART(p, s)
    {
        if (p->backup.info.snapshot_index < joint->snapshot_index &&
            term_at(p, joint->snapshot_index) == joint->snapshot_term) {
            return p;
        }
    }
    return NULL;
}

static void join(struct rguard_series *s)
{
    s->last = s->parts;
    FOR_EACH_PART(p, s)
    {
        s->last = ends_better(p, s->last) ? p : s->last;
    }
    s->last->upto = s->last->backup.info.last_index;
    s->first = s->last;
    for (struct rguard_series_part *p; (p = predecessor(s, s->first)) != NULL; s->first = p) {
        p->upto = s->first->backup.info.snapshot_index;
    }
}

static void describe(struct rguard_series *s)
{
    const struct rguard_backup *first = &s->first->backup, *last = &s->last->backup;
    struct rguard_backup *whole = &s->whole;
    whole->info = last->info;
    whole->record = last->record;
    whole->info.snapshot_index = first->info.snapshot_index;
    whole->info.snapshot_term = first->info.snapshot_term;
    whole->info.snapshot_bytes = first->info.snapshot_bytes;
    whole->is_cut_off = last->is_cut_off;
    whole->is_unconfirmed = first->is_unconfirmed;
    whole->mitigations = last->mitigations;
    whole->reading = last->reading;
    whole->form = first->form;
    whole->recorded = first->recorded;
    whole->crc = first->crc;
    whole->total = first->total + first->linked_bytes;
    FOR_EACH_PART(p, s)
    {
        if (p->upto != 0 && p != s->first) {
            uint8_t crc[4];
            rguard__put32(crc, p->backup.crc);
            whole->crc = rguard_crc32c(whole->crc, crc, sizeof crc);
            whole->total +=
                p->backup.total + p->backup.linked_bytes - p->backup.info.snapshot_bytes;
        }
    }
}

/* ---- what is refused ------------------------------------------------------------------------- */

static int disagree(const struct rguard_series_part *a, const struct rguard_series_part *b,
                    uint64_t index, char *errmsg, size_t cap)
{
    return rguard__fail(errmsg, cap, RGUARD_EREFUSED,
                        "%s and %s disagree on entry %" PRIu64 ": leave one of them out",
                        a->backup.path, b->backup.path, index);
}

/* Returns an entry that the series takes from @used, and for which @p has another that cannot have been replaced.
 * Returns 0 if there is none. */
static uint64_t conflict(const struct rguard_series_part *used, const struct rguard_series_part *p)
{
    const struct rguard_backup_info *i = &p->backup.info;
    const uint64_t term = i->snapshot_index <= used->upto ? term_at(used, i->snapshot_index) : 0;
    /* The last entry of a snapshot is committed. */
    if (term != 0 && term != i->snapshot_term) {
        return i->snapshot_index;
    }
    /* A leader writes one entry at an index. Only the first entry is written by each founder itself. */
    const uint64_t after = MAX(MAX(used->backup.info.snapshot_index, i->snapshot_index), 1);
    for (uint64_t index = after + 1; index <= MIN(used->upto, i->last_index); index++) {
        const struct rguard_entry_sum *a = sum_at(used, index), *b = sum_at(p, index);
        if (a->term == b->term && a->crc != b->crc) {
            return index;
        }
    }
    return 0;
}

/* Explains why the series does not reach back to @p, whose snapshot is earlier. */
static int fail_as_cut_off(const struct rguard_series *s, const struct rguard_series_part *p,
                           char *errmsg, size_t cap)
{
    const uint64_t ends = p->backup.info.last_index, joint = s->first->backup.info.snapshot_index;
    if (ends >= joint) {
        return disagree(p, s->first, joint, errmsg, cap);
    }
    return rguard__fail(
        errmsg, cap, RGUARD_EREFUSED,
        "there is a gap after %s: no backup has the entries %" PRIu64 " to %" PRIu64
        ". Leave it out if the snapshot at %" PRIu64
        " is sound. Restoring it without the later ones would lose the entries %" PRIu64
        " to %" PRIu64,
        p->backup.path, ends + 1, joint, joint, ends + 1, s->last->upto);
}

static int check_part(const struct rguard_series *s, const struct rguard_series_part *p,
                      char *errmsg, size_t cap)
{
    const uint64_t snapshot = p->backup.info.snapshot_index,
                   base = s->first->backup.info.snapshot_index;
    /* A stopped member that has lagged still counts for the majority. Any other backup is given for its snapshot. */
    if (snapshot < base && !p->backup.is_stopped) {
        return fail_as_cut_off(s, p, errmsg, cap);
    }
    /* The most up-to-date log cannot lack a committed entry of an earlier term. A bundle ends early on purpose. */
    if (snapshot > s->last->upto && !s->whole.is_bundle) {
        return disagree(p, s->last, snapshot, errmsg, cap);
    }
    FOR_EACH_PART(used, s)
    {
        const uint64_t index = used != p && used->upto != 0 ? conflict(used, p) : 0;
        if (index != 0) {
            return disagree(p, used, index, errmsg, cap);
        }
    }
    for (size_t i = 0; i < p->rejections.n && p->rejections.each[i].at <= p->upto; i++) {
        /* No member of the new cluster would have a state without that entry. */
        if (p->rejections.each[i].index <= base) {
            return rguard__fail(errmsg, cap, RGUARD_EREFUSED,
                                "%s: its snapshot contains entry %" PRIu64
                                ", which has been rejected since; use an earlier backup",
                                s->first->backup.path, p->rejections.each[i].index);
        }
    }
    return 0;
}

static bool has_stopped_backup(const struct rguard_series *s, uint64_t id)
{
    FOR_EACH_PART(p, s)
    {
        if (p->backup.is_stopped && p->backup.info.node == id) {
            return true;
        }
    }
    return false;
}

/* This is Raft's election: a log that a majority of its own voters would vote for has all committed entries. */
int rguard__series_check_quorum(const struct rguard_series *s, char *errmsg, size_t cap)
{
    struct rguard_series_part *best = NULL;
    FOR_EACH_PART(p, s)
    {
        if (p->backup.is_stopped && (best == NULL || ends_better(p, best))) {
            best = p;
        }
    }
    if (best == NULL) {
        return s->needs_stopped ? rguard__fail(errmsg, cap, RGUARD_EREFUSED,
                                               "none of the backups was saved with --stopped")
                                : 0;
    }
    if (ends_better(s->last, best)) {
        return rguard__fail(errmsg, cap, RGUARD_EREFUSED,
                            "%s is more up to date than all backups with --stopped, so the members "
                            "may have run again: save those anew",
                            s->last->backup.path);
    }
    unsigned voters = 0, stopped = 0;
    for (; voters < RGUARD_MAX_MEMBERS && best->backup.voters[voters] != 0; voters++) {
        stopped += has_stopped_backup(s, best->backup.voters[voters]);
    }
    if (stopped > voters / 2) {
        return 0;
    }
    return rguard__fail(errmsg, cap, RGUARD_EREFUSED,
                        "there are backups with --stopped of only %u of the %u voters, so "
                        "acknowledged writes may be missing. Add those of a majority, or accept "
                        "the loss with --to-index %" PRIu64,
                        stopped, voters, s->last->upto);
}

/* ---- the second reading ---------------------------------------------------------------------- */

struct reading
{
    const struct rguard_series *series;
    const struct rguard_series_part *part;
    const struct rguard_backup_sink *sink;
    const struct rguard_backup *file; /* This is the reading of the part. */
};

static int pass_state(void *reading, const struct rguard_backup *b, rguard_stream *in)
{
    const struct reading *r = reading;
    if (b->info.snapshot_index != r->part->backup.info.snapshot_index ||
        b->info.snapshot_bytes != r->part->backup.info.snapshot_bytes) {
        return -ESTALE;
    }
    const bool is_wanted = r->part == r->series->first && r->sink->state != NULL;
    return is_wanted ? r->sink->state(r->sink->user, b, in) : 0;
}

static bool is_rejected(const struct rguard_series *s, uint64_t index)
{
    FOR_EACH_PART(p, s)
    {
        for (size_t i = 0; i < p->rejections.n && p->rejections.each[i].at <= p->upto; i++) {
            if (p->rejections.each[i].index == index) {
                return true;
            }
        }
    }
    return false;
}

/* Returns the round of @e, with the earliest date of any file that has that entry. */
static struct rguard_round round_of(const struct reading *r, const struct rguard_wal_record *e)
{
    struct rguard_round round = r->file->round;
    FOR_EACH_PART(p, r->series)
    {
        const uint64_t date = p->backup.info.taken_at;
        const bool has_entry = p == r->part || term_at(p, e->index) == e->term;
        /* A node that is cut off or lags may have entries from long after its date. */
        const bool is_dated = date != 0 && !p->backup.is_cut_off;
        if (has_entry && is_dated && (round.taken_at == 0 || date < round.taken_at)) {
            round.taken_at = date;
        }
    }
    return round;
}

static int pass_entry(void *reading, const struct rguard_wal_record *entry)
{
    const struct reading *r = reading;
    struct rguard_wal_record e = *entry;
    if (e.index > r->part->upto) {
        return 0;
    }
    /* A bundle marks the rejected command itself, where a backup has only the later rejection. */
    if (r->series->marks_rejected && !r->part->backup.is_bundle &&
        is_rejected(r->series, e.index)) {
        e.type = RGUARD_BUNDLE_REJECTED;
    }
    if (r->series->round != NULL) {
        *r->series->round = round_of(r, &e);
    }
    return r->sink->entry(r->sink->user, &e);
}

int rguard__series_read(const struct rguard_series *s, const struct rguard_backup_sink *sink,
                        const char *verb, char *errmsg, size_t cap)
{
    FOR_EACH_PART(p, s)
    {
        if (p->upto == 0) {
            continue;
        }
        struct rguard_backup again = {.is_bundle = p->backup.is_bundle,
                                      .choice = p->backup.choice,
                                      .observer = verb != NULL ? s->whole.observer : NULL,
                                      .verb = verb};
        struct reading r = {s, p, sink, &again};
        const struct rguard_backup_sink filter = {&r, pass_state, pass_entry};
        const int rv = rguard__backup_read_any(&again, p->backup.path, &filter, errmsg, cap);
        if (rv != 0) {
            return rv;
        }
        if (again.crc != p->backup.crc) {
            return rguard__fail(errmsg, cap, -ESTALE, "%s: has changed", p->backup.path);
        }
    }
    return 0;
}
