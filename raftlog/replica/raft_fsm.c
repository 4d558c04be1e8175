/* SPDX-License-Identifier: Apache-2.0 */
/* struct raft_fsm: libraft has a committed entry for the engine, or wants its state, or has another
 * one for it.
 *
 * An entry that fails is recovered from and applied again inside the same call (recovery.c):
 * libraft never notices. Only when that call has returned is the proposer answered. It returns no
 * error, which a leader would swallow, except when the replica is POISONED and mute already. */
#include "raftlog/replica/replica.h"

#include <raftguard/failpoint.h>
#include <raftguard/testing.h>
#include <raftguard/trace.h>

#include <errno.h>
#include <stdlib.h>

static int fsm_apply(struct raft_fsm *fsm, const struct raft_buffer *buf, void **result);
static bool apply_or_recover(rguard_replica *rep, struct rguard_command c);
static int fsm_snapshot(struct raft_fsm *fsm, struct raft_buffer *bufs[], unsigned *n_bufs);
static int fsm_snapshot_finalize(struct raft_fsm *fsm, struct raft_buffer *bufs[],
                                 unsigned *n_bufs);
static int fsm_restore(struct raft_fsm *fsm, struct raft_buffer *buf);

void rguard__fsm_init(rguard_replica *rep)
{
    rep->fsm = (struct raft_fsm){.version = 2,
                                 .data = rep,
                                 .apply = fsm_apply,
                                 .snapshot = fsm_snapshot,
                                 .restore = fsm_restore,
                                 .snapshot_finalize = fsm_snapshot_finalize};
    rep->apply.digests.present = rguard__engine_digest(&rep->apply);
    rguard__poison_load(&rep->apply);
}

static int fsm_apply(struct raft_fsm *fsm, const struct raft_buffer *buf, void **result)
{
    rguard_replica *rep = fsm->data;
    uint64_t index = rguard__applied(rep->raft) + 1; /* libraft 0.15 passes no index */
    uint64_t term = rguard__log_term(rep->raft, index);
    rguard__watchdog_pulse(&rep->node);
    rguard__cluster_id_applied(&rep->peers);
    rguard__reload_if_suspect(rep);
    if (rep->node.recovery_state == RGUARD_LADDER_POISONED) {
        return RAFT_SHUTDOWN;
    }
    if (rguard__durable_ahead(&rep->apply)) {
        rguard__skip_entry(&rep->apply, (struct rguard_command){term, index, *buf});
        *result = NULL; /* it was proposed in another run */
        return 0;
    }
    rguard__latency_applying(&rep->latency);
    RGUARD_FP_CONTEXT(RGUARD_FP_KEY_INDEX, index);
    RGUARD_FP_POINT("raftlog/apply", "before a committed command is applied");
    if (!apply_or_recover(rep, (struct rguard_command){term, index, *buf})) {
        return RAFT_SHUTDOWN;
    }
    RGUARD_FP_POINT("raftlog/applied", "a command was applied, nobody has been answered yet");
    rguard__digest_remember(&rep->apply, index);
    rguard_trace(RGUARD_TRACE_APPLIED, term, index, rep->apply.digests.present, 0);
    if (rep->node.recovery_state == RGUARD_LADDER_ROLLED_BACK) {
        rguard__begin_probation(rep);
    }
    rguard__poison_clear(&rep->apply, index);
    *result = rep->apply.result;
    return 0;
}

static bool apply_or_recover(rguard_replica *rep, struct rguard_command c)
{
    struct rguard_violation v;
    void *copy = NULL;
    bool goes_on = true;
    for (int rv; goes_on && (rv = rguard__apply(&rep->apply, &c, &v)) != 0;) {
        goes_on = rguard__recover_entry(rep, &c, rv, &v, &copy);
        if (RGUARD_TEST_OFF("apply_again")) {
            break;
        }
    }
    free(copy);
    return goes_on;
}

static int take_state(rguard_replica *rep, struct raft_buffer *out)
{
    const bool sliced = !rguard__in_one_piece(&rep->apply);
    if ((!sliced && rep->apply.engine.snapshot == NULL) || rep->node.muted ||
        rguard__durable_ahead(&rep->apply)) {
        return RAFT_BUSY;
    }
    RGUARD_FP_POINT("raftlog/snapshot.make", "before the engine is asked for a snapshot");
    struct rguard_violation v;
    if (!sliced && !rguard__arenas_intact(&rep->apply, &v)) { /* they must not become a snapshot */
        rguard__contain_damage(rep, &v);
        return RAFT_BUSY;
    }
    int rv = rguard__serialise(&rep->apply, out);
    if (rv != 0) {
        rguard__compaction_failed(&rep->storage); /* the next one may, too */
        if (rguard__snapshot_failed(&rep->apply, rv, &v)) {
            rguard__contain_damage(rep, &v);
        }
        return RAFT_BUSY;
    }
    return 0;
}

/* RAFT_BUSY: libraft tries again after the next entry. */
static int fsm_snapshot(struct raft_fsm *fsm, struct raft_buffer *bufs[], unsigned *n_bufs)
{
    rguard_replica *rep = fsm->data;
    if (!rguard__may_snapshot(&rep->libraft) || rguard__compaction_pauses(&rep->storage) ||
        rep->transfers.receiver != NULL) {
        return RAFT_BUSY;
    }
    *bufs = raft_malloc(sizeof **bufs);
    if (*bufs == NULL) {
        return RAFT_NOMEM;
    }
    int rv = take_state(rep, *bufs);
    if (rv != 0) {
        raft_free(*bufs);
        return rv;
    }
    *n_bufs = 1;
    return 0;
}

static int fsm_snapshot_finalize(struct raft_fsm *fsm, struct raft_buffer *bufs[], unsigned *n_bufs)
{
    rguard_replica *rep = fsm->data;
    rguard__frozen_end(&rep->apply);
    if (*bufs != NULL) {
        free((*bufs)[0].base);
        raft_free(*bufs);
    }
    *bufs = NULL;
    *n_bufs = 0;
    return 0;
}

/* The data is in a file. At the start it has been loaded by now (load.c), and one from the leader
 * has been read (snapshots.c). Owns the buffer on success only; on failure libraft frees it. */
static int fsm_restore(struct raft_fsm *fsm, struct raft_buffer *buf)
{
    rguard_replica *rep = fsm->data;
    if (!rguard__can_load(&rep->apply)) {
        return RAFT_INVALID;
    }
    int rv = RGUARD_FP_NEGERR("raftlog/snapshot.restore", "the engine refuses a snapshot");
    if (rv == 0 && rep->node.started) {
        const uint64_t index = rep->apply.loading.what.index;
        rv = rguard__loading_end(&rep->apply);
        if (index != 0 && rguard__blames_snapshot(rv)) {
            rguard__blame_unloadable(rep, index, rv);
        }
    }
    if (rv != 0) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR, "engine refused the snapshot: %s",
                    rguard_strerror(rv));
        if (rep->node
                .started) { /* libraft 0.15 would go on with a log that the state does not fit */
            rguard__node_die(&rep->node, "a snapshot from the leader cannot be restored");
        }
        rep->full.now = rv == -ENOSPC;
        return RAFT_MALFORMED;
    }
    rguard__comparisons_abandon(&rep->peers);
    raft_free(buf->base);
    return 0;
}
