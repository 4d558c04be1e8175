/* SPDX-License-Identifier: Apache-2.0 */
/* Child processes that do the risky or slow work of a report: unwinding a stack that may be
 * smashed, and running addr2line(1).
 *
 *     the program --> a child, for which it waits --> a detached child, which init reaps
 *
 * Invariant: a child runs with all signals blocked, except those that end it through end_child().
 * So it neither runs a handler of the program nor dumps core. */
#include "guard/violation/child.h"

#include "guard/support/support.h"

#include <errno.h>
#include <pthread.h>
#include <sched.h>
#include <sys/resource.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <sys/wait.h>
#include <unistd.h>

/* These are the exit codes of a child whose function has returned, and of one that was cut short. */
enum { RETURNED = 113, CUT_SHORT = 114 };

/* This is the argument of rt_sigaction(2), on x86-64 and arm64 alike. */
struct kernel_action
{
    void (*handler)(int signo);
    unsigned long flags;
    void (*restorer)(int signo);
    uint64_t mask;
};
/* x86-64 calls no handler that lacks this flag, even one that never returns. */
#define HAS_RESTORER 0x04000000u

static int child_main(void *child);

/* The child returns from the system call into this very frame, as after vfork(2). It must therefore
 * end here, and keep its own variables in the frame of child_main(). */
RGUARD__RAW __attribute__((noinline)) long rguard__child_start(const struct rguard__child *child)
{
    const uint64_t all = UINT64_MAX;
    uint64_t before = 0;
    RGUARD__SYSCALL(SYS_rt_sigprocmask, SIG_SETMASK, &all, &before, sizeof all);
    const long pid = RGUARD__SYSCALL(SYS_clone, CLONE_VM | CLONE_VFORK);
    if (pid == 0) {
        RGUARD__SYSCALL(SYS_exit_group, child_main((void *)(uintptr_t)child));
    }
    RGUARD__SYSCALL(SYS_rt_sigprocmask, SIG_SETMASK, &before, NULL, sizeof all);
    return pid;
}

void rguard__child_wait(long pid)
{
    while (RGUARD__SYSCALL(SYS_wait4, pid, NULL, __WALL) == -EINTR) {
    }
}

bool rguard__child_run(const struct rguard__child *child)
{
    const long pid = rguard__child_start(child);
    if (pid > 0) {
        rguard__child_wait(pid);
    }
    return pid > 0;
}

/* If the program is process 1, an orphan would come back to it as an ordinary child. CLONE_PARENT
 * makes it a child without an exit signal instead, which reap_detached() can tell from the
 * program's own. */
bool rguard__child_detach(struct rguard__child *child, void *stack_top)
{
    const int parent = RGUARD__SYSCALL(SYS_getppid) == 1 ? CLONE_PARENT : 0;
    /* Valgrind and the sanitizers cannot follow a process that shares their memory. */
    if (RGUARD__ASAN || RGUARD__TSAN || rguard__valgrind) {
        return false;
    }
    return clone(child_main, stack_top, CLONE_VM | parent, child) > 0;
}

void rguard__child_close_above_stderr(void)
{
    struct rlimit limit = {0, 0};
    /* Where close_range(2) fails, as on an older kernel, the loop closes each descriptor below the limit. */
    if (RGUARD__SYSCALL(SYS_close_range, STDERR_FILENO + 1, UINT32_MAX) != 0) {
        RGUARD__SYSCALL(SYS_prlimit64, 0, RLIMIT_NOFILE, NULL, &limit);
    }
    for (rlim_t fd = STDERR_FILENO + 1; fd < limit.rlim_cur; fd++) {
        RGUARD__SYSCALL(SYS_close, fd);
    }
}

/* ---- in the child ---------------------------------------------------------------------------- */

static void end_child(int signo)
{
    (void)signo;
    RGUARD__SYSCALL(SYS_exit_group, CUT_SHORT);
}

/* The timer survives an execve(2), so it also ends a program that the child starts. */
RGUARD__RAW __attribute__((noinline)) static int child_main(void *child)
{
    static const int ending[] = {SIGSEGV, SIGBUS, SIGILL, SIGTRAP, SIGABRT, SIGSYS, SIGALRM};
    const struct rguard__child *c = child;
    const struct kernel_action action = {end_child, SA_ONSTACK | HAS_RESTORER, end_child, 0};
    const struct itimerval timer = {.it_value.tv_sec = c->seconds};
    uint64_t blocked = UINT64_MAX;
    for (size_t i = 0; i < sizeof ending / sizeof ending[0]; i++) {
        RGUARD__SYSCALL(SYS_rt_sigaction, ending[i], &action, NULL, sizeof blocked);
        blocked &= ~((uint64_t)1 << (ending[i] - 1));
    }
    RGUARD__SYSCALL(SYS_rt_sigprocmask, SIG_SETMASK, &blocked, NULL, sizeof blocked);
    RGUARD__SYSCALL(SYS_setitimer, ITIMER_REAL, &timer);
    c->fn(c->arg);
    return RETURNED;
}

/* ---- in the next image of process 1 ---------------------------------------------------------- */

/* After restarts in quick succession there are several such children. They are in the process group
 * of the program, which the watchdog has left. */
static void *reap_detached(void *unused)
{
    while (waitpid(0, NULL, (int)__WCLONE) > 0) {
    }
    return unused;
}

/* Nobody else reaps for process 1. If its previous image has left children without an exit signal,
 * a thread waits for them. */
__attribute__((constructor)) static void reap_after_exec(void)
{
    siginfo_t how;
    sigset_t all, before;
    pthread_t thread;
    if (getpid() != 1 ||
        waitid(P_ALL, 0, &how, (int)(WEXITED | WNOHANG | WNOWAIT | __WCLONE)) != 0) {
        return;
    }
    sigfillset(&all);
    pthread_sigmask(SIG_SETMASK, &all, &before);
    if (pthread_create(&thread, NULL, reap_detached, NULL) == 0) {
        pthread_detach(thread);
    }
    pthread_sigmask(SIG_SETMASK, &before, NULL);
}
