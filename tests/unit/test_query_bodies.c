/* SPDX-License-Identifier: Apache-2.0 */
/* These tests show when the body of a concurrent query may begin, and when its answer may be shown
 * (service/concurrent.c). One thread plays the loop and the callers in turn. */
#include "stored_shell.h"

static unsigned n_begun;

static int begin_body(struct rguard_request *r, void *result)
{
    (void)r, (void)result;
    n_begun++;
    return 0;
}

static void wake_loop(void *user)
{
    *(bool *)user = true;
}

static void ask(struct rguard_request *r)
{
    *r = (struct rguard_request){.is_query = true, .is_concurrent = true, .run = begin_body};
    rguard__submit(rep, r, 0);
}

static bool is_in(const struct rguard_request_list *list, const struct rguard_request *r)
{
    const struct rguard_request *each;
    TAILQ_FOREACH(each, list, link)
    {
        if (each == r) {
            return true;
        }
    }
    return false;
}

TEST_SHELL(a_body_begins_only_after_a_read_barrier_that_was_begun_after_its_arrival)
{
    enum { QUERIES = 4 };
    /* Bit i says whether a barrier begins after the query i. So many of the barriers then end. */
    for (unsigned number = 0; number < (QUERIES + 1) << QUERIES; number++) {
        struct rguard_request queries[QUERIES];
        uint64_t begun_before[QUERIES];
        unsigned n = number, due = 0;
        new_shell(3);
        struct rguard_submits *all = &rep->submits;
        for (unsigned i = 0; i < QUERIES; i++) {
            begun_before[i] = all->barriers.begun;
            ask(&queries[i]);
            all->barriers.begun += digit(&n, 2);
        }
        all->barriers.ended = n < all->barriers.begun ? n : all->barriers.begun;
        n_begun = 0;
        assert_true(rguard__bodies_begin(rep));
        for (unsigned i = 0; i < QUERIES; i++) {
            const bool is_due = begun_before[i] < all->barriers.ended;
            assert_case(number, is_in(&all->concurrent, &queries[i]), is_due);
            due += is_due;
        }
        assert_case(number, n_begun, due);
    }
}

/* The loop does one of these while a body runs, or before. */
enum event { NOTHING, APPLIES, BLOCKS, BLOCKS_FOR_A_WHILE, LOADS, HAS_LOADED, DOUBTS, EVENTS };

static void let_happen(enum event event)
{
    rep->apply.changes += event != NOTHING;
    if (event == BLOCKS || event == BLOCKS_FOR_A_WHILE) {
        rguard__block(rep, RGUARD_BLOCK_UNCONFIRMED, ENTRIES, ENTRIES + 1);
    }
    if (event == BLOCKS_FOR_A_WHILE) {
        rguard__unblock(rep);
    }
    rep->apply.epoch += event == LOADS || event == HAS_LOADED;
    if (event == LOADS) {
        rguard__set_engine_state(&rep->node, RGUARD_ENGINE_LOADING);
    }
    if (event == DOUBTS) {
        rguard__set_recovery_state(rep, RGUARD_LADDER_VIOLATED);
    }
}

static void ask_and_pass_barrier(struct rguard_request *r)
{
    ask(r);
    rep->submits.barriers.begun++;
    rep->submits.barriers.ended++;
}

TEST_SHELL(a_body_begins_only_on_a_state_that_may_be_shown)
{
    for (enum event event = NOTHING; event < EVENTS; event++) {
        struct rguard_request r;
        const bool may_show = event != BLOCKS && event != LOADS && event != DOUBTS;
        new_shell(3);
        ask_and_pass_barrier(&r);
        let_happen(event);
        assert_case(event, rguard__bodies_begin(rep), may_show);
        assert_case(event, rguard__bodies_count(rep), may_show);
    }
}

static int has_files(void *user, void *view, const char *dir)
{
    (void)user, (void)view, (void)dir;
    return 0;
}

TEST_SHELL(an_answer_or_a_report_of_damage_counts_only_if_nothing_but_applies_came_between)
{
    for (unsigned number = 0; number < EVENTS * EVENTS * 2; number++) {
        unsigned n = number;
        const enum event during = digit(&n, EVENTS), after = digit(&n, EVENTS);
        const int status = digit(&n, 2) ? RGUARD_ECORRUPT : 0;
        struct rguard_request r;
        bool is_woken = false;
        /* The first event may have left a state from which the second cannot follow. */
        if (during > APPLIES && after > APPLIES) {
            continue;
        }
        new_shell(3);
        rep->apply.engine.view_files = has_files;
        ask_and_pass_barrier(&r);
        assert_true(rguard__bodies_begin(rep));
        let_happen(during);
        const bool is_released = rguard__body_end(rep, &r, status, wake_loop, &is_woken);
        assert_case(number, is_released, during == NOTHING && status == 0);
        assert_case(number, is_woken, !is_released);
        let_happen(after);
        const bool counts = is_released || (during <= APPLIES && after <= APPLIES);
        assert_case(number, ends_process(rguard__bodies_process), counts && status != 0);
        assert_case(number, is_in(&rep->submits.over, &r), counts && status == 0);
        assert_case(number, is_in(&rep->submits.queries, &r), !counts);
        assert_true(counts || r.barrier > rep->submits.barriers.begun);
    }
}

TEST_SHELL(a_load_waits_for_the_bodies_that_run_and_keeps_new_ones_from_beginning)
{
    struct rguard_request first, second;
    bool is_woken;
    new_shell(3);
    ask_and_pass_barrier(&first);
    assert_true(rguard__bodies_begin(rep));
    assert_false(rguard__bodies_allow_load(rep));
    ask_and_pass_barrier(&second);
    assert_false(rguard__bodies_begin(rep));
    assert_true(rguard__body_end(rep, &first, 0, wake_loop, &is_woken));
    assert_true(rguard__bodies_allow_load(rep));
    assert_true(rguard__bodies_begin(rep));
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
