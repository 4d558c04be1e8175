/* SPDX-License-Identifier: Apache-2.0 */
/* The loader has a worker read a snapshot into the engine, while the replica votes and stores
 * entries. load.c has the loads that block the loop.
 *
 *     the snapshot is    when                                            begun by
 *     the leader's       this replica lacks entries that the log has no  receive.c; store.c writes
 *                        more                                            the file
 *     a member's         its engine cannot use its log                   fetch_state.c
 *     its own            its engine has no state                         recovery/stateless.c
 *
 * Invariant: a peer's snapshot gets its name only when it has loaded and matched, unless the disk is too short
 * to load it beside the own ones.
 *
 * Invariant: every load ends in rguard__loader_end(), unless the replica closes. If it has failed, the
 * engine has no state. The process ends then if libraft has emptied its log for that snapshot, or if
 * the replica is blocked and cannot return to that entry (can_block_again()). */
#include "guard/support/testing.h"
#include "raftlog/apply/durable.h"
#include "raftlog/replica/replica.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <inttypes.h>

static void work_done(void *user);
static void fail(rguard_replica *rep, int error, bool has_mismatched);

int rguard__restore_failpoint(void)
{
    return RGUARD_FP_NEGERR("raftlog/snapshot.restore", "the engine refuses a snapshot");
}

static int begin(rguard_replica *rep, struct rguard_loader what, enum rguard_load_reason reason,
                 uint64_t bytes)
{
    what.had_state = !rguard__lacks_state(&rep->node);
    what.began_ms = rguard__now(&rep->node);
    const int noted = what.source == RGUARD_SOURCE_OWN
                          ? rguard__durable_expect(&rep->apply, what.index, what.term)
                          : rguard__durable_expect_unnamed(&rep->apply, what.index, what.term);
    /* A peer offers its snapshot again, so that can wait for the note, unless it is to free the disk. */
    if (noted != 0 && !rguard__is_out_of_space(noted) && what.source != RGUARD_SOURCE_OWN) {
        return noted;
    }
    const int rv = rguard__load_begin(rep, (int)reason, what.index, bytes, what.sender);
    if (rv == 0) {
        rep->transfers.loader = what;
    }
    return rv;
}

bool rguard__loader_begin(rguard_replica *rep, struct rguard_loader what, uint64_t bytes)
{
    if (!rguard__may_load(rep) || !rguard__bodies_allow_load(rep)) {
        return false;
    }
    const int rv = begin(rep, what, RGUARD_LOAD_LEADER, bytes);
    rep->transfers.refusal = rv;
    if (rv == 0) {
        rguard__received_load_begins(rep);
    } else {
        rguard__say(&rep->node, RGUARD_LOG_WARN, "engine refuses the snapshot at %" PRIu64 ": %s%s",
                    what.index, rguard_strerror(rv), rguard__load_culprit(rep, rv));
        rguard__timeout_start(&rep->transfers.pause, rguard__now(&rep->node),
                              rep->node.opt.election_ms);
    }
    return rv == 0;
}

void rguard__loader_run(rguard_replica *rep, void (*done)(rguard_replica *rep, int status))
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
    if (*status == 0) {
        *status = rguard__load_stored(rep, l);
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
    const int status = rguard__loader_end(rep);
    rep->transfers.loader.done(rep, status);
    rguard__loop_step_end(rep);
}

void rguard__loader_cancel(rguard_replica *rep)
{
    (void)rguard__loading_end_with(&rep->apply, RGUARD_ECANCELED);
    (void)rguard__writer_end(&rep->transfers.loader.file, RGUARD_ECANCELED);
    rguard__round_forget(rep);
}

/* Tells whether the leader's snapshot gets its name in spite of the @error of its load. The next start can
 * then load it in the space of the own snapshots. */
static bool stays_for_space(const rguard_replica *rep, int error)
{
    /* An engine on disk may report a full disk as an I/O error. */
    const bool lacks_space =
        rguard__is_out_of_space(error) || (error == -EIO && rep->apply.engine.durable != NULL);
    return rep->transfers.loader.source == RGUARD_SOURCE_LEADER && lacks_space &&
           rep->transfers.loader.is_short;
}

int rguard__loader_end(rguard_replica *rep)
{
    struct rguard_loader *l = &rep->transfers.loader;
    const bool is_received = l->source != RGUARD_SOURCE_OWN;
    int rv = rguard__loading_end(&rep->apply);
    /* Damage in the file that the scrub has open says nothing about the new state. */
    rguard__reader_close(&rep->repair.scrub.snapshot);
    const bool has_mismatched =
        rv == 0 && !rguard__load_compare(rep, l->index, &l->recorded, !is_received);
    rv = has_mismatched ? RGUARD_ECHECKSUM : rv;
    const bool has_name = l->file.draft == NULL;
    const int status = stays_for_space(rep, rv) && !l->is_not_stored ? 0 : rv;
    const int stored = rguard__writer_end(&l->file, status);
    l->is_not_stored = l->is_not_stored || stored != status;
    if (rv == 0 && stored != 0) {
        /* The engine no longer has its old state, and the new one has no snapshot. */
        rguard__set_engine_state(&rep->node, RGUARD_ENGINE_UNUSABLE);
    }
    rv = stored != status ? stored : rv;
    /* On a short disk a peer's snapshot has got its name before the load. The next start must not find a bad
     * one. */
    if (is_received && has_name && rguard__blames_snapshot(status)) {
        (void)rguard__snapshot_remove(&rep->storage,
                                      &(struct raft_snapshot){.index = l->index, .term = l->term});
    }
    rguard__links_loaded(rep, l->is_deferred ? l->index : 0, rv);
    if (is_received) {
        rguard__received_load_ends(rep, rv, has_mismatched);
    }
    if (rv != 0) {
        fail(rep, rv, has_mismatched);
    } else if (l->index != 0) {
        rep->loads.last_ms = rguard__now(&rep->node) - l->began_ms;
        rguard__durable_loaded(&rep->apply, l->index, l->term);
    }
    if (rv == 0 && is_received) {
        rguard__refusals_forget(&rep->apply);
    }
    return rv;
}

/* Ends the process, after a received snapshot has failed to load with @error. The next one goes on with the
 * next source. A shortage would last through a restart in place, unless padding has filled an arena. */
__attribute__((noreturn)) static void end_process(rguard_replica *rep, int error)
{
    if (rep->transfers.loader.is_not_stored) {
        rguard__node_end(&rep->node, RGUARD_END_FETCH_NOT_STORED);
    }
    const bool is_shortage = !rguard__blames_snapshot(error) && error != RGUARD_EUNSUPPORTED;
    if (is_shortage && rguard__arena_padding_gives_way(rep)) {
        rguard__node_end(&rep->node, RGUARD_END_RECEIVED_NOT_LOADED);
    }
    rguard__remedy_count(rep);
    rguard__node_end(&rep->node,
                     is_shortage ? RGUARD_END_LOAD_SHORTAGE : RGUARD_END_RECEIVED_NOT_LOADED);
}

/* Tells whether a blocked replica may seek a state as any other does. */
static bool can_block_again(const rguard_replica *rep)
{
    if (rep->node.state.recovery != RGUARD_LADDER_BLOCKED || rep->node.divergence.index != 0) {
        return false;
    }
    /* It has reported the failure to its peers, so it must stop at the same entry again without trying it. */
    return rep->blocked.why == RGUARD_BLOCK_FAILED && rguard__is_given_up(rep, rep->blocked.index);
}

static void fail(rguard_replica *rep, int error, bool has_mismatched)
{
    const struct rguard_loader *l = &rep->transfers.loader;
    const bool is_damaged = !l->is_not_stored && rguard__blames_snapshot(error);
    const bool is_received = l->source != RGUARD_SOURCE_OWN;
    rguard__say(&rep->node, RGUARD_LOG_ERROR, "the snapshot at %" PRIu64 " is not loaded: %s%s%s",
                l->index, has_mismatched ? "its digest differs" : rguard_strerror(error),
                rguard__load_culprit(rep, error),
                is_damaged && is_received ? "; another one is asked for" : "");
    if (!is_received) {
        rguard__load_note_shortage(rep, error);
    }
    if (is_received && rguard__is_unsupported(rep, error)) {
        rguard__note_unsupported(rep);
    }
    /* rguard__load_compare() has reported a mismatch already. */
    if (is_damaged && !has_mismatched) {
        rguard__event(&rep->node, "damage", "\"in\":\"snapshot\"");
        rguard__incident(&rep->node, "bad_snapshot", "a load has found its snapshot corrupt");
    }
    if (l->source == RGUARD_SOURCE_MEMBER && has_mismatched && can_block_again(rep)) {
        /* The replica pauses as a new process would. */
        rguard__remedy_count(rep);
        rguard__bad_snapshot_load(rep);
        rguard__unblock(rep);
    }
    /* libraft has emptied its log for the leader's snapshot, and a replica that is still blocked cannot return to
     * its entry. */
    if (l->source == RGUARD_SOURCE_LEADER || rep->blocked.why != RGUARD_BLOCK_NONE ||
        !rguard__is_trusted(&rep->node)) {
        end_process(rep, error);
    }
    if (!l->had_state || rep->node.state.engine == RGUARD_ENGINE_UNUSABLE) {
        rguard__set_engine_state(&rep->node, RGUARD_ENGINE_ABSENT);
    }
}

/* ---- the replica's own snapshot -------------------------------------------------------------- */

static int begin_own(rguard_replica *rep, struct rguard_loader what, enum rguard_load_reason reason)
{
    struct rguard_snapshot_reader r = {.file = NULL};
    int rv = what.index != 0 ? rguard__reader_open(&r, rep->node.disk, what.index, what.term) : 0;
    if (rv == 0) {
        rv = begin(rep, what, reason, r.head.bytes - r.head.form.section);
        if (rv != 0) {
            rguard__incident(&rep->node, "log", "the load of its snapshot has not begun: %s%s",
                             rguard_strerror(rv), rguard__load_culprit(rep, rv));
        }
    }
    rguard__reader_close(&r);
    return rv;
}

/* An engine may refuse a load on the worker, and then gets it on the loop, as at any start. */
void rguard__loader_run_own(rguard_replica *rep, uint64_t index, uint64_t term,
                            void (*done)(rguard_replica *rep, int status))
{
    struct rguard_loader what = {.source = RGUARD_SOURCE_OWN, .index = index, .term = term};
    RGUARD_ASSERT(rguard__lacks_state(&rep->node) && rguard__may_load(rep));
    what.is_deferred = rguard__links_defer(rep, what.index, what.index) != 0;
    if (begin_own(rep, what, RGUARD_LOAD_LEADER) == 0) {
        rguard__loader_run(rep, done);
        return;
    }
    int rv = begin_own(rep, what, RGUARD_LOAD_START);
    if (rv == 0) {
        rguard__loader_read(rep);
        rv = rguard__loader_end(rep);
    } else {
        rep->transfers.loader = what;
        fail(rep, rv, false);
    }
    done(rep, rv);
}
