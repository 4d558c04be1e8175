/* SPDX-License-Identifier: Apache-2.0 */
/* RESP, the protocol of Redis. The process exits when memory runs out. */
#ifndef SQL_RESP_H
#define SQL_RESP_H

#include <stddef.h>

/* A buffer grows as needed. All zero is an empty one. */
struct buffer
{
    char *data;
    size_t len, cap;
};

void *zeroed(size_t bytes);
void append(struct buffer *b, const void *data, size_t len);
/* Appends up to 511 bytes of formatted text. */
__attribute__((format(printf, 2, 3))) void append_text(struct buffer *b, const char *format, ...);
/* Frees the memory of @b, and leaves it empty. */
void clear(struct buffer *b);
/* Empties @b, and keeps its memory unless that is large. */
void reset(struct buffer *b);

/* Appends the error "-@kind @why". */
void resp_error(struct buffer *b, const char *kind, const char *why);
void resp_bulk(struct buffer *b, const void *data, size_t len);

/* A parser that is all zero stands before its first request. */
struct resp_parser
{
    /* These are the @n_words of the request, each ended by a NUL. */
    struct buffer words;
    unsigned n_words;
    bool has_nul; /* True if a word has a NUL of its own. */
    /* This says why the input cannot be understood. */
    const char *error;

    struct buffer line;
    enum { AT_REQUEST, AT_WORD, IN_WORD } at;
    size_t words_left, bytes_left, request_bytes;
};

enum resp_status {
    RESP_MORE,    /* All input is used up. */
    RESP_REQUEST, /* The parser holds a request, until the next call. */
    RESP_TOO_BIG, /* A request was skipped. */
    RESP_ERROR    /* The connection must be closed. */
};

/* Parses the input from *@at to @end, as far as the end of a request, and advances *@at. */
enum resp_status resp_next(struct resp_parser *p, const char **at, const char *end);

#endif
