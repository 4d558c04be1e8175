/* SPDX-License-Identifier: Apache-2.0 */
/* Which sites there are, and who is armed.
 *
 *     module (an executable or a shared object) -> its section of pointers -> sites
 *     point  (a name that was ever armed)       <- site->program of every site of that name
 *
 * Invariants
 *   - Arming has two halves: a plan (plan.c) parses, finds every site and checks every capability, and
 *     may fail; publishing it cannot. So a config is armed whole or not at all.
 *   - A site's hot byte is set if and only if its point has a program for it, waits for another name or
 *     is waited for (but for the moment between the two stores; a site that is hot too early finds
 *     nothing and does nothing).
 *   - One mutex guards all of it; evaluation never takes it. */
#include "failpoints/sites/registry.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>
#include <unistd.h>

struct fp_registry rguard__fp_reg = {.lock = PTHREAD_MUTEX_INITIALIZER, .once = PTHREAD_ONCE_INIT};

static void begin(void);

/* ---- modules --------------------------------------------------------------------------------- */

void rguard_fp_register(struct rguard_fp_site *const *start, struct rguard_fp_site *const *stop)
{
    pthread_once(&rguard__fp_reg.once, begin);
    if (start == stop) {
        return;
    }
    pthread_mutex_lock(&rguard__fp_reg.lock);
    struct fp_module *m = rguard__fp_reg.modules;
    while (m != NULL && m->start != start) {
        m = m->next;
    }
    if (m == NULL && (m = malloc(sizeof *m)) != NULL) {
        *m = (struct fp_module){rguard__fp_reg.modules, start, stop};
        rguard__fp_reg.modules = m;
        /* A plug-in that comes later joins what is armed already. */
        for (struct fp_point *p = rguard__fp_reg.points; p != NULL; p = p->next) {
            rguard__fp_heat(p);
        }
    }
    pthread_mutex_unlock(&rguard__fp_reg.lock);
}

void rguard_fp_unregister(struct rguard_fp_site *const *start)
{
    pthread_mutex_lock(&rguard__fp_reg.lock);
    for (struct fp_module **link = &rguard__fp_reg.modules; *link != NULL; link = &(*link)->next) {
        struct fp_module *m = *link;
        if (m->start == start) {
            *link = m->next;
            free(m);
            break;
        }
    }
    pthread_mutex_unlock(&rguard__fp_reg.lock);
}

/* ---- points ---------------------------------------------------------------------------------- */

struct fp_point *rguard__fp_find_point(const char *name, size_t len)
{
    struct fp_point *p = rguard__fp_reg.points;
    while (p != NULL && (strlen(p->name) != len || memcmp(p->name, name, len) != 0)) {
        p = p->next;
    }
    return p;
}

struct fp_point *rguard__fp_make_point(const char *name, size_t len)
{
    struct fp_point *p = rguard__fp_find_point(name, len);
    if (p != NULL) {
        return p;
    }
    p = aligned_alloc(_Alignof(struct fp_point), sizeof *p);
    char *copy = p == NULL ? NULL : strndup(name, len);
    if (copy == NULL) {
        free(p);
        return NULL;
    }
    *p = (struct fp_point){
        .next = rguard__fp_reg.points, .hash = rguard__fp_hash(name, len), .name = copy};
    rguard__fp_reg.points = p;
    return p;
}

bool rguard__fp_site_exists(const char *name)
{
    FOREACH_SITE(m, s)
    {
        if (strcmp((*s)->name, name) == 0) {
            return true;
        }
    }
    return false;
}

/* Is this one of the sites that the program is for? One that came with a plug-in was not asked when
 * the program was armed. */
static bool wanted(const struct rguard_fp_site *site, const struct fp_program *program)
{
    if (program == NULL ||
        !rguard__fp_site_at(site, program->file, strlen(program->file), program->line)) {
        return false;
    }
    for (uint32_t i = 0; i < program->nsteps; i++) {
        if (!rguard__fp_site_can(site, &program->steps[i])) {
            return false;
        }
    }
    return true;
}

/* The program is in place before a site is hot, and a site is cold before the program goes. */
void rguard__fp_heat(struct fp_point *point)
{
    bool ordered = point->order != NULL || point->watched != 0;
    if (!ordered && point->program == NULL && !point->hot) {
        return;
    }
    point->hot = ordered || point->program != NULL;
    FOREACH_SITE(m, s)
    {
        struct rguard_fp_site *site = *s;
        if (strcmp(site->name, point->name) == 0) {
            bool hot = ordered || wanted(site, point->program);
            if (hot) {
                __atomic_store_n(&site->program, point, __ATOMIC_RELEASE);
            }
            __atomic_store_n(site->hot, hot, __ATOMIC_RELEASE);
        }
    }
}

void rguard__fp_arm(struct fp_point *point, struct fp_program *program)
{
    if (program != NULL) {
        rguard__fp_swap(point, program);
        rguard__fp_heat(point);
        return;
    }
    if (point->order == NULL && point->watched == 0 && point->hot) {
        FOREACH_SITE(m, s)
        {
            if (strcmp((*s)->name, point->name) == 0) {
                __atomic_store_n((*s)->hot, 0, __ATOMIC_RELEASE);
            }
        }
        point->hot = false;
    }
    rguard__fp_swap(point, NULL);
    rguard__fp_heat(point);
}

void rguard__fp_expire(struct fp_point *point)
{
    const struct fp_program *program = point->program;
    if (program != NULL && program->expires_ns != INT64_MAX &&
        rguard__fp_now_ns() >= program->expires_ns) {
        rguard__fp_arm(point, NULL);
    }
}

/* ---- disarming ------------------------------------------------------------------------------- */

static void off(struct fp_point *point)
{
    rguard__fp_arm(point, NULL);
    if (point->order != NULL) {
        rguard__fp_swap_order(point, NULL);
    }
    for (struct fp_point *p = rguard__fp_reg.points; p != NULL && point->watched != 0;
         p = p->next) {
        bool waits = false;
        for (uint32_t i = 0; p->order != NULL && i < p->order->n; i++) {
            waits = waits || p->order->edges[i].before == point;
        }
        if (waits) {
            rguard__fp_swap_order(p, NULL);
            rguard__fp_heat(p);
        }
    }
    rguard__fp_heat(point);
}

int rguard_fp_off(const char *name)
{
    int rv = RGUARD_EUNKNOWN;
    if (name == NULL) {
        return rv;
    }
    pthread_mutex_lock(&rguard__fp_reg.lock);
    struct fp_point *point = rguard__fp_find_point(name, strlen(name));
    if (point != NULL) {
        off(point);
    }
    /* A name that may be absent can be taken back before its plug-in comes. */
    rv = rguard__fp_site_exists(name) || (point != NULL && point->armings > 0) ? 0 : rv;
    pthread_mutex_unlock(&rguard__fp_reg.lock);
    return rv;
}

void rguard_fp_off_all(void)
{
    pthread_mutex_lock(&rguard__fp_reg.lock);
    for (struct fp_point *p = rguard__fp_reg.points; p != NULL; p = p->next) {
        off(p);
    }
    pthread_mutex_unlock(&rguard__fp_reg.lock);
}

int rguard_fp_callback(const char *name, void (*fn)(void *arg), void *arg)
{
    int rv = RGUARD_EUNKNOWN;
    pthread_mutex_lock(&rguard__fp_reg.lock);
    if (name != NULL && rguard__fp_site_exists(name)) {
        struct fp_point *point = rguard__fp_make_point(name, strlen(name));
        struct fp_callback *cb = fn == NULL ? NULL : calloc(1, sizeof *cb);
        rv = point == NULL || (fn != NULL && cb == NULL) ? -ENOMEM : 0;
        if (cb != NULL) {
            *cb = (struct fp_callback){{NULL, false}, fn, arg};
        }
        if (rv == 0) {
            rguard__fp_swap_callback(point, cb);
        } else {
            free(cb);
        }
    }
    pthread_mutex_unlock(&rguard__fp_reg.lock);
    return rv;
}

/* ---- looking --------------------------------------------------------------------------------- */

static int by_name_file_line(const void *a, const void *b)
{
    const struct rguard_fp_site *x = *(struct rguard_fp_site *const *)a;
    const struct rguard_fp_site *y = *(struct rguard_fp_site *const *)b;
    int d = strcmp(x->name, y->name);
    d = d != 0 ? d : strcmp(x->file, y->file);
    return d != 0 ? d : (x->line > y->line) - (x->line < y->line);
}

/* The callback runs without the lock, on a copy of the list; it may call everything here. */
void rguard_fp_foreach(void (*fn)(void *user, const struct rguard_fp_site *site, const char *spec),
                       void *user)
{
    pthread_mutex_lock(&rguard__fp_reg.lock);
    size_t n = 0;
    FOREACH_SITE(m, s)
    {
        n++;
    }
    struct rguard_fp_site **sites = calloc(n + 1, sizeof *sites);
    size_t i = 0;
    FOREACH_SITE(mm, ss)
    {
        if (sites != NULL) {
            sites[i++] = *ss;
        }
    }
    pthread_mutex_unlock(&rguard__fp_reg.lock);
    if (i > 0) {
        qsort(sites, i, sizeof *sites, by_name_file_line);
    }
    for (size_t k = 0; k < i; k++) {
        pthread_mutex_lock(&rguard__fp_reg.lock);
        struct fp_point *point = rguard__fp_find_point(sites[k]->name, strlen(sites[k]->name));
        if (point != NULL) {
            rguard__fp_expire(point);
        }
        bool armed = point != NULL && point->program != NULL;
        char *spec = armed ? strdup(point->program->text) : NULL;
        pthread_mutex_unlock(&rguard__fp_reg.lock);
        fn(user, sites[k], spec != NULL ? spec : "");
        free(spec);
    }
    free(sites);
}

void rguard__fp_put_order(struct fp_buf *out, const char *name)
{
    pthread_mutex_lock(&rguard__fp_reg.lock);
    const struct fp_point *point = rguard__fp_find_point(name, strlen(name));
    const struct fp_order *order = point == NULL ? NULL : point->order;
    for (uint32_t i = 0; order != NULL && i < order->n; i++) {
        rguard__fp_put(out, "%s", i > 0 ? "," : "");
        rguard__fp_put_string(out, order->edges[i].before->name);
    }
    pthread_mutex_unlock(&rguard__fp_reg.lock);
}

static void fill_stat(const struct fp_point *point, struct rguard_fp_stat *s)
{
    s->hits = rguard__fp_hits(point);
    s->fired = rguard__fp_fired(point);
    s->last_ns = __atomic_load_n(&point->last_ns, __ATOMIC_RELAXED);
    s->arming = point->armings;
    s->paused = __atomic_load_n(&point->paused, __ATOMIC_RELAXED);
    s->released = __atomic_load_n(&point->released, __ATOMIC_RELAXED);
    s->paused_now = __atomic_load_n(&point->paused_now, __ATOMIC_RELAXED);
    s->armed = point->program != NULL;
    s->paused_ns = __atomic_load_n(&point->paused_ns, __ATOMIC_RELAXED);
}

int rguard_fp_stat(const char *name, struct rguard_fp_stat *stat)
{
    if (name == NULL || stat == NULL || stat->size < sizeof stat->size) {
        return -EINVAL;
    }
    struct rguard_fp_stat s = {.size = stat->size < sizeof s ? stat->size : sizeof s};
    pthread_mutex_lock(&rguard__fp_reg.lock);
    struct fp_point *point = rguard__fp_find_point(name, strlen(name));
    int rv = rguard__fp_site_exists(name) ? 0 : RGUARD_EUNKNOWN;
    if (point != NULL) {
        rguard__fp_expire(point);
        fill_stat(point, &s);
        rv = point->program != NULL ? 0 : rv; /* it waits for a plug-in */
    }
    pthread_mutex_unlock(&rguard__fp_reg.lock);
    if (rv == 0) {
        memcpy(stat, &s, s.size); /* a caller of an older version has a shorter struct */
    }
    return rv;
}

uint32_t rguard_fp_armed(void)
{
    uint32_t n = 0;
    pthread_mutex_lock(&rguard__fp_reg.lock);
    for (struct fp_point *p = rguard__fp_reg.points; p != NULL; p = p->next) {
        rguard__fp_expire(p);
        n += p->program != NULL || p->order != NULL;
    }
    pthread_mutex_unlock(&rguard__fp_reg.lock);
    return n;
}

bool rguard_fp_compiled(void)
{
    return true;
}

/* ---- seed ------------------------------------------------------------------------------------ */

uint64_t rguard__fp_choose_seed(void)
{
    struct fp_registry *reg = &rguard__fp_reg;
    if (!reg->seeded && getrandom(&reg->seed, sizeof reg->seed, 0) == (ssize_t)sizeof reg->seed) {
        reg->seeded = true;
    }
    return reg->seed;
}

void rguard__fp_set_seed(uint64_t seed, const char *node)
{
    pthread_mutex_lock(&rguard__fp_reg.lock);
    rguard__fp_reg.seed = seed;
    rguard__fp_reg.seeded = true;
    snprintf(rguard__fp_reg.node, sizeof rguard__fp_reg.node, "%s", node);
    pthread_mutex_unlock(&rguard__fp_reg.lock);
}

void rguard_fp_seed(uint64_t seed)
{
    pthread_mutex_lock(&rguard__fp_reg.lock);
    rguard__fp_reg.seed = seed;
    rguard__fp_reg.seeded = true;
    pthread_mutex_unlock(&rguard__fp_reg.lock);
}

uint64_t rguard__fp_seed(char node[FP_MAX_NODE + 1])
{
    pthread_mutex_lock(&rguard__fp_reg.lock);
    uint64_t seed = rguard__fp_choose_seed();
    memcpy(node, rguard__fp_reg.node, sizeof rguard__fp_reg.node);
    pthread_mutex_unlock(&rguard__fp_reg.lock);
    return seed;
}

/* One write, so that nothing comes between. */
void rguard__fp_banner(const char *source)
{
    char node[FP_MAX_NODE + 1];
    char line[256];
    uint64_t seed = rguard__fp_seed(node);
    uint32_t n = rguard_fp_armed();
    int len = snprintf(line, sizeof line,
                       "raftguard: failpoints: %u armed (%s), seed %llu%s%s; for tests only\n", n,
                       source, (unsigned long long)seed, *node != '\0' ? ", node " : "", node);
    ssize_t ignored = n == 0 ? 0 : write(STDERR_FILENO, line, (size_t)len);
    (void)ignored;
}

/* ---- fork -------------------------------------------------------------------------------------
 * The child keeps what is armed, with counts and ordinals as they stood. It has no control thread;
 * it may call rguard_fp_listen() itself. Lock order: control, registry. */

static void before_fork(void)
{
    rguard__fp_control_lock();
    pthread_mutex_lock(&rguard__fp_reg.lock);
}

static void after_fork_parent(void)
{
    pthread_mutex_unlock(&rguard__fp_reg.lock);
    rguard__fp_control_unlock();
}

static void after_fork_child(void)
{
    rguard__fp_visitors_forked();
    for (struct fp_point *p = rguard__fp_reg.points; p != NULL; p = p->next) {
        rguard__fp_point_forked(p);
    }
    rguard__fp_journal_forked();
    pthread_mutex_unlock(&rguard__fp_reg.lock);
    rguard__fp_control_forked();
    rguard__fp_control_unlock();
}

static void begin(void)
{
    rguard__fp_visitors_begin();
    pthread_atfork(before_fork, after_fork_parent, after_fork_child);
}

#endif
