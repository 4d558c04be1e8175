/* SPDX-License-Identifier: Apache-2.0 */
/* How long commands take. Every one is counted, but those that travel together share a reading of
 * the clock.
 *
 *     proposed ---- commit ----> libraft applies the first ---- apply ----> it has applied them all
 *
 * The clock is the system's: the channel's has only milliseconds, and a simulator counts its
 * readings. */
#include "raftlog/replica/monitor.h"

#include <time.h>

#define PROPOSALS_A_READING 16u

static uint64_t now_ns(void)
{
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (uint64_t)now.tv_sec * 1000000000u + (uint64_t)now.tv_nsec;
}

uint64_t rguard__bucket_ns(unsigned i)
{
    static const uint64_t us[RGUARD_BUCKETS] = {
        10,    25,    50,     100,    250,    500,     1000,    2500,    5000,    10000,
        25000, 50000, 100000, 250000, 500000, 1000000, 2500000, 5000000, 10000000};
    return us[i] * 1000;
}

static void observe(struct rguard_histogram *h, uint64_t from_ns, uint64_t to_ns, uint64_t times)
{
    uint64_t ns = to_ns > from_ns ? to_ns - from_ns : 0;
    unsigned i = 0;
    while (i < RGUARD_BUCKETS && ns > rguard__bucket_ns(i)) {
        i++;
    }
    h->counts[i] += times;
    h->sum_ns += (double)ns * (double)times;
}

uint64_t rguard__latency_proposed(struct rguard_latency *l)
{
    if (l->proposals++ % PROPOSALS_A_READING == 0) {
        l->proposed_ns = now_ns();
    }
    return l->proposed_ns;
}

void rguard__latency_applying(struct rguard_latency *l)
{
    if (l->commands++ == 0) {
        l->committed_ns = now_ns();
    }
}

void rguard__latency_acknowledged(struct rguard_latency *l, uint64_t proposed_ns)
{
    observe(&l->commit, proposed_ns, l->committed_ns, 1);
}

void rguard__latency_settle(struct rguard_latency *l)
{
    if (l->commands > 0) {
        observe(&l->apply, l->committed_ns, now_ns(), l->commands);
    }
    l->proposals = l->commands = 0;
}
