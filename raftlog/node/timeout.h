/* SPDX-License-Identifier: Apache-2.0 */
/* A timeout is a pause or a deadline. It sets no timer: its owner asks whether it still runs. One
 * that is all zero does not. Times are those of rguard__now(). */
#ifndef RGUARD_RAFTLOG_UTIL_TIMEOUT_H
#define RGUARD_RAFTLOG_UTIL_TIMEOUT_H

#include <stdint.h>

struct rguard_timeout
{
    uint64_t until_ms;
};

/* Tells whether @t has been started, and has not expired by the time @now. */
static inline bool rguard__timeout_runs(const struct rguard_timeout *t, uint64_t now)
{
    return now < t->until_ms;
}

/* Lets @t run for @ms from the time @now on. */
static inline void rguard__timeout_start(struct rguard_timeout *t, uint64_t now, uint64_t ms)
{
    t->until_ms = now + ms;
}

#endif
