/* SPDX-License-Identifier: Apache-2.0 */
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
#include "raftlog/protocol/peers.h"

#include <raftguard/testing.h>

#include <inttypes.h>
#include <limits.h>
#include <sys/param.h>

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

void rguard__agreement_open(struct rguard_peers *ps, struct rguard_digest_at own)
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
        rguard__agreement_open(ps, *d);
        rguard__witness_ask_once(ps, index);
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
    rguard__witness_ask(ps, ps->agreement.index);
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
