/* SPDX-License-Identifier: Apache-2.0 */
/* Workarounds for this symptom: an acknowledged write is lost, or none is acknowledged.
 *
 * For example, a follower holds entries 8 and 9 of a dead leader. The new leader sends entry 7;
 * stock libraft answers "I have up to 9", and the leader commits its own 8 and 9 on the strength of
 * that. With the workaround the answer says 7 (D13).
 *
 * Tests: tests/unit/test_workarounds.c, test_commit.c, and
 * tests/sim/schedules/{d11,figure8,d13}.sched. */
#include "guard/support/testing.h"
#include "raftlog/libraft/workarounds.h"

#include <string.h>
#include <sys/param.h>

/* ---- D11: a write that a new leader has committed is overwritten ----------------------------- */

/* A new leader commits entries of older terms by counting replicas (Raft 5.4.2, figure 8).
 * Successful results are held back until the leader's own-term barrier is durable: from then on
 * libraft counts at an index of its own term. Results are cumulative, so the latest of each peer is
 * enough; libraft is shown one that acknowledges nothing, because a leader that hears from nobody
 * for an election timeout steps down. Rejections always pass. */

/* Tells whether @m is a success that reaches a leader whose no-op entry is not durable yet. */
static bool must_hold(const struct rguard_libraft *lr, const struct raft_message *m)
{
    const struct raft *r = lr->raft;
    return r->state == RAFT_LEADER && m->append_entries_result.rejected == 0 &&
           m->append_entries_result.term == r->current_term &&
           (lr->barrier_index == 0 || r->last_stored < lr->barrier_index) &&
           !RGUARD_TEST_OFF("d11");
}

static void hold(struct rguard_libraft *lr, const struct raft_message *m)
{
    RGUARD_ASSERT(lr->n_held <= RGUARD_CHANNEL_MAX_PEERS);
    unsigned i = 0;
    while (i < lr->n_held && lr->held[i].server_id != m->server_id) {
        i++;
    }
    if (i == RGUARD_CHANNEL_MAX_PEERS || strlen(m->server_address) >= RGUARD_MAX_ADDRESS) {
        return; /* The result counts as lost; the next heartbeat asks again. */
    }
    if (i < lr->n_held && lr->held[i].append_entries_result.last_log_index >
                              m->append_entries_result.last_log_index) {
        return;
    }
    lr->held[i] = *m;
    strcpy(lr->held_address[i], m->server_address);
    lr->held[i].server_address = lr->held_address[i];
    lr->n_held += i == lr->n_held;
}

void rguard__hold_success(struct rguard_libraft *lr, struct raft_message *m)
{
    RGUARD_ASSERT(m->type == RAFT_IO_APPEND_ENTRIES_RESULT);
    if (must_hold(lr, m)) {
        hold(lr, m);
        m->append_entries_result.last_log_index = 0; /* It now shows only that the peer lives. */
    }
}

void rguard__release_successes(struct rguard_libraft *lr)
{
    struct raft *r = lr->raft;
    if (r->state != RAFT_LEADER) {
        lr->n_held = 0;
        lr->barrier_index = 0;
        return;
    }
    if (lr->barrier_index == 0 || r->last_stored < lr->barrier_index) {
        return;
    }
    while (lr->n_held > 0 && rguard__may(lr->node, RGUARD_MAY_APPLY)) {
        struct raft_message m = lr->held[--lr->n_held];
        char address[RGUARD_MAX_ADDRESS];
        strcpy(address, lr->held_address[lr->n_held]);
        m.server_address = address;
        lr->recv_cb(&lr->io, &m);
        /* Each further result would make libraft apply an entry that has been put off, before the
         * loop has polled. So they count as lost, and the next heartbeat asks again. */
        if (rguard__has_deferred_commit(lr)) {
            lr->n_held = 0;
        }
    }
}

/* ---- D13: a follower acknowledges what it was never sent ------------------------------------- */

/* A follower acknowledges everything it has stored, leftovers of an older term included. Its
 * results are clamped to what the leader of this term has really matched. */

static void matched_up_to(struct rguard_libraft *lr, uint64_t term, uint64_t index)
{
    if (lr->matched_term != term) {
        lr->matched_term = term;
        lr->matched_index = 0;
    }
    if (lr->matched_index < index) {
        lr->matched_index = index;
    }
}

void rguard__note_leader_message(struct rguard_libraft *lr, const struct raft_message *m)
{
    RGUARD_ASSERT(m->type == RAFT_IO_APPEND_ENTRIES || m->type == RAFT_IO_INSTALL_SNAPSHOT);
    struct raft *r = lr->raft;
    if (m->type == RAFT_IO_APPEND_ENTRIES) {
        const struct raft_append_entries *a = &m->append_entries;
        if (a->term < r->current_term) {
            return;
        }
        lr->leader_heard_ms = rguard__now(lr->node);
        matched_up_to(lr, a->term, 0);
        if (rguard__log_matches(r, a->prev_log_index, a->prev_log_term)) {
            matched_up_to(lr, a->term, a->prev_log_index + a->n_entries);
        }
    } else {
        const struct raft_install_snapshot *s = &m->install_snapshot;
        if (s->term < r->current_term) {
            return;
        }
        lr->leader_heard_ms = rguard__now(lr->node);
        lr->committed = lr->committed < s->last_index ? s->last_index : lr->committed;
        raft_term local = rguard__log_term(r, s->last_index);
        /* The snapshot's last entry is here already, or libraft is about to install it. */
        if (local == s->last_term || s->last_index <= rguard__snapshot_index(r) ||
            (local < s->last_term && !rguard__has_snapshot_to_store(r))) {
            matched_up_to(lr, s->term, s->last_index);
        }
    }
}

void rguard__clamp_success(const struct rguard_libraft *lr, struct raft_append_entries_result *a)
{
    if (a->rejected != 0 || RGUARD_TEST_OFF("d13")) {
        return;
    }
    uint64_t matched = lr->matched_term == a->term ? lr->matched_index : 0;
    if (a->last_log_index > matched) {
        a->last_log_index = matched;
    }
    if (a->last_log_index > lr->committed && !rguard__counts_for_commit(lr->node)) {
        a->last_log_index = lr->committed;
    }
}

/* ---- D40: a follower applies a dead leader's uncommitted entries ----------------------------- */

/* Figure 3.1 says commitIndex = min(leaderCommit, index of last new entry). libraft 0.15 uses
 * its last stored index instead. That is right only for a message that reaches the end of the
 * leader's log, which the frames of a split message do not. 0.22 has the rule, but lets it lower
 * the commit index (D37). */
void rguard__clamp_commit(struct rguard_libraft *lr, struct raft_append_entries *a)
{
    raft_index last_new = a->prev_log_index + a->n_entries;
    if (a->term >= lr->raft->current_term && a->leader_commit > lr->committed) {
        lr->committed = a->leader_commit;
    }
    if (a->leader_commit > last_new) {
        a->leader_commit = last_new;
    }
}

/* ---- D30: under load nothing is committed ---------------------------------------------------- */

/* A leader checks only whether a majority has the last entry that it has stored itself. While
 * proposals keep coming and its disk is faster than a round trip to the others, it commits
 * nothing. So the check is made for each index that a peer acknowledges. */

/* The index is advanced only if @m is news to libraft, because libraft then applies the
 * committed entries when it receives @m. */
void rguard__commit_acknowledged(struct rguard_libraft *lr, const struct raft_message *m)
{
    struct raft *r = lr->raft;
    const struct raft_append_entries_result *a = &m->append_entries_result;
    const raft_index index = a->last_log_index;
    unsigned holders = 0;
    bool news = false;
    if (r->state != RAFT_LEADER || a->term != r->current_term || a->rejected != 0 ||
        index <= r->commit_index || index >= r->last_stored ||
        rguard__log_term(r, index) != r->current_term || RGUARD_TEST_OFF("d30")) {
        return;
    }
    for (unsigned i = 0; i < r->configuration.n; i++) {
        const struct raft_server *s = &r->configuration.servers[i];
        bool known = r->leader_state.progress[i].match_index >= index;
        news = news || (s->id == m->server_id && !known);
        holders += s->role == RAFT_VOTER && (known || s->id == m->server_id);
    }
    if (!news || !rguard__is_majority(&r->configuration, holders)) {
        return;
    }
    if (lr->commit_deferred <= r->commit_index) {
        r->commit_index = index;
    } else if (lr->commit_deferred < index) {
        lr->commit_deferred = index;
    }
}

/* The followers may have acknowledged only a part of an append before the leader had stored it. */
void rguard__commit_stored(struct rguard_libraft *lr)
{
    const struct raft *r = lr->raft;
    const struct raft_configuration *c = &r->configuration;
    for (unsigned i = 0; rguard__takes_proposals(r) && i < c->n; i++) {
        const struct raft_progress *p = r->leader_state.progress;
        const raft_index index = MIN(p[i].match_index, r->last_stored);
        unsigned holders = 0;
        for (unsigned j = 0; index > rguard__known_commit(lr) && j < c->n; j++) {
            holders += c->servers[j].role == RAFT_VOTER && p[j].match_index >= index;
        }
        if (holders > 1 && rguard__is_majority(c, holders) &&
            rguard__log_term(r, index) == r->current_term) {
            lr->commit_deferred = index;
        }
    }
}
