/* SPDX-License-Identifier: Apache-2.0 */
/* Group commit: proposals leave in rounds, one write to the disk and one message to each peer.
 *
 *     proposed   a b |  c   d    e   |          f |
 *     leaves         a b             c d e        f
 *                    next pass       a peer and the own disk have a and b, or 2 ms have passed since they left
 *
 * A round costs about the same whatever it carries. Nothing waits for company: only for the round
 * before it, and not for long, so that a slow network has many on their way.
 *
 * Invariants:
 *  - A proposal is in libraft's log at once: it has its place among whatever else the program asks of libraft.
 *  - What has waited leaves before the round before it is applied. A fault there ends this leader, and it would refuse
 *    its vote to an heir that lacks entries. */
#include "raftlog/replica/replica.h"

#include <raftguard/testing.h>

#define PATIENCE_MS 2u

void rguard__round_add(rguard_replica *rep, uint64_t index)
{
    if (rep->round.first == 0) {
        rep->round.first = RGUARD_TEST_OFF("together") ? 0 : index;
        rguard__arm(&rep->node, RGUARD_TIMER_SOON, 0);
    }
}

static bool leads(const rguard_replica *rep)
{
    return rguard__leads(rep->raft) && !rep->node.muted;
}

static bool waits(const rguard_replica *rep)
{
    const struct rguard_round *round = &rep->round;
    const raft_index committed = rguard__committed(rep->raft);
    bool commits = round->acked > committed && rguard__stored(rep->raft) > committed;
    return leads(rep) && round->left > committed && !commits &&
           rguard__now(&rep->node) < round->left_ms + PATIENCE_MS;
}

void rguard__round_settle(rguard_replica *rep)
{
    struct rguard_round *round = &rep->round;
    if (round->first == 0) {
        return;
    }
    round->waits = waits(rep);
    round->first = round->waits ? round->first : 0;
    rguard_wal_hold(rep->node.wal, round->first);
    if (round->first == 0 && leads(rep)) {
        round->left = rguard__log_last(rep->raft);
        round->left_ms = rguard__now(&rep->node);
        rguard__libraft_send_all(&rep->libraft);
    }
}

void rguard__round_hear(rguard_replica *rep, const struct raft_message *m)
{
    const struct raft_append_entries_result *a = &m->append_entries_result;
    if (m->type == RAFT_IO_APPEND_ENTRIES_RESULT && a->rejected == 0 &&
        a->last_log_index > rguard__committed(rep->raft)) {
        rep->round.acked = a->last_log_index;
        rguard__round_settle(rep);
    }
}

void rguard__round_stored(rguard_replica *rep)
{
    if (rep->round.waits && rep->round.acked > rguard__committed(rep->raft)) {
        rep->round.left = 0;
        rguard__round_settle(rep);
    }
}

bool rguard__round_holds(const rguard_replica *rep, const struct raft_message *m)
{
    return m->type == RAFT_IO_APPEND_ENTRIES &&
           m->append_entries.prev_log_index + 1 == rep->round.first;
}

void rguard__round_flush(rguard_replica *rep)
{
    if (rep->round.first != 0) {
        rep->round.left = 0;
        rguard__turn(rep);
    }
}
