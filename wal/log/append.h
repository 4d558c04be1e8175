/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_LOG_APPEND_H
#define RGUARD_WAL_LOG_APPEND_H

/* A request is one call of rguard_wal_append(), or a batch without records. append.c queues it,
 * batch.c writes it, and append.c runs its callback. */
#include <raftguard/wal.h>

#include <errno.h>

struct wal_request
{
    struct wal_request *next;
    uint32_t type; /* enum wal_batch_type */
    int status;
    struct rguard_wal_record *records; /* array kept and reused with the node */
    size_t n, capacity;
    size_t taken;        /* records that are durable */
    uint64_t visible_to; /* a truncation that was queued later hides records above */
    uint64_t arg_index, arg_term;
    rguard_wal_append_cb cb;
    void *user;
};

struct wal_queue
{
    struct wal_request *head;
    struct wal_request *tail;
};

static inline void enqueue(struct wal_queue *q, struct wal_request *r)
{
    r->next = NULL;
    *(q->head == NULL ? &q->head : &q->tail->next) = r;
    q->tail = r;
}

static inline struct wal_request *dequeue(struct wal_queue *q)
{
    struct wal_request *r = q->head;
    if (r != NULL) {
        q->head = r->next;
    }
    return r;
}

/* Descriptors or memory are lacking, which passes. */
static inline bool is_lack(int err)
{
    return err == -EMFILE || err == -ENFILE || err == -ENOMEM;
}

static inline bool is_full(int err)
{
    return err == -ENOSPC || err == -EDQUOT || err == -EFBIG;
}

/* Between two attempts to begin a batch while something is lacking. */
#define WAL_LACK_MS 20u

#endif
