/* SPDX-License-Identifier: Apache-2.0 */
/* A job carries one request from its caller to the loop's thread. Only the files that know of threads use this header. */
#ifndef RGUARD_RAFTLOG_REPLICA_JOB_H
#define RGUARD_RAFTLOG_REPLICA_JOB_H

#include "raftlog/replica/replica.h"

#include <raftguard/service.h>

#include <pthread.h>

#define NEVER UINT64_MAX
/* The job of an asynchronous command with at most this many bytes is used again, because a new
 * block of the guarded heap costs as much as the rest of a request. */
#define SPARE_BYTES 1024u

/* This is what a caller asks for. A query has @body, a call @call, and a command neither. */
struct order
{
    rguard_result_cb copy;
    rguard_query_cb body;
    rguard_call_cb call;
    rguard_done_cb done;
    void *user;
    uint64_t version;
    bool blocks;
};

/* A job whose caller READS runs its body on that thread. The caller has LEFT if it has released the answer. */
enum stage { QUEUED, TAKEN, READS, LEFT, ANSWERED, ABANDONED };

struct job
{
    struct rguard_request request; /* This must be the first field. */
    rguard_service *svc;
    struct order order;
    uint64_t made_ns, deadline_ms;
    size_t room;        /* So many @bytes are allocated. */
    uint32_t bit;       /* A blocked caller sleeps with this bit. */
    atomic_uint owners; /* The last of the loop and a blocked caller frees the job. */
    /* The mutex protects @stage, and is held while a callback of a blocked caller runs. A queued job
     * without such a caller belongs to the loop alone, and uses neither @mutex nor @owners. */
    pthread_mutex_t mutex;
    enum stage stage;
    /* The caller is to read the state of this replica, or has done so until the time @read_ns. */
    rguard_replica *rep;
    uint64_t read_ns;
    int status; /* Once the job is ABANDONED, this is what its caller was told. */
    alignas(max_align_t) uint8_t bytes[];
};

/* Returns a job without a deadline that has a copy of the @len bytes at @data, or NULL. It uses or
 * frees @spare, which may be NULL. The caller sets the job's service and its request's callbacks. */
struct job *rguard__job_new(struct job *spare, const void *data, size_t len,
                            const struct order *order);
/* Frees @j, unless it has a second owner. */
void rguard__job_release(struct job *j);
/* Blocks the caller until its queued job @j is answered or overdue, and returns the outcome. Meanwhile it runs
 * the body of a concurrent query. */
int rguard__job_await(struct job *j);
/* Calls the body of the query @job. */
int rguard__job_run_body(void *job);
/* Wakes the callers whose jobs have one of these @bits. */
void rguard__jobs_wake(uint32_t bits);
/* Lets all blocked callers go, now and from now on, because exit() has given up a loop. */
void rguard__jobs_abandon(void);

/* The bytes of a query stay valid during its done callback, so its job is not used again. */
static inline bool is_reusable(const struct order *order, size_t bytes)
{
    return !order->blocks && order->body == NULL && bytes <= SPARE_BYTES;
}

static inline void lock_job(struct job *j)
{
    if (j->order.blocks) {
        pthread_mutex_lock(&j->mutex);
    }
}

static inline void unlock_job(struct job *j)
{
    if (j->order.blocks) {
        pthread_mutex_unlock(&j->mutex);
    }
}

static inline struct timespec timespec_of(uint64_t ms)
{
    return (struct timespec){(time_t)(ms / 1000), (long)(ms % 1000) * 1000000};
}

#endif
