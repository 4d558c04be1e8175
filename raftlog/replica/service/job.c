/* SPDX-License-Identifier: Apache-2.0 */
/* This file makes and frees a service's jobs, and lets a blocked caller sleep until its answer.
 *
 * Invariant: only a caller that READS uses the service, whose close waits for that. So it may be freed while its
 * last callers wake up. */
#include "raftlog/replica/service/threads.h"

#include "guard/fault/exit_handler.h"
#include "guard/support/support.h"

#include <raftguard/crc32c.h>

#include <errno.h>
#include <limits.h>
#include <linux/futex.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/syscall.h>
#include <unistd.h>

/* A caller waits this many ms beyond its deadline for the loop, which knows the outcome better. */
#define GRACE_MS 100u
/* The room of a job that may be used again is a multiple of this many bytes. */
#define ROOM_STEP 64u

/* Blocked callers sleep on this futex, which counts the wake-ups. Those whose jobs leave the inbox
 * together have the same bit, so one system call wakes a batch. With a call for each, the first
 * caller would take the processor from the loop before the others are answered. */
static atomic_uint wakeups;

/* True once exit() has given up a loop. No blocked caller waits any longer then. */
static atomic_bool has_lost_loop;

struct job *rguard__job_new(struct job *spare, const void *data, size_t len,
                            const struct order *order)
{
    struct job *j = spare;
    if (j == NULL || j->room < len) {
        free(spare);
        const size_t room = is_reusable(order, len) ? roundup(len, ROOM_STEP) : len;
        if ((j = malloc(sizeof *j + room)) == NULL) {
            return NULL;
        }
        j->room = room;
    }
    j->request = (struct rguard_request){.is_query = order->body != NULL,
                                         .data = memcpy(j->bytes, len > 0 ? data : "", len),
                                         .len = len,
                                         .version = (uint16_t)order->version};
    j->request.crc = order->body == NULL ? rguard_crc32c(0, j->bytes, len) : 0;
    j->order = *order;
    j->deadline_ms = NEVER;
    j->stage = QUEUED;
    j->read_ns = 0;
    j->status = 0;
    if (order->blocks) {
        atomic_init(&j->owners, 1);
        pthread_mutex_init(&j->mutex, NULL);
    }
    return j;
}

void rguard__job_release(struct job *j)
{
    if (!j->order.blocks) {
        free(j);
    } else if (atomic_fetch_sub(&j->owners, 1) == 1) {
        pthread_mutex_destroy(&j->mutex);
        free(j);
    }
}

/* The body's own return value is kept apart, so that none is taken for an error of the guard. The
 * replica has to see a report of damage, though. */
int rguard__job_run_body(void *job)
{
    struct job *j = job;
    j->status = j->order.body(j->order.user, j->bytes, j->request.len);
    return j->status == RGUARD_ECORRUPT ? RGUARD_ECORRUPT : 0;
}

static void wake_loop(void *service)
{
    rguard_service *svc = service;
    (void)uv_async_send(&svc->wake);
}

/* Runs the body of @j, whose mutex the caller holds. exit() waits for it, as for a worker. */
static void read_here(struct job *j)
{
    pthread_mutex_unlock(&j->mutex);
    rguard__exit_read_begin();
    const int status = rguard__body_run(j->rep, &j->request, rguard__job_run_body, j);
    rguard__exit_read_end();
    pthread_mutex_lock(&j->mutex);
    j->read_ns = rguard__clock_ns(CLOCK_MONOTONIC);
    j->stage = rguard__body_end(j->rep, &j->request, status, wake_loop, j->svc) ? LEFT : TAKEN;
}

/* Sleeps until the loop wakes @j, whose mutex the caller holds. Returns false if it is overdue. */
static bool sleep_for(struct job *j, unsigned seen)
{
    /* A body may have run past the deadline, and the loop still needs time to judge its answer. */
    const uint64_t until_ms =
        j->deadline_ms == NEVER ? NEVER : MAX(j->deadline_ms, j->read_ns / 1000000) + GRACE_MS;
    const struct timespec at = timespec_of(until_ms);
    pthread_mutex_unlock(&j->mutex);
    const bool is_late = syscall(SYS_futex, &wakeups, FUTEX_WAIT_BITSET_PRIVATE, seen,
                                 until_ms == NEVER ? NULL : &at, NULL, j->bit) != 0 &&
                         errno == ETIMEDOUT;
    pthread_mutex_lock(&j->mutex);
    return !is_late;
}

/* Returns what the caller of @j is told when it stops waiting. Call it with the job's mutex. */
static int outcome_of(const struct job *j)
{
    if (j->stage == ANSWERED || j->stage == LEFT) {
        return j->status;
    }
    /* What the loop has taken may still have its effect, and only a query has none. */
    if (j->stage == TAKEN && !j->request.is_query) {
        return RGUARD_ELOST;
    }
    return has_lost_loop ? RGUARD_ECANCELED : -ETIMEDOUT;
}

int rguard__job_await(struct job *j)
{
    pthread_mutex_lock(&j->mutex);
    /* The loop awaits a body that it has let begin, so even an overdue caller has to run it. */
    for (bool waits = true; j->stage == READS || (waits && j->stage <= TAKEN);) {
        const unsigned seen = wakeups;
        if (j->stage == READS) {
            read_here(j);
            waits = true;
        } else {
            waits = !has_lost_loop && sleep_for(j, seen);
        }
    }
    const int rv = outcome_of(j);
    j->stage = j->stage == LEFT ? LEFT : ABANDONED;
    j->status = rv;
    pthread_mutex_unlock(&j->mutex);
    return rv;
}

void rguard__jobs_wake(uint32_t bits)
{
    wakeups++;
    (void)syscall(SYS_futex, &wakeups, FUTEX_WAKE_BITSET_PRIVATE, INT_MAX, NULL, NULL, bits);
}

void rguard__jobs_abandon(void)
{
    has_lost_loop = true;
    rguard__jobs_wake(FUTEX_BITSET_MATCH_ANY);
}
