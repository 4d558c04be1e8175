/* SPDX-License-Identifier: Apache-2.0 */
/* Parses the conditions under which a term fires: probabilities, counts, the @words, and the
 * filters in brackets. */
#include "failpoints/language/parse.h"

#include <ctype.h>
#include <stdlib.h>
#include <string.h>

#define BILLION 1000000000ull

enum word { AFTER, EVERY, BETWEEN, AT, SEED, ONCE, PER, TTL, WORDS };
static const char *const words[WORDS] = {"after", "every", "between", "at",
                                         "seed",  "once",  "per",     "ttl"};

/* This records the modifiers that the term has had so far, because none may occur twice. */
struct seen
{
    bool probability;
    bool count;
    /* Each @word sets the bit 1 << its enum word. */
    unsigned words;
};

/* ---- P% N* ppm ------------------------------------------------------------------------------- */

/* Parses an optional "." and up to nine digits, as billionths. */
static int parse_fraction(struct cursor *c, uint64_t *billionths, bool *present)
{
    *billionths = 0;
    *present = fp_at(c, '.');
    if (!*present) {
        return 0;
    }
    c->pos++;
    if (!fp_at_digit(c)) {
        return rguard__fp_fail_found(c, "a digit after \".\"");
    }
    uint64_t scale = BILLION / 10;
    for (; fp_at_digit(c); c->pos++, scale /= 10) {
        if (scale == 0) {
            return rguard__fp_error(c->err, RGUARD_ESPEC, c->pos, 1,
                                    "more than 9 digits after \".\"");
        }
        *billionths += scale * (uint64_t)(c->text[c->pos] - '0');
    }
    return 0;
}

/* Sets the term's probability. @pct is in billionths of a percent, or UINT64_MAX after an
 * overflow. */
static int set_probability(struct cursor *c, struct fp_term *term, struct seen *seen, size_t start,
                           size_t len, uint64_t pct)
{
    const char *why = seen->probability     ? "second probability in one term"
                      : pct > FP_ALWAYS_PCT ? "probability is above 100%"
                                            : NULL;
    if (why != NULL) {
        return rguard__fp_error(c->err, RGUARD_ESPEC, start, len, "%s", why);
    }
    term->pct = pct;
    seen->probability = true;
    return 0;
}

static int set_count(struct cursor *c, struct fp_term *term, struct seen *seen, size_t start,
                     size_t len, bool fits, uint64_t count)
{
    const char *why = seen->count  ? "second count in one term"
                      : !fits      ? "count is too large"
                      : count == 0 ? "a count of 0 never fires; leave the term out or use off"
                                   : NULL;
    if (why != NULL) {
        return rguard__fp_error(c->err, RGUARD_ESPEC, start, len, "%s", why);
    }
    term->count = count;
    seen->count = true;
    return 0;
}

/* Parses a probability or a count: number ( "%" | "*" | "ppm" ) */
static int parse_number(struct cursor *c, struct fp_term *term, struct seen *seen)
{
    size_t start = c->pos;
    uint64_t whole;
    uint64_t billionths;
    bool fraction;
    bool fits = rguard__fp_read_digits(c, &whole);
    int rv = parse_fraction(c, &billionths, &fraction);
    if (rv != 0) {
        return rv;
    }
    size_t len = c->pos - start;
    rguard__fp_skip_blanks(c);
    size_t word = rguard__fp_word_length(c);
    bool ppm = word >= 3 && rguard__fp_word_is(c, 3, "ppm") &&
               (word == 3 || isdigit((unsigned char)c->text[c->pos + 3]));
    if (!fp_at(c, '%') && !fp_at(c, '*') && !ppm) {
        return rguard__fp_fail_found(c, "\"%\" or \"*\" after a number");
    }
    bool percent = fp_at(c, '%');
    fp_skip(c, ppm ? 3 : 1);
    if (fraction && !percent) {
        return rguard__fp_error(c->err, RGUARD_ESPEC, start, len, "%s is a whole number",
                                ppm ? "a number of ppm" : "a count");
    }
    if (percent) {
        bool sane = fits && whole <= 100;
        return set_probability(c, term, seen, start, len,
                               sane ? whole * BILLION + billionths : UINT64_MAX);
    }
    if (ppm) {
        return set_probability(c, term, seen, start, len,
                               fits && whole <= 1000000 ? whole * 100000 : UINT64_MAX);
    }
    return set_count(c, term, seen, start, len, fits, whole);
}

/* ---- @word ----------------------------------------------------------------------------------- */

/* Parses a whole number of at least @least, and skips the blanks after it. */
static int parse_whole(struct cursor *c, uint64_t least, uint64_t *value)
{
    size_t start = c->pos;
    if (!fp_at_digit(c)) {
        return rguard__fp_fail_found(c, "a whole number");
    }
    bool fits = rguard__fp_read_digits(c, value);
    if (!fits || *value < least) {
        return rguard__fp_error(c->err, RGUARD_ESPEC, start, c->pos - start,
                                fits ? "hits are counted from 1" : "number is too large");
    }
    rguard__fp_skip_blanks(c);
    return 0;
}

static int parse_between(struct cursor *c, struct fp_term *term)
{
    int rv = parse_whole(c, 1, &term->from);
    if (rv != 0) {
        return rv;
    }
    if (!fp_take(c, ',')) {
        return rguard__fp_fail_found(c, "\",\" and the last hit");
    }
    size_t start = c->pos;
    rv = parse_whole(c, 1, &term->to);
    if (rv == 0 && term->to < term->from) {
        return rguard__fp_error(c->err, RGUARD_ESPEC, start, 1, "ends before it begins");
    }
    return rv;
}

static int parse_at(struct cursor *c, struct fp_term *term)
{
    term->at = (uint32_t)(c->pos - c->base);
    for (;;) {
        uint64_t ignored;
        int rv = parse_whole(c, 1, &ignored);
        if (rv != 0) {
            return rv;
        }
        term->n_at++;
        if (!fp_take(c, ',')) {
            return 0;
        }
    }
}

uint64_t rguard__fp_next_at(const char **list)
{
    char *end;
    uint64_t n = strtoull(strpbrk(*list, "0123456789"), &end, 10);
    *list = end;
    return n;
}

static int parse_per(struct cursor *c, struct fp_term *term)
{
    size_t len = rguard__fp_word_length(c);
    for (uint32_t i = 0; i < FP_FILTER_MAX; i++) {
        if (i != FP_FILTER_PID && rguard__fp_word_is(c, len, rguard__fp_keys[i])) {
            term->per = i + 1;
            fp_skip(c, len);
            return 0;
        }
    }
    return rguard__fp_fail_word(c, len, "key", rguard__fp_keys, FP_FILTER_MAX,
                                "term, index, role, node, group, tid or thread");
}

static int parse_ttl(struct cursor *c, struct fp_term *term)
{
    size_t start = c->pos;
    int rv = rguard__fp_parse_duration(c, &term->ttl_ns);
    if (rv == 0 && term->ttl_ns == 0) {
        return rguard__fp_error(c->err, RGUARD_ESPEC, start, c->pos - start,
                                "a term that lives for no time never fires");
    }
    return rv;
}

static int parse_seed(struct cursor *c, struct fp_term *term)
{
    int64_t v = 0;
    int rv = rguard__fp_parse_int(c, false, &v);
    term->seed = (uint64_t)v;
    term->seeded = true;
    rguard__fp_skip_blanks(c);
    return rv;
}

static int parse_word_args(struct cursor *c, struct fp_term *term, enum word word)
{
    switch (word) {
        case AFTER:
            return parse_whole(c, 0, &term->after);
        case EVERY:
            return parse_whole(c, 1, &term->every);
        case BETWEEN:
            return parse_between(c, term);
        case AT:
            return parse_at(c, term);
        case PER:
            return parse_per(c, term);
        case TTL:
            return parse_ttl(c, term);
        default:
            return parse_seed(c, term);
    }
}

/* Parses a named modifier: "@" word [ "(" arg { "," arg } ")" ] */
static int parse_word(struct cursor *c, struct fp_term *term, struct seen *seen)
{
    fp_skip(c, 1);
    size_t start = c->pos;
    size_t len = rguard__fp_word_length(c);
    if (len == 0) {
        return rguard__fp_fail_found(c, "after, every, between, at, once, per, ttl or seed");
    }
    enum word word = 0;
    while (word < WORDS && !rguard__fp_word_is(c, len, words[word])) {
        word++;
    }
    if (word == WORDS) {
        return rguard__fp_fail_word(c, len, "word", words, WORDS,
                                    "after, every, between, at, once, per, ttl or seed");
    }
    if (seen->words & 1u << word) {
        return rguard__fp_error(c->err, RGUARD_ESPEC, start, len, "second \"%s\" in one term",
                                words[word]);
    }
    fp_skip(c, len);
    if (word == ONCE) {
        term->once = !seen->count;
        return set_count(c, term, seen, start, len, true, 1);
    }
    if (!fp_take(c, '(')) {
        return rguard__fp_fail_found(c, "\"(\"");
    }
    int rv = parse_word_args(c, term, word);
    if (rv != 0) {
        return rv;
    }
    if (!fp_take(c, ')')) {
        return rguard__fp_fail_found(c, "\")\"");
    }
    seen->words |= 1u << word;
    return 0;
}

static bool at_number(const struct cursor *c)
{
    return fp_at_digit(c) || (fp_at(c, '.') && isdigit((unsigned char)c->text[c->pos + 1]));
}

int rguard__fp_parse_modifiers(struct cursor *c, struct fp_term *term, const char **expected)
{
    struct seen seen = {0};
    while (at_number(c) || fp_at(c, '@')) {
        int rv = fp_at(c, '@') ? parse_word(c, term, &seen) : parse_number(c, term, &seen);
        if (rv != 0) {
            return rv;
        }
    }
    *expected = seen.count && seen.probability ? "an action"
                : seen.count                   ? "an action or a probability"
                : seen.probability             ? "a count or an action"
                : seen.words != 0              ? "another modifier or an action"
                                               : "a probability, a count or an action";
    return 0;
}

/* ---- [ filters ] ----------------------------------------------------------------------------- */

/* Reads the comparison operator at the cursor into *op. Returns its length, or 0 if there is
 * none. */
static size_t read_operator(const struct cursor *c, uint32_t *op)
{
    bool equals = c->pos + 1 < c->len && c->text[c->pos + 1] == '=';
    switch (c->pos < c->len ? c->text[c->pos] : '\0') {
        case '=':
            *op = FP_EQ;
            return 1;
        case '!':
            *op = FP_NE;
            return equals ? 2 : 0;
        case '<':
            *op = equals ? FP_LE : FP_LT;
            return equals ? 2 : 1;
        case '>':
            *op = equals ? FP_GE : FP_GT;
            return equals ? 2 : 1;
        default:
            return 0;
    }
}

/* Parses a glob pattern: the bytes of a name, with "*" and "?" as wildcards. */
static int parse_glob(struct cursor *c, struct fp_filter *f)
{
    size_t start = c->pos;
    f->text = (uint32_t)(start - c->base);
    while (c->pos < c->len && strchr(",] \t\n\r\"()#", c->text[c->pos]) == NULL &&
           c->text[c->pos] > 0x20 && c->text[c->pos] < 0x7f) {
        c->pos++;
    }
    f->text_len = (uint32_t)(c->pos - start);
    if (f->text_len == 0) {
        return rguard__fp_fail_found(c, "a name, in which * and ? stand for anything");
    }
    return 0;
}

static int parse_role(struct cursor *c, struct fp_filter *f)
{
    size_t len = rguard__fp_word_length(c);
    for (size_t i = 0; i < FP_ROLES; i++) {
        if (rguard__fp_word_is(c, len, rguard__fp_roles[i])) {
            f->value = i;
            c->pos += len;
            return 0;
        }
    }
    return rguard__fp_fail_word(c, len, "role", rguard__fp_roles, FP_ROLES,
                                "leader, follower, candidate, contained or none");
}

static int parse_filter(struct cursor *c, struct fp_filter *f)
{
    size_t start = c->pos;
    size_t len = rguard__fp_word_length(c);
    if (len == 0) {
        return rguard__fp_fail_found(c, "pid, tid, thread, node, role, term, index or group");
    }
    while (f->key < FP_FILTER_MAX && !rguard__fp_word_is(c, len, rguard__fp_keys[f->key])) {
        f->key++;
    }
    if (f->key == FP_FILTER_MAX) {
        return rguard__fp_fail_word(c, len, "key", rguard__fp_keys, FP_FILTER_MAX,
                                    "pid, tid, thread, node, role, term, index or group");
    }
    fp_skip(c, len);
    size_t op_at = c->pos;
    size_t op_len = read_operator(c, &f->op);
    fp_skip(c, op_len);
    bool bare = f->key >= FP_FILTER_PID && op_len == 0 && op_at > start + len;
    if (op_len == 0 && !bare) {
        return rguard__fp_fail_found(c, "=, !=, <, <=, > or >=");
    }
    bool text = f->key == FP_FILTER_NODE || f->key == FP_FILTER_THREAD;
    if ((text || f->key == FP_FILTER_ROLE) && f->op > FP_NE) {
        return rguard__fp_error(c->err, RGUARD_ESPEC, op_at, op_len,
                                "\"%s\" is compared with = or != only", rguard__fp_keys[f->key]);
    }
    return text                       ? parse_glob(c, f)
           : f->key == FP_FILTER_ROLE ? parse_role(c, f)
                                      : parse_whole(c, 0, &f->value);
}

int rguard__fp_parse_filters(struct cursor *c, struct fp_spec *spec, struct fp_term *term)
{
    do {
        fp_skip(c, 1); /* "[" or "," */
        if (spec->nfilters == FP_MAX_FILTERS) {
            return rguard__fp_error(c->err, RGUARD_ESPEC, c->pos, rguard__fp_token_length(c),
                                    "more than %u filters in one program", FP_MAX_FILTERS);
        }
        struct fp_filter *f = &spec->filters[spec->nfilters];
        *f = (struct fp_filter){.op = FP_EQ};
        int rv = parse_filter(c, f);
        if (rv != 0) {
            return rv;
        }
        rguard__fp_skip_blanks(c);
        spec->nfilters++;
        term->n_filters++;
    } while (fp_at(c, ','));
    if (!fp_take(c, ']')) {
        return rguard__fp_fail_found(c, "\",\" or \"]\"");
    }
    return 0;
}
