/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_LOG_READ_H
#define RGUARD_WAL_LOG_READ_H

/* Records can be read on another thread than the log's. The log's thread looks up where they are,
 * and the other thread reads the files without touching the log. A file may be removed or reused in
 * between. The checksums then fail, so such a failure is no proof of damage. */
#include "wal/disk/interface.h"

#include <raftguard/wal.h>

/* A place says where the data of one record is on disk, and what its checksum is. */
struct rguard_wal_place
{
    uint64_t segment, offset;
    uint32_t len, crc;
};

/* Describes record @index like rguard_wal_stat(), with the same errors, and finds its place. */
int rguard__wal_locate(const rguard_wal *w, uint64_t index, struct rguard_wal_record *record,
                       struct rguard_wal_place *place);
/* Returns the directory that has the files of @w. It lasts as long as @w is open. */
struct rguard_disk *rguard__wal_files(const rguard_wal *w);
/* Reads the data at @n places into @to, one after the other, on any thread. It stops at the first
 * that cannot be read or has a wrong checksum, and returns how many came before that. */
size_t rguard__wal_read_places(struct rguard_disk *d, const struct rguard_wal_place *places,
                               size_t n, uint8_t *to);

#endif
