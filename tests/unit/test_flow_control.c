/* SPDX-License-Identifier: Apache-2.0 */
/* Tests a leader's flow control against a model of a link and a follower, on a clock of its own. */

#include "raftlog/libraft/workarounds.h"
#include "shell.h"
#include "unit.h"

#include <sys/param.h>

#define TERM     7u
#define FOLLOWER 2u
#define ENTRY    10000u /* Each entry has this many bytes. */
#define ENTRIES  100000u
#define MESSAGES 20000u

/* The leader gets this answer at @at_ms. */
struct answer
{
    uint64_t at_ms;
    raft_index rejected, has;
};

static struct model
{
    struct shell s;
    struct raft_entry entries[ENTRIES];
    struct raft_progress progress[2];
    uint64_t bytes_per_ms, answer_ms; /* The latter is a round trip and a sync. */
    uint64_t idle_at_us;              /* The link will have carried all messages at this time. */
    uint64_t longest_wait_ms;         /* A message has waited this long for the link. */
    raft_index follower_has, most_acked, told_commit;
    unsigned entries_sent, to_lose, n_answers, n_answered;
    struct answer answers[MESSAGES];
} m;

static int carry(struct raft_io *io, struct raft_io_send *req, const struct raft_message *message,
                 raft_io_send_cb cb)
{
    struct raft_message copy = *message;
    const struct raft_append_entries *a = &copy.append_entries;
    const uint64_t now_us = m.s.net.now_ms * 1000;
    (void)io, (void)req, (void)cb;
    rguard__libraft_outgoing(&m.s.rep.libraft, &copy);
    m.entries_sent += a->n_entries;
    m.told_commit = a->leader_commit;
    m.idle_at_us = MAX(m.idle_at_us, now_us);
    m.longest_wait_ms = MAX(m.longest_wait_ms, (m.idle_at_us - now_us) / 1000);
    m.idle_at_us += UINT64_C(1000) * a->n_entries * ENTRY / m.bytes_per_ms;
    if (a->n_entries > 0 && m.to_lose > 0) {
        m.to_lose--;
        return 0;
    }
    const bool matches = a->prev_log_index <= m.follower_has;
    m.follower_has = MAX(m.follower_has, matches ? a->prev_log_index + a->n_entries : 0);
    assert_true(m.n_answers < MESSAGES);
    m.answers[m.n_answers++] =
        (struct answer){m.idle_at_us / 1000 + m.answer_ms, matches ? 0 : a->prev_log_index,
                        MIN(m.follower_has, m.most_acked)};
    return 0;
}

/* Stands for libraft, which is left to keep matchIndex. */
static void count(struct raft_io *io, struct raft_message *message)
{
    (void)io;
    assert_int_equal(message->append_entries_result.rejected, 0);
    m.progress[1].match_index =
        MAX(m.progress[1].match_index, message->append_entries_result.last_log_index);
}

static void append(unsigned n)
{
    struct raft_log *l = RGUARD_RAFT_LOG(&m.s.raft);
    assert_true(l->back + n < ENTRIES);
    while (n-- > 0) {
        l->entries[l->back++] = (struct raft_entry){.term = TERM, .buf = {NULL, ENTRY}};
    }
}

/* Makes a leader whose follower lacks @backlog committed entries. */
static void begin(uint64_t bytes_per_ms, uint64_t answer_ms, unsigned backlog)
{
    struct raft *r = &m.s.raft;
    memset(&m, 0, sizeof m);
    shell_init(&m.s, 1, 2);
    shell_lead(&m.s, TERM);
    RGUARD_RAFT_LOG(r)->entries = m.entries;
    RGUARD_RAFT_LOG(r)->size = ENTRIES;
    append(1 + backlog);
    r->commit_index = rguard__log_last(r);
    r->heartbeat_timeout = 100;
    r->election_timeout = 1000;
    r->leader_state.progress = m.progress;
    m.progress[1].next_index = rguard__log_last(r) + 1;
    m.s.rep.libraft.io.send = carry;
    m.s.rep.libraft.recv_cb = count;
    m.bytes_per_ms = bytes_per_ms;
    m.answer_ms = answer_ms;
    m.follower_has = 1;
    m.most_acked = ENTRIES;
}

static void run(unsigned ms)
{
    struct rguard_libraft *lr = &m.s.rep.libraft;
    while (ms-- > 0) {
        m.s.net.now_ms++;
        while (m.n_answered < m.n_answers && m.answers[m.n_answered].at_ms <= m.s.net.now_ms) {
            const struct answer a = m.answers[m.n_answered++];
            struct raft_message result = {
                .type = RAFT_IO_APPEND_ENTRIES_RESULT,
                .server_id = FOLLOWER,
                .append_entries_result = {.term = TERM, a.rejected, a.has}};
            rguard__replication_note(lr, &result);
            rguard__replication_receive(lr, &result);
        }
        rguard__replication_tick(lr);
    }
}

static int teardown(void **state)
{
    (void)state;
    switch_on();
    return 0;
}

/* The load is 200 MB/s from the first moment, and then 500 MB/s. */
TEST(test_a_healthy_follower_is_never_throttled)
{
    begin(1000000, 2 + 2, 0);
    run(10);
    for (unsigned ms = 0; ms < 1000; ms++) {
        append(ms < 100 ? 20 : 50);
        run(1);
        assert_int_equal(m.entries_sent + 1, rguard__log_last(&m.s.raft));
    }
}

/* The link carries 10 Mbit/s, and so needs 16 s for the backlog. */
TEST_WITH(test_a_slow_link_is_busy_and_its_queue_is_short, NULL, teardown)
{
    begin(1250, 2, 2000);
    run(16500);
    assert_in_range(m.longest_wait_ms, 0, 250);
    assert_int_equal(m.progress[1].match_index, 2001);
    assert_int_equal(m.entries_sent, 2000);

    switch_off("flow_window");
    begin(1250, 2, 2000);
    run(3000);
    assert_true(m.longest_wait_ms > 10000);
}

/* The link carries 100 MB/s, and so needs 4 s for the backlog. */
TEST(test_a_far_follower_gets_the_whole_link)
{
    begin(100000, 100, 40000);
    run(5000);
    assert_int_equal(m.progress[1].match_index, 40001);
}

TEST(test_a_disk_that_has_become_slow_does_not_shut_the_window)
{
    begin(1000000, 1, 0);
    run(10);
    m.answer_ms = 200;
    append(10000);
    run(6000);
    assert_int_equal(m.progress[1].match_index, 10001);
}

TEST(test_a_backlog_leaves_in_one_piece_a_step)
{
    begin(1000000, 2, 10000);
    run(20);
    m.answer_ms = 1000;
    struct rguard_flow *f = &m.s.rep.libraft.replication.flows[0];
    f->window = f->in_flight + (8u << 20);
    for (unsigned step = 0; step < 4; step++) {
        const unsigned before = m.entries_sent;
        rguard__libraft_send_all(&m.s.rep.libraft);
        assert_in_range((m.entries_sent - before) * ENTRY, 1, 1u << 20);
        assert_true(m.s.rep.libraft.replication.continues);
    }
}

TEST(test_a_backlog_of_small_entries_leaves_in_short_pieces)
{
    begin(1000000, 1000, 10000);
    for (unsigned i = 0; i < ENTRIES; i++) {
        m.entries[i].buf.len = 8;
    }
    rguard__libraft_send_all(&m.s.rep.libraft);
    struct rguard_flow *f = &m.s.rep.libraft.replication.flows[0];
    *f = (struct rguard_flow){
        .peer = FOLLOWER, .term = TERM, .next = 2, .acked = 1, .window = 8u << 20};
    rguard__libraft_send_all(&m.s.rep.libraft);
    assert_in_range(m.entries_sent, 1, 1024);
}

/* Nothing but a heartbeat follows the lost message. */
TEST(test_a_lost_message_is_sent_again)
{
    begin(1000000, 2, 0);
    run(10);
    m.to_lose = 1;
    append(3);
    run(120);
    assert_int_equal(m.progress[1].match_index, 4);
    assert_int_equal(m.entries_sent, 6);
}

static bool reaches_a_follower_that_acknowledges_nothing(void)
{
    begin(1000000, 2, 300);
    m.most_acked = 1;
    run(5000);
    return m.follower_has == 301 && m.entries_sent == 300;
}

TEST_WITH(test_the_window_reopens_without_acknowledgements, NULL, teardown)
{
    /* The switch is "flow_probe". */
    assert_true(reaches_a_follower_that_acknowledges_nothing());
}

TEST(test_d29_a_rejection_does_not_end_a_snapshot)
{
    begin(1000000, 2, 100);
    m.progress[1].state = RGUARD_SNAPSHOT;
    m.progress[1].snapshot_index = 101;
    m.progress[1].last_send = 1;
    m.answers[m.n_answers++] = (struct answer){0, 101, 1};
    run(10);
    assert_int_equal(m.progress[1].state, RGUARD_SNAPSHOT);
    assert_int_equal(m.n_answers, 1);
    assert_int_equal(m.progress[1].last_send, 1); /* It makes no heartbeat due either. */
    m.answers[m.n_answers++] = (struct answer){0, 0, m.follower_has = 101};
    append(1);
    run(10);
    assert_int_equal(m.progress[1].match_index, 102);
}

/* Commits an entry that the follower acknowledges at once, and lets @pause_ms pass. */
static void commit_one(unsigned pause_ms)
{
    append(1);
    rguard__libraft_send_all(&m.s.rep.libraft);
    run(1);
    m.s.raft.commit_index = rguard__log_last(&m.s.raft);
    for (unsigned ms = 0; (void)rguard__libraft_send_commit(&m.s.rep.libraft), ms < pause_ms;
         ms++) {
        run(1);
    }
}

TEST(test_only_an_idle_leader_sends_its_commit_index_alone)
{
    begin(1000000, 0, 0);
    run(5);
    const unsigned before = m.n_answers;
    for (unsigned i = 0; i < 100; i++) {
        commit_one(i % 3);
    }
    assert_int_equal(m.n_answers - before, 100);
    commit_one(50);
    assert_int_equal(m.n_answers - before, 102);
    assert_int_equal(m.told_commit, m.s.raft.commit_index);
}

TEST(test_a_slow_follower_gets_the_commit_index_once_it_has_stored_the_entry)
{
    begin(1000000, 20, 0);
    run(25);
    commit_one(10);
    assert_true(m.told_commit < m.s.raft.commit_index);
    run(10);
    assert_int_equal(rguard__libraft_send_commit(&m.s.rep.libraft), -1);
    assert_int_equal(m.told_commit, m.s.raft.commit_index);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
