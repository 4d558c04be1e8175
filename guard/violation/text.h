/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_TEXT_H
#define RGUARD_GUARD_TEXT_H

/* Formatting for signal handlers, which may not call snprintf(3). */
#include <stddef.h>

#pragma GCC visibility push(hidden)

/* A text appends to a buffer of `cap` bytes, drops what does not fit, and always ends with NUL. */
struct rguard__text
{
    char *buf;
    size_t cap, len;
};

/* Appends to @t as printf(3) would. It knows only %s, %.*s, %lu and %lx. */
__attribute__((format(printf, 2, 3))) void rguard__put(struct rguard__text *t, const char *format,
                                                       ...);

/* Appends the qualified name of the C++ or Rust function with the @symbol, or else the symbol. */
void rguard__put_demangled(struct rguard__text *t, const char *symbol);

#pragma GCC visibility pop

#endif
