/* SPDX-License-Identifier: Apache-2.0 */
/* These tests show which replies tell a member that the cluster can spare it (recovery/quorum_check.c), and
 * when it holds its queries back for want of them (failed_entry/deadly_query.c). */
#include "stored_shell.h"

#define WANTS_REMEDY (UINT64_C(1) << 62)
#define YIELDS       (UINT64_C(1) << 63)

enum kind { ASK, YES, ONLY_READY, ONLY_MAJORITY, NO_REPLY };

static bool is_spared(void)
{
    return rguard__may_remedy(rep, RGUARD_REMEDY_STAY_BLOCKED, 0);
}

/* Lets a heartbeat interval pass, and asks again as a tick would. */
static bool is_spared_at_next_tick(void)
{
    s.net.now_ms += rep->node.opt.heartbeat_ms;
    fake_channel_drain(&s.net, 0);
    return is_spared();
}

/* Makes one of three voters, which has asked and which both others have answered. */
static void begin_spared(void)
{
    new_shell(3);
    assert_false(is_spared());
    assert_true(reply_ready(2) && reply_ready(3));
    assert_true(is_spared());
}

TEST_SHELL(a_member_is_spared_if_a_majority_of_the_voters_is_ready_without_it)
{
    enum { READY, SILENT, GONE, STANDBY, KINDS };
    for (unsigned members = 1, cases = 1; members <= SHELL_SERVERS; members++, cases *= KINDS) {
        new_shell(members);
        for (unsigned number = 0; number < cases; number++) {
            unsigned n = number, voters = 1, ready = 0, kinds[SHELL_SERVERS + 1];
            uint64_t round = 0;
            for (unsigned id = 2; id <= members; id++) {
                kinds[id] = digit(&n, KINDS);
                meet(id);
                s.servers[id - 1].role = kinds[id] == STANDBY ? RAFT_STANDBY : RAFT_VOTER;
                voters += kinds[id] != STANDBY;
                ready += kinds[id] == READY;
            }
            rguard__quorum_check_withdraw(rep);
            (void)rguard__is_spared_since(rep, &round);
            (void)is_spared_at_next_tick();
            for (unsigned id = 2; id <= members; id++) {
                if (kinds[id] != SILENT) {
                    hear_ready(id, rep->quorum_check.round);
                }
                if (kinds[id] == GONE) {
                    disconnect(id);
                }
            }
            assert_case(number, is_spared(), 2 * ready > voters);
            assert_case(number, rguard__is_spared_since(rep, &round), 2 * ready > voters);
        }
    }
}

TEST_SHELL(a_member_without_a_vote_is_always_spared)
{
    new_shell(3);
    s.servers[0].role = RAFT_STANDBY;
    assert_true(is_spared());
}

TEST_SHELL(a_reply_counts_for_about_an_election_timeout)
{
    /* A slow engine makes the ticks rare. */
    for (unsigned beats = 1; beats <= 30; beats++) {
        begin_spared();
        const uint64_t replied_ms = s.net.now_ms;
        while (s.net.now_ms < replied_ms + 3 * SHELL_ELECTION) {
            s.net.now_ms += (beats - 1) * rep->node.opt.heartbeat_ms;
            const bool counts = is_spared_at_next_tick();
            const uint64_t age_ms = s.net.now_ms - replied_ms;
            if (age_ms <= SHELL_ELECTION || age_ms > 2 * SHELL_ELECTION + beats * 30) {
                assert_case(beats, counts, age_ms <= SHELL_ELECTION);
            }
        }
    }
}

TEST_SHELL(a_reply_does_not_count_for_a_later_question_or_for_one_that_was_never_put)
{
    uint64_t round = 0;
    begin_spared();
    assert_false(rguard__is_spared_since(rep, &round));
    hear_ready(2, round + 1);
    hear_ready(3, round + 1);
    assert_false(rguard__is_spared_since(rep, &round));
    assert_true(reply_ready(2) && reply_ready(3));
    assert_true(rguard__is_spared_since(rep, &round));
    rguard__quorum_check_withdraw(rep);
    assert_false(is_spared());
}

static void hear(uint64_t peer, enum kind kind, uint64_t round, bool is_ready)
{
    uint8_t body[16];
    rguard__put64(rguard__put64(body, kind), round);
    rguard__quorum_check_frame(rep, peer, body, is_ready);
}

/* Delivers the question @round of @peer, and returns the shell's reply. */
static enum kind reply_to(uint64_t peer, uint64_t round, bool is_ready)
{
    fake_channel_drain(&s.net, 0);
    hear(peer, ASK, round, is_ready);
    const struct fake_frame *reply = last_frame(peer, RGUARD_FRAME_READY);
    assert_true(reply == NULL ||
                (rguard__is_ready_reply(reply->body) && rguard__get64(reply->body + 8) == round));
    return reply != NULL ? (enum kind)rguard__get64(reply->body) : NO_REPLY;
}

static bool answers(uint64_t peer, uint64_t round, bool is_ready)
{
    return reply_to(peer, round, is_ready) == YES;
}

TEST_SHELL(a_voter_says_yes_only_if_it_reaches_a_majority_without_the_asker)
{
    enum { REACHED, GONE, RECOVERING, FOREIGN, STANDBY, KINDS };
    for (unsigned members = 2, cases = 1; members <= SHELL_SERVERS; members++, cases *= KINDS) {
        new_shell(members);
        for (unsigned number = 0; number < 2 * cases; number++) {
            unsigned n = number, voters = 2, reached = 1;
            const bool leads = number >= cases;
            if (number == cases) {
                lead();
            }
            for (unsigned id = 3; id <= members; id++) {
                const unsigned kind = digit(&n, KINDS);
                meet(id);
                struct rguard_peer_state *c = rguard__peer_state(&rep->peers, id);
                c->handshake.returning = kind == RECOVERING;
                c->boot.status = kind == FOREIGN ? RGUARD_PEER_REFUSED : RGUARD_PEER_SAME_CLUSTER;
                s.servers[id - 1].role = kind == STANDBY ? RAFT_STANDBY : RAFT_VOTER;
                if (kind == GONE) {
                    disconnect(id);
                }
                voters += kind != STANDBY;
                reached += kind == REACHED;
            }
            const bool does_without = 2 * reached > voters;
            assert_case(number, reply_to(2, 5, true), does_without ? YES : ONLY_READY);
            assert_case(number, reply_to(2, 6, false),
                        does_without && leads ? ONLY_MAJORITY : NO_REPLY);
        }
    }
}

TEST_SHELL(each_question_takes_its_own_part_of_the_last_reply)
{
    for (enum kind kind = YES; kind <= NO_REPLY; kind++) {
        begin_spared();
        uint64_t round = rep->quorum_check.round;
        hear(2, kind, round, true);
        assert_case(kind, is_spared(), kind == YES);
        assert_case(kind, rguard__is_spared_since(rep, &round), kind == YES);
        assert_case(kind, rguard__has_replied(rep, 2, round), kind == YES || kind == ONLY_READY);
        assert_case(kind, rguard__leader_does_without(rep, 2, &round),
                    kind == YES || kind == ONLY_MAJORITY);
    }
}

TEST_SHELL(a_leader_counts_no_yes_of_a_follower_that_hears_no_majority_without_it)
{
    begin_spared();
    lead();
    struct rguard_peer_state *c = rguard__peer_state(&rep->peers, 2);
    c->answered_ms = s.net.now_ms;
    c->boot.has_fitness = true;
    assert_true(is_spared());
    c->boot.fitness.unheard = 1u << 2;
    assert_false(is_spared());
}

TEST_SHELL(a_yes_lapses_when_its_sender_is_allowed_a_remedy)
{
    static const uint64_t bits[] = {0, YIELDS, WANTS_REMEDY, WANTS_REMEDY | YIELDS};
    for (unsigned number = 0; number < 2 * 4; number++) {
        unsigned n = number;
        const bool is_ready = digit(&n, 2);
        uint64_t round = 0;
        new_shell(3);
        assert_false(rguard__is_spared_since(rep, &round));
        assert_true(reply_ready(2) && reply_ready(3));
        assert_case(number, answers(2, 5 | bits[n], is_ready), is_ready);
        assert_case(number, rguard__is_spared_since(rep, &round), !is_ready || bits[n] == 0);
    }
}

TEST_SHELL(a_member_that_says_it_is_ready_is_no_longer_spared)
{
    for (unsigned number = 0; number < 2 * 2; number++) {
        unsigned n = number;
        const bool is_ready = digit(&n, 2), yields = digit(&n, 2);
        begin_spared();
        /* The shell has the lowest id, so it goes first if both ask for a remedy. */
        const bool replies = is_ready && !yields;
        assert_case(number, answers(2, 5 | (yields ? YIELDS : 0), is_ready), replies);
        assert_case(number, is_spared(), !replies);
        wait_timeouts(3);
        assert_case(number, answers(2, 6 | YIELDS, is_ready), is_ready);
    }
}

/* ---- deadly queries -------------------------------------------------------------------------- */

static uint64_t query(char text)
{
    return rguard__fingerprint(&text, 1);
}

static void strike(char text, uint64_t victim)
{
    const struct rguard_fault_message w = {
        .kind = RGUARD_FAULT_MESSAGE_QUERY, .victim = victim, .fingerprint = query(text)};
    rguard__query_has_struck(rep, &w, true);
}

TEST_SHELL(queries_are_held_only_after_two_different_ones_have_ended_two_members_within_a_minute)
{
    for (unsigned number = 0; number < 2 * 2 * 2 * 2; number++) {
        unsigned n = number;
        const bool is_other_query = digit(&n, 2), is_other_member = digit(&n, 2);
        const bool is_late = digit(&n, 2);
        const unsigned voters = 2 + digit(&n, 2);
        new_shell(voters);
        strike('a', 2);
        assert_case(number, rguard__query_admit(rep, query('a')), RGUARD_EREFUSED);
        assert_case(number, rguard__query_admit(rep, query('z')), 0);
        s.net.now_ms += is_late ? 61000 : 59000;
        strike(is_other_query ? 'b' : 'a', is_other_member ? 1 : 2);
        const bool holds = is_other_query && !is_late && voters > 2 && is_other_member;
        assert_case(number, rguard__query_admit(rep, query('z')), holds ? RGUARD_ESTATE : 0);
    }
}

TEST_SHELL(a_hold_ends_when_the_cluster_can_spare_the_member_or_after_sixty_timeouts)
{
    for (unsigned ready = 0; ready <= 2; ready++) {
        new_shell(3);
        strike('a', 2);
        strike('b', 3);
        wait_timeouts(59);
        assert_case(ready, rguard__query_admit(rep, query('b')), RGUARD_EREFUSED);
        assert_case(ready, rguard__holds_queries(rep), true);
        for (unsigned i = 0; i < ready; i++) {
            assert_true(reply_ready(2 + i));
        }
        assert_case(ready, rguard__holds_queries(rep), ready < 2);
        wait_timeouts(2);
        assert_case(ready, rguard__query_admit(rep, query('b')), 0);
    }
}

TEST_SHELL(a_member_that_queries_keep_ending_refuses_the_last_and_then_pauses_all)
{
    for (unsigned ends = 1; ends <= 8; ends++) {
        new_shell(3);
        rep->recovery.last_end = (struct rguard__end){
            .callback = RGUARD__CALLBACK_QUERY, .subject = query('a'), .count = ends};
        rguard__queries_start(rep);
        assert_case(ends, rguard__query_admit(rep, query('z')), ends > 2 ? RGUARD_ESTATE : 0);
        wait_timeouts(ends > 2 ? 129 : 1);
        assert_case(ends, rguard__query_admit(rep, query('z')), 0);
        assert_case(ends, rguard__query_admit(rep, query('a')), ends > 1 ? RGUARD_EREFUSED : 0);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
