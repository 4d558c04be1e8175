/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_JSON_H
#define RGUARD_GUARD_JSON_H

/* Writes text as a JSON string. All layers and tools share this one rule:
 *
 *     " and \                          get a backslash
 *     control characters, and DEL      become \u00XX
 *     any other valid UTF-8            passes unchanged
 *     a byte that is not valid UTF-8   becomes \u00XX, where XX is the byte
 *
 * So the output is valid JSON and valid UTF-8 for any input, even for a path in Latin-1 or a
 * message that was truncated in the middle of a character. */
#include <stddef.h>
#include <stdio.h>

/* Receives the next @len bytes of output. They are not terminated. */
typedef void rguard_json_sink(void *user, const char *bytes, size_t len);

/* Passes @text to @sink as a JSON string, quotes included. The text ends at its NUL or after @max
 * bytes, whichever comes first; pass SIZE_MAX for no limit. The function allocates nothing and
 * calls only @sink, so it is as safe in a signal handler as @sink is. */
void rguard__json_string(const char *text, size_t max, rguard_json_sink *sink, void *user);

/* Returns the length of the UTF-8 character at @p, or 0 if it is malformed or longer than @max. */
size_t rguard__utf8_length(const unsigned char *p, size_t max);

#endif
