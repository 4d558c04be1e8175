/* SPDX-License-Identifier: Apache-2.0 */
/* Evaluates a hit: one pass of a thread through an armed site. The thread
 *
 *   1. enters the point, so that nobody frees the program under it;
 *   2. waits its turn, if an order line says that another name comes first;
 *   3. takes a number, the ordinal: 1 for the first hit since the program was armed, and so on;
 *   4. chooses the first term whose filters, range, probability and count all let it fire;
 *   5. fires that term: each step is put on record, then done, or kept for the site to do;
 *   6. wakes the threads that wait for this point;
 *   7. leaves, and only then ends the process if a step said so: a SIGABRT handler may jump away.
 *
 * Example: @after(2) 1* sleep(5ms)+errno(EIO) -> print
 *
 *     hits 1, 2   are outside the range of the first term; the second term prints
 *     hit 3       takes the first term's only firing, sleeps, and hands EIO to the site
 *     hit 4       finds that count used up, and prints
 *
 * Most hits are simpler than that, and take the fast path at the end of this file.
 *
 * Invariants
 *   - The random draws are a pure function of (seed, node, name, ordinal). Threads share the
 *     ordinals: the seed fixes which hit fires, but not on which thread. A count N* fires N times,
 *     however they race.
 *   - No lock is taken, nothing is allocated, errno is kept.
 *   - A site that is reached inside another, from a callback or a signal handler, does nothing. */
#include "failpoints/sites/actions.h"
#include "failpoints/sites/context.h"
#include "failpoints/sites/hazard.h"
#include "failpoints/sites/journal.h"
#include "failpoints/sites/sleep.h"
#include "guard/support/injected.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <raftguard/trace.h>

#include <errno.h>
#include <string.h>
#include <time.h>

#define NOTHING ((struct rguard_fp_hit){0})

/* Slower paths stay out of line, so that a faster one, which tail-calls them, needs no stack
 * frame. */
#define NOINLINE __attribute__((noinline))

static struct rguard_fp_hit fast_path(const struct rguard_fp_site *site, struct fp_point *point,
                                      struct fp_hazard *self);
static struct rguard_fp_hit begin_hit(const struct rguard_fp_site *site, struct fp_point *point,
                                      struct fp_hazard *self);
static struct rguard_fp_hit finish_hit(const struct rguard_fp_site *site, struct fp_point *point,
                                       struct fp_hazard *self, struct fp_program *program,
                                       uint64_t ordinal, bool alone);
static void wait_for_order(struct fp_point *point, struct fp_hazard *self);
static inline struct rguard_fp_hit pass_by(struct fp_point *point, struct fp_hazard *self,
                                           bool counted);
static const struct fp_armed_term *choose(struct fp_program *program, uint64_t ordinal, bool alone);
static struct rguard_fp_hit fire(struct fp_point *point, struct fp_program *program,
                                 const struct fp_armed_term *a, uint64_t ordinal, bool wants_text);
static inline void notify_observers(struct fp_point *point, bool counted, bool passed);

/* ---- the stages of a hit --------------------------------------------------------------------- */

/* Stage 1 enters the point. A thread that has no hazard slot yet (hazard.c) skips the fast path. */
static __attribute__((hot)) NOINLINE struct rguard_fp_hit enter(const struct rguard_fp_site *site)
{
    struct fp_point *point = __atomic_load_n(&site->program, __ATOMIC_ACQUIRE);
    if (point == NULL || rguard__fp_thread.masked) {
        return NOTHING;
    }
    rguard__fp_thread.masked = true;
    struct fp_hazard *self = rguard__fp_thread.hazard;
    if (self == NULL) {
        self = rguard__fp_hazard_acquire();
        fp_enter(self, point);
        return begin_hit(site, point, self);
    }
    fp_enter(self, point);
    return fast_path(site, point, self);
}

/* Stages 2 and 3 wait for the failpoints that "order" lines put first, and give the hit its number
 * (ordinal). */
static NOINLINE struct rguard_fp_hit begin_hit(const struct rguard_fp_site *site,
                                               struct fp_point *point, struct fp_hazard *self)
{
    wait_for_order(point, self);
    struct fp_program *program = __atomic_load_n(&point->program, __ATOMIC_SEQ_CST);
    if (program == NULL ||
        (program->location.file_len > 0 && !rguard__fp_site_at(site, &program->location))) {
        /* The site is hot for an order line only, or was disarmed a moment ago. */
        return pass_by(point, self, false);
    }
    bool alone = fp_owns(self, program) || rguard__fp_own(program, self);
    uint64_t ordinal = fp_count(&program->ordinal, alone);
    return finish_hit(site, point, self, program, ordinal, alone);
}

/* Stages 4 to 7 choose a term, fire it, notify the waiters and leave the point. @alone says that no
 * other thread updates this program's counters. */
static NOINLINE struct rguard_fp_hit finish_hit(const struct rguard_fp_site *site,
                                                struct fp_point *point, struct fp_hazard *self,
                                                struct fp_program *program, uint64_t ordinal,
                                                bool alone)
{
    const struct fp_armed_term *chosen = choose(program, ordinal, alone);
    if (chosen == NULL || program->steps[chosen->term.first_step].action == RGUARD_FP_OFF) {
        return pass_by(point, self, true);
    }
    fp_count(&program->fired, alone);
    fp_stop_counting(self, point);
    bool wants_text = (site->caps & RGUARD_FP_CAN_TEXT) != 0;
    struct rguard_fp_hit hit = fire(point, program, chosen, ordinal, wants_text);
    notify_observers(point, true, hit.ending == RGUARD_FP_NONE);
    fp_leave(self, point);
    /* With "torn+kill", mutate.c ends the process, after the damage is done. */
    if (hit.ending != RGUARD_FP_NONE && !fp_action_is(hit.action, FP_DAMAGES)) {
        rguard__fp_end(hit.ending, hit.status);
    }
    return hit;
}

/* Wakes the waiters and leaves the point (stages 6 and 7), for a hit that does not fire. @counted
 * says that the hit got an ordinal. */
static inline struct rguard_fp_hit pass_by(struct fp_point *point, struct fp_hazard *self,
                                           bool counted)
{
    fp_stop_counting(self, point);
    notify_observers(point, counted, true);
    fp_leave(self, point);
    return NOTHING;
}

/* This function is marked cold, so that the compiler moves the call out of line at every site. The
 * functions that it calls are still optimized for speed. */
__attribute__((cold, noinline)) struct rguard_fp_hit rguard_fp_eval(struct rguard_fp_site *site)
{
    return enter(site);
}

void rguard__fp_mask_thread(void)
{
    rguard__fp_thread.masked = true;
}

/* ---- 2. waiting for order lines -------------------------------------------------------------- */

static void wait_for_order(struct fp_point *point, struct fp_hazard *self)
{
    struct fp_order *order = __atomic_load_n(&point->order, __ATOMIC_SEQ_CST);
    if (order == NULL) {
        return;
    }
    int saved = errno;
    fp_stop_counting(self, point); /* a thread must not block while it is counting */
    rguard__fp_wait_for_order(order);
    if (self != NULL) {
        fp_enter(self, point);
    }
    errno = saved;
}

/* ---- 4. choosing a term ---------------------------------------------------------------------- */

/* Returns true if @n is in the term's sorted @at list. */
static bool listed(const struct fp_armed_term *a, uint64_t n)
{
    size_t lo = 0;
    size_t hi = a->term.n_at;
    while (lo < hi) {
        size_t mid = lo + (hi - lo) / 2;
        if (a->at[mid] < n) {
            lo = mid + 1;
        } else {
            hi = mid;
        }
    }
    return lo < a->term.n_at && a->at[lo] == n;
}

/* Returns true if the term's @n-th hit satisfies @after, @between, @every, @at and @ttl. */
static bool in_window(const struct fp_program *program, const struct fp_armed_term *a, uint64_t n)
{
    const struct fp_term *t = &a->term;
    if (n <= t->after || (t->from != 0 && (n < t->from || n > t->to)) ||
        (t->every != 0 && (n - t->after) % t->every != 0) || (t->n_at != 0 && !listed(a, n))) {
        return false;
    }
    return t->ttl_ns == 0 || rguard__fp_now_ns() - program->armed_ns < t->ttl_ns;
}

/* Returns the random number for the hit @ordinal and the term number @term. It is a pure
 * function. */
static uint64_t draw(uint64_t key, uint64_t ordinal, uint32_t term)
{
    return rguard__mix64(rguard__mix64(key + ordinal * RGUARD__GOLDEN) +
                         term * 0xd1b54a32d192ed03u);
}

static bool passes_probability(const struct fp_armed_term *a, uint64_t n, uint32_t term)
{
    return a->chance == FP_CERTAIN || draw(a->key, n, term) >> 1 < a->chance;
}

static bool take_firing(struct fp_armed_term *a, uint64_t ordinal, bool alone)
{
    if (a->per != NULL) {
        return rguard__fp_claim_per(a, ordinal);
    }
    return a->term.count == 0 || fp_claim(a->left, alone);
}

/* Returns the first term that fires at this hit, or NULL. The count is tested last, so that a miss
 * uses nothing up. A term with filters has its own numbering of the hits that pass them, which
 * includes hits on which an earlier term has fired. */
static const struct fp_armed_term *choose(struct fp_program *program, uint64_t ordinal, bool alone)
{
    const struct fp_armed_term *chosen = NULL;
    for (uint32_t i = 0; i < program->nterms; i++) {
        struct fp_armed_term *a = &program->terms[i];
        uint64_t n = ordinal;
        if (a->term.n_filters > 0) {
            if (!rguard__fp_passes_filters(program, &a->term)) {
                continue;
            }
            n = fp_count(&a->seen, alone);
        }
        if (chosen == NULL && (a->plain || in_window(program, a, n)) &&
            passes_probability(a, n, i) && take_firing(a, ordinal, alone)) {
            chosen = a;
            if (!a->filters_follow) {
                break;
            }
        }
    }
    return chosen;
}

/* ---- 5. firing ------------------------------------------------------------------------------- */

/* Returns the coarse monotonic time, since the exact clock costs more than the rest of a firing.
 * Even this one is a third of a firing's cost, but users do ask when a site last fired. */
static uint64_t coarse_ns(void)
{
    struct timespec ts;
    clock_gettime(CLOCK_MONOTONIC_COARSE, &ts);
    return (uint64_t)ts.tv_sec * 1000000000u + (uint64_t)ts.tv_nsec;
}

static void trace(struct fp_point *point, uint32_t action, uint64_t ns)
{
    __atomic_store_n(&point->last_ns, ns, __ATOMIC_RELAXED);
    rguard_trace(RGUARD_TRACE_FAULT, 0, 0, point->hash, action);
}

/* Records step @i in the trace ring and the journal. @value is the step's argument or random
 * draw. */
static NOINLINE void trace_and_journal(struct fp_point *point, const struct fp_program *program,
                                       const struct fp_armed_term *a, uint64_t ordinal, uint32_t i,
                                       int64_t value)
{
    const struct fp_step *step = &program->steps[i];
    bool text = program->texts[i] != NULL && step->has_argument && !step->integer;
    struct fp_journal_record r = {
        .ns = (uint64_t)rguard__fp_now_ns(),
        .hash = point->hash,
        .ordinal = ordinal,
        .value = value,
        .seed = a->seed,
        .action = step->action,
        .len = step->len,
        .term = (uint32_t)(a - program->terms),
        .step = i - a->term.first_step,
        .arming = (uint32_t)program->arming,
        .flags = (step->has_argument ? FP_JOURNAL_HAS_ARGUMENT : 0) | (text ? FP_JOURNAL_TEXT : 0)};
    if (text) {
        strncpy(r.text, program->texts[i], sizeof r.text - 1);
    }
    trace(point, step->action, r.ns);
    rguard__fp_journal_write(&r, point->name);
}

/* Runs the steps of the term @a. Returns what is left for the site to do, and how the process is to
 * end. Each step is recorded before it runs, because it may never return. */
static struct rguard_fp_hit fire(struct fp_point *point, struct fp_program *program,
                                 const struct fp_armed_term *a, uint64_t ordinal, bool wants_text)
{
    struct rguard_fp_hit hit = NOTHING;
    int saved = errno;
    for (uint32_t i = a->term.first_step; i < a->term.first_step + a->term.n_steps; i++) {
        const struct fp_step *step = &program->steps[i];
        uint32_t action = step->action;
        if (action == RGUARD_FP_COUNT) {
            continue;
        }
        int64_t value = fp_action_is(action, FP_DRAWS) ? (int64_t)draw(a->key, ordinal, UINT32_MAX)
                                                       : step->value;
        if (rguard__fp_journal_is_open()) {
            trace_and_journal(point, program, a, ordinal, i, value);
        } else {
            trace(point, action, coarse_ns());
        }
        if (fp_site_does(action)) {
            rguard__has_injected = true;
            hit.action = (uint16_t)action;
            hit.len = step->len;
            hit.value = wants_text ? (int64_t)(intptr_t)program->texts[i] : value;
            continue;
        }
        rguard__fp_act(point, program, i);
        if (fp_action_is(action, FP_ENDS)) {
            hit.ending = (uint8_t)action;
            hit.status = (uint8_t)value;
            break;
        }
    }
    errno = saved;
    return hit;
}

/* ---- 6. notifying ---------------------------------------------------------------------------- */

/* Returns true if a waiter or an order line must hear of every hit of @point. */
static bool has_observers(const struct fp_point *point)
{
    return __atomic_load_n(&point->waiters, __ATOMIC_SEQ_CST) != 0 ||
           __atomic_load_n(&point->watched, __ATOMIC_SEQ_CST) != 0;
}

/* Wakes rguard_fp_wait() if the hit was @counted, and the order lines if it has @passed without
 * ending the process. */
static inline void notify_observers(struct fp_point *point, bool counted, bool passed)
{
    if (!has_observers(point)) {
        return;
    }
    int saved = errno;
    if (counted) {
        rguard__fp_notify(point);
    }
    if (passed && __atomic_load_n(&point->watched, __ATOMIC_SEQ_CST) != 0) {
        rguard__fp_pass(point);
    }
    errno = saved;
}

/* ---- the fast path --------------------------------------------------------------------------- */

/* Fires and leaves the point (stages 5 to 7), for a firing that only hands a return value or an
 * errno to the site. */
static NOINLINE struct rguard_fp_hit answer(const struct rguard_fp_site *site,
                                            struct fp_point *point, struct fp_hazard *self,
                                            struct fp_program *program, uint64_t ordinal)
{
    if (program->answer.action == RGUARD_FP_NONE || (site->caps & RGUARD_FP_CAN_TEXT) != 0 ||
        has_observers(point) || rguard__fp_journal_is_open()) {
        return finish_hit(site, point, self, program, ordinal, true);
    }
    fp_count(&program->fired, true);
    trace(point, program->answer.action, coarse_ns());
    rguard__has_injected = true;
    struct rguard_fp_hit hit = program->answer;
    fp_leave(self, point);
    return hit;
}

/* Handles the common case: one thread, a program such as 1%errno(EIO), and no observers. As soon as
 * a hit needs more, it continues on the general path from the stage that it has reached. */
static struct rguard_fp_hit fast_path(const struct rguard_fp_site *site, struct fp_point *point,
                                      struct fp_hazard *self)
{
    struct fp_program *program = __atomic_load_n(&point->program, __ATOMIC_SEQ_CST);
    if (program == NULL || !program->simple || !fp_owns(self, program) ||
        __atomic_load_n(&point->order, __ATOMIC_SEQ_CST) != NULL) {
        return begin_hit(site, point, self);
    }
    uint64_t ordinal = fp_count(&program->ordinal, true);
    if (passes_probability(program->terms, ordinal, 0)) {
        return answer(site, point, self, program, ordinal);
    }
    if (has_observers(point)) {
        return finish_hit(site, point, self, program, ordinal, true);
    }
    fp_leave(self, point);
    return NOTHING;
}

#endif
