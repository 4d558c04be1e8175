/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_PARSE_H
#define RGUARD_FP_PARSE_H

/* The parser descends over the text itself: parse_config.c, parse.c, parse_modifiers.c, parse_args.c.
 *
 * Invariant: a function that returns 0 has consumed exactly one element of the grammar and the
 * blanks after it; one that returns RGUARD_ESPEC has filled the error and nothing else will touch
 * it. The error's offset is the first byte that cannot go on a valid text, or the start of the
 * token whose value is out of range. Numbers are read as integers: there is no float to be NaN. */
#include "failpoints/language/cursor.h"

int rguard__fp_parse_terms(struct cursor *c, struct fp_spec *spec);

/* Any number of them. @expected: what may follow, in the words of an error. */
int rguard__fp_parse_modifiers(struct cursor *c, struct fp_term *term, const char **expected);
int rguard__fp_parse_filters(struct cursor *c, struct fp_spec *spec, struct fp_term *term);

int rguard__fp_parse_arg(struct cursor *c, struct fp_step *step);
/* Number and unit (ms when there is none); a day at most. */
int rguard__fp_parse_duration(struct cursor *c, int64_t *ns);
/* Decimal or hex. The blanks after it stay. */
int rguard__fp_parse_int(struct cursor *c, bool negative_too, int64_t *value);

#endif
