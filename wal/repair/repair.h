/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_REPAIR_REPAIR_H
#define RGUARD_WAL_REPAIR_REPAIR_H

/* The module repair makes a damaged log intact. It rewrites damaged batches, with a peer's records
 * if any are missing (repair.c). Without a peer it drops what a snapshot covers, writes new
 * metadata, or drops everything from the first damage on (drop.c). scrub.c looks for damage while
 * the log is in use.
 *
 * rguard_wal_open() is in this module too, above recovery, because an open may end in a repair. */
#include "wal/recovery/recovery.h"
#include "wal/repair/member.h"

/* ---- open.c ---- */

/* Does the work of rguard_wal_open() on any disk, without taking the lock. It takes ownership of
 * @disk, also when it fails. */
int rguard__wal_open_disk(struct rguard_disk *disk, const struct rguard_wal_options *options,
                          rguard_wal **out, struct rguard_wal_report *report);

/* ---- repair.c ---- */

/* Repairs every damaged extent that needs no further record from a peer, in a log that has just
 * been opened with its damage. Records in the repair journal count as received. */
int rguard__wal_repair_damaged(rguard_wal *w);
/* Repairs every damaged extent that the scrubber has found and that needs no further record from a
 * peer. */
int rguard__wal_repair_online(rguard_wal *w);

/* Returns true if @f can be repaired, and has every record that it is known to need. */
bool rguard__wal_has_all_records(const struct wal_fault *f);

/* ---- repair_write.c ---- */

/* A patch is the batch that a repair writes over a damaged extent, or over the part of it that lies
 * in one segment. */
struct wal_patch
{
    const struct wal_piece *piece;
    uint8_t *buf;
    struct wal_batch_header h;
    /* The patch holds `n` records of its struct wal_fault, from records[from] on. */
    size_t from, n;
};

/* Returns true if the records of @f fit into its extent. */
bool rguard__wal_all_fit(const struct wal_fault *f);
/* Builds the batches that replace the damaged extent @f, one for each segment that it touches. The
 * caller frees the patches' buffers, also after an error. RGUARD_ECHECKSUM and RGUARD_ETOOBIG mean
 * that the records are not those that were in the extent. */
int rguard__wal_build(rguard_wal *w, const struct wal_fault *f, struct wal_patch patches[2]);

/* Writes the @patches over the damaged extent @f, atomically through the repair journal. If @f is
 * only misdirected batches after the end of the log, it writes zeros instead. On 0 the fault is
 * repaired. */
int rguard__wal_rewrite(rguard_wal *w, struct wal_fault *f, const struct wal_patch patches[2]);

/* Repairs the damaged batches whose header has survived and whose records are all at hand. Those
 * within 1 MiB of a segment are written together, with one commit of the repair journal. Other
 * faults are left alone. */
int rguard__wal_repair_runs(rguard_wal *w);

/* ---- quarantine.c ---- */

/* Copies @segment from @lsn on, and the @n segments with the numbers in @others, to the new file
 * "<stem><lsn>". The copy is durable on return. */
int rguard__wal_quarantine(rguard_wal *w, const char *stem, const struct wal_segment *segment,
                           uint64_t lsn, const uint64_t *others, size_t n);

#endif
