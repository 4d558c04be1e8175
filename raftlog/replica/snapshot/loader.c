/* SPDX-License-Identifier: Apache-2.0 */
/* The loader has a worker read a snapshot into the engine, while the replica votes and stores
 * entries. load.c has the loads that block the loop.
 *
 *     the snapshot is    when                                            begun by
 *     the leader's       this replica lacks entries that the log has no  receive.c; store.c writes
 *                        more                                            the file
 *     a member's         this replica is blocked                         failed_entry/fill.c
 *     its own            after a fault, since the others may need this   rguard__load_meanwhile()
 *                        replica's vote and disk at once
 *
 * Invariant: every load ends in rguard__loader_end(), unless the replica closes. If it has failed,
 * the engine may hold half of a state, so the process ends too. */
#include "guard/support/testing.h"
#include "raftlog/apply/durable.h"
#include "raftlog/replica/replica.h"

#include <raftguard/trace.h>

#include <inttypes.h>

static void work_done(void *user);
__attribute__((noreturn)) static void fail(rguard_replica *rep, int error);

static int begin(rguard_replica *rep, struct rguard_loader what, enum rguard_load_reason reason,
                 uint64_t bytes)
{
    rguard__durable_expect(&rep->apply, what.index, what.term);
    const int rv = rguard__loading_begin(&rep->apply, (int)reason, what.index, bytes);
    if (rv == 0) {
        rep->transfers.loader = what;
    }
    return rv;
}

bool rguard__loader_begin(rguard_replica *rep, struct rguard_loader what, uint64_t bytes)
{
    if (!rguard__may(&rep->node, RGUARD_MAY_CHANGE)) {
        return false;
    }
    const int rv = begin(rep, what, RGUARD_LOAD_LEADER, bytes);
    if (rv != 0) {
        rguard__say(&rep->node, RGUARD_LOG_WARN, "engine refuses the snapshot at %" PRIu64 ": %s",
                    what.index, rguard_strerror(rv));
        rguard__timeout_start(&rep->transfers.pause, rguard__now(&rep->node),
                              rep->node.opt.election_ms);
    }
    return rv == 0;
}

void rguard__loader_run(rguard_replica *rep, void (*done)(rguard_replica *rep))
{
    rep->transfers.loader.done = done;
    if (rep->node.net->work(rep->node.channel, rguard__loader_read, work_done, rep) != 0) {
        rguard__loader_read(rep);
        work_done(rep);
    }
}

void rguard__loader_read(void *replica)
{
    rguard_replica *rep = replica;
    struct rguard_loader *l = &rep->transfers.loader;
    int *status = &rep->apply.loading.status;
    if (l->file.draft != NULL) {
        *status = rguard__writer_end(&l->file, *status);
        l->is_not_stored = *status != 0;
    }
    if (*status == 0) {
        *status = rguard__load_stored(rep, l->index, l->term, &l->recorded);
    }
}

static void work_done(void *user)
{
    rguard_replica *rep = user;
    if (!rguard__may(&rep->node, RGUARD_MAY_FINISH)) {
        rguard__loader_cancel(rep);
        return;
    }
    rguard__loop_step_begin(rep);
    rguard__loader_end(rep);
    rep->transfers.loader.done(rep);
    rguard__loop_step_end(rep);
}

void rguard__loader_cancel(rguard_replica *rep)
{
    rep->apply.loading.status = RGUARD_ECANCELED;
    (void)rguard__loading_end(&rep->apply);
}

void rguard__loader_end(rguard_replica *rep)
{
    const struct rguard_loader *l = &rep->transfers.loader;
    /* The sender is noted first, because a start loads the same file if the process ends now. */
    if (l->source != RGUARD_SOURCE_OWN && rep->apply.loading.status == 0) {
        rguard__blame_installed(rep, l->sender);
    }
    const int rv = rguard__loading_end(&rep->apply);
    if (rv != 0) {
        fail(rep, rv);
    }
    /* Damage in the file that the scrub has open says nothing about the new state. */
    rguard__reader_close(&rep->repair.scrub.snapshot);
    if (!rguard__load_compare(rep, l->index, &l->recorded) && l->source != RGUARD_SOURCE_OWN) {
        rguard__node_end(&rep->node, RGUARD_END_RECEIVED_NOT_LOADED);
    }
}

/* Ends the process after a load has failed with @error. The next start judges an own snapshot, as
 * it does any other. Another member's is given up, and its sender is asked for a new one. A
 * shortage would last through a restart in place, unless padding has filled an arena. */
static void fail(rguard_replica *rep, int error)
{
    const struct rguard_loader *l = &rep->transfers.loader;
    const bool is_received = l->source != RGUARD_SOURCE_OWN;
    const bool is_damaged = is_received && !l->is_not_stored && rguard__blames_snapshot(error);
    rguard__say(&rep->node, RGUARD_LOG_ERROR, "the snapshot at %" PRIu64 " is not loaded: %s%s",
                l->index, rguard_strerror(error),
                is_damaged ? "; its sender is asked for another" : "");
    if (!l->keeps_file) {
        (void)rguard__snapshot_remove(&rep->storage,
                                      &(struct raft_snapshot){.index = l->index, .term = l->term});
    }
    if (is_damaged) {
        rguard__blame_unloadable(rep, l->index);
    } else if (l->is_not_stored) {
        rguard__node_end(&rep->node, RGUARD_END_FILL_NOT_STORED);
    } else if (is_received && !rguard__padding_gives_way(rep)) {
        rguard__node_end(&rep->node, RGUARD_END_LOAD_SHORTAGE);
    }
    rguard__node_end(&rep->node,
                     is_received ? RGUARD_END_RECEIVED_NOT_LOADED : RGUARD_END_NOT_LOADED);
}

/* ---- the replica's own snapshot -------------------------------------------------------------- */

static int begin_own(rguard_replica *rep, enum rguard_load_reason reason)
{
    const struct rguard_loader own = rep->transfers.loader;
    struct rguard_snapshot_reader r;
    RGUARD_ASSERT(own.source == RGUARD_SOURCE_OWN && own.keeps_file);
    int rv = rguard__reader_open(&r, rep->node.disk, own.index, own.term);
    if (rv == 0) {
        rv = begin(rep, own, reason, r.head.bytes - r.head.form.section);
    }
    rguard__reader_close(&r);
    return rv;
}

static void own_loaded(rguard_replica *rep)
{
    const uint64_t index = rep->transfers.loader.index;
    if (rguard__lacks_state(&rep->node)) {
        return;
    }
    rguard__say(&rep->node, RGUARD_LOG_INFO, "the snapshot at %" PRIu64 " is loaded", index);
    rguard_trace(RGUARD_TRACE_ROLLED_BACK, rguard__term(rep->raft), index,
                 rep->apply.digests.present, 3);
    rguard__tolerance_process(rep);
}

/* A lone voter applies entries within the start of libraft, and a diverged replica is on probation
 * from then on. Both need their state at once. For the others, libraft's commit index stays at the
 * snapshot until the load has ended (catch_up.c). */
void rguard__load_meanwhile(rguard_replica *rep)
{
    struct rguard_node *node = &rep->node;
    if (node->state.engine != RGUARD_ENGINE_STARTING) {
        return;
    }
    if (!rguard__conf_lone(rguard__members(rep->raft), node->opt.id) &&
        node->divergence.recorded_index == 0 && begin_own(rep, RGUARD_LOAD_LEADER) == 0) {
        rguard__loader_run(rep, own_loaded);
        return;
    }
    const int rv = begin_own(rep, RGUARD_LOAD_START);
    if (rv != 0) {
        fail(rep, rv);
    }
    rguard__loader_read(rep);
    rguard__loader_end(rep);
}
