/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_PARSE_H
#define RGUARD_FP_PARSE_H

/* This is a recursive-descent parser that reads the text directly. From the top down, its files are
 * parse_config.c, parse.c, parse_modifiers.c and parse_args.c.
 *
 * Invariant: a function that returns 0 has consumed exactly one element of the grammar and the
 * blanks after it; one that returns RGUARD_ESPEC has filled the error and nothing else will touch
 * it. The error's offset is the first byte that cannot continue a valid text, or the start of the
 * token whose value is out of range. All numbers are read as integers, so no probability can be
 * NaN. */
#include "failpoints/language/cursor.h"

/* Parses a program into @spec: term { "->" term } */
int rguard__fp_parse_terms(struct cursor *c, struct fp_spec *spec);

/* Parses any number of modifiers into @term. *expected gets a description of what may follow, for
 * an error message. */
int rguard__fp_parse_modifiers(struct cursor *c, struct fp_term *term, const char **expected);

/* Parses the filters in brackets. The cursor must be at the "[". */
int rguard__fp_parse_filters(struct cursor *c, struct fp_spec *spec, struct fp_term *term);

/* Parses the argument of @step's action, or sets its default if there is none. */
int rguard__fp_parse_arg(struct cursor *c, struct fp_step *step);
/* Parses a number and a unit, by default ms. The duration may be at most a day. */
int rguard__fp_parse_duration(struct cursor *c, int64_t *ns);
/* Parses a decimal or hexadecimal integer. Unlike the others, it does not skip the blanks after
 * it. */
int rguard__fp_parse_int(struct cursor *c, bool negative_too, int64_t *value);

#endif
