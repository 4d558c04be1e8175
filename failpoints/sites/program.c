/* SPDX-License-Identifier: Apache-2.0 */
/* The life of what is armed: built in one block of memory, published by one store, retired, freed when
 * nobody can be inside any more. registry_internal.h has the picture and the rules. */
#include "failpoints/sites/registry.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <stdlib.h>
#include <string.h>

/* ---- numbers that decide --------------------------------------------------------------------- */

uint64_t rguard__fp_hash(const char *name, size_t len)
{
    uint64_t h = 0xcbf29ce484222325u;
    for (size_t i = 0; i < len; i++) {
        h = (h ^ (unsigned char)name[i]) * 0x100000001b3u;
    }
    return h;
}

uint64_t rguard__fp_key(uint64_t seed, const char *node, uint64_t name_hash)
{
    return rguard__fp_mix(rguard__fp_mix(seed + 1) ^
                          rguard__fp_mix(rguard__fp_hash(node, strlen(node))) ^ name_hash);
}

/* ---- building -------------------------------------------------------------------------------- */

/* Texts that sites were handed: they may keep them, so they stay. Equal ones are one. */
static const char *intern(const char *text)
{
    static struct interned
    {
        struct interned *next;
        char text[];
    } * all;
    for (struct interned *i = all; i != NULL; i = i->next) {
        if (strcmp(i->text, text) == 0) {
            return i->text;
        }
    }
    struct interned *i = malloc(sizeof *i + strlen(text) + 1);
    if (i == NULL) {
        return NULL;
    }
    strcpy(i->text, text);
    i->next = all;
    all = i;
    return i->text;
}

/* A block that hands out pieces. With no memory it only counts. */
struct block
{
    char *memory;
    size_t used;
};

static void *piece(struct block *b, size_t size)
{
    void *p = b->memory == NULL ? NULL : b->memory + b->used;
    b->used += (size + 7) & ~(size_t)7;
    return p;
}

static int ascending(const void *a, const void *b)
{
    uint64_t x = *(const uint64_t *)a;
    uint64_t y = *(const uint64_t *)b;
    return (x > y) - (x < y);
}

static void read_numbers(const char *p, uint32_t n, uint64_t *out)
{
    for (uint32_t i = 0; i < n; i++) {
        out[i] = rguard__fp_next_at(&p);
    }
    qsort(out, n, sizeof *out, ascending);
}

struct draws
{
    uint64_t seed;
    const char *node;
    uint64_t name_hash;
};

static void fill_term(struct fp_armed_term *a, const struct fp_term *t, const struct draws *d)
{
    __extension__ typedef unsigned __int128 wide;
    a->term = *t;
    a->chance = (uint64_t)(((wide)t->pct << 63) / FP_ALWAYS_PCT);
    a->seed = t->seeded ? t->seed : d->seed;
    a->key = rguard__fp_key(a->seed, d->node, d->name_hash);
    a->left = t->count;
    a->plain = t->n_filters == 0 && t->after == 0 && t->every == 0 && t->from == 0 &&
               t->n_at == 0 && t->ttl_ns == 0 && t->per == 0;
}

/* Lays out everything that hangs on @p; @p is NULL while the size is being found out. */
static void lay_out(struct block *b, struct fp_program *p, const struct fp_spec *spec,
                    const struct fp_source *from, const struct draws *d)
{
    struct fp_armed_term *terms = piece(b, spec->nterms * sizeof *terms);
    struct fp_step *steps = piece(b, spec->nsteps * sizeof *steps);
    struct fp_filter *filters = piece(b, spec->nfilters * sizeof *filters);
    const char **texts = piece(b, spec->nsteps * sizeof *texts);
    for (uint32_t i = 0; i < spec->nterms; i++) {
        const struct fp_term *t = &spec->terms[i];
        uint64_t *at = piece(b, t->n_at * sizeof *at);
        uint64_t *per = t->per == 0 ? NULL : piece(b, FP_PER_SLOTS * sizeof *per);
        if (p == NULL) {
            continue;
        }
        read_numbers(from->text + t->at, t->n_at, at);
        terms[i] = (struct fp_armed_term){.at = at, .per = per};
        fill_term(&terms[i], t, d);
        for (uint32_t k = 0; k < i; k++) {
            terms[k].ever_more = terms[k].ever_more || t->n_filters > 0;
        }
    }
    char *source = piece(b, from->len + 1);
    char *file = piece(b, from->file_len + 1);
    if (p == NULL) {
        return;
    }
    memcpy(steps, spec->steps, spec->nsteps * sizeof *steps);
    memcpy(filters, spec->filters, spec->nfilters * sizeof *filters);
    memcpy(source, from->text, from->len);
    memcpy(file, from->file, from->file_len);
    p->terms = terms;
    p->steps = steps;
    p->filters = filters;
    p->texts = texts;
    p->source = source;
    p->file = file;
}

static void find_short_way(struct fp_program *p)
{
    const struct fp_armed_term *a = &p->terms[0];
    const struct fp_step *s = &p->steps[0];
    p->simple = p->nterms == 1 && a->plain && !p->placed;
    if (p->simple && a->term.count == 0 && p->nsteps == 1 &&
        (s->action == RGUARD_FP_RETURN || s->action == RGUARD_FP_ERRNO)) {
        p->answer = (struct rguard_fp_hit){(uint16_t)s->action, 0, 0, s->len, s->value};
    }
}

static bool intern_texts(struct fp_program *p)
{
    for (uint32_t i = 0; i < p->nsteps; i++) {
        const struct fp_step *s = &p->steps[i];
        char text[FP_MAX_MESSAGE + 1];
        if (s->action == RGUARD_FP_RETURN || s->text_len > 0) {
            size_t n = s->quoted ? rguard__fp_unescape(p->source + s->text, s->text_len, text)
                                 : s->text_len;
            if (!s->quoted) {
                memcpy(text, p->source + s->text, n);
                text[n] = '\0';
            }
            p->texts[i] = intern(text);
            if (p->texts[i] == NULL) {
                return false;
            }
        }
    }
    return true;
}

struct fp_program *rguard__fp_program_new(const struct fp_spec *spec, const struct fp_source *from,
                                          uint64_t seed, const char *node, uint64_t name_hash)
{
    struct draws d = {seed, node, name_hash};
    struct fp_buf shown = {0};
    if (from->canonical) {
        rguard__fp_print(&shown, from->text, spec);
    } else {
        rguard__fp_put_bytes(&shown, from->text, from->len);
    }
    rguard__fp_put_bytes(&shown, "", 1);
    struct block b = {NULL, sizeof(struct fp_program)};
    lay_out(&b, NULL, spec, from, &d);
    size_t text_at = b.used;
    size_t size = (b.used + shown.len + 63) / 64 * 64;
    struct fp_program *p = shown.failed ? NULL : aligned_alloc(64, size);
    if (p == NULL) {
        free(shown.data);
        return NULL;
    }
    memset(p, 0, size);
    b = (struct block){(char *)p, sizeof *p};
    p->dead.program = true;
    p->nterms = spec->nterms;
    p->nsteps = spec->nsteps;
    p->line = from->line;
    p->placed = from->file_len > 0 || from->line != 0;
    p->expires_ns = INT64_MAX;
    lay_out(&b, p, spec, from, &d);
    find_short_way(p);
    p->text = memcpy((char *)p + text_at, shown.data, shown.len);
    free(shown.data);
    if (!intern_texts(p)) {
        free(p);
        return NULL;
    }
    return p;
}

/* ---- publishing and retiring ----------------------------------------------------------------- */

static struct fp_counts counts_of(const struct fp_program *p)
{
    return (struct fp_counts){__atomic_load_n(&p->ordinal, __ATOMIC_SEQ_CST),
                              __atomic_load_n(&p->fired, __ATOMIC_SEQ_CST),
                              __atomic_load_n(&p->paused, __ATOMIC_SEQ_CST),
                              __atomic_load_n(&p->released, __ATOMIC_SEQ_CST)};
}

static void reap(struct fp_point *point)
{
    if (point->retired == NULL || rguard__fp_visited(point)) {
        return;
    }
    if (point->newest != NULL) {
        point->last = counts_of(point->newest);
        point->newest = NULL;
    }
    while (point->retired != NULL) {
        struct fp_dead *dead = point->retired;
        point->retired = dead->next;
        if (dead->program) {
            point->hits += ((struct fp_program *)dead)->ordinal;
            point->fired += ((struct fp_program *)dead)->fired;
        }
        free(dead);
    }
}

static void retire(struct fp_point *point, struct fp_dead *dead)
{
    dead->next = point->retired;
    point->retired = dead;
}

/* When the last of its terms dies, if all of them do. */
static int64_t expiry(const struct fp_program *p)
{
    int64_t last = 0;
    for (uint32_t i = 0; i < p->nterms; i++) {
        int64_t ttl = p->terms[i].term.ttl_ns;
        last = ttl == 0 ? INT64_MAX : ttl > last ? ttl : last;
    }
    return last == INT64_MAX ? INT64_MAX : p->armed_ns + last;
}

void rguard__fp_swap(struct fp_point *point, struct fp_program *program)
{
    if (program != NULL) {
        program->arming = ++point->armings;
        program->armed_ns = rguard__fp_now_ns();
        program->expires_ns = expiry(program);
    }
    struct fp_program *old = __atomic_exchange_n(&point->program, program, __ATOMIC_SEQ_CST);
    if (old != NULL) {
        __atomic_store_n(&old->revoked, 1, __ATOMIC_SEQ_CST);
        __atomic_add_fetch(&old->wakeups, 1, __ATOMIC_SEQ_CST);
        rguard__fp_futex_wake(&old->wakeups);
        retire(point, &old->dead);
        point->newest = old;
        rguard__fp_notify(point);
    }
    reap(point);
}

void rguard__fp_swap_order(struct fp_point *point, struct fp_order *order)
{
    struct fp_order *old = __atomic_exchange_n(&point->order, order, __ATOMIC_SEQ_CST);
    for (uint32_t i = 0; order != NULL && i < order->n; i++) {
        __atomic_add_fetch(&order->edges[i].before->watched, 1, __ATOMIC_SEQ_CST);
    }
    if (old != NULL) {
        __atomic_store_n(&old->revoked, 1, __ATOMIC_SEQ_CST);
        for (uint32_t i = 0; i < old->n; i++) {
            struct fp_point *before = old->edges[i].before;
            __atomic_sub_fetch(&before->watched, 1, __ATOMIC_SEQ_CST);
            __atomic_add_fetch(&before->passed, 1, __ATOMIC_SEQ_CST);
            rguard__fp_futex_wake(&before->passed);
            rguard__fp_heat(before);
        }
        retire(point, &old->dead);
    }
    reap(point);
}

void rguard__fp_swap_callback(struct fp_point *point, struct fp_callback *callback)
{
    struct fp_callback *old = __atomic_exchange_n(&point->callback, callback, __ATOMIC_SEQ_CST);
    if (old != NULL) {
        retire(point, &old->dead);
    }
    reap(point);
}

/* ---- counting -------------------------------------------------------------------------------- */

uint64_t rguard__fp_hits(const struct fp_point *point)
{
    uint64_t hits = point->hits;
    const struct fp_program *program = __atomic_load_n(&point->program, __ATOMIC_SEQ_CST);
    hits += program == NULL ? 0 : __atomic_load_n(&program->ordinal, __ATOMIC_RELAXED);
    for (const struct fp_dead *d = point->retired; d != NULL; d = d->next) {
        hits += d->program
                    ? __atomic_load_n(&((const struct fp_program *)d)->ordinal, __ATOMIC_RELAXED)
                    : 0;
    }
    return hits;
}

uint64_t rguard__fp_fired(const struct fp_point *point)
{
    uint64_t fired = point->fired;
    const struct fp_program *program = __atomic_load_n(&point->program, __ATOMIC_SEQ_CST);
    fired += program == NULL ? 0 : __atomic_load_n(&program->fired, __ATOMIC_RELAXED);
    for (const struct fp_dead *d = point->retired; d != NULL; d = d->next) {
        fired += d->program
                     ? __atomic_load_n(&((const struct fp_program *)d)->fired, __ATOMIC_RELAXED)
                     : 0;
    }
    return fired;
}

struct fp_counts rguard__fp_counts(const struct fp_point *point)
{
    const struct fp_program *program = __atomic_load_n(&point->program, __ATOMIC_SEQ_CST);
    return program != NULL         ? counts_of(program)
           : point->newest != NULL ? counts_of(point->newest)
                                   : point->last;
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
