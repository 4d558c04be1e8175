/* SPDX-License-Identifier: Apache-2.0 */
/* Builds an armed program from a parsed one. A program and all its arrays are one block of memory,
 * which is laid out twice: once to learn its size, and once to fill it. */
#include "failpoints/sites/program.h"

#include "guard/support/carried.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <stdlib.h>
#include <string.h>

/* ---- keys of the random draws ---------------------------------------------------------------- */

uint64_t rguard__fp_hash(const char *name, size_t len)
{
    return rguard__fnv1a(RGUARD__FNV_BASIS, name, len);
}

static uint64_t key_of(uint64_t seed, const char *node, uint64_t name_hash)
{
    return rguard__mix64(rguard__mix64(seed + 1) ^
                         rguard__mix64(rguard__fp_hash(node, strlen(node))) ^ name_hash);
}

/* ---- building -------------------------------------------------------------------------------- */

/* Returns a copy of @text that is never freed, because a site may keep the pointer. Equal texts
 * share one copy. Returns NULL if memory is short. */
static const char *intern(const char *text, size_t len)
{
    static struct interned
    {
        struct interned *next;
        char text[];
    } *all;
    for (struct interned *i = all; i != NULL; i = i->next) {
        if (strlen(i->text) == len && memcmp(i->text, text, len) == 0) {
            return i->text;
        }
    }
    struct interned *i = calloc(1, sizeof *i + len + 1);
    if (i == NULL) {
        return NULL;
    }
    memcpy(i->text, text, len);
    i->next = all;
    all = i;
    return i->text;
}

/* This is a bump allocator. While `memory` is NULL, it only adds up the sizes. */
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
    a->key = key_of(a->seed, d->node, d->name_hash);
    a->own_left = t->count;
    a->left = &a->own_left;
    a->plain = t->n_filters == 0 && t->after == 0 && t->every == 0 && t->from == 0 &&
               t->n_at == 0 && t->ttl_ns == 0 && t->per == 0;
}

/* Allocates and fills the arrays and strings of @p. With a NULL @p, it only measures them. */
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
            terms[k].filters_follow = terms[k].filters_follow || t->n_filters > 0;
        }
    }
    char *source = piece(b, from->len + 1);
    char *file = piece(b, from->location.file_len + 1);
    if (p == NULL) {
        return;
    }
    memcpy(steps, spec->steps, spec->nsteps * sizeof *steps);
    memcpy(filters, spec->filters, spec->nfilters * sizeof *filters);
    memcpy(source, from->text, from->len);
    memcpy(file, from->location.file, from->location.file_len);
    p->terms = terms;
    p->steps = steps;
    p->filters = filters;
    p->texts = texts;
    p->source = source;
    p->location = from->location;
    p->location.file = file;
}

static void prepare_fast_path(struct fp_program *p)
{
    RGUARD_ASSERT(p->nterms > 0 && p->nsteps > 0);
    const struct fp_armed_term *a = &p->terms[0];
    const struct fp_step *s = &p->steps[0];
    p->simple = p->nterms == 1 && a->plain && p->location.file_len == 0;
    if (p->simple && a->term.count == 0 && p->nsteps == 1 &&
        (s->action == RGUARD_FP_RETURN || s->action == RGUARD_FP_ERRNO)) {
        p->answer = (struct rguard_fp_hit){(uint16_t)s->action, 0, 0, s->len, s->value};
    }
}

static bool intern_texts(struct fp_program *p)
{
    for (uint32_t i = 0; i < p->nsteps; i++) {
        const struct fp_step *s = &p->steps[i];
        if (s->action != RGUARD_FP_RETURN && s->text_len == 0) {
            continue;
        }
        const char *text = p->source + s->text;
        size_t len = s->text_len;
        RGUARD_TEST_ASSERT(!s->quoted || len <= FP_MAX_MESSAGE);
        char plain[FP_MAX_MESSAGE + 1];
        if (s->quoted) {
            len = rguard__fp_unescape(text, len, plain);
            text = plain;
        }
        p->texts[i] = intern(text, len);
        if (p->texts[i] == NULL) {
            return false;
        }
    }
    return true;
}

struct fp_program *rguard__fp_program_new(const struct fp_spec *spec, const struct fp_source *from,
                                          const struct fp_seed *seed, uint64_t name_hash)
{
    struct draws d = {seed->value, seed->node, name_hash};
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
    p->retired.program = true;
    p->nterms = spec->nterms;
    p->nsteps = spec->nsteps;
    p->expires_ns = INT64_MAX;
    lay_out(&b, p, spec, from, &d);
    RGUARD_ASSERT(b.used == text_at); /* both passes agree */
    prepare_fast_path(p);
    p->text = memcpy((char *)p + text_at, shown.data, shown.len);
    free(shown.data);
    if (!intern_texts(p)) {
        free(p);
        return NULL;
    }
    return p;
}

/* A term such as 3*off only skips hits, as @after(3) does, and each image numbers its hits anew. */
bool rguard__fp_program_carry(struct fp_program *p, uint64_t name_hash)
{
    const uint64_t key = rguard__fnv1a(name_hash, p->text, strlen(p->text));
    for (uint32_t i = 0; i < p->nterms; i++) {
        struct fp_armed_term *a = &p->terms[i];
        if (a->term.count == 0 || p->steps[a->term.first_step].action == RGUARD_FP_OFF) {
            continue;
        }
        uint64_t **counters = a->per != NULL ? &a->per : &a->left;
        uint64_t *carried =
            rguard__carry(rguard__hash_word(key, i), *counters, a->per != NULL ? FP_PER_SLOTS : 1);
        if (carried == NULL) {
            return false;
        }
        *counters = carried;
    }
    return true;
}

/* ---- which sites it is for ------------------------------------------------------------------- */

bool rguard__fp_site_at(const struct rguard_fp_site *site, const struct fp_location *location)
{
    size_t len = location->file_len;
    if (len == 0) {
        return true;
    }
    size_t n = strlen(site->file);
    bool tail = n >= len && memcmp(site->file + n - len, location->file, len) == 0 &&
                (n == len || site->file[n - len - 1] == '/');
    return tail && (location->line == 0 || location->line == site->line);
}

bool rguard__fp_site_can(const struct rguard_fp_site *site, const struct fp_step *step)
{
    if ((site->caps & RGUARD_FP_ASYNC) && fp_action_is(step->action, FP_BLOCKS)) {
        return false;
    }
    bool text = step->action == RGUARD_FP_RETURN && !step->integer;
    uint32_t needs = text ? RGUARD_FP_CAN_TEXT : rguard__fp_actions[step->action].needs;
    return needs == 0 || (site->caps & needs) != 0;
}

#endif
