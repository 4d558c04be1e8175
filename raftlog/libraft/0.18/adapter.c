/* SPDX-License-Identifier: Apache-2.0 */
/* Undoes two things that libraft 0.18 does and 0.15 does not, both when it receives a message: a
 * new leader appends a barrier of its own, and a leader commits what only its followers have
 * stored. */
#include "raftlog/libraft/workarounds.h"

#include <sys/param.h>

static void receive(struct raft_io *io, struct raft_message *m);

int rguard__adapter_init(struct rguard_libraft *lr, struct raft_fsm *fsm)
{
    return raft_init(lr->raft, &lr->io, fsm, lr->node->opt.id, lr->node->opt.address);
}

int rguard__adapter_apply(struct rguard_libraft *lr, struct raft_apply *req,
                          const struct raft_buffer *bufs, unsigned n)
{
    return raft_apply(lr->raft, req, bufs, n, req->cb);
}

int rguard__libraft_start(struct rguard_libraft *lr)
{
    int rv = raft_start(lr->raft);
    if (rv == 0) {
        lr->adapter.recv = lr->recv_cb;
        lr->recv_cb = receive;
    }
    return rv;
}

void rguard__libraft_close(struct rguard_libraft *lr, raft_close_cb cb)
{
    raft_close(lr->raft, cb);
}

/* ---- the first entry of a term is ours: it may have to name the cluster ---------------------- */

/* Refuses libraft's own barrier, with the one error that libraft survives. It notes the request,
 * which libraft forgets to free. */
static int decline(struct raft_io *io, struct raft_io_append *req,
                   const struct raft_entry entries[], unsigned n, raft_io_append_cb cb)
{
    struct rguard_libraft *lr = RGUARD_OWNER(io, struct rguard_libraft, io);
    (void)req, (void)entries, (void)n, (void)cb;
    lr->adapter.declined =
        RGUARD_OWNER(lr->raft->leader_state.requests[0], struct raft_barrier, queue);
    return RAFT_NOCONNECTION;
}

static void receive_vote(struct rguard_libraft *lr, struct raft_message *m)
{
    const struct raft_io own = lr->io;
    lr->io.append = decline;
    lr->adapter.recv(&lr->io, m);
    lr->io.append = own.append;
    if (lr->adapter.declined != NULL) {
        raft_free(lr->adapter.declined);
        lr->adapter.declined = NULL;
        lr->raft->errmsg[0] = '\0';
    }
}

/* ---- nothing is committed before it is stored here ------------------------------------------- */

/* Tells whether @m acknowledges entries that this leader has not stored yet. */
static bool is_ahead(const struct raft *r, const struct raft_message *m)
{
    const struct raft_append_entries_result *a = &m->append_entries_result;
    return m->type == RAFT_IO_APPEND_ENTRIES_RESULT && a->term == r->current_term &&
           a->rejected == 0 && a->last_log_index > r->last_stored &&
           rguard__peer(r, m->server_id) != NULL;
}

/* Shows libraft result @m only as far as the leader has stored itself. The rest is written
 * straight into the peer's progress, and counts when the leader's own write ends. A peer that is
 * being promoted is left to acknowledge again, because libraft has to see that. */
static void receive_ahead(struct rguard_libraft *lr, struct raft_message *m)
{
    const struct raft *r = lr->raft;
    const raft_index has = MIN(m->append_entries_result.last_log_index, rguard__log_last(r));
    struct raft_progress *p = rguard__peer(r, m->server_id);
    p->next_index = MAX(p->next_index, has + 1);
    p->state = RGUARD_PIPELINE;
    m->append_entries_result.last_log_index = r->last_stored;
    lr->adapter.recv(&lr->io, m);
    p = rguard__peer(r, m->server_id);
    if (p != NULL && r->leader_state.promotee_id != m->server_id) {
        p->match_index = MAX(p->match_index, has);
    }
}

static void receive(struct raft_io *io, struct raft_message *m)
{
    struct rguard_libraft *lr = RGUARD_OWNER(io, struct rguard_libraft, io);
    if (m->type == RAFT_IO_REQUEST_VOTE_RESULT && lr->raft->state == RAFT_CANDIDATE) {
        receive_vote(lr, m);
    } else if (is_ahead(lr->raft, m)) {
        receive_ahead(lr, m);
    } else {
        lr->adapter.recv(io, m);
    }
}
