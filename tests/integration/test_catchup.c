/* SPDX-License-Identifier: Apache-2.0 */
/* Replicas that come back and have to catch up: one with a tail that nobody else has, one whose
 * disk has no space for the snapshot. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>

#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <cmocka.h>

#include "cluster.h"
#include "lab.h"

static void on_cancelled(void *user, int status, void *result, uint64_t index)
{
    unsigned *acked = user;
    (void)result;
    (void)index;
    *acked += status == 0;
}

#define COMMON 600u /* 2.4 MB: three frames, and the tail begins in none of the first two */
#define TAIL   25u

/* On a busy machine the leader may change while this goes on. */
static void write_common(struct cluster *c, uint64_t value)
{
    unsigned acked = 0;
    for (int batch = 0; batch < 60 && acked < COMMON; batch++) {
        assert_true(cluster_until(c, cluster_has_leader, 10000));
        acked += cluster_write(c, 100, value);
    }
    assert_true(acked >= COMMON);
}

/* What all have in common is more than one frame, so that the leader's first frames end before the
 * tail does. libraft 0.15 takes the leader's whole commit index from each of them. */
static void test_old_leader_comes_back_with_a_tail(void **state)
{
    struct cluster c;
    unsigned acked = 0;
    (void)state;
    cluster_init(&c, 3);
    c.election_ms = 500;
    c.heartbeat_ms = 25;
    c.command_bytes = 4000;
    for (unsigned i = 0; i < 3; i++) {
        cluster_up(&c, i);
    }
    assert_true(cluster_until(&c, cluster_has_leader, 5000));
    write_common(&c, 1);
    assert_true(cluster_until(&c, cluster_has_converged, 5000));
    unsigned old = (unsigned)cluster_leader(&c), one = (old + 1) % 3, other = (old + 2) % 3;
    cluster_down(&c, one);
    cluster_down(&c, other);
    uint64_t last = cluster_info(&c, old).last_index;
    assert_int_equal(cluster_propose(&c, old, TAIL, 1000, on_cancelled, &acked), TAIL);
    cluster_run(&c, 100);
    assert_int_equal(cluster_info(&c, old).last_index, last + TAIL);
    assert_true(cluster_info(&c, old).applied_index <= last);
    cluster_down(&c, old);
    assert_int_equal(acked, 0);

    cluster_up(&c, one);
    cluster_up(&c, other);
    assert_true(cluster_until(&c, cluster_has_leader, 10000));
    write_common(&c, 2);
    for (int life = 0; life < 2; life++) {
        cluster_up(&c, old);
        assert_true(cluster_until(&c, cluster_has_converged, 10000));
        assert_int_equal(cluster_info(&c, old).violations, 0);
        cluster_down(&c, old);
    }
    cluster_destroy(&c);
}

#define BIG  2500u                /* 10 MB of values: the snapshot */
#define KEYS 9000u                /* far enough ahead for one */
#define DISK ((size_t)9216 << 10) /* space for segments of the log, not for the snapshot */

static size_t big_then_small(unsigned key)
{
    return key < BIG ? 4000 : 8;
}

/* libraft 0.15 empties its log before the snapshot is stored and takes the leader's next attempt
 * for done: what followed went behind the old end of the log, one shift away from what was
 * acknowledged. Afterwards the node that had no space is half of the majority, and then leads. */
static void test_no_space_for_the_snapshot(void **state)
{
    static uint8_t acked[KEYS + 100];
    (void)state;
    int full = (lab_begin(&lab, "guarded", NULL) + 1) % LAB_NODES;
    lab_must_set_many(&lab, 0, 50, big_then_small, acked);
    lab_kill(&lab, full);
    lab_must_set_many(&lab, 50, KEYS, big_then_small, acked);
    const char *lags = "! ls %d | awk -F- '/^snapshot/ && $2 > %u' | sed 1d | grep .";
    for (int n = 0; lab_run(&lab, lags, lab_leader(&lab) + 1, KEYS) == 0; n++) {
        REQUIRE(n < 1000);
        lab_must_set_many(&lab, KEYS - 500, KEYS, big_then_small,
                          acked); /* until both its snapshots are past all of that */
    }
    int leader = lab_leader(&lab), third = 3 - full - leader;

    lab_start(&lab, full);
    lab_limit_files(&lab, full, DISK);
    for (int n = 0; lab_count_in_log(&lab, full, "not stored", "File too large") < 2; n++) {
        REQUIRE(n < 3000); /* it stays up, and tries again */
        usleep(10000);
    }
    lab_kill(&lab, full);

    lab_start(&lab, full);
    lab_require_equal(&lab);
    lab_kill(&lab, third);
    lab_must_set_many(&lab, KEYS, KEYS + 100, big_then_small, acked);
    lab_require_acked(&lab, acked, KEYS + 100, big_then_small);
    lab_kill(&lab, leader);
    lab_start(&lab, third);
    /* The third lacks the last hundred, so it can lead only after it has got them from a leader. */
    lab_await_log(&lab, full, "leader of term", "");
    lab_require_acked(&lab, acked, KEYS + 100, big_then_small);
    lab_start(&lab, leader);
    lab_require_equal(&lab);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_old_leader_comes_back_with_a_tail),
        cmocka_unit_test_teardown(test_no_space_for_the_snapshot, lab_tear_down),
    };
    signal(SIGXFSZ, SIG_IGN); /* also in the nodes */
    return cmocka_run_group_tests_name("catchup", tests, lab_set_up, NULL);
}
