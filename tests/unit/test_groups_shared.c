/* SPDX-License-Identifier: Apache-2.0 */
/* Tests what the groups of a host have in common: the limit on entries, the other hosts, and the
 * passes over the heap. */
#include "groups.h"
#include "unit.h"

#include <stdatomic.h>

/* ---- limits ---- */

static void reopen_host(struct test_node *m, const struct rguard_host_options *o)
{
    close_host(m);
    cluster_host_up(m, o);
}

/* Has @m propose the command if it leads group 1, and that is idle. */
static void try_to_propose(struct test_node *m, const void *cmd, size_t len)
{
    if (all_quiesced() && leader(1) == m) {
        assert_int_equal(rguard_propose(m->groups[1].rep, cmd, len, NULL, NULL), 0);
    }
}

TEST_WITH(test_a_host_takes_entries_above_its_own_limit, set_up, tear_down)
{
    static uint64_t large[(3u << 20) / 8] = {7};
    struct rguard_host_options o = host_options(machines);
    o.max_entry_bytes = 0;
    reopen_host(machines, &o);
    for (struct test_node *m = machines; m < machines + FOUNDERS; m++) {
        open_replica(
            m, (struct rguard_replica_options){
                   .group = 1, .peers = founders, .n_peers = FOUNDERS, .priority = m == machines});
    }
    UNTIL((try_to_propose(machines, large, sizeof large),
           info(&machines[1], 1).digest == 7 && info(&machines[2], 1).digest == 7));
}

/* ---- the other hosts ---- */

static void open_with(struct test_node *m, uint64_t g, int founding)
{
    open_replica(m, (struct rguard_replica_options){
                        .group = g, .peers = founders, .n_peers = FOUNDERS, .founding = founding});
}

/* This follows docs/guide/multi-raft.md. */
TEST_WITH(test_a_majority_creates_a_group_and_nobody_does_so_again, set_up, tear_down)
{
    struct test_node *late = &machines[2], *wiped = &machines[1];
    close_host(late);
    open_with(machines, 1, RGUARD_FOUNDING_MAJORITY);
    open_with(wiped, 1, RGUARD_FOUNDING_MAJORITY);
    UNTIL(try_to_set(1, 7));
    open_host(late);
    open_with(late, 1, RGUARD_FOUNDING_NEVER);
    UNTIL(info(late, 1).digest == 7 && info(late, 1).standing == RGUARD_STANDING_MEMBER);

    close_host(machines);
    for (struct test_node *m = wiped; m <= late; m++) {
        close_group(m, 1);
        assert_int_equal(rguard_host_delete_group(m->host, 1), 0);
    }
    open_with(wiped, 1, RGUARD_FOUNDING_NEVER);
    open_with(late, 1, RGUARD_FOUNDING_NEVER);
    run_beats(late, 50);
    assert_int_equal(info(wiped, 1).term + info(late, 1).term, 0);
    open_host(machines);
}

static bool knows(const struct test_node *m, uint64_t id)
{
    FOR_EACH_NEIGHBOUR (n, m->host) {
        if (n->id == id) {
            return true;
        }
    }
    return false;
}

static bool has_member(const struct test_node *m, uint64_t id)
{
    return rguard__conf_find(rguard__members(&m->groups[1].raft), id) != NULL;
}

static void try_to_remove(uint64_t id)
{
    const struct rguard_change c = {sizeof c, RGUARD_CHANGE_REMOVE, .id = id};
    if (leader(1) != NULL) {
        (void)rguard_members_change(leader(1)->groups[1].rep, &c, NULL, NULL, NULL, 0);
    }
}

TEST_WITH(test_a_removed_founder_is_forgotten_unless_another_group_has_it, set_up, tear_down)
{
    struct test_node *m = machines;
    const struct rguard_host_options o = host_options(m);
    found(2);
    UNTIL((try_to_remove(3), !has_member(m, 3) && !has_member(&machines[1], 3)));
    reopen_host(m, &o);
    open_group(m, 1);
    open_group(m, 2);
    UNTIL(rguard__peer_of(m->groups[1].rep->node.env.user, 3) == NULL);
    run_beats(m, 2);
    assert_true(knows(m, 3));
    close_group(m, 2);
    UNTIL(!knows(m, 3));
    UNTIL(try_to_set(1, 7));
}

/* ---- passes over the heap ---- */

/* The test is not linked with the guarded heap. A pass only counts itself, and lasts until it is let go. */
static atomic_uint passes_begun, passes_allowed;
static unsigned snapshots_stored;

static void pass(void)
{
    const unsigned number = ++passes_begun;
    while (number > passes_allowed) {
        usleep(200);
    }
}

static void on_snapshot(void *user, int status, uint64_t index)
{
    (void)user, (void)index;
    snapshots_stored += status == 0;
}

static unsigned waiting_for_next_pass(void)
{
    unsigned n = 0;
    const struct group_job *job;
    STAILQ_FOREACH(job, &machines->host->heap_check.waiting, link)
    {
        n++;
    }
    return n;
}

TEST_WITH(test_snapshots_share_a_pass_that_begins_after_them, set_up, tear_down)
{
    static const struct rguard__heap heap = {.check_all = pass};
    struct test_replica *groups = machines->groups;
    for (uint64_t g = 1; g <= GROUPS; g++) {
        open_replica(machines,
                     (struct rguard_replica_options){.group = g, .peers = founders, .n_peers = 1});
        UNTIL(try_to_set(g, g));
    }
    UNTIL(all_quiesced());
    for (uint64_t g = 1; g <= GROUPS; g++) {
        assert_int_equal(rguard_replica_snapshot(groups[g].rep, on_snapshot, NULL), 0);
        groups[g].rep->apply.guard.heap = &heap;
        UNTIL(passes_begun == 1 && waiting_for_next_pass() == g - 1);
        groups[g].rep->apply.guard.heap = NULL;
    }
    assert_int_equal(snapshots_stored, 0);
    passes_allowed = 1;
    UNTIL(passes_begun == 2 && snapshots_stored > 0);
    run_beats(machines, 2);
    assert_int_equal(snapshots_stored, 1);
    passes_allowed = UINT_MAX;
    UNTIL(snapshots_stored == GROUPS);
    assert_int_equal(passes_begun, 2);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
