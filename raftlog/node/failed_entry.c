/* SPDX-License-Identifier: Apache-2.0 */
/* This file keeps the list of rejected entries; failed_entry.h has the rules. The list is short, and
 * empty as a rule, so it is searched from its start. */
#include "raftlog/node/failed_entry.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

int rguard__rejections_add(struct rguard_rejections *all, uint64_t index, uint64_t at,
                           uint64_t first)
{
    size_t old = 0;
    if (rguard__rejection_of(all, index) != NULL) {
        return 0;
    }
    struct rguard_rejection *each = realloc(all->each, (all->n + 1) * sizeof *each);
    if (each == NULL) {
        return -ENOMEM;
    }
    while (old < all->n && each[old].at < first) {
        old++;
    }
    all->n -= old;
    all->each = memmove(each, each + old, all->n * sizeof *each);
    all->each[all->n++] = (struct rguard_rejection){.index = index, .at = at};
    return 0;
}

void rguard__rejections_truncate(struct rguard_rejections *all, uint64_t from)
{
    while (all->n > 0 && all->each[all->n - 1].at >= from) {
        all->n--;
    }
}

void rguard__rejections_commit(struct rguard_rejections *all, uint64_t index)
{
    for (size_t i = 0; i < all->n && (all->each[i].at <= index || all->each[i].at <= all->base);
         i++) {
        all->each[i].committed = true;
    }
}

void rguard__rejections_loaded(struct rguard_rejections *all, uint64_t index)
{
    all->base = index;
    for (size_t i = 0; i < all->n; i++) {
        all->each[i].skipped = false;
    }
}

void rguard__rejections_free(struct rguard_rejections *all)
{
    free(all->each);
    *all = (struct rguard_rejections){.n = 0};
}

struct rguard_rejection *rguard__rejection_of(const struct rguard_rejections *all, uint64_t index)
{
    for (size_t i = 0; i < all->n; i++) {
        if (all->each[i].index == index) {
            return &all->each[i];
        }
    }
    return NULL;
}

const struct rguard_rejection *rguard__rejection_across(const struct rguard_rejections *all,
                                                        uint64_t index)
{
    const struct rguard_rejection *first = NULL;
    for (size_t i = 0; i < all->n; i++) {
        const struct rguard_rejection *r = &all->each[i];
        if (r->index <= index && index < r->at && (first == NULL || r->index < first->index)) {
            first = r;
        }
    }
    return first;
}

uint64_t rguard__rejections_obeyed(const struct rguard_rejections *all, uint64_t index)
{
    uint64_t at = all->obeyed;
    for (size_t i = 0; i < all->n; i++) {
        const struct rguard_rejection *r = &all->each[i];
        at = r->committed && r->index <= index && r->at > at ? r->at : at;
    }
    return at > index ? at : 0;
}

bool rguard__rejection_was_obeyed(const struct rguard_rejections *all,
                                  const struct rguard_rejection *r)
{
    return r->at <= all->base || (r->index <= all->base && r->at <= all->obeyed);
}

const struct rguard_rejection *rguard__rejection_in_state(const struct rguard_rejections *all,
                                                          uint64_t index)
{
    for (size_t i = 0; i < all->n; i++) {
        const struct rguard_rejection *r = &all->each[i];
        if (r->committed && r->index <= index && !rguard__rejection_was_obeyed(all, r) &&
            !r->skipped) {
            return r;
        }
    }
    return NULL;
}
