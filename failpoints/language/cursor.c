/* SPDX-License-Identifier: Apache-2.0 */
/* The lexer: it reads blanks, words and digits at the cursor, and makes errors that point at
 * them. */
#include "failpoints/language/cursor.h"

#include <stdckdint.h>
#include <string.h>

int rguard__fp_cursor_init(struct cursor *c, const char *text, struct rguard_fp_error *err)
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

/* Returns true if the program continues after the newline at the cursor. It does if the next line
 * starts with "->" or "+", which cannot start anything else. */
static bool line_goes_on(const struct cursor *c)
{
    size_t p = c->pos;
    while (p < c->len && fp_blank(c->text[p])) {
        p++;
    }
    return p + 1 < c->len && (c->text[p] == '+' || memcmp(c->text + p, "->", 2) == 0);
}

void rguard__fp_skip_blanks(struct cursor *c)
{
    for (; c->pos < c->len; c->pos++) {
        char byte = c->text[c->pos];
        /* skip a BOM on any line: files may be concatenated */
        if (rguard__fp_bom(c->text + c->pos) != 0) {
            c->pos += 2;
            continue;
        }
        if (c->config && byte == '#') {
            const char *end = memchr(c->text + c->pos, '\n', c->len - c->pos);
            c->pos = (end == NULL ? c->len : (size_t)(end - c->text)) - 1;
            continue;
        }
        if (!fp_blank(byte) || (c->config && byte == '\n' && !line_goes_on(c))) {
            return;
        }
    }
}

size_t rguard__fp_word_length(const struct cursor *c)
{
    size_t n = 0;
    while (c->pos + n < c->len && fp_word_byte(c->text[c->pos + n])) {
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
    return n > 0 ? n : fp_at_arrow(c) ? 2 : 1;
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
    struct fp_guess guess = {.word = c->text + c->pos, .len = len};
    for (size_t i = 0; i < n; i++) {
        if (words[i] != NULL) {
            rguard__fp_guess_consider(&guess, words[i]);
        }
    }
    struct shown word = rguard__fp_show(c, len);
    if (guess.nearest != NULL) {
        return rguard__fp_error(c->err, RGUARD_ESPEC, c->pos, len,
                                "unknown %s \"%s\" (did you mean \"%s\"?)", what, word.text,
                                guess.nearest);
    }
    return rguard__fp_error(c->err, RGUARD_ESPEC, c->pos, len, "unknown %s \"%s\"; expected %s",
                            what, word.text, expected);
}

bool rguard__fp_read_digits(struct cursor *c, uint64_t *value)
{
    bool fits = true;
    uint64_t v = 0;
    for (; fp_at_digit(c); c->pos++) {
        fits = fits && !ckd_mul(&v, v, 10) && !ckd_add(&v, v, (uint64_t)(c->text[c->pos] - '0'));
    }
    *value = v;
    return fits;
}
