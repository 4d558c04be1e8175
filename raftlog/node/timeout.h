/* SPDX-License-Identifier: Apache-2.0 */
/* A timeout is a pause or a deadline. It sets no timer: its owner asks whether it still runs. One
 * that is all zero does not. Times are those of rguard__now(). */
#ifndef RGUARD_RAFTLOG_UTIL_TIMEOUT_H
#define RGUARD_RAFTLOG_UTIL_TIMEOUT_H

#include <stdbool.h>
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

/* Starts @t after a failure. It runs for @first_ms the first time, and twice as long after each
 * further failure, but never longer than @longest_ms. *@backoff_ms keeps the last length; set it to
 * 0 after a success. */
static inline void rguard__timeout_back_off(struct rguard_timeout *t, uint64_t *backoff_ms,
                                            uint64_t now, uint64_t first_ms, uint64_t longest_ms)
{
    const uint64_t ms = *backoff_ms == 0 ? first_ms : 2 * *backoff_ms;
    *backoff_ms = ms < longest_ms ? ms : longest_ms;
    rguard__timeout_start(t, now, *backoff_ms);
}

#endif
