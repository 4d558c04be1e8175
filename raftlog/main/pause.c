/* SPDX-License-Identifier: Apache-2.0 */
/* Under the defaults before 0.7, a program's metrics() may read what belongs to the port's loop. So that loop
 * pauses while the replica's thread runs the callback. Either thread may come first:
 *
 *     RUNS -> ASKED by the replica, or OFFERED by the loop -> PAUSED -> RUNS
 *
 * Invariant: the first thread waits only for a limited time. The replica may be in a long apply, and the loop in
 * a request that needs the replica. */
#include "parts.h"

#include <time.h>

/* The replica waits this long, which is well below what its watchdog takes for a stall. */
#define ASK_MS 3u

static enum stage { RUNS, ASKED, OFFERED, PAUSED } stage;
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t changed = PTHREAD_COND_INITIALIZER;

/* Begins the pause if the other thread waits, or else waits for that in the stage @own. The caller has the mutex. */
static void meet(enum stage own, unsigned ms)
{
    const uint64_t ns = uv_hrtime() + (uint64_t)ms * 1000000;
    const struct timespec end = {(time_t)(ns / 1000000000), (long)(ns % 1000000000)};
    stage = stage == RUNS ? own : PAUSED;
    pthread_cond_broadcast(&changed);
    while (stage == own && ms > 0 &&
           pthread_cond_clockwait(&changed, &mutex, CLOCK_MONOTONIC, &end) == 0) {
    }
    stage = stage == own ? RUNS : stage;
}

bool rguard__pause_begin(void)
{
    pthread_mutex_lock(&mutex);
    meet(ASKED, ASK_MS);
    const bool is_paused = stage == PAUSED;
    pthread_mutex_unlock(&mutex);
    return is_paused;
}

void rguard__pause_end(void)
{
    pthread_mutex_lock(&mutex);
    stage = RUNS;
    pthread_cond_broadcast(&changed);
    pthread_mutex_unlock(&mutex);
}

void rguard__pause_offer(unsigned ms)
{
    pthread_mutex_lock(&mutex);
    meet(OFFERED, ms);
    while (stage == PAUSED) {
        pthread_cond_wait(&changed, &mutex);
    }
    pthread_mutex_unlock(&mutex);
}
