/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_TEXT_H
#define RGUARD_FP_TEXT_H

/* Text for people and for other programs: a buffer that grows, errors, paths, near words. */
#include <raftguard/failpoint.h>

#define FP_MAX_NODE 63u /* bytes of the name of a node */

/* Starts as {0}; whoever has it frees data. */
struct fp_buf
{
    char *data;
    size_t len;
    size_t cap;
    bool failed; /* memory ran out; len stays where it was */
};

void rguard__fp_put(struct fp_buf *buf, const char *fmt, ...) __attribute__((format(printf, 2, 3)));
void rguard__fp_put_bytes(struct fp_buf *buf, const char *data, size_t len);
/* A JSON string with its quotes. */
void rguard__fp_put_string(struct fp_buf *buf, const char *text);

/* Fills @err (may be NULL) and returns @code. */
int rguard__fp_error(struct rguard_fp_error *err, int code, size_t offset, size_t length,
                     const char *fmt, ...) __attribute__((format(printf, 5, 6)));

/* Of a byte in a text, from 1 on. */
struct fp_position
{
    size_t line, column;
};
struct fp_position rguard__fp_position(const char *text, size_t offset);
/* The length of the byte-order mark that @text begins with, or 0. */
size_t rguard__fp_bom(const char *text);

/* Is all of @word a decimal number up to @most? */
bool rguard__fp_number(const char *word, uint64_t most, uint64_t *value);

/* Writes @tmpl with %p, %n and %% replaced; RGUARD_ESPEC or -ENAMETOOLONG. */
int rguard__fp_expand(const char *tmpl, const char *node, char *out, size_t cap,
                      struct rguard_fp_error *err);

/* "Did you mean ...?" Set the first two, offer each candidate, then look at nearest. */
struct fp_guess
{
    const char *word;
    size_t len;
    const char *nearest; /* NULL: none is close enough */
    unsigned distance;
};
void rguard__fp_guess_consider(struct fp_guess *guess, const char *candidate);

#endif
