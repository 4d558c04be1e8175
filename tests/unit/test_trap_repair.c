/* SPDX-License-Identifier: Apache-2.0 */
/* Faults outside windows that the program's own handler may repair, as those of language runtimes do: when
 * it does, nothing has happened; when it does not, the fault is noticed and the process ends of it. */
#include "test_trap_util.h"
#include "unit.h"

#include <time.h>
#include <ucontext.h>

static uint8_t *missing; /* a page that nobody can use until the handler has been there */
static int hook_fd;
static int calls;

static void tell(void *user, const struct rguard_violation *v)
{
    (void)user;
    ssize_t n = write(hook_fd, &v->kind, sizeof v->kind);
    (void)n;
}

static void set_handler(int sig, void (*handler)(int, siginfo_t *, void *), int flags)
{
    struct sigaction act = {.sa_sigaction = handler, .sa_flags = SA_SIGINFO | flags};
    sigemptyset(&act.sa_mask);
    CHECK(sigaction(sig, &act, NULL) == 0);
}

static void open_with(void (*handler)(int, siginfo_t *, void *))
{
    set_handler(SIGSEGV, handler, 0);
    open_all();
    CHECK(rguard_guard_hook_add(tell, NULL) == 0);
    missing = mmap(NULL, rguard__page, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    CHECK(missing != MAP_FAILED);
}

/* How often hooks were called by @child, whose status goes to *@status. */
static int notices(void (*child)(void), int *status)
{
    int fds[2];
    uint32_t kinds[64];
    assert_int_equal(pipe(fds), 0);
    hook_fd = fds[1];
    *status = in_child(child);
    close(fds[1]);
    ssize_t n = read(fds[0], kinds, sizeof kinds);
    close(fds[0]);
    assert_true(n >= 0);
    return (int)(n / (ssize_t)sizeof kinds[0]);
}

static void expect_dead(void (*child)(void), int signo, uint32_t kind)
{
    struct rguard_violation v;
    int status;
    assert_int_equal(notices(child, &status), 1);
    assert_dies_of(status, signo);
    assert_int_equal(rguard_crash_read(crash_path, &v), 0);
    assert_int_equal(v.kind, kind);
    assert_int_equal(v.class_, RGUARD_CLASS_FATAL);
}

/* ---- handlers that repair ------------------------------------------------------------------------ */

static void maps_it(int sig, siginfo_t *si, void *context)
{
    (void)sig;
    (void)context;
    calls++;
    CHECK(si->si_addr == missing);
    CHECK(mprotect(missing, rguard__page, PROT_READ | PROT_WRITE) == 0);
}

/* The same instruction at the same address, again and again, as a collector's barrier has it. */
static void child_maps(void)
{
    struct rguard_violation v;
    open_with(maps_it);
    for (int i = 0; i < 200; i++) {
        CHECK(mprotect(missing, rguard__page, i % 2 == 0 ? PROT_NONE : PROT_READ) == 0);
        raw_store(missing, 5);
    }
    for (int i = 0; i < 200; i++) {
        CHECK(mprotect(missing, rguard__page, PROT_NONE) == 0);
        CHECK(raw_load(missing) == 5);
    }
    CHECK(calls == 400);
    CHECK(rguard_violation_next(&v, NULL) == 0);
    CHECK(access(crash_path, F_OK) != 0);
    expect_landing((struct deed){.at = object + 64}, RGUARD_V_SLOT_GUARD, RGUARD_CLASS_PRECISE);
}

/* An exception of the language: the program goes on elsewhere. */
static void goes_elsewhere(int sig, siginfo_t *si, void *context)
{
    ucontext_t *uc = context;
    (void)sig;
    (void)si;
    calls++;
#if defined(__x86_64__)
    uc->uc_mcontext.gregs[REG_RIP] = uc->uc_mcontext.gregs[REG_RBX];
#elif defined(__aarch64__)
    uc->uc_mcontext.pc += 4;
#endif
}

static void child_goes_elsewhere(void)
{
    struct rguard_violation v;
    open_with(goes_elsewhere);
    set_handler(SIGFPE, goes_elsewhere, 0);
    for (int i = 0; i < 100; i++) {
#if defined(__x86_64__)
        __asm__ volatile("lea 1f(%%rip), %%rbx\n\tmovb $0, 8\n1:" : : : "rbx", "memory");
#elif defined(__aarch64__)
        __asm__ volatile("strb wzr, [%0]" : : "r"((uintptr_t)8) : "memory");
#endif
    }
    CHECK(calls == 100);
    CHECK(rguard_violation_next(&v, NULL) == 0);
}

static sigjmp_buf back;

static void jumps(int sig, siginfo_t *si, void *context)
{
    (void)sig;
    (void)si;
    (void)context;
    siglongjmp(back, 1);
}

static void child_jumps(void)
{
    struct rguard_violation v;
    open_with(jumps);
    for (volatile int i = 0; i < 100; i++) {
        if (sigsetjmp(back, 1) == 0) {
            raw_store(missing, 1);
            CHECK(false);
        }
    }
    CHECK(rguard_violation_next(&v, NULL) == 0);
}

TEST(test_what_is_repaired_is_no_fault)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    static void (*const children[])(void) = {child_maps, child_goes_elsewhere, child_jumps};
    for (size_t i = 0; i < sizeof children / sizeof children[0]; i++) {
        int status;
        int n = notices(children[i], &status);
        assert_exits(status, 0);
        assert_int_equal(n, i == 0); /* the one in a window */
    }
}

/* ---- handlers that do not ------------------------------------------------------------------------ */

static void does_nothing(int sig, siginfo_t *si, void *context)
{
    (void)sig;
    (void)si;
    (void)context;
    CHECK(++calls < 10);
}

static void aborts(int sig, siginfo_t *si, void *context)
{
    does_nothing(sig, si, context);
    abort();
}

static void exits(int sig, siginfo_t *si, void *context)
{
    does_nothing(sig, si, context);
    exit(42);
}

static void gives_up(int sig, siginfo_t *si, void *context)
{
    does_nothing(sig, si, context);
    signal(sig, SIG_DFL);
}

static void gives_up_and_raises(int sig, siginfo_t *si, void *context)
{
    gives_up(sig, si, context);
    raise(sig);
}

static void child_nothing(void)
{
    open_with(does_nothing);
    raw_store(missing, 1);
}

static void child_aborts(void)
{
    open_with(aborts);
    raw_store(missing, 1);
}

static void child_exits(void)
{
    open_with(exits);
    raw_store(missing, 1);
}

static void child_gives_up(void)
{
    open_with(gives_up);
    raw_store(missing, 1);
}

static void child_gives_up_and_raises(void)
{
    open_with(gives_up_and_raises);
    raw_store(missing, 1);
}

static void child_jumps_then_aborts(void)
{
    child_jumps();
    abort();
}

TEST(test_what_is_not_repaired_is_noticed)
{
    int status;
    struct rguard_violation v;
    SKIP_UNDER_ASAN(NO_LANDING);
    expect_dead(child_nothing, SIGSEGV, RGUARD_V_WILD);
    expect_dead(child_aborts, SIGABRT, RGUARD_V_WILD);
    expect_dead(child_gives_up, SIGSEGV, RGUARD_V_WILD);
    expect_dead(child_gives_up_and_raises, SIGSEGV, RGUARD_V_WILD);
    expect_dead(child_jumps_then_aborts, SIGABRT, RGUARD_V_SIGNAL);
    assert_int_equal(notices(child_exits, &status), 1);
    assert_exits(status, 42);
    assert_int_equal(rguard_crash_read(crash_path, &v), 0);
    assert_int_equal(v.kind, RGUARD_V_WILD);
}

/* ---- handlers that take their time ---------------------------------------------------------------- */

static void compute(unsigned ms)
{
    struct timespec t;
    clock_t until = clock() + (clock_t)ms * (CLOCKS_PER_SEC / 1000);
    do {
        clock_gettime(CLOCK_MONOTONIC, &t);
    } while (clock() < until);
}

/* As Go does when it was C code that failed. */
static void reports_and_leaves(int sig, siginfo_t *si, void *context)
{
    does_nothing(sig, si, context);
    compute(30);
    _exit(42);
}

static void reports_and_aborts(int sig, siginfo_t *si, void *context)
{
    does_nothing(sig, si, context);
    compute(30);
    abort();
}

static void child_reports_and_leaves(void)
{
    open_with(reports_and_leaves);
    raw_store(missing, 1);
}

static void child_reports_and_aborts(void)
{
    open_with(reports_and_aborts);
    raw_store(missing, 1);
}

static void waits_and_maps(int sig, siginfo_t *si, void *context)
{
    usleep(5000); /* for a processor, a lock */
    maps_it(sig, si, context);
}

static void child_waits(void)
{
    open_with(waits_and_maps);
    raw_store(missing, 1);
    compute(30);
}

static void child_computes_after_a_jump(void)
{
    open_with(jumps);
    if (sigsetjmp(back, 1) == 0) {
        raw_store(missing, 1);
    }
    compute(30);
}

TEST(test_a_crash_report_is_not_a_repair)
{
    int status;
    SKIP_UNDER_ASAN(NO_LANDING);
    assert_int_equal(notices(child_reports_and_leaves, &status), 1);
    assert_exits(status, 42);
    expect_dead(child_reports_and_aborts, SIGABRT, RGUARD_V_WILD);
    assert_int_equal(notices(child_waits, &status), 0);
    assert_exits(status, 0);
    assert_int_equal(notices(child_computes_after_a_jump, &status), 0);
    assert_exits(status, 0);
}

/* ---- faults that are nobody else's ---------------------------------------------------------------- */

static void leaves(int sig, siginfo_t *si, void *context)
{
    (void)sig;
    (void)si;
    (void)context;
    _exit(42);
}

static void child_hits_an_arena(void)
{
    open_with(leaves);
    raw_store(object + 64, 1);
}

static void child_raises(void)
{
    open_with(leaves);
    raise(SIGSEGV);
}

/* It may be interrupted by its own signal, and so end the process before it returns. */
static void child_not_deferred(void)
{
    set_handler(SIGSEGV, leaves, SA_NODEFER);
    open_all();
    CHECK(rguard_guard_hook_add(tell, NULL) == 0);
    raw_store((uint8_t *)8, 1);
}

TEST(test_other_faults_are_noticed_first)
{
    SKIP_UNDER_ASAN(NO_LANDING);
    static void (*const children[])(void) = {child_hits_an_arena, child_raises, child_not_deferred};
    for (size_t i = 0; i < sizeof children / sizeof children[0]; i++) {
        int status;
        assert_int_equal(notices(children[i], &status), 1);
        assert_exits(status, 42);
    }
}

int main(void)
{
    return run_all_tests(setup, teardown);
}
