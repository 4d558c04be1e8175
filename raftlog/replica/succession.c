/* SPDX-License-Identifier: Apache-2.0 */
/* An election goes by the logs alone, so it may make the wrong member the leader. That leader then
 * gives way to the first of its ready followers (protocol/rank.h):
 *
 *     the leader                     the follower            after
 *     still replays its log          has applied more        a quarter of an election timeout
 *     has the lower priority         has stayed ready        5 election timeouts, then 10, 20, ...
 *
 * Invariant: neither rule can pass the leadership in a circle, because each leads to a member with
 * more applied entries, or with a higher priority. A preferred member that keeps failing is waited
 * for twice as long each time.
 *
 * Time is counted in ticks, so that a pause of this process is not held against its engine. */
#include "raftlog/replica/replica.h"

#include <inttypes.h>
#include <sys/param.h>

/* A leader hands over to a member of higher priority that has been ready for so many election
 * timeouts. The time doubles up to MOST_DOUBLINGS times, and is reset after twice the longest. */
#define PRIORITY_ELECTIONS 5u
#define MOST_DOUBLINGS     6u

static uint64_t committed(const rguard_replica *rep);
static uint64_t patience_ticks(const rguard_replica *rep);
static bool is_fit(const rguard_replica *rep);
static void time_backlog(rguard_replica *rep);
static void give_way_if_replaying(rguard_replica *rep, uint64_t successor);
static void give_way_if_outranked(rguard_replica *rep, uint64_t successor);

void rguard__succession_process(rguard_replica *rep)
{
    struct rguard_fitness *f = &rep->peers.fitness;
    const bool is_blocked = rep->blocked.why != RGUARD_BLOCK_NONE;
    f->applied = rguard__lacks_state(&rep->node) ? 0
                 : is_blocked                    ? rguard__applied(rep->raft)
                                                 : rguard__engine_index(&rep->node, rep->raft);
    f->waits = is_blocked || !rguard__may(&rep->node, RGUARD_MAY_CHANGE);
    f->priority = (int)rep->node.opt.priority;
    f->may_lead = is_fit(rep);
    if (committed(rep) != 0 && f->applied >= committed(rep)) {
        f->keeps_up = true;
        rep->succession.due = f->applied;
        rep->succession.due_ticks = 0;
    }
    if (rguard__early_election_process(&rep->peers)) {
        rguard__stall_timeout_grace(rguard__replica_stall_timeout(rep), rguard__now(&rep->node));
    }
}

void rguard__succession_tick(rguard_replica *rep)
{
    time_backlog(rep);
    rep->peers.fitness.backlog_bits = rguard__backlog_bits(&rep->catch_up.cost);
    rguard__early_election_tick(&rep->peers);
    rguard__handover_rank(&rep->peers);
    const bool may_give_way =
        !rep->node.opt.no_notice && rguard__may(&rep->node, RGUARD_MAY_TALK | RGUARD_MAY_BEGIN);
    const uint64_t successor = may_give_way ? rguard__ready_successor(&rep->peers) : 0;
    give_way_if_outranked(rep, successor);
    give_way_if_replaying(rep, successor);
}

/* ---- whether this node is ready -------------------------------------------------------------- */

/* Returns the highest index that is known to be committed, or 0 if no leader has named one to this
 * process. Until then it cannot tell how much it has to replay. */
static uint64_t committed(const rguard_replica *rep)
{
    const struct rguard_libraft *lr = &rep->libraft;
    return lr->committed != 0 || rguard__leads(rep->raft)
               ? MAX(lr->committed, rguard__known_commit(lr))
               : 0;
}

/* Returns for how many ticks an engine may be behind: a quarter of an election timeout. */
static uint64_t patience_ticks(const rguard_replica *rep)
{
    return MAX(rep->node.opt.election_ms / 4 / rep->node.opt.heartbeat_ms, 2);
}

/* Tells whether nothing but a backlog could keep this node from serving as the leader. */
static bool is_fit(const rguard_replica *rep)
{
    return rguard__is_trusted(&rep->node) && !rep->full.now && rep->transfers.receiver == NULL &&
           rep->turn.step != RGUARD_TURN_WAITS && !rguard__lacks_state(&rep->node) &&
           rguard__may_campaign(rep);
}

/* Under load a follower is always a few entries behind. It keeps up if it applies in time whatever
 * was committed at the last look. */
static void time_backlog(rguard_replica *rep)
{
    struct rguard_succession *s = &rep->succession;
    struct rguard_fitness *f = &rep->peers.fitness;
    if (f->applied >= s->due) {
        f->keeps_up = s->due != 0 && s->due_ticks <= patience_ticks(rep);
        s->due = committed(rep);
        s->due_ticks = 0;
    } else if (++s->due_ticks > patience_ticks(rep)) {
        f->keeps_up = false;
    }
}

/* ---- a leader gives way ---------------------------------------------------------------------- */

/* A follower can have applied more than its leader only under an earlier leader. The leader steps
 * down at once, because it would finish its replay before it let a candidate depose it. */
static void give_way_if_replaying(rguard_replica *rep, uint64_t successor)
{
    struct rguard_succession *s = &rep->succession;
    const struct raft *r = rep->raft;
    const uint64_t applied = rep->peers.fitness.applied;
    const bool replays = rguard__leads(r) && applied < rep->libraft.barrier_index;
    s->replay_ticks = replays ? s->replay_ticks + 1 : 0;
    if (s->replay_ticks <= patience_ticks(rep) || successor == 0 ||
        rguard__fitness_of(&rep->peers, successor)->applied <= applied ||
        rguard__progress(r, successor).has < rguard__last_proposed(&rep->libraft)) {
        return;
    }
    if (rguard__handover_to_successor(&rep->peers, successor) > 0) {
        rguard__say(&rep->node, RGUARD_LOG_INFO,
                    "this node still replays its log: handing over to member %" PRIu64, successor);
        rguard__step_down(&rep->libraft);
    }
}

static void give_way_if_outranked(rguard_replica *rep, uint64_t successor)
{
    struct rguard_succession *s = &rep->succession;
    const struct rguard_replica_options *o = &rep->node.opt;
    if (successor == 0 || rguard__fitness_of(&rep->peers, successor)->priority <= o->priority) {
        s->outranked_ticks = 0;
        return;
    }
    const uint64_t now = rguard__now(&rep->node);
    const uint64_t first_ms = (uint64_t)PRIORITY_ELECTIONS * o->election_ms;
    if (now - s->handed_over_ms > 2 * first_ms << MOST_DOUBLINGS) {
        s->handovers = 0;
    }
    const struct rguard_change lead = {sizeof lead, RGUARD_CHANGE_LEAD, successor, 0, NULL};
    if (++s->outranked_ticks * o->heartbeat_ms < first_ms << s->handovers ||
        rguard_members_change(rep, &lead, NULL, NULL, NULL, 0) != 0) {
        return;
    }
    rguard__say(&rep->node, RGUARD_LOG_INFO,
                "member %" PRIu64 " has a higher priority, and is ready: handing over", successor);
    s->outranked_ticks = 0;
    s->handovers = MIN(s->handovers + 1, MOST_DOUBLINGS);
    s->handed_over_ms = now;
}
