/* SPDX-License-Identifier: Apache-2.0 */
/* The shrinker removes from a failing schedule whatever the failure does not need.
 *
 *     steps        ddmin: halves, quarters, ... single steps, until no single one can go
 *     fault phase  it ends right after the last step, or else closer to it
 *     settings     no snapshots, slower clients, fewer nodes; each setting of a setup at 0
 *     arguments    zero, or else half; times in whole milliseconds
 *
 * A candidate is accepted only if it fails in the same way: with the same outcome, and the same
 * message but for its numbers. Each candidate runs in a process of its own, so hangs and
 * crashes can be shrunk too.
 *
 * Invariant: the best schedule so far always fails. An interrupt or a timeout only leaves it
 * longer.
 *
 * @source Zeller, Hildebrandt: Simplifying and Isolating Failure-Inducing Input, 2002. */
#include "sim.h"

#include <ctype.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

struct shrinker
{
    struct schedule *best;
    struct run_options options;
    struct result *shared;
    enum outcome outcome;
    char words[400]; /* This is the failure's message without its digits. */
    vtime failed_at; /* The best schedule fails at this time. */
    unsigned runs;
    double until;
    bool interrupted;
};

static double now(void)
{
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return (double)t.tv_sec + (double)t.tv_nsec / 1e9;
}

static void words_of(char to[400], const char *text)
{
    size_t n = 0;
    for (; *text != '\0' && n < 399; text++) {
        if (!isdigit((unsigned char)*text)) {
            to[n++] = *text;
        }
    }
    to[n] = '\0';
}

static bool over(const struct shrinker *k)
{
    return k->interrupted || now() >= k->until;
}

static void tell(const struct shrinker *k, bool last)
{
    if (isatty(STDERR_FILENO) != 0) {
        fprintf(stderr, "\rshrinking: %zu steps, %u runs%s", k->best->n, k->runs,
                last ? "          \n" : " ");
    }
}

/* Returns true if @s fails in the same way as the original schedule. */
static bool fails(struct shrinker *k, const struct schedule *s)
{
    char words[400];
    if (over(k)) {
        return false;
    }
    k->runs++;
    tell(k, false);
    bool ran = run_wait(run_launch(s, &k->options, k->shared), k->shared);
    k->interrupted = k->shared->interrupted;
    if (!ran || k->shared->outcome != k->outcome) {
        return false;
    }
    words_of(words, k->shared->why);
    return strcmp(words, k->words) == 0;
}

/* ---- candidates ------------------------------------------------------------------------------ */

static struct schedule copy_of(const struct schedule *s)
{
    struct schedule c = *s;
    c.capacity = s->n;
    c.steps = world_calloc(s->n + 1, sizeof *c.steps);
    if (s->n > 0) {
        memcpy(c.steps, s->steps, s->n * sizeof *c.steps);
    }
    return c;
}

/* Runs the candidate @c. It becomes the best schedule if it fails, and is freed otherwise. */
static bool try(struct shrinker *k, struct schedule *c)
{
    if (!fails(k, c)) {
        schedule_free(c);
        return false;
    }
    schedule_free(k->best);
    *k->best = *c;
    if (k->shared->done) {
        k->failed_at = k->shared->ended;
    }
    return true;
}

static bool without(struct shrinker *k, size_t from, size_t n)
{
    struct schedule c = copy_of(k->best);
    memmove(c.steps + from, c.steps + from + n, (c.n - from - n) * sizeof *c.steps);
    c.n -= n;
    return try(k, &c);
}

/* Tries to remove each chunk of steps in turn, with ever smaller chunks. */
static bool fewer_steps(struct shrinker *k)
{
    size_t before = k->best->n, size = before;
    while (size > 0 && !over(k)) {
        bool gone = false;
        for (size_t from = 0; from < k->best->n && !over(k);) {
            size_t n = k->best->n - from < size ? k->best->n - from : size;
            bool went = without(k, from, n);
            gone = gone || went;
            from += went ? 0 : n;
        }
        if (size > k->best->n) {
            size = k->best->n;
        } else if (!gone || size > 1) {
            size /= 2;
        }
    }
    return k->best->n < before;
}

static bool end_at(struct shrinker *k, vtime end)
{
    struct schedule c = copy_of(k->best);
    c.end = (end + MS - 1) / MS * MS;
    if (c.end >= k->best->end) {
        schedule_free(&c);
        return false;
    }
    return try(k, &c);
}

/* Shortens the fault phase. A failure inside it needs none of the rest; a later one may need
 * all. */
static void shorter(struct shrinker *k)
{
    const struct schedule *s = k->best;
    vtime last = s->n > 0 ? s->steps[s->n - 1].at + 1 : 0;
    if (k->failed_at > 0 && k->failed_at < s->end) {
        end_at(k, k->failed_at + 1);
    }
    if (!end_at(k, last)) {
        for (unsigned i = 0; i < 6 && end_at(k, last + (k->best->end - last) / 2); i++) {
        }
    }
}

/* Tries each setting at 0, which is the default path. */
static void simpler_setup(struct shrinker *k)
{
    for (size_t i = 0; k->best->setup.is_drawn && setup_setting(&k->best->setup, i) != NULL; i++) {
        struct schedule c = copy_of(k->best);
        unsigned *setting = setup_setting(&c.setup, i);
        const bool is_needed = setting == &c.setup.checksums && schedule_has(&c, STEP_DISK);
        if (*setting == 0 || is_needed || setting == &c.setup.election_ms ||
            (setting == &c.setup.cold_bytes && schedule_has(&c, STEP_RESIZE))) {
            schedule_free(&c);
        } else {
            *setting = 0;
            try(k, &c);
        }
    }
}

static void simpler_world(struct shrinker *k)
{
    if (k->best->setup.is_drawn) {
        simpler_setup(k);
        return;
    }
    struct schedule c = copy_of(k->best);
    c.threshold = 1000000; /* No run reaches this threshold, so there are no snapshots. */
    if (c.threshold != k->best->threshold) {
        try(k, &c);
    } else {
        schedule_free(&c);
    }
    c = copy_of(k->best);
    c.images = 0; /* The digests stay, because only they can show a wrong result in time. */
    if (k->best->images != 0) {
        try(k, &c);
    } else {
        schedule_free(&c);
    }
    for (unsigned think = 50000; think > k->best->think_us; think /= 4) {
        c = copy_of(k->best);
        c.think_us = think;
        if (try(k, &c)) {
            break;
        }
    }
}

/* Returns true if a smaller cluster might fail merely because it tolerates fewer damaged disks. */
static bool exceeds_budget(const struct shrinker *k)
{
    bool damaged = false;
    for (size_t i = 0; i < k->best->n; i++) {
        enum step_kind kind = k->best->steps[i].kind;
        damaged = damaged || kind == STEP_ROT || kind == STEP_UNREADABLE || kind == STEP_DISK;
    }
    return damaged && k->outcome == RUN_LIVENESS;
}

/* Tries the schedule without the nodes of the highest ids, and without their steps. */
static void fewer_nodes(struct shrinker *k)
{
    if (exceeds_budget(k)) {
        return;
    }
    for (unsigned nodes = 3; nodes < k->best->nodes && !over(k); nodes++) {
        struct schedule c = copy_of(k->best);
        c.n = 0;
        c.nodes = nodes;
        for (size_t i = 0; i < k->best->n; i++) {
            if (schedule_sane(&c, &k->best->steps[i])) {
                c.steps[c.n++] = k->best->steps[i];
            }
        }
        if (try(k, &c)) {
            return;
        }
    }
}

/* ---- arguments ------------------------------------------------------------------------------- */

/* Returns the index of a step's first argument that may be shrunk. Those before it name nodes. */
static unsigned first_amount(enum step_kind kind)
{
    return kind == STEP_CUT || kind == STEP_HEAL    ? STEP_ARGS
           : kind == STEP_NET || kind == STEP_SEVER ? 2
                                                    : kind != STEP_REPEAT;
}

static bool with_argument(struct shrinker *k, size_t step, unsigned i, uint64_t value)
{
    struct schedule c = copy_of(k->best);
    if (c.steps[step].arg[i] == value) {
        schedule_free(&c);
        return false;
    }
    c.steps[step].arg[i] = value;
    if (!schedule_sane(&c, &c.steps[step])) {
        schedule_free(&c);
        return false;
    }
    return try(k, &c);
}

static void smaller_step(struct shrinker *k, size_t i)
{
    const vtime whole = k->best->steps[i].at / MS * MS;
    for (unsigned a = first_amount(k->best->steps[i].kind); a < STEP_ARGS && !over(k); a++) {
        uint64_t least = k->best->steps[i].kind == STEP_RATE ? 1000000 : 0;
        uint64_t value = k->best->steps[i].arg[a];
        if (!with_argument(k, i, a, least) && value > 1000) {
            with_argument(k, i, a, value / 2);
        }
    }
    if (k->best->steps[i].at != whole && (i == 0 || k->best->steps[i - 1].at <= whole)) {
        struct schedule c = copy_of(k->best);
        c.steps[i].at = whole;
        try(k, &c);
    }
}

/* ---- the whole search
 * -------------------------------------------------------------------------- */

bool schedule_shrink(struct schedule *s, const struct run_options *o, const struct result *failure,
                     unsigned seconds)
{
    struct shrinker k = {.best = s,
                         .options = *o,
                         .shared = run_results(1),
                         .outcome = failure->outcome,
                         .failed_at = failure->done ? failure->ended : 0,
                         .until = now() + seconds};
    size_t steps = s->n;
    double began = now();
    if (k.shared == NULL) {
        return true;
    }
    words_of(k.words, failure->why);
    k.options.verbose = k.options.report = false;
    k.options.quiet = true;
    shorter(&k);
    fewer_steps(&k);
    fewer_nodes(&k);
    simpler_world(&k);
    for (size_t i = 0; i < k.best->n; i++) {
        smaller_step(&k, i);
    }
    fewer_steps(&k);
    shorter(&k);
    tell(&k, true);
    printf("shrunk from %zu steps to %zu in %.1f s, %u runs%s\n", steps, s->n, now() - began,
           k.runs, over(&k) ? "; stopped before the end" : "");
    munmap(k.shared, sizeof *k.shared);
    return !k.interrupted;
}
