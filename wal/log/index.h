/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_LOG_INDEX_H
#define RGUARD_WAL_LOG_INDEX_H

/* The in-memory index says, for every record of the log, what it is and where its data is on
 * disk. */
#include "wal/log/format.h"

/* A locator is the in-memory description of one record of the log, with the position of its data on
 * disk. */
struct wal_locator
{
    uint64_t term;
    /* The byte offset in the log (LSN) of the record's data, or 0 if it is not known. */
    uint64_t lsn;
    uint32_t len;
    uint32_t crc;
    uint32_t type;
    /* If the record is damaged, the position of its damaged extent in the log's list of faults,
     * counted from 1. It is 0 if the record is intact. */
    uint32_t fault;
};

/* Returns the locator of the record that @row describes in the batch at @batch_lsn. */
static inline struct wal_locator locate(const struct wal_table_row *row, uint64_t batch_lsn)
{
    return (struct wal_locator){row->term, batch_lsn + row->offset, row->len, row->crc, row->type,
                                0};
}

/* The in-memory index holds one struct wal_locator for each of the records `first` to `first + n -
 * 1`, in chunks of 1024. index.c has a picture. */
struct wal_index
{
    /* A ring of `dir_size` pointers to the chunks of locators. `dir_size` is a power of two. */
    struct wal_locator **dir;
    size_t dir_size;
    /* The position of the first chunk in `dir`. */
    size_t front;
    /* The number of chunks that are allocated. */
    size_t chunks;
    /* The number of unused locators in the first chunk, before the one for `first`. */
    size_t skip;
    size_t n;
    uint64_t first;
};

/* Allocates space for @n more locators, so that as many pushes cannot fail. */
int rguard__wal_index_reserve(struct wal_index *ix, size_t n);
/* Appends a locator, for which space must have been reserved, and returns it to be filled. */
struct wal_locator *rguard__wal_index_push(struct wal_index *ix);
/* Empties the index. The locator that is pushed next is for the record with the Raft index
 * @next. */
void rguard__wal_index_clear(struct wal_index *ix, uint64_t next);
/* Drops the locators of the records from @from on. */
void rguard__wal_index_drop_from(struct wal_index *ix, uint64_t from);
/* Drops the locators of the records up to and including @upto. */
void rguard__wal_index_drop_upto(struct wal_index *ix, uint64_t upto);
/* Returns the locator of record @index, or NULL if there is no such record. */
struct wal_locator *rguard__wal_index_get(const struct wal_index *ix, uint64_t index);
/* Frees the memory of @ix, and leaves it empty. */
void rguard__wal_index_free(struct wal_index *ix);

#endif
