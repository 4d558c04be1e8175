/* SPDX-License-Identifier: Apache-2.0 */
/* When the program calls exit(), its replicas come to rest before its destructors run
 * (guard/violation/exit.h). What that means depends on the thread of a replica's loop:
 *
 *     the exiting thread,     nothing, because that loop runs only if the program runs it again
 *       or one that has ended
 *     a service's own         the loop is held, and goes on only for a request of the exiting
 *                             thread, to close, or while exit() waits for it (service/at_exit.c)
 *     another of the program  the replica closes at its next tick, while the loop goes on. It stays
 *                             allocated, and refuses every request, until the program closes it. */
#ifndef RGUARD_RAFTLOG_REPLICA_EXIT_H
#define RGUARD_RAFTLOG_REPLICA_EXIT_H

#include <raftguard/raftlog.h>

#include <stdatomic.h>
#include <sys/queue.h>

/* During exit(), a service's loop is paused. If requests of other threads are open, it watches the
 * running destructor or atexit() function, to tell whether that waits for them. */
enum rguard_exit_pace {
    /* Nothing is known about this handler yet. */
    RGUARD_EXIT_MOVES,
    /* It has stood still for RGUARD_EXIT_STILL_MS, and is taken to wait for the answer. */
    RGUARD_EXIT_WAITS,
    /* It has been busy for five times as long. It may spin for the answer, or destroy the engine. */
    RGUARD_EXIT_WORKS
};
#define RGUARD_EXIT_STILL_MS 1000u

struct rguard_exit
{
    /* The list of all open replicas has a mutex, which also protects the next three fields. */
    LIST_ENTRY(rguard_exit) link;
    bool is_listed;
    /* The exiting thread calls this, unless it is NULL, until it returns true for a loop that is at
     * rest. With @is_last it does not call again. */
    bool (*hold)(void *user, bool is_last);
    void *user;
    /* The thread with this id has run the last tick, or opened the replica. */
    _Atomic uint32_t tid;
    /* True if the replica is closing or closed for exit(), and the program has not closed it. */
    bool is_unclaimed;
    /* True once nothing is left of such a closing but to free the replica. */
    bool is_over;
};

/* Lists @rep, which has been opened. */
void rguard__exit_add(rguard_replica *rep);
/* Takes @rep off the list, if it is on it. */
void rguard__exit_remove(rguard_replica *rep);
/* Has @hold bring the loop of @rep to rest, instead of closing @rep. */
void rguard__exit_holds(rguard_replica *rep, bool (*hold)(void *user, bool is_last), void *user);
/* Call it at each tick, outside a loop step. Returns true if @rep is to be closed for exit(). */
bool rguard__exit_tick(rguard_replica *rep);
/* Returns the pace of exit(); call it every few ms. With RGUARD_EXIT_WAITS it has called @release, and
 * the loops are brought to rest again before the next handler runs. */
enum rguard_exit_pace rguard__exit_pace(void (*release)(void *user), void *user);
/* Puts a mark among the handlers of exit(), and returns it. An engine that exists now is destroyed
 * after exit() has passed the mark, and the loops are brought to rest there. */
unsigned rguard__exit_mark(void);
/* Returns true once exit() has passed @mark, or if that could not be put. */
bool rguard__exit_has_passed(unsigned mark);
/* Lets no further worker enter an engine, and waits for those that were vouched for. */
void rguard__exit_end_vouching(void);
/* Sleeps as rguard__exit_nap() does. A destructor that sleeps here waits for the library itself, and so
 * is not taken to wait for the request of another thread. */
bool rguard__exit_await(uint64_t until_ms);

#endif
