/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TESTING_H
#define RGUARD_TESTING_H

/* Test switches and assertions. This header is not installed.
 *
 * RGUARD_TEST_OFF(name) is true when a test has turned off the detector or workaround of that name,
 * to show what it prevents. Switches exist only in builds with -DRGUARD_TESTING (build/testing/);
 * elsewhere the expression is the constant 0 and no environment variable is read.
 *
 *     RGUARD_TEST_OFF="guard_pages,double_free,d13" program ...
 *
 * Switches are for detectors, for planted bugs that an oracle must find, for workarounds of
 * libraft's defects, and for rules that have a model in tests/model. A few only set up a situation
 * for a test. An ordinary fix has a test and no switch.
 *
 * Using the macro with a string literal is all it takes to add a switch: the build collects the
 * names from the sources (tests/lib/switches.sh prints them). A process that finds any other name
 * in the variable says so and exits with 64. `make mutants` checks that some test fails without
 * each detector. */
#ifdef RGUARD_TESTING
int rguard__test_off(const char *name);
#define RGUARD_TEST_OFF(name) rguard__test_off("" name)
#else
#define RGUARD_TEST_OFF(name) 0
#endif

/* Asserts an invariant of the library's own state, in every build. Bad input never asserts.
 * A failure prints the file, the line and the expression with write(2) and aborts, so signal
 * handlers may use it. */
#define RGUARD_ASSERT(expr) ((expr) ? (void)0 : rguard__assert_failed(__FILE__, __LINE__, #expr))

/* Asserts an invariant in test builds only, where the simulator checks it at every step. It is for
 * checks that cost more than a few instructions. Other builds compile @expr but do not run it. */
#ifdef RGUARD_TESTING
#define RGUARD_TEST_ASSERT(expr) RGUARD_ASSERT(expr)
#else
#define RGUARD_TEST_ASSERT(expr) ((void)(0 && (expr)))
#endif

/* Prints a failed assertion to standard error and aborts. It is async-signal-safe. */
__attribute__((noreturn)) void rguard__assert_failed(const char *file, int line, const char *expr);

#endif
