/* SPDX-License-Identifier: Apache-2.0 */
/* What a scan records on its way: findings, warnings, stray headers and faults.
 *
 * Invariant: no finding is ever taken back, and the first of each kind is kept. The verdict decides
 * which one is reported. */
#include "guard/support/testing.h"
#include "wal/recovery/recovery.h"
#include "wal/recovery/scan.h"

#include <errno.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

void rguard__wal_note(struct wal_scan *s, uint32_t conditions, uint64_t segment, uint64_t offset,
                      const char *format, ...)
{
    RGUARD_ASSERT(conditions != 0 && conditions < 1u << WAL_CONDITIONS);
    for (unsigned bit = 0; bit < WAL_CONDITIONS; bit++) {
        struct wal_finding *f = &s->found[bit];
        if ((conditions & 1u << bit) != 0 && f->what[0] == '\0') {
            va_list args;
            va_start(args, format);
            (void)vsnprintf(f->what, sizeof f->what, format, args);
            va_end(args);
            f->segment = segment;
            f->offset = offset;
        }
    }
    s->conditions |= conditions;
    s->aborted = s->aborted || (conditions & (WAL_C_VERSION | WAL_C_FOREIGN)) != 0;
}

void rguard__wal_warn(struct wal_scan *s, uint64_t segment, uint64_t offset, const char *what)
{
    if (s->warnings < WAL_WARNINGS_KEPT) {
        s->warned[s->warnings] = (struct wal_warning){what, segment, offset};
    }
    s->warnings++;
}

void rguard__wal_scan_failed(struct wal_scan *s, int error, const char *name)
{
    RGUARD_ASSERT(error != 0);
    if (s->error == 0) {
        s->error = error;
        (void)snprintf(s->what, sizeof s->what, "%s: %s", name, rguard_strerror(error));
    }
}

void rguard__wal_mark_cut(struct wal_scan *s)
{
    if (!s->cut.known) {
        const struct wal_locator *base = rguard__wal_index_get(&s->index, s->meta.base_index);
        s->cut.known = true;
        s->cut.has_meta_base = base != NULL && base->term == s->meta.base_term;
        s->cut.k = s->last_segment;
        s->cut.end = s->last.lsn != 0 ? s->end : 0;
        s->cut.segment = s->segments.n > 0 ? s->segments.v[s->last_segment].sequence : 0;
        s->cut.last_index = s->last_index;
        s->cut.last_term = s->last_term;
    }
}

void rguard__wal_contradiction(struct wal_scan *s, const struct wal_batch_header *h,
                               const char *why)
{
    const struct wal_segment *g = rguard__wal_segments_find(&s->segments, h->lsn);
    rguard__wal_mark_cut(s);
    rguard__wal_note(s, WAL_C_LOGIC, h->segment, g != NULL ? h->lsn - g->first_lsn : 0, "%s", why);
}

void rguard__wal_check_generation(struct wal_scan *s, const struct wal_batch_header *h,
                                  uint64_t offset)
{
    if (h->meta_generation > s->meta.generation && (s->conditions & WAL_C_META) == 0 &&
        s->have_meta && !s->disk->ops->meta_lags) {
        rguard__wal_note(s, WAL_C_STALE_META, h->segment, offset,
                         "term and vote in meta are older than the log: generation %" PRIu64
                         " of term %" PRIu64 ", written under generation %" PRIu64,
                         s->meta.generation, s->meta.term, h->meta_generation);
    }
}

void rguard__wal_note_header(struct wal_scan *s, uint64_t at, const struct wal_batch_header *h,
                             const uint8_t *batch)
{
    struct wal_seen_header seen = {.at = at, .h = *h};
    struct wal_batch_header prev;
    if (batch != NULL && rguard__wal_batch_prev(batch, h, &prev)) {
        seen.prev = prev;
    }
    struct wal_seen_header *v = grow_array(s->seen, s->n_seen, &s->seen_capacity, sizeof *v);
    if (v == NULL) {
        s->error = -ENOMEM;
        return;
    }
    s->seen = v;
    s->seen[s->n_seen++] = seen;
}

const struct wal_seen_header *rguard__wal_find_misplaced(const struct wal_scan *s, uint64_t lsn,
                                                         uint64_t bytes)
{
    for (size_t i = 0; i < s->n_seen; i++) {
        const struct wal_seen_header *seen = &s->seen[i];
        if (seen->at >= lsn && seen->at - lsn < bytes && seen->h.lsn != seen->at) {
            return seen;
        }
    }
    return NULL;
}

/* ==== the list of faults ===================================================================== */

/* Invariant: a fault keeps its number, by which the index refers to it. A repaired fault stays in
 * the list, hidden from the caller, until all are repaired. */

int rguard_wal_faults(const rguard_wal *w, struct rguard_wal_fault *out, size_t cap, size_t *n)
{
    size_t found = 0;
    for (size_t i = 0; i < w->damage->faults.n; i++) {
        const struct wal_fault *f = &w->damage->faults.v[i];
        if (f->repaired) {
            continue;
        }
        if (found < cap && out != NULL) {
            /* The caller's structs may be of another release. All have the size that the first one
             * gives. */
            size_t stride = out[0].size == 0 ? sizeof f->pub : out[0].size;
            size_t size = stride < sizeof f->pub ? stride : sizeof f->pub;
            char *to = (char *)out + found * stride;
            memcpy(to, &f->pub, size);
            memcpy(to, &size, sizeof size);
        }
        found++;
    }
    *n = found;
    return 0;
}

int rguard_wal_fault_record(const rguard_wal *w, uint64_t index, struct rguard_wal_record *out)
{
    if (w->group_ops != NULL) {
        return w->group_ops->next_lost(w, index) == index ? w->group_ops->identify(w, index, out)
                                                          : -ENOENT;
    }
    struct wal_fault *f;
    const struct wal_lost_record *r = rguard__wal_fault_find(&w->damage->faults, index, &f);
    if (r == NULL || !r->known) {
        return -ENOENT;
    }
    *out = r->id;
    out->data = NULL;
    return 0;
}

uint32_t rguard__wal_fault_push(struct wal_fault_list *l, const struct wal_fault *f)
{
    struct wal_fault *v = grow_array(l->v, l->n, &l->capacity, sizeof *v);
    if (v == NULL) {
        return 0;
    }
    l->v = v;
    l->v[l->n] = *f;
    struct rguard_wal_fault *pub = &l->v[l->n].pub;
    pub->size = sizeof *pub;
    if (f->segment.sequence != 0) {
        rguard__wal_segment_name(f->segment.sequence, pub->file);
    }
    return (uint32_t)++l->n;
}

struct wal_lost_record *rguard__wal_fault_find(const struct wal_fault_list *l, uint64_t index,
                                               struct wal_fault **fault)
{
    for (size_t i = 0; i < l->n; i++) {
        struct wal_fault *f = &l->v[i];
        for (size_t k = 0; k < f->n && !f->repaired; k++) {
            if (f->records[k].id.index == index && f->records[k].needed) {
                *fault = f;
                return &f->records[k];
            }
        }
    }
    return NULL;
}

void rguard__wal_fault_narrow(struct wal_fault *f)
{
    if (f->tail) {
        return; /* It is not known how far a lost tail went. */
    }
    f->pub.first_index = f->pub.last_index = 0;
    for (size_t i = 0; i < f->n; i++) {
        const struct wal_lost_record *r = &f->records[i];
        if (r->needed) {
            f->pub.first_index = f->pub.first_index == 0 ? r->id.index : f->pub.first_index;
            f->pub.last_index = r->id.index;
            f->pub.term = r->id.term;
        }
    }
}

void rguard__wal_fault_text(struct wal_fault *f)
{
    static const char *const kinds[] = {"?",
                                        "payload damaged",
                                        "header or record table damaged",
                                        "nothing is left of the batches that were here",
                                        "the device cannot read it",
                                        "a misdirected batch lies here"};
    char range[64] = "no record is missing";
    if (f->pub.first_index != 0) {
        rguard__wal_range(f->pub.first_index, f->pub.last_index, range, sizeof range);
    }
    (void)snprintf(f->pub.text, sizeof f->pub.text, "%s: %s%s", kinds[f->pub.kind], range,
                   is_beyond_repair(f) ? "; it cannot be repaired" : "");
}

void rguard__wal_faults_free(struct wal_fault_list *l)
{
    for (size_t i = 0; i < l->n; i++) {
        for (size_t k = 0; k < l->v[i].n; k++) {
            free((void *)(uintptr_t)l->v[i].records[k].id.data);
        }
        free(l->v[i].records);
    }
    free(l->v);
    memset(l, 0, sizeof *l);
}
