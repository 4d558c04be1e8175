/* SPDX-License-Identifier: Apache-2.0 */
/* JSON strings, by the rule in json.h. No byte after the end of the text is read. */
#include "guard/support/json.h"

void rguard__json_string(const char *text, size_t max, rguard_json_sink *sink, void *user)
{
    static const char hex[] = "0123456789abcdef";
    sink(user, "\"", 1);
    for (size_t at = 0; at < max && text[at] != '\0';) {
        const unsigned char *p = (const unsigned char *)text + at;
        const size_t len = rguard__utf8_length(p, max - at);
        if (*p == '"' || *p == '\\') {
            sink(user, (const char[]){'\\', text[at]}, 2);
        } else if (len == 0 || *p < 0x20 || *p == 0x7f) {
            sink(user, (const char[]){'\\', 'u', '0', '0', hex[*p >> 4], hex[*p & 15]}, 6);
        } else {
            sink(user, text + at, len);
        }
        at += len != 0 ? len : 1;
    }
    sink(user, "\"", 1);
}

/* The narrower ranges of the second byte exclude overlong forms, surrogates and code points above
 * U+10FFFF. */
size_t rguard__utf8_length(const unsigned char *p, size_t max)
{
    if (p[0] < 0x80) {
        return 1;
    }
    const size_t len = p[0] >= 0xf0 ? 4 : p[0] >= 0xe0 ? 3 : 2;
    const unsigned low = p[0] == 0xe0 ? 0xa0 : p[0] == 0xf0 ? 0x90 : 0x80;
    const unsigned high = p[0] == 0xed ? 0x9f : p[0] == 0xf4 ? 0x8f : 0xbf;
    if (p[0] < 0xc2 || p[0] > 0xf4 || len > max || p[1] < low || p[1] > high) {
        return 0;
    }
    for (size_t i = 2; i < len; i++) {
        if ((p[i] & 0xc0) != 0x80) {
            return 0;
        }
    }
    return len;
}
