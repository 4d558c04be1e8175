/* SPDX-License-Identifier: Apache-2.0 */
/* Parses a config, whose lines either give a program to a name or order two names.
 *
 *     wal/append=1%errno(EIO); ?plug/in=return     # a comment
 *     order wal/ack < raftlog/send timeout 5s */
#include "failpoints/language/parse.h"

#include <ctype.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

/* ---- one line -------------------------------------------------------------------------------- */

static bool name_byte(char byte)
{
    return byte != '\0' && (fp_word_byte(byte) || strchr("./:-", byte) != NULL);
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

/* Parses a pattern: [ "?" ] name [ "*" ] [ "@" file [ ":" line ] ] */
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

/* Returns a zeroed element number @n of *array, which grows by doubling up to @max elements.
 * Returns NULL after an error. */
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

static bool same_pattern(const struct cursor *c, const struct fp_binding *a,
                         const struct fp_binding *b)
{
    return a->name_len == b->name_len && a->prefix == b->prefix &&
           memcmp(c->text + a->name, c->text + b->name, a->name_len) == 0;
}

/* Parses a binding: pattern "=" program */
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
        if (same_pattern(c, &config->bindings[i], b)) {
            return rguard__fp_error(c->err, RGUARD_ESPEC, b->name, b->name_len,
                                    "this name was already given a program");
        }
    }
    if (!fp_take(c, '=')) {
        return rguard__fp_fail_found(c, "\"=\" after the name");
    }
    b->text = c->pos;
    rv = rguard__fp_parse_terms(c, spec);
    if (rv != 0) {
        return rv;
    }
    b->text_len = c->pos - b->text;
    while (b->text_len > 0 && fp_blank(c->text[b->text + b->text_len - 1])) {
        b->text_len--;
    }
    config->n++;
    return 0;
}

/* Parses an order line: "order" name "<" name [ "timeout" duration ] */
static int parse_order(struct cursor *c, struct fp_config *config)
{
    void *array = config->orders;
    struct fp_ordering *o = grow(c, &array, config->n_orders, sizeof *o, FP_MAX_ORDERS);
    config->orders = array;
    if (o == NULL) {
        return config->n_orders == FP_MAX_ORDERS ? RGUARD_ESPEC : -ENOMEM;
    }
    fp_skip(c, strlen("order"));
    o->timeout_ns = FP_PAUSE_NS;
    int rv = parse_name(c, &o->before, &o->before_len);
    if (rv != 0) {
        return rv;
    }
    rguard__fp_skip_blanks(c);
    if (!fp_take(c, '<')) {
        return rguard__fp_fail_found(c, "\"<\" between the two names");
    }
    rv = parse_name(c, &o->after, &o->after_len);
    if (rv != 0) {
        return rv;
    }
    rguard__fp_skip_blanks(c);
    if (rguard__fp_word_is(c, rguard__fp_word_length(c), "timeout")) {
        fp_skip(c, strlen("timeout"));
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
        fp_skip(&after, word);
        if (!fp_at(&after, '=')) {
            return parse_order(c, config);
        }
    }
    return parse_binding(c, config, spec);
}

/* ---- all lines ------------------------------------------------------------------------------- */

/* Skips blanks and empty lines. */
static void skip_lines(struct cursor *c)
{
    rguard__fp_skip_blanks(c);
    while (fp_at(c, '\n')) {
        fp_skip(c, 1);
    }
}

bool rguard__fp_config_is_empty(const char *text)
{
    struct cursor c;
    if (rguard__fp_cursor_init(&c, text, NULL) != 0) {
        return false;
    }
    c.config = true;
    skip_lines(&c);
    return c.pos == c.len;
}

int rguard__fp_parse_config(const char *text, struct fp_config *config, struct rguard_fp_error *err)
{
    struct cursor c;
    struct fp_config result = {NULL, 0, NULL, 0};
    int rv = rguard__fp_cursor_init(&c, text, err);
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

/* ---- a config or a program ------------------------------------------------------------------- */

/* Returns true if @text is a config, and not a bare program. Only a config has a name before a "=",
 * or "order" before a name. */
static bool looks_like_config(const char *text)
{
    text += rguard__fp_bom(text);
    while (fp_blank(*text)) {
        text++;
    }
    if (*text == '#' || *text == '?') {
        return true;
    }
    const char *name = text;
    while (name_byte(*text)) {
        text++;
    }
    bool has_name = text > name;
    bool order = text - name == 5 && memcmp(name, "order", 5) == 0;
    if (has_name && (*text == '*' || *text == '@')) {
        /* A name with a wildcard starts an assignment if a '=' follows. A leading digit makes it a
         * count instead, as in "5*return". */
        return strpbrk(name, "=") != NULL && !isdigit((unsigned char)*name);
    }
    bool apart = fp_blank(*text);
    while (fp_blank(*text)) {
        text++;
    }
    return has_name && (*text == '=' || (order && apart && name_byte(*text)));
}

int rguard_fp_check(const char *text, struct rguard_fp_error *err)
{
    if (text != NULL && looks_like_config(text)) {
        struct fp_config config = {NULL, 0, NULL, 0};
        int rv = rguard__fp_config_is_empty(text) ? 0 : rguard__fp_parse_config(text, &config, err);
        rguard__fp_config_free(&config);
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
