/* SPDX-License-Identifier: Apache-2.0 */
/* This file handles a follower's complaint about this replica's snapshots. The replica makes
 * another snapshot, lets another member lead, or reloads its state. snapshot_blame.c says which
 * follows when. */
#include "raftlog/replica/replica.h"

#include <raftguard/testing.h>

#include <inttypes.h>
#include <sys/param.h>

/* A leader whose snapshots a follower cannot use hands over. Two such handovers are at least this
 * many election timeouts apart at first. The pause doubles each time, up to DOUBLINGS times. */
#define PAUSE     4u
#define DOUBLINGS 10u

/* Returns true if a connected voter other than @follower has all committed entries. */
static bool has_successor(rguard_replica *rep, uint64_t follower)
{
    const struct raft_configuration *members = rguard__members(rep->raft);
    for (unsigned i = 0; i < members->n; i++) {
        const uint64_t id = members->servers[i].id;
        if (id != rep->node.opt.id && id != follower && rguard__conf_votes(members, id) &&
            !rguard__peer_is_recovering(&rep->peers, id) &&
            rep->node.net->nonce(rep->node.channel, id) != 0 &&
            rguard__progress(rep->raft, id).has >= rguard__committed(rep->raft)) {
            return true;
        }
    }
    return false;
}

void rguard__let_another_send(rguard_replica *rep, uint64_t follower)
{
    struct rguard_blame *b = &rep->blame;
    const uint64_t now = rguard__now(&rep->node);
    if (!rguard__leads(rep->raft) || now < b->handover_ms || !has_successor(rep, follower)) {
        return;
    }
    RGUARD_ASSERT(b->handovers <= DOUBLINGS);
    b->handover_ms = now + ((uint64_t)PAUSE * rep->node.opt.election_ms << b->handovers);
    b->handovers = MIN(b->handovers + 1, DOUBLINGS);
    rguard__say(&rep->node, RGUARD_LOG_WARN,
                "member %" PRIu64 " needs another member's snapshot: this leader hands over",
                follower);
    rguard__batch_flush(rep);
    rguard__batch_send_if_due(rep);
    rguard__handover_planned(&rep->peers);
    rguard__step_down(&rep->libraft);
}

bool rguard__complaint_hear(rguard_replica *rep, uint64_t peer, const struct rguard_transfer *want)
{
    struct rguard_blame *b = &rep->blame;
    if (want->round < RGUARD_ROUND_UNLOADABLE) {
        return false;
    }
    if (rep->node.muted || rep->node.closing) {
        return true;
    }
    if (want->round == RGUARD_ROUND_WRONG) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR,
                    "member %" PRIu64
                    " got a wrong state from this replica's snapshot, and the "
                    "right one from another member's",
                    peer);
        b->reload_due = !RGUARD_TEST_OFF("snapshot_accused");
    } else if (want->round == RGUARD_ROUND_DOUBTED) {
        rguard__let_another_send(rep, peer);
    } else if (rguard__senders_reject(rep, peer, want->index)) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR,
                    "member %" PRIu64 " cannot load the snapshot at %" PRIu64
                    ": another one is made",
                    peer, want->index);
        rguard__event(&rep->node, "damage", "\"in\":\"snapshot\"");
        b->rejected = want->index;
        if (++b->complaints > 1) {
            rguard__let_another_send(rep, peer);
        }
    }
    return true;
}
