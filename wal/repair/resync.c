/* SPDX-License-Identifier: Apache-2.0 */
/* Gives up an unrepairable log, and creates the empty one that a leader then fills (a re-sync).
 * Each step is durable before the next:
 *
 *   1. new metadata keeps term and vote, marks the node as a recovering member, and names a first
 *      segment that cannot exist;
 *   2. segments and snapshots are renamed to "quarantine-<name>";
 *   3. a new log is created, whose metadata comes last.
 *
 * Invariant: from step 1 until the end of step 3, the directory is an unrepairable log that knows
 * its term and vote. So a crash leaves neither half of the old log nor a node that has forgotten
 * its vote. */
#include "guard/support/testing.h"
#include "wal/disk/data_dir.h"
#include "wal/repair/repair.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>

#define NO_SEGMENT  (UINT64_C(1) << 40)
#define NAME_BYTES  112
#define SPARE_BYTES (64u << 20)

/* Tells whether the scan proves where the log ended, whatever is lost before that. */
static bool end_is_proven(const struct wal_scan *s)
{
    if (!rguard__wal_readable(s) || s->acked_lsn > s->end || s->meta.generation == 0 ||
        (s->conditions & (WAL_C_META | WAL_C_STALE_META)) != 0) {
        return false;
    }
    for (size_t i = 0; i < s->faults.n; i++) {
        if (s->faults.v[i].tail) {
            return false;
        }
    }
    if ((s->conditions & (WAL_C_SEGMENT | WAL_C_LOGIC)) == 0 || rguard__wal_openable(s)) {
        return true;
    }
    /* The loss of the first segment contradicts the metadata, but it must be all that does. */
    return s->segments.v[0].sequence > s->meta.first_segment &&
           s->found[__builtin_ctz(WAL_C_LOGIC)].segment == 0;
}

static int adopt_remains(rguard_wal *w, struct wal_scan *s)
{
    if (s->error != 0 || (s->conditions & (WAL_C_VERSION | WAL_C_FOREIGN)) != 0) {
        return rguard__wal_scan_result(s);
    }
    w->damaged = w->damage->unrepairable = true;
    w->damage->vote_lost =
        (s->conditions & (WAL_C_META | WAL_C_STALE_META)) != 0 || s->meta.generation == 0;
    w->damage->end_lost = !end_is_proven(s);
    w->damage->scan_aborted = s->aborted;
    w->meta = s->meta;
    return rguard__wal_readable(s) ? rguard__wal_adopt_damaged(w, s) : 0;
}

int rguard__wal_open_unrepairable(struct rguard_disk *disk, const char *dir,
                                  const struct rguard_wal_options *options, rguard_wal **out)
{
    rguard_wal *w;
    int rc = rguard__wal_new(disk, options, &w, NULL);
    if (rc != 0) {
        return rc;
    }
    struct wal_scan s = {.disk = disk, .options = &w->options};
    w->options.read_only = true;
    rc = dir != NULL ? rguard__wal_take_lock(dir, &w->lock) : 0;
    if (rc == 0) {
        rguard__wal_scan(&s);
        rc = adopt_remains(w, &s);
    }
    rguard__wal_scan_free(&s);
    if (rc != 0) {
        rguard__wal_release(w);
        return rc;
    }
    *out = w;
    return 0;
}

bool rguard__wal_has_lost_vote(const rguard_wal *old)
{
    return old->damage->vote_lost;
}

/* ---- the quarantine ---- */

static bool begins(const char *name, const char *with)
{
    return strncmp(name, with, strlen(with)) == 0;
}

static bool is_given_up(const char *name)
{
    const struct rguard_dir_row *row = rguard__dir_row(name);
    return row != NULL && row->in_resync == RGUARD_DIR_QUARANTINED;
}

/* Finds a file that a re-sync has quarantined. A tail that an operator has cut off does not match,
 * because it may be the last copy. */
static int find_quarantined(void *found, const char *name)
{
    if (begins(name, RGUARD_PREFIX_QUARANTINE) && strlen(name) < NAME_BYTES &&
        (begins(name, RGUARD_PREFIX_QUARANTINE_TAIL) ||
         is_given_up(name + strlen(RGUARD_PREFIX_QUARANTINE)))) {
        strcpy(found, name);
    }
    return 0;
}

static int find_given_up(void *found, const char *name)
{
    if (is_given_up(name) && strlen(name) + strlen(RGUARD_PREFIX_QUARANTINE) < NAME_BYTES) {
        strcpy(found, name);
    }
    return 0;
}

static int64_t size_of(struct rguard_disk *d, const char *name)
{
    struct rguard_file *f;
    int64_t size = d->ops->open(d, name, O_RDONLY, &f);
    if (size == 0) {
        size = d->ops->size(d, f);
        d->ops->close(d, f);
    }
    return size;
}

static int clear(struct rguard_disk *d)
{
    for (;;) {
        char name[NAME_BYTES] = "";
        int rc = d->ops->list(d, find_quarantined, name);
        if (rc != 0 || name[0] == '\0' || (rc = d->ops->unlink(d, name)) != 0) {
            return rc;
        }
    }
}

int rguard__wal_clear_quarantine(const rguard_wal *old)
{
    return old->meta.first_segment == NO_SEGMENT ? 0 : clear(old->disk);
}

/* Renames the log's files and the snapshots into quarantine. If the new name is taken, the file is
 * the segment of an interrupted step 3, and is removed. If the files are @dispensable, because a
 * leader has the data, they are kept only if the disk has their size plus SPARE_BYTES free. */
static int move_to_quarantine(struct rguard_disk *d, bool dispensable)
{
    uint64_t bytes = SPARE_BYTES;
    for (;;) {
        char aside[sizeof RGUARD_PREFIX_QUARANTINE + NAME_BYTES] = RGUARD_PREFIX_QUARANTINE;
        char *name = aside + strlen(RGUARD_PREFIX_QUARANTINE);
        int rc = d->ops->list(d, find_given_up, name);
        if (rc != 0 || name[0] == '\0') {
            const bool tight = d->ops->free_bytes != NULL && d->ops->free_bytes(d) < bytes;
            return rc == 0 && tight && dispensable ? clear(d) : rc;
        }
        int64_t size = size_of(d, name);
        bytes += size > 0 ? (uint64_t)size : 0;
        rc = size_of(d, aside) >= 0 ? d->ops->unlink(d, name) : d->ops->rename(d, name, aside);
        if (rc != 0) {
            return rc;
        }
    }
}

/* ---- starting over ---- */

static void inherit_vote(rguard_wal *w, const rguard_wal *old, uint64_t cluster, uint64_t term)
{
    struct wal_meta *m = &w->meta;
    *m = old->meta;
    m->acked_lsn = m->base_index = m->base_term = m->base_lsn = m->clean = 0;
    m->first_segment = NO_SEGMENT;
    m->node_id = w->options.node_id;
    /* Metadata that names no cluster, or another, says nothing of what this one has committed. */
    if (m->cluster != cluster) {
        m->commit = (struct rguard_commit_mark){};
    }
    m->cluster = cluster;
    m->company = 1;
    rguard__wal_random(w, &m->returning, sizeof m->returning);
    m->returning = RGUARD_TEST_OFF("resync_learner") ? 0 : m->returning | 1;
    if (old->damage->vote_lost) {
        m->term = m->term > term ? m->term : term;
        m->vote = m->node_id;
    }
    if (RGUARD_TEST_OFF("resync_vote")) {
        m->vote = 0;
    }
}

static int start_over(rguard_wal *w, bool dispensable)
{
    RGUARD_ASSERT(w->meta.first_segment == NO_SEGMENT);
    int rc = rguard__wal_meta_create(w);
    if (rc != 0) {
        return rc;
    }
    rguard__wal_close_files(w);
    RGUARD_FP_POINT("wal/start_over", "a log has been given up, and its files are still there");
    rc = move_to_quarantine(w->disk, dispensable);
    if (rc == 0) {
        rc = w->disk->ops->sync_dir(w->disk);
    }
    return rc != 0 ? rc : rguard__wal_create(w, &(struct wal_scan){.empty = true});
}

int rguard__wal_start_over(struct rguard_disk *disk, const struct rguard_wal_options *options,
                           const rguard_wal *old, uint64_t cluster, uint64_t term)
{
    rguard_wal *w;
    int rc = rguard__wal_new(disk, options, &w, NULL);
    if (rc != 0) {
        return rc;
    }
    inherit_vote(w, old, cluster, term);
    RGUARD_ASSERT(w->meta.term >= old->meta.term);
    /* Without a leader's @term, nothing says that another copy of the data exists. */
    rc = start_over(w, term != 0);
    rguard__wal_release(w);
    return rc;
}
