/* SPDX-License-Identifier: Apache-2.0 */
/* This file has a party to a tie save its state and rebuild it. tie.h has the rules.
 *
 * Tests: tests/unit/test_tie_steps.c, tests/integration/test_tie.c and test_tied_cluster.py, and
 * tests/sim/schedules/tie_*.sched. */
#include "guard/support/testing.h"
#include "raftlog/apply/durable.h"
#include "raftlog/replica/replica.h"
#include "wal/disk/data_dir.h"

#include <inttypes.h>

enum rguard_tie_step rguard__tie_next(struct rguard_tie_facts f)
{
    /* The end of the process would cost the host all its groups. */
    if (f.is_on_host) {
        return RGUARD_TIE_IS_ON_HOST;
    }
    if (f.has_rebuilt) {
        return RGUARD_TIE_HAS_REBUILT;
    }
    if (!f.has_base) {
        return RGUARD_TIE_LACKS_BASE;
    }
    /* Each build would compute its own result again. */
    if (f.sides.some_has_other_build) {
        return RGUARD_TIE_SPANS_BUILDS;
    }
    if (!f.is_at_rest) {
        return RGUARD_TIE_AWAITS_RECOVERY;
    }
    /* That voter may decide the tie. Or its rebuild has failed, as this one would. */
    if (f.sides.some_is_missing) {
        return RGUARD_TIE_AWAITS_DIGESTS;
    }
    /* The voter that has differed is gone, and may return with this digest. */
    if (!f.sides.some_differs) {
        return RGUARD_TIE_AWAITS_DIGESTS;
    }
    if (f.has_saved) {
        return RGUARD_TIE_AWAITS_TURN;
    }
    return f.is_full ? RGUARD_TIE_AWAITS_ROOM : RGUARD_TIE_SAVES;
}

const char *rguard__tie_awaits(enum rguard_tie_step step)
{
    static const char *const words[RGUARD_TIE_STEPS] = {
        [RGUARD_TIE_NONE] = "its next tick",
        [RGUARD_TIE_IS_ON_HOST] = "a majority, since a group of a host does not rebuild",
        [RGUARD_TIE_HAS_REBUILT] = "a majority, since it has rebuilt its state once",
        [RGUARD_TIE_LACKS_BASE] = "a majority, since it has no snapshot from before the tie",
        [RGUARD_TIE_SPANS_BUILDS] = "a majority, or for all members to run one build",
        [RGUARD_TIE_AWAITS_RECOVERY] = "the end of its own recovery",
        [RGUARD_TIE_AWAITS_DIGESTS] = "the digests of the other voters",
        [RGUARD_TIE_AWAITS_ROOM] = "room to save its state, which it then rebuilds",
        [RGUARD_TIE_SAVES] = "a snapshot of its state, which it then rebuilds",
        [RGUARD_TIE_AWAITS_TURN] = "its turn to rebuild its state"};
    RGUARD_ASSERT(step < RGUARD_TIE_STEPS);
    return words[step];
}

/* ---- the rebuild ----------------------------------------------------------------------------- */

/* No marker has the number 0. */
static uint64_t build_number(const rguard_replica *rep)
{
    return rep->node.build | 1;
}

static bool has_saved(const rguard_replica *rep)
{
    return rguard__tie_holds_saved(rep) ||
           (rguard__first_withheld(&rep->storage) != 0 &&
            rguard__snapshot_index(rep->raft) >= rep->peers.tie.index);
}

static bool is_at_rest(const rguard_replica *rep)
{
    /* A blocked party has remedies of its own (failed_entry/disputed.c). */
    if (!rguard__is_trusted(&rep->node) || rguard__suspect_replays(rep)) {
        return false;
    }
    /* That database is rebuilt anyway, and may not be saved. */
    if (rguard__durable_is_in_doubt(&rep->apply)) {
        return false;
    }
    return rguard__may(&rep->node, RGUARD_MAY_TALK | RGUARD_MAY_SAVE | RGUARD_MAY_CHANGE) &&
           !rguard__installing(rep->raft);
}

static struct rguard_tie_facts facts(const rguard_replica *rep)
{
    const struct rguard_node *node = &rep->node;
    return (struct rguard_tie_facts){
        .is_on_host = !rguard__host_allows(node, RGUARD_RESTARTS_TO_REBUILD_AGAIN),
        .has_rebuilt = rguard__marker(node, RGUARD_MARKER_REBUILT) == build_number(rep),
        .has_base = rguard__has_base(&rep->storage, rep->peers.tie.index),
        .is_at_rest = is_at_rest(rep),
        .sides = rguard__tie_sides(&rep->peers),
        .is_full = rep->full.now,
        .has_saved = has_saved(rep)};
}

/* Without the record of "once", restarts could loop. */
static bool spend(rguard_replica *rep)
{
    rguard__marker_drop(&rep->node, RGUARD_MARKER_REBUILT);
    if (rguard__marker_make(&rep->node, RGUARD_MARKER_REBUILT, build_number(rep)) == 0) {
        return true;
    }
    rguard__marker_drop(&rep->node, RGUARD_MARKER_REBUILT);
    return false;
}

/* "Once" is spent last, when any next process would rebuild the state too. */
static void rebuild(rguard_replica *rep)
{
    const uint64_t base = rguard__oldest_base(&rep->storage);
    /* The older snapshots are corrupt, so a load would only bring the saved state back. */
    if (base >= rep->peers.tie.index) {
        (void)spend(rep);
        return;
    }
    rep->party.saved = rguard__snapshot_in_log(&rep->storage);
    if (!rguard__mark_doubted(&rep->storage, base + 1) ||
        rguard__durable_invalidate(&rep->apply) != 0 || !spend(rep)) {
        return;
    }
    rguard__say(&rep->node, RGUARD_LOG_WARN, "this replica reloads: %s",
                rguard__end_rule(RGUARD_END_TIED)->words);
    rguard__recompute(rep, RGUARD_END_TIED);
}

/* Tells whether the rebuild has stopped before the saved state: at an entry that fails, or for want of a base. */
static bool has_failed(const rguard_replica *rep)
{
    /* A suspect judges its own replay. */
    if (!rguard__tie_holds_saved(rep) || rguard__suspect_replays(rep)) {
        return false;
    }
    return rguard__awaits_state(rep) ||
           (rep->blocked.why == RGUARD_BLOCK_FAILED && rep->blocked.index <= rep->party.saved);
}

/* The next process loads the saved state, which is still in dispute. */
static void return_to_saved_state(rguard_replica *rep)
{
    rguard__doubt_clear(&rep->storage);
    if (rep->party.saved != 0) {
        (void)rguard__durable_invalidate(&rep->apply);
        rguard__node_end(&rep->node, RGUARD_END_REPLAY_FAILED);
    }
}

/* Stores the tie, so that the next process answers nobody either. After an error each tick tries again. */
static bool note(rguard_replica *rep)
{
    const uint64_t index = rep->peers.tie.index;
    if (rguard__marker(&rep->node, RGUARD_MARKER_TIED) >= index) {
        return true;
    }
    if (rguard__marker_make(&rep->node, RGUARD_MARKER_TIED, index) != 0) {
        return false;
    }
    rguard__say(&rep->node, RGUARD_LOG_ERROR,
                "this replica answers nobody until the tie is decided; the first entry that "
                "differs is %s",
                rguard__difference_words(&rep->peers).text);
    return true;
}

static void take_step(rguard_replica *rep)
{
    struct rguard_party *p = &rep->party;
    const bool is_noted = note(rep);
    p->step = RGUARD_TEST_OFF("tie_rebuilds") ? RGUARD_TIE_NONE : rguard__tie_next(facts(rep));
    if (p->step == RGUARD_TIE_SAVES) {
        rguard__snapshot_want(&rep->schedule, &rep->node, RGUARD_SNAPSHOT_TIE);
    }
    /* A party that still saves keeps its place in the order. */
    if (!is_noted || p->step < RGUARD_TIE_SAVES) {
        p->turn = (struct rguard_turn_wait){};
        return;
    }
    const bool is_ready = p->step == RGUARD_TIE_AWAITS_TURN && !rguard__stores_snapshot(rep->raft);
    if (rguard__await_turn(rep, &p->turn, is_ready, false)) {
        rebuild(rep);
    }
}

/* ---- the end of a tie ------------------------------------------------------------------------ */

/* The saved state may be the wrong one, so it goes once a majority has confirmed its replacement. */
static void tidy_up(rguard_replica *rep)
{
    rep->party.step = RGUARD_TIE_NONE;
    rep->party.turn = (struct rguard_turn_wait){};
    if (rguard__tie_holds_saved(rep) && !rguard__suspect_replays(rep)) {
        if (rguard__tie_replays(rep) || rguard__stores_snapshot(rep->raft)) {
            return;
        }
        rguard__drop_doubted_snapshots(&rep->storage, rguard__snapshot_index(rep->raft));
    }
    rguard__tie_forget(rep);
}

void rguard__tie_tick(rguard_replica *rep)
{
    struct rguard_peers *ps = &rep->peers;
    if (!rguard__may(&rep->node, RGUARD_MAY_BEGIN | RGUARD_MAY_STORE)) {
        return;
    }
    if (has_failed(rep)) {
        return_to_saved_state(rep);
    }
    /* The operator has decided: this is the only voter, or digests are no longer compared. */
    if (ps->tie.index != 0 && (rguard__conf_lone(rguard__members(rep->raft), rep->node.opt.id) ||
                               !rguard__compares_digests(ps))) {
        rguard__tie_decide(ps, UINT64_MAX);
    }
    if (ps->tie.index != 0) {
        take_step(rep);
    } else {
        tidy_up(rep);
    }
    if (rep->party.step != RGUARD_TIE_SAVES) {
        rguard__snapshot_withdraw(&rep->schedule, RGUARD_SNAPSHOT_TIE);
    }
}
