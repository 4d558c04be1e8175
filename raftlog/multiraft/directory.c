/* SPDX-License-Identifier: Apache-2.0 */
/* A host's directory.
 *
 *     log/                  the trunk: entries and votes of all groups
 *     groups/ID/            the snapshots of one
 *     groups/ID.deleted/    the same, on their way out
 *
 * Invariant: a group is deleted from the moment at which its folder has that name. Whoever finds
 * such a folder finishes the job. */
#include "raftlog/multiraft/hosting.h"
#include "raftlog/storage/storage.h"

#include <dirent.h>
#include <errno.h>
#include <ftw.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define DELETED ".deleted"

static const char *path_of(const rguard_host *h, uint64_t group, const char *suffix,
                           char path[PATH_MAX])
{
    snprintf(path, PATH_MAX, "%s/groups/%" PRIu64 "%s", h->opt.dir, group, suffix);
    return path;
}

static const char *groups_of(const rguard_host *h, char path[PATH_MAX])
{
    snprintf(path, PATH_MAX, "%s/groups", h->opt.dir);
    return path;
}

static int make_dir(const char *path)
{
    return mkdir(path, 0700) == 0 || errno == EEXIST ? 0 : -errno;
}

char *rguard__group_dir(const rguard_host *h, uint64_t group)
{
    char path[PATH_MAX];
    return strdup(path_of(h, group, "", path));
}

uint64_t rguard_host_next_group(const rguard_host *h, uint64_t after)
{
    return rguard__shared_next(h->shared, after);
}

/* ---- deleting -------------------------------------------------------------------------------- */

static int remove_one(const char *path, const struct stat *st, int kind, struct FTW *where)
{
    (void)st, (void)kind, (void)where;
    return remove(path);
}

int rguard__finish_deletion(rguard_host *h, uint64_t group)
{
    char path[PATH_MAX], groups[PATH_MAX];
    if (access(path_of(h, group, DELETED, path), F_OK) != 0) {
        return errno == ENOENT ? 0 : -errno;
    }
    int rv = rguard__sync_dir_at(AT_FDCWD, groups_of(h, groups));
    rv = rv != 0 ? rv : rguard__lane_delete(h->shared, group);
    if (rv != 0) {
        return rv;
    }
    return nftw(path, remove_one, 8, FTW_DEPTH | FTW_PHYS | FTW_MOUNT) == 0
               ? rguard__sync_dir_at(AT_FDCWD, groups)
               : -errno;
}

int rguard_host_delete_group(rguard_host *h, uint64_t group)
{
    char from[PATH_MAX], to[PATH_MAX];
    if (group == 0 || rguard_host_next_group(h, group - 1) != group) {
        return -ENOENT;
    }
    if (rguard__lane_owner(h->shared, group) != NULL) {
        return RGUARD_EBUSY;
    }
    int rv = rename(path_of(h, group, "", from), path_of(h, group, DELETED, to)) == 0 ? 0 : -errno;
    rv = rv == -ENOENT ? make_dir(to) : rv;
    rguard__pass_soon(h); /* convoys may wait for what is flushed here */
    return rv != 0 ? rv : rguard__finish_deletion(h, group);
}

static int open_groups(rguard_host *h)
{
    char path[PATH_MAX];
    int rv = make_dir(groups_of(h, path));
    DIR *d = rv == 0 ? opendir(path) : NULL;
    if (d == NULL) {
        return rv != 0 ? rv : -errno;
    }
    for (const struct dirent *e; rv == 0 && (e = readdir(d)) != NULL;) {
        char *suffix;
        uint64_t group = strtoull(e->d_name, &suffix, 10);
        rv = strcmp(suffix, DELETED) == 0 ? rguard__finish_deletion(h, group) : 0;
    }
    closedir(d);
    rv = rv != 0 ? rv : rguard__sync_dir_at(AT_FDCWD, path); /* no such folder comes back */
    return rv != 0 ? rv : rguard__sync_dir_at(AT_FDCWD, h->opt.dir);
}

/* ---- opening --------------------------------------------------------------------------------- */

/* Only in an empty directory: -ENOTEMPTY. */
static int make_log_dir(const rguard_host *h)
{
    int rv = 0;
    if (access(h->log_dir, F_OK) == 0) {
        return 0;
    }
    DIR *d = opendir(h->opt.dir);
    if (d == NULL) {
        return -errno;
    }
    for (const struct dirent *e; (e = readdir(d)) != NULL;) {
        if (strcmp(e->d_name, ".") != 0 && strcmp(e->d_name, "..") != 0 &&
            strcmp(e->d_name, "lost+found") != 0) {
            rv = -ENOTEMPTY;
        }
    }
    closedir(d);
    rv = rv != 0 ? rv : make_dir(h->log_dir);
    return rv != 0 ? rv : rguard__sync_dir_at(AT_FDCWD, h->opt.dir);
}

static int open_folder(void *user, const char *dir, struct rguard_disk **out)
{
    (void)user;
    return rguard__disk_folder(dir, out);
}

static void on_stored(void *owner)
{
    struct group *g = owner;
    g->stored = true;
    rguard__enlist(g);
}

int rguard__directory_open(rguard_host *h, char *errmsg, size_t cap)
{
    const char *dir = h->opt.dir;
    snprintf(h->log_dir, sizeof h->log_dir, "%s/log", dir);
    int rv = make_log_dir(h);
    if (rv == -ENOTEMPTY) {
        return rguard__fail(errmsg, cap, RGUARD_EFOREIGN,
                            "%s: has no log of a host, but other files: a new host needs an empty "
                            "directory",
                            dir);
    }
    if (rv != 0) {
        return rguard__fail(errmsg, cap, rv, "%s: %s", dir, rguard_strerror(rv));
    }
    h->node.seams = (struct rguard_seams){.open_log = rguard__real_log, .open_disk = open_folder};
    rv = rguard__storage_open(&h->node, errmsg, cap);
    if (rv != 0) {
        return rv;
    }
    rv = rguard__shared_open(h->node.wal, on_stored, &h->shared);
    if (rv != 0) {
        return rguard__fail(errmsg, cap, rv,
                            "%s: the logs of the groups cannot be read from it: %s", h->log_dir,
                            rguard_strerror(rv));
    }
    rv = open_groups(h);
    return rv != 0 ? rguard__fail(errmsg, cap, rv, "%s/groups: %s", dir, rguard_strerror(rv)) : 0;
}

void rguard__directory_close(rguard_host *h)
{
    rguard__shared_close(h->shared);
    int rv = rguard_wal_close(h->node.wal);
    if (rv != 0) {
        rguard__say(&h->node, RGUARD_LOG_ERROR, "the log was not closed cleanly: %s",
                    rguard_strerror(rv));
    }
    if (h->node.disk != NULL) {
        h->node.disk->ops->destroy(h->node.disk);
    }
}
