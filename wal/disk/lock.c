/* SPDX-License-Identifier: Apache-2.0 */
/* The lock of a log's directory: one process writes.
 *
 * Invariant: whoever writes holds a kernel lock on the directory itself, which nobody removes, and
 * one on the file `lock` in it, which is all that the first releases look at and which people take
 * for stale. The kernel's locks end with the process that holds them. But they are those of open
 * files, which a forked child shares: it closes its copies before it does anything else, so that a
 * child that outlives its parent keeps nobody out. */
#include "wal/disk/posix.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/file.h>
#include <unistd.h>

struct wal_lock
{
    struct wal_lock *next;
    int dir, file; /* -1: not open */
};

static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER; /* also held from lock to list */
static struct wal_lock *locks;                            /* of this process */
static bool watching;                                     /* forks */

static void close_both(struct wal_lock *l)
{
    if (l->file >= 0) {
        close(l->file);
    }
    if (l->dir >= 0) {
        close(l->dir);
    }
    l->file = l->dir = -1; /* the numbers will be others' */
}

static void before_fork(void)
{
    pthread_mutex_lock(&mutex);
}

static void in_parent(void)
{
    pthread_mutex_unlock(&mutex);
}

static void in_child(void)
{
    for (struct wal_lock *l = locks; l != NULL && !RGUARD_TEST_OFF("fork_lock"); l = l->next) {
        close_both(l);
    }
    pthread_mutex_unlock(&mutex);
}

static int watch_forks(void)
{
    int rc = watching ? 0 : pthread_atfork(before_fork, in_parent, in_child);
    watching = rc == 0;
    return -rc;
}

/* 0, RGUARD_ELOCKED or -errno. */
static int lock(int fd)
{
    if (flock(fd, LOCK_EX | LOCK_NB) == 0) {
        return 0;
    }
    return errno == EWOULDBLOCK ? RGUARD_ELOCKED : -errno;
}

static int lock_both(struct wal_lock *l, const char *dir, const char *path)
{
    int rc = watch_forks();
    if (rc != 0) {
        return rc;
    }
    l->dir = rguard__fd_above_streams(open(dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC));
    if (l->dir < 0) {
        return -errno;
    }
    if (lock(l->dir) == RGUARD_ELOCKED && !RGUARD_TEST_OFF("dir_lock")) {
        return RGUARD_ELOCKED;
    }
    /* Not every file system locks directories: then the file has to do. */
    l->file = rguard__fd_above_streams(open(path, O_RDWR | O_CREAT | O_CLOEXEC | O_NOCTTY, 0600));
    return l->file < 0 ? -errno : lock(l->file);
}

int rguard__wal_take_lock(const char *dir, struct wal_lock **out)
{
    char path[4096];
    if (snprintf(path, sizeof path, "%s/lock", dir) >= (int)sizeof path) {
        return -ENAMETOOLONG;
    }
    struct wal_lock *l = malloc(sizeof *l);
    if (l == NULL) {
        return -ENOMEM;
    }
    *l = (struct wal_lock){.dir = -1, .file = -1};
    pthread_mutex_lock(&mutex);
    int rc = lock_both(l, dir, path);
    if (rc == 0) {
        l->next = locks;
        locks = l;
    } else {
        close_both(l);
    }
    pthread_mutex_unlock(&mutex);
    if (rc != 0) {
        free(l);
        return rc;
    }
    *out = l;
    return 0;
}

void rguard__wal_drop_lock(struct wal_lock *lock)
{
    if (lock == NULL) {
        return;
    }
    pthread_mutex_lock(&mutex);
    struct wal_lock **at = &locks;
    while (*at != lock) {
        at = &(*at)->next;
    }
    *at = lock->next;
    close_both(lock);
    pthread_mutex_unlock(&mutex);
    free(lock);
}
