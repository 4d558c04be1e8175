/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_SCOPE_H
#define RGUARD_GUARD_SCOPE_H

/* An interpreter or a database allocates its whole state at one site, which is too much to pad. The
 * scope of a mitigation in the guarded heap says which of the site's blocks need the padding: those
 * whose size class is in one set, and whose callers have their hash in another.
 *
 * Invariant: a scope means the same in every process of a build, wherever its modules are loaded. */
#include "guard/support/hash.h"

/* The hash covers this many callers above the site. A stack with fewer, which is what most blocks
 * remember, leaves the callers unknown. */
#define RGUARD__SCOPE_CALLERS 5u
/* The first bits of a scope stand for the hashes of callers, and the rest for the size classes. */
#define RGUARD__SCOPE_HASHES 162u
#define RGUARD__SCOPE_BITS   176u

/* A bit is set for what is left out, so the zeros in a table from 0.3 stand for the whole site. */
struct rguard__scope
{
    uint8_t left_out[RGUARD__SCOPE_BITS / 8];
};

/* Returns the bit for blocks of @len bytes. The classes end at 8, 24, 56 ... bytes, as slots do, and
 * the last has all from 64 KiB on. So a block that realloc() does not move stays in its class. */
static inline unsigned rguard__size_bit(uint64_t len)
{
    const uint64_t last = len < 65536 ? len + 7 : 65536;
    return RGUARD__SCOPE_HASHES + 60 - (unsigned)__builtin_clzll(last | 15);
}

/* Returns the bit for the stack of @n @frames, which begins with the site. Only the offset of an
 * address in its page is used, because the loader does not change that. */
static inline unsigned rguard__callers_bit(const uint64_t *frames, uint32_t n)
{
    uint64_t offsets = 0;
    for (uint32_t i = 1; i < n && i <= RGUARD__SCOPE_CALLERS; i++) {
        offsets = offsets << 12 | (frames[i] & 0xfff);
    }
    return (unsigned)(rguard__mix64(offsets) % RGUARD__SCOPE_HASHES);
}

/* Returns true if @s includes what the @bit stands for. Another thread may be widening @s. */
static inline bool rguard__scope_has(const struct rguard__scope *s, unsigned bit)
{
    return (__atomic_load_n(&s->left_out[bit / 8], __ATOMIC_RELAXED) >> bit % 8 & 1) == 0;
}

/* Returns true if @s includes every stack of callers. */
static inline bool rguard__scope_has_all_callers(const struct rguard__scope *s)
{
    unsigned left_out = __atomic_load_n(&s->left_out[RGUARD__SCOPE_HASHES / 8], __ATOMIC_RELAXED) %
                        (1u << RGUARD__SCOPE_HASHES % 8);
    for (unsigned i = 0; i < RGUARD__SCOPE_HASHES / 8; i++) {
        left_out |= __atomic_load_n(&s->left_out[i], __ATOMIC_RELAXED);
    }
    return left_out == 0;
}

/* Widens @s by @more. Returns true if that has changed it. */
static inline bool rguard__scope_join(struct rguard__scope *s, const struct rguard__scope *more)
{
    bool grew = false;
    for (unsigned i = 0; i < sizeof s->left_out; i++) {
        grew |= (s->left_out[i] & ~more->left_out[i]) != 0;
        __atomic_and_fetch(&s->left_out[i], more->left_out[i], __ATOMIC_RELAXED);
    }
    return grew;
}

#endif
