/* SPDX-License-Identifier: Apache-2.0 */
/* What happens when a thread comes by a site that is armed. The thread
 *
 *   1. enters the point, so that nobody frees the program under it;
 *   2. waits its turn, if an order line says that another name comes first;
 *   3. takes a number, the ordinal: 1 for the first hit since the program was armed, and so on;
 *   4. chooses the first term whose filters, window, probability and count all let it fire;
 *   5. fires that term: each step is put on record, then done, or kept for the site to do;
 *   6. tells those who wait for this point;
 *   7. leaves, and only then ends the process if a step said so: a SIGABRT handler may jump away.
 *
 * Example: @after(2) 1* sleep(5ms)+errno(EIO) -> print
 *
 *     hits 1, 2   are outside the window of the first term; the second term prints
 *     hit 3       takes the first term's only firing, sleeps, and hands EIO to the site
 *     hit 4       finds that count used up, and prints
 *
 * Most hits are plainer than that, and take the short cut at the end of this file.
 *
 * Invariants
 *   - The dice are a pure function of (seed, node, name, ordinal). Threads share the ordinals: the
 *     seed fixes which hit fires, not whose it is. A count N* fires N times, however they race.
 *   - No lock is taken, nothing is allocated, errno is kept.
 *   - A site that is reached inside another, from a callback or a signal handler, does nothing. */
#include "failpoints/sites/actions.h"
#include "failpoints/sites/context.h"
#include "failpoints/sites/hazard.h"
#include "failpoints/sites/journal.h"
#include "failpoints/sites/sleep.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <raftguard/trace.h>

#include <errno.h>
#include <string.h>
#include <time.h>

#define NOTHING ((struct rguard_fp_hit){0})

/* Keeps the stack frame of a longer way out of a shorter one, which jumps to it. */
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

/* ---- the way of a hit ------------------------------------------------------------------------ */

/* 1: enter. A thread without a slot of its own (hazard.c) cannot take the short cut. */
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

/* 2 and 3: wait, take a number. */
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

/* 4 to 7: choose, fire, tell, leave. @alone: no other thread counts in this program. */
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
    /* With "torn+kill" the end comes in mutate.c, once the damage is done. */
    if (hit.ending != RGUARD_FP_NONE && !fp_action_is(hit.action, FP_DAMAGES)) {
        rguard__fp_end(hit.ending, hit.status);
    }
    return hit;
}

/* 6 and 7, when nothing fires. */
static inline struct rguard_fp_hit pass_by(struct fp_point *point, struct fp_hazard *self,
                                           bool counted)
{
    fp_stop_counting(self, point);
    notify_observers(point, counted, true);
    fp_leave(self, point);
    return NOTHING;
}

/* Cold, so that the compiler moves the call out of the way at every site. What it calls is not. */
__attribute__((cold, noinline)) struct rguard_fp_hit rguard_fp_eval(struct rguard_fp_site *site)
{
    return enter(site);
}

void rguard__fp_mask_thread(void)
{
    rguard__fp_thread.masked = true;
}

/* ---- 2. waiting its turn --------------------------------------------------------------------- */

static void wait_for_order(struct fp_point *point, struct fp_hazard *self)
{
    struct fp_order *order = __atomic_load_n(&point->order, __ATOMIC_SEQ_CST);
    if (order == NULL) {
        return;
    }
    int saved = errno;
    fp_stop_counting(self, point); /* nobody blocks while counting */
    rguard__fp_wait_for_order(order);
    if (self != NULL) {
        fp_enter(self, point);
    }
    errno = saved;
}

/* ---- 4. choosing a term ---------------------------------------------------------------------- */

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

/* Is the term's @n-th hit one that may fire? */
static bool in_window(const struct fp_program *program, const struct fp_armed_term *a, uint64_t n)
{
    const struct fp_term *t = &a->term;
    if (n <= t->after || (t->from != 0 && (n < t->from || n > t->to)) ||
        (t->every != 0 && (n - t->after) % t->every != 0) || (t->n_at != 0 && !listed(a, n))) {
        return false;
    }
    return t->ttl_ns == 0 || rguard__fp_now_ns() - program->armed_ns < t->ttl_ns;
}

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
    return a->term.count == 0 || fp_claim(&a->left, alone);
}

/* NULL: none. The count is asked last, so that a miss uses nothing up. A term with filters numbers
 * the hits that pass them by itself, also those that an earlier term has won. */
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

/* The exact clock costs more than everything else here together. This one is a third of a
 * firing, and stays: "when did it last fire?" is what people ask. */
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

/* @value: what step @i is about to hand to the site, or to do. */
static NOINLINE void trace_and_journal(struct fp_point *point, const struct fp_program *program,
                                       const struct fp_armed_term *a, uint64_t ordinal, uint32_t i,
                                       int64_t value)
{
    const struct fp_step *step = &program->steps[i];
    bool text = program->texts[i] != NULL && step->given && !step->integer;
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
        .flags = (step->given ? FP_JOURNAL_GIVEN : 0) | (text ? FP_JOURNAL_TEXT : 0)};
    if (text) {
        strncpy(r.text, program->texts[i], sizeof r.text - 1);
    }
    trace(point, step->action, r.ns);
    rguard__fp_journal_write(&r, point->name);
}

/* Returns what is left for the site to do, and how the process is to end. A step is on record
 * before it is done, because nothing may come after it. */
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

/* ---- 6. telling ------------------------------------------------------------------------------ */

/* Does somebody want to know of every hit? */
static bool has_observers(const struct fp_point *point)
{
    return __atomic_load_n(&point->waiters, __ATOMIC_SEQ_CST) != 0 ||
           __atomic_load_n(&point->watched, __ATOMIC_SEQ_CST) != 0;
}

/* Waiters hear of a hit that was @counted, order lines of one that has @passed alive. */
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

/* ---- the short cut --------------------------------------------------------------------------- */

/* 5 to 7, where firing is no more than handing a return or an errno to the site. */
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
    struct rguard_fp_hit hit = program->answer;
    fp_leave(self, point);
    return hit;
}

/* For one thread, a program such as 1%errno(EIO), and nobody who looks on. As soon as a hit turns
 * out to be more, it goes on along the whole way, from the step that it has reached. */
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
