/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SHARED_H
#define RGUARD_SHARED_H

#include <raftguard/wal.h>

/* Many logs, the lanes, inside one real log, the trunk. One durable write serves all of them. Not
 * installed.
 *
 * A lane is an rguard_wal, and takes the calls of wal.h but those for damaged logs. What differs:
 *  - rguard_wal_meta_set() only queues. Its owner must let nothing out before
 *    rguard__shared_durable() has reached rguard__lane_promised().
 *  - rguard_wal_truncate_prefix() only queues, too; rguard_wal_hold() does nothing.
 *  - rguard_wal_process() only runs the lane's callbacks. rguard__shared_process() writes.
 *  - Any write that fails or is refused poisons all lanes.
 *  - Statistics and room are the trunk's. */

#define RGUARD_LANE_OVERHEAD 96u /* the trunk must take records that are so much longer */

struct rguard_shared;

/* Finds the lanes in @trunk, which must outlive them. @wake says that a lane has callbacks to run,
 * or is poisoned; it must not call any log. RGUARD_ECORRUPT: these are not the records of lanes. */
int rguard__shared_open(rguard_wal *trunk, void (*wake)(void *owner), struct rguard_shared **out);
/* Flushes. No lane may be open. */
void rguard__shared_close(struct rguard_shared *s);

/* In place of the trunk's rguard_wal_process() and rguard_wal_timeout_ms(). */
void rguard__shared_process(struct rguard_shared *s);
int rguard__shared_timeout_ms(const struct rguard_shared *s);
/* Blocks until all is durable. Runs no callback of a lane. */
int rguard__shared_flush(struct rguard_shared *s);
/* The last record of the trunk that is durable. */
uint64_t rguard__shared_durable(const struct rguard_shared *s);
/* 0, or the error that keeps old segments from being freed. */
int rguard__shared_stuck(const struct rguard_shared *s);
/* The lowest id above @after that has a lane; 0: none. */
uint64_t rguard__shared_next(const struct rguard_shared *s, uint64_t after);

/* Opens lane @id (not 0), or makes it. RGUARD_ELOCKED: it is open. */
int rguard__lane_open(struct rguard_shared *s, uint64_t id, void *owner, rguard_wal **out);
/* NULL: it is not open. */
void *rguard__lane_owner(const struct rguard_shared *s, uint64_t id);
/* The record of the trunk that has the lane's term and vote. */
uint64_t rguard__lane_promised(const rguard_wal *lane);
/* Durably. RGUARD_ELOCKED: it is open. One that does not exist is no error. */
int rguard__lane_delete(struct rguard_shared *s, uint64_t id);

#endif
