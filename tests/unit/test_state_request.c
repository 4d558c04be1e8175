/* SPDX-License-Identifier: Apache-2.0 */
/* The two decisions about a request for a state are tried on all their inputs. */
#include "raftlog/protocol/state_request.h"
#include "unit.h"

#define MOST_SOURCES 6u

TEST(a_round_asks_each_source_for_a_confirmed_snapshot_before_any_for_an_unconfirmed_one)
{
    for (unsigned sources = 1; sources <= MOST_SOURCES; sources++) {
        for (unsigned has_erred = 0; has_erred < 2; has_erred++) {
            const unsigned all = (1u << sources) - 1;
            unsigned confirmed = 0, unconfirmed = 0;
            struct rguard_fetch_round round = {.has_erred = has_erred};
            struct rguard_fetch_turn turn;
            for (; (turn = rguard__next_turn(round, sources, false)).step != RGUARD_ROUND_IS_OVER;
                 round.turns++) {
                const bool is_first_step = turn.step == RGUARD_ASK_FOR_CONFIRMED;
                unsigned *asked = is_first_step ? &confirmed : &unconfirmed;
                assert_int_equal(is_first_step, confirmed != all);
                assert_true(turn.source < sources && (*asked >> turn.source & 1) == 0);
                *asked |= 1u << turn.source;
            }
            assert_int_equal(confirmed, all);
            assert_int_equal(unconfirmed, has_erred ? 0 : all);
        }
    }
}

TEST(a_member_that_is_only_behind_never_takes_an_unconfirmed_snapshot)
{
    for (unsigned sources = 0; sources <= MOST_SOURCES; sources++) {
        for (unsigned turns = 0; turns <= 3 * MOST_SOURCES; turns++) {
            const struct rguard_fetch_turn turn =
                rguard__next_turn((struct rguard_fetch_round){.turns = turns}, sources, true);
            assert_int_equal(turn.step, sources > 0 ? RGUARD_ASK_FOR_CONFIRMED : RGUARD_ASK_NOBODY);
            assert_int_equal(turn.source, sources > 0 ? turns % sources : 0);
        }
    }
}

static void check_answer(struct rguard_source_facts f, bool takes_unconfirmed)
{
    const enum rguard_source_answer a = rguard__source_answer(f, takes_unconfirmed);
    const bool is_new_state = a == RGUARD_SOURCE_SAVES || a == RGUARD_SOURCE_REPLAYS;
    if (f.is_unfit) {
        assert_int_equal(a, RGUARD_SOURCE_GIVES_NOTHING);
        return;
    }
    /* A confirmed snapshot is always preferred, and a contradicted state stays where it is. */
    assert_int_equal(a == RGUARD_SOURCE_SENDS_NEWEST, f.has_wanted);
    assert_false(is_new_state && f.is_contradicted);
    /* Only a suspect gives up its state, and only if nothing else helps. */
    assert_false(a == RGUARD_SOURCE_REPLAYS && !(f.is_ready_to_replay && takes_unconfirmed));
    assert_false(a == RGUARD_SOURCE_SAVES && !f.can_save);
    assert_false(a == RGUARD_SOURCE_SAVES && f.has_tried && !takes_unconfirmed);
    assert_false(a == RGUARD_SOURCE_SENDS_OLDER && !f.may_have_older);
    /* A member that can help does. */
    if (a == RGUARD_SOURCE_GIVES_NOTHING) {
        assert_false(f.may_have_older);
        assert_false(!f.is_contradicted && f.can_save && (takes_unconfirmed || !f.has_tried));
        assert_false(!f.is_contradicted && takes_unconfirmed && f.is_ready_to_replay);
    }
}

TEST(a_source_answers_by_its_facts)
{
    for (unsigned n = 0; n < 1u << 8; n++) {
        check_answer((struct rguard_source_facts){.is_unfit = (n & 1) != 0,
                                                  .has_wanted = (n & 2) != 0,
                                                  .may_have_older = (n & 4) != 0,
                                                  .is_contradicted = (n & 8) != 0,
                                                  .can_save = (n & 16) != 0,
                                                  .has_tried = (n & 32) != 0,
                                                  .is_ready_to_replay = (n & 64) != 0},
                     (n & 128) != 0);
    }
}

TEST(the_request_of_0_9_takes_no_unconfirmed_snapshot)
{
    uint8_t body[RGUARD_STATE_REQUEST_BYTES];
    rguard__state_request_put(body, &(struct rguard_state_request){7, 9, 5, true, true});
    const struct rguard_state_request whole = rguard__state_request_get(body, sizeof body),
                                      old = rguard__state_request_get(body, 16);
    assert_true(whole.least == 7 && whole.wanted == 9 && whole.blocked_at == 5);
    assert_true(whole.lacks_log && whole.takes_unconfirmed);
    assert_true(old.least == 7 && old.wanted == 9 && old.blocked_at == 0);
    assert_false(old.lacks_log || old.takes_unconfirmed);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
