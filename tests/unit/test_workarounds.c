/* SPDX-License-Identifier: Apache-2.0 */
/* Tests that each workaround changes, holds back or leaves alone a message exactly where it
 * must. The same question is asked again with the workaround switched off.
 * test_libraft_defects.c shows that the defects are real. */

#include "raftlog/libraft/workarounds.h"
#include "shell.h"
#include "unit.h"

static int setup(void **state)
{
    struct shell *s = malloc(sizeof *s);
    shell_init(s, 1, 3);
    *state = s;
    return rguard__hook_violations(&s->rep);
}

static int teardown(void **state)
{
    switch_on();
    shell_fini(*state);
    free(*state);
    return 0;
}

static struct raft_message vote_request(raft_term term)
{
    return (struct raft_message){
        .type = RAFT_IO_REQUEST_VOTE, .server_id = 2, .request_vote = {.term = term}};
}

static struct raft_message append_of(raft_term term, raft_index prev, raft_term prev_term,
                                     unsigned n)
{
    return (struct raft_message){
        .type = RAFT_IO_APPEND_ENTRIES,
        .server_id = 2,
        .append_entries = {
            .term = term, .prev_log_index = prev, .prev_log_term = prev_term, .n_entries = n}};
}

static struct raft_message result_of(uint64_t from, raft_term term, raft_index rejected,
                                     raft_index last)
{
    static char addresses[RGUARD_CHANNEL_MAX_PEERS + 8][RGUARD_MAX_ADDRESS];
    snprintf(addresses[from], RGUARD_MAX_ADDRESS, "127.0.0.1:%u", 9000u + (unsigned)from);
    return (struct raft_message){.type = RAFT_IO_APPEND_ENTRIES_RESULT,
                                 .server_id = from,
                                 .server_address = addresses[from],
                                 .append_entries_result = {.term = term, rejected, last}};
}

static void settle(struct shell *s)
{
    rguard__libraft_after_step(&s->rep.libraft, rguard__any_voter_is_recovering(&s->rep.peers));
}

/* ---- D8: an old leader is remembered, and votes are refused for its sake --------------------- */

/* Tells whether a request that arrives now would be allowed to disrupt the leader. */
static bool disrupts(struct shell *s)
{
    struct raft_message m = vote_request(s->raft.current_term + 1);
    rguard__before_receiving(&s->rep, &m);
    return m.request_vote.disrupt_leader;
}

static void hear_leader(struct shell *s)
{
    struct raft_message m = append_of(s->raft.current_term, 0, 0, 0);
    rguard__before_receiving(&s->rep, &m);
}

TEST_WITH(test_d8_after_an_election_timeout, setup, teardown)
{
    struct shell *s = *state;
    shell_follow(s, 2, 2);
    hear_leader(s);
    assert_false(disrupts(s));
    s->net.now_ms += SHELL_ELECTION - 1;
    assert_false(disrupts(s));
    s->net.now_ms += 1;
    assert_true(disrupts(s));
    hear_leader(s); /* it lives after all */
    assert_false(disrupts(s));
    s->net.now_ms += SHELL_ELECTION;
    switch_off("d8");
    assert_false(disrupts(s));
}

TEST_WITH(test_d8_snapshot_is_a_sign_of_life, setup, teardown)
{
    struct shell *s = *state;
    struct raft_message m = {.type = RAFT_IO_INSTALL_SNAPSHOT,
                             .server_id = 2,
                             .install_snapshot = {.term = 2, .last_index = 7, .last_term = 2}};
    shell_follow(s, 2, 2);
    assert_true(disrupts(s)); /* never heard of */
    rguard__before_receiving(&s->rep, &m);
    assert_false(disrupts(s));
}

/* The message of a leader that has been replaced says nothing about the present one. */
TEST_WITH(test_d8_stale_leader_is_no_sign_of_life, setup, teardown)
{
    struct shell *s = *state;
    shell_follow(s, 2, 5);
    hear_leader(s);
    s->net.now_ms += SHELL_ELECTION;
    struct raft_message append = append_of(4, 0, 0, 0);
    struct raft_message install = {.type = RAFT_IO_INSTALL_SNAPSHOT,
                                   .install_snapshot = {.term = 4, .last_index = 3}};
    rguard__before_receiving(&s->rep, &append);
    assert_true(disrupts(s));
    rguard__before_receiving(&s->rep, &install);
    assert_true(disrupts(s));
}

/* A leader never hears from a leader, and a candidate is asked by rivals, not by successors. */
TEST_WITH(test_d8_followers_only, setup, teardown)
{
    struct shell *s = *state;
    shell_lead(s, 2);
    s->net.now_ms += 100 * SHELL_ELECTION;
    assert_false(disrupts(s));
    s->raft.state = RAFT_CANDIDATE;
    assert_false(disrupts(s));
    shell_follow(s, 2, 2);
    assert_true(disrupts(s));
}

/* The flag is only ever added, because a transfer or a handover may have set it. */
TEST_WITH(test_d8_keeps_the_flag_of_others, setup, teardown)
{
    struct shell *s = *state;
    struct raft_message m = vote_request(3);
    shell_follow(s, 2, 2);
    hear_leader(s);
    m.request_vote.disrupt_leader = true;
    rguard__before_receiving(&s->rep, &m);
    assert_true(m.request_vote.disrupt_leader);
}

/* A large AppendEntries arrives in several frames, each with the whole commit index: what this one did
 * not bring is not committed by it, whatever an old leader has left behind here. */
TEST_WITH(test_commit_reaches_no_further_than_the_message, setup, teardown)
{
    struct shell *s = *state;
    static const struct
    {
        uint64_t prev, commit, want;
        unsigned n;
    } cases[] = {{10, 9, 9, 3}, {10, 13, 13, 3}, {10, 400, 13, 3}, {10, 400, 10, 0}, {0, 5, 1, 1}};
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct raft_message m = {.type = RAFT_IO_APPEND_ENTRIES,
                                 .server_id = 2,
                                 .append_entries = {.term = 3,
                                                    .prev_log_index = cases[i].prev,
                                                    .leader_commit = cases[i].commit,
                                                    .n_entries = cases[i].n}};
        rguard__before_receiving(&s->rep, &m);
        assert_int_equal(m.append_entries.leader_commit, cases[i].want);
    }
}

/* ---- D11: old entries committed by counting replicas ----------------------------------------- */

/* Sets up a leader of term 3 with 4 entries of term 2. Its barrier, index 5, is not durable yet. */
static void lead_with_barrier(struct shell *s)
{
    for (int i = 0; i < 4; i++) {
        shell_append(s, 2, true);
    }
    shell_lead(s, 3);
    shell_append(s, 3, false);
    s->rep.libraft.barrier_index = 5;
}

/* Tells whether libraft is shown what the peer acknowledged. A held result only counts as
 * contact. */
static bool passes(struct shell *s, struct raft_message m)
{
    uint64_t acked = m.append_entries_result.last_log_index;
    rguard__before_receiving(&s->rep, &m);
    assert_true(m.append_entries_result.last_log_index == acked ||
                m.append_entries_result.last_log_index == 0);
    return m.append_entries_result.last_log_index == acked;
}

TEST_WITH(test_d11_success_waits_for_the_barrier, setup, teardown)
{
    struct shell *s = *state;
    lead_with_barrier(s);
    assert_false(passes(s, result_of(2, 3, 0, 4)));
    settle(s);
    assert_int_equal(s->n_got, 0);
    s->raft.last_stored = 5;
    settle(s);
    assert_int_equal(s->n_got, 1);
    assert_int_equal(s->got[0].type, RAFT_IO_APPEND_ENTRIES_RESULT);
    assert_int_equal(s->got[0].server_id, 2);
    assert_int_equal(s->got[0].append_entries_result.last_log_index, 4);
    assert_int_equal(s->rep.libraft.n_held, 0);
    settle(s);
    assert_int_equal(s->n_got, 1);                 /* once */
    assert_true(passes(s, result_of(3, 3, 0, 4))); /* from now on nothing waits */
}

TEST_WITH(test_d11_switched_off, setup, teardown)
{
    struct shell *s = *state;
    lead_with_barrier(s);
    switch_off("d11");
    assert_true(passes(s, result_of(2, 3, 0, 4)));
    assert_int_equal(s->rep.libraft.n_held, 0);
}

/* Before the barrier is even proposed its index is 0: that is no reason to let anything through. */
TEST_WITH(test_d11_before_the_barrier_exists, setup, teardown)
{
    struct shell *s = *state;
    lead_with_barrier(s);
    s->rep.libraft.barrier_index = 0;
    assert_false(passes(s, result_of(2, 3, 0, 4)));
    settle(s);
    assert_int_equal(s->n_got, 0);
}

TEST_WITH(test_d11_rejections_and_other_terms_pass, setup, teardown)
{
    struct shell *s = *state;
    lead_with_barrier(s);
    assert_true(passes(s, result_of(2, 3, 4, 2)));
    assert_true(passes(s, result_of(2, 2, 0, 4)));
    assert_true(passes(s, result_of(2, 9, 0, 4)));
    assert_int_equal(s->rep.libraft.n_held, 0);
    shell_follow(s, 2, 3);
    assert_true(passes(s, result_of(2, 3, 0, 4)));
}

TEST_WITH(test_d11_latest_of_each_peer, setup, teardown)
{
    struct shell *s = *state;
    lead_with_barrier(s);
    assert_false(passes(s, result_of(2, 3, 0, 2)));
    assert_false(passes(s, result_of(3, 3, 0, 1)));
    assert_false(passes(s, result_of(2, 3, 0, 4)));
    assert_false(passes(s, result_of(2, 3, 0, 3))); /* overtaken: results are cumulative */
    assert_int_equal(s->rep.libraft.n_held, 2);
    s->raft.last_stored = 5;
    settle(s);
    assert_int_equal(s->n_got, 2);
    for (unsigned i = 0; i < 2; i++) {
        const struct raft_message *m = &s->got[i];
        assert_int_equal(m->append_entries_result.last_log_index, m->server_id == 2 ? 4 : 1);
        assert_int_equal(m->append_entries_result.term, 3);
    }
    assert_int_not_equal(s->got[0].server_id, s->got[1].server_id);
}

static char seen_address[RGUARD_MAX_ADDRESS];

static void remember_address(struct raft_io *io, struct raft_message *m)
{
    strcpy(seen_address, m->server_address);
    shell_recv(io, m);
}

/* The address belongs to the channel's call and is gone when the message is delivered. */
TEST_WITH(test_d11_keeps_the_address, setup, teardown)
{
    struct shell *s = *state;
    char address[] = "127.0.0.1:9002";
    lead_with_barrier(s);
    struct raft_message m = result_of(2, 3, 0, 4);
    m.server_address = address;
    assert_false(passes(s, m));
    memset(address, 'x', sizeof address - 1);
    s->raft.last_stored = 5;
    s->rep.libraft.recv_cb = remember_address;
    settle(s);
    assert_string_equal(seen_address, "127.0.0.1:9002");
}

TEST_WITH(test_d11_lost_leadership_drops_them, setup, teardown)
{
    struct shell *s = *state;
    lead_with_barrier(s);
    assert_false(passes(s, result_of(2, 3, 0, 4)));
    shell_follow(s, 3, 4);
    settle(s);
    assert_int_equal(s->rep.libraft.n_held, 0);
    assert_int_equal(s->rep.libraft.barrier_index, 0);
    shell_lead(s, 5);
    s->rep.libraft.barrier_index = 5;
    s->raft.last_stored = 5;
    settle(s);
    assert_int_equal(s->n_got, 0);
}

TEST_WITH(test_d11_nothing_reaches_a_muted_node, setup, teardown)
{
    struct shell *s = *state;
    lead_with_barrier(s);
    assert_false(passes(s, result_of(2, 3, 0, 4)));
    s->raft.last_stored = 5;
    s->rep.node.state.recovery = RGUARD_LADDER_CONTAINED;
    settle(s);
    assert_int_equal(s->n_got, 0);
}

/* With too many peers, or too long an address, the message counts as lost. The next heartbeat
 * asks again. */
TEST_WITH(test_d11_no_slot_to_hold_a_result, setup, teardown)
{
    struct shell *s = *state;
    char longer[RGUARD_MAX_ADDRESS + 8];
    lead_with_barrier(s);
    struct raft_message m = result_of(2, 3, 0, 4);
    memset(longer, '9', sizeof longer - 1);
    longer[sizeof longer - 1] = '\0';
    m.server_address = longer;
    assert_false(passes(s, m));
    assert_int_equal(s->rep.libraft.n_held, 0);
    for (uint64_t id = 2; id < 2 + RGUARD_CHANNEL_MAX_PEERS + 2; id++) {
        assert_false(passes(s, result_of(id, 3, 0, 4)));
    }
    assert_int_equal(s->rep.libraft.n_held, RGUARD_CHANNEL_MAX_PEERS);
}

/* ---- D13: acknowledging what was never matched ----------------------------------------------- */

static uint64_t sent_index(struct shell *s, raft_term term, raft_index last)
{
    struct raft_message m = result_of(2, term, 0, last);
    rguard__libraft_outgoing(&s->rep.libraft, &m);
    return m.append_entries_result.last_log_index;
}

static void hear(struct shell *s, raft_term term, raft_index prev, raft_term prev_term, unsigned n)
{
    struct raft_message m = append_of(term, prev, prev_term, n);
    rguard__before_receiving(&s->rep, &m);
}

/* Sets up an old leader with two common entries of term 1, and three of term 2 that nobody else
 * has. */
static void leftovers(struct shell *s)
{
    for (int i = 0; i < 5; i++) {
        shell_append(s, i < 2 ? 1 : 2, true);
    }
    shell_follow(s, 2, 3);
}

TEST_WITH(test_d13_leftovers_are_not_acknowledged, setup, teardown)
{
    struct shell *s = *state;
    leftovers(s);
    hear(s, 3, 2, 1, 0);
    assert_int_equal(sent_index(s, 3, 5), 2);
    switch_off("d13");
    assert_int_equal(sent_index(s, 3, 5), 5);
}

TEST_WITH(test_d13_what_matched_is, setup, teardown)
{
    struct shell *s = *state;
    leftovers(s);
    hear(s, 3, 2, 1, 2);
    assert_int_equal(sent_index(s, 3, 4), 4);
    assert_int_equal(sent_index(s, 3, 3), 3); /* durable up to 3 only: never raised */
    hear(s, 3, 0, 0, 1);
    assert_int_equal(sent_index(s, 3, 4), 4); /* a repeated older message takes nothing back */
}

TEST_WITH(test_d13_mismatch_matches_nothing, setup, teardown)
{
    struct shell *s = *state;
    leftovers(s);
    hear(s, 3, 4, 3, 2); /* index 4 has term 2 here */
    assert_int_equal(sent_index(s, 3, 5), 0);
    hear(s, 3, 9, 3, 0); /* no such index here */
    assert_int_equal(sent_index(s, 3, 5), 0);
}

/* What one leader matched is no evidence about the next one's log. */
TEST_WITH(test_d13_a_term_of_its_own, setup, teardown)
{
    struct shell *s = *state;
    leftovers(s);
    hear(s, 3, 4, 2, 1);
    assert_int_equal(sent_index(s, 3, 5), 5);
    hear(s, 4, 1, 1, 0);
    assert_int_equal(sent_index(s, 4, 5), 1);
    assert_int_equal(sent_index(s, 3, 5), 0);
    s->raft.current_term = 4;
    hear(s, 3, 4, 2, 1); /* the old leader is not listened to */
    assert_int_equal(sent_index(s, 4, 5), 1);
}

TEST_WITH(test_d13_rejections_are_hints, setup, teardown)
{
    struct shell *s = *state;
    leftovers(s);
    struct raft_message m = result_of(2, 3, 4, 5);
    rguard__libraft_outgoing(&s->rep.libraft, &m);
    assert_int_equal(m.append_entries_result.last_log_index, 5);
    struct raft_message vote = vote_request(3);
    struct raft_message copy = vote;
    rguard__libraft_outgoing(&s->rep.libraft, &vote);
    assert_memory_equal(&vote, &copy, sizeof vote);
}

TEST_WITH(test_d13_snapshot_matches, setup, teardown)
{
    struct shell *s = *state;
    struct raft_message m = {.type = RAFT_IO_INSTALL_SNAPSHOT,
                             .install_snapshot = {.term = 3, .last_index = 9, .last_term = 2}};
    leftovers(s);
    rguard__before_receiving(&s->rep, &m);
    assert_int_equal(sent_index(s, 3, 9), 9);
    assert_int_equal(sent_index(s, 3, 12), 9);
}

/* libraft keeps its own entry when it has one of a higher term there: nothing was matched. */
TEST_WITH(test_d13_snapshot_that_does_not_fit, setup, teardown)
{
    struct shell *s = *state;
    struct raft_message m = {.type = RAFT_IO_INSTALL_SNAPSHOT,
                             .install_snapshot = {.term = 3, .last_index = 4, .last_term = 1}};
    leftovers(s);
    switch_off("d26");
    rguard__before_receiving(&s->rep, &m);
    assert_int_equal(sent_index(s, 3, 5), 0);
}

/* The entry at its last index is a leftover, which it replaces; not while libraft is busy with another one. */
TEST_WITH(test_d13_snapshot_over_a_leftover, setup, teardown)
{
    struct shell *s = *state;
    struct raft_message m = {.type = RAFT_IO_INSTALL_SNAPSHOT,
                             .install_snapshot = {.term = 4, .last_index = 4, .last_term = 3}};
    leftovers(s);
    RGUARD_RAFT_PUT(&s->raft).data = s;
    rguard__before_receiving(&s->rep, &m);
    assert_int_equal(sent_index(s, 4, 4), 0);
    m.install_snapshot.last_index = 9;
    rguard__before_receiving(&s->rep, &m);
    assert_int_equal(sent_index(s, 4, 5), 0);
    RGUARD_RAFT_PUT(&s->raft).data = NULL;
    m.install_snapshot.last_index = 4;
    rguard__before_receiving(&s->rep, &m);
    assert_int_equal(sent_index(s, 4, 4), 4);
}

/* ---- D18: a pre-vote that is refused without saying why ---------------------------------------- */

static raft_term answered_term(struct shell *s, raft_term term, bool granted)
{
    struct raft_message m = {.type = RAFT_IO_REQUEST_VOTE_RESULT,
                             .request_vote_result = {.term = term, .vote_granted = granted}};
    rguard__set_vote_kind(&m.request_vote_result, 1);
    rguard__libraft_outgoing(&s->rep.libraft, &m);
    return m.request_vote_result.term;
}

TEST_WITH(test_d18_a_refusal_carries_the_term, setup, teardown)
{
    struct shell *s = *state;
    shell_follow(s, 2, 6);
    assert_int_equal(answered_term(s, 5, false), 6);
    assert_int_equal(answered_term(s, 7, false), 7); /* the term of the request, as it was */
    assert_int_equal(answered_term(s, 5, true), 5);
    switch_off("d18");
    assert_int_equal(answered_term(s, 5, false), 5);
}

/* ---- D19: a log that begins behind its snapshot ------------------------------------------------ */

/* A log of @n entries of term 2 from 101 on, snapshot at 100. */
static void behind_snapshot(struct shell *s, unsigned n)
{
    shell_follow(s, 2, 3);
    RGUARD_RAFT_LOG(&s->raft)->offset = 100;
    RGUARD_RAFT_LOG(&s->raft)->snapshot.last_index = 100;
    RGUARD_RAFT_LOG(&s->raft)->snapshot.last_term = 2;
    for (unsigned i = 0; i < n; i++) {
        shell_append(s, 2, true);
    }
}

/* The message as libraft gets it; entry i of it is of length i. */
static struct raft_append_entries begun(struct shell *s, raft_term term, raft_index prev,
                                        raft_term prev_term, unsigned n)
{
    struct raft_message m = append_of(term, prev, prev_term, n);
    struct raft_append_entries *a = &m.append_entries;
    if (n > 0) {
        void *batch = raft_malloc(1);
        a->entries = raft_calloc(n, sizeof *a->entries);
        for (unsigned i = 0; i < n; i++) {
            a->entries[i] = (struct raft_entry){
                .term = 2, .type = RAFT_COMMAND, .buf = {.len = prev + 1 + i}, .batch = batch};
        }
    }
    rguard__before_receiving(&s->rep, &m);
    return *a;
}

static void drop(struct raft_append_entries *a)
{
    if (a->entries != NULL) {
        raft_free(a->entries[0].batch);
        raft_free(a->entries);
    }
}

TEST_WITH(test_d19_a_message_begins_at_the_snapshot, setup, teardown)
{
    struct shell *s = *state;
    behind_snapshot(s, 3);
    struct raft_append_entries a = begun(s, 3, 97, 1, 5); /* 98 to 102 */
    assert_int_equal(a.prev_log_index, 100);
    assert_int_equal(a.prev_log_term, 2);
    assert_int_equal(a.n_entries, 2);
    assert_int_equal(a.entries[0].buf.len, 101);
    assert_int_equal(a.entries[1].buf.len, 102);
    drop(&a);
    a = begun(s, 3, 0, 0, 100); /* from the first one on: nothing new */
    assert_int_equal(a.prev_log_index, 100);
    assert_int_equal(a.n_entries, 0);
    assert_null(a.entries);
    assert_int_equal(sent_index(s, 3, 103), 102); /* what was matched above, and not less */
}

TEST_WITH(test_d19_other_messages_stay, setup, teardown)
{
    struct shell *s = *state;
    behind_snapshot(s, 3);
    struct raft_append_entries a = begun(s, 3, 101, 2, 1);
    assert_int_equal(a.prev_log_index, 101);
    assert_int_equal(a.n_entries, 1);
    drop(&a);
    a = begun(s, 2, 97, 1, 0); /* of an old term: it is refused */
    assert_int_equal(a.prev_log_index, 97);
    RGUARD_RAFT_PUT(&s->raft).data = s; /* its own: libraft takes entries */
    a = begun(s, 3, 97, 1, 0);
    assert_int_equal(a.prev_log_index, 100);
    s->raft.last_stored = 0; /* the leader's, not durable yet */
    a = begun(s, 3, 97, 1, 0);
    assert_int_equal(a.prev_log_index, 97);
    RGUARD_RAFT_PUT(&s->raft).data = NULL;
    switch_off("d19");
    a = begun(s, 3, 97, 1, 0);
    assert_int_equal(a.prev_log_index, 97);
}

/* ---- D20 ---- */

static bool change_must_wait(struct shell *s)
{
    const struct rguard_change removal = {
        .size = sizeof removal, .kind = RGUARD_CHANGE_REMOVE, .id = 3};
    const int rv = rguard_members_change(&s->rep, &removal, NULL, NULL, NULL, 0);
    s->rep.changes.step = RGUARD_CHANGE_NONE;
    return rv == RGUARD_EBUSY;
}

/* rguard_members_change() opens the gate that holds libraft's own calls, so it must check for itself. */
TEST_WITH(test_d20_a_change_waits_for_a_commit_of_the_own_term, setup, teardown)
{
    static struct raft_progress progress[3];
    struct shell *s = *state;
    lead_with_barrier(s);
    s->raft.leader_state.progress = progress;
    s->raft.commit_index = s->raft.last_applied = 4;
    rguard__hold_changes(&s->rep.libraft, 5);
    assert_true(change_must_wait(s));
    switch_off("change_own_term");
    assert_false(change_must_wait(s));
    switch_on();
    s->raft.commit_index = s->raft.last_applied = 5;
    assert_false(change_must_wait(s));
}

/* ---- D22 ---- */

TEST_WITH(test_d22_a_non_voter_answers_a_vote_request, setup, teardown)
{
    struct shell *s = *state;
    const struct raft_configuration own = s->raft.configuration;
    struct raft_message m = {.type = RAFT_IO_REQUEST_VOTE};
    assert_false(rguard__lend_vote(&s->raft, &m)); /* it is a voter */
    s->servers[0].role = RAFT_STANDBY;
    for (int listed = 1; listed >= 0; listed--) {
        s->servers[0].id = listed ? 1 : 9;
        assert_true(rguard__lend_vote(&s->raft, &m));
        assert_true(rguard__conf_votes(&s->raft.configuration, 1));
        rguard__end_pose(&s->raft, own);
        assert_false(rguard__conf_votes(&s->raft.configuration, 1));
    }
    assert_false(
        rguard__lend_vote(&s->raft, &(struct raft_message){.type = RAFT_IO_APPEND_ENTRIES}));
    switch_off("d22");
    assert_false(rguard__lend_vote(&s->raft, &m));
}

/* ---- D1: stepping down before a failed append is reported ------------------------------------ */

/* ---- D16 ---- */

static void lone(struct shell *s, uint64_t voter)
{
    for (unsigned i = 0; i < s->raft.configuration.n; i++) {
        s->servers[i].role = i + 1 == voter ? RAFT_VOTER : RAFT_STANDBY;
    }
    rguard__io_init(&s->rep);
    s->rep.libraft.io.data = s;
    s->rep.storage.term = 4;
    shell_follow(s, 2, 4);
    s->raft.follower_state.randomized_election_timeout = SHELL_ELECTION;
    s->raft.election_timer_start = s->net.now_ms;
}

/* The only voter leads a term of its own, and has voted for itself. */
TEST_WITH(test_d16_a_new_term_first, setup, teardown)
{
    struct shell *s = *state;
    lone(s, 1);
    s->net.now_ms += SHELL_ELECTION - 1;
    rguard__lone_tick(&s->rep.libraft);
    assert_int_equal(s->raft.current_term, 4);
    s->net.now_ms++;
    switch_off("d16");
    rguard__lone_tick(&s->rep.libraft);
    assert_int_equal(s->raft.current_term, 4);
    switch_on();
    rguard__lone_tick(&s->rep.libraft);
    assert_int_equal(s->raft.current_term, 5);
    assert_int_equal(s->raft.voted_for, 1);
    assert_int_equal(s->rep.storage.term, 5);
    assert_int_equal(s->rep.storage.vote, 1);
    assert_true(s->rep.storage.vote_dirty);
}

TEST_WITH(test_d16_only_the_only_voter, setup, teardown)
{
    struct shell *s = *state;
    lone(s, 3);
    s->net.now_ms += SHELL_ELECTION;
    rguard__lone_tick(&s->rep.libraft);
    s->servers[0].role = RAFT_VOTER; /* two of them */
    rguard__lone_tick(&s->rep.libraft);
    s->servers[2].role = RAFT_SPARE;
    s->raft.state = RAFT_CANDIDATE;
    rguard__lone_tick(&s->rep.libraft);
    assert_int_equal(s->raft.current_term, 4);
}

/* Started as the leader of the term that it had stopped in. */
TEST_WITH(test_d16_after_a_start, setup, teardown)
{
    struct shell *s = *state;
    lone(s, 1);
    assert_false(rguard__libraft_started(&s->rep.libraft));
    assert_int_equal(s->n_got, 0);
    shell_lead(s, 4);
    s->net.now_ms = 9 * SHELL_ELECTION;
    assert_true(rguard__libraft_started(&s->rep.libraft));
    assert_int_equal(s->n_got, 1); /* steps down */
    assert_int_equal(s->got[0].append_entries_result.term, 5);
    /* The next tick elects it. */
    assert_int_equal(s->raft.election_timer_start, s->net.now_ms - 2 * s->rep.node.opt.election_ms);
}

TEST_WITH(test_d29_a_snapshot_is_on_its_way, setup, teardown)
{
    struct shell *s = *state;
    shell_lead(s, 7);
    struct rguard_install *i = rguard__install_begin(&s->rep.libraft, 2);
    assert_non_null(i);
    assert_null(rguard__install_begin(&s->rep.libraft, 2)); /* no second copy */
    switch_off("d29");
    assert_non_null(rguard__install_begin(&s->rep.libraft, 2));
    switch_on();
    rguard__install_sent(&s->rep.libraft, i, RAFT_NOCONNECTION);
    assert_non_null(rguard__install_begin(&s->rep.libraft, 2));
}

/* Peers that have left while they were sent a snapshot do not use up the slots. */
TEST_WITH(test_d29_peers_that_left, setup, teardown)
{
    struct shell *s = *state;
    shell_lead(s, 7);
    for (uint64_t peer = 10; peer < 10 + RGUARD_CHANNEL_MAX_PEERS; peer++) {
        rguard__install_sent(&s->rep.libraft, rguard__install_begin(&s->rep.libraft, peer), 0);
    }
    assert_null(rguard__install_begin(&s->rep.libraft, 2));
    s->net.now_ms += RGUARD_INSTALL_MS;
    assert_non_null(rguard__install_begin(&s->rep.libraft, 2));
}

TEST_WITH(test_d1_step_down, setup, teardown)
{
    struct shell *s = *state;
    shell_lead(s, 7);
    rguard__step_down(&s->rep.libraft);
    assert_int_equal(s->n_got, 1);
    assert_int_equal(s->got[0].type, RAFT_IO_APPEND_ENTRIES_RESULT);
    assert_int_equal(s->got[0].append_entries_result.term, 8);
    assert_int_equal(s->got[0].append_entries_result.rejected, 0);
    assert_int_equal(s->got[0].append_entries_result.last_log_index, 0);
}

TEST_WITH(test_d1_nobody_else_steps_down, setup, teardown)
{
    struct shell *s = *state;
    static const unsigned short others[] = {RAFT_FOLLOWER, RAFT_CANDIDATE, RAFT_UNAVAILABLE};
    for (int i = 0; i < 3; i++) {
        s->raft.state = others[i];
        rguard__step_down(&s->rep.libraft);
        assert_int_equal(s->n_got, 0);
    }
}

/* ---- a recovering member --------------------------------------------------------------------- */

/* Node 3 has said that it has lost something. */
static void let_learn(struct shell *s)
{
    shell_meet(s, 3, SHELL_NONCE(3))->handshake.returning = 5;
}

TEST_WITH(test_no_change_while_a_voter_recovers, setup, teardown)
{
    struct shell *s = *state;
    lead_with_barrier(s);
    s->raft.last_stored = s->raft.commit_index = 5;
    let_learn(s);
    settle(s);
    assert_int_equal(s->raft.configuration_uncommitted_index, 5);
    rguard__peer_state(&s->rep.peers, 3)->handshake.returning = 0;
    settle(s);
    assert_int_equal(s->raft.configuration_uncommitted_index, 0);
}

TEST_WITH(test_a_recovering_member_is_not_promoted, setup, teardown)
{
    struct shell *s = *state;
    lead_with_barrier(s);
    s->raft.last_stored = s->raft.commit_index = 5;
    let_learn(s);
    s->servers[2].role = RAFT_STANDBY;
    s->raft.leader_state.promotee_id = 3;
    s->raft.leader_state.round_index = 4;
    struct raft_message m = result_of(3, 3, 0, 4);
    rguard__before_receiving(&s->rep, &m);
    assert_int_equal(m.append_entries_result.last_log_index, 3);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
