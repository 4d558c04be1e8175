/* SPDX-License-Identifier: Apache-2.0 */
/* The five hooks through which replica/ drives libraft. Each shows which workarounds run there,
 * and in which order. */
#include "guard/support/testing.h"
#include "raftlog/libraft/workarounds.h"

#include <sys/param.h>

/* Plants a bug for the tests: entries are accepted whatever they follow. */
static void match_blindly(const struct raft *r, struct raft_append_entries *a)
{
    raft_term term = rguard__log_term(r, a->prev_log_index);
    a->prev_log_term = term != 0 ? term : a->prev_log_term;
}

bool rguard__libraft_must_wait(struct rguard_libraft *lr, const struct raft_message *m)
{
    if (m->type != RAFT_IO_APPEND_ENTRIES ||
        !rguard__revives_entry_in_use(lr->raft, &m->append_entries)) {
        return false;
    }
    lr->leader_heard_ms = rguard__now(lr->node);
    return true;
}

struct rguard_restart rguard__libraft_incoming(struct rguard_libraft *lr, struct raft_message *m,
                                               bool from_recovering)
{
    switch (m->type) {
        case RAFT_IO_APPEND_ENTRIES:
            rguard__begin_at_snapshot(lr->raft, &m->append_entries);
            if (RGUARD_TEST_OFF("log_match")) {
                match_blindly(lr->raft, &m->append_entries);
            }
            if (m->append_entries.term >= lr->raft->current_term) {
                /* Changes are blocked by a made-up uncommitted configuration. It is withdrawn here,
                 * or a truncation would try to revert it. */
                rguard__allow_changes(lr);
            }
            rguard__clamp_commit(lr, &m->append_entries);
            rguard__note_leader_message(lr, m);
            return rguard__check_truncation(lr->raft, &m->append_entries);
        case RAFT_IO_INSTALL_SNAPSHOT:
            rguard__note_leader_message(lr, m);
            return rguard__drop_leftovers(lr->raft, &m->install_snapshot);
        case RAFT_IO_REQUEST_VOTE:
            rguard__allow_disruption(lr, &m->request_vote);
            break;
        case RAFT_IO_APPEND_ENTRIES_RESULT:
            rguard__install_answered(lr, m);
            rguard__replication_note(lr, m);
            if (from_recovering) {
                rguard__not_caught_up(lr, &m->append_entries_result, m->server_id);
            }
            rguard__hold_success(lr, m);
            rguard__commit_acknowledged(lr, m);
            break;
        default:
            break;
    }
    return (struct rguard_restart){0};
}

void rguard__libraft_receive(struct rguard_libraft *lr, struct raft_message *m)
{
    if (m->type == RAFT_IO_REQUEST_VOTE_RESULT && lr->raft->state == RAFT_CANDIDATE) {
        rguard__candidate_step(lr, m);
        return;
    }
    if (m->type == RAFT_IO_APPEND_ENTRIES_RESULT) {
        rguard__replication_receive(lr, m);
        return;
    }
    const struct raft_configuration own = lr->raft->configuration;
    bool poses = rguard__lend_vote(lr->raft, m);
    lr->recv_cb(&lr->io, m);
    if (poses) {
        rguard__end_pose(lr->raft, own);
    }
}

void rguard__libraft_outgoing(struct rguard_libraft *lr, struct raft_message *m)
{
    if (m->type == RAFT_IO_REQUEST_VOTE_RESULT) {
        rguard__tell_own_term(lr->raft, &m->request_vote_result);
    } else if (m->type == RAFT_IO_APPEND_ENTRIES_RESULT) {
        rguard__clamp_success(lr, &m->append_entries_result);
    } else if (m->type == RAFT_IO_APPEND_ENTRIES) {
        lr->replication.n_left = m->append_entries.n_entries;
        lr->commit_sent = MAX(lr->commit_sent, m->append_entries.leader_commit);
    }
}

/* D23: a leader has members that its own log has replaced. A follower adopts a configuration
 * when the entry is stored, but forgets to if it has become a candidate meanwhile. So it gets no
 * tick while it is storing entries. */
void rguard__libraft_tick(struct rguard_libraft *lr, bool storing)
{
    if (storing && !rguard__leads(lr->raft) && !RGUARD_TEST_OFF("d23")) {
        return;
    }
    if (!rguard__lone_tick(lr)) {
        return;
    }
    rguard__left_out_tick(lr);
    rguard__begin_with_pre_vote(lr);
    if (lr->raft->state == RAFT_CANDIDATE) {
        rguard__candidate_step(lr, NULL);
    } else if (lr->raft->state == RAFT_LEADER) {
        rguard__replication_tick(lr);
    } else {
        lr->tick_cb(&lr->io);
    }
}

void rguard__libraft_after_step(struct rguard_libraft *lr, bool a_voter_recovers)
{
    struct raft *r = lr->raft;
    rguard__forget_applied_change(r);
    if (r->state != RAFT_LEADER || (lr->change_gate != 0 && r->commit_index >= lr->change_gate)) {
        rguard__allow_changes(lr);
    }
    if (r->state == RAFT_LEADER && a_voter_recovers) {
        rguard__hold_changes(lr, rguard__log_last(r));
    }
    rguard__release_successes(lr);
}
