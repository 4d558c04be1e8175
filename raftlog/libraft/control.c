/* SPDX-License-Identifier: Apache-2.0 */
/* What libraft is told to do. Where it has no call for that, it is handed the message that makes
 * it. */
#include "raftlog/libraft/workarounds.h"

#include <raftguard/testing.h>

#include <limits.h>

/* ---- start ----------------------------------------------------------------------------------- */

int rguard__libraft_init(struct rguard_libraft *lr, struct raft_fsm *fsm)
{
    struct raft *r = lr->raft;
    int rv = rguard__adapter_init(lr, fsm);
    if (rv != 0) {
        return rv;
    }
    raft_set_election_timeout(r, lr->node->opt.election_ms);
    raft_set_heartbeat_timeout(r, lr->node->opt.heartbeat_ms);
    raft_set_snapshot_threshold(r, lr->node->opt.snapshot_threshold);
    raft_set_snapshot_trailing(r, UINT_MAX); /* storage/compaction.c drops a few at a time */
    raft_set_install_snapshot_timeout(r, RGUARD_INSTALL_MS);
    raft_set_pre_vote(r, true);
    return 0;
}

/* The only voter is about to be made a leader, who takes all that it has stored for committed. A
 * learner may be alone only because its configuration is an old one. */
void rguard__libraft_starting(struct rguard_libraft *lr, raft_io_tick_cb tick, raft_io_recv_cb recv)
{
    struct raft *r = lr->raft;
    lr->tick_cb = tick;
    lr->recv_cb = recv;
    if (rguard__conf_lone(&r->configuration, r->id) && rguard__is_learner(lr->node)) {
        rguard__set_own_role(r, RAFT_STANDBY);
        lr->lone_learner = true;
    }
}

/* D16: raft_start() has made the only voter a leader without an election. */
bool rguard__libraft_started(struct rguard_libraft *lr)
{
    rguard__log_unbatch(lr->raft);
    if (lr->lone_learner) {
        rguard__set_own_role(lr->raft, RAFT_VOTER);
    }
    if (lr->raft->state != RAFT_LEADER || RGUARD_TEST_OFF("d16")) {
        return false;
    }
    rguard__step_down(lr);
    lr->raft->election_timer_start =
        rguard__now(lr->node) - UINT64_C(2) * lr->node->opt.election_ms;
    return true;
}

/* ---- a leader -------------------------------------------------------------------------------- */

static void on_barrier(struct raft_barrier *req, int status)
{
    struct rguard_barrier *b = req->data;
    (void)status;
    b->busy = false;
}

int rguard__barrier(struct raft *r, struct rguard_barrier *b)
{
    RGUARD_ASSERT(!b->busy);
    b->request.data = b;
    int rv = raft_barrier(r, &b->request, on_barrier);
    b->busy = rv == 0;
    return rv;
}

/* D11 and D20 wait for this entry. It also makes entries of older terms commit without traffic. */
int rguard__libraft_lead(struct rguard_libraft *lr, bool room)
{
    lr->n_held = 0;
    lr->barrier_index = 0;
    if (!room) {
        return 0;
    }
    int rv = rguard__barrier(lr->raft, &lr->term_barrier);
    if (rv != 0) {
        return rv;
    }
    lr->barrier_index = lr->term_barrier.request.index;
    if (!RGUARD_TEST_OFF("d20")) {
        rguard__hold_changes(lr, lr->barrier_index);
    }
    return 0;
}

/* libraft would send the entry to each peer in a message of its own: it is shown none, nor a
 * promotion of one. */
int rguard__libraft_propose(struct rguard_libraft *lr, struct raft_apply *req,
                            const struct raft_buffer *buf, raft_apply_cb cb)
{
    struct raft *r = lr->raft;
    const unsigned members = r->configuration.n;
    struct raft_change *change = RGUARD_RAFT_CHANGE(r);
    RGUARD_RAFT_CHANGE(r) = NULL;
    r->configuration.n = RGUARD_TEST_OFF("together") ? members : 0;
    int rv = raft_apply(r, req, buf, 1, cb);
    r->configuration.n = members;
    RGUARD_RAFT_CHANGE(r) = change;
    return rv;
}

/* A leader's tick sends each peer what it lacks; all else in it goes by the clock, not by the count
 * of ticks. */
void rguard__libraft_send_all(struct rguard_libraft *lr)
{
    lr->tick_cb(&lr->io);
}

/* D1, a leader whose disk or memory has failed goes on leading. It is shown a result with a higher
 * term. */
void rguard__step_down(struct rguard_libraft *lr)
{
    struct raft *r = lr->raft;
    if (r->state != RAFT_LEADER) {
        return;
    }
    struct raft_message m = {.type = RAFT_IO_APPEND_ENTRIES_RESULT,
                             .server_id = r->id,
                             .server_address = r->address,
                             .append_entries_result = {.term = r->current_term + 1}};
    lr->recv_cb(&lr->io, &m);
}

/* ---- a follower ------------------------------------------------------------------------------ */

void rguard__campaign(struct rguard_libraft *lr)
{
    const struct raft *r = lr->raft;
    raft_index last = rguard__log_last(r);
    rguard__lone_candidate(lr);
    struct raft_message m = {.type = RAFT_IO_TIMEOUT_NOW,
                             .server_id = r->follower_state.current_leader.id,
                             .server_address = r->follower_state.current_leader.address,
                             .timeout_now = {.term = r->current_term,
                                             .last_log_index = last,
                                             .last_log_term = rguard__log_term(r, last)}};
    lr->recv_cb(&lr->io, &m);
}

void rguard__campaign_again(struct rguard_libraft *lr)
{
    lr->raft->candidate_state.in_pre_vote = true;
    lr->raft->candidate_state.randomized_election_timeout = 0;
    rguard__candidate_step(lr, NULL);
}

/* Nobody else can lead, and there is no leader whose silence has to be waited for: the next tick
 * elects it. */
void rguard__campaign_if_alone(struct raft *r)
{
    if (r->state == RAFT_FOLLOWER && rguard__conf_lone(&r->configuration, r->id)) {
        r->follower_state.randomized_election_timeout = 0;
    }
}

/* A leader puts other members in force, by one entry.
 *
 * libraft's own calls cannot change an address, need two entries for a standby, and refuse every
 * other change for as long as a promotion waits. So the new configuration is put in place, and
 * raft_assign() is made to write it down: it is asked to give a vote to somebody who has one
 * there. */

bool rguard__members_committed(const struct rguard_libraft *lr)
{
    const struct raft *r = lr->raft;
    const raft_index change = r->configuration_uncommitted_index;
    if (r->state != RAFT_LEADER) {
        return rguard__log_configuration(r, r->commit_index + 1, rguard__log_last(r)) == 0;
    }
    const bool own_term = lr->barrier_index != 0 && r->last_applied >= lr->barrier_index;
    return (own_term || RGUARD_TEST_OFF("change_own_term")) &&
           (change == 0 || change == lr->change_gate) && RGUARD_RAFT_CHANGE(r) == NULL;
}

static struct raft_progress *progress_for(const struct raft *r,
                                          const struct raft_configuration *next)
{
    struct raft_progress *p = raft_calloc(next->n, sizeof *p);
    for (unsigned i = 0; p != NULL && i < next->n; i++) {
        const struct raft_server *s = rguard__conf_find(&r->configuration, next->servers[i].id);
        p[i] = s != NULL ? r->leader_state.progress[s - r->configuration.servers]
                         : (struct raft_progress){.next_index = rguard__log_last(r) + 1};
    }
    return p;
}

static void swap(struct raft *r, struct raft_configuration *conf, struct raft_progress **progress)
{
    const struct raft_configuration had = r->configuration;
    struct raft_progress *knew = r->leader_state.progress;
    r->configuration = *conf;
    r->leader_state.progress = *progress;
    *conf = had;
    *progress = knew;
}

static int write_down(struct raft *r, struct raft_change *req, raft_change_cb cb)
{
    unsigned i = 0;
    while (r->configuration.servers[i].role != RAFT_VOTER) {
        i++;
    }
    const raft_index has = r->leader_state.progress[i].match_index;
    r->configuration.servers[i].role = RAFT_STANDBY;
    rguard__peer_has(&r->leader_state.progress[i], rguard__log_last(r)); /* nothing to wait for */
    int rv = raft_assign(r, req, r->configuration.servers[i].id, RAFT_VOTER, cb);
    r->leader_state.progress[i].match_index = has;
    return rv;
}

int rguard__configure(struct rguard_libraft *lr, const struct raft_configuration *next,
                      struct raft_change *req, raft_change_cb cb)
{
    struct raft *r = lr->raft;
    struct raft_configuration conf;
    struct raft_progress *progress = progress_for(r, next);
    if (progress == NULL || rguard__conf_copy(next, &conf) != 0) {
        raft_free(progress);
        return RAFT_NOMEM;
    }
    rguard__allow_changes(lr); /* the caller has not counted on learners */
    swap(r, &conf, &progress);
    int rv = write_down(r, req, cb);
    if (rv != 0) {
        swap(r, &conf, &progress);
        RGUARD_RAFT_CHANGE(r) = NULL;
    }
    raft_configuration_close(&conf);
    raft_free(progress);
    return rv;
}
