/* SPDX-License-Identifier: Apache-2.0 */
/* The trap where it must not land: what a dying process leaves behind, hooks, previous handlers,
 * alternate stacks, and what ASan must report instead. Real faults in forked children. */
#include "test_trap_util.h"
#include "unit.h"

#define AUTODISARM ((int)(1u << 31)) /* SS_AUTODISARM of linux/signal.h */

/* ---- dying ----------------------------------------------------------------------------------- */

/* Reads what the dead child left: the crash file and the last words in the trace. */
static void expect_last_words(uint32_t kind, int signo, uint64_t index)
{
    struct rguard_violation v;
    assert_int_equal(rguard_crash_read(crash_path, &v), 0);
    assert_int_equal(v.kind, kind);
    assert_int_equal(v.class_, RGUARD_CLASS_FATAL);
    assert_int_equal(v.index, index);
    struct rguard_trace_record r[2];
    int fd = open(trace_path, O_RDONLY);
    assert_true(fd >= 0);
    assert_int_equal(pread(fd, r, sizeof r, 4096), sizeof r);
    close(fd);
    assert_int_equal(r[0].event, RGUARD_TRACE_DETECTED);
    assert_int_equal(r[0].a, kind);
    assert_int_equal(r[0].b, RGUARD_CLASS_FATAL);
    assert_int_equal(r[0].index, index);
    assert_int_equal(r[1].event, RGUARD_TRACE_DIED);
    assert_int_equal(r[1].a, signo);
}

static void child_outside(void)
{
    open_all();
    raw_store(object + 64, 3);
}

static void child_in_bracket(void)
{
    open_all();
    CHECK(rguard_window_begin(window, 3, 9) == 0);
    raw_store(object + 64, 3);
}

static void child_in_library(void)
{
    open_all();
    struct deed d = {.at = object + 64};
    rguard__thread.in_library = 1; /* as if it happened in rguard_alloc() */
    rguard_window_run(window, 3, 9, do_deed, &d, NULL);
}

#if defined(__x86_64__) /* arm64 names such an address as any other */
static void child_noncanonical(void)
{
    open_all();
    struct deed d = {.at = (uint8_t *)((uintptr_t)1 << 62)};
    rguard_window_run(window, 3, 9, do_deed, &d, NULL);
}
#endif

static void child_sent(void)
{
    open_all();
    struct deed d = {.signo = SIGSEGV};
    rguard_window_run(window, 3, 9, do_deed, &d, NULL);
}

static void child_abort(void)
{
    open_all();
    abort();
}

static void child_trap_off(void)
{
    open_all();
    struct deed d = {.at = object + 64};
    rguard_window_run(window, 3, 9, do_deed, &d, NULL);
}

TEST(test_faults_that_must_not_land_kill_with_their_signal)
{
    SKIP_UNDER_ASAN("the crash file's kind and the exit status are AddressSanitizer's");
    assert_dies_of(in_child(child_outside), SIGSEGV);
    expect_last_words(RGUARD_V_SLOT_GUARD, SIGSEGV, 0);
    assert_dies_of(in_child(child_in_bracket), SIGSEGV);
    expect_last_words(RGUARD_V_SLOT_GUARD, SIGSEGV, 9);
    assert_dies_of(in_child(child_in_library), SIGSEGV);
    expect_last_words(RGUARD_V_SLOT_GUARD, SIGSEGV, 9);
#if defined(__x86_64__)
    assert_dies_of(in_child(child_noncanonical), SIGSEGV);
    expect_last_words(RGUARD_V_WILD, SIGSEGV, 9);
#endif
    assert_dies_of(in_child(child_sent), SIGSEGV);
    expect_last_words(RGUARD_V_WILD, SIGSEGV, 9);
    assert_dies_of(in_child(child_abort), SIGABRT);
    expect_last_words(RGUARD_V_SIGNAL, SIGABRT, 0);
}

TEST(test_with_the_trap_off_the_fault_kills)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_dies_of(in_child_off("trap", child_trap_off), SIGSEGV);
    expect_last_words(RGUARD_V_SLOT_GUARD, SIGSEGV, 9);
}

/* As a JVM does: a store well below the stack pointer, which here lies in the guard. */
static void *probe_stack(void *user)
{
    raw_store((uint8_t *)((uintptr_t)__builtin_frame_address(0) - (80u << 10)), 0);
    return user;
}

static void child_stranger_overflows(void)
{
    const size_t bytes = 256u << 10, usable = 64u << 10;
    uint8_t *stack = mmap(NULL, bytes, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    pthread_attr_t attr;
    pthread_t thread;
    open_all();
    CHECK(stack != MAP_FAILED);
    CHECK(mprotect(stack + bytes - usable, usable, PROT_READ | PROT_WRITE) == 0);
    CHECK(pthread_attr_init(&attr) == 0 && pthread_attr_setstack(&attr, stack, bytes) == 0);
    CHECK(pthread_create(&thread, &attr, probe_stack, NULL) == 0);
    pthread_join(thread, NULL);
}

/* The kind decides how long the program's own handler may take (handlers_timeout.c). */
TEST(test_stack_overflow_on_an_unprepared_thread)
{
    if (RGUARD__ASAN || RGUARD__TSAN) {
        print_message("# a sanitizer's threads need larger stacks\n");
        skip();
    }
    assert_dies_of(in_child(child_stranger_overflows), SIGSEGV);
    expect_last_words(RGUARD_V_STACK_OVERFLOW, SIGSEGV, 0);
    assert_dies_of(in_child_off("stack", child_stranger_overflows), SIGSEGV);
    expect_last_words(RGUARD_V_WILD, SIGSEGV, 0);
}

static int smash_frame_canaries(void *user)
{
    (void)user;
    window->canary_low ^= 1; /* as if the frame's had changed: they no longer agree */
    rguard_window_raise(RGUARD_V_INJECTED);
    return 0;
}

static void child_frame(void)
{
    open_all();
    rguard_window_run(window, 3, 9, smash_frame_canaries, NULL, NULL);
}

TEST(test_a_damaged_frame_is_not_returned_through)
{
    assert_dies_of(in_child(child_frame), SIGABRT);
    struct rguard_violation v;
    assert_int_equal(rguard_crash_read(crash_path, &v), 0);
    assert_int_equal(v.kind, RGUARD_V_INJECTED);
    assert_int_equal(v.class_, RGUARD_CLASS_FATAL);
}

static void child_keeps_signals(void)
{
    struct rguard_guard_options o = {.size = sizeof o, .keep_signals = true};
    const char *why = NULL;
    CHECK(rguard_guard_init(&o) == 0);
    CHECK(!rguard__trap_installed);
    CHECK(rguard_guard_selftest(&why) == RGUARD_ENOTSUP && why != NULL);
    arenas[0] = make_arena(RGUARD_SLOTS_GUARDED, 1 << 20);
    window = make_window(arenas, 1, 0);
    object = make_slot(arenas[0], 64);
    struct deed d = {.at = object + 64};
    rguard_window_run(window, 1, 1, do_deed, &d, NULL);
}

TEST(test_keep_signals_installs_nothing)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_dies_of(in_child(child_keeps_signals), SIGSEGV);
}

/* ---- hooks in the handler -------------------------------------------------------------------- */

static int hook_fd;

static void write_hook(void *user, const struct rguard_violation *v)
{
    (void)user;
    ssize_t n = write(hook_fd, v, sizeof *v);
    (void)n;
}

static void bad_hook(void *user, const struct rguard_violation *v)
{
    (void)v;
    raw_store(user, 1);
}

static void child_hooked(void)
{
    open_all();
    CHECK(rguard_guard_hook_add(write_hook, NULL) == 0);
    struct deed d = {.at = object + 64};
    struct rguard_violation v;
    CHECK(rguard_window_run(window, 3, 8, do_deed, &d, &v) == RGUARD_EVIOLATION);
    const char *why = NULL;
    CHECK(rguard_guard_selftest(&why) == 0 && why == NULL); /* private: no hook */
    raw_store((uint8_t *)8, 1);
}

TEST(test_hooks_run_in_the_handler_also_when_dying)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    int fds[2];
    assert_int_equal(pipe(fds), 0);
    hook_fd = fds[1];
    assert_dies_of(in_child(child_hooked), SIGSEGV);
    close(fds[1]);
    struct rguard_violation v[3];
    assert_int_equal(read(fds[0], v, sizeof v), 2 * sizeof v[0]);
    close(fds[0]);
    assert_int_equal(v[0].kind, RGUARD_V_SLOT_GUARD);
    assert_int_equal(v[0].class_, RGUARD_CLASS_PRECISE);
    assert_int_equal(v[0].index, 8);
    assert_int_equal(v[1].kind, RGUARD_V_WILD);
    assert_int_equal(v[1].class_, RGUARD_CLASS_FATAL);
    assert_int_equal(v[1].index, 0);
}

static void child_bad_hook(void)
{
    open_all();
    CHECK(rguard_guard_hook_add(bad_hook, (void *)16) == 0);
    struct deed d = {.at = object + 64};
    rguard_window_run(window, 3, 8, do_deed, &d, NULL);
}

TEST(test_a_fault_in_a_hook_kills_at_once)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_dies_of(in_child(child_bad_hook), SIGSEGV);
}

/* ---- a hook takes another one's place -------------------------------------------------------- */

#if defined(__x86_64__) && !RGUARD__ASAN && !RGUARD__TSAN
#include <x86intrin.h>

#define TRAP_FLAG 0x100u /* SIGTRAP after each instruction */

static int users[2];
static long steps, exchange_at;
static int calls, wrong_users;

static void first_hook(void *user, const struct rguard_violation *v)
{
    (void)v;
    calls++;
    wrong_users += user != &users[0];
}

static void second_hook(void *user, const struct rguard_violation *v)
{
    (void)v;
    calls++;
    wrong_users += user != &users[1];
}

static void on_step(int sig)
{
    (void)sig;
    if (steps++ == exchange_at) {
        rguard_guard_hook_remove(first_hook, &users[0]);
        CHECK(rguard_guard_hook_add(second_hook, &users[1]) == 0);
    }
}

/* The exchange between any two instructions, as another thread may do it. */
static void child_exchanges_hooks(void)
{
    struct rguard_violation v = {.kind = RGUARD_V_INJECTED};
    signal(SIGTRAP, on_step);
    do {
        CHECK(rguard_guard_hook_add(first_hook, &users[0]) == 0);
        steps = 0;
        __writeeflags(__readeflags() | TRAP_FLAG);
        rguard__detected(&v);
        __writeeflags(__readeflags() & ~(unsigned long long)TRAP_FLAG);
        rguard_guard_hook_remove(first_hook, &users[0]);
        rguard_guard_hook_remove(second_hook, &users[1]);
    } while (++exchange_at < steps);
    CHECK(steps > 50 && calls > 50);
    CHECK(wrong_users == 0);
}

TEST(test_a_hook_is_called_with_its_own_user)
{
    assert_exits(in_child(child_exchanges_hooks), 0);
}
#else
TEST(test_a_hook_is_called_with_its_own_user)
{
    print_message("# takes single steps of an x86 without sanitizers\n");
    skip();
}
#endif

/* ---- previous handlers ----------------------------------------------------------------------- */

static sigjmp_buf back;
static volatile sig_atomic_t previous_saw;
static uint8_t *repair;

static void previous_exits(int sig, siginfo_t *si, void *context)
{
    (void)context;
    _exit(sig == SIGSEGV && si->si_addr == (void *)8 ? 42 : 43);
}

static void previous_plain(int sig)
{
    previous_saw = sig;
    siglongjmp(back, 1);
}

static void previous_repairs(int sig, siginfo_t *si, void *context)
{
    (void)sig;
    (void)si;
    (void)context;
    previous_saw++;
    mprotect(repair, rguard__page, PROT_READ | PROT_WRITE);
}

static void previous_faults(int sig)
{
    previous_saw = sig;
    raw_store((uint8_t *)24, 1);
}

static void set_previous(void (*plain)(int), void (*info)(int, siginfo_t *, void *))
{
    struct sigaction act;
    memset(&act, 0, sizeof act);
    if (info != NULL) {
        act.sa_sigaction = info;
        act.sa_flags = SA_SIGINFO;
    } else {
        act.sa_handler = plain;
    }
    CHECK(sigaction(SIGSEGV, &act, NULL) == 0);
}

static void child_chain_info(void)
{
    set_previous(NULL, previous_exits);
    open_all();
    expect_landing((struct deed){.at = object + 64}, RGUARD_V_SLOT_GUARD, RGUARD_CLASS_PRECISE);
    raw_store((uint8_t *)8, 1);
}

static void child_chain_jumps(void)
{
    set_previous(previous_plain, NULL);
    open_all();
    for (int i = 0; i < 5; i++) {
        previous_saw = 0;
        if (sigsetjmp(back, 1) == 0) {
            raw_store((uint8_t *)8, 1);
        }
        CHECK(previous_saw == SIGSEGV);
        expect_landing((struct deed){.at = object + 64}, RGUARD_V_SLOT_GUARD, RGUARD_CLASS_PRECISE);
    }
}

static void child_chain_repairs(void)
{
    set_previous(NULL, previous_repairs);
    open_all();
    repair = mmap(NULL, rguard__page, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    CHECK(repair != MAP_FAILED);
    raw_store(repair, 5);
    CHECK(previous_saw == 1 && raw_load(repair) == 5);
    expect_landing((struct deed){.at = object + 64}, RGUARD_V_SLOT_GUARD, RGUARD_CLASS_PRECISE);
}

static void child_shared(void)
{
    set_previous(previous_plain, NULL);
    struct rguard_guard_options o = {.size = sizeof o, .share_signals = true};
    struct rguard_violation v;
    CHECK(rguard_guard_init(&o) == 0);
    open_all();
    for (int i = 0; i < 5; i++) {
        previous_saw = 0;
        if (sigsetjmp(back, 1) == 0) {
            raw_store((uint8_t *)8, 1);
        }
        CHECK(previous_saw == SIGSEGV);
        CHECK(rguard_violation_next(&v, NULL) == 0); /* not ours to speak of */
        expect_landing((struct deed){.at = object + 64}, RGUARD_V_SLOT_GUARD, RGUARD_CLASS_PRECISE);
        CHECK(rguard_violation_next(&v, NULL) == 1);
    }
}

static void child_chain_faults(void)
{
    set_previous(previous_faults, NULL);
    open_all();
    raw_store((uint8_t *)8, 1);
}

static void child_ignored(void)
{
    signal(SIGSEGV, SIG_IGN);
    open_all();
    raise(SIGSEGV); /* sent: ignored, as the program asked */
    struct rguard_violation v;
    CHECK(rguard_violation_next(&v, NULL) == 0);
    raw_store((uint8_t *)8, 1); /* a fault cannot be ignored */
}

static struct sigaction below;
static int above_calls, hook_calls;

static void count_hook(void *user, const struct rguard_violation *v)
{
    (void)user;
    (void)v;
    hook_calls++;
}

static void put_above(int sig, siginfo_t *si, void *context)
{
    above_calls++;
    below.sa_sigaction(sig, si, context);
}

static void ends_the_chain(int sig)
{
    (void)sig;
    _exit(above_calls == 1 && hook_calls == 1 ? 42 : 43);
}

static void child_installs_again(void)
{
    struct sigaction act = {.sa_sigaction = put_above, .sa_flags = SA_SIGINFO | SA_ONSTACK};
    set_previous(ends_the_chain, NULL);
    CHECK(rguard_guard_init(NULL) == 0);
    CHECK(rguard_guard_hook_add(count_hook, NULL) == 0);
    CHECK(sigaction(SIGSEGV, &act, &below) == 0);
    for (int i = 0; i < 3; i++) {
        rguard_guard_fini();
        CHECK(rguard_guard_init(NULL) == 0);
    }
    raw_store((uint8_t *)8, 1);
}

TEST(test_handlers_do_not_call_each_other_in_a_circle)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_exits(in_child(child_installs_again), 42);
}

static void child_ignores_abort(void)
{
    struct rguard_violation v;
    signal(SIGABRT, SIG_IGN);
    open_all();
    CHECK(kill(getpid(), SIGABRT) == 0);
    CHECK(rguard_violation_next(&v, NULL) == 0);
}

static void child_aborts_all_the_same(void)
{
    child_ignores_abort();
    abort();
}

TEST(test_previous_handlers_are_called)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_exits(in_child(child_chain_info), 42);
    assert_exits(in_child(child_chain_jumps), 0);
    assert_exits(in_child(child_chain_repairs), 0);
    assert_exits(in_child(child_shared), 0);
    assert_dies_of(in_child(child_chain_faults), SIGSEGV);
    assert_dies_of(in_child(child_ignored), SIGSEGV);
    assert_exits(in_child(child_ignores_abort), 0);
    assert_dies_of(in_child(child_aborts_all_the_same), SIGABRT);
    expect_last_words(RGUARD_V_SIGNAL, SIGABRT, 0);
}

static void child_counts(void)
{
    struct sigaction act;
    set_previous(previous_plain, NULL);
    CHECK(rguard_guard_init(NULL) == 0);
    CHECK(rguard_guard_init(NULL) == 0);
    rguard_guard_fini();
    CHECK(sigaction(SIGSEGV, NULL, &act) == 0 && act.sa_handler != previous_plain);
    rguard_guard_fini();
    CHECK(sigaction(SIGSEGV, NULL, &act) == 0 && act.sa_handler == previous_plain);
    rguard_guard_fini();
    CHECK(rguard_guard_init(NULL) == 0);
    struct rguard_guard_options o = {.size = 3};
    CHECK(rguard_guard_init(&o) == -EINVAL);
    CHECK(rguard_guard_selftest(NULL) == (RGUARD__ASAN ? RGUARD_ENOTSUP : 0));
}

TEST(test_init_counts_and_fini_restores)
{
    assert_exits(in_child(child_counts), 0);
}

/* ---- alternate stacks ------------------------------------------------------------------------ */

static void child_alt_stack(void)
{
    stack_t own;
    open_all();
    CHECK(sigaltstack(NULL, &own) == 0);
    CHECK((own.ss_flags & SS_DISABLE) == 0 && own.ss_size >= 64 << 10);
    raw_store((uint8_t *)own.ss_sp - 1, 1); /* its own guard */
}

static void child_own_alt_stack(void)
{
    static uint8_t stack[128 << 10];
    stack_t mine = {.ss_sp = stack, .ss_size = sizeof stack};
    stack_t now;
    CHECK(sigaltstack(&mine, NULL) == 0);
    open_all();
    expect_landing((struct deed){.at = object + 64}, RGUARD_V_SLOT_GUARD, RGUARD_CLASS_PRECISE);
    CHECK(sigaltstack(NULL, &now) == 0 && now.ss_sp == stack); /* left alone */
}

static void child_disarmed_alt_stack(void)
{
    static uint8_t stack[128 << 10];
    stack_t mine = {.ss_sp = stack, .ss_size = sizeof stack, .ss_flags = AUTODISARM};
    stack_t now;
    CHECK(sigaltstack(&mine, NULL) == 0);
    open_all();
    expect_landing((struct deed){.at = object + 64}, RGUARD_V_SLOT_GUARD, RGUARD_CLASS_PRECISE);
    CHECK(sigaltstack(NULL, &now) == 0 && (now.ss_flags & SS_DISABLE) == 0); /* for the next one */
}

TEST(test_alternate_stacks)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_dies_of(in_child(child_alt_stack), SIGSEGV);
    assert_exits(in_child(child_own_alt_stack), 0);
    assert_exits(in_child(child_disarmed_alt_stack), 0);
}

/* ---- under AddressSanitizer ------------------------------------------------------------------ */

static uint8_t *seeded(size_t at)
{
    open_all();
    uint8_t *volatile p = at == 64 ? object : make_slot(arenas[1], 64);
    return p + at;
}

static void child_asan_guarded(void)
{
    *seeded(64) = 1;
}

static void child_asan_packed(void)
{
    *seeded(65) = 1;
}

static void child_asan_under(void)
{
    uint8_t *volatile p = seeded(0);
    p[-1] = 1;
}

static void child_asan_free(void)
{
    open_all();
    uint8_t *volatile p = make_slot(arenas[1], 64);
    CHECK(rguard_free(arenas[1], p) == 0);
    *p = 1;
}

static void child_asan_memset(void)
{
    open_all();
    volatile size_t len = 65;
    memset(object, 1, len);
}

static int store_past_end(void *user)
{
    uint8_t *volatile p = user;
    p[64] = 1;
    return 0;
}

static void child_asan_window(void)
{
    open_all();
    rguard_window_run(window, 1, 1, store_past_end, object, NULL);
}

static void child_asan_reset(void)
{
    open_all();
    uint8_t *p = arenas[1]->body;
    rguard_arena_reset(arenas[1]);
    rguard_arena_destroy(arenas[1]);
    uint8_t *again = mmap(p, 4096, PROT_READ | PROT_WRITE,
                          MAP_PRIVATE | MAP_ANONYMOUS | MAP_FIXED_NOREPLACE, -1, 0);
    CHECK(again == p);
    again[0] = 1; /* not poisoned any more */
}

TEST(test_asan_reports_instrumented_bad_stores_itself)
{
    if (!RGUARD__ASAN) {
        skip();
    }
    static void (*const bad[])(void) = {child_asan_guarded, child_asan_packed, child_asan_under,
                                        child_asan_free,    child_asan_memset, child_asan_window};
    for (size_t i = 0; i < sizeof bad / sizeof bad[0]; i++) {
        char report[4096] = "";
        int fds[2];
        assert_int_equal(pipe(fds), 0);
        int saved = dup(STDERR_FILENO);
        dup2(fds[1], STDERR_FILENO);
        int status = in_child(bad[i]);
        dup2(saved, STDERR_FILENO);
        close(saved);
        close(fds[1]);
        assert_true(read(fds[0], report, sizeof report - 1) > 0);
        close(fds[0]);
        assert_exits(status, 1);
        print_message("%s", strstr(report, "use-after-poison") == NULL ? report : "");
        assert_non_null(strstr(report, "AddressSanitizer: use-after-poison"));
    }
    assert_exits(in_child(child_asan_reset), 0);
}

/* ---- ASan that goes on after a report ---------------------------------------------------------- */

static int recovered_program(const char *where)
{
    struct rguard_violation v;
    name_files(where);
    open_all();
    memset(&v, 0, sizeof v);
    uint8_t *p = make_slot(arenas[1], 64);
    CHECK(rguard_window_run(window, 1, 2, store_past_end, p, &v) == RGUARD_EVIOLATION);
    CHECK(v.kind == RGUARD_V_ASAN && v.class_ == RGUARD_CLASS_IMPRECISE && v.index == 2);
    CHECK(v.address == (uintptr_t)p + 64 && v.arena_id == arenas[1]->id);
    CHECK(v.access == RGUARD_ACCESS_WRITE);
    return 42;
}

TEST(test_a_report_that_asan_survives_is_imprecise)
{
    if (!RGUARD__ASAN) {
        print_message("# only AddressSanitizer reports\n");
        skip();
    }
    int status = run_again("ASAN_OPTIONS", "halt_on_error=0:suppress_equal_pcs=0:detect_leaks=0",
                           STDERR_FILENO, "--recover", dir);
    assert_exits(status, 42);
}

int main(int argc, char **argv)
{
    if (argc == 3 && strcmp(argv[1], "--recover") == 0) {
        return recovered_program(argv[2]);
    }
    return run_all_tests(setup, teardown);
}
