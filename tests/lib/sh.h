/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_SH_H
#define RGUARD_TEST_SH_H

#include <stddef.h>

/* What a test does as a user at a shell would: run a command, look at what it printed or wrote,
 * have a temporary folder. What cannot be done fails the running test. */

/* What the last command printed on both streams, or the file that was read last. */
extern char sh_output[1 << 16];

/* Runs a line of sh. Its exit code, 255 when it has none. */
int sh_run(const char *fmt, ...) __attribute__((format(printf, 1, 2)));

/* Reads a file into sh_output, and returns that; "" when there is no such file. */
const char *sh_read(const char *dir, const char *name);

/* Fail the test, and show sh_output, unless it has @words; unless the two exit codes are equal. */
void sh_printed(const char *words);
void sh_exited(int got, int expected);

/* The folder of the tools that have RGUARD_TEST_OFF switches. */
const char *sh_testing_bin(void);

/* A new folder below TMPDIR, and its end with all that is in it (0 or -1). */
void sh_make_dir(char *dir, size_t cap);
int sh_remove_dir(const char *dir);

/* How many names in @dir begin with @prefix. */
unsigned sh_count_names(const char *dir, const char *prefix);

#endif
