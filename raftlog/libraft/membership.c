/* SPDX-License-Identifier: Apache-2.0 */
/* Workarounds for these symptoms: the wrong members are in force, or they cannot be changed.
 *
 * For example, a follower stores "node 4 votes", restarts, and a new leader overwrites that entry.
 * Stock libraft goes on counting node 4. Here the process starts over and reads its members from
 * the log again (D15).
 *
 * Tests: tests/unit/test_workarounds.c, test_raft_io.c, and the schedules of the same numbers in
 * tests/sim/schedules. */
#include "raftlog/libraft/workarounds.h"

#include "guard/support/testing.h"

/* ---- D15: members that were never committed stay in force ------------------------------------ */

/* A configuration that is truncated after a restart stays in force, because libraft has
 * forgotten that it was uncommitted. Where libraft does remember, it reads the previous one from
 * the log even if a snapshot has replaced it. In either case the truncation is made durable and
 * the process starts over, since loading derives the configuration anew. libraft's index of its
 * configuration cannot be trusted for this, as an older one may have been applied since. So the
 * truncated entries themselves are examined. */

/* Returns the index of the first entry of @a that contradicts the log, or 0. */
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

/* Tells whether a truncation from @index would leave libraft with the wrong configuration: it
 * would not roll one back, or would roll back to another than the last before @index. It goes
 * back to the last that it knows to be committed, but there may be a later one, or that one may
 * be only in a snapshot. */
static bool stays_in_force(const struct raft *r, raft_index index)
{
    if (r->configuration_uncommitted_index >= index) {
        return RGUARD_RAFT_CONF_INDEX(r) != rguard__log_configuration(r, 1, index - 1) ||
               RGUARD_RAFT_CONF_INDEX(r) == 0;
    }
    return rguard__log_configuration(r, index, rguard__log_last(r)) != 0;
}

struct rguard_restart rguard__check_truncation(const struct raft *r,
                                               const struct raft_append_entries *a)
{
    bool taken =
        a->term >= r->current_term && rguard__log_matches(r, a->prev_log_index, a->prev_log_term);
    raft_index index = taken ? conflict(r, a) : 0;
    bool lost = index > r->commit_index && stays_in_force(r, index) && !RGUARD_TEST_OFF("d15");
    return (struct rguard_restart){lost ? index : 0, RGUARD_END_LOST_CONFIGURATION};
}

struct rguard_restart rguard__libraft_truncated(const struct raft *r, raft_index index)
{
    bool lost = index <= RGUARD_RAFT_CONF_INDEX(r) && !RGUARD_TEST_OFF("d15");
    return (struct rguard_restart){lost ? index : 0, RGUARD_END_LOST_CONFIGURATION};
}

/* ---- D20: two leaders after a change of members ---------------------------------------------- */

/* A new leader may change the configuration before it has committed anything in its term. A
 * majority of its configuration then need not overlap with a majority of one that another leader
 * has appended. That allows two leaders in a term, and the loss of committed entries. So until the
 * no-op entry is committed, libraft is told that a change is under way, and refuses another
 * (RAFT_CANTCHANGE). */

/* Changes are also held while a voter is a recovering member. One voter less could leave a
 * majority that needs it, and one voter more would have to wait for it. */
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
    bool stable = change <= r->last_applied || change == lr->change_gate;
    return stable && r->state == RAFT_LEADER && rguard__conf_lone(&r->configuration, r->id);
}

/* ---- D24: a snapshot has members that were never committed ----------------------------------- */

/* libraft puts the configuration in force into a snapshot, although it may never be committed
 * and then is in nobody's log. So no snapshot is taken while a configuration lies after the last
 * applied entry. */

bool rguard__may_snapshot(const struct rguard_libraft *lr)
{
    const struct raft *r = lr->raft;
    return rguard__log_configuration(r, r->last_applied + 1, rguard__log_last(r)) == 0 ||
           RGUARD_TEST_OFF("d24");
}

/* ---- D25: the members can never be changed again --------------------------------------------- */

/* A snapshot from the leader leaves libraft's index of an uncommitted configuration set, though
 * the snapshot covers it. Once this server leads, it refuses every change for ever. So a stale
 * index is cleared. */

void rguard__forget_applied_change(struct raft *r)
{
    if ((r->configuration_uncommitted_index <= r->last_applied ||
         r->configuration_uncommitted_index > rguard__log_last(r)) &&
        !RGUARD_TEST_OFF("d25")) {
        r->configuration_uncommitted_index = 0;
    }
}

/* ---- D41: a change leaves nobody who could commit -------------------------------------------- */

/* raft_assign() can demote the last voter, after which nobody ever commits or leads again. When
 * the append is refused libraft restores the role, but it would keep the request. */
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

/* libraft promotes a server while it handles the result which shows that it has caught up. A
 * recovering member must not be promoted, because it would be needed to commit the entry that
 * ends its recovery. */
void rguard__not_caught_up(struct rguard_libraft *lr, struct raft_append_entries_result *a,
                           uint64_t peer)
{
    const struct raft *r = lr->raft;
    if (r->state != RAFT_LEADER || a->rejected != 0 ||
        rguard__conf_votes(&r->configuration, peer)) {
        return;
    }
    bool promoted = r->leader_state.promotee_id == peer;
    raft_index cap = promoted ? r->leader_state.round_index : rguard__log_last(r);
    if (cap > 0 && a->last_log_index >= cap) {
        a->last_log_index = cap - 1;
    }
}
