/* SPDX-License-Identifier: Apache-2.0 */
/* Streams carry a snapshot's bytes to and from an engine. A folder of files is packed into
 * such a stream.
 *
 * Invariant: a stream keeps its first error, so an engine that overlooks one cannot pass off
 * part of a snapshot as the whole. */
#include "raftlog/node/node.h"
#include "wal/disk/data_dir.h"

#include "guard/support/testing.h"
#include "guard/violation/exit.h"

#include <raftguard/failpoint.h>

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <ftw.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

/* Tells whether the stream can go on. It fails if it is canceled, as each worker's is by exit(),
 * or used in the wrong direction. */
static bool goes_on(rguard_stream *s, bool right_way)
{
    if (s->status == 0 && !right_way) {
        s->status = -EINVAL;
    }
    const bool is_late = rguard__engine_is_dying() && rguard__exit_part() == RGUARD__PART_WORKER;
    if (s->status == 0 && (is_late || (s->canceled != NULL && atomic_load(s->canceled)))) {
        s->status = RGUARD_ECANCELED;
    }
    return s->status == 0;
}

/* Two streams at once may count as one, which saves each call a locked instruction. */
static void count_call(const rguard_stream *s)
{
    if (s->calls != NULL) {
        atomic_store_explicit(s->calls, *s->calls + 1, memory_order_relaxed);
    }
}

int rguard_stream_write(rguard_stream *out, const void *data, size_t len)
{
    if (goes_on(out, out->write != NULL) && len > 0) {
        count_call(out);
        out->status = out->write(out->user, data, len);
    }
    return out->status;
}

int rguard_stream_read(rguard_stream *in, void *buf, size_t len)
{
    if (goes_on(in, in->read != NULL) && len > 0) {
        count_call(in);
        in->status = in->read(in->user, buf, len);
    }
    return in->status;
}

bool rguard__form_is_plain(struct rguard_form form)
{
    return form.section == 0 && form.files == 0;
}

uint8_t *rguard__form_put(uint8_t *p, struct rguard_form form)
{
    return rguard__put32(rguard__put32(p, form.section), form.files);
}

bool rguard__form_get(const uint8_t *p, uint64_t bytes, struct rguard_form *form)
{
    *form = (struct rguard_form){rguard__get32(p), rguard__get32(p + 4)};
    return form->files <= 1 && form->section <= bytes &&
           (form->section == 0 || (form->section > 4 && form->section - 4 <= RGUARD_MAX_SECTION));
}

/* ---- packed files ---------------------------------------------------------------------------- */

/* The files of an engine's snapshot are packed into one stream:
 *
 *     {length of the name u32, bytes u64, name, contents} for each file
 *
 * The files lie in the folder "tmp-files", which exists only during a call. A name has no slash,
 * and no file is opened through a link, so nothing is written outside that folder. */

#define HEAD_BYTES RGUARD_PACKED_HEAD_BYTES
#define PIECE      (32u << 10) /* Files are copied this many bytes at a time. */

void rguard__packed_head(uint8_t head[RGUARD_PACKED_HEAD_BYTES], const char *name, uint64_t bytes)
{
    rguard__put64(rguard__put32(head, (uint32_t)strlen(name)), bytes);
}

bool rguard__patterns_are_valid(const char *patterns)
{
    return patterns[strspn(patterns, " ")] != '\0' && strchr(patterns, '/') == NULL &&
           strlen(patterns) < PATH_MAX;
}

bool rguard__patterns_match(const char *patterns, const char *name)
{
    char all[PATH_MAX], *rest = NULL;
    snprintf(all, sizeof all, "%s", patterns);
    for (char *p = strtok_r(all, " ", &rest); p != NULL; p = strtok_r(NULL, " ", &rest)) {
        if (fnmatch(p, name, 0) == 0) {
            return true;
        }
    }
    return false;
}

int rguard__files_path(const char *parent, char *path)
{
    return snprintf(path, PATH_MAX, "%s/" RGUARD_FOLDER_TMP_FILES, parent) < PATH_MAX
               ? 0
               : -ENAMETOOLONG;
}

static int remove_one(const char *path, const struct stat *st, int kind, struct FTW *at)
{
    (void)st;
    (void)kind;
    (void)at;
    return remove(path);
}

void rguard__files_remove(const char *parent)
{
    char path[PATH_MAX];
    if (rguard__files_path(parent, path) == 0) {
        (void)nftw(path, remove_one, 4, FTW_DEPTH | FTW_PHYS);
    }
}

int rguard__files_folder(const char *parent, char *path)
{
    rguard__files_remove(parent);
    int rv = rguard__files_path(parent, path);
    return rv == 0 && mkdir(path, 0700) != 0 ? -errno : rv;
}

/* ---- packing --------------------------------------------------------------------------------- */

const char *rguard__snapshot_strerror(int error)
{
    return error == -EISDIR
               ? "view_files() has made a subdirectory, and a snapshot takes only files"
           : error == -ELOOP
               ? "view_files() has made a symbolic link, and a snapshot takes only files"
           : error == -ECHILD ? "the child process has failed"
                              : rguard_strerror(error);
}

ssize_t rguard__files_read(rguard_stream *out, int fd, void *buf, size_t len)
{
    int rv = RGUARD_FP_NEGERR("raftlog/files.read", "before a new file of the engine is read");
    const ssize_t n = rv == 0 ? read(fd, buf, len) : 0;
    if (n > 0) {
        return n;
    }
    if (rv == 0) {
        rv = n < 0 ? -errno : -EIO;
    }
    out->met_bad_sector = rv == -EIO;
    return rv;
}

static int pack_contents(int fd, const char *name, rguard_stream *out)
{
    uint8_t piece[PIECE];
    struct stat st;
    if (fstat(fd, &st) != 0) {
        return -errno;
    }
    if (!S_ISREG(st.st_mode)) {
        return S_ISDIR(st.st_mode) ? -EISDIR : -EINVAL;
    }
    uint64_t left = (uint64_t)st.st_size;
    rguard__packed_head(piece, name, left);
    (void)rguard_stream_write(out, piece, HEAD_BYTES);
    int rv = rguard_stream_write(out, name, strlen(name));
    while (rv == 0 && left > 0) {
        ssize_t n = rguard__files_read(out, fd, piece, left < PIECE ? left : PIECE);
        if (n < 0) {
            return (int)n;
        }
        left -= (size_t)n;
        rv = rguard_stream_write(out, piece, (size_t)n);
    }
    return rv;
}

static int pack_file(int folder, const char *name, rguard_stream *out)
{
    const int fd = openat(folder, name, O_RDONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK);
    if (fd < 0) {
        return -errno;
    }
    const int rv = pack_contents(fd, name, out);
    close(fd);
    return rv;
}

/* The folder holds the files that the engine has made for a snapshot. */
struct folder
{
    int fd, n;
    struct dirent **names;
    const char **new_files; /* This has room for all names and a NULL. */
};

static int is_no_dot(const struct dirent *e)
{
    return strcmp(e->d_name, ".") != 0 && strcmp(e->d_name, "..") != 0;
}

/* The caller closes @f, even after an error. */
static int open_folder(const char *path, struct folder *f)
{
    f->fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    f->n = f->fd >= 0 ? scandirat(f->fd, ".", &f->names, is_no_dot, alphasort) : -1;
    if (f->n < 0) {
        return -errno;
    }
    f->new_files = calloc((size_t)f->n + 1, sizeof *f->new_files);
    return f->new_files != NULL ? 0 : -ENOMEM;
}

static void close_folder(struct folder *f)
{
    for (int i = 0; i < f->n; i++) {
        free(f->names[i]);
    }
    free(f->names);
    free(f->new_files);
    if (f->fd >= 0) {
        close(f->fd);
    }
}

/* Hashes or packs each file that no earlier snapshot links, and lists it in f->new_files. */
static int read_new_files(const char *parent, struct folder *f, rguard_stream *out)
{
    const bool links = out->immutable != NULL;
    if (out->status == 0 && links) {
        out->status = out->linking->list(out, parent, f->fd);
    }
    int rv = out->status;
    for (int i = 0, n_new = 0; rv == 0 && i < f->n; i++) {
        const char *name = f->names[i]->d_name;
        const enum rguard_file_way way =
            links ? out->linking->way_of(out, name) : RGUARD_FILE_PACKED;
        if (way != RGUARD_FILE_LINKED_AGAIN) {
            f->new_files[n_new++] = name;
        }
        rv = way == RGUARD_FILE_PACKED ? pack_file(f->fd, name, out) : 0;
    }
    return rv;
}

/* The order leaves no gap. Damage before a file is read shows in the check, and damage after that
 * in the snapshot's checksums. A file is linked only after the check, so no later snapshot takes an
 * unchecked one for known. */
int rguard__files_pack(const char *parent, int (*fill)(void *user, const char *dir),
                       int (*check)(void *user, const char *dir, const char *const *new_files),
                       void *user, rguard_stream *out)
{
    char path[PATH_MAX];
    struct folder f = {.fd = -1};
    int rv = rguard__files_folder(parent, path);
    if (rv == 0) {
        rv = fill(user, path);
    }
    if (rv == 0) {
        rv = open_folder(path, &f);
    }
    if (rv == 0) {
        rv = read_new_files(parent, &f, out);
    }
    if (rv == 0) {
        rv = check(user, path, f.new_files);
    }
    if (rv == 0 && out->immutable != NULL) {
        rv = out->status = out->linking->take(out, f.fd);
    }
    close_folder(&f);
    rguard__files_remove(parent);
    return rv;
}

/* ---- unpacking ------------------------------------------------------------------------------- */

static int fill_file(int fd, rguard_stream *in, uint64_t left)
{
    uint8_t piece[PIECE];
    for (size_t len; left > 0; left -= len) {
        len = left < PIECE ? left : PIECE;
        if (rguard_stream_read(in, piece, len) != 0) {
            return in->status;
        }
        ssize_t n = write(fd, piece, len);
        if (n != (ssize_t)len) {
            return n < 0 ? -errno : -ENOSPC;
        }
    }
    return fsync(fd) == 0 ? 0 : -errno;
}

/* Unpacks the next file of @in into @dir, and subtracts its share of the stream from *@left. */
static int unpack_file(int dir, rguard_stream *in, uint64_t *left)
{
    uint8_t head[HEAD_BYTES];
    char name[NAME_MAX + 1] = "";
    if (rguard_stream_read(in, head, sizeof head) != 0) {
        return in->status;
    }
    const uint64_t len = rguard__get32(head), bytes = rguard__get64(head + 4);
    if (len > NAME_MAX || bytes > *left || sizeof head + len > *left - bytes) {
        return RGUARD_EPROTO;
    }
    if (rguard_stream_read(in, name, len) != 0) {
        return in->status;
    }
    if (strcspn(name, "/") != len) {
        return RGUARD_EPROTO;
    }
    int fd = openat(dir, name, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    if (fd < 0) {
        return -errno;
    }
    *left -= sizeof head + len + bytes;
    int rv = fill_file(fd, in, bytes);
    close(fd);
    return rv;
}

static int unpack(const char *parent, const char *path, rguard_stream *in, uint64_t left)
{
    int rv = 0, dir = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (dir < 0) {
        return -errno;
    }
    while (rv == 0 && left > 0) {
        const uint64_t linked = in->immutable != NULL ? in->give_link(in, parent, dir) : 0;
        RGUARD_ASSERT(linked <= left);
        left -= linked;
        rv = linked == 0 ? unpack_file(dir, in, &left) : 0;
    }
    if (rv == 0 && fsync(dir) != 0) {
        rv = -errno;
    }
    close(dir);
    return rv;
}

int rguard__files_unpack(const char *parent, rguard_stream *in, uint64_t bytes,
                         int (*use)(void *user, const char *dir), void *user)
{
    char path[PATH_MAX];
    int rv = rguard__files_folder(parent, path);
    if (rv == 0) {
        rv = unpack(parent, path, in, bytes);
    }
    if (rv == 0) {
        rv = use(user, path);
    }
    rguard__files_remove(parent);
    return rv;
}
