/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_TEXT_H
#define RGUARD_FP_TEXT_H

/* Text helpers: a growing buffer, errors, path templates and spelling suggestions. */
#include <raftguard/failpoint.h>

/* The name of a node has at most this many bytes. */
#define FP_MAX_NODE 63u

/* This is a growing text buffer. Initialize it as {0}; its owner frees `data`. */
struct fp_buf
{
    char *data;
    size_t len;
    size_t cap;
    /* True once an allocation has failed. Nothing is appended after that. */
    bool failed;
};

/* Appends formatted text to @buf, followed by a NUL that `len` does not count. */
void rguard__fp_put(struct fp_buf *buf, const char *fmt, ...) __attribute__((format(printf, 2, 3)));

/* Appends @len bytes to @buf, without a NUL. */
void rguard__fp_put_bytes(struct fp_buf *buf, const char *data, size_t len);
/* Appends @text to @buf as a JSON string, with its quotes. */
void rguard__fp_put_string(struct fp_buf *buf, const char *text);

/* Fills @err, unless it is NULL, and returns @code. */
int rguard__fp_error(struct rguard_fp_error *err, int code, size_t offset, size_t length,
                     const char *fmt, ...) __attribute__((format(printf, 5, 6)));

/* A position is the line and the column of a byte in a text. Both count from 1. */
struct fp_position
{
    size_t line, column;
};

/* Returns the position of the byte at @offset in @text. */
struct fp_position rguard__fp_position(const char *text, size_t offset);
/* Returns the length of the UTF-8 byte-order mark at the start of @text, or 0 if there is none. */
size_t rguard__fp_bom(const char *text);

/* Parses all of @word as a decimal number. Returns false if it is none, or greater than @most. */
bool rguard__fp_number(const char *word, uint64_t most, uint64_t *value);

/* Copies the path template @tmpl to @out, replacing %p by the process id, %n by @node and %% by %.
 * Returns 0, RGUARD_ESPEC or -ENAMETOOLONG. */
int rguard__fp_expand(const char *tmpl, const char *node, char *out, size_t cap,
                      struct rguard_fp_error *err);

/* This is the search for a "did you mean" suggestion. Set the first two fields, pass each candidate
 * to rguard__fp_guess_consider(), and then read `nearest`. */
struct fp_guess
{
    const char *word;
    size_t len;
    /* This is the best candidate so far, or NULL if none is close enough. */
    const char *nearest;
    unsigned distance;
};

/* Makes @candidate the suggestion if it is close to the word, and closer than any before it. */
void rguard__fp_guess_consider(struct fp_guess *guess, const char *candidate);

#endif
