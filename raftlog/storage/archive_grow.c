/* SPDX-License-Identifier: Apache-2.0 */
/* Writes a piece of an archive's log that grows (archive_grow.h). */
#include "raftlog/storage/archive_grow.h"

#include "guard/support/testing.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <unistd.h>

static int fail(struct rguard_archive *a, const struct rguard_growing *g, int rv)
{
    return rv == 0 ? 0
                   : rguard__fail(a->why, sizeof a->why, rv, "%s/%s: not written: %s", a->path,
                                  g->file.name, rguard_strerror(rv));
}

static int sync_stream(FILE *stream)
{
    return fflush(stream) == 0 && fdatasync(fileno(stream)) == 0 ? 0 : -errno;
}

/* Writes the head for g->file at the stream's position. */
static int put_head(const struct rguard_growing *g)
{
    struct rguard_backup b = {.is_piece = true,
                              .has_rounds = true,
                              .is_followed = g->file.is_followed,
                              .file = g->stream,
                              .info = g->file.info};
    return rguard__backup_put_head(&b, NULL);
}

/* Creates the hidden file for the piece that begins with @round. */
static int begin(struct rguard_growing *g, const struct rguard_archive_writer *w,
                 const struct rguard_round *round, uint64_t term, uint64_t last_term)
{
    char path[PATH_MAX];
    g->file = (struct rguard_archive_file){.kind = RGUARD_ARCHIVE_PIECE,
                                           .is_open = true,
                                           .is_followed = w->follows,
                                           .after = round->after,
                                           .last = round->after,
                                           .info = {.cluster = w->from->member.cluster,
                                                    .node = w->from->node,
                                                    .taken_at = round->taken_at,
                                                    .snapshot_index = round->after,
                                                    .snapshot_term = term,
                                                    .last_index = round->last,
                                                    .last_term = last_term}};
    rguard__archive_name(&g->file);
    /* An empty path would put a draft into the working directory. */
    const bool fits = rguard__archive_path(w->archive, g->file.name, path)[0] != '\0';
    const int fd = fits ? rguard__backup_draft(path, g->path) : -ENAMETOOLONG;
    if (fd < 0) {
        return fd;
    }
    g->is_hidden = true;
    g->stream = fdopen(fd, "w");
    if (g->stream == NULL) {
        close(fd);
        return -ENOMEM;
    }
    return put_head(g);
}

static int put_round(struct rguard_growing *g, const struct rguard_round *round,
                     const struct rguard_wal_record *entries)
{
    struct rguard_backup b = {.file = g->stream, .info = g->file.info};
    int rv = rguard__backup_put_round(&b, round);
    for (uint64_t i = 0; i < round->last - round->after && rv == 0; i++) {
        rv = rguard__backup_put_entry(&b, &entries[i]);
    }
    if (rv == 0) {
        rv = RGUARD_FP_NEGERR("raftlog/backup.round", "before a round of an archive is synced");
    }
    if (rv == 0 && fflush(g->stream) != 0) {
        return -errno;
    }
    return rv != 0 || g->is_hidden ? rv : sync_stream(g->stream);
}

int rguard__growing_add(struct rguard_growing *g, const struct rguard_archive_writer *w,
                        const struct rguard_round *round, uint64_t term,
                        const struct rguard_wal_record *entries)
{
    struct rguard_archive_file *f = &g->file;
    const size_t n = round->last - round->after;
    uint64_t bytes = RGUARD_ROUND_BYTES;
    bool rejects = false;
    for (size_t i = 0; i < n; i++) {
        bytes += RGUARD_BACKUP_ENTRY_OVERHEAD + entries[i].len;
        rejects |= rguard__rejected_by(&entries[i]) != 0;
    }
    int rv = rguard__archive_check_space(w, bytes);
    if (rv != 0) {
        return rv;
    }
    rv = g->stream == NULL ? begin(g, w, round, term, entries[n - 1].term) : 0;
    RGUARD_ASSERT(n > 0 && f->last == round->after);
    rv = rv != 0 ? rv : put_round(g, round, entries);
    if (rv != 0) {
        rguard__growing_close(g);
        return fail(w->archive, g, rv);
    }
    f->info.last_index = f->last = round->last;
    f->info.last_term = entries[n - 1].term;
    f->info.taken_at = round->taken_at;
    f->has_rejections |= rejects;
    f->bytes = (uint64_t)ftello(g->stream);
    return 0;
}

static int rename_to_name(struct rguard_growing *g, const struct rguard_archive *a)
{
    char path[PATH_MAX];
    const int rv =
        rguard__backup_give_name(g->path, rguard__archive_path(a, g->file.name, path), false);
    if (rv == 0) {
        g->is_hidden = false;
        strcpy(g->path, path);
    }
    return rv;
}

int rguard__growing_show(struct rguard_growing *g, struct rguard_archive *a)
{
    if (!g->is_hidden) {
        return 0;
    }
    const int rv = sync_stream(g->stream);
    return fail(a, g, rv != 0 ? rv : rename_to_name(g, a));
}

/* Cuts a torn round off, has the head name the last entry, and reads all of it back. */
static int finish(struct rguard_growing *g)
{
    const int fd = fileno(g->stream);
    struct rguard_backup again = {.is_piece = true};
    if (fflush(g->stream) != 0 || ftruncate(fd, (off_t)g->file.bytes) != 0 || fsync(fd) != 0) {
        return -errno;
    }
    rewind(g->stream);
    int rv = put_head(g);
    rv = rv != 0 ? rv : sync_stream(g->stream);
    /* The check must read from the device. */
    (void)posix_fadvise(fd, 0, 0, POSIX_FADV_DONTNEED);
    return rv != 0 ? rv : rguard__backup_read_file(&again, g->path, NULL, NULL, 0);
}

int rguard__growing_complete(struct rguard_growing *g, struct rguard_archive *a)
{
    if (g->stream == NULL) {
        return 0;
    }
    int rv = finish(g);
    if (rv == 0) {
        g->file.is_open = false;
        rguard__archive_name(&g->file);
        rv = rename_to_name(g, a);
    }
    /* A hidden piece may have fetched again just what the archive has. */
    rv = rv == -EEXIST && g->is_hidden ? 0 : rv;
    rguard__growing_close(g);
    return fail(a, g, rv);
}

void rguard__growing_close(struct rguard_growing *g)
{
    if (g->stream != NULL) {
        (void)fclose(g->stream);
    }
    if (g->is_hidden) {
        (void)unlink(g->path);
    }
    g->stream = NULL;
    g->is_hidden = false;
}

int rguard__archive_complete_open(struct rguard_archive *a)
{
    int rv = 0;
    FOR_EACH_FILE (f, a) {
        if (rv == 0 && f->is_open && f->error == 0) {
            struct rguard_growing g = {.file = *f};
            g.stream = fopen(rguard__archive_path(a, f->name, g.path), "r+e");
            rv = g.stream != NULL ? rguard__growing_complete(&g, a) : fail(a, &g, -errno);
        }
    }
    return rv;
}
