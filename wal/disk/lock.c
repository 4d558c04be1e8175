/* SPDX-License-Identifier: Apache-2.0 */
/* The lock that lets only one process write to a log's directory.
 *
 * Invariant: a writer holds two flock() locks. One is on the directory itself, which nobody
 * removes. The other is on the file `lock` in it, which operators may delete as stale.
 * Only by taking such a lock can one test it. So a writer also has a *sign* on the directory: an
 * fcntl() lock that excludes nobody.
 *
 * The locks end with the process that holds them. They belong to open files, which a forked child
 * shares. So a child closes its copies first of all, and does not keep others out if it outlives
 * its parent.
 *
 * A child may take the lock later, if nobody has used the log since the fork. The modification time of
 * the file `lock` is the witness of that. Whoever takes the lock changes it, and so does a parent before
 * its first write after a fork. */
#include "wal/disk/posix.h"

#include "guard/support/testing.h"
#include "guard/violation/restart.h"
#include "wal/disk/data_dir.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <unistd.h>

/* A program that uses only the log never restarts in place, and need not link that code. */
#pragma weak rguard__history

/* After a restart in place, a process waits this many ms in all for locks. */
#define RESTART_WAIT_MS 5000u
/* The child of daemon() may run before its parent has ended, and waits this many ms for that. */
#define PARENT_WAIT_MS 1000u

struct wal_lock
{
    struct wal_lock *next;
    /* The descriptors of the directory and of the file `lock`, or -1 if they are not open. A child has only the first. */
    int dir, file;
    /* A lock is FORKED while its holder has children that know the present witness, and INHERITED in those. */
    _Atomic enum { HELD, FORKED, INHERITED } state;
    struct stat witness; /* The file `lock` looked like this when its holder last changed it. */
    bool has_waited;     /* True once this child has waited for its parent to end. */
};

/* The mutex guards `locks`. It is held from taking a lock until that is listed, so that no fork
 * comes between. */
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static struct wal_lock *locks; /* This list has all locks that the process holds. */
static bool watching;          /* True once the fork handlers are installed. */

static void before_fork(void)
{
    pthread_mutex_lock(&mutex);
}

static void in_parent(void)
{
    for (struct wal_lock *l = locks; l != NULL; l = l->next) {
        l->state = l->state == HELD ? FORKED : l->state;
    }
    pthread_mutex_unlock(&mutex);
}

static int open_dir(int at, const char *path)
{
    return rguard__fd_above_streams(openat(at, path, O_RDONLY | O_DIRECTORY | O_CLOEXEC));
}

static void close_file(struct wal_lock *l)
{
    if (l->file >= 0) {
        close(l->file);
    }
    l->file = -1; /* Other files will reuse this number. */
}

/* The child opens the directory anew, without a lock. Its path may lead elsewhere by the first write. */
static void in_child(void)
{
    for (struct wal_lock *l = locks; l != NULL; l = l->next) {
        close_file(l);
        const int shared = l->dir;
        l->dir = open_dir(shared, ".");
        close(shared);

        l->state = INHERITED;
    }
    pthread_mutex_unlock(&mutex);
}

static int watch_forks(void)
{
    int rc = watching ? 0 : pthread_atfork(before_fork, in_parent, in_child);
    watching = rc == 0;
    return -rc;
}

/* Locks @fd. Returns 0, RGUARD_ELOCKED or -errno. It waits only after a restart in place, because a
 * child of vfork() or posix_spawn() may still share the lock of the previous image. */
static int lock(int fd)
{
    static unsigned waited_ms;
    const bool restarted = rguard__history != NULL && rguard__history()->restarts > 0;
    for (; flock(fd, LOCK_EX | LOCK_NB) != 0; waited_ms++) {
        if (errno != EWOULDBLOCK || !restarted || waited_ms == RESTART_WAIT_MS) {
            return errno == EWOULDBLOCK ? RGUARD_ELOCKED : -errno;
        }
        usleep(1000);
    }
    return 0;
}

static void set_sign(int dir, short type)
{
    const struct flock all = {.l_type = type};
    (void)fcntl(dir, F_OFD_SETLK, &all);
}

static int lock_both(struct wal_lock *l)
{
    if (lock(l->dir) == RGUARD_ELOCKED) {
        return RGUARD_ELOCKED;
    }
    set_sign(l->dir, F_RDLCK);
    /* Not every file system can lock a directory. There the lock on the file has to suffice. */
    l->file = rguard__fd_above_streams(
        openat(l->dir, RGUARD_FILE_LOCK, O_RDWR | O_CREAT | O_CLOEXEC | O_NOCTTY, 0600));
    return l->file < 0 ? -errno : lock(l->file);
}

/* A child of vfork() or posix_spawn() runs no fork handler, and may share the files for a while. So closing is not enough. */
static void unlock_both(struct wal_lock *l)
{
    set_sign(l->dir, F_UNLCK);
    (void)flock(l->file, LOCK_UN);
    (void)flock(l->dir, LOCK_UN);
    close_file(l);
}

static void release(struct wal_lock *l)
{
    unlock_both(l);
    if (l->dir >= 0) {
        close(l->dir);
    }
}

/* Changes the witness of a lock that this process has, so that no child of an earlier fork gets it. The
 * time of the file only counts, because a clock may show the same time twice. That needs no disk space. */
static void hold(struct wal_lock *l)
{
    (void)fstat(l->file, &l->witness);
    const struct timespec times[] = {{.tv_nsec = UTIME_OMIT},
                                     {l->witness.st_mtim.tv_sec + 1, l->witness.st_mtim.tv_nsec}};
    /* Only the file's owner may choose its time. */
    if (futimens(l->file, times) != 0) {
        (void)futimens(l->file, NULL);
    }
    (void)fstat(l->file, &l->witness);
    l->state = HELD;
}

int rguard__wal_take_lock(const char *dir, struct wal_lock **out)
{
    struct wal_lock *l = malloc(sizeof *l);
    if (l == NULL) {
        return -ENOMEM;
    }
    *l = (struct wal_lock){.dir = -1, .file = -1};
    pthread_mutex_lock(&mutex);
    int rc = watch_forks();
    if (rc == 0) {
        l->dir = open_dir(AT_FDCWD, dir);
        rc = l->dir >= 0 ? lock_both(l) : -errno;
    }

    if (rc == 0) {
        hold(l);
        l->next = locks;
        locks = l;
    } else {
        release(l);
    }
    pthread_mutex_unlock(&mutex);
    if (rc != 0) {
        free(l);
        return rc;
    }
    *out = l;
    return 0;
}

bool rguard__wal_lock_is_held(struct wal_lock *l)
{
    if (l->state == FORKED) {
        pthread_mutex_lock(&mutex);
        hold(l);
        pthread_mutex_unlock(&mutex);
    }
    return l->state != INHERITED;
}

static bool is_unused_since_fork(const struct wal_lock *l)
{
    struct stat now;
    return fstat(l->file, &now) == 0 && now.st_ino == l->witness.st_ino &&
           now.st_mtim.tv_sec == l->witness.st_mtim.tv_sec &&
           now.st_mtim.tv_nsec == l->witness.st_mtim.tv_nsec;
}

/* Takes the lock again in a child, if nobody has it or has had it meanwhile. */
static int try_to_inherit(struct wal_lock *l, bool (*has_changed)(void *user), void *user)
{
    pthread_mutex_lock(&mutex);
    int rc = lock_both(l);
    rc = rc == 0 && (!is_unused_since_fork(l) || has_changed(user)) ? RGUARD_ELOCKED : rc;
    if (rc == 0) {
        hold(l);
    } else {
        unlock_both(l);
    }
    pthread_mutex_unlock(&mutex);
    return rc;
}

int rguard__wal_inherit_lock(struct wal_lock *l, bool (*has_changed)(void *user), void *user)
{
    RGUARD_ASSERT(l->state == INHERITED);
    int rc = try_to_inherit(l, has_changed, user);
    for (unsigned ms = 0; rc == RGUARD_ELOCKED && !l->has_waited && ms < PARENT_WAIT_MS; ms++) {
        usleep(1000);
        rc = try_to_inherit(l, has_changed, user);
    }
    l->has_waited = rc != 0;
    return rc;
}

static bool is_locked(const char *path)
{
    const int fd = open(path, O_RDONLY | O_CLOEXEC | O_NOCTTY);
    const bool is = fd >= 0 && flock(fd, LOCK_SH | LOCK_NB) != 0 && errno == EWOULDBLOCK;
    if (fd >= 0) {
        close(fd);
    }
    return is;
}

bool rguard__wal_is_locked(const char *dir)
{
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/" RGUARD_FILE_LOCK, dir);
    return is_locked(dir) || is_locked(path);
}

static bool has_sign(const char *dir)
{
    struct flock all = {.l_type = F_WRLCK};
    const int fd = open_dir(AT_FDCWD, dir);
    const bool has = fd >= 0 && fcntl(fd, F_OFD_GETLK, &all) == 0 && all.l_type != F_UNLCK;
    if (fd >= 0) {
        close(fd);
    }
    return has;
}

/* The kernel lists only the locks of processes in the caller's pid namespace. */
static bool is_listed(const char *path)
{
    struct stat st;
    char file[64], line[256];
    FILE *all = stat(path, &st) == 0 ? fopen("/proc/locks", "re") : NULL;
    if (all == NULL) {
        return false;
    }
    snprintf(file, sizeof file, " %02x:%02x:%llu ", major(st.st_dev), minor(st.st_dev),
             (unsigned long long)st.st_ino);
    bool is = false;
    while (!is && fgets(line, sizeof line, all) != NULL) {
        is = strstr(line, file) != NULL && strstr(line, " WRITE ") != NULL;
    }
    (void)fclose(all);
    return is;
}

bool rguard__wal_shows_writer(const char *dir)
{
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/" RGUARD_FILE_LOCK, dir);
    /* There is no sign where a directory cannot be locked, or from release 0.9. */
    return has_sign(dir) || is_listed(path);
}

void rguard__wal_drop_lock(struct wal_lock *lock)
{
    if (lock == NULL) {
        return;
    }
    pthread_mutex_lock(&mutex);
    struct wal_lock **at = &locks;
    while (*at != lock) {
        RGUARD_ASSERT(*at != NULL);
        at = &(*at)->next;
    }
    *at = lock->next;
    release(lock);
    pthread_mutex_unlock(&mutex);
    free(lock);
}
