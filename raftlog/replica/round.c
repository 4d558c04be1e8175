/* SPDX-License-Identifier: Apache-2.0 */
/* Group commit: proposals leave in rounds, one write to the disk and one message to each peer.
 *
 *     proposed   a b |  c   d    e   |          f |
 *     leaves         a b             c d e        f
 *                    next pass       a peer and the own disk have a and b, or 2 ms have passed since they left
 *
 * A round costs about the same whatever it carries. Nothing waits for company: only for the round before it, and not
 * for long, so that a slow network has many on their way.
 *
 * Invariants:
 *  - A proposal is in libraft's log at once: it has its place among whatever else the program asks of libraft.
 *  - What has waited leaves before the round before it is applied. A fault there ends this leader, and it would refuse
 *    its vote to an heir that lacks entries. */
#include "raftlog/raftlog_internal.h"

#include <raftguard/testing.h>

#define PATIENCE_MS 2u

/* libraft would send the entry to each peer in a message of its own: it is shown none. */
int rguard__round_add(rguard_replica *rep, struct raft_apply *req, const struct raft_buffer *buf,
                      raft_apply_cb cb)
{
    struct raft *r = rep->raft;
    const unsigned members = r->configuration.n;
    rguard__turn_begin(rep);
    r->configuration.n = RGUARD_TEST_OFF("together") ? members : 0;
    int rv = raft_apply(r, req, buf, 1, cb);
    r->configuration.n = members;
    rep->turn_depth--; /* a later turn settles, once for all of them */
    if (rep->round.first == 0) {
        rep->round.first = rv == 0 && !RGUARD_TEST_OFF("together") ? req->index : 0;
        rep->net->arm(rep->channel, RGUARD_TIMER_SOON, 0);
    }
    return rv;
}

static bool leads(const rguard_replica *rep)
{
    return rep->raft->state == RAFT_LEADER && !rep->muted;
}

static bool waits(const rguard_replica *rep)
{
    const struct rguard_round *round = &rep->round;
    const raft_index committed = rep->raft->commit_index;
    bool commits = round->acked > committed && rep->raft->last_stored > committed;
    return leads(rep) && round->left > committed && !commits &&
           rep->net->now_ms(rep->channel) < round->left_ms + PATIENCE_MS;
}

/* A leader's tick sends each peer what it lacks; all else in it goes by the clock, not by the count of ticks. */
void rguard__round_settle(rguard_replica *rep)
{
    struct rguard_round *round = &rep->round;
    if (round->first == 0) {
        return;
    }
    round->waits = waits(rep);
    round->first = round->waits ? round->first : 0;
    rguard_wal_hold(rep->wal, round->first);
    if (round->first == 0 && leads(rep)) {
        round->left = rguard__log_last(rep->raft);
        round->left_ms = rep->net->now_ms(rep->channel);
        rep->tick_cb(&rep->io);
    }
}

void rguard__round_hear(rguard_replica *rep, const struct raft_message *m)
{
    const struct raft_append_entries_result *a = &m->append_entries_result;
    if (m->type == RAFT_IO_APPEND_ENTRIES_RESULT && a->rejected == 0 &&
        a->last_log_index > rep->raft->commit_index) {
        rep->round.acked = a->last_log_index;
        rguard__round_settle(rep);
    }
}

void rguard__round_stored(rguard_replica *rep)
{
    if (rep->round.waits && rep->round.acked > rep->raft->commit_index) {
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
        rguard__turn_begin(rep);
        rguard__turn_end(rep);
    }
}
