/* SPDX-License-Identifier: Apache-2.0 */
/* A snapshot is kept only if the whole heap is intact. The heap holds the data of all groups, so a
 * pass over it costs far more than one group's snapshot, and the snapshots share their passes.
 *
 *     states taken   a  b c     d   e
 *     passes                [=====]      [=====]
 *     written                      a b c        d e
 *
 * Invariant: a snapshot is written only after a pass that began after its state was taken. So d and
 * e wait for the second pass. A pass that finds damage ends the process.
 *
 * Both pauses grow with the cost of a pass, so the snapshots of a small heap hardly wait. */
#include "guard/support/support.h"
#include "guard/support/testing.h"
#include "raftlog/multiraft/multiraft.h"

#include <errno.h>
#include <stdlib.h>
#include <sys/param.h>

/* After a pass, the next one waits for this many times its cost. */
#define REST_FACTOR 2u

static void pass_run(void *host);
static void pass_done(void *host);

/* A replica without a host makes a pass of its own, on the worker that then does its work. */
struct lone_job
{
    void (*check_all)(void), (*work)(void *), (*done)(void *);
    void *user;
};

static int lone_start(const struct rguard_node *node, struct lone_job given);

/* The first job waits a little for others, since groups that are written alike fill up together. */
int rguard__work_after_heap_check(const struct rguard_node *node, void (*check_all)(void),
                                  void (*work)(void *), void (*done)(void *), void *user)
{
    rguard_host *h = node->opt.host;
    if (h == NULL) {
        return lone_start(node, (struct lone_job){check_all, work, done, user});
    }
    struct heap_check *c = &h->heap_check;
    struct group_job *job;
    const int rv = rguard__group_job_new(node->env.user, work, done, user, &job);
    if (rv != 0) {
        return rv;
    }
    if (STAILQ_EMPTY(&c->waiting) && STAILQ_EMPTY(&c->covered)) {
        c->check_all = check_all;
        c->due_ms = MAX(c->due_ms, rguard__now(&h->node) + MIN(c->cost_ms, h->opt.heartbeat_ms));
    }
    STAILQ_INSERT_TAIL(&c->waiting, job, link);
    rguard__host_schedule(h);
    return 0;
}

/* Tells whether a group waits for a pass to finish its close, which no pause should hold up. */
static bool holds_up_close(const struct heap_check *c)
{
    const struct group_job *job = STAILQ_FIRST(&c->waiting);
    while (job != NULL && !job->group->closing) {
        job = STAILQ_NEXT(job, link);
    }
    return job != NULL;
}

uint64_t rguard__heap_check_process(rguard_host *h, uint64_t now)
{
    struct heap_check *c = &h->heap_check;
    if (STAILQ_EMPTY(&c->waiting) || !STAILQ_EMPTY(&c->covered)) {
        return UINT64_MAX;
    }
    if (now < c->due_ms && !holds_up_close(c)) {
        return c->due_ms;
    }
    /* Without memory for a worker's request, the step after the next heartbeat tries again. */
    if (h->node.net->work(h->node.channel, pass_run, pass_done, h) == 0) {
        STAILQ_CONCAT(&c->covered, &c->waiting);
    }
    return UINT64_MAX;
}

/* The loop reads cost_ms only while no pass runs. */
static void pass_run(void *host)
{
    struct heap_check *c = &((rguard_host *)host)->heap_check;
    const uint64_t began_ns = rguard__clock_ns(CLOCK_THREAD_CPUTIME_ID);
    c->check_all();
    c->cost_ms = (rguard__clock_ns(CLOCK_THREAD_CPUTIME_ID) - began_ns) / 1000000;
}

/* A job that gets no worker for lack of memory tries again after the next pass. */
static void pass_done(void *host)
{
    rguard_host *h = host;
    struct heap_check *c = &h->heap_check;
    struct group_job *job;
    RGUARD_ASSERT(!STAILQ_EMPTY(&c->covered));
    while ((job = STAILQ_FIRST(&c->covered)) != NULL) {
        STAILQ_REMOVE_HEAD(&c->covered, link);
        if (rguard__group_job_start(job) != 0) {
            STAILQ_INSERT_TAIL(&c->waiting, job, link);
        }
    }
    c->due_ms = rguard__now(&h->node) + REST_FACTOR * c->cost_ms;
    rguard__host_schedule(h);
}

/* ---- a replica without a host ---------------------------------------------------------------- */

static void lone_run(void *user)
{
    const struct lone_job *job = user;
    job->check_all();
    job->work(job->user);
}

static void lone_done(void *user)
{
    const struct lone_job job = *(struct lone_job *)user;
    free(user);
    job.done(job.user);
}

static int lone_start(const struct rguard_node *node, struct lone_job given)
{
    struct lone_job *job = malloc(sizeof *job);
    if (job == NULL) {
        return -ENOMEM;
    }
    *job = given;
    const int rv = node->net->work(node->channel, lone_run, lone_done, job);
    if (rv != 0) {
        free(job);
    }
    /* cppcheck-suppress memleak ; lone_done() frees it */
    return rv;
}
