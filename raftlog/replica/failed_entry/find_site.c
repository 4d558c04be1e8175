/* SPDX-License-Identifier: Apache-2.0 */
/* This file looks for the culprit of damage that a peer has found (fault_message.h). A check blames the nearest
 * block, but an overrun that skips its own canary hits another neighbour on each member. So this replica's
 * heap sets traps behind all new blocks of that size (heap/trap.c), and a trap that springs names the site.
 * It does so even if the peer has seen the access, unless that began right at the end of a block.
 *
 * The traps are set in the entry that the warning names. After a query they are set at once, in all commands
 * and queries, until one has sprung or their number is used up.
 *
 * The member that has found the damage sets traps only if the bug strikes again, since its peers may all be
 * past that entry.
 *
 * Invariant: its first retry has no traps, and so shows the bug again if that leaves no trace in padding. */
#include "raftlog/replica/failed_entry/mitigation_table.h"

#include <sys/param.h>

/* So many blocks get a trap after one warning. Each takes some microseconds, and up to 8 KiB. */
#define TRAPS 4096u

void rguard__find_site(rguard_replica *rep, const struct rguard_fault_message *w)
{
    const struct rguard__diagnosis *d = &w->diagnosis;
    const bool proves_block =
        w->frames[0].module != 0 && (w->flags & RGUARD_FAULT_MESSAGE_DOUBTS_BLOCK) == 0;
    if (!d->in_heap || proves_block || d->is_unaffordable || rguard__heap_of(rep) == NULL) {
        return;
    }
    rep->fault_messages.site_search =
        (struct rguard_site_search){.is_sought = true, .index = w->index, .len = d->len};
    rguard__heap_of(rep)->set_traps(d->len, w->index == 0 ? TRAPS : 0);
}

void rguard__find_site_alone(rguard_replica *rep, const struct rguard_violation *v,
                             const struct rguard__diagnosis *d)
{
    if (d->in_heap && v->index != 0 && rguard__may_blame_neighbour(v) &&
        rguard__heap_of(rep) != NULL) {
        rep->fault_messages.site_search =
            (struct rguard_site_search){.is_sought = true, .index = v->index, .len = d->len};
    }
}

void rguard__find_site_before(rguard_replica *rep, uint64_t index)
{
    const struct rguard_site_search *c = &rep->fault_messages.site_search;
    if (c->is_sought && c->index == index) {
        rguard__heap_of(rep)->set_traps(c->len, TRAPS);
    }
}

/* A trap measures only the first access, so the warning may know that the overrun is longer. */
bool rguard__find_site_after(rguard_replica *rep, uint64_t index)
{
    struct rguard_site_search *c = &rep->fault_messages.site_search;
    const struct rguard_fault_message *w = &rep->fault_messages.trial.fault;
    struct rguard_violation v;
    struct rguard__diagnosis d;
    bool is_found = false;
    if (!c->is_sought || (c->index != 0 && c->index != index)) {
        return false;
    }
    while (rguard__heap_of(rep)->trapped(&v, &d)) {
        if (w->diagnosis.error == RGUARD__OVERRUN &&
            d.site == rguard__code_address(w->site, RGUARD__BY_PATH)) {
            d.distance = MAX(d.distance, w->diagnosis.distance);
            d.flags = w->diagnosis.flags;
            d.halvings = w->diagnosis.halvings;
            d.affordable_step = w->diagnosis.affordable_step;
        }
        v.index = c->index;
        rguard__mitigation_keep(rep, &v, &d, false);
        is_found = true;
    }
    if (is_found || c->index != 0) {
        rguard__heap_of(rep)->set_traps(0, 0);
        c->is_sought = false;
    }
    return is_found && c->index != 0;
}
