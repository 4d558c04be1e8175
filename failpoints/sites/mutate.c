/* SPDX-License-Identifier: Apache-2.0 */
/* What the macros do to buffers and transfers. Invariant: where a fault happens comes from the
 * hit's draw alone, so the same seed damages the same bytes; and what was not declared is not
 * touched: only overrun writes beyond the buffer, from its end upwards. */
#include "failpoints/sites/actions.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <errno.h>
#include <string.h>

/* The buffer's bits are cut into as many equal stretches as bits are wanted and one is flipped in
 * each, so no two flips undo each other. */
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

/* Upwards, byte by byte: the first byte past the end is the first address that is touched. Volatile
 * keeps it from becoming a memset, whose first store may be elsewhere. */
static void write_past_end(unsigned char *buf, size_t len, uint32_t n)
{
    volatile unsigned char *p = buf + len;
    for (uint32_t i = 0; i < n; i++) {
        p[i] = (unsigned char)(0xa5u ^ i);
    }
}

/* @wanted bytes at a drawn place, or all of them. Garbage differs from what was there in every
 * byte: a fault that changes nothing would be a false alarm for whoever has to find it. */
static void overwrite(struct rguard_fp_hit hit, unsigned char *buf, size_t len)
{
    size_t n = hit.len < len ? hit.len : len;
    uint64_t stream = (uint64_t)hit.value;
    size_t from = (size_t)(rguard__mix64(stream) % (len - n + 1));
    for (size_t i = 0; i < n; i++) {
        uint64_t noise = rguard__mix64(stream + 1 + i) % 255 + 1;
        buf[from + i] =
            (unsigned char)(hit.action == RGUARD_FP_ZERO ? 0 : buf[from + i] ^ (unsigned)noise);
    }
}

/* How many of @len bytes stay, in whole units where there are any: what was asked for, or a drawn
 * number below @len. */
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

/* "garbage+kill": the damage is done. */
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
