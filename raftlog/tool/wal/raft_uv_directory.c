/* SPDX-License-Identifier: Apache-2.0 */
/* This file runs a migration from beginning to end, and has its file operations.
 *
 * The new directory is built as a staging directory, NAME.part-XXXXXX. Its first file is a blocker,
 * which keeps any node from starting on it.
 *
 * Invariant: the blocker is removed, and the directory renamed to NAME, only when everything in it
 * is durable and the source is seen to be unchanged. */
#include "raftlog/tool/wal/raft_uv.h"

#include "guard/support/testing.h"
#include "raftlog/storage/backup_file.h"
#include "wal/disk/data_dir.h"

#include <raftguard/crc32c.h>

#include <dirent.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <ftw.h>
#include <libgen.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

#define UNFINISHED "rguard-wal has not finished this directory. Remove it.\n"

static int copy_other_files(struct migration *m, const struct direction *d);
static bool file_chown(const struct migration *m, const char *name, const struct stat *like);

/* ---- checking that the source is not in use -------------------------------------------------- */

/* Returns true if some process has the file open for writing. raft_uv takes no lock, but the kernel
 * refuses a read lease on such a file, whichever container the writer is in. Only the file's owner
 * and root may ask for a lease; for others the answer is false. A running node goes unnoticed if it
 * has not written since its start, because it has no such file yet. */
static bool is_being_written(const struct migration *m, const char *name)
{
    const int fd = openat(m->source, name, O_RDONLY | O_NONBLOCK | O_CLOEXEC);
    if (fd < 0) {
        return false;
    }
    /* The kernel sends SIGIO if somebody opens the file while the lease is held. */
    (void)signal(SIGIO, SIG_IGN);
    const bool busy = fcntl(fd, F_SETLEASE, F_RDLCK) != 0 && errno == EAGAIN;
    close(fd);
    return busy;
}

/* Adds the name, inode, size and change time of a file to @fingerprint, and refuses a file that is
 * open for writing. */
static int fingerprint_file(struct migration *m, const char *name, void *fingerprint)
{
    uint32_t *crc = fingerprint;
    struct stat st = {0};
    (void)fstatat(m->source, name, &st, AT_SYMLINK_NOFOLLOW);
    if (S_ISREG(st.st_mode) && is_being_written(m, name)) {
        return report_refusal(m, CODE_IO, "in use: a process has %s open for writing", name);
    }
    const int64_t facts[] = {(int64_t)st.st_ino, st.st_size, st.st_ctim.tv_sec, st.st_ctim.tv_nsec};
    *crc = rguard_crc32c(rguard_crc32c(*crc, name, strlen(name)), facts, sizeof facts);
    return CODE_CLEAN;
}

static int open_source(struct migration *m, uint32_t *fingerprint)
{
    m->source = open(m->from, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (m->source < 0) {
        return report_refusal(m, CODE_IO, "%s", strerror(errno));
    }
    if (flock(m->source, LOCK_SH | LOCK_NB) != 0 && errno == EWOULDBLOCK) {
        return report_refusal(m, CODE_IO, "in use: a process has locked it");
    }
    return files_each(m, m->source, fingerprint_file, fingerprint);
}

static int check_unchanged(struct migration *m, uint32_t before)
{
    uint32_t now = 0;
    int code = files_each(m, m->source, fingerprint_file, &now);
    if (code == CODE_CLEAN && now != before) {
        return report_refusal(m, CODE_IO, "in use: it has changed while it was read");
    }
    return code;
}

/* ---- the staging directory ------------------------------------------------------------------- */

static int refuse_target(struct migration *m, const char *name, void *user)
{
    (void)name, (void)user;
    return tool_complain(m->to, "is not empty, and is left alone", CODE_IO);
}

/* Refuses a target that exists and is not an empty directory. */
static int check_vacant(struct migration *m)
{
    const int fd = open(m->to, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
    if (fd < 0) {
        return report_step(m, errno == ENOENT ? 0 : -errno);
    }
    int code = files_each(m, fd, refuse_target, NULL);
    close(fd);
    return code;
}

static int make_stage(struct migration *m)
{
    char source[PATH_MAX], parent[PATH_MAX], path[PATH_MAX];
    if (realpath(m->from, source) == NULL || realpath(dirname(strdupa(m->to)), parent) == NULL) {
        return report_step(m, -errno);
    }
    if (snprintf(path, sizeof path, "%s/%s.part-XXXXXX", parent, basename(strdupa(m->to))) >=
        PATH_MAX) {
        return report_step(m, -ENAMETOOLONG);
    }
    if (strncmp(path, source, strlen(source)) == 0 && path[strlen(source)] == '/') {
        return tool_complain(m->to, "lies inside the directory that is read", CODE_USAGE);
    }
    if (mkdtemp(path) == NULL) {
        return report_step(m, -errno);
    }
    m->stage = open(strcpy(m->stage_path, path), O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    return report_step(m, m->stage >= 0 ? 0 : -errno);
}

static int sync_stage(struct migration *m)
{
    return report_step(m, fsync(m->stage) == 0 ? 0 : -errno);
}

static int remove_one(const char *path, const struct stat *st, int type, struct FTW *at)
{
    (void)st, (void)type, (void)at;
    return remove(path);
}

static int remove_unless(struct migration *m, const char *name, void *spared)
{
    char path[PATH_MAX + NAME_MAX + 1];
    snprintf(path, sizeof path, "%s/%s", m->stage_path, name);
    return strcmp(name, spared) != 0 && nftw(path, remove_one, 8, FTW_DEPTH | FTW_PHYS) != 0
               ? CODE_IO
               : CODE_CLEAN;
}

/* Removes the staging directory. The blocker goes last, so that a partial removal stays
 * unusable. */
static void remove_stage(struct migration *m, const char *blocker)
{
    if (files_each(m, m->stage, remove_unless, (void *)(uintptr_t)blocker) == CODE_CLEAN) {
        (void)unlinkat(m->stage, blocker, 0);
        (void)rmdir(m->stage_path);
    }
}

/* ---- the steps ------------------------------------------------------------------------------- */

/* Gives a new file to the owner of the source directory, since root may convert the data of a
 * program that runs as another user. */
static int give_to_owner(struct migration *m, const char *name, void *user)
{
    struct stat st;
    (void)user;
    return report_step(m, fstat(m->source, &st) == 0 && file_chown(m, name, &st) ? 0 : -errno);
}

static int build(struct migration *m, const struct direction *d)
{
    int code = file_write(m, d->blocker, UNFINISHED, strlen(UNFINISHED));
    code = code != CODE_CLEAN ? code : sync_stage(m);
    code = code != CODE_CLEAN ? code : d->fill(m);
    code = code != CODE_CLEAN ? code : files_each(m, m->stage, give_to_owner, NULL);
    if (code == CODE_CLEAN) {
        code =
            report_step(m, RGUARD_FP_NEGERR("migrate/filled", "before the other files are copied"));
    }
    code = code != CODE_CLEAN ? code : copy_other_files(m, d);
    return code != CODE_CLEAN ? code : sync_stage(m);
}

/* Removes or replaces the blocker, and renames the staging directory to its final name. It stays
 * closed to other users, because the program's own files have kept their modes. */
static int publish(struct migration *m, const struct direction *d)
{
    struct stat st;
    RGUARD_ASSERT(m->stage >= 0 && m->stage_path[0] != '\0');
    const int unblocked = d->blocker_becomes != NULL
                              ? renameat(m->stage, d->blocker_becomes, m->stage, d->blocker)
                              : unlinkat(m->stage, d->blocker, 0);
    if (unblocked != 0 || fstat(m->source, &st) != 0 ||
        fchmod(m->stage, (st.st_mode & S_ISGID) | S_IRWXU) != 0 || !file_chown(m, ".", &st) ||
        fsync(m->stage) != 0 || rename(m->stage_path, m->to) != 0) {
        return report_step(m, -errno);
    }
    m->stage_path[0] = '\0';
    const int rv = rguard__sync_name(m->to);
    /* The directory is in place, so an interrupt no longer counts as a failure. */
    return rv != 0 ? report_step(m, rv) : CODE_CLEAN;
}

int migration_run(struct migration *m, const struct direction *d)
{
    uint32_t fingerprint = 0;
    m->stage = -1;
    tool_catch_interrupts();
    int code = open_source(m, &fingerprint);
    code = code != CODE_CLEAN ? code : check_vacant(m);
    code = code != CODE_CLEAN ? code : make_stage(m);
    code = code != CODE_CLEAN ? code : build(m, d);
    code = code != CODE_CLEAN ? code : check_unchanged(m, fingerprint);
    code = code != CODE_CLEAN ? code : publish(m, d);
    if (m->stage_path[0] != '\0') {
        remove_stage(m, d->blocker);
    }
    report_end(m, code);
    raft_configuration_close(&m->snapshot.configuration);
    close(m->stage);
    close(m->source);
    return code;
}

/* ---- the application's own files ----------------------------------------------------------------
 *
 * An application may keep files beside its log, as dqlite's do with info.yaml and cluster.yaml.
 * Its files, directories and symbolic links are copied, with their owner, mode and times. */

#define NUMBER "+([0-9])"

static bool matches(const char *pattern, const char *name)
{
    return fnmatch(pattern, name, FNM_EXTMATCH) == 0;
}

bool is_raft_uvs(const char *name)
{
    struct ruv_name parsed;
    return ruv_name_parse(name, &parsed) || matches("@(metadata[12]|.probe*|tmp-*)", name);
}

bool is_pending_work(const char *name)
{
    const struct rguard_dir_row *row = rguard__dir_row(name);
    return row != NULL && row->in_conversion == RGUARD_DIR_PENDING;
}

bool is_raftguards(const char *name)
{
    const struct rguard_dir_row *row = rguard__dir_row(name);
    return row != NULL && row->in_conversion != RGUARD_DIR_COPIED;
}

/* ---- copying; a path is relative to both the source and the staging directory ---------------- */

static int copy(struct migration *m, const char *path);

static int copy_bytes(struct migration *m, const char *path, FILE *from, FILE *to)
{
    static char piece[1 << 16];
    int code = CODE_CLEAN;
    while (code == CODE_CLEAN && !feof(from)) {
        const size_t len = fread(piece, 1, sizeof piece, from);
        code = ferror(from) ? report_unreadable(m, path) : file_add(m, to, piece, len);
    }
    return code;
}

static int copy_file(struct migration *m, const char *path)
{
    FILE *from, *to;
    int code = file_open(m, path, &from);
    if (code != CODE_CLEAN) {
        return code;
    }
    code = file_create(m, path, &to);
    if (code == CODE_CLEAN) {
        code = file_finish(m, to, copy_bytes(m, path, from, to));
    }
    fclose(from);
    return code;
}

static int copy_link(struct migration *m, const char *path)
{
    char target[PATH_MAX] = "";
    if (readlinkat(m->source, path, target, sizeof target - 1) < 0) {
        return report_unreadable(m, path);
    }
    return report_step(m, symlinkat(target, m->stage, path) == 0 ? 0 : -errno);
}

static int copy_child(struct migration *m, const char *name, void *parent)
{
    char *path;
    if (asprintf(&path, "%s/%s", (const char *)parent, name) < 0) {
        return report_step(m, -ENOMEM);
    }
    int code = copy(m, path);
    free(path);
    return code;
}

static int copy_folder(struct migration *m, const char *path)
{
    if (mkdirat(m->stage, path, 0700) != 0) {
        return report_step(m, -errno);
    }
    const int fd = openat(m->source, path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0) {
        return report_unreadable(m, path);
    }
    int code = files_each(m, fd, copy_child, (void *)(uintptr_t)path);
    close(fd);
    return code != CODE_CLEAN ? code : report_step(m, rguard__sync_dir_at(m->stage, path));
}

static int copy_attributes(struct migration *m, const char *path, const struct stat *st)
{
    const struct timespec times[2] = {st->st_atim, st->st_mtim};
    bool done =
        file_chown(m, path, st) &&
        (S_ISLNK(st->st_mode) || fchmodat(m->stage, path, st->st_mode & ACCESSPERMS, 0) == 0) &&
        utimensat(m->stage, path, times, AT_SYMLINK_NOFOLLOW) == 0;
    return report_step(m, done ? 0 : -errno);
}

static int copy(struct migration *m, const char *path)
{
    struct stat st;
    if (fstatat(m->source, path, &st, AT_SYMLINK_NOFOLLOW) != 0) {
        return report_unreadable(m, path);
    }
    if (!S_ISREG(st.st_mode) && !S_ISDIR(st.st_mode) && !S_ISLNK(st.st_mode)) {
        report_add(&m->notes, "%s is a socket, pipe or device, and stays behind", path);
        return CODE_CLEAN;
    }
    m->other_files += !S_ISDIR(st.st_mode);
    int code = S_ISREG(st.st_mode)   ? copy_file(m, path)
               : S_ISDIR(st.st_mode) ? copy_folder(m, path)
                                     : copy_link(m, path);
    return code != CODE_CLEAN ? code : copy_attributes(m, path, &st);
}

/* Copies @name unless it belongs to the source's format. Refuses a name that the target's format
 * needs. */
static int copy_if_other_file(struct migration *m, const char *name, void *direction)
{
    const struct direction *d = direction;
    if (d->source_owns(name) || strcmp(name, "lost+found") == 0) {
        return CODE_CLEAN;
    }
    if (d->target_owns(name)) {
        return report_refusal(m, CODE_FOREIGN, "%s: the new directory needs this name for itself",
                              name);
    }
    if (matches("corrupt-" NUMBER "-*", name)) {
        report_add(&m->notes, "%s: raft_uv once gave up the entries in this file", name);
    }
    return copy(m, name);
}

static int copy_other_files(struct migration *m, const struct direction *d)
{
    return files_each(m, m->source, copy_if_other_file, (void *)(uintptr_t)d);
}

/* ---- reading the source, and writing to the staging directory -------------------------------- */

/* No larger file is read into memory. A segment has 8 MiB, or the size of one larger append. */
#define LONGEST (512 << 20)

static int is_no_dot(const struct dirent *e)
{
    return strcmp(e->d_name, ".") != 0 && strcmp(e->d_name, "..") != 0;
}

int files_each(struct migration *m, int dir, file_visitor visit, void *user)
{
    struct dirent **list = NULL;
    const int n = scandirat(dir, ".", &list, is_no_dot, alphasort);
    int code = n < 0 ? report_unreadable(m, "listing") : CODE_CLEAN;
    for (int i = 0; i < n; i++) {
        code = code != CODE_CLEAN ? code : visit(m, list[i]->d_name, user);
        free(list[i]);
    }
    free(list);
    return code;
}

static FILE *open_at(int dir, const char *name, int flags, const char *mode)
{
    const int fd = openat(dir, name, flags | O_CLOEXEC, 0600);
    FILE *f = fd >= 0 ? fdopen(fd, mode) : NULL;
    if (fd >= 0 && f == NULL) {
        close(fd);
    }
    return f;
}

int file_open(struct migration *m, const char *name, FILE **out)
{
    *out = open_at(m->source, name, O_RDONLY | O_NONBLOCK | O_NOFOLLOW, "r");
    return *out == NULL ? report_unreadable(m, name) : CODE_CLEAN;
}

static int read_all(struct migration *m, const char *name, FILE *f, struct raft_buffer *out)
{
    struct stat st;
    if (fstat(fileno(f), &st) != 0 || !S_ISREG(st.st_mode) || st.st_size > LONGEST) {
        return report_refusal(m, CODE_FOREIGN, "%s: not a file of at most 512 MiB", name);
    }
    out->base = malloc((size_t)st.st_size + 1);
    out->len = out->base != NULL ? fread(out->base, 1, (size_t)st.st_size, f) : 0;
    return out->base == NULL || ferror(f) ? report_unreadable(m, name) : report_step(m, 0);
}

int file_read(struct migration *m, const char *name, struct raft_buffer *out)
{
    FILE *f;
    *out = (struct raft_buffer){NULL, 0};
    int code = file_open(m, name, &f);
    if (code == CODE_CLEAN) {
        code = read_all(m, name, f, out);
        fclose(f);
    }
    return code;
}

int file_create(struct migration *m, const char *name, FILE **out)
{
    RGUARD_ASSERT(m->stage >= 0);
    *out = open_at(m->stage, name, O_WRONLY | O_CREAT | O_EXCL, "w");
    return *out == NULL ? report_step(m, -errno) : CODE_CLEAN;
}

int file_add(struct migration *m, FILE *f, const void *data, size_t len)
{
    return report_step(m, fwrite(data, 1, len, f) == len ? 0 : -errno);
}

int file_finish(struct migration *m, FILE *f, int code)
{
    if (code == CODE_CLEAN) {
        code = report_step(m, fflush(f) == 0 && fsync(fileno(f)) == 0 ? 0 : -errno);
    }
    fclose(f);
    return code;
}

int file_write(struct migration *m, const char *name, const void *data, size_t len)
{
    FILE *f;
    int code = file_create(m, name, &f);
    return code != CODE_CLEAN ? code : file_finish(m, f, file_add(m, f, data, len));
}

/* Gives a file of the staging directory to the owner of @like, if this process may. Returns false
 * and sets errno on any other failure. */
static bool file_chown(const struct migration *m, const char *name, const struct stat *like)
{
    return fchownat(m->stage, name, like->st_uid, like->st_gid, AT_SYMLINK_NOFOLLOW) == 0 ||
           errno == EPERM || errno == EINVAL;
}
