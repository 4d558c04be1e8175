/* SPDX-License-Identifier: Apache-2.0 */
/* This file has the steps that act on whole data directories. A directory is emptied, replaced by
 * another cluster's, or cut by an operator. The first ones may lack a cluster id, as those that
 * release 0.1 has written do. */
#include "sim.h"

#include <raftguard/wal.h>
#include <stdlib.h>
#include <string.h>

#include "guard/support/testing.h"
#include "raftlog/protocol/protocol.h"
#include "wal/repair/repair.h"

#define FOREIGN_ENTRIES 40u

static const struct rguard_wal_options *options_of(const struct node *n, uint64_t purpose)
{
    static struct rguard_wal_options o;
    o = (struct rguard_wal_options){.size = sizeof o,
                                    .node_id = n->id,
                                    .segment_bytes = SIM_SEGMENT_BYTES,
                                    .mark_idle_ms = UINT32_MAX,
                                    .seed = sim_fork(n->w->schedule->seed, purpose + n->boot) | 1};
    return &o;
}

static rguard_wal *open_log(struct node *n, uint64_t purpose)
{
    struct rguard_disk *mount;
    struct rguard_wal_report report = {.size = sizeof report};
    rguard_wal *log = NULL;
    if (sim_disk_mount(n->disk, &mount) != 0 ||
        rguard__wal_open_disk(mount, options_of(n, purpose), &log, &report) != 0) {
        return NULL;
    }
    return log;
}

static bool append(rguard_wal *log, uint64_t term, unsigned type, const void *data, size_t len)
{
    const struct rguard_wal_record r = {.index = rguard_wal_last_index(log) + 1,
                                        .term = term,
                                        .type = type,
                                        .len = (uint32_t)len,
                                        .data = data};
    return rguard_wal_append(log, &r, 1, NULL, NULL) == 0 && rguard_wal_flush(log) == 0;
}

/* Appends the first configuration, which every node writes at bootstrap. Returns false if the disk
 * fails. */
static bool append_first_configuration(rguard_wal *log, const struct world *w)
{
    struct raft_configuration conf;
    struct raft_buffer buf;
    raft_configuration_init(&conf);
    for (unsigned i = 0; i < w->n; i++) {
        RGUARD_ASSERT(
            raft_configuration_add(&conf, w->nodes[i].id, w->nodes[i].address, RAFT_VOTER) == 0);
    }
    RGUARD_ASSERT(rguard__conf_entry(&conf, &buf) == 0);
    const bool stored =
        rguard_wal_meta_set(log, 1, 0) == 0 && append(log, 1, RAFT_CHANGE, buf.base, buf.len);
    raft_configuration_close(&conf);
    raft_free(buf.base);
    return stored;
}

/* ---- directories ----------------------------------------------------------------------------- */

/* Gives each node a directory without a cluster id, before its first start. Node 1 has led term 2, and
 * appended @entries barriers. The other nodes in the bit set @behind have only half of those. */
static void step_no_id(struct world *w, uint64_t behind, uint64_t entries)
{
    static const uint64_t barrier;
    if (w->began_without_id) {
        return;
    }
    w->began_without_id = true;
    FOR_EACH_NODE (n, w) {
        const bool is_behind = n->id != 1 && (behind >> n->id & 1) != 0;
        rguard_wal *log = open_log(n, 31000);
        bool stored = log != NULL && append_first_configuration(log, w) &&
                      (entries == 0 || rguard_wal_meta_set(log, 2, 1) == 0);
        for (uint64_t left = is_behind ? entries / 2 : entries; stored && left > 0; left--) {
            stored = append(log, 2, RAFT_BARRIER, &barrier, sizeof barrier);
        }
        if (!stored) {
            world_fail(w, RUN_SAFETY, "the disk of node %u does not take its first directory",
                       (unsigned)n->id);
        }
        sim_disk_kill(n->disk); /* The handle is leaked, like that of a dead node. */
    }
}

static void start_again(struct node *n, vtime after)
{
    n->state = NODE_DOWN;
    n->boot_failures = 0;
    n->damaged = n->lied = false;
    n->crash.magic = n->w->schedule->setup.is_drawn ? 0 : n->crash.magic;
    n->seen_commit = 0;
    world_at(n->w, n->w->now + after, EV_BOOT, n);
}

/* Returns true if emptying @n leaves enough nodes with nothing to found a cluster, and one of them has
 * never heard of a leader. Such a node cannot tell the others that there is a cluster. */
static bool makes_empty_majority(const struct node *n)
{
    unsigned empty = 0, ignorant = 0;
    for (const struct node *x = n->w->nodes; x < n->w->nodes + n->w->n; x++) {
        empty += x == n || x->promise.last <= 1;
        ignorant += x != n && x->promise.last <= 1 && !x->emptied;
    }
    ignorant += n->w->n == 1; /* A cluster of one has nobody to ask. */
    if (n->w->schedule->setup.founding != RGUARD_FOUNDING_MAJORITY) {
        return ignorant > 0 && empty == n->w->n && model_has_cluster(n->w);
    }
    return ignorant > 0 && empty > n->w->n / 2;
}

/* Empties the node's directory. Returns false if the fault is withheld. */
static bool wipe(struct node *n)
{
    if (n->foreign || n->is_retired) {
        return false;
    }
    n->w->empty_majority = n->w->empty_majority || makes_empty_majority(n);
    if (node_up(n)) {
        node_crash(n, DEATH_END, SIM_CRASH_ALL, 0);
    }
    sim_disk_kill(n->disk);
    while (sim_file_name(n->disk, 0) != NULL) {
        sim_file_remove(n->disk, sim_file_name(n->disk, 0));
    }
    sim_disk_unplan(n->disk);
    sim_disk_capacity(n->disk, n->lasting.disk);
    n->fork = NULL; /* The fork belongs to the log that is gone. */
    n->had = n->promise.last > n->had ? n->promise.last : n->had;
    n->promise = (struct promise){0};
    n->emptied = true;
    return true;
}

static void step_empty(struct node *n, vtime after)
{
    if (wipe(n)) {
        start_again(n, after);
    }
}

/* Empties several directories at once, more than the cluster can tolerate. */
static void step_lose(struct world *w, uint64_t set, vtime after)
{
    w->lost = true;
    for (unsigned i = 0; i < w->n; i++) {
        if ((set >> (i + 1) & 1) != 0) {
            step_empty(&w->nodes[i], after);
        }
    }
}

/* Returns true if all other nodes still have some of the first @count entries. Without cluster ids,
 * only those entries can tell two clusters apart. */
static bool comparable(const struct node *n, size_t count)
{
    bool all = true;
    for (unsigned i = 0; i < n->w->n; i++) {
        const struct node *x = &n->w->nodes[i];
        all = all && (x == n ||
                      (node_up(x) && x->raft != NULL && rguard__log_offset(x->raft) < count - 1));
    }
    return all;
}

/* Appends the control entry by which a first leader in @term has given its cluster the @id. */
static bool append_cluster_id(rguard_wal *log, uint64_t term, uint64_t id)
{
    static struct rguard_peers scratch;
    rguard__control_entry_prepare(&scratch, RGUARD_CONTROL_CLUSTER_ID, id, 0);
    return append(log, term, RAFT_BARRIER, scratch.identity.control, RGUARD_CONTROL_ENTRY_BYTES);
}

/* Gives the node the directory of a cluster with the same node ids, ports, indexes and terms, but
 * other commands. */
static void step_foreign(struct node *n, bool has_id, vtime after)
{
    const struct world *w = n->w;
    size_t count = w->model.n < FOREIGN_ENTRIES ? w->model.n : FOREIGN_ENTRIES;
    uint64_t id = sim_fork(w->schedule->seed, 32000 + n->id) | 1;
    uint8_t command[RGUARD_ENVELOPE_BYTES + 8];
    if (count < 3 || !wipe(n)) {
        return;
    }
    has_id = has_id || (!comparable(n, count) && excused(n->w, EXCUSE_NO_CLUSTER_ID));
    rguard_wal *log = open_log(n, 33000);
    RGUARD_ASSERT(log != NULL && append_first_configuration(log, w));
    RGUARD_ASSERT(!has_id || append_cluster_id(log, w->model.v[1].term, id));
    for (size_t i = has_id ? 3 : 2; i <= count; i++) {
        uint64_t what = id + i;
        memcpy(command + RGUARD_ENVELOPE_BYTES, &what, 8);
        rguard__envelope_write(command, &what, 8);
        RGUARD_ASSERT(append(log, w->model.v[i - 1].term, RAFT_COMMAND, command, sizeof command));
    }
    RGUARD_ASSERT(rguard_wal_meta_set(log, w->model.v[count - 1].term, n->id) == 0);
    if (has_id) {
        const struct rguard_wal_member m = {.size = sizeof m, .cluster = id};
        RGUARD_ASSERT(rguard_wal_member_set(log, &m) == 0);
    }
    sim_disk_kill(n->disk);
    n->foreign = count;
    start_again(n, after);
}

/* Cuts a damaged log, as an operator who accepts the loss would. */
static void step_cut_log(struct node *n, vtime after)
{
    struct rguard_wal_report report = {.size = sizeof report};
    struct rguard_disk *mount;
    if (n->state != NODE_BROKEN && !(node_is_repairing(n) && n->damaged)) {
        return;
    }
    if (n->state != NODE_BROKEN) {
        node_break(n, "an operator does not wait for its repair");
    }
    if (sim_disk_mount(n->disk, &mount) != 0 ||
        rguard__wal_drop_tail_disk(mount, options_of(n, 34000), true, &report) != 0) {
        step_empty(n, after);
        return;
    }
    sim_disk_kill(n->disk);
    n->had = n->promise.last > n->had ? n->promise.last : n->had;
    n->promise = (struct promise){0};
    n->emptied = true;
    n->foreign = n->foreign != 0 && report.last_index != 0 ? report.last_index : n->foreign;
    start_again(n, after);
    n->damaged = true; /* A snapshot may be damaged as well. */
}

void directory_step(struct world *w, struct node *n, const struct step *s)
{
    if (s->kind == STEP_EMPTY) {
        step_empty(n, s->arg[1] * MS);
    } else if (s->kind == STEP_LOSE) {
        step_lose(w, s->arg[0], s->arg[1] * MS);
    } else if (s->kind == STEP_FOREIGN) {
        step_foreign(n, s->arg[1] == 0, s->arg[2] * MS);
    } else if (s->kind == STEP_CUT_LOG) {
        step_cut_log(n, s->arg[1] * MS);
    } else {
        step_no_id(w, s->arg[0], s->arg[1]);
    }
}

/* A node with another cluster's directory starts, but every peer refuses it. It must neither lead
 * nor apply anything, and its log must not change. */
void oracle_foreign(struct node *n)
{
    const struct raft *r = n->raft;
    const struct node *leader = world_leader(n->w);
    if (r->state != RAFT_LEADER && r->last_applied <= 1 && log_last(r) == n->foreign) {
        return;
    }
    /* The leader may have dropped the only entries that told the two clusters apart. */
    if (n->w->began_without_id && leader != NULL && leader != n &&
        rguard_wal_first_index(guarded_log(leader)) > n->foreign &&
        excused(n->w, EXCUSE_NO_CLUSTER_ID)) {
        n->w->over = true;
    } else {
        world_fail(n->w, RUN_SAFETY,
                   "node %u has another cluster's directory: state %d, applied %llu, log ends at "
                   "%llu, not %llu",
                   (unsigned)n->id, r->state, r->last_applied, (unsigned long long)log_last(r),
                   (unsigned long long)n->foreign);
    }
}
