/* SPDX-License-Identifier: Apache-2.0 */
/* Cures for: the wrong members are in force, or they cannot be changed.
 *
 * For example, a follower stores "node 4 votes", restarts, and a new leader overwrites that entry.
 * Stock libraft goes on counting node 4. Here the process starts over and reads its members from
 * the log again (D15).
 *
 * Tests: tests/unit/test_cures.c, test_io.c, and the schedules of the same numbers in
 * tests/sim/schedules. */
#include "raftlog/libraft/workarounds.h"

#include <raftguard/testing.h>

/* ---- D15: members that were never committed stay in force ------------------------------------ */

/* A configuration that is truncated away after a restart stays in force, because libraft forgets
 * over a restart that it was uncommitted; and where it does remember, it reads the one before from
 * the log even if a snapshot has taken its place. Where either would happen, the truncation is made
 * durable and the process starts over: loading derives the configuration anew. What libraft calls
 * the index of its configuration is no help, as an older one may have been applied since: the
 * entries that go are looked at. */

#define LOST_CONFIGURATION \
    "a configuration that was not committed is truncated; the one before it is read from the log"

/* The first entry of @a that contradicts the log, or 0. */
static raft_index conflict(const struct raft *r, const struct raft_append_entries *a)
{
    if (a->entries == NULL || a->prev_log_index >= rguard__log_last(r)) {
        return 0;
    }
    for (unsigned i = 0; i < a->n_entries; i++) {
        raft_index index = a->prev_log_index + 1 + i;
        raft_term term = rguard__log_term(r, index);
        if (term != 0 && term != a->entries[i].term) {
            return index;
        }
    }
    return 0;
}

/* Of what goes from @index on, is one a configuration that libraft would not take back, or for
 * which it would take another one than the last before @index? It takes the last that it knows to
 * be committed: there may be a later one, or that one is in a snapshot and not in the log. */
static bool stays_in_force(const struct raft *r, raft_index index)
{
    if (r->configuration_uncommitted_index >= index) {
        return RGUARD_RAFT_CONF_INDEX(r) != rguard__log_configuration(r, 1, index - 1) ||
               RGUARD_RAFT_CONF_INDEX(r) == 0;
    }
    return rguard__log_configuration(r, index, rguard__log_last(r)) != 0;
}

struct rguard_restart rguard__spare_rollback(const struct raft *r,
                                             const struct raft_append_entries *a)
{
    bool taken =
        a->term >= r->current_term && rguard__log_matches(r, a->prev_log_index, a->prev_log_term);
    raft_index index = taken ? conflict(r, a) : 0;
    bool lost = index > r->commit_index && stays_in_force(r, index) && !RGUARD_TEST_OFF("d15");
    return (struct rguard_restart){lost ? index : 0, LOST_CONFIGURATION};
}

struct rguard_restart rguard__libraft_truncated(const struct raft *r, raft_index index)
{
    bool lost = index <= RGUARD_RAFT_CONF_INDEX(r) && !RGUARD_TEST_OFF("d15");
    return (struct rguard_restart){lost ? index : 0, LOST_CONFIGURATION};
}

/* ---- D20: two leaders after a change of members ---------------------------------------------- */

/* A new leader changes the configuration before it has committed anything in its term. Majorities
 * of its new configuration and of one that another leader has left behind need not meet then: two
 * leaders in a term, committed entries lost. Until the barrier is committed libraft is told that a
 * change is under way, and refuses another (RAFT_CANTCHANGE). */

/* Until @index is committed. Also while a voter is a learner: a voter less could leave a majority
 * in which it is needed, and a voter more would have to wait for it. */
void rguard__hold_changes(struct rguard_libraft *lr, raft_index index)
{
    if (lr->raft->configuration_uncommitted_index == 0) {
        lr->raft->configuration_uncommitted_index = lr->change_gate = index;
    }
}

void rguard__allow_changes(struct rguard_libraft *lr)
{
    struct raft *r = lr->raft;
    if (lr->change_gate != 0 && r->configuration_uncommitted_index == lr->change_gate) {
        r->configuration_uncommitted_index = 0;
    }
    lr->change_gate = 0;
}

bool rguard__leads_alone(const struct rguard_libraft *lr)
{
    const struct raft *r = lr->raft;
    raft_index change = r->configuration_uncommitted_index;
    bool stable =
        change <= r->last_applied || change == lr->change_gate || RGUARD_TEST_OFF("lone_read");
    return stable && r->state == RAFT_LEADER && rguard__conf_lone(&r->configuration, r->id);
}

/* ---- D24: a snapshot has members that were never committed ----------------------------------- */

/* A snapshot takes along the configuration in force, which may never be committed, and then is in
 * nobody's log. There is none while a configuration lies behind the last applied entry. */

bool rguard__may_snapshot(const struct rguard_libraft *lr)
{
    const struct raft *r = lr->raft;
    return rguard__log_configuration(r, r->last_applied + 1, rguard__log_last(r)) == 0 ||
           lr->describes || RGUARD_TEST_OFF("d24");
}

/* ---- D25: the members can never be changed again --------------------------------------------- */

/* A snapshot from the leader leaves the mark of an uncommitted configuration standing, though it is
 * behind that: once a leader, this server refuses every change for ever. The mark is taken away. */

void rguard__forget_applied_change(struct raft *r)
{
    if ((r->configuration_uncommitted_index <= r->last_applied ||
         r->configuration_uncommitted_index > rguard__log_last(r)) &&
        !RGUARD_TEST_OFF("d25")) {
        r->configuration_uncommitted_index = 0;
    }
}

/* ---- D41: a change leaves nobody who could commit -------------------------------------------- */

/* raft_assign() takes the last voter its vote, and nobody commits anything, or leads, ever again.
 * libraft takes back the role that it has given when it is refused here, but would remember the
 * request. */
bool rguard__leaves_no_voter(struct rguard_libraft *lr, const struct raft_entry *entries,
                             unsigned n)
{
    struct raft *r = lr->raft;
    struct raft_configuration conf;
    unsigned voters;
    if (r->state != RAFT_LEADER || n != 1 || entries[0].type != RAFT_CHANGE ||
        RGUARD_RAFT_CHANGE(r) == NULL || RGUARD_TEST_OFF("last_voter") ||
        rguard__conf_of_entry(&entries[0].buf, &conf) != 0) {
        return false;
    }
    voters = rguard__conf_voters(&conf);
    raft_configuration_close(&conf);
    if (voters == 0) {
        RGUARD_RAFT_CHANGE(r) = NULL;
    }
    return voters == 0;
}

/* libraft makes a server a voter in the middle of its answer, when it has caught up: not while it
 * is a learner, who would be needed for the entry that says it is none. */
void rguard__not_caught_up(struct rguard_libraft *lr, struct raft_append_entries_result *a,
                           uint64_t peer)
{
    const struct raft *r = lr->raft;
    if (r->state != RAFT_LEADER || a->rejected != 0 ||
        rguard__conf_votes(&r->configuration, peer) || RGUARD_TEST_OFF("learner_promoted")) {
        return;
    }
    bool promoted = r->leader_state.promotee_id == peer;
    raft_index cap = promoted ? r->leader_state.round_index : rguard__log_last(r);
    if (cap > 0 && a->last_log_index >= cap) {
        a->last_log_index = cap - 1;
    }
}
