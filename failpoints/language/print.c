/* SPDX-License-Identifier: Apache-2.0 */
/* Prints a program in its canonical spelling.
 *
 * Invariant: parsing what was printed gives a program that decides and does the same, and printing
 * that gives the same bytes. */
#include "failpoints/language/language.h"

#include <inttypes.h>
#include <string.h>

static void put_duration(struct fp_buf *out, int64_t ns)
{
    static const struct
    {
        int64_t ns;
        const char *name;
    } units[] = {{60000000000, "m"}, {1000000000, "s"}, {1000000, "ms"}, {1000, "us"}};
    size_t i = 0;
    while (i < 3 && (ns == 0 ? i < 2 : ns % units[i].ns != 0)) {
        i++;
    }
    rguard__fp_put(out, "%" PRId64 "%s", ns / units[i].ns, units[i].name);
}

static void put_probability(struct fp_buf *out, uint64_t pct)
{
    rguard__fp_put(out, "%" PRIu64, pct / 1000000000u);
    uint64_t rest = pct % 1000000000u;
    if (rest != 0) {
        int n = 9;
        while (rest % 10 == 0) {
            rest /= 10;
            n--;
        }
        rguard__fp_put(out, ".%0*" PRIu64, n, rest);
    }
    rguard__fp_put(out, "%%");
}

static void put_numbers(struct fp_buf *out, const char *list, uint32_t n)
{
    for (uint32_t i = 0; i < n; i++) {
        rguard__fp_put(out, "%s%" PRIu64, i > 0 ? "," : "", rguard__fp_next_at(&list));
    }
}

static void put_modifiers(struct fp_buf *out, const char *text, const struct fp_term *t)
{
    if (t->after != 0) {
        rguard__fp_put(out, "@after(%" PRIu64 ")", t->after);
    }
    if (t->every != 0) {
        rguard__fp_put(out, "@every(%" PRIu64 ")", t->every);
    }
    if (t->from != 0) {
        rguard__fp_put(out, "@between(%" PRIu64 ",%" PRIu64 ")", t->from, t->to);
    }
    if (t->n_at != 0) {
        rguard__fp_put(out, "@at(");
        put_numbers(out, text + t->at, t->n_at);
        rguard__fp_put(out, ")");
    }
    if (t->seeded) {
        rguard__fp_put(out, "@seed(%" PRIu64 ")", t->seed);
    }
    if (t->ttl_ns != 0) {
        rguard__fp_put(out, "@ttl(");
        put_duration(out, t->ttl_ns);
        rguard__fp_put(out, ")");
    }
    if (t->per != 0) {
        rguard__fp_put(out, "@per(%s)", rguard__fp_keys[t->per - 1]);
    }
    if (t->pct != FP_ALWAYS_PCT) {
        put_probability(out, t->pct);
    }
    if (t->once) {
        rguard__fp_put(out, "@once ");
    } else if (t->count != 0) {
        rguard__fp_put(out, "%" PRIu64 "*", t->count);
    }
}

static void put_quoted(struct fp_buf *out, const char *text, const struct fp_step *s)
{
    const char *quote = s->quoted ? "\"" : "";
    rguard__fp_put(out, "%s%.*s%s", quote, (int)s->text_len, text + s->text, quote);
}

static void put_argument(struct fp_buf *out, const char *text, const struct fp_step *s)
{
    switch (rguard__fp_actions[s->action].arg) {
        case FP_ARG_VALUE:
        case FP_ARG_TEXT:
            put_quoted(out, text, s);
            return;
        case FP_ARG_ERRNO: {
            const char *name = strerrorname_np((int)s->value);
            if (name != NULL && name[0] == 'E') {
                rguard__fp_put(out, "%s", name);
            } else {
                rguard__fp_put(out, "%" PRId64, s->value);
            }
            return;
        }
        case FP_ARG_DURATION:
            put_duration(out, s->value);
            return;
        case FP_ARG_INT:
            rguard__fp_put(out, "%" PRId64, s->value);
            return;
        default:
            rguard__fp_put(out, "%u", s->len);
            return;
    }
}

static void put_filters(struct fp_buf *out, const char *text, const struct fp_spec *spec,
                        const struct fp_term *t)
{
    static const char *const ops[] = {"=", "!=", "<", "<=", ">", ">="};
    for (uint32_t i = 0; i < t->n_filters; i++) {
        const struct fp_filter *f = &spec->filters[t->first_filter + i];
        rguard__fp_put(out, "%s%s%s", i > 0 ? "," : "[", rguard__fp_keys[f->key], ops[f->op]);
        if (f->key == FP_FILTER_NODE || f->key == FP_FILTER_THREAD) {
            rguard__fp_put(out, "%.*s", (int)f->text_len, text + f->text);
        } else if (f->key == FP_FILTER_ROLE) {
            rguard__fp_put(out, "%s", rguard__fp_roles[f->value]);
        } else {
            rguard__fp_put(out, "%" PRIu64, f->value);
        }
    }
    if (t->n_filters > 0) {
        rguard__fp_put(out, "]");
    }
}

void rguard__fp_print(struct fp_buf *out, const char *text, const struct fp_spec *spec)
{
    for (uint32_t i = 0; i < spec->nterms; i++) {
        const struct fp_term *t = &spec->terms[i];
        rguard__fp_put(out, "%s", i > 0 ? "->" : "");
        put_modifiers(out, text, t);
        for (uint32_t k = 0; k < t->n_steps; k++) {
            const struct fp_step *s = &spec->steps[t->first_step + k];
            rguard__fp_put(out, "%s%s", k > 0 ? "+" : "", rguard__fp_actions[s->action].name);
            if (s->has_argument) {
                rguard__fp_put(out, "(");
                put_argument(out, text, s);
                rguard__fp_put(out, ")");
            }
        }
        put_filters(out, text, spec, t);
    }
}
