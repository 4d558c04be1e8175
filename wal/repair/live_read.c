/* SPDX-License-Identifier: Apache-2.0 */
/* A live read: a point-in-time view of a log's directory for a backup, while its owner keeps
 * writing.
 *
 *     1. meta is copied into memory            nothing that it promises can be missing later
 *     2. every file is opened and pinned       it outlives its name, and is not recycled
 *     3. the last two segments are copied      only they are still written to
 *
 * The blocks of a segment are written once, front to back, and are copied back to front. So if the
 * copy has a block, it has all blocks before it. The reader finds what a crash might have left,
 * with older metadata. The owner never waits. If it wins a race, the reader finds damage and tries
 * again. */
#include "wal/disk/posix.h"
#include "wal/log/array.h"
#include "wal/repair/repair.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>

#define PIECE (128u * 1024u)

struct held
{
    char name[64];
    struct rguard_file *file;
    uint64_t bytes;
    /* A copy of the file in memory, or NULL if the file no longer changes and is read from disk. */
    uint8_t *copy;
};

struct still
{
    struct rguard_disk disk;
    struct rguard_disk *real;
    const char *also;
    struct held *files;
    size_t n, capacity;
    uint64_t last_segment;
};

/* ---- the view as a read-only disk ---- */

static int still_open(struct rguard_disk *d, const char *name, int flags, struct rguard_file **out)
{
    struct still *s = (struct still *)d;
    if (flags != O_RDONLY) {
        return -EROFS;
    }
    for (size_t i = 0; i < s->n; i++) {
        if (strcmp(s->files[i].name, name) == 0) {
            *out = (void *)&s->files[i];
            return 0;
        }
    }
    return -ENOENT;
}

static void still_close(struct rguard_disk *d, struct rguard_file *f)
{
    (void)d;
    (void)f;
}

static int64_t still_size(struct rguard_disk *d, struct rguard_file *f)
{
    const struct held *h = (void *)f;
    (void)d;
    return (int64_t)h->bytes;
}

static int64_t still_read(struct rguard_disk *d, struct rguard_file *f, void *buf, size_t len,
                          uint64_t offset)
{
    struct rguard_disk *real = ((struct still *)d)->real;
    const struct held *h = (void *)f;
    if (h->copy == NULL) {
        return real->ops->read(real, h->file, buf, len, offset);
    }
    if (offset >= h->bytes) {
        return 0;
    }
    len = len < h->bytes - offset ? len : h->bytes - offset;
    memcpy(buf, h->copy + offset, len);
    return (int64_t)len;
}

static int still_list(struct rguard_disk *d, int (*fn)(void *user, const char *name), void *user)
{
    const struct still *s = (struct still *)d;
    int rc = 0;
    for (size_t i = 0; i < s->n && rc == 0; i++) {
        rc = fn(user, s->files[i].name);
    }
    return rc;
}

static int still_fd(struct rguard_disk *d)
{
    (void)d;
    return -1;
}

static void still_destroy(struct rguard_disk *d)
{
    struct still *s = (struct still *)d;
    for (size_t i = 0; i < s->n; i++) {
        s->real->ops->close(s->real, s->files[i].file);
        free(s->files[i].copy);
    }
    if (s->real != NULL) {
        s->real->ops->destroy(s->real);
    }
    free(s->files);
    free(s);
}

static const struct rguard_disk_ops ops = {.name = "still",
                                           .open = still_open,
                                           .close = still_close,
                                           .size = still_size,
                                           .read = still_read,
                                           .list = still_list,
                                           .fd = still_fd,
                                           .destroy = still_destroy,
                                           .meta_lags = true};

/* ---- taking the view ---- */

static int hold(struct still *s, const char *name)
{
    struct held *files = room_for_one(s->files, s->n, &s->capacity, sizeof *files);
    if (files == NULL) {
        return -ENOMEM;
    }
    s->files = files;
    struct held *h = memset(&files[s->n], 0, sizeof *h);
    int rc = s->real->ops->open(s->real, name, O_RDONLY, &h->file);
    if (rc != 0) {
        return rc == -ENOENT ? 0 : rc; /* If the file is needed, the scan will report it missing. */
    }
    s->n++;
    strcpy(h->name, name);
    if (!RGUARD_TEST_OFF("hold")) {
        rguard__posix_hold(h->file);
    }
    int64_t bytes = s->real->ops->size(s->real, h->file);
    h->bytes = (uint64_t)bytes;
    return bytes < 0 ? (int)bytes : 0;
}

static int hold_if_wanted(void *user, const char *name)
{
    struct still *s = user;
    uint64_t sequence = rguard__wal_segment_parse(name);
    bool wanted = sequence != 0 || strcmp(name, "repair") == 0 ||
                  strncmp(name, s->also, strlen(s->also)) == 0;
    s->last_segment = sequence > s->last_segment ? sequence : s->last_segment;
    return wanted && strlen(name) < sizeof s->files->name ? hold(s, name) : 0;
}

static int copy_backwards(struct still *s, const char *name)
{
    struct rguard_file *f;
    if (still_open(&s->disk, name, O_RDONLY, &f) != 0) {
        return 0;
    }
    struct held *h = (void *)f;
    size_t at = (h->bytes / PIECE + 1) * PIECE;
    h->copy = h->bytes <= WAL_SEGMENT_MAX ? aligned_alloc(WAL_BLOCK, at) : NULL;
    if (h->copy == NULL) {
        return -ENOMEM;
    }
    while (at > 0) {
        at -= PIECE;
        int64_t got = s->real->ops->read(s->real, h->file, h->copy + at, PIECE, at);
        if (got < 0) {
            return (int)got;
        }
        memset(h->copy + at + got, 0, PIECE - (size_t)got);
    }
    return 0;
}

static int stand_still(struct still *s, const char *dir)
{
    int rc = rguard__disk_open(dir, "sync", &s->real);
    if (rc == 0) {
        rc = hold(s, "meta");
    }
    if (rc == 0) {
        rc = copy_backwards(s, "meta");
    }
    if (rc == 0) {
        rc = s->real->ops->list(s->real, hold_if_wanted, s);
    }
    for (uint64_t back = 0; back < 2 && rc == 0; back++) {
        char name[WAL_NAME_MAX];
        rguard__wal_segment_name(s->last_segment - back, name);
        rc = copy_backwards(s, name);
    }
    return rc;
}

int rguard__wal_open_still(const char *dir, const char *also, rguard_wal **out,
                           struct rguard_disk **disk, struct rguard_wal_report *report)
{
    const struct rguard_wal_options options = {.size = sizeof options, .read_only = true};
    struct still *s = malloc(sizeof *s);
    if (s == NULL) {
        return -ENOMEM;
    }
    *s = (struct still){.disk.ops = &ops, .also = also};
    int rc = stand_still(s, dir);
    if (rc != 0) {
        still_destroy(&s->disk);
        return rc;
    }
    rc = rguard__wal_open_disk(&s->disk, &options, out, report);
    if (rc == 0) {
        *disk = &s->disk;
    }
    return rc;
}
