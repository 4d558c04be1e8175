/* SPDX-License-Identifier: Apache-2.0 */
/* rguard_io_check(): detects overruns by the kernel. A read(2) that runs into a guard page raises
 * no signal; it returns -EFAULT or a short count.
 *
 * Invariant: a short count is a violation only if it ends at a page that this library has
 * protected, as the arena table and the page records show. */
#include "guard/arena/window/window.h"

#include <errno.h>

/* The kernel may stop copying up to this many bytes before a page that it cannot write. */
#define COPY_GRAIN 64u

/* Returns true if this library has made the page of @p unwritable. */
static bool blocked(const rguard_arena *a, uintptr_t p)
{
    if (!rguard__between_guards(a, p) || a->alias != 0 || rguard__sealed(a)) {
        return true;
    }
    struct rguard__slot s;
    size_t page = rguard__page_of(a, p);
    if (!rguard__in_body(a, p) || rguard__guarded_span(a->pages, page) == NULL ||
        !rguard__slot_find(a, p, &s)) {
        return false;
    }
    return (p >= (uintptr_t)s.end && a->pages[page].state != RGUARD__NO_GUARD) ||
           rguard__span_hidden(a, &a->pages[s.page]);
}

/* Returns the first address in [from, end) that this library has made unwritable, with its arena in
 * *owner, or 0. */
static uintptr_t first_blocked(uintptr_t from, uintptr_t end, rguard_arena **owner)
{
    for (uintptr_t p = from; p < end; p = (p | (rguard__page - 1)) + 1) {
        rguard_arena *a = rguard__arena_at(p, RGUARD__PUBLIC);
        if (a != NULL && blocked(a, p)) {
            *owner = a;
            return p;
        }
    }
    return 0;
}

/* Returns true if [buf, stop) lies in a live guarded slot of this thread's window, and ends at that
 * slot's guard. */
static bool within_its_slot(const rguard_arena *a, uintptr_t buf, uintptr_t stop)
{
    struct rguard__slot s;
    return a->window != NULL && a->window == rguard__thread.window &&
           rguard__slot_find(a, buf, &s) && a->pages[s.page].guarded && s.state == RGUARD__LIVE &&
           buf >= (uintptr_t)s.obj && stop == (uintptr_t)s.end;
}

int rguard_io_check(const void *buf, size_t len, int64_t result, struct rguard_violation *out)
{
    uintptr_t from = (uintptr_t)buf;
    if ((result != -EFAULT && result < 0) || (result >= 0 && (size_t)result >= len) ||
        RGUARD__IS_OFF(rguard__off_flags(), RGUARD__OFF_IO)) {
        return 0;
    }
    rguard_arena *a = NULL;
    uintptr_t end = from + len;
    uintptr_t near = result < 0 ? end : from + (uintptr_t)result + COPY_GRAIN;
    uintptr_t stop =
        first_blocked(result < 0 ? from : from + (uintptr_t)result, near < end ? near : end, &a);
    if (stop == 0 && result >= 0) {
        return 0; /* an ordinary short count: end of file, a signal, a short message */
    }
    struct rguard_violation v;
    bool precise = a != NULL && within_its_slot(a, from, stop);
    rguard__violation_init(&v, RGUARD_V_IO, precise ? RGUARD_CLASS_PRECISE : RGUARD_CLASS_IMPRECISE,
                           a, stop != 0 ? stop : from, (uintptr_t)__builtin_return_address(0));
    v.access = RGUARD_ACCESS_WRITE;
    rguard__raise(&v, out);
    return RGUARD_EVIOLATION;
}
