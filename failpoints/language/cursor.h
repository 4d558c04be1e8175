/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_CURSOR_H
#define RGUARD_FP_CURSOR_H

/* A cursor is a position in the text that is being parsed. These are the lexer's operations on
 * it. */
#include "failpoints/language/language.h"

#include <string.h>

struct cursor
{
    const char *text;
    size_t len;
    size_t pos;
    /* This is where the program being parsed starts. The offsets in a struct fp_spec count from
     * here. */
    size_t base;
    /* True while parsing a config, in which a newline ends a program and "#" starts a comment. */
    bool config;
    struct rguard_fp_error *err;
};

/* Returns true if @byte is next. */
static inline bool fp_at(const struct cursor *c, char byte)
{
    return c->pos < c->len && c->text[c->pos] == byte;
}

/* Returns true if a decimal digit is next. */
static inline bool fp_at_digit(const struct cursor *c)
{
    return c->pos < c->len && c->text[c->pos] >= '0' && c->text[c->pos] <= '9';
}

/* Returns true for white space. It avoids isspace(), because the locale must not change the
 * grammar. */
static inline bool fp_blank(char byte)
{
    return byte == ' ' || byte == '\t' || byte == '\n' || byte == '\r';
}

/* Returns true for a letter, a digit or an underscore. */
static inline bool fp_word_byte(char byte)
{
    return (byte >= '0' && byte <= '9') || (byte >= 'a' && byte <= 'z') ||
           (byte >= 'A' && byte <= 'Z') || byte == '_';
}

/* Returns true if "->" is next. */
static inline bool fp_at_arrow(const struct cursor *c)
{
    return c->len - c->pos >= 2 && memcmp(c->text + c->pos, "->", 2) == 0;
}

/* This is an excerpt of the text for an error message: shortened, and printable. */
struct shown
{
    char text[36];
};

/* Puts @c at the start of @text. Returns RGUARD_ESPEC if @text is NULL or too long. */
int rguard__fp_cursor_init(struct cursor *c, const char *text, struct rguard_fp_error *err);

/* Skips white space and, in a config, comments. In a config it stops at a newline that ends a
 * line. */
void rguard__fp_skip_blanks(struct cursor *c);

/* Returns the length of the word ([A-Za-z0-9_]*) at the cursor. */
size_t rguard__fp_word_length(const struct cursor *c);

/* Returns the length of the token that an error should point at: a word, an arrow or one byte. */
size_t rguard__fp_token_length(const struct cursor *c);

/* Returns true if the @len bytes at the cursor equal @word. */
bool rguard__fp_word_is(const struct cursor *c, size_t len, const char *word);

/* Returns the @len bytes at the cursor as an excerpt for an error message. */
struct shown rguard__fp_show(const struct cursor *c, size_t len);
/* Reports "expected <expected>, found <the token>", and returns RGUARD_ESPEC. */
int rguard__fp_fail_found(struct cursor *c, const char *expected);
/* Reports "unknown <what> <the word>", and returns RGUARD_ESPEC. The message suggests the closest
 * of the @n @words or, if none is close, says @expected. */
int rguard__fp_fail_word(struct cursor *c, size_t len, const char *what, const char *const *words,
                         size_t n, const char *expected);
/* Reads decimal digits into *value, and returns false on overflow. The cursor must be at a
 * digit. */
bool rguard__fp_read_digits(struct cursor *c, uint64_t *value);

/* Moves over @len bytes and the blanks after them. */
static inline void fp_skip(struct cursor *c, size_t len)
{
    c->pos += len;
    rguard__fp_skip_blanks(c);
}

/* Skips @byte and the blanks after it, and returns true, if @byte is next. */
static inline bool fp_take(struct cursor *c, char byte)
{
    if (!fp_at(c, byte)) {
        return false;
    }
    fp_skip(c, 1);
    return true;
}

#endif
