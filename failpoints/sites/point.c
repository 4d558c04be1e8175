/* SPDX-License-Identifier: Apache-2.0 */
/* Frees a point's replaced programs once no thread can be using them, and keeps their counters. No
 * thread waits for that: what cannot be freed now is freed by a later call.
 *
 * Invariant: a hit is counted in exactly one of the armed program, a retired program, and
 * point->freed. */
#include "failpoints/sites/point.h"
#include "failpoints/sites/hazard.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <stdlib.h>

static struct fp_counts counts_of(const struct fp_program *p)
{
    return (struct fp_counts){__atomic_load_n(&p->ordinal, __ATOMIC_SEQ_CST),
                              __atomic_load_n(&p->fired, __ATOMIC_SEQ_CST),
                              __atomic_load_n(&p->paused, __ATOMIC_SEQ_CST),
                              __atomic_load_n(&p->released, __ATOMIC_SEQ_CST)};
}

static void add_counts(struct fp_counts *sum, const struct fp_program *p)
{
    struct fp_counts c = counts_of(p);
    sum->hits += c.hits;
    sum->fired += c.fired;
    sum->paused += c.paused;
    sum->released += c.released;
}

struct fp_counts rguard__fp_counts_of_arming(const struct fp_point *point)
{
    const struct fp_program *p = point->program != NULL ? point->program : point->newest;
    return p != NULL ? counts_of(p) : point->last;
}

struct fp_counts rguard__fp_counts_ever(const struct fp_point *point)
{
    struct fp_counts sum = point->freed;
    if (point->program != NULL) {
        add_counts(&sum, point->program);
    }
    for (const struct fp_retired *retired = point->retired; retired != NULL;
         retired = retired->next) {
        if (retired->program) {
            add_counts(&sum, (const struct fp_program *)retired);
        }
    }
    return sum;
}

/* Frees everything that @point has retired, unless a thread may still be inside the point. */
static void reap(struct fp_point *point)
{
    if (point->retired == NULL || rguard__fp_in_use(point)) {
        return;
    }
    if (point->newest != NULL) {
        point->last = counts_of(point->newest);
        point->newest = NULL;
    }
    while (point->retired != NULL) {
        struct fp_retired *retired = point->retired;
        point->retired = retired->next;
        if (retired->program) {
            add_counts(&point->freed, (const struct fp_program *)retired);
        }
        free(retired);
    }
}

void rguard__fp_retire(struct fp_point *point, struct fp_retired *retired)
{
    if (retired != NULL) {
        retired->next = point->retired;
        point->retired = retired;
    }
    reap(point);
}

void rguard__fp_point_forked(struct fp_point *point)
{
    __atomic_store_n(&point->users, 0, __ATOMIC_SEQ_CST);
    __atomic_store_n(&point->waiters, 0, __ATOMIC_SEQ_CST);
    __atomic_store_n(&point->paused_now, 0, __ATOMIC_SEQ_CST);
    struct fp_program *program = point->program;
    if (program != NULL) {
        __atomic_store_n(&program->gate, 0, __ATOMIC_SEQ_CST);
    }
    reap(point);
}

#endif
