/* SPDX-License-Identifier: Apache-2.0 */
/* From a text to what can be published: names and patterns are looked up, capabilities checked,
 * programs built, order lines judged together with those that stand already.
 *
 * Invariant: a plan that was made can be published without failing, and one that was not made has
 * changed nothing but perhaps made points, which do nothing by themselves. */
#include "failpoints/sites/registry.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define NOT_YET UINT64_MAX /* the base of an edge that is still to be armed */

struct planned
{
    struct fp_point *point;
    struct fp_program *program; /* NULL: off, or only an order */
    struct fp_order *order;
    bool keep; /* the program that is there stays: this is about the order only */
};

struct fp_plan
{
    size_t n;
    size_t cap;
    struct planned *items;
};

/* One binding on its way. */
struct work
{
    struct fp_plan *plan;
    const struct fp_spec *spec;
    struct fp_source from;
    bool may_be_absent;
    struct rguard_fp_error *err;
};

static int plan_names(struct work *w, const char *name, size_t len, bool prefix);
static int plan_orders(struct fp_plan *plan, const char *text, const struct fp_config *config,
                       struct rguard_fp_error *err);

/* ---- arming ---------------------------------------------------------------------------------- */

int rguard_fp_configure(const char *config, struct rguard_fp_error *err)
{
    struct fp_plan *plan;
    int rv = rguard__fp_plan(NULL, config, &plan, err);
    if (rv == 0) {
        rguard__fp_plan_publish(plan);
    }
    return rv;
}

int rguard_fp_set(const char *name, const char *program, struct rguard_fp_error *err)
{
    struct fp_plan *plan;
    int rv = rguard__fp_plan(name == NULL ? "" : name, program, &plan, err);
    if (rv == 0) {
        rguard__fp_plan_publish(plan);
    }
    return rv;
}

void rguard__fp_set_allow(enum fp_allow allow)
{
    pthread_mutex_lock(&rguard__fp_reg.lock);
    rguard__fp_reg.allow = allow;
    pthread_mutex_unlock(&rguard__fp_reg.lock);
}

void rguard__fp_plan_publish(struct fp_plan *plan)
{
    pthread_mutex_lock(&rguard__fp_reg.lock);
    /* Orders first: a site that is hot from here on is held back from its first hit. */
    for (size_t i = 0; i < plan->n; i++) {
        struct fp_order *order = plan->items[i].order;
        for (uint32_t k = 0; order != NULL && k < order->n; k++) {
            struct fp_edge *e = &order->edges[k];
            if (e->base == NOT_YET) {
                e->base = __atomic_load_n(&e->before->passes, __ATOMIC_SEQ_CST);
            }
        }
        if (order != NULL) {
            rguard__fp_swap_order(plan->items[i].point, order);
            for (uint32_t k = 0; k < order->n; k++) {
                rguard__fp_heat(order->edges[k].before);
            }
        }
    }
    for (size_t i = 0; i < plan->n; i++) {
        if (plan->items[i].keep) {
            rguard__fp_heat(plan->items[i].point);
        } else {
            rguard__fp_arm(plan->items[i].point, plan->items[i].program);
        }
    }
    pthread_mutex_unlock(&rguard__fp_reg.lock);
    free(plan->items);
    free(plan);
}

void rguard__fp_plan_drop(struct fp_plan *plan)
{
    for (size_t i = 0; plan != NULL && i < plan->n; i++) {
        free(plan->items[i].program);
        free(plan->items[i].order);
    }
    if (plan != NULL) {
        free(plan->items);
    }
    free(plan);
}

static struct planned *add(struct fp_plan *plan, struct fp_point *point)
{
    for (size_t i = 0; i < plan->n; i++) {
        if (plan->items[i].point == point) {
            return &plan->items[i];
        }
    }
    if (plan->n == plan->cap) {
        size_t cap = plan->cap == 0 ? 8 : plan->cap * 2;
        struct planned *p = realloc(plan->items, cap * sizeof *p);
        if (p == NULL) {
            return NULL;
        }
        plan->items = p;
        plan->cap = cap;
    }
    plan->items[plan->n] = (struct planned){point, NULL, NULL, true};
    return &plan->items[plan->n++];
}

/* ---- the two kinds of text ------------------------------------------------------------------- */

static int out_of_memory(struct rguard_fp_error *err)
{
    return rguard__fp_error(err, -ENOMEM, 0, 0, "out of memory");
}

/* A program in a config may be on several lines, which a program by itself may not. */
static int plan_binding(struct fp_plan *plan, const char *text, const struct fp_binding *b,
                        struct fp_spec *spec, struct rguard_fp_error *err)
{
    char *copy = strndup(text + b->text, b->text_len);
    if (copy == NULL) {
        return out_of_memory(err);
    }
    bool lines = strpbrk(copy, "\n#") != NULL;
    struct work w = {.plan = plan,
                     .spec = spec,
                     .from = {copy, b->text_len, lines, text + b->file, b->file_len, b->line},
                     .may_be_absent = b->may_be_absent,
                     .err = err};
    int rv = rguard__fp_parse_slice(copy, spec, err);
    if (rv == 0) {
        rv = plan_names(&w, text + b->name, b->name_len, b->prefix);
    }
    if (rv != 0) {
        err->offset += rv == RGUARD_EUNKNOWN ? b->name : b->text;
    }
    free(copy);
    return rv;
}

static int plan_config(struct fp_plan *plan, const char *text, struct fp_spec *spec,
                       struct rguard_fp_error *err)
{
    struct fp_config config;
    int rv = rguard__fp_parse_config(text, &config, err);
    if (rv != 0) {
        return rv;
    }
    for (size_t i = 0; i < config.n && rv == 0; i++) {
        rv = plan_binding(plan, text, &config.bindings[i], spec, err);
    }
    if (rv == 0 && config.n_orders > 0) {
        rv = plan_orders(plan, text, &config, err);
    }
    rguard__fp_config_free(&config);
    return rv;
}

static int plan_program(struct fp_plan *plan, const char *name, const char *text,
                        struct fp_spec *spec, struct rguard_fp_error *err)
{
    size_t off;
    size_t len;
    int rv = rguard__fp_parse_program(text, spec, &off, &len, err);
    if (rv != 0) {
        return rv;
    }
    struct work w = {
        .plan = plan, .spec = spec, .from = {text + off, len, false, "", 0, 0}, .err = err};
    rv = plan_names(&w, name, strlen(name), false);
    if (rv != 0) {
        err->offset = rv == RGUARD_EUNKNOWN ? 0 : err->offset + off;
        err->length = rv == RGUARD_EUNKNOWN ? 0 : err->length; /* the name is not in the text */
    }
    return rv;
}

int rguard__fp_plan(const char *name, const char *text, struct fp_plan **plan,
                    struct rguard_fp_error *err)
{
    struct rguard_fp_error ignored = {0, 0, ""};
    err = err != NULL ? err : &ignored;
    struct fp_spec *spec = malloc(sizeof *spec);
    struct fp_plan *p = calloc(1, sizeof *p);
    int rv = spec == NULL || p == NULL ? out_of_memory(err)
             : name == NULL            ? plan_config(p, text, spec, err)
                                       : plan_program(p, name, text, spec, err);
    free(spec);
    if (rv != 0) {
        rguard__fp_plan_drop(p);
        return rv;
    }
    *plan = p;
    return 0;
}

/* ---- capabilities ---------------------------------------------------------------------------- */

bool rguard__fp_site_can(const struct rguard_fp_site *site, const struct fp_step *step)
{
    if ((site->caps & RGUARD_FP_ASYNC) && fp_action_is(step->action, FP_BLOCKS)) {
        return false;
    }
    bool text = step->action == RGUARD_FP_RETURN && !step->integer;
    uint32_t needs = text ? RGUARD_FP_CAN_TEXT : rguard__fp_actions[step->action].needs;
    return needs == 0 || (site->caps & needs) != 0;
}

static const char *base_name(const char *file)
{
    const char *slash = strrchr(file, '/');
    return slash != NULL ? slash + 1 : file;
}

bool rguard__fp_site_at(const struct rguard_fp_site *site, const char *file, size_t len,
                        uint32_t line)
{
    if (len == 0) {
        return true;
    }
    size_t n = strlen(site->file);
    bool tail = n >= len && memcmp(site->file + n - len, file, len) == 0 &&
                (n == len || site->file[n - len - 1] == '/');
    return tail && (line == 0 || line == site->line);
}

static int refuse(const struct rguard_fp_site *site, const struct fp_step *step,
                  struct rguard_fp_error *err)
{
    const char *wrong = step->action == RGUARD_FP_RETURN && (site->caps & RGUARD_FP_CAN_RETURN)
                            ? "takes an integer from"
                            : "cannot do";
    return rguard__fp_error(err, RGUARD_EREFUSED, step->offset, step->length,
                            "site \"%.48s\" (%.48s:%u) %s \"%s\"", site->name,
                            base_name(site->file), site->line, wrong,
                            rguard__fp_actions[step->action].name);
}

static int check_site(const struct rguard_fp_site *site, const struct fp_spec *spec,
                      struct rguard_fp_error *err)
{
    for (uint32_t i = 0; i < spec->nsteps; i++) {
        if (!rguard__fp_site_can(site, &spec->steps[i])) {
            return refuse(site, &spec->steps[i], err);
        }
    }
    return 0;
}

static bool is_off(const struct fp_spec *spec)
{
    return spec->nterms == 1 && spec->steps[0].action == RGUARD_FP_OFF;
}

/* What this process was told not to do, and callbacks that nobody has registered. */
static int check_policy(const struct fp_spec *spec, const struct fp_point *point,
                        struct rguard_fp_error *err)
{
    enum fp_allow allow = rguard__fp_reg.allow;
    for (uint32_t i = 0; i < spec->nsteps && !is_off(spec); i++) {
        const struct fp_step *s = &spec->steps[i];
        bool denied =
            allow == FP_ALLOW_NONE || (allow == FP_ALLOW_SAFE && fp_action_is(s->action, FP_HARMS));
        if (denied) {
            return rguard__fp_error(err, RGUARD_EREFUSED, s->offset, s->length,
                                    "RGUARD_FAILPOINTS_ALLOW=%s refuses \"%s\"",
                                    allow == FP_ALLOW_NONE ? "none" : "safe",
                                    rguard__fp_actions[s->action].name);
        }
        if (s->action == RGUARD_FP_CALLBACK && (point == NULL || point->callback == NULL)) {
            return rguard__fp_error(err, RGUARD_EREFUSED, s->offset, s->length,
                                    "no callback is registered there");
        }
    }
    return 0;
}

/* ---- names ----------------------------------------------------------------------------------- */

static void show_name(char out[49], const char *name, size_t len)
{
    size_t n = len < 48 ? len : 48;
    for (size_t i = 0; i < n; i++) {
        out[i] = name[i] >= 0x20 && name[i] < 0x7f ? name[i] : '?';
    }
    out[n] = '\0';
}

static int fail_unknown(const char *name, size_t len, struct rguard_fp_error *err)
{
    struct fp_guess guess = {.word = name, .len = len};
    FOREACH_SITE(m, s)
    {
        rguard__fp_offer(&guess, (*s)->name);
    }
    char shown[49];
    show_name(shown, name, len);
    if (guess.nearest != NULL) {
        return rguard__fp_error(err, RGUARD_EUNKNOWN, 0, len,
                                "no site is named \"%s\" (did you mean \"%.48s\"?)", shown,
                                guess.nearest);
    }
    return rguard__fp_error(err, RGUARD_EUNKNOWN, 0, len, "no site is named \"%s\"", shown);
}

static bool named(const struct rguard_fp_site *site, const char *name, size_t len, bool prefix)
{
    size_t n = strlen(site->name);
    return (prefix ? n >= len : n == len) && memcmp(site->name, name, len) == 0;
}

/* Under the lock. */
static int plan_point(struct work *w, const char *name, size_t len)
{
    struct fp_registry *reg = &rguard__fp_reg;
    struct fp_point *point = rguard__fp_make_point(name, len);
    struct planned *item = point == NULL ? NULL : add(w->plan, point);
    if (item == NULL) {
        return out_of_memory(w->err);
    }
    int rv = check_policy(w->spec, point, w->err);
    if (rv != 0) {
        return rv;
    }
    free(item->program); /* a later binding that matches the same name takes over */
    item->program = NULL;
    item->keep = false;
    if (is_off(w->spec)) {
        return 0;
    }
    uint64_t seed = rguard__fp_choose_seed();
    item->program = rguard__fp_program_new(w->spec, &w->from, seed, reg->node, point->hash);
    return item->program == NULL ? out_of_memory(w->err) : 0;
}

static int plan_names(struct work *w, const char *name, size_t len, bool prefix)
{
    bool found = false;
    bool elsewhere = false;
    int rv = 0;
    pthread_mutex_lock(&rguard__fp_reg.lock);
    FOREACH_SITE(m, s)
    {
        if (rv != 0 || !named(*s, name, len, prefix)) {
            continue;
        }
        if (!rguard__fp_site_at(*s, w->from.file, w->from.file_len, w->from.line)) {
            elsewhere = true;
            continue;
        }
        found = true;
        rv = check_site(*s, w->spec, w->err);
    }
    if (rv == 0 && !found && !w->may_be_absent) {
        rv = elsewhere ? rguard__fp_error(w->err, RGUARD_EUNKNOWN, 0, len,
                                          "the name has no site at that place")
                       : fail_unknown(name, len, w->err);
    }
    if (rv == 0 && !prefix) {
        rv = plan_point(w, name, len);
    }
    FOREACH_SITE(mm, ss)
    {
        if (rv == 0 && prefix && named(*ss, name, len, true) &&
            rguard__fp_site_at(*ss, w->from.file, w->from.file_len, w->from.line)) {
            rv = plan_point(w, (*ss)->name, strlen((*ss)->name));
        }
    }
    pthread_mutex_unlock(&rguard__fp_reg.lock);
    return rv;
}

/* ---- order lines ----------------------------------------------------------------------------- */

static const struct fp_order *order_of(const struct fp_plan *plan, const struct fp_point *point)
{
    for (size_t i = 0; i < plan->n; i++) {
        if (plan->items[i].point == point && plan->items[i].order != NULL) {
            return plan->items[i].order;
        }
    }
    return point->order;
}

/* Would @point, as things are planned, have to wait for @target? @steps ends a walk through a circle
 * that was there before; there are never more edges than that. */
static bool waits_for(const struct fp_plan *plan, const struct fp_point *point,
                      const struct fp_point *target, unsigned steps)
{
    const struct fp_order *o = order_of(plan, point);
    for (uint32_t i = 0; o != NULL && i < o->n && steps > 0; i++) {
        if (o->edges[i].before == target ||
            waits_for(plan, o->edges[i].before, target, steps - 1)) {
            return true;
        }
    }
    return false;
}

/* A new order with one edge more than the point has, or will have. */
static int add_edge(struct fp_plan *plan, struct fp_point *before, struct fp_point *after,
                    int64_t timeout_ns)
{
    struct planned *item = add(plan, after);
    if (item == NULL || add(plan, before) == NULL) {
        return -ENOMEM;
    }
    item = add(plan, after); /* the array may have moved */
    const struct fp_order *old = order_of(plan, after);
    uint32_t n = old == NULL ? 0 : old->n;
    struct fp_order *o = calloc(1, sizeof *o + (n + 1) * sizeof o->edges[0]);
    if (o == NULL) {
        return -ENOMEM;
    }
    if (n > 0) {
        memcpy(o->edges, old->edges, n * sizeof o->edges[0]);
    }
    o->edges[n] = (struct fp_edge){before, NOT_YET, timeout_ns};
    o->n = n + 1;
    free(item->order);
    item->order = o;
    return 0;
}

/* Under the lock. NULL after an error. */
static struct fp_point *ordered_point(const char *text, size_t name, size_t len,
                                      struct rguard_fp_error *err)
{
    FOREACH_SITE(m, s)
    {
        if (named(*s, text + name, len, false)) {
            return rguard__fp_make_point(text + name, len);
        }
    }
    (void)fail_unknown(text + name, len, err);
    err->offset = name;
    return NULL;
}

static int plan_orders(struct fp_plan *plan, const char *text, const struct fp_config *config,
                       struct rguard_fp_error *err)
{
    int rv = 0;
    pthread_mutex_lock(&rguard__fp_reg.lock);
    for (size_t i = 0; i < config->n_orders && rv == 0; i++) {
        const struct fp_ordering *o = &config->orders[i];
        struct fp_point *before = ordered_point(text, o->before, o->before_len, err);
        struct fp_point *after =
            before == NULL ? NULL : ordered_point(text, o->after, o->after_len, err);
        if (after == NULL) {
            rv = RGUARD_EUNKNOWN;
        } else if (before == after || waits_for(plan, before, after, FP_MAX_ORDERS)) {
            rv = rguard__fp_error(err, RGUARD_ESPEC, o->after, o->after_len,
                                  "the order lines go round in a circle");
        } else if (add_edge(plan, before, after, o->timeout_ns) != 0) {
            rv = out_of_memory(err);
        }
    }
    pthread_mutex_unlock(&rguard__fp_reg.lock);
    return rv;
}

#endif
