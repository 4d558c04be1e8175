/* SPDX-License-Identifier: Apache-2.0 */
/* Lists the sites and reports their counters. No timer runs for a ttl: an expired program is
 * disarmed when it is next inspected. */
#include "failpoints/sites/registry.h"
#include "guard/support/output.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static int by_name_file_line(const void *a, const void *b)
{
    const struct rguard_fp_site *x = *(struct rguard_fp_site *const *)a;
    const struct rguard_fp_site *y = *(struct rguard_fp_site *const *)b;
    int d = strcmp(x->name, y->name);
    d = d != 0 ? d : strcmp(x->file, y->file);
    return d != 0 ? d : (x->line > y->line) - (x->line < y->line);
}

/* Returns an array of all *n sites, which the caller frees, or NULL if memory is short. */
static struct rguard_fp_site **copy_sites(size_t *n)
{
    rguard__fp_lock();
    size_t count = 0;
    FOREACH_SITE(s)
    {
        count++;
    }
    struct rguard_fp_site **sites = calloc(count + 1, sizeof *sites);
    *n = 0;
    if (sites != NULL) {
        FOREACH_SITE(s)
        {
            sites[(*n)++] = *s;
        }
    }
    rguard__fp_unlock();
    return sites;
}

/* Returns the text of the program armed at @name, which the caller frees, or NULL if there is
 * none. */
static char *copy_program(const char *name)
{
    rguard__fp_lock();
    struct fp_point *point = rguard__fp_find_point(name);
    char *text = NULL;
    if (point != NULL) {
        rguard__fp_expire(point);
        text = point->program == NULL ? NULL : strdup(point->program->text);
    }
    rguard__fp_unlock();
    return text;
}

void rguard_fp_foreach(rguard_fp_site_fn fn, void *user)
{
    size_t n;
    struct rguard_fp_site **sites = copy_sites(&n);
    if (sites == NULL) {
        return;
    }
    qsort(sites, n, sizeof *sites, by_name_file_line);
    for (size_t i = 0; i < n; i++) {
        char *spec = copy_program(sites[i]->name);
        fn(user, sites[i], spec != NULL ? spec : "");
        free(spec);
    }
    free(sites);
}

void rguard__fp_put_order(struct fp_buf *out, const char *name)
{
    rguard__fp_lock();
    const struct fp_point *point = rguard__fp_find_point(name);
    const struct fp_order *order = point == NULL ? NULL : point->order;
    for (uint32_t i = 0; order != NULL && i < order->n; i++) {
        rguard__fp_put(out, "%s", i > 0 ? "," : "");
        rguard__fp_put_string(out, order->edges[i].before->name);
    }
    rguard__fp_unlock();
}

static void fill_stat(const struct fp_point *point, struct rguard_fp_stat *s)
{
    struct fp_counts ever = rguard__fp_counts_ever(point);
    s->hits = ever.hits;
    s->fired = ever.fired;
    s->last_ns = __atomic_load_n(&point->last_ns, __ATOMIC_RELAXED);
    s->arming = point->armings;
    s->paused = ever.paused;
    s->released = ever.released;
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
    rguard__fp_lock();
    struct fp_point *point = rguard__fp_find_point(name);
    if (point != NULL) {
        rguard__fp_expire(point);
        fill_stat(point, &s);
    }
    bool known = rguard__fp_site_exists(name) || s.armed; /* its plug-in may be loaded later */
    rguard__fp_unlock();
    if (!known) {
        return RGUARD_EUNKNOWN;
    }
    memcpy(stat, &s, s.size); /* a caller of an older version has a shorter struct */
    return 0;
}

uint32_t rguard_fp_armed(void)
{
    uint32_t n = 0;
    rguard__fp_lock();
    for (struct fp_point *p = rguard__fp_reg.points; p != NULL; p = p->next) {
        rguard__fp_expire(p);
        n += p->program != NULL || p->order != NULL;
    }
    rguard__fp_unlock();
    return n;
}

bool rguard_fp_compiled(void)
{
    return true;
}

/* The line goes out in a single write, so that no other output splits it. */
void rguard__fp_banner(const char *source)
{
    char line[256];
    struct fp_seed seed = rguard__fp_seed();
    uint32_t n = rguard_fp_armed();
    (void)snprintf(
        line, sizeof line, "raftguard: failpoints: %u armed (%s), seed %llu%s%s; for tests only\n",
        n, source, (unsigned long long)seed.value, *seed.node != '\0' ? ", node " : "", seed.node);
    if (n > 0) {
        rguard__output((const char *[]){line}, 1, false);
    }
}

#endif
