/* SPDX-License-Identifier: Apache-2.0 */
/* A read of a guard page raises SIGSEGV, and the program is to go on after it. That would fail in a
 * program that has a handler of its own, which takes the signal for a crash, and on a thread that
 * blocks all signals, where the kernel ends the process. So the functions that set either are
 * wrapped:
 *
 *     kernel --> the heap's handler --> the program's handler, or the default action
 *
 * The program sees its own action. The kernel has that action's mask and flags, so the
 * program's handler runs as it would without the heap. A replica's handler counts as the program's.
 * Any other may end the process in silence, so a fault at a guard of the heap is reported before it.
 *
 * Invariant: no mask that the program sets through these functions blocks SIGSEGV, except that of its
 * own handler of SIGSEGV. */
#include "guard/fault/fault.h"
#include "guard/heap/sample.h"

#include <errno.h>
#include <ucontext.h>
#include <unistd.h>

/* This is the program's action for SIGSEGV. */
static struct sigaction theirs;
/* The process with this id has the heap's handler. The child of a vfork() shares `theirs` with its
 * parent, and so must not change it. */
static pid_t installed_in;
/* A replica's handler has exactly these flags (guard/fault/handlers.c). */
#define TRAP_FLAGS (SA_ONSTACK | SA_SIGINFO | SA_NODEFER)

static void on_fault(int signo, siginfo_t *info, void *context);

/* Makes @act the program's action, and has the kernel call the heap's handler in its place. */
static int install(const struct sigaction *act)
{
    struct sigaction ours = *act;
    if (act->sa_handler == SIG_DFL || act->sa_handler == SIG_IGN) {
        ours.sa_flags = SA_ONSTACK | SA_RESTART;
    }
    ours.sa_sigaction = on_fault;
    ours.sa_flags = (ours.sa_flags | SA_SIGINFO) & (int)~SA_RESETHAND;
    theirs.sa_mask = act->sa_mask;
    RGUARD__STORE(theirs.sa_flags, act->sa_flags);
    RGUARD__STORE(theirs.sa_sigaction, act->sa_sigaction);
    return RGUARD__NEXT(sigaction)(SIGSEGV, &ours, NULL);
}

/* This stands for the default action until the program sets one. A runtime such as Go's passes a fault
 * in C code on to the handler that it has found, but dies on the spot if it has found none, before a
 * replica can restart the process. SA_NODEFER tells a replica that this handler repairs nothing. */
static void end_process(int signo, siginfo_t *info, void *context)
{
    rguard__default_action(signo, rguard__signal_read(signo, info, context).sent);
}

void rguard__heap_catch_faults(void)
{
    struct sigaction act;
    sigset_t segv;
    installed_in = getpid();
    if (RGUARD__NEXT(sigaction)(SIGSEGV, NULL, &act) == 0 && act.sa_sigaction != on_fault) {
        const struct sigaction ending = {.sa_sigaction = end_process, .sa_flags = TRAP_FLAGS};
        (void)install(act.sa_handler == SIG_DFL ? &ending : &act);
    }
    sigemptyset(&segv);
    sigaddset(&segv, SIGSEGV);
    (void)RGUARD__NEXT(pthread_sigmask)(SIG_UNBLOCK, &segv, NULL);
}

/* Returns true if the next handler is that of a replica, which hands over before it reports. */
static bool goes_to_replica(void)
{
    return RGUARD__LOAD(rguard__heap_on_fatal) != NULL &&
           RGUARD__LOAD(theirs.sa_flags) == TRAP_FLAGS &&
           RGUARD__LOAD(theirs.sa_sigaction) != end_process && sigisemptyset(&theirs.sa_mask);
}

#if defined(__x86_64__)
/* qemu-user 7.2 starts a handler on a stack that is not aligned. */
__attribute__((force_align_arg_pointer))
#endif
static void
on_fault(int signo, siginfo_t *info, void *context)
{
    const int saved_errno = errno;
    const struct rguard__signal s = rguard__signal_read(signo, info, context);
    if (rguard__unwinder_exit != NULL && !s.sent) {
        (void)RGUARD__NEXT(pthread_sigmask)(SIG_SETMASK, &((ucontext_t *)context)->uc_sigmask,
                                            NULL);
        _longjmp(*rguard__unwinder_exit, 1);
    }
    const bool survived = s.located && rguard__heap_survives_fault(&s);
    const struct sigaction act = {.sa_sigaction = RGUARD__LOAD(theirs.sa_sigaction)};
    errno = saved_errno;
    if (survived || (act.sa_handler == SIG_IGN && s.sent)) {
        return;
    }
    if (s.located && !goes_to_replica()) {
        rguard__heap_report_fault(&s);
        errno = saved_errno;
    }
    if (act.sa_handler == SIG_DFL || act.sa_handler == SIG_IGN) {
        installed_in = 0;
        rguard__default_action(signo, s.sent);
        return;
    }
    if (((unsigned)RGUARD__LOAD(theirs.sa_flags) & SA_RESETHAND) != 0) {
        RGUARD__STORE(theirs.sa_handler, SIG_DFL);
    }
    act.sa_sigaction(signo, info, context); /* A handler without SA_SIGINFO ignores the last two. */
}

/* ---- what the program calls ------------------------------------------------------------------ */

static bool is_caught(int signo)
{
    return signo == SIGSEGV && installed_in == getpid();
}

RGUARD__WRAPPER int sigaction(int signo, const struct sigaction *act, struct sigaction *old)
{
    if (!is_caught(signo)) {
        struct sigaction sparing;
        if (act != NULL && installed_in != 0) {
            sparing = *act;
            sigdelset(&sparing.sa_mask, SIGSEGV);
            act = &sparing;
        }
        const int rv = RGUARD__NEXT(sigaction)(signo, act, old);
        if (rv == 0 && old != NULL && old->sa_sigaction == on_fault) {
            *old = theirs;
        }
        return rv;
    }
    const struct sigaction before = theirs;
    const int rv = act != NULL ? install(act) : 0;
    if (rv == 0 && old != NULL) {
        *old = before;
    }
    return rv;
}

static sighandler_t set_handler(sighandler_t handler, unsigned flags)
{
    const sighandler_t before = theirs.sa_handler;
    return install(&(struct sigaction){.sa_handler = handler, .sa_flags = (int)flags}) == 0
               ? before
               : SIG_ERR;
}

RGUARD__WRAPPER sighandler_t signal(int signo, sighandler_t handler)
{
    return is_caught(signo) && handler != SIG_ERR ? set_handler(handler, SA_RESTART)
                                                  : RGUARD__NEXT(signal)(signo, handler);
}

/* A program that is compiled as strict ISO C calls this for signal(). */
RGUARD__WRAPPER sighandler_t __sysv_signal(int signo, sighandler_t handler)
{
    return is_caught(signo) && handler != SIG_ERR ? set_handler(handler, SA_RESETHAND | SA_NODEFER)
                                                  : RGUARD__NEXT(__sysv_signal)(signo, handler);
}

/* Returns the mask @set, or a copy of it in *@copy by which SIGSEGV does not get blocked. */
static const sigset_t *sparing_faults(int how, const sigset_t *set, sigset_t *copy)
{
    if (installed_in == 0 || set == NULL || how == SIG_UNBLOCK || sigismember(set, SIGSEGV) != 1) {
        return set;
    }
    *copy = *set;
    sigdelset(copy, SIGSEGV);
    return copy;
}

RGUARD__WRAPPER int pthread_sigmask(int how, const sigset_t *set, sigset_t *old)
{
    sigset_t copy;
    return RGUARD__NEXT(pthread_sigmask)(how, sparing_faults(how, set, &copy), old);
}

RGUARD__WRAPPER int sigprocmask(int how, const sigset_t *set, sigset_t *old)
{
    sigset_t copy;
    return RGUARD__NEXT(sigprocmask)(how, sparing_faults(how, set, &copy), old);
}
