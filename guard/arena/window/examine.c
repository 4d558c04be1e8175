/* SPDX-License-Identifier: Apache-2.0 */
/* Examines a window, to check that every byte was declared before it was written. This is the
 * debugging mode of rguard_window_examine() and RGUARD_STRICT.
 *
 * The arenas are read-only while the body runs, so that the first store to a page is trapped.
 *
 *     its address is not declared    found, before the store has happened
 *     else                           the page is copied and made writable, and the store repeated
 *     review                         open pages are compared with their copies, and closed again
 *
 * A review comes before anything more is declared, and when the body returns. In strict mode the
 * trap adds one after each single store, where the processor lets it.
 *
 * Invariant: between two reviews the declarations stay the same. Only bytes of objects are judged:
 * canaries, slack and free slots have their own detectors, and a mitigation allows writes to padding
 * and to held slots. */
#include "guard/arena/memory/slots_packed.h"
#include "guard/arena/window/window.h"

#include <errno.h>
#include <sys/mman.h>

/* At most this many pages are writable at once, which is more than one instruction can store to. */
#define OPEN_PAGES 32u

/* An open page was made writable for the store `first`. The next rguard__examine_review() checks
 * what changed on it. */
struct open_page
{
    const rguard_arena *arena;
    uint8_t *at;
    struct rguard__store first;
};

/* An examination has the open pages, and a copy of each from before its first store. */
struct rguard__examination
{
    uint32_t n_open;
    struct open_page open[OPEN_PAGES];
    uint8_t copies[];
};

static size_t examination_bytes(void)
{
    return sizeof(struct rguard__examination) + OPEN_PAGES * rguard__page;
}

/* ---- begin, end ------------------------------------------------------------------------------ */

/* Valgrind is excluded, because it does not preserve the registers needed to retry a store. */
bool rguard__can_examine(void)
{
    struct sigaction act;
    return rguard__trap_installed && !rguard__valgrind && sigaction(SIGSEGV, NULL, &act) == 0 &&
           act.sa_sigaction == rguard__trap_handler;
}

int rguard_window_examine(rguard_window *w, bool on)
{
    if (w == NULL) {
        return -EINVAL;
    }
    if (on && !rguard__can_examine()) {
        return RGUARD_ENOTSUP;
    }
    w->examined = on && !RGUARD_TEST_OFF("examine");
    return 0;
}

int rguard__examine_begin(rguard_window *w)
{
    RGUARD_ASSERT(!w->reading);
    w->examination = rguard__control_map(examination_bytes());
    if (w->examination == NULL) {
        return -ENOMEM;
    }
    w->review = rguard__examine_review;
    int rv = 0;
    for (uint32_t i = 0; i < w->n_arenas && rv == 0; i++) {
        rv = rguard__seal_stores(w->arenas[i], PROT_READ);
    }
    if (rv != 0) {
        rguard__examine_end(w);
    }
    return rv;
}

void rguard__examine_end(rguard_window *w)
{
    if (w->examination == NULL) {
        return;
    }
    rguard__control_unmap(w->examination, examination_bytes());
    w->examination = NULL;
    w->review = NULL;
    for (uint32_t i = 0; i < w->n_arenas; i++) {
        int rv = rguard__seal_stores(w->arenas[i], PROT_READ | PROT_WRITE);
        RGUARD_ASSERT(rv == 0);
    }
}

/* ---- judging --------------------------------------------------------------------------------- */

/* Returns how many bytes from @p on may be written, or 0 if @p is an undeclared byte of an
 * object. */
static size_t allowed(const rguard_window *w, const rguard_arena *a, const uint8_t *p)
{
    struct rguard__slot s;
    if (w->overflowed) {
        return rguard__page; /* the undo log no longer has all declarations */
    }
    bool of_object = rguard__slot_find(a, (uintptr_t)p, &s) && s.header_ok && p >= s.obj &&
                     p < s.obj + s.len && (s.state == RGUARD__LIVE || s.state == RGUARD__DYING);
    return of_object && !rguard__blank_tolerated(a, p, 1, NULL) ? rguard__undo_covers(w, &s, p) : 1;
}

/* Fills w->violation for the undeclared byte @p, and attributes it to the page's first store. */
static void record_undeclared(rguard_window *w, const struct open_page *page, const uint8_t *p)
{
    struct rguard_violation *v = &w->violation;
    memset(v, 0, sizeof *v);
    v->kind = RGUARD_V_UNDECLARED_WRITE;
    v->class_ = RGUARD_CLASS_IMPRECISE;
    v->access = RGUARD_ACCESS_WRITE;
    v->address = (uintptr_t)p;
    v->pc = v->frames[v->n_frames++] = page->first.pc;
    w->violation_caller = page->first.caller;
    rguard__name_arena(v, page->arena);
    rguard__violation_now(v);
}

/* Returns true if @p is in a guard page or a freed, inaccessible slot, whose protection must not be
 * changed. */
static bool out_of_reach(const rguard_arena *a, const uint8_t *p)
{
    size_t page = rguard__page_of(a, (uintptr_t)p);
    const struct rguard__page *span = rguard__guarded_span(a->pages, page);
    if (span == NULL) {
        return false;
    }
    return page == rguard__guard_page(span) ? a->pages[page].state != RGUARD__NO_GUARD
                                            : rguard__span_hidden(a, span);
}

/* Compares an open page with its @copy. Returns false if an undeclared byte has changed. */
RGUARD__RAW static bool page_passes(rguard_window *w, const struct open_page *page,
                                    const uint8_t *copy)
{
    for (size_t i = 0, step; i < rguard__page; i += step) {
        if (i % 8 == 0 && rguard__word(page->at + i) == rguard__word(copy + i)) {
            step = 8;
            continue;
        }
        step = page->at[i] == copy[i] ? 1 : allowed(w, page->arena, page->at + i);
        if (step == 0) {
            record_undeclared(w, page, page->at + i);
            return false;
        }
    }
    return true;
}

bool rguard__examine_review(rguard_window *w)
{
    struct rguard__examination *x = w->examination;
    const bool ours = rguard__thread.in_library != 0;
    for (uint32_t i = 0; i < x->n_open; i++) {
        const struct open_page *page = &x->open[i];
        if (out_of_reach(page->arena, page->at)) {
            continue;
        }
        if (!ours && !page_passes(w, page, x->copies + i * rguard__page)) {
            return false;
        }
        (void)mprotect(page->at + page->arena->alias, rguard__page, PROT_READ);
    }
    x->n_open = 0;
    return true;
}

/* ---- a store was trapped --------------------------------------------------------------------- */

/* Returns the arena of @w whose writable view contains @address, or NULL. */
static const rguard_arena *target(const rguard_window *w, uintptr_t address)
{
    for (uint32_t i = 0; i < w->n_arenas; i++) {
        if (rguard__in_body(w->arenas[i], address - (uintptr_t)w->arenas[i]->alias)) {
            return w->arenas[i];
        }
    }
    return NULL;
}

static bool is_open(const struct rguard__examination *x, const uint8_t *at)
{
    for (uint32_t i = 0; i < x->n_open; i++) {
        if (x->open[i].at == at) {
            return true;
        }
    }
    return false;
}

enum rguard__store_verdict rguard__examine_store(rguard_window *w, struct rguard__store store)
{
    struct rguard__examination *x = w->examination;
    const bool ours = rguard__thread.in_library != 0;
    const rguard_arena *a = target(w, store.address);
    if (a == NULL) {
        return RGUARD__STORE_FAULT;
    }
    const uint8_t *p = (const uint8_t *)store.address - a->alias;
    const struct open_page page = {a, rguard__page_at(a, rguard__page_of(a, (uintptr_t)p)), store};
    if (is_open(x, page.at) || (!ours && out_of_reach(a, p))) {
        return RGUARD__STORE_FAULT;
    }
    if (!ours && allowed(w, a, p) == 0) {
        record_undeclared(w, &page, p);
        return RGUARD__STORE_UNDECLARED;
    }
    if (x->n_open == OPEN_PAGES && !rguard__examine_review(w)) {
        return RGUARD__STORE_UNDECLARED;
    }
    if (mprotect(page.at + a->alias, rguard__page, PROT_READ | PROT_WRITE) != 0) {
        return RGUARD__STORE_FAULT;
    }
    rguard__raw_copy(x->copies + x->n_open * rguard__page, page.at, rguard__page);
    x->open[x->n_open++] = page;
    return ours || allowed(w, a, page.at) >= rguard__page ? RGUARD__STORE_SAFE
                                                          : RGUARD__STORE_NEEDS_REVIEW;
}
