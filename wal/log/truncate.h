/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_TRUNCATE_H
#define RGUARD_WAL_TRUNCATE_H

#include <raftguard/wal.h>

/* Works as rguard_wal_truncate_prefix(), but flushes only if the record @upto_index or a truncation
 * is still queued. So an event loop does not wait for the appends of a busy log. */
int rguard__wal_compact(rguard_wal *w, uint64_t upto_index);
/* Returns how many bytes lie on the disk from record @from, or the first one, to record @to, padding
 * included. It returns 0 if that is not known, as in a log that groups share. */
uint64_t rguard__wal_distance(const rguard_wal *w, uint64_t from, uint64_t to);

#endif
