/* SPDX-License-Identifier: Apache-2.0 */
/* Rewinds a window after a violation, and decides whether its arenas can be trusted again.
 *
 * Say a body declares an object of 64 bytes and writes 65. The guard page stops the last one, and
 * the trap proposes PRECISE. This file restores the old bytes, and verifies everything nearby.
 *
 * Invariant: a class can only change from PRECISE to IMPRECISE. PRECISE stays if the undo log was
 * complete and intact, no audit finds a write outside it, and magic words, the slots on every
 * touched page and the neighbours of the faulting address are intact. */
#include "guard/arena/window/window.h"

rguard_arena *rguard__window_audit(rguard_window *w, struct rguard__undeclared *found)
{
    rguard_arena *bad = NULL;
    w->unaudited = 0;
    rguard__enter();
    for (uint32_t i = 0; i < w->n_arenas; i++) {
        rguard_arena *a = w->arenas[i];
        struct rguard__undeclared one = {0};
        if (a->seal == RGUARD_SEAL_AUDIT && !RGUARD__IS_OFF(w->off, RGUARD__OFF_AUDIT) &&
            (rguard__audit_scan(a, &one) != 0 || one.pages > 0) && bad == NULL) {
            bad = a;
            *found = one;
        }
    }
    rguard__leave();
    return bad;
}

/* Verifies the magic words, and the slots on every touched page and around the faulting address. */
static bool surroundings_intact(const rguard_window *w)
{
    if (rguard__window_bad_magic(w) != NULL) {
        return false;
    }
    const rguard_arena *violation = rguard__window_arena(w, w->violation.address);
    return (violation == NULL || rguard__slots_near(violation, w->violation.address, 1, 1)) &&
           rguard__undo_surroundings(w);
}

/* Returns false if a store hit the guard of a slot whose last byte was not declared, and that this
 * window neither allocated nor freed. Such a store has most likely run through the object first,
 * making changes that the undo log lacks. */
static bool arrived_declared(const rguard_window *w)
{
    const struct rguard_violation *v = &w->violation;
    const rguard_arena *a = rguard__window_arena(w, v->address);
    struct rguard__slot s;
    return (v->kind != RGUARD_V_SLOT_GUARD && v->kind != RGUARD_V_IO) || a == NULL ||
           v->access == RGUARD_ACCESS_READ || !rguard__slot_find(a, v->address, &s) ||
           s.state == RGUARD__HELD || rguard__undo_reaches_end(w, &s);
}

/* Counts this violation, and returns how many consecutive ones came before it on the same entry. */
static uint32_t count_repeat(rguard_window *w)
{
    const struct rguard__thread *t = rguard__self();
    if (w->bad_term != t->term || w->bad_index != t->index) {
        w->bad_term = t->term;
        w->bad_index = t->index;
        w->bad_count = 0;
    }
    return w->bad_count++;
}

void rguard__window_verdict(rguard_window *w)
{
    struct rguard_violation *v = &w->violation;
    rguard__diagnose(v, &w->diagnosis);
    w->broken = w->broken || w->undeclared;
    if (!w->broken) {
        rguard__undo_rewind(w);
    }
    struct rguard__undeclared audit;
    if (w->audits && !w->reading && v->kind != RGUARD_V_UNDECLARED_WRITE &&
        rguard__window_audit(w, &audit) != NULL) {
        v->class_ = RGUARD_CLASS_IMPRECISE; /* the undo log does not cover it */
        v->pages = (uint32_t)audit.pages;
    }
    rguard__enter();
    if (w->broken || !surroundings_intact(w) || !arrived_declared(w)) {
        v->class_ = RGUARD_CLASS_IMPRECISE;
    }
    rguard__leave();
    v->repeat = count_repeat(w);
}
