/* SPDX-License-Identifier: Apache-2.0 */
/* Both ends of an append. It is checked and queued here, and its callback runs here when batch.c
 * has made it durable or has failed to. A record is acknowledged when that callback has returned.
 *
 * Invariant: every request is completed once, in the order of the calls, and acked_lsn never passes
 * a callback that has not returned. Requests and their arrays are reused. */
#include "guard/support/testing.h"
#include "wal/log/log.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <poll.h>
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
    if (w->group_ops != NULL) {
        return w->group_ops->append(w, records, n, cb, user);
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
    RGUARD_ASSERT(type > WAL_DATA && type < WAL_TYPE_MAX);
    RGUARD_ASSERT(w->group_ops == NULL);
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

/* ---- out of the queue ---- */

void rguard__wal_fail_queue(rguard_wal *w, size_t n, int status)
{
    RGUARD_ASSERT(status != 0);
    struct wal_request *r;
    for (size_t i = 0; (r = dequeue(&w->queue)) != NULL; i++) {
        r->status = i < n ? status : RGUARD_EPOISONED;
        enqueue(&w->done, r);
    }
    w->batch_requests = 0;
    w->reserved = 0;
    w->deferred = false;
}

/* Runs the callbacks of the finished requests, and then advances acked_lsn. The function is
 * reentrant: a callback that flushes runs the remaining callbacks first. Only the outermost call
 * advances acked_lsn. */
static void acknowledge(rguard_wal *w)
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
        RGUARD_TEST_ASSERT(w->delivered < w->queued);
        w->delivered++;
        if (cb != NULL) {
            w->delivering++;
            cb(user, status);
            w->delivering--;
        }
    }
    /* In a damaged log acked_lsn lies beyond the end, and is the evidence that records are lost. */
    if (w->delivering == 0 && !w->damaged) {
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
    acknowledge(w);
}

/* ==== the event loop ========================================================================= */

/* One step of the event loop collects what the disk has finished, runs the callbacks, starts the
 * next batch and starts background jobs. rguard_wal_process() does one step, and rguard_wal_flush()
 * repeats it until all is durable. A log that has been idle for a while writes a MARK batch, which
 * proves that its last batch was acknowledged.
 *
 * Invariant: the callbacks of a batch run before the next batch is built, so that the next one can
 * record on disk that they have. */

/* A flush retries this many times, WAL_RETRY_MS apart, while descriptors, memory or disk space are
 * short. */
#define FLUSH_RETRIES 500u

void rguard_wal_hold(rguard_wal *w, uint64_t index)
{
    w->held = index;
}

static bool is_held(const rguard_wal *w)
{
    const struct wal_request *r = w->queue.head;
    return r != NULL && r->type == WAL_DATA && r->records[r->taken].index == w->held &&
           !w->deferred;
}

static bool idle(const rguard_wal *w)
{
    return !w->in_flight && w->queue.head == NULL && w->done.head == NULL && w->poisoned == 0 &&
           !w->options.read_only && !w->damaged;
}

/* Returns true if no batch on disk proves yet that the last one was reported durable, and an empty
 * MARK batch that proves it could be written without waiting for space. */
static bool mark_wanted(const rguard_wal *w)
{
    return w->recorded_lsn < w->acked_lsn && w->last.lsn != 0 && w->last.type != WAL_MARK &&
           w->last.type != WAL_CLOSE && rguard__wal_segment_ready(w, WAL_BLOCK) &&
           !is_full(w->stats.segment_error);
}

static int collect_completions(rguard_wal *w, bool wait)
{
    int rc = 0;
    if (w->in_flight || worker_is_busy(w)) {
        rc = w->disk->ops->process(w->disk, wait);
    }
    if (rc < 0) {
        rguard__wal_poison(w, rc);
    }
    rguard__wal_resume(w);
    w->away_ns = w->batch_waits ? w->away_ns : 0;
    return rc < 0 ? rc : 0;
}

/* The high-water mark goes first, because the preallocator may have jobs for a long time. */
static void start_background_work(rguard_wal *w)
{
    rguard__wal_high_water_step(w);
    rguard__wal_prealloc_step(w);
}

int rguard_wal_process(rguard_wal *w)
{
    if (w->group_ops != NULL) {
        return w->group_ops->process(w);
    }
    const int unclaimed = rguard__wal_claim(w);
    if (unclaimed != 0) {
        return unclaimed;
    }
    (void)collect_completions(w, false);
    acknowledge(w);
    if (idle(w) && mark_wanted(w) &&
        rguard__wal_now_ms(w) - w->idle_since_ms >= w->options.mark_idle_ms) {
        (void)rguard__wal_control(w, WAL_MARK, 0, 0);
    }
    if (!is_held(w)) {
        rguard__wal_submit(w, false);
    }
    start_background_work(w);
    (void)collect_completions(w, false);
    acknowledge(w);
    return w->poisoned != 0 ? RGUARD_EPOISONED : 0;
}

/* ---- blocking ---- */

static bool is_deferred(const rguard_wal *w)
{
    return w->deferred && !w->prealloc.waiting;
}

/* Sleeps until a deferred batch may be retried. With a simulated clock it does not sleep, because
 * that would not advance the clock. */
static void sleep_until_retry(rguard_wal *w)
{
    if (w->disk->ops->now_ms == NULL) {
        (void)poll(NULL, 0, WAL_RETRY_MS);
    }
    w->again_ms = 0;
}

/* The flush does not wait for what callbacks append meanwhile, or it might never end. For the same
 * reason it limits its retries during a shortage: the caller may be holding the resource. */
int rguard__wal_drain(rguard_wal *w, bool until_full)
{
    if (w->group_ops != NULL) {
        return w->group_ops->flush(w);
    }
    const int unclaimed = rguard__wal_claim(w);
    if (unclaimed != 0) {
        return unclaimed;
    }
    const uint64_t before = w->refusals, last = w->queued;
    unsigned retries = 0;
    while ((w->delivered < last || w->in_flight) && !(until_full && rguard_wal_is_full(w))) {
        if (is_deferred(w)) {
            sleep_until_retry(w);
            retries++;
        }
        if (w->delivered < last) {
            rguard__wal_submit(w, retries >= FLUSH_RETRIES);
        }
        start_background_work(w);
        if (collect_completions(w, w->in_flight || w->prealloc.waiting) != 0) {
            break;
        }
        acknowledge(w);
    }
    if (w->poisoned != 0) {
        return RGUARD_EPOISONED;
    }
    return w->refusals != before ? w->refused : 0;
}

int rguard_wal_flush(rguard_wal *w)
{
    return rguard__wal_drain(w, false);
}

/* ---- waiting in the caller's loop ---- */

int rguard_wal_fd(const rguard_wal *w)
{
    return w->disk->ops->fd(w->disk);
}

static int mark_timeout_ms(const rguard_wal *w)
{
    if (!mark_wanted(w)) {
        return -1;
    }
    uint64_t waited = rguard__wal_now_ms(w) - w->idle_since_ms;
    return waited >= w->options.mark_idle_ms ? 0 : (int)(w->options.mark_idle_ms - waited);
}

static int sooner(int a_ms, int b_ms)
{
    return a_ms < 0 || (b_ms >= 0 && b_ms < a_ms) ? b_ms : a_ms;
}

int rguard_wal_timeout_ms(const rguard_wal *w)
{
    if (w->batch_waits && !worker_is_busy(w)) {
        return 0;
    }
    if (w->in_flight || w->group_ops != NULL) {
        return -1;
    }
    if (is_deferred(w) && w->done.head == NULL) {
        uint64_t now = rguard__wal_now_ms(w);
        return now >= w->again_ms ? 0 : (int)(w->again_ms - now);
    }
    if (w->done.head != NULL || (w->queue.head != NULL && !w->prealloc.waiting && !is_held(w))) {
        return 0;
    }
    if (w->poisoned != 0 || w->options.read_only || w->damaged) {
        return -1;
    }
    int background =
        sooner(rguard__wal_prealloc_timeout_ms(w), rguard__wal_high_water_timeout_ms(w));
    int mark = w->queue.head == NULL ? mark_timeout_ms(w) : -1;
    return sooner(background, mark);
}
