/* SPDX-License-Identifier: Apache-2.0 */
/* This file makes and frees a service's jobs, and lets a blocked caller sleep until its answer.
 *
 * Invariant: nothing here uses the service, so it may be freed while its last callers wake up. */
#include "raftlog/replica/service/job.h"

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

int rguard__job_await(struct job *j)
{
    const uint64_t until_ms = j->deadline_ms == NEVER ? NEVER : j->deadline_ms + GRACE_MS;
    const struct timespec at = timespec_of(until_ms);
    pthread_mutex_lock(&j->mutex);
    for (bool is_late = false; j->stage != ANSWERED && !is_late;) {
        const unsigned seen = wakeups;
        if (has_lost_loop) {
            break;
        }
        pthread_mutex_unlock(&j->mutex);
        is_late = syscall(SYS_futex, &wakeups, FUTEX_WAIT_BITSET_PRIVATE, seen,
                          until_ms == NEVER ? NULL : &at, NULL, j->bit) != 0 &&
                  errno == ETIMEDOUT;
        pthread_mutex_lock(&j->mutex);
    }
    const int rv = j->stage == ANSWERED                        ? j->status
                   : j->stage == TAKEN && !j->request.is_query ? RGUARD_ELOST
                   : has_lost_loop                             ? RGUARD_ECANCELED
                                                               : -ETIMEDOUT;
    j->stage = ABANDONED;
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
