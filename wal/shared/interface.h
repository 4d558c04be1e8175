/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SHARED_H
#define RGUARD_SHARED_H

#include <raftguard/wal.h>

/* The logs of many Raft groups (group logs) inside one real log (the shared log), so that one
 * durable write serves all groups. The header is not installed.
 *
 * A group log is an rguard_wal. It takes the calls of wal.h, and exchanges records with peers like
 * any other (repair/member.h). These calls behave differently:
 *  - rguard_wal_faults() lists nothing, and rguard_wal_repair_put() and the scrub are not for it.
 *  - rguard_wal_meta_set() only queues the write. The group must send nothing until
 *    rguard__shared_durable() has reached rguard__group_log_vote_index().
 *  - rguard_wal_truncate_prefix() only queues, too, and rguard_wal_hold() does nothing.
 *  - rguard_wal_process() only runs the group's callbacks; rguard__shared_process() writes.
 *  - rguard__wal_repair_offered() and rguard_wal_cover() only queue, unless it was opened damaged.
 *  - Any write that fails or is refused poisons all group logs.
 *  - Statistics and free space are those of the shared log. */

/* The shared log's max_record_bytes must exceed the longest record of a group by this many
 * bytes. */
#define RGUARD_GROUP_LOG_OVERHEAD 96u

struct rguard_shared;

/* Reads @shared_log and finds the group logs in it; it must outlive them. @wake is called when a
 * group log has callbacks to run, or is poisoned, and must not call into any log. Returns
 * RGUARD_ECORRUPT if the records are not those of group logs. A group log that lacks records is
 * damaged, and takes no append until they are put back or given up. */
int rguard__shared_open(rguard_wal *shared_log, void (*wake)(void *owner),
                        struct rguard_shared **out);
/* Flushes the shared log and frees @s, which may be NULL. No group log may be open. */
void rguard__shared_close(struct rguard_shared *s);

/* Writes the shared log and compacts it. The event loop calls this instead of
 * rguard_wal_process() on the shared log. */
void rguard__shared_process(struct rguard_shared *s);
/* Returns the milliseconds until rguard__shared_process() is due, or -1. */
int rguard__shared_timeout_ms(const struct rguard_shared *s);
/* Blocks until everything queued is durable. No callback of a group log runs. */
int rguard__shared_flush(struct rguard_shared *s);
/* Returns the index of the last durable record of the shared log. */
uint64_t rguard__shared_durable(const struct rguard_shared *s);
/* Returns 0, or the error that keeps compaction from freeing old segments. */
int rguard__shared_stuck(const struct rguard_shared *s);
/* Tells whether any group has ever had an entry. */
bool rguard__shared_has_entries(const struct rguard_shared *s);
/* Returns the lowest group id above @after that has a log, or 0 if there is none. */
uint64_t rguard__shared_next(const struct rguard_shared *s, uint64_t after);

/* Opens or creates the log of group @id, which must not be 0. @owner is passed to the wake
 * callback. Returns RGUARD_ELOCKED if that log is already open. */
int rguard__group_log_open(struct rguard_shared *s, uint64_t id, void *owner, rguard_wal **out);
/* Returns the owner with which the log of group @id was opened, or NULL if it is not open. */
void *rguard__group_log_owner(const struct rguard_shared *s, uint64_t id);
/* Returns the index of the record in the shared log that holds the group's latest term and vote. */
uint64_t rguard__group_log_vote_index(const rguard_wal *log);
/* Durably deletes the log of group @id. Returns RGUARD_ELOCKED if it is open, and 0 if it does not
 * exist. */
int rguard__group_log_delete(struct rguard_shared *s, uint64_t id);

/* ---- damage ---- */

/* Works out what is left of each group log in @damaged, which rguard__wal_open_unrepairable() has
 * opened. Nothing is written. A group whose term, vote or last index is in doubt is taken back to
 * where they were last known, and becomes a recovering member. Returns -EIO if the device has
 * failed to open a segment, because nothing has been read then. */
int rguard__shared_salvage(rguard_wal *damaged, struct rguard_shared **out);
/* Tells the salvaged @s that group @id has existed. If no record of it is left, it becomes an empty
 * recovering member. Returns 1 if the group is in doubt, 0 if not, or an error. */
int rguard__shared_expect(struct rguard_shared *s, uint64_t id);
/* Drops from the salvaged @s the first group above @after that is in doubt and was not expected,
 * because the record of its deletion is lost. Returns its id, or 0 if there is none. */
uint64_t rguard__shared_drop_deleted(struct rguard_shared *s, uint64_t after);
/* Durably writes the log of group @id, or all group logs if @id is 0, into the empty log @to.
 * Records that cannot be read are left out. */
int rguard__shared_copy(struct rguard_shared *s, uint64_t id, rguard_wal *to);
/* Makes compaction pass all records up to @index of the shared log, because some are damaged.
 * Their groups then find out which records they lack, and the front is freed when none does.
 * This pauses while the disk is nearly full. */
void rguard__shared_purge(struct rguard_shared *s, uint64_t index);
/* Makes an open group log refuse all changes, or take them again. An open allows them. */
void rguard__group_log_set_read_only(rguard_wal *log, bool read_only);
/* Durably drops the records of a group log from the first missing one after index @covered on, or
 * @all of them, and marks the group as a recovering member. Term and vote stay. */
int rguard__group_log_give_up(rguard_wal *log, bool all, uint64_t covered);

/* ---- one group alone, for tools ---- */

struct rguard_disk;

/* Opens or creates the log of group @id in @shared_log. It takes ownership of @shared_log and of
 * @also, which may be NULL: both are closed with the group log, or at once after an error. If
 * @shared_log is read-only, the group log changes only in memory. *@found tells whether it
 * existed. */
int rguard__group_log_open_alone(rguard_wal *shared_log, struct rguard_disk *also, uint64_t id,
                                 rguard_wal **out, bool *found);

#endif
