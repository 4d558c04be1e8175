/* SPDX-License-Identifier: Apache-2.0 */
/* The trap, with real faults in forked children: where it lands. Everything that depends on landing
 * is skipped under ASan, which keeps the fault. */
#include "test_trap_util.h"
#include "unit.h"

#include <fenv.h>

/* ---- landing --------------------------------------------------------------------------------- */

static void child_slot_guard(void)
{
    open_all();
    for (size_t past = 0; past < rguard__page; past += 511) {
        struct rguard_violation v = expect_landing((struct deed){.at = object + 64 + past},
                                                   RGUARD_V_SLOT_GUARD, RGUARD_CLASS_PRECISE);
        CHECK(v.slot_offset == (int64_t)past && v.signo == SIGSEGV);
        CHECK(v.offset == object + 64 + past - arenas[0]->body);
        CHECK(strcmp(v.arena, "test") == 0 && v.arena_id == arenas[0]->id);
        CHECK(v.access == RGUARD_ACCESS_WRITE || v.access == RGUARD_ACCESS_UNKNOWN);
    }
    struct rguard_violation v = expect_landing((struct deed){.at = object + 64, .load = true},
                                               RGUARD_V_SLOT_GUARD, RGUARD_CLASS_PRECISE);
    CHECK(v.access == RGUARD_ACCESS_READ || v.access == RGUARD_ACCESS_UNKNOWN);
}

TEST(test_slot_guard_is_precise)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_exits(in_child(child_slot_guard), 0);
}

static void child_force_mprotect(void)
{
    setenv("RGUARD_FORCE", "no-madv-guard", 1);
    child_slot_guard();
    CHECK(!rguard__madv_guard);
}

TEST(test_slot_guard_with_mprotect)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_exits(in_child(child_force_mprotect), 0);
}

static void child_locked(void)
{
    struct rlimit small = {(rlim_t)64 << 20, (rlim_t)64 << 20};
    setrlimit(RLIMIT_MEMLOCK, &small);
    for (int late = 0; late < 2; late++) { /* locked memory takes no lightweight guards */
        if (mlockall(late ? MCL_CURRENT : MCL_FUTURE) != 0) {
            _exit(0); /* not allowed here */
        }
        open_all();
        for (int i = 0; i < 2; i++) {
            expect_landing((struct deed){.at = object + 64}, RGUARD_V_SLOT_GUARD,
                           RGUARD_CLASS_PRECISE);
            make_slot(arenas[0], 64);
            CHECK(rguard_arena_reset(arenas[0]) == 0);
            memset(make_slot(arenas[0], 20000), 1, 20000);
            object = make_slot(arenas[0], 64);
            memset(object, 1, 64);
            mlockall(MCL_CURRENT);
        }
        munlockall();
    }
}

TEST(test_slot_guard_in_locked_memory)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_exits(in_child(child_locked), 0);
}

static void child_without_guards(void)
{
    open_all();
    struct deed d = {.at = object + 64};
    CHECK(rguard_window_run(window, 1, 1, do_deed, &d, NULL) == 0);
    CHECK(raw_load(object + 64) == 3);
}

TEST(test_with_guards_off_the_store_lands)
{
    assert_exits(in_child_off("guard_pages", child_without_guards), 0);
}

static void child_imprecise(void)
{
    open_all();
    uint8_t *free_slot = make_slot(arenas[0], 32);
    CHECK(rguard_free(arenas[0], free_slot) == 0);
    rguard_arena *other = make_arena(RGUARD_SLOTS_GUARDED, scaled(1 << 16)); /* not the window's */
    uint8_t *foreign = make_slot(other, 32);
    const struct
    {
        uint8_t *at;
        uint32_t kind;
    } cases[] = {
        {arenas[1]->map, RGUARD_V_GUARD_LOW},
        {arenas[1]->map + (64 << 10) - 1, RGUARD_V_GUARD_LOW},
        {arenas[1]->body_end + rguard__page, RGUARD_V_GUARD_HIGH},
        {arenas[1]->map + arenas[1]->map_bytes - 1, RGUARD_V_GUARD_HIGH},
        {arenas[0]->map + 5, RGUARD_V_GUARD_LOW},
        {free_slot + 32, RGUARD_V_SLOT_GUARD},
        {foreign + 32, RGUARD_V_SLOT_GUARD},
        {(uint8_t *)8, RGUARD_V_WILD},
        {window->log - 1, RGUARD_V_WILD},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        expect_landing((struct deed){.at = cases[i].at}, cases[i].kind, RGUARD_CLASS_IMPRECISE);
    }
}

TEST(test_other_faults_in_a_window_are_imprecise)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_exits(in_child(child_imprecise), 0);
}

static int run_through_packed(void *user)
{
    (void)user;
    uint8_t *p = make_slot(arenas[1], 64);
    for (size_t i = 0; i < ((size_t)4 << 20); i++) {
        raw_store(p + i, 0x41);
    }
    return 0;
}

static int hit_slack_then_guard(void *user)
{
    (void)user;
    raw_invert(object - 40);
    raw_store(object + 64, 3);
    return 0;
}

static int hit_neighbour_then_guard(void *user)
{
    uint8_t *neighbour = user; /* the slot behind our guard: its slack begins there */
    raw_invert(neighbour - 1);
    raw_store(object + 64, 3);
    return 0;
}

/* 80 bytes through a pointer to an object of 64. */
struct overrun
{
    size_t declared; /* of them, from the first on */
    bool allocate;   /* the object, in the window */
    bool load;
    uint32_t class_;
    uint8_t last; /* byte of the object afterwards */
    uint8_t *to;
};

static int run_through_object(void *user)
{
    struct overrun *o = user;
    o->to = o->allocate ? make_slot(arenas[0], 64) : object;
    CHECK(rguard_touch(o->to, o->declared) == 0);
    for (size_t i = 0; i < 80; i++) {
        if (o->load) {
            (void)raw_load(o->to + i);
        } else {
            raw_store(o->to + i, 9);
        }
    }
    return 0;
}

/* The last store is stopped; those before it have landed, and what is in the log comes back. */
static void child_overrun_from_within(void)
{
    struct overrun cases[] = {
        {.declared = 64, .class_ = RGUARD_CLASS_PRECISE, .last = 1},
        {.declared = 16, .class_ = RGUARD_CLASS_IMPRECISE, .last = 9},
        {.declared = 0, .class_ = RGUARD_CLASS_IMPRECISE, .last = 9},
        {.allocate = true, .class_ = RGUARD_CLASS_PRECISE, .last = 1},
        {.load = true, .class_ = RGUARD_CLASS_PRECISE, .last = 1},
    };
    open_all();
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct rguard_violation v;
        memset(object, 1, 64);
        CHECK(rguard_window_run(window, 1, i, run_through_object, &cases[i], &v) ==
              RGUARD_EVIOLATION);
        CHECK(v.kind == RGUARD_V_SLOT_GUARD && v.address == (uintptr_t)cases[i].to + 64);
        CHECK(v.class_ == cases[i].class_ || v.access == RGUARD_ACCESS_UNKNOWN);
        CHECK(object[63] == cases[i].last);
    }
}

TEST(test_an_overrun_through_what_was_not_declared)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_exits(in_child(child_overrun_from_within), 0);
}

#if defined(__aarch64__)
#define OF_TRAP SIGTRAP
#else
#define OF_TRAP SIGILL
#endif

static int divide(void *user)
{
    (void)user;
    raise(SIGUSR1); /* harmless, handled: not ours */
    __builtin_trap();
    return 0;
}

static void ignore(int sig)
{
    (void)sig;
}

static void child_demoted(void)
{
    struct rguard_violation v;
    open_all();
    signal(SIGUSR1, ignore);
    CHECK(rguard_window_run(window, 1, 1, hit_slack_then_guard, NULL, &v) == RGUARD_EVIOLATION);
    CHECK(v.kind == RGUARD_V_SLOT_GUARD && v.class_ == RGUARD_CLASS_IMPRECISE);
    CHECK(rguard_arena_reset(arenas[0]) == 0);
    object = make_slot(arenas[0], 64);
    uint8_t *neighbour = make_slot(arenas[0], 64);
    CHECK(rguard_window_run(window, 1, 2, hit_neighbour_then_guard, neighbour, &v) ==
          RGUARD_EVIOLATION);
    CHECK(v.kind == RGUARD_V_SLOT_GUARD && v.class_ == RGUARD_CLASS_IMPRECISE);
    CHECK(rguard_arena_reset(arenas[0]) == 0);
    CHECK(rguard_window_run(window, 1, 3, run_through_packed, NULL, &v) == RGUARD_EVIOLATION);
    CHECK(v.kind == RGUARD_V_GUARD_HIGH && v.class_ == RGUARD_CLASS_IMPRECISE);
    CHECK(rguard_arena_reset(arenas[1]) == 0);
    CHECK(rguard_window_run(window, 1, 4, divide, NULL, &v) == RGUARD_EVIOLATION);
    CHECK(v.kind == RGUARD_V_SIGNAL && v.class_ == RGUARD_CLASS_IMPRECISE && v.signo == OF_TRAP);
}

TEST(test_damage_elsewhere_demotes)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_exits(in_child(child_demoted), 0);
}

static void child_stack_overflow(void)
{
    struct rguard_violation v;
    open_all();
    int sum = 0;
    for (int i = 0; i < 3; i++) {
        CHECK(rguard_window_run(window, 1, 1, overflow_stack, &sum, &v) == RGUARD_EVIOLATION);
        CHECK(v.kind == RGUARD_V_STACK_OVERFLOW && v.class_ == RGUARD_CLASS_IMPRECISE);
    }
}

TEST(test_stack_overflow_is_handled_on_the_alternate_stack)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_exits(in_child(child_stack_overflow), 0);
}

/* ---- floating point modes -------------------------------------------------------------------- */

static int round_down_then(void *user)
{
    CHECK(fesetround(FE_DOWNWARD) == 0);
    if (user != NULL) {
        CHECK(rguard_touch((uint8_t *)user - 1, 1) == 0);
        raw_store(user, 3);
    }
    return rguard_window_raise(RGUARD_V_INJECTED); /* left without a signal */
}

/* @user: what it returns; of a 6 it cannot be undone, which is found at the end. */
static int round_down_and_return(void *user)
{
    int result = *(int *)user;
    CHECK(fesetround(FE_DOWNWARD) == 0);
    CHECK(result != 6 || rguard_touch(user, 1) == -EFAULT);
    return result;
}

static void child_modes_without_landing(void)
{
    struct rguard_violation v;
    open_all();
    int result = 5;
    CHECK(rguard_window_run(window, 1, 1, round_down_and_return, &result, &v) == 5);
    CHECK(fegetround() == FE_TONEAREST);
    result = 6;
    CHECK(rguard_window_run(window, 1, 1, round_down_and_return, &result, &v) == RGUARD_EVIOLATION);
    CHECK(v.kind == RGUARD_V_UNDO && fegetround() == FE_TONEAREST);
    result = 0;
    CHECK(rguard_window_run(window, 1, 1, round_down_and_return, &result, &v) == 0);
    CHECK(fegetround() == FE_DOWNWARD); /* what it did stays */
}

static void child_modes(void)
{
    struct rguard_violation v;
    volatile double one = 1, three = 3;
    open_all();
    CHECK(fesetround(FE_UPWARD) == 0);
    (void)feenableexcept(FE_DIVBYZERO); /* -1 where the processor has no such traps */
    int traps = fegetexcept();
    double third = one / three;
    for (int i = 0; i < 2; i++) {
        void *at = i == 0 ? NULL : object + 64;
        if (at != NULL && RGUARD__ASAN) {
            break;
        }
        CHECK(rguard_window_run(window, 1, 1, round_down_then, at, &v) == RGUARD_EVIOLATION);
        CHECK(v.class_ == RGUARD_CLASS_PRECISE);
        CHECK(fegetround() == FE_UPWARD && fegetexcept() == traps && one / three == third);
    }
}

TEST(test_a_failed_window_leaves_the_floating_point_modes)
{
    assert_exits(in_child(child_modes), 0);
    assert_exits(in_child(child_modes_without_landing), 0);
}

/* ---- arenas of other threads ----------------------------------------------------------------- */

/* What a thread finds that looked at the table just before another one destroyed an arena. */
static void child_dying_arena(void)
{
    open_all();
    rguard_image *reader = NULL;
    rguard_arena *dying = make_arena(RGUARD_SLOTS_PACKED, 1 << 16);
    struct rguard_owner o = {.size = sizeof o};
    uint64_t local = 0;
    CHECK(rguard_image_create(arenas[0], &reader) == 0); /* or rguard_touch() looks nowhere */
    rguard__control_unmap(dying, dying->control_bytes);
    CHECK(rguard_owner(&local, &o) == RGUARD_EWRONGARENA);
    CHECK(rguard_owner(object, &o) == 0 && o.arena == arenas[0]);
    CHECK(rguard_touch(&local, sizeof local) == 0);
    CHECK(rguard_io_check(&local, sizeof local, -EFAULT, NULL) == RGUARD_EVIOLATION);
    if (!RGUARD__ASAN) {
        expect_landing((struct deed){.at = (uint8_t *)8}, RGUARD_V_WILD, RGUARD_CLASS_IMPRECISE);
    }
}

TEST(test_an_arena_that_goes_away_hurts_nobody_else)
{
    assert_exits(in_child(child_dying_arena), 0);
}

/* ---- many in a row --------------------------------------------------------------------------- */

static int alloc_and_overrun(void *user)
{
    (void)user;
    CHECK(rguard_touch(object, 64) == 0);
    object[3] = 9;
    uint8_t *fresh = make_slot(arenas[1], 200);
    memset(fresh, 9, 200);
    CHECK(rguard_free(arenas[1], fresh) == 0);
    raw_store(object + 64, 3);
    return 0;
}

static void child_ten_thousand(void)
{
    open_all();
    struct rguard_violation v;
    struct rguard_arena_stats before = {.size = sizeof before};
    struct rguard_arena_stats after = before;
    unsigned maps = 0;
    sigset_t mask;
    for (int i = 0; i < 10000; i++) {
        if (i == 10) {
            maps = mappings();
            rguard_arena_stats(arenas[1], &before);
        }
        CHECK(rguard_window_run(window, 1, (uint64_t)i, alloc_and_overrun, NULL, &v) ==
              RGUARD_EVIOLATION);
        CHECK(v.class_ == RGUARD_CLASS_PRECISE && v.repeat == 0);
        CHECK(object[3] == 1);
    }
    CHECK(mappings() == maps || RGUARD__TSAN); /* whose shadow grows */
    rguard_arena_stats(arenas[1], &after);
    CHECK(memcmp(&before, &after, sizeof before) == 0);
    CHECK(sigprocmask(SIG_SETMASK, NULL, &mask) == 0 && !sigismember(&mask, SIGSEGV));
    CHECK(rguard_check(arenas[0], RGUARD_CHECK_FULL, NULL) == 0);
    CHECK(rguard_check(arenas[1], RGUARD_CHECK_FULL, NULL) == 0);
}

TEST(test_ten_thousand_faults_in_a_row)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_exits(in_child(child_ten_thousand), 0);
}

/* ---- threads and processes ------------------------------------------------------------------- */

static int overrun_of(void *user)
{
    uint8_t *mine = user;
    CHECK(rguard_touch(mine, 64) == 0);
    mine[0]++;
    raw_store(mine + 64, 3);
    return 0;
}

static void *fault_on_a_thread(void *user)
{
    (void)user;
    rguard_arena *a = make_arena(RGUARD_SLOTS_GUARDED, 1 << 20);
    rguard_window *w = make_window(&a, 1, 0);
    uint8_t *mine = make_slot(a, 64);
    struct rguard_violation v;
    mine[0] = 7;
    for (uint64_t i = 0; i < 2000; i++) {
        CHECK(rguard_window_run(w, 1, i, overrun_of, mine, &v) == RGUARD_EVIOLATION);
        CHECK(v.class_ == RGUARD_CLASS_PRECISE && v.index == i && v.arena_id == a->id);
        CHECK(v.tid == (uint32_t)gettid() && mine[0] == 7);
    }
    rguard_window_destroy(w);
    rguard_arena_destroy(a);
    return NULL;
}

static void child_threads(void)
{
    open_all();
    unsigned maps = 0;
    for (int round = 0; round < 4; round++) {
        pthread_t threads[3];
        for (int i = 0; i < 3; i++) {
            CHECK(pthread_create(&threads[i], NULL, fault_on_a_thread, NULL) == 0);
        }
        for (int i = 0; i < 3; i++) {
            CHECK(pthread_join(threads[i], NULL) == 0);
        }
        /* Alternate stacks go with their threads; malloc's arenas come with the first ones. */
        CHECK(round < 2 || mappings() <= maps || RGUARD__TSAN);
        maps = mappings();
    }
}

TEST(test_threads_fault_side_by_side)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_exits(in_child(child_threads), 0);
}

static void *open_held_window(void *user)
{
    *(int *)user = rguard_window_begin(window, 1, 1);
    rguard_window *w = make_window(arenas, 1, 0);
    int rv = rguard_window_begin(w, 1, 1);
    rguard_window_destroy(w);
    return rv == RGUARD_ESTATE ? user : NULL;
}

static void child_held(void)
{
    open_all();
    int got = 0;
    void *ok = NULL;
    pthread_t thread;
    CHECK(rguard_window_begin(window, 1, 1) == 0);
    CHECK(pthread_create(&thread, NULL, open_held_window, &got) == 0);
    CHECK(pthread_join(thread, &ok) == 0);
    CHECK(got == RGUARD_ESTATE && ok == &got);
    CHECK(rguard_window_commit(window, NULL) == 0);
}

/* As workers do where one thread is there for the signals. */
static void child_blocked(void)
{
    pthread_t worker;
    sigset_t all;
    const char *why = NULL;
    open_all();
    sigfillset(&all);
    CHECK(pthread_sigmask(SIG_SETMASK, &all, NULL) == 0);
    CHECK(pthread_create(&worker, NULL, fault_on_a_thread, NULL) == 0);
    CHECK(pthread_join(worker, NULL) == 0);
    expect_landing((struct deed){.at = object + 64}, RGUARD_V_SLOT_GUARD, RGUARD_CLASS_PRECISE);
    CHECK(pthread_sigmask(SIG_SETMASK, &all, NULL) == 0);
    CHECK(rguard_guard_selftest(&why) == RGUARD_ESTATE && why != NULL); /* and does not die */
}

TEST(test_a_thread_that_blocks_all_signals_lands)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_exits(in_child(child_blocked), 0);
}

TEST(test_an_arena_in_an_open_window_is_held)
{
    assert_exits(in_child(child_held), 0);
}

static void child_fork(void)
{
    open_all();
    pid_t pid = fork();
    CHECK(pid >= 0);
    if (pid == 0) { /* the parent's window is not this process's */
        struct deed d = {.at = object + 64};
        CHECK(rguard_window_run(window, 3, 4711, do_deed, &d, NULL) == RGUARD_ESTATE);
        rguard_window_destroy(window);
        window = make_window(arenas, 2, 0);
    }
    struct rguard_violation v =
        expect_landing((struct deed){.at = object + 64}, RGUARD_V_SLOT_GUARD, RGUARD_CLASS_PRECISE);
    CHECK(v.tid == (uint32_t)getpid());
    if (pid > 0) {
        expect_child_exits(pid);
    }
}

TEST(test_parent_and_forked_child_both_land)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_exits(in_child(child_fork), 0);
}

int main(void)
{
    return run_all_tests(setup, teardown);
}
