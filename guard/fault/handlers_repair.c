/* SPDX-License-Identifier: Apache-2.0 */
/* Some runtimes (a JVM, Go) cause and repair faults as part of their normal work. So a fault
 * outside a running window, at an address in no arena, first goes to the program's own handler:
 *
 *     handler --> jumps away, or returns and the program goes on -----------> repaired
 *       |
 *       +-------> returns, and the same fault recurs; restores the default
 *                 action; calls abort() or exit(); or times out ------------> FATAL
 *
 * Invariant: a fault that was not repaired is reported before it can end the process. There are two
 * exceptions: the handler calls _exit(), or it faults itself while that signal is blocked. */
#include "guard/fault/fault.h"

#include <errno.h>
#include <linux/futex.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <ucontext.h>
#include <unistd.h>

/* Each time the program's handler returns without a visible repair, the fault's failure score
 * grows: by SCORE_ACCESSIBLE if the address is accessible, and by SCORE_INACCESSIBLE if it is
 * not. */
#define SCORE_ACCESSIBLE   1u
#define SCORE_INACCESSIBLE 8u
/* The fault is fatal once consecutive faults at one pc and address have added up to this failure
 * score. */
#define SCORE_LIMIT 16u

#if defined(__x86_64__)
#define REGISTERS(uc) ((uc)->uc_mcontext.gregs)
#define REGISTERS_LEN sizeof(((ucontext_t *)0)->uc_mcontext.gregs)
#elif defined(__aarch64__)
#define REGISTERS(uc) (&(uc)->uc_mcontext)
#define REGISTERS_LEN offsetof(mcontext_t, __reserved)
#endif

static RGUARD__PER_THREAD struct
{
    /* This is the fault that the program's handler is trying to repair on this thread, or NULL. */
    struct rguard_violation *v;
    /* This is the frame pointer at the fault. */
    uintptr_t fp;
    /* This is the timeout of the attempt, or NULL. */
    struct rguard__attempt *timed;
} attempt;

static RGUARD__PER_THREAD struct
{
    uintptr_t pc, address;
    uint32_t score;
} failures;

/* With SA_SIGINFO, the handler learns where the fault was. Without SA_NODEFER, a signal that it
 * raises to end the process stays blocked until it has returned to the trap. */
bool rguard__can_repair(const struct sigaction *act)
{
    return (act->sa_flags & (SA_SIGINFO | SA_NODEFER)) == SA_SIGINFO;
}

/* Returns true if the @access at @address would succeed now. futex(2) tries it without faulting: it
 * compares the word there, or adds 0 to it, and fails with EFAULT where the program would fault. */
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

/* Returns true if the handler has uninstalled the trap, so that the next fault would end the
 * process unreported. */
static bool gave_up(int sig)
{
    struct sigaction now;
    return sigaction(sig, NULL, &now) != 0 || !rguard__is_handler(&now);
}

/* Calls the previous handler with the signal mask that the kernel would have given it. The trap's
 * own return restores the mask. */
static void call_previous(const struct rguard__signal *s)
{
    const struct sigaction *act = rguard__previous(s->signo);
    sigset_t mask = act->sa_mask;
    if ((act->sa_flags & SA_NODEFER) == 0) {
        sigaddset(&mask, s->signo);
    }
    sigaddset(&mask, RGUARD__MARKER_SIGNAL);
    pthread_sigmask(SIG_BLOCK, &mask, NULL);
    rguard__chain(s);
    rguard__pkru_restore(s->context);
}

/* Calls the previous handler, and returns true if the program should continue. A repair shows as
 * changed registers, or as a page that has become accessible. */
static bool repairs(const struct rguard__signal *s, const struct rguard_violation *v)
{
    const ucontext_t *uc = s->context;
    uint8_t before[REGISTERS_LEN];
    bool was_usable = usable(v->address, v->access);
    if (failures.pc != v->pc || failures.address != v->address) {
        failures.score = 0;
    }
    memcpy(before, REGISTERS(uc), sizeof before);
    call_previous(s);
    if (gave_up(s->signo)) {
        return false;
    }
    bool is_usable = usable(v->address, v->access);
    if (memcmp(before, REGISTERS(uc), sizeof before) != 0 || (is_usable && !was_usable)) {
        failures.score = 0;
        return true;
    }
    failures.pc = v->pc;
    failures.address = v->address;
    failures.score += is_usable ? SCORE_ACCESSIBLE : SCORE_INACCESSIBLE;
    return failures.score < SCORE_LIMIT;
}

bool rguard__repair_try(const struct rguard__signal *s, struct rguard_violation *v)
{
    const ucontext_t *uc = s->context;
    bool can_time = sigismember(&uc->uc_sigmask, RGUARD__MARKER_SIGNAL) == 0;
    attempt.v = v;
    attempt.fp = s->fp;
    attempt.timed = can_time ? rguard__timeout_begin(v, s->fp) : NULL;
    bool repaired = repairs(s, v);
    if (repaired) {
        rguard__repair_forget();
    } else {
        rguard__repair_failed(s->signo);
    }
    rguard__thread.in_handler = 0;
    return repaired;
}

void rguard__repair_forget(void)
{
    if (attempt.v != NULL) {
        (void)rguard__timeout_end(attempt.timed, rguard__thread.tid);
        attempt.v = NULL;
    }
}

void rguard__repair_failed(int signo)
{
    struct rguard_violation *v = attempt.v;
    attempt.v = NULL;
    if (v != NULL && rguard__timeout_end(attempt.timed, rguard__thread.tid)) {
        rguard__thread.in_handler = 1;
        rguard__fatal(v, signo, attempt.fp);
    }
}

void rguard__repair_exits(void)
{
    if (attempt.v != NULL && rguard__inside_handler((uintptr_t)__builtin_frame_address(0))) {
        rguard__repair_failed(attempt.v->signo);
    }
}

void rguard__repair_hook_exit(void)
{
    static bool registered;
    registered = registered || atexit(rguard__repair_exits) == 0;
}
