/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_HISTORY_H
#define RGUARD_TEST_HISTORY_H

#include <stdbool.h>
#include <stddef.h>
#include <stdio.h>

/* A history records the operations of several clients on a few registers, and checks that they are
 * linearizable: that there is one order of them which respects real time, and in which every read
 * returns the value written last.
 *
 * Every value must be written only once. A register initially holds "". */

#define HISTORY_VALUE 32u /* A value has at most this many bytes, with its terminating 0. */

struct history;

/* Creates a history of at most @cap operations. More of them, or a lack of memory, abort the
 * process. */
struct history *history_new(size_t cap);
/* Frees the history, or NULL. */
void history_free(struct history *h);

/* Records the start of a write of @value, or of a read if that is NULL, and returns the operation's
 * number. A process has one operation at a time, and no more after one with an unknown outcome. Any
 * thread may call this. */
size_t history_invoke(struct history *h, unsigned process, unsigned key, const char *value);

/* history_complete() records success, with the @value that was read, or NULL for a write.
 * history_refuse() records that the operation had no effect and never will. An operation with
 * neither may take effect at any time, or never. */
void history_complete(struct history *h, size_t op, const char *value);
void history_refuse(struct history *h, size_t op);

size_t history_reads(const struct history *h); /* Returns how many reads have completed. */

/* Returns true if the history is linearizable. Otherwise @why names the conflict. */
bool history_is_linear(const struct history *h, char *why, size_t cap);

/* Prints one line for each event, as github.com/anishathalye/porcupine reads it (test_data/kv). In
 * values, every character but letters, digits and dots becomes '?'. */
void history_print(const struct history *h, FILE *out);

#endif
