/* SPDX-License-Identifier: Apache-2.0 */
/* A blocked replica is filled with the state of a member that has got past its entry, whether that
 * one leads or not. The snapshot travels as a leader's does (snapshot/send.c, snapshot/receive.c),
 * but libraft never hears of it. It is stored as if this replica had taken it, and the log stays.
 *
 * Invariant: the snapshot gets its name only when this node's log on disk has its last entry. */
#include "guard/support/testing.h"
#include "raftlog/replica/replica.h"

#include <inttypes.h>

/* A replica asks another member when one has offered nothing for this many election timeouts. */
#define SOURCE_TIMEOUTS 10u

static void filled(rguard_replica *rep);

static bool needs_state(const rguard_replica *rep)
{
    const struct rguard_blocked *b = &rep->blocked;
    return (b->why == RGUARD_BLOCK_FAILED || rguard__doubts_result(rep) ||
            (b->why == RGUARD_BLOCK_CONTAINS_REJECTED && b->cannot_rebuild)) &&
           rguard__may(&rep->node, RGUARD_MAY_CHANGE) && rguard__can_load(&rep->apply) &&
           !RGUARD_TEST_OFF("fill");
}

bool rguard__fill_helps(const rguard_replica *rep, uint64_t index)
{
    return needs_state(rep) && index >= rep->blocked.needs &&
           index > rguard__snapshot_index(rep->raft);
}

uint64_t rguard__fill_source(const rguard_replica *rep, uint64_t sender)
{
    const struct raft_configuration *members = rguard__members(rep->raft);
    uint64_t sources[RGUARD_CHANNEL_MAX_PEERS];
    unsigned n = 0;
    for (unsigned i = 0; i < members->n && n < RGUARD_CHANNEL_MAX_PEERS && needs_state(rep); i++) {
        const uint64_t id = members->servers[i].id;
        const struct rguard_entry_report *report =
            rguard__entry_report_of(&rep->peers, id, rep->blocked.needs);
        if (report != NULL && report->state == RGUARD_ENTRY_APPLIED &&
            rguard__peer_supported(&rep->peers, id, RGUARD_CAN_REJECT)) {
            if (id == sender) {
                return id;
            }
            sources[n++] = id;
        }
    }
    const uint64_t waited_ms = rguard__now(&rep->node) - rep->blocked.since_ms;
    return n > 0 ? sources[waited_ms / SOURCE_TIMEOUTS / rep->node.opt.election_ms % n] : 0;
}

bool rguard__fill_admit(rguard_replica *rep, uint64_t sender, const struct raft_install_snapshot *s)
{
    const struct raft *r = rep->raft;
    const struct rguard_loader what = {.source = RGUARD_SOURCE_MEMBER,
                                       .sender = sender,
                                       .index = s->last_index,
                                       .term = s->last_term};
    return rguard__fill_helps(rep, what.index) &&
           rguard__may(&rep->node, RGUARD_MAY_TALK | RGUARD_MAY_BEGIN) &&
           !rguard__stores_snapshot(r) && what.index <= rguard__applied(r) &&
           what.index <= rguard__stored(r) && rguard__log_term(r, what.index) == what.term &&
           rguard__loader_begin(rep, what, s->data.len);
}

void rguard__fill_load(rguard_replica *rep, struct rguard_snapshot_writer file)
{
    rep->transfers.loader.file = file;
    rguard__loader_run(rep, filled);
}

static void filled(rguard_replica *rep)
{
    const uint64_t index = rep->transfers.loader.index;
    rguard__say(&rep->node, RGUARD_LOG_WARN,
                "entry %" PRIu64 " is passed: this replica has a member's state at entry %" PRIu64,
                rep->blocked.index, index);
    rguard__event(&rep->node, "filled", "\"index\":%" PRIu64, index);
    rep->monitor.snapshots[RGUARD_INSTALLED]++;
    rguard__digest_remember(&rep->apply, index);
    rguard__state_replaced(rep, index + 1);
}
