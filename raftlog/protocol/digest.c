/* SPDX-License-Identifier: Apache-2.0 */
/* Replicas compare the digests of their states at the same log index. That serves three purposes:
 *
 *     agreement      a periodic comparison finds a replica that has diverged from the majority
 *     probation      a replica that was rolled back does not campaign until a quorum agrees
 *     confirmation   a peer confirms a snapshot's digest before it is stored (confirmation.c)
 *
 * Invariant: a replica judges only its own state, never a peer's.
 *
 * All three use one pair of messages:
 *
 *     query   {index u64}
 *     reply   {index, digest, known u64}
 *
 * A peer that has not applied that far replies with its newest digest, and replies again when it
 * has reached the index. A peer that no longer remembers the digest says so.
 * Queries may be lost, so they are repeated when RGUARD_TIMER_PROBE fires. */
#include "guard/support/testing.h"
#include "raftlog/protocol/protocol.h"

#include <raftguard/trace.h>

#include <inttypes.h>
#include <limits.h>
#include <sys/param.h>

static unsigned voters(const struct rguard_peers *ps)
{
    return rguard__conf_voters(rguard__members(ps->raft));
}

void rguard__digest_query(struct rguard_peers *ps, uint64_t peer, uint64_t index)
{
    uint8_t body[8];
    rguard__put64(body, index);
    rguard__tell(ps->node, peer, RGUARD_FRAME_DIGEST_ASK, body, sizeof body);
}

void rguard__digest_query_all(struct rguard_peers *ps, uint64_t index)
{
    const struct raft *r = ps->raft;
    for (unsigned i = 0; i < rguard__members(r)->n; i++) {
        if (rguard__members(r)->servers[i].id != ps->node->opt.id) {
            rguard__digest_query(ps, rguard__members(r)->servers[i].id, index);
        }
    }
}

/* Asks every other member for its digest at @index, and starts the timer for asking again. */
static void query_and_retry(struct rguard_peers *ps, uint64_t index)
{
    rguard__digest_query_all(ps, index);
    rguard__arm(ps->node, RGUARD_TIMER_PROBE, ps->node->opt.heartbeat_ms);
}

static void answer(struct rguard_peers *ps, uint64_t peer, uint64_t index)
{
    const struct rguard_digest_at *d = rguard__digest_at(ps->digests, index);
    uint8_t body[24];
    /* A replica on probation replies too. Two that agree are a quorum of three, and a cluster in
     * which every replica waited for one that is not on probation would have no candidate. */
    bool known = d != NULL;
    if (!rguard__may(ps->node, RGUARD_MAY_TALK)) {
        return;
    }
    uint8_t *p = rguard__put64(body, index);
    p = rguard__put64(p, known ? d->digest : 0);
    rguard__put64(p, known);
    rguard__tell(ps->node, peer, RGUARD_FRAME_DIGEST, body, sizeof body);
}

/* Returns the last entry that the engine has been given, or has got to again in a reload. */
static uint64_t applied_index(const struct rguard_peers *ps)
{
    return ps->node->state.recovery == RGUARD_LADDER_LOG_VERIFIED
               ? ps->digests->index
               : rguard__engine_index(ps->node, ps->raft);
}

/* Answers a peer's digest query, or keeps it until this node has applied the entry. A leader that
 * has had a fault has often applied entries that its followers do not yet know to be committed.
 * Only the latest query of each peer is kept. */
static void asked(struct rguard_peers *ps, uint64_t peer, uint64_t index)
{
    /* An engine's durable state may be ahead of the replay of the log, and that replay makes no
     * progress while there is no leader. */
    const uint64_t reached = MAX(applied_index(ps), ps->digests->index);
    const struct rguard_digest_at *d = rguard__digest_newest(ps->digests, reached);
    if (index <= reached) {
        answer(ps, peer, index);
        return;
    }
    if (d != NULL) {
        answer(ps, peer, d->index);
    }
    struct rguard_peer_state *c = rguard__peer_record(ps, peer);
    if (c != NULL) {
        c->digest_asked = index;
    }
}

void rguard__digest_queries_process(struct rguard_peers *ps)
{
    FOR_EACH_PEER (c, ps) {
        const uint64_t index = c->digest_asked;
        if (index != 0 && index <= applied_index(ps)) {
            c->digest_asked = 0;
            answer(ps, c->peer, index);
        }
    }
}

static void note_dispute(struct rguard_peers *ps, struct rguard_digest_reply heard)
{
    struct rguard_agreement *a = &ps->agreement;
    const struct rguard_digest_at *own = rguard__digest_at(ps->digests, heard.index);
    if (own == NULL && a->disputer != 0 && heard.index == a->disputed.index) {
        own = &a->disputed;
    }
    if (!heard.known || own == NULL) {
        return;
    }
    if (own->digest == heard.digest) {
        a->shared_at = MAX(a->shared_at, heard.index);
    } else {
        if (a->disputer != 0 && a->disputer != heard.peer && a->disputed.index == own->index) {
            a->disputed_twice = own->index;
        }
        a->disputed = *own;
        a->disputer = heard.peer;
        a->disputer_nonce = rguard__nonce_of(ps->node, heard.peer);
    }
}

bool rguard__has_disputer(const struct rguard_peers *ps)
{
    const struct rguard_agreement *a = &ps->agreement;
    return a->disputer != 0 && a->shared_at < a->disputed.index &&
           rguard__nonce_of(ps->node, a->disputer) == a->disputer_nonce;
}

bool rguard__state_is_disputed(const struct rguard_peers *ps)
{
    return ps->agreement.shared_at < ps->agreement.tie || rguard__has_disputer(ps);
}

bool rguard__is_contested(const struct rguard_peers *ps)
{
    return ps->tie.index != 0 || (ps->agreement.is_lost && ps->agreement.index != 0);
}

bool rguard__is_contradicted(const struct rguard_peers *ps)
{
    return rguard__state_is_disputed(ps) ||
           (ps->agreement.shared_at < ps->tie.index && rguard__some_voter_is_away(ps));
}

bool rguard__digest_frame(struct rguard_peers *ps, uint64_t peer, uint16_t type,
                          const uint8_t *body, struct rguard_digest_reply *heard)
{
    if (type == RGUARD_FRAME_DIGEST_ASK) {
        asked(ps, peer, rguard__get64(body));
    }
    const struct rguard_peer_state *c = rguard__peer_state(ps, peer);
    if (type != RGUARD_FRAME_DIGEST || rguard__get64(body + 16) > 1) {
        return false;
    }
    *heard = (struct rguard_digest_reply){.peer = peer,
                                          .index = rguard__get64(body),
                                          .digest = rguard__get64(body + 8),
                                          .known = rguard__get64(body + 16) == 1};
    if (c != NULL && c->handshake.build != ps->node->build && !RGUARD_TEST_OFF("other_build")) {
        heard->other_build = c->handshake.build;
    }
    note_dispute(ps, *heard);
    return true;
}

/* Keeps @heard in the record of its sender, if that is a voter. */
static void keep_reply(struct rguard_peers *ps, enum rguard_digest_use use,
                       struct rguard_digest_reply heard)
{
    struct rguard_peer_state *c = rguard__peer_record(ps, heard.peer);
    if (c != NULL && rguard__conf_votes(rguard__members(ps->raft), heard.peer)) {
        c->replies[use] = heard;
    }
}

static void forget_replies(struct rguard_peers *ps, enum rguard_digest_use use)
{
    FOR_EACH_PEER (c, ps) {
        c->replies[use] = (struct rguard_digest_reply){.peer = 0};
    }
}

static struct rguard_digest_replies replies(const struct rguard_peers *ps,
                                            enum rguard_digest_use use)
{
    struct rguard_digest_replies all = {.n = 0};
    FOR_EACH_PEER (c, ps) {
        if (c->replies[use].peer != 0) {
            all.each[all.n++] = c->replies[use];
        }
    }
    return all;
}

void rguard__comparisons_abandon(struct rguard_peers *ps)
{
    ps->probation.index = ps->agreement.index = 0;
    ps->agreement.disputer = ps->agreement.shared_at = ps->agreement.tie = 0;
    ps->difference.asked = 0;
}

void rguard__shared_digest_forget(struct rguard_peers *ps)
{
    ps->agreement.shared_at = 0;
}

/* ==== agreement =============================================================================== */

/* An engine that has computed something wrong cannot know it. So at each tick, and every digest_every entries,
 * each replica asks the others for their digest at its last entry. Without new entries it does so only in a tie.
 *
 * For example, at entry 2048 node 3 has digest B and hears A from nodes 1 and 2. Those two hear A
 * from each other and go on. Node 3 has diverged, and reloads its state.
 *
 *     a majority of the voters has its digest      it agrees
 *     a majority shares another digest             it has diverged
 *     neither, and some digest differs             there is a tie (tie.h)
 *     neither, and some no longer remember         the next comparison decides
 *
 * A blocked replica is idle, and compares the last digest that counts. A replica on probation takes
 * part only if it had diverged and its digest differs again. */

#define IDLE_BEATS 2u /* A replica is idle after this many heartbeats without a new entry. */
/* A replica that has new entries compares at least once in this many election timeouts. */
#define MOST_TIMEOUTS 10u

/* ---- asking ---------------------------------------------------------------------------------- */

static void review_tie(struct rguard_peers *ps);
static bool is_voter(const struct rguard_peers *ps);
static bool is_forgotten(const struct rguard_peers *ps);
static bool is_outvoted(const struct rguard_peers *ps);

static bool has_diverged(const struct rguard_peers *ps)
{
    return ps->node->divergence.index != 0;
}

/* Tells whether this replica's recovery state lets it begin comparisons. */
static bool asks(const struct rguard_peers *ps)
{
    return rguard__is_trusted(ps->node) ||
           (ps->node->state.recovery == RGUARD_LADDER_BLOCKED && !has_diverged(ps));
}

/* Returns the last entry whose digest this replica may compare, or 0. */
static uint64_t newest(const struct rguard_peers *ps)
{
    const struct rguard_digest_at *d =
        rguard__digest_newest(ps->digests, rguard__engine_index(ps->node, ps->raft));
    return d != NULL ? d->index : 0;
}

/* Tells whether this replica's recovery state lets it judge itself by a majority's digest. */
static bool compares(const struct rguard_peers *ps)
{
    return asks(ps) || (ps->node->state.recovery == RGUARD_LADDER_PROBATION && has_diverged(ps));
}

static bool has_other_voter(const struct rguard_peers *ps)
{
    return voters(ps) > (is_voter(ps) ? 1u : 0u);
}

/* Tells whether the latest comparison began at least an election timeout ago. */
static bool is_old(const struct rguard_peers *ps)
{
    return rguard__now(ps->node) - ps->agreement.began_ms >= ps->node->opt.election_ms;
}

/* Begins to count the voters' digests at @own.index, unless a comparison is open already. */
static void open_comparison(struct rguard_peers *ps, struct rguard_digest_at own)
{
    struct rguard_agreement *a = &ps->agreement;
    if (a->index != 0 || !compares(ps)) {
        return;
    }
    a->index = own.index;
    a->digest = own.digest;
    a->is_lost = false;
    forget_replies(ps, RGUARD_FOR_AGREEMENT);
    a->began_ms = rguard__now(ps->node);
    a->voters = voters(ps);
    /* On probation the timer is running already. */
    if (asks(ps)) {
        rguard__arm(ps->node, RGUARD_TIMER_PROBE, ps->node->opt.heartbeat_ms);
    }
}

/* Begins the periodic comparison at @index, in place of one that is still undecided. */
static void compare_at(struct rguard_peers *ps, uint64_t index)
{
    struct rguard_agreement *a = &ps->agreement;
    const struct rguard_digest_at *d = rguard__digest_at(ps->digests, index);
    if (is_outvoted(ps)) {
        return;
    }
    review_tie(ps);
    RGUARD_TEST_ASSERT(asks(ps));
    a->last = index;
    a->index = 0;
    /* This replica has no digest at @index if it has installed a snapshot that skipped
     * the entry. */
    if (d != NULL && has_other_voter(ps)) {
        open_comparison(ps, *d);
        rguard__digest_query_all(ps, index);
    }
}

void rguard__agreement_process(struct rguard_peers *ps)
{
    struct rguard_agreement *a = &ps->agreement;
    const uint64_t applied = rguard__applied(ps->raft),
                   index = rguard__last_milestone(ps->digests, applied);
    if (!rguard__is_trusted(ps->node)) {
        /* A comparison is dropped if it is about a state that is being given up. */
        a->index = compares(ps) && (has_diverged(ps) || a->index <= newest(ps)) ? a->index : 0;
        return;
    }
    /* A comparison stays open until it is decided, or is old both in entries and in time, because
     * entries may come faster than replies. One that a voter has forgotten gives way sooner. */
    if (index <= a->last || !rguard__may(ps->node, RGUARD_MAY_BEGIN) ||
        (a->index != 0 && (applied - a->index < ps->digests->n / 2 || !is_old(ps)) &&
         !is_forgotten(ps))) {
        return;
    }
    compare_at(ps, index);
}

bool rguard__agreement_is_due(const struct rguard_peers *ps)
{
    const uint64_t every = ps->digests->every;
    /* A peer may have rebuilt its state, or have reached the entry, since the last comparison. */
    const bool repeats = rguard__is_unsettled(ps) && ps->agreement.index == 0;
    const uint64_t compared = repeats ? 0 : ps->agreement.last;
    return every != 0 && every != UINT_MAX && asks(ps) && newest(ps) > compared &&
           rguard__may(ps->node, RGUARD_MAY_BEGIN) && has_other_voter(ps) &&
           !RGUARD_TEST_OFF("idle_digest");
}

void rguard__agreement_hurry(struct rguard_peers *ps)
{
    ps->agreement.index = ps->agreement.last = 0;
}

/* Tells whether a comparison begins at this tick, if there is a new entry. An open one is replaced only if a voter
 * has forgotten its entry, or a slow link would conclude none. */
static bool is_free(const struct rguard_peers *ps)
{
    return (ps->agreement.index == 0 || is_forgotten(ps)) &&
           (rguard__host_allows(ps->node, RGUARD_COMPARES_AT_EACH_TICK) || is_old(ps));
}

/* A comparison that cannot conclude gives way to a later one after a long time, or once the replica is idle. */
void rguard__agreement_tick(struct rguard_peers *ps)
{
    struct rguard_agreement *a = &ps->agreement;
    const uint64_t now = rguard__now(ps->node), applied = newest(ps);
    if (a->settled_ms == 0 || !rguard__agreement_is_due(ps)) {
        a->settled_ms = now;
    }
    const bool is_overdue = now - MAX(a->began_ms, a->settled_ms) >=
                            (uint64_t)MOST_TIMEOUTS * ps->node->opt.election_ms;
    if ((is_overdue || is_free(ps)) && rguard__agreement_is_due(ps)) {
        compare_at(ps, applied);
    } else if (applied != a->applied) {
        a->applied = applied;
        a->applied_ms = now;
    } else if (now - a->applied_ms >= (uint64_t)IDLE_BEATS * ps->node->opt.heartbeat_ms &&
               is_old(ps) && rguard__agreement_is_due(ps)) {
        compare_at(ps, applied);
    }
}

void rguard__agreement_ask(struct rguard_peers *ps)
{
    if (!compares(ps) || ps->agreement.index == 0 || !rguard__may(ps->node, RGUARD_MAY_BEGIN)) {
        return;
    }
    review_tie(ps);
    query_and_retry(ps, ps->agreement.index);
}

/* ---- counting -------------------------------------------------------------------------------- */

/* Tells whether this replica is a voter. A non-voter cannot lead, and is no part of a majority. */
static bool is_voter(const struct rguard_peers *ps)
{
    return rguard__conf_votes(rguard__members(ps->raft), ps->node->opt.id);
}

static struct rguard_tally tally(const struct rguard_peers *ps)
{
    const struct rguard_digest_replies all = replies(ps, RGUARD_FOR_AGREEMENT);
    return rguard__tally(&all, ps->agreement.digest);
}

static void conclude(struct rguard_peers *ps)
{
    ps->agreement.index = 0;
    if (asks(ps)) {
        rguard__disarm(ps->node, RGUARD_TIMER_PROBE);
    }
}

/* Returns what the replies so far mean for the open comparison. */
static enum rguard_comparison outcome(const struct rguard_peers *ps)
{
    return rguard__tally_compare(tally(ps), voters(ps), is_voter(ps));
}

/* Tells whether the open comparison has gone against this replica, whose verdict is deferred. */
static bool is_outvoted(const struct rguard_peers *ps)
{
    return ps->agreement.index != 0 && outcome(ps) == RGUARD_COMPARISON_OUTVOTED;
}

/* Tells whether a voter does not know the entry of the open comparison. Its majority may then depend on
 * a voter that is away. The others have had two heartbeats to reply. */
static bool is_forgotten(const struct rguard_peers *ps)
{
    return tally(ps).unknown > 0 && rguard__now(ps->node) - ps->agreement.began_ms >=
                                        2 * (uint64_t)ps->node->opt.heartbeat_ms;
}

/* Lets the voters decide about @own, with which a peer disagrees. A comparison that a voter has forgotten
 * gives way to a later one. */
static void put_to_voters(struct rguard_peers *ps, struct rguard_digest_at own)
{
    if (own.index > ps->agreement.index && is_forgotten(ps) && compares(ps) && !is_outvoted(ps)) {
        ps->agreement.index = 0;
    }
    open_comparison(ps, own);
}

/* An older entry is not reopened once a later one has been compared. */
void rguard__agreement_dispute(struct rguard_peers *ps, struct rguard_digest_at own)
{
    if (own.index >= ps->agreement.last) {
        put_to_voters(ps, own);
    }
}

static void review_tie(struct rguard_peers *ps)
{
    const enum rguard_comparison found = outcome(ps);
    if (ps->agreement.index != 0 && found != RGUARD_COMPARISON_AGREED &&
        found != RGUARD_COMPARISON_OUTVOTED) {
        rguard__tie_review(ps);
    }
}

/* Notes that the open comparison has gone against this replica, which has not diverged before. */
static void lose(struct rguard_peers *ps, uint64_t rival)
{
    uint64_t peer = 0;
    FOR_EACH_PEER (c, ps) {
        const struct rguard_digest_reply *r = &c->replies[RGUARD_FOR_AGREEMENT];
        peer = r->known && r->digest == rival ? c->peer : peer;
    }
    ps->agreement.is_lost = true;
    rguard__difference_seek(ps, peer, ps->agreement.index);
}

/* Ends a comparison in which a majority has another digest than this replica. */
static enum rguard_verdict diverged(struct rguard_peers *ps)
{
    struct rguard_agreement *a = &ps->agreement;
    struct rguard_divergence *divergence = &ps->node->divergence;
    const struct rguard_tally t = tally(ps);
    /* A peer that has got this build since may keep a state that the other has computed, so this is not undone. */
    if (t.other_build != 0) {
        divergence->other_build = t.other_build;
    }
    /* That is no news, and a deferred verdict would discard each snapshot that is to bound the log. */
    if (divergence->step == RGUARD_DIVERGENCE_WAITS) {
        conclude(ps);
        return RGUARD_VERDICT_NONE;
    }
    if (!a->is_lost && !has_diverged(ps)) {
        lose(ps, t.rival);
    }
    /* The rebuild loses the digests from which the first wrong entry can be told. */
    if (rguard__difference_is_sought(ps)) {
        return RGUARD_VERDICT_DEFERRED;
    }
    /* A snapshot that is being stored may contain the error. The verdict waits until that write has
     * ended, because only then is it known which snapshots exist. */
    if (rguard__stores_snapshot(ps->raft) || RGUARD_TEST_OFF("agreement")) {
        return RGUARD_VERDICT_DEFERRED;
    }
    rguard__tie_decide(ps, UINT64_MAX);
    if (has_diverged(ps)) {
        conclude(ps);
        return RGUARD_VERDICT_STILL_DIVERGED;
    }
    rguard__say(ps->node, RGUARD_LOG_ERROR,
                "diverged: digest %016" PRIx64 " at index %" PRIu64 ", a majority has %016" PRIx64
                "; the first entry that differs is %s",
                a->digest, a->index, t.rival, rguard__difference_words(ps).text);
    RGUARD_TEST_ASSERT(a->index != 0);
    a->diverged++;
    divergence->index = a->index;
    conclude(ps);
    return RGUARD_VERDICT_DIVERGED;
}

enum rguard_verdict rguard__agreement_resume(struct rguard_peers *ps)
{
    return is_outvoted(ps) && compares(ps) && !rguard__stores_snapshot(ps->raft) &&
                   rguard__may(ps->node, RGUARD_MAY_BEGIN)
               ? diverged(ps)
               : RGUARD_VERDICT_NONE;
}

/* A voter that lags cannot break a tie at the entry in question, and answers with its newest digest
 * instead. If this replica had another digest at that earlier entry, the comparison moves there, as
 * soon as another voter differs too or the comparison is old: all the others may be blocked.
 * Other voters may have forgotten that entry, so the later comparisons become due again. Each move
 * for one run of a voter goes to a higher index than the one before, so the two cannot alternate
 * for ever. */
static void move_to_lagging_voter(struct rguard_peers *ps, struct rguard_digest_reply heard)
{
    struct rguard_agreement *a = &ps->agreement;
    const struct rguard_digest_at *own = rguard__digest_at(ps->digests, heard.index);
    struct rguard_peer_state *c = rguard__peer_record(ps, heard.peer);
    if (c != NULL && heard.index < a->index && heard.index > c->boot.compared_at && heard.known &&
        own != NULL && own->digest != heard.digest &&
        (tally(ps).other > 0 || a->disputed_twice == heard.index || is_old(ps)) && asks(ps) &&
        !is_outvoted(ps)) {
        a->last = c->boot.compared_at = heard.index;
        a->index = 0;
        open_comparison(ps, *own);
        rguard__digest_query_all(ps, heard.index);
    }
}

enum rguard_verdict rguard__agreement_on_reply(struct rguard_peers *ps,
                                               struct rguard_digest_reply heard)
{
    struct rguard_agreement *a = &ps->agreement;
    if (a->index == 0 || !compares(ps) ||
        !rguard__conf_votes(rguard__members(ps->raft), heard.peer)) {
        return RGUARD_VERDICT_NONE;
    }
    move_to_lagging_voter(ps, heard);
    if (heard.index != a->index) {
        return RGUARD_VERDICT_NONE;
    }
    keep_reply(ps, RGUARD_FOR_AGREEMENT, heard);
    rguard__tie_hear(ps, heard);
    review_tie(ps);
    const enum rguard_comparison found = outcome(ps);
    if (found == RGUARD_COMPARISON_AGREED) {
        rguard__tie_decide(ps, a->index);
        a->disputer = 0;
        a->agreed++;
        conclude(ps);
    } else if (found == RGUARD_COMPARISON_OUTVOTED) {
        return diverged(ps);
    } else if (found == RGUARD_COMPARISON_UNDECIDED) {
        conclude(ps);
    }
    return RGUARD_VERDICT_NONE;
}

/* ==== probation =============================================================================== */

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

/* After this many election timeouts without a leader, a replica on probation may compare its digest
 * at an older entry than the one that it asked about. */
#define LEADERLESS_TIMEOUTS 3u
/* After this many election timeouts without a leader, probation may end without a comparison. */
#define DEADLOCK 10u

static enum rguard_verdict clear_if_quorum(struct rguard_peers *ps, unsigned agreed);

/* ---- 1. asking ------------------------------------------------------------------------------- */

void rguard__probation_begin(struct rguard_peers *ps)
{
    ps->probation.began_ms = rguard__now(ps->node);
    ps->probation.index = ps->agreement.index = 0;
    forget_replies(ps, RGUARD_FOR_PROBATION);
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
        forget_replies(ps, RGUARD_FOR_PROBATION);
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
    unsigned agreed = replies(ps, RGUARD_FOR_PROBATION).n;
    if (blind || deadlocked(ps)) {
        rguard__say(ps->node, RGUARD_LOG_WARN, "probation ends without a comparison: %s",
                    blind ? "the engine has no digest" : "nobody else can lead");
        p->index = 0;
        agreed = voters(ps);
    }
    enum rguard_verdict verdict = clear_if_quorum(ps, agreed);
    if (verdict == RGUARD_VERDICT_NONE) {
        query_and_retry(ps, p->index);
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
    put_to_voters(ps, *own);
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
        keep_reply(ps, RGUARD_FOR_PROBATION, heard);
        return clear_if_quorum(ps, replies(ps, RGUARD_FOR_PROBATION).n);
    }
    /* A reloaded state has no digests from before its snapshot, so only a restart ends this wait. A
     * diverged replica must not restart: the next process is not on probation, and could lead with
     * the same state. */
    if (heard.index < p->index && !has_diverged(ps)) {
        rguard__node_end(ps->node, RGUARD_END_PEER_BEHIND);
    }
    return RGUARD_VERDICT_NONE;
}
