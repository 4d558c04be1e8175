/* SPDX-License-Identifier: Apache-2.0 */
/* Replicas compare the digests of their states at the same log index. That serves three purposes:
 *
 *     agreement      a periodic comparison finds a replica that has diverged from the majority
 *     probation      a replica that was rolled back does not campaign until a quorum agrees (probation.c)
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

void rguard__digest_query_and_retry(struct rguard_peers *ps, uint64_t index)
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
        struct rguard_peer_state *c = rguard__peer_state(ps, heard.peer);
        a->shared_at = MAX(a->shared_at, heard.index);
        if (c != NULL) {
            c->shared_at = MAX(c->shared_at, heard.index);
        }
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
    heard->has_copies =
        c != NULL && c->handshake.has_copies && !RGUARD_TEST_OFF("copy_is_no_witness");
    note_dispute(ps, *heard);
    return true;
}

void rguard__digest_reply_keep(struct rguard_peers *ps, enum rguard_digest_use use,
                               struct rguard_digest_reply heard)
{
    struct rguard_peer_state *c = rguard__peer_record(ps, heard.peer);
    if (c != NULL && rguard__conf_votes(rguard__members(ps->raft), heard.peer)) {
        c->replies[use] = heard;
    }
}

void rguard__digest_replies_forget(struct rguard_peers *ps, enum rguard_digest_use use)
{
    FOR_EACH_PEER (c, ps) {
        c->replies[use] = (struct rguard_digest_reply){.peer = 0};
    }
}

struct rguard_digest_replies rguard__digest_replies(const struct rguard_peers *ps,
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
    rguard__digest_replies_forget(ps, RGUARD_FOR_AGREEMENT);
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
    rguard__digest_query_and_retry(ps, ps->agreement.index);
}

/* ---- counting -------------------------------------------------------------------------------- */

/* Tells whether this replica is a voter. A non-voter cannot lead, and is no part of a majority. */
static bool is_voter(const struct rguard_peers *ps)
{
    return rguard__conf_votes(rguard__members(ps->raft), ps->node->opt.id);
}

static struct rguard_tally tally(const struct rguard_peers *ps)
{
    const struct rguard_digest_replies all = rguard__digest_replies(ps, RGUARD_FOR_AGREEMENT);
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

/* A comparison that a voter has forgotten gives way to a later one. */
void rguard__put_to_voters(struct rguard_peers *ps, struct rguard_digest_at own)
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
        rguard__put_to_voters(ps, own);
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
    rguard__digest_reply_keep(ps, RGUARD_FOR_AGREEMENT, heard);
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
