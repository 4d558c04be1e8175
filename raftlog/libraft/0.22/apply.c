/* SPDX-License-Identifier: Apache-2.0 */
/* Applies the entries that are committed and stored, outside libraft 0.22, and takes snapshots
 * of the result.
 *
 * Invariant: outside libraft, commit_index grows no further than last_stored. */
#include "guard/support/testing.h"
#include "raftlog/libraft/0.22/adapter.h"

#include <string.h>
#include <sys/param.h>

static int apply_all(struct rguard_libraft *lr);

void rguard__legacy_enter(struct rguard_libraft *lr)
{
    RGUARD_ASSERT(!lr->adapter.inside);
    lr->adapter.inside = true;
    lr->adapter.stepped = false;
    lr->adapter.shown = lr->raft->commit_index;
}

/* libraft calls this when raft_step() has returned, before the legacy layer acts on the result. */
void rguard__legacy_stepped(struct raft *r)
{
    struct rguard_libraft *lr = rguard__adapted(r->io);
    struct rguard_adapter *a = &lr->adapter;
    a->stepped = true;
    a->last = rguard__log_last(r);
    /* Any result makes a leader commit again what it has put off for a slow engine. */
    if (a->inside && r->state == RAFT_LEADER && lr->commit_deferred > a->shown &&
        rguard__conf_voters(&r->configuration) > 1) {
        lr->commit_deferred = MAX(lr->commit_deferred, MIN(r->commit_index, r->last_stored));
    } else {
        a->committed = MAX(a->committed, r->commit_index);
    }
    /* The commit index is hidden, unless the legacy layer has a snapshot to restore. */
    if (a->inside && r->legacy.snapshot_index == 0) {
        r->commit_index = r->last_applied;
    }
    /* Either flag keeps libraft from taking a snapshot. */
    r->legacy.snapshot_taking = !r->snapshot.installing;
    if (r->legacy.change != NULL && r->legacy.change->catch_up_id == 0) {
        rguard__allow_changes(lr); /* A promotion that has caught up can no longer be refused. */
    }
}

int rguard__legacy_leave(struct rguard_libraft *lr)
{
    struct raft *r = lr->raft;
    struct rguard_adapter *a = &lr->adapter;
    a->inside = false;
    if (r->legacy.closing) {
        return 0;
    }
    r->commit_index = MAX(a->shown, MIN(a->committed, r->last_stored));
    rguard__answer_requests(r);
    if (a->applying || r->snapshot.installing || r->last_applied == r->commit_index) {
        return 0;
    }
    a->applying = true;
    int rv = apply_all(lr);
    a->applying = false;
    return rv;
}

void rguard__resign(struct raft *r)
{
    raft_free(r->leader_state.progress);
    memset(&r->follower_state, 0, sizeof r->follower_state);
    r->state = r->legacy.prev_state = RAFT_FOLLOWER;
    r->election_timer_start = r->now;
    r->follower_state.randomized_election_timeout =
        raft_random(&r->random, r->election_timeout, 2 * r->election_timeout);
    rguard__fail_requests(r);
}

static void apply_change(struct rguard_libraft *lr, const struct raft_buffer *buf)
{
    struct raft *r = lr->raft;
    struct raft_change *req = r->legacy.change;
    raft_configuration_close(&r->configuration_committed);
    if (rguard__conf_of_entry(buf, &r->configuration_committed) != 0) {
        rguard__node_end(lr->node, RGUARD_END_BAD_CONFIGURATION);
    }
    r->configuration_committed_index = r->last_applied;
    if (r->configuration_uncommitted_index == r->last_applied) {
        r->configuration_uncommitted_index = 0;
    }
    r->legacy.change = NULL;
    if (r->state == RAFT_LEADER && !rguard__conf_votes(&r->configuration, r->id)) {
        rguard__resign(r);
    }
    if (req != NULL && req->cb != NULL) {
        req->cb(req, 0);
    }
}

static void snapshot_if_due(struct rguard_libraft *lr)
{
    const struct raft *r = lr->raft;
    struct raft_snapshot s = {.configuration_index = r->configuration_committed_index};
    if (r->last_applied - rguard__snapshot_index(r) >= RGUARD_RAFT_THRESHOLD(r) &&
        !rguard__has_snapshot_to_store(r) &&
        rguard__conf_copy(&r->configuration_committed, &s.configuration) == 0) {
        rguard__snapshot_take(lr, s);
    }
}

static int apply_all(struct rguard_libraft *lr)
{
    struct raft *r = lr->raft;
    while (r->last_applied < r->commit_index) {
        const struct raft_entry e = *rguard__log_entry(r, r->last_applied + 1);
        void *result = NULL;
        int rv = e.type == RAFT_COMMAND ? r->fsm->apply(r->fsm, &e.buf, &result) : 0;
        if (rv != 0) {
            return rv;
        }
        r->last_applied++;
        if (e.type == RAFT_CHANGE) {
            apply_change(lr, &e.buf);
        } else {
            rguard__answer_applied(r, result);
        }
    }
    snapshot_if_due(lr);
    return 0;
}
