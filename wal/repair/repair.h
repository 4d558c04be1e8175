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

/* Repairs every extent that waits for no record, in a log that has just been adopted with its
 * damage. Records in the journal count as received. */
int rguard__wal_repair_damaged(rguard_wal *w);
/* Repairs every extent that the scrubber has found and that waits for no record. */
int rguard__wal_repair_online(rguard_wal *w);

/* Returns true if @f can be repaired, and has every record that it is known to need. */
bool rguard__wal_has_all_records(const struct wal_fault *f);

/* ---- repair_write.c ---- */

/* A patch is the batch that a repair writes into one piece of a damaged extent. */
struct wal_patch
{
    const struct wal_piece *piece;
    uint8_t *buf;
    struct wal_batch_header h;
    /* The patch holds the `n` records of the fault from position `from` on. */
    size_t from, n;
};

/* Returns true if the records of @f fit into its extent. */
bool rguard__wal_all_fit(const struct wal_fault *f);
/* Builds a patch for each piece of @f. The caller frees the patches' buffers, also after an error.
 * RGUARD_ECHECKSUM and RGUARD_ETOOBIG mean that the records are not those that were in the
 * extent. */
int rguard__wal_build(rguard_wal *w, const struct wal_fault *f, struct wal_patch patches[2]);

/* Writes the patches over @f through the journal, or zeros if @f is stray batches. On 0 the fault
 * is repaired. */
int rguard__wal_rewrite(rguard_wal *w, struct wal_fault *f, const struct wal_patch patches[2]);

/* Repairs the complete known batches that lie close together in runs, with one journal commit for
 * each run. Other faults are left alone. */
int rguard__wal_repair_runs(rguard_wal *w);

/* ---- quarantine.c ---- */

/* Copies @segment from @lsn on, and the @n segments with the numbers in @others, to the new file
 * "<stem><lsn>". The copy is durable on return. */
int rguard__wal_quarantine(rguard_wal *w, const char *stem, const struct wal_segment *segment,
                           uint64_t lsn, const uint64_t *others, size_t n);

#endif
