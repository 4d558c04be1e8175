/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_FAULT_H
#define RGUARD_GUARD_FAULT_H

/* fault: from a signal to a window that is rewound, or to the end of the process. trap.c tells the
 * story; the other files answer its questions.
 *
 * Everything here is signal-safe, but for the last section. */
#include "guard/window/window.h"

#pragma GCC visibility push(hidden)

/* ---- context.c: what the kernel says --------------------------------------------------------- */

/* One delivery of a signal. */
struct rguard__signal
{
    int signo;
    siginfo_t *info;
    void *context;
    uintptr_t pc, sp, fp; /* of the code that was interrupted */
    uint32_t access;      /* enum rguard_access */
    bool located;         /* an instruction faulted, and the kernel says where */
    bool sent;            /* no instruction will raise it again */
};

struct rguard__signal rguard__signal_read(int signo, siginfo_t *info, void *context);

/* Where the interrupted function returns to, if it has no frame. */
uintptr_t rguard__leaf_caller(const struct rguard__signal *s);

/* Whether SIGTRAP follows each instruction of the interrupted code. On arm64 it never does. */
void rguard__single_step(const struct rguard__signal *s, bool on);

/* ---- trap.c, attribute.c --------------------------------------------------------------------- */

struct rguard__trap_options
{
    bool share_signals;
    uint32_t off; /* enum rguard__off */
};
extern struct rguard__trap_options rguard__trap_options;

/* The handler. */
void rguard__trap(int signo, siginfo_t *info, void *context);

/* That for single steps, in strict mode. */
void rguard__trap_step(int signo, siginfo_t *info, void *context);

/* Gives @v the kind, the provisional class and the arena that go with its address and access. */
void rguard__attribute(struct rguard_violation *v, int signo);

/* Is a fault at @address, which is no arena's, the end of this thread's stack? */
bool rguard__is_stack_overflow(uintptr_t address, uintptr_t sp);

/* ---- handlers.c: those of the program -------------------------------------------------------- */

/* What the program had for @signo before ours. */
const struct sigaction *rguard__previous(int signo);

/* What it had before that one, if that one calls ours. */
const struct sigaction *rguard__original(int signo);

/* Neither SIG_DFL nor SIG_IGN? */
bool rguard__is_handler(const struct sigaction *act);

/* Hands @s to the previous handler, or to the deepest; to the kernel where there is none. */
void rguard__chain(const struct rguard__signal *s);
void rguard__chain_original(const struct rguard__signal *s);

/* Is @s what we have handed on, and now get back? */
bool rguard__called_back(const struct rguard__signal *s);

/* Does code with the stack pointer @sp run in our handler, a hook, or a handler that we called? */
bool rguard__inside_handler(uintptr_t sp);

/* ---- handlers_repair.c: one that may repair the fault ---------------------------------------- */

bool rguard__can_repair(const struct sigaction *act);

/* Asks the previous handler. True: the program goes on. False: @v was reported as fatal. */
bool rguard__repair_try(const struct rguard__signal *s, struct rguard_violation *v);

/* How it ends for a handler that this thread has asked, if there is one: the fault counts and is
 * reported, or it is forgotten. */
void rguard__repair_failed(int signo);
void rguard__repair_forget(void);

/* ---- handlers_timeout.c: one that takes too long --------------------------------------------- */

#define RGUARD__MARKER_SIGNAL 64 /* is blocked while a handler is asked, and otherwise of no use */

/* A handler is asked for @v. NULL: nobody watches. */
struct rguard__attempt *rguard__timeout_begin(const struct rguard_violation *v, uintptr_t fp);

/* It is done. False: it has taken so long that the watcher has reported the fault. */
bool rguard__timeout_end(struct rguard__attempt *p, uint32_t tid);

/* ---- never in a signal handler --------------------------------------------------------------- */

typedef void rguard__handler(int signo, siginfo_t *info, void *context);

/* 0, -errno, or RGUARD_ENOTSUP when another runtime keeps SIGSEGV. */
int rguard__handlers_install(rguard__handler *handler);
void rguard__handlers_remove(void);

/* Can SIGSEGV be made ours? ASan's handle_segv=2 silently refuses. */
bool rguard__handlers_own_segv(rguard__handler *handler);

void rguard__timeout_thread_start(void);
void rguard__timeout_thread_stop(void);

/* Sees to it that exit() in a handler that was asked is noticed. */
void rguard__repair_hook_exit(void);

/* Has ASan's reports made into violations, in its builds. */
void rguard__asan_listen(void);

/* Does the program run with keep_signals? */
bool rguard__trap_declined(void);

#pragma GCC visibility pop

#endif
