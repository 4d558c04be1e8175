/* SPDX-License-Identifier: Apache-2.0 */
/* These tests show when an entry that fails is given up, tried again, or rejected. They cover what
 * replica/failed_entry/ decides around decision.c, and the record of apply/failed_entry.c. */
#include "stored_shell.h"

enum { ENTRY = ENTRIES - 1 };

/* Makes a member that can be sure that no earlier run has applied an entry. */
static void begin(unsigned voters)
{
    new_shell(voters);
    rep->apply.history = (struct rguard_history){.is_known = true, .from = UINT64_MAX};
}

static void block(void)
{
    rguard__block(rep, RGUARD_BLOCK_FAILED, ENTRY, ENTRY);
}

/* ---- which failures count -------------------------------------------------------------------- */

enum failure { CRASH, TIMEOUT, CRASH_BESIDE, ERROR, FAILURES };

static int error = -EINVAL;

static void return_error(rguard_replica *replica)
{
    const struct rguard_command c = {.term = TERM, .index = ENTRY};
    (void)rguard__apply_with_retries(replica, &c, error, NULL);
}

/* Has the entry @index fail in the way @how, and starts the next process in the @mode of on_repeat. */
static void fail_and_start(enum failure how, uint64_t index, uint64_t mode)
{
    const uint32_t place = how == CRASH_BESIDE
                               ? RGUARD__CRASH_BESIDE_ENTRY
                               : RGUARD__CRASH_IN_ENTRY | RGUARD__CRASH_NEVER_APPLIED;
    const struct rguard__crash crash = {
        .magic = RGUARD__CRASH_MAGIC,
        .v = {.kind = how == TIMEOUT ? RGUARD_V_TIMEOUT : RGUARD_V_WILD,
              .term = TERM,
              .index = index},
        .flags = RGUARD__CRASH_FAULT | place};
    rep->node.opt.on_repeat = mode;
    assert_true(how != ERROR || ends_process(return_error));
    restart();
    rep->node.opt.on_repeat = mode;
    rep->node.state.phase = RGUARD_PHASE_OPENED;
    assert_int_equal(
        rguard__follow_crash_file(rep, how != ERROR ? &crash : &(struct rguard__crash){0}), 0);
    rguard__poison_resume(rep);
    rep->node.state.phase = RGUARD_PHASE_RUNNING;
}

TEST_SHELL(an_entry_is_given_up_after_two_failures_and_only_two_crashes_need_no_try_by_each_member)
{
    static const uint64_t modes[] = {RGUARD_REPEAT_TOLERATE, RGUARD__REPEAT_REJECT_DEADLY,
                                     RGUARD_REPEAT_REJECT};
    for (unsigned number = 0; number < FAILURES * FAILURES * 3; number++) {
        unsigned n = number;
        const enum failure first = digit(&n, FAILURES), second = digit(&n, FAILURES);
        const uint64_t mode = modes[digit(&n, 3)];
        begin(3);
        fail_and_start(first, ENTRY, mode);
        assert_case(number, rguard__is_given_up(rep, ENTRY), false);
        fail_and_start(second, ENTRY, mode);
        assert_case(number, rguard__is_given_up(rep, ENTRY), true);
        assert_case(number, rguard__is_given_up(rep, ENTRY + 1), false);
        /* Another thread's crash may have nothing to do with the entry. */
        assert_true(second != CRASH_BESIDE || !rep->apply.poison.never_applied);
        block();
        const bool is_deadly = first == CRASH && second == CRASH;
        assert_case(number, rguard__rejects_block(rep, false),
                    mode == RGUARD_REPEAT_REJECT || (mode != RGUARD_REPEAT_TOLERATE && is_deadly));
    }
}

/* Has apply() return @rv at the second @at_s of the clock. Returns true if the next process takes that to last. */
static bool error_lasts(int rv, unsigned at_s)
{
    error = rv;
    s.net.now_ms = at_s * UINT64_C(1000);
    fail_and_start(ERROR, ENTRY, RGUARD__REPEAT_REJECT_DEADLY);
    error = -EINVAL;
    return rguard__failure_lasts(rep, ENTRY);
}

TEST_SHELL(an_error_gets_30_s_to_pass_and_a_shortage_any_time)
{
    /* The switch is "error_may_pass". */
    /* The record's clock wraps during the second row of errors. */
    for (unsigned from_s = 100; from_s <= 500; from_s += 400) {
        begin(3);
        assert_false(error_lasts(-ENOMEM, from_s));
        assert_false(error_lasts(-ENOMEM, from_s + 1));
        assert_false(error_lasts(-EINVAL, from_s + 30));
        assert_true(error_lasts(-ENOMEM, from_s + 31));
    }
    static const int shortages[] = {-ENOSPC, -EDQUOT, -EMFILE, -ENFILE};
    FOR_EACH_ROW (shortage, shortages) {
        begin(3);
        assert_false(error_lasts(*shortage, 100));
        assert_false(error_lasts(*shortage, 200));
        assert_false(error_lasts(-EINVAL, 300));
        assert_true(error_lasts(-EINVAL, 400));
    }
}

TEST_SHELL(an_entry_that_fails_once_at_each_start_does_not_hide_the_failures_of_a_later_one)
{
    begin(3);
    fail_and_start(CRASH, ENTRY, RGUARD_REPEAT_TOLERATE);
    fail_and_start(CRASH, ENTRY - 1, RGUARD_REPEAT_TOLERATE);
    assert_false(rguard__is_given_up(rep, ENTRY - 1));
    rguard__poison_passed(&rep->apply, ENTRY - 1);
    fail_and_start(CRASH, ENTRY, RGUARD_REPEAT_TOLERATE);
    assert_true(rguard__is_given_up(rep, ENTRY));
}

TEST_SHELL(the_record_of_a_failure_outlives_the_process_until_its_entry_is_passed)
{
    begin(3);
    for (unsigned number = 0; number < 32 * 4 * 3; number++) {
        unsigned n = number;
        struct rguard_poison p = {.index = ENTRY, .term = TERM, .count = 1 + number};
        p.never_applied = digit(&n, 2);
        p.is_deadly = digit(&n, 2);
        p.is_outside = digit(&n, 2);
        p.is_untried = digit(&n, 2);
        p.is_lasting = digit(&n, 2);
        p.erring_since = 511 - number;
        p.given_up = digit(&n, 4);
        const uint64_t passed = ENTRY - 1 + digit(&n, 3);
        rep->apply.poison = p;
        assert_true(rguard__poison_store(&rep->apply));
        rguard__poison_passed(&rep->apply, passed);
        rep->apply.poison = (struct rguard_poison){0};
        rguard__poison_load(&rep->apply);
        const struct rguard_poison got = rep->apply.poison;
        p = passed < ENTRY ? p : (struct rguard_poison){0};
        assert_true(got.index == p.index && got.term == p.term && got.count == p.count);
        assert_true(got.never_applied == p.never_applied && got.is_deadly == p.is_deadly);
        assert_true(got.is_outside == p.is_outside && got.is_untried == p.is_untried);
        assert_true(got.is_lasting == p.is_lasting && got.erring_since == p.erring_since);
        assert_case(number, got.given_up,
                    p.given_up == RGUARD_GIVEN_UP_FOR_IMAGE ? RGUARD_GIVEN_UP_NOT : p.given_up);
    }
}

TEST_SHELL(an_entry_counts_as_never_applied_only_if_no_run_can_have_applied_it)
{
    enum { NOTHING, LOST_DATA, APPLIED_NOW, LOADED, KILLED_IN_IT, DOUBTS };
    for (unsigned number = 0; number < 3 * 2 * 2 * 3 * DOUBTS; number++) {
        unsigned n = number;
        const uint64_t term = TERM - 1 + digit(&n, 3), index = ENTRIES + digit(&n, 2);
        const bool may_have_led = digit(&n, 2);
        const unsigned record = digit(&n, 3), doubt = digit(&n, DOUBTS);
        struct rguard_apply *ap = &rep->apply;
        begin(3);
        assert_int_equal(rguard_wal_meta_set(rep->node.wal, TERM, may_have_led ? 1 : 2), 0);
        /* The record of an earlier run is about this entry, or about the next. */
        ap->poison =
            (struct rguard_poison){.index = index + record - 1, .never_applied = record > 0};
        rep->node.floor.end.index = doubt == LOST_DATA ? ENTRIES + 5 : 0;
        rguard__history_begin(ap);
        ap->history.shown = index - (doubt != APPLIED_NOW);
        rep->node.rejections.base = index - (doubt != LOADED);
        ap->killed_in = doubt == KILLED_IN_IT ? index : 0;
        /* A leader may apply an entry that only its followers have stored. */
        const bool is_new = term > TERM || (term == TERM && index > ENTRIES && !may_have_led);
        assert_case(number, rguard__never_applied(ap, term, index),
                    record == 1 ? doubt <= LOST_DATA : is_new && doubt == NOTHING);
    }
}

/* ---- warnings -------------------------------------------------------------------------------- */

static void hear_of_failure(uint64_t peer, bool is_deadly)
{
    const struct rguard_fault_message w = {.kind = RGUARD_FAULT_MESSAGE_FAILED,
                                           .build = rep->node.build,
                                           .term = TERM,
                                           .index = ENTRY,
                                           .flags = is_deadly ? RGUARD_FAULT_MESSAGE_IS_DEADLY : 0};
    rguard__fault_message_hear(rep, peer, &w, true);
}

TEST_SHELL(an_entry_is_given_up_untried_only_if_two_members_have_failed_and_it_can_be_rejected)
{
    for (unsigned number = 0; number < 2 * 2 * 2 * 4; number++) {
        unsigned n = number;
        const bool is_other = digit(&n, 2), may_have_applied = digit(&n, 2);
        const bool first_is_deadly = digit(&n, 2), second_is_deadly = digit(&n, 2);
        const uint64_t mode = RGUARD_REPEAT_STOP + digit(&n, 4);
        begin(3);
        s.raft.last_applied = ENTRY - 1;
        rep->node.opt.on_repeat = mode;
        rep->apply.history.is_known = !may_have_applied;
        hear_of_failure(2, first_is_deadly);
        assert_case(number, rguard__is_given_up(rep, ENTRY), false);
        hear_of_failure(is_other ? 3 : 2, second_is_deadly);
        const bool rejects =
            mode == RGUARD_REPEAT_REJECT ||
            (mode == RGUARD__REPEAT_REJECT_DEADLY && first_is_deadly && second_is_deadly);
        assert_case(number, rguard__is_given_up(rep, ENTRY),
                    is_other && rejects && !may_have_applied);
    }
}

/* ---- the leader's decision ------------------------------------------------------------------- */

enum member { NEVER_APPLIED, UNSURE, APPLIED, BEHIND, OLD_TERM, SILENT, GONE, SPARE, KINDS };

static void hear_report(uint64_t peer, enum member kind, bool votes)
{
    const struct rguard_entry_report report = {.index = kind == SILENT || kind == SPARE ? 0 : ENTRY,
                                               .term = TERM - (kind == OLD_TERM),
                                               .state = kind == APPLIED  ? RGUARD_ENTRY_APPLIED
                                                        : kind == BEHIND ? RGUARD_ENTRY_BEHIND
                                                                         : RGUARD_ENTRY_FAILED,
                                               .never_applied = kind != UNSURE};
    meet(peer);
    s.servers[peer - 1].role = kind == SPARE ? RAFT_SPARE : votes ? RAFT_VOTER : RAFT_STANDBY;
    rguard__entry_report_keep(&rep->peers, peer, &report);
    if (kind == GONE) {
        disconnect(peer);
    }
}

TEST_SHELL(a_rejection_needs_force_unless_every_member_is_sure_that_it_has_not_applied_the_entry)
{
    /* The shell cannot append. So its barrier is busy, and a leader that tries to append says that. */
    enum { APPENDS = RGUARD_EBUSY };
    begin(3);
    lead();
    block();
    rep->peers.identity.barrier.data = &s;
    wait_timeouts(5);
    for (unsigned number = 0; number < 2 * KINDS * 2 * KINDS * 2 * 2 * 2; number++) {
        unsigned n = number, kinds = 0;
        for (uint64_t id = 2; id <= 3; id++) {
            const enum member kind = digit(&n, KINDS);
            hear_report(id, kind, digit(&n, 2));
            kinds |= 1u << kind;
        }
        const bool is_sure = digit(&n, 2), members_have_changed = digit(&n, 2),
                   force = digit(&n, 2);
        rep->apply.history.is_known = is_sure;
        s.entries[ENTRY].type = members_have_changed ? RAFT_CHANGE : RAFT_COMMAND;
        const bool has_applied = (kinds & 1u << APPLIED) != 0;
        const bool has_doubt = !is_sure || members_have_changed || (kinds & 1u << UNSURE) != 0;
        const bool is_safe = !has_doubt && (kinds & ~(1u << NEVER_APPLIED | 1u << SPARE)) == 0;
        assert_case(number, rguard_reject(rep, ENTRY, force, NULL, 0),
                    has_applied        ? -EEXIST
                    : is_safe || force ? APPENDS
                                       : RGUARD_EREFUSED);
        assert_case(number, rguard__needs_force(rep), has_doubt && !has_applied);
    }
    assert_int_equal(rguard_reject(rep, ENTRY + 1, true, NULL, 0), -ENOENT);
}

TEST_SHELL(an_entry_that_has_not_crashed_is_rejected_by_default_once_its_failure_lasts_on_all)
{
    for (unsigned lasts_on_all = 0; lasts_on_all < 2; lasts_on_all++) {
        begin(3);
        rep->apply.poison = (struct rguard_poison){.index = ENTRY, .count = 2, .is_lasting = true};
        block();
        assert_case(lasts_on_all, rguard__rejects_block(rep, lasts_on_all), lasts_on_all);
    }
}

/* Each command is applied or rejected, by the bits of a number. */
TEST_SHELL(a_row_of_rejections_ends_with_each_command_that_is_applied)
{
    enum { COMMANDS = RGUARD_MOST_REJECTED + 2, FIRST = ENTRIES + 1 };
    struct rguard_rejections *all = &rep->node.rejections;
    begin(3);
    for (unsigned number = 0; number < 1u << COMMANDS; number++) {
        unsigned n = number, row = 0;
        uint64_t index = FIRST;
        rguard__rejections_free(all);
        rep->apply.last_run = rep->apply.run_before = 0;
        for (unsigned i = 0; i < COMMANDS; i++, index += 2) {
            if (digit(&n, 2)) {
                assert_int_equal(rguard__rejections_add(all, index, index + 1, 1), 0);
                row++;
            } else {
                rep->apply.last_run = index;
                row = 0;
            }
        }
        s.raft.last_applied = index - 1;
        rep->blocked.index = index;
        rep->apply.poison = (struct rguard_poison){.index = index, .count = 2, .is_deadly = true};
        assert_case(number, rguard__rejected_in_a_row(rep), row);
        assert_case(number, rguard__rejects_block(rep, false), row < RGUARD_MOST_REJECTED);
        rep->apply.poison.is_deadly = false;
        assert_case(number, rguard__rejects_block(rep, true), row < RGUARD_MOST_REJECTED);
    }
}

TEST_SHELL(the_copies_of_a_command_count_as_one_rejection)
{
    begin(3);
    /* The entries 2 and 3 are copies of the first, and are rejected before it. */
    for (uint64_t i = 0; i < 3; i++) {
        assert_int_equal(rguard__rejections_add(&rep->node.rejections, (i + 1) % 3 + 1, 4 + i, 1),
                         0);
    }
    assert_int_equal(rguard__rejected_in_a_row(rep), 1);
}

static int apply_nothing(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)cmd, (void)len, (void)result;
    return 0;
}

TEST_SHELL(the_default_rejects_deadly_commands_only_with_the_heap)
{
    static const struct rguard__heap heap;
    static const struct rguard_engine engine = {.size = sizeof engine, .apply = apply_nothing};
    for (unsigned number = 0; number < 2 * 4; number++) {
        unsigned n = number;
        const bool has_heap = digit(&n, 2);
        const struct rguard_replica_options options = {.size = sizeof options,
                                                       .dir = stored.dir,
                                                       .id = 1,
                                                       .address = "127.0.0.1:9001",
                                                       .engine = &engine,
                                                       .on_repeat = digit(&n, 4)};
        const bool is_usual = options.on_repeat == RGUARD_REPEAT_DEFAULT && has_heap;
        new_shell(1);
        rep->node.env.heap = has_heap ? &heap : NULL;
        assert_int_equal(rguard__options_take(rep, &options, NULL, 0), 0);
        assert_case(number, rguard__tolerates(rep),
                    is_usual || options.on_repeat >= RGUARD_REPEAT_TOLERATE);
        assert_case(number, rguard__rejects(rep, false), options.on_repeat == RGUARD_REPEAT_REJECT);
        assert_case(number, rguard__rejects(rep, true),
                    options.on_repeat == RGUARD_REPEAT_REJECT || is_usual);
    }
}

/* ---- a further try --------------------------------------------------------------------------- */

static void note_status(void *user, int status, void *result, uint64_t index)
{
    (void)result, (void)index;
    *(int *)user = status;
}

/* Proposes a command, and has libraft commit it once the engine is blocked. */
static void propose_and_block(int *status)
{
    lead();
    assert_int_equal(rguard_propose(rep, "x", 1, note_status, status), 0);
    struct rguard_apply_req *request = take_proposal();
    block();
    request->raft.cb(&request->raft, 0, NULL);
}

/* Ticks until the replica tries its entry, and returns after how many election timeouts; 0 if never. */
static unsigned timeouts_until_try(void)
{
    for (unsigned waited = 1; waited < 1000; waited++) {
        wait_timeouts(1);
        fake_channel_drain(&s.net, 0);
        rguard__retry_tick(rep);
        if (rep->blocked.why == RGUARD_BLOCK_NONE) {
            assert_false(rguard__is_given_up(rep, ENTRY));
            return waited;
        }
    }
    return 0;
}

static void give_up(unsigned failures)
{
    rep->apply.poison = (struct rguard_poison){
        .index = ENTRY, .term = TERM, .count = failures, .given_up = RGUARD_GIVEN_UP_FOR_PROCESS};
}

/* A leader may yet reject the entry on this member's report, so nobody may be shown its result. */
TEST_SHELL(no_proposer_waits_on_when_a_blocked_entry_is_tried)
{
    enum { HAS_FAILED, WAS_KILLED, IS_UNTRIED, CAUSES, WAITS = 1 };
    for (unsigned cause = 0; cause < CAUSES; cause++) {
        int status = WAITS;
        begin(3);
        s.raft.last_applied = ENTRY - 1;
        if (cause == HAS_FAILED) {
            give_up(2);
        } else if (cause == WAS_KILLED) {
            rep->apply.killed_in = ENTRY;
        } else {
            hear_of_failure(2, true);
            hear_of_failure(3, true);
        }
        assert_case(cause, rguard__is_given_up(rep, ENTRY), true);
        propose_and_block(&status);
        assert_case(cause, status, WAITS);
        assert_case(cause, timeouts_until_try() > 0, true);
        assert_case(cause, status, RGUARD_ELOST);
    }
}

TEST_SHELL(the_pause_before_a_try_doubles_with_each_failure)
{
    for (unsigned number = 0; number < 9 * 2; number++) {
        unsigned n = number;
        const unsigned failures = 2 + digit(&n, 9);
        const bool needs_force = digit(&n, 2);
        begin(3);
        rep->apply.history.is_known = !needs_force;
        give_up(failures);
        block();
        assert_case(number, timeouts_until_try(), 1u << (failures < 8 ? failures : 8));
    }
}

TEST_SHELL(an_error_is_tried_again_as_soon_as_it_has_had_its_time)
{
    begin(3);
    rguard__poison_count_error(&rep->apply, TERM, ENTRY);
    rep->apply.poison.count = 20;
    rep->apply.poison.given_up = RGUARD_GIVEN_UP_FOR_PROCESS;
    block();
    s.net.now_ms += 31000 - SHELL_ELECTION;
    rep->blocked.since_ms = s.net.now_ms;
    assert_int_equal(timeouts_until_try(), 1);
}

/* Returns after how many election timeouts an entry is tried that has crashed the members 2 and 3. The @slow one
 * is back after the time @away. */
static unsigned timeouts_untried(uint64_t slow, unsigned away)
{
    begin(4);
    s.raft.last_applied = ENTRY - 1;
    hear_of_failure(2, true);
    hear_of_failure(3, true);
    block();
    disconnect(slow);
    unsigned waited = 0;
    while (rep->blocked.why != RGUARD_BLOCK_NONE && waited < 1000) {
        wait_timeouts(1);
        if (waited++ == away) {
            meet(slow);
        }
        fake_channel_drain(&s.net, 0);
        rguard__retry_tick(rep);
    }
    return waited;
}

TEST_SHELL(an_entry_stays_untried_for_a_bounded_time_while_a_member_that_it_has_ended_restarts)
{
    for (uint64_t slow = 2; slow <= 3; slow++) {
        assert_in_range(timeouts_untried(slow, 0), 10, 11);
        assert_in_range(timeouts_untried(slow, 15), 25, 26);
        assert_in_range(timeouts_untried(slow, 1000), 59, 61);
    }
    /* No rejection is on its way while some other member is down. */
    assert_in_range(timeouts_untried(4, 1000), 10, 11);
}

TEST_SHELL(no_entry_is_tried_while_the_log_has_its_rejection_or_its_result_is_in_the_state)
{
    begin(3);
    give_up(2);
    block();
    assert_int_equal(rguard__rejections_add(&rep->node.rejections, ENTRY, ENTRIES, 1), 0);
    assert_int_equal(timeouts_until_try(), 0);
    rguard__rejections_truncate(&rep->node.rejections, ENTRIES);
    rguard__block(rep, RGUARD_BLOCK_FAILED, ENTRY, ENTRY + 1);
    assert_int_equal(timeouts_until_try(), 0);
}

/* ---- reports --------------------------------------------------------------------------------- */

/* Returns what the shell tells node 2 about the entry @index. */
static struct rguard_entry_report report_on(uint64_t index)
{
    struct rguard_entry_report report = {.index = index, .term = TERM, .asks = true};
    uint8_t question[256];
    rguard__entry_report_send(&rep->peers, 2, &report);
    const struct fake_frame *frame = last_frame(2, RGUARD_FRAME_OUTCOME);
    const size_t len = frame->len;
    memcpy(question, frame->body, len);
    fake_channel_drain(&s.net, 0);
    rguard__blocked_frame(rep, 2, question, len);
    assert_true(s.net.n_frames > 0);
    assert_true(rguard__entry_report_decode(s.net.frames[0].body, s.net.frames[0].len, &report));
    assert_int_equal(report.index, index);
    return report;
}

TEST_SHELL(a_member_reports_only_a_result_that_counts_as_applied)
{
    /* The switch is "never_applied_store". */
    static const struct
    {
        enum rguard_block why;
        enum rguard_entry_state of_entry, of_next;
    } cases[] = {{RGUARD_BLOCK_FAILED, RGUARD_ENTRY_FAILED, RGUARD_ENTRY_BEHIND},
                 {RGUARD_BLOCK_UNCONFIRMED, RGUARD_ENTRY_UNCONFIRMED, RGUARD_ENTRY_PENDING}};
    FOR_EACH_ROW (c, cases) {
        for (int is_sure = 0; is_sure <= 1; is_sure++) {
            begin(3);
            rep->apply.history.is_known = is_sure;
            rguard__block(rep, c->why, ENTRY, ENTRY + (c->why == RGUARD_BLOCK_UNCONFIRMED));
            assert_int_equal(report_on(ENTRY - 1).state, RGUARD_ENTRY_APPLIED);
            assert_int_equal(report_on(ENTRY).state, c->of_entry);
            assert_int_equal(report_on(ENTRY + 1).state, c->of_next);
            const bool never_applied = report_on(ENTRY).never_applied;
            assert_int_equal(never_applied, is_sure && c->why == RGUARD_BLOCK_FAILED);
            /* The next process must not take that word back. */
            restart();
            rguard__poison_resume(rep);
            assert_int_equal(rep->apply.poison.never_applied, never_applied);
        }
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
