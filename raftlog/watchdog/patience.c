/* SPDX-License-Identifier: Apache-2.0 */
/* How long a leader may stall before it hands over. That helps only if the heir does better, and an
 * entry that is slow here is slow there, too. Two rules keep leadership from going round:
 *
 *   grace      for a second after a notice, no stall counts: the heir works off what it inherits
 *   learning   a stall that a node has come through, in any role, is allowed for from then on
 *
 * So an engine that takes 60 ms now and then costs one election, the first time. */
#include "raftlog/watchdog/watch.h"

#include <raftguard/testing.h>

#include <sys/param.h>

#define SHORTEST_MS  25u /* unless the options say otherwise */
#define LONGEST_MS   100u
#define GRACE_MS     1000u
#define HALF_LIFE_MS 60000u

struct rguard_patience rguard__patience_of(const struct rguard_replica_options *o)
{
    const unsigned usual = MIN(MAX(o->election_ms / 6, SHORTEST_MS), LONGEST_MS);
    return (struct rguard_patience){.least_ms = o->stall_ms != 0 ? o->stall_ms : usual,
                                    .election_ms = o->election_ms};
}

static uint64_t remembered(const struct rguard_patience *p, uint64_t now)
{
    return p->learnt_ms >> MIN((now - p->learnt_at_ms) / HALF_LIFE_MS, 63);
}

uint64_t rguard__patience_ms(const struct rguard_patience *p, uint64_t now)
{
    return now < p->grace_until_ms ? RGUARD_ENDLESS : MAX(p->least_ms, remembered(p, now));
}

/* More than twice as long, for the table that doubles. A stall of seconds, or one that no leader
 * outlasts, teaches nothing: the sooner it is told, the better. */
void rguard__patience_learn(struct rguard_patience *p, uint64_t ms, uint64_t now)
{
    const uint64_t allowed = ms * 5 / 2;
    if (allowed > remembered(p, now) && ms < 2 * MIN(p->election_ms, GRACE_MS) &&
        !RGUARD_TEST_OFF("stall_learn")) {
        p->learnt_ms = allowed;
        p->learnt_at_ms = now;
    }
}

void rguard__patience_grace(struct rguard_patience *p, uint64_t now)
{
    if (!RGUARD_TEST_OFF("stall_grace")) {
        p->grace_until_ms = now + GRACE_MS;
    }
}
