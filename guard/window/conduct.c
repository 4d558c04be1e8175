/* SPDX-License-Identifier: Apache-2.0 */
/* Conduct: two things that raise no signal and are wrong all the same. The kernel refused to write
 * into a buffer; code in a window called what it may not call.
 *
 * Invariant: nothing is accused that the arena table and the page records do not show: a short
 * count is a violation only when a page that this library made inaccessible begins where it
 * ends. */
#include "guard/window/window.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#define COPY_GRAIN 64u /* the kernel may stop that much before the page that it cannot write */

/* ---- buffers that the kernel refused --------------------------------------------------------- */

/* Did this library take the page of @p away from writers? */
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

/* Address of the first blocked byte of [from, end), 0 when there is none. */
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

/* All that was written lies in the live guarded slot whose own guard stopped it. */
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
        return 0; /* the end of a file, a signal, a message: what short counts are for */
    }
    struct rguard_violation v;
    bool precise = a != NULL && within_its_slot(a, from, stop);
    rguard__violation_init(&v, RGUARD_V_IO, precise ? RGUARD_CLASS_PRECISE : RGUARD_CLASS_IMPRECISE,
                           a, stop != 0 ? stop : from, (uintptr_t)__builtin_return_address(0));
    v.access = RGUARD_ACCESS_WRITE;
    rguard__raise(&v, out);
    return RGUARD_EVIOLATION;
}

/* ---- calls that code in a window may not make ------------------------------------------------ */

void rguard_foreign_call(const char *what, const void *pc)
{
    static RGUARD__PER_THREAD uintptr_t reported_pc;
    const struct rguard__thread *t = rguard__self();
    if (rguard__running_window() == NULL || t->in_library != 0 || t->handling != 0 ||
        reported_pc == (uintptr_t)pc || what == NULL) {
        return;
    }
    struct rguard_violation v;
    char line[160];
    reported_pc = (uintptr_t)pc;
    rguard__enter(); /* what is called from here may come this way again */
    rguard__violation_init(&v, RGUARD_V_FOREIGN_CALL, RGUARD_CLASS_NONE, NULL, 0, (uintptr_t)pc);
    (void)snprintf(v.what, sizeof v.what, "%s", what);
    rguard__record(&v);
    int n = snprintf(
        line, sizeof line, "raftguard: %s() in a window, called at 0x%llx, term %llu index %llu\n",
        v.what, (unsigned long long)v.pc, (unsigned long long)v.term, (unsigned long long)v.index);
    ssize_t written = write(STDERR_FILENO, line, (size_t)n);
    (void)written;
    const char *policy = getenv("RGUARD_FOREIGN");
    if (policy != NULL && strcmp(policy, "abort") == 0) {
        abort();
    }
    rguard__leave();
}
