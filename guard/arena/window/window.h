/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_WINDOW_H
#define RGUARD_GUARD_WINDOW_H

/* The window module runs one apply as a transaction on arena memory, and implements the calls that
 * an engine makes inside it. What the engine declares, allocates and frees goes to an undo log, so
 * that the window can be rewound (rolled back).
 *
 * A violation ends a running window by a _longjmp: the code that finds it fills `violation` and
 * jumps to `env`. raise.c does so for what a call detects, and the trap for a fault. */
#include "guard/arena/memory/memory.h"

#include <setjmp.h>

#pragma GCC visibility push(hidden)

enum rguard__mode {
    RGUARD__CLOSED = 0,
    /* The window is open, but rguard_window_run() is not inside the engine's function (the body),
     * so a violation must not _longjmp. */
    RGUARD__OPEN = 1,
    /* The window is open and the engine's function (the body) is running, so a violation leaves
     * that by _longjmp. */
    RGUARD__RUNNING = 2
};

/* These values say for which violations a running window is left by _longjmp. The others are
 * fatal. */
enum rguard__jumps {
    RGUARD__JUMP_ALWAYS = 0,
    /* A fault outside the arenas is fatal if it restarts the process, or if it may have happened
     * inside malloc(). */
    RGUARD__JUMP_IF_SAFE = 1,
    /* The body may hold any lock. Only an examination of its stores (examine.c) still jumps. */
    RGUARD__JUMP_NEVER = 2
};

/* These are a thread's floating-point modes: rounding, flush-to-zero and traps. setjmp() does not
 * save them. */
struct rguard__float_modes
{
    /* This is MXCSR on x86-64, and FPCR on arm64. */
    uint32_t control;
    uint16_t x87;
};

/* A window remembers where its last so many slots were allocated, for a diagnosis. */
#define RGUARD__ALLOCATIONS 1024u

/* This record says that the call which returns to `site` allocated `obj`, with these flags of a
 * mitigation. */
struct rguard__allocation
{
    const uint8_t *obj;
    uintptr_t site;
    uint8_t flags;
};

/* A window lives in a mapping of its own between guard pages, out of reach of an engine's
 * overruns. */
struct rguard_window
{
    uint64_t canary_low;
    jmp_buf env;
    /* These modes are saved together with `env`, and restored after a window that failed. */
    struct rguard__float_modes modes;
    /* This is the window's enum rguard__mode. */
    volatile uint32_t mode;
    /* This is the window's enum rguard__jumps. */
    uint32_t jumps;
    /* True if the body does not declare its writes. The window is then never rewound, which would
     * leave a mixture of old and new, and each violation is IMPRECISE. */
    bool undeclared;
    /* True once rguard_touch() has been called in this window, at any time since its creation. */
    bool touched;
    /* These enum rguard__off bits name the detectors that a test has turned off. */
    uint32_t off;
    /* This is the process's fork generation (rguard__generation) at creation. The child of a fork
     * cannot use the window. */
    uint32_t generation;
    uint32_t n_arenas;
    /* An audit for undeclared writes is due every audit_every commits of the window, and
     * `unaudited` counts those since the last one. */
    uint32_t audit_every, unaudited;
    /* `seals` is true if any arena has a seal other than CANARY, and `audits` if any has AUDIT. */
    bool seals, audits;
    /* True in rguard_window_read(): the arenas stay sealed, and nothing may change. */
    bool reading;
    /* True if ASan has reported an access and continued. `violation` describes it. */
    volatile bool reported;

    /* True if rguard_window_examine() has turned on the search for undeclared writes. */
    bool examined;
    /* This points to rguard__examine_review() while the engine's function runs under
     * rguard_window_examine() or RGUARD_STRICT, and is NULL otherwise. */
    bool (*review)(rguard_window *w);
    /* This is the state of the search for undeclared writes (examine.c) while one is under way, and
     * NULL otherwise. */
    struct rguard__examination *examination;

    /* This is the undo log (undo.c), which has a control mapping of its own. */
    uint8_t *log;
    size_t log_cap, log_used;
    uint32_t n_changes, n_frees;
    /* The open window has allocated this many slots, and `allocations` has the last of them. */
    uint32_t n_allocations;
    /* True if an arena of the window has ever had a mitigation. */
    bool mitigates;
    /* True if the undo log is incomplete or damaged, so that the window cannot be rewound. */
    bool broken;
    /* True if the undo log has run out of room. */
    bool overflowed;
    /* These are the address and the caller of the first rguard_touch() that could not be added to
     * the undo log. */
    uintptr_t broken_at, broken_pc;

    /* A violation is copied here for the caller, unless this is NULL. */
    struct rguard_violation *out;
    /* This is the violation that is ending the window, or that last ended it. */
    struct rguard_violation violation;
    /* This is the mistake behind the violation that last ended the window. */
    struct rguard__diagnosis diagnosis;
    /* This is the return address of the function that made an undeclared store. It is right only if
     * that function has no stack frame, as memcpy() has none. */
    uintptr_t violation_caller;
    /* These identify the log entry of the last violation. */
    uint64_t bad_term, bad_index;
    /* This counts the consecutive violations on that log entry. */
    uint32_t bad_count;

    rguard_arena *arenas[RGUARD__WINDOW_ARENAS];
    uint64_t canary_high;
    struct rguard__allocation allocations[RGUARD__ALLOCATIONS];
};

/* True while the library's signal handler is installed. Each thread's first window then prepares
 * that thread for it. */
extern bool rguard__trap_installed;

/* This is the library's signal handler, so that this module can test whether it is still
 * installed. */
extern void (*rguard__trap_handler)(int signo, siginfo_t *info, void *context);

/* True with RGUARD_STRICT=1: every window checks its stores as with rguard_window_examine(), and a
 * write without rguard_touch() ends the process. */
extern bool rguard__strict;

/* Returns the window whose body is running on this thread, or NULL. This is signal-safe. */
static inline rguard_window *rguard__running_window(void)
{
    rguard_window *w = rguard__thread.window;
    return w != NULL && w->mode == RGUARD__RUNNING ? w : NULL;
}

/* Returns the arena of @w whose body contains @address, or NULL. */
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

/* Returns the first arena of @w whose magic words are damaged, or NULL. */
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

/* A record of the undo log holds the old bytes of a declared range, an allocation, a free, or a
 * free that a mitigation holds back. */
enum rguard__undo_kind {
    RGUARD__UNDO_BYTES = 1,
    RGUARD__UNDO_ALLOC = 2,
    RGUARD__UNDO_FREE = 3,
    RGUARD__UNDO_HOLD = 4
};

/* Notes in the undo log that the slot of @obj was allocated or freed (@kind). Returns false if the
 * undo log is full, and the window then cannot be rewound. */
bool rguard__undo_note(rguard_window *w, uint32_t kind, const void *obj);

/* Notes in the undo log that the free of @s is held back, and saves the first bytes of its object,
 * which a use after free may overwrite. */
void rguard__undo_note_hold(rguard_window *w, const struct rguard__slot *s);

/* Counts the hits on the slots with a mitigation that the undo log names, and really frees the slots
 * that have been held longest. Call it last when the window commits. */
void rguard__undo_review_mitigated(const rguard_window *w);

/* Undoes the logged changes, newest first, and stops at a damaged record. A damaged record or slot
 * marks the window as broken. */
void rguard__undo_rewind(rguard_window *w);

/* Verifies the slots that the undo log names, and their neighbours. Returns the address of the
 * first damaged object, that of the undo log if it is damaged itself, or 0. */
uintptr_t rguard__undo_damage(const rguard_window *w);

/* Makes the window's frees final, so that their slots can be reused. Call it only after
 * rguard__undo_damage() has returned 0. */
void rguard__undo_commit(rguard_window *w);

/* Returns true if every slot is intact that shares a page with a change in the undo log. */
bool rguard__undo_surroundings(const rguard_window *w);

/* Returns true if this window declared the last byte of @s, or allocated or freed the slot. */
bool rguard__undo_reaches_end(const rguard_window *w, const struct rguard__slot *s);

/* Returns how many bytes from @p on, in the object of @s, a single undo record covers; 0 if @p is
 * not declared. This is signal-safe. */
size_t rguard__undo_covers(const rguard_window *w, const struct rguard__slot *s, const uint8_t *p);

/* Returns true if the undo log has a record about the slot whose object is at @obj. */
bool rguard__undo_names(const rguard_window *w, const uint8_t *obj);

/* ---- examine.c, advice.c --------------------------------------------------------------------- */

/* This struct describes a store that faulted because rguard_window_examine() or RGUARD_STRICT has
 * write-protected its page. */
struct rguard__store
{
    uintptr_t address, pc;
    /* This is the return address of the function at pc, provided that it has no frame. */
    uintptr_t caller;
};

/* These values tell the signal handler what to do about a store that faulted while the window's
 * arenas were write-protected to find undeclared writes. */
enum rguard__store_verdict {
    /* The store would have faulted without that write protection too, so it is an ordinary
     * violation. */
    RGUARD__STORE_FAULT,
    /* This store or an earlier one was not declared, and w->violation describes it. */
    RGUARD__STORE_UNDECLARED,
    /* The store's first byte is declared, so it may be retried. rguard__examine_review() will show
     * whether it ran on into undeclared bytes. */
    RGUARD__STORE_NEEDS_REVIEW,
    /* The store may be retried, and cannot reach undeclared bytes on this page. */
    RGUARD__STORE_SAFE
};

/* Returns true if rguard_window_examine() can work: the library's handler gets SIGSEGV first, and
 * Valgrind is absent. */
bool rguard__can_examine(void);

/* Starts the search for writes without rguard_touch() by write-protecting the window's arenas.
 * Returns 0 or -errno. */
int rguard__examine_begin(rguard_window *w);

/* Ends the search that rguard__examine_begin() started, if there is one, and makes the arenas
 * writable again. */
void rguard__examine_end(rguard_window *w);

/* Decides whether a store that faulted after rguard__examine_begin() was declared with
 * rguard_touch(), and makes its page writable if it may be retried. This is signal-safe. */
enum rguard__store_verdict rguard__examine_store(rguard_window *w, struct rguard__store store);

/* Compares the pages that rguard__examine_store() made writable with the copies that it took, and
 * protects them again. Returns false, with w->violation filled, if an undeclared byte has changed.
 * This is signal-safe. */
bool rguard__examine_review(rguard_window *w);

/* Attributes @v to @caller if its store was made inside libc, for example by memcpy(). */
void rguard__blame_caller(struct rguard_violation *v, uintptr_t caller);

/* Prints the advice and the source lines for an undeclared write, then aborts the process. */
__attribute__((noreturn)) void rguard__strict_stop(struct rguard_violation *v);

/* ---- verdict.c ------------------------------------------------------------------------------- */

/* Asks the kernel which pages of the window's AUDIT arenas were written. Returns the first arena
 * that has undeclared writes, described in @found, or whose scan failed; NULL if there is none. */
rguard_arena *rguard__window_audit(rguard_window *w, struct rguard__undeclared *found);

/* Rewinds @w after a violation, and gives @w->violation its final class. */
void rguard__window_verdict(rguard_window *w);

/* ---- diagnose.c ------------------------------------------------------------------------------ */

/* Finds the mistake behind @v, in an arena or in the guarded heap. Call it on the thread that found
 * @v, before anything is rolled back. This is signal-safe. */
void rguard__diagnose(const struct rguard_violation *v, struct rguard__diagnosis *d);

/* ---- raise.c; in a running window these do not return ---------------------------------------- */

/* Ends the running window with the violation @v. Without one it works as rguard__report(). */
void rguard__raise(const struct rguard_violation *v, struct rguard_violation *out);

/* Raises the violation that corresponds to @err, the error of an allocation or a free. Returns
 * @err. */
int rguard__refuse(const rguard_arena *a, int err, uintptr_t address, uintptr_t pc);

/* Runs the hooks for @w->violation, and jumps out of the body of the running window @w. */
__attribute__((noreturn)) void rguard__window_leave(rguard_window *w);

/* Runs rguard__examine_review() if @w, which may be NULL, is being examined. If that finds an
 * undeclared write, it ends the window and does not return. */
static inline void rguard__review(rguard_window *w)
{
    if (w != NULL && __builtin_expect(w->review != NULL, 0) && !w->review(w)) {
        rguard__window_leave(w);
    }
}

#pragma GCC visibility pop

#endif
