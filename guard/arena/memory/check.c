/* SPDX-License-Identifier: Apache-2.0 */
/* The magic words at both ends of an arena, and rguard_check().
 *
 * Every word of the header and the footer page is magic: secret ^ its own address ^ a constant. The
 * FAST check reads the two words that touch the body, because a linear overrun or underrun arrives
 * there first; the FULL check reads all of them. A header copied elsewhere fails, and so does a
 * restored one of another process.
 *
 * Invariant: a check changes nothing in the arena, and ends no window. */
#include "guard/arena/memory/memory.h"

#include <errno.h>

#define HEADER_MAGIC 0x5247484541444552u
#define FOOTER_MAGIC 0x5247464f4f544552u

static uint64_t header_magic(uint64_t key, const void *word)
{
    return key ^ (uintptr_t)word ^ HEADER_MAGIC;
}

static uint64_t footer_magic(uint64_t key, const void *word)
{
    return key ^ ~(uintptr_t)word ^ FOOTER_MAGIC;
}

RGUARD__RAW void rguard__write_magic(rguard_arena *a)
{
    uint64_t key = rguard__secret();
    size_t words = rguard__page / sizeof(uint64_t);
    uint8_t *header = a->body - rguard__page;
    uint8_t *footer = a->body_end;
    for (size_t i = 0; i < words; i++, header += sizeof key, footer += sizeof key) {
        *(uint64_t *)(void *)(header + a->alias) = header_magic(key, header);
        *(uint64_t *)(void *)(footer + a->alias) = footer_magic(key, footer);
    }
    a->header_word = (const uint64_t *)(const void *)(a->body - sizeof(uint64_t));
    a->footer_word = (const uint64_t *)(const void *)a->body_end;
    a->header_magic = header_magic(key, a->header_word);
    a->footer_magic = footer_magic(key, a->footer_word);
}

/* Returns the first damaged word of the header and footer pages, or NULL if both are intact. */
RGUARD__RAW static const uint64_t *magic_damage(const rguard_arena *a)
{
    uint64_t key = rguard__secret();
    size_t words = rguard__page / sizeof(uint64_t);
    const uint64_t *header = (const uint64_t *)(const void *)(a->body - rguard__page);
    const uint64_t *footer = (const uint64_t *)(const void *)a->body_end;
    for (size_t i = 0; i < words; i++) {
        if (header[i] != header_magic(key, &header[i])) {
            return &header[i];
        }
        if (footer[i] != footer_magic(key, &footer[i])) {
            return &footer[i];
        }
    }
    return NULL;
}

/* Returns the kind of the first damage found, with its address in *at, or RGUARD_V_NONE. A FULL
 * check covers the slots on the pages @first to @last. */
static uint32_t find_damage(const rguard_arena *a, int depth, size_t first, size_t last,
                            uintptr_t *at)
{
    if (!RGUARD__IS_OFF(a->off, RGUARD__OFF_MAGIC) &&
        (depth == RGUARD_CHECK_FULL || !rguard__magic_intact(a))) {
        const uint64_t *word = magic_damage(a);
        if (word != NULL) {
            *at = (uintptr_t)word;
            return RGUARD_V_MAGIC;
        }
    }
    struct rguard__slot bad;
    if (depth == RGUARD_CHECK_FULL && !rguard__slots_check(a, first, last, &bad)) {
        *at = (uintptr_t)bad.base;
        return RGUARD_V_CANARY;
    }
    return RGUARD_V_NONE;
}

static int check(const rguard_arena *a, int depth, size_t first, size_t last, uintptr_t pc,
                 struct rguard_violation *out)
{
    uintptr_t at = 0;
    rguard__enter();
    uint32_t kind = find_damage(a, depth, first, last, &at);
    rguard__leave();
    if (kind == RGUARD_V_NONE) {
        return 0;
    }
    struct rguard_violation v;
    rguard__violation_init(&v, kind, RGUARD_CLASS_IMPRECISE, a, at, pc);
    rguard__report(&v, out);
    return RGUARD_ECANARY;
}

int rguard_check(const rguard_arena *a, int depth, struct rguard_violation *out)
{
    if (a == NULL || (depth != RGUARD_CHECK_FAST && depth != RGUARD_CHECK_FULL)) {
        return -EINVAL;
    }
    if (depth == RGUARD_CHECK_FAST && rguard__thread.window == NULL && !rguard__valgrind &&
        rguard__magic_intact(a)) {
        /* Outside a window every fault is fatal, so this path needs no rguard__enter(). */
        return 0;
    }
    return check(a, depth, 0, a->n_pages, (uintptr_t)__builtin_return_address(0), out);
}

int rguard_check_range(const rguard_arena *a, size_t offset, size_t len,
                       struct rguard_violation *out)
{
    if (a == NULL || len == 0 || len - 1 > SIZE_MAX - offset) {
        return -EINVAL;
    }
    return check(a, RGUARD_CHECK_FULL, offset >> rguard__page_shift,
                 (offset + len - 1) >> rguard__page_shift, (uintptr_t)__builtin_return_address(0),
                 out);
}
