/* SPDX-License-Identifier: Apache-2.0 */
/* The io_uring back end. A durable write is one SQE with RWF_DSYNC, never a write linked to an
 * fsync: a short write would break the chain or, worse, be completed after the sync. Background
 * jobs run on a worker thread, which is started on first use. All other operations are rare and
 * synchronous.
 *
 * An event loop polls the ring's own descriptor. That is readable while completions wait, so there
 * is no counter to reset; the ring itself polls the worker's eventfd. SINGLE_ISSUER and
 * DEFER_TASKRUN are not used: neither gained anything measurable, and both bind the ring to the
 * thread that created it.
 *
 * An SQE that could not be submitted stays in the ring. The next submit would start it although its
 * caller was told that it had failed, on a buffer that may be gone. So if the kernel was only short
 * of memory, the next submission overwrites that SQE. This is safe because waiting submits nothing,
 * and the kernel reads an SQE only when it takes it. After any other failure the ring submits
 * nothing more; what is in flight still completes. */
#include "guard/support/testing.h"
#include "wal/disk/posix.h"

#include <errno.h>
#include <liburing.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/eventfd.h>
#include <unistd.h>

struct disk_uring
{
    /* The base struct must come first. */
    struct disk_posix posix;
    struct io_uring ring;
    /* The error of a submit that has made the ring unusable, or 0. */
    int broken;
    /* A submission queue entry that the kernel did not take for lack of memory, or NULL. The next
     * submission overwrites it. */
    struct io_uring_sqe *unsubmitted;
    bool pending;
    size_t len;
    rguard_disk_write_cb cb;
    void *user;
    /* The worker announces finished jobs on this eventfd. */
    int eventfd;
    struct disk_worker worker;
    struct disk_job job;
};

enum { TAG_WRITE = 1, TAG_WORKER };

static struct io_uring_sqe *get_sqe(struct disk_uring *u)
{
    struct io_uring_sqe *sqe = u->unsubmitted;
    if (u->broken != 0) {
        return NULL;
    }
    if (sqe == NULL) {
        return io_uring_get_sqe(&u->ring);
    }
    u->unsubmitted = NULL;
    memset(sqe, 0, sizeof *sqe);
    return sqe;
}

/* Submits @sqe. After -ENOMEM the caller may try again; any other error is permanent. */
static int submit(struct disk_uring *u, struct io_uring_sqe *sqe, uint64_t tag)
{
    RGUARD_ASSERT(u->broken == 0 && u->unsubmitted == NULL);
    int n;
    sqe->user_data = tag;
    do {
        n = io_uring_submit(&u->ring);
    } while (n == -EINTR);
    bool shortage = n == -ENOMEM || n == -EAGAIN || n == -EBUSY;
    if (shortage) {
        u->unsubmitted = sqe;
        return -ENOMEM;
    }
    u->broken = n == 1 ? 0 : n < 0 ? n : -EIO;
    return u->broken;
}

static int uring_write_start(struct rguard_disk *d, struct rguard_file *f, const void *buf,
                             size_t len, uint64_t offset, rguard_disk_write_cb cb, void *user)
{
    RGUARD_TEST_ASSERT(len % DISK_BLOCK == 0 && (uintptr_t)buf % DISK_BLOCK == 0);
    struct disk_uring *u = (struct disk_uring *)d;
    int rc = u->pending ? -EBUSY : rguard__posix_check_start(f, len, offset);
    if (rc != 0) {
        return rc;
    }
    struct io_uring_sqe *sqe = get_sqe(u);
    if (sqe == NULL) {
        return u->broken != 0 ? u->broken : -EBUSY;
    }
    io_uring_prep_write(sqe, f->fd, buf, (unsigned)len, offset);
    sqe->rw_flags = RWF_DSYNC;
    rc = submit(u, sqe, TAG_WRITE);
    if (rc != 0) {
        return rc;
    }
    u->pending = true;
    u->len = len;
    u->cb = cb;
    u->user = user;
    return 0;
}

static int uring_fd(struct rguard_disk *d)
{
    return ((struct disk_uring *)d)->ring.ring_fd;
}

static int uring_background(struct rguard_disk *d, int (*fn)(void *user),
                            void (*done)(void *user, int status), void *user)
{
    struct disk_uring *u = (struct disk_uring *)d;
    int rc = rguard__worker_start(&u->worker, u->eventfd);
    if (rc != 0) {
        return rc;
    }
    struct io_uring_sqe *sqe;
    if (rguard__worker_busy(&u->worker) || (sqe = get_sqe(u)) == NULL) {
        return -EBUSY;
    }
    io_uring_prep_poll_add(sqe, u->eventfd, POLLIN);
    rc = submit(u, sqe, TAG_WORKER);
    if (rc != 0) {
        return rc;
    }
    u->job = (struct disk_job){done, user};
    return rguard__worker_run(&u->worker, fn, user);
}

static void complete(struct disk_uring *u, uint64_t tag, int res)
{
    RGUARD_ASSERT(tag == TAG_WORKER || (tag == TAG_WRITE && u->pending));
    if (tag == TAG_WRITE) {
        u->pending = false;
        u->cb(u->user, res < 0 ? res : (size_t)res == u->len ? 0 : -EIO);
        return;
    }
    eventfd_t ignored;
    (void)eventfd_read(u->eventfd, &ignored);
    struct disk_job job = u->job;
    job.done(job.user, rguard__worker_take(&u->worker));
}

static int uring_process(struct rguard_disk *d, int wait)
{
    struct disk_uring *u = (struct disk_uring *)d;
    struct io_uring_cqe *cqe;
    int n = 0;
    while (u->pending || rguard__worker_busy(&u->worker)) {
        int rc =
            wait && n == 0 ? io_uring_wait_cqe(&u->ring, &cqe) : io_uring_peek_cqe(&u->ring, &cqe);
        if (rc == -EINTR) {
            continue;
        }
        if (rc != 0) {
            return rc == -EAGAIN ? n : rc;
        }
        uint64_t tag = cqe->user_data;
        int res = cqe->res;
        io_uring_cqe_seen(&u->ring, cqe);
        complete(u, tag, res);
        n++;
    }
    return n;
}

static void uring_destroy(struct rguard_disk *d)
{
    struct disk_uring *u = (struct disk_uring *)d;
    struct io_uring_cqe *cqe;
    rguard__worker_stop(&u->worker);
    while (u->pending) {
        /* The buffer belongs to the kernel until the write is complete. */
        if (io_uring_wait_cqe(&u->ring, &cqe) == 0) {
            u->pending = cqe->user_data != TAG_WRITE;
            io_uring_cqe_seen(&u->ring, cqe);
        }
    }
    io_uring_queue_exit(&u->ring);
    close(u->eventfd);
    rguard__posix_fini(&u->posix);
    free(u);
}

static const struct rguard_disk_ops uring_ops = {
    .name = "uring",
    POSIX_OPS,
    .write_start = uring_write_start,
    .fd = uring_fd,
    .process = uring_process,
    .destroy = uring_destroy,
    .background = uring_background,
};

/* Tests the ring with a write like the log's, to an eventfd. A process may be allowed to create a
 * ring but not to use it, and the first kernels with io_uring do not know this request. The eventfd
 * does not block, so the kernel needs no worker thread for it. */
static int try_ring(struct io_uring *ring)
{
    static const eventfd_t nothing;
    struct io_uring_cqe *cqe;
    int fd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
    if (fd < 0) {
        return -errno;
    }
    struct io_uring_sqe *sqe = io_uring_get_sqe(ring);
    io_uring_prep_write(sqe, fd, &nothing, sizeof nothing, 0);
    sqe->rw_flags = RWF_DSYNC;
    int rc;
    do {
        rc = io_uring_submit(ring);
    } while (rc == -EINTR);
    if (rc == 1) {
        do {
            rc = io_uring_wait_cqe(ring, &cqe);
        } while (rc == -EINTR);
        if (rc == 0) {
            rc = cqe->res < 0 ? cqe->res : 0;
            io_uring_cqe_seen(ring, cqe);
        }
    } else if (rc == 0) {
        rc = -EIO; /* A seccomp filter has faked success and done nothing. */
    }
    close(fd);
    return rc;
}

static int make_ring(struct io_uring *ring)
{
    unsigned flags = IORING_SETUP_CLAMP;
#ifdef IORING_SETUP_COOP_TASKRUN /* A liburing from before Linux 5.19 lacks these. */
    flags |= IORING_SETUP_COOP_TASKRUN | IORING_SETUP_TASKRUN_FLAG;
#endif
    int rc = io_uring_queue_init(8, ring, flags);
    if (rc == -EINVAL) {
        /* Kernels before Linux 5.19 do not know these flags. */
        rc = io_uring_queue_init(8, ring, 0);
    }
    if (rc == 0 && (rc = try_ring(ring)) != 0) {
        io_uring_queue_exit(ring);
    }
    return rc == -EINVAL ? -ENOSYS : rc; /* To the caller, -EINVAL would mean a wrong option. */
}

int rguard__disk_uring_refused(void)
{
    struct io_uring ring;
    int rc = make_ring(&ring);
    if (rc == 0) {
        io_uring_queue_exit(&ring);
    }
    return rc;
}

int rguard__disk_uring_open(const char *dir, struct rguard_disk **out)
{
    struct disk_uring *u = calloc(1, sizeof *u);
    if (u == NULL) {
        return -ENOMEM;
    }
    int rc = rguard__posix_init(&u->posix, dir);
    if (rc != 0) {
        goto free_disk;
    }
    u->eventfd = eventfd(0, EFD_SEMAPHORE | EFD_CLOEXEC);
    if (u->eventfd < 0) {
        rc = -errno;
        goto close_dir;
    }
    rc = make_ring(&u->ring);
    if (rc != 0) {
        goto close_eventfd;
    }
    u->posix.base.ops = &uring_ops;
    *out = &u->posix.base;
    return 0;

close_eventfd:
    close(u->eventfd);
close_dir:
    rguard__posix_fini(&u->posix);
free_disk:
    free(u);
    return rc;
}
