/* SPDX-License-Identifier: Apache-2.0 */

/* INCR, DECR and their variants: the commands on values that are numbers. */

#include "run.h"

#include <ctype.h>
#include <float.h>
#include <inttypes.h>
#include <math.h>
#include <stdckdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define DECIMALS    17
#define FLOAT_BYTES (DBL_MAX_10_EXP + DECIMALS + 8)

/* The command's variant is 1 to add and -1 to subtract. */
void kv_incr(struct kv_run *r)
{
    struct kv_lookup at;
    int64_t by = 1, n = 0;
    char text[24];
    if (r->argc == 3 && !kv_take_integer(r, r->argv[2], &by)) {
        return;
    }
    if (ckd_mul(&by, by, r->command->variant)) {
        resp_error(&r->out, "ERR decrement would overflow");
        return;
    }
    if (kv_find(r, r->argv[1], &at) && !kv_take_integer(r, kv_value(r, &at), &n)) {
        return;
    }
    if (ckd_add(&n, n, by)) {
        resp_error(&r->out, "ERR increment or decrement would overflow");
        return;
    }
    const size_t len = (size_t)snprintf(text, sizeof text, "%" PRId64, n);
    if (kv_put(r, &at, (struct kv_slice){text, len}, at.pair.deadline)) {
        resp_integer(&r->out, n);
    }
}

static bool take_float(struct kv_run *r, struct kv_slice word, double *out)
{
    char text[FLOAT_BYTES] = "", *end;
    memcpy(text, word.data, word.len < sizeof text ? word.len : 0);
    *out = strtod(text, &end);
    return (word.len > 0 && (size_t)(end - text) == word.len && !isspace((unsigned char)text[0]) &&
            !isnan(*out)) ||
           kv_refuse(r, "ERR value is not a valid float");
}

/* Prints @x with the fewest decimals that read back as @x, but at most DECIMALS. */
static struct kv_slice print_float(char text[FLOAT_BYTES], double x)
{
    int len, decimals = 0;
    do {
        len = snprintf(text, FLOAT_BYTES, "%.*f", decimals, x != 0 ? x : 0);
    } while (strtod(text, NULL) != x && decimals++ < DECIMALS);
    return (struct kv_slice){text, (size_t)len};
}

/* A number that was rounded to DECIMALS may end in zeros, or be a negative zero. */
static struct kv_slice without_final_zeros(struct kv_slice number)
{
    const char *text = number.data;
    if (memchr(text, '.', number.len) != NULL) {
        while (text[number.len - 1] == '0') {
            number.len--;
        }
        number.len -= text[number.len - 1] == '.';
    }
    return number.len == 2 && memcmp(text, "-0", 2) == 0 ? KV_WORD("0") : number;
}

/* Redis adds long doubles, which differ between x86-64 and arm64. This adds doubles, so that
 * replicas on different processors agree. */
void kv_incrbyfloat(struct kv_run *r)
{
    struct kv_lookup at;
    double by, x = 0;
    char text[FLOAT_BYTES];
    if ((kv_find(r, r->argv[1], &at) && !take_float(r, kv_value(r, &at), &x)) ||
        !take_float(r, r->argv[2], &by)) {
        return;
    }
    if (!isfinite(x + by)) {
        resp_error(&r->out, "ERR increment would produce NaN or Infinity");
        return;
    }
    struct kv_slice sum = print_float(text, x + by);
    if (r->revised) {
        sum = without_final_zeros(sum);
    }
    if (kv_put(r, &at, sum, at.pair.deadline)) {
        resp_bulk(&r->out, sum.data, sum.len);
    }
}
