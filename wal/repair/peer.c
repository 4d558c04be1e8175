/* SPDX-License-Identifier: Apache-2.0 */
/* Record exchange with peers: which records a log is missing, and whether another log has exactly
 * those.
 *
 * An index and a term identify a record and all records before it. So a request for a missing
 * record names an anchor: the first record at or after it whose term is still readable. By Log
 * Matching, a peer that holds the anchor has the right record. Neither side needs to know what is
 * committed. */
#include "wal/repair/repair.h"

#include "guard/support/testing.h"

static bool can_be_asked_for(const rguard_wal *w, const struct wal_fault *f)
{
    return !w->damage->unrepairable && !is_lost_tail(f) && !is_beyond_repair(f);
}

static bool is_missing(const struct wal_lost_record *r)
{
    return r->needed && r->id.data == NULL;
}

/* All that a group's log in a shared log has lost counts as one extent. */
static struct rguard_damage_summary group_damage(const rguard_wal *w)
{
    struct rguard_damage_summary summary = {.at_open = 1, .unrepairable = w->poisoned != 0};
    for (uint64_t i = 0; (i = w->group_ops->next_lost(w, i + 1)) != 0; summary.records++) {
        summary.last = i;
    }
    summary.extents = summary.records > 0 || w->damaged;
    return summary;
}

struct rguard_damage_summary rguard__wal_damage(const rguard_wal *w)
{
    if (w->group_ops != NULL) {
        return group_damage(w);
    }
    struct rguard_damage_summary summary = {
        .at_open = w->damage->at_open, .unrepairable = w->damage->unrepairable || w->poisoned != 0};
    for (size_t i = 0; i < w->damage->faults.n; i++) {
        const struct wal_fault *f = &w->damage->faults.v[i];
        if (f->repaired) {
            continue;
        }
        summary.extents++;
        summary.unrepairable = summary.unrepairable || !can_be_asked_for(w, f);
        summary.last = f->pub.last_index > summary.last ? f->pub.last_index : summary.last;
        for (size_t k = 0; k < f->n; k++) {
            summary.records += is_missing(&f->records[k]);
        }
    }
    if (w->damaged && summary.extents == 0) {
        summary.extents = 1; /* Only a scan declares the log intact. */
    }
    return summary;
}

bool rguard__wal_misses(const rguard_wal *w, uint64_t index)
{
    if (w->group_ops != NULL) {
        return w->group_ops->next_lost(w, index) == index;
    }
    struct wal_fault *f;
    const struct wal_lost_record *r = rguard__wal_fault_find(&w->damage->faults, index, &f);
    return r != NULL && is_missing(r);
}

uint64_t rguard__wal_term(const rguard_wal *w, uint64_t index)
{
    if (w->group_ops != NULL) {
        return w->group_ops->term(w, index);
    }
    const struct wal_locator *loc = rguard__wal_index_get(&w->index, index);
    if (loc == NULL) {
        return index == w->base_index ? w->base_term : 0;
    }
    if (loc->term != 0 || loc->fault == 0 || loc->fault > w->damage->faults.n) {
        return loc->term;
    }
    const struct wal_fault *f = &w->damage->faults.v[loc->fault - 1];
    return f->pub.last_index == index ? f->pub.term : 0;
}

/* Returns the request for record @index. *@anchor is that of the request before it, or 0. */
static struct rguard_want want_for(const rguard_wal *w, uint64_t index, uint64_t *anchor)
{
    *anchor = *anchor > index ? *anchor : index;
    while (*anchor < w->tail_index && rguard__wal_term(w, *anchor) == 0) {
        ++*anchor;
    }
    return (struct rguard_want){index, *anchor, rguard__wal_term(w, *anchor)};
}

static size_t group_wants(const rguard_wal *w, uint64_t from, struct rguard_want *out, size_t cap)
{
    size_t n = 0;
    for (uint64_t anchor = 0; n < cap && (from = w->group_ops->next_lost(w, from)) != 0; from++) {
        out[n++] = want_for(w, from, &anchor);
    }
    return n;
}

size_t rguard__wal_wants(const rguard_wal *w, uint64_t from, struct rguard_want *out, size_t cap)
{
    if (w->group_ops != NULL) {
        return group_wants(w, from, out, cap);
    }
    size_t n = 0;
    for (size_t i = 0; i < w->damage->faults.n && n < cap; i++) {
        const struct wal_fault *f = &w->damage->faults.v[i];
        uint64_t anchor = 0;
        for (size_t k = 0; k < f->n && n < cap && !f->repaired && can_be_asked_for(w, f); k++) {
            const uint64_t index = f->records[k].id.index;
            if (index < from || !is_missing(&f->records[k])) {
                continue;
            }
            out[n++] = want_for(w, index, &anchor);
        }
    }
    return n;
}

bool rguard__wal_matches(const rguard_wal *w, struct rguard_want want)
{
    if (RGUARD_TEST_OFF("anchor")) {
        return true;
    }
    if (w->damage->unrepairable || want.term == 0 || want.anchor < want.index ||
        rguard__wal_term(w, want.anchor) != want.term) {
        return false;
    }
    /* Batches that were lost without a header between the wanted record and the later one whose
     * term was compared (want.anchor) may have held a truncation. */
    for (size_t i = 0; w->damaged && i < w->damage->faults.n; i++) {
        const struct wal_fault *f = &w->damage->faults.v[i];
        if (!f->repaired && !is_known_batch(f) && f->pub.first_index > want.index &&
            f->pub.first_index <= want.anchor) {
            return false;
        }
    }
    return true;
}

bool rguard__wal_has_survived_error(rguard_wal *w)
{
    w = w->shared_log != NULL ? w->shared_log : w;
    const bool has_failed = w->high_water.has_failed;
    w->high_water.has_failed = false;
    return has_failed && w->poisoned == 0;
}

void rguard__wal_excuse(rguard_wal *w, uint64_t ns)
{
    (w->shared_log != NULL ? w->shared_log : w)->away_ns += ns;
}
