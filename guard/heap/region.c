/* SPDX-License-Identifier: Apache-2.0 */
/* The heap's address space, its size classes and its table of allocation sites.
 *
 * Each of the two regions is reserved once, without access, and opened from its start as it is
 * needed. So one subtraction and one comparison tell whether an address belongs to the heap. A core
 * dump or a strict overcommit policy sees only what has been opened.
 *
 * Invariant: whatever lies below region.used has accessible bookkeeping, so that any thread may
 * look an address up without a lock. */
#include "guard/heap/heap.h"

#include <dlfcn.h>
#include <gnu/libc-version.h>
#include <sys/auxv.h>
#include <sys/mman.h>
#include <sys/resource.h>

/* A region is opened in steps of this many bytes. */
#define STEP ((size_t)4 << 20)
/* A region has at most this many bytes under an emulator, which betrays itself by accepting advice
 * that does not exist. qemu-user takes memory for each page that is reserved. */
#define EMULATED_BYTES ((size_t)4 << 30)
/* A new caller tries this many places in the table of sites. */
#define SITE_PROBES 16u

struct rguard__heap_settings rguard__heap_settings = {.hard_guards = 4096,
                                                      .most_padding = (size_t)1 << 30};
rguard__heap_fatal rguard__heap_on_fatal;
struct rguard__region rguard__slab_region = {.stride = sizeof(struct rguard__slab)};
struct rguard__region rguard__guarded_region = {.stride = RGUARD__MOST_SPANS *
                                                          sizeof(struct rguard__span)};
struct rguard__size_class rguard__size_classes[RGUARD__CLASSES];
uintptr_t rguard__sites[1u << RGUARD__SITE_BITS];
RGUARD__PER_THREAD bool rguard__heap_forking;

static bool reserve(struct rguard__region *r, size_t bytes);
static void compute_size_classes(void);

/* Under a limit on address space, the regions and their bookkeeping take three quarters of it. */
bool rguard__regions_init(size_t most)
{
    struct rlimit limit;
    if (getrlimit(RLIMIT_AS, &limit) == 0) {
        most = rguard__min(most, limit.rlim_cur / 3);
    }
    if (madvise(NULL, 0, -1) == 0) {
        most = rguard__min(most, EMULATED_BYTES);
    }
    compute_size_classes();
    for (size_t bytes = most / 5 * 4; rguard__slab_region.base == NULL && bytes >= STEP;
         bytes /= 2) {
        (void)reserve(&rguard__slab_region, bytes & ~(STEP - 1));
    }
    for (size_t bytes = most; rguard__guarded_region.base == NULL && bytes >= STEP; bytes /= 2) {
        (void)reserve(&rguard__guarded_region, bytes & ~(STEP - 1));
    }
    return rguard__slab_region.base != NULL && rguard__guarded_region.base != NULL;
}

/* Returns the size of the pages that hold @each bytes for every unit in @bytes. */
static size_t for_units(size_t bytes, size_t each)
{
    return rguard__page_align(bytes / RGUARD__UNIT * each);
}

/* One mapping holds [layout][bookkeeping][blocks], with at least a unit without access between
 * them. Huge pages would fill the holes in the bookkeeping. */
static bool reserve(struct rguard__region *r, size_t bytes)
{
    const size_t layout = for_units(bytes, sizeof *r->layout) + RGUARD__UNIT;
    const size_t ahead = layout + for_units(bytes, r->stride) + RGUARD__UNIT + RGUARD__HUGE_PAGE;
    uint8_t *p = mmap(NULL, ahead + bytes + RGUARD__UNIT, PROT_NONE,
                      MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    if (p == MAP_FAILED) {
        return false;
    }
    r->layout = (void *)p;
    r->books = p + layout;
    r->base = (uint8_t *)((uintptr_t)(p + ahead) & ~(RGUARD__HUGE_PAGE - 1));
    r->reserved = bytes;
    (void)madvise(p, ahead + bytes + RGUARD__UNIT, MADV_DONTDUMP);
    (void)madvise(p, (size_t)(r->base - p), MADV_NOHUGEPAGE);
    return true;
}

/* Opens the part of an array at @p that belongs to the bytes of a region from @from up to @to. */
static bool open_part(void *p, size_t each, size_t from, size_t to)
{
    const size_t begin = for_units(from, each), len = for_units(to, each) - begin;
    (void)madvise((uint8_t *)p + begin, len, MADV_DODUMP);
    return len == 0 || rguard__show((uint8_t *)p + begin, len) == 0;
}

size_t rguard__region_grow(struct rguard__region *r, size_t bytes)
{
    const size_t used = r->used;
    RGUARD_ASSERT(bytes % RGUARD__UNIT == 0);
    if (bytes > r->reserved - used) {
        return SIZE_MAX;
    }
    const size_t to = (used + bytes + STEP - 1) & ~(STEP - 1);
    if (to > r->mapped && !(open_part(r->layout, sizeof *r->layout, r->mapped, to) &&
                            open_part(r->books, r->stride, r->mapped, to) &&
                            open_part(r->base, RGUARD__UNIT, r->mapped, to) &&
                            rguard__shadow_open(r->base + r->mapped, to - r->mapped))) {
        return SIZE_MAX;
    }
    r->mapped = to;
    RGUARD__STORE(r->used, used + bytes);
    return used / RGUARD__UNIT;
}

/* Each slot is aligned to the largest power of two that divides its size, up to 4096. Slots of many
 * pages begin in the middle of one, so that the gap before a block takes no page of its own. */
static void compute_size_classes(void)
{
    for (uint32_t i = 1, size = 0; i < RGUARD__CLASSES; i++) {
        size += size < 256 ? RGUARD__ALIGN : 1u << (28 - __builtin_clz(size));
        const uint16_t first = (uint16_t)rguard__min(size & -size, size <= 8192 ? 4096 : 2048);
        rguard__size_classes[i] =
            (struct rguard__size_class){.reciprocal = ((uint64_t)1 << 40) / size + 1,
                                        .size = size,
                                        .n_slots = (uint16_t)((RGUARD__UNIT - first) / size),
                                        .first = first};
        RGUARD_ASSERT(rguard__class_for(size - RGUARD__GAP) == i);
        RGUARD_ASSERT(rguard__size_classes[i].n_slots < RGUARD__MOST_SLOTS);
    }
    RGUARD_ASSERT(rguard__class_for(RGUARD__SMALL_MAX) == RGUARD__CLASSES - 1);
}

uint32_t rguard__site_add(uintptr_t caller, uint32_t from)
{
    for (uint32_t i = 0; i < SITE_PROBES; i++) {
        const uint32_t site = (from + i) % RGUARD__PLAIN_SITES;
        uintptr_t there = RGUARD__LOAD(rguard__sites[site]);
        if (there == caller ||
            (there == 0 && site != 0 &&
             __atomic_compare_exchange_n(&rguard__sites[site], &there, caller, false,
                                         __ATOMIC_RELAXED, __ATOMIC_RELAXED))) {
            return site;
        }
    }
    return 0;
}

bool rguard__is_in_libc(uintptr_t address)
{
    struct dl_find_object it, libc;
    return _dl_find_object((void *)address, &it) == 0 &&
           _dl_find_object((void *)(uintptr_t)gnu_get_libc_version, &libc) == 0 &&
           (it.dlfo_link_map == libc.dlfo_link_map ||
            (uintptr_t)it.dlfo_map_start == getauxval(AT_BASE));
}

RGUARD__PER_THREAD jmp_buf *rguard__heap_gives_up;

/* The lock's holder may be this thread, or one that a fault has stopped for good. */
static void lock_or_give_up(pthread_mutex_t *lock)
{
    for (unsigned waited_ms = 0; pthread_mutex_trylock(lock) != 0; waited_ms++) {
        if (waited_ms == 100) {
            _longjmp(*rguard__heap_gives_up, 1);
        }
        (void)nanosleep(&(struct timespec){0, 1000000}, NULL);
    }
}

void rguard__heap_lock(pthread_mutex_t *lock)
{
    if (rguard__heap_gives_up != NULL) {
        lock_or_give_up(lock);
    } else if (!rguard__heap_forking) {
        pthread_mutex_lock(lock);
    }
}

void rguard__heap_unlock(pthread_mutex_t *lock)
{
    if (!rguard__heap_forking) {
        pthread_mutex_unlock(lock);
    }
}
