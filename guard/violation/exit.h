/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_EXIT_H
#define RGUARD_GUARD_EXIT_H

/* exit() runs the program's destructors and atexit() functions, while other threads go on. Those
 * that run an engine would use it while it is destroyed, and their faults would look like bugs. So
 * a handler of the library runs first (fault/exit_handler.c), and takes the process through these
 * phases:
 *
 *     NOT     the program runs
 *     BEGUN   the engine is still alive; the handler waits until the replicas have come to rest
 *     DYING   the program's handlers run, so the engine may be gone
 *
 * Invariant: from BEGUN on, a fault causes no restart, no crash file and no fault message to the peers.
 * In DYING, a thread that runs a replica is parked before it uses a result of the engine, unless it
 * has called exit() itself, or works for the thread that has.
 *
 * All functions here are signal-safe, except rguard__exit_begin(). */
#include <stdatomic.h>
#include <stdint.h>

#pragma GCC visibility push(hidden)

enum rguard__exit_phase { RGUARD__EXIT_NOT, RGUARD__EXIT_BEGUN, RGUARD__EXIT_DYING };
extern _Atomic enum rguard__exit_phase rguard__exit_phase;

/* Returns true once exit() has begun, in a process that has opened an apply guard. */
static inline bool rguard__exiting(void)
{
    return __builtin_expect(rguard__exit_phase != RGUARD__EXIT_NOT, 0);
}

/* Begins or ends a wait of the exiting thread for a snapshot, which vouches for the engine. A repeated
 * call changes nothing. */
void rguard__exit_vouch(bool begins);
/* Returns true on a worker whose job has begun during such a wait, as long as that wait lasts. */
bool rguard__exit_is_vouched_for(void);
/* Returns how many jobs that have begun during such a wait are still running. */
unsigned rguard__exit_vouched_jobs(void);

/* Returns true once the program's destructors may have destroyed the calling thread's engine. */
static inline bool rguard__engine_is_dying(void)
{
    return __builtin_expect(rguard__exit_phase == RGUARD__EXIT_DYING, 0) &&
           !rguard__exit_is_vouched_for();
}

/* The part that a thread plays decides what happens to it during exit(). */
enum rguard__exit_part {
    /* The thread is the program's own, and is left alone. */
    RGUARD__PART_NONE,
    /* It is the program's own, but exit() has made a request of it fail. It may take that for fatal,
     * so it is parked at a fault. */
    RGUARD__PART_CANCELED,
    /* It runs a replica's loop. It is parked at a fault, and in DYING at its next step. */
    RGUARD__PART_LOOP,
    /* It runs a loop only for the requests of the exiting thread, or a job for a loop. It is parked
     * at a fault. */
    RGUARD__PART_ON_REQUEST,
    RGUARD__PART_WORKER,
    /* It has called exit(). */
    RGUARD__PART_EXITS
};

/* Returns the part of the calling thread. */
enum rguard__exit_part rguard__exit_part(void);
/* Gives the calling thread @part, unless it has one that comes later in the list. */
void rguard__exit_take_part(enum rguard__exit_part part);

/* These two surround a job on a worker thread. */
void rguard__exit_job_begin(void);
void rguard__exit_job_end(void);
/* These two surround a read of the engine on one of the program's own threads. exit() waits for that
 * read before it runs the program's destructors, as it does for a worker's job. */
void rguard__exit_read_begin(void);
void rguard__exit_read_end(void);
/* Returns how many jobs are running. */
unsigned rguard__exit_jobs(void);
/* Returns false if a worker is in a job, or was left behind by a fork. */
bool rguard__exit_can_join_workers(void);

/* Enters the phase BEGUN for an exit() of the calling thread with @status. Returns false if the
 * process has entered it before. */
bool rguard__exit_begin(int status);
/* Returns the status that the process ends with. */
int rguard__exit_status(void);

/* Returns true if the process exits, and the calling thread is to be parked at a fault. */
bool rguard__exit_parks_at_fault(void);

/* Stops the calling thread for good, while exit() goes on. If the exiting thread then makes no
 * progress for five seconds, it is taken to wait for this one, and the process ends with its status.
 * On the exiting thread itself the process ends at once. */
__attribute__((noreturn)) void rguard__exit_park(void);
/* Sleeps as a parked thread does, but returns where that would end the process. */
void rguard__exit_stand_by(void);

/* Returns true if a fault may have stopped a loop or a worker, so that waiting for it is no use. */
bool rguard__exit_has_failed(void);
void rguard__exit_set_failed(void);

/* The child of a fork calls this. It has none of its parent's other threads. */
void rguard__exit_after_fork(void);

#pragma GCC visibility pop

/* Notes that @file records a running load, or with NULL that the load has returned. Only a lone replica records
 * its loads, so there is one at a time. */
void rguard__exit_note_load(const char *file);
/* Appends a byte to that file, so that a stop which was asked for does not count against the snapshot. This is
 * signal-safe. */
void rguard__exit_spare_load(void);

#endif
