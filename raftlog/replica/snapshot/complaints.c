/* SPDX-License-Identifier: Apache-2.0 */
/* This file handles a follower's complaint about this replica's snapshots. The replica makes
 * another snapshot, lets another member lead, or reloads its state. bad_snapshot.c says which
 * follows when. */
#include "guard/support/testing.h"
#include "raftlog/replica/replica.h"

#include <inttypes.h>

/* Followers that get no notice of the handover campaign within two election timeouts. The leader then
 * waits for this many, because libraft lets a follower keep a long timeout from term to term. */
#define CAMPAIGN_PAUSE 3u
/* A snapshot that a follower could not load is kept from all for this many election timeouts. */
#define REJECTION_TIMEOUTS 20u

/* Tells whether the member @id could take the lead from this one, and then send @follower a snapshot. */
static bool could_lead_and_send(rguard_replica *rep, uint64_t id, uint64_t follower)
{
    if (id == rep->node.opt.id || id == follower ||
        !rguard__conf_votes(rguard__members(rep->raft), id)) {
        return false;
    }
    /* A member that has lost entries, or is not connected, cannot take over now. */
    if (rguard__peer_is_recovering(&rep->peers, id) ||
        !rguard__peer_is_connected(&rep->peers, id)) {
        return false;
    }
    /* A leader without a state sends no snapshot, and none reaches a follower that it does not hear. */
    if (!rguard__peer_has_state(&rep->peers, id) || !rguard__hears(&rep->peers, id, follower)) {
        return false;
    }
    /* Only a member with all committed entries can win an election. */
    return rguard__progress(rep->raft, id).has >= rguard__committed(rep->raft);
}

static bool has_successor(rguard_replica *rep, uint64_t follower)
{
    const struct raft_configuration *members = rguard__members(rep->raft);
    for (unsigned i = 0; i < members->n; i++) {
        if (could_lead_and_send(rep, members->servers[i].id, follower)) {
            return true;
        }
    }
    return false;
}

void rguard__let_another_send(rguard_replica *rep, uint64_t follower)
{
    struct rguard_timeout *pause = &rep->bad_snapshots.handover_pause;
    const uint64_t now = rguard__now(&rep->node);
    if (!rguard__leads(rep->raft) || rguard__timeout_runs(pause, now) ||
        !has_successor(rep, follower)) {
        return;
    }
    rguard__back_off(&rep->node, RGUARD_DELAY_HANDOVER_AFTER_COMPLAINT, pause,
                     &rep->bad_snapshots.backoff_ms, now);
    rguard__say(&rep->node, RGUARD_LOG_WARN,
                "member %" PRIu64 " needs another member's snapshot: this leader hands over",
                follower);
    const bool another_can_win = rguard__ready_successor(&rep->peers) != 0;
    if (rguard__hand_over(rep, RGUARD_HANDOVER_COMPLAINT, 0) == 0 && another_can_win) {
        rguard__timeout_start(&rep->bad_snapshots.campaign_pause, now,
                              (uint64_t)CAMPAIGN_PAUSE * rep->node.opt.election_ms);
    }
}

bool rguard__complaint_hear(rguard_replica *rep, uint64_t peer, const struct rguard_transfer *want)
{
    struct rguard_bad_snapshots *b = &rep->bad_snapshots;
    if (want->round < RGUARD_ROUND_UNLOADABLE) {
        return false;
    }
    if (!rguard__may(&rep->node, RGUARD_MAY_TALK | RGUARD_MAY_BEGIN)) {
        return true;
    }
    /* A follower sets `at` if another member's snapshot has failed there too. No further handover would help it. */
    const bool is_followers_fault = want->at != 0 && !RGUARD_TEST_OFF("one_handover");
    b->at_fault = is_followers_fault ? peer : b->at_fault;
    if (want->round == RGUARD_ROUND_WRONG) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR,
                    "member %" PRIu64
                    " got a wrong state from this replica's snapshot, and the "
                    "right one from another member's",
                    peer);
        b->reload_due = true;
    } else if (want->round == RGUARD_ROUND_DOUBTED) {
        if (!is_followers_fault) {
            rguard__let_another_send(rep, peer);
        }
    } else if (rguard__senders_reject(rep, peer, want->index)) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR,
                    "member %" PRIu64 " cannot load the snapshot at %" PRIu64
                    "%s: another one is made",
                    peer, want->index, is_followers_fault ? ", nor another member's" : "");
        rguard__event(&rep->node, "damage", "\"in\":\"snapshot\"");
        rguard__snap_judge(&rep->storage.snaps, want->index, RGUARD_SNAP_PEER_REFUSED);
        rguard__timeout_start(&b->rejection, rguard__now(&rep->node),
                              (uint64_t)REJECTION_TIMEOUTS * rep->node.opt.election_ms);
        /* A new snapshot may cure the first complaint. After the second, only that of another member is likely
         * to. */
        if (!is_followers_fault && ++b->complaints > 1) {
            rguard__let_another_send(rep, peer);
        }
    }
    return true;
}
