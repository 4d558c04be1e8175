/* SPDX-License-Identifier: Apache-2.0 */

/* The patterns of KEYS and SCAN: * ? [a-c] [^a] and \. Keys may hold NULs, which fnmatch() cannot
 * take. Only the last star is ever tried again, so no pattern costs more than its length times the
 * key's. */

#include "data.h"

#include <sys/param.h>

/* Returns whether @c is in the class at *@at, and advances past it. A class that is not closed ends
 * with the pattern. */
static bool is_in_class(const uint8_t **at, const uint8_t *end, uint8_t c)
{
    const uint8_t *p = *at;
    const bool negated = p < end && *p == '^';
    bool found = false;
    for (p += negated; p < end && *p != ']'; p++) {
        if (*p == '\\' && end - p > 1) {
            found |= *++p == c;
        } else if (end - p > 2 && p[1] == '-') {
            found |= c >= MIN(p[0], p[2]) && c <= MAX(p[0], p[2]);
            p += 2;
        } else {
            found |= *p == c;
        }
    }
    *at = p + (p < end);
    return found != negated;
}

/* Returns whether @c matches the pattern element at *@at, and advances past it. */
static bool matches_one(const uint8_t **at, const uint8_t *end, uint8_t c)
{
    const uint8_t first = *(*at)++;
    if (first == '[') {
        return is_in_class(at, end, c);
    }
    return first == '?' || c == (first == '\\' && *at < end ? *(*at)++ : first);
}

bool kv_glob(struct kv_slice pattern, struct kv_slice text)
{
    const uint8_t *p = pattern.data, *end = p + pattern.len, *behind_star = NULL, *s = text.data;
    for (size_t i = 0, starred = 0;;) {
        if (p < end && *p == '*') {
            behind_star = ++p;
            starred = i;
        } else if (i == text.len) {
            return p == end;
        } else if (p < end && matches_one(&p, end, s[i])) {
            i++;
        } else if (behind_star != NULL) {
            p = behind_star;
            i = ++starred;
        } else {
            return false;
        }
    }
}
