/* SPDX-License-Identifier: Apache-2.0 */
/* Valgrind's client requests, and memory functions that ASan does not check. See sanitizers.h. */
#include "guard/support/sanitizers.h"

bool rguard__valgrind;

#ifdef RGUARD__HAVE_VALGRIND
#include <valgrind/memcheck.h>

void rguard__find_valgrind(void)
{
    rguard__valgrind = RUNNING_ON_VALGRIND != 0;
}

void rguard__memcheck(void *p, size_t len, bool access)
{
    if (access) { /* a rewind brings back contents that were defined */
        (void)VALGRIND_MAKE_MEM_DEFINED(p, len);
    } else {
        (void)VALGRIND_MAKE_MEM_NOACCESS(p, len);
    }
}

void rguard__memcheck_quiet(bool quiet)
{
    if (quiet) {
        VALGRIND_DISABLE_ERROR_REPORTING;
    } else {
        VALGRIND_ENABLE_ERROR_REPORTING;
    }
}
#else
void rguard__find_valgrind(void)
{
}
#endif

#if RGUARD__ASAN
/* These loops use volatile. Otherwise the compiler turns them into calls of memcpy and memset,
 * which ASan checks. */
RGUARD__RAW void rguard__raw_copy(void *to, const void *from, size_t len)
{
    volatile uint8_t *t = to;
    const volatile uint8_t *f = from;
    for (size_t i = 0; i < len; i++) {
        t[i] = f[i];
    }
}

RGUARD__RAW void rguard__raw_fill(void *p, uint8_t byte, size_t len)
{
    volatile uint8_t *t = p;
    for (size_t i = 0; i < len; i++) {
        t[i] = byte;
    }
}

RGUARD__RAW bool rguard__raw_is(const void *p, uint8_t byte, size_t len)
{
    const volatile uint8_t *f = p;
    uint8_t differs = 0;
    for (size_t i = 0; i < len; i++) {
        differs |= (uint8_t)(f[i] ^ byte);
    }
    return differs == 0;
}
#endif
