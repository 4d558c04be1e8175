/* SPDX-License-Identifier: Apache-2.0 */
/* Finds the functions of the C library that the heap wraps, for RGUARD__NEXT(). */
#include "guard/heap/base.h"

#include <dlfcn.h>
#include <errno.h>

uintptr_t rguard__next[RGUARD__NEXT_FUNCTIONS];

uintptr_t rguard__next_find(enum rguard__next which)
{
#define NAME(name) #name,
    static const char *const names[] = {RGUARD__WRAPPED(NAME)};
    const int saved_errno = errno;
    uintptr_t found = (uintptr_t)dlsym(RTLD_NEXT, names[which]);
    if (found == 0) {
        /* The C library comes before the heap, or is too old for a program to call this function. */
        found = (uintptr_t)dlsym(RTLD_DEFAULT, names[which]);
        (void)dlerror();
    }
    RGUARD__STORE(rguard__next[which], found);
    errno = saved_errno;
    return found;
}
