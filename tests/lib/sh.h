/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_SH_H
#define RGUARD_TEST_SH_H

#include <stddef.h>
#include <sys/types.h>

/* These helpers let a test act like a user at a shell: it runs a command, inspects its output or
 * files, and has a temporary folder. An action that fails also fails the running test. */

/* This buffer holds both output streams of the last command, or the file that was read last. */
extern char sh_output[1 << 16];

/* Runs a line of sh. Returns its exit code, or 255 if it has none. */
int sh_run(const char *fmt, ...) __attribute__((format(printf, 1, 2)));

/* Waits for a child process for at most SH_PATIENCE_S. Returns its exit code, 128 + the signal that
 * has ended it, or -1 if it still runs. */
#define SH_PATIENCE_S 30
int sh_wait(pid_t pid);

/* Reads a file into sh_output, and returns that. It is "" if there is no such file. */
const char *sh_read(const char *dir, const char *name);

/* sh_printed() fails the test unless sh_output contains @words, and sh_exited() unless the two exit
 * codes are equal. Both then show sh_output. */
void sh_printed(const char *words);
void sh_exited(int got, int expected);

/* Returns true if a case that turns off the switches in the list @off should be skipped. `make
 * mutants` sets RGUARD_TEST_FOCUS to one switch, and needs only the cases that name it. */
bool sh_is_out_of_focus(const char *off);

/* Returns how many of @n random cases a test is to run: all, or a quarter with RGUARD_TEST_BRIEF. */
unsigned long sh_share_of(unsigned long n);

/* Returns the seed that rguard-sim has reported as failed in sh_output. */
unsigned long sh_failed_seed(void);

/* Returns the folder of the tools that have RGUARD_TEST_OFF switches. */
const char *sh_testing_bin(void);

/* sh_make_dir() creates a new folder below TMPDIR. sh_remove_dir() removes a folder with its
 * contents, and returns 0 or -1. */
void sh_make_dir(char *dir, size_t cap);
int sh_remove_dir(const char *dir);

/* Returns how many names in @dir begin with @prefix. */
unsigned sh_count_names(const char *dir, const char *prefix);

#endif
