/* SPDX-License-Identifier: Apache-2.0 */
/* These tests show when a replica is ready, and when it may be stopped (report/readiness.c). */
#include "raftlog/replica/report/report.h"
#include "stored_shell.h"

static void begin(void)
{
    new_shell(3);
    rep->libraft.leader_heard_ms = s.net.now_ms;
    rep->monitor.readiness.due = ENTRIES;
}

enum cause {
    NONE,
    CLOSING,
    ON_PROBATION,
    BLOCKED,
    POISONED,
    REMOVED,
    LEADER_IS_SILENT,
    ENGINE_IS_BEHIND,
    TERM_HAS_NO_ENTRY,
    LOADING,
    DISK_IS_FULL,
    HAS_LOST_ENTRIES,
    CAUSES
};

static void bring_about(enum cause cause)
{
    struct rguard_state *state = &rep->node.state;
    state->phase = cause == CLOSING ? RGUARD_PHASE_CLOSING : RGUARD_PHASE_RUNNING;
    state->recovery = cause == ON_PROBATION ? RGUARD_LADDER_PROBATION
                      : cause == POISONED   ? RGUARD_LADDER_POISONED
                                            : RGUARD_LADDER_SERVING;
    state->engine = cause == LOADING ? RGUARD_ENGINE_LOADING : RGUARD_ENGINE_CURRENT;
    rep->peers.query.removed = cause == REMOVED;
    wait_timeouts(cause == LEADER_IS_SILENT ? 2 : 1);
    rep->node.engine_waits_at = cause == ENGINE_IS_BEHIND ? ENTRIES : 0;
    s.raft.current_term += cause == TERM_HAS_NO_ENTRY;
    rep->full.now = cause == DISK_IS_FULL;
    rep->node.floor.end.index = cause == HAS_LOST_ENTRIES ? ENTRIES + 1 : 0;
    if (cause == BLOCKED) {
        rguard__block(rep, RGUARD_BLOCK_FAILED, ENTRIES, ENTRIES);
    }
}

TEST_SHELL(clients_and_peers_are_told_that_a_replica_is_ready_only_if_nothing_is_wrong)
{
    for (enum cause cause = NONE; cause < CAUSES; cause++) {
        begin();
        bring_about(cause);
        assert_case(cause, rguard__is_ready(rep), cause == NONE);
        /* A member with a full disk still serves, but its peers cannot rely on it. */
        if (cause != HAS_LOST_ENTRIES) {
            assert_case(cause, rguard_replica_not_ready(rep) == NULL,
                        cause == NONE || cause == DISK_IS_FULL);
        }
    }
}

TEST_SHELL(a_voter_may_be_stopped_only_if_the_others_are_ready_or_it_counts_for_no_majority)
{
    for (unsigned number = 0; number < CAUSES * 3; number++) {
        unsigned n = number;
        const enum cause cause = digit(&n, CAUSES);
        const unsigned ready = n;
        const bool counts = cause != CLOSING && cause != POISONED && cause != REMOVED;
        uint64_t round = 0;
        begin();
        bring_about(cause);
        assert_case(number, rguard_replica_needed(rep, &round) != NULL, counts);
        for (unsigned i = 0; i < ready; i++) {
            (void)reply_ready(2 + i);
        }
        assert_case(number, rguard_replica_needed(rep, &round) != NULL, counts && ready < 2);
    }
}

TEST_SHELL(a_voter_without_a_state_waits_for_its_leaders_reply)
{
    for (unsigned third_is_up = 0; third_is_up < 2; third_is_up++) {
        uint64_t round = 0;
        begin();
        rep->stateless.step = RGUARD_STATE_ASKS;
        (void)shell_meet(&s, 3, third_is_up ? rguard__nonce_of(&rep->node, 3) : 0);
        assert_case(third_is_up, rguard_replica_needed(rep, &round) == NULL, false);
        assert_case(third_is_up, reply_ready(2), true);
        assert_case(third_is_up, rguard_replica_needed(rep, &round) == NULL, third_is_up);
    }
}

TEST_SHELL(a_blocked_voter_may_be_stopped_if_its_leader_is_stuck_and_nobody_has_passed_the_entry)
{
    enum { STATES = RGUARD_ENTRY_BEHIND + 1 };
    begin();
    bring_about(BLOCKED);
    for (unsigned number = 0; number < STATES * STATES; number++) {
        unsigned n = number;
        const enum rguard_entry_state of_leader = digit(&n, STATES), of_other = n;
        struct rguard_entry_report report = {.index = ENTRIES, .term = TERM, .state = of_leader};
        uint64_t round = 0;
        rguard__entry_report_keep(&rep->peers, 2, &report);
        report.state = of_other;
        rguard__entry_report_keep(&rep->peers, 3, &report);
        assert_case(number, rguard_replica_needed(rep, &round) == NULL,
                    (of_leader == RGUARD_ENTRY_FAILED || of_leader == RGUARD_ENTRY_BEHIND) &&
                        of_other != RGUARD_ENTRY_APPLIED && of_other != RGUARD_ENTRY_REJECTED);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
