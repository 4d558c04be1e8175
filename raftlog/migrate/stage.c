/* SPDX-License-Identifier: Apache-2.0 */
/* A migration from beginning to end. The new directory is made as NAME.part-XXXXXX, with a bolt in
 * it against being used.
 *
 * Invariant: the bolt goes, and the name comes, only when all is durable and the source is seen to
 * be as it was at the beginning. */
#include "raftlog/migrate/migrate.h"
#include "raftlog/storage/backup_file.h"

#include <raftguard/crc32c.h>
#include <raftguard/testing.h>

#include <fcntl.h>
#include <ftw.h>
#include <libgen.h>
#include <string.h>
#include <sys/file.h>
#include <unistd.h>

#define UNFINISHED "rguard-wal has not finished this directory. Remove it.\n"

/* ---- is the source at rest? ------------------------------------------------------------------ */

/* raft_uv takes no lock. But the kernel gives no lease on a file that is open for writing, in
 * whichever container. Only its owner and root may ask. */
static bool is_being_written(const struct migration *m, const char *name)
{
    const int fd = openat(m->source, name, O_RDONLY | O_NONBLOCK | O_CLOEXEC);
    if (fd < 0) {
        return false;
    }
    (void)signal(SIGIO, SIG_IGN); /* sent if somebody opens it just now */
    const bool busy = fcntl(fd, F_SETLEASE, F_RDLCK) != 0 && errno == EAGAIN;
    close(fd);
    return busy && !RGUARD_TEST_OFF("uv_live");
}

static int look_at(struct migration *m, const char *name, void *fingerprint)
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
    return files_each(m, m->source, look_at, fingerprint);
}

static int check_unchanged(struct migration *m, uint32_t before)
{
    uint32_t now = 0;
    int code = files_each(m, m->source, look_at, &now);
    if (code == CODE_CLEAN && now != before && !RGUARD_TEST_OFF("uv_live")) {
        return report_refusal(m, CODE_IO, "in use: it has changed while it was read");
    }
    return code;
}

/* ---- the stage ------------------------------------------------------------------------------- */

static int refuse_target(struct migration *m, const char *name, void *user)
{
    (void)name, (void)user;
    return tool_complain(m->to, "is not empty, and is left alone", CODE_IO);
}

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

/* The bolt goes last. */
static void remove_stage(struct migration *m, const char *bolt)
{
    if (files_each(m, m->stage, remove_unless, (void *)(uintptr_t)bolt) == CODE_CLEAN) {
        (void)unlinkat(m->stage, bolt, 0);
        (void)rmdir(m->stage_path);
    }
}

/* ---- the steps ------------------------------------------------------------------------------- */

/* Root may do this for a program that runs as somebody else. */
static int give_to_owner(struct migration *m, const char *name, void *user)
{
    struct stat st;
    (void)user;
    return report_step(m, fstat(m->source, &st) == 0 && file_give(m, name, &st) ? 0 : -errno);
}

static int build(struct migration *m, const struct direction *d)
{
    int code = file_write(m, d->bolt, UNFINISHED, strlen(UNFINISHED));
    code = code != CODE_CLEAN ? code : sync_stage(m);
    code = code != CODE_CLEAN ? code : d->fill(m);
    code = code != CODE_CLEAN ? code : files_each(m, m->stage, give_to_owner, NULL);
    if (code == CODE_CLEAN) {
        code =
            report_step(m, RGUARD_FP_NEGERR("migrate/filled", "before the other files are copied"));
    }
    code = code != CODE_CLEAN ? code : guests_copy(m, d);
    return code != CODE_CLEAN ? code : sync_stage(m);
}

static int publish(struct migration *m, const struct direction *d)
{
    struct stat st;
    const int unbolted = d->bolt_becomes != NULL
                             ? renameat(m->stage, d->bolt_becomes, m->stage, d->bolt)
                             : unlinkat(m->stage, d->bolt, 0);
    if (unbolted != 0 || fstat(m->source, &st) != 0 ||
        fchmod(m->stage, (st.st_mode & ALLPERMS) | S_IRWXU) != 0 || !file_give(m, ".", &st) ||
        fsync(m->stage) != 0 || rename(m->stage_path, m->to) != 0) {
        return report_step(m, -errno);
    }
    m->stage_path[0] = '\0';
    const int rv = rguard__sync_name(m->to);
    return rv != 0 ? report_step(m, rv) : CODE_CLEAN; /* for an interrupt it is too late */
}

int stage_run(struct migration *m, const struct direction *d)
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
        remove_stage(m, d->bolt);
    }
    report_end(m, code);
    raft_configuration_close(&m->snapshot.configuration);
    close(m->stage);
    close(m->source);
    return code;
}
