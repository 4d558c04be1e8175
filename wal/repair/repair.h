/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_REPAIR_REPAIR_H
#define RGUARD_WAL_REPAIR_REPAIR_H

/* The room repair: making a damaged log whole. With a peer's records, or with nobody's where none
 * is missing (repair.c); with a snapshot (cover.c); with new metadata (renew.c); or by giving up
 * what lies behind the damage (drop_tail.c). scrub.c looks for damage while the log is in use.
 *
 * rguard_wal_open() is here as well, above recovery, because an open may end in a repair. */
#include "wal/recovery/recovery.h"
#include "wal/repair/member.h"

/* ---- open.c: the public call on any disk, which it takes over in any case ---- */

int rguard__wal_open_disk(struct rguard_disk *disk, const struct rguard_wal_options *options,
                          rguard_wal **out, struct rguard_wal_report *report);

/* ---- repair.c: mending every place for which no record has to come ---- */

/* In a log that has just been adopted with its damage. */
int rguard__wal_mend_damaged(rguard_wal *w);
/* Among those that the scrubber has found. */
int rguard__wal_mend_in_use(rguard_wal *w);

/* ---- collect.c ---- */

/* @f can be repaired, and has every record that it is known to need. */
bool rguard__wal_collected(const struct wal_fault *f);

/* ---- build.c ---- */

/* The batch for one piece of a damaged place. */
struct wal_patch
{
    const struct wal_piece *piece;
    uint8_t *buf;
    struct wal_batch_header h;
    size_t from, n; /* records of the fault that are in it */
};

/* The records of @f have room in its place. */
bool rguard__wal_all_fit(const struct wal_fault *f);
/* A patch for each piece of @f; the caller frees their buffers in any case. RGUARD_ECHECKSUM,
 * RGUARD_ETOOBIG: these are not the records that stood there. */
int rguard__wal_build(rguard_wal *w, const struct wal_fault *f, struct wal_patch patches[2]);

/* ---- rewrite.c ---- */

/* Writes the patches over @f, or zeros over strays. 0: the place is whole. */
int rguard__wal_rewrite(rguard_wal *w, struct wal_fault *f, const struct wal_patch patches[2]);

/* ---- run.c ---- */

int rguard__wal_mend_runs(rguard_wal *w);

/* ---- quarantine.c ---- */

/* Copies what lies at @lsn of @segment and behind it, and the @n segments named in @others. */
int rguard__wal_quarantine(rguard_wal *w, const char *stem, const struct wal_segment *segment,
                           uint64_t lsn, const uint64_t *others, size_t n);
#define WAL_COPY_TO_KEEP "quarantine-"
#define WAL_COPY_OF_TAIL "quarantine-tail-" /* the next re-sync removes it */

#endif
