/* SPDX-License-Identifier: Apache-2.0 */
/* Raises the violations that a call detects: a refused free, a value that fails its checksum, or
 * rguard_window_raise(). They end a running window in the same way as a fault, without the signal.
 *
 * Invariant: the jump is made only after the library's own work on the arena is done. */
#include "guard/arena/window/window.h"

#include <raftguard/crc32c.h>

bool rguard__trap_installed, rguard__strict;
void (*rguard__trap_handler)(int signo, siginfo_t *info, void *context);

/* Returns the provisional class for @kind: PRECISE for kinds that are detected before any
 * damage. */
static uint32_t class_of(uint32_t kind)
{
    bool in_time = kind == RGUARD_V_DOUBLE_FREE || kind == RGUARD_V_WRONG_ARENA ||
                   kind == RGUARD_V_ENVELOPE || kind == RGUARD_V_INJECTED ||
                   kind == RGUARD_V_SELFTEST;
    return in_time ? RGUARD_CLASS_PRECISE : RGUARD_CLASS_IMPRECISE;
}

void rguard__window_leave(rguard_window *w)
{
    RGUARD_TEST_ASSERT(w == rguard__thread.window && w->mode == RGUARD__RUNNING);
    w->mode = RGUARD__OPEN; /* a fault in a hook must not jump into this window */
    if (w->jumps == RGUARD__JUMP_NEVER && w->examination == NULL) {
        rguard__die(&w->violation);
    }
    rguard__detected(&w->violation);
    _longjmp(w->env, 1);
}

void rguard__raise(const struct rguard_violation *v, struct rguard_violation *out)
{
    rguard_window *w = rguard__running_window();
    if (w != NULL) {
        w->violation = *v;
        rguard__window_leave(w);
    }
    rguard__report(v, out);
}

int rguard__refuse(const rguard_arena *a, int err, uintptr_t address, uintptr_t pc)
{
    uint32_t kind = err == RGUARD_EDOUBLEFREE   ? RGUARD_V_DOUBLE_FREE
                    : err == RGUARD_EWRONGARENA ? RGUARD_V_WRONG_ARENA
                                                : RGUARD_V_CANARY;
    struct rguard_violation v;
    rguard__violation_init(&v, kind, class_of(kind), a, address, pc);
    rguard__raise(&v, NULL);
    return err;
}

int rguard_expect(const void *p, size_t len, uint32_t crc)
{
    struct rguard_violation v;
    if (__builtin_expect(rguard_crc32c(0, p, len) == crc, 1) || RGUARD_TEST_OFF("expect")) {
        return 0;
    }
    rguard__violation_init(&v, RGUARD_V_VALUE, RGUARD_CLASS_IMPRECISE, NULL, (uintptr_t)p,
                           (uintptr_t)__builtin_return_address(0));
    rguard__raise(&v, NULL);
    return RGUARD_ECHECKSUM;
}

int rguard_window_raise(uint32_t kind)
{
    rguard_window *w = rguard__running_window();
    if (w == NULL) {
        return RGUARD_ESTATE;
    }
    rguard__violation_init(&w->violation, kind, class_of(kind), NULL, 0,
                           (uintptr_t)__builtin_return_address(0));
    rguard__window_leave(w);
}
