/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_FAULT_H
#define RGUARD_GUARD_FAULT_H

/* The fault module handles signals. A fault either rewinds the running window or ends the process.
 * Start reading at trap.c, the signal handler; the other files are its helpers.
 *
 * Everything here is signal-safe, except the last section. */
#include "guard/arena/window/window.h"
#include "guard/mitigation/heap.h"

#pragma GCC visibility push(hidden)

/* ---- context.c: what the kernel says --------------------------------------------------------- */

/* This struct describes one delivery of a signal, in the same way on every architecture. */
struct rguard__signal
{
    int signo;
    siginfo_t *info;
    void *context;
    /* These are the program counter, stack pointer and frame pointer of the interrupted code. */
    uintptr_t pc, sp, fp;
    /* This says whether a read or a write faulted (enum rguard_access). */
    uint32_t access;
    /* True if an instruction faulted and the kernel reports the address. */
    bool located;
    /* True if the signal came from kill(2) or the like and not from a faulting instruction, so that
     * returning from the handler will not raise it again. */
    bool sent;
};

/* Decodes the three arguments of a signal handler. */
struct rguard__signal rguard__signal_read(int signo, siginfo_t *info, void *context);

/* Returns the return address of the interrupted function, assuming that it has no stack frame. */
uintptr_t rguard__leaf_caller(const struct rguard__signal *s);

/* Turns single-stepping on or off for the interrupted code, which then raises SIGTRAP after each
 * instruction. It does nothing on arm64. */
void rguard__single_step(const struct rguard__signal *s, bool on);

/* ---- trap.c, attribute.c --------------------------------------------------------------------- */

struct rguard__trap_options
{
    /* True if any rguard_guard_init() asked for share_signals. */
    bool share_signals;
    /* This is the guarded heap, or NULL. */
    const struct rguard__heap *heap;
    /* The library that implements malloc() is mapped from the first of these addresses to the
     * second. */
    uintptr_t malloc_from, malloc_to;
    /* These enum rguard__off bits name the detectors that a test has turned off. */
    uint32_t off;
};
extern struct rguard__trap_options rguard__trap_options;

/* This is the trap: the library's handler for all fault signals. */
void rguard__trap(int signo, siginfo_t *info, void *context);

/* Handles the SIGTRAP that follows a single-stepped store in strict mode. */
void rguard__trap_step(int signo, siginfo_t *info, void *context);

/* Classifies a fault: sets the kind, the provisional class and the arena of @v from @signo,
 * v->address and v->access. */
void rguard__attribute(struct rguard_violation *v, int signo);

/* Returns true if a fault at @address, which is in no arena, is an overflow of this thread's
 * stack. */
bool rguard__is_stack_overflow(uintptr_t address, uintptr_t sp);

/* ---- handlers.c: the program's own signal handlers ------------------------------------------- */

/* Returns the "previous" action: the one that the program had for @signo when the library's handler
 * (the trap) was last installed. */
const struct sigaction *rguard__previous(int signo);

/* Returns the "original" action: the one for @signo from before the library's handler (the trap)
 * was first installed. It differs from rguard__previous() only if the program put a handler on top
 * of the trap that chains back to it. */
const struct sigaction *rguard__original(int signo);

/* Returns true if @act is a function, and neither SIG_DFL nor SIG_IGN. */
bool rguard__is_handler(const struct sigaction *act);

/* Passes the signal @s to the program's handler, rguard__previous(), or to the default action if
 * there is none. */
void rguard__chain(const struct rguard__signal *s);

/* Passes the signal @s to the program's earliest handler, rguard__original(), or to the default
 * action if there is none. */
void rguard__chain_original(const struct rguard__signal *s);

/* Returns true if the library's handler has passed the signal @s to the program's, which is now
 * passing it back. */
bool rguard__called_back(const struct rguard__signal *s);

/* Returns true if the code with the stack pointer @sp runs inside the library's signal handler, or
 * in a violation hook or a program's handler that it has called. */
bool rguard__inside_handler(uintptr_t sp);

/* ---- handlers_repair.c: letting the program's handler repair a fault ------------------------- */

/* Returns true if the handler @act could repair a fault: it has SA_SIGINFO, and not SA_NODEFER. */
bool rguard__can_repair(const struct sigaction *act);

/* Lets the program's own signal handler try to repair the fault @s, as a JVM's does. Returns true
 * if the program can continue, and false if the fault's violation @v was reported as fatal. */
bool rguard__repair_try(const struct rguard__signal *s, struct rguard_violation *v);

/* If the program's handler is trying to repair a fault on this thread, ends that attempt and
 * reports the fault as fatal. */
void rguard__repair_failed(int signo);

/* If the program's handler was trying to repair a fault on this thread, ends that attempt without
 * reporting the fault. */
void rguard__repair_forget(void);

/* ---- handlers_timeout.c: a repair that takes too long ---------------------------------------- */

/* This signal is never sent. It is blocked while the program's handler attempts to repair a fault,
 * so that the thread's signal mask shows whether the attempt is still running. */
#define RGUARD__MARKER_SIGNAL 64

/* Starts the timeout for the program's handler, which is about to try to repair the fault @v. @fp
 * is the frame pointer at the fault. Returns NULL if the attempt cannot be timed. */
struct rguard__attempt *rguard__timeout_begin(const struct rguard_violation *v, uintptr_t fp);

/* Stops the timeout @p, which may be NULL, that the thread @tid got from rguard__timeout_begin().
 * Returns false if it has expired, in which case the timeout thread has dealt with the fault. */
bool rguard__timeout_end(struct rguard__attempt *p, uint32_t tid);

/* ---- apply_timeout.c: an apply that does not return ------------------------------------------ */

/* Returns true if this thread has been sent SIGABRT because its apply is overdue. */
bool rguard__apply_timed_out(void);

/* ---- never in a signal handler --------------------------------------------------------------- */

typedef void rguard__handler(int signo, siginfo_t *info, void *context);

/* Installs @handler for all fault signals. Returns 0, -errno, or RGUARD_ENOTSUP if another runtime
 * keeps SIGSEGV. */
int rguard__handlers_install(rguard__handler *handler);

/* Restores the previous handlers, except where the program has since installed another on top. */
void rguard__handlers_remove(void);

/* Returns true if @handler can be installed for SIGSEGV. ASan with handle_segv=2 silently
 * refuses. */
bool rguard__handlers_own_segv(rguard__handler *handler);

/* Starts the thread that times the program's attempts to repair faults, unless it is running. */
void rguard__timeout_thread_start(void);

/* Stops and joins the timeout thread, if this process has started it. */
void rguard__timeout_thread_stop(void);

/* Registers an atexit() function that reports the fault if the program's handler calls exit() while
 * it tries to repair one. */
void rguard__repair_hook_exit(void);
/* This is that function. */
void rguard__repair_exits(void);

/* Withdraws every running apply from its record of kills, because the process exits. */
void rguard__apply_timeout_exits(void);

/* Registers the callback that turns ASan's reports into violations: in ASan builds, and with
 * @always also if only the program is one. */
void rguard__asan_listen(bool always);

/* These two begin and end the timing of the applies of @g. The first returns 0 or -errno. */
struct rguard__apply_guard;
int rguard__apply_timeout_add(struct rguard__apply_guard *g);
void rguard__apply_timeout_remove(struct rguard__apply_guard *g);

/* Returns true if the library was initialized only with keep_signals, so that its signal handler is
 * not installed. */
bool rguard__trap_declined(void);

#pragma GCC visibility pop

#endif
