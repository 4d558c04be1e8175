/* SPDX-License-Identifier: Apache-2.0 */
/* Reads files into memory for a scan.
 *
 *     segment k       | walked | in s->buf | being read |          |
 *     segment k + 1   | being read, once k is there |              |
 *
 * While the walk checks one piece, the disk's worker thread reads the next, so that neither waits
 * long for the other. A disk without a worker is read in smaller pieces, which are still in the
 * processor's cache when they are walked.
 *
 * Invariant: s->buf holds the segment from its start up to load.now.loaded, with zeros for what the
 * file lacks and what cannot be read. Only the piece that is being read belongs to the worker.
 * Memory is bounded by the two largest segment files. */
#include "guard/support/testing.h"
#include "wal/recovery/scan.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

/* The worker reads this much at once, so that hand-offs between the threads are rare. */
#define PIECE (2u * 1024u * 1024u)
/* Without a worker, a piece is small enough to stay in the second-level cache. */
#define NEARBY (256u * 1024u)
#define HUGE   (2u * 1024u * 1024u)

/* ---- memory ---- */

/* Allocates a buffer, in huge pages if it is large. Page faults are a tenth of a scan's time
 * otherwise. */
static uint8_t *allocate(uint64_t bytes)
{
    if (bytes < HUGE) {
        return aligned_alloc(WAL_BLOCK, bytes);
    }
    bytes = (bytes + HUGE - 1) / HUGE * HUGE;
    uint8_t *buf = aligned_alloc(HUGE, bytes);
    if (buf != NULL) {
        (void)madvise(buf, bytes, MADV_HUGEPAGE);
    }
    return buf;
}

static bool grow(uint8_t **buf, uint8_t **bad, size_t *have, uint64_t bytes)
{
    if (bytes > *have) {
        free(*buf);
        free(*bad);
        *have = 0;
        *buf = allocate(bytes);
        *bad = malloc(bytes / WAL_SECTOR);
        if (*buf == NULL || *bad == NULL) {
            return false;
        }
        *have = bytes;
    }
    memset(*bad, 0, bytes / WAL_SECTOR);
    return true;
}

/* ---- one piece ---- */

int64_t rguard__wal_load_file(struct wal_scan *s, const char *name, struct rguard_file *f,
                              uint64_t len, uint64_t offset)
{
    RGUARD_ASSERT(!s->load.running);
    s->n_bad = 0;
    int64_t n = -ENOMEM;
    if (grow(&s->buf, &s->bad, &s->buf_bytes, len)) {
        n = rguard__disk_salvage(s->disk, f, s->buf, len, offset, s->bad, &s->n_bad);
    }
    if (n < 0) {
        rguard__wal_scan_failed(s, (int)n, name);
        return n;
    }
    memset(s->buf + n, 0, len - (uint64_t)n);
    return n;
}

/* Reads one piece. This function runs on the worker thread, or on the caller's if there is no
 * worker. */
static int read_piece(void *user)
{
    struct wal_load *l = user;
    struct wal_piece_read *p = &l->piece;
    RGUARD_ASSERT(p->at + p->len <= p->of->bytes);
    uint8_t *buf = p->of->buf + p->at, *bad = p->of->bad + p->at / WAL_SECTOR;
    p->n_bad = 0;
    int64_t n = rguard__disk_salvage(l->disk, p->of->file, buf, p->len, p->at, bad, &p->n_bad);
    if (n >= 0) {
        memset(buf + n, 0, p->len - (size_t)n);
    }
    return n < 0 ? (int)n : 0;
}

static void piece_done(void *user, int status)
{
    struct wal_load *l = user;
    RGUARD_ASSERT(l->running);
    l->running = false;
    /* An error is reported when the piece is needed. */
    l->piece.of->loaded += status == 0 ? l->piece.len : 0;
    l->piece.of->n_bad += l->piece.n_bad;
    l->piece.of->error = status;
}

/* ---- one segment after the other ---- */

static bool threaded(const struct wal_scan *s)
{
    return s->disk->ops->background != NULL && s->load.now.bytes > PIECE;
}

/* Opens the next segment for read-ahead. Errors are ignored here: they are met again, and reported,
 * when the walk reaches that segment. */
static void open_next(struct wal_scan *s)
{
    struct wal_loading *next = &s->load.next;
    size_t k = s->load.k + 1;
    if (s->load.next_tried || k >= s->segments.n) {
        return;
    }
    s->load.next_tried = true;
    char name[WAL_NAME_MAX];
    uint64_t bytes = s->segments.v[k].bytes;
    rguard__wal_segment_name(s->segments.v[k].sequence, name);
    if (grow(&next->buf, &next->bad, &next->buf_bytes, bytes) &&
        s->disk->ops->open(s->disk, name, O_RDONLY, &next->file) == 0) {
        next->bytes = bytes;
    }
}

/* Starts to read the next piece, of this segment or of the following one. */
static void read_on(struct wal_scan *s)
{
    struct wal_load *l = &s->load;
    struct wal_loading *of = &l->now;
    if (of->loaded == of->bytes && threaded(s)) {
        open_next(s);
        of = &l->next;
    }
    if (l->running || of->loaded == of->bytes || of->error != 0) {
        return;
    }
    uint64_t left = of->bytes - of->loaded, most = threaded(s) ? PIECE : NEARBY;
    l->piece = (struct wal_piece_read){
        .of = of, .at = of->loaded, .len = (size_t)(left < most ? left : most)};
    l->running = true;
    if (!threaded(s) || s->disk->ops->background(s->disk, read_piece, piece_done, l) != 0) {
        piece_done(l, read_piece(l));
    }
}

static void wait_for_piece(struct wal_scan *s)
{
    while (s->load.running) {
        int rc = s->disk->ops->process(s->disk, 1);
        if (rc <= 0 && s->load.running) {
            rguard__wal_scan_failed(s, rc < 0 ? rc : -EIO, "reading a segment");
            return;
        }
    }
}

bool rguard__wal_load(struct wal_scan *s, uint64_t upto)
{
    struct wal_loading *now = &s->load.now;
    upto = upto < now->bytes ? upto : now->bytes;
    while (now->loaded < upto && s->error == 0) {
        read_on(s);
        wait_for_piece(s);
        if (now->error != 0) {
            char name[WAL_NAME_MAX];
            rguard__wal_segment_name(s->segments.v[s->load.k].sequence, name);
            rguard__wal_scan_failed(s, now->error, name);
        }
        s->n_bad = now->n_bad;
        if (threaded(s)) {
            read_on(s); /* The next piece is read while this one is walked. */
        }
    }
    return s->error == 0;
}

static void close_loading(struct wal_scan *s, struct wal_loading *i)
{
    if (i->file != NULL) {
        s->disk->ops->close(s->disk, i->file);
    }
    *i = (struct wal_loading){.buf = i->buf, .bad = i->bad, .buf_bytes = i->buf_bytes};
}

void rguard__wal_load_start(struct wal_scan *s, size_t k, struct rguard_file *f)
{
    RGUARD_ASSERT(k < s->segments.n);
    uint64_t bytes = s->segments.v[k].bytes;
    rguard__wal_load_stop(s);
    if (!grow(&s->buf, &s->bad, &s->buf_bytes, bytes)) {
        rguard__wal_scan_failed(s, -ENOMEM, "reading a segment");
        bytes = 0;
    }
    s->n_bad = 0;
    s->load.disk = s->disk;
    s->load.k = k;
    s->load.next_tried = false;
    s->load.now = (struct wal_loading){.file = f, .bytes = bytes, .buf = s->buf, .bad = s->bad};
}

bool rguard__wal_load_ahead(struct wal_scan *s, size_t k)
{
    struct wal_load *l = &s->load;
    if (l->next.file == NULL || k != l->k + 1) {
        return false;
    }
    wait_for_piece(s); /* The running read points into `next`, which is about to move. */
    close_loading(s, &l->now);
    l->now = l->next;
    l->next = (struct wal_loading){.buf = s->buf, .bad = s->bad, .buf_bytes = s->buf_bytes};
    s->buf = l->now.buf;
    s->bad = l->now.bad;
    s->buf_bytes = l->now.buf_bytes;
    s->n_bad = l->now.n_bad;
    l->k = k;
    l->next_tried = false;
    return true;
}

void rguard__wal_load_stop(struct wal_scan *s)
{
    wait_for_piece(s);
    if (!s->load.running) {
        close_loading(s, &s->load.now);
        close_loading(s, &s->load.next);
    }
}

void rguard__wal_load_free(struct wal_scan *s)
{
    if (s->load.running) {
        /* Waiting for the read has failed, and the read may still write to these buffers. */
        return;
    }
    free(s->buf);
    free(s->bad);
    free(s->load.next.buf);
    free(s->load.next.bad);
}
