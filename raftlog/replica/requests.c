/* SPDX-License-Identifier: Apache-2.0 */
/* What an application asks of a replica while it runs: proposals, linearizable reads, hand-over, a look
 * inside.
 *
 * Invariant: nothing is accepted from an application while the replica is contained, closing, or no
 * leader in full possession of its powers; whatever was accepted is answered exactly once. */
#include "raftlog/raftlog_internal.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include <raftguard/failpoint.h>
#include <raftguard/testing.h>

#define SMALL            4096u /* a command that may still be taken when the disk is full */
#define KEPT_FOR_SMALL   (1u << 20)
#define KEPT_FOR_LIBRAFT (256u << 10)

/* ---- proposals ------------------------------------------------------------------------------- */

static int from_raft(int status)
{
    switch (status) {
        case 0:
            return 0;
        case RAFT_NOTLEADER:
            return RGUARD_ENOTLEADER;
        case RAFT_NOMEM:
            return -ENOMEM;
        case RAFT_SHUTDOWN:
        case RAFT_CANCELED:
            return RGUARD_ECANCELED;
        default: /* the entry may be on some disks: nobody knows whether it commits */
            return RGUARD_TEST_OFF("unknown") ? RGUARD_ENOTLEADER : RGUARD_ELOST;
    }
}

static void on_applied(struct raft_apply *apply, int status, void *result)
{
    struct rguard_propose_req *req = apply->data;
    rguard_replica *rep = req->rep;
    rguard_propose_cb cb = req->cb;
    void *user = req->user;
    uint64_t index = apply->index;
    rep->inflight_bytes -= req->bytes;
    req->next = rep->propose_free;
    rep->propose_free = req;
    status = RGUARD_TEST_OFF("apply_status") ? 0 : status;
    cb(user, from_raft(status), status == 0 ? result : NULL, index);
}

static struct rguard_propose_req *propose_get(rguard_replica *rep)
{
    struct rguard_propose_req *req = rep->propose_free;
    if (req != NULL) {
        rep->propose_free = req->next;
        return req;
    }
    return malloc(sizeof *req);
}

static int may_serve(const rguard_replica *rep)
{
    if (rep->asking) {
        return RGUARD_ENOTLEADER;
    }
    if (!rep->started || rep->closing || rep->muted) {
        return RGUARD_ESTATE;
    }
    /* While libraft steps down it fails its requests, still calling itself the leader, of the next
     * term even, but has freed what a leader needs: a callback must not propose then. */
    return rep->raft->state == RAFT_LEADER && rep->raft->leader_state.progress != NULL
               ? 0
               : RGUARD_ENOTLEADER;
}

bool rguard__leads_alone(const rguard_replica *rep)
{
    const struct raft *r = rep->raft;
    raft_index change = r->configuration_uncommitted_index;
    bool settled = change <= r->last_applied || change == rep->cures.change_gate;
    return settled && r->state == RAFT_LEADER && rguard__conf_voters(&r->configuration) == 1 &&
           rguard__conf_votes(&r->configuration, r->id);
}

/* A node alone would end by what its disk does not take, and again after every start, and nobody could read. What is
 * left is for small commands, which may delete something, and for libraft. */
static int disk_takes(const rguard_replica *rep, size_t bytes)
{
    bool alone = rguard__leads_alone(rep) && !RGUARD_TEST_OFF("disk_takes");
    uint64_t kept = bytes > SMALL ? KEPT_FOR_SMALL : KEPT_FOR_LIBRAFT;
    uint64_t all = rep->inflight_bytes + bytes;
    rguard_wal_wait_for_room(rep->wal, alone); /* nobody else could go on */
    return alone ? rguard__compaction_takes(rep, all + all / 32 + kept) : 0;
}

static int propose_one(rguard_replica *rep, const struct rguard_proposal *p)
{
    size_t bytes = RGUARD_ENVELOPE_BYTES + p->len;
    struct rguard_propose_req *req = propose_get(rep);
    struct raft_buffer buf = {.base = raft_malloc(bytes), .len = bytes};
    int rv = -ENOMEM;
    if (req == NULL || buf.base == NULL) {
        goto err;
    }
    if (p->len > 0) {
        memcpy((uint8_t *)buf.base + RGUARD_ENVELOPE_BYTES, p->cmd, p->len);
    }
    rguard__envelope_write(buf.base, p->cmd, p->len);
    *req = (struct rguard_propose_req){.rep = rep, .cb = p->cb, .user = p->user, .bytes = bytes};
    req->apply.data = req;
    rv = from_raft(rguard__round_add(rep, &req->apply, &buf, on_applied));
    if (rv == 0) {
        rep->inflight_bytes += bytes;
        return 0;
    }
err:
    raft_free(buf.base);
    if (req != NULL) {
        req->next = rep->propose_free;
        rep->propose_free = req;
    }
    return rv;
}

static int admit(rguard_replica *rep, const struct rguard_proposal *proposals, size_t n)
{
    size_t bytes = 0;
    int rv = may_serve(rep);
    if (rv != 0) {
        return rv;
    }
    for (size_t i = 0; i < n; i++) {
        if (proposals[i].len > rep->opt.max_entry_bytes - RGUARD_ENVELOPE_BYTES) {
            return RGUARD_ETOOBIG;
        }
        bytes += RGUARD_ENVELOPE_BYTES + proposals[i].len;
    }
    if (n > 1 && bytes > rep->opt.max_inflight_bytes) {
        return RGUARD_ETOOBIG; /* no use to try again */
    }
    rv = RGUARD_FP_NEGERR("raftlog/propose", "a proposal is refused");
    if (rv != 0) {
        return rv;
    }
    return rep->inflight_bytes + bytes > rep->opt.max_inflight_bytes ? RGUARD_EBUSY
                                                                     : disk_takes(rep, bytes);
}

int rguard_proposev(rguard_replica *rep, const struct rguard_proposal *proposals, size_t n,
                    size_t *taken)
{
    int rv = admit(rep, proposals, n);
    for (*taken = 0; rv == 0 && *taken < n; *taken += rv == 0) {
        rv = propose_one(rep, &proposals[*taken]);
    }
    return rv;
}

int rguard_propose(rguard_replica *rep, const void *cmd, size_t len, rguard_propose_cb cb,
                   void *user)
{
    size_t taken;
    return rguard_proposev(rep, &(struct rguard_proposal){cmd, len, cb, user}, 1, &taken);
}

/* ---- reads ----------------------------------------------------------------------------------- */

static void reads_complete(rguard_replica *rep, struct rguard_read_req *list, int status)
{
    while (list != NULL) {
        struct rguard_read_req *req = list;
        rguard_read_cb cb = req->cb;
        void *user = req->user;
        list = req->next;
        req->next = rep->read_free;
        rep->read_free = req;
        cb(user, status);
    }
}

static struct rguard_read_req *reads_take(rguard_replica *rep)
{
    struct rguard_read_req *list = rep->reads_waiting;
    rep->reads_waiting = NULL;
    rep->reads_waiting_tail = &rep->reads_waiting;
    return list;
}

static void on_read_barrier(struct raft_barrier *req, int status)
{
    rguard_replica *rep = req->data;
    struct rguard_read_req *list = rep->reads_running;
    rep->reads_running = NULL;
    rep->read_barrier_busy = false;
    if (rep->reads_waiting != NULL) {
        rep->net->arm(rep->channel, RGUARD_TIMER_SOON, 0);
    }
    /* Damage may have been found since the last apply, and is healed before the next: a barrier is none. */
    bool contained = rep->muted && !RGUARD_TEST_OFF("muted_read");
    reads_complete(rep, list, status == 0 && !contained ? 0 : RGUARD_ENOTLEADER);
}

/* Everything that waits now shares one barrier, appended after they all arrived. A node that leads alone needs none. */
void rguard__reads_issue(rguard_replica *rep)
{
    if (rep->read_barrier_busy || rep->reads_waiting == NULL) {
        return;
    }
    int rv = may_serve(rep);
    if (rv == 0 && !rguard__leads_alone(rep)) {
        rep->read_barrier.data = rep;
        rep->read_barrier_busy = true;
        rep->reads_running = reads_take(rep);
        rv = raft_barrier(rep->raft, &rep->read_barrier, on_read_barrier);
        if (rv == 0) {
            return;
        }
        rep->read_barrier_busy = false;
        struct rguard_read_req *list = rep->reads_running;
        rep->reads_running = NULL;
        reads_complete(rep, list, from_raft(rv));
        return;
    }
    reads_complete(rep, reads_take(rep), rv);
}

void rguard__reads_cancel(rguard_replica *rep)
{
    reads_complete(rep, rep->reads_running, RGUARD_ECANCELED);
    reads_complete(rep, reads_take(rep), RGUARD_ECANCELED);
}

int rguard_read_barrier(rguard_replica *rep, rguard_read_cb cb, void *user)
{
    int rv = may_serve(rep);
    if (rv != 0) {
        return rv;
    }
    if (RGUARD_TEST_OFF("read_index")) {
        cb(user, 0);
        return 0;
    }
    struct rguard_read_req *req = rep->read_free;
    if (req != NULL) {
        rep->read_free = req->next;
    } else {
        req = malloc(sizeof *req);
        if (req == NULL) {
            return -ENOMEM;
        }
    }
    *req = (struct rguard_read_req){.cb = cb, .user = user};
    if (rep->reads_waiting == NULL && !rep->read_barrier_busy) {
        rep->net->arm(rep->channel, RGUARD_TIMER_SOON, 0);
    }
    *rep->reads_waiting_tail = req;
    rep->reads_waiting_tail = &req->next;
    return 0;
}

/* ---- handover, information ------------------------------------------------------------------- */

int rguard_handover(rguard_replica *rep)
{
    rguard__round_flush(rep);
    int rv = may_serve(rep);
    if (rv == 0 && rguard__gasp(rep) == 0) {
        rv = RGUARD_ESTATE;
    }
    rguard__gasp_again(rep);
    return rv;
}

static int role_of(const rguard_replica *rep)
{
    if (rep->muted || (rep->raft->state == RAFT_UNAVAILABLE && !rep->asking)) {
        return RGUARD_ROLE_CONTAINED;
    }
    return rep->raft->state == RAFT_LEADER      ? RGUARD_ROLE_LEADER
           : rep->raft->state == RAFT_CANDIDATE ? RGUARD_ROLE_CANDIDATE
                                                : RGUARD_ROLE_FOLLOWER;
}

/* 0: not known. A voter forgets a silent leader when it campaigns, within two election timeouts. A server
 * that never does (no voter, on probation) would send its clients to a dead one for ever. */
static uint64_t known_leader(const rguard_replica *rep)
{
    raft_id leader = 0;
    const char *address = NULL;
    if (rep->started) {
        raft_leader(rep->raft, &leader, &address);
    }
    return rep->raft->state == RAFT_FOLLOWER &&
                   rep->net->now_ms(rep->channel) - rep->cures.leader_heard_ms >=
                       UINT64_C(2) * rep->opt.election_ms &&
                   !RGUARD_TEST_OFF("old_leader")
               ? 0
               : leader;
}

static uint64_t standing(const rguard_replica *rep)
{
    return rep->asking               ? RGUARD_STANDING_ASKING
           : rguard__is_learner(rep) ? RGUARD_STANDING_LEARNER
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
    struct rguard_replica_info info = {.size = size,
                                       .role = role_of(rep),
                                       .ladder = rep->ladder,
                                       .term = r->current_term,
                                       .last_index = rguard__log_last(r),
                                       .commit_index = r->commit_index,
                                       .applied_index = r->last_applied,
                                       .digest = rep->digest,
                                       .leader_id = leader,
                                       .violations = rep->violations,
                                       .rewinds = rep->rewinds,
                                       .reloads = rep->reloads,
                                       .notices_sent = rep->notices_sent,
                                       .notices_received = rep->notices_received,
                                       .elections_by_notice = rep->elections_by_notice,
                                       .bad_envelopes = rep->bad_envelopes,
                                       .send_dropped = rep->send_dropped,
                                       .inflight_bytes = rep->inflight_bytes,
                                       .cluster = rep->identity.member.cluster,
                                       .standing = standing(rep),
                                       .strangers = rep->strangers};
    if (rep->channel != NULL) {
        info.bad_frames = rep->net->bad_frames(rep->channel);
        info.peers_connected = rep->net->connected(rep->channel);
        info.leader_announce = leader == rep->opt.id ? rep->opt.announce
                               : leader != 0         ? rep->net->announced(rep->channel, leader)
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
    static const char *const names[] = {"member", "asking", "learner"};
    return standing <= RGUARD_STANDING_LEARNER ? names[standing] : "unknown";
}
