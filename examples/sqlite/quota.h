/* SPDX-License-Identifier: Apache-2.0 */
#ifndef SQL_QUOTA_H
#define SQL_QUOTA_H

#include <sqlite3.h>
#include <stdint.h>

enum sql_memory {
    SQL_MEMORY_ENOUGH,
    /* SQLite has asked for more than the limit, and was interrupted. */
    SQL_MEMORY_OVER_LIMIT,
    /* The machine has refused an allocation, which says nothing about other replicas. */
    SQL_MEMORY_EXHAUSTED
};

/* Wraps SQLite's allocator. Call it before any other use of SQLite. Returns a result of SQLite. */
int sql_memory_init(void);

/* From now on, this thread may hold @bytes more of SQLite's memory, or else @db is interrupted. The
 * growth of the block @image, which holds the database, is not counted. No allocation is refused until well
 * beyond @most bytes. */
void sql_memory_limit(sqlite3 *db, const void *image, int64_t bytes, int64_t most);

/* Ends the limit, and returns what has happened under it. */
enum sql_memory sql_memory_unlimit(void);

/* Returns how many bytes this thread has allocated under the present limit, freed ones included. */
int64_t sql_memory_allocated(void);

#endif
