/* SPDX-License-Identifier: Apache-2.0 */
/* This file serves linearizable reads. */
#include "raftlog/replica/replica.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <stdlib.h>

struct rguard_read_req
{
    rguard_read_cb cb;
    void *user;
    struct rguard_read_req *next;
};

static void reads_complete(rguard_replica *rep, struct rguard_read_req *list, int status);
static struct rguard_read_req *reads_take(rguard_replica *rep);
static void reads_confirmed(rguard_replica *rep, int status);
static void on_read_barrier(struct raft_barrier *req, int status);
static void begin_read_index(rguard_replica *rep);

/* A linearizable read waits until a majority has confirmed that this node still leads. As a rule
 * the commit of a barrier entry shows that. While disks are full a ReadIndex round does, which
 * writes nothing, and so the ReadIndex code is in the two files named disk_full.c:
 *
 *     replica/disk_full.c    rguard__disk_full_avoids_barriers() says when reads use ReadIndex
 *     protocol/disk_full.c   rguard__read_index_*() send a round and count its answers
 *
 * This function only queues the read. rguard__reads_issue() starts the barrier or the round. */
int rguard_read_barrier(rguard_replica *rep, rguard_read_cb cb, void *user)
{
    int rv = rguard__may_serve(rep);
    if (rv != 0) {
        return rv;
    }
    if (RGUARD_TEST_OFF("read_index")) {
        cb(user, 0);
        return 0;
    }
    struct rguard_read_req *req = rep->reads.free;
    if (req != NULL) {
        rep->reads.free = req->next;
    } else {
        req = malloc(sizeof *req);
        if (req == NULL) {
            return -ENOMEM;
        }
    }
    *req = (struct rguard_read_req){.cb = cb, .user = user};
    if (rep->reads.waiting == NULL && rep->reads.running == NULL) {
        rguard__arm(&rep->node, RGUARD_TIMER_SOON, 0);
    }
    RGUARD_ASSERT(*rep->reads.waiting_tail == NULL);
    *rep->reads.waiting_tail = req;
    rep->reads.waiting_tail = &req->next;
    return 0;
}

/* All reads that wait now share one barrier entry, which is appended after they have all arrived. A
 * node that leads alone needs none. If disks are full, or the last barrier is still pending, a
 * ReadIndex round takes its place. */
void rguard__reads_issue(rguard_replica *rep)
{
    if (rguard__awaits_successor(rep) || rep->reads.running != NULL || rep->reads.waiting == NULL) {
        return;
    }
    int rv = rguard__may_serve(rep);
    if (rv == 0 && !rguard__leads_alone(&rep->libraft) &&
        (rep->reads.barrier_busy || rguard__disk_full_avoids_barriers(rep))) {
        rep->reads.running = reads_take(rep);
        begin_read_index(rep);
        return;
    }
    if (rv == 0 && !rguard__leads_alone(&rep->libraft)) {
        rep->reads.barrier.data = rep;
        rep->reads.barrier_busy = true;
        rep->reads.running = reads_take(rep);
        rv = raft_barrier(rep->raft, &rep->reads.barrier, on_read_barrier);
        if (rv == 0) {
            return;
        }
        rep->reads.barrier_busy = false;
        struct rguard_read_req *list = rep->reads.running;
        rep->reads.running = NULL;
        reads_complete(rep, list, rv == RAFT_NOMEM ? -ENOMEM : RGUARD_ENOTLEADER);
        return;
    }
    if (rv == 0) {
        rep->reads.running = reads_take(rep);
        reads_confirmed(rep, 0);
    } else {
        reads_complete(rep, reads_take(rep), rv);
    }
}

static void reads_complete(rguard_replica *rep, struct rguard_read_req *list, int status)
{
    while (list != NULL) {
        struct rguard_read_req *req = list;
        rguard_read_cb cb = req->cb;
        void *user = req->user;
        list = req->next;
        req->next = rep->reads.free;
        rep->reads.free = req;
        cb(user, status);
    }
}

static struct rguard_read_req *reads_take(rguard_replica *rep)
{
    struct rguard_read_req *list = rep->reads.waiting;
    rep->reads.waiting = NULL;
    rep->reads.waiting_tail = &rep->reads.waiting;
    return list;
}

/* Answers the running reads. @status is libraft's, and 0 if leadership was confirmed. */
static void reads_confirmed(rguard_replica *rep, int status)
{
    struct rguard_read_req *list = rep->reads.running;
    rguard__rejections_check(rep);
    const bool behind = status == 0 && !rep->node.muted && rep->node.engine_waits_at != 0 &&
                        !RGUARD_TEST_OFF("blocked_read");
    rep->reads.read_index_term = 0;
    rep->reads.held = behind && list != NULL && !rguard__is_stuck(rep);
    if (rep->reads.held) {
        return;
    }
    rep->reads.running = NULL;
    if (rep->reads.waiting != NULL) {
        rguard__arm(&rep->node, RGUARD_TIMER_SOON, 0);
    }
    /* Damage may have been found since the last apply. A command would have the state reloaded
     * before it is applied, but a barrier entry does not, so the reads must fail. */
    bool contained = rep->node.muted && !RGUARD_TEST_OFF("muted_read");
    reads_complete(rep, list,
                   behind                      ? RGUARD_EBLOCKED
                   : status == 0 && !contained ? 0
                                               : RGUARD_ENOTLEADER);
}

void rguard__reads_resume(rguard_replica *rep)
{
    if (rep->reads.held) {
        reads_confirmed(rep, 0);
    }
}

static void on_read_barrier(struct raft_barrier *req, int status)
{
    rguard_replica *rep = req->data;
    rep->reads.barrier_busy = false;
    /* Reads that wait for a ReadIndex round may have arrived after this barrier was appended, so it
     * does not answer them. */
    if (rep->reads.read_index_term == 0 && !rep->reads.held) {
        reads_confirmed(rep, status);
    }
}

static void begin_read_index(rguard_replica *rep)
{
    RGUARD_ASSERT(rep->reads.running != NULL);
    rep->reads.read_index_term = rguard__term(rep->raft);
    rguard__read_index_begin(&rep->peers);
}

/* Beside a majority's answer, ReadIndex needs the state to have every acknowledged write. That
 * holds once the leader has applied all committed entries, and one of its own term. */
void rguard__reads_process(rguard_replica *rep)
{
    const struct raft *r = rep->raft;
    const uint64_t term = rep->reads.read_index_term;
    if (term == 0) {
        return;
    }
    if (!rguard__leads(r) || rguard__term(r) != term) {
        reads_confirmed(rep, RAFT_LEADERSHIPLOST);
    } else if ((rguard__log_term(r, rguard__applied(r)) == term ||
                RGUARD_TEST_OFF("read_own_term")) &&
               rguard__applied(r) == rguard__committed(r) &&
               rguard__read_index_confirmed(&rep->peers)) {
        reads_confirmed(rep, 0);
    }
}

/* A barrier entry cannot commit while earlier entries do not fit on a disk. Peers of a release
 * without ReadIndex never answer a round, so the callers are told to try again once there is
 * space. */
void rguard__reads_tick(rguard_replica *rep)
{
    struct rguard_reads *q = &rep->reads;
    rguard__reads_process(rep);
    rguard__reads_resume(rep);
    if (q->running == NULL || q->held || !rguard__leads(rep->raft)) {
        return;
    }
    const bool avoids_barriers = rguard__disk_full_avoids_barriers(rep);
    if (q->read_index_term == 0 && avoids_barriers) {
        begin_read_index(rep);
    } else if (q->read_index_term != 0 && (avoids_barriers || q->barrier_busy)) {
        rguard__read_index_ask(&rep->peers);
    } else if (q->read_index_term != 0) {
        reads_confirmed(rep, RAFT_CANCELED);
    }
}

void rguard__reads_cancel(rguard_replica *rep)
{
    reads_complete(rep, rep->reads.running, RGUARD_ECANCELED);
    reads_complete(rep, reads_take(rep), RGUARD_ECANCELED);
}

void rguard__reads_free(rguard_replica *rep)
{
    RGUARD_FREE_LIST(rep->reads.free)
}
