/* SPDX-License-Identifier: Apache-2.0 */
/* submit.c calls a service from inside its process, so that no client and no protocol is measured. */
#ifndef RGUARD_TESTS_BENCH_CLUSTER_SUBMIT_H
#define RGUARD_TESTS_BENCH_CLUSTER_SUBMIT_H

#include <raftguard/service.h>

#define LOAD_MOST_BYTES 8192u

/* The calls are rguard_propose(), rguard_submit_async(), rguard_submit() and rguard_query(). The
 * first two are repeated from their callbacks, and the others by a thread for each call in flight. */
enum way { PROPOSE, SUBMIT_ASYNC, SUBMIT, QUERY, WAYS };

struct load
{
    rguard_service *service;
    enum way way;
    unsigned in_flight;
    /* Writes the command with the number @n to @cmd, and returns its length. Any thread calls it. */
    size_t (*make)(void *cmd, uint64_t n);
};

/* Keeps the calls of @load in flight for @ms, waits for the last ones, and sets @n to their number.
 * Returns 0, or the error of a call that has failed. A process runs one load at a time. */
int load_run(const struct load *load, unsigned ms, uint64_t *n);

#endif
