/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_ESCAPE_H
#define RGUARD_GUARD_ESCAPE_H

/* Keeps a text, such as a path or an exception's message, from forging a line or driving a terminal.
 * The log, the history and the tools share this one rule. Each byte of these becomes \xNN:
 *
 *     the control characters of ASCII and Unicode, and DEL
 *     the separators of lines and paragraphs, U+2028 and U+2029
 *     whatever is not valid UTF-8
 *
 * A backslash stays as it is, so a text that passes through several layers is escaped only once. All
 * functions are signal-safe. */
#include <stddef.h>

#pragma GCC visibility push(hidden)

/* Returns the length of the character at @text, or 0 if its first byte must be escaped. */
size_t rguard__printable(const char *text);

/* Returns true if nothing in @text must be escaped. */
bool rguard__is_printable(const char *text);

/* Writes @text, escaped and with a NUL, into the @cap bytes at @out, and returns its length. A text that
 * does not fit is cut between two characters. */
size_t rguard__escape(char *out, size_t cap, const char *text);

#pragma GCC visibility pop

#endif
