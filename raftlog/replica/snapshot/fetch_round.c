/* SPDX-License-Identifier: Apache-2.0 */
/* This file keeps the round of requests for a state (fetch_state.h) in a marker, since a load that fails may end the
 * process. */
#include "guard/violation/restart.h"
#include "raftlog/replica/replica.h"
#include "wal/disk/data_dir.h"

#include <sys/param.h>

/* The number of RGUARD_MARKER_REFUSED has these fields, each up to the next. That of 0.9 is only an index. */
enum { FAILED_BIT = 0, TURNS_BIT = 48, FAILURES_BIT = 56, MISMATCHED_BIT = 60, USED_BIT = 61 };
#define MOST_TURNS    ((1u << (FAILURES_BIT - TURNS_BIT)) - 1)
#define MOST_FAILURES ((1u << (MISMATCHED_BIT - FAILURES_BIT)) - 1)
#define FAILED_MASK   ((UINT64_C(1) << TURNS_BIT) - 1)

static void drop_marker(rguard_replica *rep, const char *word)
{
    if (rguard__marker(&rep->node, word) != 0) {
        rguard__marker_drop(&rep->node, word);
    }
}

/* If the disk refuses the marker, the next process asks the same source again. */
void rguard__round_store(rguard_replica *rep, struct rguard_fetch_round r, unsigned failures)
{
    drop_marker(rep, RGUARD_MARKER_REFUSED);
    (void)rguard__marker_make(
        &rep->node, RGUARD_MARKER_REFUSED,
        (r.failed & FAILED_MASK) | (uint64_t)MIN(r.turns, MOST_TURNS) << TURNS_BIT |
            (uint64_t)MIN(failures, MOST_FAILURES) << FAILURES_BIT |
            (uint64_t)!r.has_erred << MISMATCHED_BIT | UINT64_C(1) << USED_BIT);
}

bool rguard__round_load(rguard_replica *rep)
{
    const uint64_t number = rguard__marker(&rep->node, RGUARD_MARKER_REFUSED);
    drop_marker(rep, RGUARD_MARKER_SOURCE);
    drop_marker(rep, RGUARD_MARKER_COMPLAINED);
    /* Whoever has started the process may have brought an engine that knows the format. A restart in place has
     * not. */
    if (rguard__history()->restarts == 0) {
        drop_marker(rep, RGUARD_MARKER_UNSUPPORTED);
    }
    if (number == 0) {
        return false;
    }
    const struct rguard_fetch_round round = {.turns = (unsigned)(number >> TURNS_BIT) & MOST_TURNS,
                                             .failed = number & FAILED_MASK,
                                             .has_erred = (number >> MISMATCHED_BIT & 1) == 0};
    rguard__fetch_goes_on(&rep->state_fetch, round,
                          (unsigned)(number >> FAILURES_BIT) & MOST_FAILURES);
    return true;
}

void rguard__round_forget(rguard_replica *rep)
{
    if (rep->state_fetch.round.failed != 0) {
        rep->transfers.pause = (struct rguard_timeout){0};
    }
    rguard__fetch_goes_on(&rep->state_fetch, (struct rguard_fetch_round){0}, 0);
    drop_marker(rep, RGUARD_MARKER_REFUSED);
    drop_marker(rep, RGUARD_MARKER_UNSUPPORTED);
}
