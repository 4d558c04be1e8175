/* SPDX-License-Identifier: Apache-2.0 */
/* These tests try the table of storage/verdicts.c, and the records of snapshots. */
#include <errno.h>
#include <string.h>

#include "raftlog/storage/verdicts.h"
#include "unit.h"

#define V(name) RGUARD_SNAP_##name

/* The letters stand for load, send, back up, back up as a last resort, and delete. */
static const char letters[] = "lsbrd";
static const char *const allowed[V(VERDICTS)] = {
    [V(SOUND)] = "lsbr",  [V(VERIFIED)] = "lsbr",  [V(READ_ERROR)] = "lsbr", [V(WITHHELD)] = "lr",
    [V(DOUBTED)] = "rd",  [V(DAMAGED)] = "d",      [V(MISMATCHED)] = "d",    [V(REFUSED)] = "brd",
    [V(CRASHED)] = "brd", [V(DISTRUSTED)] = "brd", [V(UNSUPPORTED)] = "brd", [V(SKIPPED)] = "brd"};

static bool allows(unsigned v, char letter)
{
    return strchr(allowed[v], letter) != NULL;
}

TEST(a_use_needs_the_consent_of_every_verdict)
{
    for (unsigned a = 0; a < V(VERDICTS); a++) {
        for (unsigned b = 0; b < V(VERDICTS); b++) {
            struct rguard_snapshot_records r = {0};
            rguard__snap_judge(&r, 20, a);
            rguard__snap_judge(&r, 20, b);
            for (unsigned u = 0; letters[u] != 'd'; u++) {
                const bool by_a = allows(a, letters[u]), by_b = allows(b, letters[u]);
                assert_true(rguard__snap_may(&r, 19, 1u << u));
                assert_int_equal(rguard__snap_may(&r, 20, 1u << u), by_a && by_b);
                assert_int_equal(rguard__snap_may(&r, 21, 1u << u), by_a && by_b);
                assert_int_equal(rguard__snap_limit(&r, 1u << u), by_a && by_b ? UINT64_MAX : 20);
            }
            assert_int_equal(rguard__snap_deletable(&r), allows(a, 'd') || allows(b, 'd') ? 20 : 0);
        }
    }
}

TEST(the_records_never_run_out)
{
    struct rguard_snapshot_records r = {0};
    for (uint64_t base = 1000; base >= 100; base -= 100) {
        for (unsigned v = 1; v < V(VERDICTS); v++) {
            rguard__snap_judge(&r, base + v, v);
        }
    }
    rguard__snap_forget_loads(&r);
    for (unsigned v = 1; v < V(VERDICTS); v++) {
        assert_int_equal(rguard__snap_with(&r, v), allows(v, 'l') ? 100 + v : 0);
    }
}

TEST(only_a_read_error_gets_a_second_try)
{
    struct rguard_snapshot_records r = {0};
    for (unsigned tries = 1; tries <= 2; tries++) {
        rguard__snap_judge_load(&r, 30, V(DAMAGED), -EIO);
        assert_int_equal(rguard__snap_may(&r, 30, RGUARD_USE_LOAD), tries == 1);
        assert_true(rguard__snap_search_goes_on(&r, 30));
    }
    rguard__snap_judge_load(&r, 20, V(REFUSED), -EINVAL);
    assert_int_equal(rguard__snap_limit(&r, RGUARD_USE_LOAD), 20);
    rguard__snap_judge_load(&r, 10, V(DAMAGED), -EIO);
    rguard__snap_judge_load(&r, 10, V(SOUND), -ENOMEM);
    assert_false(rguard__snap_search_goes_on(&r, 10));
}

TEST(a_verdict_on_the_empty_state_reaches_all_snapshots)
{
    struct rguard_snapshot_records r = {0};
    rguard__snap_judge(&r, 0, V(DISTRUSTED));
    assert_true(rguard__snap_any(&r, V(DISTRUSTED)));
    assert_int_equal(rguard__snap_limit(&r, RGUARD_USE_LOAD), 0);
    assert_int_equal(rguard__snap_deletable(&r), 1);
}

TEST(another_round_leaves_an_unsupported_snapshot_out)
{
    struct rguard_snapshot_records r = {0};
    rguard__snap_judge(&r, 30, V(UNSUPPORTED));
    rguard__snap_judge(&r, 20, V(REFUSED));
    rguard__snap_retry_loads(&r);
    assert_int_equal(rguard__snap_limit(&r, RGUARD_USE_LOAD), 30);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
