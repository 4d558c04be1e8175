/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FAILPOINT_REGISTRY_INTERNAL_H
#define RGUARD_FAILPOINT_REGISTRY_INTERNAL_H

/* What is armed, for the files that arm it (registry.c, plan.c), let it live and die (program.c), hit
 * it (eval.c, visitor.c, mutate.c) and wait for it (wait.c).
 *
 *     site --program--> point --program--> fp_program          (what is armed now)
 *                         |----order-----> fp_order            (whom a hit waits for)
 *                         |----retired---> fp_dead ...         (somebody may still be inside)
 *
 * Rules
 *   - What was published never changes, but for its counters; arming again makes a new one. A point is
 *     never freed.
 *   - A thread has said that it is inside the point (visitor.c) from before it loads program, order or
 *     callback until it is done with them: a swapper that sees nobody after its swap knows that nobody
 *     is, or will be, inside what was retired.
 *   - Everything else is under reg.lock. Evaluation never takes it. */
#include "failpoints/failpoint_internal.h"

#include <pthread.h>

/* The head of everything that is retired; the free() of it is all that there is to do. */
struct fp_dead
{
    struct fp_dead *next;
    bool program; /* it is a struct fp_program, whose hits are still to be added up */
};

#define FP_CERTAIN   (1ull << 63)
#define FP_PER_SLOTS 256u /* values of a key whose counts are remembered, in sets of four */

/* One term, ready to decide. */
struct fp_armed_term
{
    struct fp_term term;
    uint64_t chance; /* fires when a 63-bit draw is below; FP_CERTAIN is always */
    uint64_t key;    /* what it draws from */
    uint64_t seed;   /* the same, for the journal */
    const uint64_t *at;
    uint64_t *per;  /* FP_PER_SLOTS words: 40 bits of the key's hash, 24 of the count */
    uint64_t left;  /* atomic: firings left when there is a count and no per */
    uint64_t seen;  /* atomic: hits that have passed the filters */
    bool plain;     /* no filter, window, ttl, per */
    bool ever_more; /* a later term counts what passes its filters */
};

struct fp_counts
{
    uint64_t hits;
    uint64_t fired;
    uint64_t paused;
    uint64_t released;
};

struct fp_program
{
    struct fp_dead dead; /* first */
    uint32_t nterms;
    bool placed;                 /* it is for the sites at one place */
    bool simple;                 /* one term without filter or window, at every site of the name */
    struct rguard_fp_hit answer; /* of a simple program that does nothing else, or NONE */
    uint64_t arming;             /* which arming of the point it is */
    int64_t armed_ns;
    int64_t expires_ns; /* INT64_MAX: never */
    const char *text;   /* as it is shown */
    const char *source; /* what the offsets count from */
    const char *file;   /* "" or the only file, and line, whose sites it is for */
    uint32_t line;
    struct fp_armed_term *terms;
    const struct fp_step *steps;
    const struct fp_filter *filters;
    uint32_t nsteps;
    const char **texts;            /* per step: without escapes, interned; NULL when it has none */
    _Alignas(64) uint64_t ordinal; /* atomic: hits so far */
    uint64_t fired;                /* atomic */
    uintptr_t owner;   /* atomic: who may count without locked instructions; visitor.c */
    uint64_t paused;   /* atomic: pauses that began */
    uint64_t released; /* atomic: pauses that ended */
    uint64_t gate;     /* atomic: threads in pause << 32 | permits to leave it */
    uint32_t wakeups;  /* futex: changes when revoked or permits are given */
    uint32_t revoked;  /* atomic: 1 once another program took over */
};

struct fp_order
{
    struct fp_dead dead; /* first */
    uint32_t revoked;    /* atomic */
    uint32_t n;
    struct fp_edge
    {
        struct fp_point *before;
        uint64_t base; /* its passes when the line was armed */
        int64_t timeout_ns;
    } edges[];
};

struct fp_callback
{
    struct fp_dead dead; /* first */
    void (*fn)(void *arg);
    void *arg;
};

/* One per name that was ever armed, never freed, shared by all sites of the name; site->program
 * points here. */
struct fp_point
{
    struct fp_point *next;
    uint64_t hash; /* FNV-1a of the name */
    char *name;
    struct fp_program *program;   /* atomic; NULL while disarmed */
    struct fp_order *order;       /* atomic; NULL: waits for nobody */
    struct fp_callback *callback; /* atomic */
    uint32_t watched;             /* atomic: how many order edges have it as their first name */
    bool hot;                     /* its sites were made hot */
    struct fp_dead *retired;      /* newest first */
    struct fp_program *newest;    /* the newest retired program that is not freed */
    uint64_t hits;                /* of programs that were freed */
    uint64_t fired;               /* the same */
    uint64_t armings;
    struct fp_counts last;       /* of the last arming, once it is freed */
    _Alignas(64) uint32_t users; /* atomic: threads inside that are no visitors */
    uint32_t waiters;            /* atomic */
    uint32_t event;              /* futex: changes when something happened and somebody waits */
    uint32_t paused_now;         /* atomic */
    uint64_t last_ns;            /* atomic */
    uint64_t paused;             /* atomic */
    uint64_t released;           /* atomic */
    uint64_t paused_ns;          /* atomic */
    uint64_t passes;             /* atomic: hits that were over, while watched */
    uint32_t passed;             /* futex, with passes */
};

struct fp_module
{
    struct fp_module *next;
    struct rguard_fp_site *const *start;
    struct rguard_fp_site *const *stop;
};

struct fp_registry
{
    pthread_mutex_t lock;
    pthread_once_t once;
    struct fp_module *modules;
    struct fp_point *points;
    bool seeded;
    enum fp_allow allow;
    uint64_t seed;
    char node[FP_MAX_NODE + 1];
};
extern struct fp_registry rguard__fp_reg;

#define FOREACH_SITE(m, s)                                                     \
    for (const struct fp_module *m = rguard__fp_reg.modules; m; m = (m)->next) \
        for (struct rguard_fp_site *const *s = (m)->start; s < (m)->stop; s++)

/* ---- registry.c: under the lock, all of them ------------------------------------------------- */

struct fp_point *rguard__fp_find_point(const char *name, size_t len);
struct fp_point *rguard__fp_make_point(const char *name, size_t len); /* finds it, too */
bool rguard__fp_site_exists(const char *name);
/* Makes @program (NULL: none) what is armed, and the sites hot or cold. */
void rguard__fp_arm(struct fp_point *point, struct fp_program *program);
void rguard__fp_heat(struct fp_point *point);
/* Disarms what has died of its ttl. */
void rguard__fp_expire(struct fp_point *point);
uint64_t rguard__fp_choose_seed(void);

/* ---- plan.c ---------------------------------------------------------------------------------- */

/* May this step be armed on that site? */
bool rguard__fp_site_can(const struct rguard_fp_site *site, const struct fp_step *step);
/* Is the site where the program wants it? @file "" is anywhere. */
bool rguard__fp_site_at(const struct rguard_fp_site *site, const char *file, size_t len,
                        uint32_t line);

/* ---- program.c: under the lock --------------------------------------------------------------- */

/* splitmix64's finalizer. */
static inline uint64_t rguard__fp_mix(uint64_t x)
{
    x = (x ^ (x >> 30)) * 0xbf58476d1ce4e5b9u;
    x = (x ^ (x >> 27)) * 0x94d049bb133111ebu;
    return x ^ (x >> 31);
}
uint64_t rguard__fp_hash(const char *name, size_t len);
uint64_t rguard__fp_key(uint64_t seed, const char *node, uint64_t name_hash);

struct fp_source
{
    const char *text; /* @len bytes that the spec's offsets count from; copied */
    size_t len;
    bool canonical; /* shown in the canonical spelling: as written it is more than one line */
    const char *file;
    size_t file_len;
    uint32_t line;
};
/* NULL when memory is short. */
struct fp_program *rguard__fp_program_new(const struct fp_spec *spec, const struct fp_source *from,
                                          uint64_t seed, const char *node, uint64_t name_hash);
/* Put in place of the present ones; who sleeps there is woken and what nobody can be in any more is
 * freed. */
void rguard__fp_swap(struct fp_point *point, struct fp_program *program);
void rguard__fp_swap_order(struct fp_point *point, struct fp_order *order);
void rguard__fp_swap_callback(struct fp_point *point, struct fp_callback *callback);
/* All armings together, and those of the newest. */
uint64_t rguard__fp_hits(const struct fp_point *point);
uint64_t rguard__fp_fired(const struct fp_point *point);
struct fp_counts rguard__fp_counts(const struct fp_point *point);
/* In the child of a fork: only this thread is left. */
void rguard__fp_point_forked(struct fp_point *point);

/* ---- visitor.c ------------------------------------------------------------------------------- */

struct fp_visitor
{
    _Alignas(64) uintptr_t inside; /* atomic: the point, with FP_COUNTING; 0 outside */
    uint64_t owner;                /* atomic: how many threads have had it << 32 | thread id */
};
#define FP_COUNTING ((uintptr_t)1)
/* In fp_program.owner, beside the address of a visitor. */
#define FP_ENDING ((uintptr_t)1)
#define FP_SHARED ((uintptr_t)2)

/* Initial-exec: a site may be reached in a signal handler, where the first use of a lazy TLS block would
 * allocate. */
extern _Thread_local struct fp_here
{
    struct fp_visitor *visitor; /* NULL: none yet, or refused */
    uint32_t depth;             /* 1: inside a site, or one of our own threads */
    bool refused;
} rguard__fp_here __attribute__((tls_model("initial-exec")));

void rguard__fp_visitors_begin(void);  /* before threads are started */
void rguard__fp_visitors_forked(void); /* in the child */
/* What other threads did before it is seen after it, and the other way round, as if both sides had a
 * barrier there. A few microseconds. */
void rguard__fp_visitors_barrier(void);
/* A slot for the calling thread, NULL when there is none. Async-signal-safe. */
struct fp_visitor *rguard__fp_enroll(void);
/* Is, or may soon be, somebody inside who has seen what was there before the last swap? */
bool rguard__fp_visited(const struct fp_point *point);
/* For a thread that has FP_COUNTING, or NULL: true when it is the owner (now), else the program is
 * shared. */
bool rguard__fp_own(struct fp_program *program, struct fp_visitor *self);

/* ---- eval.c, wait.c: no lock ----------------------------------------------------------------- */

int64_t rguard__fp_now_ns(void);
/* panic, abort, kill or exit; does not return. */
void rguard__fp_end(uint32_t action, int status) __attribute__((noreturn, cold));
/* Does the site change bytes for it, so that an ending has to wait for them? */
bool rguard__fp_damages(uint32_t action);
/* Waits while *word is @value; false after @deadline_ns. May return early. */
bool rguard__fp_futex_wait(uint32_t *word, uint32_t value, int64_t deadline_ns);
void rguard__fp_futex_wake(uint32_t *word);
/* Something was counted. */
void rguard__fp_notify(struct fp_point *point);
/* For @ns, in pieces that end when the program is revoked or dies of its ttl. */
void rguard__fp_sleep(struct fp_program *program, int64_t ns);
void rguard__fp_pause(struct fp_point *point, struct fp_program *program, int64_t ns, bool hang);
/* Lets at most @n of the threads in pause go; how many. */
uint32_t rguard__fp_permit(struct fp_program *program, uint32_t n);
void rguard__fp_wait_for_order(struct fp_order *order);
void rguard__fp_pass(struct fp_point *point);

#endif
