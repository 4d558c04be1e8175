/* SPDX-License-Identifier: Apache-2.0 */
/* The rule of vote_floor.h, and where a directory keeps the floor:
 *
 *     the file `owed`, {term u64, index u64}    that floor
 *     the reminder `torn-<index>`               the end of the term; a full disk can take it too
 *     `returning` in the metadata, and no file  the floor that no log reaches
 *
 * The last line is the default, so whatever cuts a log without knowing of floors errs on the safe
 * side. */
#include "raftlog/support/support.h"
#include "wal/repair/member.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <stdlib.h>

#define FLOOR_BYTES 16u
#define FEW_FAULTS  16u

/* ---- the rule -------------------------------------------------------------------------------- */

bool rguard__log_reaches(struct rguard_log_end end, struct rguard_log_end other)
{
    return end.term != other.term ? end.term > other.term : end.index >= other.index;
}

bool rguard__floor_is_unknown(const struct rguard_node *node)
{
    return rguard__is_learner(node) && !node->floor.in_file;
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

bool rguard__may_stand(const struct rguard_node *node)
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

/* No entry that a node has stored is of a later term than its own. */
static struct rguard_log_end end_of_term(const rguard_wal *wal)
{
    uint64_t term, vote;
    rguard_wal_meta_get(wal, &term, &vote);
    return (struct rguard_log_end){term, UINT64_MAX};
}

/* The end is known only if every record still has its index and term. */
static bool end_is_known(const rguard_wal *wal)
{
    struct rguard_wal_fault faults[FEW_FAULTS] = {{.size = sizeof faults[0]}};
    size_t n = 0;
    bool known = !rguard__wal_lack(wal).hopeless &&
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

static int store(struct rguard_node *node, struct rguard_log_end end)
{
    uint8_t bytes[FLOOR_BYTES];
    raise_to(&node->floor, end);
    RGUARD_ASSERT(node->floor.end.index != 0);
    rguard__put64(rguard__put64(bytes, node->floor.end.term), node->floor.end.index);
    int rv = rguard__disk_write_file(node->disk, RGUARD_FLOOR_FILE,
                                     &(struct iovec){bytes, sizeof bytes}, 1);
    node->floor.in_file = node->floor.in_file || rv == 0;
    return rv;
}

/* A damaged file still shows that term and vote were kept. Any other error does not even show that
 * there is a file, so it ends the start. */
static int load_file(struct rguard_node *node)
{
    void *data = NULL;
    size_t len = 0;
    int rv = rguard__disk_read_file(node->disk, RGUARD_FLOOR_FILE, FLOOR_BYTES, &data, &len);
    if (rv != 0 && rv != RGUARD_ECHECKSUM && rv != -EFBIG) {
        return rv == -ENOENT ? 0 : rv;
    }
    const uint8_t *p = data;
    node->floor.in_file = true;
    node->floor.end = rv == 0 && len == FLOOR_BYTES && rguard__get64(p + 8) != 0
                          ? (struct rguard_log_end){rguard__get64(p), rguard__get64(p + 8)}
                          : end_of_term(node->wal);
    free(data);
    return 0;
}

int rguard__floor_load(struct rguard_node *node)
{
    uint64_t at;
    node->floor = (struct rguard_vote_floor){.in_file = false};
    int rv = load_file(node);
    if (node->opt.torn_tail == RGUARD_TORN_WAIT && !RGUARD_TEST_OFF("torn_wait") &&
        (rguard__reminder_find(node, RGUARD_REMINDER_TORN, &at) != 0 || at != 0)) {
        raise_to(&node->floor, end_of_term(node->wal));
    }
    return rv;
}

int rguard__floor_raise(struct rguard_node *node)
{
    if (rguard__floor_is_unknown(node) || rguard__wal_is_forgetful(node->wal)) {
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

int rguard__floor_forget(struct rguard_node *node)
{
    struct rguard_disk *d = node->disk;
    int rv = node->floor.in_file ? d->ops->unlink(d, RGUARD_FLOOR_FILE) : 0;
    if (node->floor.in_file && (rv == 0 || rv == -ENOENT)) {
        rv = d->ops->sync_dir(d);
    }
    node->floor.in_file = node->floor.in_file && rv != 0;
    return rv;
}

/* The metadata goes first: with `returning` and without the file, rule 5 would hold. */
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
        rguard__reminder_drop(node, RGUARD_REMINDER_TORN);
    }
    node->floor.end = (struct rguard_log_end){0, 0};
    return rguard__floor_forget(node);
}
