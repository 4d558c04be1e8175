/* SPDX-License-Identifier: Apache-2.0 */
/* The registry of the process's sites and points. It also makes sites hot (enabled) or cold. Each
 * executable and shared object registers its sites through the constructor in failpoint.h.
 *
 * Invariant: a site's hot byte is set if and only if its point has a program for it, or is in an
 * order line. The exception is the moment between two stores, when a hot site finds nothing armed
 * and does nothing. */
#include "failpoints/sites/registry.h"
#include "failpoints/sites/context.h"
#include "failpoints/sites/hazard.h"
#include "failpoints/sites/journal.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

struct fp_registry rguard__fp_reg;

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

void rguard__fp_lock(void)
{
    pthread_mutex_lock(&lock);
}

void rguard__fp_unlock(void)
{
    pthread_mutex_unlock(&lock);
}

/* ---- modules --------------------------------------------------------------------------------- */

/* This reference makes a static link include eval.c. A program without sites of its own would
 * otherwise lack it, and could not load a plug-in that has some. */
static typeof(rguard_fp_eval) *const for_plug_ins __attribute__((used)) = rguard_fp_eval;

void rguard_fp_register(struct rguard_fp_site *const *start, struct rguard_fp_site *const *stop)
{
    rguard__fp_begin();
    if (start == stop) {
        return;
    }
    rguard__fp_lock();
    struct fp_module *m = rguard__fp_reg.modules;
    while (m != NULL && m->start != start) {
        m = m->next;
    }
    if (m == NULL && (m = malloc(sizeof *m)) != NULL) {
        *m = (struct fp_module){rguard__fp_reg.modules, start, stop};
        rguard__fp_reg.modules = m;
        /* The sites of a plug-in that is loaded later get the programs that are armed already. */
        for (struct fp_point *p = rguard__fp_reg.points; p != NULL; p = p->next) {
            rguard__fp_update_hot(p, p->program);
        }
    }
    rguard__fp_unlock();
}

void rguard_fp_unregister(struct rguard_fp_site *const *start)
{
    rguard__fp_lock();
    for (struct fp_module **link = &rguard__fp_reg.modules; *link != NULL; link = &(*link)->next) {
        struct fp_module *m = *link;
        if (m->start == start) {
            *link = m->next;
            free(m);
            break;
        }
    }
    rguard__fp_unlock();
}

/* ---- points ---------------------------------------------------------------------------------- */

static struct fp_point *find(const char *name, size_t len)
{
    struct fp_point *p = rguard__fp_reg.points;
    while (p != NULL && (strlen(p->name) != len || memcmp(p->name, name, len) != 0)) {
        p = p->next;
    }
    return p;
}

struct fp_point *rguard__fp_find_point(const char *name)
{
    return find(name, strlen(name));
}

struct fp_point *rguard__fp_make_point(const char *name, size_t len)
{
    struct fp_point *p = find(name, len);
    if (p != NULL) {
        return p;
    }
    p = aligned_alloc(alignof(struct fp_point), sizeof *p);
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
    FOREACH_SITE(s)
    {
        if (strcmp((*s)->name, name) == 0) {
            return true;
        }
    }
    return false;
}

/* Returns true if @program applies to @site. The capabilities are checked again, because the site
 * may belong to a plug-in that was loaded after the program was armed. */
static bool wanted(const struct rguard_fp_site *site, const struct fp_program *program)
{
    if (program == NULL || !rguard__fp_site_at(site, &program->location)) {
        return false;
    }
    for (uint32_t i = 0; i < program->nsteps; i++) {
        if (!rguard__fp_site_can(site, &program->steps[i])) {
            return false;
        }
    }
    return true;
}

void rguard__fp_update_hot(struct fp_point *point, const struct fp_program *program)
{
    bool ordered = point->order != NULL || point->watched != 0;
    if (!ordered && program == NULL && !point->hot) {
        return;
    }
    point->hot = ordered || program != NULL;
    FOREACH_SITE(s)
    {
        struct rguard_fp_site *site = *s;
        if (strcmp(site->name, point->name) == 0) {
            bool hot = ordered || wanted(site, program);
            if (hot) {
                __atomic_store_n(&site->program, point, __ATOMIC_RELEASE);
            }
            __atomic_store_n(site->hot, hot, __ATOMIC_RELEASE);
        }
    }
}

/* ---- seed ------------------------------------------------------------------------------------ */

static uint64_t seed;
static bool seeded;

struct fp_seed rguard__fp_seed(void)
{
    rguard__fp_lock();
    if (!seeded) {
        seeded = getrandom(&seed, sizeof seed, 0) == (ssize_t)sizeof seed;
    }
    struct fp_seed copy = {.value = seed};
    memcpy(copy.node, rguard__fp_node, sizeof copy.node);
    rguard__fp_unlock();
    return copy;
}

void rguard__fp_set_seed(uint64_t value, const char *node)
{
    rguard__fp_lock();
    seed = value;
    seeded = true;
    if (node != NULL) {
        snprintf(rguard__fp_node, sizeof rguard__fp_node, "%s", node);
    }
    rguard__fp_unlock();
}

void rguard_fp_seed(uint64_t value)
{
    rguard__fp_set_seed(value, NULL);
}

/* ---- fork ------------------------------------------------------------------------------------ */

/* Resets the per-thread state in the child of a fork. The child keeps what is armed, with its
 * counts and ordinals. */
static void after_fork(void)
{
    rguard__fp_hazards_forked();
    for (struct fp_point *p = rguard__fp_reg.points; p != NULL; p = p->next) {
        rguard__fp_point_forked(p);
    }
    rguard__fp_journal_forked();
    rguard__fp_unlock();
}

static void begin_once(void)
{
    rguard__fp_hazards_init();
    pthread_atfork(rguard__fp_lock, rguard__fp_unlock, after_fork);
}

__attribute__((constructor)) void rguard__fp_begin(void)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, begin_once);
}

#endif
