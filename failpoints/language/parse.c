/* SPDX-License-Identifier: Apache-2.0 */
/* Parses a program: the terms between "->", and the steps of each term. */
#include "failpoints/language/parse.h"

static int fail_action(struct cursor *c, size_t len)
{
    struct cursor after = *c;
    fp_skip(&after, len);
    if (fp_at(&after, '%')) {
        return rguard__fp_error(c->err, RGUARD_ESPEC, c->pos, len,
                                "\"%s\" is not a probability; expected a number from 0 to 100",
                                rguard__fp_show(c, len).text);
    }
    const char *words[RGUARD_FP_ACTION_MAX];
    for (uint32_t i = 0; i < RGUARD_FP_ACTION_MAX; i++) {
        words[i] = rguard__fp_actions[i].name;
    }
    return rguard__fp_fail_word(c, len, "action", words + 1, RGUARD_FP_ACTION_MAX - 1,
                                "off, return, errno, sleep, pause, panic, ...; failpoint.h lists "
                                "all of them");
}

/* Parses one step: action [ "(" arg ")" ] */
static int parse_step(struct cursor *c, struct fp_spec *spec, struct fp_term *term,
                      const char *expected)
{
    size_t len = rguard__fp_word_length(c);
    if (len == 0) {
        return rguard__fp_fail_found(c, expected);
    }
    uint32_t action = RGUARD_FP_NONE;
    for (uint32_t i = RGUARD_FP_OFF; i < RGUARD_FP_ACTION_MAX; i++) {
        action = rguard__fp_word_is(c, len, rguard__fp_actions[i].name) ? i : action;
    }
    if (action == RGUARD_FP_NONE) {
        return fail_action(c, len);
    }
    if (spec->nsteps == FP_MAX_STEPS) {
        return rguard__fp_error(c->err, RGUARD_ESPEC, c->pos, len,
                                "more than %u actions in one program", FP_MAX_STEPS);
    }
    for (uint32_t i = term->first_step; i < spec->nsteps; i++) {
        const struct fp_step *other = &spec->steps[i];
        const char *why = other->action == RGUARD_FP_OFF || action == RGUARD_FP_OFF
                              ? "\"off\" does nothing, with or without another action"
                          : fp_site_does(action) && fp_site_does(other->action)
                              ? "one term gives the site one thing to do; write a second term"
                              : NULL;
        if (why != NULL) {
            return rguard__fp_error(c->err, RGUARD_ESPEC, c->pos, len, "%s", why);
        }
    }
    struct fp_step *step = &spec->steps[spec->nsteps++];
    *step = (struct fp_step){
        .action = action, .offset = (uint32_t)(c->pos - c->base), .length = (uint32_t)len};
    term->n_steps++;
    fp_skip(c, len);
    return rguard__fp_parse_arg(c, step);
}

/* Parses one term: { mod } step { "+" step } [ "[" filters "]" ] */
static int parse_term(struct cursor *c, struct fp_spec *spec, struct fp_term *term)
{
    *term = (struct fp_term){
        .pct = FP_ALWAYS_PCT, .first_step = spec->nsteps, .first_filter = spec->nfilters};
    const char *expected;
    int rv = rguard__fp_parse_modifiers(c, term, &expected);
    if (rv != 0) {
        return rv;
    }
    do {
        rv = parse_step(c, spec, term, expected);
        if (rv != 0) {
            return rv;
        }
        expected = "an action";
    } while (fp_take(c, '+'));
    return fp_at(c, '[') ? rguard__fp_parse_filters(c, spec, term) : 0;
}

int rguard__fp_parse_terms(struct cursor *c, struct fp_spec *spec)
{
    c->base = c->pos;
    spec->nterms = 0;
    spec->nsteps = 0;
    spec->nfilters = 0;
    for (;;) {
        if (spec->nterms == FP_MAX_TERMS) {
            return rguard__fp_error(c->err, RGUARD_ESPEC, c->pos, rguard__fp_token_length(c),
                                    "more than %u terms in one program", FP_MAX_TERMS);
        }
        int rv = parse_term(c, spec, &spec->terms[spec->nterms]);
        if (rv != 0) {
            return rv;
        }
        spec->nterms++;
        if (!fp_at_arrow(c)) {
            return 0;
        }
        fp_skip(c, 2);
    }
}

int rguard__fp_parse_program(const char *text, struct fp_spec *spec, size_t *text_off,
                             size_t *text_len, struct rguard_fp_error *err)
{
    struct cursor c;
    int rv = rguard__fp_cursor_init(&c, text, err);
    if (rv != 0) {
        return rv;
    }
    rguard__fp_skip_blanks(&c);
    size_t start = c.pos;
    rv = rguard__fp_parse_terms(&c, spec);
    if (rv != 0) {
        return rv;
    }
    if (c.pos != c.len) {
        return rguard__fp_fail_found(&c, "\"->\" or the end");
    }
    size_t end = c.len;
    while (end > start && fp_blank(text[end - 1])) {
        end--;
    }
    *text_off = start;
    *text_len = end - start;
    return 0;
}

int rguard__fp_parse_slice(const char *text, struct fp_spec *spec, struct rguard_fp_error *err)
{
    struct cursor c;
    int rv = rguard__fp_cursor_init(&c, text, err);
    c.config = true;
    return rv != 0 ? rv : rguard__fp_parse_terms(&c, spec);
}
