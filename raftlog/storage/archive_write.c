/* SPDX-License-Identifier: Apache-2.0 */
/* Copies a snapshot or a part of the log from a source into one new file of an archive (archive_write.h). */
#include "raftlog/storage/archive_write.h"

#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <sys/param.h>
#include <sys/statvfs.h>

#define COPY_BYTES (1u << 20)

/* This is a file that is being written. */
struct writing
{
    const struct rguard_source *from;
    struct rguard_backup out;
    struct rguard_snapshot_reader reader;
    const struct rguard_link *link; /* This linked file is being copied. */
};

int rguard__archive_check_space(const struct rguard_archive_writer *w, uint64_t bytes)
{
    struct rguard_archive *a = w->archive;
    struct statvfs disk;
    /* Some file systems, such as ramfs, report no size. */
    if (w->reserve == 0 || statvfs(a->path, &disk) != 0 || disk.f_blocks == 0 ||
        (uint64_t)disk.f_bavail * disk.f_frsize >= w->reserve + bytes) {
        return 0;
    }
    return rguard__fail(a->why, sizeof a->why, -ENOSPC,
                        "%s: has no space for %" PRIu64
                        " more bytes, because the node needs %" PRIu64
                        " MiB free on the same file system. Free some, or move the archive",
                        a->path, bytes, w->reserve >> 20);
}

static int write_file(const struct rguard_archive_writer *w, const char *name, uint64_t bytes,
                      const struct rguard_backup_filler *filler, struct rguard_backup *again)
{
    struct rguard_archive *a = w->archive;
    char path[PATH_MAX];
    int rv = rguard__archive_check_space(w, bytes);
    if (rv != 0) {
        return rv;
    }
    /* An empty path would put a draft into the working directory. */
    const bool fits = rguard__archive_path(a, name, path)[0] != '\0';
    rv = fits ? rguard__backup_write(path, filler, again) : -ENAMETOOLONG;
    return rv == 0 ? 0
                   : rguard__fail(a->why, sizeof a->why, rv, "%s/%s: not written: %s", a->path,
                                  name, rguard_strerror(rv));
}

/* Returns the backup of the state or the entry @first, and the entries up to @last. */
static struct rguard_backup backup_of(const struct rguard_archive_writer *w,
                                      struct rguard_log_end first, struct rguard_log_end last)
{
    return (struct rguard_backup){.observer = w->archive->observer,
                                  .verb = "saved",
                                  .info = {.cluster = w->from->member.cluster,
                                           .node = w->from->node,
                                           .taken_at = w->taken_at,
                                           .snapshot_index = first.index,
                                           .snapshot_term = first.term,
                                           .last_index = last.index,
                                           .last_term = last.term}};
}

static int fill(void *writing, FILE *file)
{
    struct writing *c = writing;
    rguard_stream state = {.read = rguard__reader_read, .user = &c->reader};
    c->out.file = file;
    const int rv = rguard__backup_put_head(&c->out, &state);
    return rv != 0 ? rv : rguard__source_put_entries(c->from, &c->out);
}

/* ---- the log --------------------------------------------------------------------------------- */

int rguard__archive_write_log(const struct rguard_archive_writer *w, enum rguard_archive_kind kind,
                              struct rguard_log_end after, uint64_t last)
{
    const struct rguard_rejection_list *all = &w->from->rejections;
    struct rguard_archive_file f = {.kind = kind, .after = after.index, .last = last};
    for (size_t i = 0; i < all->n; i++) {
        f.has_rejections |= all->each[i].at > f.after && all->each[i].at <= f.last;
    }
    rguard__archive_name(&f);
    const struct rguard_log_end end = {
        last > after.index ? rguard__source_term(w->from, last) : after.term, last};
    struct writing c = {.from = w->from, .out = backup_of(w, after, end)};
    c.out.is_piece = true;
    if (kind == RGUARD_ARCHIVE_TAIL) {
        c.out.mitigations = w->from->mitigations;
        c.out.reading = w->from->reading;
    }
    c.out.total = rguard__source_bytes(w->from, &c.out.info);
    const struct rguard_backup_filler filler = {fill, &c, kind == RGUARD_ARCHIVE_TAIL};
    struct rguard_backup again = {.is_piece = true, .observer = c.out.observer};
    return write_file(w, f.name, c.out.total, &filler, &again);
}

/* ---- a snapshot ------------------------------------------------------------------------------ */

static int fill_linked(void *writing, FILE *file)
{
    struct writing *c = writing;
    uint8_t *piece = malloc(COPY_BYTES);
    /* The reader verifies a file that is read from the beginning of its range, where its name is. */
    c->reader.at = c->link->at;
    int rv = piece != NULL ? rguard__reader_read(&c->reader, NULL,
                                                 c->link->end - c->link->bytes - c->link->at)
                           : -ENOMEM;
    while (rv == 0 && c->reader.at < c->link->end) {
        const size_t len = MIN(COPY_BYTES, c->link->end - c->reader.at);
        rv = rguard__reader_read(&c->reader, piece, len);
        rv = rv != 0 || fwrite(piece, 1, len, file) == len ? rv : -errno;
    }
    free(piece);
    return rv;
}

static bool has_intact(struct rguard_disk *folder, const struct rguard_links *links,
                       const struct rguard_link *link)
{
    struct rguard_link_reader *r = rguard__link_reader_new(folder, RGUARD_PREFIX_SHARED);
    const bool is_intact =
        r != NULL && rguard__link_read(r, links, link->at, NULL, link->end - link->at) == 0;
    rguard__link_reader_free(r);
    return is_intact;
}

/* Copies the linked files that the archive lacks. A copy also mends a damaged one, for all snapshots that link it. */
static int write_linked(const struct rguard_archive_writer *w, struct writing *c)
{
    const struct rguard_backup_filler filler = {fill_linked, c, true};
    const struct rguard_links *links = &c->reader.links;
    struct rguard_archive *a = w->archive;
    struct rguard_disk *folder;
    char name[RGUARD_LINK_NAME_BYTES];
    if (rguard__disk_folder(a->path, &folder) != 0) {
        return rguard__fail(a->why, sizeof a->why, -ENOMEM, "no memory");
    }
    int rv = 0;
    for (size_t i = 0; i < links->n && rv == 0; i++) {
        c->link = &links->each[i];
        rguard__link_name(name, RGUARD_PREFIX_SHARED, c->link);
        rv = has_intact(folder, links, c->link)
                 ? 0
                 : write_file(w, name, c->link->bytes, &filler, NULL);
    }
    folder->ops->destroy(folder);
    c->reader.at = 0;
    return rv;
}

int rguard__archive_write_snapshot(const struct rguard_archive_writer *w,
                                   const struct rguard_offer *offer)
{
    struct rguard_archive *a = w->archive;
    const struct rguard_log_end at = {offer->term, offer->index};
    struct rguard_archive_file f = {
        .kind = RGUARD_ARCHIVE_SNAPSHOT, .is_unconfirmed = !offer->is_confirmed, .last = at.index};
    struct writing c = {.from = w->from, .out = backup_of(w, at, at)};
    rguard__archive_name(&f);
    int rv = rguard__reader_open(&c.reader, w->from->disk, at.index, at.term);
    if (rv != 0) {
        rguard__reader_close(&c.reader);
        return rguard__fail(a->why, sizeof a->why, rv, "%s: %s", w->from->dir, rguard_strerror(rv));
    }
    c.out.info.snapshot_bytes = c.reader.head.bytes;
    c.out.form = c.reader.head.form;
    c.out.recorded = c.reader.head.recorded;
    if (c.reader.links.n > 0) {
        c.out.links = &c.reader.links;
        c.out.linked_bytes = c.reader.head.bytes - c.reader.links.begin;
        rv = write_linked(w, &c);
    }
    c.out.total = rguard__backup_state_left(&c.out);
    const struct rguard_backup_filler filler = {fill, &c, false};
    struct rguard_backup again = {.observer = c.out.observer};
    rv = rv != 0 ? rv : write_file(w, f.name, c.out.total, &filler, &again);
    rguard__reader_close(&c.reader);
    return rv;
}
