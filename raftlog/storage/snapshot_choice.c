/* SPDX-License-Identifier: Apache-2.0 */
/* Chooses the snapshot to load, and removes those that must not be loaded.
 *
 * As a rule the newest valid snapshot is loaded. A damaged one is reported, and kept. So are those
 * against which there is a verdict (verdicts.h). */
#include "raftlog/storage/snapshot.h"

#include <errno.h>

/* Sets *@out to the newest valid snapshot before the index @below. If that is not the newest file, the
 * caller must check that the log reaches back to it. */
static int find(struct rguard_disk *d, const struct rguard_wal_member *own, uint64_t unread,
                uint64_t below, struct raft_snapshot **out, struct rguard_snapshot_note *note)
{
    struct listing l;
    int rv = rguard__snapshots_list(d, &l);
    *out = NULL;
    *note = (struct rguard_snapshot_note){.why = 0};
    if (rv != 0) {
        return rv;
    }
    for (int i = 0; i < l.n; i++) {
        rv = l.files[i].index >= below
                 ? RGUARD_ECORRUPT
                 : rguard__snapshot_read(d, &l.files[i], own, l.files[i].index > unread, out);
        if (rv == 0) {
            note->cluster = l.files[i].cluster;
            return 0;
        }
        if (note->why == 0) {
            note->why = rv;
            rguard__snapshot_name(note->bad, l.files[i].index, l.files[i].term);
        }
    }
    return l.n > 0 ? rv : 0;
}

int rguard__snapshot_find(struct rguard_disk *d, const struct rguard_wal_member *own,
                          uint64_t unread, struct raft_snapshot **out,
                          struct rguard_snapshot_note *note)
{
    return find(d, own, unread, UINT64_MAX, out, note);
}

int rguard__snapshot_newest(struct rguard_disk *d, const struct rguard_wal_member *own,
                            struct raft_snapshot **out, struct rguard_snapshot_note *note)
{
    return rguard__snapshot_find(d, own, 0, out, note);
}

static const char *why_unused(const struct rguard_snapshot_records *r)
{
    const bool has_failed = rguard__snap_any(r, RGUARD_SNAP_REFUSED) ||
                            rguard__snap_any(r, RGUARD_SNAP_CRASHED) ||
                            rguard__snap_any(r, RGUARD_SNAP_MISMATCHED);
    return has_failed && !rguard__snap_any(r, RGUARD_SNAP_DAMAGED)
               ? "is passed over after a failed load"
               : "is damaged, or another cluster's";
}

int rguard__snapshot_load(struct rguard_storage *st, uint64_t unread, struct raft_snapshot **out)
{
    struct rguard_snapshot_note note;
    int rv = find(st->node->disk, &st->node->member, unread,
                  rguard__snap_limit(&st->snaps, RGUARD_USE_LOAD), out, &note);
    if ((rv == RGUARD_ECORRUPT || rv == RGUARD_ECHECKSUM || rv == RGUARD_EFOREIGN || rv == -EIO) &&
        rguard_wal_first_index(st->node->wal) == 1) {
        rv = 0; /* The log begins at index 1, so it needs no snapshot. */
    }
    if (note.why == -EIO && *out != NULL && rguard__log_begins(st->node) > (*out)->index + 1) {
        /* The log does not reach back to the older snapshot. The next start may be able to read
         * the newer. */
        rguard__snapshot_free(*out);
        *out = NULL;
        return -EIO;
    }
    rguard__snap_forget(&st->snaps, RGUARD_SNAP_VERIFIED);
    if (*out != NULL && (*out)->index > unread) {
        rguard__snap_judge(&st->snaps, (*out)->index, RGUARD_SNAP_VERIFIED);
    }
    /* A doubt is no fault of the file, and the rebuild has been logged. */
    const bool is_only_doubted =
        rguard__snap_any(&st->snaps, RGUARD_SNAP_DOUBTED) && rv == 0 && note.why == RGUARD_ECORRUPT;
    if (note.why != 0 && !is_only_doubted) {
        const bool is_too_new = rguard__snap_any(&st->snaps, RGUARD_SNAP_UNSUPPORTED);
        rguard__say_as(st->node, is_too_new ? "log" : "bad_snapshot", RGUARD_LOG_ERROR,
                       "%s %s, and is kept as it is%s", note.bad,
                       is_too_new ? "is too new for this engine" : why_unused(&st->snaps),
                       rv != 0        ? ""
                       : *out != NULL ? "; an older snapshot is used"
                                      : "; the whole log is replayed");
    }
    return rv;
}

static bool log_continues(const struct rguard_node *node, const struct found *f)
{
    struct rguard_wal_record rec;
    return rguard__log_begins(node) == f->index + 1 ||
           (rguard_wal_stat(node->wal, f->index, &rec) == 0 && rec.term == f->term);
}

struct raft_snapshot *rguard__snapshot_below(const struct rguard_storage *st, uint64_t below)
{
    const struct rguard_node *node = st->node;
    struct raft_snapshot *s = NULL;
    struct listing l;
    const int rv = rguard__snapshots_list(node->disk, &l);
    for (int i = 0; rv == 0 && i < l.n; i++) {
        if (l.files[i].index < below && log_continues(node, &l.files[i]) &&
            rguard__snapshot_read(node->disk, &l.files[i], &node->member, false, &s) == 0) {
            return s;
        }
    }
    return NULL;
}

uint64_t rguard__snapshot_in_log(const struct rguard_storage *st)
{
    const struct rguard_node *node = st->node;
    struct listing l;
    if (rguard__snapshots_list(node->disk, &l) != 0 || l.n == 0 ||
        rguard__snapshot_read(node->disk, &l.files[0], &node->member, false, NULL) != 0) {
        return 0;
    }
    return log_continues(node, &l.files[0]) ? l.files[0].index : 0;
}

uint64_t rguard__oldest_base(const struct rguard_storage *st)
{
    struct listing l;
    const uint64_t first = rguard__log_begins(st->node);
    if (first == 1) {
        return 0;
    }
    for (int i = rguard__snapshots_list(st->node->disk, &l) == 0 ? l.n - 1 : -1; i >= 0; i--) {
        if (first <= l.files[i].index + 1 &&
            rguard__snapshot_read(st->node->disk, &l.files[i], &st->node->member, true, NULL) ==
                0) {
            return l.files[i].index;
        }
    }
    return UINT64_MAX;
}

struct raft_snapshot *rguard__snapshot_before(struct rguard_disk *d,
                                              const struct rguard_wal_member *own, uint64_t index,
                                              bool verified)
{
    struct listing l;
    struct raft_snapshot *s = NULL;
    const int rv = rguard__snapshots_list(d, &l);
    for (int i = 0; rv == 0 && i < l.n; i++) {
        if (l.files[i].index < index &&
            rguard__snapshot_read(d, &l.files[i], own, verified, &s) == 0) {
            return s;
        }
    }
    return NULL;
}

void rguard__snapshot_drop_after(struct rguard_storage *st, uint64_t index)
{
    struct listing l;
    char name[64];
    int rv = rguard__snapshots_list(st->node->disk, &l);
    for (int i = 0; rv == 0 && i < l.n && l.files[i].index > index; i++) {
        st->dropped = l.files[i].index > st->dropped ? l.files[i].index : st->dropped;
        rguard__snapshot_name(name, l.files[i].index, l.files[i].term);
        rv = st->node->disk->ops->unlink(st->node->disk, name);
    }
    if (rv == 0) {
        rv = st->node->disk->ops->sync_dir(st->node->disk);
    }
    if (l.has_links) {
        rguard__links_sweep(st->node->disk);
    }
    if (rv != 0) {
        rguard__say(st->node, RGUARD_LOG_ERROR,
                    "snapshots after index %llu may hold a wrong state and cannot be "
                    "removed for good, a restart may load one: %s",
                    (unsigned long long)index, rguard_strerror(rv));
    }
}

void rguard__snapshot_drop_all(struct rguard_storage *st)
{
    rguard__snapshot_drop_after(st, 0);
    st->dropped = 0;
}

void rguard__snapshot_was_dropped(struct rguard_storage *st, uint64_t index)
{
    st->dropped = index > st->dropped ? index : st->dropped;
}

int rguard__snapshot_remove(struct rguard_storage *st, const struct raft_snapshot *s)
{
    struct rguard_disk *d = st->node->disk;
    char name[64];
    rguard__snapshot_name(name, s->index, s->term);
    int rv = d->ops->unlink(d, name);
    rguard__links_tidy(st);
    return rv != 0 ? rv : d->ops->sync_dir(d);
}
