/* SPDX-License-Identifier: Apache-2.0 */
/* Linearizable reads: who is asked, whose word counts, and what a leader or a follower waits for. */

#include "shell.h"
#include "unit.h"

enum { ROUND = 1, ACK = 2, TERM = 3, PENDING = 1 };

static struct shell s;
static int status; /* The last read has this status, or PENDING. */

/* Makes node 1 one of @n voters. Entries 1 to 4 are of term 2, and entry 5 is of TERM. */
static void begin(unsigned n)
{
    if (s.pid != 0) {
        rguard__reads_fail(&s.rep, RGUARD_ECANCELED);
        rguard__reads_free(&s.rep);
        shell_fini(&s);
    }
    shell_init(&s, 1, n);
    for (int i = 1; i <= 5; i++) {
        shell_append(&s, i < 5 ? 2 : TERM, true);
    }
    s.raft.commit_index = s.raft.last_applied = 5;
}

static void lead(unsigned n)
{
    static struct raft_progress progress[SHELL_SERVERS];
    begin(n);
    shell_lead(&s, TERM);
    s.raft.leader_state.progress = progress;
}

static void follow(void)
{
    begin(3);
    shell_follow(&s, 2, TERM);
}

static void on_read(void *user, int result)
{
    (void)user;
    status = result;
}

static void start_read(void)
{
    status = PENDING;
    assert_int_equal(rguard_follower_read_barrier(&s.rep, on_read, NULL), 0);
    assert_int_equal(status, PENDING);
}

static void hear(uint64_t peer, uint16_t type, const uint64_t words[4])
{
    uint8_t body[32];
    for (size_t i = 0; i < 4; i++) {
        rguard__put64(body + 8 * i, words[i]);
    }
    rguard__on_frame(&s.rep, peer, type, body, sizeof body);
    rguard__reads_process(&s.rep);
}

static void hear_round(uint64_t peer, uint64_t kind, uint64_t term, uint64_t round)
{
    hear(peer, RGUARD_FRAME_READ_ROUND, (const uint64_t[4]){kind, term, round});
}

static void hear_ack(uint64_t peer)
{
    hear_round(peer, ACK, TERM, s.rep.peers.read_index.round);
}

static void hear_query(uint64_t peer, bool confirms)
{
    hear(peer, RGUARD_FRAME_READ_QUERY, (const uint64_t[4]){TERM, 7, 1, confirms});
}

static void hear_answer(uint64_t boot, uint64_t number, uint64_t index)
{
    hear(2, RGUARD_FRAME_READ_ANSWER, (const uint64_t[4]){TERM, boot, number, index});
}

/* Returns the ids that were sent frames of @type since the last call, as decimal digits. */
static unsigned sent(uint16_t type)
{
    unsigned ids = 0;
    for (unsigned i = 0; i < s.net.n_frames; i++) {
        ids = s.net.frames[i].type == type ? 10 * ids + (unsigned)s.net.frames[i].to : ids;
    }
    fake_channel_drain(&s.net, 0);
    return ids;
}

/* Checks that a rule @holds, and that it does not with the switch @name off. */
static void only_with(const char *name, bool (*holds)(void))
{
    assert_true(holds());
    switch_off(name);
    const bool holds_without = holds();
    switch_on();
    assert_false(holds_without);
}

/* ---- a leader -------------------------------------------------------------------------------- */

static bool awaits_a_majority(void)
{
    lead(5);
    start_read();
    hear_ack(2);
    hear_ack(2);
    const bool waits = status == PENDING;
    hear_ack(3);
    return waits && status == 0 && rguard__log_last(&s.raft) == 5;
}

static bool ignores_non_voters(void)
{
    lead(3);
    s.servers[1].role = RAFT_STANDBY;
    start_read();
    hear_ack(2);
    return status == PENDING;
}

static bool a_removed_leader_does_not_count_itself(void)
{
    lead(4);
    s.servers[0].role = RAFT_SPARE;
    start_read();
    hear_ack(2);
    return status == PENDING;
}

static bool ignores_another_term(void)
{
    lead(3);
    start_read();
    hear_round(2, ACK, TERM - 1, 1);
    hear_round(2, ACK, TERM, 2);
    return status == PENDING;
}

/* The predecessor may have acknowledged entry 4, which is not known to be committed here. */
static bool awaits_a_commit_of_its_term(void)
{
    lead(3);
    s.raft.commit_index = s.raft.last_applied = 3;
    start_read();
    hear_ack(2);
    const bool waits = status == PENDING;
    s.raft.commit_index = s.raft.last_applied = 5;
    rguard__reads_process(&s.rep);
    return waits && status == 0;
}

/* Entry 4 has made this node the only voter. */
static bool a_lone_voter_awaits_its_change(void)
{
    lead(3);
    s.servers[1].role = s.servers[2].role = RAFT_STANDBY;
    s.raft.commit_index = s.raft.last_applied = 3;
    s.raft.configuration_uncommitted_index = 4;
    start_read();
    rguard__reads_process(&s.rep);
    const bool waits = status == PENDING;
    s.raft.commit_index = s.raft.last_applied = 4;
    rguard__reads_process(&s.rep);
    return waits && status == 0 && s.net.armed[RGUARD_TIMER_SOON];
}

static bool joins_no_round_that_has_begun(void)
{
    lead(3);
    (void)rguard__read_index_begin(&s.rep.peers);
    start_read();
    hear_ack(2);
    const bool waits = status == PENDING;
    hear_ack(2);
    return waits && status == 0;
}

static bool shows_no_damaged_state(void)
{
    lead(3);
    start_read();
    s.rep.node.state.recovery = RGUARD_LADDER_CONTAINED;
    hear_ack(2);
    return status == RGUARD_ENOTLEADER;
}

static bool awaits_earlier_proposals(void)
{
    lead(3);
    shell_append(&s, TERM, true);
    s.rep.requests.inflight_bytes = 1;
    status = PENDING;
    assert_int_equal(rguard_read_barrier(&s.rep, on_read, NULL), 0);
    hear_ack(2);
    const bool waits = status == PENDING;
    s.raft.commit_index = s.raft.last_applied = 6;
    rguard__reads_process(&s.rep);
    return waits && status == 0;
}

TEST(test_when_a_leader_reads)
{
    only_with("roll_call", awaits_a_majority);
    assert_true(ignores_non_voters());
    assert_true(a_removed_leader_does_not_count_itself());
    assert_true(ignores_another_term());
    only_with("read_own_term", awaits_a_commit_of_its_term);
    assert_true(a_lone_voter_awaits_its_change());
    assert_true(joins_no_round_that_has_begun());
    assert_true(shows_no_damaged_state());
    assert_true(awaits_earlier_proposals());
}

TEST(test_reads_that_wait_share_a_round_and_fail_with_the_term)
{
    lead(3);
    for (int i = 0; i < 9; i++) {
        assert_int_equal(rguard_read_barrier(&s.rep, on_read, NULL), 0);
    }
    hear_ack(2);
    hear_ack(2);
    assert_int_equal(s.rep.reads.n, 0);
    assert_int_equal(s.rep.peers.read_index.round, 2);

    assert_int_equal(rguard_read_barrier(&s.rep, on_read, NULL), 0);
    assert_int_equal(rguard_read_barrier(&s.rep, on_read, NULL), 0);
    shell_follow(&s, 2, TERM + 1);
    rguard__reads_process(&s.rep);
    assert_int_equal(s.rep.reads.n, 0);
    assert_int_equal(status, RGUARD_ENOTLEADER);
}

static bool asks_the_fastest_and_then_the_rest(void)
{
    lead(3);
    start_read();
    assert_int_equal(sent(RGUARD_FRAME_READ_ROUND), 23);
    hear_ack(3);
    assert_false(s.net.armed[RGUARD_TIMER_READ]);
    hear_ack(2);
    start_read();
    assert_int_equal(sent(RGUARD_FRAME_READ_ROUND), 3);
    assert_true(s.net.armed[RGUARD_TIMER_READ]);
    rguard__read_index_overdue(&s.rep.peers);
    if (sent(RGUARD_FRAME_READ_ROUND) != 2) {
        return false;
    }
    hear_ack(2);
    start_read();
    assert_int_equal(sent(RGUARD_FRAME_READ_ROUND), 2);
    rguard__reads_tick(&s.rep);
    assert_int_equal(sent(RGUARD_FRAME_READ_ROUND), 23);
    hear_ack(2);
    s.net.peers[0].nonce = 0; /* Node 2 is gone. */
    start_read();
    return sent(RGUARD_FRAME_READ_ROUND) == 3;
}

TEST(test_who_is_asked)
{
    assert_true(asks_the_fastest_and_then_the_rest());
}

/* ---- a leader that a follower asks ----------------------------------------------------------- */

static bool a_query_counts_as_one_voter(void)
{
    lead(3);
    hear_query(2, true);
    assert_int_equal(s.net.n_frames, 1);
    assert_int_equal(rguard__get64(s.net.frames[0].body + 24), 5);
    assert_int_equal(sent(RGUARD_FRAME_READ_ANSWER), 2);
    hear_query(3, false);
    unsigned early = sent(RGUARD_FRAME_READ_ANSWER);
    lead(5);
    hear_query(2, true);
    hear_ack(3);
    early += sent(RGUARD_FRAME_READ_ANSWER);
    hear_ack(4);
    return early == 0 && sent(RGUARD_FRAME_READ_ANSWER) == 2;
}

static bool a_query_counts_for_nothing_from(int role)
{
    lead(3);
    s.servers[1].role = role;
    hear_query(2, true);
    const unsigned early = sent(RGUARD_FRAME_READ_ANSWER);
    hear_ack(3);
    return early == 0 && sent(RGUARD_FRAME_READ_ANSWER) == 2;
}

static bool a_blocked_leader_gives_no_index(void)
{
    lead(3);
    s.rep.node.engine_waits_at = 5;
    hear_query(2, true);
    const unsigned early = sent(RGUARD_FRAME_READ_ANSWER);
    s.rep.node.engine_waits_at = 0;
    rguard__reads_process(&s.rep);
    return early == 0 && sent(RGUARD_FRAME_READ_ANSWER) == 2;
}

static bool gives_no_index_before_a_rejection(void)
{
    static struct rguard_rejection rejection = {.index = 4, .at = 6};
    lead(3);
    s.rep.node.rejections = (struct rguard_rejections){.each = &rejection, .n = 1};
    hear_query(2, true);
    s.rep.node.rejections = (struct rguard_rejections){0};
    return sent(RGUARD_FRAME_READ_ANSWER) == 0;
}

TEST(test_when_a_follower_gets_a_read_index)
{
    assert_true(a_query_counts_as_one_voter());
    assert_true(a_query_counts_for_nothing_from(RAFT_STANDBY));
    assert_true(a_query_counts_for_nothing_from(RAFT_SPARE));
    assert_true(a_blocked_leader_gives_no_index());
    assert_true(gives_no_index_before_a_rejection());
}

/* ---- a follower ------------------------------------------------------------------------------ */

static bool confirms_only_its_own_term(void)
{
    follow();
    hear_round(3, ROUND, TERM - 1, 7);
    hear_round(2, ROUND, TERM, 7);
    return sent(RGUARD_FRAME_READ_ROUND) == 2;
}

static bool confirms_nothing_after_losing_its_term(void)
{
    follow();
    s.rep.node.member.returning = 1;
    hear_round(2, ROUND, TERM, 7);
    start_read();
    return s.net.n_frames == 1 && rguard__get64(s.net.frames[0].body + 24) == 0;
}

static bool takes_only_the_answer_to_its_query(void)
{
    follow();
    assert_int_equal(rguard_read_barrier(&s.rep, on_read, NULL), RGUARD_ENOTLEADER);
    start_read();
    hear_answer(s.rep.node.nonce, 1, 5);
    start_read();
    hear_answer(s.rep.node.nonce, 1, 5);
    hear_answer(s.rep.node.nonce + 2, 2, 5);
    const bool waits = status == PENDING;
    hear_answer(s.rep.node.nonce, 2, 5);
    return waits && status == 0;
}

static bool awaits_the_read_index(void)
{
    follow();
    start_read();
    hear_answer(s.rep.node.nonce, 1, 6);
    const bool waits = status == PENDING;
    s.raft.commit_index = s.raft.last_applied = 6;
    rguard__reads_process(&s.rep);
    return waits && status == 0;
}

static bool commits_without_a_heartbeat(void)
{
    follow();
    start_read();
    shell_append(&s, TERM, false);
    hear_answer(s.rep.node.nonce, 1, 6);
    assert_int_equal(s.n_got, 0);
    s.raft.last_stored = 6;
    rguard__reads_process(&s.rep);
    rguard__reads_process(&s.rep);
    return s.n_got == 1 && s.got[0].append_entries.leader_commit == 6;
}

static bool applies_a_backlog_in_slices(void)
{
    follow();
    s.rep.node.env.apply_bytes = 1;
    start_read();
    for (int i = 6; i <= 9; i++) {
        shell_append(&s, TERM, true);
    }
    hear_answer(s.rep.node.nonce, 1, 9);
    rguard__catch_up_process(&s.rep);
    return s.n_got == 2 && s.got[0].append_entries.leader_commit == 6;
}

static bool asks_again_and_gives_up(void)
{
    follow();
    start_read();
    rguard__reads_tick(&s.rep);
    assert_int_equal(sent(RGUARD_FRAME_READ_QUERY), 22);
    s.net.now_ms += SHELL_ELECTION + 1;
    rguard__reads_tick(&s.rep);
    return status == RGUARD_ENOTLEADER;
}

static bool shows_nothing_on_probation(void)
{
    follow();
    start_read();
    s.rep.node.state.recovery = RGUARD_LADDER_PROBATION;
    hear_answer(s.rep.node.nonce, 1, 5);
    return status == RGUARD_ENOTLEADER &&
           rguard_follower_read_barrier(&s.rep, on_read, NULL) == RGUARD_ENOTLEADER;
}

TEST(test_when_a_follower_reads)
{
    assert_true(confirms_only_its_own_term());
    only_with("read_floor", confirms_nothing_after_losing_its_term);
    assert_true(takes_only_the_answer_to_its_query());
    assert_true(awaits_the_read_index());
    assert_true(commits_without_a_heartbeat());
    assert_true(applies_a_backlog_in_slices());
    assert_true(asks_again_and_gives_up());
    assert_true(shows_nothing_on_probation());
}

static int run_request(struct rguard_request *r, void *result)
{
    (void)r, (void)result;
    return 0;
}

static void on_request_done(struct rguard_request *r, int result)
{
    on_read(r, result);
}

static void submit(bool is_query)
{
    static struct rguard_request r;
    r = (struct rguard_request){
        .is_query = is_query, .data = "", .run = run_request, .done = on_request_done};
    status = PENDING;
    rguard__submit(&s.rep, &r, 0);
    rguard__submits_process(&s.rep);
}

TEST(test_a_query_waits_for_a_follower_that_advances)
{
    follow();
    s.raft.last_applied = 1;
    submit(true);
    hear_answer(s.rep.node.nonce, s.rep.peers.read_index.queries, 5);
    while (s.raft.last_applied < 5) {
        assert_int_equal(status, PENDING);
        s.raft.last_applied++;
        s.net.now_ms += s.rep.node.opt.election_ms;
        rguard__reads_tick(&s.rep);
        rguard__reads_process(&s.rep);
        rguard__submits_process(&s.rep);
    }
    assert_int_equal(status, 0);
}

TEST(test_a_lasting_refusal_ends_a_command_whose_first_try_was_lost)
{
    follow();
    s.rep.submits.session.client = s.rep.submits.session.index = 9;
    submit(false);
    rguard__submits_on_connect(&s.rep, 2);
    rguard__submits_process(&s.rep);
    hear(2, RGUARD_FRAME_REFUSAL, (const uint64_t[4]){9, 1, UINT64_C(1) << 32 | -RGUARD_ETOOBIG});
    rguard__submits_process(&s.rep);
    assert_int_equal(status, RGUARD_ELOST);
}

/* ---- overlapping rounds and queries ---------------------------------------------------------- */

enum { OVERDUE_MS = 2, MOST = RGUARD_READS_UNDER_WAY };

static unsigned served; /* This many reads have succeeded since the last call of served_since(). */

static void count_read(void *user, int result)
{
    (void)user;
    served += result == 0;
}

static void count_request(struct rguard_request *r, int result)
{
    count_read(r, result);
}

static unsigned served_since(void)
{
    const unsigned n = served;
    served = 0;
    return n;
}

/* Starts @n reads, each when the request of the one before is overdue. */
static void read_slowly(unsigned n)
{
    served = 0;
    for (unsigned i = 0; i < n; i++) {
        fake_channel_drain(&s.net, 0);
        s.net.now_ms += OVERDUE_MS;
        assert_int_equal(rguard_follower_read_barrier(&s.rep, count_read, NULL), 0);
        rguard__reads_process(&s.rep);
    }
}

/* The acknowledgements are lost, repeated and out of order. */
static bool a_round_confirms_only_earlier_reads(void)
{
    lead(5);
    read_slowly(4);
    hear_round(2, ACK, TERM, 3);
    hear_round(2, ACK, TERM, 1);
    assert_int_equal(served_since(), 0);
    hear_round(3, ACK, TERM, 2);
    hear_round(3, ACK, TERM, 2);
    const unsigned first = served_since();
    hear_round(4, ACK, TERM, 4);
    return first == 2 && served_since() == 1;
}

static bool an_entry_confirms_only_earlier_rounds(void)
{
    lead(3);
    read_slowly(2);
    shell_append(&s, TERM, true);
    read_slowly(1);
    s.raft.commit_index = s.raft.last_applied = 6;
    rguard__reads_process(&s.rep);
    return served_since() == 2;
}

static bool an_answer_serves_only_earlier_reads(void)
{
    follow();
    read_slowly(4);
    hear_answer(s.rep.node.nonce, 5, 5);
    assert_int_equal(served_since(), 0);
    hear_answer(s.rep.node.nonce, 2, 5);
    hear_answer(s.rep.node.nonce, 1, 5);
    hear_answer(s.rep.node.nonce, 2, 5);
    return served_since() == 2;
}

TEST(test_a_read_needs_a_request_that_began_after_it)
{
    only_with("read_later_round", a_round_confirms_only_earlier_reads);
    only_with("read_later_round", an_entry_confirms_only_earlier_rounds);
    only_with("read_later_query", an_answer_serves_only_earlier_reads);
}

TEST(test_a_round_overlaps_only_an_overdue_one_and_goes_to_all_voters)
{
    lead(3);
    start_read();
    hear_ack(3);
    read_slowly(1);
    assert_int_equal(sent(RGUARD_FRAME_READ_ROUND), 3);
    s.net.now_ms += OVERDUE_MS - 1;
    start_read();
    rguard__reads_process(&s.rep);
    assert_int_equal(sent(RGUARD_FRAME_READ_ROUND), 0);
    s.net.now_ms++;
    rguard__reads_process(&s.rep);
    assert_int_equal(sent(RGUARD_FRAME_READ_ROUND), 32);
    hear_round(3, ACK, TERM, 2);
    assert_true(status == PENDING && s.net.armed[RGUARD_TIMER_READ]);
}

TEST(test_rounds_and_queries_under_way_are_bounded)
{
    lead(3);
    read_slowly(MOST + 3);
    assert_int_equal(s.rep.peers.read_index.round, MOST);
    hear_round(2, ACK, TERM, 1);
    hear_round(2, ACK, TERM, MOST + 1);
    assert_int_equal(served_since(), MOST + 3);

    follow();
    read_slowly(MOST + 3);
    assert_int_equal(s.rep.peers.read_index.queries, MOST);
    rguard__reads_tick(&s.rep);
    assert_int_equal(s.net.n_frames, 1);
    assert_int_equal(rguard__get64(s.net.frames[0].body + 16), MOST);
}

TEST(test_no_round_or_answer_outlives_its_term)
{
    lead(3);
    read_slowly(3);
    s.raft.current_term = TERM + 2;
    shell_append(&s, TERM + 2, true);
    s.raft.commit_index = s.raft.last_applied = 6;
    read_slowly(1);
    hear_round(2, ACK, TERM, 4);
    assert_true(served == 0 && s.rep.reads.n == 1);
    hear_round(2, ACK, TERM + 2, 4);
    assert_int_equal(served_since(), 1);

    follow();
    read_slowly(2);
    shell_follow(&s, 2, TERM + 1);
    read_slowly(1);
    hear_answer(s.rep.node.nonce, 3, 5);
    assert_true(served == 0 && s.rep.reads.n == 1);
}

/* Returns the number of the query that is answered when a majority of five confirms @round. */
static uint64_t answered_after(uint64_t round)
{
    hear_round(3, ACK, TERM, round);
    fake_channel_drain(&s.net, 0);
    hear_round(4, ACK, TERM, round);
    const unsigned last = s.net.n_frames - 1;
    assert_true(s.net.n_frames > 0 && s.net.frames[last].type == RGUARD_FRAME_READ_ANSWER);
    return rguard__get64(s.net.frames[last].body + 16);
}

TEST(test_a_later_query_does_not_put_off_an_earlier_one)
{
    lead(5);
    for (uint64_t number = 1; number <= MOST + 3; number++) {
        fake_channel_drain(&s.net, 0);
        s.net.now_ms += OVERDUE_MS;
        hear(2, RGUARD_FRAME_READ_QUERY, (const uint64_t[4]){TERM, 7, number, 1});
        hear(2, RGUARD_FRAME_READ_QUERY, (const uint64_t[4]){TERM, 7, 1, 1});
    }
    assert_int_equal(s.rep.peers.read_index.round, MOST);
    assert_int_equal(answered_after(1), 1);
    assert_int_equal(answered_after(3), 3);
    assert_int_equal(answered_after(MOST), MOST - 1);
    assert_int_equal(answered_after(MOST + 1), MOST + 3);
}

TEST(test_a_batch_keeps_its_index_behind_another)
{
    follow();
    s.raft.last_applied = 2;
    read_slowly(3);
    for (uint64_t number = 1; number <= 3; number++) {
        hear_answer(s.rep.node.nonce, number, 2 + number);
    }
    s.raft.last_applied = 4;
    rguard__reads_process(&s.rep);
    assert_int_equal(served_since(), 2);
}

TEST(test_a_query_of_a_service_waits_for_its_own_barrier)
{
    static struct rguard_request r[3];
    lead(3);
    served = 0;
    for (unsigned i = 0; i < 3; i++) {
        s.net.now_ms += OVERDUE_MS;
        r[i] = (struct rguard_request){.is_query = true, .run = run_request, .done = count_request};
        rguard__submit(&s.rep, &r[i], 0);
        rguard__submits_process(&s.rep);
    }
    for (uint64_t round = 1; round <= 3; round++) {
        hear_round(2, ACK, TERM, round);
        rguard__submits_process(&s.rep);
        assert_int_equal(served_since(), 1);
    }
    assert_int_equal(s.rep.peers.read_index.round, 3);
}

static int run_for_long(struct rguard_request *r, void *result)
{
    s.net.now_ms += 100;
    return run_request(r, result);
}

/* One acknowledgement ends all barriers. The loop must get to its heartbeats between the queries. */
TEST(test_slow_queries_do_not_run_in_a_row_when_their_barriers_end_together)
{
    static struct rguard_request r[MOST];
    lead(3);
    served = 0;
    for (unsigned i = 0; i < MOST; i++) {
        fake_channel_drain(&s.net, 0);
        s.net.now_ms += OVERDUE_MS;
        r[i] =
            (struct rguard_request){.is_query = true, .run = run_for_long, .done = count_request};
        rguard__submit(&s.rep, &r[i], 0);
        rguard__submits_process(&s.rep);
    }
    for (unsigned i = 0; i < MOST; i++) {
        assert_int_equal(s.rep.peers.read_index.round, MOST + i);
        fake_channel_drain(&s.net, 0);
        hear_round(2, ACK, TERM, MOST + i);
        rguard__submits_process(&s.rep);
        assert_int_equal(served_since(), 1);
    }
    assert_false(rguard__read_index_is_open(&s.rep.peers));
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
