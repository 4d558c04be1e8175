/* SPDX-License-Identifier: Apache-2.0 */
/* Takes a backup, and reads and writes its format. A backup holds the newest snapshot and the
 * entries after it, as the node would load them after a crash at this moment. The running node
 * is not involved (wal/repair/live_read.c).
 *
 * Invariant: a file that has its final name is complete, and has been read back. */
#include "raftlog/storage/backup_file.h"

#include <raftguard/crc32c.h>
#include <raftguard/data_dir.h>
#include <raftguard/failpoint.h>
#include <raftguard/testing.h>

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

/* Opens the log and the newest snapshot in @dir. Close the source even after an error. */
static int source_open(struct source *s, const char *dir, char *errmsg, size_t cap)
{
    struct rguard_wal_report report = {.size = sizeof report};
    struct rguard_wal_member member = {.size = sizeof member};
    struct rguard_snapshot_note note;
    struct rguard_disk *disk;
    *s = (struct source){.info.taken_at = (uint64_t)time(NULL)};
    int rv = rguard__wal_open_live(dir, RGUARD_PREFIX_SNAPSHOT, &s->wal, &disk, &report);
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

/* Writes the whole backup to @fd, syncs it, and closes @fd. */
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
    (void)posix_fadvise(fd, 0, 0, POSIX_FADV_DONTNEED); /* The check must read from the device. */
    return fclose(b.file) != 0 && rv == 0 ? -errno : rv;
}

static int give_name(const char *draft, const char *file)
{
    int rv = renameat2(AT_FDCWD, draft, AT_FDCWD, file, RENAME_NOREPLACE);
    if (rv != 0 && errno == EINVAL) { /* Some file systems, such as NFS, lack RENAME_NOREPLACE. */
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
    rguard__backup_copy_info(s.info, info);
    return 0;
}

/* ---- the format ------------------------------------------------------------------------------ */

/* A backup is made of pieces, each followed by the CRC32C of all pieces so far:
 *
 *     [magic "RGBACKUP", version u64]
 *     [cluster, node, time, index, term and bytes of the snapshot, last index and term: u64 each]
 *     [form of the state]                          in version 2, written only if it is not plain
 *     [1 MiB of the state] ... [its rest]
 *     [term u64, type u32, length u32] [data]      for each entry after the snapshot
 *
 * It is valid if and only if every CRC matches, terms never fall, every command's envelope is
 * intact, and the file ends after the last entry. No length is used before its CRC is checked. */

#define MAGIC 0x50554b4341424752ULL
#define PLAIN 1u /* In this format version the snapshot's data is only the engine's bytes. */
/* This format version also stores the layout of the data, a struct rguard_form. */
#define WITH_FORM   2u
#define STATE_PIECE (1u << 20)

static size_t state_piece(const struct rguard_backup *b, uint64_t at)
{
    RGUARD_ASSERT(at <= b->info.snapshot_bytes);
    uint64_t rest = b->info.snapshot_bytes - at;
    return rest < STATE_PIECE ? rest : STATE_PIECE;
}

/* ---- writing --------------------------------------------------------------------------------- */

static int put(struct rguard_backup *b, const void *piece, size_t len)
{
    uint8_t crc[4];
    b->crc = rguard_crc32c(b->crc, piece, len);
    rguard__put32(crc, b->crc);
    return fwrite(piece, 1, len, b->file) == len && fwrite(crc, 4, 1, b->file) == 1 ? 0 : -errno;
}

static int put_state(struct rguard_backup *b, rguard_stream *state)
{
    void *piece = malloc(state_piece(b, 0) + 1);
    int rv = piece != NULL ? 0 : -ENOMEM;
    for (uint64_t at = 0; at < b->info.snapshot_bytes && rv == 0; at += STATE_PIECE) {
        rv = rguard_stream_read(state, piece, state_piece(b, at));
        if (rv == 0) {
            rv = put(b, piece, state_piece(b, at));
        }
    }
    free(piece);
    return rv;
}

int rguard__backup_put_head(struct rguard_backup *b, rguard_stream *state)
{
    uint8_t kind[16], head[64], form[8];
    const bool plain = rguard__form_is_plain(b->form);
    rguard__put64(rguard__put64(kind, MAGIC), plain ? PLAIN : WITH_FORM);
    uint8_t *p = rguard__put64(head, b->info.cluster);
    p = rguard__put64(p, b->info.node);
    p = rguard__put64(p, b->info.taken_at);
    p = rguard__put64(p, b->info.snapshot_index);
    p = rguard__put64(p, b->info.snapshot_term);
    p = rguard__put64(p, b->info.snapshot_bytes);
    p = rguard__put64(p, b->info.last_index);
    rguard__put64(p, b->info.last_term);
    int rv = put(b, kind, sizeof kind);
    if (rv == 0) {
        rv = put(b, head, sizeof head);
    }
    if (rv == 0 && !plain) {
        rguard__form_put(form, b->form);
        rv = put(b, form, sizeof form);
    }
    return rv != 0 ? rv : put_state(b, state);
}

int rguard__backup_put_entry(struct rguard_backup *b, const struct rguard_wal_record *entry)
{
    uint8_t head[16];
    rguard__put32(rguard__put32(rguard__put64(head, entry->term), entry->type), entry->len);
    int rv = put(b, head, sizeof head);
    return rv != 0 ? rv : put(b, entry->data, entry->len);
}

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

/* ---- reading --------------------------------------------------------------------------------- */

static int get(struct rguard_backup *b, void *piece, size_t len)
{
    uint8_t crc[4];
    if (fread(piece, 1, len, b->file) != len || fread(crc, 4, 1, b->file) != 1) {
        return ferror(b->file) ? -errno : RGUARD_ECHECKSUM;
    }
    b->crc = rguard_crc32c(b->crc, piece, len);
    if (rguard__get32(crc) != b->crc && !RGUARD_TEST_OFF("backup_crc")) {
        return RGUARD_ECHECKSUM;
    }
    b->left -= len + sizeof crc;
    return 0;
}

static int get_kind(struct rguard_backup *b, uint64_t *version)
{
    uint8_t kind[16] = {0};
    int rv = get(b, kind, sizeof kind);
    if (rguard__get64(kind) != MAGIC && !ferror(b->file)) {
        return RGUARD_EFOREIGN;
    }
    *version = rguard__get64(kind + 8);
    return rv == 0 && *version != PLAIN && *version != WITH_FORM ? RGUARD_EUNSUPPORTED : rv;
}

static int get_head(struct rguard_backup *b)
{
    uint8_t head[64];
    struct rguard_backup_info *i = &b->info;
    int rv = get(b, head, sizeof head);
    if (rv != 0) {
        return rv;
    }
    *i = (struct rguard_backup_info){.cluster = rguard__get64(head),
                                     .node = rguard__get64(head + 8),
                                     .taken_at = rguard__get64(head + 16),
                                     .snapshot_index = rguard__get64(head + 24),
                                     .snapshot_term = rguard__get64(head + 32),
                                     .snapshot_bytes = rguard__get64(head + 40),
                                     .last_index = rguard__get64(head + 48),
                                     .last_term = rguard__get64(head + 56)};
    bool sane = i->last_index > 0 && i->last_index < INT64_MAX && i->last_term < INT64_MAX &&
                i->snapshot_index <= i->last_index &&
                (i->snapshot_index == 0) == (i->snapshot_term == 0) &&
                i->snapshot_bytes <= (i->snapshot_index != 0 ? INT64_MAX : 0);
    return sane ? 0 : RGUARD_ECHECKSUM;
}

static int get_form(struct rguard_backup *b)
{
    uint8_t form[8];
    int rv = get(b, form, sizeof form);
    return rv == 0 && !rguard__form_get(form, b->info.snapshot_bytes, &b->form) ? RGUARD_ECHECKSUM
                                                                                : rv;
}

static int get_state(struct rguard_backup *b, const struct rguard_backup_sink *sink)
{
    struct raft_buffer piece = {.base = malloc(state_piece(b, 0) + 1)};
    int rv = piece.base != NULL ? 0 : -ENOMEM;
    for (uint64_t at = 0; at < b->info.snapshot_bytes && rv == 0; at += STATE_PIECE) {
        piece.len = state_piece(b, at);
        rv = get(b, piece.base, piece.len);
        if (rv == 0 && sink != NULL) {
            rv = sink->state(sink->user, &piece);
        }
    }
    free(piece.base);
    return rv;
}

/* Reads the header of the entry that follows @e into @e. Its data is not read yet. */
static int get_next(struct rguard_backup *b, struct rguard_wal_record *e)
{
    uint8_t head[16];
    const uint64_t before = e->term;
    int rv = get(b, head, sizeof head);
    if (rv != 0) {
        return rv;
    }
    *e = (struct rguard_wal_record){.index = e->index + 1,
                                    .term = rguard__get64(head),
                                    .type = rguard__get32(head + 8),
                                    .len = rguard__get32(head + 12)};
    bool sane = e->term > 0 && e->term >= before && e->type >= RAFT_COMMAND &&
                e->type <= RAFT_CHANGE && (e->index > 1 || e->type == RAFT_CHANGE) &&
                e->len <= b->left && e->len <= RGUARD_BACKUP_MAX_ENTRY;
    return sane ? 0 : RGUARD_ECHECKSUM;
}

static int get_data(struct rguard_backup *b, struct rguard_wal_record e,
                    const struct rguard_backup_sink *sink)
{
    void *data = malloc(e.len + 1);
    int rv = data != NULL ? get(b, data, e.len) : -ENOMEM;
    if (rv == 0 && e.type == RAFT_COMMAND) {
        rv = rguard__envelope_check(data, e.len);
    }
    if (rv == 0 && sink != NULL) {
        e.data = data;
        rv = sink->entry(sink->user, &e);
    }
    free(data);
    return rv;
}

int rguard__backup_read(struct rguard_backup *b, const struct rguard_backup_sink *sink)
{
    uint64_t version = 0;
    int rv = get_kind(b, &version);
    if (rv == 0) {
        rv = get_head(b);
    }
    if (rv == 0 && version == WITH_FORM) {
        rv = get_form(b);
    }
    if (rv == 0) {
        rv = get_state(b, sink);
    }
    struct rguard_wal_record e = {.index = b->info.snapshot_index, .term = b->info.snapshot_term};
    while (rv == 0 && e.index < b->info.last_index) {
        rv = get_next(b, &e);
        if (rv == 0) {
            rv = get_data(b, e, sink);
        }
    }
    return rv == 0 && (b->left != 0 || e.term != b->info.last_term) ? RGUARD_ECHECKSUM : rv;
}

int rguard__backup_read_file(struct rguard_backup *b, const char *path,
                             const struct rguard_backup_sink *sink, char *errmsg, size_t cap)
{
    struct stat st;
    int rv = stat(path, &st) != 0 ? -errno : S_ISREG(st.st_mode) ? 0 : RGUARD_EFOREIGN;
    if (rv == 0) {
        *b = (struct rguard_backup){.file = fopen(path, "re"), .left = (uint64_t)st.st_size};
        rv = b->file != NULL ? 0 : -errno;
    }
    if (rv == 0) {
        rv = rguard__backup_read(b, sink);
        fclose(b->file);
    }
    switch (rv) {
        case 0:
            return 0;
        case RGUARD_EFOREIGN:
            return rguard__fail(errmsg, cap, rv, "%s: not a backup file", path);
        case RGUARD_ECHECKSUM:
            return rguard__fail(errmsg, cap, rv, "%s: damaged or cut short after byte %llu", path,
                                (unsigned long long)st.st_size - b->left);
        default:
            return rguard__fail(errmsg, cap, rv, "%s: %s", path, rguard_strerror(rv));
    }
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
    struct rguard_backup b;
    int rv = rguard__backup_read_file(&b, file, NULL, errmsg, errmsg_cap);
    if (rv == 0) {
        rguard__backup_copy_info(b.info, info);
    }
    return rv;
}
