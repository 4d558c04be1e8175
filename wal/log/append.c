/* SPDX-License-Identifier: Apache-2.0 */
/* Both ends of an append: it is checked and queued, and when batch.c has made it durable, or has
 * failed to, its callback runs. A record is acknowledged when that callback has returned.
 *
 * Invariant: every request is answered once, in the order of the calls, and acked_lsn never passes
 * a callback that has not returned. Requests and their arrays are reused. */
#include "wal/log/log.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <stdlib.h>
#include <string.h>

/* ---- requests ---- */

static void request_put(rguard_wal *w, struct wal_request *r)
{
    r->next = w->free;
    w->free = r;
}

static struct wal_request *request_get(rguard_wal *w, size_t n)
{
    struct wal_request *r = w->free;
    if (r != NULL) {
        w->free = r->next;
    } else if ((r = calloc(1, sizeof *r)) == NULL) {
        return NULL;
    }
    if (r->capacity < n) {
        struct rguard_wal_record *records = realloc(r->records, n * sizeof *records);
        if (records == NULL) {
            request_put(w, r);
            return NULL;
        }
        r->records = records;
        r->capacity = n;
    }
    r->n = n;
    r->taken = 0;
    r->status = 0;
    r->visible_to = UINT64_MAX;
    r->cb = NULL;
    return r;
}

static void free_list(struct wal_request *r)
{
    while (r != NULL) {
        struct wal_request *next = r->next;
        free(r->records);
        free(r);
        r = next;
    }
}

void rguard__wal_queue_free(rguard_wal *w)
{
    free_list(w->queue.head);
    free_list(w->done.head);
    free_list(w->free);
}

/* ---- into the queue ---- */

static int check(const rguard_wal *w, const struct rguard_wal_record *records, size_t n)
{
    uint64_t index = w->tail_index, term = w->tail_term;
    if (n == 0) {
        return -EINVAL;
    }
    for (size_t i = 0; i < n; i++) {
        const struct rguard_wal_record *r = &records[i];
        if (r->len > w->options.max_record_bytes) {
            return RGUARD_ETOOBIG;
        }
        if (r->index != index + 1 || r->term < term || r->type > UINT16_MAX ||
            (r->len > 0 && r->data == NULL)) {
            return -EINVAL;
        }
        index = r->index;
        term = r->term;
    }
    return 0;
}

int rguard_wal_append(rguard_wal *w, const struct rguard_wal_record *records, size_t n,
                      rguard_wal_append_cb cb, void *user)
{
    int rc = writable(w);
    if (rc != 0) {
        return rc;
    }
    rc = check(w, records, n);
    if (rc != 0) {
        return rc;
    }
    if (w->lane != NULL) {
        return w->lane->append(w, records, n, cb, user);
    }
    rc = rguard__wal_index_reserve(&w->index, w->reserved + n);
    if (rc != 0) {
        return rc;
    }
    struct wal_request *r = request_get(w, n);
    if (r == NULL) {
        return -ENOMEM;
    }
    memcpy(r->records, records, n * sizeof *records);
    r->type = WAL_DATA;
    r->cb = cb;
    r->user = user;
    enqueue(&w->queue, r);
    w->queued++;
    w->reserved += n;
    w->tail_index = records[n - 1].index;
    w->tail_term = records[n - 1].term;
    return 0;
}

int rguard__wal_control(rguard_wal *w, uint32_t type, uint64_t arg_index, uint64_t arg_term)
{
    struct wal_request *r = request_get(w, 0);
    if (r == NULL) {
        return -ENOMEM;
    }
    r->type = type;
    r->arg_index = arg_index;
    r->arg_term = arg_term;
    enqueue(&w->queue, r);
    w->queued++;
    return 0;
}

/* ---- out of it ---- */

void rguard__wal_fail_queue(rguard_wal *w, size_t n, int status)
{
    struct wal_request *r;
    for (size_t i = 0; (r = dequeue(&w->queue)) != NULL; i++) {
        r->status = i < n ? status : RGUARD_EPOISONED;
        enqueue(&w->done, r);
    }
    w->batch_requests = 0;
    w->reserved = 0;
    w->put_off = false;
}

/* Reentrant: a callback that flushes finds the remaining callbacks first in `done`. Acknowledged is
 * what the outermost caller has seen through. */
void rguard__wal_acknowledge(rguard_wal *w)
{
    struct wal_request *r;
    if (w->poisoned != 0 && !w->in_flight) {
        rguard__wal_fail_queue(w, SIZE_MAX, RGUARD_EPOISONED);
    }
    if (w->done.head != NULL) {
        RGUARD_FP_POINT("wal/ack", "a batch is durable, nobody has been told yet");
    }
    while ((r = dequeue(&w->done)) != NULL) {
        rguard_wal_append_cb cb = r->cb;
        void *user = r->user;
        int status = r->status;
        request_put(w, r);
        w->delivered++;
        if (cb != NULL) {
            w->delivering++;
            cb(user, status);
            w->delivering--;
        }
    }
    if (w->delivering == 0) {
        w->acked_lsn = w->completed_lsn;
    }
}

void rguard__wal_cancel(rguard_wal *w)
{
    struct wal_request *r;
    while ((r = dequeue(&w->queue)) != NULL) {
        r->status = RGUARD_ECANCELED;
        enqueue(&w->done, r);
    }
    w->batch_requests = 0;
    rguard__wal_acknowledge(w);
}
