/* SPDX-License-Identifier: Apache-2.0 */
/* Takes a backup of a cluster. The node keeps no log for the tool, so the entries are fetched first, and wait in a
 * scratch file while the snapshot travels.
 *
 * Invariant: the backup ends at a commit index that a quorum has confirmed after the command began. */
#include "guard/support/support.h"
#include "raftlog/tool/backup/backup.h"

#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <unistd.h>

#define PAUSE_MS 200u

struct saving
{
    const char *file;
    struct rguard_saving_options how;
    struct rguard_source from;
    struct rguard_snapshot_reader reader;
    struct rguard_backup out;
    FILE *log; /* This has the entries, as a piece. */
    uint64_t log_bytes;
    uint64_t unreadable; /* The snapshot at this index has failed in an earlier attempt. */
    bool has_written;    /* True once the stream has a part of the backup. */
    bool
        is_hopeless; /* True if the fault lies with the file, so that no further attempt would help. */
};

static uint64_t now_ms(void)
{
    return rguard__clock_ns(CLOCK_MONOTONIC) / 1000000;
}

static int cannot_write(struct saving *s, const char *what, int rv)
{
    s->is_hopeless = true;
    return rguard__source_fail(&s->from, rv, "%s: not written: %s", what, rguard_strerror(rv));
}

/* Explains the error @rv of the snapshot's reader, unless the source has. */
static int cannot_read(struct saving *s, int rv)
{
    if (s->from.error != 0) {
        return rv;
    }
    s->unreadable = s->out.info.snapshot_index;
    return rguard__source_fail(&s->from, rv,
                               "%s: its snapshot at %" PRIu64
                               " is damaged, or was removed while it was read",
                               s->from.dir, s->unreadable);
}

/* Sets *@out to the state with which the backup begins, which may be the empty one. */
static int choose(struct saving *s, struct rguard_offer *out)
{
    struct rguard_source *from = &s->from;
    struct rguard_offers offers;
    /* The commit index is confirmed after the list, so that no snapshot is newer. */
    int rv = rguard__source_offers(from, &offers);
    rv = rv != 0 ? rv : from->ops->advance(from, from->committed);
    bool has_one = from->base == 0;
    *out = (struct rguard_offer){.index = 0};
    for (size_t i = 0; rv == 0 && i < offers.n; i++) {
        const struct rguard_offer *o = &offers.each[i];
        const bool fits =
            o->index >= from->base && o->index <= from->committed && o->index != s->unreadable;
        if (fits && (!has_one || s->how.start == RGUARD_FROM_NEWEST)) {
            *out = *o;
            has_one = true;
        }
    }
    return rv != 0 || has_one
               ? rv
               : rguard__source_fail(
                     from, RGUARD_EREFUSED,
                     "%s: has no intact, confirmed snapshot with which a restore could begin",
                     from->dir);
}

static int open_snapshot(struct saving *s)
{
    const struct rguard_source *from = &s->from;
    struct rguard_offer base;
    int rv = choose(s, &base);
    if (rv != 0) {
        return rv;
    }
    s->out =
        (struct rguard_backup){.observer = s->how.observer,
                               .verb = "saved",
                               .mitigations = from->mitigations,
                               .reading = from->reading,
                               .info = {.cluster = from->member.cluster,
                                        .node = from->node,
                                        .taken_at = from->contact.at,
                                        .snapshot_index = base.index,
                                        .snapshot_term = base.term,
                                        .last_index = from->committed,
                                        .last_term = rguard__source_term(from, from->committed)}};
    rv = base.index != 0 ? rguard__reader_open(&s->reader, from->disk, base.index, base.term) : 0;
    return rv == 0 ? 0 : cannot_read(s, rv);
}

static int put_entry(void *backup, const struct rguard_wal_record *e)
{
    return rguard__backup_put_entry(backup, e);
}

static int fetch_entry(struct saving *s, uint64_t index, struct rguard_backup *piece)
{
    struct rguard_wal_record e;
    int rv = rguard__source_read(&s->from, index, &e);
    const uint64_t rejected = rv == 0 ? rguard__rejected_by(&e) : 0;
    if (rejected != 0 && rejected <= piece->info.snapshot_index) {
        s->unreadable = piece->info.snapshot_index;
        rv = rguard__source_fail(&s->from, RGUARD_EREFUSED,
                                 "%s: its snapshot contains entry %" PRIu64
                                 ", which has been rejected since",
                                 s->from.dir, rejected);
    } else if (rv == 0 && (rv = rguard__backup_put_entry(piece, &e)) != 0) {
        rv = cannot_write(s, "the scratch file for the log", rv);
    }
    free((void *)e.data);
    return rv;
}

static int fetch_log(struct saving *s)
{
    const int fd = bk_scratch_file(s->how.stream == NULL ? s->file : NULL);
    s->log = fd >= 0 ? fdopen(fd, "w+") : NULL;
    if (s->log == NULL) {
        return cannot_write(s, "the scratch file for the log", fd < 0 ? fd : -ENOMEM);
    }
    struct rguard_backup piece = {.is_piece = true,
                                  .observer = s->how.observer,
                                  .verb = "fetched",
                                  .file = s->log,
                                  .info = s->out.info};
    int rv = rguard__backup_put_head(&piece, NULL);
    for (uint64_t i = piece.info.snapshot_index + 1; i <= piece.info.last_index && rv == 0; i++) {
        rv = fetch_entry(s, i, &piece);
    }
    if (s->from.error == 0 && (rv != 0 || fflush(s->log) != 0)) {
        return cannot_write(s, "the scratch file for the log", rv != 0 ? rv : -errno);
    }
    s->log_bytes = piece.done;
    return rv;
}

static int fill(void *saving, FILE *file)
{
    struct saving *s = saving;
    rguard_stream state = {.read = rguard__reader_read, .user = &s->reader};
    struct rguard_backup piece = {.is_piece = true, .file = s->log, .left = s->log_bytes};
    const struct rguard_backup_sink sink = {.user = &s->out, .entry = put_entry};
    s->out.file = file;
    s->out.info.snapshot_bytes = s->reader.head.bytes;
    s->out.form = s->reader.head.form;
    s->out.recorded = s->reader.head.recorded;
    s->out.total = s->reader.head.bytes + s->log_bytes;
    s->has_written = s->how.stream != NULL;
    const int rv = rguard__backup_put_head(&s->out, &state);
    if (rv != 0) {
        return state.status != 0 ? cannot_read(s, rv) : rv;
    }
    rewind(s->log);
    return rguard__backup_read(&piece, &sink);
}

static int attempt(struct saving *s, const struct rguard_origin *origin)
{
    const struct rguard_backup_filler filler = {.fill = fill, .user = s};
    int rv = origin->open(origin->user, &s->from);
    s->is_hopeless = rv == -EINVAL;
    rv = rv != 0 ? rv : open_snapshot(s);
    rv = rv != 0 ? rv : fetch_log(s);
    rv = rv != 0 ? rv : rguard__backup_store(s->file, &s->how, &filler);
    return rv != 0 && s->from.error == 0 ? cannot_write(s, s->file, rv) : rv;
}

int bk_save(const struct rguard_origin *origin, const char *file, struct rguard_saving_options how,
            uint64_t patience_ms, struct rguard_backup_info *info, char *errmsg, size_t cap)
{
    struct saving s = {.file = file, .how = how};
    if (how.stream == NULL && eaccess(file, F_OK) == 0) {
        return rguard__fail(errmsg, cap, -EEXIST, "%s: exists, and is left alone", file);
    }
    for (const uint64_t until_ms = now_ms() + patience_ms;; (void)usleep(PAUSE_MS * 1000)) {
        const int rv = rguard__fail(errmsg, cap, attempt(&s, origin), "%s", s.from.why);
        rguard__reader_close(&s.reader);
        rguard__source_close(&s.from);
        if (s.log != NULL) {
            (void)fclose(s.log);
        }
        s.log = NULL;
        if (rv == 0) {
            rguard__backup_copy_info(s.out.info, info);
        }
        /* A pipe cannot take back what it has been given. */
        if (rv == 0 || s.is_hopeless || s.has_written || now_ms() >= until_ms) {
            return rv;
        }
    }
}
