/* SPDX-License-Identifier: Apache-2.0 */
/* Plain files of the source and of the stage. */
#include "raftlog/migrate/migrate.h"

#include <dirent.h>
#include <fcntl.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define LONGEST (512 << 20) /* a segment has 8 MiB, or one append */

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

bool file_give(const struct migration *m, const char *name, const struct stat *like)
{
    return fchownat(m->stage, name, like->st_uid, like->st_gid, AT_SYMLINK_NOFOLLOW) == 0 ||
           errno == EPERM || errno == EINVAL;
}
