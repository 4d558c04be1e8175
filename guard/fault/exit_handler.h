/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_EXIT_HANDLER_H
#define RGUARD_GUARD_EXIT_HANDLER_H

/* The library's handler for exit() takes the process through the phases of violation/exit.h. */
#include "guard/violation/exit.h"

#pragma GCC visibility push(hidden)

/* The handler waits at most this many ms for the replicas, and as long again for their workers. */
#define RGUARD__EXIT_WAIT_MS 2000u

/* Makes the handler act from now on, and run first if the calling thread calls exit(). */
void rguard__exit_watch(void);

/* Call it when a request of this thread has failed. If exit() has begun, neither a fault nor another
 * exit() of this thread then changes how the process ends. */
void rguard__exit_note_canceled(void);

/* Makes the handler call @rest in the phase BEGUN. That function brings the replicas to rest. */
void rguard__exit_calls(void (*rest)(void));

/* Puts the handler before those that the program has registered so far. It may allocate. */
void rguard__exit_renew_now(void);

/* Counts an occasion in *@count, a variable of this thread, and renews at each power of two. */
static inline void rguard__exit_renew(uint64_t *count)
{
    const uint64_t before = (*count)++;
    if (__builtin_expect((before & *count) == 0, 0)) {
        rguard__exit_renew_now();
    }
}

/* Sleeps for a millisecond, and returns true. Returns false instead if the time @until_ms of
 * CLOCK_MONOTONIC has come, or if a thread has failed. */
bool rguard__exit_nap(uint64_t until_ms);

#pragma GCC visibility pop

#endif
