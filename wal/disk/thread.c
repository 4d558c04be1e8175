/* SPDX-License-Identifier: Apache-2.0 */
/* The back end for machines that refuse io_uring. One thread writes, with one pwritev2(RWF_DSYNC)
 * for each batch. A second thread, started on first use, runs the background jobs, so that zeroing
 * a segment never delays a write. Both announce results on one eventfd. The writer sleeps between
 * batches, because spinning gained nothing measurable. */
#include "guard/support/testing.h"
#include "wal/disk/posix.h"

#include <errno.h>
#include <poll.h>
#include <stdlib.h>
#include <sys/eventfd.h>
#include <unistd.h>

struct disk_thread
{
    /* The base struct must come first. */
    struct disk_posix posix;
    /* This EFD_SEMAPHORE eventfd gets one count for each finished write or job. */
    int eventfd;
    struct disk_worker writer;
    struct rguard_file *file;
    const void *buf;
    size_t len;
    uint64_t offset;
    rguard_disk_write_cb cb;
    void *user;
    struct disk_worker worker;
    struct disk_job job;
};

static int write_now(void *user)
{
    struct disk_thread *t = user;
    RGUARD_FP_POINT("wal/device", "on the thread back end, a write is with the device");
    return rguard__posix_write(&t->posix.base, t->file, t->buf, t->len, t->offset);
}

static int thread_write_start(struct rguard_disk *d, struct rguard_file *f, const void *buf,
                              size_t len, uint64_t offset, rguard_disk_write_cb cb, void *user)
{
    RGUARD_TEST_ASSERT(len % DISK_BLOCK == 0 && (uintptr_t)buf % DISK_BLOCK == 0);
    struct disk_thread *t = (struct disk_thread *)d;
    int rc = rguard__worker_busy(&t->writer) ? -EBUSY : rguard__posix_check_start(f, len, offset);
    /* A child that has taken over its parent's log needs a writer of its own. */
    rc = rc == 0 ? rguard__worker_start(&t->writer, t->eventfd) : rc;

    if (rc != 0) {
        return rc;
    }
    t->file = f;
    t->buf = buf;
    t->len = len;
    t->offset = offset;
    t->cb = cb;
    t->user = user;
    return rguard__worker_run(&t->writer, write_now, t);
}

static int thread_background(struct rguard_disk *d, int (*fn)(void *user),
                             void (*done)(void *user, int status), void *user)
{
    struct disk_thread *t = (struct disk_thread *)d;
    int rc = rguard__worker_start(&t->worker, t->eventfd);
    if (rc != 0) {
        return rc;
    }
    if (rguard__worker_busy(&t->worker)) {
        return -EBUSY;
    }
    t->job = (struct disk_job){done, user};
    return rguard__worker_run(&t->worker, fn, user);
}

static int thread_fd(struct rguard_disk *d)
{
    return ((struct disk_thread *)d)->eventfd;
}

/* Waits for one count of the eventfd. A read alone may not block, because an event loop such as
 * libuv sets O_NONBLOCK on the descriptors that it watches. */
static int take_count(int fd)
{
    struct pollfd readable = {.fd = fd, .events = POLLIN};
    eventfd_t one;
    while (eventfd_read(fd, &one) != 0) {
        if (errno == EAGAIN) {
            (void)poll(&readable, 1, -1); /* If poll() fails, the read is only repeated sooner. */
        } else if (errno != EINTR) {
            return -errno;
        }
    }
    return 0;
}

static int thread_process(struct rguard_disk *d, int wait)
{
    struct disk_thread *t = (struct disk_thread *)d;
    int n = 0;
    while (rguard__worker_busy(&t->writer) || rguard__worker_busy(&t->worker)) {
        bool some = rguard__worker_done(&t->writer) || rguard__worker_done(&t->worker);
        if (!some && (!wait || n > 0)) {
            break;
        }
        /* This waits for the first completion. If a worker is already done, its count is there or
         * about to be. */
        int rc = take_count(t->eventfd);
        if (rc != 0) {
            return rc;
        }
        if (rguard__worker_done(&t->writer)) {
            t->cb(t->user, rguard__worker_take(&t->writer));
        } else {
            struct disk_job job = t->job;
            job.done(job.user, rguard__worker_take(&t->worker));
        }
        n++;
    }
    return n;
}

static void thread_destroy(struct rguard_disk *d)
{
    struct disk_thread *t = (struct disk_thread *)d;
    rguard__worker_stop(&t->writer);
    rguard__worker_stop(&t->worker);
    close(t->eventfd);
    rguard__posix_fini(&t->posix);
    free(t);
}

static const struct rguard_disk_ops thread_ops = {
    .name = "thread",
    POSIX_OPS,
    .write_start = thread_write_start,
    .fd = thread_fd,
    .process = thread_process,
    .destroy = thread_destroy,
    .background = thread_background,
};

int rguard__disk_thread_open(const char *dir, struct rguard_disk **out)
{
    struct disk_thread *t = calloc(1, sizeof *t);
    if (t == NULL) {
        return -ENOMEM;
    }
    int rc = rguard__posix_init(&t->posix, dir);
    if (rc != 0) {
        goto free_disk;
    }
    t->eventfd = eventfd(0, EFD_SEMAPHORE | EFD_CLOEXEC);
    if (t->eventfd < 0) {
        rc = -errno;
        goto close_dir;
    }
    rc = rguard__worker_start(&t->writer, t->eventfd);
    if (rc != 0) {
        goto close_eventfd;
    }
    t->posix.base.ops = &thread_ops;
    *out = &t->posix.base;
    return 0;

close_eventfd:
    close(t->eventfd);
close_dir:
    rguard__posix_fini(&t->posix);
free_disk:
    free(t);
    return rc;
}
