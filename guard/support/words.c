/* SPDX-License-Identifier: Apache-2.0 */
/* Implements words.h. The tests of characters are written out, because those of the C library
 * depend on the locale: in Turkish, "AUDIT" in lower case is not "audit". */

#include <string.h>

#include "guard/support/words.h"

static bool is_blank(char c)
{
    return c == ' ' || (c >= '\t' && c <= '\r');
}

static int lower(char c)
{
    return c >= 'A' && c <= 'Z' ? c - 'A' + 'a' : c;
}

struct rguard__word rguard__trimmed(const char *text, size_t len)
{
    for (; len > 0 && is_blank(text[0]); len--) {
        text++;
    }
    while (len > 0 && is_blank(text[len - 1])) {
        len--;
    }
    return (struct rguard__word){text, len};
}

static bool same(struct rguard__word a, struct rguard__word b)
{
    size_t i = 0;
    while (a.len == b.len && i < a.len && lower(a.text[i]) == lower(b.text[i])) {
        i++;
    }
    return a.len == b.len && i == a.len;
}

static bool is_among(struct rguard__word word, const char *words)
{
    for (struct rguard__word one; rguard__next_item(&words, " ", &one);) {
        if (same(word, one)) {
            return true;
        }
    }
    return false;
}

static bool spells(struct rguard__word word, struct rguard__word choice)
{
    if (same(word, choice)) {
        return true;
    }
    if (choice.len > strlen("never")) {
        return false; /* Test switches come this way, in the simulator at every step. */
    }
    return (is_among(choice, "on auto") && is_among(word, "1 true yes on")) ||
           (is_among(choice, "off never none") && is_among(word, "0 false no off"));
}

struct rguard__word rguard__word(const char *text)
{
    return text != NULL ? rguard__trimmed(text, strlen(text)) : (struct rguard__word){"", 0};
}

char *rguard__trim(char *text)
{
    const struct rguard__word word = rguard__trimmed(text, strlen(text));
    text += word.text - text;
    text[word.len] = '\0';
    return text;
}

bool rguard__next_item(const char **list, const char *separators, struct rguard__word *item)
{
    while (*list != NULL && **list != '\0') {
        const size_t len = strcspn(*list, separators);
        const struct rguard__word word = rguard__trimmed(*list, len);
        *list += len + ((*list)[len] != '\0');
        if (word.len > 0) {
            *item = word;
            return true;
        }
    }
    return false;
}

int rguard__word_choice(struct rguard__word word, const char *choices)
{
    int position = 0;
    for (struct rguard__word choice; rguard__next_item(&choices, ", ", &choice);) {
        if (same(choice, (struct rguard__word){"or", 2})) {
            continue;
        }
        if (spells(word, choice)) {
            return position;
        }
        position++;
    }
    return -1;
}

int rguard__choice(const char *text, const char *choices)
{
    return rguard__word_choice(rguard__word(text), choices);
}

bool rguard__word_number(struct rguard__word word, uint64_t max, uint64_t *out)
{
    uint64_t n = 0;
    for (size_t i = 0; i < word.len; i++) {
        const uint64_t digit = (uint64_t)(word.text[i] - '0');
        if (digit > 9 || digit > max || n > (max - digit) / 10) {
            return false;
        }
        n = n * 10 + digit;
    }
    if (word.len > 0) {
        *out = n;
    }
    return word.len > 0;
}

bool rguard__lists(const char *list, const char *choices)
{
    for (struct rguard__word item; rguard__next_item(&list, RGUARD__COMMA_OR_BLANK, &item);) {
        if (rguard__word_choice(item, choices) >= 0) {
            return true;
        }
    }
    return false;
}
