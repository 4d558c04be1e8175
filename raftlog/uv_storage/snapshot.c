/* SPDX-License-Identifier: Apache-2.0 */
/* Stores and reads snapshots on libuv's workers. Each is held in memory in full, as libraft
 * wants it.
 *
 * The newest two snapshots are kept, and the log from the older one on, so that a start can use
 * either. */
#include "raftlog/storage/snapshot.h"
#include "guard/support/testing.h"
#include "raftlog/uv_storage/uv_storage.h"

#include <errno.h>
#include <stdlib.h>
#include <sys/param.h>

/* A job stores one snapshot (@put) or reads one (@get). */
struct job
{
    uv_work_t work; /* This comes first, so that it can be cast to the job. */
    struct rguard_uv_storage *adapter;
    struct rguard_wal_member own;
    const struct rguard__heap *heap; /* This is the guarded heap, or NULL. */
    int status;

    struct raft_io_snapshot_put *put;
    const struct raft_snapshot *snapshot;
    unsigned trailing;
    /* True if the log on disk lacks the snapshot's last entry, as when the snapshot comes from the
     * leader. */
    bool installs;
    uint64_t older; /* This is the index of the older snapshot that is kept, or 0. */

    struct raft_io_snapshot_get *get;
    struct raft_snapshot *found;
};

static int begin(struct rguard_uv_storage *o, const struct job *what, uv_work_cb work,
                 uv_after_work_cb done)
{
    struct job *j = malloc(sizeof *j);
    if (j == NULL) {
        return -ENOMEM;
    }
    *j = *what;
    j->adapter = o;
    j->own = o->node.member;
    j->heap = o->guard.heap;
    o->users++;
    if (j->installs) {
        rguard__uv_storage_hold(o);
    }
    return uv_queue_work(o->loop, &j->work, work, done); /* This fails only if @work is NULL. */
}

/* ---- storing a snapshot ---------------------------------------------------------------------- */

/* Returns RGUARD_ETOOBIG unless @members can be read back from a file. libraft allows more
 * members, and longer addresses. */
static int check_members(const struct raft_configuration *members)
{
    struct raft_configuration again;
    const size_t len = rguard__conf_size(members);
    uint8_t *bytes = malloc(len);
    if (bytes == NULL) {
        return -ENOMEM;
    }
    rguard__conf_encode(bytes, members);
    int rv = rguard__conf_decode(bytes, len, &again);
    raft_configuration_close(&again);
    free(bytes);
    return rv == RGUARD_EPROTO ? RGUARD_ETOOBIG : rv;
}

/* Removes the snapshots before @index except the newest of them, and returns its index, or 0. */
static uint64_t drop_older(struct rguard_disk *d, uint64_t index)
{
    struct listing l;
    uint64_t older = 0;
    const int n = rguard__snapshots_list(d, &l) == 0 ? l.n : 0;
    for (int i = 0; i < n; i++) {
        char name[64];
        rguard__snapshot_name(name, l.files[i].index, l.files[i].term);
        if (older != 0) {
            (void)d->ops->unlink(d, name);
        } else if (l.files[i].index < index) {
            older = l.files[i].index;
        }
    }
    return older;
}

static void write_file(uv_work_t *work)
{
    struct job *j = (struct job *)work;
    struct rguard_disk *d = j->adapter->node.disk;
    const struct raft_snapshot *s = j->snapshot;
    struct rguard_snapshot_writer w = {.draft = NULL};
    int rv = check_members(&s->configuration);
    if (rv == 0) {
        rv = rguard__writer_begin(&w, d, s, j->own.cluster, (struct rguard_form){0, 0});
    }
    for (unsigned i = 0; i < s->n_bufs && rv == 0; i++) {
        rv = rguard__writer_add(&w, s->bufs[i].base, s->bufs[i].len);
    }
    /* The file gets its name only if the memory that it was written from shows no damage. */
    if (j->heap != NULL && !RGUARD_TEST_OFF("uv_snapshot_check")) {
        j->heap->check_all();
    }
    j->status = rguard__writer_end(&w, rv);
    j->older = j->status == 0 ? drop_older(d, s->index) : 0;
}

/* Replaces the log by snapshot @s. If the snapshot's last entry was merely still queued, the
 * snapshot is the node's own, and the log stays. */
static int install(rguard_wal *wal, const struct raft_snapshot *s)
{
    int rv = rguard_wal_flush(wal);
    if (rv != 0 || rguard__wal_term(wal, s->index) == s->term) {
        return rv;
    }
    return rguard_wal_reset(wal, s->index, s->term);
}

static void written(uv_work_t *work, int canceled)
{
    struct job *j = (struct job *)work;
    struct rguard_uv_storage *o = j->adapter;
    const struct raft_snapshot *s = j->snapshot;
    (void)canceled;
    if (j->installs) { /* libraft has dropped its log already, so a failure is fatal. */
        int rv = j->status != 0 ? j->status : install(o->node.wal, s);
        rguard__uv_storage_abort_on(o, rv, "store the leader's snapshot");
        rguard__uv_storage_stored(o, s->index);
        rguard__uv_storage_resume(o);
    } else if (s->index > j->trailing) { /* If this fails, the next snapshot does it. */
        (void)rguard_wal_truncate_prefix(o->node.wal, MIN(j->older, s->index - j->trailing));
        rguard__uv_storage_abort_on(o, rguard_wal_poisoned(o->node.wal), "write the log");
    }
    rguard__uv_storage_wake(o);
    j->put->cb(j->put, rguard__uv_storage_result(o, j->status, "store a snapshot"));
    free(j);
    rguard__uv_storage_release(o);
}

static int io_put(struct raft_io *io, unsigned trailing, struct raft_io_snapshot_put *req,
                  const struct raft_snapshot *s, raft_io_snapshot_put_cb cb)
{
    struct rguard_uv_storage *o = rguard__uv_storage_of(io);
    struct job j = {.put = req, .snapshot = s, .trailing = trailing};
    req->cb = cb;
    int rv = rguard__uv_storage_attach(o);
    if (rv == 0) {
        /* Zero trailing entries may also be the program's own setting. Then the later entries
         * must stay. */
        j.installs = trailing == 0 && rguard__wal_term(o->node.wal, s->index) != s->term;
        rv = begin(o, &j, write_file, written);
    }
    return rguard__uv_storage_result(o, rv, "store a snapshot");
}

/* ---- reading a snapshot ---------------------------------------------------------------------- */

int rguard__uv_storage_fill(struct rguard_disk *d, struct raft_snapshot *s)
{
    struct rguard_snapshot_reader r;
    void *data = raft_malloc(MAX(s->bufs[0].len, 1));
    int rv = rguard__reader_open(&r, d, s->index, s->term);
    if (rv == 0) {
        rv = data != NULL ? rguard__reader_read(&r, data, s->bufs[0].len) : -ENOMEM;
    }
    rguard__reader_close(&r);
    if (rv == 0) {
        s->bufs[0].base = data;
    } else if (data != NULL) {
        raft_free(data);
    }
    return rv;
}

static void read_file(uv_work_t *work)
{
    struct job *j = (struct job *)work;
    struct rguard_disk *d = j->adapter->node.disk;
    struct rguard_snapshot_note note;
    j->status = rguard__snapshot_newest(d, &j->own, &j->found, &note);
    if (j->status == 0) {
        j->status = j->found != NULL ? rguard__uv_storage_fill(d, j->found) : -ENOENT;
    }
    if (note.why != 0) {
        rguard__say(&j->adapter->node, RGUARD_LOG_ERROR, "%s is not sent: %s", note.bad,
                    rguard_strerror(note.why));
    }
    if (j->status != 0) {
        rguard__snapshot_free(j->found);
        j->found = NULL;
    }
}

static void was_read(uv_work_t *work, int canceled)
{
    struct job *j = (struct job *)work;
    struct rguard_uv_storage *o = j->adapter;
    (void)canceled;
    j->get->cb(j->get, j->found, rguard__uv_storage_result(o, j->status, "read a snapshot"));
    free(j);
    rguard__uv_storage_release(o);
}

static int io_get(struct raft_io *io, struct raft_io_snapshot_get *req, raft_io_snapshot_get_cb cb)
{
    struct rguard_uv_storage *o = rguard__uv_storage_of(io);
    req->cb = cb;
    int rv = rguard__uv_storage_attach(o);
    if (rv == 0) {
        rv = begin(o, &(struct job){.get = req}, read_file, was_read);
    }
    return rguard__uv_storage_result(o, rv, "read a snapshot");
}

void rguard__uv_storage_snapshot_methods(struct raft_io *io)
{
    io->snapshot_put = io_put;
    io->snapshot_get = io_get;
}
