/* SPDX-License-Identifier: Apache-2.0 */
/* Enough JSON for the replies of commands.c: objects, arrays, strings, numbers, true, false. Every
 * function takes the start of a value and never reads past the NUL. */
#include "failpoints/tool/tool.h"

#include <string.h>

static const char *skip_string(const char *p)
{
    for (p++; *p != '\0' && *p != '"'; p++) {
        p += *p == '\\' && p[1] != '\0';
    }
    return *p == '"' ? p + 1 : p;
}

static const char *skip(const char *p)
{
    if (*p == '"') {
        return skip_string(p);
    }
    if (*p != '{' && *p != '[') {
        return p + strcspn(p, ",]}");
    }
    int depth = 0;
    do {
        if (*p == '"') {
            p = skip_string(p);
            continue;
        }
        depth += (*p == '{' || *p == '[') - (*p == '}' || *p == ']');
        p++;
    } while (depth > 0 && *p != '\0');
    return p;
}

const char *fp_json_member(const char *p, const char *key)
{
    size_t len = strlen(key);
    if (*p != '{') {
        return "";
    }
    p++;
    while (*p == '"') {
        const char *name = p + 1;
        p = skip_string(p);
        bool found = (size_t)(p - name) == len + 1 && memcmp(name, key, len) == 0;
        p += *p == ':';
        if (found) {
            return p;
        }
        p = fp_json_next(p);
    }
    return "";
}

const char *fp_json_first(const char *p, const char *key)
{
    p = fp_json_member(p, key);
    return p + (*p == '[');
}

const char *fp_json_next(const char *p)
{
    p = skip(p);
    return p + (*p == ',');
}

char *fp_json_unquote(const char *p, char *out, size_t cap)
{
    size_t n = 0;
    if (*p == '"') {
        for (p++; *p != '\0' && *p != '"' && n + 1 < cap; p++) {
            if (*p == '\\' && p[1] == 'u' && strnlen(p, 6) == 6) {
                out[n++] = ' '; /* control bytes, which is all that we escape this way */
                p += 5;
                continue;
            }
            p += *p == '\\' && p[1] != '\0';
            out[n++] = *p;
        }
    }
    out[n] = '\0';
    return out;
}
