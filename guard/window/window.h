/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_WINDOW_H
#define RGUARD_GUARD_WINDOW_H

/* window: the bracket around one apply, and all that an engine calls inside it. What it declares,
 * allocates and frees goes to an undo log, so that the window can be rewound.
 *
 * A violation ends a running window by a jump: whoever finds it fills `hit` and goes to `env`. That
 * is raise.c for what a call refuses, and the trap for what the processor does. */
#include "guard/memory/memory.h"

#include <setjmp.h>

#pragma GCC visibility push(hidden)

enum rguard__mode {
    RGUARD__CLOSED = 0,
    RGUARD__BRACKET = 1, /* open, and nobody may jump */
    RGUARD__RUNNING = 2  /* open, and the body is running */
};

/* How a thread computes: rounding, flushing to zero, traps. setjmp() does not keep it. */
struct rguard__float_modes
{
    uint32_t control; /* x86: MXCSR; aarch64: FPCR */
    uint16_t x87;
};

/* Lives in a control mapping. */
struct rguard_window
{
    uint64_t canary_low;
    jmp_buf env;
    struct rguard__float_modes modes; /* goes with env */
    volatile uint32_t mode;           /* enum rguard__mode */
    uint32_t off;                     /* enum rguard__off */
    uint32_t generation;              /* of the process that it was created in */
    uint32_t n_arenas;
    uint32_t audit_every, unaudited; /* commits */
    bool seals, audits;              /* some arena has such a seal */
    bool reading;                    /* arenas stay sealed, nothing may change */
    volatile bool reported;          /* ASan reported a store and went on; hit says which */

    bool examined;                    /* by rguard_window_examine() */
    bool (*review)(rguard_window *w); /* while one runs, rguard__examine_review(); else NULL */
    struct rguard__examination *examination; /* while the body of such a run does; else NULL */

    /* The undo log. */
    uint8_t *log;
    size_t log_cap, log_used;
    uint32_t n_changes, n_frees;
    bool broken;                    /* something is missing from it: no rewind */
    bool overflowed;                /* for want of room */
    uintptr_t broken_at, broken_pc; /* the first such range, and who declared it */

    /* The last violation. */
    struct rguard_violation *out; /* where the caller wants it, or NULL */
    struct rguard_violation violation;
    uintptr_t violation_caller;   /* of a store that an examination has found */
    uint64_t bad_term, bad_index; /* its entry */
    uint32_t bad_count;           /* violations in a row on that one */

    rguard_arena *arenas[RGUARD__WINDOW_ARENAS];
    uint64_t canary_high;
};

/* Set by whoever installs the trap: the first window of each thread then makes that ready for
 * it. */
extern bool rguard__trap_installed;
extern void (*rguard__trap_handler)(int signo, siginfo_t *info, void *context);
extern bool rguard__strict; /* RGUARD_STRICT: every run is examined, and a finding is the end */

/* The window whose body is running on this thread, or NULL. Signal-safe. */
static inline rguard_window *rguard__running_window(void)
{
    rguard_window *w = rguard__thread.window;
    return w != NULL && w->mode == RGUARD__RUNNING ? w : NULL;
}

/* The arena of @w in whose body @address is, or NULL. */
static inline rguard_arena *rguard__window_arena(const rguard_window *w, uintptr_t address)
{
    for (uint32_t i = 0; i < w->n_arenas; i++) {
        rguard_arena *a = w->arenas[i];
        if (rguard__in_body(a, address)) {
            return a;
        }
    }
    return NULL;
}

/* The first arena whose magic words fail, or NULL. */
static inline const rguard_arena *rguard__window_bad_magic(const rguard_window *w)
{
    if (RGUARD__IS_OFF(w->off, RGUARD__OFF_MAGIC)) {
        return NULL;
    }
    for (uint32_t i = 0; i < w->n_arenas; i++) {
        if (__builtin_expect(!rguard__magic_intact(w->arenas[i]), 0)) {
            return w->arenas[i];
        }
    }
    return NULL;
}

/* ---- undo.c ---------------------------------------------------------------------------------- */

enum rguard__undo_kind { RGUARD__UNDO_BYTES = 1, RGUARD__UNDO_ALLOC = 2, RGUARD__UNDO_FREE = 3 };

/* Notes that the slot of @obj was handed out, or taken back; false when the log is full, and the
 * window can then not be rewound. */
bool rguard__undo_note(rguard_window *w, uint32_t kind, const void *obj);

/* Walks the log back, up to a change that is damaged. That, or a damaged slot, marks the window
 * broken. */
void rguard__undo_rewind(rguard_window *w);

/* The address of what is damaged: an object that the log names, the neighbour of one, or the log; 0
 * when nothing is. */
uintptr_t rguard__undo_damage(const rguard_window *w);

/* Freed slots can be handed out again; after rguard__undo_damage() only. */
void rguard__undo_commit(rguard_window *w);

/* Is every slot whole that shares a page with something in the log? */
bool rguard__undo_surroundings(const rguard_window *w);

/* Was the last byte of @s declared, or the slot handed out or taken back? */
bool rguard__undo_reaches_end(const rguard_window *w, const struct rguard__slot *s);

/* How many bytes from @p on, in the object of @s, are declared by one change. Signal-safe. */
size_t rguard__undo_covers(const rguard_window *w, const struct rguard__slot *s, const uint8_t *p);

/* ---- examine.c, advice.c --------------------------------------------------------------------- */

struct rguard__store
{
    uintptr_t address, pc;
    uintptr_t caller; /* if the function at pc has no frame */
};

enum rguard__store_verdict {
    RGUARD__STORE_FAULT,        /* also without the examination */
    RGUARD__STORE_UNDECLARED,   /* or an earlier one was: w->violation says which */
    RGUARD__STORE_NEEDS_REVIEW, /* it may be repeated; a review shows how far it went */
    RGUARD__STORE_SAFE          /* it may be repeated */
};

bool rguard__can_examine(void);
int rguard__examine_begin(rguard_window *w);
void rguard__examine_end(rguard_window *w);

/* Both signal-safe. A review that fails has filled w->violation. */
enum rguard__store_verdict rguard__examine_store(rguard_window *w, struct rguard__store store);
bool rguard__examine_review(rguard_window *w);

/* A store by memcpy() and its like is put down to their @caller. */
void rguard__blame_caller(struct rguard_violation *v, uintptr_t caller);
__attribute__((noreturn)) void rguard__strict_stop(struct rguard_violation *v);

/* ---- verdict.c ------------------------------------------------------------------------------- */

/* Compares what was written with what was declared. The first arena where they differ, or where
 * the kernel refused to tell; NULL when there is none. */
rguard_arena *rguard__window_audit(rguard_window *w, struct rguard__undeclared *found);

/* After a violation: rewinds @w, and gives @w->violation its final class. */
void rguard__window_verdict(rguard_window *w);

/* ---- raise.c; in a running window these do not return ---------------------------------------- */

/* Ends that window with @v; elsewhere as rguard__report(). */
void rguard__raise(const struct rguard_violation *v, struct rguard_violation *out);

/* Raises the violation that goes with @err, an error of an allocation or a free. Returns @err. */
int rguard__refuse(const rguard_arena *a, int err, uintptr_t address, uintptr_t pc);

/* Ends the running window @w with @w->violation. */
__attribute__((noreturn)) void rguard__window_leave(rguard_window *w);

/* If @w, which may be NULL, is being examined: a review, which may end it. */
static inline void rguard__review(rguard_window *w)
{
    if (w != NULL && __builtin_expect(w->review != NULL, 0) && !w->review(w)) {
        rguard__window_leave(w);
    }
}

#pragma GCC visibility pop

#endif
