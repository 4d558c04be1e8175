/* SPDX-License-Identifier: Apache-2.0 */
/* What a scan writes down on its way.
 *
 * Invariant: nothing that has been found is taken back, and of each kind the first is kept. Which
 * kind is told is up to the verdict. */
#include "wal/recovery/scan.h"

#include <errno.h>
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>

void rguard__wal_find(struct wal_scan *s, uint32_t conditions, uint64_t segment, uint64_t offset,
                      const char *format, ...)
{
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
    s->hopeless = s->hopeless || (conditions & (WAL_C_VERSION | WAL_C_FOREIGN)) != 0;
}

void rguard__wal_warn(struct wal_scan *s, uint64_t segment, uint64_t offset, const char *what)
{
    if (s->warnings < WAL_WARNINGS_NAMED) {
        s->warned[s->warnings] = (struct wal_warning){what, segment, offset};
    }
    s->warnings++;
}

void rguard__wal_scan_failed(struct wal_scan *s, int error, const char *name)
{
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
    rguard__wal_find(s, WAL_C_LOGIC, h->segment, g != NULL ? h->lsn - g->first_lsn : 0, "%s", why);
}

/* Then somebody may hold a vote of ours that we do not know. */
void rguard__wal_check_generation(struct wal_scan *s, const struct wal_batch_header *h,
                                  uint64_t offset)
{
    if (h->meta_generation > s->meta.generation && (s->conditions & WAL_C_META) == 0 &&
        s->have_meta && !s->disk->ops->meta_lags) {
        rguard__wal_find(s, WAL_C_STALE_META, h->segment, offset,
                         "term and vote in meta are older than the log: generation %" PRIu64
                         " of term %" PRIu64 ", written under generation %" PRIu64,
                         s->meta.generation, s->meta.term, h->meta_generation);
    }
}

/* It may say what has been lost, here or elsewhere. */
void rguard__wal_sight(struct wal_scan *s, uint64_t at, const struct wal_batch_header *h,
                       const uint8_t *batch)
{
    struct wal_sighting seen = {.at = at, .h = *h};
    struct wal_batch_header prev;
    if (batch != NULL && rguard__wal_batch_prev(batch, h, &prev)) {
        seen.prev = prev;
    }
    struct wal_sighting *v = room_for_one(s->seen, s->n_seen, &s->seen_capacity, sizeof *v);
    if (v == NULL) {
        s->error = -ENOMEM;
        return;
    }
    s->seen = v;
    s->seen[s->n_seen++] = seen;
}

const struct wal_sighting *rguard__wal_stranger(const struct wal_scan *s, uint64_t lsn,
                                                uint64_t bytes)
{
    for (size_t i = 0; i < s->n_seen; i++) {
        const struct wal_sighting *seen = &s->seen[i];
        if (seen->at >= lsn && seen->at - lsn < bytes && seen->h.lsn != seen->at) {
            return seen;
        }
    }
    return NULL;
}
