/* SPDX-License-Identifier: Apache-2.0 */
/* Tests group logs in a shared log against a model, on a simulated disk. Wherever the power
 * fails, they must be as they were after some call, and not one before the last flush. */
#include "tests/sim/disk_sim.h"
#include "wal/repair/repair.h"
#include "wal/shared/shared.h"

#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

enum { GROUPS = 5, IDLE = 1, CALLS = 1500, SEGMENT = 16384 };

struct model
{
    uint64_t base, last, term;
    uint64_t values[2 * CALLS];
};

struct log
{
    rguard_wal *wal;
    struct rguard_shared *shared;
};

static struct world
{
    struct sim_disk *disk;
    struct log log;
    rguard_wal *groups[GROUPS];
    struct model models[GROUPS];
    uint64_t sums[CALLS + 16]; /* of all models, after each call */
    size_t calls, flushed, crashes, losses;
} w;

static uint64_t dice(uint64_t sides)
{
    return (uint64_t)random() % sides;
}

static void wake(void *owner)
{
    (void)owner;
}

static int open_log(struct sim_disk *disk, struct log *log)
{
    const struct rguard_wal_options o = {.size = sizeof o, .segment_bytes = SEGMENT, .seed = 1};
    struct rguard_wal_report report = {.size = sizeof report};
    struct rguard_disk *mount;
    *log = (struct log){0};
    sim_disk_mount(disk, &mount);
    assert_int_equal(rguard__wal_open_disk(mount, &o, &log->wal, &report), 0);
    return rguard__shared_open(log->wal, wake, &log->shared);
}

static void close_log(const struct log *log)
{
    rguard__shared_close(log->shared);
    rguard_wal_close(log->wal);
}

static rguard_wal *open_group(const struct log *log, size_t i)
{
    rguard_wal *group;
    assert_int_equal(rguard__group_log_open(log->shared, i + 1, &w, &group), 0);
    return group;
}

static void start(void)
{
    assert_int_equal(open_log(w.disk, &w.log), 0);
    for (size_t i = 0; i < GROUPS; i++) {
        w.groups[i] = open_group(&w.log, i);
    }
}

static void stop(void)
{
    for (size_t i = 0; i < GROUPS; i++) {
        rguard_wal_close(w.groups[i]);
    }
    close_log(&w.log);
}

/* ---- the oracle ---- */

static uint64_t mix(uint64_t sum, uint64_t value)
{
    return (sum ^ sum >> 31 ^ value) * 0xbf58476d1ce4e5b9u + 1;
}

static void note(void)
{
    uint64_t sum = 0;
    for (const struct model *m = w.models; m < w.models + GROUPS; m++) {
        sum = mix(mix(sum, m->term), m->last);
        for (uint64_t i = m->base + 1; i <= m->last; i++) {
            sum = mix(sum, m->values[i]);
        }
    }
    w.sums[w.calls++] = sum;
}

static uint64_t add_group(uint64_t sum, rguard_wal *group)
{
    struct rguard_wal_record r;
    uint64_t term, vote, value, last = rguard_wal_last_index(group);
    rguard_wal_meta_get(group, &term, &vote);
    assert_int_equal(vote, 2 * term);
    sum = mix(mix(sum, term), last);
    for (uint64_t i = rguard_wal_first_index(group); i != 0 && i <= last; i++) {
        sum = mix(sum, rguard_wal_read(group, i, &r, &value, sizeof value) == 0 ? value : 0);
    }
    return sum;
}

static void crash(void *user, const struct sim_event *event)
{
    (void)user, (void)event;
    struct sim_disk *after = sim_disk_clone(w.disk, ++w.crashes);
    struct log log;
    uint64_t sum = 0;
    sim_disk_crash(after, w.crashes % 3 == 0 ? SIM_CRASH_NOTHING : SIM_CRASH_RANDOM);
    const bool opens = open_log(after, &log) == 0;
    for (size_t i = 0; opens && i < GROUPS; i++) {
        rguard_wal *group = open_group(&log, i);
        sum = add_group(sum, group);
        rguard_wal_close(group);
    }
    size_t call = w.flushed;
    while (call < w.calls && w.sums[call] != sum) {
        call++;
    }
    w.losses += call == w.calls;
    close_log(&log);
    sim_disk_free(after);
}

/* ---- calls: the model first ---- */

static int append(size_t i)
{
    struct model *m = &w.models[i];
    const uint64_t value = dice(UINT64_MAX);
    const struct rguard_wal_record r = {
        .index = ++m->last, .term = m->term, .len = sizeof value, .data = &value};
    m->values[m->last] = value;
    note();
    return rguard_wal_append(w.groups[i], &r, 1, NULL, NULL);
}

static int recreate(size_t i)
{
    w.models[i].base = w.models[i].last = w.models[i].term = 0;
    note();
    rguard_wal_close(w.groups[i]);
    int rc = rguard__group_log_delete(w.log.shared, i + 1);
    w.groups[i] = open_group(&w.log, i);
    return rc;
}

static int any_call(size_t i)
{
    struct model *m = &w.models[i];
    const uint64_t within = m->base + dice(m->last - m->base + 1);
    switch (dice(20)) {
        case 0:
        case 1:
            m->last = within;
            note();
            return rguard_wal_truncate_suffix(w.groups[i], within + 1);
        case 2:
            m->base = within;
            note();
            return rguard_wal_truncate_prefix(w.groups[i], within);
        case 3:
            m->term++;
            note();
            return rguard_wal_meta_set(w.groups[i], m->term, 2 * m->term);
        case 4:
            if (dice(2) == 0) {
                return recreate(i);
            }
            m->base = m->last = within + 1;
            note();
            return rguard_wal_reset(w.groups[i], m->base, m->term);
        default:
            return append(i);
    }
}

static void flush(void)
{
    uint64_t sum = 0;
    assert_int_equal(rguard__shared_flush(w.log.shared), 0);
    w.flushed = w.calls - 1;
    for (size_t i = 0; i < GROUPS; i++) {
        sum = add_group(sum, w.groups[i]);
    }
    w.losses += sum != w.sums[w.flushed];
}

static void work(void)
{
    assert_int_equal(append(0), 0);
    sim_disk_watch(w.disk, crash, NULL);
    for (int n = 1; n <= CALLS && w.losses == 0; n++) {
        assert_int_equal(any_call(IDLE + dice(GROUPS - IDLE)), 0);
        if (dice(2) == 0) {
            rguard__shared_process(w.log.shared);
        }
        if (dice(30) == 0) {
            flush();
        }
        if (n == CALLS / 2) {
            stop();
            start();
        }
    }
    sim_disk_watch(w.disk, NULL, NULL);
}

/* ---- tests ---- */

static void test_no_power_failure_loses_anything_and_an_idle_group_holds_no_segment(void **state)
{
    (void)state;
    work();
    assert_int_equal(w.losses, 0);
    assert_true(w.log.wal->segments.v[0].sequence > 50 && w.log.wal->segments.n < 10);
}

static void test_without_copies_the_oracle_sees_a_loss(void **state)
{
    (void)state;
    setenv("RGUARD_TEST_OFF", "lane_copy", 1);
    work();
    assert_int_not_equal(w.losses, 0);
}

static void test_a_failed_write_poisons_all(void **state)
{
    (void)state;
    flush();
    sim_disk_plan(w.disk, SIM_WRITE, SIM_EIO, 0);
    assert_int_equal(rguard_wal_meta_set(w.groups[0], 1, 2), 0);
    assert_int_equal(rguard_wal_meta_set(w.groups[0], 1, 3), RGUARD_EVOTED);
    assert_int_equal(rguard_wal_flush(w.groups[0]), RGUARD_EPOISONED);
    assert_true(rguard__shared_durable(w.log.shared) < rguard__group_log_vote_index(w.groups[0]));
    assert_int_equal(rguard_wal_poisoned(w.groups[1]), -EIO);
    assert_int_equal(append(1), RGUARD_EPOISONED);
}

static void churn(void)
{
    for (int i = 0; i < 50; i++) {
        assert_int_equal(append(1), 0);
        assert_int_equal(rguard_wal_reset(w.groups[1], w.models[1].last, 0), 0);
        w.log.shared->again_ms = 0;
        rguard__shared_process(w.log.shared);
    }
}

static void test_compaction_stops_at_a_damaged_live_record(void **state)
{
    (void)state;
    assert_int_equal(append(0), 0);
    flush();
    for (size_t i = 0, size; sim_file_name(w.disk, i) != NULL; i++) {
        uint8_t *bytes = sim_file(w.disk, sim_file_name(w.disk, i), &size);
        uint8_t *value = size > 0 ? memmem(bytes, size, &w.models[0].values[1], 8) : NULL;
        if (value != NULL) {
            *value ^= 1;
        }
    }
    churn();
    assert_int_equal(rguard__shared_stuck(w.log.shared), RGUARD_ECHECKSUM);
    assert_int_equal(w.log.wal->segments.v[0].sequence, 1);
    assert_int_equal(rguard_wal_truncate_prefix(w.groups[0], 1), 0);
    churn();
    assert_int_equal(rguard__shared_stuck(w.log.shared), 0);
    stop();
    start();
}

static uint64_t returning_after_restart(void)
{
    struct rguard_wal_member m = {.size = sizeof m};
    stop();
    start();
    rguard_wal_member_get(w.groups[2], &m);
    return m.returning;
}

static void test_a_cut_of_the_shared_log_is_a_loss_in_every_group(void **state)
{
    (void)state;
    const struct rguard_wal_member cut = {.size = sizeof cut, .returning = 7};
    assert_int_equal(rguard_wal_member_set(w.log.wal, &cut), 0);
    setenv("RGUARD_TEST_OFF", "lane_loss", 1);
    assert_int_equal(returning_after_restart(), 0);
    unsetenv("RGUARD_TEST_OFF");
    assert_int_equal(returning_after_restart(), 7);
    assert_int_equal(w.log.wal->meta.returning, 0);
    assert_int_equal(returning_after_restart(), 7);
}

static int set_up(void **state)
{
    (void)state;
    const char *seed = getenv("RGUARD_LANES_SEED");
    srandom(seed != NULL ? (unsigned)atoi(seed) : 1);
    memset(&w, 0, sizeof w);
    w.disk = sim_disk_new(1);
    sim_disk_latency(w.disk, 4);
    note();
    start();
    return 0;
}

static int tear_down(void **state)
{
    (void)state;
    stop();
    sim_disk_free(w.disk);
    return unsetenv("RGUARD_TEST_OFF");
}

int main(void)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)
    const struct CMUnitTest tests[] = {
        TEST(test_no_power_failure_loses_anything_and_an_idle_group_holds_no_segment),
        TEST(test_without_copies_the_oracle_sees_a_loss),
        TEST(test_a_failed_write_poisons_all),
        TEST(test_compaction_stops_at_a_damaged_live_record),
        TEST(test_a_cut_of_the_shared_log_is_a_loss_in_every_group),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
