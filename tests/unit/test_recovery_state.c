/* SPDX-License-Identifier: Apache-2.0 */
/* The recovery states: every pair of states is allowed or not as written down here, a move that is
 * not allowed ends the process, and each state allows what it should. */

#include "shell.h"
#include "unit.h"
#include "wal/log/log.h"

#include <errno.h>

#define STATES 11u

#define SERVING      RGUARD_LADDER_SERVING
#define VIOLATED     RGUARD_LADDER_VIOLATED
#define CONTAINED    RGUARD_LADDER_CONTAINED
#define LOG_VERIFIED RGUARD_LADDER_LOG_VERIFIED
#define ROLLED_BACK  RGUARD_LADDER_ROLLED_BACK
#define PROBATION    RGUARD_LADDER_PROBATION
#define REPAIRING    RGUARD_LADDER_REPAIRING
#define RESYNCING    RGUARD_LADDER_RESYNCING
#define GASPED       RGUARD_LADDER_GASPED
#define POISONED     RGUARD_LADDER_POISONED
#define BLOCKED      RGUARD_LADDER_BLOCKED

struct move
{
    uint32_t from, to;
};

/* These moves are written down apart from the table in node/state.c. */
static const struct move drawn[] = {
    {SERVING, VIOLATED},
    {VIOLATED, CONTAINED},
    {CONTAINED, LOG_VERIFIED},
    {LOG_VERIFIED, ROLLED_BACK},
    {ROLLED_BACK, PROBATION},
    {PROBATION, SERVING},
    {SERVING, REPAIRING},
    {REPAIRING, SERVING},
    {RESYNCING, SERVING},
    {CONTAINED, ROLLED_BACK}, /* PRECISE: only the entry's checksum is looked at again */
    {VIOLATED, GASPED},
    {CONTAINED, GASPED},
    {SERVING, BLOCKED},
    {ROLLED_BACK, BLOCKED},
    {PROBATION, BLOCKED},
    {BLOCKED, SERVING},
    /* In words: the second fault on one entry poisons it; a fault can come again before the first
     * is over; nothing fits, so a re-sync follows a repair; any state may be the last one before
     * the process ends (FATAL, a closing supervisor), but the last one itself. */
    {CONTAINED, POISONED},
    {ROLLED_BACK, POISONED},
    {ROLLED_BACK, VIOLATED},
    {PROBATION, VIOLATED},
    {LOG_VERIFIED, VIOLATED},
    {REPAIRING, RESYNCING},
    {SERVING, GASPED},
    {LOG_VERIFIED, GASPED},
    {ROLLED_BACK, GASPED},
    {PROBATION, GASPED},
    {REPAIRING, GASPED},
    {RESYNCING, GASPED},
    {POISONED, GASPED},
    {BLOCKED, GASPED},
    /* A blocked replica can meet a fault too, and one that had diverged returns to probation. */
    {BLOCKED, VIOLATED},
    {BLOCKED, PROBATION},
};

static bool is_drawn(uint32_t from, uint32_t to)
{
    for (size_t i = 0; i < sizeof drawn / sizeof drawn[0]; i++) {
        if (drawn[i].from == from && drawn[i].to == to) {
            return true;
        }
    }
    return false;
}

TEST(test_which_state_may_follow_which)
{
    for (uint32_t from = 0; from < STATES; from++) {
        for (uint32_t to = 0; to < STATES; to++) {
            if (rguard__recovery_state_allows(from, to) != is_drawn(from, to)) {
                fail_msg("%s -> %s is %s", rguard_ladder_state_name(from),
                         rguard_ladder_state_name(to),
                         is_drawn(from, to) ? "drawn, but not allowed" : "allowed, but not drawn");
            }
        }
    }
}

TEST(test_unknown_states_are_refused)
{
    for (uint32_t s = 0; s < STATES; s++) {
        assert_false(rguard__recovery_state_allows(s, STATES));
        assert_false(rguard__recovery_state_allows(s, UINT32_MAX));
        assert_false(rguard__recovery_state_allows(STATES, s));
        assert_false(rguard__recovery_state_allows(UINT32_MAX, s));
    }
    assert_string_equal(rguard_ladder_state_name(STATES), "?");
}

TEST(test_names){
#define NAME(name, value, text) assert_string_equal(rguard_ladder_state_name(name), text);
    RGUARD_LADDER_STATES(NAME)
#undef NAME
}

/* These rules hold in every combination of phase, recovery state, storage and engine. */
TEST(test_what_the_states_allow)
{
    const unsigned others = RGUARD_PHASES * STATES * RGUARD_STORAGE_STATES;
    for (unsigned i = 0; i < others * RGUARD_ENGINE_STATES; i++) {
        const enum rguard_engine_state e = i / others;
        const struct rguard_node node = {.state = {.phase = i % RGUARD_PHASES,
                                                   .recovery = i / RGUARD_PHASES % STATES,
                                                   .storage = i % others / RGUARD_PHASES / STATES,
                                                   .engine = e}};
        const uint32_t r = node.state.recovery;
        const bool stores = node.state.storage != RGUARD_STORAGE_FAILED;
        const bool loaded = e != RGUARD_ENGINE_ABSENT;
        const bool is_intact = e == RGUARD_ENGINE_CURRENT || e == RGUARD_ENGINE_BUFFERING;
        const bool sound =
            stores && (r == SERVING || r == LOG_VERIFIED || r == PROBATION || r == BLOCKED);
        const bool open =
            node.state.phase != RGUARD_PHASE_CLOSED && node.state.phase != RGUARD_PHASE_CANCELED;
        for (unsigned action = 1; action <= RGUARD_MAY_CHANGE; action <<= 1) {
            assert_int_equal(rguard__may(&node, action), rguard__tables_allow(&node.state, action));
        }
        assert_int_equal(rguard__may(&node, RGUARD_MAY_TALK), sound && open);
        assert_int_equal(rguard__may(&node, RGUARD_MAY_APPLY), sound && open);
        assert_int_equal(rguard__may(&node, RGUARD_MAY_STORE), stores);
        assert_int_equal(rguard__may(&node, RGUARD_MAY_SERVE),
                         sound && node.state.phase == RGUARD_PHASE_RUNNING);
        assert_int_equal(rguard__may(&node, RGUARD_MAY_CAMPAIGN),
                         sound && r != PROBATION && r != LOG_VERIFIED &&
                             node.state.phase < RGUARD_PHASE_CLOSING);
        assert_int_equal(rguard__may(&node, RGUARD_MAY_READ),
                         is_intact && stores && r != LOG_VERIFIED &&
                             (sound || r == ROLLED_BACK || r == POISONED));
        assert_int_equal(rguard__may(&node, RGUARD_MAY_SAVE),
                         e == RGUARD_ENGINE_CURRENT || e == RGUARD_ENGINE_UNACCEPTED);
        assert_int_equal(rguard__may(&node, RGUARD_MAY_INSPECT),
                         loaded && e != RGUARD_ENGINE_LOADING);
        assert_int_equal(rguard__may(&node, RGUARD_MAY_CHANGE),
                         loaded && e != RGUARD_ENGINE_LOADING && e != RGUARD_ENGINE_BUFFERING);
        assert_int_equal(rguard__may(&node, RGUARD_MAY_GREET),
                         sound || (stores && (r == REPAIRING || r == RESYNCING)));
    }
}

TEST(test_a_failed_storage_mutes_every_state)
{
    static const uint32_t talking[] = {SERVING, PROBATION, BLOCKED};
    for (size_t i = 0; i < sizeof talking / sizeof talking[0]; i++) {
        struct shell s;
        shell_init(&s, 1, 3);
        s.rep.node.state.recovery = talking[i];
        rguard__storage_failed(&s.rep, -EIO, "log");
        assert_int_equal(s.rep.node.state.recovery, CONTAINED);
        assert_int_equal(rguard__public_role(&s.rep), RGUARD_ROLE_CONTAINED);
        shell_fini(&s);
    }
}

TEST(test_a_refusal_by_a_failed_log_names_the_first_error)
{
    struct shell s;
    char dir[256];
    shell_init(&s, 1, 3);
    sh_make_dir(dir, sizeof dir);
    shell_open(&s, dir, "sync");
    rguard__wal_poison(s.rep.node.wal, -EIO);
    rguard__storage_failed(&s.rep, RGUARD_EPOISONED, "log append");
    assert_non_null(strstr(s.log, strerror(EIO)));
    shell_fini(&s);
    assert_int_equal(sh_remove_dir(dir), 0);
}

/* A snapshot from the leader is being stored: libraft's log is a promise until it is. As a leader
 * its barrier went to the old end of the log on disk. */
TEST(test_no_candidate_while_installing)
{
    struct shell s;
    struct raft_snapshot own = {.index = 9, .term = 2};
    shell_init(&s, 1, 3);
    RGUARD_RAFT_PUT(&s.raft).data = &own;
    s.raft.last_stored = 0;
    assert_false(rguard__may_campaign(&s.rep));
    s.raft.last_stored = 9; /* one of its own, with the log still there */
    assert_true(rguard__may_campaign(&s.rep));
    RGUARD_RAFT_PUT(&s.raft).data = NULL;
    s.raft.last_stored = 0; /* nothing is stored: a fresh node */
    assert_true(rguard__may_campaign(&s.rep));
    shell_fini(&s);
}

struct attempt
{
    struct shell *s;
    struct move move;
};

static void move_in_child(void *user)
{
    struct attempt *a = user;
    a->s->rep.node.state.recovery = a->move.from;
    rguard__set_recovery_state(&a->s->rep, a->move.to);
}

TEST(test_illegal_move_ends_the_process)
{
    struct shell s;
    char text[512];
    shell_init(&s, 1, 3);
    for (uint32_t from = 0; from < STATES; from++) {
        for (uint32_t to = 0; to <= STATES; to++) {
            struct attempt a = {&s, {from, to}};
            int status = forked(move_in_child, &a, text, sizeof text);
            if (to < STATES && is_drawn(from, to)) {
                assert_true(WIFEXITED(status) && WEXITSTATUS(status) == 0);
            } else {
                assert_true(died_of(status, SIGABRT));
                assert_non_null(strstr(text, "assertion failed"));
                assert_non_null(strstr(text, "state.c"));
            }
        }
    }
    shell_fini(&s);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
