/* SPDX-License-Identifier: Apache-2.0 */
/* Storing a snapshot, and what goes then: snapshots but the newest two, and the log in front of the
 * older one. On a disk with little room only the newest stays, after it has been read back. */
#include "raftlog/storage/snapshot_file.h"

#include <raftguard/crc32c.h>
#include <raftguard/failpoint.h>
#include <raftguard/testing.h>

#include <errno.h>

#define MOST_TIGHT 2u /* compaction.c */

/* ---- room for the next one ------------------------------------------------------------------- */

static uint64_t room(struct rguard_disk *d)
{
    return d->ops->room != NULL ? d->ops->room(d) : UINT64_MAX;
}

/* @gently: on the worker, and nobody waits for the room. */
static void drop(struct rguard_disk *d, const struct listing *l, uint64_t below, bool gently)
{
    int (*remove_file)(struct rguard_disk *, const char *) =
        gently && d->ops->wear_away != NULL ? d->ops->wear_away : d->ops->unlink;
    for (int i = 0; i < l->n; i++) {
        char name[64];
        rguard__snapshot_name(name, l->files[i].index, l->files[i].term);
        if (l->files[i].index < below) {
            (void)remove_file(d, name);
        }
    }
}

uint64_t rguard__snapshot_keep_one(struct rguard_disk *d, const struct rguard_wal_member *own)
{
    struct listing l;
    for (int i = 0; rguard__snapshots_list(d, &l) == 0 && i < l.n; i++) {
        if (rguard__snapshot_read(d, &l.files[i], own, true, NULL) == 0) {
            drop(d, &l, l.files[i].index, false);
            return l.files[i].index;
        }
    }
    return 0;
}

/* Nothing in front of the snapshot at @index is needed but a short piece of the log. */
static void rely_on(struct rguard_storage *st, uint64_t index)
{
    uint64_t first = rguard_wal_first_index(st->node->wal);
    uint64_t kept = first != 0 && first <= index ? rguard__compaction_begin(st, index) : first;
    int rv = kept > first ? rguard_wal_truncate_prefix(st->node->wal, kept - 1) : 0;
    if (kept > first) {
        rguard__say(st->node, RGUARD_LOG_WARN,
                    "little room on the disk: only the snapshot at %llu is kept, and the "
                    "log from %llu on%s%s",
                    (unsigned long long)index, (unsigned long long)kept, rv != 0 ? ": " : "",
                    rv != 0 ? rguard_strerror(rv) : "");
    }
}

void rguard__snapshot_make_room(struct rguard_storage *st, const struct raft_snapshot *s)
{
    struct listing l;
    uint64_t needs = rguard__compaction_needs(st, s != NULL ? rguard__snapshot_bytes(s) : 0);
    st->compaction.tight = rguard__compaction_tight(needs, room(st->node->disk));
    if (st->compaction.tight == 0 || s == NULL) {
        return;
    }
    struct found f = {.index = s->index, .term = s->term};
    bool verified = s->index > st->unread ||
                    rguard__snapshot_read(st->node->disk, &f, &st->node->member, true, NULL) == 0;
    if (verified && rguard__snapshots_list(st->node->disk, &l) == 0) {
        drop(st->node->disk, &l, s->index, false);
        rely_on(st, s->index);
    }
}

/* For the next attempt, which is made without a new entry if this is the first that has failed. */
static void make_more_room(struct rguard_storage *st, uint64_t good)
{
    st->compaction.tight = MOST_TIGHT;
    if (good != 0) {
        rely_on(st, good);
    }
    rguard_wal_yield(st->node->wal);
    if (!st->compaction.yielded) {
        st->compaction.yielded = true;
        st->compaction.failed_at = 0;
    }
}

/* ---- the file -------------------------------------------------------------------------------- */

struct rguard_put rguard__put_begin(const struct rguard_storage *st, const struct raft_snapshot *s,
                                    bool installs)
{
    return (struct rguard_put){.snapshot = s,
                               .installs = installs,
                               .bufs = s->bufs,
                               .last = true,
                               .disk = st->node->disk,
                               .own = st->node->member,
                               .spared = UINT64_MAX,
                               .unloadable = st->unloadable,
                               .storage = st};
}

static int begin_file(struct rguard_put *p)
{
    uint8_t crc[4];
    const size_t len = p->section.len;
    const struct rguard_form form = {len > 0 ? (uint32_t)(len + sizeof crc) : 0, p->files};
    int rv = len <= RGUARD_MAX_SECTION
                 ? rguard__writer_begin(&p->writer, p->disk, p->snapshot, p->own.cluster, form)
                 : -EFBIG;
    if (rv != 0 || len == 0) {
        return rv;
    }
    rguard__put32(crc, rguard_crc32c(0, p->section.base, len));
    rv = rguard__writer_add(&p->writer, p->section.base, len);
    return rv != 0 ? rv : rguard__writer_add(&p->writer, crc, sizeof crc);
}

static int check_file(struct rguard_put *p)
{
    struct rguard_snapshot_reader r;
    int rv = rguard__writer_reread(&p->writer, p->disk, &r);
    if (rv == 0) {
        rv = p->check(p->user, &r);
    }
    rguard__reader_close(&r);
    return rv;
}

/* With an error as @rv, or from here, what there is of the file goes. */
static int store(struct rguard_put *p, int rv)
{
    if (rv == 0 && p->writer.draft == NULL) {
        rv = begin_file(p);
    }
    for (unsigned i = 0; i < p->snapshot->n_bufs && rv == 0 && p->bufs[i].base != NULL; i++) {
        rv = rguard__writer_add(&p->writer, p->bufs[i].base, p->bufs[i].len);
    }
    if (rv == 0 && p->last && p->check != NULL) {
        rv = check_file(p);
    }
    return rv != 0 || p->last ? rguard__writer_end(&p->writer, rv) : 0;
}

static void leave_out(struct listing *l, uint64_t index)
{
    int n = 0;
    for (int i = 0; i < l->n; i++) {
        if (l->files[i].index != index) {
            l->files[n++] = l->files[i];
        }
    }
    l->n = n;
}

/* A snapshot that did not load must not take the place of the older one that does. */
static void drop_unloadable(const struct rguard_put *p)
{
    struct listing l;
    if (p->unloadable == 0 || RGUARD_TEST_OFF("snapshot_replaced") ||
        rguard__snapshots_list(p->disk, &l) != 0) {
        return;
    }
    while (l.n > 0 && l.files[l.n - 1].index < p->unloadable) {
        l.n--;
    }
    drop(p->disk, &l, p->snapshot->index, false);
}

/* Who is reading a file that goes keeps its bytes until it closes it. */
static void drop_older(struct rguard_put *p)
{
    struct rguard_disk *d = p->disk;
    struct found stored = {.index = p->snapshot->index, .term = p->snapshot->term};
    struct listing l;
    if (rguard__snapshots_list(d, &l) != 0) {
        return;
    }
    unsigned tight = rguard__compaction_tight(
        rguard__compaction_needs(p->storage, p->writer.head.bytes), room(d));
    tight += p->alone && tight == 0;
    if (tight > 0 && rguard__snapshot_read(d, &stored, &p->own, true, NULL) == 0) {
        p->tight = tight;
        drop(d, &l, stored.index, false);
    } else if (l.n > 1) {
        const uint64_t second = l.files[1].index;
        leave_out(&l, p->spared);
        leave_out(&l, p->retained - 1);
        drop(d, &l, second, !p->installs);
    }
}

void rguard__put_write(struct rguard_put *p)
{
    struct rguard_disk *d = p->disk;
    const bool first = p->writer.draft == NULL;
    if (first && p->status == 0) {
        p->status =
            RGUARD_FP_NEGERR("raftlog/snapshot.put", "on the worker, before a snapshot is stored");
    }
    p->status = store(p, p->status);
    if (p->status == -ENOSPC) {
        p->instead = rguard__snapshot_keep_one(d, &p->own);
        p->status = p->instead != 0 && first ? store(p, 0) : p->status;
    }
    if (p->status == 0 && p->last) {
        drop_unloadable(p);
        drop_older(p);
    }
}

/* ---- the log --------------------------------------------------------------------------------- */

/* trailing 0: the snapshot came from the leader and replaces the log. Otherwise the log keeps
 * @trailing entries in front of the OLDER of the two snapshots, so that either can be replayed
 * from, and a member that was away finds records in common (protocol/contacts.c). */
static int trim_log(struct rguard_storage *st, const struct raft_snapshot *s, unsigned trailing,
                    bool tight, uint64_t retained)
{
    struct listing l;
    RGUARD_FP_POINT("raftlog/snapshot.trim", "a snapshot is stored, the log before it still there");
    if (trailing == 0) {
        return rguard_wal_reset(st->node->wal, s->index, s->term);
    }
    int rv = rguard__snapshots_list(st->node->disk, &l);
    uint64_t upto = l.n > 1 && !tight ? l.files[1].index : s->index;
    upto = upto < s->index ? upto : s->index;
    upto = retained != 0 && retained <= upto && !tight ? retained - 1 : upto;
    if (rv != 0 || (l.n < 2 && !tight) || upto <= trailing) {
        return rv;
    }
    rv = rguard_wal_truncate_prefix(st->node->wal, upto - trailing);
    return rv == RGUARD_EBUSY ? 0 : rv; /* the next snapshot will do it */
}

void rguard__put_end(struct rguard_storage *st, struct rguard_put *p,
                     const struct rguard_followers *f)
{
    const struct raft_snapshot *s = p->snapshot;
    if (p->status == 0) {
        rguard__compaction_based(st, s); /* how much is kept follows from its size */
        st->compaction.tight = p->tight;
        st->unloadable = s->index >= st->unloadable ? 0 : st->unloadable;
    }
    unsigned trailing = p->installs ? 0 : rguard__compaction_keep(st, s->index, f);
    if (p->status == 0 && !st->node->dead) {
        p->log_reset = p->installs;
        p->status = trim_log(st, s, trailing, p->tight > 0, p->retained);
    }
    rguard__compaction_rest(st);
    if (p->status == 0) {
        rguard__snapshot_base(st->libraft, s);
        st->compaction.shed_to = s->index > trailing ? s->index - trailing : 0;
        st->compaction.phased = true;
        return;
    }
    bool given_up = p->status == RGUARD_ECANCELED;
    rguard__compaction_failed(st);
    rguard__say(st->node, given_up ? RGUARD_LOG_INFO : RGUARD_LOG_ERROR,
                "snapshot at index %llu not stored: %s", s->index,
                given_up ? "given up" : rguard_strerror(p->status));
    if (p->status == -ENOSPC && !p->installs && !st->node->dead) {
        make_more_room(st, p->instead);
    }
}
