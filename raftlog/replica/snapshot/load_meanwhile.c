/* SPDX-License-Identifier: Apache-2.0 */
/* After a fault the other members may need this one's vote and disk at once. So libraft starts first,
 * and a worker loads the newest snapshot meanwhile. If that fails, the process restarts without a crash
 * file, and load.c deals with the damage as at any start.
 *
 * Invariant: until the load has ended, libraft's commit index stays at the snapshot (catch_up.c). */
#include "raftlog/replica/replica.h"

#include <raftguard/trace.h>

#include <errno.h>
#include <inttypes.h>

static void load_work(void *user)
{
    rguard_replica *rep = user;
    rep->apply.loading.status = rguard__load_stored(rep, &rep->transfers.first);
}

static void load_done(void *user)
{
    rguard_replica *rep = user;
    const uint64_t index = rep->transfers.first.index;
    if (!rguard__may(&rep->node, RGUARD_MAY_FINISH)) {
        rep->apply.loading.status = RGUARD_ECANCELED;
        (void)rguard__loading_end(&rep->apply);
        return;
    }
    rguard__loop_step_begin(rep);
    const int rv = rguard__loading_end(&rep->apply);
    if (rv != 0) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR, "the snapshot at %" PRIu64 " is not loaded: %s",
                    index, rguard_strerror(rv));
        rguard__node_restart(&rep->node, "the state can no longer be trusted");
    }
    rguard__set_storage_loading(&rep->node, false);
    rguard__say(&rep->node, RGUARD_LOG_INFO, "the snapshot at %" PRIu64 " is loaded", index);
    rguard_trace(RGUARD_TRACE_ROLLED_BACK, rguard__term(rep->raft), index,
                 rep->apply.digests.present, 3);
    rguard__tolerance_process(rep);
    rguard__loop_step_end(rep);
}

static int begin_load(rguard_replica *rep, enum rguard_load_reason reason)
{
    const struct raft_snapshot *s = &rep->transfers.first;
    struct rguard_snapshot_reader r;
    int rv = rguard__reader_open(&r, rep->node.disk, s->index, s->term);
    if (rv == 0) {
        rv = rguard__loading_begin(&rep->apply, (int)reason, s->index,
                                   r.head.bytes - r.head.form.section);
    }
    rguard__reader_close(&r);
    return rv;
}

/* A lone voter applies entries within the start of libraft, and a diverged replica is on probation
 * from then on. Both need their state at once. */
void rguard__load_meanwhile(rguard_replica *rep)
{
    struct rguard_node *node = &rep->node;
    if (node->state.storage != RGUARD_STORAGE_LOADING) {
        return;
    }
    if (!rguard__conf_lone(rguard__members(rep->raft), node->opt.id) &&
        node->divergence.recorded_index == 0 && begin_load(rep, RGUARD_LOAD_LEADER) == 0) {
        if (node->net->work(node->channel, load_work, load_done, rep) == 0) {
            return;
        }
        rep->apply.loading.status = -ENOMEM;
        (void)rguard__loading_end(&rep->apply);
    }
    rguard__set_storage_loading(node, false);
    int rv = begin_load(rep, RGUARD_LOAD_START);
    if (rv == 0) {
        load_work(rep);
        rv = rguard__loading_end(&rep->apply);
    }
    if (rv != 0) {
        rguard__node_restart(node, "the state can no longer be trusted");
    }
}
