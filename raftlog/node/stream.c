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

int rguard_stream_write(rguard_stream *out, const void *data, size_t len)
{
    if (goes_on(out, out->write != NULL) && len > 0) {
        out->status = out->write(out->user, data, len);
    }
    return out->status;
}

int rguard_stream_read(rguard_stream *in, void *buf, size_t len)
{
    if (goes_on(in, in->read != NULL) && len > 0) {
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

static int pack_file(int fd, const char *name, rguard_stream *out)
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
        ssize_t n = read(fd, piece, left < PIECE ? left : PIECE);
        if (n <= 0) {
            return n < 0 ? -errno : -EIO;
        }
        left -= (size_t)n;
        rv = rguard_stream_write(out, piece, (size_t)n);
    }
    return rv;
}

static int pack_all(DIR *dir, rguard_stream *out)
{
    for (;;) {
        errno = 0;
        const struct dirent *e = readdir(dir);
        if (e == NULL) {
            return -errno;
        }
        if (strcmp(e->d_name, ".") == 0 || strcmp(e->d_name, "..") == 0) {
            continue;
        }
        int fd = openat(dirfd(dir), e->d_name, O_RDONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK);
        if (fd < 0) {
            return -errno;
        }
        int rv = pack_file(fd, e->d_name, out);
        close(fd);
        if (rv != 0) {
            return rv;
        }
    }
}

static int pack(const char *parent, const char *path, rguard_stream *out)
{
    DIR *dir = opendir(path);
    if (dir == NULL) {
        return -errno;
    }
    if (out->status == 0 && out->immutable != NULL) {
        out->status = out->take_links(out, parent, dirfd(dir));
    }
    int rv = out->status != 0 ? out->status : pack_all(dir, out);
    closedir(dir);
    return rv;
}

int rguard__files_pack(const char *parent, int (*fill)(void *user, const char *dir), void *user,
                       rguard_stream *out)
{
    char path[PATH_MAX];
    int rv = rguard__files_folder(parent, path);
    if (rv == 0) {
        rv = fill(user, path);
    }
    if (rv == 0) {
        rv = pack(parent, path, out);
    }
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
