/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_UNIT_H
#define RGUARD_TEST_UNIT_H

/* This header gives a test program cmocka, with cases that register themselves:
 *
 *     TEST(an_empty_log_has_no_entries)
 *     {
 *         assert_int_equal(...);
 *     }
 *
 *     TEST_WITH(an_entry_outlives_a_restart, setup, teardown)
 *     {
 *         struct fixture *f = *state;
 *         ...
 *     }
 *
 *     int main(void)
 *     {
 *         return run_all_tests(NULL, NULL);
 *     }
 *
 * The cases of a program are all in the file that has its main(), and run in the order of their
 * lines. RGUARD_TEST_ONLY picks among them by name (only.c). mutants.py knows a case by a macro at
 * the beginning of a line whose name begins with TEST, so name your own variants in that way. */
#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

/* Defines the case @name. Its body follows, and may use cmocka's `void **state`. */
#define TEST(name) TEST_WITH(name, NULL, NULL)

/* Defines a case that runs between @setup and @teardown. Either may be NULL. */
#define TEST_WITH(name, setup, teardown) \
    TEST_ADDED_BY(name, ADD_TEST(#name, name, setup, teardown, NULL))

/* Defines the function @name, which @statements add with ADD_TEST() before main() begins. A
 * function that is added several times, each with another state, is a table of cases. */
#define TEST_ADDED_BY(name, statements)                            \
    static void name(void **state);                                \
    __attribute__((constructor)) static void register_##name(void) \
    {                                                              \
        statements;                                                \
    }                                                              \
    static void name(__attribute__((unused)) void **state)

/* Adds a case that calls @function, with *state set to @first_state. main() may do that too. The
 * string @title and the state are not copied, and must last until the case has run. */
#define ADD_TEST(title, function, setup, teardown, first_state) \
    add_test_at(__LINE__, (struct CMUnitTest){title, function, setup, teardown, first_state})

enum { MAX_TESTS = 2048 };

static struct
{
    struct CMUnitTest tests[MAX_TESTS];
    int lines[MAX_TESTS];
    size_t n;
} registered;

/* Keeps the cases sorted by @line, since compilers promise no order of constructors. */
static inline void add_test_at(int line, struct CMUnitTest test)
{
    if (registered.n == MAX_TESTS) {
        fprintf(stderr, "%s: a program has at most %d cases\n", test.name, MAX_TESTS);
        abort();
    }
    size_t at = registered.n++;
    for (; at > 0 && registered.lines[at - 1] > line; at--) {
        registered.tests[at] = registered.tests[at - 1];
        registered.lines[at] = registered.lines[at - 1];
    }
    registered.tests[at] = test;
    registered.lines[at] = line;
}

/* Runs @before_all, every case, and @after_all. Either may be NULL. Returns how many cases have
 * failed. */
static inline int run_all_tests(CMFixtureFunction before_all, CMFixtureFunction after_all)
{
    return _cmocka_run_group_tests(program_invocation_short_name, registered.tests, registered.n,
                                   before_all, after_all);
}

#endif
