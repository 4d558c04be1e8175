/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_REPAIR_MEMBER_H
#define RGUARD_WAL_REPAIR_MEMBER_H

/* What a cluster member does with its log beyond wal.h: it exchanges records with its peers, and
 * gives up a log that they cannot repair. The header is not installed. */
#include <raftguard/wal.h>

#include "wal/disk/interface.h"

/* ---- peer.c, repair.c ---- */

/* Notes that the owner has been busy for @ns. A write that is found complete at the next look may have
 * ended before that, so this time does not count in rguard_wal_stats.write_ns. */
void rguard__wal_excuse(rguard_wal *w, uint64_t ns);

/* A request to a peer for the missing record @index. @anchor is the first record at or after it
 * whose term is still readable, and @term is that term. By Raft's Log Matching property (section
 * 5.3), any log whose record @anchor has @term holds the right record at @index. */
struct rguard_want
{
    uint64_t index, anchor, term;
};

/* A summary of the unrepaired damage in a log. */
struct rguard_damage_summary
{
    /* The number of damaged extents, and of the records that peers have to supply. */
    size_t extents, records;
    /* The number of extents that were damaged when the log was opened. */
    size_t at_open;
    /* The highest index that a peer has to supply, or 0 if none is known. */
    uint64_t last;
    /* True if the log would not be intact even if peers supplied all those records. */
    bool unrepairable;
};

/* Returns the summary of the unrepaired damage in @w. */
struct rguard_damage_summary rguard__wal_damage(const rguard_wal *w);
/* Returns true if record @index is damaged, and no peer has supplied it yet. */
bool rguard__wal_misses(const rguard_wal *w, uint64_t index);
/* Fills @out with up to @cap requests for missing records, from index @from on. Returns their
 * number. */
size_t rguard__wal_wants(const rguard_wal *w, uint64_t from, struct rguard_want *out, size_t cap);
/* Returns true if this log's record at want.index is provably the one that a peer asks for, because
 * this log has the term want.term at want.anchor. */
bool rguard__wal_matches(const rguard_wal *w, struct rguard_want want);
/* Returns the term of record @index, even if it is damaged or is the last one that was compacted
 * away. Returns 0 if the term is not known. */
uint64_t rguard__wal_term(const rguard_wal *w, uint64_t index);
/* Accepts a peer's copy of a damaged record, like rguard_wal_repair_put(), but only into memory.
 * The peer must have confirmed, with rguard__wal_matches(), that it has the right record. This is
 * cheaper when many records are missing. */
int rguard__wal_offer(rguard_wal *w, const struct rguard_wal_record *record, uint64_t prev_term);
/* Repairs on disk every damaged extent whose missing records rguard__wal_offer() has all
 * received. */
int rguard__wal_repair_offered(rguard_wal *w);

/* ---- scrub.c ---- */

/* Has the scrubber's pass end where the log ends now, unless it has an end already. Otherwise it never
 * ends while the log grows faster than it is read. Returns how many bytes the log has. */
uint64_t rguard__wal_scrub_bound(rguard_wal *w);
/* Returns how many bytes of batches the scrubber has read. A step reads whole batches, so it may
 * read many more than it was asked to. */
uint64_t rguard__wal_scrub_bytes(const rguard_wal *w);
/* Moves the scrubber past the segment whose missing file has made rguard_wal_scrub_step() fail with
 * -ENOENT. Returns that segment's number. Returns 0 and skips nothing if the scrubber is in no
 * segment, or in the one that is being written. */
uint64_t rguard__wal_scrub_skip(rguard_wal *w);
/* Has the scrubber go on with the segment that holds record @index, unless it is there already. */
void rguard__wal_scrub_at(rguard_wal *w, uint64_t index);
/* Returns true if the file of the current segment has been deleted, so that a restart would not
 * find what is appended now. */
bool rguard__wal_is_unlinked(const rguard_wal *w);

/* Verifies the file `meta`, and rewrites it from memory if it is damaged. Returns 1 if it was
 * rewritten, and otherwise 0 or an error. */
int rguard__wal_scrub_meta(rguard_wal *w);

/* ---- live_read.c ---- */

/* Takes the view of @dir on which rguard__wal_open_live() opens the log. @dir need not have one. */
int rguard__disk_live(const char *dir, const char *also, struct rguard_disk **out);

/* ---- resync.c, drop.c: a function that is given a disk owns it, also if it fails ---- */

/* Opens whatever is left of an unrepairable log, read-only. The handle holds the lock of @dir,
 * unless that is NULL. */
int rguard__wal_open_unrepairable(struct rguard_disk *disk, const char *dir,
                                  const struct rguard_wal_options *options, rguard_wal **out);
/* Returns true if the term and vote of the unrepairable log @old are lost or stale. */
bool rguard__wal_has_lost_vote(const rguard_wal *old);
/* Removes the files that an earlier re-sync has put into quarantine, unless that re-sync is
 * unfinished. */
int rguard__wal_clear_quarantine(const rguard_wal *old);
/* Does the work of rguard_wal_drop_tail() on any disk. */
int rguard__wal_drop_tail_disk(struct rguard_disk *disk, const struct rguard_wal_options *options,
                               bool accept, struct rguard_wal_report *report);
/* Drops the log from its first damage on, so that the leader, which has all of it, can send it
 * again (a re-sync). The dropped bytes are kept in a quarantine file until the next re-sync. */
int rguard__wal_give_up_tail(struct rguard_disk *disk, const struct rguard_wal_options *options);
/* Moves the log and the snapshots into quarantine, and creates an empty log that marks the node as
 * a member of @cluster that has lost data (a recovering member). The new log has the term and vote
 * of @old. If those are lost, its term is at least @term, and its vote in that term counts as
 * cast. */
int rguard__wal_start_over(struct rguard_disk *disk, const struct rguard_wal_options *options,
                           const rguard_wal *old, uint64_t cluster, uint64_t term);

/* An inspection judges the records from the index @first on while the open reads them, so that its
 * caller need not read them again for that. @passes may be NULL, and may get earlier records too. */
struct rguard_wal_inspection
{
    bool (*passes)(const void *user, uint32_t type, const void *data, size_t len);
    const void *user;
    uint64_t first;
};

/* Works like rguard_wal_open(), with the inspection @in. */
int rguard__wal_open_inspecting(const char *dir, const struct rguard_wal_options *options,
                                struct rguard_wal_inspection in, rguard_wal **out,
                                struct rguard_wal_report *report);
/* Tells whether record @index has passed the inspection of the open. None has if any has failed it,
 * or if the log was damaged. */
bool rguard__wal_has_passed(const rguard_wal *w, uint64_t index);

/* Returns true, once, after the log has gone on in spite of an I/O error in its file `meta`. */
bool rguard__wal_has_survived_error(rguard_wal *w);

#endif
