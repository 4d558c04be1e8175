/* SPDX-License-Identifier: Apache-2.0 */
/* This file wraps disk_sim to add time. A started write or a background job completes after a
 * random latency, and an event tells the node. The log reads the node's clock.
 *
 * A call that blocks the loop (a sync, a blocking write, the end of a flush) takes no virtual time,
 * unless a `block` step gives it some. The node then does nothing else in the meantime. */
#include "sim.h"

#include "wal/disk/interface.h"

#include <errno.h>
#include <stdlib.h>

struct mount_sim
{
    struct rguard_disk base; /* The base struct must come first. */
    struct rguard_disk *inner;
    struct node *n;
    bool log;
    bool writing;
    vtime written_at;
    int (*work)(void *user); /* This is the pending background job, or NULL. */
    void (*work_done)(void *user, int status);
    void *work_user;
    vtime worked_at;
    /* The loop has last started a write or a job at this time. If it has begun a blocking write
     * then too, the two have run side by side, and waiting for the first takes no more time. */
    vtime started_at;
    bool started_write, side_by_side;
};

static struct mount_sim *mount_of(struct rguard_disk *d)
{
    return (struct mount_sim *)d;
}

#define INNER(d) (mount_of(d)->inner)

static void waits(struct rguard_disk *d)
{
    struct node *n = mount_of(d)->n;
    n->busy += n->blocks;
}

void node_disk_status(struct node *n, int64_t status)
{
    n->failed.io |= status == -EIO || (status == -ENOSPC && n->plans > 0);
    n->failed.full |= status == -ENOSPC;
    n->failed.lack |= status == -EMFILE || status == -ENOMEM;
}

/* An engine on disk is always writing something, so it notices when a snapshot has filled the disk. One
 * that links its files is tried in any case, since it may free space. */
static int noted(struct rguard_disk *d, int status)
{
    struct node *n = mount_of(d)->n;
    if (status == -ENOSPC && n->plans == 0 && n->worker != NULL && guarded_saves(n)) {
        n->remedies.starved_engine |= !n->engine->lacks_space && !n->engine->setup->immutable;
        n->engine->lacks_space = true;
    }
    node_disk_status(n, status);
    return status;
}

static int m_open(struct rguard_disk *d, const char *name, int flags, struct rguard_file **out)
{
    return noted(
        d, mount_of(d)->n->shortage ? -EMFILE : INNER(d)->ops->open(INNER(d), name, flags, out));
}

static void m_close(struct rguard_disk *d, struct rguard_file *f)
{
    INNER(d)->ops->close(INNER(d), f);
}

static int64_t m_size(struct rguard_disk *d, struct rguard_file *f)
{
    return INNER(d)->ops->size(INNER(d), f);
}

static int64_t m_read(struct rguard_disk *d, struct rguard_file *f, void *buf, size_t len,
                      uint64_t offset)
{
    const int64_t got = INNER(d)->ops->read(INNER(d), f, buf, len, offset);
    node_disk_status(mount_of(d)->n, got);
    return got;
}

static int m_write(struct rguard_disk *d, struct rguard_file *f, const void *buf, size_t len,
                   uint64_t offset)
{
    struct mount_sim *m = mount_of(d);
    m->side_by_side = m->started_at == m->n->w->now + m->n->busy;
    waits(d);
    return noted(d, INNER(d)->ops->write(INNER(d), f, buf, len, offset));
}

static int m_zero(struct rguard_disk *d, struct rguard_file *f, uint64_t len, uint64_t offset)
{
    return noted(d, INNER(d)->ops->zero(INNER(d), f, len, offset));
}

static int m_sync(struct rguard_disk *d, struct rguard_file *f)
{
    waits(d);
    return noted(d, INNER(d)->ops->sync(INNER(d), f));
}

static int m_rename(struct rguard_disk *d, const char *from, const char *to)
{
    return noted(d, INNER(d)->ops->rename(INNER(d), from, to));
}

static int m_unlink(struct rguard_disk *d, const char *name)
{
    const int rc = noted(d, INNER(d)->ops->unlink(INNER(d), name));
    mount_of(d)->n->failed.unlink |= rc != 0 && rc != -ENOENT;
    return rc;
}

static int m_sync_dir(struct rguard_disk *d)
{
    waits(d);
    return noted(d, INNER(d)->ops->sync_dir(INNER(d)));
}

static int m_list(struct rguard_disk *d, int (*fn)(void *user, const char *name), void *user)
{
    return noted(d, mount_of(d)->n->shortage ? -EMFILE : INNER(d)->ops->list(INNER(d), fn, user));
}

static int m_fd(struct rguard_disk *d)
{
    (void)d;
    return -1; /* EV_DISK takes the place of a descriptor. */
}

/* ---- time ------------------------------------------------------------------------------------ */

/* Draws a latency. Most are a few hundred microseconds; one in a hundred takes milliseconds. */
static vtime latency(struct node *n)
{
    vtime t = 80 * US + sim_below(&n->disk_random, 300 * US);
    if (sim_below(&n->disk_random, 100) == 0) {
        t += sim_below(&n->disk_random, 15 * MS);
    }
    return t + n->slow;
}

static void note_start(struct mount_sim *m, bool write)
{
    m->started_at = m->n->w->now + m->n->busy;
    m->started_write = write;
    m->side_by_side = false;
}

static int m_write_start(struct rguard_disk *d, struct rguard_file *f, const void *buf, size_t len,
                         uint64_t offset, rguard_disk_write_cb cb, void *user)
{
    struct mount_sim *m = mount_of(d);
    if (m->n->shortage) {
        return noted(d, -ENOMEM); /* Nothing of the write has begun. */
    }
    int rc = m->inner->ops->write_start(m->inner, f, buf, len, offset, cb, user);
    if (rc == 0) {
        note_start(m, true);
        m->writing = true;
        m->written_at = m->n->w->now + latency(m->n);
        world_at(m->n->w, m->written_at, EV_DISK, m->n);
    }
    return rc;
}

static int m_background(struct rguard_disk *d, int (*fn)(void *user),
                        void (*done)(void *user, int status), void *user)
{
    struct mount_sim *m = mount_of(d);
    if (m->work != NULL) {
        return -EBUSY;
    }
    note_start(m, false);
    m->work = fn;
    m->work_done = done;
    m->work_user = user;
    m->worked_at = m->n->w->now + latency(m->n);
    world_at(m->n->w, m->worked_at, EV_DISK, m->n);
    return 0;
}

static int finish_write(struct mount_sim *m, bool now)
{
    if (!m->writing || !now) {
        return 0;
    }
    m->writing = false;
    return m->inner->ops->process(m->inner, 1);
}

static int finish_work(struct mount_sim *m, bool now)
{
    if (m->work == NULL || !now) {
        return 0;
    }
    int (*work)(void *user) = m->work;
    vtime busy = m->n->busy;
    m->work = NULL;
    int status = work(m->work_user);
    m->n->busy = busy; /* A worker thread has waited for the disk, not the loop. */
    m->work_done(m->work_user, status);
    return 1;
}

static int m_process(struct rguard_disk *d, int wait)
{
    struct mount_sim *m = mount_of(d);
    vtime now = m->n->w->now;
    bool write_now = wait != 0 || now >= m->written_at;
    bool work_now = wait != 0 || now >= m->worked_at;
    int n = 0;
    if (wait != 0 && m->side_by_side && (m->started_write ? m->writing : m->work != NULL)) {
        return m->started_write ? finish_write(m, true) : finish_work(m, true);
    }
    if (wait != 0) {
        waits(d);
    }
    if (m->worked_at < m->written_at) {
        n += finish_work(m, work_now);
        n += finish_write(m, write_now);
    } else {
        n += finish_write(m, write_now);
        n += finish_work(m, work_now);
    }
    return n;
}

static uint64_t m_now_ms(struct rguard_disk *d)
{
    return node_clock(mount_of(d)->n) / MS;
}

static uint64_t m_free_bytes(struct rguard_disk *d)
{
    const uint64_t bytes = INNER(d)->ops->free_bytes(INNER(d));
    mount_of(d)->n->failed.full |=
        bytes < BLOCK_BYTES; /* The library then does not even try to write. */
    return bytes;
}

static void m_destroy(struct rguard_disk *d)
{
    struct mount_sim *m = mount_of(d);
    if (m->work != NULL) {
        (void)m->work(m->work_user);
    }
    m->inner->ops->destroy(m->inner);
    free(m);
}

static const struct rguard_disk_ops ops = {
    .name = "sim",
    .open = m_open,
    .close = m_close,
    .size = m_size,
    .read = m_read,
    .write_start = m_write_start,
    .write = m_write,
    .sync = m_sync,
    .rename = m_rename,
    .unlink = m_unlink,
    .sync_dir = m_sync_dir,
    .list = m_list,
    .fd = m_fd,
    .process = m_process,
    .destroy = m_destroy,
    .zero = m_zero,
    .background = m_background,
    .now_ms = m_now_ms,
    .free_bytes = m_free_bytes,
};

int node_mount(struct node *n, bool log, struct rguard_disk **out)
{
    struct mount_sim *m = world_calloc(1, sizeof *m);
    m->base.ops = &ops;
    m->n = n;
    m->log = log;
    *out = &m->base;
    return sim_disk_mount(n->disk, &m->inner);
}

static void disk_in_node(struct node *n, void *arg)
{
    (void)arg;
    channel_readable(n);
}

void on_disk(struct world *w, struct event *e)
{
    (void)w;
    node_enter(e->node, disk_in_node, NULL);
}
