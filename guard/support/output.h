/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_OUTPUT_H
#define RGUARD_GUARD_OUTPUT_H

/* Everything that the library prints on standard error while a program runs goes through these
 * functions, so that a reader which has stopped cannot stop the program. They are signal-safe, keep
 * errno, and may be called in a child (violation/child.h). */
#include <stdint.h>

#pragma GCC visibility push(hidden)

/* One output is made of at most this many strings. */
#define RGUARD__OUTPUT_WORDS 8u

/* An escaped line takes at most this many bytes with its end, which a pipe never splits. */
#define RGUARD__LINE_BYTES 4096u

/* Writes the @n strings in @words to standard error, in one piece if there is room. The lines for
 * which there is none are dropped and counted. With @waits, which is for the last lines of a
 * process, that happens only once standard error has taken nothing for a second. */
void rguard__output(const char *const words[], unsigned n, bool waits);

/* Works as rguard__output(), for text that may come from outside. It makes one line of the @words,
 * which are fewer than RGUARD__OUTPUT_WORDS: it escapes them (escape.h), and adds a newline. A line with
 * an escape in it is cut at RGUARD__LINE_BYTES. */
void rguard__output_line(const char *const words[], unsigned n, bool waits);

/* Makes all further output wait, because the process is about to end or to restart. */
void rguard__output_ending(void);

/* Returns how many lines have been dropped. */
uint64_t rguard__output_dropped(void);

#pragma GCC visibility pop

#endif
