/* SPDX-License-Identifier: Apache-2.0 */
/* Arming has two phases, and this file starts both. Planning does all that can fail: it resolves
 * names and patterns, checks capabilities, builds the programs, and checks new order lines against
 * the existing ones. Publishing then installs the plan.
 *
 * Invariant: publishing a plan cannot fail, and planning that fails has changed nothing, except
 * that it may have created points, which do nothing by themselves. All planning holds the
 * registry's lock. */
#include "failpoints/sites/registry.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <errno.h>
#include <stdlib.h>
#include <string.h>

/* This is the `base` of an order edge that has not been published yet. */
#define NOT_YET UINT64_MAX

/* This is what a plan will do to one point. */
struct planned
{
    struct fp_point *point;
    /* This is the new program. NULL disarms the point, unless `keep` is set. */
    struct fp_program *program;
    struct fp_order *order;
    /* True if the point's present program stays, because only order lines concern it. */
    bool keep;
};

struct fp_plan
{
    struct fp_seed seed;
    size_t n;
    size_t cap;
    struct planned *items;
};

/* This is the state of planning one line "pattern=program". */
struct work
{
    struct fp_plan *plan;
    const struct fp_spec *spec;
    struct fp_source from;
    bool may_be_absent;
    struct rguard_fp_error *err;
};

/* This says which actions may be armed. The registry's lock protects it. */
static enum fp_allow allowed;

static int plan_names(struct work *w, const char *name, size_t len, bool prefix);
static int plan_order(struct fp_plan *plan, const char *text, const struct fp_ordering *o,
                      struct rguard_fp_error *err);

/* ---- arming ---------------------------------------------------------------------------------- */

static int plan_and_publish(const char *name, const char *text, struct rguard_fp_error *err)
{
    struct fp_plan *plan = NULL;
    int rv = rguard__fp_plan(name, text, &plan, err);
    rguard__fp_plan_publish(plan);
    return rv;
}

int rguard_fp_configure(const char *config, struct rguard_fp_error *err)
{
    return plan_and_publish(NULL, config, err);
}

int rguard_fp_set(const char *name, const char *program, struct rguard_fp_error *err)
{
    return plan_and_publish(name == NULL ? "" : name, program, err);
}

void rguard__fp_set_allow(enum fp_allow allow)
{
    rguard__fp_lock();
    allowed = allow;
    rguard__fp_unlock();
}

static void publish_order(struct fp_point *point, struct fp_order *order)
{
    for (struct fp_edge *e = order->edges; e < order->edges + order->n; e++) {
        if (e->base == NOT_YET) {
            e->base = __atomic_load_n(&e->before->passes, __ATOMIC_SEQ_CST);
        }
    }
    rguard__fp_arm_order(point, order);
    for (const struct fp_edge *e = order->edges; e < order->edges + order->n; e++) {
        rguard__fp_update_hot(e->before, e->before->program);
    }
}

bool rguard__fp_plan_carry(struct fp_plan *plan, unsigned source)
{
    bool all = true;
    rguard__fp_lock();
    for (size_t i = 0; plan != NULL && i < plan->n; i++) {
        const struct planned *item = &plan->items[i];
        all &=
            item->program == NULL ||
            rguard__fp_program_carry(item->program, rguard__hash_word(item->point->hash, source));
    }
    rguard__fp_unlock();
    return all;
}

void rguard__fp_plan_publish(struct fp_plan *plan)
{
    if (plan == NULL) {
        return;
    }
    rguard__fp_lock();
    /* Publish the orders first, so that they hold back the very first hit of a newly armed site. */
    for (size_t i = 0; i < plan->n; i++) {
        if (plan->items[i].order != NULL) {
            publish_order(plan->items[i].point, plan->items[i].order);
        }
    }
    for (size_t i = 0; i < plan->n; i++) {
        const struct planned *item = &plan->items[i];
        if (item->keep) {
            RGUARD_ASSERT(item->program == NULL);
            rguard__fp_update_hot(item->point, item->point->program);
        } else {
            rguard__fp_arm(item->point, item->program);
        }
    }
    rguard__fp_unlock();
    free(plan->items);
    free(plan);
}

void rguard__fp_plan_drop(struct fp_plan *plan)
{
    if (plan == NULL) {
        return;
    }
    for (size_t i = 0; i < plan->n; i++) {
        free(plan->items[i].program);
        free(plan->items[i].order);
    }
    free(plan->items);
    free(plan);
}

/* Returns the plan's item for @point, adding one if necessary. Returns NULL if memory is short. */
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

/* Plans one "pattern=program" of a config. Unlike a bare program, it may span several lines. */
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
                     .from = {copy, b->text_len, lines, {text + b->file, b->file_len, b->line}},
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
    for (size_t i = 0; i < config.n_orders && rv == 0; i++) {
        rv = plan_order(plan, text, &config.orders[i], err);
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
        .plan = plan, .spec = spec, .from = {text + off, len, false, {"", 0, 0}}, .err = err};
    rv = plan_names(&w, name, strlen(name), false);
    if (rv == RGUARD_EUNKNOWN) {
        err->offset = err->length = 0; /* the name is not in the text */
    } else if (rv != 0) {
        err->offset += off;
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
    if (spec == NULL || p == NULL) {
        free(spec);
        free(p);
        return out_of_memory(err);
    }
    p->seed = rguard__fp_seed();
    rguard__fp_lock();
    int rv =
        name == NULL ? plan_config(p, text, spec, err) : plan_program(p, name, text, spec, err);
    rguard__fp_unlock();
    free(spec);
    if (rv != 0) {
        rguard__fp_plan_drop(p);
        return rv;
    }
    *plan = p;
    return 0;
}

/* ---- capabilities ---------------------------------------------------------------------------- */

static const char *base_name(const char *file)
{
    const char *slash = strrchr(file, '/');
    return slash != NULL ? slash + 1 : file;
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

/* Refuses actions that RGUARD_FAILPOINTS_ALLOW forbids, and callbacks that are not registered. */
static int check_policy(const struct fp_spec *spec, const struct fp_point *point,
                        struct rguard_fp_error *err)
{
    for (uint32_t i = 0; i < spec->nsteps && !is_off(spec); i++) {
        const struct fp_step *s = &spec->steps[i];
        bool denied = allowed == FP_ALLOW_NONE ||
                      (allowed == FP_ALLOW_SAFE && fp_action_is(s->action, FP_HARMS));
        if (denied) {
            return rguard__fp_error(err, RGUARD_EREFUSED, s->offset, s->length,
                                    "RGUARD_FAILPOINTS_ALLOW=%s refuses \"%s\"",
                                    allowed == FP_ALLOW_NONE ? "none" : "safe",
                                    rguard__fp_actions[s->action].name);
        }
        if (s->action == RGUARD_FP_CALLBACK && point->callback == NULL) {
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
    FOREACH_SITE(s)
    {
        rguard__fp_guess_consider(&guess, (*s)->name);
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

static bool name_matches(const struct rguard_fp_site *site, const char *name, size_t len,
                         bool prefix)
{
    size_t n = strlen(site->name);
    return (prefix ? n >= len : n == len) && memcmp(site->name, name, len) == 0;
}

static int plan_point(struct work *w, const char *name, size_t len)
{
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
    item->program = rguard__fp_program_new(w->spec, &w->from, &w->plan->seed, point->hash);
    return item->program == NULL ? out_of_memory(w->err) : 0;
}

/* Verifies that the pattern matches a site, and that all its sites support the program's
 * actions. */
static int check_sites(const struct work *w, const char *name, size_t len, bool prefix)
{
    bool found = false;
    bool elsewhere = false;
    FOREACH_SITE(s)
    {
        if (!name_matches(*s, name, len, prefix)) {
            continue;
        }
        if (!rguard__fp_site_at(*s, &w->from.location)) {
            elsewhere = true;
            continue;
        }
        found = true;
        int rv = check_site(*s, w->spec, w->err);
        if (rv != 0) {
            return rv;
        }
    }
    if (found || w->may_be_absent) {
        return 0;
    }
    if (elsewhere) {
        return rguard__fp_error(w->err, RGUARD_EUNKNOWN, 0, len,
                                "the name has no site at that place");
    }
    return fail_unknown(name, len, w->err);
}

static int plan_names(struct work *w, const char *name, size_t len, bool prefix)
{
    int rv = check_sites(w, name, len, prefix);
    if (rv != 0) {
        return rv;
    }
    if (!prefix) {
        return plan_point(w, name, len);
    }
    FOREACH_SITE(s)
    {
        if (name_matches(*s, name, len, true) && rguard__fp_site_at(*s, &w->from.location)) {
            rv = plan_point(w, (*s)->name, strlen((*s)->name));
            if (rv != 0) {
                return rv;
            }
        }
    }
    return 0;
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

/* Returns true if @point would have to wait for @target, directly or not, once the plan is
 * published. @steps limits the depth, in case the walk meets an existing cycle. */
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

/* Plans that @after waits for @before, by giving it a copy of its order with one more edge. */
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

/* Returns the point for a name in an order line, or NULL after an error. */
static struct fp_point *ordered_point(const char *text, size_t name, size_t len,
                                      struct rguard_fp_error *err)
{
    FOREACH_SITE(s)
    {
        if (name_matches(*s, text + name, len, false)) {
            return rguard__fp_make_point(text + name, len);
        }
    }
    (void)fail_unknown(text + name, len, err);
    err->offset = name;
    return NULL;
}

static int plan_order(struct fp_plan *plan, const char *text, const struct fp_ordering *o,
                      struct rguard_fp_error *err)
{
    struct fp_point *before = ordered_point(text, o->before, o->before_len, err);
    if (before == NULL) {
        return RGUARD_EUNKNOWN;
    }
    struct fp_point *after = ordered_point(text, o->after, o->after_len, err);
    if (after == NULL) {
        return RGUARD_EUNKNOWN;
    }
    if (before == after || waits_for(plan, before, after, FP_MAX_ORDERS)) {
        return rguard__fp_error(err, RGUARD_ESPEC, o->after, o->after_len,
                                "the order lines go round in a circle");
    }
    return add_edge(plan, before, after, o->timeout_ns) == 0 ? 0 : out_of_memory(err);
}

#endif
