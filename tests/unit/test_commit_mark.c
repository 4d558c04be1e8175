/* SPDX-License-Identifier: Apache-2.0 */
/* Two entries conflict if and only if no log has both. */
#include "raftlog/replica/commit_mark.h"
#include "unit.h"

enum { LENGTH = 4, TERMS = 4 };

/* Tells whether some log that begins with @n entries, whose last has the term @term, goes on to have @a and @b. */
static bool some_log_has(struct rguard_log_end a, struct rguard_log_end b, uint64_t n,
                         uint64_t term)
{
    if ((n == a.index && term != a.term) || (n == b.index && term != b.term)) {
        return false;
    }
    bool has = n == LENGTH;
    for (uint64_t next = term; n < LENGTH && next <= TERMS; next++) {
        has = has || some_log_has(a, b, n + 1, next);
    }
    return has;
}

TEST(entries_conflict_only_if_no_log_has_both)
{
    for (uint64_t i = 0; i < LENGTH * TERMS; i++) {
        for (uint64_t k = 0; k < LENGTH * TERMS; k++) {
            const struct rguard_log_end a = {1 + i % TERMS, 1 + i / TERMS},
                                        b = {1 + k % TERMS, 1 + k / TERMS};
            assert_int_equal(rguard__entries_conflict(a, b), !some_log_has(a, b, 0, 1));
        }
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
