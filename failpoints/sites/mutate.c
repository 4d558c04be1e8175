/* SPDX-License-Identifier: Apache-2.0 */
/* Damages buffers and transfers, for the macros RGUARD_FP_MUTATE, _DAMAGE, _CUT and _IO.
 *
 * Invariant: the place of the damage depends only on the hit's random draw, so the same seed
 * damages the same bytes. Only overrun writes outside the buffer, from its end upwards. */
#include "failpoints/sites/actions.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <errno.h>
#include <string.h>

/* Flips @wanted bits. It divides the buffer into that many equal stretches and flips one bit in
 * each, so that no two flips cancel. */
static void flip_bits(uint64_t stream, uint32_t wanted, unsigned char *buf, size_t len)
{
    uint64_t bits = (uint64_t)len * 8;
    uint64_t n = wanted < bits ? wanted : bits;
    for (uint64_t i = 0; i < n; i++) {
        uint64_t from = bits / n * i + (bits % n) * i / n;
        uint64_t to = bits / n * (i + 1) + (bits % n) * (i + 1) / n;
        uint64_t at = from + rguard__mix64(stream + i) % (to - from);
        buf[at / 8] ^= (unsigned char)(1u << (at % 8));
    }
}

/* Writes @n bytes past the end of the buffer, in ascending order. The pointer is volatile so that
 * the compiler cannot use wider stores, the first of which might go elsewhere. The first byte is even,
 * and so always changes the canary of an arena, which begins with an odd one. */
static void write_past_end(unsigned char *buf, size_t len, uint32_t n)
{
    volatile unsigned char *p = buf + len;
    for (uint32_t i = 0; i < n; i++) {
        p[i] = (unsigned char)(0xa4u ^ i);
    }
}

/* Overwrites hit.len bytes at a random offset, or the whole buffer, with zeros or garbage. Each
 * garbage byte differs from the old one, because no detector could find a fault that changes
 * nothing. */
static void overwrite(struct rguard_fp_hit hit, unsigned char *buf, size_t len)
{
    RGUARD_TEST_ASSERT(len > 0);
    size_t n = hit.len < len ? hit.len : len;
    uint64_t stream = (uint64_t)hit.value;
    size_t from = (size_t)(rguard__mix64(stream) % (len - n + 1));
    for (size_t i = 0; i < n; i++) {
        uint64_t noise = rguard__mix64(stream + 1 + i) % 255 + 1;
        buf[from + i] =
            (unsigned char)(hit.action == RGUARD_FP_ZERO ? 0 : buf[from + i] ^ (unsigned)noise);
    }
}

/* Returns how many of @len bytes a torn, short or truncated transfer keeps: the action's argument,
 * or else a random multiple of @unit below @len. */
static size_t kept(struct rguard_fp_hit hit, size_t len, size_t unit)
{
    if (hit.len != FP_DRAWN) {
        return hit.len < len ? hit.len : len;
    }
    unit = unit == 0 || unit > len ? 1 : unit;
    size_t units = (len + unit - 1) / unit;
    return units == 0 ? 0 : (size_t)(rguard__mix64((uint64_t)hit.value) % units) * unit;
}

static void damage(struct rguard_fp_hit hit, void *buf, size_t len)
{
    if (hit.action == RGUARD_FP_OVERRUN) {
        write_past_end(buf, len, hit.len);
    } else if (hit.action == RGUARD_FP_BITFLIP && len > 0) {
        flip_bits((uint64_t)hit.value, hit.len, buf, len);
    } else if ((hit.action == RGUARD_FP_ZERO || hit.action == RGUARD_FP_GARBAGE) && len > 0) {
        overwrite(hit, buf, len);
    } else if (hit.action == RGUARD_FP_TORN && len > 0) {
        size_t n = kept(hit, len, 0);
        memset((char *)buf + n, 0, len - n);
    }
}

/* Ends the process if the term says so, as in "garbage+kill". Otherwise it returns the action. */
static uint32_t finish(struct rguard_fp_hit hit)
{
    if (hit.ending != RGUARD_FP_NONE) {
        rguard__fp_end(hit.ending, hit.status);
    }
    return hit.action;
}

__attribute__((cold, noinline)) uint32_t rguard_fp_mutate(struct rguard_fp_hit hit, void *buf,
                                                          size_t len)
{
    damage(hit, buf, len);
    return finish(hit);
}

__attribute__((cold, noinline)) uint32_t rguard_fp_cut(struct rguard_fp_hit hit, void *buf,
                                                       size_t *len)
{
    if (hit.action == RGUARD_FP_TRUNCATE) {
        *len = kept(hit, *len, 0);
    } else {
        damage(hit, buf, *len);
    }
    return finish(hit);
}

__attribute__((cold, noinline)) int rguard_fp_io(struct rguard_fp_hit hit, struct rguard_fp_io *io)
{
    if (hit.action == RGUARD_FP_ERRNO) {
        return -(int)hit.value;
    }
    if (io == NULL) {
        return -ENOMEM;
    }
    io->intact = io->len;
    io->ending = hit.ending;
    io->status = hit.status;
    switch (hit.action) {
        case RGUARD_FP_SHORT:
        case RGUARD_FP_TORN:
            io->intact = kept(hit, io->len, io->unit);
            break;
        case RGUARD_FP_LOST:
            io->intact = 0;
            break;
        case RGUARD_FP_MISDIRECT:
            io->offset += (uint64_t)(hit.value != 0 ? hit.value : (int64_t)io->unit);
            break;
        default:
            damage(hit, io->buf, io->len);
            break;
    }
    return (int)hit.action;
}

void rguard_fp_io_done(const struct rguard_fp_io *io)
{
    if (io->ending != RGUARD_FP_NONE) {
        rguard__fp_end(io->ending, io->status);
    }
}

#endif
