/* SPDX-License-Identifier: Apache-2.0 */
/* The grammar of failpoint.h, by recursive descent over the text itself: configs, programs, terms.
 *
 * Invariant: a function that returns 0 has consumed exactly one element of the grammar and the
 * blanks after it; one that returns RGUARD_ESPEC has filled the error and nothing else will touch
 * it. The error's offset is the first byte that cannot go on a valid text, or the start of the
 * token whose value is out of range. Numbers are read as integers: there is no float to be NaN. */
#include "failpoints/language/cursor.h"

#include <ctype.h>
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static int parse_program(struct cursor *c, struct fp_spec *spec);
static int parse_line(struct cursor *c, struct fp_config *config, struct fp_spec *spec);
static bool looks_like_config(const char *text);
static int cursor_init(struct cursor *c, const char *text, struct rguard_fp_error *err);
static bool blank(char byte);
static bool name_byte(char byte);

/* ---- public ---------------------------------------------------------------------------------- */

int rguard_fp_check(const char *text, struct rguard_fp_error *err)
{
    if (text != NULL && looks_like_config(text)) {
        struct fp_config config;
        int rv = rguard__fp_parse_config(text, &config, err);
        if (rv == 0) {
            rguard__fp_config_free(&config);
        }
        return rv;
    }
    struct fp_spec *spec = malloc(sizeof *spec);
    if (spec == NULL) {
        return rguard__fp_error(err, -ENOMEM, 0, 0, "out of memory");
    }
    size_t off;
    size_t len;
    int rv = rguard__fp_parse_program(text, spec, &off, &len, err);
    free(spec);
    return rv;
}

int rguard__fp_parse_program(const char *text, struct fp_spec *spec, size_t *text_off,
                             size_t *text_len, struct rguard_fp_error *err)
{
    struct cursor c;
    int rv = cursor_init(&c, text, err);
    if (rv != 0) {
        return rv;
    }
    rguard__fp_skip_blanks(&c);
    size_t start = c.pos;
    rv = parse_program(&c, spec);
    if (rv != 0) {
        return rv;
    }
    if (c.pos != c.len) {
        return rguard__fp_fail_found(&c, "\"->\" or the end");
    }
    size_t end = c.len;
    while (end > start && blank(text[end - 1])) {
        end--;
    }
    *text_off = start;
    *text_len = end - start;
    return 0;
}

int rguard__fp_parse_slice(const char *text, struct fp_spec *spec, struct rguard_fp_error *err)
{
    struct cursor c;
    int rv = cursor_init(&c, text, err);
    c.config = true;
    return rv != 0 ? rv : parse_program(&c, spec);
}

/* Newlines are lines' ends here, and blanks when nothing stands on the line. */
static void skip_lines(struct cursor *c)
{
    rguard__fp_skip_blanks(c);
    while (fp_at(c, '\n')) {
        c->pos++;
        rguard__fp_skip_blanks(c);
    }
}

int rguard__fp_parse_config(const char *text, struct fp_config *config, struct rguard_fp_error *err)
{
    struct cursor c;
    struct fp_config result = {NULL, 0, NULL, 0};
    int rv = cursor_init(&c, text, err);
    if (rv != 0) {
        return rv;
    }
    struct fp_spec *spec = malloc(sizeof *spec);
    if (spec == NULL) {
        return rguard__fp_error(err, -ENOMEM, 0, 0, "out of memory");
    }
    c.config = true;
    skip_lines(&c);
    do {
        rv = parse_line(&c, &result, spec);
        if (rv != 0) {
            goto fail;
        }
        if (c.pos == c.len) {
            break;
        }
        if (!fp_at(&c, ';') && !fp_at(&c, '\n')) {
            rv = rguard__fp_fail_found(&c, "\"->\", \";\" or the end");
            goto fail;
        }
        c.pos++;
        skip_lines(&c);
    } while (c.pos < c.len); /* one ";" may end the text */
    free(spec);
    *config = result;
    return 0;
fail:
    free(spec);
    rguard__fp_config_free(&result);
    return rv;
}

void rguard__fp_config_free(struct fp_config *config)
{
    free(config->bindings);
    free(config->orders);
}

/* ---- tokens ---------------------------------------------------------------------------------- */

static int cursor_init(struct cursor *c, const char *text, struct rguard_fp_error *err)
{
    if (text == NULL) {
        return rguard__fp_error(err, RGUARD_ESPEC, 0, 0, "no text");
    }
    *c = (struct cursor){.text = text, .len = strnlen(text, FP_MAX_TEXT + 1), .err = err};
    if (c->len > FP_MAX_TEXT) {
        return rguard__fp_error(err, RGUARD_ESPEC, FP_MAX_TEXT, 1, "text is longer than %u bytes",
                                FP_MAX_TEXT);
    }
    return 0;
}

/* Not isspace(): a locale must not change the grammar. */
static bool blank(char byte)
{
    return byte == ' ' || byte == '\t' || byte == '\n' || byte == '\r';
}

/* Is the newline at the cursor only a pause inside a program? It is when the next line starts with
 * what can only go on: "->" or "+". */
static bool line_goes_on(const struct cursor *c)
{
    size_t p = c->pos;
    while (p < c->len && blank(c->text[p])) {
        p++;
    }
    return p + 1 < c->len && (c->text[p] == '+' || memcmp(c->text + p, "->", 2) == 0);
}

void rguard__fp_skip_blanks(struct cursor *c)
{
    for (; c->pos < c->len; c->pos++) {
        char byte = c->text[c->pos];
        if (c->config && byte == '#') {
            const char *end = memchr(c->text + c->pos, '\n', c->len - c->pos);
            c->pos = (end == NULL ? c->len : (size_t)(end - c->text)) - 1;
            continue;
        }
        if (!blank(byte) || (c->config && byte == '\n' && !line_goes_on(c))) {
            return;
        }
    }
}

static bool at_arrow(const struct cursor *c)
{
    return c->len - c->pos >= 2 && memcmp(c->text + c->pos, "->", 2) == 0;
}

static bool word_byte(char byte)
{
    return (byte >= '0' && byte <= '9') || (byte >= 'a' && byte <= 'z') ||
           (byte >= 'A' && byte <= 'Z') || byte == '_';
}

static bool name_byte(char byte)
{
    return byte != '\0' && (word_byte(byte) || strchr("./:-", byte) != NULL);
}

size_t rguard__fp_word_length(const struct cursor *c)
{
    size_t n = 0;
    while (c->pos + n < c->len && word_byte(c->text[c->pos + n])) {
        n++;
    }
    return n;
}

bool rguard__fp_word_is(const struct cursor *c, size_t len, const char *word)
{
    return strlen(word) == len && memcmp(word, c->text + c->pos, len) == 0;
}

size_t rguard__fp_token_length(const struct cursor *c)
{
    if (c->pos == c->len) {
        return 0;
    }
    size_t n = rguard__fp_word_length(c);
    return n > 0 ? n : at_arrow(c) ? 2 : 1;
}

struct shown rguard__fp_show(const struct cursor *c, size_t len)
{
    struct shown s;
    size_t n = len < 32 ? len : 32;
    for (size_t i = 0; i < n; i++) {
        char byte = c->text[c->pos + i];
        s.text[i] = byte >= 0x20 && byte < 0x7f ? byte : '?';
    }
    strcpy(s.text + n, n < len ? "..." : "");
    return s;
}

int rguard__fp_fail_found(struct cursor *c, const char *expected)
{
    size_t len = rguard__fp_token_length(c);
    if (len == 0) {
        return rguard__fp_error(c->err, RGUARD_ESPEC, c->pos, 0, "expected %s, found the end",
                                expected);
    }
    return rguard__fp_error(c->err, RGUARD_ESPEC, c->pos, len, "expected %s, found \"%s\"",
                            expected, rguard__fp_show(c, len).text);
}

int rguard__fp_fail_word(struct cursor *c, size_t len, const char *what, const char *const *words,
                         size_t n, const char *expected)
{
    const char *nearest = NULL;
    unsigned best = UINT_MAX;
    for (size_t i = 0; i < n; i++) {
        unsigned d = words[i] == NULL
                         ? UINT_MAX
                         : rguard__fp_distance(c->text + c->pos, len, words[i], strlen(words[i]));
        if (d < best) {
            best = d;
            nearest = words[i];
        }
    }
    struct shown word = rguard__fp_show(c, len);
    if (nearest != NULL && rguard__fp_close_enough(best, len)) {
        return rguard__fp_error(c->err, RGUARD_ESPEC, c->pos, len,
                                "unknown %s \"%s\" (did you mean \"%s\"?)", what, word.text,
                                nearest);
    }
    return rguard__fp_error(c->err, RGUARD_ESPEC, c->pos, len, "unknown %s \"%s\"; expected %s",
                            what, word.text, expected);
}

bool rguard__fp_read_digits(struct cursor *c, uint64_t *value)
{
    bool fits = true;
    uint64_t v = 0;
    for (; fp_at_digit(c); c->pos++) {
        fits = fits && !__builtin_mul_overflow(v, 10, &v) &&
               !__builtin_add_overflow(v, (uint64_t)(c->text[c->pos] - '0'), &v);
    }
    *value = v;
    return fits;
}

/* ---- program --------------------------------------------------------------------------------- */

static int fail_action(struct cursor *c, size_t len)
{
    struct cursor after = *c;
    after.pos += len;
    rguard__fp_skip_blanks(&after);
    if (fp_at(&after, '%')) {
        return rguard__fp_error(c->err, RGUARD_ESPEC, c->pos, len,
                                "\"%s\" is not a probability; expected a number from 0 to 100",
                                rguard__fp_show(c, len).text);
    }
    const char *words[RGUARD_FP_ACTION_MAX];
    for (uint32_t i = 0; i < RGUARD_FP_ACTION_MAX; i++) {
        words[i] = rguard__fp_action_name(i);
    }
    return rguard__fp_fail_word(c, len, "action", words + 1, RGUARD_FP_ACTION_MAX - 1,
                                "off, return, errno, sleep, pause, panic, ...; failpoint.h lists "
                                "all of them");
}

static bool site_does(uint32_t action)
{
    switch (action) {
        case RGUARD_FP_RETURN:
        case RGUARD_FP_ERRNO:
        case RGUARD_FP_BITFLIP:
        case RGUARD_FP_OVERRUN:
        case RGUARD_FP_DOUBLE_FREE:
        case RGUARD_FP_TORN:
        case RGUARD_FP_TRUNCATE:
        case RGUARD_FP_ZERO:
        case RGUARD_FP_GARBAGE:
        case RGUARD_FP_SHORT:
        case RGUARD_FP_LOST:
        case RGUARD_FP_MISDIRECT:
            return true;
        default:
            return false;
    }
}

/* action [ "(" arg ")" ] */
static int parse_step(struct cursor *c, struct fp_spec *spec, struct fp_term *term,
                      const char *expected)
{
    size_t len = rguard__fp_word_length(c);
    if (len == 0) {
        return rguard__fp_fail_found(c, expected);
    }
    uint32_t action = RGUARD_FP_NONE;
    for (uint32_t i = RGUARD_FP_OFF; i < RGUARD_FP_ACTION_MAX; i++) {
        action = rguard__fp_word_is(c, len, rguard__fp_action_name(i)) ? i : action;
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
                          : site_does(action) && site_does(other->action)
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
    c->pos += len;
    rguard__fp_skip_blanks(c);
    return rguard__fp_parse_arg(c, step);
}

/* { mod } step { "+" step } [ "[" filters "]" ] */
static int parse_term(struct cursor *c, struct fp_spec *spec, struct fp_term *term)
{
    *term = (struct fp_term){
        .pct = FP_ALWAYS_PCT, .first_step = spec->nsteps, .first_filter = spec->nfilters};
    struct fp_seen seen = {.probability = false};
    bool modified = false;
    while (fp_at_digit(c) || fp_at(c, '@') ||
           (fp_at(c, '.') && c->pos + 1 < c->len && isdigit((unsigned char)c->text[c->pos + 1]))) {
        int rv = rguard__fp_parse_modifier(c, term, &seen);
        if (rv != 0) {
            return rv;
        }
        modified = true;
    }
    int rv = parse_step(c, spec, term,
                        seen.count && seen.probability ? "an action"
                        : seen.count                   ? "an action or a probability"
                        : seen.probability             ? "a count or an action"
                        : modified                     ? "another modifier or an action"
                                                       : "a probability, a count or an action");
    while (rv == 0 && fp_at(c, '+')) {
        c->pos++;
        rguard__fp_skip_blanks(c);
        rv = parse_step(c, spec, term, "an action");
    }
    if (rv == 0 && fp_at(c, '[')) {
        rv = rguard__fp_parse_filters(c, spec, term);
    }
    return rv;
}

/* term { "->" term } */
static int parse_program(struct cursor *c, struct fp_spec *spec)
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
        if (!at_arrow(c)) {
            return 0;
        }
        c->pos += 2;
        rguard__fp_skip_blanks(c);
    }
}

/* ---- config ---------------------------------------------------------------------------------- */

/* Only in a config does a name stand before a "=", or "order" before a name. */
static bool looks_like_config(const char *text)
{
    while (blank(*text)) {
        text++;
    }
    if (*text == '#' || *text == '?') {
        return true;
    }
    const char *name = text;
    while (name_byte(*text)) {
        text++;
    }
    bool named = text > name;
    bool order = text - name == 5 && memcmp(name, "order", 5) == 0;
    if (named && (*text == '*' || *text == '@')) {
        /* A pattern, unless it is a count: "5*return". */
        return strpbrk(name, "=") != NULL && !isdigit((unsigned char)*name);
    }
    bool apart = blank(*text);
    while (blank(*text)) {
        text++;
    }
    return named && (*text == '=' || (order && apart && name_byte(*text)));
}

static int parse_name(struct cursor *c, size_t *name, size_t *len)
{
    *name = c->pos;
    while (c->pos < c->len && name_byte(c->text[c->pos])) {
        c->pos++;
    }
    *len = c->pos - *name;
    if (*len == 0) {
        return rguard__fp_fail_found(c, "the name of a site");
    }
    if (*len > FP_MAX_NAME) {
        return rguard__fp_error(c->err, RGUARD_ESPEC, *name, *len, "name is longer than %u bytes",
                                FP_MAX_NAME);
    }
    return 0;
}

/* [ "?" ] name [ "*" ] [ "@" file [ ":" line ] ] */
static int parse_pattern(struct cursor *c, struct fp_binding *b)
{
    b->may_be_absent = fp_at(c, '?');
    c->pos += b->may_be_absent;
    int rv = parse_name(c, &b->name, &b->name_len);
    if (rv != 0) {
        return rv;
    }
    b->prefix = fp_at(c, '*');
    if (b->prefix && b->may_be_absent) {
        return rguard__fp_error(c->err, RGUARD_ESPEC, c->pos, 1,
                                "a name that may be absent is a whole name");
    }
    c->pos += b->prefix;
    if (!fp_at(c, '@')) {
        rguard__fp_skip_blanks(c);
        return 0;
    }
    c->pos++;
    b->file = c->pos;
    while (c->pos < c->len && c->text[c->pos] != ':' && name_byte(c->text[c->pos])) {
        c->pos++;
    }
    b->file_len = c->pos - b->file;
    if (b->file_len == 0) {
        return rguard__fp_fail_found(c, "a file name after \"@\"");
    }
    if (fp_at(c, ':')) {
        c->pos++;
        size_t start = c->pos;
        uint64_t line;
        if (!fp_at_digit(c)) {
            return rguard__fp_fail_found(c, "a line number");
        }
        if (!rguard__fp_read_digits(c, &line) || line == 0 || line > INT32_MAX) {
            return rguard__fp_error(c->err, RGUARD_ESPEC, start, c->pos - start,
                                    "expected a line number from 1 on");
        }
        b->line = (uint32_t)line;
    }
    rguard__fp_skip_blanks(c);
    return 0;
}

/* One more element in *array of *n, which grows by doubling up to @max. */
static void *grow(struct cursor *c, void **array, size_t n, size_t size, size_t max)
{
    if (n == max) {
        rguard__fp_error(c->err, RGUARD_ESPEC, c->pos, rguard__fp_token_length(c),
                         "more than %zu %s in one config", max,
                         max == FP_MAX_ORDERS ? "order lines" : "sites");
        return NULL;
    }
    if (n == 0 || (n >= 8 && (n & (n - 1)) == 0)) {
        void *p = realloc(*array, (n == 0 ? 8 : n * 2) * size);
        if (p == NULL) {
            rguard__fp_error(c->err, -ENOMEM, c->pos, 0, "out of memory");
            return NULL;
        }
        *array = p;
    }
    memset((char *)*array + n * size, 0, size);
    return (char *)*array + n * size;
}

static bool same_place(const struct cursor *c, const struct fp_binding *a,
                       const struct fp_binding *b)
{
    return a->name_len == b->name_len && a->prefix == b->prefix &&
           memcmp(c->text + a->name, c->text + b->name, a->name_len) == 0;
}

/* pattern "=" program */
static int parse_binding(struct cursor *c, struct fp_config *config, struct fp_spec *spec)
{
    void *array = config->bindings;
    struct fp_binding *b = grow(c, &array, config->n, sizeof *b, FP_MAX_BINDINGS);
    config->bindings = array;
    if (b == NULL) {
        return config->n == FP_MAX_BINDINGS ? RGUARD_ESPEC : -ENOMEM;
    }
    int rv = parse_pattern(c, b);
    if (rv != 0) {
        return rv;
    }
    for (size_t i = 0; i < config->n; i++) {
        if (same_place(c, &config->bindings[i], b)) {
            return rguard__fp_error(c->err, RGUARD_ESPEC, b->name, b->name_len,
                                    "this name was already given a program");
        }
    }
    if (!fp_at(c, '=')) {
        return rguard__fp_fail_found(c, "\"=\" after the name");
    }
    c->pos++;
    rguard__fp_skip_blanks(c);
    b->text = c->pos;
    rv = parse_program(c, spec);
    if (rv != 0) {
        return rv;
    }
    b->text_len = c->pos - b->text;
    while (b->text_len > 0 && blank(c->text[b->text + b->text_len - 1])) {
        b->text_len--;
    }
    config->n++;
    return 0;
}

/* "order" name "<" name [ "timeout" duration ] */
static int parse_order(struct cursor *c, struct fp_config *config)
{
    void *array = config->orders;
    struct fp_ordering *o = grow(c, &array, config->n_orders, sizeof *o, FP_MAX_ORDERS);
    config->orders = array;
    if (o == NULL) {
        return config->n_orders == FP_MAX_ORDERS ? RGUARD_ESPEC : -ENOMEM;
    }
    c->pos += 5;
    rguard__fp_skip_blanks(c);
    o->timeout_ns = FP_PAUSE_NS;
    int rv = parse_name(c, &o->before, &o->before_len);
    if (rv != 0) {
        return rv;
    }
    rguard__fp_skip_blanks(c);
    if (!fp_at(c, '<')) {
        return rguard__fp_fail_found(c, "\"<\" between the two names");
    }
    c->pos++;
    rguard__fp_skip_blanks(c);
    rv = parse_name(c, &o->after, &o->after_len);
    if (rv != 0) {
        return rv;
    }
    rguard__fp_skip_blanks(c);
    if (rguard__fp_word_is(c, rguard__fp_word_length(c), "timeout")) {
        c->pos += strlen("timeout");
        rguard__fp_skip_blanks(c);
        rv = rguard__fp_parse_duration(c, &o->timeout_ns);
    }
    config->n_orders++;
    return rv;
}

static int parse_line(struct cursor *c, struct fp_config *config, struct fp_spec *spec)
{
    size_t word = rguard__fp_word_length(c);
    char next = c->pos + word < c->len ? c->text[c->pos + word] : '\0';
    if (rguard__fp_word_is(c, word, "order") && (next == ' ' || next == '\t')) {
        struct cursor after = *c;
        after.pos += word;
        rguard__fp_skip_blanks(&after);
        if (!fp_at(&after, '=')) {
            return parse_order(c, config);
        }
    }
    return parse_binding(c, config, spec);
}
