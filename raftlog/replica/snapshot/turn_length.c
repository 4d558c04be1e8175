/* SPDX-License-Identifier: Apache-2.0 */
/* Estimates for how long this member's snapshot() will block the loop. turn.c and the choice of a successor go
 * by it. */
#include "raftlog/replica/replica.h"

#include <sys/param.h>

/* A snapshot() is slow if it takes this many ms, and so many round trips, more than a handover does. */
#define SLOW_MS          40u
#define SLOW_ROUND_TRIPS 4u
/* Until it has been measured, snapshot() is taken to save this many bytes a ms. */
#define BYTES_A_MS (256u << 10)

void rguard__turn_measure(rguard_replica *rep, uint64_t ms, int status)
{
    /* A call that has failed may have returned early. */
    if (status == 0 || ms >= MAX(rep->turn.blocked_ms, SLOW_MS)) {
        rep->turn.blocked_ms = ms + 1;
    }
}

uint64_t rguard__turn_expected_ms(const rguard_replica *rep)
{
    return rep->turn.blocked_ms != 0 ? rep->turn.blocked_ms
                                     : rep->storage.compaction.state_bytes / BYTES_A_MS;
}

bool rguard__turn_is_slow(const rguard_replica *rep)
{
    const struct rguard_node *node = &rep->node;
    const uint64_t round_trip_ms =
        node->net->round_trip_ms != NULL ? node->net->round_trip_ms(node->channel) : 0;
    return rguard__turn_expected_ms(rep) > SLOW_MS + SLOW_ROUND_TRIPS * round_trip_ms;
}

/* A call that seems late may be that of a voter which only the leader cannot hear. */
bool rguard__turn_is_near(const rguard_replica *rep)
{
    return rep->turn.step == RGUARD_TURN_WAITS && rguard__turn_is_slow(rep) &&
           !rep->turn.has_met_late_call;
}
