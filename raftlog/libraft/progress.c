/* SPDX-License-Identifier: Apache-2.0 */
/* What a leader knows of each peer. */
#include "raftlog/libraft/cures.h"

struct raft_progress *rguard__peer(const struct raft *r, raft_id peer)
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
    const struct raft_progress *p = rguard__peer(r, peer);
    if (p == NULL) {
        return (struct rguard_progress){0};
    }
    return (struct rguard_progress){p->match_index, p->snapshot_index, rguard__peer_answers(r, p),
                                    rguard__peer_lacks(p, p->state == RGUARD_SNAPSHOT)};
}

void rguard__await_snapshot(struct rguard_libraft *lr, uint64_t peer, raft_index index)
{
    struct raft_progress *p = rguard__peer(lr->raft, peer);
    if (p != NULL && p->state == RGUARD_SNAPSHOT) {
        p->next_index = rguard__peer_lacks(p, index == 0);
        p->state = index != 0 ? RGUARD_SNAPSHOT : RGUARD_PROBE;
        p->snapshot_index = index;
        p->snapshot_last_send = rguard__now(lr->node);
    }
}

/* A leader would not send again what the peer once had. */
void rguard__forget_progress(struct rguard_libraft *lr, uint64_t peer)
{
    struct raft_progress *p = rguard__peer(lr->raft, peer);
    if (p != NULL) {
        rguard__peer_reset(lr->raft, p);
        p->next_index = rguard__log_last(lr->raft) + 1;
    }
    for (unsigned i = 0; i < lr->n_held; i++) {
        if (lr->held[i].server_id == peer) {
            lr->held[i].append_entries_result.last_log_index = 0;
        }
    }
}
