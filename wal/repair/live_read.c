/* SPDX-License-Identifier: Apache-2.0 */
/* A live read: a point-in-time view of a log's directory for a backup, while its owner keeps
 * writing.
 *
 *     1. meta is copied into memory            nothing that it promises can be missing later
 *     2. every file is opened and pinned       it outlives its name, and is not recycled
 *     3. the last two segments are copied      only they are still written to
 *
 * The files that a snapshot links may be thousands, and are opened only when they are read. They
 * stay as long as their snapshot is pinned.
 *
 * The blocks of a segment are written once, front to back, and are copied back to front. So if the
 * copy has a block, it has all blocks before it. The reader finds what a crash might have left,
 * with older metadata. The owner never waits. If it wins a race, the reader finds damage and tries
 * again. */
#include "guard/support/testing.h"
#include "wal/disk/data_dir.h"
#include "wal/disk/posix.h"
#include "wal/log/array.h"
#include "wal/repair/repair.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>

#define PIECE (128u * 1024u)

struct pinned_file
{
    char name[64];
    struct rguard_file *file;
    uint64_t bytes;
    /* A copy of the file in memory, or NULL if the file no longer changes and is read from disk. */
    uint8_t *copy;
    bool is_linked; /* True for a linked file, whose struct is freed when it is closed. */
};

struct live_view
{
    struct rguard_disk disk;
    struct rguard_disk *real;
    const char *also;
    struct pinned_file *files;
    size_t n, capacity;
    uint64_t last_segment;
};

/* ---- the view as a read-only disk ---- */

static int open_linked(struct rguard_disk *real, const char *name, struct rguard_file **out)
{
    struct pinned_file *h = calloc(1, sizeof *h);
    const int rc = h != NULL ? real->ops->open(real, name, O_RDONLY, &h->file) : -ENOMEM;
    if (rc != 0) {
        free(h);
        return rc;
    }
    h->bytes = (uint64_t)real->ops->size(real, h->file);
    h->is_linked = true;
    *out = (void *)h;
    return 0;
}

static int view_open(struct rguard_disk *d, const char *name, int flags, struct rguard_file **out)
{
    struct live_view *s = (struct live_view *)d;
    if (flags != O_RDONLY) {
        return -EROFS;
    }
    for (size_t i = 0; i < s->n; i++) {
        if (strcmp(s->files[i].name, name) == 0) {
            *out = (void *)&s->files[i];
            return 0;
        }
    }
    const bool is_linked = strncmp(name, RGUARD_PREFIX_LINKED, strlen(RGUARD_PREFIX_LINKED)) == 0;
    return is_linked ? open_linked(s->real, name, out) : -ENOENT;
}

static void view_close(struct rguard_disk *d, struct rguard_file *f)
{
    struct rguard_disk *real = ((struct live_view *)d)->real;
    struct pinned_file *h = (void *)f;
    if (h != NULL && h->is_linked) {
        real->ops->close(real, h->file);
        free(h);
    }
}

static int64_t view_size(struct rguard_disk *d, struct rguard_file *f)
{
    const struct pinned_file *h = (void *)f;
    (void)d;
    return (int64_t)h->bytes;
}

static int64_t view_read(struct rguard_disk *d, struct rguard_file *f, void *buf, size_t len,
                         uint64_t offset)
{
    struct rguard_disk *real = ((struct live_view *)d)->real;
    const struct pinned_file *h = (void *)f;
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

static int view_list(struct rguard_disk *d, int (*fn)(void *user, const char *name), void *user)
{
    const struct live_view *s = (struct live_view *)d;
    int rc = 0;
    for (size_t i = 0; i < s->n && rc == 0; i++) {
        rc = fn(user, s->files[i].name);
    }
    return rc;
}

static int view_fd(struct rguard_disk *d)
{
    (void)d;
    return -1;
}

static void view_destroy(struct rguard_disk *d)
{
    struct live_view *s = (struct live_view *)d;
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
                                           .open = view_open,
                                           .close = view_close,
                                           .size = view_size,
                                           .read = view_read,
                                           .list = view_list,
                                           .fd = view_fd,
                                           .destroy = view_destroy,
                                           .meta_lags = true};

/* ---- taking the view ---- */

static int pin(struct live_view *s, const char *name)
{
    RGUARD_ASSERT(strlen(name) < sizeof s->files->name);
    struct pinned_file *files = grow_array(s->files, s->n, &s->capacity, sizeof *files);
    if (files == NULL) {
        return -ENOMEM;
    }
    s->files = files;
    struct pinned_file *h = memset(&files[s->n], 0, sizeof *h);
    int rc = s->real->ops->open(s->real, name, O_RDONLY, &h->file);
    if (rc != 0) {
        return rc == -ENOENT ? 0 : rc; /* If the file is needed, the scan will report it missing. */
    }
    s->n++;
    strcpy(h->name, name);
    rguard__posix_pin(h->file);
    int64_t bytes = s->real->ops->size(s->real, h->file);
    h->bytes = (uint64_t)bytes;
    return bytes < 0 ? (int)bytes : 0;
}

static int pin_if_wanted(void *user, const char *name)
{
    struct live_view *s = user;
    uint64_t sequence = rguard__wal_segment_parse(name);
    bool wanted = sequence != 0 || strcmp(name, RGUARD_FILE_JOURNAL) == 0 ||
                  strncmp(name, s->also, strlen(s->also)) == 0;
    s->last_segment = sequence > s->last_segment ? sequence : s->last_segment;
    return wanted && strlen(name) < sizeof s->files->name ? pin(s, name) : 0;
}

static int copy_backwards(struct live_view *s, const char *name)
{
    struct rguard_file *f;
    if (view_open(&s->disk, name, O_RDONLY, &f) != 0) {
        return 0;
    }
    struct pinned_file *h = (void *)f;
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

static int take_view(struct live_view *s, const char *dir)
{
    int rc = rguard__disk_open(dir, "sync", &s->real);
    if (rc == 0) {
        rc = pin(s, RGUARD_FILE_META);
    }
    if (rc == 0) {
        rc = copy_backwards(s, RGUARD_FILE_META);
    }
    if (rc == 0) {
        rc = s->real->ops->list(s->real, pin_if_wanted, s);
    }
    for (uint64_t back = 0; back < 2 && rc == 0; back++) {
        char name[WAL_NAME_MAX];
        rguard__wal_segment_name(s->last_segment - back, name);
        rc = copy_backwards(s, name);
    }
    return rc;
}

int rguard__disk_live(const char *dir, const char *also, struct rguard_disk **out)
{
    struct live_view *s = malloc(sizeof *s);
    if (s == NULL) {
        return -ENOMEM;
    }
    *s = (struct live_view){.disk.ops = &ops, .also = also};
    int rc = take_view(s, dir);
    if (rc != 0) {
        view_destroy(&s->disk);
        return rc;
    }
    *out = &s->disk;
    return 0;
}

int rguard__wal_open_live(const char *dir, const char *also, rguard_wal **out,
                          struct rguard_disk **disk, struct rguard_wal_report *report)
{
    const struct rguard_wal_options options = {.size = sizeof options, .read_only = true};
    struct rguard_disk *view;
    int rc = rguard__disk_live(dir, also, &view);
    rc = rc != 0 ? rc : rguard__wal_open_disk(view, &options, out, report);
    if (rc == 0) {
        *disk = view;
    }
    return rc;
}
