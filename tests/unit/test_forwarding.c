/* SPDX-License-Identifier: Apache-2.0 */
/* These tests show which forwarded commands a leader proposes, and which entries it confirms to the
 * members that have sent them (service/forward.c). */
#include "stored_shell.h"

#include <raftguard/crc32c.h>

TEST_SHELL(a_leader_confirms_only_a_result_of_its_own_term_that_nothing_can_undo)
{
    enum {
        NOTHING,
        FOLLOWS,
        NEW_TERM,
        BLOCKED,
        ON_PROBATION,
        LOADING,
        BEFORE_REJECTION,
        HAS_REJECTED,
        DOUBTS
    };
    for (unsigned doubt = NOTHING; doubt < DOUBTS; doubt++) {
        new_shell(3);
        if (doubt != FOLLOWS) {
            lead();
        }
        s.raft.current_term += doubt == NEW_TERM;
        if (doubt == BLOCKED) {
            rguard__block(rep, RGUARD_BLOCK_UNCONFIRMED, ENTRIES, ENTRIES + 1);
        } else if (doubt == ON_PROBATION) {
            rep->node.state.recovery = RGUARD_LADDER_PROBATION;
        } else if (doubt == LOADING) {
            rguard__set_engine_state(&rep->node, RGUARD_ENGINE_LOADING);
        } else if (doubt == BEFORE_REJECTION || doubt == HAS_REJECTED) {
            const uint64_t at = ENTRIES + (doubt == BEFORE_REJECTION);
            assert_int_equal(rguard__rejections_add(&rep->node.rejections, ENTRIES - 1, at, 1), 0);
        }
        assert_case(doubt, rguard__confirmed_index(rep), doubt == NOTHING ? ENTRIES : 0);
    }
}

/* Forwards the command with this @number from node 2. Returns the status, or 1 if it is proposed. */
static int forward(uint64_t number, uint64_t after, bool is_intact)
{
    const struct rguard_try t = {.client = 7,
                                 .number = number,
                                 .crc = rguard_crc32c(0, "x", 1) + !is_intact,
                                 .cmd = "x",
                                 .len = 1,
                                 .after = after};
    const int rv = rguard__try_propose(rep, 2, &t);
    struct rguard_apply_req *request = take_proposal();
    if (request != NULL) {
        request->raft.cb(&request->raft, 0, NULL);
    }
    assert_true(rv == 0 || request == NULL);
    return request != NULL ? 1 : rv;
}

TEST_SHELL(a_command_is_proposed_once_in_a_term_and_only_intact_and_in_its_order)
{
    enum { PROPOSED = 1, SETTLED = 3 };
    for (unsigned number = 0; number < 4 * 3 * 2 * 2; number++) {
        unsigned n = number;
        const uint64_t command = SETTLED - 1 + digit(&n, 4), gap = digit(&n, 3);
        const uint64_t after = gap != 0 ? command - gap : 0;
        const bool is_intact = digit(&n, 2), is_same_term = digit(&n, 2);
        new_shell(3);
        lead();
        assert_case(number, forward(SETTLED, 0, true), PROPOSED);
        s.raft.current_term += !is_same_term;
        const uint64_t settled = is_same_term ? SETTLED : 0;
        assert_case(number, forward(command, after, is_intact),
                    command <= settled ? 0
                    : !is_intact       ? RGUARD_ECHECKSUM
                    : after > settled  ? -EAGAIN
                                       : PROPOSED);
    }
}

TEST_SHELL(a_member_is_sent_a_confirmation_once_its_command_is_applied)
{
    new_shell(3);
    lead();
    rep->forwarding.origins[1] =
        (struct rguard_origin){.id = 2, .term = TERM, .first = ENTRIES - 1, .last = ENTRIES};
    rep->forwarding.owes = true;
    for (uint64_t applied = ENTRIES - 2; applied <= ENTRIES; applied++) {
        s.raft.last_applied = applied;
        rguard__forwarded_confirm(rep);
        const struct fake_frame *sent = last_frame(2, RGUARD_FRAME_CONFIRMED);
        assert_case(applied, sent != NULL ? rguard__get64(sent->body + 8) : 0,
                    applied >= ENTRIES - 1 ? applied : 0);
        assert_null(last_frame(3, RGUARD_FRAME_CONFIRMED));
        fake_channel_drain(&s.net, 0);
    }
    assert_false(rep->forwarding.owes);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
