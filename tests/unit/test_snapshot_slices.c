/* SPDX-License-Identifier: Apache-2.0 */
/* Snapshots in slices on a real replica: entries pass between them, and one that is abandoned
 * leaves no file. */
#include <glob.h>
#include <stdio.h>
#include <stdlib.h>

#include "raftlog/libraft/access.h"

#include <raftguard/failpoint.h>

#include "cluster.h"
#include "unit.h"

static struct cluster c;

#define THRESHOLD 20u
#define BALLAST   ((12u << 20) + 5)

static struct test_engine *const engine = &c.nodes[0].engine;

static int set_up(void **state)
{
    (void)state;
    cluster_init(&c, 1);
    c.snapshot_threshold = THRESHOLD;
    c.snapshot_bytes = BALLAST;
    c.slices = true;
    cluster_up(&c, 0);
    AWAIT(&c, cluster_has_leader(&c));
    return 0;
}

static int tear_down(void **state)
{
    (void)state;
    unsetenv("RGUARD_TEST_OFF");
    rguard_fp_off_all();
    cluster_destroy(&c);
    return 0;
}

static bool is_over(struct cluster *cluster)
{
    return RGUARD_RAFT_PUT(&cluster->nodes[0].raft).data == NULL;
}

static size_t files(void)
{
    char pattern[160];
    glob_t found = {0};
    snprintf(pattern, sizeof pattern, "%s/*snapshot-*", c.nodes[0].dir);
    size_t n = glob(pattern, 0, NULL, &found) == 0 ? found.gl_pathc : 0;
    globfree(&found);
    return n;
}

static bool has_paused(struct cluster *cluster)
{
    (void)cluster;
    return rguard_fp_wait("wal/file", RGUARD_FP_EVENT_PAUSED, 1, 0) == 0;
}

/* The worker waits in its first write. */
static void begin(void)
{
    assert_int_equal(rguard_fp_set("wal/file", "1*pause", NULL), 0);
    assert_int_equal(cluster_write(&c, THRESHOLD, 1), THRESHOLD);
    assert_non_null(engine->frozen);
    AWAIT(&c, has_paused(&c));
}

static size_t files_in_the_end(void)
{
    assert_int_equal(rguard_fp_set("wal/file", "off", NULL), 0);
    AWAIT(&c, is_over(&c));
    assert_null(engine->frozen);
    return files();
}

TEST_WITH(test_entries_are_applied_between_slices, set_up, tear_down)
{
    begin();
    assert_int_equal(cluster_write(&c, 5, 2), 5);
    assert_in_range(engine->frozen_read, 1, 1u << 20);
    assert_int_equal(files_in_the_end(), 1);
    uint64_t digest = cluster_info(&c, 0).digest;
    cluster_down(&c, 0);
    cluster_up(&c, 0);
    assert_int_equal(engine->restored, 1);
    assert_int_equal(cluster_info(&c, 0).digest, digest);
}

static bool has_begun_to_shed(struct cluster *cluster)
{
    return rguard__log_offset(&cluster->nodes[0].raft) > 0;
}

static bool has_shed(struct cluster *cluster)
{
    const struct raft_log *log = RGUARD_RAFT_LOG(&cluster->nodes[0].raft);
    return log->offset == log->snapshot.last_index - 10;
}

TEST_WITH(test_compacted_entries_leave_memory_in_steps, set_up, tear_down)
{
    cluster_down(&c, 0);
    c.snapshot_threshold = 4000;
    c.snapshot_trailing = 10;
    cluster_up(&c, 0);
    assert_int_equal(cluster_write(&c, 4000, 1), 4000);
    AWAIT(&c, has_begun_to_shed(&c));
    assert_false(has_shed(&c));
    AWAIT(&c, has_shed(&c));
}

TEST_WITH(test_a_violation_abandons_the_snapshot, set_up, tear_down)
{
    begin();
    assert_int_equal(rguard_fp_set("test/apply", "1*double_free", NULL), 0);
    (void)cluster_write(&c, 1, 2);
    assert_int_equal(files_in_the_end(), 0);
}

/* The state is rebuilt in steps on the event loop, which may go on after the snapshot is abandoned. */
static bool has_reloaded(struct cluster *cluster)
{
    return cluster_info(cluster, 0).reloads > 0;
}

TEST_WITH(test_damage_in_a_slice_causes_a_reload, set_up, tear_down)
{
    begin();
    assert_int_equal(rguard_fp_set("test/slice", "4*off->1*return(1)", NULL), 0);
    assert_int_equal(files_in_the_end(), 0);
    AWAIT(&c, has_reloaded(&c));
    assert_int_equal(cluster_info(&c, 0).reloads, 1);
}

TEST_WITH(test_a_failed_write_thaws, set_up, tear_down)
{
    assert_int_equal(rguard_fp_set("wal/file", "3*off->errno(EIO)", NULL), 0);
    assert_int_equal(cluster_write(&c, THRESHOLD, 1), THRESHOLD);
    AWAIT(&c, is_over(&c));
    assert_int_equal(files_in_the_end(), 0);
}

TEST_WITH(test_closing_does_not_wait_for_all_slices, set_up, tear_down)
{
    begin();
    rguard_fp_off_all();
    cluster_down(&c, 0);
    assert_null(engine->frozen);
    assert_int_equal(files(), 0);
}

/* Of a slot that no entry comes near, between two slices. */
__attribute__((no_sanitize("address"))) static size_t files_after_an_overrun(void)
{
    void *slot;
    assert_int_equal(rguard_alloc(engine->arenas[0], 5000, &slot), 0);
    begin();
    ((volatile char *)slot)[5000] ^= 1;
    return files_in_the_end();
}

TEST_WITH(test_damaged_arenas_become_no_snapshot, set_up, tear_down)
{
    assert_int_equal(files_after_an_overrun(), 0);
    assert_int_equal(cluster_info(&c, 0).violations, 1);
}

TEST_WITH(test_without_the_check_damaged_arenas_are_saved, set_up, tear_down)
{
    setenv("RGUARD_TEST_OFF", "frozen_check", 1);
    assert_int_equal(files_after_an_overrun(), 1);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
