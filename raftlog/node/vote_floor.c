/* SPDX-License-Identifier: Apache-2.0 */
/* Implements the rule of vote_floor.h. A directory can state a floor in three ways:
 *
 *     the directory has                         the floor is
 *     the file `owed`                           the one in that file
 *     the marker `torn-<index>`                 the end of the term; even a full disk takes it
 *     `returning` in the metadata, and no file  one that no log reaches
 *
 * The file is {term u64, index u64}, followed by `returning` u64 once a replica knows that
 * value. If the metadata has another `returning`, the file is outdated. So the last row is the
 * default, and a tool that cuts a log without knowing of floors errs on the safe side. */
#include "guard/support/testing.h"
#include "raftlog/node/node.h"
#include "wal/disk/data_dir.h"
#include "wal/repair/member.h"

#include <errno.h>
#include <stdlib.h>
#include <sys/param.h>

#define FLOOR_BYTES 16u /* The floor's file has this many bytes without `returning`. */
#define TIED_BYTES  24u /* The floor's file has this many bytes with `returning`. */
/* If the log has more damaged places than this, its end counts as unknown. */
#define FEW_FAULTS 16u

/* ---- the rule -------------------------------------------------------------------------------- */

bool rguard__log_reaches(struct rguard_log_end end, struct rguard_log_end other)
{
    return end.term != other.term ? end.term > other.term : end.index >= other.index;
}

bool rguard__floor_is_unknown(const struct rguard_node *node)
{
    return rguard__is_recovering(node) && node->floor.file < RGUARD_FLOOR_FILE_VALID;
}

bool rguard__has_floor(const struct rguard_node *node)
{
    return node->floor.end.index != 0 || rguard__floor_is_unknown(node);
}

bool rguard__floor_is_reached(const struct rguard_node *node, struct rguard_log_end end)
{
    return !rguard__floor_is_unknown(node) && rguard__log_reaches(end, node->floor.end);
}

bool rguard__may_vote_for(const struct rguard_node *node, struct rguard_log_end candidate)
{
    return rguard__floor_is_reached(node, candidate) || RGUARD_TEST_OFF("floor_votes");
}

bool rguard__floor_allows_campaign(const struct rguard_node *node)
{
    return !rguard__has_floor(node) || RGUARD_TEST_OFF("floor_stands");
}

bool rguard__counts_for_commit(const struct rguard_node *node)
{
    return !rguard__floor_is_unknown(node) || RGUARD_TEST_OFF("floor_acks");
}

/* ---- where the log ended --------------------------------------------------------------------- */

struct rguard_log_end rguard__log_end(const struct rguard_node *node)
{
    const uint64_t last = rguard_wal_last_index(node->wal);
    return (struct rguard_log_end){rguard__wal_term(node->wal, last), last};
}

/* Returns a bound on the log's end: no stored entry has a later term than the node's own. */
static struct rguard_log_end end_of_term(const rguard_wal *wal)
{
    uint64_t term, vote;
    rguard_wal_meta_get(wal, &term, &vote);
    return (struct rguard_log_end){term, UINT64_MAX};
}

/* Tells whether the log's end is known, which it is only if every record still has its index and
 * term. */
static bool end_is_known(const rguard_wal *wal)
{
    struct rguard_wal_fault faults[FEW_FAULTS] = {{.size = sizeof faults[0]}};
    size_t n = 0;
    bool known = !rguard__wal_damage(wal).unrepairable &&
                 rguard_wal_faults(wal, faults, FEW_FAULTS, &n) == 0 && n <= FEW_FAULTS;
    for (size_t i = 0; known && i < n; i++) {
        known = faults[i].kind == RGUARD_WAL_FAULT_PAYLOAD;
    }
    return known;
}

/* ---- in the directory ------------------------------------------------------------------------ */

static void raise_to(struct rguard_vote_floor *floor, struct rguard_log_end end)
{
    if (rguard__log_reaches(end, floor->end)) {
        floor->end = end;
    }
}

/* Writes @end into the floor's file. @returning identifies the loss of data that the floor is for;
 * with 0 the file names none. */
static int write_file(struct rguard_node *node, struct rguard_log_end end, uint64_t returning)
{
    uint8_t bytes[TIED_BYTES];
    const struct iovec iov = {bytes, returning != 0 ? TIED_BYTES : FLOOR_BYTES};
    RGUARD_ASSERT(end.index != 0);
    rguard__put64(rguard__put64(rguard__put64(bytes, end.term), end.index), returning);
    node->floor.file = MAX(node->floor.file, RGUARD_FLOOR_FILE_UNUSABLE);
    return rguard__disk_write_file(node->disk, RGUARD_FILE_VOTE_FLOOR, &iov, 1);
}

/* Raises the floor to @end, unless it is higher already, and stores it durably. */
static int store(struct rguard_node *node, struct rguard_log_end end)
{
    struct rguard_vote_floor next = {.end = node->floor.end, .file = RGUARD_FLOOR_FILE_VALID};
    raise_to(&next, end);
    next.noted = next.end;
    int rv = write_file(node, next.end, 0);
    if (rv == 0) {
        node->floor = next;
    }
    return rv;
}

/* Reads the floor's file. A damaged one proves only that there was a loss, so a recovering member
 * then votes for nobody (rule 5). */
static int load_file(struct rguard_node *node)
{
    struct rguard_vote_floor *floor = &node->floor;
    void *data = NULL;
    size_t len = 0;
    int rv = rguard__disk_read_file(node->disk, RGUARD_FILE_VOTE_FLOOR, TIED_BYTES, &data, &len);
    if (rv != 0 && rv != RGUARD_ECHECKSUM && rv != -EFBIG) {
        return rv == -ENOENT ? 0 : rv;
    }
    const uint8_t *p = data;
    const bool intact = rv == 0 && len >= FLOOR_BYTES && rguard__get64(p + 8) != 0;
    floor->file = RGUARD_FLOOR_FILE_UNUSABLE;
    if (intact && (len != TIED_BYTES || rguard__get64(p + 16) == node->member.returning)) {
        floor->file = len == TIED_BYTES ? RGUARD_FLOOR_FILE_TIED : RGUARD_FLOOR_FILE_VALID;
        floor->end = floor->noted = (struct rguard_log_end){rguard__get64(p), rguard__get64(p + 8)};
    }
    free(data);
    return 0;
}

int rguard__floor_load(struct rguard_node *node)
{
    node->floor = (struct rguard_vote_floor){.file = RGUARD_FLOOR_FILE_NONE};
    int rv = load_file(node);
    if (node->opt.torn_tail == RGUARD_TORN_WAIT && !RGUARD_TEST_OFF("torn_wait")) {
        const uint64_t at = rguard__marker(node, RGUARD_MARKER_TORN);
        node->floor.is_precaution = at == RGUARD_NO_SIGN_OF_LOSS;
        if (at != 0) {
            raise_to(&node->floor, end_of_term(node->wal));
        }
    }
    return rv;
}

/* A failure to rewrite the floor's file is ignored, because the old file still holds the floor. */
int rguard__floor_tie(struct rguard_node *node)
{
    if (node->floor.file != RGUARD_FLOOR_FILE_NONE && node->member.returning == 0) {
        int rv = rguard__floor_forget(node);
        return rv != 0 ? rv : rguard__floor_load(node);
    }
    if (node->floor.file == RGUARD_FLOOR_FILE_VALID &&
        write_file(node, node->floor.noted, node->member.returning) == 0) {
        node->floor.file = RGUARD_FLOOR_FILE_TIED;
    }
    return 0;
}

int rguard__floor_raise(struct rguard_node *node)
{
    if (rguard__floor_is_unknown(node) || rguard__wal_has_lost_vote(node->wal)) {
        return rguard__floor_forget(node);
    }
    if (RGUARD_TEST_OFF("floor_raise")) {
        return 0;
    }
    const struct rguard_log_end end = rguard__log_end(node);
    return store(node, end.term != 0 && end_is_known(node->wal) ? end : end_of_term(node->wal));
}

int rguard__floor_bound_by_term(struct rguard_node *node)
{
    return store(node, end_of_term(node->wal));
}

int rguard__floor_set(struct rguard_node *node, struct rguard_log_end end)
{
    return store(node, end);
}

int rguard__floor_forget(struct rguard_node *node)
{
    struct rguard_disk *d = node->disk;
    if (node->floor.file == RGUARD_FLOOR_FILE_NONE) {
        return 0;
    }
    int rv = d->ops->unlink(d, RGUARD_FILE_VOTE_FLOOR);
    if (rv == 0 || rv == -ENOENT) {
        rv = d->ops->sync_dir(d);
    }
    if (rv == 0) {
        node->floor.file = RGUARD_FLOOR_FILE_NONE;
    }
    return rv;
}

/* The metadata is cleared first. With `returning` set and no file, a crash would leave a node that
 * votes for nobody. */
int rguard__floor_lift(struct rguard_node *node)
{
    struct rguard_wal_member next = node->member;
    next.size = sizeof next;
    next.returning = 0;
    int rv = rguard_wal_member_set(node->wal, &next);
    if (rv != 0) {
        return rv;
    }
    node->member = next;
    if (node->opt.torn_tail == RGUARD_TORN_WAIT) {
        rguard__marker_drop(node, RGUARD_MARKER_TORN);
    }
    if (!RGUARD_TEST_OFF("floor_ends")) {
        node->floor.end = (struct rguard_log_end){0, 0};
    }
    return rguard__floor_forget(node);
}
