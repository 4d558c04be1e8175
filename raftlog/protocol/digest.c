/* SPDX-License-Identifier: Apache-2.0 */
/* Questions about digests, and their answers. Probation and agreement both ask this way.
 *
 *     question {index u64}
 *     answer   {index, digest, known u64}
 *
 * A peer that has not applied that far answers with the newest digest it has, and again when it has
 * come so far. One that no longer remembers says so. Questions may be lost: RGUARD_TIMER_PROBE has
 * them asked again. */
#include "raftlog/protocol/peers.h"

#include <raftguard/testing.h>
#include <raftguard/trace.h>

#include <inttypes.h>
#include <limits.h>
#include <sys/param.h>

static void query_once(struct rguard_peers *ps, uint64_t index)
{
    const struct raft *r = ps->raft;
    uint8_t body[8];
    rguard__put64(body, index);
    for (unsigned i = 0; i < rguard__members(r)->n; i++) {
        if (rguard__members(r)->servers[i].id != ps->node->opt.id) {
            rguard__tell(ps->node, rguard__members(r)->servers[i].id, RGUARD_FRAME_DIGEST_ASK, body,
                         sizeof body);
        }
    }
}

static void query_and_retry(struct rguard_peers *ps, uint64_t index)
{
    query_once(ps, index);
    rguard__arm(ps->node, RGUARD_TIMER_PROBE, ps->node->opt.heartbeat_ms);
}

static void answer(struct rguard_peers *ps, uint64_t peer, uint64_t index)
{
    const struct rguard_digest_at *d = rguard__digest_at(ps->digests, index);
    uint8_t body[24];
    /* Replicas on probation testify too: two that agree are a quorum of three, and a cluster in
     * which everybody waited for somebody else's word would have no candidate. */
    bool known = d != NULL;
    if (ps->node->muted) {
        return;
    }
    uint8_t *p = rguard__put64(body, index);
    p = rguard__put64(p, known ? d->digest : 0);
    rguard__put64(p, known);
    rguard__tell(ps->node, peer, RGUARD_FRAME_DIGEST, body, sizeof body);
}

/* A question about an entry that is not applied here yet is answered when it is: the victim of a
 * leader fault has applied what its followers do not know to be committed. One question a peer. */
static void asked(struct rguard_peers *ps, uint64_t peer, uint64_t index)
{
    struct rguard_witness *w = &ps->witness;
    /* A durable state may be ahead of the replay, which goes nowhere while nobody leads. */
    const uint64_t reached = MAX(rguard__applied(ps->raft), ps->digests->index);
    const struct rguard_digest_at *d = rguard__digest_newest(ps->digests, reached);
    unsigned i = 0;
    if (index <= reached) {
        answer(ps, peer, index);
        return;
    }
    if (d != NULL) {
        answer(ps, peer, d->index);
    }
    while (i < w->n_asked && w->asked[i].peer != peer) {
        i++;
    }
    if (i < RGUARD_CHANNEL_MAX_PEERS) {
        w->asked[i] = (struct rguard_digest_asked){.peer = peer, .index = index};
        w->n_asked += i == w->n_asked;
    }
}

void rguard__witness_settle(struct rguard_peers *ps)
{
    struct rguard_witness *w = &ps->witness;
    for (unsigned i = 0; i < w->n_asked;) {
        struct rguard_digest_asked q = w->asked[i];
        if (q.index > rguard__applied(ps->raft)) {
            i++;
            continue;
        }
        w->asked[i] = w->asked[--w->n_asked];
        answer(ps, q.peer, q.index);
    }
}

bool rguard__witness_frame(struct rguard_peers *ps, uint64_t peer, uint16_t type,
                           const uint8_t *body, size_t len, struct rguard_digest_heard *heard)
{
    if (type == RGUARD_FRAME_DIGEST_ASK && len == 8) {
        asked(ps, peer, rguard__get64(body));
    }
    if (type != RGUARD_FRAME_DIGEST || len != 24 || rguard__get64(body + 16) > 1) {
        return false;
    }
    *heard = (struct rguard_digest_heard){.peer = peer,
                                          .index = rguard__get64(body),
                                          .digest = rguard__get64(body + 8),
                                          .known = rguard__get64(body + 16) == 1};
    return true;
}

void rguard__comparisons_void(struct rguard_peers *ps)
{
    ps->probation.index = ps->agreement.index = 0;
}

/* ==== agreement =============================================================================== */

/* Agreement: an engine that has computed something wrong cannot know it. So every digest_every
 * entries each replica asks the others for their digest at the same entry, and judges only itself.
 * It also asks about the last entry once it has become idle, because no further entry may come.
 *
 * For example, at entry 2048 node 3 has digest B and hears A from nodes 1 and 2. Those two hear A
 * from each other and go on; node 3 is outvoted, and reloads its state.
 *
 *     a majority of the voters has its digest      agreed
 *     a majority has another one, all the same     outvoted
 *     neither, and one differs                     a tie: it is named, and nobody is changed
 *     neither, and some no longer remember         decided by the next comparison
 *
 * On probation there is a comparison only for one that was outvoted and differs again. */

#define IDLE_BEATS 2u /* heartbeats without a new entry, after which a replica is idle */

/* ---- asking ---------------------------------------------------------------------------------- */

static void name_tie(struct rguard_peers *ps);

static bool compares(const struct rguard_peers *ps)
{
    return ps->node->ladder == RGUARD_LADDER_SERVING ||
           (ps->node->ladder == RGUARD_LADDER_PROBATION && ps->probation.outvoted != 0);
}

static bool is_old(const struct rguard_peers *ps)
{
    return rguard__now(ps->node) - ps->agreement.began_ms >= ps->node->opt.election_ms;
}

static void open_comparison(struct rguard_peers *ps, struct rguard_digest_at own)
{
    struct rguard_agreement *a = &ps->agreement;
    if (a->index != 0 || !compares(ps)) {
        return;
    }
    a->index = own.index;
    a->digest = own.digest;
    a->n_heard = 0;
    a->began_ms = rguard__now(ps->node);
    if (ps->node->ladder == RGUARD_LADDER_SERVING) { /* else the timer runs */
        rguard__arm(ps->node, RGUARD_TIMER_PROBE, ps->node->opt.heartbeat_ms);
    }
}

/* Begins the regular comparison at @index, in place of one that is still open. */
static void compare_at(struct rguard_peers *ps, uint64_t index)
{
    struct rguard_agreement *a = &ps->agreement;
    const struct rguard_digest_at *d = rguard__digest_at(ps->digests, index);
    name_tie(ps);
    a->last = index;
    a->index = 0;
    if (d != NULL &&
        rguard__conf_voters(rguard__members(ps->raft)) > 1) { /* a snapshot may have led past it */
        open_comparison(ps, *d);
        query_once(ps, index);
    }
}

void rguard__agreement_settle(struct rguard_peers *ps)
{
    struct rguard_agreement *a = &ps->agreement;
    uint64_t applied = rguard__applied(ps->raft),
             index = rguard__last_milestone(ps->digests, rguard__applied(ps->raft));
    if (ps->node->ladder != RGUARD_LADDER_SERVING) {
        a->index = compares(ps) ? a->index : 0; /* it was about a state that is being given up */
        return;
    }
    /* A comparison stays open until it is decided, or is old by count and clock: entries may come
     * faster than answers. */
    if (index <= a->last || ps->node->closing ||
        (a->index != 0 && (applied - a->index < ps->digests->n / 2 || !is_old(ps)))) {
        return;
    }
    compare_at(ps, index);
}

bool rguard__agreement_is_due(const struct rguard_peers *ps)
{
    const uint64_t every = ps->digests->every, applied = rguard__applied(ps->raft);
    return every != 0 && every != UINT_MAX && applied > ps->agreement.last &&
           ps->node->ladder == RGUARD_LADDER_SERVING && !ps->node->closing &&
           rguard__conf_voters(rguard__members(ps->raft)) > 1 &&
           rguard__digest_at(ps->digests, applied) != NULL && !RGUARD_TEST_OFF("idle_digest");
}

/* Occasional writes cost at most one comparison per election timeout. Without writes there is none. */
void rguard__agreement_tick(struct rguard_peers *ps)
{
    struct rguard_agreement *a = &ps->agreement;
    const uint64_t now = rguard__now(ps->node), applied = rguard__applied(ps->raft);
    if (applied != a->applied) {
        a->applied = applied;
        a->applied_ms = now;
    } else if (now - a->applied_ms >= (uint64_t)IDLE_BEATS * ps->node->opt.heartbeat_ms &&
               is_old(ps) && rguard__agreement_is_due(ps)) {
        compare_at(ps, applied);
    }
}

void rguard__agreement_ask(struct rguard_peers *ps)
{
    if (!compares(ps) || ps->agreement.index == 0 || ps->node->closing) {
        return;
    }
    if (is_old(ps)) {
        name_tie(ps); /* until those answer who could decide it */
    }
    query_and_retry(ps, ps->agreement.index);
}

/* ---- counting -------------------------------------------------------------------------------- */

static void conclude(struct rguard_peers *ps)
{
    ps->agreement.index = 0;
    if (ps->node->ladder == RGUARD_LADDER_SERVING) {
        rguard__disarm(ps->node, RGUARD_TIMER_PROBE);
    }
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

static bool all_remember(const struct rguard_agreement *a)
{
    bool all = true;
    for (unsigned i = 0; i < a->n_heard; i++) {
        all = all && a->heard[i].known;
    }
    return all;
}

/* One against one is a tie, also where that one is the only voter. */
static const struct rguard_digest_heard *majority(const struct rguard_agreement *a, unsigned n)
{
    const unsigned too_few = RGUARD_TEST_OFF("tie") ? 0 : MAX(n / 2, 1);
    for (unsigned i = 0; i < a->n_heard; i++) {
        if (a->heard[i].known && with_digest(a, a->heard[i].digest) > too_few) {
            return &a->heard[i];
        }
    }
    return NULL;
}

/* Once, until a comparison has a majority again. */
static void name_tie(struct rguard_peers *ps)
{
    struct rguard_agreement *a = &ps->agreement;
    char list[48 * (RGUARD_CHANNEL_MAX_PEERS + 1)];
    struct rguard_text text = {list, sizeof list, 0};
    bool differs = false;
    if (a->index == 0 || a->tie != 0 ||
        majority(a, rguard__conf_voters(rguard__members(ps->raft))) != NULL) {
        return;
    }
    rguard__text_add(&text, "\"%" PRIu64 "\":\"%016" PRIx64 "\"", ps->node->opt.id, a->digest);
    for (const struct rguard_digest_heard *h = a->heard; h < a->heard + a->n_heard; h++) {
        if (h->known) {
            differs = differs || h->digest != a->digest;
            rguard__text_add(&text, ",\"%" PRIu64 "\":\"%016" PRIx64 "\"", h->peer, h->digest);
        }
    }
    if (!differs) {
        return;
    }
    a->tie = a->index;
    a->ties++;
    rguard__event(ps->node, "tie", "\"index\":%" PRIu64 ",\"digests\":{%s}", a->index, list);
    rguard__say(ps->node, RGUARD_LOG_ERROR,
                "a tie: no digest at index %" PRIu64
                " has a majority: the replicas differ, or the "
                "engine's digest depends on more than the content; by node: %s",
                a->index, list);
}

static enum rguard_verdict outvoted(struct rguard_peers *ps, uint64_t digest)
{
    struct rguard_agreement *a = &ps->agreement;
    /* What is being stored may hold the error; which snapshots there are is known when it is
     * done. */
    if (rguard__stores_snapshot(ps->raft) || RGUARD_TEST_OFF("agreement")) {
        return RGUARD_VERDICT_DOUBTED;
    }
    a->tie = 0;
    a->undecidable = false;
    if (ps->probation.outvoted != 0) {
        conclude(ps);
        return RGUARD_VERDICT_STILL_OUTVOTED;
    }
    rguard__say(ps->node, RGUARD_LOG_ERROR,
                "diverged: digest %016llx at index %llu, a majority has %016llx",
                (unsigned long long)a->digest, (unsigned long long)a->index,
                (unsigned long long)digest);
    a->lost++;
    ps->probation.outvoted = a->index;
    conclude(ps);
    return RGUARD_VERDICT_OUTVOTED;
}

enum rguard_verdict rguard__agreement_hear(struct rguard_peers *ps,
                                           struct rguard_digest_heard heard)
{
    struct rguard_agreement *a = &ps->agreement;
    unsigned n = rguard__conf_voters(rguard__members(ps->raft)), i = 0;
    if (a->index == 0 || heard.index != a->index || !compares(ps) ||
        !rguard__conf_votes(rguard__members(ps->raft), heard.peer)) {
        return RGUARD_VERDICT_NONE;
    }
    while (i < a->n_heard && a->heard[i].peer != heard.peer) {
        i++;
    }
    if (i == RGUARD_CHANNEL_MAX_PEERS) {
        return RGUARD_VERDICT_NONE;
    }
    a->heard[i] = heard;
    a->n_heard += i == a->n_heard;
    bool self = rguard__conf_votes(rguard__members(ps->raft), ps->node->opt.id);
    const struct rguard_digest_heard *others = majority(a, n);
    if (with_digest(a, a->digest) + self > n / 2) {
        a->tie = 0;
        a->undecidable = false;
        a->agreed++;
        conclude(ps);
    } else if (others != NULL) {
        return outvoted(ps, others->digest);
    } else if (a->n_heard + self >= n) {
        name_tie(ps);
        a->undecidable = a->undecidable || all_remember(a);
        conclude(ps);
    }
    return RGUARD_VERDICT_NONE;
}

/* ==== probation =============================================================================== */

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

#define LEADERLESS_TIMEOUTS 3u  /* election timeouts */
#define DEADLOCK            10u /* likewise */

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
    return leaderless(ps, LEADERLESS_TIMEOUTS);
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
        query_and_retry(ps, p->index);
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
    open_comparison(ps, *own);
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

/* ==== vouch =================================================================================== */

/* A snapshot outlives the entries that could prove it wrong, and others may be made from it. So before
 * one is stored, a peer vouches for it: it has the same digest at the same entry. That is asked now,
 * while a majority has just committed the entry, and not when a follower needs the snapshot and may
 * be the only one left to ask.
 *
 * Where the peers have forgotten that entry, a later one will do: whoever replays the log from this
 * snapshot comes to the state that they have vouched for. */

#define CONFIRM_TIMEOUTS 2u /* election timeouts */

bool rguard__needs_vouching(const struct rguard_peers *ps)
{
    const uint64_t every = ps->digests->every;
    return every != 0 && every != UINT_MAX && ps->node->opt.engine->digest != NULL &&
           !rguard__conf_lone(rguard__members(ps->raft), ps->node->opt.id) &&
           !RGUARD_TEST_OFF("vouch");
}

void rguard__vouch_begin(struct rguard_peers *ps, struct rguard_digest_at own)
{
    ps->vouch = (struct rguard_vouch){.open = true, .own = own, .began_ms = rguard__now(ps->node)};
    query_once(ps, own.index);
}

/* A leader knows that, when each peer is gone or waits for a snapshot itself. */
static bool nobody_can(const struct rguard_peers *ps)
{
    const struct raft *r = ps->raft;
    bool nobody = rguard__leads(r);
    for (unsigned i = 0; nobody && i < rguard__members(r)->n; i++) {
        const uint64_t id = rguard__members(r)->servers[i].id;
        const struct rguard_progress p = rguard__progress(r, id);
        nobody = id == ps->node->opt.id || ps->node->net->nonce(ps->node->channel, id) == 0 ||
                 p.next <= rguard__log_offset(r);
    }
    return nobody;
}

void rguard__vouch_tick(struct rguard_peers *ps)
{
    struct rguard_vouch *v = &ps->vouch;
    const uint64_t applied = rguard__applied(ps->raft);
    v->open = v->open && !ps->node->muted && !nobody_can(ps) &&
              rguard__now(ps->node) - v->began_ms <
                  (uint64_t)CONFIRM_TIMEOUTS * ps->node->opt.election_ms;
    if (!v->open) {
        return;
    }
    query_once(ps, v->own.index);
    if (v->forgotten && applied > v->own.index) {
        query_once(ps, applied);
    }
}

bool rguard__vouch_hear(struct rguard_peers *ps, struct rguard_digest_heard heard)
{
    struct rguard_vouch *v = &ps->vouch;
    if (!v->open || heard.index < v->own.index) {
        return false;
    }
    const bool exact = heard.index == v->own.index;
    const struct rguard_digest_at *own =
        exact ? &v->own : rguard__digest_at(ps->digests, heard.index);
    v->forgotten = v->forgotten || (exact && !heard.known);
    if (!heard.known || own == NULL) {
        return false;
    }
    if (heard.digest != own->digest) {
        v->disputed = true;
        if (own->index >= ps->agreement.last) { /* else a later entry has been compared */
            open_comparison(ps, *own);
        }
        return false;
    }
    v->given = exact || (v->forgotten && !v->disputed);
    v->open = !v->given;
    return v->given;
}
