/* SPDX-License-Identifier: Apache-2.0 */
/* This file looks for the faulty allocation site behind damage that a peer has found (fault_message.h). A check blames
 * the nearest block, but an overrun that skips its own canary hits another neighbour on each member. So this replica's
 * heap sets traps behind all new blocks of that size (heap/trap.c), and a trap that springs names the site. It does so
 * even if the peer has seen the access, unless that began right at the end of a block.
 *
 * The traps are set in the entry that the fault message names. After a query they are set at once, in all commands
 * and queries, until one has sprung or their number is used up.
 *
 * The member that has found the damage sets traps only if the bug strikes again, since its peers may all be
 * past that entry.
 *
 * Invariant: its first retry has no traps, and so shows the bug again if that leaves no trace in padding. */
#include "raftlog/replica/failed_entry/mitigation_table.h"

#include <sys/param.h>

/* So many blocks get a trap after one fault message. Each takes some microseconds, and up to 8 KiB. */
#define TRAPS 4096u

void rguard__find_site(rguard_replica *rep, const struct rguard_fault_message *msg)
{
    const struct rguard__diagnosis *d = &msg->diagnosis;
    if (!d->in_heap) {
        return;
    }
    /* The peer has seen the access, and has no doubt about its block, so the site is known. */
    if (msg->frames[0].module != 0 && (msg->flags & RGUARD_FAULT_MESSAGE_DOUBTS_BLOCK) == 0) {
        return;
    }
    /* The heap could not afford the mitigation, even if the site were found. */
    if (d->is_unaffordable) {
        return;
    }
    if (rguard__heap_of(rep) == NULL) {
        return;
    }
    rep->fault_messages.site_search =
        (struct rguard_site_search){.is_sought = true, .index = msg->index, .len = d->len};
    rguard__heap_of(rep)->set_traps(d->len, msg->index == 0 ? TRAPS : 0);
}

void rguard__find_site_alone(rguard_replica *rep, const struct rguard_violation *v,
                             const struct rguard__diagnosis *d)
{
    if (!d->in_heap) {
        return;
    }
    /* Without an entry, there is no retry in which the traps could be set. */
    if (v->index == 0) {
        return;
    }
    /* Damage that begins at the edge of a block comes from that block, whose site is known. */
    if (!rguard__may_blame_neighbour(v)) {
        return;
    }
    if (rguard__heap_of(rep) == NULL) {
        return;
    }
    rep->fault_messages.site_search =
        (struct rguard_site_search){.is_sought = true, .index = v->index, .len = d->len};
}

void rguard__find_site_before(rguard_replica *rep, uint64_t index)
{
    const struct rguard_site_search *search = &rep->fault_messages.site_search;
    if (search->is_sought && search->index == index) {
        rguard__heap_of(rep)->set_traps(search->len, TRAPS);
    }
}

/* A trap measures only the first access, so the fault message may know that the overrun is longer. */
bool rguard__find_site_after(rguard_replica *rep, uint64_t index)
{
    struct rguard_site_search *search = &rep->fault_messages.site_search;
    const struct rguard_fault_message *msg = &rep->fault_messages.trial.fault;
    struct rguard_violation v;
    struct rguard__diagnosis d;
    bool is_found = false;
    if (!search->is_sought || (search->index != 0 && search->index != index)) {
        return false;
    }
    while (rguard__heap_of(rep)->trapped(&v, &d)) {
        if (msg->diagnosis.error == RGUARD__OVERRUN &&
            d.site == rguard__code_address(msg->site, RGUARD__BY_PATH)) {
            d.distance = MAX(d.distance, msg->diagnosis.distance);
            d.flags = msg->diagnosis.flags;
            d.halvings = msg->diagnosis.halvings;
            d.affordable_step = msg->diagnosis.affordable_step;
        }
        v.index = search->index;
        rguard__mitigation_keep(rep, &v, &d, false);
        is_found = true;
    }
    /* A search in one entry ends with that entry. One in all entries and queries goes on until a trap springs. */
    if (is_found || search->index != 0) {
        rguard__heap_of(rep)->set_traps(0, 0);
        search->is_sought = false;
    }
    return is_found && search->index != 0;
}
