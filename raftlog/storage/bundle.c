/* SPDX-License-Identifier: Apache-2.0 */
/* Bounds the bundles in a directory, and gives a replay its file, its scratch directory and its
 * end.
 *
 * Invariant: only files that are named like bundles are removed from a data directory. */
#include "raftlog/storage/bundle.h"
#include "guard/support/environment.h"
#include "guard/support/output.h"
#include "guard/support/testing.h"
#include "raftlog/storage/archive.h"
#include "raftlog/storage/backup_series.h"
#include "wal/disk/data_dir.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <ftw.h>
#include <limits.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

/* ---- the files that a bundle links ----------------------------------------------------------- */

static const char *folder_of(const char *bundle, char folder[PATH_MAX])
{
    const int len = snprintf(folder, PATH_MAX, "%s" RGUARD_SUFFIX_LINKED, bundle);
    return len < PATH_MAX ? folder : "";
}

/* Returns the size of the files in @folder, which lies in @dir. With @removes they and the folder are
 * removed. */
static uint64_t visit(int dir, const char *folder, bool removes)
{
    uint64_t bytes = 0;
    struct stat st;
    const int fd = openat(dir, folder, O_RDONLY | O_DIRECTORY | O_CLOEXEC | O_NOFOLLOW);
    DIR *d = fd >= 0 ? fdopendir(fd) : NULL;
    if (d == NULL) {
        if (fd >= 0) {
            close(fd);
        }
        return 0;
    }
    for (const struct dirent *e; (e = readdir(d)) != NULL;) {
        if (fstatat(fd, e->d_name, &st, AT_SYMLINK_NOFOLLOW) == 0 && S_ISREG(st.st_mode) &&
            (!removes || unlinkat(fd, e->d_name, 0) == 0)) {
            bytes += (uint64_t)st.st_size;
        }
    }
    closedir(d);
    if (removes) {
        (void)unlinkat(dir, folder, AT_REMOVEDIR);
    }
    return bytes;
}

int rguard__bundle_link(const char *path, const char *dir, const struct rguard_snapshot_reader *r)
{
    char folder[PATH_MAX], from[PATH_MAX], prefix[RGUARD_LINK_NAME_BYTES],
        name[RGUARD_LINK_NAME_BYTES];
    rguard__bundle_unlink(path);
    const int fd = mkdir(folder_of(path, folder), 0700) == 0
                       ? open(folder, O_RDONLY | O_DIRECTORY | O_CLOEXEC)
                       : -1;
    if (fd < 0) {
        return -errno;
    }
    int rv = 0;
    rguard__link_prefix(prefix, r->head.index, r->head.term);
    for (size_t i = 0; rv == 0 && i < r->links.n; i++) {
        rguard__link_name(name, prefix, &r->links.each[i]);
        snprintf(from, sizeof from, "%s/%s", dir, name);
        rv = rguard__link_or_copy(AT_FDCWD, from, fd, name + strlen(prefix));
        rv = rv == -EEXIST ? 0 : rv; /* Two files may have the same contents. */
    }
    rv = rv != 0 || fsync(fd) == 0 ? rv : -errno;
    close(fd);
    return rv;
}

void rguard__bundle_unlink(const char *path)
{
    char folder[PATH_MAX];
    (void)visit(AT_FDCWD, folder_of(path, folder), true);
}

int rguard__bundle_rename(const char *from, const char *to)
{
    char before[PATH_MAX], after[PATH_MAX];
    int rv = rename(folder_of(from, before), folder_of(to, after)) == 0 ? rguard__sync_name(after)
             : errno == ENOENT                                          ? 0
                                                                        : -errno;
    if (rv == 0) {
        rv = rename(from, to) == 0 ? rguard__sync_name(to) : -errno;
    }
    return rv;
}

/* ---- the bundles of a directory -------------------------------------------------------------- */

/* A survey counts the bundles of a directory, and names the oldest. */
struct survey
{
    unsigned n;
    bool has_orphan; /* True if there was a folder of linked files whose bundle is gone. */
    uint64_t bytes;
    char oldest[NAME_MAX + 1];
    struct timespec made;
};

static bool is_before(struct timespec a, struct timespec b)
{
    return a.tv_sec != b.tv_sec ? a.tv_sec < b.tv_sec : a.tv_nsec < b.tv_nsec;
}

static bool is_orphan(DIR *d, const char *name)
{
    char bundle[NAME_MAX + 1];
    snprintf(bundle, sizeof bundle, "%.*s", (int)strcspn(name, "."), name);
    return fnmatch(RGUARD_PATTERN_BUNDLE RGUARD_SUFFIX_LINKED, name, FNM_EXTMATCH) == 0 &&
           faccessat(dirfd(d), bundle, F_OK, 0) != 0 && errno == ENOENT;
}

static struct survey survey(DIR *d, bool removes_orphans)
{
    char folder[PATH_MAX];
    struct survey s = {.n = 0};
    struct stat st;
    rewinddir(d);
    for (const struct dirent *e; (e = readdir(d)) != NULL;) {
        if (is_orphan(d, e->d_name)) {
            s.has_orphan = true;
            (void)visit(dirfd(d), e->d_name, removes_orphans);
        }
        if (fnmatch(RGUARD_PATTERN_BUNDLE, e->d_name, FNM_EXTMATCH) != 0 ||
            fstatat(dirfd(d), e->d_name, &st, AT_SYMLINK_NOFOLLOW) != 0 || !S_ISREG(st.st_mode)) {
            continue;
        }
        s.bytes += (uint64_t)st.st_size + visit(dirfd(d), folder_of(e->d_name, folder), false);
        if (s.n++ == 0 || is_before(st.st_mtim, s.made)) {
            s.made = st.st_mtim;
            snprintf(s.oldest, sizeof s.oldest, "%s", e->d_name);
        }
    }
    return s;
}

unsigned rguard__bundles_trim(const char *dir, unsigned n, uint64_t bytes)
{
    unsigned removed = 0;
    DIR *d = opendir(dir);
    if (d == NULL) {
        return 0;
    }
    for (struct survey s = survey(d, true);
         (s.n > n || s.bytes > bytes) && unlinkat(dirfd(d), s.oldest, 0) == 0;
         s = survey(d, true)) {
        removed++;
    }
    closedir(d);
    return removed;
}

static void remove_drafts(const char *dir)
{
    char folder[PATH_MAX];
    DIR *d = opendir(dir);
    if (d == NULL) {
        return;
    }
    for (const struct dirent *e; (e = readdir(d)) != NULL;) {
        if (fnmatch(RGUARD_PATTERN_DRAFT, e->d_name, FNM_EXTMATCH) == 0) {
            (void)visit(dirfd(d), folder_of(e->d_name, folder), true);
            (void)unlinkat(dirfd(d), e->d_name, 0);
        }
    }
    closedir(d);
}

void rguard__bundles_clear(const char *dir)
{
    char path[PATH_MAX];
    (void)rguard__bundles_trim(dir, 0, 0);
    remove_drafts(dir);
    snprintf(path, sizeof path, "%s/" RGUARD_FOLDER_GROUPS, dir);
    DIR *groups = opendir(path);
    if (groups == NULL) {
        return;
    }
    for (const struct dirent *e; (e = readdir(groups)) != NULL;) {
        if (e->d_name[0] != '.') {
            snprintf(path, sizeof path, "%s/" RGUARD_FOLDER_GROUPS "/%s", dir, e->d_name);
            remove_drafts(path);
        }
    }
    closedir(groups);
}

void rguard__bundle_cause(const struct rguard_bundle_record *r, char *text, size_t cap)
{
    if (r->error != 0) {
        snprintf(text, cap, "apply() returned %d (%s)", r->error, rguard_strerror(r->error));
    } else {
        (void)rguard_violation_text(&r->v, text, cap);
    }
}

bool rguard__bundles_exist(const char *dir)
{
    DIR *d = opendir(dir);
    if (d == NULL) {
        return false;
    }
    const struct survey s = survey(d, false);
    closedir(d);
    return s.n > 0 || s.has_orphan;
}

int rguard__bundle_record(const char *path, struct rguard_bundle_record *out)
{
    struct rguard_backup b = {.is_bundle = true};
    int rv = rguard__backup_open(&b, path);
    if (rv == 0) {
        rv = rguard__backup_get_record(&b);
        fclose(b.file);
    }
    if (rv == 0) {
        *out = b.record;
    }
    return rv;
}

/* ---- a replay -------------------------------------------------------------------------------- */

static const char *unless_empty(const char *text)
{
    return text != NULL && text[0] != '\0' ? text : NULL;
}

const char *rguard__replay_file(void)
{
    return unless_empty(rguard__getenv("RGUARD_REPLAY"));
}

const char *rguard__replay_query(void)
{
    return unless_empty(rguard__getenv("RGUARD_REPLAY_QUERY"));
}

/* A wrong answer is no violation, and so leaves no bundle. */
bool rguard__replay_has_bundle(void)
{
    struct rguard_bundle_record record;
    return rguard__replay_query() == NULL ||
           rguard__bundle_record(rguard__replay_file(), &record) != RGUARD_EFOREIGN;
}

int rguard__replay_read(const struct rguard_backup_sink *sink,
                        const struct rguard_backup_observer *observer, char *errmsg, size_t cap)
{
    const char *file = rguard__replay_file();
    struct rguard_backup b = {
        .is_bundle = rguard__replay_has_bundle(), .choice.is_oldest = true, .observer = observer};
    if (b.is_bundle || sink == NULL) {
        return rguard__backup_read_any(&b, file, sink, errmsg, cap);
    }
    /* A backup is read twice, since a rejection comes after its command. */
    struct rguard_series s = {.whole = b, .marks_rejected = true};
    int rv = rguard__series_open(&s, &file, 1, errmsg, cap);
    rv = rv != 0 ? rv : rguard__series_read(&s, sink, "replayed", errmsg, cap);
    rguard__series_close(&s);
    return rv;
}

static atomic_bool keeps_scratch;

void rguard__replay_keep(bool keeps)
{
    keeps_scratch = keeps;
}

static void remove_at_exit(int code, void *scratch)
{
    (void)code;
    rguard__replay_remove(scratch);
}

const char *rguard__replay_begin(void)
{
    const char *tmp = rguard__getenv("TMPDIR");
    char why[PATH_MAX + 128], *scratch;
    if (rguard__replay_read(NULL, NULL, why, sizeof why) != 0) {
        rguard__replay_end(NULL, RGUARD_REPLAY_IMPOSSIBLE, "%s", why);
    }
    tmp = tmp != NULL && tmp[0] == '/' ? tmp : "/tmp";
    if (asprintf(&scratch, "%s/rguard-replay-XXXXXX", tmp) < 0 || mkdtemp(scratch) == NULL) {
        rguard__replay_end(NULL, RGUARD_REPLAY_IMPOSSIBLE, "no scratch directory in %s: %s", tmp,
                           rguard_strerror(-errno));
    }
    (void)on_exit(remove_at_exit, scratch);
    return scratch;
}

uint64_t rguard__replay_group(void)
{
    struct rguard_bundle_record record = {.group = 0};
    (void)rguard__bundle_record(rguard__replay_file(), &record);
    return record.group;
}

static int remove_one(const char *path, const struct stat *st, int kind, struct FTW *at)
{
    (void)st, (void)kind, (void)at;
    return remove(path);
}

void rguard__replay_remove(const char *scratch)
{
    RGUARD_ASSERT(strstr(scratch, "/rguard-replay-") != NULL);
    if (!keeps_scratch) {
        (void)nftw(scratch, remove_one, 8, FTW_DEPTH | FTW_PHYS | FTW_MOUNT);
    }
}

__attribute__((format(printf, 1, 0))) static void say(const char *fmt, va_list args)
{
    char text[RGUARD__LINE_BYTES];
    (void)vsnprintf(text, sizeof text, fmt, args);
    (void)fflush(NULL);
    rguard__output_line((const char *[]){"raftguard: replay: ", text}, 2, true);
}

void rguard__replay_say(const char *fmt, ...)
{
    va_list args;
    va_start(args, fmt);
    say(fmt, args);
    va_end(args);
}

/* The program's exit handlers do not run, because they expect a replica that was closed. */
void rguard__replay_end(const char *scratch, int code, const char *fmt, ...)
{
    va_list args;
    va_start(args, fmt);
    say(fmt, args);
    va_end(args);
    if (scratch != NULL) {
        rguard__replay_remove(scratch);
    }
    _exit(code);
}
