/* SPDX-License-Identifier: Apache-2.0 */
/* The signals of faults: our handler, and those that the program had before or has put above it.
 *
 *     outside a running window, at nobody's address, and the program had a handler that can repair:
 *
 *     fault --> asked --> jumps away, or returns and the program goes on -----------> no fault
 *                 |
 *                 +-----> returns, and the same happens again; gives its signal back
 *                         to the kernel; calls abort() or exit() -------------------> counts
 *     any other fault --------------------------------------------------------------> counts, then it is called
 *
 * Runtimes (a JVM, Go) take faults as part of their work. Can repair: who is told where it was (SA_SIGINFO),
 * and has its signal blocked meanwhile, so that one that it sends to end the process waits until it is back.
 *
 * Invariant: what counts is reported before the process can end of it. Out of reach are an _exit() by the
 * handler, and a fault of its own while it has that signal blocked.
 *
 * Reached by the handler in trap.c, whose list of calls holds here, too; and futex, pthread_sigmask. */
#include "guard/guard_internal.h"

#include <errno.h>
#include <linux/futex.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <ucontext.h>
#include <unistd.h>

#if defined(__aarch64__) /* __builtin_trap() is a breakpoint there, which repeats as a fault does */
static const int signals[] = {SIGSEGV, SIGBUS, SIGILL, SIGFPE, SIGABRT, SIGTRAP};
#else
static const int signals[] = {SIGSEGV, SIGBUS, SIGILL, SIGFPE, SIGABRT};
#endif
#define N_SIGNALS (sizeof signals / sizeof signals[0])

static struct sigaction previous[N_SIGNALS]; /* called after us */
/* A handler that the program put above ours goes on calling it after an uninstall, and the next install
 * makes it `previous`. When it calls us for the fault that we called it for, the one that was there
 * before both of us is next. */
static struct sigaction deepest[N_SIGNALS];
static bool buried[N_SIGNALS];
static void (*ours)(int, siginfo_t *, void *);

static int slot_of(int sig)
{
    for (unsigned i = 0; i < N_SIGNALS; i++) {
        if (signals[i] == sig) {
            return (int)i;
        }
    }
    return 0;
}

/* ---- whom to call ---------------------------------------------------------------------------- */

/* Faults repeat by themselves on return and die at the true instruction; a signal that was sent
 * must be sent again. */
void rguard__default_action(int sig, bool sent)
{
    struct sigaction act;
    memset(&act, 0, sizeof act);
    act.sa_handler = SIG_DFL;
    sigaction(sig, &act, NULL);
    if (sent) {
        syscall(SYS_tgkill, getpid(), gettid(), sig);
    }
}

static bool is_handler(const struct sigaction *act)
{
    return (act->sa_flags & SA_SIGINFO) != 0 ||
           (act->sa_handler != SIG_DFL && act->sa_handler != SIG_IGN);
}

static void hand_to(const struct sigaction *old, int sig, siginfo_t *si, void *context, bool sent)
{
    if (!is_handler(old)) {
        rguard__default_action(sig, sent);
    } else if ((old->sa_flags & SA_SIGINFO) != 0) {
        old->sa_sigaction(sig, si, context);
    } else {
        old->sa_handler(sig);
    }
}

bool rguard__ignored(int sig)
{
    return previous[slot_of(sig)].sa_handler == SIG_IGN;
}

void rguard__chain(int sig, siginfo_t *si, void *context, bool sent)
{
    struct rguard__thread *t = rguard__self();
    t->chained_for = context;
    t->chained_at = (uintptr_t)__builtin_frame_address(0);
    hand_to(&previous[slot_of(sig)], sig, si, context, sent);
    t->chained_at = 0;
}

bool rguard__called_back(const void *context)
{
    const struct rguard__thread *t = rguard__self();
    return context == t->chained_for && (uintptr_t)__builtin_frame_address(0) < t->chained_at;
}

void rguard__chain_back(int sig, siginfo_t *si, void *context, bool sent)
{
    hand_to(&deepest[slot_of(sig)], sig, si, context, sent);
}

/* ---- a handler that may repair --------------------------------------------------------------- */

#define UNCLEAR 1u  /* it returned, and nothing is to be seen of what it did */
#define NOTHING 8u  /* nor can the page be used */
#define ENOUGH  16u /* at the same place, one after the other */

#if defined(__x86_64__)
#define REGISTERS(uc) ((uc)->uc_mcontext.gregs)
#define REGISTERS_LEN sizeof(((ucontext_t *)0)->uc_mcontext.gregs)
#elif defined(__aarch64__)
#define REGISTERS(uc) (&(uc)->uc_mcontext)
#define REGISTERS_LEN offsetof(mcontext_t, __reserved)
#endif

/* Can the program do at @address what it was about to? The kernel tries: it compares a word there, or adds 0
 * to it, and says EFAULT where the program would fault. */
static bool usable(uintptr_t address, uint32_t access)
{
    static const struct timespec at_once = {0, 0};
    uint32_t own = 0;
    uintptr_t word = address & ~(uintptr_t)3;
    long rv = access == RGUARD_ACCESS_WRITE
                  ? syscall(SYS_futex, &own, FUTEX_WAKE_OP | FUTEX_PRIVATE_FLAG, 0, 0, word,
                            FUTEX_OP(FUTEX_OP_ADD, 0, FUTEX_OP_CMP_LT, -2048))
                  : syscall(SYS_futex, word, FUTEX_WAIT | FUTEX_PRIVATE_FLAG, 0, &at_once, NULL, 0);
    return rv >= 0 || errno != EFAULT;
}

/* The kernel would end the process the next time, and ask nobody. */
static bool gave_up(int sig)
{
    struct sigaction now;
    return sigaction(sig, NULL, &now) != 0 || !is_handler(&now);
}

bool rguard__may_repair(int sig, bool back)
{
    const struct sigaction *act = back ? &deepest[slot_of(sig)] : &previous[slot_of(sig)];
    return (act->sa_flags & (SA_SIGINFO | SA_NODEFER)) == SA_SIGINFO;
}

bool rguard__handled(int sig)
{
    return is_handler(&previous[slot_of(sig)]);
}

bool rguard__repaired(int sig, siginfo_t *si, void *context, const struct rguard_violation *v)
{
    struct rguard__thread *t = rguard__self();
    ucontext_t *uc = context;
    uint8_t before[REGISTERS_LEN];
    const struct sigaction *old = &previous[slot_of(sig)];
    sigset_t mask = old->sa_mask;
    bool was_usable = usable(v->address, v->access);
    if (t->doubt_pc != v->pc || t->doubt_address != v->address) {
        t->doubt = 0;
    }
    memcpy(before, REGISTERS(uc), sizeof before);
    if ((old->sa_flags & SA_NODEFER) == 0) {
        sigaddset(&mask, sig);
    }
    sigaddset(&mask, RGUARD__ASKED_SIGNAL);
    pthread_sigmask(SIG_BLOCK, &mask, NULL); /* as the kernel would have; ended by our own return */
    rguard__chain(sig, si, context, false);
    rguard__rights_resume(context);
    if (gave_up(sig)) {
        return false;
    }
    bool is_usable = usable(v->address, v->access);
    if (memcmp(before, REGISTERS(uc), sizeof before) != 0 || (is_usable && !was_usable)) {
        t->doubt = 0;
        return true;
    }
    t->doubt_pc = v->pc;
    t->doubt_address = v->address;
    t->doubt += is_usable ? UNCLEAR : NOTHING;
    return t->doubt < ENOUGH;
}

/* ---- install, remove ------------------------------------------------------------------------- */

static void handler_of(struct sigaction *act)
{
    memset(act, 0, sizeof *act);
    act->sa_sigaction = ours;
    act->sa_flags = SA_ONSTACK | SA_SIGINFO | SA_NODEFER;
    sigemptyset(&act->sa_mask);
}

static bool is_ours(int sig)
{
    struct sigaction act;
    return sigaction(sig, NULL, &act) == 0 && (act.sa_flags & SA_SIGINFO) != 0 &&
           act.sa_sigaction == ours;
}

bool rguard__handlers_own_segv(void (*handler)(int, siginfo_t *, void *))
{
    ours = handler;
    if (is_ours(SIGSEGV)) {
        return true;
    }
    struct sigaction act;
    struct sigaction old;
    handler_of(&act);
    if (sigaction(SIGSEGV, &act, &old) != 0) {
        return false;
    }
    bool took = is_ours(SIGSEGV);
    sigaction(SIGSEGV, &old, NULL);
    return took;
}

static void uninstall(unsigned n)
{
    while (n-- > 0) {
        if (is_ours(signals[n])) {
            sigaction(signals[n], &previous[n], NULL);
        } else {
            buried[n] = true; /* somebody above us keeps it, and chains to us */
        }
    }
}

void rguard__handlers_remove(void)
{
    uninstall(N_SIGNALS);
}

int rguard__handlers_install(void (*handler)(int, siginfo_t *, void *))
{
    struct sigaction act;
    ours = handler;
    handler_of(&act);
    for (unsigned i = 0; i < N_SIGNALS; i++) {
        if (is_ours(signals[i])) {
            continue; /* left behind by an uninstall below another handler */
        }
        if (sigaction(signals[i], &act, &previous[i]) != 0) {
            int rv = -errno;
            uninstall(i);
            return rv;
        }
        if (!buried[i]) {
            deepest[i] = previous[i];
        }
    }
    if (!is_ours(SIGSEGV)) {
        uninstall(N_SIGNALS);
        return RGUARD_ENOTSUP;
    }
    return 0;
}

/* A fault that is blocked ends the process at once, and nobody is called. abort() sees to SIGABRT. */
void rguard__unblock_faults(void)
{
    sigset_t faults;
    sigemptyset(&faults);
    for (unsigned i = 0; i < N_SIGNALS; i++) {
        if (signals[i] != SIGABRT) {
            sigaddset(&faults, signals[i]);
        }
    }
    pthread_sigmask(SIG_UNBLOCK, &faults, NULL);
}
