/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_LOG_LOG_H
#define RGUARD_WAL_LOG_LOG_H

/* The module log operates an intact, open log: it appends, truncates, reads, and stores term and
 * vote.
 *
 *     rguard_wal_append() --> queue --> one batch in flight --> done --> callbacks
 *            append.c                        batch.c                      append.c
 *
 * rguard_wal_process() in append.c drives this pipeline. The module recovery turns a directory into
 * such a log. */
#include "wal/log/append.h"
#include "wal/log/high_water.h"
#include "wal/log/index.h"
#include "wal/log/segment.h"
#include "wal/log/segment_prealloc.h"
#include "wal/log/segment_reuse.h"

/* The operations that replace the usual ones when a handle is one Raft group's log inside a log
 * that many groups share (shared/interface.h). */
struct wal_group_ops
{
    int (*append)(rguard_wal *w, const struct rguard_wal_record *records, size_t n,
                  rguard_wal_append_cb cb, void *user);
    int (*process)(rguard_wal *w);
    int (*flush)(rguard_wal *w);
    /* Truncates at either end, so that the records from @base + 1 to @last remain. */
    int (*keep)(rguard_wal *w, uint64_t base, uint64_t last);
    int (*reset)(rguard_wal *w, uint64_t index, uint64_t term);
    int (*stat)(const rguard_wal *w, uint64_t index, struct rguard_wal_record *out);
    int (*read)(rguard_wal *w, uint64_t index, void *buf);
    /* Returns the index of the shared log's record whose data ends with that of record @index. */
    uint64_t (*holder)(const rguard_wal *w, uint64_t index);
    int (*meta_write)(rguard_wal *w, const struct wal_meta *next);
    int (*close)(rguard_wal *w);
    /* Returns the first index from @from on whose record is damaged or missing, or 0. */
    uint64_t (*next_lost)(const rguard_wal *w, uint64_t from);
    /* Fills in the term, type, length and CRC of record @index, even if its data is damaged.
     * Returns -ENOENT if they are not known. */
    int (*identify)(const rguard_wal *w, uint64_t index, struct rguard_wal_record *out);
    /* These do the work of rguard__wal_term(), rguard__wal_offer(), rguard__wal_repair_offered()
     * and rguard_wal_cover(). */
    uint64_t (*term)(const rguard_wal *w, uint64_t index);
    int (*offer)(rguard_wal *w, const struct rguard_wal_record *record, uint64_t prev_term);
    int (*repair_offered)(rguard_wal *w);
    int (*cover)(rguard_wal *w, uint64_t index, uint64_t term);
};

/* The state of an open log. */
struct rguard_wal
{
    /* The operations to use if this is one Raft group's log inside a shared log, or NULL if this
     * log has files of its own. */
    const struct wal_group_ops *group_ops;
    /* The shared log that holds this group log, or NULL if this log has files of its own. */
    rguard_wal *shared_log;

    struct rguard_disk *disk;
    /* The lock on the directory, or NULL if this handle has none. */
    struct wal_lock *lock;
    struct rguard_wal_options options;
    /* The state of the random generator, if options.seed is set. */
    uint64_t random_state;

    /* The newest durable contents of the file `meta`: term, vote and the bounds of the log. */
    struct wal_meta meta;
    struct rguard_file *meta_file;
    /* One aligned block, from which metadata and segment headers are written. */
    uint8_t *meta_block;
    /* True while a generation of the metadata is being written. */
    bool meta_writing;
    /* The result of its second copy, if that is written in the background; 1 until it is known. */
    int meta_copy_status;
    struct wal_high_water high_water;
    /* In a shared log, the groups' raised commit marks are written at this time (ms), or it is 0. */
    uint64_t group_marks_due_ms;

    struct wal_segments segments;
    /* The open file of the current segment, which is the last one. */
    struct rguard_file *file;
    /* The byte offset in the log (LSN) at which the next batch will be written. */
    uint64_t end;
    /* The headers of the last batch and of the one before it. A header whose `lsn` is 0 is not
     * known. */
    struct wal_batch_header last, last_prev;
    struct wal_prealloc prealloc;
    struct wal_fingerprint_list fingerprints;

    /* True while damage that the open has found is not repaired. Nothing is appended until then. */
    bool damaged;
    /* The list of damaged extents and the state of their repair, which belong to the modules
     * recovery and repair. */
    struct wal_damage *damage;

    struct wal_index index;
    /* The index and term of the last record that was compacted away. */
    uint64_t base_index, base_term;
    /* The index and term of the last record, counting everything that is queued. */
    uint64_t tail_index, tail_term;

    /* The requests that are not durable yet. The batch in flight is made of the first ones. */
    struct wal_queue queue;
    /* The finished requests whose callbacks have not run yet. */
    struct wal_queue done;
    /* The number of requests that have ever been queued. */
    uint64_t queued;
    /* The number of requests whose callbacks have been started. */
    uint64_t delivered;
    /* True once rguard_wal_close() has been called. Appends are refused then. */
    bool closing;
    /* The list of requests that can be reused. */
    struct wal_request *free;
    /* The number of queued records. The index has space reserved for them. */
    size_t reserved;
    /* The buffer in which a batch is encoded, and from which it is written. */
    uint8_t *buf;
    size_t buf_bytes;
    /* The header of the batch in flight. */
    struct wal_batch_header batch;
    bool in_flight;
    /* True while the first batch of a segment is durable, but its callbacks wait until the file
     * `meta` records that this segment exists (high_water.c). `in_flight` stays true meanwhile. */
    bool batch_waits;
    /* The number of requests at the head of the queue from which the batch in flight takes
     * records. */
    size_t batch_requests;
    /* The nesting depth of the append callbacks that are running. */
    unsigned delivering;
    /* The error after which the log writes nothing any more (it is poisoned), or 0. */
    int poisoned;
    /* True while the next batch waits for file descriptors, memory or disk space. */
    bool deferred;
    /* The time (ms) at which a write that waits for descriptors, memory or disk space is tried
     * again. */
    uint64_t again_ms;
    /* The number of consecutive attempts to start a write, WAL_RETRY_MS apart, that have met a
     * shortage of descriptors or memory. */
    unsigned retries;
    /* rguard_wal_process() starts no batch whose first record has this index. 0 holds nothing back.
     * See rguard_wal_hold(). */
    uint64_t held;
    /* True if appends wait on a full disk; see rguard_wal_wait_for_room(). */
    bool waits_for_space;
    /* The number of times that all queued appends were refused, for a full disk or a shortage. */
    uint64_t refusals;
    /* The error with which the queued appends were last refused. */
    int refused;

    /* Every log byte below this offset (LSN) is durable. */
    uint64_t completed_lsn;
    /* Every log byte below this offset (LSN) is durable, and the callbacks of its appends have
     * returned. In a damaged log it may lie past `end`, as evidence that records are lost. */
    uint64_t acked_lsn;
    /* The value of `acked_lsn` that the last durable batch has in its header. While it is lower
     * than `acked_lsn`, an idle log writes a MARK batch to catch up. */
    uint64_t recorded_lsn;
    /* The time (ms) at which the last write finished or was refused. If no other follows, an empty
     * MARK batch is written options.mark_idle_ms later. */
    uint64_t idle_since_ms;

    /* The open file of the segment that was read last, whose number is `read_sequence`. */
    struct rguard_file *read_file;
    uint64_t read_sequence;
    /* The read buffer holds the log's bytes from the offset (LSN) `read_from` up to, but not
     * including, `read_until`. */
    uint8_t *read_buf;
    size_t read_bytes;
    uint64_t read_from, read_until;
    /* The index of the record that was read last, plus 1. A read of this record counts as
     * sequential, and reads ahead. */
    uint64_t read_next;
    /* The records from this index on and below this LSN have passed the inspection of the open. */
    uint64_t inspected_first, inspected_end;

    uint64_t
        submitted_ns; /* The batch in flight was given to the disk at this time, for the statistics. */
    /* The owner has been busy for this long since that batch was last seen in flight. */
    uint64_t away_ns;
    struct rguard_wal_stats stats;

    /* While a failpoint injects a fault into the write in flight, the copy of the batch that it may
     * damage; otherwise NULL. */
    void *injected;
    /* The buffer, length and offset of the write in flight, as they were passed to the
     * failpoint. */
    struct rguard_fp_io injected_io;
    /* The result that a failpoint makes the write in flight report even if it succeeds, or 0. */
    int injected_status;
};

/* Returns the segment that is being written. */
static inline const struct wal_segment *current_segment(const rguard_wal *w)
{
    return &w->segments.v[w->segments.n - 1];
}

/* Returns true while the disk's worker thread prepares or removes a segment, or writes a high-water
 * mark, for this log. It runs only one at a time. */
static inline bool worker_is_busy(const rguard_wal *w)
{
    return w->prealloc.running || w->high_water.running;
}

/* Returns 0 if this process may write to the log's directory, and otherwise RGUARD_ELOCKED or -errno (fork.c).
 * Each public function that may write calls it first. */
int rguard__wal_claim(rguard_wal *w);
/* Waits for the work that an open has begun in the background, so that a child of daemon() can take the log over. */
void rguard__wal_settle(rguard_wal *w);

/* Returns 0, or the error with which the log refuses appends and truncations. */
static inline int writable(rguard_wal *w)
{
    const int rc = rguard__wal_claim(w);
    if (rc != 0) {
        return rc;
    }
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

/* Returns a monotonic time in milliseconds, from the disk's clock if it has one. */
uint64_t rguard__wal_now_ms(const rguard_wal *w);
/* Fills @out with random bytes, which are repeatable if options.seed is set. */
void rguard__wal_random(rguard_wal *w, void *out, size_t len);
/* Poisons the log with @err, so that it writes nothing any more. An earlier error is kept. */
void rguard__wal_poison(rguard_wal *w, int err);

/* ---- append.c ---- */

/* Queues a control batch of @type (MARK, CLOSE, TRUNC or RESET), which has no records. */
int rguard__wal_control(rguard_wal *w, uint32_t type, uint64_t arg_index, uint64_t arg_term);
/* Fails every queued request: the first @n with @status, and the rest with RGUARD_EPOISONED. Their
 * callbacks run later. */
void rguard__wal_fail_queue(rguard_wal *w, size_t n, int status);
/* Completes with RGUARD_ECANCELED every request that a close could not write. */
void rguard__wal_cancel(rguard_wal *w);
/* Does the work of rguard_wal_flush(). With @until_full it returns early when an append waits for
 * disk space. */
int rguard__wal_drain(rguard_wal *w, bool until_full);
/* Frees all requests without running their callbacks. */
void rguard__wal_queue_free(rguard_wal *w);

/* ---- batch.c ---- */

/* Starts to write the next batch, if there is one and none is in flight. With @last_try, a shortage
 * of descriptors, memory or disk space fails the queued appends instead of making them wait. */
void rguard__wal_submit(rguard_wal *w, bool last_try);
/* Completes the durable first batch of a segment once the file `meta` records that this segment
 * exists (see `batch_waits`). Otherwise it does nothing. */
void rguard__wal_resume(rguard_wal *w);

/* ---- segment.c ---- */

/* Creates the first segment of a new log, synchronously. */
int rguard__wal_segment_first(rguard_wal *w);
/* Makes sure that a batch of @bytes fits into the current segment, and switches to the preallocated
 * next one if necessary. Returns 0 if it fits, WAL_WAIT while the next segment is being prepared,
 * or the error of preparing it; the log is then unchanged. */
int rguard__wal_segment_ensure_space(rguard_wal *w, uint64_t bytes);
/* Returns true if a batch of @bytes could be written without waiting for the next segment to be
 * preallocated. */
bool rguard__wal_segment_ready(const rguard_wal *w, uint64_t bytes);
/* Returns true if a batch of @bytes would pass over a segment that was begun for a smaller batch,
 * which was then deferred or refused. Recovery accepts an empty segment only as the first of a
 * log, so a MARK batch must go into it. */
bool rguard__wal_segment_would_stay_empty(const rguard_wal *w, uint64_t bytes);
/* Hands the segments below @first_sequence to the preallocator, to be recycled or removed. */
void rguard__wal_segments_drop(rguard_wal *w, uint64_t first_sequence);

/* ---- meta.c ---- */

/* Atomically creates or replaces the file `meta`, with w->meta in all four slots. */
int rguard__wal_meta_create(rguard_wal *w);
/* Durably writes @next as the next generation of the metadata. A failure poisons the log, because
 * it is then unknown which generation the disk holds. */
int rguard__wal_meta_write(rguard_wal *w, const struct wal_meta *next);
/* Durably sets or clears the metadata's clean flag, which says that the log was closed cleanly and
 * ends in a CLOSE batch. Nothing is written if the flag already has that value. */
int rguard__wal_meta_clean(rguard_wal *w, bool clean);

#endif
