/* SPDX-License-Identifier: Apache-2.0 */
/* Group commit: one batch on its way to the disk. The queued records are measured (about 1 MiB at
 * most; a larger record alone), encoded, and given to the disk as one durable write. When that is
 * complete, its records enter the index and its requests are done. What arrives meanwhile goes into
 * the next batch. The first batch of a segment also waits for the high-water mark (high_water.c).
 *
 * What a failure means depends on whether the kernel has been given anything:
 *
 *     not yet, short of descriptors or memory       deferred: the queue waits
 *     not yet, the disk is full                     refused: the appends fail; or deferred
 *     anything else                                 poisoned: nothing is written any more
 *
 * Invariant: one write is in flight at a time, and one that has failed is never tried again,
 * because nobody knows what the device holds then. */
#include "wal/log/log.h"

#include "guard/support/support.h"
#include "guard/support/testing.h"

#include <raftguard/failpoint.h>

#include <stdlib.h>
#include <sys/mman.h>
#include <sys/param.h>

/* One write batch takes at most this many bytes of records and table rows. */
#define BATCH_BODY (1024u * 1024u)
/* From the first batch of this many bytes on, the buffer consists of huge pages. */
#define LARGE_BATCH (128u << 10)
#define HUGE_PAGE   (2u << 20)
/* After this many retries, WAL_RETRY_MS apart, a shortage of descriptors or memory counts as
 * permanent, and the queued appends fail. */
#define RETRY_LIMIT     1500u
#define FULL_DISK_DELAY 5u /* On a full disk, retries are this many times WAL_RETRY_MS apart. */

static void on_written(void *user, int status);
static bool defer(rguard_wal *w, int err);
static bool refuse_queue(rguard_wal *w, int err);
static void poison_and_fail(rguard_wal *w, int err);

/* ---- measuring and encoding ---- */

/* Returns how many bytes of records and table rows go into one batch. The batch then fits into a
 * segment of the usual size; only a single record that is larger needs a larger segment. */
static uint64_t body_limit(const rguard_wal *w)
{
    uint64_t usable = w->options.segment_bytes - WAL_OVERHEAD;
    uint64_t overhead = WAL_BLOCK + usable / 64; /* This covers header, sector CRCs and rounding. */
    uint64_t limit = usable > overhead ? usable - overhead : 0;
    return limit < BATCH_BODY ? limit : BATCH_BODY;
}

/* Sets the record count and payload length of @h. It takes records from consecutive DATA requests
 * at the head of the queue up to body_limit(), but at least one. */
static void measure(rguard_wal *w, struct wal_batch_header *h)
{
    RGUARD_ASSERT(w->queue.head->type == WAL_DATA && h->n_records == 0);
    const uint64_t limit = body_limit(w);
    uint64_t body = 0, payload = 0;
    w->batch_requests = 0;
    for (const struct wal_request *r = w->queue.head; r != NULL && r->type == WAL_DATA;
         r = r->next) {
        for (size_t i = r->taken; i < r->n; i++) {
            uint64_t padded = padded_len(r->records[i].len);
            uint64_t more = padded + sizeof(struct wal_table_row);
            if (h->n_records > 0 && body + more > limit) {
                w->batch_requests += i > r->taken;
                h->payload_length = (uint32_t)payload;
                return;
            }
            body += more;
            payload += padded;
            h->n_records++;
        }
        w->batch_requests++;
    }
    h->payload_length = (uint32_t)payload;
}

/* Returns the header of the next batch, without the fields that encoding fills in. */
static struct wal_batch_header next_header(rguard_wal *w)
{
    const struct wal_request *r = w->queue.head;
    struct wal_batch_header h = {
        .type = r->type,
        .acked_lsn = w->acked_lsn,
    };
    if (r->type == WAL_DATA) {
        measure(w, &h);
    } else {
        h.arg_index = r->arg_index;
        h.arg_term = r->arg_term;
        w->batch_requests = 1;
    }
    return h;
}

static void encode(rguard_wal *w, struct wal_batch_header *h)
{
    RGUARD_TEST_ASSERT(w->buf_bytes >= rguard__wal_batch_bytes(h->n_records, h->payload_length));
    RGUARD_TEST_ASSERT(h->acked_lsn <= w->end);
    const struct wal_segment *g = current_segment(w);
    struct wal_batch_pos pos = {w->meta.uuid, g->sequence, g->salt, w->end, 0};
    struct wal_encoder e;
    h->meta_generation = w->meta.generation;
    h->payload_hash = g->fingerprint_bytes != 0;
    rguard__wal_encode_start(&e, w->buf, h);
    rguard__wal_encode_follow(&e, &w->last);
    const struct wal_request *r = w->queue.head;
    size_t i = r->taken;
    while (e.n < h->n_records) {
        if (i == r->n) {
            r = r->next;
            i = r->taken;
            continue;
        }
        rguard__wal_encode_put(&e, &r->records[i++]);
    }
    rguard__wal_encode_finish(&e, &pos);
}

/* ---- writing ---- */

/* This bug is planted for tests: it runs the callbacks of a batch before the batch is written. */
static void acknowledge_early(rguard_wal *w)
{
    struct wal_request *r = w->queue.head;
    for (size_t i = 0; i < w->batch_requests; i++, r = r->next) {
        if (r->cb != NULL) {
            r->cb(r->user, 0);
            r->cb = NULL;
        }
    }
}

static void forget_injected(rguard_wal *w)
{
    if (w->injected != NULL) {
        rguard_fp_io_done(&w->injected_io);
        free(w->injected);
        w->injected = NULL;
    }
}

static int start_write(rguard_wal *w)
{
    RGUARD_ASSERT(!w->in_flight);
    RGUARD_ASSERT(!w->options.read_only && !w->damaged);
    const struct wal_segment *g = current_segment(w);
    RGUARD_TEST_ASSERT(w->end + w->batch.length <= rguard__wal_segment_limit(g));
    struct rguard_fp_io io = INJECT_IO(w->buf, w->batch.length, w->end - g->first_lsn);
    int rc = RGUARD_FP_IO("wal/batch", "a batch of records on its way to the disk",
                          RGUARD_FP_CAN_MISDIRECT, rguard__inject_copy(&io));
    w->injected = io.buf != w->buf ? io.buf : NULL;
    w->injected_io = io;
    w->injected_status = 0;
    if (rc > 0) {
        rc = rguard__inject_shape(w->disk, w->file, &io, rc, g->bytes, &w->injected_status);
    }
    if (rc == 0) {
        w->in_flight = true;
        w->away_ns = 0;
        w->submitted_ns = rguard__clock_ns(CLOCK_MONOTONIC);
        rc = w->disk->ops->write_start(w->disk, w->file, io.buf, io.len, io.offset, on_written, w);
        w->in_flight = rc == 0;
    }
    if (rc != 0) {
        forget_injected(w);
    }
    return rc;
}

/* Makes the buffer hold @bytes. The kernel pins each page of a direct write and gives it to the
 * device as a segment of its own, so a large write is much cheaper from a huge page. */
static int reserve_buffer(rguard_wal *w, size_t bytes)
{
    const size_t rounded = roundup(bytes, HUGE_PAGE);
    uint8_t *huge =
        bytes >= LARGE_BATCH && rounded > w->buf_bytes ? aligned_alloc(HUGE_PAGE, rounded) : NULL;
    if (huge == NULL) {
        return grow_buffer(&w->buf, &w->buf_bytes, bytes);
    }
    if (!rguard__forced("no-huge-pages")) {
        (void)madvise(huge, rounded, MADV_HUGEPAGE);
    }
    free(w->buf);
    w->buf = huge;
    w->buf_bytes = rounded;
    return 0;
}

static int start(rguard_wal *w, struct wal_batch_header *h, uint64_t bytes)
{
    int rc = RGUARD_FP_NEGERR("wal/append", "before a batch is submitted");
    if (rc != 0) {
        return rc;
    }
    /* This writes only before the first batch after a clean close. */
    rc = rguard__wal_meta_clean(w, false);
    if (rc != 0) {
        return rc;
    }
    rc = reserve_buffer(w, bytes);
    if (rc != 0) {
        return rc;
    }
    encode(w, h);
    if (RGUARD_TEST_OFF("early_ack")) {
        acknowledge_early(w);
    }
    w->batch = *h;
    rc = start_write(w);
    if (rc == 0) {
        rguard__wal_fingerprints_update(w);
    }
    return rc;
}

static void begun(rguard_wal *w)
{
    w->retries = 0;
    if (w->deferred) {
        w->deferred = false;
        w->stats.segment_error = is_full(w->stats.segment_error) ? w->stats.segment_error : 0;
    }
}

void rguard__wal_submit(rguard_wal *w, bool last_try)
{
    if (w->in_flight || w->poisoned != 0 || w->queue.head == NULL ||
        (w->deferred && rguard__wal_now_ms(w) < w->again_ms)) {
        return;
    }
    struct wal_batch_header h = next_header(w);
    uint64_t bytes = rguard__wal_batch_bytes(h.n_records, h.payload_length);
    if (rguard__wal_segment_would_stay_empty(w, bytes)) {
        h = (struct wal_batch_header){.type = WAL_MARK, .acked_lsn = w->acked_lsn};
        bytes = rguard__wal_batch_bytes(0, 0);
        w->batch_requests = 0;
    }
    int rc = rguard__wal_segment_ensure_space(w, bytes);
    if (rc == WAL_WAIT) {
        w->batch_requests = 0; /* The batch is measured again when the spare is ready. */
        return;
    }
    if (rc == 0) {
        rc = start(w, &h, bytes);
        w->stats.segment_failures += is_shortage(rc);
    }
    if (rc == 0) {
        begun(w);
    } else if ((last_try || !defer(w, rc)) && !refuse_queue(w, rc)) {
        poison_and_fail(w, rc);
    }
}

/* ---- completion ---- */

static void commit_records(rguard_wal *w)
{
    RGUARD_TEST_ASSERT(w->reserved >= w->batch.n_records);
    const struct wal_table_row *t = rguard__wal_batch_table(w->buf, &w->batch);
    struct wal_request *r = w->queue.head;
    for (uint32_t i = 0; i < w->batch.n_records; i++) {
        while (r->taken == r->n) {
            r = r->next;
        }
        r->taken++;
        if (t[i].index <= r->visible_to) {
            RGUARD_ASSERT(t[i].index == w->index.first + w->index.n);
            *rguard__wal_index_push(&w->index) = locate(&t[i], w->batch.lsn);
        }
    }
    w->reserved -= w->batch.n_records;
    w->stats.records += w->batch.n_records;
}

/* Moves the records of the durable batch into the index, and its finished requests to `done`. */
static void commit(rguard_wal *w)
{
    RGUARD_ASSERT(w->poisoned == 0);
    RGUARD_TEST_ASSERT(w->batch.lsn == w->end);
    commit_records(w);
    for (size_t i = 0; i < w->batch_requests; i++) {
        struct wal_request *r = w->queue.head;
        if (r->taken < r->n) {
            break; /* The rest of this request goes into the next batch. */
        }
        enqueue(&w->done, dequeue(&w->queue));
    }
    w->batch_requests = 0;
    w->last_prev = w->last;
    w->last = w->batch;
    w->end += w->batch.length;
    segment_reaches(&w->segments.v[w->segments.n - 1], w->end);
    w->completed_lsn = w->end;
    w->recorded_lsn = w->batch.acked_lsn;
    w->stats.batches++;
    const uint64_t ns = rguard__clock_ns(CLOCK_MONOTONIC) - w->submitted_ns;
    w->stats.write_ns += ns > w->away_ns ? ns - w->away_ns : 0;
    w->stats.bytes += w->batch.length;
    w->stats.marks += w->batch.type == WAL_MARK;
    w->idle_since_ms = rguard__wal_now_ms(w);
}

/* This bug is planted for tests, to imitate libraft's defects D1 and D2: the log goes on after a
 * failed write as it does after a full disk. */
static bool survives_failed_writes(void)
{
    return RGUARD_TEST_OFF("d1") || RGUARD_TEST_OFF("d2");
}

static void on_written(void *user, int status)
{
    rguard_wal *w = user;
    RGUARD_ASSERT(w->in_flight && !w->batch_waits);
    w->in_flight = false;
    forget_injected(w);
    if (status == 0) {
        status = w->injected_status;
    }
    if (status == 0) {
        status = RGUARD_FP_NEGERR("wal/write", "result of a batch's durable write");
    }
    if (status == 0) {
        status = w->poisoned;
    }
    if (status == 0) {
        if (changes_the_log(&w->batch)) {
            rguard__wal_high_water_raise(w, w->end + w->batch.length);
        }
        w->in_flight = w->batch_waits = true;
        rguard__wal_resume(w);
    } else if (!survives_failed_writes() || !refuse_queue(w, status)) {
        poison_and_fail(w, status);
    }
}

void rguard__wal_resume(rguard_wal *w)
{
    if (!w->batch_waits || rguard__wal_high_water_is_urgent(w)) {
        return;
    }
    w->in_flight = w->batch_waits = false;
    if (w->poisoned == 0) {
        commit(w);
    } else {
        poison_and_fail(w, w->poisoned);
    }
}

/* ---- failures ---- */

void rguard_wal_wait_for_room(rguard_wal *w, bool wait)
{
    w = w->shared_log != NULL ? w->shared_log : w;
    w->waits_for_space = wait;
}

bool rguard_wal_is_full(const rguard_wal *w)
{
    w = w->shared_log != NULL ? w->shared_log : w;
    return w->deferred && is_full(w->stats.segment_error);
}

/* Defers the next batch after a shortage, or on a full disk if appends are to wait. Nothing of the
 * batch has been written, so it is built anew later. Returns false if @err cannot be waited out. */
static bool defer(rguard_wal *w, int err)
{
    RGUARD_ASSERT(!w->in_flight);
    bool full = w->waits_for_space && !w->closing && is_full(err);
    /* A retry on a full disk is costly: it zeroes most of a segment again. */
    unsigned delay = full ? FULL_DISK_DELAY : 1;
    w->retries += !full;
    if (w->poisoned != 0 || (!is_shortage(err) && !full) || w->retries > RETRY_LIMIT) {
        return false;
    }
    w->batch_requests = 0;
    w->deferred = true;
    w->again_ms = rguard__wal_now_ms(w) + (uint64_t)delay * WAL_RETRY_MS;
    w->stats.segment_error = err;
    return true;
}

/* Fails all queued requests with @err without poisoning the log, because the disk is full or a
 * shortage has lasted too long. Returns false if part of the queue has already taken effect: a
 * request that is partly durable, or a truncation, which readers have seen. */
static bool refuse_queue(rguard_wal *w, int err)
{
    RGUARD_ASSERT(!w->in_flight);
    if (w->poisoned != 0 || (!is_full(err) && !is_shortage(err) && !survives_failed_writes())) {
        return false;
    }
    for (const struct wal_request *r = w->queue.head; r != NULL; r = r->next) {
        if (r->taken > 0 || r->type == WAL_TRUNC || r->type == WAL_RESET) {
            return false;
        }
    }
    rguard__wal_fail_queue(w, SIZE_MAX, err);
    w->refused = err;
    w->refusals++;
    /* Otherwise a refused MARK batch would be retried without a pause. */
    w->idle_since_ms = rguard__wal_now_ms(w);
    w->retries = 0;
    w->tail_index = w->base_index;
    w->tail_term = w->base_term;
    if (w->index.n > 0) {
        w->tail_index = w->index.first + w->index.n - 1;
        w->tail_term = rguard__wal_index_get(&w->index, w->tail_index)->term;
    }
    return true;
}

static void poison_and_fail(rguard_wal *w, int err)
{
    rguard__wal_poison(w, err);
    rguard__wal_fail_queue(w, w->batch_requests, err);
}
