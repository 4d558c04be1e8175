/* SPDX-License-Identifier: Apache-2.0 */
/* Escapes text by the rule in escape.h. */
#include "guard/support/escape.h"

#include "guard/support/json.h"

#include <stdint.h>

size_t rguard__printable(const char *text)
{
    const unsigned char *c = (const unsigned char *)text;
    const size_t len = rguard__utf8_length(c, SIZE_MAX);
    switch (len) {
        case 1:
            return c[0] < ' ' || c[0] == 0x7f ? 0 : len;
        case 2:
            return c[0] == 0xc2 && c[1] < 0xa0 ? 0 : len;
        case 3:
            return c[0] == 0xe2 && c[1] == 0x80 && (c[2] == 0xa8 || c[2] == 0xa9) ? 0 : len;
        default:
            return len;
    }
}

bool rguard__is_printable(const char *text)
{
    for (size_t len; (len = rguard__printable(text)) > 0;) {
        text += len;
    }
    return *text == '\0';
}

size_t rguard__escape(char *out, size_t cap, const char *text)
{
    static const char hex[] = "0123456789abcdef";
    size_t at = 0;
    while (*text != '\0') {
        const unsigned char byte = (unsigned char)*text;
        const char escaped[] = {'\\', 'x', hex[byte >> 4], hex[byte & 15]};
        const size_t kept = rguard__printable(text), len = kept > 0 ? kept : sizeof escaped;
        if (at + len >= cap) {
            break;
        }
        for (size_t i = 0; i < len; i++) {
            out[at++] = kept > 0 ? text[i] : escaped[i];
        }
        text += kept > 0 ? kept : 1;
    }
    out[at] = '\0';
    return at;
}
