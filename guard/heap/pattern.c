/* SPDX-License-Identifier: Apache-2.0 */
/* Compares memory with the pattern. Most of what the heap costs for blocks of a kilobyte and more is
 * spent here. */
#include "guard/heap/heap.h"

/* On x86-64 the comparison is compiled twice, and the loader picks one for the processor. */
#if defined(__x86_64__)
#define FOR_EACH_PROCESSOR __attribute__((target_clones("avx2", "default")))
#else
#define FOR_EACH_PROCESSOR
#endif

typedef uint64_t wide __attribute__((vector_size(32), aligned(1), may_alias));

#define DAMAGE(p) (*(const wide *)(const void *)(p) ^ RGUARD__PATTERN_WORD)

/* Returns true if the bytes from @from up to @to hold the pattern. There are at least 32 of them.
 * The first and the last 32 are read where they lie, and the others from aligned addresses. */
FOR_EACH_PROCESSOR static bool is_intact(const uint8_t *from, const uint8_t *to)
{
    wide damage = DAMAGE(from) | DAMAGE(to - sizeof(wide));
    const uint8_t *p = from + sizeof(wide) - (uintptr_t)from % sizeof(wide);
    for (; p + 4 * sizeof(wide) <= to; p += 4 * sizeof(wide)) {
        damage |= (DAMAGE(p) | DAMAGE(p + sizeof(wide))) |
                  (DAMAGE(p + 2 * sizeof(wide)) | DAMAGE(p + 3 * sizeof(wide)));
    }
    for (; p + sizeof(wide) < to; p += sizeof(wide)) {
        damage |= DAMAGE(p);
    }
    return (damage[0] | damage[1] | damage[2] | damage[3]) == 0;
}

const uint8_t *rguard__pattern_damage(const uint8_t *from, const uint8_t *to)
{
    if (to - from >= (ptrdiff_t)sizeof(wide) && is_intact(from, to)) {
        return NULL;
    }
    for (; from < to; from++) {
        if (*from != RGUARD__PATTERN) {
            return from;
        }
    }
    return NULL;
}
