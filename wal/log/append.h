/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_LOG_APPEND_H
#define RGUARD_WAL_LOG_APPEND_H

/* The queue of requests. append.c queues a request, batch.c writes it, and append.c runs its
 * callback. */
#include <raftguard/wal.h>

#include <errno.h>

/* A request is one call of rguard_wal_append(), or one batch without records (MARK, CLOSE, TRUNC or
 * RESET) that is to be written. */
struct wal_request
{
    struct wal_request *next;
    /* The type of batch that the request needs, as an enum wal_batch_type. */
    uint32_t type;
    int status;
    /* A copy of the array that was passed to rguard_wal_append(). It stays allocated when the
     * request is reused. */
    struct rguard_wal_record *records;
    size_t n, capacity;
    /* The number of the request's records that are durable. A large request spans several
     * batches. */
    size_t taken;
    /* The request's records above this Raft index were truncated while it was queued. They are
     * still written, but never become readable. It is UINT64_MAX without a truncation. */
    uint64_t visible_to;
    uint64_t arg_index, arg_term;
    rguard_wal_append_cb cb;
    void *user;
};

/* A FIFO queue of requests. */
struct wal_queue
{
    struct wal_request *head;
    struct wal_request *tail;
};

/* Adds @r at the tail of @q. */
static inline void enqueue(struct wal_queue *q, struct wal_request *r)
{
    r->next = NULL;
    *(q->head == NULL ? &q->head : &q->tail->next) = r;
    q->tail = r;
}

/* Removes and returns the head of @q, or returns NULL if it is empty. */
static inline struct wal_request *dequeue(struct wal_queue *q)
{
    struct wal_request *r = q->head;
    if (r != NULL) {
        q->head = r->next;
    }
    return r;
}

/* Returns true if @err is a shortage of file descriptors or memory, which is likely to pass. */
static inline bool is_shortage(int err)
{
    return err == -EMFILE || err == -ENFILE || err == -ENOMEM;
}

/* Returns true if @err means that the disk, the quota or the limit on file size is exhausted. */
static inline bool is_full(int err)
{
    return err == -ENOSPC || err == -EDQUOT || err == -EFBIG;
}

/* While file descriptors or memory are short, the attempts to start a write are this many
 * milliseconds apart. */
#define WAL_RETRY_MS 20u

#endif
