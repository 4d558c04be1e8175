/* SPDX-License-Identifier: Apache-2.0 */
/* These tests try the decision of replica/snapshot/schedule.c on all its inputs. */
#include "raftlog/replica/snapshot/schedule.h"

#include <limits.h>
#include <sys/param.h>

#include "brief.h"
#include "unit.h"

#define BIT(name) (1u << RGUARD_SNAPSHOT_##name)
#define ALL       ((1u << RGUARD_SNAPSHOT_REASONS) - 1)

#define FOR_THE_LOG                                                                        \
    (BIT(THRESHOLD) | BIT(LOG_SIZE) | BIT(LOG_OVERDUE) | BIT(LONG_REPLAY) | BIT(INTERIM) | \
     BY_CHOICE)
#define BY_CHOICE (BIT(LOG_ON_DISK) | BIT(CHEAPER_LOAD))
#define URGENT                                                                               \
    (BIT(LOG_OVERDUE) | BIT(DISK_FULL) | BIT(FREES_SPACE) | BIT(PEER_WAITS) | BIT(PLANNED) | \
     BIT(TIE))

/* This is the table of the product, read by its columns. */
static const struct
{
    unsigned obstacle, holds_up;
    enum rguard_snapshot_step step;
} columns[] = {
    {RGUARD_OBSTACLE_STATE, ALL, RGUARD_STEP_WAIT},
    {RGUARD_OBSTACLE_BLOCKED, ALL & ~BIT(PEER_WAITS), RGUARD_STEP_WAIT},
    {RGUARD_OBSTACLE_REPLAY, ALL & ~BIT(PLANNED), RGUARD_STEP_WAIT},
    {RGUARD_OBSTACLE_BACKLOG, BY_CHOICE | BIT(INTERIM), RGUARD_STEP_WAIT},
    {RGUARD_OBSTACLE_NO_ENTRY, FOR_THE_LOG, RGUARD_STEP_WAIT},
    {RGUARD_OBSTACLE_PAUSE, ALL & ~(BIT(RETRY) | BIT(PLANNED)), RGUARD_STEP_WAIT},
    {RGUARD_OBSTACLE_REPEAT, BIT(FREES_SPACE) | BIT(DAMAGE), RGUARD_STEP_WAIT},
    {RGUARD_OBSTACLE_SHARE, BY_CHOICE, RGUARD_STEP_WAIT},
    {RGUARD_OBSTACLE_LATENCY, BIT(LOG_ON_DISK), RGUARD_STEP_WAIT},
    {RGUARD_OBSTACLE_CHILDREN, ALL & ~BIT(PLANNED), RGUARD_STEP_WAIT},
    {RGUARD_OBSTACLE_TURN, ALL & ~URGENT, RGUARD_STEP_ASK_FOR_TURN},
    {RGUARD_OBSTACLE_PREPARE,
     FOR_THE_LOG | BIT(REQUEST) | BIT(RETRY) | BIT(TOLERATED) | BIT(CRASHED),
     RGUARD_STEP_PREPARE_VIEW},
};

TEST(a_reason_gets_as_far_as_its_first_obstacle)
{
    for (unsigned reason = 1; reason <= ALL; reason <<= 1) {
        for (unsigned obstacles = 0; obstacles <= RGUARD_OBSTACLES; obstacles++) {
            enum rguard_snapshot_step expected = RGUARD_STEP_BEGIN;
            for (size_t i = 0; i < sizeof columns / sizeof *columns; i++) {
                if ((obstacles & columns[i].obstacle) != 0 && (reason & columns[i].holds_up) != 0) {
                    expected = MIN(expected, columns[i].step);
                }
            }
            assert_int_equal(rguard__snapshot_next(reason, obstacles), expected);
        }
    }
}

/* Compares each set of up to @most_reasons with its lowest reason and the rest, which have been tried
 * before. Only the sets of up to @most_obstacles are tried. */
static void compare_sets(int most_reasons, int most_obstacles)
{
    static unsigned sets[ALL];
    static uint8_t steps[ALL + 1];
    size_t n_sets = 0;
    for (unsigned reasons = 1; reasons <= ALL; reasons++) {
        if (__builtin_popcount(reasons) <= most_reasons) {
            sets[n_sets++] = reasons;
        }
    }
    for (unsigned obstacles = 0; obstacles <= RGUARD_OBSTACLES; obstacles++) {
        if (__builtin_popcount(obstacles) > most_obstacles) {
            continue;
        }
        assert_int_equal(rguard__snapshot_next(0, obstacles), RGUARD_STEP_NOTHING);
        unsigned wrong = 0;
        for (size_t i = 0; i < n_sets; i++) {
            const unsigned reasons = sets[i], rest = reasons & (reasons - 1);
            steps[reasons] = (uint8_t)rguard__snapshot_next(reasons, obstacles);
            wrong += steps[reasons] != MAX(steps[rest], steps[reasons ^ rest]);
        }
        assert_int_equal(wrong, 0);
    }
}

/* There are a billion inputs. A brief run tries those with few reasons or few obstacles. */
TEST(several_reasons_get_as_far_as_the_furthest)
{
    if (is_brief()) {
        compare_sets(4, INT_MAX);
        compare_sets(INT_MAX, 2);
    } else {
        compare_sets(INT_MAX, INT_MAX);
    }
}

TEST(only_damage_outlasts_a_failed_attempt)
{
    struct rguard_schedule s = {.reasons = ALL, .tried_at = 7};
    rguard__snapshot_attempted(&s, false);
    assert_int_equal(s.reasons, BIT(DAMAGE));
    assert_int_equal(s.tried_at, 7);
    rguard__snapshot_attempted(&s, true);
    assert_int_equal(s.reasons | s.tried_at, 0);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
