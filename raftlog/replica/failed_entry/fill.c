/* SPDX-License-Identifier: Apache-2.0 */
/* A blocked replica is filled with the state of a member that has got past its entry, whether that
 * one leads or not. The snapshot travels as a leader's does (snapshot/send.c, snapshot/receive.c),
 * but libraft never hears of it. It is stored as if this replica had taken it, and the log stays.
 *
 * Invariant: the snapshot gets its name only when this node's log on disk has its last entry. */
#include "raftlog/apply/durable.h"
#include "raftlog/replica/replica.h"

#include <raftguard/testing.h>

#include <inttypes.h>

/* A replica asks another member when one has offered nothing for this many election timeouts. */
#define SOURCE_TIMEOUTS 10u

static void fill_work(void *user);
static void fill_done(void *user);

static bool needs_state(const rguard_replica *rep)
{
    const struct rguard_blocked *b = &rep->blocked;
    return (b->why == RGUARD_BLOCK_FAILED || rguard__doubts_result(rep) ||
            (b->why == RGUARD_BLOCK_CONTAINS_REJECTED && b->cannot_rebuild)) &&
           !b->is_filling && rguard__can_load(&rep->apply) && !RGUARD_TEST_OFF("fill");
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

bool rguard__fill_admit(rguard_replica *rep, uint64_t index, uint64_t term, uint64_t bytes)
{
    struct rguard_blocked *b = &rep->blocked;
    const struct raft *r = rep->raft;
    if (!rguard__fill_helps(rep, index) ||
        !rguard__may(&rep->node, RGUARD_MAY_TALK | RGUARD_MAY_BEGIN) ||
        rguard__stores_snapshot(r) || index > rguard__applied(r) || index > rguard__stored(r) ||
        rguard__log_term(r, index) != term) {
        return false;
    }
    rguard__durable_expect(&rep->apply, index, term);
    int rv = rguard__loading_begin(&rep->apply, RGUARD_LOAD_LEADER, index, bytes);
    if (rv != 0) {
        rguard__say(&rep->node, RGUARD_LOG_WARN, "engine refuses the snapshot at %" PRIu64 ": %s",
                    index, rguard_strerror(rv));
        rguard__timeout_start(&rep->transfers.pause, rguard__now(&rep->node),
                              rep->node.opt.election_ms);
        return false;
    }
    b->is_filling = true;
    b->file_index = index;
    b->file_term = term;
    return true;
}

void rguard__fill_load(rguard_replica *rep, struct rguard_snapshot_writer file)
{
    RGUARD_ASSERT(rep->blocked.is_filling);
    rep->blocked.file = file;
    if (rep->node.net->work(rep->node.channel, fill_work, fill_done, rep) != 0) {
        fill_work(rep);
        fill_done(rep);
    }
}

/* Gives the file its name, and reads it into the engine, on the worker. */
static void fill_work(void *user)
{
    rguard_replica *rep = user;
    struct rguard_blocked *b = &rep->blocked;
    struct rguard_loading *l = &rep->apply.loading;
    const struct raft_snapshot s = {.index = b->file_index, .term = b->file_term};
    l->status = rguard__writer_end(&b->file, l->status);
    b->is_stored = l->status == 0;
    if (b->is_stored) {
        l->status = rguard__load_stored(rep, &s);
    }
}

static void fill_done(void *user)
{
    rguard_replica *rep = user;
    struct rguard_blocked *b = &rep->blocked;
    const struct raft_snapshot s = {.index = b->file_index, .term = b->file_term};
    b->is_filling = false;
    if (!rguard__may(&rep->node, RGUARD_MAY_FINISH)) {
        rep->apply.loading.status = RGUARD_ECANCELED;
        (void)rguard__loading_end(&rep->apply);
        return;
    }
    rguard__loop_step_begin(rep);
    const int rv = rguard__loading_end(&rep->apply);
    if (rv != 0) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR,
                    "a member's snapshot at %" PRIu64 " is not loaded: %s", b->file_index,
                    rguard_strerror(rv));
        (void)rguard__snapshot_remove(&rep->storage, &s);
        rguard__node_restart(&rep->node, b->is_stored ? "the state can no longer be trusted"
                                                      : "a member's snapshot could not be stored");
    }
    rguard__say(&rep->node, RGUARD_LOG_WARN,
                "entry %" PRIu64 " is passed: this replica has a member's state at entry %" PRIu64,
                b->index, b->file_index);
    rguard__event(&rep->node, "filled", "\"index\":%" PRIu64, b->file_index);
    rep->monitor.snapshots[RGUARD_INSTALLED]++;
    rguard__digest_remember(&rep->apply, b->file_index);
    rguard__state_replaced(rep, b->file_index + 1);
    rguard__loop_step_end(rep);
}
