/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the group logs in a shared log, which may be damaged, and copies them into a new one.
 *
 * The shared log is read twice: first for where each group log begins and ends, and then for its
 * records. The records of one group lie far apart, and each would cost a device read. So their data
 * is cached until the group log is first processed, or for a minute.
 *
 * A salvage reads a damaged log in the same way. A record that cannot be read (a gap) does not say
 * whose it was. It is at most known to be an ENTRY, or not to be one. For each group that leaves:
 *
 *     a STATE after the last gap, or an append    Term, vote and last index are certain. The group
 *     after it and only ENTRYs among the gaps     lacks some records or none, and fetches them.
 *
 *     anything else, or the log's end is lost     The group is in doubt. It goes back to the first
 *                                                 gap after its newest STATE, and is a recovering
 *                                                 member that has lost term and vote.
 *
 * Invariant: every record that a salvage keeps was in the group's log at the moment to which the
 * group is restored. An ENTRY that a lost truncation may have removed counts as missing. */
#include "guard/support/testing.h"
#include "wal/shared/shared.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#define LOADED_MS      60000u
#define FIRST_ELECTION 2u /* A cluster is bootstrapped in term 1, and elects in this one. */
/* All groups together may lack this many records. The limit bounds the memory that a STATE can
 * claim. */
#define MOST_MISSING (1u << 22)
#define FLUSH_BYTES  (4u << 20) /* A copy is flushed after this many bytes. */

/* The state of one reading of a shared log. Its indexes are those of the shared log. */
struct load
{
    struct rguard_shared *s;
    /* Only this group's data is cached, or that of all groups if it is 0. */
    uint64_t only;
    /* In a salvage, one byte for each record, which is 1 for a gap. Otherwise it is NULL. */
    uint8_t *gaps;
    /* The last gap, the last that may be an ENTRY, and the first and last that may be a STATE or a
     * DELETE. Each is 0 if there is none. */
    uint64_t last_gap, last_entry_gap, first_state_gap, last_state_gap;
};

static uint8_t *gap_at(const struct load *d, uint64_t at)
{
    return &d->gaps[at - d->s->compacted - 1];
}

static void note_gap(struct load *d, uint64_t at)
{
    const rguard_wal *w = d->s->shared_log;
    struct rguard_wal_record r;
    const bool known = rguard_wal_fault_record(w, at, &r) == 0;
    *gap_at(d, at) = 1;
    d->last_gap = at;
    if (!known || r.type == GROUP_ENTRY) {
        d->last_entry_gap = at;
    }
    if (!known || r.type != GROUP_ENTRY) {
        d->first_state_gap = d->first_state_gap != 0 ? d->first_state_gap : at;
        d->last_state_gap = at;
    }
}

/* ---- the first pass: where each group log begins and ends ---- */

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
                                .proposed = state->proposed,
                                .commit = state->commit};
    w->high_water.committed = state->commit.index;
}

static int take_bounds(const struct load *d, uint64_t at, const struct shared_record *r)
{
    struct group_log *l = rguard__group_log_get(d->s, r->group);
    if (l == NULL) {
        return -ENOMEM;
    }
    if (r->type == GROUP_DELETE) {
        rguard__group_log_remove(l);
        return 0;
    }
    if (r->type == GROUP_STATE) {
        take_state(&l->wal, &r->state);
        l->state_at = at;
    } else if (r->entry.index > l->wal.tail_index) {
        l->wal.tail_index = r->entry.index;
        l->appended = at;
    }
    if (l->state_at > d->last_gap) {
        l->salvage.last_before_gap = l->wal.tail_index;
    }
    return 0;
}

static int read_bounds(struct load *d)
{
    int rc = 0;
    for (uint64_t at = d->s->compacted + 1; at <= d->s->durable && rc == 0; at++) {
        struct shared_record r;
        rc = rguard__shared_read(d->s, at, &r);
        if (rc == 0) {
            rc = take_bounds(d, at, &r);
        } else if (d->gaps != NULL && is_loss(rc)) {
            note_gap(d, at);
            rc = 0;
        }
    }
    return rc;
}

/* Compaction copies a group's STATE before any ENTRY that follows it. So an ENTRY that extends the
 * log beyond the newest STATE is an append, and no gap before it hides a later one. */
static bool is_in_doubt(const struct load *d, const struct group_log *l)
{
    const rguard_wal *w = d->s->shared_log;
    return w->damage->end_lost || w->meta.returning != 0 || l->state_at == 0 ||
           l->state_at < d->last_state_gap || MAX(l->state_at, l->appended) < d->last_gap;
}

/* A group without a cluster id keeps no record. It is given the term of a cluster's first election,
 * so that neither it nor its peers take it for a new node, which may found an empty cluster. */
static void put_in_doubt(struct group_log *l)
{
    l->salvage.in_doubt = true;
    if (l->wal.meta.cluster == 0 && l->wal.meta.term < FIRST_ELECTION) {
        l->wal.meta.term = FIRST_ELECTION;
        l->wal.meta.vote = 0;
    }
    if (!RGUARD_TEST_OFF("salvage_doubt")) {
        rguard__group_log_mark_recovering(l);
    }
}

/* Takes @l back to the first gap after its newest STATE. Without a cluster id it could not show
 * whose records it has, so then it keeps none. */
static void go_back(const struct load *d, struct group_log *l)
{
    rguard_wal *w = &l->wal;
    uint64_t *until = &l->salvage.until;
    for (*until = l->state_at; *until != 0 && *until < d->s->durable && !*gap_at(d, *until + 1);) {
        ++*until;
    }
    w->tail_index = l->salvage.last_before_gap;
    if (w->meta.cluster == 0) {
        w->base_index = w->base_term = w->tail_index = w->tail_term = 0;
        w->meta.commit = (struct rguard_commit_mark){};
    }
    put_in_doubt(l);
}

static int allocate_entries(const struct load *d)
{
    struct rguard_shared *s = d->s;
    uint64_t left = s->durable - s->compacted + MOST_MISSING;
    for (size_t i = 0; i < s->n; i++) {
        struct group_log *l = s->groups[i].group;
        l->salvage.until = s->durable;
        if (d->gaps != NULL && is_in_doubt(d, l)) {
            go_back(d, l);
        } else if (l->state_at == 0) {
            return RGUARD_ECORRUPT;
        }
        if (count_of(l) > left) {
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

/* ---- the second pass: the records ---- */

static void forget(struct entry_ref *p)
{
    if (p != NULL) {
        free(p->loaded);
        *p = (struct entry_ref){.at = 0};
    }
}

static void take_entry(const struct load *d, struct group_log *l, uint64_t at,
                       const struct shared_record *r)
{
    const struct group_entry *e = &r->entry;
    struct entry_ref *p = entry_in(l, e->index);
    if (p == NULL) {
        return;
    }
    const uint32_t len = r->len - (uint32_t)sizeof *e;
    const bool cached = len > 0 && (d->only == 0 || d->only == l->id);
    forget(p);
    *p = (struct entry_ref){.at = at, .term = e->term, .type = e->type, .len = len, .crc = e->crc};
    p->loaded = cached ? malloc(len) : NULL;
    if (p->loaded != NULL) {
        memcpy(p->loaded, r->bytes + sizeof *e, len);
        l->loaded = true;
    }
    l->salvage.highest = MAX(l->salvage.highest, e->index);
}

/* Applies a truncation, because the ENTRYs that have replaced those records may be lost. If the
 * cluster id has changed across a gap, the group may have been deleted and created again. */
static void replay_state(const struct load *d, struct group_log *l, uint64_t at,
                         const struct shared_record *r)
{
    struct group_salvage *v = &l->salvage;
    const bool across_gap = v->state_at < d->last_state_gap && at > d->first_state_gap;
    const bool deleted = r->type == GROUP_DELETE ||
                         (across_gap && v->cluster != 0 && v->cluster != r->state.cluster);
    const uint64_t last = deleted ? 0 : r->state.last_index;
    for (; v->highest > MAX(last, l->wal.base_index); v->highest--) {
        forget(entry_in(l, v->highest));
    }
    if (r->type == GROUP_STATE) {
        v->term = v->state_at <= d->last_state_gap ? r->state.term : v->term;
        v->cluster = r->state.cluster;
        v->state_at = at;
    }
}

static int read_entries(const struct load *d)
{
    for (uint64_t at = d->s->compacted + 1; at <= d->s->durable; at++) {
        struct shared_record r;
        if (d->gaps != NULL && *gap_at(d, at)) {
            continue;
        }
        int rc = rguard__shared_read(d->s, at, &r);
        if (rc != 0) {
            return rc;
        }
        struct group_log *l = rguard__group_log_find(d->s, r.group);
        if (l == NULL || at > l->salvage.until) {
            continue;
        }
        if (r.type == GROUP_ENTRY) {
            take_entry(d, l, at, &r);
        } else if (d->gaps != NULL) {
            replay_state(d, l, at, &r);
        }
    }
    return 0;
}

/* Forgets the records of @l that gaps may have truncated and replaced. A record is kept if:
 *  - it was written after those gaps;
 *  - it has the term that the group had after them, whose leader has never replaced it; or
 *  - a later record is kept that has the same term, or that was in the log together with it before
 *    the gaps. By Log Matching (Raft 5.3), both are then in the same logs. */
static void forget_the_uncertain(const struct load *d, struct group_log *l)
{
    const uint64_t first = d->first_state_gap, last = MIN(d->last_state_gap, d->last_entry_gap);
    struct entry_ref later = {.at = l->salvage.until, .term = l->salvage.term};
    if (first == 0 || first > last) {
        return;
    }
    for (struct entry_ref *p = l->entries + count_of(l); p-- > l->entries;) {
        if (p->at != 0 && (p->at > last || p->term == l->salvage.term || p->term == later.term ||
                           MAX(p->at, later.at) < first)) {
            later = *p;
        } else {
            forget(p);
        }
    }
}

/* Terms never fall, and no record has a later term than the group. So missing records between two
 * of one term have that term too. */
static void infer_terms(struct group_log *l)
{
    const size_t n = count_of(l);
    uint64_t before = l->wal.base_term;
    for (size_t i = 0, missing_from = 0; i <= n; i++) {
        if (i < n && l->entries[i].at == 0) {
            continue;
        }
        const uint64_t term = i < n ? l->entries[i].term : l->wal.meta.term;
        for (size_t k = missing_from; k < i && term == before; k++) {
            l->entries[k].term = term;
        }
        before = term;
        missing_from = i + 1;
    }
}

static int count(struct group_log *l)
{
    infer_terms(l);
    for (struct entry_ref *p = l->entries; p < l->entries + count_of(l); p++) {
        p->lost = p->at == 0;
        l->n_lost += p->lost;
        if (!p->lost && p->term < l->wal.tail_term) {
            return RGUARD_ECORRUPT;
        }
        l->wal.tail_term = MAX(l->wal.tail_term, p->term);
        l->shared->live += cost_of(p->len);
    }
    l->wal.damaged = l->n_lost > 0;
    return 0;
}

/* ---- opening ---- */

/* Marks every group as a recovering member if the shared log has been cut by
 * rguard_wal_drop_tail(), because any of them may have lost acknowledged records or a vote. */
static int mark_all_recovering(struct rguard_shared *s)
{
    const struct rguard_wal_member whole = {.size = sizeof whole};
    if (s->shared_log->meta.returning == 0) {
        return 0;
    }
    for (size_t i = 0; i < s->n; i++) {
        struct group_log *l = s->groups[i].group;
        l->wal.meta.returning = s->shared_log->meta.returning;
        l->wal.meta.company |= l->wal.meta.cluster == 0;
        (void)rguard__shared_write_state(l); /* The flush reports a failure. */
    }
    int rc = rguard__shared_flush(s);
    return rc != 0 || s->shared_log->options.read_only
               ? rc
               : rguard_wal_member_set(s->shared_log, &whole);
}

static int read_all(struct load *d)
{
    int rc = read_bounds(d);
    rc = rc != 0 ? rc : allocate_entries(d);
    rc = rc != 0 ? rc : read_entries(d);
    for (size_t i = 0; i < d->s->n && rc == 0; i++) {
        forget_the_uncertain(d, d->s->groups[i].group);
        rc = count(d->s->groups[i].group);
    }
    return rc != 0 || d->gaps != NULL ? rc : mark_all_recovering(d->s);
}

static int load(rguard_wal *shared_log, void (*wake)(void *owner), struct load d,
                struct rguard_shared **out)
{
    struct rguard_shared *s = d.s = malloc(sizeof *s);
    if (s == NULL) {
        return -ENOMEM;
    }
    *s = (struct rguard_shared){.shared_log = shared_log,
                                .wake = wake,
                                .compacted = shared_log->base_index,
                                .durable = shared_log->tail_index,
                                .stepped_lsn = shared_log->end};
    int rc = read_all(&d);
    if (rc != 0) {
        rguard__shared_close(s);
        return rc;
    }
    s->unload_ms = rguard__wal_now_ms(shared_log) + LOADED_MS;
    s->checkpoint_ms = rguard__wal_now_ms(shared_log) + 1;
    *out = s;
    return 0;
}

int rguard__shared_open(rguard_wal *shared_log, void (*wake)(void *owner),
                        struct rguard_shared **out)
{
    return load(shared_log, wake, (struct load){.only = 0}, out);
}

static void wake_nobody(void *owner)
{
    (void)owner;
}

/* ---- a salvage ---- */

int rguard__shared_salvage(rguard_wal *damaged, struct rguard_shared **out)
{
    RGUARD_ASSERT(damaged->options.read_only && damaged->base_index <= damaged->tail_index);
    if (damaged->damage->scan_aborted) {
        return -EIO;
    }
    uint8_t *gaps = calloc(damaged->tail_index - damaged->base_index + 1, 1);
    int rc = gaps != NULL ? load(damaged, wake_nobody, (struct load){.gaps = gaps}, out) : -ENOMEM;
    free(gaps);
    return rc;
}

int rguard__shared_expect(struct rguard_shared *s, uint64_t id)
{
    struct group_log *l = rguard__group_log_get(s, id);
    if (l == NULL) {
        return -ENOMEM;
    }
    if (l->state_at == 0 && !l->salvage.in_doubt) {
        put_in_doubt(l);
    }
    l->salvage.expected = true;
    return l->salvage.in_doubt;
}

uint64_t rguard__shared_drop_deleted(struct rguard_shared *s, uint64_t after)
{
    for (uint64_t id = after; (id = rguard__shared_next(s, id)) != 0;) {
        struct group_log *l = rguard__group_log_find(s, id);
        if (l->salvage.in_doubt && !l->salvage.expected) {
            rguard__group_log_remove(l);
            return id;
        }
    }
    return 0;
}

/* Appends record @index of @l to the log @to, and adds its size to *@queued. */
static int copy_entry(struct group_log *l, uint64_t index, struct group_log *to, size_t *queued)
{
    struct rguard_wal_record r;
    const size_t len = entry_in(l, index)->len;
    void *data = malloc(len + 1);
    int rc = data != NULL ? rguard_wal_read(&l->wal, index, &r, data, len) : -ENOMEM;
    if (rc == 0) {
        struct shared_write *w = rguard__shared_write_new(to, 1, sizeof(struct group_entry) + len);
        if (w != NULL) {
            (void)rguard__shared_write_entry(w, &r);
        }
        rc = w != NULL ? rguard__shared_write_begin(w) : -ENOMEM;
        *queued += cost_of(len);
    } else if (is_loss(rc)) {
        rc = 0;
    }
    free(data);
    return rc;
}

/* The copy of the group log has bounds, term and vote, but no records in memory. */
static int copy_group(struct group_log *l, struct rguard_shared *copy, size_t *queued)
{
    struct group_log *to = rguard__group_log_get(copy, l->id);
    if (to == NULL) {
        return -ENOMEM;
    }
    to->wal.meta = l->wal.meta;
    to->wal.base_index = l->wal.base_index;
    to->wal.base_term = l->wal.base_term;
    to->wal.tail_index = l->wal.tail_index;
    int rc = rguard__shared_write_state(to);
    for (uint64_t i = l->wal.base_index + 1; i <= l->wal.tail_index && rc == 0; i++) {
        rc = copy_entry(l, i, to, queued);
        if (rc == 0 && *queued >= FLUSH_BYTES) {
            *queued = 0;
            rc = rguard__shared_flush(copy);
        }
    }
    return rc;
}

int rguard__shared_copy(struct rguard_shared *s, uint64_t id, rguard_wal *to)
{
    RGUARD_ASSERT(to->tail_index == 0);
    struct rguard_shared *copy = NULL;
    size_t queued = 0;
    int rc = rguard__shared_flush(s);
    if (rc == 0 && s->shared_log->meta.groups_mark_commits != 0) {
        rc = rguard__wal_upgrade_shared_log(to);
    }
    rc = rc != 0 ? rc : rguard__shared_open(to, wake_nobody, &copy);
    for (size_t i = 0; i < s->n && rc == 0; i++) {
        rc = id == 0 || id == s->groups[i].id ? copy_group(s->groups[i].group, copy, &queued) : 0;
    }
    rc = rc != 0 ? rc : rguard__shared_checkpoint(copy);
    rc = rc != 0 ? rc : rguard__shared_flush(copy);
    rguard__shared_close(copy);
    return rc;
}

/* ---- one group alone ---- */

static int close_all(struct rguard_shared *s, rguard_wal *shared_log, struct rguard_disk *also)
{
    rguard__shared_close(s);
    if (also != NULL) {
        also->ops->destroy(also);
    }
    return rguard_wal_close(shared_log);
}

static int release(struct group_log *l)
{
    rguard_wal *shared_log = l->shared->shared_log;
    return close_all(l->shared, shared_log, l->wal.disk != shared_log->disk ? l->wal.disk : NULL);
}

int rguard__group_log_open_alone(rguard_wal *shared_log, struct rguard_disk *also, uint64_t id,
                                 rguard_wal **out, bool *found)
{
    struct rguard_shared *s = NULL;
    int rc = load(shared_log, wake_nobody, (struct load){.only = id}, &s);
    if (rc == 0) {
        *found = rguard__group_log_find(s, id) != NULL;
        rc = rguard__group_log_open(s, id, s, out);
    }
    if (rc != 0) {
        (void)close_all(s, shared_log, also);
        return rc;
    }
    (*out)->disk = also != NULL ? also : shared_log->disk;
    s->release = release;
    return 0;
}
