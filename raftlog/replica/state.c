/* SPDX-License-Identifier: Apache-2.0 */
/* This file has the replica's recovery state (node.recovery_state; the API calls it the "ladder"),
 * the handling of fatal errors, and the status for the program. These are the states, and what
 * holds in each:
 *
 *     SERVING -> VIOLATED -> CONTAINED -> LOG_VERIFIED -> ROLLED_BACK -> PROBATION -> SERVING
 *                   |           |  +-- PRECISE: ROLLED_BACK
 *                   +-----------+--> GASPED -> (process ends)          POISONED (applies nothing)
 *
 *     for an entry that keeps failing: SERVING, ROLLED_BACK or PROBATION -> BLOCKED -> SERVING
 *     at the start: SERVING -> REPAIRING [-> RESYNCING] -> SERVING
 *
 *     SERVING       takes part in everything
 *     VIOLATED      a violation is recorded; nothing has been decided
 *     CONTAINED     muted: sends nothing, acknowledges nothing, votes for nobody, hears no tick
 *     LOG_VERIFIED  muted; the log on disk has been checked
 *     ROLLED_BACK   muted; the state is the one of last_applied
 *     PROBATION     votes and acknowledges, but does not campaign until a quorum has its digest
 *     BLOCKED       takes part in Raft, but the engine waits (blocked.h)
 *     REPAIRING     libraft is not started; missing records are fetched (repair.c)
 *     RESYNCING     the same, and the leader is asked for a re-sync
 *     GASPED        muted; the handover message is out and the process is about to end
 *     POISONED      muted; an engine bug has stopped all applying, and the log is intact
 *
 * A muted replica exchanges no Raft messages. Every change of state is recorded in the trace ring,
 * and reported as an event and a USDT probe (monitor.c). */
#include "raftlog/replica/replica.h"

#include "guard/violation/restart.h"

#include <raftguard/failpoint.h>
#include <raftguard/testing.h>
#include <raftguard/trace.h>

#include <errno.h>
#include <string.h>
#include <sys/param.h>

#define BIT(s) (1u << (s))

static const struct
{
    const char *name;
    uint32_t to;      /* Bit s is set if state s may follow this one. */
    bool muted;       /* rep->node.muted has this value in the state. */
    bool keeps_muted; /* True for VIOLATED only, which leaves node.muted as it was. */
} states[] = {
    [RGUARD_LADDER_SERVING] = {"serving",
                               BIT(RGUARD_LADDER_REPAIRING) | BIT(RGUARD_LADDER_VIOLATED) |
                                   BIT(RGUARD_LADDER_BLOCKED) | BIT(RGUARD_LADDER_GASPED),
                               false, false},
    [RGUARD_LADDER_VIOLATED] = {"violated",
                                BIT(RGUARD_LADDER_CONTAINED) | BIT(RGUARD_LADDER_GASPED), false,
                                true},
    [RGUARD_LADDER_CONTAINED] = {"contained",
                                 BIT(RGUARD_LADDER_LOG_VERIFIED) | BIT(RGUARD_LADDER_ROLLED_BACK) |
                                     BIT(RGUARD_LADDER_GASPED) | BIT(RGUARD_LADDER_POISONED),
                                 true, false},
    [RGUARD_LADDER_LOG_VERIFIED] = {"log_verified",
                                    BIT(RGUARD_LADDER_ROLLED_BACK) | BIT(RGUARD_LADDER_GASPED),
                                    true, false},
    [RGUARD_LADDER_ROLLED_BACK] = {"rolled_back",
                                   BIT(RGUARD_LADDER_PROBATION) | BIT(RGUARD_LADDER_VIOLATED) |
                                       BIT(RGUARD_LADDER_BLOCKED) | BIT(RGUARD_LADDER_GASPED) |
                                       BIT(RGUARD_LADDER_POISONED),
                                   true, false},
    [RGUARD_LADDER_PROBATION] = {"probation",
                                 BIT(RGUARD_LADDER_SERVING) | BIT(RGUARD_LADDER_VIOLATED) |
                                     BIT(RGUARD_LADDER_BLOCKED) | BIT(RGUARD_LADDER_GASPED),
                                 false, false},
    [RGUARD_LADDER_REPAIRING] = {"repairing",
                                 BIT(RGUARD_LADDER_SERVING) | BIT(RGUARD_LADDER_RESYNCING) |
                                     BIT(RGUARD_LADDER_GASPED),
                                 true, false},
    [RGUARD_LADDER_RESYNCING] = {"resyncing",
                                 BIT(RGUARD_LADDER_SERVING) | BIT(RGUARD_LADDER_GASPED), true,
                                 false},
    [RGUARD_LADDER_GASPED] = {"gasped", 0, true, false},
    [RGUARD_LADDER_POISONED] = {"poisoned", BIT(RGUARD_LADDER_GASPED), true, false},
    [RGUARD_LADDER_BLOCKED] = {"blocked",
                               BIT(RGUARD_LADDER_SERVING) | BIT(RGUARD_LADDER_PROBATION) |
                                   BIT(RGUARD_LADDER_VIOLATED) | BIT(RGUARD_LADDER_GASPED),
                               false, false},
};

#define N_STATES (sizeof states / sizeof states[0])

const char *rguard_ladder_state_name(uint32_t state)
{
    return state < N_STATES ? states[state].name : "?";
}

bool rguard__recovery_state_allows(uint32_t from, uint32_t to)
{
    return from < N_STATES && to < N_STATES && (states[from].to & BIT(to)) != 0;
}

int rguard__may_lead_requests(const rguard_replica *rep)
{
    if (rep->peers.founding.asking || rguard__is_repairing(&rep->node)) {
        return RGUARD_ENOTLEADER;
    }
    if (!rep->node.started || rep->node.closing || rep->node.muted) {
        return RGUARD_ESTATE;
    }
    return rguard__takes_proposals(rep->raft) ? 0 : RGUARD_ENOTLEADER;
}

void rguard__set_recovery_state(rguard_replica *rep, uint32_t to)
{
    uint32_t from = rep->node.recovery_state;
    RGUARD_FP_POINT("raftlog/ladder", "before the recovery state changes");
    RGUARD_ASSERT(rguard__recovery_state_allows(from, to));
    if (!states[to].keeps_muted) {
        rep->node.muted = states[to].muted;
    }
    rep->node.recovery_state = to;
    rguard_trace(RGUARD_TRACE_LADDER, rguard__term(rep->raft),
                 rguard__engine_index(&rep->node, rep->raft), from, to);
    if (to == RGUARD_LADDER_VIOLATED && rep->node.opt.host != NULL) {
        /* A group on a multi-Raft host has no signal hook to send the handover message. */
        rguard__handover_send(&rep->peers);
    }
    rguard__monitor_recovery_state(rep, from, to);
    if (to == RGUARD_LADDER_CONTAINED) {
        rguard_trace(RGUARD_TRACE_CONTAINED, rguard__term(rep->raft),
                     rguard__engine_index(&rep->node, rep->raft), 0, 0);
    } else if (to == RGUARD_LADDER_SERVING) {
        rguard_trace(RGUARD_TRACE_SERVING, rguard__term(rep->raft),
                     rguard__engine_index(&rep->node, rep->raft), 0, 0);
    }
}

bool rguard__may_campaign(const rguard_replica *rep)
{
    /* Somebody has to lead so that an entry can be rejected, although all replicas are blocked. */
    const bool fit = rep->node.recovery_state == RGUARD_LADDER_SERVING ||
                     (rep->node.recovery_state == RGUARD_LADDER_BLOCKED &&
                      rep->peers.probation.diverged_at == 0);
    return fit && !rep->node.closing && rguard__floor_allows_campaign(&rep->node) &&
           !rep->peers.query.removed && !rguard__installing(rep->raft) &&
           !rguard__disk_full_bars_campaign(rep);
}

/* ---- fatal errors ---------------------------------------------------------------------------- */

/* When the process cannot go on, a leader sends its handover message first. The next process, which
 * a supervisor starts or which takes this one's place, verifies the log and replays it. */

void rguard__before_exit(struct rguard_node *node, const char *why, bool restarts)
{
    rguard_replica *rep = (rguard_replica *)node;
    rguard__handover_send(&rep->peers);
    rguard__say(&rep->node, RGUARD_LOG_ERROR, "the process %s: %s", restarts ? "restarts" : "ends",
                why);
    (void)rguard__padding_gives_way(rep); /* A full arena may be the cause. */
    if ((node->recovery_state != RGUARD_LADDER_SERVING || node->memory_damaged) && !node->dead) {
        (void)rguard__durable_invalidate(
            &rep->apply); /* The state may be damaged, so the next process must rebuild it. */
    }
    if (rguard__recovery_state_allows(rep->node.recovery_state, RGUARD_LADDER_GASPED)) {
        rguard__set_recovery_state(rep, RGUARD_LADDER_GASPED);
    }
    rguard__monitor_end(rep, why);
    if (rep->node.seams.die != NULL) {
        rep->node.seams.die(rep->node.seams.user);
    }
}

/* The order of these steps matters: if libraft hears of a failed append while it still leads, the
 * replicas diverge (libraft's defect D1). */
void rguard__storage_failed(rguard_replica *rep, int status, const char *what)
{
    if (rep->node.dead) {
        return;
    }
    rep->node.dead = true;
    rguard__say(&rep->node, RGUARD_LOG_ERROR, "storage failed: %s: %s; %s", what,
                rguard_strerror(status), "nothing more is accepted");
    rguard__handover_send(&rep->peers);
    if (rep->node.recovery_state == RGUARD_LADDER_SERVING ||
        rep->node.recovery_state == RGUARD_LADDER_PROBATION) {
        rguard__set_recovery_state(rep, RGUARD_LADDER_VIOLATED);
        rguard__set_recovery_state(rep, RGUARD_LADDER_CONTAINED);
    }
}

int rguard__store_vote(rguard_replica *rep)
{
    int rv = rguard__vote_flush(&rep->storage);
    if (rv != 0) {
        rguard__storage_failed(rep, rv, "term and vote");
    }
    return rv;
}

void rguard__start_over(rguard_replica *rep, const char *why)
{
    rep->node.dead = true; /* From now on completed appends are not reported to libraft. */
    if (rguard_wal_flush(rep->node.wal) != 0) {
        rguard__node_die(&rep->node, why);
    }
    rguard__node_restart(&rep->node, why);
}

/* ---- status for the program ------------------------------------------------------------------ */

int rguard__public_role(const rguard_replica *rep)
{
    if (rep->node.muted ||
        (rguard__role(rep->raft) == RAFT_UNAVAILABLE && !rep->peers.founding.asking)) {
        return RGUARD_ROLE_CONTAINED;
    }
    if (rep->peers.query.removed) {
        return RGUARD_ROLE_FOLLOWER;
    }
    return rguard__leads(rep->raft)                    ? RGUARD_ROLE_LEADER
           : rguard__role(rep->raft) == RAFT_CANDIDATE ? RGUARD_ROLE_CANDIDATE
                                                       : RGUARD_ROLE_FOLLOWER;
}

/* Returns the leader's id, or 0 if it is not known. A voter forgets a silent leader when it
 * campaigns, within two election timeouts. A non-voter or a node on probation never campaigns, so
 * the same limit is applied here: it would otherwise send its clients to a dead leader for ever. */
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
    return rep->peers.founding.asking          ? RGUARD_STANDING_ASKING
           : rep->peers.query.removed          ? RGUARD_STANDING_REMOVED
           : rguard__is_recovering(&rep->node) ? RGUARD_STANDING_LEARNER
                                               : RGUARD_STANDING_MEMBER;
}

const char *rguard__state_word(const rguard_replica *rep)
{
    const struct rguard_node *node = &rep->node;
    if (node->recovery_state != RGUARD_LADDER_SERVING) {
        return rguard_ladder_state_name(node->recovery_state);
    }
    if (node->closing || rep->full.now) {
        return node->closing ? "closing" : "full";
    }
    if (rguard__standing(rep) != RGUARD_STANDING_MEMBER) {
        return rguard_standing_name(rguard__standing(rep));
    }
    return !node->started                      ? "starting"
           : rguard__disk_stalled_ms(rep) != 0 ? "stalled"
           : rep->transfers.receiver != NULL   ? "receiving"
                                               : "up";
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
        .ladder = rep->node.recovery_state,
        .term = rguard__term(r),
        .last_index = rguard__log_last(r),
        .commit_index = MAX(rguard__committed(r), rep->apply.durable.kept),
        .applied_index = rguard__state_index(&rep->apply),
        .digest = rep->apply.digests.present,
        .leader_id = leader,
        .violations = rep->recovery.violations,
        .rewinds = rep->recovery.rewinds,
        .reloads = rep->recovery.reloads,
        .mitigations = rguard__mitigation_count(rep),
        .tolerated = rguard__tolerated(rep, RGUARD__ERRORS),
        .notices_sent = rep->peers.handover.notices_sent,
        .notices_received = rep->peers.handover.notices_received,
        .elections_by_notice = rep->peers.handover.elections,
        .bad_envelopes = rep->apply.bad_envelopes + rep->peers.bad_envelopes,
        .send_dropped = rep->pending.send_dropped,
        .inflight_bytes = rep->requests.inflight_bytes,
        .cluster = rep->node.member.cluster,
        .standing = rguard__standing(rep),
        .state = rguard__state_word(rep),
        .strangers = rep->peers.refusals,
        .blocked_index = rep->blocked.why != RGUARD_BLOCK_NONE ? rep->blocked.index : 0,
        .rejected = rep->blocked.rejected,
        .restarts = rguard__history()->restarts};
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
