/* SPDX-License-Identifier: Apache-2.0 */
/* Little-endian scalars, at any alignment. */
#include "raftlog/util/support.h"

uint8_t *rguard__put32(uint8_t *p, uint32_t v)
{
    for (int i = 0; i < 4; i++) {
        p[i] = (uint8_t)(v >> (8 * i));
    }
    return p + 4;
}

uint8_t *rguard__put64(uint8_t *p, uint64_t v)
{
    return rguard__put32(rguard__put32(p, (uint32_t)v), (uint32_t)(v >> 32));
}

uint32_t rguard__get32(const uint8_t *p)
{
    return (uint32_t)p[0] | (uint32_t)p[1] << 8 | (uint32_t)p[2] << 16 | (uint32_t)p[3] << 24;
}

uint64_t rguard__get64(const uint8_t *p)
{
    return rguard__get32(p) | (uint64_t)rguard__get32(p + 4) << 32;
}
