/* SPDX-License-Identifier: Apache-2.0 */
/* The in-memory index: one 32-byte locator for each record, in index order and without gaps.
 *
 *     dir     | . | . | a | b | c | . | . | . |      a ring of 2^k pointers
 *                       |   |   |
 *                       v   v   v
 *     chunks  [  ..first....][.........][...n   ]    1024 locators each
 *
 * Space is reserved when an append is queued, so that nothing can fail once its bytes are on disk.
 * The index grows by a chunk and never copies locators, so an append that finds the index full
 * waits for one malloc, however long the log is. A chunk whose records were dropped is reused at
 * the other end. */
#include "wal/log/index.h"
#include "guard/support/testing.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#define CHUNK ((size_t)1024) /* A chunk has this many locators, in 32 KiB. */
/* Before more chunks than this (128 MiB) are added at once, one trial malloc() checks that the
 * memory exists. */
#define AT_ONCE 4096u

static struct wal_locator **dir_slot(const struct wal_index *ix, size_t chunk)
{
    RGUARD_TEST_ASSERT(ix->dir_size > 0 && (ix->dir_size & (ix->dir_size - 1)) == 0);
    return &ix->dir[(ix->front + chunk) & (ix->dir_size - 1)];
}

static struct wal_locator *slot(const struct wal_index *ix, size_t i)
{
    RGUARD_TEST_ASSERT(ix->skip + i < ix->chunks * CHUNK);
    i += ix->skip;
    return *dir_slot(ix, i / CHUNK) + i % CHUNK;
}

static int grow_dir(struct wal_index *ix, size_t chunks)
{
    size_t want = ix->dir_size == 0 ? 16 : ix->dir_size;
    while (want < chunks) {
        want *= 2;
    }
    if (want == ix->dir_size) {
        return 0;
    }
    struct wal_locator **dir = malloc(want * sizeof *dir);
    if (dir == NULL) {
        return -ENOMEM;
    }
    for (size_t i = 0; i < ix->chunks; i++) {
        dir[i] = *dir_slot(ix, i);
    }
    free(ix->dir);
    ix->dir = dir;
    ix->dir_size = want;
    ix->front = 0;
    return 0;
}

int rguard__wal_index_reserve(struct wal_index *ix, size_t n)
{
    if (n > SIZE_MAX / 4 / sizeof(struct wal_locator) - ix->n) {
        return -ENOMEM;
    }
    size_t chunks = (ix->skip + ix->n + n + CHUNK - 1) / CHUNK;
    if (chunks <= ix->chunks) {
        return 0;
    }
    if (chunks - ix->chunks > AT_ONCE) {
        /* So large a number may come from a damaged header. No memory is touched until one malloc
         * has shown that all of it can be had. */
        void *all = malloc((chunks - ix->chunks) * CHUNK * sizeof(struct wal_locator));
        if (all == NULL) {
            return -ENOMEM;
        }
        free(all);
    }
    int rc = grow_dir(ix, chunks);
    while (rc == 0 && ix->chunks < chunks) {
        struct wal_locator *chunk = malloc(CHUNK * sizeof *chunk);
        if (chunk == NULL) {
            return -ENOMEM;
        }
        *dir_slot(ix, ix->chunks) = chunk;
        ix->chunks++;
    }
    return rc;
}

struct wal_locator *rguard__wal_index_push(struct wal_index *ix)
{
    RGUARD_ASSERT(ix->skip + ix->n < ix->chunks * CHUNK);
    return slot(ix, ix->n++);
}

void rguard__wal_index_clear(struct wal_index *ix, uint64_t next)
{
    /* `skip` stays as it is, because reserved space is counted from there. */
    ix->n = 0;
    ix->first = next;
}

void rguard__wal_index_drop_from(struct wal_index *ix, uint64_t from)
{
    if (from <= ix->first) {
        rguard__wal_index_clear(ix, from);
    } else if (from - ix->first < ix->n) {
        ix->n = (size_t)(from - ix->first);
    }
}

/* Drops the first @n locators. Emptied chunks move to after the last one, so that no reserved space
 * is lost. */
static void advance(struct wal_index *ix, size_t n)
{
    RGUARD_ASSERT(n < ix->n);
    ix->skip += n;
    ix->n -= n;
    for (; ix->skip >= CHUNK; ix->skip -= CHUNK) {
        struct wal_locator *chunk = *dir_slot(ix, 0);
        *dir_slot(ix, ix->chunks) = chunk;
        ix->front = (ix->front + 1) & (ix->dir_size - 1);
    }
}

void rguard__wal_index_drop_upto(struct wal_index *ix, uint64_t upto)
{
    if (upto < ix->first) {
        return;
    }
    uint64_t drop = upto - ix->first + 1;
    if (drop >= ix->n) {
        rguard__wal_index_clear(ix, upto + 1);
        return;
    }
    advance(ix, (size_t)drop);
    ix->first += drop;
}

struct wal_locator *rguard__wal_index_get(const struct wal_index *ix, uint64_t index)
{
    if (index < ix->first || index - ix->first >= ix->n) {
        return NULL;
    }
    return slot(ix, (size_t)(index - ix->first));
}

void rguard__wal_index_free(struct wal_index *ix)
{
    for (size_t i = 0; i < ix->chunks; i++) {
        free(*dir_slot(ix, i));
    }
    free(ix->dir);
    memset(ix, 0, sizeof *ix);
}
