/* SPDX-License-Identifier: Apache-2.0 */
/* What a leader knows of each peer. */
#include "raftlog/libraft/libraft.h"

static struct raft_progress *find(const struct raft *r, raft_id peer)
{
    for (unsigned i = 0; r->state == RAFT_LEADER && i < r->configuration.n; i++) {
        if (r->configuration.servers[i].id == peer) {
            return &r->leader_state.progress[i];
        }
    }
    return NULL;
}

struct rguard_progress rguard__progress(const struct raft *r, raft_id peer)
{
    const struct raft_progress *p = find(r, peer);
    return p != NULL ? (struct rguard_progress){p->match_index, p->snapshot_index, p->recent_recv,
                                                p->next_index}
                     : (struct rguard_progress){0};
}

void rguard__await_snapshot(struct rguard_libraft *lr, uint64_t peer, raft_index index)
{
    enum { PROBE, PIPELINE, SNAPSHOT }; /* libraft keeps them to itself */
    struct raft_progress *p = find(lr->raft, peer);
    if (p != NULL && p->state == SNAPSHOT) {
        p->state = index != 0 ? SNAPSHOT : PROBE;
        p->snapshot_index = index;
        p->snapshot_last_send = rguard__now(lr->node);
    }
}

/* A leader would not send again what the peer once had. */
void rguard__forget_progress(struct rguard_libraft *lr, uint64_t peer)
{
    struct raft_progress *p = find(lr->raft, peer);
    if (p != NULL) {
        *p = (struct raft_progress){.next_index = rguard__log_last(lr->raft) + 1,
                                    .recent_recv = true};
    }
    for (unsigned i = 0; i < lr->n_held; i++) {
        if (lr->held[i].server_id == peer) {
            lr->held[i].append_entries_result.last_log_index = 0;
        }
    }
}
