/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_LOG_INDEX_H
#define RGUARD_WAL_LOG_INDEX_H

/* The index: for every record that is part of the log, what it is and where its bytes are. */
#include "wal/log/format.h"

struct wal_locator
{
    uint64_t term;
    uint64_t lsn; /* of the data */
    uint32_t len;
    uint32_t crc;
    uint32_t type;
    uint32_t fault; /* 0: intact; else it is damaged: number of the fault, from 1 */
};

/* Of the record that @row describes in the batch at @batch_lsn. */
static inline struct wal_locator locate(const struct wal_table_row *row, uint64_t batch_lsn)
{
    return (struct wal_locator){row->term, batch_lsn + row->offset, row->len, row->crc, row->type,
                                0};
}

/* Live records first .. first + n - 1, in chunks; index.c draws it. */
struct wal_index
{
    struct wal_locator **dir; /* a ring of 2^k pointers */
    size_t dir_size;
    size_t front;  /* in dir: the first chunk */
    size_t chunks; /* that there are */
    size_t skip;   /* locators of the first chunk before `first` */
    size_t n;
    uint64_t first;
};

/* Makes room for @n more, so that as many pushes cannot fail. */
int rguard__wal_index_reserve(struct wal_index *ix, size_t n);
void rguard__wal_index_push(struct wal_index *ix, const struct wal_locator *loc);
/* Forgets every record; the one that is pushed next has the index @next. */
void rguard__wal_index_clear(struct wal_index *ix, uint64_t next);
void rguard__wal_index_drop_from(struct wal_index *ix, uint64_t from);
void rguard__wal_index_drop_upto(struct wal_index *ix, uint64_t upto);
/* NULL: no such record. */
struct wal_locator *rguard__wal_index_get(const struct wal_index *ix, uint64_t index);
void rguard__wal_index_free(struct wal_index *ix);

#endif
