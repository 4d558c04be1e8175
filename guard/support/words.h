/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WORDS_H
#define RGUARD_WORDS_H

/* The parser for the words and lists in environment variables and flags. This header is not
 * installed.
 *
 * Case does not matter, in any locale, and neither do blanks around a word. The choices of a
 * setting are given as the text that an error message shows, such as "stop, tolerate or reject".
 * These words stand for each other:
 *
 *     the choice            is also spelled
 *     on, auto              1, true, yes, on
 *     off, never, none      0, false, no, off
 *
 * No function allocates or takes a lock, so the guarded heap may call them while it starts. */
#include <stddef.h>
#include <stdint.h>

/* The characters that separate the words of a list. */
#define RGUARD__COMMA_OR_BLANK ", \t\r\n"

/* A part of a longer text. It has no terminating NUL. */
struct rguard__word
{
    const char *text;
    size_t len;
};

/* Returns @text without the blanks around it. NULL counts as empty. */
struct rguard__word rguard__word(const char *text);

/* Works as rguard__word(), for the @len bytes at @text. */
struct rguard__word rguard__trimmed(const char *text, size_t len);

/* Cuts the blanks off the end of @text, and returns its first character that is no blank. */
char *rguard__trim(char *text);

/* Takes the next item from *@list, which may be NULL, and advances *@list. An item ends at any of
 * @separators, and empty items are skipped. Returns false if there is none left. */
bool rguard__next_item(const char **list, const char *separators, struct rguard__word *item);

/* Returns the position of @word among @choices, counted from 0, or -1 if it is none of them. */
int rguard__word_choice(struct rguard__word word, const char *choices);

/* Works as rguard__word_choice(), for the whole of @text, which may be NULL. */
int rguard__choice(const char *text, const char *choices);

/* Stores the decimal number @word in @out. Returns false if it is none, or greater than @max. */
bool rguard__word_number(struct rguard__word word, uint64_t max, uint64_t *out);

/* Returns true if an item of @list, which may be NULL, is a spelling of one of @choices. */
bool rguard__lists(const char *list, const char *choices);

/* Warns on standard error of each item in the environment variable @variable that is none of
 * @choices. It is for the variables whose reader cannot fail. */
void rguard__warn_of_unknown(const char *variable, const char *choices);

#endif
