/* SPDX-License-Identifier: Apache-2.0 */
/* This file writes the file of a bundle, a part at a time. bundle.c has the steps and the bounds. */
#include "raftlog/replay/bundle_writer.h"

#include "wal/disk/data_dir.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

/* The head of a bundle, or one piece of its snapshot, has fewer bytes than this. */
#define PIECE_BYTES ((1u << 20) + 4096u)

const char *rguard__bundle_draft_path(const struct rguard_bundles *all, uint64_t index,
                                      char path[PATH_MAX])
{
    snprintf(path, PATH_MAX, "%s/" RGUARD_PREFIX_DRAFT "%" PRIu64, all->drafts, index);
    return path;
}

const char *rguard__bundle_final_path(const struct rguard_bundles *all, uint64_t index,
                                      char path[PATH_MAX])
{
    struct rguard_text t = {path, PATH_MAX, 0};
    rguard__text_add(&t, "%s/" RGUARD_PREFIX_BUNDLE, all->dir);
    if (all->node->opt.host != NULL) {
        rguard__text_add(&t, "%" PRIu64 "-", all->node->opt.group);
    }
    rguard__text_add(&t, "%" PRIu64, index);
    return path;
}

int rguard__bundle_open_draft(const struct rguard_bundles *all, struct rguard_backup *b)
{
    char path[PATH_MAX];
    const int fd = open(rguard__bundle_draft_path(all, b->record.index, path),
                        O_WRONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK, 0600);
    if (fd < 0) {
        return -errno;
    }
    b->file = fdopen(fd, "w");
    if (b->file == NULL) {
        close(fd);
        return -ENOMEM;
    }
    const int rv = rguard__backup_put_record(b);
    return rv == 0 && (fflush(b->file) != 0 || ftruncate(fd, (off_t)b->done) != 0) ? -errno : rv;
}

/* ---- on the worker --------------------------------------------------------------------------- */

/* Returns an error unless the bundle may grow by @bytes. Its linked files take no space yet, but
 * will when the engine has dropped them. */
static int check_bounds(const struct rguard_bundle_order *o, uint64_t bytes)
{
    if (o->out.done + o->out.linked_bytes + bytes > o->all->most_bytes) {
        return -EFBIG;
    }
    return rguard__disk_space(o->all->storage) < o->reserve + bytes ? -ENOSPC : 0;
}

int rguard__bundle_open_snapshot(struct rguard_bundle_order *o)
{
    const struct rguard_backup_info *i = &o->out.info;
    return i->snapshot_index != 0 && o->snapshot.file == NULL
               ? rguard__reader_open(&o->snapshot, o->all->node->disk, i->snapshot_index,
                                     i->snapshot_term)
               : 0;
}

static int write_head(struct rguard_bundle_order *o)
{
    const struct rguard_bundles *all = o->all;
    struct rguard_backup_info *i = &o->out.info;
    int rv = rguard__bundle_open_snapshot(o);
    if (rv != 0) {
        return rv;
    }
    i->snapshot_bytes = o->snapshot.head.bytes;
    o->out.form = o->snapshot.head.form;
    o->out.recorded = o->snapshot.head.recorded;
    o->reserve = 2 * (rguard__compaction_needs(o->all->storage, i->snapshot_bytes) + o->others);
    if (o->snapshot.links.n > 0) {
        o->out.links = &o->snapshot.links;
        o->out.linked_bytes = i->snapshot_bytes - o->snapshot.links.begin;
    }
    const uint64_t bytes =
        rguard__backup_state_left(&o->out) + MIN(o->expected, all->most_bytes / 2);
    rv = check_bounds(o, bytes);
    if (rv == 0) {
        (void)rguard__bundles_trim(all->dir, RGUARD_MOST_BUNDLES,
                                   all->most_bytes - bytes - o->out.linked_bytes);
        rv = rguard__bundle_open_draft(o->all, &o->out);
    }
    if (rv == 0 && o->out.links != NULL) {
        char path[PATH_MAX];
        rv = rguard__bundle_link(rguard__bundle_draft_path(o->all, o->out.record.index, path),
                                 all->drafts, &o->snapshot);
    }
    return rv != 0 ? rv : rguard__backup_put_head(&o->out, NULL);
}

static int write_state(struct rguard_bundle_order *o)
{
    rguard_stream state = {.read = rguard__reader_read, .user = &o->snapshot};
    const int rv = check_bounds(o, MIN(PIECE_BYTES, rguard__backup_state_left(&o->out) + 4));
    return rv != 0 ? rv : rguard__backup_put_state(&o->out, &state);
}

static int write_entries(struct rguard_bundle_order *o)
{
    int rv = check_bounds(o, o->used);
    struct rguard_wal_record e;
    for (size_t at = 0; at < o->used && rv == 0; at += sizeof e + e.len) {
        memcpy(&e, o->slice + at, sizeof e);
        e.data = o->slice + at + sizeof e;
        rv = rguard__backup_put_entry(&o->out, &e);
    }
    o->used = 0;
    return rv;
}

static int give_name(struct rguard_bundle_order *o)
{
    const struct rguard_bundles *all = o->all;
    char draft[PATH_MAX], path[PATH_MAX];
    if (fdatasync(fileno(o->out.file)) != 0) {
        return -errno;
    }
    (void)posix_fadvise(fileno(o->out.file), 0, 0, POSIX_FADV_DONTNEED);
    (void)rguard__bundles_trim(all->dir, RGUARD_MOST_BUNDLES - 1,
                               all->most_bytes - o->out.done - o->out.linked_bytes);
    rguard__bundle_draft_path(o->all, o->out.record.index, draft);
    return rguard__bundle_rename(draft,
                                 rguard__bundle_final_path(o->all, o->out.record.index, path));
}

/* Writes the next part of the bundle. Each part is sent to the device at once, so that no sync has
 * much to do. */
static int write_part(struct rguard_bundle_order *o)
{
    const struct rguard_backup *b = &o->out;
    int rv = b->file == NULL                    ? write_head(o)
             : rguard__backup_state_left(b) > 0 ? write_state(o)
                                                : 0;
    const bool has_state = rguard__backup_state_left(b) == 0;
    if (rv == 0 && has_state) {
        rv = write_entries(o);
    }
    if (rv != 0 || fflush(b->file) != 0) {
        return rv != 0 ? rv : -errno;
    }
    (void)sync_file_range(fileno(b->file), 0, 0,
                          SYNC_FILE_RANGE_WAIT_BEFORE | SYNC_FILE_RANGE_WRITE);
    o->finished = has_state && o->collected == b->info.last_index;
    return o->finished ? give_name(o) : 0;
}

void rguard__bundle_close_files(struct rguard_bundle_order *o)
{
    if (o->out.file != NULL) {
        fclose(o->out.file);
        o->out.file = NULL;
    }
    rguard__reader_close(&o->snapshot);
}

/* The files are closed and removed here too, because freeing a large one takes long. */
void rguard__bundle_work(void *order)
{
    struct rguard_bundle_order *o = order;
    char path[PATH_MAX];
    RGUARD_FP_POINT("raftlog/bundle.write", "before a worker writes a part of a bundle");
    o->status = o->status != 0 ? o->status : write_part(o);
    if (o->status != 0) {
        rguard__bundle_unlink(rguard__bundle_draft_path(o->all, o->out.record.index, path));
        (void)unlink(path);
        o->finished = true;
    }
    if (o->finished) {
        rguard__bundle_close_files(o);
    }
}
