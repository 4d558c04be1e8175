/* SPDX-License-Identifier: Apache-2.0 */
/* A membership change in words, such as "replace 2 4". rguard-member and rguard-kv share these
 * functions. */
#ifndef RGUARD_RAFTLOG_CHANGE_H
#define RGUARD_RAFTLOG_CHANGE_H

#include <raftguard/raftlog.h>

/* Parses a change from @n words (@n >= 1), of which it reads at most three. An address is not
 * checked, and points to its word. Returns NULL, or a text that says what is wrong. Even then
 * out->kind is set, to 0 if the first word names no change. */
const char *rguard__change_parse(char *const *words, unsigned n, struct rguard_change *out);

/* Writes the words of the parsed @change to the @cap bytes at @text. */
void rguard__change_format(const struct rguard_change *change, char *text, size_t cap);

/* Tells whether the @n @members show the result of @change. */
bool rguard__change_is_shown(const struct rguard_change *change,
                             const struct rguard_member *members, unsigned n);

#endif
