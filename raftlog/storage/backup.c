/* SPDX-License-Identifier: Apache-2.0 */
/* Taking a backup: the newest snapshot and the entries behind it, as the node would load them after
 * a crash at this moment. The node knows nothing of it (wal/repair/still.c).
 *
 * Invariant: a file that bears its name is complete, and has been read back. */
#include "raftlog/storage/backup_file.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#define ATTEMPTS 8 /* a race with the node looks like damage, but does not stay */

struct source
{
    rguard_wal *wal;
    struct raft_snapshot *snapshot; /* NULL: the log has everything */
    struct rguard_snapshot_reader reader;
    struct rguard_backup_info info;
};

static void source_close(struct source *s)
{
    rguard__reader_close(&s->reader);
    rguard__snapshot_free(s->snapshot);
    (void)rguard_wal_close(s->wal);
}

/* A snapshot from the leader may not have taken the place of the log yet. */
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

/* It is to be closed in any case. */
static int source_open(struct source *s, const char *dir, char *errmsg, size_t cap)
{
    struct rguard_wal_report report = {.size = sizeof report};
    struct rguard_wal_member member = {.size = sizeof member};
    struct rguard_snapshot_note note;
    struct rguard_disk *disk;
    *s = (struct source){.info.taken_at = (uint64_t)time(NULL)};
    int rv = rguard__wal_open_still(dir, "snapshot-", &s->wal, &disk, &report);
    if (rv != 0) {
        return rguard__fail(errmsg, cap, rv, "%s: %s", dir,
                            report.message[0] != '\0' ? report.message : rguard_strerror(rv));
    }
    rguard_wal_member_get(s->wal, &member);
    if (member.returning != 0 || report.last_index == 0 || report.node_id == 0) {
        return rguard__fail(errmsg, cap, RGUARD_EREFUSED,
                            "%s: this is a learner, or no member yet, and may lack entries", dir);
    }
    s->info.cluster = member.cluster;
    s->info.node = report.node_id;
    s->info.last_index = report.last_index;
    s->info.last_term = report.last_term;
    rv = rguard__snapshot_newest(disk, &member, &s->snapshot, &note);
    if (s->snapshot != NULL) {
        rv = rguard__reader_open(&s->reader, disk, s->snapshot->index, s->snapshot->term);
    }
    if (s->snapshot != NULL && rv == 0) {
        begin_at_snapshot(s);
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

/* Closes @fd. */
static int copy_all(struct source *s, int fd)
{
    struct rguard_backup b = {
        .file = fdopen(fd, "w"), .info = s->info, .form = s->reader.head.form};
    rguard_stream state = {.read = rguard__reader_read, .user = &s->reader};
    if (b.file == NULL) {
        close(fd);
        return -ENOMEM;
    }
    int rv = RGUARD_FP_NEGERR("raftlog/backup", "a directory is held, and nothing copied yet");
    if (rv == 0) {
        rv = rguard__backup_put_head(&b, &state);
    }
    for (uint64_t i = s->info.snapshot_index + 1; i <= s->info.last_index && rv == 0; i++) {
        rv = copy_entry(&b, s->wal, i);
    }
    if (rv == 0 && (fflush(b.file) != 0 || fsync(fd) != 0)) {
        rv = -errno;
    }
    (void)posix_fadvise(fd, 0, 0, POSIX_FADV_DONTNEED); /* it is read back from the device */
    return fclose(b.file) != 0 && rv == 0 ? -errno : rv;
}

static int give_name(const char *draft, const char *file)
{
    int rv = renameat2(AT_FDCWD, draft, AT_FDCWD, file, RENAME_NOREPLACE);
    if (rv != 0 && errno == EINVAL) { /* NFS, for one */
        rv = rename(draft, file);
    }
    return rv == 0 ? rguard__sync_name(file) : -errno;
}

static int write_file(struct source *s, const char *file)
{
    char draft[PATH_MAX];
    if (snprintf(draft, sizeof draft, "%s.part-XXXXXX", file) >= (int)sizeof draft) {
        return -ENAMETOOLONG;
    }
    int fd = mkostemp(draft, O_CLOEXEC);
    if (fd < 0) {
        return -errno;
    }
    int rv = copy_all(s, fd);
    if (rv == 0) {
        rv = rguard_backup_check(draft, NULL, NULL, 0);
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
    struct source s;
    if (access(file, F_OK) == 0) {
        return rguard__fail(errmsg, errmsg_cap, -EEXIST, "%s: exists, and is left alone", file);
    }
    if (rguard__half_restored(dir)) {
        return rguard__fail(errmsg, errmsg_cap, RGUARD_EREFUSED, "%s: " RGUARD_HALF_RESTORED, dir);
    }
    int rv = source_open(&s, dir, errmsg, errmsg_cap);
    for (int i = 1; i < ATTEMPTS && rv != 0 && rv != RGUARD_EREFUSED; i++) {
        source_close(&s);
        rv = source_open(&s, dir, errmsg, errmsg_cap);
    }
    if (rv != 0) {
        source_close(&s);
        return rv;
    }
    rv = write_file(&s, file);
    source_close(&s);
    if (rv != 0) {
        return rguard__fail(errmsg, errmsg_cap, rv, "%s: not written: %s", file,
                            rguard_strerror(rv));
    }
    rguard__backup_tell(s.info, info);
    return 0;
}
