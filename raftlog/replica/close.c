/* SPDX-License-Identifier: Apache-2.0 */
/* Closing a replica: handover, libraft, channel, log (io.c), and last the program's callback. */
#include "raftlog/replica/replica.h"

#include <raftguard/trace.h>

#include <stdlib.h>
#include <sys/param.h>

#define HEIR_MS 1000u /* one who has not come by then is closing, too */

static void on_raft_closed(struct raft *r)
{
    rguard_replica *rep = r->data;
    void (*closed)(void *user) = rep->close.closed;
    void *user = rep->close.user;
    rguard__reads_cancel(rep);
    rguard__changes_cancel(rep);
    if (rep->close.wal_status != 0) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR, "the log was not closed cleanly: %s",
                    rguard_strerror(rep->close.wal_status));
    }
    rguard__unhook_violations(rep);
    rguard__apply_close(&rep->apply);
    rguard_trace(RGUARD_TRACE_STOP, 0, 0, 0, 0);
    rguard__replica_free(rep);
    if (closed != NULL) {
        closed(user);
    }
}

/* A leader tells its followers and waits, for half an election timeout at most, until one has taken
 * over: a planned restart then costs the clients milliseconds. */
void rguard_replica_close(rguard_replica *rep, void (*cb)(void *user), void *user)
{
    rguard__round_flush(rep);
    if (rep->node.closing) {
        return;
    }
    rep->node.closing = true;
    rep->close.raft_closed = on_raft_closed;
    rep->close.closed = cb;
    rep->close.user = user;
    if (rep->node.started && rguard__leads(rep->raft) && rguard__notice_send(&rep->peers) > 0) {
        rguard__arm(&rep->node, RGUARD_TIMER_HANDOVER, MIN(rep->node.opt.election_ms / 2, HEIR_MS));
        return;
    }
    if (rep->node.started) {
        rguard__arm(&rep->node, RGUARD_TIMER_HANDOVER, 0); /* not from inside a turn */
    } else {
        rguard__replica_finish_close(rep);
    }
}

void rguard__replica_free(rguard_replica *rep)
{
    rguard__requests_free(rep);
    rguard__sends_free(rep);
    rguard__feeds_free(rep);
    rguard__intake_free(rep);
    rguard__reader_close(&rep->healing.scrub.snapshot);
    raft_configuration_close(&rep->healing.notes.members);
    rguard__storage_free(&rep->storage);
    if (rep->node.disk != NULL) {
        rep->node.disk->ops->destroy(rep->node.disk);
    }
    raft_configuration_close(&rep->libraft.base_conf);
    raft_configuration_close(&rep->peers.enquiry.newest.members);
    raft_configuration_close(&rep->peers.moves.list);
    free(rep->peers.out.bytes);
    free(rep->apply.digests.ring);
    if (rep->node.seams.release != NULL) {
        rep->node.seams.release(rep->node.seams.user);
    }
    free(rep);
}
