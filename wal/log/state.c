/* SPDX-License-Identifier: Apache-2.0 */
/* Queries of a handle, its poison state, its clock and its random numbers. This file does no I/O.
 *
 * Invariant: time comes from the disk's clock and randomness from options.seed where these exist,
 * so that a simulation repeats exactly. */
#include "guard/support/hash.h"
#include "guard/support/testing.h"
#include "wal/log/log.h"

#include <string.h>
#include <sys/random.h>
#include <time.h>

uint64_t rguard_wal_first_index(const rguard_wal *w)
{
    return w->tail_index > w->base_index ? w->base_index + 1 : 0;
}

uint64_t rguard_wal_last_index(const rguard_wal *w)
{
    return w->tail_index;
}

const char *rguard_wal_backend(const rguard_wal *w)
{
    return w->disk->ops->name;
}

int rguard_wal_uring_error(const rguard_wal *w)
{
    return w != NULL ? w->disk->uring_error : rguard__disk_uring_refused();
}

int rguard_wal_stats(const rguard_wal *w, struct rguard_wal_stats *stats)
{
    w = w->shared_log != NULL ? w->shared_log : w;
    struct rguard_wal_stats all = w->stats;
    size_t size = stats->size < sizeof all ? stats->size : sizeof all;
    all.size = size;
    all.in_flight_records = w->reserved;
    memcpy(stats, &all, size);
    return 0;
}

int rguard_wal_poisoned(const rguard_wal *w)
{
    return w->poisoned;
}

void rguard__wal_poison(rguard_wal *w, int err)
{
    RGUARD_ASSERT(err != 0);
    if (w->poisoned == 0) {
        w->poisoned = err;
    }
}

uint64_t rguard__wal_now_ms(const rguard_wal *w)
{
    struct timespec ts;
    if (w->disk->ops->now_ms != NULL) {
        return w->disk->ops->now_ms(w->disk);
    }
    clock_gettime(CLOCK_MONOTONIC, &ts);
    return (uint64_t)ts.tv_sec * 1000 + (uint64_t)ts.tv_nsec / 1000000;
}

/* With a seed the generator is splitmix64; without one it is the system's. */
void rguard__wal_random(rguard_wal *w, void *out, size_t len)
{
    if (w->options.seed == 0) {
        uint8_t *p = out;
        while (len > 0) {
            ssize_t n = getrandom(p, len, 0);
            if (n > 0) {
                p += n;
                len -= (size_t)n;
            }
        }
        return;
    }
    for (size_t i = 0; i < len; i += sizeof(uint64_t)) {
        uint64_t z = rguard__splitmix64(&w->random_state);
        size_t n = len - i < sizeof z ? len - i : sizeof z;
        memcpy((uint8_t *)out + i, &z, n);
    }
}
