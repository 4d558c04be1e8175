/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_CURSOR_H
#define RGUARD_FP_CURSOR_H

/* A place in the text that is being parsed. */
#include "failpoints/language/language.h"

#include <string.h>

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

/* Not isspace(): a locale must not change the grammar. */
static inline bool fp_blank(char byte)
{
    return byte == ' ' || byte == '\t' || byte == '\n' || byte == '\r';
}

static inline bool fp_word_byte(char byte)
{
    return (byte >= '0' && byte <= '9') || (byte >= 'a' && byte <= 'z') ||
           (byte >= 'A' && byte <= 'Z') || byte == '_';
}

static inline bool fp_at_arrow(const struct cursor *c)
{
    return c->len - c->pos >= 2 && memcmp(c->text + c->pos, "->", 2) == 0;
}

/* A piece of the text that is fit to be shown: cut, and printable. */
struct shown
{
    char text[36];
};

/* RGUARD_ESPEC when there is no text, or too much. */
int rguard__fp_cursor_init(struct cursor *c, const char *text, struct rguard_fp_error *err);
void rguard__fp_skip_blanks(struct cursor *c);
size_t rguard__fp_word_length(const struct cursor *c);  /* [A-Za-z0-9_]* */
size_t rguard__fp_token_length(const struct cursor *c); /* for an error: a word, an arrow, a byte */
bool rguard__fp_word_is(const struct cursor *c, size_t len, const char *word);
struct shown rguard__fp_show(const struct cursor *c, size_t len);
/* "expected <expected>, found <the token>" */
int rguard__fp_fail_found(struct cursor *c, const char *expected);
/* "unknown <what> <the word>", with the nearest of @n words or with @expected. */
int rguard__fp_fail_word(struct cursor *c, size_t len, const char *what, const char *const *words,
                         size_t n, const char *expected);
/* Decimal digits into *value; false when they do not fit. There is at least one. */
bool rguard__fp_read_digits(struct cursor *c, uint64_t *value);

/* Moves over @len bytes and the blanks after them. */
static inline void fp_skip(struct cursor *c, size_t len)
{
    c->pos += len;
    rguard__fp_skip_blanks(c);
}

/* Skips @byte, if it is next. */
static inline bool fp_take(struct cursor *c, char byte)
{
    if (!fp_at(c, byte)) {
        return false;
    }
    fp_skip(c, 1);
    return true;
}

#endif
