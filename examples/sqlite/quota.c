/* SPDX-License-Identifier: Apache-2.0 */
/* Limits the memory of one command. sqlite3_hard_heap_limit64() cannot do that alike on all
 * replicas: it also counts the spare room of the database, and a snapshot that a worker checks. */
#include "quota.h"

#include <stddef.h>

/* An interrupted statement gets this many bytes more, so that it can roll back. */
#define GRACE (16 << 20)
/* Each block counts for this many bytes more, for the heap's own bookkeeping. */
#define OVERHEAD 32

static sqlite3_mem_methods heap;

static thread_local struct limit
{
    sqlite3 *db; /* This is NULL while there is no limit. */
    const void *image;
    int64_t left, grace, allocated;
    enum sql_memory state;
} limit;

void sql_memory_limit(sqlite3 *db, const void *image, int64_t bytes, int64_t most)
{
    limit = (struct limit){.db = db, .image = image, .left = bytes, .grace = most - bytes + GRACE};
}

enum sql_memory sql_memory_unlimit(void)
{
    limit.db = NULL;
    return limit.state;
}

int64_t sql_memory_allocated(void)
{
    return limit.allocated;
}

static int64_t cost_of(void *block)
{
    return limit.db != NULL && block != NULL ? (int64_t)heap.xSize(block) + OVERHEAD : 0;
}

static bool may_take(int64_t bytes)
{
    if (limit.db == NULL || bytes <= limit.left) {
        return true;
    }
    limit.state = limit.state == SQL_MEMORY_ENOUGH ? SQL_MEMORY_OVER_LIMIT : limit.state;
    sqlite3_interrupt(limit.db);
    return bytes <= limit.left + limit.grace;
}

/* Counts @block, which takes the place of one that has cost @replaced bytes, and returns it. */
static void *count(void *block, int64_t replaced)
{
    if (block != NULL) {
        const int64_t cost = cost_of(block);
        limit.left -= cost - replaced;
        limit.allocated += cost;
    } else {
        limit.state = SQL_MEMORY_EXHAUSTED;
    }
    return block;
}

static void *allocate(int bytes)
{
    return may_take(bytes) ? count(heap.xMalloc(heap.xRoundup(bytes)), 0) : NULL;
}

static void *resize(void *block, int bytes)
{
    if (block == limit.image) {
        limit.image = block = heap.xRealloc(block, bytes);
        return count(block, cost_of(block));
    }
    const int64_t before = cost_of(block);
    return may_take(bytes - before) ? count(heap.xRealloc(block, bytes), before) : NULL;
}

static void release(void *block)
{
    limit.left += cost_of(block);
    heap.xFree(block);
}

int sql_memory_init(void)
{
    int rc = sqlite3_config(SQLITE_CONFIG_GETMALLOC, &heap);
    sqlite3_mem_methods counted = heap;
    counted.xMalloc = allocate;
    counted.xRealloc = resize;
    counted.xFree = release;
    rc = rc == SQLITE_OK ? sqlite3_config(SQLITE_CONFIG_MALLOC, &counted) : rc;
    /* SQLite's own count is not needed, and takes a lock for each block. */
    return rc == SQLITE_OK ? sqlite3_config(SQLITE_CONFIG_MEMSTATUS, 0) : rc;
}
