/* SPDX-License-Identifier: Apache-2.0 */
/* This file says which of the manual's limits explain that a cluster does not recover by itself, or in time. Each
 * answer that rests on a limit counts its excuse. */
#include "tests/sim/sim.h"

#include "raftlog/libraft/libraft.h"

static unsigned right_voters(struct world *w)
{
    const struct raft_configuration *members = world_members(w);
    unsigned right = 0;
    FOR_EACH_NODE (n, w) {
        right += members != NULL && rguard__conf_votes(members, n->id) && n->wrong_since == 0;
    }
    return right;
}

/* A restart does not end a tie, although the member then has no wrong digest. */
bool limit_keeps_wrong(struct node *n)
{
    struct world *w = n->w;
    const bool has_left_tie = w->damage.has_tied && n->victim.is_chosen && !n->remedies.has_state;
    if (n->wrong_since == 0 && n->diverged_at == 0 && !has_left_tie) {
        return false;
    }
    FOR_EACH_NODE (x, w) {
        if (guarded_owes_rebuild_in_tie(x)) {
            return false;
        }
    }
    return right_voters(w) < 2u + has_left_tie
               ? excused(w, EXCUSE_UNDECIDED)
               : w->damage.has_spread && excused(w, EXCUSE_WRONG_MAJORITY);
}

bool limit_keeps_apart(struct node *n)
{
    return world_leader(n->w) == NULL && !lasting_can_spare(n) &&
           operator_has_left_wrong_address(n->w);
}

/* Tells whether the majority needs some voter, because another is down or has lost data, or there are only two. */
static bool needs_some_voter(struct world *w)
{
    bool has = false;
    FOR_EACH_NODE (n, w) {
        has = has || !lasting_can_spare(n);
    }
    return has;
}

/* Tells whether all members that @n knows have left the cluster since. A machine that was replaced stays away, even
 * if its id is added again. */
static bool knows_no_member(const struct node *n)
{
    const struct raft_configuration *members = world_members(n->w);
    if (members == NULL || !node_up(n) || n->raft == NULL || n->raft->configuration.n == 0) {
        return false;
    }
    bool knows_none = members->n > 1;
    FOR_EACH_NODE (x, n->w) {
        knows_none =
            knows_none && (x == n || x->is_retired || rguard__conf_find(members, x->id) == NULL ||
                           rguard__conf_find(&n->raft->configuration, x->id) == NULL);
    }
    return knows_none;
}

/* A log from before the other voters have left knows nothing of that, and the non-voters have entries that it lacks. */
static bool sole_voter_is_on_old_copy(struct world *w)
{
    const struct raft_configuration *members = world_members(w);
    bool is = false;
    FOR_EACH_NODE (n, w) {
        is = is || (members != NULL && n->old_copy.is_back && rguard__conf_lone(members, n->id));
    }
    return is && world_leader(w) == NULL;
}

bool limit_keeps_out(struct node *n)
{
    struct world *w = n->w;
    return limit_keeps_wrong(n) || (damage_has_majority(w) && excused(w, EXCUSE_WRONG_MAJORITY)) ||
           (damage_is_in_every_source(n) && excused(w, EXCUSE_DAMAGED_SOURCE)) ||
           (sole_voter_is_on_old_copy(w) && excused(w, EXCUSE_NO_MAJORITY)) ||
           (knows_no_member(n) && excused(w, EXCUSE_UNKNOWN_MEMBERS)) ||
           (lasting_needs_late_founder(w) && excused(w, EXCUSE_LATE_FOUNDER)) ||
           (damage_leaves_no_state(w) && excused(w, EXCUSE_NO_STATE_LEFT)) ||
           (w->count.elections > 0 && world_leader(w) == NULL && needs_some_voter(w) &&
            operator_has_left_wrong_address(w) && excused(w, EXCUSE_WRONG_ADDRESS));
}

bool limit_ends_lasting_faults(struct node *n)
{
    struct world *w = n->w;
    return lasting_has_fault(w) &&
           ((operator_has_left_wrong_address(w) && excused(w, EXCUSE_WRONG_ADDRESS)) ||
            (lasting_has_unfinished_change(w) && excused(w, EXCUSE_UNFINISHED_CHANGE)) ||
            (guarded_awaits_confirmation(n) && excused(w, EXCUSE_NO_PEER))) &&
           lasting_end(w);
}

bool limit_keeps_lead(struct world *w, enum excuse *limit)
{
    const struct node *leader = world_leader(w);
    const bool is_unnoticed = lasting_loss_is_unnoticed(w, w->now);
    const bool promotes = leader != NULL && schedule_has(w->schedule, STEP_ADD) &&
                          leader->raft->leader_state.promotee_id != 0;
    *limit = is_unnoticed ? EXCUSE_UNNOTICED_CUT : promotes ? EXCUSE_PROMOTING : *limit;
    return is_unnoticed || promotes;
}

bool limit_hides_dead_link(struct world *w)
{
    bool hides = false;
    FOR_EACH_NODE (n, w) {
        hides = hides || (n->lasting.severed != 0 && n->boot == 1 &&
                          w->now < n->lasting.noticed + HANDOVER_TIMEOUTS * w->election);
    }
    return hides && excused(w, EXCUSE_UNNOTICED_CUT);
}
