/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_LOG_SEGMENT_PREALLOC_H
#define RGUARD_WAL_LOG_SEGMENT_PREALLOC_H

/* The preallocator prepares the next segment file, the spare, before it is needed, and recycles or
 * removes old ones. */
#include "wal/log/segment.h"

/* The state of the spare names the step that comes next, or that the worker is running. */
enum wal_prealloc_state {
    /* There is no spare, and none has been begun. */
    WAL_SPARE_NONE,
    /* The file is to be created, or a freed one to be reused. */
    WAL_SPARE_FILE,
    /* The file is being filled with zeros, one piece for each job. */
    WAL_SPARE_ZEROS,
    /* The zeros are to be synced, and both headers written. */
    WAL_SPARE_SYNC,
    /* The file is to get its final name, durably. */
    WAL_SPARE_NAME,
    /* The spare is complete, and can become the current segment. */
    WAL_SPARE_READY,
    /* The spare is to be removed: it is too small for the waiting batch, or its disk space is
     * wanted. */
    WAL_SPARE_DISCARD,
};

/* The state of the preallocator. While a job runs, the fields before `running` belong to the worker
 * thread. The others always belong to the log's own thread. */
struct wal_prealloc
{
    struct rguard_disk *disk;
    enum wal_prealloc_state state;
    struct wal_segment segment;
    struct rguard_file *file;
    /* The sequence number that a recycled file still has in its name, or 0 if the name is already
     * segment.sequence. */
    uint64_t old_name;
    /* The number of bytes of the spare that have been zeroed. */
    uint64_t zeroed;
    /* The segment files from `freed` up to, but not including, `freed_end` are no longer needed. */
    uint64_t freed, freed_end;
    /* A block that holds the spare's header. */
    uint8_t *block;

    /* True while a job of the preallocator is in progress. */
    bool running;
    /* True if the spare reuses a freed file. */
    bool recycled;
    /* True once the log is closing. No new spare is begun then. */
    bool closing;
    /* True while a batch waits for the spare. */
    bool waiting;
    /* The size of the segment that the waiting batch needs, in bytes. */
    uint64_t need;
    /* The error of the last attempt that failed while the batch was waiting, or 0. */
    int error;
    /* No new spare is begun before this time, unless a batch waits. */
    uint64_t retry_ms;
    /* Until this time the spare's disk space is left to others; see rguard_wal_yield(). */
    uint64_t yields_until_ms;
    /* The next piece is not zeroed before this time, unless the log is filling up fast. */
    uint64_t pause_until_ms;
    /* True if the disk had plenty of free space when files were last freed. */
    bool ample_space;
    /* The log's own copy of the range of freed files. It is passed to `freed` and `freed_end` with
     * the next job. */
    uint64_t free_from, free_to;
};

/* This result, beside 0 and the errors, means that the spare is not ready yet. */
#define WAL_WAIT 1

/* Allocates the preallocator's buffer. Returns 0 or -ENOMEM. */
int rguard__wal_prealloc_open(rguard_wal *w);
/* Takes over a complete spare that recovery has found. */
int rguard__wal_prealloc_adopt(rguard_wal *w, const struct wal_segment *spare);
/* Creates a spare synchronously. */
int rguard__wal_prealloc_make(rguard_wal *w);

/* Starts the preallocator's next background job, if one is due and the worker is free. */
void rguard__wal_prealloc_step(rguard_wal *w);
/* Returns the milliseconds until the preallocator's next job is due, or -1 if none is. */
int rguard__wal_prealloc_timeout_ms(const rguard_wal *w);

/* Returns true if a complete spare of at least @need bytes exists. */
bool rguard__wal_prealloc_ready(const rguard_wal *w, uint64_t need);
/* Asks for a spare of @need bytes on behalf of a batch. Returns 0 if it can be taken now, WAL_WAIT
 * while it is being prepared, or the error of preparing it. */
int rguard__wal_prealloc_want(rguard_wal *w, uint64_t need);
/* Hands the complete spare and its open file over to the caller. */
void rguard__wal_prealloc_take(rguard_wal *w, struct wal_segment *segment, struct rguard_file **f);
/* Lets the preallocator recycle or remove the segment files @first to @end - 1. The metadata must
 * already say durably that they are not needed, and nobody may have them open. */
void rguard__wal_prealloc_free(rguard_wal *w, uint64_t first, uint64_t end);

/* Completes a spare that was begun and removes the freed files, for a clean close. */
void rguard__wal_prealloc_finish(rguard_wal *w);
/* Waits for the running job, and closes the spare's file. */
void rguard__wal_prealloc_stop(rguard_wal *w);

#endif
