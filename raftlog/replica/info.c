/* SPDX-License-Identifier: Apache-2.0 */
/* A look inside a replica, for the program. */
#include "raftlog/replica/replica.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <string.h>
#include <sys/param.h>

int rguard__public_role(const rguard_replica *rep)
{
    if (rep->node.muted ||
        (rguard__role(rep->raft) == RAFT_UNAVAILABLE && !rep->peers.founding.asking)) {
        return RGUARD_ROLE_CONTAINED;
    }
    if (rep->peers.enquiry.removed) {
        return RGUARD_ROLE_FOLLOWER;
    }
    return rguard__leads(rep->raft)                    ? RGUARD_ROLE_LEADER
           : rguard__role(rep->raft) == RAFT_CANDIDATE ? RGUARD_ROLE_CANDIDATE
                                                       : RGUARD_ROLE_FOLLOWER;
}

/* 0: not known. A voter forgets a silent leader when it campaigns, within two election timeouts. A
 * server that never does (no voter, on probation) would send its clients to a dead one for ever. */
static uint64_t known_leader(const rguard_replica *rep)
{
    raft_id leader = 0;
    const char *address = NULL;
    if (rep->node.started) {
        raft_leader(rep->raft, &leader, &address);
    }
    return rguard__role(rep->raft) == RAFT_FOLLOWER &&
                   rguard__now(&rep->node) - rep->libraft.leader_heard_ms >=
                       UINT64_C(2) * rep->node.opt.election_ms &&
                   !RGUARD_TEST_OFF("old_leader")
               ? 0
               : leader;
}

uint64_t rguard__standing(const rguard_replica *rep)
{
    return rep->peers.founding.asking       ? RGUARD_STANDING_ASKING
           : rep->peers.enquiry.removed     ? RGUARD_STANDING_REMOVED
           : rguard__is_learner(&rep->node) ? RGUARD_STANDING_LEARNER
                                            : RGUARD_STANDING_MEMBER;
}

int rguard_replica_info(rguard_replica *rep, struct rguard_replica_info *out)
{
    const struct raft *r = rep->raft;
    size_t size = out->size < sizeof *out ? out->size : sizeof *out;
    if (size < offsetof(struct rguard_replica_info, cluster)) {
        return -EINVAL;
    }
    uint64_t leader = known_leader(rep);
    struct rguard_replica_info info = {
        .size = size,
        .role = rguard__public_role(rep),
        .ladder = rep->node.ladder,
        .term = rguard__term(r),
        .last_index = rguard__log_last(r),
        .commit_index = MAX(rguard__committed(r), rep->apply.durable.kept),
        .applied_index = MAX(rguard__applied(r), rep->apply.durable.kept),
        .digest = rep->apply.digests.present,
        .leader_id = leader,
        .violations = rep->recovery.violations,
        .rewinds = rep->recovery.rewinds,
        .reloads = rep->recovery.reloads,
        .notices_sent = rep->peers.handover.notices_sent,
        .notices_received = rep->peers.handover.notices_received,
        .elections_by_notice = rep->peers.handover.elections,
        .bad_envelopes = rep->apply.bad_envelopes + rep->peers.bad_envelopes,
        .send_dropped = rep->pending.send_dropped,
        .inflight_bytes = rep->requests.inflight_bytes,
        .cluster = rep->node.member.cluster,
        .standing = rguard__standing(rep),
        .strangers = rep->peers.strangers};
    if (rep->node.channel != NULL) {
        info.bad_frames = rep->node.net->bad_frames(rep->node.channel);
        info.peers_connected = rep->node.net->connected(rep->node.channel);
        info.leader_announce = leader == rep->node.opt.id ? rep->node.opt.announce
                               : leader != 0 ? rep->node.net->announced(rep->node.channel, leader)
                                             : NULL;
    }
    memcpy(out, &info, size);
    return 0;
}

const char *rguard_role_name(int role)
{
    static const char *const names[] = {"unknown", "follower", "candidate", "leader", "contained"};
    return role >= RGUARD_ROLE_FOLLOWER && role <= RGUARD_ROLE_CONTAINED ? names[role] : names[0];
}

const char *rguard_standing_name(uint64_t standing)
{
    static const char *const names[] = {"member", "asking", "learner", "removed"};
    return standing <= RGUARD_STANDING_REMOVED ? names[standing] : "unknown";
}
