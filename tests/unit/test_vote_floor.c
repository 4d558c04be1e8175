/* SPDX-License-Identifier: Apache-2.0 */
/* The vote floor of node 1 of 3, with a real directory. Its log has ENTRIES entries of term 2, and
 * its own term is TERM. Rule 5 is tested in test_identity.py. */

#include "shell.h"

#include "unit.h"
#include "wal/disk/data_dir.h"

#define TERM    5u
#define ENTRIES 4u
#define BOOT    8u

struct node
{
    struct shell s;
    struct rguard_node *node;
    struct rguard_peers *peers;
    char dir[128];
};

static void append(struct node *n, uint64_t term)
{
    const struct rguard_wal_record r = {
        .index = rguard_wal_last_index(n->node->wal) + 1, .term = term, .len = 1, .data = "x"};
    assert_int_equal(rguard_wal_append(n->node->wal, &r, 1, NULL, NULL), 0);
    assert_int_equal(rguard_wal_flush(n->node->wal), 0);
    shell_append(&n->s, term, true);
    rguard__floor_check(n->peers);
}

static int setup(void **state)
{
    struct node *n = *state = calloc(1, sizeof *n);
    sh_make_dir(n->dir, sizeof n->dir);
    shell_init(&n->s, 1, 3);
    n->node = &n->s.rep.node;
    n->peers = &n->s.rep.peers;
    for (unsigned i = 0; i < n->s.net.n_peers; i++) {
        shell_meet(&n->s, i + 2, BOOT);
    }
    shell_open(&n->s, n->dir, "sync");
    shell_follow(&n->s, 2, TERM);
    assert_int_equal(rguard_wal_meta_set(n->node->wal, TERM, 0), 0);
    for (unsigned i = 0; i < ENTRIES; i++) {
        append(n, 2);
    }
    return 0;
}

static int teardown(void **state)
{
    struct node *n = *state;
    switch_on();
    shell_fini(&n->s);
    int rv = sh_remove_dir(n->dir);
    free(n);
    return rv;
}

static void restart(struct node *n)
{
    assert_int_equal(rguard_wal_close(n->node->wal), 0);
    n->peers->leader_end.is_known = false;
    FOR_EACH_PEER (c, n->peers) {
        c->log_end.is_known = false;
    }
    shell_open(&n->s, n->dir, "sync");
}

/* Gives up the entries from @index on, as a re-sync does. */
static void give_up(struct node *n, uint64_t index)
{
    struct rguard_wal_member member = n->node->member;
    member.returning += 2;
    assert_int_equal(rguard__floor_raise(n->node), 0);
    assert_int_equal(rguard_wal_member_set(n->node->wal, &member), 0);
    assert_int_equal(rguard_wal_truncate_suffix(n->node->wal, index), 0);
    RGUARD_RAFT_LOG(&n->s.raft)->back = n->s.raft.last_stored = index - 1;
    restart(n);
}

/* Starts again as after a crash under RGUARD_TORN_WAIT. */
static void tear(struct node *n)
{
    n->node->opt.torn_tail = RGUARD_TORN_WAIT;
    assert_int_equal(rguard__marker_make(n->node, RGUARD_MARKER_TORN, ENTRIES + 1), 0);
    restart(n);
}

static bool considers(struct node *n, uint64_t last_term, uint64_t last_index)
{
    struct raft_message m = {.type = RAFT_IO_REQUEST_VOTE,
                             .server_id = 2,
                             .request_vote = {.term = TERM + 2,
                                              .candidate_id = 2,
                                              .last_log_term = last_term,
                                              .last_log_index = last_index}};
    n->s.n_got = 0;
    rguard__deliver(&n->s.rep, &m);
    return n->s.n_got == 1;
}

static void hear(struct node *n, uint64_t peer, uint32_t kind, uint64_t term, uint64_t index)
{
    const struct rguard_repair_msg a = {
        .kind = kind, .echo = n->node->nonce, .term = term, .index = index};
    assert_true(rguard__log_ends_on_reply(n->peers, peer, &a));
    rguard__floor_check(n->peers);
}

/* Returns the kind of this node's answer to a peer of @term, or 0 if there is none. */
static uint32_t answer_to(struct node *n, uint64_t term)
{
    struct rguard_repair_msg a = {.kind = RGUARD_REPAIR_MSG_ENDS_ASK, .term = term};
    fake_channel_drain(&n->s.net, 0);
    rguard__log_ends_answer(n->peers, 2, &a);
    const struct fake_frame *f = n->s.net.frames;
    return n->s.net.n_frames == 1 && rguard__repair_msg_decode(f->body, f->len, &a) ? a.kind : 0;
}

TEST_WITH(test_it_votes_as_with_the_log_that_it_had, setup, teardown)
{
    struct node *n = *state;
    give_up(n, 2);
    assert_false(considers(n, 2, ENTRIES - 1));
    assert_false(considers(n, 1, ENTRIES + 9));
    assert_true(considers(n, 2, ENTRIES));
    assert_true(considers(n, 3, 2));
    assert_true(rguard__counts_for_commit(n->node));
    switch_off("floor_votes");
    assert_true(considers(n, 2, ENTRIES - 1));
}

TEST_WITH(test_without_a_noted_floor_it_votes_for_nobody, setup, teardown)
{
    struct node *n = *state;
    switch_off("floor_raise");
    give_up(n, 2);
    assert_false(considers(n, 2, ENTRIES));
}

TEST_WITH(test_it_campaigns_once_its_log_is_back, setup, teardown)
{
    struct node *n = *state;
    give_up(n, ENTRIES - 1);
    append(n, 2);
    assert_false(rguard__may_campaign(&n->s.rep));
    append(n, 2);
    assert_true(rguard__may_campaign(&n->s.rep));
    restart(n);
    assert_false(rguard__has_floor(n->node) || rguard__is_recovering(n->node));
}

TEST_WITH(test_a_second_loss_does_not_lower_the_floor, setup, teardown)
{
    struct node *n = *state;
    give_up(n, 3);
    give_up(n, 2);
    assert_false(considers(n, 2, ENTRIES - 1));
}

TEST_WITH(test_a_damaged_floor_is_out_of_reach, setup, teardown)
{
    struct node *n = *state;
    give_up(n, 2);
    assert_int_equal(sh_run("printf X | dd of=%s/owed conv=notrunc status=none", n->dir), 0);
    restart(n);
    assert_false(considers(n, TERM + 1, 999));
}

/* A release that knows no floors has let the node catch up, and has then cut its log again. */
TEST_WITH(test_the_floor_of_an_earlier_loss_does_not_count, setup, teardown)
{
    struct node *n = *state;
    give_up(n, 2);
    n->node->member.returning = 77;
    assert_int_equal(rguard_wal_member_set(n->node->wal, &n->node->member), 0);
    restart(n);
    assert_false(considers(n, 2, ENTRIES));
}

TEST_WITH(test_no_floor_stays_if_nothing_was_given_up, setup, teardown)
{
    struct node *n = *state;
    assert_int_equal(rguard__floor_raise(n->node), 0);
    restart(n);
    assert_false(rguard__has_floor(n->node));
}

TEST_WITH(test_only_a_precaution_does_without_a_damaged_voter, setup, teardown)
{
    struct node *n = *state;
    tear(n);
    hear(n, 2, RGUARD_REPAIR_MSG_ENDS, 2, ENTRIES);
    hear(n, 3, RGUARD_REPAIR_MSG_LOST, 0, 0);
    assert_true(rguard__has_floor(n->node));

    rguard__marker_drop(n->node, RGUARD_MARKER_TORN);
    assert_int_equal(rguard__marker_make(n->node, RGUARD_MARKER_TORN, RGUARD_NO_SIGN_OF_LOSS), 0);
    restart(n);
    hear(n, 2, RGUARD_REPAIR_MSG_ENDS, 2, ENTRIES);
    assert_true(rguard__has_floor(n->node));
    hear(n, 3, RGUARD_REPAIR_MSG_LOST, 0, 0);
    assert_false(rguard__has_floor(n->node));
}

TEST_WITH(test_a_deleted_floor_is_out_of_reach, setup, teardown)
{
    struct node *n = *state;
    give_up(n, 2);
    assert_int_equal(sh_run("rm %s/owed", n->dir), 0);
    restart(n);
    hear(n, 2, RGUARD_REPAIR_MSG_LEADS, 2, 1);
    assert_false(considers(n, TERM + 1, 999) || rguard__counts_for_commit(n->node));
}

TEST_WITH(test_a_torn_node_does_not_campaign, setup, teardown)
{
    struct node *n = *state;
    tear(n);
    assert_false(considers(n, TERM, 999) || rguard__may_campaign(&n->s.rep));
    switch_off("floor_stands");
    assert_true(rguard__may_campaign(&n->s.rep));
}

TEST_WITH(test_a_leader_lowers_the_floor, setup, teardown)
{
    struct node *n = *state;
    tear(n);
    hear(n, 2, RGUARD_REPAIR_MSG_LEADS, TERM, ENTRIES + 1);
    assert_false(considers(n, 2, ENTRIES + 1) || rguard__may_campaign(&n->s.rep));
    assert_true(considers(n, TERM, ENTRIES + 1));
    append(n, TERM);
    restart(n);
    assert_true(rguard__may_campaign(&n->s.rep));
}

TEST_WITH(test_all_other_voters_lower_the_floor, setup, teardown)
{
    struct node *n = *state;
    tear(n);
    hear(n, 2, RGUARD_REPAIR_MSG_ENDS, 2, ENTRIES);
    assert_false(considers(n, 2, ENTRIES + 1));
    hear(n, 3, RGUARD_REPAIR_MSG_ENDS, 2, ENTRIES + 1);
    assert_false(considers(n, 2, ENTRIES));
    assert_true(considers(n, 2, ENTRIES + 1));
}

/* The entries that it has given up may have named other voters. */
TEST_WITH(test_a_recovering_member_needs_a_leader, setup, teardown)
{
    struct node *n = *state;
    give_up(n, 2);
    hear(n, 2, RGUARD_REPAIR_MSG_ENDS, 2, 1);
    hear(n, 3, RGUARD_REPAIR_MSG_ENDS, 2, 1);
    assert_false(considers(n, 2, 1));
}

TEST_WITH(test_an_answer_to_another_process_is_refused, setup, teardown)
{
    struct node *n = *state;
    const struct rguard_repair_msg a = {.kind = RGUARD_REPAIR_MSG_LEADS,
                                        .echo = n->node->nonce + 2};
    assert_false(rguard__log_ends_on_reply(n->peers, 2, &a));
}

TEST_WITH(test_a_leader_of_an_older_term_answers_as_any_voter, setup, teardown)
{
    struct node *n = *state;
    shell_lead(&n->s, TERM);
    assert_int_equal(answer_to(n, TERM), RGUARD_REPAIR_MSG_LEADS);
    assert_int_equal(answer_to(n, TERM + 1), RGUARD_REPAIR_MSG_ENDS);
    switch_off("floor_old_leader");
    assert_int_equal(answer_to(n, TERM + 1), RGUARD_REPAIR_MSG_LEADS);
}

TEST_WITH(test_a_recovering_member_does_not_say_where_its_log_ends, setup, teardown)
{
    struct node *n = *state;
    assert_int_equal(answer_to(n, TERM), RGUARD_REPAIR_MSG_ENDS);
    give_up(n, 2);
    assert_int_equal(answer_to(n, TERM), RGUARD_REPAIR_MSG_LOST);
    switch_off("floor_silent");
    assert_int_equal(answer_to(n, TERM), RGUARD_REPAIR_MSG_ENDS);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
