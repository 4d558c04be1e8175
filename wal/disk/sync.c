/* SPDX-License-Identifier: Apache-2.0 */
/* The synchronous back end. write_start() and background() only note the request, and process()
 * carries it out, the write first, and runs its callback. An eventfd is readable in between, so
 * that an event loop calls process() by itself. */
#include "guard/support/testing.h"
#include "wal/disk/posix.h"

#include <errno.h>
#include <stdlib.h>
#include <sys/eventfd.h>
#include <unistd.h>

struct disk_sync
{
    /* The base struct must come first. */
    struct disk_posix posix;
    int eventfd;
    bool pending;
    struct rguard_file *file;
    const void *buf;
    size_t len;
    uint64_t offset;
    rguard_disk_write_cb cb;
    void *user;
    /* The background job that process() will run, or NULL. */
    int (*work)(void *user);
    struct disk_job job;
};

static int sync_write_start(struct rguard_disk *d, struct rguard_file *f, const void *buf,
                            size_t len, uint64_t offset, rguard_disk_write_cb cb, void *user)
{
    RGUARD_TEST_ASSERT(len % DISK_BLOCK == 0 && (uintptr_t)buf % DISK_BLOCK == 0);
    struct disk_sync *s = (struct disk_sync *)d;
    int rc = s->pending ? -EBUSY : rguard__posix_check_start(f, len, offset);
    if (rc != 0) {
        return rc;
    }
    s->pending = true;
    s->file = f;
    s->buf = buf;
    s->len = len;
    s->offset = offset;
    s->cb = cb;
    s->user = user;
    return eventfd_write(s->eventfd, 1) != 0 ? -errno : 0;
}

static int sync_fd(struct rguard_disk *d)
{
    return ((struct disk_sync *)d)->eventfd;
}

static int sync_background(struct rguard_disk *d, int (*fn)(void *user),
                           void (*done)(void *user, int status), void *user)
{
    struct disk_sync *s = (struct disk_sync *)d;
    if (s->work != NULL) {
        return -EBUSY;
    }
    s->work = fn;
    s->job = (struct disk_job){done, user};
    return eventfd_write(s->eventfd, 1) != 0 ? -errno : 0;
}

static int sync_process(struct rguard_disk *d, int wait)
{
    struct disk_sync *s = (struct disk_sync *)d;
    int n = 0;
    (void)wait;
    if (!s->pending && s->work == NULL) {
        return 0;
    }
    eventfd_t ignored;
    (void)eventfd_read(s->eventfd, &ignored);
    int (*work)(void *user) = s->work;
    if (s->pending) {
        int rc = rguard__posix_write(d, s->file, s->buf, s->len, s->offset);
        s->pending = false;
        s->cb(s->user, rc);
        n++;
    }
    if (work != NULL) {
        s->work = NULL;
        s->job.done(s->job.user, work(s->job.user));
        n++;
    }
    return n;
}

static void sync_destroy(struct rguard_disk *d)
{
    struct disk_sync *s = (struct disk_sync *)d;
    close(s->eventfd);
    rguard__posix_fini(&s->posix);
    free(s);
}

static const struct rguard_disk_ops sync_ops = {
    .name = "sync",
    POSIX_OPS,
    .write_start = sync_write_start,
    .fd = sync_fd,
    .process = sync_process,
    .destroy = sync_destroy,
    .background = sync_background,
    .unlink_slowly = rguard__posix_unlink_slowly,
};

int rguard__disk_sync_open(const char *dir, struct rguard_disk **out)
{
    struct disk_sync *s = calloc(1, sizeof *s);
    if (s == NULL) {
        return -ENOMEM;
    }
    int rc = rguard__posix_init(&s->posix, dir);
    if (rc != 0) {
        goto free_disk;
    }
    s->eventfd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
    if (s->eventfd < 0) {
        rc = -errno;
        goto close_dir;
    }
    s->posix.base.ops = &sync_ops;
    *out = &s->posix.base;
    return 0;

close_dir:
    rguard__posix_fini(&s->posix);
free_disk:
    free(s);
    return rc;
}
