/* SPDX-License-Identifier: Apache-2.0 */
/* The tick is the periodic work of a replica, once in each heartbeat interval. Each module has a
 * function for it, and this file gives their order. A lone voter also ticks once within its start,
 * where only the middle part runs. */
#include "guard/support/testing.h"
#include "raftlog/replay/bundle.h"
#include "raftlog/replica/replica.h"

#include <raftguard/failpoint.h>
#include <raftguard/trace.h>

static void watch_disk(rguard_replica *rep);
static void tend_state(rguard_replica *rep);
static void snapshot_for_failpoint(rguard_replica *rep);

void rguard__tick(rguard_replica *rep, bool at_start)
{
    RGUARD_TEST_ASSERT(rep->loop.depth > 0);
    if (!at_start) {
        rguard__senders_tick(rep);
        rguard__receiver_tick(rep);
        rguard__restart_election_tick(&rep->peers);
        if (rguard__quorum_stall_tick(rep)) {
            rguard__proposers_time_out(rep);
            rguard__reads_fail(rep, RGUARD_ENOTLEADER);
        }
    }
    rguard__arm(&rep->node, RGUARD_TIMER_TICK, rep->io.tick_ms);
    rguard__engine_lines_flush(&rep->node);
    rguard__catch_up_tick(rep);
    rguard__keepalive_prepare(&rep->slow.sender, &rep->peers);
    rguard__handshake_tick(&rep->peers);
    rguard__identity_tick(&rep->peers);
    rguard__membership_query_tick(&rep->peers);
    rguard__addresses_tick(&rep->peers);
    rguard__changes_tick(rep);
    rguard__disk_repair_tick(rep);
    rguard__say_shortage(&rep->storage);
    rguard__bundles_tick(rep->bundles, rep->full.now);
    rguard__disk_full_tick(rep);
    rguard__divergence_tick(rep);
    rguard__tolerance_tick(rep);
    rguard__trial_expire(rep);
    (void)rguard__find_site_after(rep, 0);
    rguard__heap_tick(rep);
    rguard__agreement_tick(&rep->peers);
    RGUARD_FP_POINT("raftlog/tick",
                    "the loop's tick: what waits here stops heartbeats and elections");
    if (rguard__leads(rep->raft) &&
        RGUARD_FP_IF("raftlog/reelect", "the leader hands over and steps down, at its next tick")) {
        rguard__hand_over(rep, RGUARD_HANDOVER_FAILPOINT, 0);
    }
    watch_disk(rep);
    rguard__stall_review(rep);
    rguard__network_stall_tick(rep);
    rguard__succession_tick(rep);
    if (rguard__disk_entries_tick(&rep->libraft)) {
        rguard__snapshot_want(&rep->schedule, &rep->node, RGUARD_SNAPSHOT_PEER_WAITS);
    }
    /* On a follower, libraft's tick does nothing but start elections. */
    if (rguard__may(&rep->node, RGUARD_MAY_TALK) &&
        (rguard__leads(rep->raft) || rguard__may_campaign(rep))) {
        rguard__libraft_tick(&rep->libraft, rep->storage.appends_in_flight > 0);
    }
    if (at_start) {
        return;
    }
    if (rguard__has_started(&rep->node)) {
        tend_state(rep);
    }
    rguard__shortage_tick(rep);
    rguard__retry_tick(rep);
    rguard__blocked_tick(rep);
    rguard__reads_tick(rep);
    rguard__backup_calls_tick(rep);
    rguard__submits_tick(rep);
    (void)rguard__propose_after_restore(rep); /* The next tick or proposal tries again. */
    rguard__clock_tick(&rep->peers);
    rguard__snapshot_resume(rep);
    snapshot_for_failpoint(rep);
    rguard__snapshot_request_process(rep);
    rguard__schedule_tick(rep);
    rguard__turn_tick(rep);
}

/* Gives the leadership up if the disk does not answer. */
static void watch_disk(rguard_replica *rep)
{
    if (rguard__disk_hangs(rep)) {
        rguard__loop_run_wal(rep); /* The disk may have answered while the loop was busy. */
    }
    if (rguard__disk_hangs(rep)) {
        rguard__hand_over(rep, RGUARD_HANDOVER_DISK_STALL, 0);
        rguard__disk_stalled(rep);
    }
}

/* Gets a replica that lacks a state, lags or doubts its database another one, if the cluster allows that. */
static void tend_state(rguard_replica *rep)
{
    rguard__vitals_tick(rep);
    rguard__brief_stand_in(rep);
    rguard__readiness_found(&rep->quorum_check, rguard_replica_not_ready(rep) == NULL);
    if (rep->quorum_check.is_ready) {
        rguard__ends_passed(&rep->apply.guard.ends, rguard__engine_index(&rep->node, rep->raft));
    }
    rguard__stateless_tick(rep, rguard__receiver_source(rep));
    rguard__suspect_tick(rep);
    rguard__tie_tick(rep);
    rguard__give_way_in_doubt(rep);
    rguard__fetch_tick(rep, rguard__receiver_source(rep));
    rguard__links_verify(rep);
    rguard__database_tick(rep);
    rguard__victims_tick(rep);
    rguard__background_tick(rep);
}

static void trace_snapshot(void *replica, int status, uint64_t index)
{
    const rguard_replica *rep = replica;
    rguard_trace(RGUARD_TRACE_SNAPSHOT, rguard__term(rep->raft), index, (uint64_t)-status, 0);
}

/* Takes a snapshot if a failpoint asks for one. The trace gets the outcome. */
static void snapshot_for_failpoint(rguard_replica *rep)
{
    if (RGUARD_FP_IF("raftlog/snapshot.request", "the node takes a snapshot, at its next tick")) {
        const int rv = rguard_replica_snapshot(rep, trace_snapshot, rep);
        if (rv != 0) {
            trace_snapshot(rep, rv, 0);
        }
    }
}
