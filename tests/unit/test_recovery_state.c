/* SPDX-License-Identifier: Apache-2.0 */
/* The recovery states: every pair of states is allowed or not as written down here, a move that is
 * not allowed ends the process, and the mute follows the state. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include "shell.h"

#include <cmocka.h>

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

/* These moves are the arrows of the picture in replica/state.c. */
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

static void test_which_state_may_follow_which(void **state)
{
    (void)state;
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

static void test_unknown_states_are_refused(void **state)
{
    (void)state;
    for (uint32_t s = 0; s < STATES; s++) {
        assert_false(rguard__recovery_state_allows(s, STATES));
        assert_false(rguard__recovery_state_allows(s, UINT32_MAX));
        assert_false(rguard__recovery_state_allows(STATES, s));
        assert_false(rguard__recovery_state_allows(UINT32_MAX, s));
    }
    assert_string_equal(rguard_ladder_state_name(STATES), "?");
}

static void test_names(void **state)
{
#define NAME(name, value, text) assert_string_equal(rguard_ladder_state_name(name), text);
    (void)state;
    RGUARD_LADDER_STATES(NAME)
#undef NAME
}

/* Whether a state is muted, as replica/state.c describes it. VIOLATED leaves that as it was. */
static bool is_muted(uint32_t s)
{
    return s != SERVING && s != VIOLATED && s != PROBATION && s != BLOCKED;
}

static void test_muting_follows_the_state(void **state)
{
    struct shell s;
    (void)state;
    shell_init(&s, 1, 3);
    for (size_t i = 0; i < sizeof drawn / sizeof drawn[0]; i++) {
        s.rep.node.recovery_state = drawn[i].from;
        s.rep.node.muted = is_muted(drawn[i].from);
        rguard__set_recovery_state(&s.rep, drawn[i].to);
        assert_int_equal(s.rep.node.recovery_state, drawn[i].to);
        bool before = is_muted(drawn[i].from);
        assert_int_equal(s.rep.node.muted,
                         drawn[i].to == VIOLATED ? before : is_muted(drawn[i].to));
    }
    shell_fini(&s);
}

static void test_who_may_campaign(void **state)
{
    struct shell s;
    (void)state;
    shell_init(&s, 1, 3);
    for (uint32_t l = 0; l < STATES; l++) {
        s.rep.node.recovery_state = l;
        s.rep.node.closing = false;
        assert_int_equal(rguard__may_campaign(&s.rep), l == SERVING || l == BLOCKED);
        s.rep.node.closing = true;
        assert_false(rguard__may_campaign(&s.rep));
    }
    shell_fini(&s);
}

/* A snapshot from the leader is being stored: libraft's log is a promise until it is. As a leader
 * its barrier went to the old end of the log on disk. */
static void test_no_candidate_while_installing(void **state)
{
    struct shell s;
    struct raft_snapshot own = {.index = 9, .term = 2};
    (void)state;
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
    a->s->rep.node.recovery_state = a->move.from;
    rguard__set_recovery_state(&a->s->rep, a->move.to);
}

static void test_illegal_move_ends_the_process(void **state)
{
    struct shell s;
    char text[512];
    (void)state;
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
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_which_state_may_follow_which),
        cmocka_unit_test(test_unknown_states_are_refused),
        cmocka_unit_test(test_names),
        cmocka_unit_test(test_muting_follows_the_state),
        cmocka_unit_test(test_who_may_campaign),
        cmocka_unit_test(test_no_candidate_while_installing),
        cmocka_unit_test(test_illegal_move_ends_the_process),
    };
    return cmocka_run_group_tests_name("ladder", tests, NULL, NULL);
}
