/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps the histories of an archive apart (archive.h). A node that comes back as another cluster may have lost its
 * volume, or may have been restored on purpose, and only a person knows which. So two folders that are not superseded
 * make a run fail, and a reader ask for one by name.
 *
 * A cluster can also keep its id and lose entries, as when its only member is put back from a copy. Its new history
 * gets the folder cluster-ID-2, and so on. */
#include "raftlog/storage/archive.h"

#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define ANY_FOLDER "cluster-" RGUARD_HEX16 "?(-+([0-9]))"
#define SUPERSEDED "superseded"

struct survey
{
    const char *top;
    const char *own; /* The folder with this path is passed over, unless this is NULL. */
    bool marks;      /* True if the others are to be marked as superseded. */
    /* There are so many folders, and so many of them are not superseded. @live is the last of those. */
    size_t n, n_live;
    char live[PATH_MAX];
};

static int join(char path[PATH_MAX], const char *folder, const char *name)
{
    return snprintf(path, PATH_MAX, "%s/%s", folder, name) < PATH_MAX ? 0 : -ENAMETOOLONG;
}

static int fail(struct rguard_archive *a, const char *path, int rv)
{
    return rguard__fail(a->why, sizeof a->why, rv, "%s: %s", path, rguard_strerror(rv));
}

static int create_marker(const char *path)
{
    const int rv = rguard__backup_before_change();
    const int fd = rv == 0 ? open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0600) : -1;
    if (fd < 0) {
        return rv != 0 ? rv : -errno;
    }
    close(fd);
    return rguard__sync_name(path);
}

static int visit(void *survey, const char *name)
{
    struct survey *s = survey;
    char folder[PATH_MAX], marker[PATH_MAX];
    if (join(folder, s->top, name) != 0 || join(marker, folder, SUPERSEDED) != 0) {
        return -ENAMETOOLONG;
    }
    s->n++;
    if (eaccess(marker, F_OK) == 0 || (s->own != NULL && strcmp(folder, s->own) == 0)) {
        return 0;
    }
    if (s->marks) {
        return create_marker(marker);
    }
    s->n_live++;
    strcpy(s->live, folder);
    return 0;
}

bool rguard__is_history_folder(const char *path)
{
    char real[PATH_MAX];
    return realpath(path, real) != NULL && fnmatch("*/" ANY_FOLDER, real, FNM_EXTMATCH) == 0;
}

int rguard__archive_find(struct rguard_archive *a, const char *top)
{
    struct survey s = {.top = top};
    const int rv = rguard__each_name(top, ANY_FOLDER, visit, &s);
    if (rv != 0) {
        return fail(a, top, rv);
    }
    if (s.n > 0 && s.n_live != 1) {
        return rguard__fail(
            a->why, sizeof a->why, RGUARD_EREFUSED,
            "%s: has the archives of %zu clusters, of which none is confirmed; name "
            "one of its folders cluster-*",
            top, s.n);
    }
    snprintf(a->path, sizeof a->path, "%s", s.n > 0 ? s.live : top);
    return 0;
}

/* The names come in the order of their numbers, and the first history has none. */
static int take_number(void *number, const char *name)
{
    const char *dash = strchr(name + strlen("cluster-"), '-');
    *(uint64_t *)number = dash != NULL ? strtoull(dash + 1, NULL, 10) : 1;
    return 0;
}

int rguard__archive_enter(struct rguard_archive *a, const char *top, uint64_t cluster,
                          bool has_forked)
{
    char name[RGUARD_ARCHIVE_NAME_BYTES], marker[PATH_MAX];
    uint64_t number = 0;
    const int len = sprintf(name, "cluster-%016" PRIx64, cluster);
    strcpy(name + len, "?(-+([0-9]))");
    int rv = rguard__each_name(top, name, take_number, &number);
    number += has_forked;
    name[len] = '\0';
    if (number > 1) {
        sprintf(name + len, "-%" PRIu64, number);
    }
    rv = rv != 0 ? rv : join(a->path, top, name);
    rv = rv != 0 ? rv : join(marker, a->path, SUPERSEDED);
    rv = rv != 0 ? rv : rguard__backup_before_change();
    if (rv == 0) {
        /* A run may have been killed before it has synced the name. */
        rv = mkdir(a->path, 0700) == 0 || errno == EEXIST ? rguard__sync_name(a->path) : -errno;
    }
    if (rv == 0) {
        /* The same holds for the names in it, which the next tail relies on. */
        rv = unlink(marker) == 0 || errno == ENOENT ? rguard__sync_name(marker) : -errno;
    }
    return rv == 0 ? 0 : fail(a, top, rv);
}

int rguard__archive_claim(struct rguard_archive *a, const char *top, uint64_t cluster,
                          bool confirms)
{
    struct survey s = {.top = top, .own = a->path, .marks = confirms};
    const int rv = rguard__each_name(top, ANY_FOLDER, visit, &s);
    if (rv != 0) {
        return fail(a, top, rv);
    }
    if (s.n_live == 0) {
        return 0;
    }
    return rguard__fail(
        a->why, sizeof a->why, RGUARD_EREFUSED,
        "the node does not have the history of %s, which is kept. Its own is in %s. If "
        "that is intended, run `rguard-backup archive` once with --cluster %016" PRIx64,
        s.live, a->path, cluster);
}
