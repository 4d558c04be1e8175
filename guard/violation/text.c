/* SPDX-License-Identifier: Apache-2.0 */
/* Formats strings and numbers without the C library. */
#include "guard/violation/text.h"

#include <stdarg.h>
#include <stdint.h>

static void put_bytes(struct rguard__text *t, const char *bytes, size_t max)
{
    for (size_t i = 0; i < max && bytes[i] != '\0' && t->len + 1 < t->cap; i++) {
        t->buf[t->len++] = bytes[i];
    }
    t->buf[t->len] = '\0';
}

static void put_number(struct rguard__text *t, unsigned long number, unsigned base)
{
    char digits[20];
    size_t at = sizeof digits;
    do {
        digits[--at] = "0123456789abcdef"[number % base];
        number /= base;
    } while (number > 0);
    put_bytes(t, digits + at, sizeof digits - at);
}

void rguard__put(struct rguard__text *t, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    for (const char *f = format; *f != '\0'; f++) {
        if (*f != '%') {
            put_bytes(t, f, 1);
        } else if (*++f == 'l') {
            put_number(t, va_arg(args, unsigned long), *++f == 'x' ? 16 : 10);
        } else {
            const size_t max = *f == '.' ? (size_t)va_arg(args, int) : SIZE_MAX;
            put_bytes(t, va_arg(args, const char *), max);
            f += *f == '.' ? 2 : 0;
        }
    }
    va_end(args);
}
