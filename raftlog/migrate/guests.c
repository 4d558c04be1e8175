/* SPDX-License-Identifier: Apache-2.0 */
/* What a program keeps beside its log, as dqlite's do with info.yaml and cluster.yaml, comes along:
 * files, folders and symbolic links, with owner, mode and times. */
#include "raftlog/migrate/migrate.h"

#include <fcntl.h>
#include <fnmatch.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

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

bool is_unsettled(const char *name)
{
    return matches("@(restoring|owed|addresses|@(torn|outvoted)-" NUMBER ")", name);
}

bool is_raftguards(const char *name)
{
    return matches("@(lock|meta|metadata1|repair|healing|poison|crash|durable|tmp-*|quarantine-*)",
                   name) ||
           matches("@(withheld|source|refused|origin|snapshot-" NUMBER ")-" NUMBER, name) ||
           matches(NUMBER ".wal", name) || is_unsettled(name);
}

/* ---- copying: a path is the same in source and stage ----------------------------------------- */

static int copy(struct migration *m, const char *path);

static int pour(struct migration *m, const char *path, FILE *from, FILE *to)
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
        code = file_finish(m, to, pour(m, path, from, to));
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
        file_give(m, path, st) &&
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
    m->guests += !S_ISDIR(st.st_mode);
    int code = S_ISREG(st.st_mode)   ? copy_file(m, path)
               : S_ISDIR(st.st_mode) ? copy_folder(m, path)
                                     : copy_link(m, path);
    return code != CODE_CLEAN ? code : copy_attributes(m, path, &st);
}

static int copy_if_guest(struct migration *m, const char *name, void *direction)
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

int guests_copy(struct migration *m, const struct direction *d)
{
    return files_each(m, m->source, copy_if_guest, (void *)(uintptr_t)d);
}
