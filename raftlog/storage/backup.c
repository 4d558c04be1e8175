/* SPDX-License-Identifier: Apache-2.0 */
/* Takes a backup. A backup holds the newest snapshot and the entries after it, as the node would
 * load them after a crash at this moment. The running node is not involved
 * (wal/repair/live_read.c). On request it begins at an older snapshot.
 *
 * Invariant: a file that has its final name is complete, and has been read back. */
#include "raftlog/storage/backup_series.h"
#include "raftlog/storage/group.h"
#include "raftlog/storage/repair.h"
#include "raftlog/storage/snapshot.h"
#include "wal/disk/data_dir.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <fcntl.h>
#include <libgen.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

/* Opening the node's directory is tried this many times, because a race with the running node looks
 * like damage. */
#define ATTEMPTS 8

/* The source is the directory that is being backed up. */
struct source
{
    rguard_wal *wal;
    struct raft_snapshot *snapshot; /* This is NULL if the log begins at index 1 and needs none. */
    struct rguard_snapshot_reader reader;
    struct rguard_backup_info info;
    struct rguard_saving_options how;
    uint64_t voters[RGUARD_MAX_MEMBERS];
};

static void source_close(struct source *s)
{
    rguard__reader_close(&s->reader);
    rguard__snapshot_free(s->snapshot);
    (void)rguard_wal_close(s->wal);
}

/* Makes the backup begin at the source's snapshot. If that came from the leader and has not
 * replaced the log yet, the log is left out. */
static void begin_at_snapshot(struct source *s)
{
    struct rguard_backup_info *i = &s->info;
    struct rguard_wal_record at;
    i->snapshot_index = s->snapshot->index;
    i->snapshot_term = s->snapshot->term;
    i->snapshot_bytes = rguard__snapshot_bytes(s->snapshot);
    if (i->last_index <= i->snapshot_index ||
        (rguard_wal_stat(s->wal, i->snapshot_index, &at) == 0 && at.term != i->snapshot_term)) {
        i->last_index = i->snapshot_index;
        i->last_term = i->snapshot_term;
    }
}

/* Returns the index of an entry that the source's snapshot contains although a later one rejects it,
 * or 0. No member of a restored cluster would have a state without that entry. */
static uint64_t rejected_in_snapshot(const struct source *s)
{
    uint8_t bytes[64];
    struct rguard_wal_record e;
    for (uint64_t i = s->info.snapshot_index + 1; i <= s->info.last_index; i++) {
        if (rguard_wal_stat(s->wal, i, &e) == 0 && e.type == RAFT_BARRIER &&
            e.len <= sizeof bytes && rguard_wal_read(s->wal, i, &e, bytes, sizeof bytes) == 0) {
            e.data = bytes;
            const uint64_t index = rguard__rejected_by(&e);
            if (index != 0 && index <= s->info.snapshot_index) {
                return index;
            }
        }
    }
    return 0;
}

/* Tells whether the node has removed the snapshot @name from @dir. The source still has that file
 * open, but not the files that it links, whose absence looks like damage. */
static bool is_removed(const char *dir, const char *name)
{
    char path[PATH_MAX];
    return snprintf(path, sizeof path, "%s/%s", dir, name) < (int)sizeof path &&
           eaccess(path, F_OK) != 0 && errno == ENOENT;
}

static bool has_file(const char *dir, const char *name)
{
    char path[PATH_MAX];
    return snprintf(path, sizeof path, "%s/%s", dir, name) < (int)sizeof path &&
           eaccess(path, F_OK) == 0;
}

static int fail_as_removed(const char *dir, char *errmsg, size_t cap)
{
    return rguard__fail(errmsg, cap, -ESTALE,
                        "%s: the node has removed the snapshot that was being read, as it does "
                        "when its disk is full or its state is replaced; take the backup again",
                        dir);
}

/* Goes back to the newest snapshot whose verdict allows @use, or to the empty state. Returns false, and changes
 * nothing, if the log that begins after the entry @base does not reach back so far. */
static bool go_back(struct source *s, const char *dir, struct rguard_disk *disk,
                    const struct rguard_wal_member *member, uint64_t base,
                    enum rguard_snapshot_use use)
{
    struct raft_snapshot *fit = s->snapshot;
    while (fit != NULL && !rguard__snap_allows(rguard__marked_verdict(dir, fit->index), use)) {
        const uint64_t index = fit->index;
        rguard__snapshot_free(fit != s->snapshot ? fit : NULL);
        fit = rguard__snapshot_before(disk, member, index, true);
    }
    if (fit == s->snapshot) {
        return true;
    }
    const bool reaches = (fit != NULL ? fit->index : 0) >= base;
    rguard__snapshot_free(reaches ? s->snapshot : fit);
    s->snapshot = reaches ? fit : s->snapshot;
    return reaches;
}

/* Goes back to a snapshot with which a backup may begin. Returns NULL, or what is wrong with the newest one. */
static const char *go_to_usable(struct source *s, const char *dir, struct rguard_disk *disk,
                                const struct rguard_wal_member *member, uint64_t base)
{
    if (go_back(s, dir, disk, member, base, RGUARD_USE_BACKUP)) {
        return NULL;
    }
    /* Such a member takes few snapshots, so a series would begin with its state, and give that to all. */
    if (rguard__marker_in(dir, RGUARD_MARKER_CONTRADICTED) != 0) {
        return "has a state that the majority contradicts";
    }
    return go_back(s, dir, disk, member, base, RGUARD_USE_LAST_BACKUP)
               ? NULL
               : "loads with another digest than it was saved with";
}

/* Tells whether the log, which begins after the entry @base, has or follows the last entry of @snapshot. */
static bool log_continues(rguard_wal *wal, uint64_t base, const struct raft_snapshot *snapshot)
{
    struct rguard_wal_record at;
    return snapshot->index == base ||
           (rguard_wal_stat(wal, snapshot->index, &at) == 0 && at.term == snapshot->term);
}

/* Goes back for as long as the log leads from an older sound state to the source's snapshot. */
static void go_to_oldest(struct source *s, const char *dir, struct rguard_disk *disk,
                         const struct rguard_wal_member *member, uint64_t base)
{
    for (bool fits = true;
         fits && s->snapshot != NULL && log_continues(s->wal, base, s->snapshot);) {
        struct raft_snapshot *older =
            base != 0 ? rguard__snapshot_before(disk, member, s->snapshot->index, true) : NULL;
        fits = base == 0 ||
               (older != NULL && log_continues(s->wal, base, older) &&
                rguard__snap_allows(rguard__marked_verdict(dir, older->index), RGUARD_USE_BACKUP));
        rguard__snapshot_free(fits ? s->snapshot : older);
        s->snapshot = fits ? older : s->snapshot;
    }
}

static void find_voters(struct source *s, struct rguard_disk *disk)
{
    struct raft_configuration members;
    (void)rguard__last_members(&(struct rguard_node){.disk = disk}, s->wal, &members);
    for (unsigned i = 0, n = 0; i < members.n && n < RGUARD_MAX_MEMBERS; i++) {
        if (members.servers[i].role == RAFT_VOTER) {
            s->voters[n++] = members.servers[i].id;
        }
    }
    raft_configuration_close(&members);
}

/* Opens the log in @dir, and the snapshot for @how. Close the source even after an error. */
static int source_open(struct source *s, const char *dir, struct rguard_saving_options how,
                       char *errmsg, size_t cap)
{
    struct rguard_wal_report report = {.size = sizeof report};
    struct rguard_wal_member member = {.size = sizeof member};
    struct rguard_snapshot_note note;
    struct rguard_disk *disk;
    *s = (struct source){.info.taken_at = (uint64_t)time(NULL), .how = how};
    int rv = rguard__member_log_live(dir, &s->wal, &disk, &report);
    if (rv != 0) {
        return rguard__fail(errmsg, cap, rv, "%s: %s", dir,
                            report.message[0] != '\0' ? report.message : rguard_strerror(rv));
    }
    rguard_wal_member_get(s->wal, &member);
    if (member.returning != 0 || report.last_index == 0 || report.node_id == 0) {
        return rguard__fail(
            errmsg, cap, RGUARD_EREFUSED,
            "%s: this member is recovering, or has not joined yet, and may lack entries", dir);
    }
    s->info.cluster = member.cluster;
    s->info.node = report.node_id;
    s->info.last_index = report.last_index;
    s->info.last_term = report.last_term;
    rv = rguard__snapshot_newest(disk, &member, &s->snapshot, &note);
    if (note.why != 0 && is_removed(dir, note.bad)) {
        return fail_as_removed(dir, errmsg, cap);
    }
    if (note.why != 0) {
        s->info.damaged_snapshot = strtoull(note.bad + strlen(RGUARD_PREFIX_SNAPSHOT), NULL, 10);
    }
    const char *flaw = go_to_usable(s, dir, disk, &member, report.base_index);
    if (flaw != NULL) {
        return rguard__fail(errmsg, cap, RGUARD_EREFUSED,
                            "%s: its snapshot at %llu %s; back up another member", dir,
                            s->snapshot->index, flaw);
    }
    if (how.is_stopped) {
        find_voters(s, disk);
    }
    if (how.start == RGUARD_FROM_OLDEST) {
        go_to_oldest(s, dir, disk, &member, report.base_index);
    }
    if (s->snapshot != NULL) {
        rv = rguard__reader_open(&s->reader, disk, s->snapshot->index, s->snapshot->term);
    }
    if (s->snapshot != NULL && rv == 0) {
        begin_at_snapshot(s);
    }
    const unsigned long long rejected = rejected_in_snapshot(s);
    if (rejected != 0) {
        return rguard__fail(errmsg, cap, RGUARD_EREFUSED,
                            "%s: its snapshot contains entry %llu, which has been rejected since; "
                            "back up another member",
                            dir, rejected);
    }
    if (s->info.snapshot_index >= report.base_index) {
        return 0;
    }
    if (rv == -ENOMEM) {
        return rguard__fail(errmsg, cap, rv, "%s: no memory for its snapshot", dir);
    }
    return rguard__fail(errmsg, cap, RGUARD_ECORRUPT,
                        "%s: the snapshot that its log needs is damaged or missing", dir);
}

static int copy_entry(struct rguard_backup *b, rguard_wal *wal, uint64_t index)
{
    struct rguard_wal_record entry;
    int rv = rguard_wal_stat(wal, index, &entry);
    if (rv != 0) {
        return rv;
    }
    void *data = malloc(entry.len + 1);
    rv = data != NULL ? rguard_wal_read(wal, index, &entry, data, entry.len) : -ENOMEM;
    if (rv == 0) {
        rv = rguard__backup_put_entry(b, &entry);
    }
    free(data);
    return rv;
}

/* Returns about how many bytes the backup will have. */
static uint64_t bytes_of(const struct source *s)
{
    struct rguard_wal_record entry;
    uint64_t bytes = s->info.snapshot_bytes;
    for (uint64_t i = s->info.snapshot_index + 1; i <= s->info.last_index; i++) {
        bytes += RGUARD_BACKUP_ENTRY_OVERHEAD +
                 (rguard_wal_stat(s->wal, i, &entry) == 0 ? entry.len : 0);
    }
    return bytes;
}

/* Syncs and closes the new @file, whose writing has ended with @rv. */
static int finish(FILE *file, int rv)
{
    if (rv == 0 && (fflush(file) != 0 || fsync(fileno(file)) != 0)) {
        rv = -errno;
    }
    /* The check must read from the device. */
    (void)posix_fadvise(fileno(file), 0, 0, POSIX_FADV_DONTNEED);
    return fclose(file) != 0 && rv == 0 ? -errno : rv;
}

static int copy_all(void *source, FILE *file)
{
    struct source *s = source;
    struct rguard_backup b = {.observer = s->how.observer,
                              .is_stopped = s->how.is_stopped,
                              .verb = "saved",
                              .total = bytes_of(s),
                              .file = file,
                              .info = s->info,
                              .form = s->reader.head.form,
                              .recorded = s->reader.head.recorded};
    memcpy(b.voters, s->voters, sizeof b.voters);
    rguard_stream state = {.read = rguard__reader_read, .user = &s->reader};
    int rv = RGUARD_FP_NEGERR("raftlog/backup", "a directory is held, and nothing copied yet");
    if (rv == 0) {
        rv = rguard__backup_put_head(&b, &state);
    }
    for (uint64_t i = s->info.snapshot_index + 1; i <= s->info.last_index && rv == 0; i++) {
        rv = copy_entry(&b, s->wal, i);
    }
    return rv;
}

static int give_name(const char *draft, const char *file)
{
    int rv = renameat2(AT_FDCWD, draft, AT_FDCWD, file, RENAME_NOREPLACE);
    if (rv != 0 && errno == EINVAL) { /* Some file systems, such as NFS, lack RENAME_NOREPLACE. */
        rv = rename(draft, file);
    }
    return rv == 0 ? rguard__sync_name(file) : -errno;
}

/* Has @fill write the new @file, which gets its name only after it has been read back into @again. */
static int write_file(const char *file, int (*fill)(void *user, FILE *file), void *user,
                      struct rguard_backup *again)
{
    char draft[PATH_MAX];
    if (snprintf(draft, sizeof draft, "%s.part-XXXXXX", file) >= (int)sizeof draft) {
        return -ENAMETOOLONG;
    }
    int fd = mkostemp(draft, O_CLOEXEC);
    if (fd < 0) {
        return -errno;
    }
    FILE *out = fdopen(fd, "w");
    if (out == NULL) {
        close(fd);
    }
    int rv = out != NULL ? finish(out, fill(user, out)) : -ENOMEM;
    if (rv == 0) {
        again->verb = "checked";
        rv = rguard__backup_read_file(again, draft, NULL, NULL, 0);
        again->path = file;
    }
    if (rv == 0) {
        rv = give_name(draft, file);
    }
    if (rv != 0) {
        (void)unlink(draft);
    }
    return rv;
}

int rguard_backup_save(const char *dir, const char *file, struct rguard_backup_info *info,
                       char *errmsg, size_t errmsg_cap)
{
    const struct rguard_saving_options how = {.start = RGUARD_FROM_NEWEST};
    return rguard__backup_save(dir, file, how, info, errmsg, errmsg_cap);
}

int rguard_backup_save_oldest(const char *dir, const char *file, struct rguard_backup_info *info,
                              char *errmsg, size_t errmsg_cap)
{
    const struct rguard_saving_options how = {.start = RGUARD_FROM_OLDEST};
    return rguard__backup_save(dir, file, how, info, errmsg, errmsg_cap);
}

int rguard__backup_save(const char *dir, const char *file, struct rguard_saving_options how,
                        struct rguard_backup_info *info, char *errmsg, size_t errmsg_cap)
{
    struct source s;
    if (eaccess(file, F_OK) == 0) {
        return rguard__fail(errmsg, errmsg_cap, -EEXIST, "%s: exists, and is left alone", file);
    }
    if (rguard__half_restored(dir)) {
        return rguard__fail(errmsg, errmsg_cap, RGUARD_EREFUSED, "%s: " RGUARD_HALF_RESTORED, dir);
    }
    /* Its commands have no envelopes, and a restore would not make a directory for its program. */
    if (has_file(dir, RGUARD_FILE_FENCE)) {
        return rguard__fail(errmsg, errmsg_cap, RGUARD_EUNSUPPORTED,
                            "%s: a program for raft_uv has no such backups. Stop the node, and "
                            "copy its data with: rguard-wal export %s --raft-uv FOLDER",
                            dir, dir);
    }
    if (how.is_stopped && rguard__member_runs(dir)) {
        return rguard__fail(errmsg, errmsg_cap, RGUARD_ELOCKED,
                            "%s: its node still runs, and may acknowledge further writes", dir);
    }
    /* Such a member's vote does not count as usual either (node/vote_floor.h). */
    if (how.is_stopped && rguard__marker_in(dir, RGUARD_MARKER_TORN) != 0) {
        return rguard__fail(errmsg, errmsg_cap, RGUARD_EREFUSED,
                            "%s: this member may have lost its last writes in a crash", dir);
    }
    int rv = source_open(&s, dir, how, errmsg, errmsg_cap);
    for (int i = 1; i < ATTEMPTS && rv != 0 && rv != RGUARD_EREFUSED; i++) {
        source_close(&s);
        rv = source_open(&s, dir, how, errmsg, errmsg_cap);
    }
    if (rv != 0) {
        source_close(&s);
        return rv;
    }
    rv = write_file(file, copy_all, &s, &(struct rguard_backup){.observer = how.observer});
    char snapshot[64];
    rguard__snapshot_name(snapshot, s.info.snapshot_index, s.info.snapshot_term);
    const bool is_lost = rv == RGUARD_ECORRUPT && s.reader.links.n > 0 && is_removed(dir, snapshot);
    source_close(&s);
    if (is_lost) {
        return fail_as_removed(dir, errmsg, errmsg_cap);
    }
    if (rv != 0) {
        return rguard__fail(errmsg, errmsg_cap, rv, "%s: not written: %s", file,
                            rguard_strerror(rv));
    }
    rguard__backup_copy_info(s.info, info);
    return 0;
}

/* ---- exporting a bundle ---------------------------------------------------------------------- */

struct copy
{
    const struct rguard_series *from;
    struct rguard_backup out;
    char why[2 * PATH_MAX]; /* This says why the copy has failed. */
    int status;             /* This is the first error of a write, or 0. */
};

static int export_state(void *copy, const struct rguard_backup *b, rguard_stream *in)
{
    struct copy *e = copy;
    (void)b;
    int rv = rguard__backup_put_record(&e->out);
    rv = rv != 0 ? rv : rguard__backup_put_head(&e->out, in);
    e->status = in->status == 0 ? rv : 0;
    return rv;
}

static int export_entry(void *copy, const struct rguard_wal_record *entry)
{
    struct copy *e = copy;
    return e->status = rguard__backup_put_entry(&e->out, entry);
}

static int export_all(void *copy, FILE *file)
{
    struct copy *e = copy;
    const struct rguard_backup_sink sink = {e, export_state, export_entry};
    e->out.file = file;
    return rguard__series_read(e->from, &sink, NULL, e->why, sizeof e->why);
}

int rguard__bundle_export(const struct rguard_series *s, const char *file, struct rguard_backup *b,
                          char *errmsg, size_t errmsg_cap)
{
    struct copy e = {.from = s, .out = s->whole};
    e.out.verb = "saved";
    e.out.crc = 0;
    if (eaccess(file, F_OK) == 0) {
        return rguard__fail(errmsg, errmsg_cap, -EEXIST, "%s: exists, and is left alone", file);
    }
    b->is_bundle = true;
    const int rv = write_file(file, export_all, &e, b);
    if (rv != 0 && e.status == 0 && e.why[0] != '\0') {
        return rguard__fail(errmsg, errmsg_cap, rv, "%s", e.why);
    }
    return rv == 0 ? 0
                   : rguard__fail(errmsg, errmsg_cap, rv, "%s: not written: %s", file,
                                  rguard_strerror(rv));
}

/* ---- what backups and bundles share ---------------------------------------------------------- */

int rguard__sync_name(const char *path)
{
    char copy[PATH_MAX];
    snprintf(copy, sizeof copy, "%s", path);
    int fd = open(dirname(copy), O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0) {
        return -errno;
    }
    int rv = fsync(fd) == 0 ? 0 : -errno;
    close(fd);
    return rv;
}

char *rguard__command_text(struct iovec bytes)
{
    const uint8_t *from = bytes.iov_base;
    char *text = calloc(bytes.iov_len + 1, 4);
    for (size_t i = 0, at = 0; text != NULL && i < bytes.iov_len; i++) {
        if (from[i] >= ' ' && from[i] <= '~' && from[i] != '\\') {
            text[at++] = (char)from[i];
        } else {
            at += (size_t)sprintf(text + at, "\\x%02x", from[i]);
        }
    }
    return text;
}

void rguard__backup_copy_info(struct rguard_backup_info info, struct rguard_backup_info *out)
{
    if (out != NULL) {
        info.size = out->size;
        memcpy(out, &info, info.size < sizeof info ? info.size : sizeof info);
    }
}

int rguard_backup_check(const char *file, struct rguard_backup_info *info, char *errmsg,
                        size_t errmsg_cap)
{
    struct rguard_backup b = {.is_bundle = false};
    int rv = rguard__backup_read_file(&b, file, NULL, errmsg, errmsg_cap);
    if (rv == 0) {
        rguard__backup_copy_info(b.info, info);
    }
    return rv;
}
