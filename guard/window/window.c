/* SPDX-License-Identifier: Apache-2.0 */
/* Windows: the bracket around one apply, and the landing after a violation.
 *
 *     CLOSED --open: magic words pass--> RUNNING (trap armed) or BRACKET (no trap)
 *        ^                                 |            |            |
 *        |            body returned 0: checked, frees done           |
 *        +---------------------------------+            |            |
 *        |            body returned r: checked, undone  |            |
 *        +----------------------------------------------+            |
 *        |   violation: undone, log and touched slots verified, class settled
 *        +-----------------------------------------------------------+
 *
 * Checked are the magic words, and every slot that the undo log names (undo.c). */
#include "guard/guard_internal.h"

#include <raftguard/crc32c.h>

#include <errno.h>

#define DEFAULT_UNDO ((size_t)1 << 20)
#define MAX_UNDO     ((size_t)1 << 30)
#define CANARY_LOW   0x72677569616c6f77u
#define CANARY_HIGH  0x7267756968696768u

/* ---- create, destroy ------------------------------------------------------------------------- */

int rguard_window_create(const struct rguard_window_options *options, rguard_window **out)
{
    if (options == NULL || out == NULL ||
        options->size < offsetof(struct rguard_window_options, audit_every) ||
        options->arenas == NULL || options->n_arenas == 0 || options->n_arenas > RGUARD__ARENAS ||
        options->undo_bytes > MAX_UNDO) {
        return -EINVAL;
    }
    for (size_t i = 0; i < options->n_arenas; i++) {
        if (options->arenas[i] == NULL) {
            return -EINVAL;
        }
    }
    rguard_window *w = rguard__control_map(sizeof *w);
    if (w == NULL) {
        return -ENOMEM;
    }
    w->log_cap = ((options->undo_bytes != 0 ? options->undo_bytes : DEFAULT_UNDO) + 7) & ~(size_t)7;
    w->log = rguard__control_map(w->log_cap);
    if (w->log == NULL) {
        rguard__control_unmap(w, sizeof *w);
        return -ENOMEM;
    }
    w->n_arenas = (uint32_t)options->n_arenas;
    memcpy(w->arenas, options->arenas, options->n_arenas * sizeof w->arenas[0]);
    for (size_t i = 0; i < options->n_arenas; i++) {
        w->seals |= w->arenas[i]->seal != RGUARD_SEAL_CANARY;
        w->audits |= w->arenas[i]->seal == RGUARD_SEAL_AUDIT;
    }
    w->audit_every = options->size >= sizeof *options ? options->audit_every : 0;
    w->generation = rguard__generation;
    w->off = rguard__off_flags();
    w->canary_low = rguard__secret() ^ (uintptr_t)w ^ CANARY_LOW;
    w->canary_high = rguard__secret() ^ (uintptr_t)w ^ CANARY_HIGH;
    *out = w;
    return 0;
}

void rguard_window_destroy(rguard_window *w)
{
    if (w != NULL) {
        rguard__control_unmap(w->log, w->log_cap);
        rguard__control_unmap(w, sizeof *w);
    }
}

/* ---- open, close, settle --------------------------------------------------------------------- */

static int settle(rguard_window *w);
static rguard_arena *audit_all(rguard_window *w, struct rguard__audit *audit);

/* The first arena whose magic words fail, or NULL. */
static inline const rguard_arena *fast_check(const rguard_window *w)
{
    if (RGUARD__IS_OFF(w->off, RGUARD__OFF_MAGIC)) {
        return NULL;
    }
    for (uint32_t i = 0; i < w->n_arenas; i++) {
        if (__builtin_expect(!rguard__arena_fast(w->arenas[i]), 0)) {
            return w->arenas[i];
        }
    }
    return NULL;
}

static inline void close_window(rguard_window *w)
{
    for (uint32_t i = 0; i < w->n_arenas; i++) {
        rguard_arena *a = w->arenas[i];
        a->epoch++;
        if (w->seals && !w->reading) {
            (void)rguard__seal_close(a); /* fails for want of memory only: it stays writable */
        }
        a->window = NULL;
    }
    w->mode = RGUARD__CLOSED;
    w->reading = false;
    rguard__thread.window = NULL;
}

/* A violation found by our own checks rather than by the handler. */
static int found(rguard_window *w, uint32_t kind, const rguard_arena *a, uintptr_t address)
{
    uintptr_t pc = kind == RGUARD_V_UNDO ? w->broken_pc : 0;
    rguard__violation_init(&w->hit, kind, RGUARD_CLASS_IMPRECISE, a, address, pc);
    rguard__detected(&w->hit);
    return settle(w);
}

static int found_broken(rguard_window *w)
{
    return found(w, RGUARD_V_UNDO, rguard__window_arena(w, w->broken_at), w->broken_at);
}

RGUARD__RAW static int found_magic(rguard_window *w, const rguard_arena *a)
{
    bool header = *a->footer_word == a->footer_magic;
    return found(w, RGUARD_V_MAGIC, a, (uintptr_t)(header ? a->header_word : a->footer_word));
}

/* Writable; what this batch writes has to be declared in it. */
static int open_arena(const rguard_window *w, rguard_arena *a)
{
    int rv = rguard__seal_open(a);
    if (rv == 0 && a->seal == RGUARD_SEAL_AUDIT && (w->unaudited == 0 || !a->unaudited)) {
        rv = rguard__audit_begin(a);
        if (rv != 0) {
            (void)rguard__seal_close(a);
        }
    }
    return rv;
}

/* Makes all arenas this window's, and writable; none of them when it returns an error. */
static inline int hold_arenas(rguard_window *w)
{
    int rv = 0;
    uint32_t n = 0;
    for (; n < w->n_arenas; n++) {
        rguard_arena *a = w->arenas[n];
        if (a->window != NULL && a->window != w) {
            rv = RGUARD_ESTATE; /* another window of another thread holds it */
            break;
        }
        a->window = w; /* first, and cleared last: rguard__arenas_forked() goes by it */
        if (w->seals && w->reading) {
            rguard__seal_read(a);
        }
        if (w->seals && !w->reading && (rv = open_arena(w, a)) != 0) {
            a->window = NULL;
            break;
        }
    }
    while (rv != 0 && n-- > 0) {
        if (w->seals && !w->reading) {
            (void)rguard__seal_close(w->arenas[n]);
        }
        w->arenas[n]->window = NULL;
    }
    return rv;
}

static int open_window(rguard_window *w, uint64_t term, uint64_t index, bool reading,
                       struct rguard_violation *out)
{
    struct rguard__thread *t = rguard__self();
    if (t->window != NULL || w->mode != RGUARD__CLOSED || w->generation != rguard__generation) {
        return RGUARD_ESTATE;
    }
    int rv = !t->ready && rguard__trap_installed ? rguard__thread_init() : 0;
    w->reading = reading;
    if (rv == 0) {
        rv = hold_arenas(w);
    }
    if (rv != 0) {
        w->reading = false;
        return rv;
    }
    w->term = term;
    w->index = index;
    w->log_used = 0;
    w->n_records = 0;
    w->n_frees = 0;
    w->broken = false;
    w->broken_at = w->broken_pc = 0;
    w->reported = false;
    w->out = out;
    t->window = w;
    const rguard_arena *bad = fast_check(w);
    if (__builtin_expect(bad != NULL, 0)) {
        return found_magic(w, bad);
    }
    w->mode = RGUARD__BRACKET;
    return 0;
}

/* Compares what was written with what was declared, in all arenas; the first one that differs, or
 * NULL. */
static rguard_arena *audit_all(rguard_window *w, struct rguard__audit *audit)
{
    rguard_arena *bad = NULL;
    w->unaudited = 0;
    rguard__enter();
    for (uint32_t i = 0; i < w->n_arenas; i++) {
        rguard_arena *a = w->arenas[i];
        struct rguard__audit one = {0, 0, 0};
        if (a->seal == RGUARD_SEAL_AUDIT && !RGUARD__IS_OFF(w->off, RGUARD__OFF_AUDIT) &&
            (rguard__audit_scan(a, &one) != 0 || one.undeclared > 0) && bad == NULL) {
            bad = a;
            *audit = one;
        }
    }
    rguard__leave();
    return bad;
}

/* Where nothing is undeclared the kernel refused the scan: what was written is not known. */
static int found_undeclared(rguard_window *w, const rguard_arena *a,
                            const struct rguard__audit *audit)
{
    rguard__violation_init(&w->hit, RGUARD_V_UNDECLARED_WRITE, RGUARD_CLASS_IMPRECISE, a,
                           (uintptr_t)audit->first, 0);
    w->hit.pages = (uint32_t)audit->undeclared;
    w->hit.access = RGUARD_ACCESS_WRITE;
    rguard__detected(&w->hit);
    return settle(w);
}

/* The body came back by itself. What it has damaged is damage whether the window is kept or undone. */
static int finish(rguard_window *w, int body_rv)
{
    w->mode = RGUARD__BRACKET; /* from here on nothing lands */
    if (__builtin_expect(w->reported, 0)) {
        return settle(w);
    }
    const rguard_arena *bad = fast_check(w);
    if (__builtin_expect(bad != NULL, 0)) {
        return found_magic(w, bad);
    }
    if (w->reading) { /* nothing was logged, also when rguard_touch() was asked to */
        close_window(w);
        return body_rv;
    }
    if (w->audits && (body_rv != 0 || ++w->unaudited >= w->audit_every)) {
        struct rguard__audit audit;
        rguard_arena *a = audit_all(w, &audit);
        if (a != NULL) {
            return found_undeclared(w, a, &audit);
        }
    }
    if (w->broken && body_rv != 0) {
        return found_broken(w);
    }
    uintptr_t at = rguard__log_damage(w);
    if (__builtin_expect(at != 0, 0)) {
        uint32_t kind = at == (uintptr_t)w->log ? RGUARD_V_UNDO : RGUARD_V_CANARY;
        return found(w, kind, rguard__window_arena(w, at), at);
    }
    if (body_rv != 0) {
        rguard__log_undo(w);
        if (w->broken) {
            return found_broken(w);
        }
    } else if (w->n_frees > 0) {
        rguard__log_keep(w);
    }
    close_window(w);
    return body_rv;
}

/* The kernel starts a signal handler with the default modes, and a body may have set others. After a window
 * that failed the thread computes on as before it: else the same entry gives other bits than elsewhere. */
static inline void save_modes(struct rguard__float_modes *m)
{
#if defined(__x86_64__)
    __asm__ volatile("stmxcsr %0\n\tfnstcw %1" : "=m"(m->control), "=m"(m->x87));
#elif defined(__aarch64__)
    uint64_t control;
    __asm__ volatile("mrs %0, fpcr" : "=r"(control));
    m->control = (uint32_t)control;
#else
    (void)m;
#endif
}

static void load_modes(const struct rguard__float_modes *m)
{
#if defined(__x86_64__)
    __asm__ volatile("fnclex\n\tfldcw %1\n\tldmxcsr %0" : : "m"(m->control), "m"(m->x87));
#elif defined(__aarch64__)
    __asm__ volatile("msr fpcr, %0" : : "r"((uint64_t)m->control));
#else
    (void)m;
#endif
}

/* Reached by _longjmp from the handler or from rguard__refuse(). The stack below this frame is
 * gone; what is needed is in the control mapping. A frame whose canaries are damaged cannot be
 * returned through. */
static int landed(uint64_t low, uint64_t high)
{
    rguard_window *w = rguard__thread.window;
    uint64_t key = rguard__secret() ^ (uintptr_t)w;
    w->mode = RGUARD__BRACKET;
    rguard__thread.in_library = 0;
    load_modes(&w->modes);
    if (low != (key ^ CANARY_LOW) || high != (key ^ CANARY_HIGH) || low != w->canary_low ||
        high != w->canary_high) {
        rguard__die(&w->hit);
    }
    return settle(w);
}

static int run(rguard_window *w, uint64_t term, uint64_t index, int (*body)(void *user), void *user,
               bool reading, struct rguard_violation *v)
{
    if (w == NULL || body == NULL) {
        return -EINVAL;
    }
    struct
    {
        volatile uint64_t low;
        volatile uint64_t high;
    } frame = {w->canary_low, w->canary_high};
    int rv = open_window(w, term, index, reading, v);
    if (rv != 0) {
        return rv;
    }
    save_modes(&w->modes);
    if (_setjmp(w->env) != 0) {
        return landed(frame.low, frame.high);
    }
    w->mode = RGUARD__RUNNING;
    int body_rv = body(user);
    /* A body that forked comes back in the child too, where the window is disabled and holds nothing. */
    rv = __builtin_expect(rguard__thread.window == w, 1) ? finish(w, body_rv) : RGUARD_ESTATE;
    if (__builtin_expect(rv != 0, 0)) {
        load_modes(&w->modes);
    }
    return rv;
}

int rguard_window_run(rguard_window *w, uint64_t term, uint64_t index, int (*body)(void *user),
                      void *user, struct rguard_violation *v)
{
    return run(w, term, index, body, user, false, v);
}

int rguard_window_read(rguard_window *w, uint64_t term, uint64_t index, int (*body)(void *user),
                       void *user, struct rguard_violation *v)
{
    return run(w, term, index, body, user, true, v);
}

int rguard_window_begin(rguard_window *w, uint64_t term, uint64_t index)
{
    return w == NULL ? -EINVAL : open_window(w, term, index, false, NULL);
}

int rguard_window_commit(rguard_window *w, struct rguard_violation *v)
{
    if (w == NULL) {
        return -EINVAL;
    }
    if (rguard__thread.window != w || w->mode != RGUARD__BRACKET) {
        return RGUARD_ESTATE;
    }
    w->out = v;
    return finish(w, 0);
}

int rguard_window_abort(rguard_window *w)
{
    if (w == NULL) {
        return -EINVAL;
    }
    if (rguard__thread.window != w || w->mode != RGUARD__BRACKET) {
        return RGUARD_ESTATE;
    }
    int rv = finish(w, RGUARD_ECANCELED);
    return rv == RGUARD_ECANCELED ? 0 : rv;
}

/* ---- after a violation ----------------------------------------------------------------------- */

/* Slots on every page the window touched and around the faulting address, and the magic words. */
static bool surroundings_intact(const rguard_window *w)
{
    if (fast_check(w) != NULL) {
        return false;
    }
    const rguard_arena *hit = rguard__window_arena(w, w->hit.address);
    return (hit == NULL || rguard__slots_near(hit, w->hit.address, 1, 1)) &&
           rguard__log_surroundings(w);
}

/* A store that a slot's guard stopped has most likely come through the object, up to its last byte.
 * Was that byte declared in this window, or the slot handed out or taken back in it? */
static bool arrived_declared(const rguard_window *w)
{
    const struct rguard_violation *v = &w->hit;
    const rguard_arena *a = rguard__window_arena(w, v->address);
    struct rguard__slot s;
    return (v->kind != RGUARD_V_SLOT_GUARD && v->kind != RGUARD_V_IO) || a == NULL ||
           v->access == RGUARD_ACCESS_READ || !rguard__slot_find(a, v->address, &s) ||
           s.state == RGUARD__HELD || rguard__log_reaches_end(w, &s);
}

/* Undoes, verifies, gives the record its final class, closes the window. */
static int settle(rguard_window *w)
{
    struct rguard_violation *v = &w->hit;
    if (!w->broken) {
        rguard__log_undo(w);
    }
    struct rguard__audit audit;
    if (w->audits && !w->reading && v->kind != RGUARD_V_UNDECLARED_WRITE &&
        audit_all(w, &audit) != NULL) {
        v->class_ = RGUARD_CLASS_IMPRECISE; /* the undo log does not cover it */
        v->pages = (uint32_t)audit.undeclared;
    }
    rguard__enter();
    if (w->broken || !surroundings_intact(w) || !arrived_declared(w)) {
        v->class_ = RGUARD_CLASS_IMPRECISE;
    }
    rguard__leave();
    if (w->bad_term != w->term || w->bad_index != w->index) {
        w->bad_count = 0;
    }
    v->repeat = w->bad_count++;
    w->bad_term = w->term;
    w->bad_index = w->index;
    rguard__record(v);
    if (w->out != NULL) {
        *w->out = *v;
    }
    close_window(w);
    return RGUARD_EVIOLATION;
}

/* ---- raised by the body or on its behalf -------------------------------------------------------- */

/* Kinds that stopped the bad thing before it happened. */
static bool stopped_in_time(uint32_t kind)
{
    return kind == RGUARD_V_DOUBLE_FREE || kind == RGUARD_V_WRONG_ARENA ||
           kind == RGUARD_V_ENVELOPE || kind == RGUARD_V_INJECTED || kind == RGUARD_V_SELFTEST;
}

__attribute__((noreturn)) static void leave_window(rguard_window *w)
{
    w->mode = RGUARD__BRACKET; /* a fault in a hook must not land here */
    rguard__detected(&w->hit);
    _longjmp(w->env, 1);
}

__attribute__((noreturn)) static void raise_violation(rguard_window *w, uint32_t kind,
                                                      const rguard_arena *a, uintptr_t address,
                                                      uintptr_t pc)
{
    rguard__violation_init(&w->hit, kind,
                           stopped_in_time(kind) ? RGUARD_CLASS_PRECISE : RGUARD_CLASS_IMPRECISE, a,
                           address, pc);
    leave_window(w);
}

void rguard__report(const struct rguard_violation *v)
{
    rguard_window *w = rguard__thread.window;
    if (w != NULL && w->mode == RGUARD__RUNNING) {
        w->hit = *v;
        leave_window(w);
    }
    rguard__detected(v);
    rguard__record(v);
}

int rguard__refuse(const rguard_arena *a, int err, uintptr_t address, uintptr_t pc)
{
    uint32_t kind = err == RGUARD_EDOUBLEFREE   ? RGUARD_V_DOUBLE_FREE
                    : err == RGUARD_EWRONGARENA ? RGUARD_V_WRONG_ARENA
                                                : RGUARD_V_CANARY;
    struct rguard_violation v;
    uint32_t class_ = stopped_in_time(kind) ? RGUARD_CLASS_PRECISE : RGUARD_CLASS_IMPRECISE;
    rguard__violation_init(&v, kind, class_, a, address, pc);
    rguard__report(&v);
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
    rguard__report(&v);
    return RGUARD_ECHECKSUM;
}

int rguard_window_raise(uint32_t kind)
{
    rguard_window *w = rguard__thread.window;
    if (w == NULL || w->mode != RGUARD__RUNNING) {
        return RGUARD_ESTATE;
    }
    raise_violation(w, kind, NULL, 0, (uintptr_t)__builtin_return_address(0));
}
