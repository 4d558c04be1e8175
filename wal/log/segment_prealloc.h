/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_LOG_SEGMENT_PREALLOC_H
#define RGUARD_WAL_LOG_SEGMENT_PREALLOC_H

/* The preallocator prepares the next segment file, the spare, before it is needed, and recycles or
 * removes old ones. */
#include "wal/log/segment_reuse.h"

/* The state of the spare, the next segment file that is prepared in advance. It names the step that
 * comes next, or that the worker thread is running. */
enum wal_prealloc_state {
    /* No next segment file exists, and none has been begun. */
    WAL_SPARE_NONE,
    /* The spare's file is to be created, or an old segment file to be reused for it. */
    WAL_SPARE_FILE,
    /* The spare's file is being filled with zeros, 256 KiB in each background job. */
    WAL_SPARE_ZEROS,
    /* The spare's zeros are to be synced, or its fingerprint table written, and then both copies
     * of its segment header. */
    WAL_SPARE_SYNC,
    /* The spare's file is to get its final name, durably. */
    WAL_SPARE_NAME,
    /* The spare is complete, and can become the segment that is written to. */
    WAL_SPARE_READY,
    /* The spare is to be removed: it is too small for the waiting batch, or its disk space is
     * wanted. */
    WAL_SPARE_DISCARD,
};

/* The state of the preallocator, which prepares the next segment file (the spare) in background
 * jobs. While a job runs, the fields before `running` belong to the worker thread. The others
 * always belong to the log's own thread. */
struct wal_prealloc
{
    struct rguard_disk *disk;
    enum wal_prealloc_state state;
    struct wal_segment segment;
    struct rguard_file *file;
    /* The sequence number that a recycled file still has in its name, or 0 if the name is already
     * segment.sequence. */
    uint64_t old_name;
    /* The number of bytes of the spare (the next segment file) that have been zeroed. */
    uint64_t zeroed;
    /* The fingerprints of what the spare's file holds, or NULL. */
    struct wal_fingerprints *fingerprints;
    /* The segment files from `freed` up to, but not including, `freed_end` are no longer needed. */
    uint64_t freed, freed_end;
    uint64_t syncs_at; /* The directory is synced after a removal that leaves at most so many. */
    /* A block that holds the spare's header. */
    uint8_t *block;

    /* True while a job of the preallocator is in progress. */
    bool running;
    /* True if the next segment is being made from an old segment file that is no longer needed. */
    bool recycled;
    /* True if the last attempt at a spare has failed, and no file has been freed since. */
    bool fails;
    /* True once the log is closing. No further segment file is begun then. */
    bool closing;
    /* True while a write waits for the next segment file to be ready. */
    bool waiting;
    /* The size of the segment that the waiting batch needs, in bytes. */
    uint64_t need;
    /* The error with which preparing the next segment file failed while a write was waiting for it,
     * or 0. */
    int error;
    /* After a failure or rguard_wal_yield(), no segment file is begun before this time (ms), unless
     * a write waits for one. */
    uint64_t retry_ms;
    /* Until this time (ms) no segment file is kept preallocated unless a write waits for one; see
     * rguard_wal_yield(). */
    uint64_t yields_until_ms;
    /* Zeroing of the next segment file pauses until this time (ms), unless the log is filling up
     * fast. */
    uint64_t pause_until_ms;
    /* At this time (ms) the log counts as idle, unless it has freed or begun a segment since. */
    uint64_t idle_ms;
    /* True if the disk had at least 2 GiB free when a segment was last freed or begun. */
    bool ample_space;
    /* The segment files from `free_from` up to, but not including, `free_to` are no longer needed.
     * The log's thread owns this copy, and passes it to `freed` and `freed_end` with the next
     * job. */
    uint64_t free_from, free_to;
};

/* This result, beside 0 and the errors, means that the next segment file is not ready yet. */
#define WAL_WAIT 1

/* Allocates the preallocator's buffer. Returns 0 or -ENOMEM. */
int rguard__wal_prealloc_open(rguard_wal *w);
/* Makes @spare, an empty segment that was found when the log was opened, the next segment to be
 * written. */
int rguard__wal_prealloc_adopt(rguard_wal *w, const struct wal_segment *spare);
/* Prepares the next segment file synchronously, without the worker thread. */
int rguard__wal_prealloc_make(rguard_wal *w);

/* Starts the preallocator's next background job, if one is due and the worker is free. */
void rguard__wal_prealloc_step(rguard_wal *w);
/* Returns the milliseconds until the preallocator's next job is due, or -1 if none is. */
int rguard__wal_prealloc_timeout_ms(const rguard_wal *w);

/* Returns true if the next segment file is ready and has at least @need bytes. */
bool rguard__wal_prealloc_ready(const rguard_wal *w, uint64_t need);
/* Asks for a next segment file of at least @need bytes, on behalf of a write that waits for it.
 * Returns 0 if it can be taken now, WAL_WAIT while it is being prepared, or the error of preparing
 * it. */
int rguard__wal_prealloc_want(rguard_wal *w, uint64_t need);
/* Hands the next segment, which must be ready, and its open file over to the caller. */
void rguard__wal_prealloc_take(rguard_wal *w, struct wal_segment *segment, struct rguard_file **f);
/* Lets the preallocator recycle or remove the segment files @first to @end - 1. The metadata must
 * already say durably that they are not needed, and nobody may have them open. */
void rguard__wal_prealloc_free(rguard_wal *w, uint64_t first, uint64_t end);

/* Completes a segment file that was begun and removes those that are no longer needed, for a clean
 * close. */
void rguard__wal_prealloc_finish(rguard_wal *w);
/* Waits for the preallocator's running job, and closes the file of the next segment. */
void rguard__wal_prealloc_stop(rguard_wal *w);

/* Returns true while the log's background work is about to add free space: it prepares the next
 * segment, or removes old ones. */
bool rguard__wal_expects_room(const rguard_wal *w);

#endif
