/* SPDX-License-Identifier: Apache-2.0 */
/* CRC32C by libisal, which has hand-scheduled code for each processor. No other file includes its
 * header. Short inputs, such as record headers, bypass it, because its AVX-512 set-up costs more
 * than it gains on them. */
#include "guard/support/crc32c_backend.h"

#ifdef RGUARD_HAVE_ISAL
#include <isa-l/crc.h>

/* libisal takes the length as an int, so longer inputs are split into chunks of this size. */
#define MAX_CHUNK (1u << 30)
/* Below this many bytes, the crc32 instruction is 1.2 to 5 times as fast as libisal. */
#define SHORT 512u

static bool prepare(void)
{
#if defined(__x86_64__)
    /* Without SSE4.2 and PCLMUL, libisal falls back to byte tables, four times slower than
     * slice8. */
    return rguard__crc32c_sse42.prepare();
#else
    return true;
#endif
}

static uint32_t run(uint32_t s, const uint8_t *p, size_t len)
{
#if defined(__x86_64__)
    if (len < SHORT) {
        return rguard__crc32c_sse42.run(s, p, len);
    }
#endif
    for (; len > MAX_CHUNK; len -= MAX_CHUNK, p += MAX_CHUNK) {
        s = crc32_iscsi((unsigned char *)(uintptr_t)p, (int)MAX_CHUNK, s);
    }
    return crc32_iscsi((unsigned char *)(uintptr_t)p, (int)len, s);
}

const struct crc32c_backend rguard__crc32c_isal = {"isal", prepare, run};
#endif
