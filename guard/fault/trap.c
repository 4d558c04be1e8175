/* SPDX-License-Identifier: Apache-2.0 */
/* The trap is the library's signal handler. It asks these questions, in this order:
 *
 *     a thread's first read under a protection key?     let it read
 *     a fault on the way to the end of the process?     on to the next step (violation/fatal.c)
 *     a store in a window that is being examined?       repeat it, if it is declared
 *     sent because an apply is overdue?                 FATAL (apply_timeout.c)
 *     handed back by a handler that we called?          to the original handler
 *     a fault inside a handler or a hook?               to the kernel, or a restart
 *     sent, and the program ignores it or wants it?     as the program says
 *     in a window that may be left by a jump?           hooks, then _longjmp: it is rewound
 *     may the program's own handler repair it?          let it try (handlers_repair.c)
 *     otherwise it is FATAL                             hooks, crash file; restart, or as before
 *
 * Invariant: the handler jumps only into a window that is running on the thread that faulted, while
 * none of this library's code is on that thread's stack above it. In every other case the process
 * restarts, if that is enabled (violation/restart.h). Otherwise it dies the death it would have
 * died without us, with the same signal and a true core: the previous handler is called, or the
 * default action restored and the instruction repeated (handlers.c).
 *
 * Nothing that the handler reaches takes a lock or allocates. Beside hooks, the program's handlers
 * and a CRC back end that was chosen beforehand, this is all that it calls outside the library
 * (tests/lib/signal-safe.py holds the machine code to this list):
 *
 *     calls: _longjmp clock_gettime close getpid gettid memcmp memcpy memset open process_vm_readv
 *     calls: pthread_getcpuclockid pthread_self pthread_sigmask sigaction sigaddset sigismember
 *     calls: _setjmp abort mprotect sigemptyset strcmp syscall timerfd_settime unlink write
 *
 * As process 1, during exit(), or in place of a restart:
 *
 *     calls: _exit
 *
 * For a restart:
 *
 *     calls: chdir execve fcntl fstatat memfd_create pause
 *
 * And for the names of functions, when a process with a replica is ending and its record is written
 * (the unwinder does take a lock, in a program that has registered generated code with it):
 *
 *     calls: _dl_find_object _Unwind_Backtrace _Unwind_GetIPInfo clone secure_getenv strcspn
 *     calls: strlen strrchr strspn */
#include "guard/fault/fault.h"
#include "guard/violation/exit.h"
#include "guard/violation/restart.h"

#include <errno.h>
#include <ucontext.h>
#include <unistd.h>

struct rguard__trap_options rguard__trap_options;

/* ---- signals that are no violation ----------------------------------------------------------- */

/* Handles the first read of a PKEY arena by a thread that is older than its key: grants read
 * access, and returns true. */
static bool granted_read(const struct rguard__signal *s)
{
    if (s->signo != SIGSEGV || s->info->si_code != SEGV_PKUERR || s->access != RGUARD_ACCESS_READ) {
        return false;
    }
    const rguard_arena *a = rguard__arena_at((uintptr_t)s->info->si_addr, RGUARD__PUBLIC);
    return a != NULL && a->seal == RGUARD_SEAL_PKEY && (int)s->info->si_pkey == a->pkey &&
           rguard__pkru_grant_read(s->context, a->pkey);
}

/* Passes a signal that the previous handler has chained back to the trap on to the original
 * handler. */
static void chain_to_original(const struct rguard__signal *s)
{
    if (!rguard__can_repair(rguard__original(s->signo))) {
        rguard__repair_failed(s->signo);
    }
    rguard__thread.in_handler = 0;
    rguard__chain_original(s);
}

/* Returns true if the signal was sent, and the program had set it to SIG_IGN. */
static bool is_ignored(const struct rguard__signal *s)
{
    return s->sent && rguard__previous(s->signo)->sa_handler == SIG_IGN;
}

/* Returns true if the signal comes from abort() in this process. abort() ends the process even if
 * SIGABRT is ignored, so the trap still has to record it. */
static bool is_abort(const struct rguard__signal *s)
{
    return s->signo == SIGABRT && s->info->si_code == SI_TKILL && s->info->si_pid == getpid();
}

/* Returns true if another process has sent the signal, such as an operator who wants a core. */
static bool is_from_outside(const struct rguard__signal *s)
{
    return s->info->si_code <= 0 && s->info->si_pid != getpid();
}

/* Returns true if share_signals is set and the program has a handler for the signal. */
static bool is_shared(const struct rguard__signal *s)
{
    return rguard__trap_options.share_signals && rguard__is_handler(rguard__previous(s->signo));
}

/* ---- violations ------------------------------------------------------------------------------ */

static void describe(const struct rguard__signal *s, struct rguard_violation *v)
{
    memset(v, 0, sizeof *v);
    v->address = s->located ? (uintptr_t)s->info->si_addr : 0;
    v->pc = s->pc;
    v->access = s->access;
    v->signo = s->signo;
    v->si_code = s->info->si_code;
    rguard__violation_now(v);
    rguard__attribute(v, s->signo);
    if (v->kind == RGUARD_V_WILD && v->arena_id == 0 &&
        rguard__is_stack_overflow(v->address, s->sp) &&
        !RGUARD__IS_OFF(rguard__trap_options.off, RGUARD__OFF_STACK)) {
        v->kind = RGUARD_V_STACK_OVERFLOW;
    }
}

/* Returns true if a jump out of @w is wanted for the fault @v. A fault outside the arenas is cured
 * by no rollback, so a jump would only let the caller log it. That is not worth the risk of waiting
 * for ever for a lock of malloc(). */
static bool wants_jump(const rguard_window *w, const struct rguard_violation *v)
{
    const struct rguard__trap_options *o = &rguard__trap_options;
    if (w->jumps == RGUARD__JUMP_NEVER || v->arena_id == RGUARD_HEAP_ARENA_ID ||
        rguard__exit_parks_at_fault()) {
        return false;
    }
    if (w->jumps == RGUARD__JUMP_ALWAYS || v->arena_id != 0) {
        return true;
    }
    return !rguard__restarts() && (v->pc < o->malloc_from || v->pc >= o->malloc_to);
}

/* Returns true if the trap may end the running window by a _longjmp. ASan builds never do. */
static bool may_land(const struct rguard__signal *s, const struct rguard_violation *v)
{
    const rguard_window *w = rguard__running_window();
    return !RGUARD__ASAN && s->located && w != NULL && rguard__thread.in_library == 0 &&
           !RGUARD__IS_OFF(rguard__trap_options.off, RGUARD__OFF_TRAP) && wants_jump(w, v);
}

/* Runs the hooks for @v, takes its backtrace, and jumps out of the running window's body, to the
 * _setjmp() in window.c. */
__attribute__((noreturn)) static void land(const struct rguard__signal *s,
                                           struct rguard_violation *v, int saved_errno)
{
    rguard__detected(v); /* first, so that the backtrace does not delay the handover */
    v->n_frames = rguard__backtrace(v->frames, RGUARD_VIOLATION_FRAMES, s->pc, s->fp, s->sp);
    errno = saved_errno;
    rguard_window *w = rguard__thread.window;
    w->violation = *v;
    w->mode = RGUARD__OPEN;
    rguard__thread.in_handler = 0;
    /* TSan's handler has blocked all signals, and _longjmp() would leave them blocked. */
    if (RGUARD__TSAN) {
        pthread_sigmask(SIG_SETMASK, &((const ucontext_t *)s->context)->uc_sigmask, NULL);
    }
    _longjmp(w->env, 1);
}

/* Returns true if the program's own handler gets a chance to repair the fault. */
static bool may_try_repair(const struct rguard__signal *s, const struct rguard_violation *v)
{
    if (s->sent || rguard__running_window() != NULL) {
        return false;
    }
    return is_shared(s) || (v->arena_id == 0 && rguard__can_repair(rguard__previous(s->signo)));
}

/* Rewinds the running window, lets the program repair the fault, or reports it as fatal. */
static void on_violation(const struct rguard__signal *s, int saved_errno)
{
    struct rguard_violation v;
    rguard__thread.in_handler = 1;
    describe(s, &v);
    if (may_land(s, &v)) {
        land(s, &v, saved_errno);
    }
    if (may_try_repair(s, &v)) {
        rguard__thread.in_handler = 0;
        if (!rguard__repair_try(s, &v)) {
            rguard__default_action(s->signo, s->sent);
        }
        errno = saved_errno;
        return;
    }
    rguard__thread.no_fault = rguard__thread.no_fault || is_from_outside(s);
    rguard__fatal(&v, s->signo, s->fp);
    rguard__thread.no_fault = false;
    rguard__thread.in_handler = 0;
    errno = saved_errno;
    if (!is_ignored(s)) {
        rguard__chain(s);
    }
}

/* Goes down the fatal path with a violation of @kind, without a look at the signal's address. */
__attribute__((noreturn)) static void die_of(const struct rguard__signal *s, uint32_t kind)
{
    struct rguard_violation v;
    memset(&v, 0, sizeof v);
    v.kind = kind;
    v.pc = s->pc;
    rguard__violation_now(&v);
    rguard__die_at(&v, s->fp);
}

/* ---- stores in a window that is being examined (window/examine.c) ---------------------------- */

/* This is the pc of the store that is being single-stepped. */
static RGUARD__PER_THREAD uintptr_t stepping;

/* Ends the window for the undeclared write in @w->violation. That was found while handling the
 * store at @pc, but may concern an earlier store, for which the signal's registers are of no
 * use. */
__attribute__((noreturn)) static void land_undeclared(const rguard_window *w,
                                                      struct rguard__signal s, uintptr_t pc,
                                                      int saved_errno)
{
    struct rguard_violation v = w->violation;
    v.signo = v.pc == pc ? SIGSEGV : 0;
    s.fp = v.pc == pc ? s.fp : 0;
    s.pc = v.pc;
    rguard__thread.in_handler = 1;
    land(&s, &v, saved_errno);
}

static bool in_an_arena(uintptr_t address)
{
    return rguard__arena_at(address, RGUARD__PUBLIC) != NULL ||
           rguard__arena_at(address, RGUARD__HIDDEN) != NULL;
}

/* Handles a store that faulted only because its window is being examined. Returns true if the store
 * may be retried; an undeclared one ends the window. */
static bool granted_store(const struct rguard__signal *s, int saved_errno)
{
    rguard_window *w = rguard__running_window();
    if (w == NULL || w->examination == NULL || s->signo != SIGSEGV || !s->located ||
        s->access == RGUARD_ACCESS_READ || !in_an_arena((uintptr_t)s->info->si_addr)) {
        return false;
    }
    const struct rguard__store store = {(uintptr_t)s->info->si_addr, s->pc, rguard__leaf_caller(s)};
    enum rguard__store_verdict is = rguard__examine_store(w, store);
    if (is == RGUARD__STORE_UNDECLARED) {
        land_undeclared(w, *s, s->pc, saved_errno);
    }
    stepping = s->pc;
    rguard__single_step(s, rguard__strict && is == RGUARD__STORE_NEEDS_REVIEW);
    return is != RGUARD__STORE_FAULT;
}

void rguard__trap_step(int signo, siginfo_t *info, void *context)
{
    const struct rguard__signal s = rguard__signal_read(signo, info, context);
    rguard_window *w = rguard__running_window();
    if (w == NULL || w->examination == NULL || info->si_code != TRAP_TRACE) {
        rguard__default_action(signo, true);
        return;
    }
    if (s.pc == stepping) {
        return; /* one round of a string instruction */
    }
    rguard__pkru_restore(context);
    rguard__single_step(&s, false);
    if (!rguard__examine_review(w)) {
        land_undeclared(w, s, stepping, errno);
    }
}

/* ---- the handler ----------------------------------------------------------------------------- */

void rguard__trap(int signo, siginfo_t *info, void *context)
{
    const int saved_errno = errno;
    const struct rguard__signal s = rguard__signal_read(signo, info, context);
    if (granted_read(&s)) {
        return;
    }
    rguard__pkru_restore(context);
    if (!is_from_outside(&s)) {
        rguard__fatal_skip_step();
    }
    if (granted_store(&s, saved_errno)) {
        return;
    }
    if (is_abort(&s) && rguard__apply_timed_out()) {
        die_of(&s, RGUARD_V_TIMEOUT);
    }
    if (rguard__called_back(&s)) {
        chain_to_original(&s);
        return;
    }
    if (rguard__inside_handler(s.sp)) {
        rguard__repair_failed(signo);
        if (rguard__restarts() && !rguard__thread.no_fault && !s.sent && rguard__restarting == 0) {
            die_of(&s, RGUARD_V_SIGNAL);
        }
        rguard__default_action(signo, s.sent);
        return;
    }
    rguard__repair_forget(); /* a repair attempt that is still open has jumped away */
    if (is_ignored(&s) && !is_abort(&s)) {
        return;
    }
    if (s.sent && is_shared(&s)) {
        rguard__chain(&s);
        errno = saved_errno;
        return;
    }
    on_violation(&s, saved_errno);
}
