/* SPDX-License-Identifier: Apache-2.0 */
/* Descriptors of a disk's files.
 *
 * Invariant: none has the number of a standard stream: where one of those is closed, what anybody
 * prints would go into the log. And some numbers are held in reserve, as duplicates of the
 * directory's, so that a process whose connections have used up its limit can still open the next
 * segment. An open that finds EMFILE gives one up; the next file that is closed pays it back, with
 * dup3(), so that at no moment the number is free for others to take.
 *
 * ENFILE is no matter of numbers: a duplicate that goes frees nothing there. */
#include "wal/disk/posix.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <fcntl.h>
#include <unistd.h>

#define NONE  (-1)
#define TAKEN (-2) /* by a thread that is about to fill it */

int rguard__fd_above_streams(int fd)
{
    if (fd < 0 || fd > STDERR_FILENO || RGUARD_TEST_OFF("streams")) {
        return fd;
    }
    int above = fcntl(fd, F_DUPFD_CLOEXEC, STDERR_FILENO + 1);
    int err = errno;
    close(fd);
    errno = err;
    return above;
}

int rguard__hold_streams(int held[3])
{
    int n = 0, fd;
    while ((fd = open("/", O_PATH | O_CLOEXEC)) >= 0 && fd <= STDERR_FILENO) {
        held[n++] = fd;
    }
    if (fd >= 0) {
        close(fd);
    }
    return n;
}

void rguard__reserve_init(struct disk_posix *d)
{
    for (size_t i = 0; i < DISK_RESERVE; i++) {
        atomic_init(&d->reserve[i], fcntl(d->dirfd, F_DUPFD_CLOEXEC, STDERR_FILENO + 1));
    }
}

void rguard__reserve_fini(struct disk_posix *d)
{
    for (size_t i = 0; i < DISK_RESERVE; i++) {
        int fd = atomic_exchange(&d->reserve[i], NONE);
        if (fd >= 0) {
            close(fd);
        }
    }
}

/* false: there is none left. */
static bool give_up_one(struct disk_posix *d)
{
    for (size_t i = 0; i < DISK_RESERVE; i++) {
        int fd = atomic_load(&d->reserve[i]);
        if (fd >= 0 && atomic_compare_exchange_strong(&d->reserve[i], &fd, NONE)) {
            close(fd);
            return true;
        }
    }
    return false;
}

int rguard__reserve_open(struct disk_posix *d, const char *name, int flags)
{
    int fd;
    do {
        fd = rguard__fd_above_streams(openat(d->dirfd, name, flags | O_CLOEXEC, 0600));
    } while (fd < 0 && errno == EMFILE && !RGUARD_TEST_OFF("reserve") && give_up_one(d));
    return fd < 0 ? -errno : fd;
}

void rguard__reserve_close(struct disk_posix *d, int fd)
{
    for (size_t i = 0; i < DISK_RESERVE; i++) {
        int none = NONE;
        if (atomic_compare_exchange_strong(&d->reserve[i], &none, TAKEN)) {
            bool kept = dup3(d->dirfd, fd, O_CLOEXEC) == fd;
            atomic_store(&d->reserve[i], kept ? fd : NONE);
            if (kept) {
                return;
            }
            break;
        }
    }
    close(fd);
}
