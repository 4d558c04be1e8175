/* SPDX-License-Identifier: Apache-2.0 */
/* These tests show when a start keeps an engine's database, replaces it, or refuses it. They cover
 * apply/durable.c, apply/damage.c and recovery/database.c, on a real directory. */
#include "raftlog/apply/damage.h"
#include "raftlog/apply/durable.h"
#include "stored_shell.h"

enum outcome { KEPT, REPLACED, REFUSED };
enum { POSITION = 6, SNAPSHOT = 4, OLDER_SNAPSHOT = 2, FOREIGN = 77 };

/* The engine's database has only a position and a digest. */
static struct rguard_mark position;
static uint64_t digest, engine_flags;
static bool heap_is_intact, can_save;

static int read_position(void *user, struct rguard_mark *out)
{
    (void)user;
    *out = position;
    return 0;
}

static int store_position(void *user, const struct rguard_mark *mark)
{
    (void)user;
    position = *mark;
    return 0;
}

static uint64_t read_digest(void *user)
{
    (void)user;
    return digest;
}

static bool check_heap(void)
{
    return heap_is_intact;
}

static int save(void *user, void **data, size_t *len)
{
    (void)user, (void)data, (void)len;
    return -ENOTSUP;
}

static enum rguard__callback crashed_in;
static const struct rguard__heap heap = {.is_intact = check_heap};

static void open_engine(void)
{
    rep->apply.engine = (struct rguard_engine){.durable = read_position,
                                               .commit = store_position,
                                               .digest = read_digest,
                                               .snapshot = can_save ? save : NULL,
                                               .flags = engine_flags};
    rep->apply.guard.entry.keeps_files = rguard__may_keep_database(rep);
}

/* Makes a member of so many @voters. Its database is at POSITION. */
static void begin(unsigned voters)
{
    new_shell(voters);
    position = (struct rguard_mark){.index = 0};
    digest = 1;
    can_save = true;
    crashed_in = RGUARD__CALLBACK_NONE;
    engine_flags = 0;
    open_engine();
    const struct rguard_positions none = {};
    assert_int_equal(rguard__durable_start(&rep->apply, RGUARD_START_FIRST, none, NULL, 0), 0);
    rguard__durable_accept(&rep->apply);
    assert_int_equal(rguard__durable_invalidate(&rep->apply), 0);
    rguard__commit(&rep->apply, POSITION, TERM);
}

/* Starts a process whose newest snapshot is at SNAPSHOT. The last one has left a crash file with these
 * @flags, and was the last of so many ends @in_a_row. */
static enum outcome start_after(uint32_t flags, unsigned in_a_row)
{
    const struct rguard__crash crash = {.magic = flags != 0 ? RGUARD__CRASH_MAGIC : 0,
                                        .v = {.term = TERM, .index = POSITION + 1},
                                        .flags = flags,
                                        .callback = crashed_in};
    const struct rguard_mark each[] = {{.index = SNAPSHOT, .term = TERM},
                                       {.index = OLDER_SNAPSHOT, .term = TERM}};
    const struct rguard_positions snapshots = {each, 2};
    restart();
    open_engine();
    rep->node.state.phase = RGUARD_PHASE_OPENED;
    rep->apply.guard.ends.record.in_a_row = in_a_row;
    assert_int_equal(rguard__follow_crash_file(rep, &crash), 0);
    rguard__poison_resume(rep);
    const int rv = rguard__durable_start(&rep->apply, RGUARD_START_AGAIN, snapshots, NULL, 0);
    rep->node.state.phase = RGUARD_PHASE_RUNNING;
    if (rv != 0) {
        assert_int_equal(rv, RGUARD_EFOREIGN);
        return REFUSED;
    }
    return rguard__durable_keep(&rep->apply, SNAPSHOT, TERM) ? KEPT : REPLACED;
}

static enum outcome start(void)
{
    return start_after(0, 0);
}

/* ---- the position ---------------------------------------------------------------------------- */

TEST_SHELL(a_database_is_kept_only_at_an_entry_of_this_log_and_generation)
{
    static const uint64_t indexes[] = {SNAPSHOT - 1, SNAPSHOT, POSITION, ENTRIES, ENTRIES + 1};
    for (unsigned number = 0; number < 5 * 2 * 2 * 2; number++) {
        unsigned n = number;
        begin(3);
        const uint64_t index = position.index = indexes[digit(&n, 5)];
        const bool has_term = digit(&n, 2), is_own = digit(&n, 2), is_given_up = digit(&n, 2);
        position.term += !has_term;
        position.origin += !is_own;
        if (is_given_up) {
            assert_int_equal(rguard__durable_invalidate(&rep->apply), 0);
        }
        const bool fits = has_term && index >= SNAPSHOT && index <= ENTRIES && !is_given_up;
        /* A snapshot may bring its maker's position along. */
        const bool is_of_snapshot = has_term && index == SNAPSHOT;
        assert_case(number, start(),
                    is_own ? (fits ? KEPT : REPLACED) : (is_of_snapshot ? REPLACED : REFUSED));
    }
}

TEST_SHELL(a_database_whose_generation_is_lost_is_never_kept)
{
    static const struct
    {
        const char *loss;
        enum outcome outcome;
    } cases[] = {{"rm origin-*", KEPT},
                 {"rm durable", REPLACED},
                 {"truncate -s 8 durable", REPLACED},
                 {"rm durable origin-*", REFUSED}};
    FOR_EACH_ROW (c, cases) {
        begin(3);
        sh_exited(sh_run("cd %s && %s", stored.dir, c->loss), 0);
        assert_case(c - cases, start(), c->outcome);
    }
}

TEST_SHELL(a_failure_on_record_costs_the_database_that_it_may_have_reached)
{
    for (unsigned number = 0; number < 3 * 2; number++) {
        unsigned n = number;
        const uint64_t index = POSITION - 1 + digit(&n, 3);
        const bool shows_damage = digit(&n, 2);
        begin(3);
        rguard__poison_count(&rep->apply, TERM, index, false, true);
        rep->apply.poison.is_outside = !shows_damage;
        assert_true(rguard__poison_store(&rep->apply));
        assert_case(number, start(), shows_damage && index >= POSITION ? REPLACED : KEPT);
    }
}

/* The record says that the entry is on trial, and the engine has then crashed in it, before or after its commit. */
TEST_SHELL(a_crash_on_trial_costs_only_a_database_that_has_the_result)
{
    for (unsigned has_result = 0; has_result < 2; has_result++) {
        begin(3);
        rep->node.opt.on_repeat = RGUARD_REPEAT_TOLERATE;
        position.index += has_result;
        crashed_in = RGUARD__CALLBACK_COMMIT;
        rguard__poison_count(&rep->apply, TERM, POSITION + 1, false, true);
        assert_true(rguard__poison_store(&rep->apply));
        const uint32_t flags = RGUARD__CRASH_FAULT | RGUARD__CRASH_IN_ENTRY | RGUARD__CRASH_INTACT;
        assert_case(has_result, start_after(flags, 1), has_result ? REPLACED : KEPT);
        crashed_in = RGUARD__CALLBACK_NONE;
        assert_case(has_result, start(), has_result ? REPLACED : KEPT);
    }
}

/* ---- a load ---------------------------------------------------------------------------------- */

/* Loads another member's snapshot at @index, up to the point at which the replica would accept it. */
static void load(uint64_t index)
{
    assert_int_equal(rguard__durable_expect_unnamed(&rep->apply, index, TERM), 0);
    assert_int_equal(rguard__durable_invalidate(&rep->apply), 0);
    position = (struct rguard_mark){index, TERM, FOREIGN, FOREIGN};
    rep->apply.digests.present = ++digest;
}

TEST_SHELL(a_loaded_database_is_kept_only_as_a_finished_and_durable_load_has_left_it)
{
    enum { NOTHING, FAULT, SECOND_LOAD, GIVEN_UP, OTHER_DIGEST, UNVERIFIED, EVENTS };
    for (unsigned number = 0; number < 2 * 2 * EVENTS; number++) {
        unsigned n = number;
        const bool is_durable = digit(&n, 2), is_finished = digit(&n, 2);
        const unsigned event = digit(&n, EVENTS);
        begin(3);
        rep->apply.engine.flags = engine_flags = is_durable ? RGUARD_ENGINE_DURABLE_LOAD : 0;
        load(POSITION);
        if (is_finished) {
            rguard__durable_loaded(&rep->apply, POSITION, TERM);
        }
        if (event == SECOND_LOAD) {
            digest--; /* The same snapshot gives the same digest, also if it is only half loaded. */
            load(POSITION);
        } else if (event == GIVEN_UP) {
            assert_int_equal(rguard__durable_invalidate(&rep->apply), 0);
        } else if (event == UNVERIFIED) {
            assert_int_equal(rguard__marker_make(&rep->node, RGUARD_MARKER_UNVERIFIED, 1), 0);
        }
        digest += event == OTHER_DIGEST;
        assert_case(number, start_after(event == FAULT ? RGUARD__CRASH_FAULT : 0, 0),
                    is_durable && is_finished && event == NOTHING ? KEPT : REPLACED);
    }
}

/* After a peer's snapshot, the log begins behind that snapshot's entry. */
TEST_SHELL(a_database_at_a_snapshot_covers_it_although_the_log_lacks_that_entry)
{
    begin(3);
    rguard__commit(&rep->apply, ENTRIES + 1, TERM);
    assert_int_equal(start(), REPLACED);
    assert_int_equal(rguard__durable_covers(&rep->apply, SNAPSHOT, TERM), 0);
    assert_int_equal(rguard__durable_covers(&rep->apply, ENTRIES + 1, TERM), ENTRIES + 1);
}

/* A scrape during a repair asks whether the state may be read, before the start has judged it. */
TEST_SHELL(a_start_may_go_on_without_a_state_after_a_scrape)
{
    begin(3);
    rep->node.state.phase = RGUARD_PHASE_OPENED;
    assert_false(rguard__may_read(rep));
    rguard__set_engine_state(&rep->node, RGUARD_ENGINE_ABSENT);
    rep->node.state.phase = RGUARD_PHASE_RUNNING;
}

TEST_SHELL(a_load_that_has_changed_nothing_leaves_the_earlier_one_explained)
{
    begin(3);
    load(POSITION);
    assert_int_equal(rguard__durable_expect(&rep->apply, POSITION + 1, TERM), 0);
    assert_int_equal(start(), REPLACED);
}

TEST_SHELL(no_single_lost_file_makes_a_loaded_database_foreign)
{
    static const char *const losses[] = {"rm loaded", "truncate -s 0 loaded", "rm durable",
                                         "truncate -s 0 durable"};
    enum { NOTHING, OWN_LOAD_BEGINS, OWN_LOAD_ENDS, LOAD_AFTER_START, OTHER_DATABASE, EVENTS };
    for (unsigned number = 0; number < 4 * EVENTS; number++) {
        unsigned n = number;
        const char *loss = losses[digit(&n, 4)];
        const unsigned event = digit(&n, EVENTS);
        begin(3);
        load(POSITION);
        if (event == OWN_LOAD_BEGINS || event == OWN_LOAD_ENDS) {
            assert_case(number, start(), REPLACED);
            assert_int_equal(rguard__durable_expect(&rep->apply, OLDER_SNAPSHOT, TERM), 0);
            assert_int_equal(rguard__durable_invalidate(&rep->apply), 0);
            position.index = event == OWN_LOAD_ENDS ? OLDER_SNAPSHOT : POSITION;
        }
        sh_exited(sh_run("cd %s && %s", stored.dir, loss), 0);
        /* That load ends before it has changed the state. */
        if (event == LOAD_AFTER_START) {
            assert_case(number, start(), REPLACED);
            load(POSITION + 1);
            position.index = POSITION;
        }
        position.index += event == OTHER_DATABASE;
        assert_case(number, start(), event == OTHER_DATABASE ? REFUSED : REPLACED);
    }
}

/* ---- faults ---------------------------------------------------------------------------------- */

#define OUTSIDE (RGUARD__CRASH_FAULT | RGUARD__CRASH_OUTSIDE)

TEST_SHELL(a_fault_leaves_the_database_only_if_the_heap_was_found_intact)
{
    static const uint32_t faults[] = {0, RGUARD__CRASH_IN_ENTRY, RGUARD__CRASH_BESIDE_ENTRY};
    static const uint32_t checks[] = {0, RGUARD__CRASH_OUTSIDE, RGUARD__CRASH_INTACT,
                                      RGUARD__CRASH_WILD_WRITE};
    for (unsigned number = 0; number < 3 * 4 * 3; number++) {
        unsigned n = number;
        const uint32_t fault = faults[digit(&n, 3)], check = checks[digit(&n, 4)];
        const unsigned voters = 1 + digit(&n, 3);
        begin(voters);
        /* Among fewer than three voters nobody is asked, so only one fault outside the engine is excused. */
        const bool asks = voters > 2;
        const bool keeps = check == RGUARD__CRASH_OUTSIDE || (check != 0 && asks);
        const uint32_t flags = RGUARD__CRASH_FAULT | fault | check;
        assert_case(number, start_after(flags, 0), keeps ? KEPT : REPLACED);
        const bool doubts = keeps && check == RGUARD__CRASH_WILD_WRITE;
        assert_case(number, rguard__database_is_due(rep), doubts);
        assert_case(number, rguard__durable_is_in_doubt(&rep->apply), doubts);
        assert_case(number, start(), keeps ? KEPT : REPLACED);
        assert_case(number, start_after(flags, 0), keeps && asks ? KEPT : REPLACED);
        const bool is_entrys = fault == RGUARD__CRASH_IN_ENTRY && check == RGUARD__CRASH_INTACT;
        assert_case(number, rguard__database_is_due(rep), keeps && asks && !is_entrys);
        assert_case(number, rguard__durable_is_in_doubt(&rep->apply), doubts);
    }
}

TEST_SHELL(a_failing_entry_brings_a_rebuild_only_if_no_peer_can_send_a_state)
{
    const uint32_t flags = RGUARD__CRASH_FAULT | RGUARD__CRASH_IN_ENTRY | RGUARD__CRASH_INTACT;
    for (unsigned saves = 0; saves < 2; saves++) {
        begin(3);
        can_save = saves;
        assert_case(saves, start_after(flags, 0), KEPT);
        assert_case(saves, start_after(flags, 0), KEPT);
        assert_case(saves, rguard__database_is_due(rep), !saves);
    }
}

TEST_SHELL(an_empty_crash_file_costs_the_database_only_without_the_heap)
{
    for (unsigned has_heap = 0; has_heap < 2; has_heap++) {
        char path[sizeof stored.dir + 8];
        begin(3);
        snprintf(path, sizeof path, "%s/crash", stored.dir);
        sh_exited(sh_run("touch %s", path), 0);
        rep->node.state.phase = RGUARD_PHASE_OPENED;
        rep->apply.guard.heap = has_heap ? &heap : NULL;
        const struct rguard__crash crash = rguard__last_crash(&rep->node, path);
        assert_case(has_heap, rguard__follow_crash_file(rep, &crash), 0);
        assert_case(has_heap, start(), has_heap ? KEPT : REPLACED);
    }
}

TEST_SHELL(a_harmless_fault_in_an_entry_does_not_excuse_an_earlier_one_that_has_shown_damage)
{
    begin(3);
    rguard__poison_count(&rep->apply, TERM, POSITION + 1, false, true);
    assert_true(rguard__poison_store(&rep->apply));
    assert_int_equal(
        start_after(RGUARD__CRASH_FAULT | RGUARD__CRASH_IN_ENTRY | RGUARD__CRASH_INTACT, 0),
        REPLACED);
}

static int apply_error;

static void fail_to_apply(rguard_replica *replica)
{
    const struct rguard_command c = {.term = TERM, .index = POSITION + 1};
    (void)rguard__apply_with_retries(replica, &c, apply_error, NULL);
}

TEST_SHELL(an_error_of_apply_leaves_the_database_only_if_nothing_shows_damage)
{
    static const int errors[] = {-EINVAL, -ENOMEM, RGUARD_ECHECKSUM, RGUARD_ECANARY,
                                 RGUARD_ECORRUPT};
    enum { NO_HEAP, DAMAGED_HEAP, INTACT_HEAP, HEAPS };
    enum { ORDINARY, TWO_VOTERS, STOPS, ON_PROBATION, MEMBERS };
    for (unsigned number = 0; number < 5 * HEAPS * MEMBERS; number++) {
        unsigned n = number;
        const unsigned error = digit(&n, 5), kind = digit(&n, HEAPS), member = digit(&n, MEMBERS);
        begin(member == TWO_VOTERS ? 2 : 3);
        rep->node.opt.on_repeat = member == STOPS ? RGUARD_REPEAT_STOP : RGUARD_REPEAT_TOLERATE;
        rep->node.state.recovery =
            member == ON_PROBATION ? RGUARD_LADDER_PROBATION : RGUARD_LADDER_SERVING;
        rep->apply.guard.heap = kind != NO_HEAP ? &heap : NULL;
        heap_is_intact = kind == INTACT_HEAP;
        apply_error = errors[error];
        assert_case(number, ends_process(fail_to_apply), true);
        assert_case(number, start(),
                    error < 2 && kind == INTACT_HEAP && member == ORDINARY ? KEPT : REPLACED);
    }
}

/* ---- the rebuild after two faults ------------------------------------------------------------ */

TEST_SHELL(a_database_is_rebuilt_after_two_faults_and_only_if_the_others_are_ready)
{
    for (unsigned number = 0; number < 3 * 3; number++) {
        unsigned n = number;
        const unsigned faults = digit(&n, 3), ready = digit(&n, 3);
        begin(3);
        for (unsigned i = 0; i < faults; i++) {
            assert_case(number, start_after(OUTSIDE, 0), KEPT);
        }
        assert_case(number, ends_process(rguard__database_tick), false);
        for (unsigned i = 0; i < ready; i++) {
            assert_case(number, reply_ready(2 + i), faults == 2);
        }
        const bool rebuilds = faults == 2 && ready == 2;
        assert_case(number, ends_process(rguard__database_tick), rebuilds);
        assert_case(number, start(), rebuilds ? REPLACED : KEPT);
        assert_case(number, rguard__database_is_due(rep), faults == 2 && !rebuilds);
    }
}

/* A bad request may end every member again and again. That must not cost all their databases. */
TEST_SHELL(many_ends_cost_no_database)
{
    enum { NEVER_READY, READY, BLOCKED, RUNS };
    for (unsigned number = 0; number < RUNS * 2; number++) {
        unsigned n = number;
        const unsigned run = digit(&n, RUNS), in_a_row = 15 + digit(&n, 2);
        begin(3);
        assert_case(number, start_after(OUTSIDE, 0), KEPT);
        assert_case(number, start_after(OUTSIDE, 1), KEPT);
        rep->quorum_check.is_ready = run == READY;
        rep->blocked.why = run == BLOCKED ? RGUARD_BLOCK_FAILED : RGUARD_BLOCK_NONE;
        assert_case(number, ends_process(rguard__database_tick), false);
        assert_case(number, start_after(OUTSIDE, in_a_row), KEPT);
    }
}

TEST_SHELL(a_new_database_does_not_inherit_the_faults_of_the_old_one)
{
    begin(3);
    assert_int_equal(start_after(OUTSIDE, 0), KEPT);
    assert_int_equal(rguard__durable_invalidate(&rep->apply), 0);
    rguard__commit(&rep->apply, POSITION, TERM);
    assert_false(ends_process(rguard__database_tick));
    assert_int_equal(start_after(OUTSIDE, 0), KEPT);
    assert_false(rguard__database_is_due(rep));
}

/* ---- the rebuild after a wild write ---------------------------------------------------------- */

#define WILD (RGUARD__CRASH_FAULT | RGUARD__CRASH_WILD_WRITE)

enum { AWAITS_TURN = 4, TAKES_TURN };

/* Returns after how many election timeouts the database is rebuilt. Up to the timeout @until, node 2 sends a
 * message of this @kind in each, and from then on it is connected only if it @stays. */
static unsigned timeouts_to_rebuild(uint8_t kind, unsigned until, bool stays)
{
    for (unsigned n = 0;; n++) {
        if (n < until) {
            rguard__quorum_check_frame(rep, 2, (const uint8_t[16]){kind}, false);
        } else if (!stays) {
            disconnect(2);
        }
        assert_false(ends_process(rguard__database_tick));
        if (rep->recovery.doubt.turn.has_turn) {
            assert_true(ends_process(rguard__database_tick));
            return n;
        }
        assert_true(n < 1000 && rguard__durable_is_in_doubt(&rep->apply));
        fake_channel_drain(&s.net, 0);
        wait_timeouts(1);
    }
}

TEST_SHELL(a_database_in_doubt_is_rebuilt_in_its_turn_although_nobody_is_ready)
{
    static const struct
    {
        uint8_t kind;
        unsigned until;
        bool stays;
        unsigned timeouts;
    } rows[] = {{AWAITS_TURN, 0, false, 1},
                {AWAITS_TURN, 999, true, 1}, /* The lower id goes first. */
                {TAKES_TURN, 10, true, 11},
                {TAKES_TURN, 10, false, 30},
                {TAKES_TURN, 999, true, 120}};
    FOR_EACH_ROW (row, rows) {
        begin(3);
        assert_case(row - rows, start_after(WILD, 0), KEPT);
        assert_case(row - rows, timeouts_to_rebuild(row->kind, row->until, row->stays),
                    row->timeouts);
        assert_case(row - rows, start(), REPLACED);
        assert_case(row - rows, rguard__durable_is_in_doubt(&rep->apply), false);
    }
}

TEST_SHELL(a_later_fault_ends_no_doubt)
{
    begin(3);
    assert_int_equal(start_after(WILD, 0), KEPT);
    assert_int_equal(start_after(OUTSIDE, 0), KEPT);
    assert_true(rguard__durable_is_in_doubt(&rep->apply));
}

/* ---- other ends ------------------------------------------------------------------------------ */

static void report_damage(rguard_replica *replica)
{
    rguard__damage_count(&replica->apply);
}

TEST_SHELL(a_report_of_damage_costs_the_database_and_from_the_third_on_blames_its_caller)
{
    begin(3);
    for (unsigned report = 1; report <= 4; report++) {
        if (!ends_process(report_damage)) {
            assert_true(report >= 3);
            apply_error = RGUARD_ECORRUPT;
            assert_true(ends_process(fail_to_apply));
        } else {
            assert_true(report < 3);
        }
        assert_case(report, start(), REPLACED);
        assert_case(report, rguard__marker(&rep->node, RGUARD_MARKER_DAMAGED),
                    report == 1 ? RGUARD_REPORTS_ONE : RGUARD_REPORTS_WANT_PEER);
        rguard__commit(&rep->apply, POSITION, TERM);
    }
}

static enum rguard_end cause;

static void end_for_cause(rguard_replica *replica)
{
    rguard__node_end(&replica->node, cause);
}

TEST_SHELL(an_end_on_purpose_leaves_the_database_only_to_a_replica_that_trusts_its_memory)
{
    static const struct
    {
        enum rguard_end cause;
        uint32_t recovery;
        enum outcome outcome;
    } cases[] = {{RGUARD_END_NO_MEMORY, RGUARD_LADDER_SERVING, KEPT},
                 {RGUARD_END_ENGINE_STORAGE, RGUARD_LADDER_SERVING, KEPT},
                 {RGUARD_END_NO_MEMORY, RGUARD_LADDER_PROBATION, REPLACED},
                 {RGUARD_END_POLICY_RESTART, RGUARD_LADDER_VIOLATED, REPLACED},
                 {RGUARD_END_ENTRY_DAMAGED, RGUARD_LADDER_SERVING, REPLACED},
                 {RGUARD_END_PROPOSAL_DAMAGED, RGUARD_LADDER_SERVING, REPLACED},
                 {RGUARD_END_SESSIONS_DAMAGED, RGUARD_LADDER_SERVING, REPLACED},
                 {RGUARD_END_LOGS_DIFFER, RGUARD_LADDER_SERVING, REPLACED}};
    FOR_EACH_ROW (c, cases) {
        begin(3);
        cause = c->cause;
        rep->node.state.recovery = c->recovery;
        assert_true(ends_process(end_for_cause));
        assert_case(c - cases, start(), c->outcome);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
