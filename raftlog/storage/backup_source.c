/* SPDX-License-Identifier: Apache-2.0 */
/* Reads a node's directory for a backup or an archive (backup_source.h). */
#include "raftlog/storage/backup_source.h"

#include "guard/support/support.h"
#include "raftlog/storage/group.h"
#include "raftlog/trouble/record.h"
#include "wal/disk/data_dir.h"
#include "wal/disk/disk.h"
#include "wal/log/commit_mark.h"
#include "wal/log/segment.h"
#include "wal/repair/member.h"

#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

/* A contact is current for this many ms. */
#define CURRENT_MS (2 * RGUARD_CONTACT_MS)
/* A running node is asked for a current contact so many times, with this pause. */
#define LOOKS    30u
#define PAUSE_MS 100u
/* A node with an empty state needs so many free bytes. */
#define LEAST_RESERVE (32u << 20)

static int stat_in(const char *dir, const char *name, struct stat *st)
{
    char path[PATH_MAX];
    if (snprintf(path, sizeof path, "%s/%s", dir, name) >= (int)sizeof path) {
        return -ENAMETOOLONG;
    }
    return stat(path, st) == 0 ? 0 : -errno;
}

/* ---- the contact with a quorum --------------------------------------------------------------- */

/* Returns when a node that has stopped last wrote to @dir. The folder of a group has no metadata. */
static uint64_t last_write(const char *dir)
{
    struct stat st;
    const bool is_known = stat_in(dir, RGUARD_FILE_META, &st) == 0 || stat(dir, &st) == 0;
    return is_known ? (uint64_t)st.st_mtime : 0;
}

struct rguard_contact rguard__source_contact_now(const char *dir)
{
    const bool runs = rguard__member_runs(dir, rguard__wal_shows_writer);
    uint64_t ms;
    const bool is_recorded = rguard__contact_read(dir, &ms);
    const uint64_t now_ms = rguard__clock_ns(CLOCK_REALTIME) / 1000000;
    /* A group of a host records no contact, nor does a node of 0.9. */
    if (!is_recorded) {
        return (struct rguard_contact){runs ? now_ms / 1000 : last_write(dir), runs, runs};
    }
    return (struct rguard_contact){ms / 1000, runs,
                                   runs && ms <= now_ms && now_ms - ms < CURRENT_MS};
}

struct rguard_contact rguard__source_contact(const char *dir)
{
    struct rguard_contact c = rguard__source_contact_now(dir);
    for (unsigned i = 0; i < LOOKS && c.runs && !c.is_current; i++) {
        (void)usleep(PAUSE_MS * 1000);
        c = rguard__source_contact_now(dir);
    }
    return c;
}

int rguard__source_check_contact(const char *dir, struct rguard_contact contact, char *errmsg,
                                 size_t cap)
{
    if (contact.is_current) {
        return 0;
    }
    return rguard__fail(
        errmsg, cap, RGUARD_EREFUSED,
        "%s: its node %s, so the newest writes may be missing; back up another member", dir,
        contact.runs ? "hears no quorum, or lags behind it" : "does not run");
}

/* ---- the log --------------------------------------------------------------------------------- */

static int find_rejections(struct rguard_source *s)
{
    uint8_t bytes[RGUARD_REJECTION_BYTES];
    struct rguard_wal_record e;
    int rv = 0;
    for (uint64_t i = s->base + 1; i <= s->last && rv == 0; i++) {
        if (rguard_wal_stat(s->wal, i, &e) == 0 && e.type == RAFT_BARRIER &&
            e.len == sizeof bytes) {
            rv = rguard_wal_read(s->wal, i, &e, bytes, sizeof bytes);
            e.data = bytes;
            rv = rv != 0 ? rv : rguard__rejection_list_add(&s->rejections, &e);
        }
    }
    return rv;
}

/* The last entry of a snapshot is committed too, which matters where the commit mark lags or is not stored. */
static void find_committed(struct rguard_source *s)
{
    const struct rguard_commit_mark mark = rguard__wal_commit_mark(s->wal);
    struct listing l = {.n = 0};
    s->committed = rguard__source_continues(s, mark.index, mark.term) ? mark.index : s->base;
    (void)rguard__snapshots_list(s->disk, &l);
    for (const struct found *f = l.files; f < l.files + l.n; f++) {
        if (rguard__source_continues(s, f->index, f->term)) {
            s->committed = MAX(s->committed, f->index);
        }
    }
}

/* The states may have differed long before the tie. So, as in the node's own rebuild, only the oldest counts. */
static void find_contested(struct rguard_source *s)
{
    const uint64_t tied = rguard__marker_in(s->dir, RGUARD_MARKER_TIED);
    struct listing l = {.n = 0};
    s->contested = tied == 0 ? UINT64_MAX : s->base == 0 ? 1 : tied;
    (void)rguard__snapshots_list(s->disk, &l);
    for (const struct found *f = l.files; tied != 0 && f < l.files + l.n; f++) {
        if (rguard__source_continues(s, f->index, f->term)) {
            s->contested = MIN(s->contested, f->index + 1);
        }
    }
}

/* A table that cannot be read is left out, as the node would leave it. */
void rguard__source_find_notes(struct rguard_source *s)
{
    struct rguard_disk *folder;
    void *bytes;
    size_t len;
    s->reading = (struct rguard_reading){rguard__marker_in(s->dir, RGUARD_MARKER_TIMED),
                                         rguard__marker_in(s->dir, RGUARD_MARKER_UNTIMED)};
    if (rguard__disk_folder(s->dir, &folder) != 0) {
        return;
    }
    if (rguard__disk_read_file(folder, RGUARD_FILE_MITIGATIONS, sizeof s->mitigations, &bytes,
                               &len) == 0) {
        (void)rguard__mitigations_read(bytes, len, &s->mitigations);
        free(bytes);
    }
    folder->ops->destroy(folder);
}

int rguard__source_open(struct rguard_source *s, const char *dir, char *errmsg, size_t cap)
{
    struct rguard_wal_report report = {.size = sizeof report};
    struct stat fence;
    *s = (struct rguard_source){.dir = dir, .member.size = sizeof s->member};
    if (rguard__half_restored(dir)) {
        return rguard__fail(errmsg, cap, RGUARD_EREFUSED, "%s: " RGUARD_HALF_RESTORED, dir);
    }
    /* Its commands have no envelopes, and a restore would not make a directory for its program. */
    if (stat_in(dir, RGUARD_FILE_FENCE, &fence) == 0) {
        return rguard__fail(errmsg, cap, RGUARD_EREFUSED,
                            "%s: a program for raft_uv has no such backups. Stop the node, and "
                            "copy its data with: rguard-wal export %s --raft-uv FOLDER",
                            dir, dir);
    }
    int rv = rguard__member_log_live(dir, &s->wal, &s->disk, &report);
    if (rv != 0) {
        return rguard__fail(errmsg, cap, rv, "%s: %s%s", dir,
                            report.message[0] != '\0' ? report.message : rguard_strerror(rv),
                            rv == -EACCES ? "; run this as the node's user" : "");
    }
    rguard_wal_member_get(s->wal, &s->member);
    if (s->member.returning != 0 || report.last_index == 0 || report.node_id == 0) {
        return rguard__fail(
            errmsg, cap, RGUARD_EREFUSED,
            "%s: this member is recovering, or has not joined yet, and may lack entries; "
            "try again later, or back up another member",
            dir);
    }
    s->node = report.node_id;
    s->base = report.base_index;
    s->last = report.last_index;
    find_committed(s);
    find_contested(s);
    rguard__source_find_notes(s);
    rv = find_rejections(s);
    return rv == 0 ? 0 : rguard__fail(errmsg, cap, rv, "%s: %s", dir, rguard_strerror(rv));
}

int rguard__source_open_patiently(struct rguard_source *s, const char *dir, char *errmsg,
                                  size_t cap)
{
    int rv = rguard__source_open(s, dir, errmsg, cap);
    for (int i = 1; i < RGUARD_SOURCE_ATTEMPTS && rv != 0 && rv != RGUARD_EREFUSED; i++) {
        rguard__source_close(s);
        rv = rguard__source_open(s, dir, errmsg, cap);
    }
    return rv;
}

void rguard__source_close(struct rguard_source *s)
{
    if (s->ops != NULL) {
        s->ops->close(s);
    }
    free(s->rejections.each);
    (void)rguard_wal_close(s->wal);
    *s = (struct rguard_source){.wal = NULL};
}

int rguard__source_fail(struct rguard_source *s, int rv, const char *fmt, ...)
{
    va_list args;
    va_start(args, fmt);
    (void)vsnprintf(s->why, sizeof s->why, fmt, args);
    va_end(args);
    return s->error = rv;
}

uint64_t rguard__source_term(const struct rguard_source *s, uint64_t index)
{
    return s->ops != NULL ? s->ops->term(s, index) : rguard__wal_term(s->wal, index);
}

bool rguard__source_continues(const struct rguard_source *s, uint64_t index, uint64_t term)
{
    return index == s->base ||
           (index > s->base && index <= s->last && rguard__source_term(s, index) == term);
}

int rguard__source_read(const struct rguard_source *s, uint64_t index, struct rguard_wal_record *e)
{
    if (s->ops != NULL) {
        return s->ops->read(s, index, e);
    }
    int rv = rguard_wal_stat(s->wal, index, e);
    void *data = rv == 0 ? malloc((size_t)e->len + 1) : NULL;
    if (rv == 0) {
        rv = data != NULL ? rguard_wal_read(s->wal, index, e, data, e->len) : -ENOMEM;
    }
    e->data = data;
    return rv;
}

uint64_t rguard__source_bytes(const struct rguard_source *s, const struct rguard_backup_info *info)
{
    struct rguard_wal_record entry;
    uint64_t bytes = info->snapshot_bytes;
    for (uint64_t i = info->snapshot_index + 1; i <= info->last_index; i++) {
        bytes += RGUARD_BACKUP_ENTRY_OVERHEAD +
                 (rguard_wal_stat(s->wal, i, &entry) == 0 ? entry.len : 0);
    }
    return bytes;
}

int rguard__source_put_entries(const struct rguard_source *s, struct rguard_backup *b)
{
    int rv = 0;
    for (uint64_t i = b->info.snapshot_index + 1; i <= b->info.last_index && rv == 0; i++) {
        struct rguard_wal_record entry;
        rv = rguard__source_read(s, i, &entry);
        rv = rv != 0 ? rv : rguard__backup_put_entry(b, &entry);
        free((void *)entry.data);
    }
    return rv;
}

/* ---- the snapshots --------------------------------------------------------------------------- */

bool rguard__source_has_lost(const struct rguard_source *s, const char *name)
{
    struct stat st;
    return stat_in(s->dir, name, &st) == -ENOENT;
}

enum rguard_snapshot_verdict rguard__source_verdict(const struct rguard_source *s, uint64_t index)
{
    const enum rguard_snapshot_verdict v = rguard__marked_verdict(s->dir, index);
    return v == RGUARD_SNAP_SOUND && index >= s->contested ? RGUARD_SNAP_WITHHELD : v;
}

/* Tells whether a restore could begin with the snapshot @f, whatever its verdict. */
static bool could_begin(const struct rguard_source *s, struct found *f)
{
    char name[64];
    rguard__snapshot_name(name, f->index, f->term);
    /* A node withdraws its verdict on a snapshot that it has removed. */
    return !rguard__source_has_lost(s, name) && rguard__source_continues(s, f->index, f->term) &&
           rguard__rejected_in(&s->rejections, f->index) == 0 &&
           rguard__snapshot_read(s->disk, f, &s->member, false, NULL) == 0;
}

int rguard__source_offers(struct rguard_source *s, struct rguard_offers *out)
{
    if (s->ops != NULL) {
        return s->ops->offers(s, out);
    }
    const bool is_contradicted = rguard__marker_in(s->dir, RGUARD_MARKER_CONTRADICTED) != 0;
    struct listing l = {.n = 0};
    *out = (struct rguard_offers){.has_doubts = is_contradicted || s->contested != UINT64_MAX};
    (void)rguard__snapshots_list(s->disk, &l);
    for (int i = l.n - 1; i >= 0; i--) {
        struct found *f = &l.files[i];
        const enum rguard_snapshot_verdict v = rguard__source_verdict(s, f->index);
        const bool is_confirmed = rguard__snap_allows(v, RGUARD_USE_BACKUP),
                   is_last_resort =
                       !is_contradicted && rguard__snap_allows(v, RGUARD_USE_LAST_BACKUP);
        out->has_doubts |= !is_confirmed;
        if ((is_confirmed || is_last_resort) && could_begin(s, f)) {
            out->each[out->n++] = (struct rguard_offer){f->index, f->term, is_confirmed};
        }
    }
    return 0;
}

/* ---- the node's space ------------------------------------------------------------------------ */

struct usage
{
    const char *dir;
    uint64_t bytes;
};

/* Linked files do not count, since they may be those of the engine's database, whose space comes on top. */
static int add_usage(void *usage, const char *name)
{
    struct usage *u = usage;
    struct stat st;
    const bool counts = rguard__wal_segment_parse(name) != 0 ||
                        strncmp(name, RGUARD_PREFIX_SNAPSHOT, strlen(RGUARD_PREFIX_SNAPSHOT)) == 0;
    if (counts && stat_in(u->dir, name, &st) == 0) {
        u->bytes += (uint64_t)st.st_blocks * 512;
    }
    return 0;
}

/* The first amount is what docs/reference/limits.md says that a node needs. One that has as much still needs room for
 * its next snapshot, or it would keep less log (rguard__compaction_needs()). */
uint64_t rguard__source_reserve(const struct rguard_source *s, const char *path)
{
    const char *dir = s->ops != NULL ? s->neighbour : s->dir;
    struct rguard_disk *folder;
    struct stat own, other;
    if (dir == NULL ||
        (stat(dir, &own) == 0 && stat(path, &other) == 0 && own.st_dev != other.st_dev)) {
        return 0;
    }
    if (rguard__disk_folder(dir, &folder) != 0) {
        return LEAST_RESERVE;
    }
    struct usage used = {.dir = dir};
    struct raft_snapshot *newest = rguard__snapshot_before(folder, &s->member, UINT64_MAX, false);
    const uint64_t state = newest != NULL ? rguard__snapshot_bytes(newest) : 0;
    const uint64_t in_all = 3 * state + (24u << 20), for_next = state / 2 * 3 + LEAST_RESERVE;
    rguard__snapshot_free(newest);
    (void)folder->ops->list(folder, add_usage, &used);
    folder->ops->destroy(folder);
    return MAX(in_all - MIN(in_all, used.bytes), for_next);
}
