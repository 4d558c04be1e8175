/* SPDX-License-Identifier: Apache-2.0 */
/* This file reads a snapshot's linked files as a part of its packed stream, and links them into a
 * folder for a load.
 *
 * The hash of a file only says which file it is. Its contents are verified by their CRC32C, like
 * all else on the disk, and are read past the page cache, where the engine may have a good copy of
 * a bad block. */
#include "guard/support/testing.h"
#include "raftlog/storage/storage.h"
#include "wal/disk/disk.h"

#include <raftguard/crc32c.h>
#include <raftguard/failpoint.h>

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/sendfile.h>
#include <unistd.h>

#define READ_BYTES (1u << 20) /* One read from a file takes this many bytes. */

struct rguard_link_reader
{
    struct rguard_disk *disk;
    char prefix[RGUARD_LINK_NAME_BYTES];
    int status;
    /* This file is open, or NULL. */
    const struct rguard_link *link;
    struct rguard_file *file;
    uint8_t *blocks; /* This buffer holds its bytes from offset @from up to @to. */
    uint64_t from, to;
    /* Its bytes before this offset have been added to @crc. */
    uint64_t checked;
    uint32_t crc;
};

struct rguard_link_reader *rguard__link_reader_new(struct rguard_disk *d, const char *prefix)
{
    uint8_t *blocks = rguard__blocks_alloc(READ_BYTES);
    struct rguard_link_reader *r = blocks != NULL ? malloc(sizeof *r) : NULL;
    if (r == NULL) {
        rguard__blocks_free(blocks);
        return NULL;
    }
    *r = (struct rguard_link_reader){.disk = d, .blocks = blocks};
    snprintf(r->prefix, sizeof r->prefix, "%s", prefix);
    return r;
}

static void close_file(struct rguard_link_reader *r)
{
    if (r->file != NULL) {
        r->disk->ops->close(r->disk, r->file);
    }
    r->file = NULL;
    r->link = NULL;
    r->from = r->to = r->checked = r->crc = 0;
}

void rguard__link_reader_free(struct rguard_link_reader *r)
{
    if (r != NULL) {
        close_file(r);
        rguard__blocks_free(r->blocks);
        free(r);
    }
}

static int open_file(struct rguard_link_reader *r, const struct rguard_link *link)
{
    char name[RGUARD_LINK_NAME_BYTES];
    close_file(r);
    rguard__link_name(name, r->prefix, link);
    const int rv = r->disk->ops->open(r->disk, name, O_RDONLY, &r->file);
    if (rv != 0) {
        return rv;
    }
    r->link = link;
    const int64_t size = r->disk->ops->size(r->disk, r->file);
    return size < 0 ? (int)size : (uint64_t)size == link->bytes ? 0 : RGUARD_ECORRUPT;
}

/* Brings the byte at @offset of the open file into r->blocks. A read that fails with EIO is tried
 * once more, because that error costs the node its state. */
static int fetch(struct rguard_link_reader *r, uint64_t offset)
{
    if (offset >= r->from && offset < r->to) {
        return 0;
    }
    r->from = r->to = offset / DISK_BLOCK * DISK_BLOCK;
    int64_t got = r->disk->ops->read(r->disk, r->file, r->blocks, READ_BYTES, r->from);
    if (got == -EIO) {
        got = r->disk->ops->read(r->disk, r->file, r->blocks, READ_BYTES, r->from);
    }
    if (got < 0 || (uint64_t)got != MIN(READ_BYTES, r->link->bytes - r->from)) {
        return got < 0 ? (int)got : RGUARD_ECORRUPT;
    }
    r->to += (uint64_t)got;
    if (r->checked >= r->from && r->checked < r->to) {
        r->crc = rguard_crc32c(r->crc, r->blocks + (r->checked - r->from), r->to - r->checked);
        r->checked = r->to;
    }
    const bool damaged = r->checked == r->link->bytes && r->crc != r->link->crc;
    return damaged && !RGUARD_TEST_OFF("linked_crc") ? RGUARD_ECORRUPT : 0;
}

/* Reads from offset @at of the snapshot's data, which lies in the range of the open file. Returns
 * how many bytes it has read, at most @len, or an error. */
static int64_t read_some(struct rguard_link_reader *r, uint64_t at, void *buf, size_t len)
{
    uint8_t head[RGUARD_LINK_HEAD_BYTES];
    const struct rguard_link *link = r->link;
    const uint64_t contents = link->end - link->bytes;
    const uint8_t *from;
    if (at < contents) {
        (void)rguard__link_head(head, link);
        from = head + (at - link->at);
        len = MIN(len, contents - at);
    } else {
        const int rv = fetch(r, at - contents);
        if (rv != 0) {
            return rv;
        }
        from = r->blocks + (at - contents - r->from);
        len = MIN(len, r->to - (at - contents));
    }
    if (buf != NULL) {
        memcpy(buf, from, len);
    }
    return (int64_t)len;
}

int rguard__link_read(struct rguard_link_reader *r, const struct rguard_links *l, uint64_t at,
                      void *buf, size_t len)
{
    for (size_t done = 0; r->status == 0 && done < len;) {
        const struct rguard_link *link = rguard__link_at(l, at + done);
        RGUARD_ASSERT(link != NULL);
        int64_t got = link != r->link || at + done == link->at ? open_file(r, link) : 0;
        if (got == 0) {
            got = read_some(r, at + done, buf != NULL ? (uint8_t *)buf + done : NULL, len - done);
        }
        r->status = got < 0 ? (int)got : 0;
        done += got > 0 ? (size_t)got : 0;
    }
    return r->status;
}

bool rguard__may_exist(struct rguard_disk *d, const char *name)
{
    struct rguard_file *f;
    const int rv = d->ops->open(d, name, O_RDONLY, &f);
    if (rv == 0) {
        d->ops->close(d, f);
    }
    return rv != -ENOENT;
}

/* ---- linking --------------------------------------------------------------------------------- */

static int make_link(int from_dir, const char *from, int to_dir, const char *to)
{
    const int rv = RGUARD_FP_NEGERR("raftlog/link", "before a snapshot's file gets another name");
    return rv != 0 || linkat(from_dir, from, to_dir, to, 0) == 0 ? rv : -errno;
}

static int copy(int in, int to_dir, const char *to)
{
    const int out = openat(to_dir, to, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (out < 0) {
        return -errno;
    }
    ssize_t n;
    do {
        n = sendfile(out, in, NULL, READ_BYTES);
    } while (n > 0);
    const int rv = n == 0 && fsync(out) == 0 ? 0 : -errno;
    close(out);
    return rv;
}

int rguard__link_or_copy(int from_dir, const char *from, int to_dir, const char *to)
{
    if (make_link(from_dir, from, to_dir, to) == 0) {
        return 0;
    }
    const int in = openat(from_dir, from, O_RDONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK);
    if (in < 0) {
        return -errno;
    }
    const int rv = copy(in, to_dir, to);
    close(in);
    return rv;
}

uint64_t rguard__give_link(rguard_stream *in, const char *parent, int folder)
{
    struct rguard_snapshot_reader *r = in->user;
    char prefix[RGUARD_LINK_NAME_BYTES], name[RGUARD_LINK_NAME_BYTES], path[PATH_MAX];
    const struct rguard_link *link = rguard__link_at(&r->links, r->at);
    if (link == NULL || link->at != r->at || !rguard__patterns_match(in->immutable, link->name)) {
        return 0;
    }
    rguard__link_prefix(prefix, r->head.index, r->head.term);
    rguard__link_name(name, prefix, link);
    if (snprintf(path, sizeof path, "%s/%s", parent, name) >= (int)sizeof path ||
        make_link(AT_FDCWD, path, folder, link->name) != 0) {
        return 0;
    }
    r->at = link->end;
    return link->end - link->at;
}
