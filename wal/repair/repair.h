/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_REPAIR_REPAIR_H
#define RGUARD_WAL_REPAIR_REPAIR_H

/* The room repair: making a damaged log whole. With a peer's records, or with nobody's where none
 * is missing (repair.c); with a snapshot (cover.c); with new metadata (renew.c); or by giving up
 * what lies behind the damage (drop_tail.c). scrub.c looks for damage while the log is in use.
 *
 * rguard_wal_open() is here as well, above recovery, because an open may end in a repair. */
#include "wal/recovery/recovery.h"

/* ---- open.c, drop_tail.c: the public calls on any disk, which they take over in any case ---- */

int rguard__wal_open_disk(struct rguard_disk *disk, const struct rguard_wal_options *options,
                          rguard_wal **out, struct rguard_wal_report *report);
int rguard__wal_drop_tail_disk(struct rguard_disk *disk, const struct rguard_wal_options *options,
                               bool accept, struct rguard_wal_report *report);

/* ---- repair.c: mending every place for which no record has to come ---- */

/* In a log that has just been adopted with its damage. */
int rguard__wal_mend_damaged(rguard_wal *w);
/* Among those that the scrubber has found. */
int rguard__wal_mend_in_use(rguard_wal *w);

/* ---- quarantine.c ---- */

/* Copies what lies at @lsn of @segment and behind it, and the @n segments named in @others. */
int rguard__wal_quarantine(rguard_wal *w, const struct wal_segment *segment, uint64_t lsn,
                           const uint64_t *others, size_t n);

#endif
