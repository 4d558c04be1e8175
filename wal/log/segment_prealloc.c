/* SPDX-License-Identifier: Apache-2.0 */
/* Preallocates segment files, and recycles or removes old ones.
 *
 * Invariant: a segment gets its header, and a recycled file its new name, only after the whole file
 * has been zeroed and synced, or its fingerprint table is durable (segment_reuse.c). So appends
 * never allocate blocks, and recovery finds only blank sectors or batches in a segment.
 *
 *              +-- the file's contents are known ---+
 *              |                                    v
 *     NONE -> FILE -> ZEROS (a piece at a time) -> SYNC -> NAME -> READY -> the current segment
 *              |                                    |        |
 *              a new file under its own name,       headers, rename, directory
 *              or a freed one that keeps its old    durably
 *
 * Compaction frees many files at once, and a busy log needs as many again before the next one. So
 * the freed files are kept as a pool. A new file is made only when the pool is empty, so the pool
 * never makes the directory larger than the log has been.
 *
 * A crash leaves either a new file without a header at the end of the log, or an old name below the
 * first segment that the metadata asks for. The next open removes both. A complete spare is normal,
 * and is kept.
 *
 * Each arrow is one background job (disk/interface.h), which the log's thread starts when the previous one is
 * done. So one job runs at a time, and two threads never use the same field. The spare is begun
 * when a quarter of the current segment is used. A batch that finds no spare waits in the queue,
 * not in a system call, and fails only if an attempt fails that it has waited for. */
#include "guard/support/testing.h"
#include "wal/log/log.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/param.h>

/* One job zeroes this many bytes. Larger pieces would delay fewer appends, but each for longer. */
#define ZERO_STEP (256u * 1024u)
/* Zeroing pauses this long after each ZERO_STEP bytes, unless the log is filling up fast. */
#define PAUSE_MS 10u
/* With this many bytes free, more than KEEP old segment files may be kept for reuse. It is more
 * than any snapshot needs. */
#define PLENTY (UINT64_C(2) << 30)
/* This many old segment files may always be kept for reuse. */
#define KEEP 2u
/* The old segment files that are kept for reuse take at most this many bytes. */
#define POOL_BYTES (UINT64_C(1) << 30)
/* A log that has neither freed nor begun a segment for this long keeps only KEEP old files. */
#define IDLE_MS 30000u
/* After a failure to prepare a segment, the next attempt waits this long, unless a write needs
 * it. */
#define RETRY_MS 1000u
#define YIELD_MS 5000u /* rguard_wal_yield() gives disk space up for this long. */

int rguard__wal_prealloc_open(rguard_wal *w)
{
    struct wal_prealloc *f = &w->prealloc;
    f->disk = w->disk;
    f->block = aligned_alloc(WAL_BLOCK, WAL_BLOCK);
    return f->block == NULL ? -ENOMEM : 0;
}

/* ---- on the worker thread ---- */

static void discard(struct wal_prealloc *f)
{
    if (f->file != NULL) {
        uint64_t name = f->old_name != 0 ? f->old_name : f->segment.sequence;
        f->disk->ops->close(f->disk, f->file);
        f->file = NULL;
        /* If this fails, the next open removes the file. */
        (void)rguard__wal_segment_unlink(f->disk, name);
    }
}

/* Opens the oldest freed file that has the right size and no reader, and removes the older ones
 * that it passes over. Returns false if there is none. */
static bool recycle(struct wal_prealloc *f)
{
    const struct rguard_disk_ops *ops = f->disk->ops;
    while (f->freed < f->freed_end) {
        char name[WAL_NAME_MAX];
        uint64_t sequence = f->freed++;
        rguard__wal_segment_name(sequence, name);
        int rc = ops->open(f->disk, name, O_RDWR, &f->file);
        if (rc == 0 && ops->size(f->disk, f->file) == (int64_t)f->segment.bytes &&
            (ops->is_pinned == NULL || !ops->is_pinned(f->disk, f->file))) {
            f->old_name = sequence;
            return true;
        }
        if (rc == 0) {
            ops->close(f->disk, f->file);
            f->file = NULL;
        }
        (void)ops->unlink(f->disk, name);
    }
    return false;
}

static int get_file(struct wal_prealloc *f)
{
    RGUARD_TEST_ASSERT(f->file == NULL);
    const struct rguard_disk_ops *ops = f->disk->ops;
    f->old_name = 0;
    if (recycle(f)) {
        return 0;
    }
    char name[WAL_NAME_MAX];
    rguard__wal_segment_name(f->segment.sequence, name);
    int rc = RGUARD_FP_NEGERR("wal/segment.create", "before a new segment file is made");
    if (rc != 0) {
        return rc;
    }
    rc = ops->open(f->disk, name, O_RDWR | O_CREAT | O_EXCL, &f->file);
    if (rc == -EEXIST) {
        /* An earlier attempt has left this file. It comes after the current segment, so it was
         * never used. */
        rc = ops->unlink(f->disk, name);
        if (rc != 0) {
            return rc;
        }
        rc = ops->open(f->disk, name, O_RDWR | O_CREAT | O_EXCL, &f->file);
    }
    return rc;
}

static int zero(struct wal_prealloc *f)
{
    RGUARD_ASSERT(f->file != NULL && f->zeroed < f->segment.bytes);
    uint64_t left = f->segment.bytes - f->zeroed;
    uint64_t step = left < ZERO_STEP ? left : ZERO_STEP;
    int rc = RGUARD_FP_NEGERR("wal/segment.zero", "a stretch of a spare segment gets its zeros");
    if (rc != 0) {
        return rc;
    }
    rc = f->disk->ops->zero(f->disk, f->file, step, f->zeroed);
    f->zeroed += step;
    return rc;
}

static int write_header(struct wal_prealloc *f, uint64_t offset)
{
    struct rguard_fp_io io = INJECT_IO(f->block, WAL_BLOCK, offset);
    int fired = RGUARD_FP_IO("wal/segment.header", "one copy of a spare segment's header", 0,
                             rguard__inject_copy(&io));
    return rguard__inject_write(f->disk, f->file, &io, f->block, fired);
}

/* Makes the spare's zeros or its fingerprint table durable. */
static int make_blank(struct wal_prealloc *f)
{
    const struct wal_segment *g = &f->segment;
    if (g->fingerprint_bytes == 0) {
        RGUARD_ASSERT(f->zeroed == g->bytes);
        return f->disk->ops->sync(f->disk, f->file);
    }
    RGUARD_ASSERT(f->old_name == f->fingerprints->sequence);
    return f->disk->ops->write(f->disk, f->file, f->fingerprints->table, g->fingerprint_bytes,
                               rguard__wal_segment_limit(g) - g->first_lsn);
}

/* Completes the spare's contents and writes both headers. The one in the last block is written
 * first, so that a file whose first block is good is complete. */
static int sync_and_seal(struct wal_prealloc *f)
{
    int rc = RGUARD_FP_NEGERR("wal/segment.sync", "a spare segment's zeros become durable");
    if (rc != 0) {
        return rc;
    }
    rc = make_blank(f);
    if (rc != 0) {
        return rc;
    }
    rc = write_header(f, f->segment.bytes - WAL_BLOCK);
    if (rc != 0) {
        return rc;
    }
    return write_header(f, 0);
}

static int name_it(struct wal_prealloc *f)
{
    RGUARD_ASSERT(f->file != NULL);
    if (f->old_name != 0) {
        char from[WAL_NAME_MAX], to[WAL_NAME_MAX];
        rguard__wal_segment_name(f->old_name, from);
        rguard__wal_segment_name(f->segment.sequence, to);
        int rc = RGUARD_FP_NEGERR("wal/segment.rename", "a recycled segment gets its new name");
        if (rc != 0) {
            return rc;
        }
        rc = f->disk->ops->rename(f->disk, from, to);
        if (rc != 0) {
            return rc;
        }
        f->old_name = 0;
    }
    return f->disk->ops->sync_dir(f->disk);
}

static int remove_oldest(struct wal_prealloc *f)
{
    RGUARD_ASSERT(f->freed < f->freed_end);
    uint64_t oldest = f->freed++;
    int rc = RGUARD_FP_NEGERR("wal/segment.remove", "before a segment that is done with goes");
    if (rc == 0) {
        rc = rguard__wal_segment_unlink(f->disk, oldest);
    }
    if (rc != 0 && rc != -ENOENT) {
        return rc;
    }
    /* A file system may free the space of a removed file only when the removal is durable. */
    return f->freed_end - f->freed <= f->syncs_at ? f->disk->ops->sync_dir(f->disk) : 0;
}

static int work(void *user)
{
    struct wal_prealloc *f = &((rguard_wal *)user)->prealloc;
    int rc = 0;
    switch (f->state) {
        case WAL_SPARE_FILE:
            rc = get_file(f);
            break;
        case WAL_SPARE_ZEROS:
            rc = zero(f);
            break;
        case WAL_SPARE_SYNC:
            rc = sync_and_seal(f);
            break;
        case WAL_SPARE_NAME:
            rc = name_it(f);
            break;
        case WAL_SPARE_DISCARD:
            discard(f);
            break;
        case WAL_SPARE_NONE:
        case WAL_SPARE_READY:
            return remove_oldest(f);
    }
    if (rc != 0) {
        discard(f);
    }
    return rc;
}

/* ---- on the log's thread ---- */

/* Records that the log is busy, and whether the disk has space for a pool of old files. */
static void note_activity(rguard_wal *w)
{
    struct wal_prealloc *f = &w->prealloc;
    f->idle_ms = rguard__wal_now_ms(w) + IDLE_MS;
    f->ample_space =
        w->disk->ops->free_bytes == NULL || w->disk->ops->free_bytes(w->disk) >= PLENTY;
}

static void begin(rguard_wal *w)
{
    struct wal_prealloc *f = &w->prealloc;
    RGUARD_ASSERT(f->state == WAL_SPARE_NONE && !f->running);
    struct wal_segment s = {.sequence = 1, .first_lsn = 0, .bytes = w->options.segment_bytes};
    if (w->segments.n > 0) {
        const struct wal_segment *current = current_segment(w);
        s.sequence = current->sequence + 1;
        s.first_lsn = current->first_lsn + current->bytes;
    }
    if (f->waiting && f->need > s.bytes) {
        s.bytes = f->need;
    }
    if (f->segment.sequence == s.sequence) {
        /* No batch has used this salt, and keeping it keeps a seeded run repeatable. */
        s.salt = f->segment.salt;
    } else if (RGUARD_TEST_OFF("new_salt")) {
        s.salt = 1;
    } else {
        rguard__wal_random(w, &s.salt, sizeof s.salt);
    }
    f->segment = s;
    f->zeroed = 0;
    f->recycled = false;
    f->state = WAL_SPARE_FILE;
    note_activity(w);
}

/* Decides whether the file that the spare has got must be zeroed. It need not be if its contents
 * are known, and a batch that waits still fits beside the fingerprint table. */
static void choose_zeros(rguard_wal *w)
{
    struct wal_prealloc *f = &w->prealloc;
    const uint32_t table = rguard__wal_fingerprint_bytes(f->segment.bytes);
    rguard__wal_fingerprints_free(f->fingerprints);
    f->fingerprints = NULL;
    f->recycled = f->old_name != 0;
    if (f->recycled && !(f->waiting && f->need > f->segment.bytes - table)) {
        f->fingerprints = rguard__wal_fingerprints_take(w, f->old_name);
    }
    if (f->fingerprints != NULL) {
        f->segment.fingerprint_bytes = table;
        f->state = WAL_SPARE_SYNC;
    } else {
        f->fingerprints = rguard__wal_fingerprints_new(f->segment.bytes);
        f->state = WAL_SPARE_ZEROS;
    }
    rguard__wal_segment_header(&w->meta, &f->segment, f->block);
}

static void failed(rguard_wal *w, int status)
{
    struct wal_prealloc *f = &w->prealloc;
    w->stats.segment_failures++;
    w->stats.segment_error = status;
    if (f->state == WAL_SPARE_NONE || f->state == WAL_SPARE_READY) {
        return; /* A freed file could not be removed. It stays until the next open. */
    }
    f->error = status;
    f->fails = true;
    f->retry_ms = rguard__wal_now_ms(w) + RETRY_MS;
    f->state = WAL_SPARE_NONE;
}

static void succeeded(rguard_wal *w)
{
    struct wal_prealloc *f = &w->prealloc;
    switch (f->state) {
        case WAL_SPARE_FILE:
            choose_zeros(w);
            break;
        case WAL_SPARE_ZEROS:
            f->state = f->zeroed < f->segment.bytes ? WAL_SPARE_ZEROS : WAL_SPARE_SYNC;
            f->pause_until_ms = rguard__wal_now_ms(w) + PAUSE_MS;
            break;
        case WAL_SPARE_SYNC:
            f->state = WAL_SPARE_NAME;
            break;
        case WAL_SPARE_NAME:
            f->state = WAL_SPARE_READY;
            w->stats.recycled += f->recycled;
            w->stats.segment_error = 0;
            f->fails = false;
            break;
        case WAL_SPARE_DISCARD:
            f->state = WAL_SPARE_NONE;
            break;
        case WAL_SPARE_NONE: /* The job has removed a freed file. */
        case WAL_SPARE_READY:
            break;
    }
}

static void done(void *user, int status)
{
    rguard_wal *w = user;
    w->prealloc.running = false;
    if (status == 0) {
        succeeded(w);
    } else {
        failed(w, status);
    }
    rguard__wal_fingerprints_forget(w, w->prealloc.freed);
}

/* Returns true if the next segment file should be begun: a quarter of the current one is used, or a
 * batch waits. If it were begun sooner, every new log would write a segment of zeros beside its
 * first appends. */
static bool spare_is_due(const rguard_wal *w)
{
    const struct wal_segment *current = current_segment(w);
    return w->prealloc.waiting || (w->end - current->first_lsn) >= current->bytes / 4;
}

/* Returns true while zeroing should pause. At the device, appends have to wait for the zeros, so
 * the zeros are spread out at just twice the pace of the log. The spare is then ready when three
 * quarters of the current segment are used. */
static bool pauses(const rguard_wal *w)
{
    const struct wal_prealloc *f = &w->prealloc;
    const struct wal_segment *current = current_segment(w);
    return f->state == WAL_SPARE_ZEROS && f->zeroed > 0 && !f->waiting && !f->closing &&
           w->end - current->first_lsn < current->bytes / 4 + f->zeroed / 2 &&
           rguard__wal_now_ms(w) < f->pause_until_ms;
}

static bool too_small(const struct wal_prealloc *f)
{
    return f->waiting && f->segment.bytes - f->segment.fingerprint_bytes < f->need;
}

static uint64_t oldest_freed(const struct wal_prealloc *f)
{
    return f->freed > f->free_from ? f->freed : f->free_from;
}

/* Returns how many freed files may be kept for reuse now. */
static uint64_t pool_limit(const rguard_wal *w)
{
    const struct wal_prealloc *f = &w->prealloc;
    const uint64_t now = rguard__wal_now_ms(w);
    if (f->closing || now < f->retry_ms) {
        return 0; /* A pending retry means that the disk is full. */
    }
    const bool busy = now < f->idle_ms;
    return busy && f->ample_space ? MAX(KEEP, POOL_BYTES / w->options.segment_bytes) : KEEP;
}

enum step { STEP_NONE, STEP_BEGIN, STEP_DISCARD, STEP_GO_ON, STEP_REMOVE };

static enum step next_step(const rguard_wal *w)
{
    const struct wal_prealloc *f = &w->prealloc;
    if (w->poisoned != 0 || w->options.read_only || w->damaged) {
        return STEP_NONE;
    }
    bool yields = !f->waiting && rguard__wal_now_ms(w) < f->yields_until_ms;
    if (f->file != NULL && f->state != WAL_SPARE_DISCARD && (too_small(f) || yields)) {
        return STEP_DISCARD;
    }
    if (f->state != WAL_SPARE_NONE && f->state != WAL_SPARE_READY) {
        return pauses(w) ? STEP_NONE : STEP_GO_ON;
    }
    if (f->state == WAL_SPARE_NONE && !f->closing && spare_is_due(w) &&
        (f->waiting || rguard__wal_now_ms(w) >= f->retry_ms)) {
        return STEP_BEGIN;
    }
    return f->free_to - oldest_freed(f) > pool_limit(w) ? STEP_REMOVE : STEP_NONE;
}

void rguard__wal_prealloc_step(rguard_wal *w)
{
    struct wal_prealloc *f = &w->prealloc;
    enum step step = worker_is_busy(w) ? STEP_NONE : next_step(w);
    if (step == STEP_NONE || (f->waiting && f->error != 0)) {
        return;
    }
    if (step == STEP_BEGIN) {
        begin(w);
    }
    if (step == STEP_DISCARD) {
        f->state = WAL_SPARE_DISCARD;
    }
    f->freed = oldest_freed(f);
    f->freed_end = f->free_to;
    f->syncs_at = f->ample_space ? 0 : pool_limit(w);
    f->running = true;
    const struct rguard_disk_ops *ops = w->disk->ops;
    if (ops->background == NULL || ops->background(w->disk, work, done, w) != 0) {
        done(w, work(w)); /* There is no worker, so the job runs here. */
    }
}

int rguard__wal_prealloc_timeout_ms(const rguard_wal *w)
{
    const struct wal_prealloc *f = &w->prealloc;
    if (worker_is_busy(w)) {
        return -1;
    }
    if (pauses(w)) {
        return PAUSE_MS;
    }
    if (f->waiting || next_step(w) != STEP_NONE) {
        return 0;
    }
    uint64_t due = f->idle_ms;
    if (f->state == WAL_SPARE_NONE && spare_is_due(w)) {
        due = f->retry_ms;
    } else if (f->free_to - oldest_freed(f) <= KEEP) {
        return -1;
    }
    uint64_t now = rguard__wal_now_ms(w);
    return now >= due ? 0 : (int)(due - now);
}

int rguard__wal_prealloc_make(rguard_wal *w)
{
    struct wal_prealloc *f = &w->prealloc;
    int rc = 0;
    begin(w);
    while (rc == 0 && f->state != WAL_SPARE_READY) {
        rc = work(w);
        done(w, rc);
    }
    return rc;
}

void rguard_wal_yield(rguard_wal *w)
{
    w = w->shared_log != NULL ? w->shared_log : w;
    if (rguard__wal_claim(w) != 0) {
        return;
    }
    struct wal_prealloc *f = &w->prealloc;
    f->retry_ms = f->yields_until_ms = rguard__wal_now_ms(w) + YIELD_MS;
    rguard__wal_prealloc_step(w);
}

bool rguard__wal_expects_room(const rguard_wal *w)
{
    w = w->shared_log != NULL ? w->shared_log : w;
    const struct wal_prealloc *f = &w->prealloc;
    const bool idle = f->state == WAL_SPARE_NONE || f->state == WAL_SPARE_READY;
    if (f->running ? idle : next_step(w) == STEP_REMOVE) {
        return true;
    }
    return !f->fails && (f->running || pauses(w) || next_step(w) != STEP_NONE);
}

bool rguard__wal_prealloc_ready(const rguard_wal *w, uint64_t need)
{
    const struct wal_prealloc *f = &w->prealloc;
    return !f->running && f->state == WAL_SPARE_READY &&
           f->segment.bytes - f->segment.fingerprint_bytes >= need;
}

int rguard__wal_prealloc_want(rguard_wal *w, uint64_t need)
{
    struct wal_prealloc *f = &w->prealloc;
    f->need = need;
    if (rguard__wal_prealloc_ready(w, need)) {
        f->waiting = false;
        return rguard__wal_segments_reserve(&w->segments);
    }
    if (!f->waiting) {
        f->waiting = true;
        f->error = 0;
        w->stats.segment_waits += !w->deferred; /* A deferred batch has been counted already. */
    }
    if (f->running || f->error == 0) {
        return WAL_WAIT;
    }
    f->waiting = false;
    return f->error;
}

void rguard__wal_prealloc_take(rguard_wal *w, struct wal_segment *segment,
                               struct rguard_file **file)
{
    struct wal_prealloc *f = &w->prealloc;
    RGUARD_ASSERT(!f->running && f->state == WAL_SPARE_READY);
    *segment = f->segment;
    *file = f->file;
    rguard__wal_fingerprints_add(w, f->fingerprints, segment->sequence);
    f->fingerprints = NULL;
    f->file = NULL;
    f->state = WAL_SPARE_NONE;
    f->retry_ms = 0;
}

int rguard__wal_prealloc_adopt(rguard_wal *w, const struct wal_segment *spare)
{
    struct wal_prealloc *f = &w->prealloc;
    RGUARD_TEST_ASSERT(!f->running && f->file == NULL && f->fingerprints == NULL);
    int rc = rguard__wal_segment_open(w->disk, spare->sequence, O_RDWR, &f->file);
    if (rc == 0) {
        f->segment = *spare;
        f->state = WAL_SPARE_READY;
    }
    return rc;
}

void rguard__wal_prealloc_free(rguard_wal *w, uint64_t first, uint64_t end)
{
    RGUARD_ASSERT(first < end && end <= w->meta.first_segment);
    struct wal_prealloc *f = &w->prealloc;
    f->free_from = f->free_to == 0 ? first : f->free_from; /* Later ranges extend the first one. */
    f->free_to = end;
    f->fails = false;
    note_activity(w);
}

/* A spare that was begun is finished, so that the contents of the directory do not depend on how
 * fast the worker was. */
void rguard__wal_prealloc_finish(rguard_wal *w)
{
    w->prealloc.closing = true;
    do {
        rguard__wal_prealloc_step(w);
    } while (w->prealloc.running && w->disk->ops->process(w->disk, 1) > 0);
}

void rguard__wal_prealloc_stop(rguard_wal *w)
{
    struct wal_prealloc *f = &w->prealloc;
    while (f->running && w->disk->ops->process(w->disk, 1) > 0) {
        /* The file belongs to the worker until its job is done. */
    }
    if (f->file != NULL && !f->running) {
        w->disk->ops->close(w->disk, f->file);
    }
}
