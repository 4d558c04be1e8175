/* SPDX-License-Identifier: Apache-2.0 */
/* Parses the arguments of actions. keywords.c says which kind an action takes, and each kind has a
 * function here. */
#include "failpoints/language/parse.h"

#include <ctype.h>
#include <errno.h>
#include <stdckdint.h>
#include <string.h>

/* These errno names share their number with another, and strerrorname_np() gives only one of
 * them. */
static const struct alias
{
    const char *name;
    int number;
} aliases[] = {
    {"EWOULDBLOCK", EWOULDBLOCK},
    {"EDEADLOCK", EDEADLOCK},
    {"EOPNOTSUPP", EOPNOTSUPP},
    {"ENOTSUP", ENOTSUP},
};
/* This is the highest errno of Linux, EHWPOISON. */
#define MAX_ERRNO 133

/* ---- numbers --------------------------------------------------------------------------------- */

int rguard__fp_parse_int(struct cursor *c, bool negative_too, int64_t *value)
{
    size_t start = c->pos;
    bool negative = negative_too && fp_at(c, '-');
    c->pos += negative || (negative_too && fp_at(c, '+'));
    uint64_t v = 0;
    bool fits = true;
    if (c->len - c->pos >= 3 && memcmp(c->text + c->pos, "0x", 2) == 0 &&
        isxdigit((unsigned char)c->text[c->pos + 2])) {
        c->pos += 2;
        for (; c->pos < c->len && isxdigit((unsigned char)c->text[c->pos]); c->pos++) {
            int byte = tolower((unsigned char)c->text[c->pos]);
            fits = fits && v >> 60 == 0;
            v = v << 4 | (uint64_t)(isdigit(byte) ? byte - '0' : byte - 'a' + 10);
        }
    } else if (fp_at_digit(c)) {
        fits = rguard__fp_read_digits(c, &v);
    } else {
        return rguard__fp_fail_found(c, "an integer");
    }
    uint64_t largest = negative_too ? (uint64_t)INT64_MAX + negative : UINT64_MAX;
    if (!fits || v > largest) {
        return rguard__fp_error(c->err, RGUARD_ESPEC, start, c->pos - start,
                                "integer does not fit 64 bits");
    }
    *value = negative ? (int64_t)(0 - v) : (int64_t)v;
    return 0;
}

static int parse_span(struct cursor *c, struct fp_step *step, uint64_t least)
{
    size_t start = c->pos;
    uint64_t v;
    if (!fp_at_digit(c)) {
        return rguard__fp_fail_found(c, "a whole number");
    }
    bool fits = rguard__fp_read_digits(c, &v);
    if (!fits || v < least || v > FP_MAX_SPAN) {
        return rguard__fp_error(c->err, RGUARD_ESPEC, start, c->pos - start,
                                "expected a number from %u to %u", (unsigned)least, FP_MAX_SPAN);
    }
    step->len = (uint32_t)v;
    return 0;
}

static int parse_ranged_int(struct cursor *c, struct fp_step *step)
{
    size_t start = c->pos;
    int rv = rguard__fp_parse_int(c, true, &step->value);
    if (rv != 0) {
        return rv;
    }
    bool status = step->action == RGUARD_FP_EXIT;
    int64_t lo = status ? 0 : -(int64_t)FP_MAX_SPAN;
    int64_t hi = status ? 255 : (int64_t)FP_MAX_SPAN;
    if (step->value < lo || step->value > hi || (!status && step->value == 0)) {
        return rguard__fp_error(
            c->err, RGUARD_ESPEC, start, c->pos - start, "expected %s",
            status ? "an exit status from 0 to 255" : "a distance of at most 1048576, and not 0");
    }
    return 0;
}

int rguard__fp_parse_duration(struct cursor *c, int64_t *ns)
{
    static const struct
    {
        const char *name;
        uint64_t ns;
    } units[] = {{"us", 1000}, {"ms", 1000000}, {"s", 1000000000}, {"m", 60000000000}};
    bool quoted = fp_at(c, '"');
    c->pos += quoted;
    if (!fp_at_digit(c)) {
        return rguard__fp_fail_found(c, "a duration such as 10ms");
    }
    size_t start = c->pos;
    uint64_t v;
    bool fits = rguard__fp_read_digits(c, &v);
    size_t len = c->pos - start;
    rguard__fp_skip_blanks(c);
    uint64_t scale = 1000000;
    size_t unit = rguard__fp_word_length(c);
    if (unit > 0) {
        scale = 0;
        for (size_t i = 0; i < sizeof units / sizeof *units; i++) {
            scale = rguard__fp_word_is(c, unit, units[i].name) ? units[i].ns : scale;
        }
        if (scale == 0) {
            return rguard__fp_fail_found(c, "a unit (us, ms, s or m)");
        }
        c->pos += unit;
    }
    if (!fits || ckd_mul(&v, v, scale) || v > (uint64_t)FP_MAX_SLEEP_NS) {
        return rguard__fp_error(c->err, RGUARD_ESPEC, start, len, "longer than a day");
    }
    if (quoted && !fp_at(c, '"')) {
        return rguard__fp_fail_found(c, "a closing quote");
    }
    fp_skip(c, quoted);
    *ns = (int64_t)v;
    return 0;
}

bool rguard__fp_duration(const char *text, int64_t *ns)
{
    struct cursor c = {.text = text, .len = strlen(text)};
    return rguard__fp_parse_duration(&c, ns) == 0 && c.pos == c.len;
}

/* ---- errors ---------------------------------------------------------------------------------- */

/* Returns the errno that the @len bytes at the cursor name, or 0. */
static int errno_of(const struct cursor *c, size_t len)
{
    if (len == 0 || c->text[c->pos] != 'E') {
        return 0;
    }
    for (int i = 1; i <= MAX_ERRNO; i++) {
        const char *name = strerrorname_np(i);
        if (name != NULL && rguard__fp_word_is(c, len, name)) {
            return i;
        }
    }
    for (size_t i = 0; i < sizeof aliases / sizeof *aliases; i++) {
        if (rguard__fp_word_is(c, len, aliases[i].name)) {
            return aliases[i].number;
        }
    }
    return 0;
}

static int parse_errno(struct cursor *c, struct fp_step *step)
{
    size_t len = rguard__fp_word_length(c);
    if (len == 0) {
        return rguard__fp_fail_found(c, "an error name such as EIO, or a number");
    }
    if (fp_at_digit(c)) {
        size_t start = c->pos;
        uint64_t v;
        bool fits = rguard__fp_read_digits(c, &v);
        if (!fits || v == 0 || v > 4095) {
            return rguard__fp_error(c->err, RGUARD_ESPEC, start, c->pos - start,
                                    "expected an error number from 1 to 4095");
        }
        step->value = (int64_t)v;
        return 0;
    }
    step->value = errno_of(c, len);
    if (step->value == 0) {
        const char *names[MAX_ERRNO];
        for (int i = 1; i <= MAX_ERRNO; i++) {
            names[i - 1] = strerrorname_np(i);
        }
        return rguard__fp_fail_word(c, len, "error", names, MAX_ERRNO,
                                    "a name such as EIO or a number");
    }
    c->pos += len;
    return 0;
}

/* ---- texts ----------------------------------------------------------------------------------- */

static size_t fail_byte(struct cursor *c, size_t pos)
{
    (void)rguard__fp_error(c->err, RGUARD_ESPEC, pos, 1,
                           "byte 0x%02x in a text; expected printable ASCII",
                           (unsigned)(unsigned char)c->text[pos]);
    return 0;
}

static bool printable(char byte)
{
    return byte >= 0x20 && byte <= 0x7e;
}

/* Returns the length of the quoted text at the cursor, with its quotes, or 0 after an error. */
static size_t quoted_length(struct cursor *c)
{
    size_t p = c->pos + 1;
    for (; p < c->len && c->text[p] != '"'; p++) {
        if (!printable(c->text[p])) {
            return fail_byte(c, p);
        }
        if (c->text[p] != '\\') {
            continue;
        }
        if (p + 1 == c->len || strchr("\"\\nt", c->text[p + 1]) == NULL) {
            (void)rguard__fp_error(c->err, RGUARD_ESPEC, p, 1,
                                   "expected \\\", \\\\, \\n or \\t after a backslash");
            return 0;
        }
        p++;
    }
    if (p == c->len) {
        struct cursor end = *c;
        end.pos = p;
        (void)rguard__fp_fail_found(&end, "a closing quote");
        return 0;
    }
    return p + 1 - c->pos;
}

size_t rguard__fp_unescape(const char *text, size_t len, char *out)
{
    size_t n = 0;
    for (size_t i = 0; i < len; i++) {
        char byte = text[i];
        if (byte == '\\' && i + 1 < len) {
            i++;
            byte = (char)(text[i] == 'n' ? '\n' : text[i] == 't' ? '\t' : text[i]);
        }
        out[n++] = byte;
    }
    out[n] = '\0';
    return n;
}

static int check_length(struct cursor *c, size_t start, size_t len)
{
    return len <= FP_MAX_MESSAGE ? 0
                                 : rguard__fp_error(c->err, RGUARD_ESPEC, start, len,
                                                    "text is longer than %u bytes", FP_MAX_MESSAGE);
}

/* Parses a text argument: printable bytes up to the ")", or a text in double quotes, which may
 * itself contain a ")". */
static int parse_text(struct cursor *c, struct fp_step *step)
{
    size_t start = c->pos;
    size_t end;
    step->quoted = fp_at(c, '"');
    if (step->quoted) {
        size_t whole = quoted_length(c);
        if (whole == 0) {
            return RGUARD_ESPEC;
        }
        c->pos += whole;
        start++;
        end = c->pos - 1;
    } else {
        for (; c->pos < c->len && c->text[c->pos] != ')'; c->pos++) {
            if (c->text[c->pos] == '"') {
                return rguard__fp_fail_found(c, "\")\"");
            }
            if (!printable(c->text[c->pos])) {
                fail_byte(c, c->pos);
                return RGUARD_ESPEC;
            }
        }
        end = c->pos;
        while (end > start && c->text[end - 1] == ' ') {
            end--;
        }
    }
    if (end == start && !(step->quoted && step->action == RGUARD_FP_RETURN)) {
        return rguard__fp_error(c->err, RGUARD_ESPEC, start, 0, "expected a text, found nothing");
    }
    step->text = (uint32_t)(start - c->base);
    step->text_len = (uint32_t)(end - start);
    return check_length(c, start, end - start);
}

/* Parses the argument of return: an integer, true, false, an errno name, or a text. A site that
 * takes texts gets any of these as written; a site that takes integers refuses a text when it is
 * armed. What starts as a number must be one to its end, so that a typo does not become a text. */
static int parse_value(struct cursor *c, struct fp_step *step)
{
    size_t start = c->pos;
    size_t word = rguard__fp_word_length(c);
    int64_t error = errno_of(c, word);
    step->integer = true;
    if (fp_at_digit(c) || fp_at(c, '-') || fp_at(c, '+')) {
        int rv = rguard__fp_parse_int(c, true, &step->value);
        if (rv != 0) {
            return rv;
        }
        char next = c->pos < c->len ? c->text[c->pos] : ')';
        step->integer = strchr("%.:/-+*", next) == NULL; /* as in 2%5 or 127.0.0.1 */
    } else if (rguard__fp_word_is(c, word, "true") || rguard__fp_word_is(c, word, "false")) {
        step->value = c->text[start] == 't';
        c->pos += word;
    } else if (error != 0) {
        step->value = error;
        c->pos += word;
    } else {
        step->integer = false;
    }
    if (step->integer) {
        step->text = (uint32_t)(start - c->base);
        step->text_len = (uint32_t)(c->pos - start);
        return 0;
    }
    c->pos = start;
    step->value = 0;
    return parse_text(c, step);
}

/* ---- one argument ---------------------------------------------------------------------------- */

static int parse_kind(struct cursor *c, enum fp_arg kind, struct fp_step *step)
{
    switch (kind) {
        case FP_ARG_VALUE:
            return parse_value(c, step);
        case FP_ARG_ERRNO:
            return parse_errno(c, step);
        case FP_ARG_DURATION:
            return rguard__fp_parse_duration(c, &step->value);
        case FP_ARG_TEXT:
            return parse_text(c, step);
        case FP_ARG_INT:
            return parse_ranged_int(c, step);
        case FP_ARG_SPAN:
            return parse_span(c, step, 1);
        default:
            return parse_span(c, step, 0);
    }
}

int rguard__fp_parse_arg(struct cursor *c, struct fp_step *step)
{
    const struct fp_action *action = &rguard__fp_actions[step->action];
    step->value = action->value;
    step->len = action->len;
    step->integer = action->arg == FP_ARG_VALUE;
    if (!fp_at(c, '(')) {
        return action->wants == NULL
                   ? 0
                   : rguard__fp_error(c->err, RGUARD_ESPEC, c->base + step->offset, step->length,
                                      "\"%s\" needs %s", action->name, action->wants);
    }
    if (action->arg == FP_ARG_NONE) {
        return rguard__fp_error(c->err, RGUARD_ESPEC, c->pos, 1, "\"%s\" takes no argument",
                                action->name);
    }
    fp_skip(c, 1);
    if (action->arg == FP_ARG_VALUE && fp_take(c, ')')) { /* "return()" means "return" */
        return 0;
    }
    step->has_argument = true;
    int rv = parse_kind(c, action->arg, step);
    if (rv != 0) {
        return rv;
    }
    rguard__fp_skip_blanks(c);
    if (!fp_take(c, ')')) {
        return rguard__fp_fail_found(c, "\")\"");
    }
    return 0;
}
