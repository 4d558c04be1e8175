/* SPDX-License-Identifier: Apache-2.0 */
/* The writers are the threads that do the I/O of all recorders in a process. As a rule there is one. When
 * a disk holds it up, another is started for the remaining recorders, and ends once it is spare.
 *
 *     recorder --ask--> queue --> writer    stuck on its disk
 *     recorder --ask--^       `-> writer    started by rguard__writers_relieve()
 *
 * The recorders also share one descriptor. The only recorder of a process keeps its file open. Several open
 * theirs for each write, and the descriptor is then a reserve for the time when the process has no other.
 *
 * Invariant: a chore runs on one writer at a time, so a stalled directory takes at most one thread.
 *
 * Invariant: without a chore, the process has no descriptor and no idle thread for the writers.
 *
 * Any thread may call these functions. The child of a fork must not pass the chores of its parent. */
#ifndef RGUARD_RAFTLOG_TROUBLE_WRITERS_H
#define RGUARD_RAFTLOG_TROUBLE_WRITERS_H

#include <stdint.h>

/* The writers count as stuck when none has begun a chore for this many ms. */
#define RGUARD_WRITERS_STUCK_MS 40u

/* A chore is the I/O of one recorder. Its owner sets @run and @user, and zeroes the rest. */
struct rguard_chore
{
    void (*run)(void *user);
    void *user;
    struct rguard_chore *next;
    bool has_joined;
    /* A chore is in the queue while it is due and does not run. */
    bool is_due, runs;
};

/* Makes @c known to the writers. Returns false if it is the first chore, and no thread can be started. */
bool rguard__writers_join(struct rguard_chore *c);
/* Waits at most @ms until @c is neither due nor running, and forgets it. Returns false if it still runs. Its
 * memory must then never be freed. */
bool rguard__writers_leave(struct rguard_chore *c, uint64_t ms);

/* Has @c run once more after this call. It neither allocates nor waits for a disk. */
void rguard__writers_ask(struct rguard_chore *c);
/* Starts another writer, if possible, when chores wait and all writers are stuck. Call it regularly. */
void rguard__writers_relieve(void);
/* Works like rguard__writers_relieve(), and moves @c to the head of the queue if it waits there. */
void rguard__writers_hurry(struct rguard_chore *c);

/* Returns true if the running chore @c may keep a descriptor until its next run. That run is asked for as soon
 * as the answer changes. */
bool rguard__writers_may_keep(struct rguard_chore *c);
/* Closes the reserved descriptor, so that a running chore can open a file. Returns false if there is none. */
bool rguard__writers_spend_reserve(void);

#endif
