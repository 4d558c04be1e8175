/* SPDX-License-Identifier: Apache-2.0 */
/* The estimate of what commands cost, what it decides, and when a follower sends a command again. */

#include "shell.h"

#include <raftguard/crc32c.h>
#include <raftguard/service.h>

#include <errno.h>
#include <limits.h>

#include "unit.h"

enum { TERM = 3, LEADER = 2, CLIENT = 9, PENDING = 1, REQUESTS = 400 };

static struct shell s;
static struct rguard_request requests[RGUARD_MAX_REQUESTS];
static int statuses[RGUARD_MAX_REQUESTS];
static unsigned n_requests;
static uint64_t serial;
static char command[4096];
static size_t command_len;

/* Makes node 1 a follower that has a session, and has applied its whole log. */
static int set_up(void **state)
{
    (void)state;
    shell_init(&s, 1, 3);
    shell_append(&s, TERM, true);
    s.raft.commit_index = s.raft.last_applied = 1;
    shell_follow(&s, LEADER, TERM);
    s.rep.node.opt.max_inflight_bytes = 1 << 20;
    s.rep.node.opt.snapshot_threshold = UINT_MAX;
    s.rep.submits.session.client = s.rep.submits.session.index = CLIENT;
    n_requests = 0;
    command_len = 8;
    return 0;
}

static int tear_down(void **state)
{
    (void)state;
    rguard__reads_fail(&s.rep, RGUARD_ECANCELED);
    rguard__submits_fail(&s.rep, RGUARD_ECANCELED);
    assert_int_equal(s.rep.submits.n_sent, 0);
    rguard__reads_free(&s.rep);
    rguard__forwarded_free(&s.rep);
    shell_fini(&s);
    return 0;
}

/* Has the engine take @ms for each of @n entries. */
static void spend(unsigned n, uint64_t ms)
{
    for (unsigned i = 0; i < n; i++) {
        s.net.now_ms += ms;
        rguard__cost_count(&s.rep.catch_up.cost);
        rguard__cost_spent(&s.rep, ms);
    }
}

static int take_one_ms(struct rguard_request *r, void *result)
{
    (void)r, (void)result;
    s.net.now_ms++;
    return 0;
}

static void on_done(struct rguard_request *r, int status)
{
    statuses[r - requests] = status;
}

static void submit(unsigned n, bool is_query, uint32_t timeout_ms)
{
    for (; n > 0; n--, n_requests++) {
        requests[n_requests] =
            (struct rguard_request){.is_query = is_query,
                                    .data = command,
                                    .len = command_len,
                                    .crc = rguard_crc32c(0, command, command_len),
                                    .run = take_one_ms,
                                    .done = on_done};
        statuses[n_requests] = PENDING;
        rguard__submit(&s.rep, &requests[n_requests], timeout_ms);
    }
    rguard__submits_process(&s.rep);
}

static unsigned with_status(int status)
{
    unsigned n = 0;
    for (unsigned i = 0; i < n_requests; i++) {
        n += statuses[i] == status;
    }
    return n;
}

/* Returns how many commands have been forwarded since the last call, and counts the *@questions. */
static unsigned forwarded(unsigned *questions)
{
    unsigned commands = 0;
    struct rguard_try t;
    for (const struct fake_frame *f = s.net.frames; f < s.net.frames + s.net.n_frames; f++) {
        for (size_t at = RGUARD_FORWARD_HEAD, n;
             f->type == RGUARD_FRAME_FORWARD &&
             (n = rguard__try_get(f->body + at, f->len - at, &t)) > 0;
             at += n) {
            const bool is_command = t.crc == rguard_crc32c(0, t.cmd, t.len);
            commands += is_command;
            if (questions != NULL) {
                *questions += !is_command;
            }
        }
    }
    fake_channel_drain(&s.net, 0);
    return commands;
}

static void tick(unsigned n)
{
    for (unsigned i = 0; i < n; i++) {
        s.net.now_ms += s.rep.node.opt.heartbeat_ms;
        rguard__cost_tick(&s.rep);
        rguard__submits_tick(&s.rep);
        rguard__submits_process(&s.rep);
    }
}

static void hear_refusal(uint64_t number, int error)
{
    uint8_t body[28];
    rguard__put64(
        rguard__put32(rguard__put64(rguard__put64(body, CLIENT), number), (uint32_t)-error),
        ++serial);
    rguard__on_frame(&s.rep, LEADER, RGUARD_FRAME_REFUSAL, body, sizeof body);
    rguard__submits_process(&s.rep);
}

/* ---- the estimate ---------------------------------------------------------------------------- */

TEST_WITH(the_estimate_ignores_one_slow_entry_and_outlasts_idle_time, set_up, tear_down)
{
    spend(10000, 0);
    spend(1, 3000);
    assert_int_equal(s.rep.catch_up.cost.entry_us, 0);
    spend(10, 20);
    assert_int_equal(s.rep.catch_up.cost.entry_us, 20000);
    tick(1000);
    assert_int_equal(s.rep.catch_up.cost.entry_us, 20000);
    spend(95, 0);
    assert_int_equal(s.rep.catch_up.cost.entry_us, 1000);
}

TEST_WITH(rare_slow_entries_count_with_their_share, set_up, tear_down)
{
    for (unsigned i = 0; i < 3; i++) {
        spend(99, 0);
        spend(1, 1000);
    }
    assert_int_equal(s.rep.catch_up.cost.entry_us, 10000);
}

/* ---- admission ------------------------------------------------------------------------------- */

TEST_WITH(a_leader_takes_five_seconds_of_work, set_up, tear_down)
{
    spend(2, 500);
    assert_false(rguard__is_overloaded(&s.rep));
    for (unsigned i = 0; i < 10; i++) {
        assert_false(rguard__is_overloaded(&s.rep));
        shell_append(&s, TERM, true);
    }
    assert_true(rguard__is_overloaded(&s.rep));
}

TEST_WITH(a_proposal_is_refused_on_an_old_estimate, set_up, tear_down)
{
    spend(2, 3000);
    tick(1000);
    shell_append(&s, TERM, true);
    assert_true(rguard__is_overloaded(&s.rep));
}

TEST_WITH(a_proposal_is_refused_during_a_short_replay, set_up, tear_down)
{
    s.rep.catch_up.is_long = true;
    assert_true(rguard__is_overloaded(&s.rep));
}

TEST_WITH(a_follower_forwards_a_full_queue_of_small_commands_at_once, set_up, tear_down)
{
    spend(RGUARD_MAX_REQUESTS, 0);
    submit(RGUARD_MAX_REQUESTS, false, 0);
    assert_int_equal(forwarded(NULL), RGUARD_MAX_REQUESTS);
    /* Each refusal finds its command, whichever was refused before. */
    for (uint64_t i = 0; i < RGUARD_MAX_REQUESTS / 4; i++) {
        const uint64_t at = i * 1237 % RGUARD_MAX_REQUESTS;
        hear_refusal(at + 1, -ETIMEDOUT);
        assert_int_equal(statuses[at], -ETIMEDOUT);
    }
    assert_int_equal(with_status(-ETIMEDOUT), RGUARD_MAX_REQUESTS / 4);
}

TEST_WITH(a_follower_forwards_four_mib_at_most, set_up, tear_down)
{
    command_len = sizeof command;
    spend(RGUARD_MAX_REQUESTS, 0);
    submit(1100, false, 0);
    assert_in_range(forwarded(NULL) * command_len, 3 << 20, 4 << 20);
}

TEST_WITH(each_request_ends_at_its_own_deadline, set_up, tear_down)
{
    const uint32_t tick_ms = s.rep.node.opt.heartbeat_ms;
    submit(1, false, 4 * tick_ms);
    submit(1, false, 0);
    tick(1);
    submit(1, true, 2 * tick_ms);
    submit(1, false, tick_ms);
    for (unsigned pending = 3; pending > 0; pending--) {
        tick(1);
        assert_int_equal(with_status(PENDING), pending);
    }
}

TEST_WITH(a_command_that_would_be_late_stays_out_of_the_log, set_up, tear_down)
{
    spend(20, 20);
    submit(50, false, 400);
    assert_int_equal(forwarded(NULL), 20);
    assert_int_equal(with_status(PENDING), 50);
    spend(5, 20);
    rguard__submits_process(&s.rep);
    assert_int_equal(with_status(-ETIMEDOUT), 30);
    assert_int_equal(forwarded(NULL), 0);
    submit(1, false, 0);
    assert_int_equal(forwarded(NULL), 1);
}

TEST_WITH(a_burst_that_just_fits_its_deadline_is_admitted, set_up, tear_down)
{
    spend(50, 10);
    submit(40, false, 500);
    assert_int_equal(forwarded(NULL), 40);
}

TEST_WITH(time_is_left_to_spare_for_a_while_after_a_command_was_late, set_up, tear_down)
{
    spend(50, 10);
    s.rep.catch_up.cost.recent_own = 50;
    submit(1, false, 500);
    hear_refusal(1, -ETIMEDOUT);
    submit(40, false, 500);
    assert_int_equal(forwarded(NULL), 1 + (500 - 500 / 8 - SHELL_ELECTION / 2) / 10);
    spend(500, 10);
    rguard__submits_expire(&s.rep);
    submit(40, false, 500);
    assert_int_equal(forwarded(NULL), 40);
}

TEST_WITH(a_few_slow_commands_fail_none_of_the_many_behind_them, set_up, tear_down)
{
    submit(100, false, 5000);
    assert_int_equal(forwarded(NULL), 32);
    spend(3, 300);
    rguard__submits_process(&s.rep);
    assert_int_equal(with_status(PENDING), 100);
    spend(29, 0);
    rguard__submits_process(&s.rep);
    assert_int_equal(forwarded(NULL), 68);
}

TEST_WITH(the_backlog_that_a_burst_finds_fails_none_of_it, set_up, tear_down)
{
    spend(100, 50);
    submit(4, false, 0);
    submit(50, false, 1000);
    assert_int_equal(forwarded(NULL), 20);
    spend(4, 50);
    rguard__submits_process(&s.rep);
    assert_int_equal(with_status(PENDING), 54);
    spend(16, 0);
    rguard__submits_process(&s.rep);
    assert_int_equal(forwarded(NULL), 34);
}

TEST_WITH(a_command_behind_a_long_backlog_is_given_up_before_that_is_applied, set_up, tear_down)
{
    spend(100, 20);
    submit(50, false, 0);
    submit(1, false, 1000);
    spend(44, 20);
    rguard__submits_process(&s.rep);
    assert_int_equal(statuses[50], PENDING);
    spend(1, 20);
    rguard__submits_process(&s.rep);
    assert_int_equal(statuses[50], -ETIMEDOUT);
}

TEST_WITH(an_old_estimate_fails_no_command, set_up, tear_down)
{
    spend(2, 3000);
    submit(20, false, 1000);
    assert_int_equal(forwarded(NULL), 1);
    spend(100, 0);
    rguard__submits_process(&s.rep);
    assert_int_equal(forwarded(NULL), 19);
}

TEST_WITH(a_burst_leaves_in_growing_portions, set_up, tear_down)
{
    spend(1000, 0);
    tick(400);
    submit(REQUESTS, false, 0);
    assert_int_equal(forwarded(NULL), 32);
    spend(32, 0);
    rguard__submits_process(&s.rep);
    assert_int_equal(forwarded(NULL), 128);
}

TEST_WITH(a_leader_refuses_a_forwarded_command_that_would_be_late, set_up, tear_down)
{
    uint8_t body[RGUARD_FORWARD_HEAD + RGUARD_TRY_HEAD];
    shell_lead(&s, TERM);
    shell_append(&s, TERM, true);
    spend(2, 500);
    rguard__try_put(rguard__put64(body, ++serial),
                    &(struct rguard_try){.client = CLIENT, .number = 1, .ttl_ms = 900, .cmd = ""});
    rguard__on_frame(&s.rep, 2, RGUARD_FRAME_FORWARD, body, sizeof body);
    assert_false(rguard__forwarded_propose(&s.rep, UINT64_MAX));
    spend(1, 500);
    assert_true(rguard__forwarded_propose(&s.rep, UINT64_MAX));
    assert_int_equal(s.net.n_frames, 1);
    assert_int_equal(rguard__get32(s.net.frames[0].body + 16), ETIMEDOUT);
}

/* Gives this leader the try @number of member 2, and has the engine complete a sample after that. */
static void hear_try(uint64_t number, uint64_t after, uint32_t ttl_ms)
{
    uint8_t body[RGUARD_FORWARD_HEAD + RGUARD_LONG_TRY_HEAD];
    const struct rguard_try t = {
        .client = CLIENT, .number = number, .ttl_ms = ttl_ms, .cmd = "", .after = after};
    const uint8_t *end = rguard__try_put(rguard__put64(body, ++serial), &t);
    rguard__on_frame(&s.rep, 2, RGUARD_FRAME_FORWARD, body, (size_t)(end - body));
    spend(1, 500);
    assert_true(rguard__forwarded_propose(&s.rep, UINT64_MAX));
}

/* Asks this leader about the command @number of member 2. Returns true if it is not missed. */
static bool is_settled(uint64_t number)
{
    const struct rguard_try t = {
        .client = CLIENT, .number = number, .crc = ~rguard_crc32c(0, "", 0), .cmd = ""};
    return rguard__try_propose(&s.rep, 2, &t) == 0;
}

TEST_WITH(a_late_command_holds_up_no_other_unless_an_earlier_one_is_missing, set_up, tear_down)
{
    shell_lead(&s, TERM);
    shell_append(&s, TERM, true);
    spend(2, 500);
    hear_try(1, 0, 900);
    assert_true(is_settled(1));
    hear_try(2, 1, 900);
    assert_true(is_settled(2));
    hear_try(4, 3, 900);
    assert_false(is_settled(3));
    assert_int_equal(s.net.n_frames, 3);
}

/* Submits two commands, and applies only the second. */
static void skip_a_command(void)
{
    submit(2, false, 5000);
    s.rep.apply.sessions.last = (struct rguard_request_id){.client = CLIENT, .number = 2};
    rguard__submits_applied(&s.rep, true);
    rguard__submits_process(&s.rep);
}

TEST_WITH(a_skipped_command_times_out_although_its_refusal_is_lost, set_up, tear_down)
{
    skip_a_command();
    assert_int_equal(statuses[0], -ETIMEDOUT);
    assert_int_equal(forwarded(NULL), 2);
    assert_int_equal(s.rep.catch_up.cost.recent_own, 1);
}

/* Returns how many commands this member sends during a shortage, if @foreign of the last 50 entries
 * were not its own. A member that is alone sends 28. */
static unsigned share_beside(unsigned foreign)
{
    spend(50, 10);
    s.rep.catch_up.cost.recent_own = 50 - foreign;
    rguard__cost_shortage(&s.rep);
    submit(40, false, 500);
    return forwarded(NULL);
}

TEST_WITH(a_member_leaves_others_more_room_than_they_have_had, set_up, tear_down)
{
    assert_int_equal(share_beside(10), 19);
}

TEST_WITH(a_member_gets_in_where_another_has_taken_all_that_it_may, set_up, tear_down)
{
    for (unsigned i = 0; i < 28; i++) {
        shell_append(&s, TERM, true);
    }
    assert_int_equal(share_beside(50), 28 / 3 + 1);
}

TEST_WITH(a_refusal_for_the_deadline_ends_a_command_with_its_last_try, set_up, tear_down)
{
    submit(1, false, 5000);
    rguard__submits_on_connect(&s.rep, LEADER);
    rguard__submits_process(&s.rep);
    hear_refusal(1, -ETIMEDOUT);
    assert_int_equal(statuses[0], PENDING);
    hear_refusal(1, -ETIMEDOUT);
    assert_int_equal(statuses[0], -ETIMEDOUT);
}

/* ---- queries and snapshots ------------------------------------------------------------------- */

/* Ends the read barrier, and returns how many queries have been answered so far. */
static unsigned answer_barrier(void)
{
    uint8_t body[32];
    uint8_t *p = rguard__put64(rguard__put64(body, TERM), s.rep.node.nonce);
    rguard__put64(rguard__put64(p, s.rep.peers.read_index.queries), 1);
    rguard__on_frame(&s.rep, LEADER, RGUARD_FRAME_READ_ANSWER, body, sizeof body);
    rguard__reads_process(&s.rep);
    rguard__submits_process(&s.rep);
    return with_status(0);
}

TEST_WITH(queries_get_as_much_time_as_commands_have_kept_them_waiting, set_up, tear_down)
{
    spend(1, 500);
    submit(200, true, 0);
    assert_int_equal(answer_barrier(), 5);
    spend(1, 20);
    assert_int_equal(answer_barrier(), 5 + 25);
    spend(1, 500);
    assert_int_equal(answer_barrier(), 30 + 5 + SHELL_ELECTION / 4);
}

/* Applies entries of a second until a snapshot is wanted, and returns how many. */
static unsigned seconds_until_snapshot(void)
{
    unsigned n = 0;
    s.rep.schedule.reasons = 0;
    for (; n < 1000 && s.rep.schedule.reasons == 0; n++) {
        spend(1, 1000);
    }
    return n;
}

TEST_WITH(a_slow_load_leaves_a_snapshot_due_after_thirty_seconds_in_apply, set_up, tear_down)
{
    s.rep.loads.last_ms = 1000000;
    assert_int_equal(seconds_until_snapshot(), 30);
    /* The next replay includes what is applied while the snapshot is stored. */
    RGUARD_RAFT_PUT(&s.raft).data = &s;
    spend(10, 1000);
    RGUARD_RAFT_PUT(&s.raft).data = NULL;
    RGUARD_RAFT_LOG(&s.raft)->snapshot.last_index++;
    assert_int_equal(seconds_until_snapshot(), 20);
    RGUARD_RAFT_LOG(&s.raft)->snapshot.last_index++;
    s.rep.saving.last_ms = 10000;
    assert_int_equal(seconds_until_snapshot(), 100);
}

TEST_WITH(a_replay_is_balanced_against_a_load, set_up, tear_down)
{
    s.rep.loads.last_ms = 500;
    assert_int_equal(seconds_until_snapshot(), 3);
    assert_int_equal(s.rep.schedule.reasons, 1u << RGUARD_SNAPSHOT_CHEAPER_LOAD);
    RGUARD_RAFT_LOG(&s.raft)->snapshot.last_index++;
    s.rep.loads.last_ms = 8000;
    assert_int_equal(seconds_until_snapshot(), 8);
    RGUARD_RAFT_LOG(&s.raft)->snapshot.last_index++;
    s.rep.loads.last_ms = 60000;
    assert_int_equal(seconds_until_snapshot(), 30);
}

static int nothing_is_durable(void *user, struct rguard_mark *out)
{
    (void)user;
    (void)out;
    return 0;
}

TEST_WITH(an_engine_on_disk_keeps_the_thirty_seconds, set_up, tear_down)
{
    s.rep.apply.engine.durable = nothing_is_durable;
    assert_int_equal(seconds_until_snapshot(), 30);
}

TEST_WITH(a_threshold_of_the_program_replaces_the_time, set_up, tear_down)
{
    s.rep.node.opt.snapshot_threshold = 1000;
    assert_int_equal(seconds_until_snapshot(), 1000);
}

/* ---- sending again --------------------------------------------------------------------------- */

TEST_WITH(a_silent_leader_is_asked_and_sent_nothing_again, set_up, tear_down)
{
    unsigned questions = 0;
    submit(2, false, 0);
    assert_int_equal(forwarded(&questions), 2);
    tick(100);
    s.raft.follower_state.current_leader.id = 0;
    tick(1);
    shell_follow(&s, LEADER, TERM);
    tick(1);
    assert_int_equal(forwarded(&questions), 0);
    assert_in_range(questions, 1, 5);
}

TEST_WITH(a_connection_a_leader_or_a_refusal_has_commands_sent_again, set_up, tear_down)
{
    submit(2, false, 0);
    tick(10);
    assert_int_equal(forwarded(NULL), 2);
    hear_refusal(1, RGUARD_ECHECKSUM); /* This answers the question. */
    tick(1);
    assert_int_equal(forwarded(NULL), 2);
    rguard__submits_on_connect(&s.rep, LEADER);
    tick(1);
    assert_int_equal(forwarded(NULL), 2);
    shell_follow(&s, LEADER, TERM + 1);
    tick(1);
    assert_int_equal(forwarded(NULL), 2);
    shell_follow(&s, 3, TERM + 1);
    tick(1);
    assert_int_equal(forwarded(NULL), 2);
}

TEST_WITH(a_refused_question_leaves_the_outcome_unknown, set_up, tear_down)
{
    submit(1, false, 0);
    tick(10);
    hear_refusal(1, RGUARD_EBUSY);
    rguard__submits_fail(&s.rep, RGUARD_ECANCELED);
    assert_int_equal(statuses[0], RGUARD_ELOST);
}

TEST_WITH(a_damaged_command_is_not_sent_for_ever, set_up, tear_down)
{
    submit(1, false, 0);
    command[0] ^= 1;
    hear_refusal(1, RGUARD_ECHECKSUM);
    assert_int_equal(statuses[0], RGUARD_ECHECKSUM);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
