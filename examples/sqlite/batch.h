/* SPDX-License-Identifier: Apache-2.0 */
#ifndef SQL_BATCH_H
#define SQL_BATCH_H

#include <stddef.h>
#include <stdint.h>

/* Returns true if no command waits for a COMMIT. */
bool sql_batch_is_empty(void);

/* Keeps a copy of a command that has succeeded in @ns nanoseconds. Returns false, and keeps nothing,
 * if it is time to commit. */
bool sql_batch_add(const char *command, size_t len, int64_t ns);

/* Calls @run for each command that waits for a COMMIT, oldest first. Stops at the first error, and
 * returns it. */
int sql_batch_replay(int (*run)(const char *command, size_t len));

/* Forgets the waiting commands. Call it after a COMMIT, or when the database is replaced. */
void sql_batch_clear(void);

#endif
