/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_REPAIR_MEMBER_H
#define RGUARD_WAL_REPAIR_MEMBER_H

/* What a member of a cluster does to its log beyond wal.h: it trades records with its peers, and
 * gives up what they cannot mend. Not installed. */
#include <raftguard/disk.h>
#include <raftguard/wal.h>

/* ---- trade.c, repair.c ---- */

/* A record that is missing. A log whose record @anchor is of @term has the same one (Raft 5.3). */
struct rguard_want
{
    uint64_t index, anchor, term;
};

struct rguard_lack
{
    size_t places, records;
    size_t at_open; /* places that were damaged then */
    uint64_t last;  /* of those records */
    bool hopeless;  /* not all would be well if they came */
};

struct rguard_lack rguard__wal_lack(const rguard_wal *w);
bool rguard__wal_misses(const rguard_wal *w, uint64_t index);
/* Up to @cap of them, from index @from on. */
size_t rguard__wal_wants(const rguard_wal *w, uint64_t from, struct rguard_want *out, size_t cap);
/* Is this log's record the one that is wanted? */
bool rguard__wal_matches(const rguard_wal *w, struct rguard_want want);
/* Also of a damaged record, and of the base; 0: not known. */
uint64_t rguard__wal_term(const rguard_wal *w, uint64_t index);
/* rguard_wal_repair_put() in two halves, for many records of a log that matches. The first only
 * keeps one in memory. */
int rguard__wal_offer(rguard_wal *w, const struct rguard_wal_record *record, uint64_t prev_term);
int rguard__wal_mend_offered(rguard_wal *w);

/* ---- scrub.c ---- */

/* After a step has ended with -ENOENT: the scrub goes on behind the segment that it was in. Returns
 * its number, or 0 for the last one. */
uint64_t rguard__wal_scrub_skip(rguard_wal *w);
/* The segment that is being written has lost its name: a restart would not find what goes there. */
bool rguard__wal_is_unlinked(const rguard_wal *w);

/* ---- scrub_meta.c ---- */

/* 1: the file was damaged, and has been written anew. Else 0 or an error. */
int rguard__wal_scrub_meta(rguard_wal *w);

/* ---- ruin.c; the disks are taken over in any case ---- */

/* A handle on whatever is left, only to be read. It holds the lock of @dir, unless that is NULL. */
int rguard__wal_open_ruin(struct rguard_disk *disk, const char *dir,
                          const struct rguard_wal_options *options, rguard_wal **out);
/* Its term and vote are lost, or old ones. */
bool rguard__wal_is_forgetful(const rguard_wal *ruin);
/* Removes what was put into quarantine earlier. */
int rguard__wal_clear_quarantine(const rguard_wal *ruin);
/* rguard_wal_drop_tail() on any disk. */
int rguard__wal_drop_tail_disk(struct rguard_disk *disk, const struct rguard_wal_options *options,
                               bool accept, struct rguard_wal_report *report);
/* The same for a re-sync: a leader has all that goes. */
int rguard__wal_give_up_tail(struct rguard_disk *disk, const struct rguard_wal_options *options);
/* Log and snapshots go into quarantine, and an empty log of a returning member of @cluster takes
 * their place. It has the ruin's term and vote; if those are lost, no vote left up to @term. */
int rguard__wal_start_over(struct rguard_disk *disk, const struct rguard_wal_options *options,
                           const rguard_wal *ruin, uint64_t cluster, uint64_t term);

#endif
