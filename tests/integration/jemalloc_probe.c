/* SPDX-License-Identifier: Apache-2.0 */
/* The program of test_jemalloc.py, which is linked with jemalloc. Its arguments are one of these:
 *
 *     contract RULE        checks what jemalloc's manual promises, and prints a hash of all sizes that it was
 *                          told; RULE has the flags of a mitigation for every site, or is 0
 *     twice FLAGS WAY      frees a block twice; WAY is "mallocx" or "rallocx"
 *     padded FLAGS WAY     overruns a block whose site has padding, and then one of another site
 *     owner                says whether mallocx() has taken its block from jemalloc */
#include "guard/mitigation/heap.h"

#include <jemalloc/jemalloc.h>
#include <stdio.h>
#include <string.h>

#pragma weak rguard_heap_interface

#define CHECK(x) ((x) ? (void)0 : (printf("line %d: %s\n", __LINE__, #x), exit(1)))

static uint64_t sizes;

static size_t told(size_t size)
{
    sizes = sizes * 31 + size;
    return size;
}

static bool is_all(const char *p, char byte, size_t len)
{
    return len == 0 || (p[0] == byte && memcmp(p, p + 1, len - 1) == 0);
}

/* Grows and shrinks one block, within its slot and beyond it. */
static void resize_one(int flags, size_t align)
{
    static const size_t lens[] = {3,     2,     7,     100,     97,      104,     5000,
                                  70000, 69000, 70001, 1200000, 1100000, 1200001, 9};
    static volatile size_t too_long = SIZE_MAX - 8;
    char *p = NULL;
    for (size_t i = 0, old = 0; i < sizeof lens / sizeof *lens; i++) {
        const size_t len = lens[i];
        p = i == 0 ? mallocx(len, flags) : rallocx(p, len, flags);
        CHECK(p != NULL && (uintptr_t)p % align == 0);
        const size_t size = told(sallocx(p, flags));
        CHECK(len <= told(nallocx(len, flags)) && nallocx(len, flags) <= size);
        CHECK(rallocx(p, too_long, flags) == NULL);
        CHECK(is_all(p, 'x', old < len ? old : len));
        CHECK((flags & MALLOCX_ZERO) == 0 || size <= old || is_all(p + old, 0, size - old));
        old = told(xallocx(p, len + 1, 8, flags));
        CHECK(old >= size && old == malloc_usable_size(p));
        memset(p, 'x', old);
    }
    sdallocx(p, sallocx(p, flags), flags);
    CHECK(mallocx(too_long, flags) == NULL && nallocx(too_long, flags) == 0);
    free(mallocx(10, flags));
    p = rallocx(strdup("kept"), 5, flags);
    CHECK((uintptr_t)p % align == 0 && strcmp(p, "kept") == 0);
    dallocx(p, flags);
}

static void contract(uint16_t rule)
{
    if (rule != 0) {
        rguard_heap_interface()->mitigate(0, rule, &(struct rguard__scope){{0}});
    }
    for (int lg = 0; lg <= 16; lg += 2) {
        resize_one(MALLOCX_LG_ALIGN(lg) | MALLOCX_TCACHE_NONE | MALLOCX_ARENA(0), (size_t)1 << lg);
        resize_one(MALLOCX_LG_ALIGN(lg) | MALLOCX_ZERO, (size_t)1 << lg);
    }
    printf("%llx\n", (unsigned long long)sizes);
}

/* The test compiles this file without optimisation, so these two stay different sites. */
static char *first_site(int flags, bool resizes)
{
    return resizes ? rallocx(malloc(1), 100, flags) : mallocx(100, flags);
}

static char *second_site(int flags, bool resizes)
{
    return resizes ? rallocx(malloc(1), 100, flags) : mallocx(100, flags);
}

static void twice(int flags, bool resizes)
{
    char *p = first_site(flags, resizes);
    dallocx(p, flags);
    sdallocx(p, 100, flags);
}

static void overrun(char *p)
{
    p[100] = 'x';
    dallocx(p, 0);
    fputs("survived\n", stderr);
}

/* A first block, which is padded like all others, tells its site by its overrun. */
static void padded(int flags, bool resizes)
{
    const struct rguard__heap *heap = rguard_heap_interface();
    uint64_t frames[RGUARD_SLOT_FRAMES];
    heap->mitigate(0, 1, &(struct rguard__scope){});
    overrun(first_site(flags, resizes));
    CHECK(heap->last_hit(frames) > 0);
    heap->mitigate(0, 0, &(struct rguard__scope){});
    heap->mitigate(frames[0], 1, &(struct rguard__scope){});
    overrun(first_site(flags, resizes));
    overrun(second_site(flags, resizes));
}

static void owner(void)
{
    uint64_t bytes = 0;
    void *p = mallocx(1 << 20, 0);
    CHECK(mallctl("thread.allocated", &bytes, &(size_t){sizeof bytes}, NULL, 0) == 0);
    puts(bytes >= 1 << 20 ? "jemalloc" : "another");
    dallocx(p, 0);
}

int main(int argc, char **argv)
{
    if (argc == 4) {
        (strcmp(argv[1], "twice") == 0 ? twice : padded)(atoi(argv[2]),
                                                         strcmp(argv[3], "rallocx") == 0);
    } else if (argc == 3) {
        contract((uint16_t)atoi(argv[2]));
    } else {
        owner();
    }
    return 0;
}
