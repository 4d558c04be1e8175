/* SPDX-License-Identifier: Apache-2.0 */
/* This file has the table of the delays of recovery (delay.h).
 *
 * Tests: tests/unit/test_timeout.c. */
#include "raftlog/node/delay.h"

#include "guard/support/testing.h"
#include "raftlog/node/node.h"

#include <sys/param.h>

struct span
{
    enum { IN_MS, IN_HEARTBEATS, IN_ELECTION_TIMEOUTS } unit;
    uint64_t count;
};

/* clang-format off */
#define MS(n)         {IN_MS, (n)}
#define HEARTBEATS(n) {IN_HEARTBEATS, (n)}
#define TIMEOUTS(n)   {IN_ELECTION_TIMEOUTS, (n)}
#define UNBOUNDED     MS(UINT64_MAX / 4)

/* A delay begins at @first, and doubles up to @longest. */
static const struct
{
    struct span first, longest;
} delays[RGUARD_DELAYS] = {
    /* A blocked replica tries its entry again, or takes a peer's state again. Each may cost a restart, and the
     * cause may pass at any time. */
    [RGUARD_DELAY_ENTRY_RETRY]              = {TIMEOUTS(4),   TIMEOUTS(256)},
    /* The commands of a session wait after one has been rejected, since its client may send more of the kind. */
    [RGUARD_DELAY_SESSION_AFTER_REJECTION]  = {TIMEOUTS(1),   TIMEOUTS(64)},
    /* A member that queries keep ending runs none, so that it stays up as a voter. */
    [RGUARD_DELAY_QUERIES_AFTER_CRASHES]    = {TIMEOUTS(16),  TIMEOUTS(128)},
    /* Background work has ended the process. Each further try may cost a restart, and a rebuild of the database. */
    [RGUARD_DELAY_BACKGROUND_AFTER_CRASH]   = {TIMEOUTS(60),  MS(86400000)},
    /* An entry that has met a shortage is tried again. That is cheap, and a write stall may end within a ms. */
    [RGUARD_DELAY_SHORTAGE_RETRY]           = {MS(1),         TIMEOUTS(1)},
    /* The same, if each try ends the process. The longest delay outlasts any pause of a start. */
    [RGUARD_DELAY_SHORTAGE_RESTART]         = {TIMEOUTS(1),   MS(12000)},
    /* An engine that still lacks space on a disk with room gets a new process. Its files may be on another disk. */
    [RGUARD_DELAY_SHORTAGE_WITH_ROOM]       = {TIMEOUTS(10),  MS(86400000)},

    /* A diverged replica that gets no re-sync rebuilds its state again, since its fault may have passed. */
    [RGUARD_DELAY_REBUILD_IF_DIVERGED]      = {TIMEOUTS(20),  UNBOUNDED},
    /* A member rebuilds a state that a blocked peer needs, and that is disputed. */
    [RGUARD_DELAY_REBUILD_IF_DISPUTED]      = {TIMEOUTS(5),   UNBOUNDED},
    /* That peer rebuilds its own. Its turn comes between the member's first two, so they do not restart together. */
    [RGUARD_DELAY_REBUILD_IF_BLOCKED]       = {TIMEOUTS(8),   UNBOUNDED},
    /* A suspect replays its log once more. */
    [RGUARD_DELAY_REBUILD_TO_CONFIRM]       = {TIMEOUTS(1),   UNBOUNDED},
    /* A member that has given up its state or its files lately waits before it does so again. Its hardware may be
     * bad, and each such remedy is work for its peers. */
    [RGUARD_DELAY_REMEDY]                   = {TIMEOUTS(1),   TIMEOUTS(64)},
    /* A repair of the log has failed to write. The disk may be full, or failing. */
    [RGUARD_DELAY_LOG_REPAIR]               = {HEARTBEATS(1), UNBOUNDED},

    /* A snapshot is begun again for a reason that has outlasted the last one. */
    [RGUARD_DELAY_SNAPSHOT_REPEAT]          = {TIMEOUTS(1),   TIMEOUTS(16)},
    /* A snapshot has failed, or was contradicted. The log grows meanwhile, so the delay stays short. */
    [RGUARD_DELAY_SNAPSHOT_AFTER_ERROR]     = {MS(1000),      MS(60000)},
    /* Snapshots keep ending the process, so each further one may cost a restart. */
    [RGUARD_DELAY_SNAPSHOT_AFTER_CRASH]     = {TIMEOUTS(60),  TIMEOUTS(3840)},
    /* A snapshot follows a tolerated entry, so that no replay meets the bug again. A frequent bug must not cost
     * a snapshot each time. */
    [RGUARD_DELAY_SNAPSHOT_AFTER_BUG]       = {TIMEOUTS(60),  TIMEOUTS(3600)},
    /* A follower that has failed to store a snapshot ignores offers, because each attempt is work for the leader. */
    [RGUARD_DELAY_SNAPSHOT_OFFERS]          = {TIMEOUTS(1),   TIMEOUTS(32)},
    /* A replica has asked its peers for a state in vain. */
    [RGUARD_DELAY_FETCH]                    = {TIMEOUTS(1),   TIMEOUTS(64)},
    /* A replica that keeps falling behind waits longer, since it has a right state and no load makes it faster. */
    [RGUARD_DELAY_FETCH_IF_BEHIND]          = {TIMEOUTS(4),   TIMEOUTS(256)},

    /* A leader gives way to a member that has been the better one for so long. Two that take turns at being better
     * must not keep the lead moving either. */
    [RGUARD_DELAY_HANDOVER_TO_BETTER]       = {TIMEOUTS(5),   TIMEOUTS(320)},
    /* A leader that was elected with a dead link gives way sooner, because that member's callers have had no answer
     * since the last leader. A link that was only reset is dialled again within half a timeout. */
    [RGUARD_DELAY_HANDOVER_IF_CUT_OFF]      = {TIMEOUTS(1),   TIMEOUTS(64)},
    /* A member asks a silent leader what has become of its commands. Their callers wait, so the delay stays short. */
    [RGUARD_DELAY_ASK_LEADER]               = {TIMEOUTS(1),   TIMEOUTS(4)},
};
/* clang-format on */

static uint64_t ms_of(const struct rguard_node *node, struct span s)
{
    const uint64_t unit_ms[] = {[IN_MS] = 1,
                                [IN_HEARTBEATS] = node->opt.heartbeat_ms,
                                [IN_ELECTION_TIMEOUTS] = node->opt.election_ms};
    return s.count * unit_ms[s.unit];
}

uint64_t rguard__delay_ms(const struct rguard_node *node, enum rguard_delay delay,
                          unsigned doublings)
{
    RGUARD_ASSERT(delay < RGUARD_DELAYS && delays[delay].first.count != 0);
    const uint64_t first = ms_of(node, delays[delay].first),
                   longest = ms_of(node, delays[delay].longest);
    const unsigned shift = MIN(doublings, 63);
    return first > longest >> shift ? longest : first << shift;
}

void rguard__back_off(const struct rguard_node *node, enum rguard_delay delay,
                      struct rguard_timeout *t, uint64_t *last_ms, uint64_t now)
{
    const uint64_t ms = *last_ms == 0 ? rguard__delay_ms(node, delay, 0) : 2 * *last_ms;
    *last_ms = MIN(ms, rguard__delay_ms(node, delay, RGUARD_LONGEST));
    rguard__timeout_start(t, now, *last_ms);
}
