/* SPDX-License-Identifier: Apache-2.0 */
/* An election goes by the logs alone, so it may make the wrong member the leader. That leader then
 * gives way to a follower, if handover.c allows it:
 *
 *     the leader                     the follower                      after
 *     still replays its log          has applied more, or is faster    a quarter of an election timeout
 *     does not hear some member      hears that one too                5 election timeouts, or 1 if that
 *                                                                      link was down before the election
 *     is slower than the load        applies at least twice as fast    5 election timeouts
 *     has the lower priority         has the higher one                5 election timeouts
 *
 * The last three waits double each time that the follower has not got the lead. The last two also double if it
 * has lost the lead unwillingly, since they leave no member without a leader.
 *
 * Invariant: no rule can pass the leadership in a circle, because each leads to a member that has more
 * of something, and none by choice leads to one that hears less. Only a preferred member that is too slow
 * gets the lead again, and it is waited for twice as long each time.
 *
 * Time is counted in ticks, so that a pause of this process is not held against its engine. */
#include "guard/support/testing.h"
#include "raftlog/replica/replica.h"

#include <inttypes.h>
#include <sys/param.h>

/* The wait for a better leader doubles up to MOST_DOUBLINGS times. It is reset when that member has not been
 * given the lead for RESET_TIMEOUTS election timeouts, which is twice the longest wait. */
#define MOST_DOUBLINGS 6u
#define RESET_TIMEOUTS 640u

static uint64_t committed(const rguard_replica *rep);
static uint64_t patience_ticks(const rguard_replica *rep);
static uint64_t applied_to_report(const rguard_replica *rep);
static bool is_fit(const rguard_replica *rep);
static void time_backlog(rguard_replica *rep);
static void note_lost_peers(rguard_replica *rep);
static void forgive_willing_leader(rguard_replica *rep);
static void give_way_if_replaying(rguard_replica *rep);
static void give_way_to_better(rguard_replica *rep);
static void give_way_if_overdue(rguard_replica *rep);
static bool outpaces(const rguard_replica *rep, uint64_t id, uint64_t may_lack);

void rguard__succession_process(rguard_replica *rep)
{
    struct rguard_fitness *f = &rep->peers.fitness;
    const bool is_blocked = rep->blocked.why != RGUARD_BLOCK_NONE;
    f->applied = applied_to_report(rep);
    f->waits =
        is_blocked || rguard__shortage_lasts(rep) || !rguard__may(&rep->node, RGUARD_MAY_CHANGE);
    f->engine_ms = (uint32_t)rep->catch_up.cost.total_ms;
    f->priority = (int)rep->node.opt.priority;
    f->may_lead = is_fit(rep);
    /* An engine without a backlog keeps up, and need not wait for the next tick to say so. */
    if (committed(rep) != 0 && f->applied >= committed(rep)) {
        f->keeps_up = true;
        rep->succession.due = f->applied;
        rep->succession.due_ticks = 0;
    }
    if (rguard__early_election_process(&rep->peers)) {
        rguard__stall_timeout_grace(rguard__replica_stall_timeout(rep), rguard__now(&rep->node));
    }
    give_way_if_overdue(rep);
}

void rguard__succession_tick(rguard_replica *rep)
{
    const uint32_t unheard_before = rep->peers.fitness.unheard;
    time_backlog(rep);
    rep->peers.fitness.backlog_bits = rguard__backlog_bits(&rep->catch_up.cost);
    rguard__early_election_tick(&rep->peers);
    rguard__hearing_tick(&rep->peers);
    note_lost_peers(rep);
    rguard__handover_rank(&rep->peers);
    rguard__follower_catch_up_tick(rep);
    struct rguard_succession *s = &rep->succession;
    s->first_tick_ms = s->ticked_ms == 0 ? rguard__now(&rep->node) : s->first_tick_ms;
    s->overdue_successor = 0;
    forgive_willing_leader(rep);
    const bool leads = rguard__takes_proposals(rep->raft) &&
                       rguard__may(&rep->node, RGUARD_MAY_TALK | RGUARD_MAY_BEGIN);
    /* The lead may go and come back between two ticks. */
    if (!leads || s->term != rguard__term(rep->raft)) {
        s->term = rguard__term(rep->raft);
        s->replay_ticks = s->overload_ms = s->better_ms = s->cut_off_ms = 0;
        s->failed_handovers = 0;
        s->never_heard = leads ? unheard_before : UINT32_MAX;
    }
    /* A change of the members moves their bits, so what the last tick has noted no longer counts. */
    if (s->n_members != rguard__members(rep->raft)->n) {
        s->n_members = rguard__members(rep->raft)->n;
        s->never_heard = UINT32_MAX;
    }
    if (leads) {
        give_way_to_better(rep);
        give_way_if_replaying(rep);
    }
    s->never_heard &= rep->peers.fitness.unheard;
    s->ticked_ms = rguard__now(&rep->node);
    s->engine_ms = rep->catch_up.cost.total_ms;
    s->applied = rep->peers.fitness.applied;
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

/* Returns the applied index that this node's fitness shows. */
static uint64_t applied_to_report(const rguard_replica *rep)
{
    if (rguard__lacks_state(&rep->node)) {
        return 0;
    }
    if (rep->blocked.why != RGUARD_BLOCK_NONE) {
        return rguard__applied(rep->raft);
    }
    return rguard__engine_index(&rep->node, rep->raft);
}

/* Tells whether nothing but a backlog could keep this node from serving as the leader. */
static bool is_fit(const rguard_replica *rep)
{
    /* A full disk or a state in doubt does not always bar a campaign, but makes a poor leader. */
    if (!rguard__is_trusted(&rep->node) || rep->full.now) {
        return false;
    }
    /* As the leader it would take no request. */
    if (rguard__state_is_in_doubt(rep)) {
        return false;
    }
    /* A snapshot that arrives is about to replace the state, and a slow one of its own to block the loop. */
    if (rep->transfers.receiver != NULL || rguard__turn_is_near(rep)) {
        return false;
    }
    /* A node without a state campaigns as a last resort, but serves no client. */
    return !rguard__lacks_state(&rep->node) && rguard__may_campaign(rep);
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

/* If this node is elected later, it can tell from this how far an absent member lags. */
static void note_lost_peers(rguard_replica *rep)
{
    FOR_EACH_PEER (c, &rep->peers) {
        if (rguard__peer_is_present(&rep->peers, c)) {
            c->commit_when_lost = UINT64_MAX;
        } else if (c->commit_when_lost == UINT64_MAX) {
            c->commit_when_lost = committed(rep);
        }
    }
}

/* ---- a leader gives way ---------------------------------------------------------------------- */

static bool is_voter(const rguard_replica *rep, uint64_t id)
{
    return rguard__conf_votes(rguard__members(rep->raft), id);
}

/* Tells whether the follower @id has every entry of this leader, so that no voter refuses it for its log. */
static bool has_whole_log(const rguard_replica *rep, uint64_t id)
{
    return rguard__progress(rep->raft, id).has >= rguard__last_proposed(&rep->libraft);
}

/* A successor that has later handed over by its own choice has not failed, so its wait is not doubled for that. */
static void forgive_willing_leader(rguard_replica *rep)
{
    const uint64_t id = rguard__willing_leader_take(&rep->peers);
    struct rguard_peer_state *c = id != 0 ? rguard__peer_find(&rep->peers, id) : NULL;
    if (c != NULL && c->may_yield) {
        RGUARD_ASSERT(c->doublings > 0);
        c->doublings--;
        c->may_yield = false;
    }
}

/* Returns a voter that is ready, has the whole log and applies much faster than this leader, or 0. During a
 * replay, its reports may always lack the last entry that this leader has applied. */
static uint64_t faster_successor(const rguard_replica *rep)
{
    FOR_EACH_PEER (c, &rep->peers) {
        if (!rguard__is_ready_to_lead(&rep->peers, c->peer) || !outpaces(rep, c->peer, 1)) {
            continue;
        }
        /* The faster member also has to win the election. */
        if (is_voter(rep, c->peer) && has_whole_log(rep, c->peer)) {
            return c->peer;
        }
    }
    return 0;
}

/* A follower can have applied more than its leader only under an earlier leader. After a restart of all
 * members it can only be faster. The leader steps down at once, because it would finish its replay before it
 * let a candidate depose it. One that only waits for its first commit does not replay. */
static void give_way_if_replaying(rguard_replica *rep)
{
    const uint64_t faster = faster_successor(rep);
    const uint64_t successor = faster != 0 ? faster : rguard__ready_successor(&rep->peers);
    struct rguard_succession *s = &rep->succession;
    const struct raft *r = rep->raft;
    const uint64_t applied = rep->peers.fitness.applied;
    const bool replays =
        rguard__leads(r) && applied < MIN(rep->libraft.barrier_index, committed(rep));
    s->replay_ticks = replays ? s->replay_ticks + 1 : 0;
    /* A short replay is not worth an election. */
    if (s->replay_ticks <= patience_ticks(rep)) {
        return;
    }
    if (!rguard__may_hand_over(rep, RGUARD_HANDOVER_REPLAYING, successor)) {
        return;
    }
    /* A successor that is neither ahead nor faster would serve no sooner than this leader. */
    if (rguard__fitness_of(&rep->peers, successor)->applied <= applied && faster == 0) {
        return;
    }
    if (!has_whole_log(rep, successor)) {
        return;
    }
    rguard__say(&rep->node, RGUARD_LOG_INFO,
                "this node still replays its log: handing over to member %" PRIu64, successor);
    rguard__hand_over(rep, RGUARD_HANDOVER_REPLAYING, successor);
}

static bool hears_more(const rguard_replica *rep, uint64_t id)
{
    return rguard__hears_more(&rep->peers, id) && !RGUARD_TEST_OFF("hears_more");
}

static bool some_voter_hears_more(const rguard_replica *rep)
{
    FOR_EACH_PEER (c, &rep->peers) {
        if (hears_more(rep, c->peer) && rguard__peer_is_connected(&rep->peers, c->peer) &&
            is_voter(rep, c->peer)) {
            return true;
        }
    }
    return false;
}

static bool has_always_heard_more(const rguard_replica *rep, uint64_t id)
{
    /* The others may still hear a machine that was lost just before this process began. */
    const uint64_t age_ms = rguard__now(&rep->node) - rep->succession.first_tick_ms;
    return hears_more(rep, id) &&
           age_ms >= rguard__delay_ms(&rep->node, RGUARD_DELAY_HANDOVER_TO_BETTER, 0) &&
           (rep->succession.never_heard & ~rguard__fitness_of(&rep->peers, id)->unheard) != 0;
}

/* Both engines get the same entries. So a follower that has applied all that this leader had at the last
 * tick, but for @may_lack entries, is faster if it has needed less than half the time for it. */
static bool outpaces(const rguard_replica *rep, uint64_t id, uint64_t may_lack)
{
    const struct rguard_succession *s = &rep->succession;
    const struct rguard_peer_boot *b = &rguard__peer_state(&rep->peers, id)->boot;
    const uint32_t its_ms = b->fitness.engine_ms - b->engine_ms_before;
    const uint64_t own_ms = s->engine_ms - b->own_ms_before;
    /* A leader that keeps up with the load needs no faster successor. */
    if (s->overload_ms <= rep->node.opt.election_ms) {
        return false;
    }
    /* A follower may not have reported its time yet, and one that lags has spent its time on fewer entries. */
    if (!b->is_timed || b->fitness.applied + may_lack < s->applied) {
        return false;
    }
    /* A short measurement proves little. */
    if (own_ms <= rep->node.opt.election_ms / 2) {
        return false;
    }
    return UINT64_C(2) * its_ms < own_ms && !RGUARD_TEST_OFF("slow_leader");
}

static bool is_faster(const rguard_replica *rep, uint64_t id)
{
    return outpaces(rep, id, 0);
}

static bool is_preferred(const rguard_replica *rep, uint64_t id)
{
    return rguard__fitness_of(&rep->peers, id)->priority > rep->node.opt.priority;
}

/* The first row that some follower meets decides. */
static const struct advantage
{
    enum rguard_handover_reason reason;
    bool (*holds)(const rguard_replica *rep, uint64_t id);
    enum rguard_delay delay; /* It has to hold for so long. */
    const char *text;
} advantages[] = {
    {RGUARD_HANDOVER_CUT_OFF, has_always_heard_more, RGUARD_DELAY_HANDOVER_IF_CUT_OFF,
     "hears a member that this leader does not"},
    {RGUARD_HANDOVER_CUT_OFF, hears_more, RGUARD_DELAY_HANDOVER_TO_BETTER,
     "hears a member that this leader does not"},
    {RGUARD_HANDOVER_SLOW_ENGINE, is_faster, RGUARD_DELAY_HANDOVER_TO_BETTER,
     "applies much faster than this leader"},
    {RGUARD_HANDOVER_PRIORITY, is_preferred, RGUARD_DELAY_HANDOVER_TO_BETTER,
     "has a higher priority"},
};
static const struct advantage *const slow_engine = &advantages[2];

/* Returns the voter with the highest score that has the advantage @a and may get the lead, or 0. Unless
 * priorities decide, those that are waited for the shortest come first. */
static uint64_t best_with(const rguard_replica *rep, const struct advantage *a)
{
    uint64_t best = 0, highest = 0;
    unsigned fewest = MOST_DOUBLINGS;
    FOR_EACH_PEER (c, &rep->peers) {
        /* An advantage is judged by the fitness that the peer has reported. */
        if (rguard__fitness_of(&rep->peers, c->peer) == NULL || !a->holds(rep, c->peer)) {
            continue;
        }
        if (!is_voter(rep, c->peer) || !rguard__may_hand_over(rep, a->reason, c->peer)) {
            continue;
        }
        const uint64_t score =
            rguard__score_of(&rep->peers, c->peer, rguard__progress(rep->raft, c->peer).has);
        const unsigned doublings = a->reason == RGUARD_HANDOVER_PRIORITY ? 0 : c->doublings;
        if (doublings != fewest ? doublings < fewest
                                : score > highest || (score == highest && c->peer < best)) {
            best = c->peer;
            fewest = doublings;
            highest = score;
        }
    }
    return best;
}

static bool has_ready_preferred(const rguard_replica *rep)
{
    FOR_EACH_PEER (c, &rep->peers) {
        if (rguard__is_ready_to_lead(&rep->peers, c->peer) && is_preferred(rep, c->peer) &&
            is_voter(rep, c->peer)) {
            return true;
        }
    }
    return false;
}

/* Returns for how many ms this tick counts. A slow engine makes ticks rare, so its time counts too, but a
 * single entry proves little. The engine is overloaded if it takes most of the time, and a new entry would
 * wait long for it. All engines are timed from the start of that, and that of a restarted
 * member from its first report. */
static uint64_t time_engine(rguard_replica *rep)
{
    struct rguard_succession *s = &rep->succession;
    const struct rguard_replica_options *o = &rep->node.opt;
    const struct rguard_cost *c = &rep->catch_up.cost;
    const uint64_t spent_ms = c->total_ms - s->engine_ms;
    const uint64_t entries = MAX(rep->peers.fitness.applied, s->applied + 1) - s->applied;
    const uint64_t passed_ms = MAX(MIN(spent_ms, entries * o->election_ms), o->heartbeat_ms);
    const bool is_overloaded =
        4 * spent_ms > 3 * (rguard__now(&rep->node) - s->ticked_ms) &&
        MAX(spent_ms, rguard__backlog(rep) * c->entry_us / 1000) > o->election_ms / 4;
    FOR_EACH_PEER (peer, &rep->peers) {
        if (s->overload_ms == 0 || !peer->boot.is_timed) {
            peer->boot.own_ms_before = s->engine_ms;
            peer->boot.engine_ms_before = peer->boot.fitness.engine_ms;
            peer->boot.is_timed = peer->boot.has_fitness;
        }
    }
    s->overload_ms = is_overloaded ? MIN(s->overload_ms + passed_ms, UINT64_C(3) * o->election_ms)
                                   : s->overload_ms - MIN(s->overload_ms, o->heartbeat_ms);
    return passed_ms;
}

/* Begins to transfer the lead to @successor, which has the advantage @a. Returns false if that is refused. */
static bool give_way(rguard_replica *rep, const struct advantage *a, uint64_t successor)
{
    struct rguard_succession *s = &rep->succession;
    struct rguard_peer_state *c = rguard__peer_find(&rep->peers, successor);
    if (!rguard__transfer_lead(rep, a->reason, successor)) {
        return false;
    }
    rguard__say(&rep->node, RGUARD_LOG_INFO, "member %" PRIu64 " %s, and is ready: handing over",
                successor, a->text);
    s->better_ms = s->cut_off_ms = s->overdue_successor = 0;
    c->doublings = MIN(c->doublings + 1, MOST_DOUBLINGS);
    s->failed_handovers++;
    c->handed_over_ms = rguard__now(&rep->node);
    c->may_yield = true;
    return true;
}

static void give_way_to_better(rguard_replica *rep)
{
    struct rguard_succession *s = &rep->succession;
    const struct rguard_replica_options *o = &rep->node.opt;
    const uint64_t passed_ms = time_engine(rep);
    const struct advantage *a = advantages, *end = a + sizeof advantages / sizeof *a;
    uint64_t successor = 0;
    while (a < end && (successor = best_with(rep, a)) == 0) {
        a++;
    }
    s->cut_off_ms = some_voter_hears_more(rep) ? s->cut_off_ms : 0;
    if (successor == 0) {
        /* The reports of the followers reach an overloaded leader late. And a third member that keeps
         * restarting must not begin the wait for a preferred one anew each time. */
        const bool may_go_on = s->overload_ms > o->election_ms || has_ready_preferred(rep);
        s->better_ms -= may_go_on ? MIN(s->better_ms, o->heartbeat_ms) : s->better_ms;
        return;
    }
    const uint64_t now = rguard__now(&rep->node);
    struct rguard_peer_state *c = rguard__peer_find(&rep->peers, successor);
    if (now - c->handed_over_ms > (uint64_t)RESET_TIMEOUTS * o->election_ms) {
        c->doublings = 0;
        c->may_yield = false;
    }
    const bool is_cut_off = a->reason == RGUARD_HANDOVER_CUT_OFF;
    s->better_ms += passed_ms;
    s->cut_off_ms += is_cut_off ? passed_ms : 0;
    const uint64_t waited_ms = is_cut_off ? s->cut_off_ms : s->better_ms;
    /* A dead link leaves a member without a leader, so only the failures of this term lengthen that wait. */
    const unsigned doublings = is_cut_off ? MIN(c->doublings, s->failed_handovers) : c->doublings;
    if (waited_ms < rguard__delay_ms(&rep->node, a->delay, doublings)) {
        return;
    }
    /* After a long apply the tick comes before most answers, so no majority seems alive. The next may be as late. */
    if (!give_way(rep, a, successor) && a == slow_engine && now - s->ticked_ms > o->election_ms) {
        s->overdue_successor = successor;
    }
}

static void give_way_if_overdue(rguard_replica *rep)
{
    const uint64_t successor = rep->succession.overdue_successor;
    if (successor != 0 && rguard__may_hand_over(rep, slow_engine->reason, successor)) {
        (void)give_way(rep, slow_engine, successor);
    }
}
