/* SPDX-License-Identifier: Apache-2.0 */
/* This test tries the choice of a stamp's time (protocol/clock.c) on all small sets of clocks. */
#include "raftlog/protocol/clock.h"

#include <sys/param.h>

#include "unit.h"

enum { MOST_VOTERS = 6, TIMES = 3 };

/* Returns the latest time that a majority of the @n @clocks have reached. */
static int64_t reached(const int64_t *clocks, unsigned n)
{
    int64_t latest = 0;
    for (unsigned i = 0; i < n; i++) {
        unsigned have_reached = 0;
        for (unsigned k = 0; k < n; k++) {
            have_reached += clocks[k] >= clocks[i];
        }
        latest = have_reached > n / 2 ? MAX(latest, clocks[i]) : latest;
    }
    return latest;
}

/* Checks the range for the first @known of so many @voters, whose clocks are the digits of @number. */
static void check(unsigned voters, unsigned known, unsigned number)
{
    int64_t clocks[MOST_VOTERS], behind[MOST_VOTERS], ahead[MOST_VOTERS];
    struct rguard_clock_range range;
    for (unsigned i = 0; i < voters; i++, number /= TIMES) {
        clocks[i] = 1 + number % TIMES;
        behind[i] = i < known ? clocks[i] : 0;
        ahead[i] = i < known ? clocks[i] : TIMES + 1;
    }
    assert_int_equal(rguard__majority_clock(clocks, known, voters, &range), known > voters / 2);
    if (known > voters / 2) {
        assert_int_equal(range.least, reached(behind, voters));
        assert_int_equal(range.most, reached(ahead, voters));
    }
}

TEST(the_range_holds_whatever_the_unknown_clocks_show)
{
    for (unsigned voters = 1, sets = TIMES; voters <= MOST_VOTERS; voters++, sets *= TIMES) {
        for (unsigned known = 0; known <= voters; known++) {
            for (unsigned number = 0; number < sets; number++) {
                check(voters, known, number);
            }
        }
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
