/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FAILPOINT_PARSE_INTERNAL_H
#define RGUARD_FAILPOINT_PARSE_INTERNAL_H

/* What parse.c (configs, terms), parse_mods.c (modifiers and filters) and parse_args.c (arguments of
 * actions) share: a cursor in the text. A function that returns 0 has consumed exactly one element
 * of the grammar and the blanks after it; one that returns RGUARD_ESPEC has filled the error. */
#include "failpoints/failpoint_internal.h"

struct cursor
{
    const char *text;
    size_t len;
    size_t pos;
    size_t base; /* where the program being parsed starts; offsets in a spec count from here */
    bool config; /* a newline ends a program, "#" starts a comment */
    struct rguard_fp_error *err;
};

static inline bool fp_at(const struct cursor *c, char byte)
{
    return c->pos < c->len && c->text[c->pos] == byte;
}

static inline bool fp_at_digit(const struct cursor *c)
{
    return c->pos < c->len && c->text[c->pos] >= '0' && c->text[c->pos] <= '9';
}

/* A piece of the text that is fit to be shown: cut, and printable. */
struct shown
{
    char text[36];
};

void rguard__fp_skip_blanks(struct cursor *c);
size_t rguard__fp_word_length(const struct cursor *c);  /* [A-Za-z0-9_]* */
size_t rguard__fp_token_length(const struct cursor *c); /* for an error: a word, an arrow, a byte */
bool rguard__fp_word_is(const struct cursor *c, size_t len, const char *word);
struct shown rguard__fp_show(const struct cursor *c, size_t len);
int rguard__fp_fail_found(struct cursor *c, const char *expected);
/* "unknown <what> <the word>", with the nearest of @n words or with @expected. */
int rguard__fp_fail_word(struct cursor *c, size_t len, const char *what, const char *const *words,
                         size_t n, const char *expected);
/* Decimal digits into *value; false when they do not fit. There is at least one. */
bool rguard__fp_read_digits(struct cursor *c, uint64_t *value);

/* parse_args.c */
int rguard__fp_parse_arg(struct cursor *c, struct fp_step *step);
/* Number and unit (ms when there is none) into *ns; a day at most. */
int rguard__fp_parse_duration(struct cursor *c, int64_t *ns);
/* Decimal or hex, with a sign when @negative allows it. */
int rguard__fp_parse_int(struct cursor *c, bool negative, int64_t *value);
/* Length of the quoted string at the cursor with its quotes, checked; 0 after an error. */
size_t rguard__fp_quoted_length(struct cursor *c);

/* parse_mods.c */
struct fp_seen
{
    bool probability;
    bool count;
    bool window[5]; /* after, every, between, at, seed */
};
int rguard__fp_parse_modifier(struct cursor *c, struct fp_term *term, struct fp_seen *seen);
int rguard__fp_parse_filters(struct cursor *c, struct fp_spec *spec, struct fp_term *term);

#endif
