/* SPDX-License-Identifier: Apache-2.0 */
/* How a leader gives the cluster its id.
 *
 * Every member makes its own copy of the first entry, so none of them can choose an id for
 * all: a leader does, in the log. The entries that say something are barriers, so that a release
 * which knows nothing of ids passes over them. The leader proposes an id when every member knows
 * ids; when every member has the proposal in its metadata, a second entry says that it counts. From
 * then on a release that knows no ids is refused by the metadata, by snapshots, frames and notices;
 * until then everything is as it was. A member that was away when the second entry came remembers
 * the proposal, and so knows the id for its own. A cluster that has just been founded is named at
 * once. Two leaders may name two; the entry that is committed first counts, and the id never
 * changes.
 *
 * The upper half of an id is the founders' token (founding.c), by which a founder that has missed
 * the first election knows its cluster. The leader draws the lower half. So if that founder helps
 * to found a second cluster, after the others have lost their data, the two ids differ. A token is
 * even and an id is odd.
 *
 * Invariant: a node has the id on its disk before it applies the first command behind that entry.
 * So a directory without an id whose log names one has answered no client. */
#include "raftlog/protocol/peers.h"

#include <raftguard/testing.h>

/* ---- a leader speaks ------------------------------------------------------------------------- */

uint64_t rguard__says_append(struct rguard_peers *ps, uint32_t kind, uint64_t a, uint64_t b)
{
    struct rguard_identity *i = &ps->identity;
    rguard__says_next(ps, kind, a, b);
    int rv = rguard__barrier(ps->raft, &i->barrier);
    i->saying = false;
    return rv == 0 ? i->barrier.request.index : 0;
}

static uint64_t new_id(struct rguard_peers *ps)
{
    const uint64_t token = ps->node->member.proposed >> 32;
    uint64_t high = token != 0 ? token : ps->node->net->random(ps->node->channel);
    uint64_t low =
        token != 0 && RGUARD_TEST_OFF("fresh_id") ? 0 : ps->node->net->random(ps->node->channel);
    return high << 32 | low | 1;
}

/* The id that a leader has proposed, as far as this node has stored it; 0: none. */
static uint64_t proposed_id(const struct rguard_peers *ps)
{
    return (ps->node->member.proposed & 1) != 0 ? ps->node->member.proposed : 0;
}

/* Does every member know ids, and @proposed (0: none) for the one that may come? Where there is
 * nothing to remember yet, those that are @silent do not matter. Nor does one with the records of
 * another cluster: only an id keeps it out when these are no longer there to compare. */
static bool all_know(struct rguard_peers *ps, uint64_t proposed, bool silent)
{
    const struct raft *r = ps->raft;
    for (unsigned i = 0; i < rguard__members(r)->n; i++) {
        const struct raft_server *s = &rguard__members(r)->servers[i];
        if (s->id == ps->node->opt.id) {
            continue;
        }
        const struct rguard_contact *c = rguard__contact(ps, s->id);
        enum rguard_kin kin = rguard__contact_kin(ps, s->id);
        bool knows = kin == RGUARD_KIN_REFUSED ||
                     (kin == RGUARD_KIN_SAME && c != NULL &&
                      (proposed == 0 || s->role == RAFT_SPARE || c->about.named == proposed));
        if (!knows && !(silent && kin == RGUARD_KIN_UNKNOWN)) {
            return RGUARD_TEST_OFF("all_know");
        }
    }
    return true;
}

static bool has_no_name(const struct rguard_peers *ps)
{
    return ps->node->member.cluster == 0 && ps->identity.named_at == 0;
}

/* Nobody can have led before the first election: a member that is away has the founding entry and
 * nothing else. With an entry of its own, and no id, it would be taken for a stranger. */
static bool is_new(const struct rguard_peers *ps)
{
    const struct raft *r = ps->raft;
    return rguard__log_last(r) <= 1 && (rguard__term(r) <= 2 || RGUARD_TEST_OFF("is_new"));
}

void rguard__identity_lead(struct rguard_peers *ps)
{
    const struct raft *r = ps->raft;
    bool lone = rguard__members(r)->n == 1;
    rguard__contacts_unsaid(ps);
    if (has_no_name(ps) && (lone || is_new(ps)) && all_know(ps, 0, true)) {
        uint64_t id = !is_new(ps) && proposed_id(ps) != 0 ? proposed_id(ps) : new_id(ps);
        rguard__says_next(ps, RGUARD_SAYS_CLUSTER, id, 0);
    }
}

/* A proposal is repeated for members that a snapshot has taken past it. */
static void name_the_cluster(struct rguard_peers *ps, bool tick)
{
    uint64_t id = proposed_id(ps);
    if (!has_no_name(ps) || ps->libraft->barrier_index == 0 || !all_know(ps, 0, false)) {
        return;
    }
    if (id != 0 && all_know(ps, id, false)) {
        (void)rguard__says_append(ps, RGUARD_SAYS_CLUSTER, id, 0);
    } else if (tick) {
        (void)rguard__says_append(ps, RGUARD_SAYS_MAYBE, id != 0 ? id : new_id(ps), 0);
    }
}

void rguard__identity_tick(struct rguard_peers *ps)
{
    if (rguard__leads(ps->raft) && !ps->node->muted && !ps->identity.barrier.busy) {
        name_the_cluster(ps, true);
    }
    rguard__floor_tick(ps);
}

/* ---- every member listens -------------------------------------------------------------------- */

void rguard__identity_applied(struct rguard_peers *ps)
{
    const struct rguard_identity *i = &ps->identity;
    if (i->named_at != 0 && rguard__applied(ps->raft) >= i->named_at &&
        ps->node->member.cluster == 0) {
        rguard__identity_take(ps, i->named);
    }
}

static void remember_proposal(struct rguard_peers *ps)
{
    const struct rguard_identity *i = &ps->identity;
    if (i->proposed != 0 && i->proposed != ps->node->member.proposed &&
        ps->node->member.cluster == 0 && rguard__stored(ps->raft) >= i->proposed_at) {
        rguard__identity_propose(ps, i->proposed);
    }
}

void rguard__identity_settle(struct rguard_peers *ps)
{
    struct rguard_identity *i = &ps->identity;
    const struct raft *r = ps->raft;
    rguard__identity_applied(ps);
    remember_proposal(ps);
    rguard__floor_settle(ps);
    if (ps->node->member.cluster != 0 && ps->node->member.company == 0 &&
        rguard__members(r)->n > 1) {
        rguard__identity_remember_others(ps);
    }
    if (rguard__leads(r) && !ps->node->muted && !i->barrier.busy) {
        name_the_cluster(ps, false);
    }
    if (i->changed && !ps->node->muted) {
        i->changed = false;
        if (rguard__leads(r)) {
            rguard__handover_lead(ps); /* notices name the cluster */
        }
        ps->changed_in = ps->introductions + 1;
        rguard__contacts_judge(ps);
        rguard__contact_introduce(ps, 0, true);
    }
}
