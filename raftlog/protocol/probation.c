/* SPDX-License-Identifier: Apache-2.0 */
/* After a rollback a replica votes and acknowledges, but does not campaign until a quorum has
 * confirmed its state.
 *
 * For example, node 1 of three rolls entry 17 back and applies it again. It asks both peers for
 * their digest at 17. Node 2 has the same one, which makes two of three, so the probation ends.
 *
 *  1. The replica chooses an entry, and keeps asking about it.
 *  2. It counts the voters that agree, until they are a quorum.
 *  3. One peer that disagrees is enough to give up the state. The next process loads it from the
 *     snapshot and the log.
 *
 * A replica that has diverged from a majority is cleared only at that entry or a later one. If its
 * digest differs again, it takes a majority to say so. Meanwhile it asks about newer entries,
 * because the wrong data may have been overwritten.
 *
 * The peers may be unable to reach the entry: only this replica knows that it is committed, and
 * only this replica can lead. So after some election timeouts without a leader, the newest entry
 * that a peer has applied is good enough. To a diverged replica, a blocked leader that waits for its
 * state counts as none. */
#include "raftlog/protocol/protocol.h"

#include <raftguard/trace.h>

#include <sys/param.h>

/* After this many election timeouts without a leader, a replica on probation may compare its digest
 * at an older entry than the one that it asked about. */
#define LEADERLESS_TIMEOUTS 3u
/* After this many election timeouts without a leader, probation may end without a comparison. */
#define DEADLOCK 10u

static enum rguard_verdict clear_if_quorum(struct rguard_peers *ps, unsigned agreed);

static unsigned voters(const struct rguard_peers *ps)
{
    return rguard__conf_voters(rguard__members(ps->raft));
}

static bool is_voter(const struct rguard_peers *ps)
{
    return rguard__conf_votes(rguard__members(ps->raft), ps->node->opt.id);
}

static bool has_diverged(const struct rguard_peers *ps)
{
    return ps->node->divergence.index != 0;
}

/* ---- 1. asking ------------------------------------------------------------------------------- */

void rguard__probation_begin(struct rguard_peers *ps)
{
    ps->probation.began_ms = rguard__now(ps->node);
    ps->probation.index = ps->agreement.index = 0;
    rguard__digest_replies_forget(ps, RGUARD_FOR_PROBATION);
    ps->probation.told = false;
    rguard__arm(ps->node, RGUARD_TIMER_PROBE, 0);
}

void rguard__probation_resume(struct rguard_peers *ps, const struct rguard_probation *before)
{
    ps->probation = *before;
}

/* Tells whether this probation has gone without a leader for the last @timeouts
 * election timeouts. */
static bool leaderless(const struct rguard_peers *ps, uint64_t timeouts)
{
    const struct rguard_probation *p = &ps->probation;
    const uint64_t now = rguard__now(ps->node);
    const uint64_t led_ms =
        rguard__timeout_runs(&p->leader_waits, now) ? 0 : ps->libraft->leader_heard_ms;
    return now - MAX(p->began_ms, led_ms) >= timeouts * ps->node->opt.election_ms;
}

void rguard__probation_awaited(struct rguard_peers *ps, uint64_t peer)
{
    if (has_diverged(ps) && peer == rguard__followed(ps->raft)) {
        rguard__timeout_start(&ps->probation.leader_waits, rguard__now(ps->node),
                              ps->node->opt.election_ms);
    }
}

static bool nobody_leads(const struct rguard_peers *ps)
{
    return leaderless(ps, LEADERLESS_TIMEOUTS);
}

/* Tells whether all other voters have been heard within an election timeout. One that repairs its
 * disk sends only handshakes. It counts too, because its repair may need a leader. */
static bool other_voters_run(const struct rguard_peers *ps)
{
    const struct raft_configuration *members = rguard__members(ps->raft);
    unsigned running = 0;
    FOR_EACH_PEER (c, ps) {
        const uint64_t heard_ms =
            c->boot.status == RGUARD_PEER_REFUSED ? c->heard_ms : MAX(c->heard_ms, c->handshake_ms);
        running += rguard__conf_votes(members, c->peer) &&
                   rguard__now(ps->node) - heard_ms < ps->node->opt.election_ms;
    }
    return running + 1 == rguard__conf_voters(members);
}

/* Tells whether a diverged replica must leave probation so that the cluster gets a leader. After a
 * restart of all nodes, none reaches the disputed entry without one. If every voter is up and none
 * of them has won, this replica has to lead: its state has been rebuilt, and no peer has disagreed.
 * A voter that has just returned gets an election timeout in which to disagree. */
static bool deadlocked(struct rguard_peers *ps)
{
    struct rguard_probation *p = &ps->probation;
    const uint64_t now = rguard__now(ps->node);
    if (!other_voters_run(ps)) {
        rguard__timeout_start(&p->absence, now, ps->node->opt.election_ms);
        return false;
    }
    /* A rebuild repeats the result of this build, and so cures nothing. The log is passed on instead. */
    if (ps->node->divergence.other_build != 0) {
        return false;
    }
    return has_diverged(ps) && !p->told && is_voter(ps) && leaderless(ps, DEADLOCK) &&
           !rguard__timeout_runs(&p->absence, now);
}

/* The wait is longer than that of deadlocked(), which ends the probation altogether. */
bool rguard__probation_holds_up_election(const struct rguard_peers *ps)
{
    const uint64_t since = MAX(ps->probation.began_ms, ps->libraft->leader_heard_ms);
    return has_diverged(ps) && is_voter(ps) &&
           rguard__now(ps->node) - since >= (uint64_t)(DEADLOCK + 2) * ps->node->opt.election_ms;
}

/* Chooses the entry whose digest a replica on probation asks about. The choice stays the same until
 * the peers may have forgotten that digest, so that slow peers can catch up with it. A peer that
 * has restarted or installed a snapshot will know a newer entry, but without a leader there is no
 * newer one. */
static void choose_index(struct rguard_peers *ps)
{
    struct rguard_probation *p = &ps->probation;
    uint64_t applied = rguard__applied(ps->raft);
    bool forgotten = p->forgotten || p->index < ps->node->divergence.index;
    p->forgotten = false;
    if (p->index != 0 && !forgotten && applied - p->index < ps->digests->n / 2) {
        return;
    }
    const struct rguard_digest_at *d =
        rguard__digest_at(ps->digests, rguard__last_milestone(ps->digests, applied));
    if (d == NULL || p->index == 0 || d->index < p->index + ps->digests->n / 2) {
        /* Entries arrive slowly enough for the peers to remember the newest digest. */
        d = rguard__digest_newest(ps->digests, applied);
    }
    uint64_t index = d != NULL ? d->index : 0;
    if (index != p->index) {
        p->index = index;
        p->digest = d != NULL ? d->digest : 0;
        rguard__digest_replies_forget(ps, RGUARD_FOR_PROBATION);
    } else if (forgotten && nobody_leads(ps) && !has_diverged(ps)) {
        rguard__node_end(ps->node, RGUARD_END_PEER_FORGOT);
    }
}

enum rguard_verdict rguard__probation_ask(struct rguard_peers *ps)
{
    struct rguard_probation *p = &ps->probation;
    if (ps->node->state.recovery != RGUARD_LADDER_PROBATION ||
        !rguard__may(ps->node, RGUARD_MAY_BEGIN)) {
        return RGUARD_VERDICT_NONE;
    }
    choose_index(ps);
    const bool blind = ps->node->opt.engine->digest == NULL || (p->index == 0 && !has_diverged(ps));
    unsigned agreed = rguard__digest_replies(ps, RGUARD_FOR_PROBATION).n;
    if (blind || deadlocked(ps)) {
        rguard__say(ps->node, RGUARD_LOG_WARN, "probation ends without a comparison: %s",
                    blind ? "the engine has no digest" : "nobody else can lead");
        p->index = 0;
        agreed = voters(ps);
    }
    enum rguard_verdict verdict = clear_if_quorum(ps, agreed);
    if (verdict == RGUARD_VERDICT_NONE) {
        rguard__digest_query_and_retry(ps, p->index);
    }
    return verdict;
}

/* ---- 2. a peer agrees ------------------------------------------------------------------------ */

/* Ends the probation if it is enough that @agreed other voters have this replica's digest. */
static enum rguard_verdict clear_if_quorum(struct rguard_peers *ps, unsigned agreed)
{
    struct rguard_probation *p = &ps->probation;
    if (!rguard__tally_clears(agreed, voters(ps), is_voter(ps))) {
        return RGUARD_VERDICT_NONE;
    }
    rguard_trace(RGUARD_TRACE_PROBATION_END, rguard__term(ps->raft), p->index, p->digest, p->index);
    rguard__disarm(ps->node, RGUARD_TIMER_PROBE);
    /* A replay from a wrong snapshot may differ at earlier entries each time, although its result is right. */
    ps->agreement.last = MAX(ps->agreement.last, p->index);
    ps->node->divergence.index = ps->agreement.index = ps->agreement.tie = ps->agreement.disputer =
        0;
    if (ps->node->opt.engine->digest != NULL && p->index != 0) {
        rguard__say(ps->node, RGUARD_LOG_INFO,
                    "probation ended: digest %016llx at index %llu agrees",
                    (unsigned long long)p->digest, (unsigned long long)p->index);
    }
    return RGUARD_VERDICT_CLEARED;
}

/* ---- 3. a peer disagrees --------------------------------------------------------------------- */

static enum rguard_verdict disagrees(struct rguard_peers *ps, uint64_t peer,
                                     const struct rguard_digest_at *own, uint64_t digest)
{
    struct rguard_probation *p = &ps->probation;
    /* A diverged replica moves on to a newer entry, which may have overwritten the wrong data. */
    p->forgotten = p->forgotten || has_diverged(ps);
    rguard__put_to_voters(ps, *own);
    if (p->told || (rguard__stores_snapshot(ps->raft) && !has_diverged(ps))) {
        return has_diverged(ps) ? RGUARD_VERDICT_NONE : RGUARD_VERDICT_DEFERRED;
    }
    p->told = true;
    rguard__say(ps->node, RGUARD_LOG_ERROR,
                "diverged: digest %016llx at index %llu, peer %llu has %016llx%s",
                (unsigned long long)own->digest, (unsigned long long)own->index,
                (unsigned long long)peer, (unsigned long long)digest,
                has_diverged(ps)
                    ? ", also now that the state was made anew: this replica does not lead"
                    : "");
    return has_diverged(ps) ? RGUARD_VERDICT_NONE : RGUARD_VERDICT_DIFFERS;
}

enum rguard_verdict rguard__probation_on_reply(struct rguard_peers *ps,
                                               struct rguard_digest_reply heard)
{
    struct rguard_probation *p = &ps->probation;
    const struct rguard_digest_at *own = rguard__digest_at(ps->digests, heard.index);
    p->forgotten = p->forgotten || (!heard.known && heard.index == p->index);
    if (!heard.known || ps->node->state.recovery != RGUARD_LADDER_PROBATION ||
        heard.index > p->index || heard.index < ps->node->divergence.index ||
        (heard.index < p->index && !nobody_leads(ps))) {
        return RGUARD_VERDICT_NONE;
    }
    if (own != NULL && heard.digest != own->digest) {
        return disagrees(ps, heard.peer, own, heard.digest);
    }
    if (own != NULL) {
        rguard__digest_reply_keep(ps, RGUARD_FOR_PROBATION, heard);
        return clear_if_quorum(ps, rguard__digest_replies(ps, RGUARD_FOR_PROBATION).n);
    }
    /* A reloaded state has no digests from before its snapshot, so only a restart ends this wait. A
     * diverged replica must not restart: the next process is not on probation, and could lead with
     * the same state. */
    if (heard.index < p->index && !has_diverged(ps)) {
        rguard__node_end(ps->node, RGUARD_END_PEER_BEHIND);
    }
    return RGUARD_VERDICT_NONE;
}
