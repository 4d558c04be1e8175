/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_LOG_LOG_H
#define RGUARD_WAL_LOG_LOG_H

/* The room log: a log that is whole and in use. It appends, truncates, reads and keeps the vote.
 *
 *     rguard_wal_append() --> queue --> one batch in flight --> done --> callbacks
 *            append.c                        batch.c                      append.c
 *
 * process.c keeps this going. How a directory becomes such a log is the room recovery's
 * business. */
#include "wal/log/append.h"
#include "wal/log/high_water.h"
#include "wal/log/index.h"
#include "wal/log/segment.h"
#include "wal/log/segment_prealloc.h"

/* A handle may be a lane of another log (shared.h). These do its work then. */
struct wal_lane_ops
{
    int (*append)(rguard_wal *w, const struct rguard_wal_record *records, size_t n,
                  rguard_wal_append_cb cb, void *user);
    int (*process)(rguard_wal *w);
    int (*flush)(rguard_wal *w);
    int (*keep)(rguard_wal *w, uint64_t base, uint64_t last); /* either truncation */
    int (*reset)(rguard_wal *w, uint64_t index, uint64_t term);
    int (*stat)(const rguard_wal *w, uint64_t index, struct rguard_wal_record *out);
    int (*read)(rguard_wal *w, uint64_t index, void *buf);
    int (*meta_write)(rguard_wal *w, const struct wal_meta *next);
    int (*close)(rguard_wal *w);
};

struct rguard_wal
{
    const struct wal_lane_ops *lane; /* NULL: it has files of its own */
    rguard_wal *trunk;               /* likewise */

    struct rguard_disk *disk;
    struct wal_lock *lock; /* NULL: none */
    struct rguard_wal_options options;
    uint64_t random_state; /* where options.seed is set */

    struct wal_meta meta; /* the newest durable generation */
    struct rguard_file *meta_file;
    uint8_t *meta_block; /* one aligned block to write from */
    struct wal_high_water high_water;

    struct wal_segments segments;
    struct rguard_file *file;                /* of the last segment */
    uint64_t end;                            /* LSN of the next batch */
    struct wal_batch_header last, last_prev; /* ... and the one before it, lsn 0: not known */
    struct wal_factory factory;

    bool damaged;              /* opened with damage that is not mended yet: nothing is appended */
    struct wal_damage *damage; /* what the rooms above know of it */

    struct wal_index index;
    uint64_t base_index, base_term;
    uint64_t tail_index, tail_term; /* after everything that is queued */

    struct wal_queue queue; /* the batch in flight is made of its first requests */
    struct wal_queue done;  /* callbacks to run */
    uint64_t queued;        /* requests, ever ... */
    uint64_t delivered;     /* ... and those whose callbacks have begun */
    bool closing;           /* takes no appends */
    struct wal_request *free;
    size_t reserved; /* queued records, for which the index has room */
    uint8_t *buf;    /* the batch */
    size_t buf_bytes;
    struct wal_batch_header batch; /* in flight */
    bool in_flight;
    bool batch_waits; /* The batch is durable, but stays in flight until the mark has passed it. */
    size_t batch_requests; /* how many of the queue it takes records from */
    unsigned delivering;   /* depth of callbacks */
    int poisoned;
    bool put_off;      /* the first of the queue waits for descriptors or memory ... */
    uint64_t again_ms; /* ... and is tried again then */
    unsigned lacks;    /* attempts so far, of WAL_LACK_MS each */
    uint64_t held;     /* rguard_wal_hold() */
    bool waits_for_room;
    uint64_t refusals; /* how often the queue was sent back for lack of space ... */
    int refused;       /* ... and the last one's error */

    uint64_t completed_lsn; /* durable */
    uint64_t acked_lsn;     /* ... and every callback has returned */
    uint64_t recorded_lsn;  /* ... and a batch on disk says so */
    uint64_t idle_since_ms;

    struct rguard_file *read_file; /* the segment that was read last */
    uint64_t read_sequence;
    uint8_t *read_buf; /* holds the log from LSN read_from to read_until */
    size_t read_bytes;
    uint64_t read_from, read_until;
    uint64_t read_next; /* index behind the record that was read last */

    struct rguard_wal_stats stats;

    void *injected;                  /* the copy that a failpoint's fault is written from */
    struct rguard_fp_io injected_io; /* what it was told */
    int injected_status;             /* and what that write is said to have answered */
};

static inline const struct wal_segment *current_segment(const rguard_wal *w)
{
    return &w->segments.v[w->segments.n - 1];
}

/* The disk runs one piece of background work at a time. */
static inline bool helper_is_busy(const rguard_wal *w)
{
    return w->factory.running || w->high_water.running;
}

/* 0, or why the log takes no append and no truncation. */
static inline int writable(const rguard_wal *w)
{
    if (w->poisoned != 0) {
        return RGUARD_EPOISONED;
    }
    if (w->closing) {
        return RGUARD_ESTATE;
    }
    if (w->options.read_only) {
        return -EROFS;
    }
    return w->damaged ? RGUARD_ECORRUPT : 0;
}

/* ---- state.c ---- */

uint64_t rguard__wal_now_ms(const rguard_wal *w);
void rguard__wal_random(rguard_wal *w, void *out, size_t len);
/* Nothing is written any more. The first error stays. */
void rguard__wal_poison(rguard_wal *w, int err);

/* ---- append.c ---- */

/* Queues a batch without records. */
int rguard__wal_control(rguard_wal *w, uint32_t type, uint64_t arg_index, uint64_t arg_term);
/* Nothing that is queued will be written: the first @n get @status, the rest RGUARD_EPOISONED. */
void rguard__wal_fail_queue(rguard_wal *w, size_t n, int status);
/* Answers what a close could not write any more. */
void rguard__wal_cancel(rguard_wal *w);
void rguard__wal_queue_free(rguard_wal *w);

/* ---- batch.c ---- */

/* Begins the next batch, if one can be begun. @last_try: a lack is not waited out any longer. */
void rguard__wal_submit(rguard_wal *w, bool last_try);
/* Completes a batch that has waited for the high-water mark, if it need not wait any longer. */
void rguard__wal_resume(rguard_wal *w);
/* rguard_wal_flush(), which may end early when an append waits for room. */
int rguard__wal_drain(rguard_wal *w, bool until_full);

/* ---- switch.c ---- */

/* Creates segment 1. */
int rguard__wal_segment_first(rguard_wal *w);
/* 0: a batch of @bytes fits into the current segment, perhaps after a switch. WAL_WAIT: the next
 * segment is being made. Else the error that making it met; nothing has changed. */
int rguard__wal_segment_room(rguard_wal *w, uint64_t bytes);
/* The same would say 0. */
bool rguard__wal_segment_ready(const rguard_wal *w, uint64_t bytes);
/* Gives the segments below @first_sequence back to the factory. */
void rguard__wal_segments_drop(rguard_wal *w, uint64_t first_sequence);

/* ---- meta.c ---- */

int rguard__wal_meta_create(rguard_wal *w);
int rguard__wal_meta_write(rguard_wal *w, const struct wal_meta *next);
/* Sets or removes the flag "CLOSE is the last batch", unless it is so already. */
int rguard__wal_meta_clean(rguard_wal *w, bool clean);

#endif
