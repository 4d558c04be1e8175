/* SPDX-License-Identifier: Apache-2.0 */
/* Probation: after a rollback a replica votes and acknowledges, but is no candidate until its content
 * digest agrees with a quorum's at one index. It asks every peer for the digest at an index it has
 * applied; only digests that arrived count. A peer that has not applied that far answers with the
 * newest digest it has, and again when it has come so far; one that no longer remembers says so, and is
 * asked about a newer entry. Lost questions are asked again. One peer that disagrees is enough to give up
 * the state: the process ends and is rebuilt from snapshot and log (rung R3). Not so where the state was
 * made anew because a majority differs: the next process would do the same. Its snapshots may be as wrong
 * as it was, or the majority has the leader's error from a snapshot, and this log is right; nobody here can
 * know. It goes on, does not lead, says what an operator can do, and asks about newer entries: what is wrong
 * may be overwritten.
 *
 * The peers may be unable to come so far: this replica alone knows that the entry is committed, its
 * log is the longest, and so only it can lead. When nobody has led for some election timeouts, an
 * agreement at the newest index that the peer has applied is enough.
 *
 * Every replica remembers the digests of its last RGUARD_DIGEST_RING applied entries, and of the last
 * RGUARD_MILESTONES that a comparison was about.
 *
 * Agreement: the same questions every digest_every entries, without a fault. Each replica asks for
 * itself, and judges only itself:
 *
 *     a majority of the voters has its digest      agreed
 *     a majority has another one, all the same     DIVERGED: contained, the state is made anew, PROBATION
 *     all have answered, and neither               said once: nobody can know who is right
 *     the same, and some no longer remember        decided by the next round
 */
#include "raftlog/raftlog_internal.h"

#include <raftguard/testing.h>
#include <raftguard/trace.h>

#define PATIENCE 3u /* election timeouts */

static void ask(rguard_replica *rep, uint64_t index)
{
    const struct raft *r = rep->raft;
    uint8_t body[8];
    rguard__put64(body, index);
    struct iovec iov = {body, sizeof body};
    for (unsigned i = 0; i < r->configuration.n; i++) {
        if (r->configuration.servers[i].id != r->id) {
            rep->net->send(rep->channel, r->configuration.servers[i].id, RGUARD_FRAME_DIGEST_ASK,
                           &iov, 1, NULL, NULL);
        }
    }
    rep->net->arm(rep->channel, RGUARD_TIMER_PROBE, rep->opt.heartbeat_ms);
}

/* Nobody else can lead, and there is no leader whose silence has to be waited for: the next tick elects it. */
static void stand_if_alone(struct raft *r)
{
    if (r->state == RAFT_FOLLOWER && rguard__conf_voters(&r->configuration) == 1 &&
        rguard__conf_votes(&r->configuration, r->id)) {
        r->follower_state.randomized_election_timeout = 0;
    }
}

static void finish_if_quorum(rguard_replica *rep)
{
    struct rguard_probation *p = &rep->probation;
    if (p->n_agreed + 1 <= rguard__conf_voters(&rep->raft->configuration) / 2) {
        return;
    }
    stand_if_alone(rep->raft);
    rguard_trace(RGUARD_TRACE_PROBATION_END, rep->raft->current_term, p->index, p->digest,
                 p->index);
    rep->net->disarm(rep->channel, RGUARD_TIMER_PROBE);
    rep->outvoted = false;
    rguard__ladder_move(rep, RGUARD_LADDER_SERVING);
    if (rep->engine.digest != NULL && p->index != 0) {
        rguard__replica_log(rep, RGUARD_LOG_INFO,
                            "probation ended: digest %016llx at index %llu agrees",
                            (unsigned long long)p->digest, (unsigned long long)p->index);
    }
}

/* Called inside fsm.apply: the first question waits until libraft has returned to the loop. */
void rguard__probation_begin(rguard_replica *rep)
{
    rep->probation.began_ms = rep->net->now_ms(rep->channel);
    rep->probation.index = 0;
    rep->probation.n_agreed = 0;
    rep->probation.told = false;
    rep->net->arm(rep->channel, RGUARD_TIMER_PROBE, 0);
}

/* The newest entry that has one: barriers and configurations have no digest. */
static const struct rguard_digest_at *newest(const rguard_replica *rep)
{
    uint64_t applied = rep->raft->last_applied;
    uint64_t oldest = applied > RGUARD_DIGEST_RING ? applied - RGUARD_DIGEST_RING : 0;
    while (applied > oldest && rguard__digest_at(rep, applied) == NULL) {
        applied--;
    }
    return rguard__digest_at(rep, applied);
}

static uint64_t last_milestone(const rguard_replica *rep)
{
    uint64_t every = rep->opt.digest_every, applied = rep->raft->last_applied;
    return every != 0 ? applied - applied % every : 0;
}

static bool nobody_leads(const rguard_replica *rep)
{
    uint64_t since = rep->probation.began_ms;
    since = rep->cures.leader_heard_ms > since ? rep->cures.leader_heard_ms : since;
    return rep->net->now_ms(rep->channel) - since >= (uint64_t)PATIENCE * rep->opt.election_ms;
}

/* The index stays the same until peers can no longer know it, so that slow ones catch up with it. One that
 * has started anew since, or was sent a snapshot, will know a newer one; where nobody leads there is none. */
static void choose_index(rguard_replica *rep)
{
    struct rguard_probation *p = &rep->probation;
    uint64_t applied = rep->raft->last_applied;
    bool forgotten = p->forgotten;
    p->forgotten = false;
    if (p->index != 0 && !forgotten && applied - p->index < RGUARD_DIGEST_RING / 2) {
        return;
    }
    const struct rguard_digest_at *d = rguard__digest_at(rep, last_milestone(rep));
    if (d == NULL || p->index == 0 || d->index < p->index + RGUARD_DIGEST_RING / 2) {
        d = newest(rep); /* entries do not come so fast that the peers forget it */
    }
    uint64_t index = d != NULL ? d->index : 0;
    if (index != p->index) {
        p->index = index;
        p->digest = d != NULL ? d->digest : 0;
        p->n_agreed = 0;
    } else if (forgotten && nobody_leads(rep) && !rep->outvoted) {
        rguard__replica_die(rep, "nobody leads, and a peer remembers nothing that can be compared");
    }
}

void rguard__probation_ask(rguard_replica *rep)
{
    struct rguard_probation *p = &rep->probation;
    struct raft *r = rep->raft;
    if (rep->ladder == RGUARD_LADDER_SERVING && rep->agreement.index != 0 && !rep->closing) {
        ask(rep, rep->agreement.index);
    }
    if (rep->ladder != RGUARD_LADDER_PROBATION || rep->closing) {
        return;
    }
    choose_index(rep);
    if (rep->engine.digest == NULL || p->index == 0) {
        rguard__replica_log(rep, RGUARD_LOG_WARN,
                            "probation ends without a comparison: the engine has no digest");
        p->n_agreed = rguard__conf_voters(&r->configuration);
    }
    finish_if_quorum(rep);
    if (rep->ladder == RGUARD_LADDER_PROBATION) {
        ask(rep, p->index);
    }
}

static void answer(rguard_replica *rep, uint64_t peer, uint64_t index)
{
    const struct rguard_digest_at *d = rguard__digest_at(rep, index);
    uint8_t body[24];
    /* Replicas on probation testify too: two that agree are a quorum of three, and a cluster in which
     * everybody waited for somebody else's word would have no candidate. */
    bool known = d != NULL;
    if (rep->muted) {
        return;
    }
    uint8_t *p = rguard__put64(body, index);
    p = rguard__put64(p, known ? d->digest : 0);
    rguard__put64(p, known);
    struct iovec iov = {body, sizeof body};
    rep->net->send(rep->channel, peer, RGUARD_FRAME_DIGEST, &iov, 1, NULL, NULL);
}

/* A question about an entry that is not applied here yet is answered when it is: the victim of a
 * leader fault has applied what its followers do not know to be committed. One question a peer. */
static void asked(rguard_replica *rep, uint64_t peer, uint64_t index)
{
    struct rguard_probation *p = &rep->probation;
    const struct rguard_digest_at *d = newest(rep);
    unsigned i = 0;
    if (index <= rep->raft->last_applied) {
        answer(rep, peer, index);
        return;
    }
    if (d != NULL) {
        answer(rep, peer, d->index);
    }
    while (i < p->n_asked && p->asked[i].peer != peer) {
        i++;
    }
    if (i < RGUARD_CHANNEL_MAX_PEERS) {
        p->asked[i] = (struct rguard_digest_asked){.peer = peer, .index = index};
        p->n_asked += i == p->n_asked;
    }
}

void rguard__probation_settle(rguard_replica *rep)
{
    struct rguard_probation *p = &rep->probation;
    for (unsigned i = 0; i < p->n_asked;) {
        struct rguard_digest_asked q = p->asked[i];
        if (q.index > rep->raft->last_applied) {
            i++;
            continue;
        }
        p->asked[i] = p->asked[--p->n_asked];
        answer(rep, q.peer, q.index);
    }
}

static void disagrees(rguard_replica *rep, uint64_t peer, const struct rguard_digest_at *own,
                      uint64_t digest)
{
    struct rguard_probation *p = &rep->probation;
    p->forgotten = p->forgotten || rep->outvoted; /* what is wrong there may be overwritten since */
    if (!rep->outvoted) {
        rguard__frozen_thaw(rep);
    }
    if (p->told || (rep->raft->snapshot.put.data != NULL && !rep->outvoted)) {
        return; /* which snapshots there are is known when it is stored, as in diverged() */
    }
    p->told = true;
    rguard__replica_log(
        rep, RGUARD_LOG_ERROR, "diverged: digest %016llx at index %llu, peer %llu has %016llx%s",
        (unsigned long long)own->digest, (unsigned long long)own->index, (unsigned long long)peer,
        (unsigned long long)digest,
        rep->outvoted ? ", also now that the state was made anew: this replica does "
                        "not lead; if the others are right, start it empty while "
                        "all of them are up"
                      : "");
    if (!rep->outvoted) {
        rguard__snapshot_distrust(rep);
        rguard__replica_die(rep, "content digest differs from a peer's after a rollback");
    }
}

static void count(rguard_replica *rep, uint64_t peer, uint64_t index, uint64_t digest)
{
    struct rguard_probation *p = &rep->probation;
    const struct rguard_digest_at *own = rguard__digest_at(rep, index);
    if (rep->ladder != RGUARD_LADDER_PROBATION || index > p->index ||
        (index < p->index && !nobody_leads(rep))) {
        return;
    }
    if (own == NULL && (index == p->index || rep->outvoted)) {
        return; /* an outvoted one would lead in its next life, with the same state */
    }
    if (own == NULL) { /* a state made anew knows none from before its snapshot */
        rguard__replica_die(rep, "nobody leads, and a peer has applied less than can be compared");
    }
    if (digest != own->digest) {
        disagrees(rep, peer, own, digest);
        return;
    }
    for (unsigned i = 0; i < p->n_agreed; i++) {
        if (p->agreed[i] == peer) {
            return;
        }
    }
    if (rguard__conf_votes(&rep->raft->configuration, peer) &&
        p->n_agreed < RGUARD_CHANNEL_MAX_PEERS) {
        p->agreed[p->n_agreed++] = peer;
    }
    finish_if_quorum(rep);
}

/* ---- agreement ------------------------------------------------------------------------------- */

void rguard__agreement_settle(rguard_replica *rep)
{
    struct rguard_agreement *a = &rep->agreement;
    uint64_t applied = rep->raft->last_applied, index = last_milestone(rep);
    if (rep->ladder != RGUARD_LADDER_SERVING) {
        a->index = 0; /* it was about a state that is being given up */
        return;
    }
    /* A round stays open until it is decided, or is old by count and clock: entries may come faster than answers. */
    if (index <= a->last || rep->closing ||
        (a->index != 0 && (applied - a->index < RGUARD_DIGEST_RING / 2 ||
                           rep->net->now_ms(rep->channel) - a->began_ms < rep->opt.election_ms))) {
        return;
    }
    const struct rguard_digest_at *d = rguard__digest_at(rep, index);
    a->last = index;
    a->index = 0;
    a->n_heard = 0;
    if (d != NULL &&
        rguard__conf_voters(&rep->raft->configuration) > 1) { /* a snapshot may have led past it */
        a->index = index;
        a->digest = d->digest;
        a->began_ms = rep->net->now_ms(rep->channel);
        ask(rep, index);
    }
}

static void close_round(rguard_replica *rep)
{
    rep->agreement.index = 0;
    rep->net->disarm(rep->channel, RGUARD_TIMER_PROBE);
}

/* How many of those that have answered have @digest. */
static unsigned with_digest(const struct rguard_agreement *a, uint64_t digest)
{
    unsigned n = 0;
    for (unsigned i = 0; i < a->n_heard; i++) {
        n += a->heard[i].known && a->heard[i].digest == digest;
    }
    return n;
}

static const struct rguard_digest_heard *majority(const struct rguard_agreement *a, unsigned n)
{
    for (unsigned i = 0; i < a->n_heard; i++) {
        if (a->heard[i].known && with_digest(a, a->heard[i].digest) > n / 2) {
            return &a->heard[i];
        }
    }
    return NULL;
}

static bool all_remember(const struct rguard_agreement *a)
{
    unsigned n = 0;
    for (unsigned i = 0; i < a->n_heard; i++) {
        n += a->heard[i].known;
    }
    return n == a->n_heard;
}

static void diverged(rguard_replica *rep, uint64_t digest)
{
    struct rguard_violation v = {.kind = RGUARD_V_DIGEST, .class_ = RGUARD_CLASS_DIVERGED};
    const struct rguard_agreement *a = &rep->agreement;
    /* What is being stored may hold the error; which snapshots there are is known when it is done. */
    rguard__frozen_thaw(rep);
    if (rep->raft->snapshot.put.data != NULL || RGUARD_TEST_OFF("agreement")) {
        return;
    }
    rguard__replica_log(
        rep, RGUARD_LOG_ERROR, "diverged: digest %016llx at index %llu, a majority has %016llx",
        (unsigned long long)a->digest, (unsigned long long)a->index, (unsigned long long)digest);
    close_round(rep);
    rep->diverged = rep->outvoted = true;
    rguard__suspect(rep, &v);
}

static void hear(rguard_replica *rep, uint64_t peer, uint64_t index, uint64_t digest, bool known)
{
    struct rguard_agreement *a = &rep->agreement;
    unsigned n = rguard__conf_voters(&rep->raft->configuration), i = 0;
    if (a->index == 0 || index != a->index || rep->ladder != RGUARD_LADDER_SERVING ||
        !rguard__conf_votes(&rep->raft->configuration, peer)) {
        return;
    }
    while (i < a->n_heard && a->heard[i].peer != peer) {
        i++;
    }
    if (i == RGUARD_CHANNEL_MAX_PEERS) {
        return;
    }
    a->heard[i] = (struct rguard_digest_heard){.peer = peer, .digest = digest, .known = known};
    a->n_heard += i == a->n_heard;
    bool self = rguard__conf_votes(&rep->raft->configuration, rep->raft->id);
    const struct rguard_digest_heard *others = majority(a, n);
    if (with_digest(a, a->digest) + self > n / 2) {
        close_round(rep);
    } else if (others != NULL) {
        diverged(rep, others->digest);
    } else if (a->n_heard + self >= n) {
        if (all_remember(a)) {
            rguard__replica_log(rep, RGUARD_LOG_ERROR,
                                "no digest at index %llu has a majority: the replicas differ, or "
                                "the engine's digest depends on more than the content",
                                (unsigned long long)index);
        }
        close_round(rep);
    }
}

void rguard__probation_frame(rguard_replica *rep, uint64_t peer, uint16_t type, const uint8_t *body,
                             size_t len)
{
    if (type == RGUARD_FRAME_DIGEST_ASK && len == 8) {
        asked(rep, peer, rguard__get64(body));
    } else if (type == RGUARD_FRAME_DIGEST && len == 24) {
        uint64_t index = rguard__get64(body), digest = rguard__get64(body + 8);
        uint64_t known = rguard__get64(body + 16);
        if (known == 1) {
            count(rep, peer, index, digest);
        } else if (known == 0 && index == rep->probation.index) {
            rep->probation.forgotten = true;
        }
        if (known <= 1) {
            hear(rep, peer, index, digest, known == 1);
        }
    }
}
