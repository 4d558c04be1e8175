/* SPDX-License-Identifier: Apache-2.0 */
/* Three verdicts on snapshots (verdicts.h) are also kept as marker files, for the next process and for a backup.
 * A start takes over that snapshots are withheld or doubted. It loads one that has mismatched again, since the engine may
 * have been fixed. */
#include "guard/support/testing.h"
#include "raftlog/storage/storage.h"
#include "wal/disk/data_dir.h"

#include <errno.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <sys/param.h>
#include <unistd.h>

void rguard__marks_load(struct rguard_storage *st)
{
    const uint64_t index = rguard__marker(st->node, RGUARD_MARKER_WITHHELD);
    rguard__snap_forget(&st->snaps, RGUARD_SNAP_WITHHELD);
    rguard__snap_judge(&st->snaps, index, index != 0 ? RGUARD_SNAP_WITHHELD : RGUARD_SNAP_SOUND);
    const uint64_t doubted = rguard__marker(st->node, RGUARD_MARKER_DOUBTED);
    rguard__snap_judge(&st->snaps, doubted, doubted != 0 ? RGUARD_SNAP_DOUBTED : RGUARD_SNAP_SOUND);
}

bool rguard__mark_doubted(struct rguard_storage *st, uint64_t index)
{
    RGUARD_ASSERT(index != 0);
    /* The highest number of a marker counts. */
    if (rguard__marker(st->node, RGUARD_MARKER_DOUBTED) > index) {
        rguard__marker_drop(st->node, RGUARD_MARKER_DOUBTED);
    }
    rguard__snap_judge(&st->snaps, index, RGUARD_SNAP_DOUBTED);
    return rguard__marker_make(st->node, RGUARD_MARKER_DOUBTED, index) == 0;
}

void rguard__doubt_clear(struct rguard_storage *st)
{
    rguard__snap_forget(&st->snaps, RGUARD_SNAP_DOUBTED);
    if (rguard__marker(st->node, RGUARD_MARKER_DOUBTED) != 0) {
        rguard__marker_drop(st->node, RGUARD_MARKER_DOUBTED);
    }
}

void rguard__drop_passed_snapshots(struct rguard_storage *st, uint64_t loaded)
{
    const struct rguard_node *node = st->node;
    /* A suspect may have to return to its saved state. */
    if (rguard__marker(node, RGUARD_MARKER_REPLAY) != 0) {
        return;
    }
    /* So may a party to a tie. */
    if (rguard__marker(node, RGUARD_MARKER_TIED) != 0 &&
        rguard__marker(node, RGUARD_MARKER_DOUBTED) != 0) {
        return;
    }
    rguard__snapshot_drop_after(st, loaded);
    rguard__doubt_clear(st);
}

uint64_t rguard__base_before(const struct rguard_storage *st, uint64_t entry)
{
    struct raft_snapshot *s = rguard__snapshot_below(st, entry);
    const uint64_t base = s != NULL ? s->index : 0;
    rguard__snapshot_free(s);
    return base;
}

bool rguard__has_base(const struct rguard_storage *st, uint64_t entry)
{
    return rguard__log_begins(st->node) <= 1 || rguard__base_before(st, entry) != 0;
}

void rguard__drop_doubted_snapshots(struct rguard_storage *st, uint64_t in_use)
{
    const uint64_t doubted = rguard__marker(st->node, RGUARD_MARKER_DOUBTED);
    /* After a restart libraft goes by the older snapshot. After a reload it goes by the saved one, which may be wrong. */
    const uint64_t base = MIN(in_use, doubted != 0 ? rguard__base_before(st, doubted) : UINT64_MAX);
    if (rguard__snapshot_in_log(st) > base) {
        rguard__snapshot_drop_after(st, base);
    }
    rguard__doubt_clear(st);
}

uint64_t rguard__first_withheld(const struct rguard_storage *st)
{
    return rguard__snap_with(&st->snaps, RGUARD_SNAP_WITHHELD);
}

bool rguard__mark_withheld(struct rguard_storage *st, uint64_t index)
{
    if (rguard__first_withheld(st) != 0) {
        return index >= rguard__first_withheld(st);
    }
    if (rguard__marker_make(st->node, RGUARD_MARKER_WITHHELD, index) != 0) {
        return false;
    }
    rguard__snap_judge(&st->snaps, index, RGUARD_SNAP_WITHHELD);
    return true;
}

void rguard__withheld_clear(struct rguard_storage *st)
{
    rguard__marker_drop(st->node, RGUARD_MARKER_WITHHELD);
    rguard__snap_forget(&st->snaps, RGUARD_SNAP_WITHHELD);
}

void rguard__mark_mismatched(struct rguard_storage *st, uint64_t index)
{
    (void)rguard__marker_make(st->node, RGUARD_MARKER_MISMATCHED, index);
    rguard__snap_judge_load(&st->snaps, index, RGUARD_SNAP_MISMATCHED, RGUARD_ECHECKSUM);
}

void rguard__mismatches_forget(struct rguard_storage *st, uint64_t index)
{
    const uint64_t marked = rguard__marker(st->node, RGUARD_MARKER_MISMATCHED);
    if (marked != 0 && marked <= index) {
        rguard__marker_drop(st->node, RGUARD_MARKER_MISMATCHED);
    }
}

uint64_t rguard__marker_in(const char *dir, const char *word)
{
    struct rguard_node node = {.disk = NULL};
    if (rguard__disk_folder(dir, &node.disk) == 0) {
        (void)rguard__markers_load(&node);
        node.disk->ops->destroy(node.disk);
    }
    return rguard__marker(&node, word);
}

enum rguard_snapshot_verdict rguard__marked_verdict(const char *dir, uint64_t index)
{
    char path[PATH_MAX];
    const int len =
        snprintf(path, sizeof path, "%s/" RGUARD_MARKER_MISMATCHED "-%" PRIu64, dir, index);
    if (len >= (int)sizeof path || eaccess(path, F_OK) == 0 || errno != ENOENT) {
        return RGUARD_SNAP_MISMATCHED;
    }
    const uint64_t doubted = rguard__marker_in(dir, RGUARD_MARKER_DOUBTED);
    if (doubted != 0 && index >= doubted) {
        return RGUARD_SNAP_DOUBTED;
    }
    const uint64_t withheld = rguard__marker_in(dir, RGUARD_MARKER_WITHHELD);
    return withheld != 0 && index >= withheld ? RGUARD_SNAP_WITHHELD : RGUARD_SNAP_SOUND;
}
