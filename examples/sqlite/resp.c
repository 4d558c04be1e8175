/* SPDX-License-Identifier: Apache-2.0 */
/*     request = "*" count CRLF { "$" length CRLF bytes CRLF }
 *             | words separated by blanks, "quoted" or 'quoted', LF
 *
 * Invariant: memory follows the bytes that have arrived, and never a length that they announce. */
#define _GNU_SOURCE 1
#include "resp.h"

#include <ctype.h>
#include <err.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#define MAX_LINE    (64u << 10)
#define MAX_REQUEST (8u << 20)
#define MAX_WORDS   65535u
/* A count or a length beyond this is an error, and is not even skipped. */
#define MAX_NUMBER (512 << 20)

static void *needed(void *memory)
{
    if (memory == NULL) {
        errx(1, "out of memory");
    }
    return memory;
}

void *zeroed(size_t bytes)
{
    return needed(calloc(1, bytes));
}

void append(struct buffer *b, const void *data, size_t len)
{
    if (len >= b->cap - b->len) {
        b->cap = 2 * b->len + len + 96;
        b->data = needed(realloc(b->data, b->cap));
    }
    memcpy(b->data + b->len, data, len);
    b->data[b->len += len] = '\0';
}

void append_text(struct buffer *b, const char *format, ...)
{
    char text[512];
    va_list arguments;
    va_start(arguments, format);
    vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);
    append(b, text, strlen(text));
}

void clear(struct buffer *b)
{
    free(b->data);
    *b = (struct buffer){0};
}

void reset(struct buffer *b)
{
    if (b->cap > 4096) {
        clear(b);
    }
    b->len = 0;
}

void resp_error(struct buffer *b, const char *kind, const char *why)
{
    append_text(b, "-%s ", kind);
    for (; *why != '\0'; why++) {
        append(b, iscntrl((unsigned char)*why) ? " " : why, 1);
    }
    append(b, "\r\n", 2);
}

void resp_bulk(struct buffer *b, const void *data, size_t len)
{
    append_text(b, "$%zu\r\n", len);
    append(b, data, len);
    append(b, "\r\n", 2);
}

/* ---- requests -------------------------------------------------------------------------------- */

static enum resp_status fail(struct resp_parser *p, const char *why)
{
    p->error = why;
    return RESP_ERROR;
}

static bool is_too_big(const struct resp_parser *p)
{
    return p->request_bytes > MAX_REQUEST || p->n_words + p->words_left > MAX_WORDS;
}

static void add_bytes(struct resp_parser *p, const char *bytes, size_t len)
{
    if (!is_too_big(p)) {
        p->has_nul |= memchr(bytes, '\0', len) != NULL;
        append(&p->words, bytes, len);
    }
}

static void end_word(struct resp_parser *p)
{
    append(&p->words, "", !is_too_big(p));
    p->n_words++;
}

/* Takes one character of a word within @quote, or an escape sequence, and returns what follows. */
static const char *take_character(struct resp_parser *p, const char *s, char quote)
{
    static const char letters[] = "nrtba", meanings[] = "\n\r\t\b\a";
    char c = *s++;
    if (c == '\\' && quote == '"' && *s == 'x' && isxdigit((unsigned char)s[1]) &&
        isxdigit((unsigned char)s[2])) {
        c = (char)strtol((char[]){s[1], s[2], '\0'}, NULL, 16);
        s += 3;
    } else if (c == '\\' && *s != '\0' && (quote == '"' || *s == quote)) {
        const char *letter = strchr(letters, *s);
        c = letter != NULL ? meanings[letter - letters] : *s;
        s++;
    }
    add_bytes(p, &c, 1);
    return s;
}

static enum resp_status take_inline(struct resp_parser *p)
{
    const char *s = p->line.data;
    p->has_nul = strlen(s) != p->line.len;
    while (*(s += strspn(s, " \t\r\v\f")) != '\0') {
        while (*s != '\0' && !isspace((unsigned char)*s) && *s != '"' && *s != '\'') {
            add_bytes(p, s++, 1);
        }
        if (*s == '"' || *s == '\'') {
            const char quote = *s++;
            while (*s != '\0' && *s != quote) {
                s = take_character(p, s, quote);
            }
            if (*s == '\0' || (*++s != '\0' && !isspace((unsigned char)*s))) {
                return fail(p, "unbalanced quotes in request");
            }
        }
        end_word(p);
    }
    /* A web page can make a browser send its text here, as the body of an HTTP request. */
    if (p->n_words > 0 &&
        (strcasecmp(p->words.data, "POST") == 0 || strncasecmp(p->words.data, "Host:", 5) == 0)) {
        return fail(p, "this port does not speak HTTP");
    }
    return p->n_words > 0 ? RESP_REQUEST : RESP_MORE;
}

/* Reads the number in a line such as "$12\r". */
static bool take_number(const struct buffer *line, long *n)
{
    char *end;
    *n = strtol(line->data + 1, &end, 10);
    return (isdigit((unsigned char)line->data[1]) || *n < 0) && *n <= MAX_NUMBER && *end == '\r' &&
           end + 1 == line->data + line->len;
}

static enum resp_status take_line(struct resp_parser *p)
{
    long n;
    if (p->at == AT_REQUEST) {
        reset(&p->words);
        *p = (struct resp_parser){
            .words = p->words, .line = p->line, .request_bytes = p->line.len + 1};
        if (p->line.data[0] != '*') {
            return take_inline(p);
        }
        if (!take_number(&p->line, &n)) {
            return fail(p, "invalid multibulk length");
        }
        p->words_left = (size_t)MAX(n, 0);
        p->at = n > 0 ? AT_WORD : AT_REQUEST;
        return RESP_MORE;
    }
    if (p->at == AT_WORD) {
        if (p->line.data[0] != '$' || !take_number(&p->line, &n) || n < 0) {
            return fail(p, "invalid bulk length");
        }
        p->bytes_left = (size_t)n;
        p->request_bytes += p->line.len + 1 + p->bytes_left + 2;
        p->at = IN_WORD;
        return RESP_MORE;
    }
    if (p->line.len != 1 || p->line.data[0] != '\r') {
        return fail(p, "expected CRLF after bulk string");
    }
    p->at = --p->words_left > 0 ? AT_WORD : AT_REQUEST;
    end_word(p);
    return p->at == AT_WORD ? RESP_MORE : is_too_big(p) ? RESP_TOO_BIG : RESP_REQUEST;
}

enum resp_status resp_next(struct resp_parser *p, const char **at, const char *end)
{
    enum resp_status status = RESP_MORE;
    while (status == RESP_MORE && *at < end) {
        const size_t n = MIN(p->bytes_left, (size_t)(end - *at));
        if (n > 0) {
            add_bytes(p, *at, n);
            p->bytes_left -= n;
            *at += n;
            continue;
        }
        const char *lf = memchr(*at, '\n', (size_t)(end - *at));
        append(&p->line, *at, (size_t)((lf != NULL ? lf : end) - *at));
        *at = lf != NULL ? lf + 1 : end;
        if (p->line.len > MAX_LINE) {
            status = fail(p, "too big inline request");
        } else if (lf != NULL) {
            status = take_line(p);
            p->line.len = 0;
        }
    }
    return status;
}
