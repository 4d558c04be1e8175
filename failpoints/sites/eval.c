/* SPDX-License-Identifier: Apache-2.0 */
/* What happens at a site whose hot byte is set: decide, count, trace, journal, act.
 *
 * Invariants
 *   - Whether a hit fires is a pure function of (seed, node, name, ordinal): the ordinal is the
 *     number of the hit since the program was armed, whichever thread it is; for a term with filters,
 *     of the hits that passed them. Counts N* are claimed by compare and swap: N threads never make
 *     it N + 1.
 *   - No lock is held and errno is kept; nothing is allocated. What ends the process (panic, abort,
 *     kill, exit) is done after the program has been left, because a SIGABRT handler may jump away. */
#include "failpoints/sites/registry.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <raftguard/trace.h>

#include <errno.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

static const struct fp_armed_term *decide(struct fp_program *program, uint64_t ordinal, bool alone);
static struct rguard_fp_hit fire(struct fp_point *point, struct fp_program *program,
                                 const struct fp_armed_term *a, uint64_t ordinal, bool text);
static bool misses(const struct fp_armed_term *a, uint64_t ordinal, uint32_t term);
static uint64_t count(uint64_t *word, bool alone);

/* Only the sites at one place are meant, and this one is elsewhere. */
static bool misplaced(const struct fp_program *program, const struct rguard_fp_site *site)
{
    return program->placed &&
           !rguard__fp_site_at(site, program->file, strlen(program->file), program->line);
}

/* The exact clock costs more than everything else here together. */
static uint64_t coarse_ns(void)
{
    struct timespec ts;
    clock_gettime(CLOCK_MONOTONIC_COARSE, &ts);
    return (uint64_t)ts.tv_sec * 1000000000u + (uint64_t)ts.tv_nsec;
}

/* From here on nothing of the point is freed, and the owner of its program may count. @self is NULL for a
 * thread without a slot. */
static void enter(struct fp_visitor *self, struct fp_point *point)
{
    if (self == NULL) {
        __atomic_add_fetch(&point->users, 1, __ATOMIC_SEQ_CST);
    } else {
        __atomic_store_n(&self->inside, (uintptr_t)point | FP_COUNTING, __ATOMIC_RELAXED);
        __atomic_signal_fence(__ATOMIC_SEQ_CST); /* the processor's barrier is the other side's */
    }
}

static void stop_counting(struct fp_visitor *self, struct fp_point *point)
{
    if (self != NULL) {
        __atomic_store_n(&self->inside, (uintptr_t)point, __ATOMIC_RELEASE);
    }
}

static void leave(struct fp_visitor *self, struct fp_point *point)
{
    if (self == NULL) {
        __atomic_sub_fetch(&point->users, 1, __ATOMIC_SEQ_CST);
    } else {
        __atomic_store_n(&self->inside, 0, __ATOMIC_RELEASE);
    }
    rguard__fp_here.depth = 0;
}

static struct fp_program *wait_for_order(struct fp_visitor *self, struct fp_point *point)
{
    struct fp_order *order = __atomic_load_n(&point->order, __ATOMIC_SEQ_CST);
    if (order != NULL) {
        int saved = errno;
        stop_counting(self, point);
        rguard__fp_wait_for_order(order);
        errno = saved;
        if (self != NULL) {
            enter(self, point);
        }
    }
    return __atomic_load_n(&point->program, __ATOMIC_SEQ_CST);
}

/* Does somebody want to know of every hit? */
static bool looked_at(const struct fp_point *point)
{
    return __atomic_load_n(&point->waiters, __ATOMIC_SEQ_CST) != 0 ||
           __atomic_load_n(&point->watched, __ATOMIC_SEQ_CST) != 0;
}

static void tell(struct fp_point *point, bool hit, bool passed)
{
    int saved = errno;
    if (hit) {
        rguard__fp_notify(point);
    }
    if (passed && __atomic_load_n(&point->watched, __ATOMIC_SEQ_CST) != 0) {
        rguard__fp_pass(point);
    }
    errno = saved;
}

/* The whole way of a hit, for a thread that has entered. @ordinal 0: nothing has been done yet; else
 * @program is simple and the hit has been counted. */
static __attribute__((noinline)) struct rguard_fp_hit go_through(const struct rguard_fp_site *site,
                                                                 struct fp_point *point,
                                                                 struct fp_visitor *self,
                                                                 struct fp_program *program,
                                                                 uint64_t ordinal)
{
    struct rguard_fp_hit hit = {0, 0, 0, 0, 0};
    bool alone = true;
    if (ordinal == 0) {
        program = wait_for_order(self, point);
        program = program != NULL && misplaced(program, site) ? NULL : program;
        alone = program != NULL && rguard__fp_own(program, self);
        ordinal = program == NULL ? 0 : count(&program->ordinal, alone);
    }
    const struct fp_armed_term *a = program == NULL ? NULL : decide(program, ordinal, alone);
    stop_counting(self, point);
    if (a != NULL) {
        hit = fire(point, program, a, ordinal, (site->caps & RGUARD_FP_CAN_TEXT) != 0);
    }
    if (looked_at(point)) {
        tell(point, program != NULL, hit.ending == RGUARD_FP_NONE);
    }
    leave(self, point);
    if (hit.ending != RGUARD_FP_NONE && !rguard__fp_damages(hit.action)) {
        rguard__fp_end(hit.ending, hit.status);
    }
    return hit;
}

/* The hit fired, and the program may do nothing but answer: return and errno, most of the time. */
static __attribute__((noinline)) struct rguard_fp_hit answer(const struct rguard_fp_site *site,
                                                             struct fp_point *point,
                                                             struct fp_visitor *self,
                                                             struct fp_program *program,
                                                             uint64_t ordinal)
{
    if (program->answer.action == RGUARD_FP_NONE || (site->caps & RGUARD_FP_CAN_TEXT) != 0 ||
        looked_at(point) || rguard__fp_journal_is_open()) {
        return go_through(site, point, self, program, ordinal);
    }
    count(&program->fired, true);
    __atomic_store_n(&point->last_ns, coarse_ns(), __ATOMIC_RELAXED);
    rguard_trace(RGUARD_TRACE_FAULT, 0, 0, point->hash, program->answer.action);
    struct rguard_fp_hit hit = program->answer;
    leave(self, point);
    return hit;
}

/* The short ways are for the most frequent hits: one thread, one term without conditions, which misses
 * or only answers. */
static __attribute__((hot, noinline)) struct rguard_fp_hit evaluate(
    const struct rguard_fp_site *site)
{
    struct fp_point *point =
        __atomic_load_n((struct fp_point *const *)&site->program, __ATOMIC_ACQUIRE);
    if (point == NULL || rguard__fp_here.depth != 0) {
        return (struct rguard_fp_hit){0, 0, 0, 0, 0};
    }
    rguard__fp_here.depth = 1;
    struct fp_visitor *self = rguard__fp_here.visitor;
    if (self == NULL) {
        self = rguard__fp_enroll();
        enter(self, point);
        return go_through(site, point, self, NULL, 0);
    }
    enter(self, point);
    struct fp_program *program = __atomic_load_n(&point->program, __ATOMIC_SEQ_CST);
    if (program == NULL || !program->simple ||
        __atomic_load_n(&program->owner, __ATOMIC_ACQUIRE) != (uintptr_t)self ||
        __atomic_load_n(&point->order, __ATOMIC_SEQ_CST) != NULL) {
        return go_through(site, point, self, NULL, 0);
    }
    uint64_t ordinal = count(&program->ordinal, true);
    if (!misses(program->terms, ordinal, 0)) {
        return answer(site, point, self, program, ordinal);
    }
    if (looked_at(point)) {
        return go_through(site, point, self, program, ordinal);
    }
    leave(self, point);
    return (struct rguard_fp_hit){0, 0, 0, 0, 0};
}

/* Cold for the code around a site; what is here is not, once it is armed. */
__attribute__((cold, noinline)) struct rguard_fp_hit rguard_fp_eval(struct rguard_fp_site *site)
{
    return evaluate(site);
}

void rguard__fp_mask_thread(void)
{
    rguard__fp_here.depth = 1;
}

/* ---- context --------------------------------------------------------------------------------- */

/* A value and whether this thread has set it. */
static _Thread_local uint64_t own_value[RGUARD_FP_KEY_MAX]
    __attribute__((tls_model("initial-exec")));
static _Thread_local uint32_t own_set __attribute__((tls_model("initial-exec")));
static uint64_t last_value[RGUARD_FP_KEY_MAX]; /* atomic */

uint64_t rguard__fp_context_value(uint32_t key)
{
    return own_set & (1u << key) ? own_value[key]
                                 : __atomic_load_n(&last_value[key], __ATOMIC_RELAXED);
}

uint64_t rguard_fp_context(enum rguard_fp_key key, uint64_t value)
{
    if (key >= RGUARD_FP_KEY_MAX) {
        return 0;
    }
    uint64_t before = rguard__fp_context_value(key);
    own_value[key] = value;
    own_set |= 1u << key;
    __atomic_store_n(&last_value[key], value, __ATOMIC_RELAXED);
    return before;
}

/* "*" any bytes, "?" one byte. */
bool rguard__fp_glob(const char *glob, size_t len, const char *text)
{
    size_t star = SIZE_MAX;
    const char *back = NULL;
    for (size_t i = 0;;) {
        if (i < len && glob[i] == '*') {
            star = ++i;
            back = text;
        } else if (*text != '\0' && i < len && (glob[i] == '?' || glob[i] == *text)) {
            i++;
            text++;
        } else if (*text == '\0' && i == len) {
            return true;
        } else if (star != SIZE_MAX && *back != '\0') {
            text = ++back;
            i = star;
        } else {
            return false;
        }
    }
}

static void node_name(char out[FP_MAX_NODE + 24])
{
    uint64_t number = rguard__fp_context_value(RGUARD_FP_KEY_NODE);
    if (number == 0) {
        memcpy(out, rguard__fp_reg.node, sizeof rguard__fp_reg.node);
    } else {
        snprintf(out, FP_MAX_NODE + 24, "%llu", (unsigned long long)number);
    }
}

/* A node is meant by its number or by its name. */
static bool matches_text(const struct fp_program *program, const struct fp_filter *f)
{
    const char *glob = program->source + f->text;
    char text[FP_MAX_NODE + 24] = "";
    if (f->key == FP_FILTER_THREAD) {
        prctl(PR_GET_NAME, text);
        return rguard__fp_glob(glob, f->text_len, text);
    }
    node_name(text);
    return rguard__fp_glob(glob, f->text_len, text) ||
           rguard__fp_glob(glob, f->text_len, rguard__fp_reg.node);
}

static uint64_t key_value(uint32_t key)
{
    char name[FP_MAX_NODE + 24];
    switch (key) {
        case FP_FILTER_PID:
            return (uint64_t)getpid();
        case FP_FILTER_TID:
        case FP_FILTER_THREAD:
            return (uint64_t)syscall(SYS_gettid);
        case FP_FILTER_NODE:
            node_name(name);
            return rguard__fp_hash(name, strlen(name));
        default:
            return rguard__fp_context_value(key);
    }
}

static bool compare(uint64_t have, uint32_t op, uint64_t want)
{
    switch (op) {
        case FP_EQ:
            return have == want;
        case FP_NE:
            return have != want;
        case FP_LT:
            return have < want;
        case FP_LE:
            return have <= want;
        case FP_GT:
            return have > want;
        default:
            return have >= want;
    }
}

static bool passes_filters(const struct fp_program *program, const struct fp_term *t)
{
    for (uint32_t i = 0; i < t->n_filters; i++) {
        const struct fp_filter *f = &program->filters[t->first_filter + i];
        bool text = f->key == FP_FILTER_NODE || f->key == FP_FILTER_THREAD;
        bool pass = text ? matches_text(program, f) == (f->op == FP_EQ)
                         : compare(key_value(f->key), f->op, f->value);
        if (!pass) {
            return false;
        }
    }
    return true;
}

/* ---- deciding -------------------------------------------------------------------------------- */

static uint64_t draw(uint64_t key, uint64_t ordinal, uint32_t term)
{
    return rguard__fp_mix(rguard__fp_mix(key + ordinal * 0x9e3779b97f4a7c15u) +
                          term * 0xd1b54a32d192ed03u);
}

/* No dice for what is certain. */
static bool misses(const struct fp_armed_term *a, uint64_t ordinal, uint32_t term)
{
    return a->chance != FP_CERTAIN && draw(a->key, ordinal, term) >> 1 >= a->chance;
}

/* One more. @alone: nobody else counts, so that it needs no locked instruction. */
static uint64_t count(uint64_t *word, bool alone)
{
    if (!alone) {
        return __atomic_add_fetch(word, 1, __ATOMIC_SEQ_CST);
    }
    uint64_t n = __atomic_load_n(word, __ATOMIC_RELAXED) + 1;
    __atomic_store_n(word, n, __ATOMIC_RELEASE);
    return n;
}

static bool claim(uint64_t *left, bool alone)
{
    uint64_t n = __atomic_load_n(left, __ATOMIC_RELAXED);
    if (alone) {
        __atomic_store_n(left, n - (n > 0), __ATOMIC_RELEASE);
        return n > 0;
    }
    while (n > 0) {
        if (__atomic_compare_exchange_n(left, &n, n - 1, true, __ATOMIC_RELAXED,
                                        __ATOMIC_RELAXED)) {
            return true;
        }
    }
    return false;
}

#define PER_COUNT_BITS 24
#define PER_COUNT_MASK ((1u << PER_COUNT_BITS) - 1)

/* One of the count's firings for this value of the key. A set holds four values; a fifth drives one
 * out, which then starts anew: keys that matter (term, index, role) only go on. */
static bool claim_per(struct fp_armed_term *a, uint64_t ordinal)
{
    uint64_t hash = rguard__fp_mix(key_value(a->term.per - 1) + 1);
    uint64_t tag = hash >> PER_COUNT_BITS << PER_COUNT_BITS;
    uint64_t *set = &a->per[hash % (FP_PER_SLOTS / 4) * 4];
    uint64_t limit =
        a->term.count == 0 || a->term.count > PER_COUNT_MASK ? PER_COUNT_MASK : a->term.count;
    for (;;) {
        size_t way = 0;
        uint64_t word = 0;
        while (way < 4) {
            word = __atomic_load_n(&set[way], __ATOMIC_RELAXED);
            if (word == 0 || (word & ~(uint64_t)PER_COUNT_MASK) == tag) {
                break;
            }
            way++;
        }
        if (way == 4) {
            way = ordinal % 4;
            word = __atomic_load_n(&set[way], __ATOMIC_RELAXED);
        }
        bool ours = word != 0 && (word & ~(uint64_t)PER_COUNT_MASK) == tag;
        uint64_t used = ours ? word & PER_COUNT_MASK : 0;
        if (used >= limit) {
            return false;
        }
        if (__atomic_compare_exchange_n(&set[way], &word, tag | (used + 1), true, __ATOMIC_RELAXED,
                                        __ATOMIC_RELAXED)) {
            return true;
        }
    }
}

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

/* The first term that fires wins; later ones with filters still count who passes. Probability before
 * count: a miss uses nothing up. NULL: none. */
static const struct fp_armed_term *decide(struct fp_program *program, uint64_t ordinal, bool alone)
{
    const struct fp_armed_term *fired = NULL;
    for (uint32_t i = 0; i < program->nterms; i++) {
        struct fp_armed_term *a = &program->terms[i];
        uint64_t n = ordinal;
        if (!a->plain) {
            if (a->term.n_filters > 0) {
                if (!passes_filters(program, &a->term)) {
                    continue;
                }
                n = count(&a->seen, alone);
            }
            if (fired != NULL || !in_window(program, a, n)) {
                continue;
            }
        }
        if (fired != NULL || misses(a, n, i) ||
            (a->per != NULL ? !claim_per(a, ordinal)
                            : a->term.count != 0 && !claim(&a->left, alone))) {
            continue;
        }
        fired = a;
        if (program->steps[a->term.first_step].action != RGUARD_FP_OFF) {
            count(&program->fired, alone);
        }
        if (!a->ever_more) {
            break;
        }
    }
    return fired;
}

/* ---- firing ---------------------------------------------------------------------------------- */

static void say(const struct fp_point *point, const char *text, const char *fallback);

static __attribute__((noinline)) void write_down(const struct fp_point *point,
                                                 const struct fp_program *program,
                                                 const struct fp_armed_term *a, uint64_t ordinal,
                                                 const struct rguard_fp_hit *hit, uint32_t i,
                                                 uint64_t ns)
{
    const struct fp_step *step = &program->steps[i];
    bool text = program->texts[i] != NULL && step->given && !step->integer;
    struct fp_journal_record r = {
        .ns = ns,
        .hash = point->hash,
        .ordinal = ordinal,
        .value = step->action == RGUARD_FP_RETURN ? step->value : hit->value,
        .seed = a->seed,
        .action = hit->action,
        .len = hit->len,
        .term = (uint32_t)(a - program->terms),
        .step = i - a->term.first_step,
        .arming = (uint32_t)program->arming,
        .flags = (step->given ? FP_JOURNAL_GIVEN : 0) | (text ? FP_JOURNAL_TEXT : 0)};
    if (text) {
        strncpy(r.text, program->texts[i], sizeof r.text - 1);
    }
    rguard__fp_journal_write(&r, point->name);
}

/* The moment of the fault is on record before it happens, even when nothing comes after it. */
static void record(struct fp_point *point, const struct fp_program *program,
                   const struct fp_armed_term *a, uint64_t ordinal, const struct rguard_fp_hit *hit,
                   uint32_t i)
{
    bool journal = rguard__fp_journal_is_open();
    uint64_t ns = journal ? (uint64_t)rguard__fp_now_ns() : coarse_ns();
    __atomic_store_n(&point->last_ns, ns, __ATOMIC_RELAXED);
    rguard_trace(RGUARD_TRACE_FAULT, 0, 0, point->hash, hit->action);
    if (journal) {
        write_down(point, program, a, ordinal, hit, i, ns);
    }
}

static void call_back(struct fp_point *point)
{
    const struct fp_callback *cb = __atomic_load_n(&point->callback, __ATOMIC_SEQ_CST);
    if (cb != NULL) {
        cb->fn(cb->arg);
    }
}

static void be_busy(const struct fp_program *program, int64_t ns)
{
    int64_t end = rguard__fp_now_ns() + ns;
    while (rguard__fp_now_ns() < end && __atomic_load_n(&program->revoked, __ATOMIC_RELAXED) == 0) {
    }
}

/* What a step does by itself. */
static void act(struct fp_point *point, struct fp_program *program, uint32_t i)
{
    const struct fp_step *step = &program->steps[i];
    switch (step->action) {
        case RGUARD_FP_SLEEP:
            rguard__fp_sleep(program, step->value);
            break;
        case RGUARD_FP_DELAY:
            be_busy(program, step->value);
            break;
        case RGUARD_FP_YIELD:
            sched_yield();
            break;
        case RGUARD_FP_PAUSE:
        case RGUARD_FP_HANG:
            rguard__fp_notify(point);
            rguard__fp_pause(point, program, step->value, step->action == RGUARD_FP_HANG);
            break;
        case RGUARD_FP_PRINT:
        case RGUARD_FP_PANIC:
            say(point, program->texts[i], step->action == RGUARD_FP_PRINT ? "hit" : "panic");
            break;
        case RGUARD_FP_BREAK:
            raise(SIGTRAP);
            break;
        case RGUARD_FP_CALLBACK:
            call_back(point);
            break;
        default:
            break;
    }
}

static bool site_acts(uint32_t action)
{
    return action == RGUARD_FP_RETURN || action == RGUARD_FP_ERRNO ||
           (action >= RGUARD_FP_BITFLIP && action <= RGUARD_FP_DOUBLE_FREE) ||
           (action >= RGUARD_FP_TORN && action < RGUARD_FP_ACTION_MAX);
}

static bool ends(uint32_t action)
{
    return action == RGUARD_FP_PANIC || action == RGUARD_FP_ABORT || action == RGUARD_FP_KILL ||
           action == RGUARD_FP_EXIT;
}

bool rguard__fp_damages(uint32_t action)
{
    return action == RGUARD_FP_BITFLIP || action == RGUARD_FP_OVERRUN ||
           (action >= RGUARD_FP_TORN && action < RGUARD_FP_ACTION_MAX);
}

/* Where the damage is comes from the draw; how far a misdirected write goes is said. */
static bool draws(uint32_t action)
{
    return site_acts(action) && action != RGUARD_FP_RETURN && action != RGUARD_FP_ERRNO &&
           action != RGUARD_FP_MISDIRECT;
}

static struct rguard_fp_hit fire(struct fp_point *point, struct fp_program *program,
                                 const struct fp_armed_term *a, uint64_t ordinal, bool text)
{
    struct rguard_fp_hit done = {0, 0, 0, 0, 0};
    const struct fp_term *t = &a->term;
    if (program->steps[t->first_step].action == RGUARD_FP_OFF) {
        return done;
    }
    int saved = errno;
    for (uint32_t i = t->first_step; i < t->first_step + t->n_steps; i++) {
        const struct fp_step *step = &program->steps[i];
        struct rguard_fp_hit hit = {(uint16_t)step->action, 0, 0, step->len, step->value};
        if (draws(step->action)) {
            hit.value = (int64_t)draw(a->key, ordinal, UINT32_MAX);
        }
        if (step->action != RGUARD_FP_COUNT) {
            record(point, program, a, ordinal, &hit, i);
        }
        if (site_acts(step->action)) {
            done = hit;
            done.value = text ? (int64_t)(intptr_t)program->texts[i] : hit.value;
            continue;
        }
        act(point, program, i);
        if (ends(step->action)) {
            done.ending = (uint8_t)step->action;
            done.status = (uint8_t)step->value;
            break;
        }
    }
    errno = saved;
    return done;
}

/* One line, one write. */
static void say(const struct fp_point *point, const char *text, const char *fallback)
{
    static const char prefix[] = "raftguard: failpoint ";
    text = text != NULL && *text != '\0' ? text : fallback;
    struct iovec v[] = {{(void *)(uintptr_t)prefix, sizeof prefix - 1},
                        {point->name, strlen(point->name)},
                        {(void *)(uintptr_t) ": ", 2},
                        {(void *)(uintptr_t)text, strlen(text)},
                        {(void *)(uintptr_t) "\n", 1}};
    ssize_t ignored = writev(STDERR_FILENO, v, sizeof v / sizeof *v);
    (void)ignored;
}

void rguard__fp_end(uint32_t action, int status)
{
    if (action == RGUARD_FP_KILL) {
        kill(getpid(), SIGKILL);
        for (;;) {
            pause(); /* another thread may be the one that takes it */
        }
    }
    if (action == RGUARD_FP_EXIT) {
        _exit(status);
    }
    abort();
}

#endif
