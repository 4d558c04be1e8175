/* SPDX-License-Identifier: Apache-2.0 */
/* Probation: after a rollback a replica votes and acknowledges, but does not stand for election
 * until a quorum has confirmed its state.
 *
 * For example, node 1 of three rewinds entry 17 and applies it again. It asks both peers for their
 * digest at 17. Node 2 has the same one: two of three, and node 1 is cleared.
 *
 *  1. It chooses an entry and asks, again and again.
 *  2. Voters that agree are counted, until they are a quorum.
 *  3. One peer that disagrees is enough to give up the state: the next process loads it from snapshot and log.
 *
 * A replica that was outvoted (agreement.c) is cleared only by that entry or a later one. If it differs
 * again, it takes a majority to say so. Meanwhile it asks about newer entries: what is wrong may be
 * overwritten.
 *
 * The peers may be unable to reach the entry: this replica alone knows that it is committed, and
 * only it can lead. When nobody has led for some election timeouts, the newest entry that a peer
 * has applied is good enough. */
#include "raftlog/protocol/peers.h"

#include <raftguard/trace.h>

#define PATIENCE 3u  /* election timeouts */
#define DEADLOCK 10u /* likewise */

static enum rguard_verdict clear_if_quorum(struct rguard_peers *ps);

/* ---- 1. asking ------------------------------------------------------------------------------- */

/* Called inside fsm.apply: the first question waits until libraft has returned to the loop. */
void rguard__probation_begin(struct rguard_peers *ps)
{
    ps->probation.began_ms = rguard__now(ps->node);
    ps->agreement.index = 0;
    ps->probation.index = 0;
    ps->probation.n_agreed = 0;
    ps->probation.told = false;
    rguard__arm(ps->node, RGUARD_TIMER_PROBE, 0);
}

static bool leaderless(const struct rguard_peers *ps, uint64_t timeouts)
{
    uint64_t since = ps->probation.began_ms;
    since = ps->libraft->leader_heard_ms > since ? ps->libraft->leader_heard_ms : since;
    return rguard__now(ps->node) - since >= timeouts * ps->node->opt.election_ms;
}

static bool nobody_leads(const struct rguard_peers *ps)
{
    return leaderless(ps, PATIENCE);
}

/* After a restart of all, nobody reaches the disputed entry without a leader. If every voter is
 * there and none of them can be that, this one has to: its state is made anew, and nobody differs. */
static bool deadlocked(struct rguard_peers *ps)
{
    const struct raft_configuration *members = rguard__members(ps->raft);
    if (ps->probation.outvoted == 0 || ps->probation.told || !leaderless(ps, DEADLOCK)) {
        return false;
    }
    unsigned here = 0;
    for (unsigned i = 0; i < ps->n_contacts; i++) {
        const struct rguard_contact *c = &ps->contacts[i];
        here += rguard__conf_votes(members, c->peer) &&
                rguard__now(ps->node) - c->heard_ms < ps->node->opt.election_ms;
    }
    return here + 1 == rguard__conf_voters(members);
}

/* The index stays the same until peers can no longer know it, so that slow ones catch up with it.
 * One that has started anew since, or was sent a snapshot, will know a newer one; where nobody
 * leads there is none. */
static void choose_index(struct rguard_peers *ps)
{
    struct rguard_probation *p = &ps->probation;
    uint64_t applied = rguard__applied(ps->raft);
    bool forgotten = p->forgotten || p->index < p->outvoted;
    p->forgotten = false;
    if (p->index != 0 && !forgotten && applied - p->index < ps->digests->n / 2) {
        return;
    }
    const struct rguard_digest_at *d = rguard__digest_at(
        ps->digests, rguard__last_milestone(ps->digests, rguard__applied(ps->raft)));
    if (d == NULL || p->index == 0 || d->index < p->index + ps->digests->n / 2) {
        d = rguard__digest_newest(
            ps->digests,
            rguard__applied(ps->raft)); /* entries do not come so fast that the peers forget it */
    }
    uint64_t index = d != NULL ? d->index : 0;
    if (index != p->index) {
        p->index = index;
        p->digest = d != NULL ? d->digest : 0;
        p->n_agreed = 0;
    } else if (forgotten && nobody_leads(ps) && !ps->probation.outvoted) {
        rguard__node_die(ps->node,
                         "nobody leads, and a peer remembers nothing that can be compared");
    }
}

enum rguard_verdict rguard__probation_ask(struct rguard_peers *ps)
{
    struct rguard_probation *p = &ps->probation;
    if (ps->node->ladder != RGUARD_LADDER_PROBATION || ps->node->closing) {
        return RGUARD_VERDICT_NONE;
    }
    choose_index(ps);
    const bool blind = ps->node->opt.engine->digest == NULL || (p->index == 0 && p->outvoted == 0);
    if (blind || deadlocked(ps)) {
        rguard__say(ps->node, RGUARD_LOG_WARN, "probation ends without a comparison: %s",
                    blind ? "the engine has no digest" : "nobody else can lead");
        p->index = 0;
        p->n_agreed = rguard__conf_voters(rguard__members(ps->raft));
    }
    enum rguard_verdict verdict = clear_if_quorum(ps);
    if (verdict == RGUARD_VERDICT_NONE) {
        rguard__witness_ask(ps, p->index);
    }
    return verdict;
}

/* ---- 2. a peer agrees ------------------------------------------------------------------------ */

static enum rguard_verdict clear_if_quorum(struct rguard_peers *ps)
{
    struct rguard_probation *p = &ps->probation;
    const unsigned voters = rguard__conf_voters(rguard__members(ps->raft));
    if (voters == 0 || p->n_agreed + 1 <= voters / 2) {
        return RGUARD_VERDICT_NONE;
    }
    rguard_trace(RGUARD_TRACE_PROBATION_END, rguard__term(ps->raft), p->index, p->digest, p->index);
    rguard__disarm(ps->node, RGUARD_TIMER_PROBE);
    p->outvoted = ps->agreement.index = ps->agreement.tie = 0;
    if (ps->node->opt.engine->digest != NULL && p->index != 0) {
        rguard__say(ps->node, RGUARD_LOG_INFO,
                    "probation ended: digest %016llx at index %llu agrees",
                    (unsigned long long)p->digest, (unsigned long long)p->index);
    }
    return RGUARD_VERDICT_CLEARED;
}

static enum rguard_verdict agrees(struct rguard_peers *ps, uint64_t peer)
{
    struct rguard_probation *p = &ps->probation;
    for (unsigned i = 0; i < p->n_agreed; i++) {
        if (p->agreed[i] == peer) {
            return RGUARD_VERDICT_NONE;
        }
    }
    if (rguard__conf_votes(rguard__members(ps->raft), peer) &&
        p->n_agreed < RGUARD_CHANNEL_MAX_PEERS) {
        p->agreed[p->n_agreed++] = peer;
    }
    return clear_if_quorum(ps);
}

/* ---- 3. a peer disagrees --------------------------------------------------------------------- */

static enum rguard_verdict disagrees(struct rguard_peers *ps, uint64_t peer,
                                     const struct rguard_digest_at *own, uint64_t digest)
{
    struct rguard_probation *p = &ps->probation;
    p->forgotten = p->forgotten || p->outvoted; /* what is wrong there may be overwritten since */
    rguard__agreement_open(ps, *own);
    if (p->told || (rguard__stores_snapshot(ps->raft) && !p->outvoted)) {
        return p->outvoted ? RGUARD_VERDICT_NONE : RGUARD_VERDICT_DOUBTED;
    }
    p->told = true;
    rguard__say(ps->node, RGUARD_LOG_ERROR,
                "diverged: digest %016llx at index %llu, peer %llu has %016llx%s",
                (unsigned long long)own->digest, (unsigned long long)own->index,
                (unsigned long long)peer, (unsigned long long)digest,
                p->outvoted ? ", also now that the state was made anew: this replica does "
                              "not lead"
                            : "");
    return p->outvoted ? RGUARD_VERDICT_NONE : RGUARD_VERDICT_DIFFERS;
}

enum rguard_verdict rguard__probation_hear(struct rguard_peers *ps,
                                           struct rguard_digest_heard heard)
{
    struct rguard_probation *p = &ps->probation;
    const struct rguard_digest_at *own = rguard__digest_at(ps->digests, heard.index);
    p->forgotten = p->forgotten || (!heard.known && heard.index == p->index);
    if (!heard.known || ps->node->ladder != RGUARD_LADDER_PROBATION || heard.index > p->index ||
        heard.index < p->outvoted || (heard.index < p->index && !nobody_leads(ps))) {
        return RGUARD_VERDICT_NONE;
    }
    if (own != NULL) {
        return heard.digest == own->digest ? agrees(ps, heard.peer)
                                           : disagrees(ps, heard.peer, own, heard.digest);
    }
    /* A reloaded state knows no digests from before its snapshot. The next process is not on
     * probation: an outvoted replica would lead there, with the same state. */
    if (heard.index < p->index && !p->outvoted) {
        rguard__node_die(ps->node,
                         "nobody leads, and a peer has applied less than can be compared");
    }
    return RGUARD_VERDICT_NONE;
}
