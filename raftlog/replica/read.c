/* SPDX-License-Identifier: Apache-2.0 */
/* This file serves linearizable reads, on the leader and on followers. Neither writes to a disk.
 *
 *     waiting --> running: a read index is requested --> it is known --> it is applied --> callback
 *                 (protocol/read_index.c)
 *
 * All reads that wait share one request, and one request is under way at a time. A read that finds
 * none under way makes its own at once, so that the message leaves before the call returns.
 *
 * Invariant: a read succeeds only with a read index that was requested after the read arrived, and
 * on a state that has reached that index and that clients may see. Whatever was accepted is
 * answered exactly once, and never inside the call that made it. */
#include "guard/support/testing.h"
#include "raftlog/replica/replica.h"

#include <errno.h>
#include <stdlib.h>

struct rguard_read_req
{
    rguard_read_cb cb;
    void *user;
    struct rguard_read_req *next;
};

static int may_read(rguard_replica *rep, bool need_leader);
static int add(rguard_replica *rep, bool need_leader, rguard_read_cb cb, void *user);
static void run_waiting(rguard_replica *rep);
static int outcome(rguard_replica *rep);
static void answer(rguard_replica *rep, struct rguard_read_req **list, int status);

int rguard_read_barrier(rguard_replica *rep, rguard_read_cb cb, void *user)
{
    return add(rep, true, cb, user);
}

int rguard_follower_read_barrier(rguard_replica *rep, rguard_read_cb cb, void *user)
{
    return add(rep, false, cb, user);
}

void rguard__reads_process(rguard_replica *rep)
{
    struct rguard_reads *q = &rep->reads;
    rguard__read_index_process(&rep->peers);
    int status = q->running != NULL ? outcome(rep) : RGUARD_EBUSY;
    if (status != RGUARD_EBUSY) {
        answer(rep, &q->running, status);
    }
    if (q->running == NULL && q->waiting != NULL) {
        status = may_read(rep, q->need_leader);
        if (status == 0) {
            run_waiting(rep);
        } else {
            answer(rep, &q->waiting, status);
        }
    }
    /* An entry would hold up a transfer of leadership, whose successor must have the whole log. */
    if (rguard__read_index_needs_entry(&rep->peers) && rguard__may_lead_requests(rep) == 0 &&
        !rguard__awaits_successor(rep) && !rep->full.now) {
        (void)rguard__barrier(&rep->libraft,
                              &q->barrier); /* After a failure a later step retries. */
    }
}

/* Tells whether the only read is a service's. That has deadlines of its own and cannot turn to the
 * leader, so it waits for as long as this follower advances. */
static bool is_only_for_service(const rguard_replica *rep)
{
    const struct rguard_reads *q = &rep->reads;
    return rep->submits.barrier == RGUARD_BARRIER_RUNNING && q->waiting == NULL &&
           q->running != NULL && q->running->next == NULL;
}

/* A leader's reads need no timeout here. A leader that no majority answers steps down, or fails them
 * after rguard__quorum_stall_tick(). */
void rguard__reads_tick(rguard_replica *rep)
{
    struct rguard_reads *q = &rep->reads;
    if (q->index != 0 && q->applied != rguard__applied(rep->raft) && is_only_for_service(rep)) {
        q->applied = rguard__applied(rep->raft);
        q->since_ms = rguard__now(&rep->node);
    }
    if (q->running != NULL && q->on_follower &&
        rguard__now(&rep->node) - q->since_ms > rep->node.opt.election_ms) {
        answer(rep, &q->running, RGUARD_ENOTLEADER);
    }
    rguard__read_index_tick(&rep->peers, q->running != NULL);
}

void rguard__reads_fail(rguard_replica *rep, int status)
{
    /* Both lists are emptied first, because a callback may add a read. */
    struct rguard_read_req *running = rep->reads.running, *waiting = rep->reads.waiting;
    rep->reads.running = rep->reads.waiting = NULL;
    answer(rep, &running, status);
    answer(rep, &waiting, status);
}

void rguard__reads_free(rguard_replica *rep)
{
    RGUARD_FREE_LIST(rep->reads.free)
}

/* ---- taking a read --------------------------------------------------------------------------- */

/* Returns 0 if a read index can be requested now, and otherwise the error for the program. */
static int may_read(rguard_replica *rep, bool need_leader)
{
    const int rv = rguard__may_lead_requests(rep);
    const uint64_t leader =
        rv == RGUARD_ENOTLEADER && !need_leader && rguard__has_started(&rep->node)
            ? rguard__followed(rep->raft)
            : 0;
    if (rv != 0 && leader == 0) {
        return rv;
    }
    if (rguard__is_stuck(rep)) {
        return RGUARD_EBLOCKED;
    }
    return rv == 0 || (rguard__peer_supported(&rep->peers, leader, RGUARD_CAN_READ_INDEX) &&
                       rguard__is_trusted(&rep->node))
               ? 0
               : RGUARD_ENOTLEADER;
}

static int add(rguard_replica *rep, bool need_leader, rguard_read_cb cb, void *user)
{
    struct rguard_reads *q = &rep->reads;
    const int rv = may_read(rep, need_leader);
    if (rv != 0) {
        return rv;
    }
    if (RGUARD_TEST_OFF("read_index")) {
        cb(user, 0);
        return 0;
    }
    struct rguard_read_req *req = q->free;
    if (req != NULL) {
        q->free = req->next;
    } else if ((req = malloc(sizeof *req)) == NULL) {
        return -ENOMEM;
    }
    *req = (struct rguard_read_req){.cb = cb, .user = user};
    const bool is_first = q->waiting == NULL;
    *(is_first ? &q->waiting : &q->waiting_last->next) = req;
    q->waiting_last = req;
    q->need_leader = need_leader || (q->need_leader && !is_first);
    /* Earlier reads wait without a running one only during a loop step, which goes on with them. */
    if (is_first && q->running == NULL) {
        run_waiting(rep);
    }
    return 0;
}

/* Requests a read index for the waiting reads. */
static void run_waiting(rguard_replica *rep)
{
    struct rguard_reads *q = &rep->reads;
    RGUARD_ASSERT(q->running == NULL && q->waiting != NULL);
    RGUARD_ASSERT(!q->need_leader || rguard__leads(rep->raft));
    q->running = q->waiting;
    q->waiting = NULL;
    q->index = 0;
    q->proposed = q->need_leader && rep->requests.inflight_bytes > 0
                      ? rguard__last_proposed(&rep->libraft)
                      : 0;
    q->owes_commit = q->on_follower = !rguard__leads(rep->raft);
    q->since_ms = q->on_follower ? rguard__now(&rep->node) : 0;
    rguard__read_index_request(&rep->peers);
    if (!q->on_follower && !rguard__read_index_is_open(&rep->peers)) {
        rguard__arm(&rep->node, RGUARD_TIMER_SOON, 0); /* The only voter waits for no message. */
    }
}

/* ---- answering it ---------------------------------------------------------------------------- */

/* libraft is given the heartbeat that the leader could have sent with its message; to Raft that is
 * a delayed one. */
bool rguard__commit_up_to(rguard_replica *rep, uint64_t term, uint64_t leader, uint64_t index)
{
    const struct raft *r = rep->raft;
    if (rguard__committed(r) >= index || rguard__stored(r) < index || rguard__term(r) != term ||
        rguard__followed(r) != leader || rguard__log_term(r, index) != term) {
        return false;
    }
    struct raft_message m = {
        .type = RAFT_IO_APPEND_ENTRIES,
        .server_id = leader,
        .server_address = rguard__address_of(&rep->peers, leader),
        .append_entries = {
            .term = term, .prev_log_index = index, .prev_log_term = term, .leader_commit = index}};
    if (m.server_address != NULL && rguard__may(&rep->node, RGUARD_MAY_TALK)) {
        const struct rguard_restart restart = rguard__libraft_incoming(&rep->libraft, &m, false);
        RGUARD_ASSERT(restart.index == 0); /* A heartbeat that matches truncates nothing. */
        rguard__catch_up_incoming(rep, &m);
        rguard__libraft_receive(&rep->libraft, &m);
    }
    return true;
}

/* Tells whether the engine's state contains the read index, and is not being replaced. */
static bool has_caught_up(const rguard_replica *rep)
{
    return rguard__applied(rep->raft) >= rep->reads.index &&
           (!rep->reads.on_follower ||
            (!rguard__installing(rep->raft) && rguard__may(&rep->node, RGUARD_MAY_READ)));
}

/* Tells whether the running reads wait for proposals that were made before them. Programs for
 * releases 0.1 and 0.2, whose barrier was a log entry, may rely on that. On a full disk the wait
 * could last for ever. */
static bool awaits_proposals(rguard_replica *rep)
{
    return rguard__applied(rep->raft) < rep->reads.proposed && !rguard__disk_full_stops_log(rep);
}

/* Returns the status for the running reads, or RGUARD_EBUSY if they go on waiting. */
static int outcome(rguard_replica *rep)
{
    struct rguard_reads *q = &rep->reads;
    const int rv = q->index == 0 ? rguard__read_index_result(&rep->peers, &q->index) : 0;
    if (rv != 0) {
        return rv;
    }
    if (q->owes_commit) {
        const struct rguard_read_index *ri = &rep->peers.read_index;
        q->owes_commit = !rguard__commit_up_to(rep, ri->own.term, ri->own.leader, q->index);
    }
    /* Damage may have been found since the last apply, and the state has not been reloaded yet. */
    if (!rguard__may(&rep->node, RGUARD_MAY_TALK)) {
        return RGUARD_ENOTLEADER;
    }
    rguard__rejections_check(rep);
    if (rep->node.engine_waits_at != 0) {
        return rguard__is_stuck(rep) ? RGUARD_EBLOCKED : RGUARD_EBUSY;
    }
    const bool is_ready = has_caught_up(rep) && !awaits_proposals(rep);
    if (q->on_follower ? !rguard__is_trusted(&rep->node) : !rguard__leads(rep->raft) && !is_ready) {
        return RGUARD_ENOTLEADER;
    }
    return is_ready ? 0 : RGUARD_EBUSY;
}

/* Empties *@list, and runs the callbacks of its reads, which may add new ones. */
static void answer(rguard_replica *rep, struct rguard_read_req **list, int status)
{
    struct rguard_read_req *next = *list;
    *list = NULL;
    while (next != NULL) {
        struct rguard_read_req *req = next;
        const rguard_read_cb cb = req->cb;
        void *user = req->user;
        next = req->next;
        req->next = rep->reads.free;
        rep->reads.free = req;
        cb(user, status);
    }
}
