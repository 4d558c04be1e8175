/* SPDX-License-Identifier: Apache-2.0 */
/* This file stores a snapshot, and removes what that makes needless. compaction.c says when one is due,
 * and how much of the log stays.
 *
 * Once a snapshot is stored, all but the newest two are removed, and so is the log before the
 * older one. An interim snapshot is not one of those two: it stays beside them until the next snapshot.
 * If disk space is short, only the newest stays, after it has been read back. */
#include "guard/support/testing.h"
#include "raftlog/storage/snapshot.h"
#include "raftlog/storage/storage.h"
#include "wal/disk/data_dir.h"
#include "wal/log/truncate.h"

#include <raftguard/crc32c.h>
#include <raftguard/failpoint.h>

#include <errno.h>
#include <sys/param.h>

#define MOST_TIGHT 2u /* This is the highest value of compaction.tight. */

/* ---- freeing disk space ---------------------------------------------------------------------- */

/* Removes the listed snapshots before index @below. With @gently, each is freed piece by piece;
 * that is for the worker, when nobody waits for the space. */
static void drop(struct rguard_disk *d, const struct listing *l, uint64_t below, bool gently)
{
    int (*remove_file)(struct rguard_disk *, const char *) =
        gently && d->ops->unlink_slowly != NULL ? d->ops->unlink_slowly : d->ops->unlink;
    for (int i = 0; i < l->n; i++) {
        char name[64];
        rguard__snapshot_name(name, l->files[i].index, l->files[i].term);
        if (l->files[i].index < below) {
            (void)remove_file(d, name);
        }
    }
    if (l->has_links) {
        rguard__links_sweep(d);
    }
}

void rguard__snapshot_drop_before(struct rguard_storage *st, uint64_t index)
{
    struct listing l;
    if (rguard__snapshots_list(st->node->disk, &l) == 0) {
        drop(st->node->disk, &l, index, false);
    }
}

static uint64_t keep_newest_intact(struct rguard_disk *d, const struct rguard_wal_member *own,
                                   uint64_t unloadable)
{
    struct listing l;
    for (int i = 0; rguard__snapshots_list(d, &l) == 0 && i < l.n; i++) {
        if ((unloadable == 0 || l.files[i].index < unloadable) &&
            rguard__snapshot_read(d, &l.files[i], own, true, NULL) == 0) {
            drop(d, &l, l.files[i].index, false);
            return l.files[i].index;
        }
    }
    return unloadable != 0 ? keep_newest_intact(d, own, 0) : 0;
}

/* A file system may free the space of a removed file only when the removal is durable. */
uint64_t rguard__snapshot_keep_one(struct rguard_disk *d, const struct rguard_wal_member *own,
                                   uint64_t unloadable)
{
    const uint64_t kept = keep_newest_intact(d, own, unloadable);
    (void)d->ops->sync_dir(d);
    return kept;
}

/* Drops the entries that the snapshot at @index covers from the log, except for the usual few at
 * its end. Call it when no older snapshot is left, so that an interim one takes their place. */
static void rely_on(struct rguard_storage *st, uint64_t index)
{
    rguard__compaction_promote(st, index);
    uint64_t first = rguard_wal_first_index(st->node->wal);
    uint64_t from =
        first != 0 && first <= index ? index + 1 - rguard__compaction_least(st, index) : first;
    int rv = from > first ? rguard_wal_truncate_prefix(st->node->wal, from - 1) : 0;
    if (from > first) {
        rguard__say(st->node, RGUARD_LOG_WARN,
                    "little space on the disk: only the snapshot at %llu is kept, and the "
                    "log from %llu on%s%s",
                    (unsigned long long)index, (unsigned long long)from, rv != 0 ? ": " : "",
                    rv != 0 ? rguard_strerror(rv) : "");
    }
}

bool rguard__snapshot_reclaim_space(struct rguard_storage *st, uint64_t index, uint64_t term,
                                    bool is_verified)
{
    struct rguard_disk *d = st->node->disk;
    struct found f = {.index = index, .term = term};
    struct listing l;
    if (st->compaction.tight == 0 || index == 0 ||
        (!is_verified && rguard__snapshot_read(d, &f, &st->node->member, true, NULL) != 0) ||
        rguard__snapshots_list(d, &l) != 0) {
        return false;
    }
    const int files = l.n;
    const uint64_t first = rguard__log_begins(st->node);
    drop(d, &l, index, false);
    rely_on(st, index);
    return rguard__log_begins(st->node) > first ||
           (rguard__snapshots_list(d, &l) == 0 && l.n < files);
}

void rguard__snapshot_keep_least(struct rguard_storage *st, uint64_t good)
{
    st->compaction.tight = MOST_TIGHT;
    if (good != 0) {
        rguard__snapshot_drop_before(st, good);
        rely_on(st, good);
    }
}

/* After the first such failure the next attempt needs no new entry. */
void rguard__snapshot_make_room(struct rguard_storage *st, uint64_t good)
{
    rguard__snapshot_keep_least(st, good);
    rguard_wal_yield(st->node->wal);
    if (!st->compaction.yielded) {
        st->compaction.yielded = true;
        st->compaction.failed_at = 0;
    }
}

/* ---- writing the file ------------------------------------------------------------------------ */

struct rguard_put rguard__put_begin(const struct rguard_storage *st, const struct raft_snapshot *s,
                                    bool installs)
{
    return (struct rguard_put){
        .snapshot = s,
        .installs = installs,
        .regular = st->compaction.has_interim ? st->compaction.regular : UINT64_MAX,
        .bufs = s->bufs,
        .last = true,
        .reserve = rguard__snapshot_leaves(st),
        .disk = st->node->disk,
        .own = st->node->member,
        .spared = UINT64_MAX,
        .unloadable = rguard__snap_deletable(&st->snaps),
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
    rv = rv != 0 ? rv
                 : rguard__draft_leave_free(p->writer.draft, p->reserve,
                                            rguard__snapshot_bytes(p->snapshot));
    p->writer.head.recorded = p->recorded;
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
        p->has_checked = true;
        rv = p->check(p->user, &r);
    }
    rguard__reader_close(&r);
    return rv;
}

/* Writes p->bufs, and completes the file after the last ones. If @rv is an error, or one occurs
 * here, the partial file is deleted. */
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
    return rv != 0 || (p->last && !p->awaits_load) ? rguard__writer_end(&p->writer, rv) : 0;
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

/* Removes the snapshots that the engine could not load, so that none is kept in place of an
 * older one that loads. */
static void drop_unloadable(const struct rguard_put *p)
{
    struct listing l;
    if (p->unloadable == 0 || rguard__snapshots_list(p->disk, &l) != 0) {
        return;
    }
    while (l.n > 0 && l.files[l.n - 1].index < p->unloadable) {
        l.n--;
    }
    drop(p->disk, &l, p->snapshot->index, false);
}

/* Removes the listed snapshots before index @below, unless they are still in use. */
static void drop_unused(const struct rguard_put *p, struct listing *l, uint64_t below)
{
    leave_out(l, p->spared);
    leave_out(l, p->retained - 1);
    rguard__leave_out_pinned(p->disk, l);
    drop(p->disk, l, below, !p->installs);
}

/* Takes the interim snapshots that @p replaces out of @l, and returns them. */
static struct listing take_interim(const struct rguard_put *p, struct listing *l)
{
    struct listing interim = {.has_links = l->has_links};
    /* A worker may have removed the regular ones for space. The oldest then stands in for them. */
    for (int i = 0; i < l->n - (p->regular != 0); i++) {
        if (l->files[i].index > p->regular && l->files[i].index < p->snapshot->index) {
            interim.files[interim.n++] = l->files[i];
        }
    }
    for (int i = 0; i < interim.n; i++) {
        leave_out(l, interim.files[i].index);
    }
    return interim;
}

/* Removes all but the new snapshot and the newest two regular ones. */
static void keep_two(const struct rguard_put *p)
{
    struct listing l;
    if (rguard__snapshots_list(p->disk, &l) != 0) {
        return;
    }
    struct listing interim = take_interim(p, &l);
    if (interim.n > 0) {
        drop_unused(p, &interim, p->snapshot->index);
    }
    if (!p->is_interim && l.n > 1) {
        drop_unused(p, &l, l.files[1].index);
    }
}

static unsigned tightness(const struct rguard_put *p)
{
    const struct rguard_snapshot_head *h = &p->writer.head;
    const uint64_t copied = p->installs ? 0 : h->bytes - p->writer.shared_bytes;
    return rguard__compaction_tightness(p->storage, h->bytes, h->list_bytes != 0, copied);
}

/* Removes the snapshots that are no longer needed. A reader that has one open can still finish
 * it, unless it links files. */
static void drop_older(struct rguard_put *p)
{
    struct rguard_disk *d = p->disk;
    struct found stored = {.index = p->snapshot->index, .term = p->snapshot->term};
    struct listing l;
    if (rguard__snapshots_list(d, &l) != 0) {
        return;
    }
    unsigned tight = p->retains_if_tight ? 0 : tightness(p);
    tight += p->alone && tight == 0;
    if (tight > 0 && rguard__snapshot_read(d, &stored, &p->own, true, NULL) == 0) {
        p->tight = tight;
        /* A reader keeps its snapshot, unless that is in doubt or the log needs the space. */
        if (!p->alone && rguard__disk_space(p->storage) >= rguard__segment_bytes(p->storage)) {
            leave_out(&l, p->spared);
            rguard__leave_out_pinned(d, &l);
        }
        drop(d, &l, stored.index, false);
    } else if (!p->installs) {
        keep_two(p);
    }
}

void rguard__put_write(struct rguard_put *p)
{
    RGUARD_ASSERT(p->snapshot != NULL && p->disk != NULL);
    struct rguard_disk *d = p->disk;
    const bool first = p->writer.draft == NULL;
    if (first && p->status == 0) {
        p->status =
            RGUARD_FP_NEGERR("raftlog/snapshot.put", "on the worker, before a snapshot is stored");
    }
    p->status = store(p, p->status);
    if (p->status == -ENOSPC) {
        p->kept_snapshot = rguard__snapshot_keep_one(d, &p->own, p->unloadable);
        /* The file can only begin anew while all of its data is still at hand. */
        const bool has_data = first && !p->has_checked;
        p->status = p->kept_snapshot != 0 && has_data ? store(p, 0) : p->status;
    }
    if (p->status == 0 && p->last && !p->awaits_load) {
        drop_unloadable(p);
        drop_older(p);
    }
}

/* ---- trimming the log ------------------------------------------------------------------------ */

/* Trims the log after the snapshot of @p is stored. One that came from the leader replaces the log.
 * Otherwise the log keeps the trailing entries before the OLDER of the two snapshots. So it can be
 * replayed from either, and a member that was away finds records in common (protocol/handshake.c). */
static int trim_log(struct rguard_storage *st, const struct rguard_put *p,
                    const struct rguard_followers *all)
{
    const struct raft_snapshot *s = p->snapshot;
    const bool tight = p->tight > 0;
    struct listing l;
    RGUARD_FP_POINT("raftlog/snapshot.trim", "a snapshot is stored, the log before it still there");
    if (p->installs) {
        return rguard_wal_reset(st->node->wal, s->index, s->term);
    }
    if (p->is_interim) {
        return 0;
    }
    int rv = rguard__snapshots_list(st->node->disk, &l);
    (void)take_interim(p, &l);
    uint64_t base = l.n > 1 && !tight ? MIN(l.files[1].index, s->index) : s->index;
    base = p->retained != 0 && p->retained <= base && !tight ? p->retained - 1 : base;
    if (rv != 0 || (l.n < 2 && !tight) || base == 0) {
        return rv;
    }
    const raft_index n = rguard__compaction_staying(st, base, s->index, all);
    RGUARD_ASSERT(n > 0);
    rv = n < s->index ? rguard__wal_compact(st->node->wal, s->index - n) : 0;
    return rv == RGUARD_EBUSY ? 0 : rv; /* If the log is busy, the next snapshot trims it. */
}

/* Links are believed to work until a snapshot of this replica has shared nothing. A marker file keeps
 * that for the next start, since a file that two snapshots link looks as if the engine had it too. */
static void note_sharing(struct rguard_storage *st, const struct rguard_put *p)
{
    const struct rguard_snapshot_writer *w = &p->writer;
    if (p->installs || !rguard__snapshots_link(st)) {
        return;
    }
    st->compaction.copied_bytes = w->head.bytes - w->shared_bytes;
    const bool has_marker = rguard__marker(st->node, RGUARD_MARKER_UNSHARED) != 0;
    if (w->shared_bytes != 0) {
        st->said_copies = 0;
        if (has_marker) {
            rguard__marker_drop(st->node, RGUARD_MARKER_UNSHARED);
        }
    } else if (w->unshared_bytes != 0) {
        if (!has_marker) {
            (void)rguard__marker_make(st->node, RGUARD_MARKER_UNSHARED, w->head.index);
        }
        rguard__say_once(
            st->node, &st->said_copies, 1, RGUARD_LOG_WARN,
            "the snapshot shares none of its %llu bytes of immutable files with the engine; "
            "if they were copied, put the engine's files on the file system of the data directory",
            (unsigned long long)w->unshared_bytes);
    }
}

/* Makes the snapshot that @p has stored the newest one. */
static void adopt(struct rguard_storage *st, struct rguard_put *p)
{
    const struct raft_snapshot *s = p->snapshot;
    p->tight = p->awaits_load ? tightness(p) : p->tight;
    /* A snapshot that has had to remove the regular ones takes their place. */
    p->is_interim = p->is_interim && p->tight == 0 && p->kept_snapshot == 0;
    /* This comes first: the budget follows from its size. */
    if (p->is_interim) {
        rguard__compaction_interim(st, s);
    } else {
        rguard__compaction_restart(st, s);
    }
    st->compaction.tight = p->tight;
    note_sharing(st, p);
    if (p->awaits_load && (p->tight != 0 || p->unloadable != 0)) {
        rguard__snapshot_drop_before(st, s->index);
    } else if (p->installs) {
        keep_two(p);
    }
    if (!rguard__snap_may(&st->snaps, s->index, RGUARD_USE_LOAD)) {
        rguard__snap_forget_loads(&st->snaps);
    }
    rguard__doubt_clear(st);
}

void rguard__put_promote(struct rguard_storage *st, const struct rguard_put *p,
                         const struct rguard_followers *f)
{
    rguard__compaction_promote(st, p->snapshot->index);
    st->compaction.is_due = false;
    keep_two(p);
    (void)trim_log(st, p, f); /* If that fails, the next snapshot trims the log. */
    rguard__compaction_stored(st);
}

void rguard__put_end(struct rguard_storage *st, struct rguard_put *p,
                     const struct rguard_followers *f)
{
    const struct raft_snapshot *s = p->snapshot;
    rguard__compaction_ends(st);
    if (p->status == 0) {
        adopt(st, p);
    }
    if (p->status == 0 && rguard__may(st->node, RGUARD_MAY_STORE)) {
        p->log_reset = p->installs;
        p->status = trim_log(st, p, f);
    }
    st->compaction.is_due = false;
    st->compaction.error = p->installs ? 0 : p->status;
    if (p->status == 0) {
        rguard__snapshot_base(st->libraft, s);
        st->libraft->replication.too_old =
            s->index - (p->installs ? 0 : rguard__compaction_keep(st, s->index, f));
        rguard__compaction_stored(st);
        return;
    }
    bool given_up = p->status == RGUARD_ECANCELED;
    rguard__compaction_failed(st);
    rguard__say(st->node, given_up ? RGUARD_LOG_INFO : RGUARD_LOG_ERROR,
                "snapshot at index %llu not stored: %s", s->index,
                given_up ? "given up" : rguard__snapshot_strerror(p->status));
    if (p->status == -ENOSPC && !p->installs && rguard__may(st->node, RGUARD_MAY_STORE)) {
        rguard__snapshot_make_room(st, p->kept_snapshot);
    }
}
