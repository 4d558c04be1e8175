/* SPDX-License-Identifier: Apache-2.0 */
/* Tells libraft what to do: start, step down, campaign, change members. Where libraft
 * has no call for that, it is handed a message that has the effect. */
#include "guard/support/testing.h"
#include "raftlog/libraft/workarounds.h"

#include <stdio.h>

#include <limits.h>
#include <sys/param.h>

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
    raft_set_snapshot_trailing(r, UINT_MAX); /* storage/put.c drops entries instead. */
    raft_set_install_snapshot_timeout(r, RGUARD_INSTALL_MS);
    raft_set_pre_vote(r, true);
    return 0;
}

void rguard__libraft_use_io(struct rguard_libraft *lr, const struct raft_io *io)
{
    lr->io = *io;
}

/* raft_start() is about to make the only voter a leader, which takes all that it has stored for
 * committed. A recovering member may be alone only because its configuration is an old one, so
 * it is made a non-voter for now. */
void rguard__libraft_starting(struct rguard_libraft *lr, raft_io_tick_cb tick, raft_io_recv_cb recv)
{
    struct raft *r = lr->raft;
    lr->tick_cb = tick;
    lr->recv_cb = recv;
    if (rguard__conf_lone(&r->configuration, r->id) && rguard__is_recovering(lr->node)) {
        rguard__set_own_role(r, RAFT_STANDBY);
        lr->lone_recovering = true;
    }
}

/* If raft_start() has made the only voter a leader without an election, it steps down, and is
 * elected in a new term (D16). */
bool rguard__libraft_started(struct rguard_libraft *lr)
{
    rguard__log_unbatch(lr->raft);
    if (lr->lone_recovering) {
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

/* A request's data is set for as long as libraft has the request. */
bool rguard__barrier_is_busy(const struct raft_barrier *b)
{
    return b->data != NULL;
}

static void on_barrier(struct raft_barrier *b, int status)
{
    (void)status;
    b->data = NULL;
}

static int append_barrier(struct rguard_libraft *lr, struct raft_barrier *b, raft_barrier_cb cb)
{
    RGUARD_ASSERT(!rguard__barrier_is_busy(b));
    int rv = rguard__staged_append(lr) ? raft_barrier(lr->raft, b, cb) : RAFT_NOTLEADER;
    b->data = rv == 0 ? lr : NULL;
    return rv;
}

raft_index rguard__barrier(struct rguard_libraft *lr, struct raft_barrier *b)
{
    return !rguard__barrier_is_busy(b) && append_barrier(lr, b, on_barrier) == 0 ? b->index : 0;
}

void rguard__libraft_tell_elected(struct rguard_libraft *lr)
{
    const struct rguard_node *node = lr->node;
    if (!lr->owes_elected || node->engine_waits_at != 0 ||
        rguard__applied(lr->raft) < lr->elected_after) {
        return;
    }
    lr->owes_elected = false;
    if (node->opt.elected != NULL && rguard__leads(lr->raft) &&
        rguard__may(node, RGUARD_MAY_TALK | RGUARD_MAY_BEGIN)) {
        node->opt.elected(node->opt.log_user);
    }
}

void rguard__libraft_owe_elected(struct rguard_libraft *lr)
{
    lr->owes_elected = true;
    lr->elected_after = rguard__log_last(lr->raft);
}

static void tell_elected(struct rguard_libraft *lr)
{
    lr->owes_elected = true;
    rguard__libraft_tell_elected(lr);
}

static void on_term_barrier(struct raft_barrier *req, int status)
{
    on_barrier(req, status);
    if (status == 0) {
        tell_elected(RGUARD_OWNER(req, struct rguard_libraft, term_barrier));
    }
}

/* A new leader counts no acknowledgements until this no-op entry is durable (D11), and changes no
 * members until it is committed (D20). The entry also commits those of older terms without new
 * traffic. */
int rguard__libraft_lead(struct rguard_libraft *lr, bool has_space)
{
    lr->n_held = 0;
    lr->barrier_index = 0;
    lr->owes_elected = false;
    lr->elected_after = 0;
    if (!has_space) {
        tell_elected(lr);
        return 0;
    }
    int rv = append_barrier(lr, &lr->term_barrier, on_term_barrier);
    if (rv != 0) {
        return rv;
    }
    lr->barrier_index = lr->term_barrier.index;
    if (!RGUARD_TEST_OFF("d20")) {
        rguard__hold_changes(lr, lr->barrier_index);
    }
    return 0;
}

/* libraft lets a leader whose disk or memory has failed go on leading (D1), and has no call to
 * stop it. So it is shown a result with a higher term. */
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
    rguard__staged_fail(lr);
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
    RGUARD_TEST_ASSERT(lr->raft->state == RAFT_CANDIDATE);
    lr->raft->candidate_state.in_pre_vote = true;
    lr->raft->candidate_state.randomized_election_timeout = 0;
    rguard__candidate_step(lr, NULL);
}

/* Nobody else can lead, so there is no election timeout to wait for. */
void rguard__campaign_if_alone(struct raft *r)
{
    if (r->state == RAFT_FOLLOWER && rguard__conf_lone(&r->configuration, r->id)) {
        r->follower_state.randomized_election_timeout = 0;
    }
}

void rguard__campaign_after(struct rguard_libraft *lr, unsigned ms)
{
    struct raft *r = lr->raft;
    if (r->state == RAFT_FOLLOWER && r->follower_state.randomized_election_timeout > ms) {
        r->election_timer_start =
            rguard__now(lr->node) + ms - r->follower_state.randomized_election_timeout;
    }
}

/* ---- a follower's commit index --------------------------------------------------------------- */

static raft_index stored_and_matched(const struct rguard_libraft *lr)
{
    const struct raft *r = lr->raft;
    const raft_index matched = lr->matched_term == r->current_term ? lr->matched_index : 0;
    return matched < r->last_stored ? matched : r->last_stored;
}

raft_index rguard__follower_may_commit(const struct rguard_libraft *lr)
{
    const raft_index has = stored_and_matched(lr);
    if (rguard__followed(lr->raft) == 0 || rguard__installing(lr->raft)) {
        return 0;
    }
    return has < lr->committed ? has : lr->committed;
}

/* libraft has no call for this, so it is shown a heartbeat. The leader gets an answer that repeats
 * what it knows. The heartbeat is no sign that the leader lives, so the election timer is put
 * back. */
void rguard__follower_commit(struct rguard_libraft *lr, raft_index index)
{
    struct raft *r = lr->raft;
    RGUARD_ASSERT(index != 0 && index <= rguard__follower_may_commit(lr));
    const raft_index last = stored_and_matched(lr);
    const raft_time timer_start = r->election_timer_start, now = rguard__now(lr->node);
    char address[RGUARD_MAX_ADDRESS];
    snprintf(address, sizeof address, "%s", r->follower_state.current_leader.address);
    struct raft_message m = {.type = RAFT_IO_APPEND_ENTRIES,
                             .server_id = rguard__followed(r),
                             .server_address = address,
                             .append_entries = {.term = r->current_term,
                                                .prev_log_index = last,
                                                .prev_log_term = rguard__log_term(r, last),
                                                .leader_commit = index}};
    lr->recv_cb(&lr->io, &m);
    if (r->election_timer_start >= now) {
        r->election_timer_start = timer_start;
    }
}

bool rguard__follower_learns_commit(struct rguard_libraft *lr, raft_index index)
{
    if (lr->matched_term != lr->raft->current_term || index > lr->matched_index) {
        return false;
    }
    lr->committed = MAX(lr->committed, index);
    return true;
}

/* ---- a slow engine --------------------------------------------------------------------------- */

raft_index rguard__known_commit(const struct rguard_libraft *lr)
{
    return MAX(lr->commit_deferred, lr->raft->commit_index);
}

bool rguard__has_deferred_commit(const struct rguard_libraft *lr)
{
    return rguard__takes_proposals(lr->raft) && lr->commit_deferred > lr->raft->commit_index;
}

static void forget_commits_after(struct rguard_libraft *lr, raft_index index)
{
    lr->raft->commit_index = index;
#if RGUARD_LIBRAFT >= 22
    lr->adapter.committed = index; /* This one may be ahead of what the leader has stored. */
#endif
}

/* An index that a follower has been told is never taken back, or a read on the leader could miss what
 * a read on that follower has seen. The only voter has no election to fear. */
bool rguard__defer_commit(struct rguard_libraft *lr, raft_index index)
{
    struct raft *r = lr->raft;
    RGUARD_ASSERT(index == r->last_applied + 1 && index < r->commit_index);
    const bool leads = rguard__takes_proposals(r) && rguard__conf_voters(&r->configuration) > 1;
    if (index < lr->commit_sent || (!leads && rguard__follower_may_commit(lr) < r->commit_index)) {
        return false;
    }
    lr->commit_deferred = rguard__known_commit(lr);
    forget_commits_after(lr, index);
    return true;
}

/* A batch may have many appends. If the followers were faster than the leader's disk, libraft would
 * commit and apply more with each of them. So their progress is hidden. */
void rguard__defer_stored(struct rguard_libraft *lr, struct raft_io_append *req,
                          raft_io_append_cb cb)
{
    struct raft *r = lr->raft;
    const struct raft_configuration *c = &r->configuration;
    raft_index has[RGUARD_MAX_MEMBERS];
    const unsigned n = rguard__takes_proposals(r) && rguard__conf_voters(c) > 1 &&
                               c->n <= RGUARD_MAX_MEMBERS && r->last_applied == r->commit_index
                           ? c->n
                           : 0;
    for (unsigned i = 0; i < n; i++) {
        has[i] = r->leader_state.progress[i].match_index;
        r->leader_state.progress[i].match_index = MIN(has[i], r->commit_index);
    }
    if (n > 0) {
        forget_commits_after(lr, r->commit_index);
    }
    cb(req, 0);
    for (unsigned i = 0; i < n && rguard__takes_proposals(r); i++) {
        struct raft_progress *p = &r->leader_state.progress[i];
        RGUARD_ASSERT(c->n == n);
        p->match_index = MAX(p->match_index, has[i]);
    }
}

/* Shows a leader a result in which the member @s acknowledges the entries up to @index. */
static void show_result(struct rguard_libraft *lr, const struct raft_server *s, raft_index index)
{
    struct raft_message m = {
        .type = RAFT_IO_APPEND_ENTRIES_RESULT,
        .server_id = s->id,
        .server_address = s->address,
        .append_entries_result = {.term = lr->raft->current_term, .last_log_index = index}};
    rguard__replication_receive(lr, &m);
}

/* libraft applies entries only when a result is news to it. So it forgets one entry of a follower, and
 * is shown that follower's last result again. */
void rguard__leader_commit(struct rguard_libraft *lr)
{
    struct raft *r = lr->raft;
    RGUARD_ASSERT(rguard__has_deferred_commit(lr));
    for (unsigned i = 0; i < r->configuration.n; i++) {
        struct raft_progress *p = &r->leader_state.progress[i];
        if (r->configuration.servers[i].id != r->id && p->match_index > r->commit_index) {
            r->commit_index = lr->commit_deferred;
            show_result(lr, &r->configuration.servers[i], p->match_index--);
            return;
        }
    }
}

void rguard__follower_lives(struct rguard_libraft *lr, raft_id peer)
{
    const struct raft_server *s = rguard__conf_find(&lr->raft->configuration, peer);
    if (s != NULL) {
        show_result(lr, s, 0);
    }
}

void rguard__restart_election_timer(struct rguard_libraft *lr)
{
    lr->raft->election_timer_start = rguard__now(lr->node);
}

void rguard__leader_lives(struct rguard_libraft *lr)
{
    lr->leader_heard_ms = rguard__now(lr->node);
    rguard__restart_election_timer(lr);
}

/* ---- membership changes ---------------------------------------------------------------------- */

/* A leader puts a new configuration in force with one entry. libraft's own calls cannot change
 * an address, need two entries to add a non-voter, and refuse every other change while a
 * promotion waits. So the new configuration is swapped in, and raft_assign() is made to append
 * it. */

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

/* Allocates the progress array for configuration @next, keeping that of the members who stay. */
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

/* Makes libraft append its present configuration. One voter is demoted in memory, and
 * raft_assign() is asked to promote it again. */
static int append_configuration(struct raft *r, struct raft_change *req, raft_change_cb cb)
{
    unsigned i = 0;
    while (r->configuration.servers[i].role != RAFT_VOTER) {
        i++;
    }
    const raft_index has = r->leader_state.progress[i].match_index;
    r->configuration.servers[i].role = RAFT_STANDBY;
    rguard__peer_has(&r->leader_state.progress[i], rguard__log_last(r)); /* It needs no catch-up. */
    int rv = raft_assign(r, req, r->configuration.servers[i].id, RAFT_VOTER, cb);
    r->leader_state.progress[i].match_index = has;
    return rv;
}

int rguard__configure(struct rguard_libraft *lr, const struct raft_configuration *next,
                      struct raft_change *req, raft_change_cb cb)
{
    RGUARD_TEST_ASSERT(rguard__leads(lr->raft) && rguard__conf_voters(next) > 0);
    struct raft *r = lr->raft;
    struct raft_configuration conf;
    struct raft_progress *progress = rguard__staged_append(lr) ? progress_for(r, next) : NULL;
    if (progress == NULL || rguard__conf_copy(next, &conf) != 0) {
        raft_free(progress);
        return RAFT_NOMEM;
    }
    /* The block on changes is lifted, because the caller has checked that this one is safe without
     * the members that are recovering lost data. */
    rguard__allow_changes(lr);
    swap(r, &conf, &progress);
    int rv = append_configuration(r, req, cb);
    if (rv != 0) {
        swap(r, &conf, &progress);
        RGUARD_RAFT_CHANGE(r) = NULL;
    }
    raft_configuration_close(&conf);
    raft_free(progress);
    return rv;
}
