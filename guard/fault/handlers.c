/* SPDX-License-Identifier: Apache-2.0 */
/* Installs the trap, and chains from it to the program's own signal handlers.
 *
 *     kernel --> ours --> previous
 *     kernel --> ours --> previous --> ours --> original
 *
 * The second line comes about when the program puts a handler above ours. That one goes on calling
 * ours after it was removed, and the next install makes it `previous`.
 *
 * Invariant: a signal reaches each handler of the program once, and the kernel if there is none. */
#include "guard/fault/fault.h"

#include <errno.h>

static rguard__handler *ours;
static struct sigaction previous[RGUARD__SIGNALS], original[RGUARD__SIGNALS];
/* True for a signal whose trap could not be removed, because another handler lay on top of it. */
static bool buried[RGUARD__SIGNALS];

/* While the library's handler is calling the program's, these are the caller's frame address and
 * the signal context that it passed on. */
static RGUARD__PER_THREAD uintptr_t chained_at;
static RGUARD__PER_THREAD const void *chained_for;

/* ---- in the handler -------------------------------------------------------------------------- */

static int slot_of(int signo)
{
    for (unsigned i = 0; i < RGUARD__SIGNALS; i++) {
        if (rguard__signals[i] == signo) {
            return (int)i;
        }
    }
    return 0;
}

const struct sigaction *rguard__previous(int signo)
{
    return &previous[slot_of(signo)];
}

const struct sigaction *rguard__original(int signo)
{
    return &original[slot_of(signo)];
}

bool rguard__is_handler(const struct sigaction *act)
{
    return (act->sa_flags & SA_SIGINFO) != 0 ||
           (act->sa_handler != SIG_DFL && act->sa_handler != SIG_IGN);
}

static void hand_to(const struct sigaction *act, const struct rguard__signal *s)
{
    if (!rguard__is_handler(act)) {
        rguard__default_action(s->signo, s->sent);
    } else if ((act->sa_flags & SA_SIGINFO) != 0) {
        act->sa_sigaction(s->signo, s->info, s->context);
    } else {
        act->sa_handler(s->signo);
    }
}

void rguard__chain(const struct rguard__signal *s)
{
    chained_for = s->context;
    chained_at = (uintptr_t)__builtin_frame_address(0);
    hand_to(rguard__previous(s->signo), s);
    chained_at = 0;
}

void rguard__chain_original(const struct rguard__signal *s)
{
    hand_to(rguard__original(s->signo), s);
}

/* A signal that is passed back has the same context address, but so may a new signal after a
 * handler has jumped away. Only the depth of the stack tells the two cases apart, so call this from
 * a frame no deeper than that of rguard__chain(). */
bool rguard__called_back(const struct rguard__signal *s)
{
    return s->context == chained_for && (uintptr_t)__builtin_frame_address(0) < chained_at;
}

/* The test is sp <= chained_at, because on arm64 a called handler need not move the stack
 * pointer. */
bool rguard__inside_handler(uintptr_t sp)
{
    const struct rguard__thread *t = rguard__self();
    return t->in_handler != 0 || (chained_at != 0 && sp <= chained_at &&
                                  sp >= (uintptr_t)t->alt_lo && sp < (uintptr_t)t->alt_hi);
}

/* ---- install, remove ------------------------------------------------------------------------- */

static void handler_of(struct sigaction *act)
{
    memset(act, 0, sizeof *act);
    act->sa_sigaction = ours;
    act->sa_flags = SA_ONSTACK | SA_SIGINFO | SA_NODEFER;
    sigemptyset(&act->sa_mask);
}

static bool is_ours(int signo)
{
    struct sigaction act;
    return sigaction(signo, NULL, &act) == 0 && (act.sa_flags & SA_SIGINFO) != 0 &&
           act.sa_sigaction == ours;
}

bool rguard__handlers_own_segv(rguard__handler *handler)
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

/* Restores the previous handlers of the first @n fault signals. */
static void uninstall(unsigned n)
{
    RGUARD_ASSERT(n <= RGUARD__SIGNALS);
    while (n-- > 0) {
        if (is_ours(rguard__signals[n])) {
            sigaction(rguard__signals[n], &previous[n], NULL);
        } else {
            buried[n] = true; /* a later handler stays installed, and chains to ours */
        }
    }
}

void rguard__handlers_remove(void)
{
    uninstall(RGUARD__SIGNALS);
}

int rguard__handlers_install(rguard__handler *handler)
{
    struct sigaction act;
    ours = handler;
    handler_of(&act);
    for (unsigned i = 0; i < RGUARD__SIGNALS; i++) {
        if (is_ours(rguard__signals[i])) {
            continue; /* still installed: an earlier uninstall could not remove it */
        }
        if (sigaction(rguard__signals[i], &act, &previous[i]) != 0) {
            int rv = -errno;
            uninstall(i);
            return rv;
        }
        if (!buried[i]) {
            original[i] = previous[i];
        }
    }
    if (!is_ours(SIGSEGV)) {
        uninstall(RGUARD__SIGNALS);
        return RGUARD_ENOTSUP;
    }
    return 0;
}
