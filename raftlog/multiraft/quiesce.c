/* SPDX-License-Identifier: Apache-2.0 */
/* An idle group is quiesced: it gets no ticks, and its clock stands still. The heartbeat between
 * the hosts stands in for its own. Only progress depends on that, never safety, because there
 * are no leases.
 *
 * A leader that has been idle for an election timeout, with answers from every follower, sends
 * MESSAGE_QUIESCE and quiesces. An idle follower does the same; any other answers MESSAGE_WAKE. A
 * replica wakes when
 *     - it has anything to do, or is sent anything
 *     - the host of its leader, or of a follower, falls silent, restarts, or has lost a batch
 *
 * Invariant: a replica that wakes sends MESSAGE_WAKE to those that it quiesced with, so none
 * stays quiesced alone. */
#include "guard/support/testing.h"
#include "guard/violation/exit.h"
#include "raftlog/multiraft/multiraft.h"

#include <sys/param.h>

/* Returns the number of heartbeats in an election timeout, but at least enough for a heartbeat
 * and its answer. */
static unsigned beats(const rguard_host *h)
{
    return MAX(h->opt.election_ms / h->opt.heartbeat_ms, 4);
}

uint64_t rguard__group_now(const struct group *g)
{
    return (g->quiesced_since_ms != 0 ? g->quiesced_since_ms : rguard__now(&g->host->node)) -
           g->quiesced_ms;
}

/* ---- waking ---------------------------------------------------------------------------------- */

static void wake(struct group *g, uint64_t ago_ms)
{
    if (g->quiesced_since_ms != 0) {
        uint64_t quiesced = rguard__now(&g->host->node) - g->quiesced_since_ms;
        g->quiesced_ms += quiesced - MIN(quiesced, ago_ms);
        g->quiesced_since_ms = 0;
        RGUARD_ASSERT(g->host->n_quiesced > 0);
        g->host->n_quiesced--;
        rguard__post_to(g, g->partners, MESSAGE_WAKE, NULL, 0);
    }
    g->idle_beats = g->partners = g->answered = 0;
}

void rguard__wake(struct group *g)
{
    wake(g, 0);
}

void rguard__wake_all(struct neighbour *n, uint64_t ago_ms)
{
    FOR_EACH_GROUP (g, n->host) {
        if ((g->partners & n->bit) != 0 && !RGUARD_TEST_OFF("host_wakes")) {
            wake(g, ago_ms);
        }
    }
}

/* Silence is counted in heartbeats, not by the clock, because a loop that was busy has not been
 * listening. */
void rguard__quiesce_count_silence(struct neighbour *n)
{
    if (++n->silent_beats == beats(n->host) / 2 + 1) {
        rguard__wake_all(n, (uint64_t)(n->silent_beats - 1) * n->host->opt.heartbeat_ms);
    }
}

void rguard__quiesce_on_send(struct group *g, const struct neighbour *to, uint32_t type)
{
    if (g->quiesced_since_ms != 0 || type != RAFT_IO_APPEND_ENTRIES) {
        rguard__wake(g);
    } else {
        g->partners |= to->bit;
    }
}

/* An AppendEntries result does not wake the group, because the answer to the last heartbeat may
 * cross the MESSAGE_QUIESCE. */
bool rguard__quiesce_on_receive(struct group *g, const struct neighbour *from, uint32_t type)
{
    if (type != RAFT_IO_APPEND_ENTRIES_RESULT) {
        rguard__wake(g);
        return true;
    }
    g->answered |= from->bit & g->partners;
    return g->quiesced_since_ms == 0;
}

/* ---- quiescing ------------------------------------------------------------------------------- */

/* Tells whether @g has nothing to do but heartbeats, and its leader is @leader. */
static bool is_idle_under(const struct group *g, uint64_t leader)
{
    return !g->is_ready && g->works == 0 && g->events.calm(g->events.user) == leader;
}

static void quiesce(struct group *g)
{
    RGUARD_ASSERT(g->quiesced_since_ms == 0 && g->host->n_quiesced < g->host->n_groups);
    g->host->n_quiesced++;
    g->quiesced_since_ms = rguard__now(&g->host->node);
}

bool rguard__quiesce_tick(struct group *g)
{
    const rguard_host *h = g->host;
    if (rguard__exiting()) {
        rguard__wake(g); /* The replica closes at its tick. */
    } else if (g->quiesced_since_ms != 0) {
        /* A call by the program may have given the replica work without using the channel. */
        if ((h->beats + g->id) % beats(h) == 0 && g->events.calm(g->events.user) == 0) {
            rguard__wake(g);
        }
    } else if (!is_idle_under(g, h->opt.id)) {
        rguard__wake(g);
    } else if (++g->idle_beats > beats(h) && g->answered == g->partners) {
        rguard__post_to(g, g->partners, MESSAGE_QUIESCE, NULL, 0);
        quiesce(g);
    }
    return g->quiesced_since_ms != 0;
}

void rguard__quiesce_asked(struct group *g, const struct neighbour *by)
{
    rguard__wake(g);
    if (is_idle_under(g, by->id)) {
        g->partners = by->bit;
        quiesce(g);
    } else {
        rguard__post_to(g, by->bit, MESSAGE_WAKE, NULL, 0);
    }
}
