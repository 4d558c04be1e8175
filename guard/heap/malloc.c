/* SPDX-License-Identifier: Apache-2.0 */
/* The malloc family, and C++'s new and delete.
 *
 *     malloc()   takes the oldest slot of the thread's queue, and verifies that all of it holds the
 *                pattern. Then it writes the slot's tag, and nothing else.
 *     free()     verifies the tag and the pattern on both sides of the block, fills the block with
 *                the pattern, and appends the slot to the queue.
 *
 * Invariant: a tag says "live" for as long as its slot may hold anything but the pattern. Another
 * thread's check relies on that order. */
#include "guard/heap/heap.h"

#include <dlfcn.h>
#include <errno.h>
#include <malloc.h>
#include <stdlib.h>
#include <unistd.h>

/* No slot is aligned to more than this. */
#define SLOT_ALIGN_MAX 4096u

/* ---- allocating ------------------------------------------------------------------------------ */

/* Gives a slot to a block of @len bytes. */
RGUARD__HOT void *occupy(struct rguard__heap_slot slot, uint32_t class_, size_t len,
                         uintptr_t caller)
{
    const uint32_t size = rguard__size_classes[class_].size;
    if (RGUARD__UNLIKELY(!rguard__slot_is_blank(slot.start, size)) && !RGUARD__HEAP_OFF(reuse)) {
        if ((*slot.tag & RGUARD__TAG_LIVE) != 0) {
            rguard__heap_bad_free(slot.start, "free", caller); /* Two threads freed it at once. */
        }
        rguard__slab_verify(slot.start, slot.start + size, caller);
    }
    RGUARD__STORE(*slot.tag, rguard__site_of(caller) << RGUARD__TAG_SITE_SHIFT | RGUARD__TAG_LIVE |
                                 (size - (uint32_t)len));
    __atomic_thread_fence(__ATOMIC_RELEASE);
    return slot.start;
}

RGUARD__HOT void *from_cache(struct rguard__cache *c, uint32_t class_, size_t len, uintptr_t caller)
{
    struct rguard__queue *q = &c->queues[class_];
    if (RGUARD__UNLIKELY(q->head == q->ready) && !rguard__cache_refill(c, class_)) {
        errno = ENOMEM;
        return NULL;
    }
    const struct rguard__heap_slot slot = c->slots[class_][q->head++ % RGUARD__QUEUE_SLOTS];
    rguard__cache_note(c, slot);
    return occupy(slot, class_, len, caller);
}

/* Serves what is not a small block from an existing cache: a thread's first and last allocations,
 * large and aligned blocks, and those that are sampled for a guard page. */
__attribute__((noinline)) static void *allocate_slowly(size_t len, size_t align, uintptr_t caller)
{
    const int saved_errno = errno;
    if (!rguard__heap_init()) {
        errno = ENOMEM;
        return NULL;
    }
    struct rguard__cache *c = rguard__cache_open();
    /* A program may take away the access to a block of whole pages, which a check of its slab would
     * fault on. */
    const bool has_own_pages = align >= rguard__page && len >= rguard__page;
    const bool fits_a_slot = len <= RGUARD__SMALL_MAX && align <= SLOT_ALIGN_MAX && !has_own_pages;
    uint32_t class_ = fits_a_slot ? rguard__class_for(len) : 0;
    while (rguard__size_classes[class_].size % align != 0) {
        class_++; /* The largest class is a multiple of every such alignment. */
    }
    const bool sampled = c != NULL && (c->countdown == 0 || rguard__heap_settings.thorough);
    if (sampled) {
        rguard__cache_draw_sample(c);
    }
    struct rguard__heap_slot slot;
    void *p =
        class_ == 0 || sampled ? rguard__guarded_alloc(len, align, class_ != 0, caller) : NULL;
    if (p != NULL) {
        rguard__cache_note(c, (struct rguard__heap_slot){.start = p});
    } else if (class_ != 0 && c != NULL) {
        p = from_cache(c, class_, len, caller);
    } else if (class_ != 0 && rguard__slabs_take(class_, &slot, 1) == 1) {
        p = occupy(slot, class_, len, caller);
    }
    errno = p != NULL ? saved_errno : ENOMEM;
    return p;
}

RGUARD__HOT void *allocate_plainly(size_t len, uintptr_t caller)
{
    struct rguard__cache *c = rguard__cache;
    if (RGUARD__UNLIKELY(c == NULL || len > RGUARD__SMALL_MAX || --c->countdown == 0)) {
        return allocate_slowly(len, RGUARD__ALIGN, caller);
    }
    return from_cache(c, rguard__class_for(len), len, caller);
}

void *rguard__block_alloc(size_t len, size_t align, uintptr_t caller)
{
    return align <= RGUARD__ALIGN ? allocate_plainly(len, caller)
                                  : allocate_slowly(len, align, caller);
}

RGUARD__HOT bool mitigates(void)
{
    return RGUARD__UNLIKELY(__atomic_load_n(&rguard__heap_mitigates, __ATOMIC_RELAXED));
}

RGUARD__HOT void *allocate(size_t len, uintptr_t caller)
{
    return mitigates() ? rguard__mitigated_alloc(len, RGUARD__ALIGN, caller)
                       : allocate_plainly(len, caller);
}

RGUARD_API void *malloc(size_t len)
{
    return allocate(len, RGUARD__CALLER);
}

RGUARD_API void *calloc(size_t n, size_t each)
{
    size_t len;
    void *p = allocate(__builtin_mul_overflow(n, each, &len) ? SIZE_MAX : len, RGUARD__CALLER);
    return rguard__region_has(&rguard__slab_region, p) ? rguard__libc_set(p, 0, len, SIZE_MAX) : p;
}

/* As in glibc, an alignment that is no power of two is rounded up to one. */
static void *allocate_aligned(size_t len, size_t align, uintptr_t caller)
{
    if (align > SIZE_MAX / 2 + 1) {
        errno = EINVAL;
        return NULL;
    }
    align = align <= RGUARD__ALIGN ? RGUARD__ALIGN : (size_t)1 << (64 - __builtin_clzl(align - 1));
    return (mitigates() ? rguard__mitigated_alloc : rguard__block_alloc)(len, align, caller);
}

RGUARD_API void *memalign(size_t align, size_t len)
{
    return allocate_aligned(len, align, RGUARD__CALLER);
}

RGUARD_API void *aligned_alloc(size_t align, size_t len)
{
    return allocate_aligned(len, align, RGUARD__CALLER);
}

RGUARD_API int posix_memalign(void **out, size_t align, size_t len)
{
    if (align < sizeof(void *) || (align & (align - 1)) != 0) {
        return EINVAL;
    }
    void *p = allocate_aligned(len, align, RGUARD__CALLER);
    if (p == NULL) {
        return ENOMEM;
    }
    *out = p;
    return 0;
}

RGUARD_API void *valloc(size_t len)
{
    return allocate_aligned(len, (size_t)getpagesize(), RGUARD__CALLER);
}

RGUARD_API void *pvalloc(size_t len)
{
    const size_t page = (size_t)getpagesize();
    return allocate_aligned(len > SIZE_MAX - page ? SIZE_MAX : (len + page - 1) & ~(page - 1), page,
                            RGUARD__CALLER);
}

/* ---- freeing --------------------------------------------------------------------------------- */

/* Finds the live block that begins at @p in a slab, or reports a bad call of @what(). Returns the
 * size class. */
RGUARD__HOT uint32_t live_slot(const void *p, struct rguard__heap_slot *slot, const char *what,
                               uintptr_t caller)
{
    const uint32_t class_ = rguard__slot_at(p, slot);
    if (RGUARD__UNLIKELY(class_ == 0 || slot->start != p || (*slot->tag & RGUARD__TAG_LIVE) == 0) &&
        !RGUARD__HEAP_OFF(frees)) {
        rguard__heap_bad_free(p, what, caller);
    }
    return class_;
}

RGUARD__HOT void verify_edges(const uint8_t *start, size_t len, uint32_t class_, uintptr_t caller)
{
    if (RGUARD__UNLIKELY(!rguard__edges_intact(start, len, rguard__size_classes[class_].size)) &&
        !RGUARD__HEAP_OFF(edges)) {
        rguard__slab_verify(start, start + 1, caller);
    }
}

/* Fills the block of @len bytes at @start with the pattern. */
RGUARD__HOT void erase(uint8_t *start, size_t len)
{
    if (len > RGUARD__INLINE_BYTES) {
        rguard__pattern_fill(start, start + len);
        return;
    }
    for (size_t i = 0; i < len; i += sizeof(rguard__vector)) {
        *(volatile rguard__vector *)(void *)(start + i) =
            (rguard__vector){RGUARD__PATTERN_WORD, RGUARD__PATTERN_WORD};
    }
}

/* Only a thorough heap insists on the right family, because mixing them does no harm here. */
__attribute__((noinline)) static void release_guarded(void *p, const char *what, uintptr_t caller)
{
    const int saved_errno = errno;
    struct rguard__span *s = rguard__guarded_block(p, what, caller);
    if (rguard__heap_settings.thorough && ((s->allocated[0] ^ caller) & RGUARD__FAMILY) != 0) {
        rguard__heap_bad_free(p, what, caller);
    }
    rguard__guarded_free(s, caller);
    errno = saved_errno;
}

/* Takes a slot that a thread without a cache has freed. */
__attribute__((noinline)) static void release_slowly(uint32_t class_, struct rguard__heap_slot slot)
{
    const int saved_errno = errno;
    struct rguard__cache *c = rguard__cache_open();
    if (c != NULL) {
        rguard__cache_put(c, class_, slot);
    } else {
        rguard__slabs_give(class_, &slot, 1);
    }
    errno = saved_errno;
}

RGUARD__HOT void release_plainly(void *p, const char *what, uintptr_t caller)
{
    struct rguard__heap_slot slot;
    if (RGUARD__UNLIKELY(!rguard__region_has(&rguard__slab_region, p))) {
        if (p != NULL) {
            release_guarded(p, what, caller);
        }
        return;
    }
    /* The block and its tag may both be out of the cache, and this fetches them side by side. */
    __builtin_prefetch((char *)p - RGUARD__GAP, 1);
    __builtin_prefetch((char *)p + 64, 1);
    const uint32_t class_ = live_slot(p, &slot, what, caller), tag = *slot.tag;
    verify_edges(p, rguard__tag_len(tag, class_), class_, caller);
    erase(p, rguard__tag_len(tag, class_));
    RGUARD__STORE(*slot.tag, tag ^ (RGUARD__TAG_LIVE | RGUARD__TAG_FREED));
    struct rguard__cache *c = rguard__cache;
    if (RGUARD__UNLIKELY(c == NULL)) {
        release_slowly(class_, slot);
    } else if (c->applying) {
        rguard__cache_hold(c, class_, slot);
    } else {
        rguard__cache_put(c, class_, slot);
    }
}

void rguard__block_free(void *p, const char *what, uintptr_t caller)
{
    release_plainly(p, what, caller);
}

__attribute__((noinline)) static void release_mitigated(void *p, const char *what, uintptr_t caller)
{
    if (!rguard__mitigated_free(p, what, caller)) {
        rguard__block_free(p, what, caller);
    }
}

RGUARD__HOT void release(void *p, const char *what, uintptr_t caller)
{
    if (mitigates()) {
        release_mitigated(p, what, caller);
    } else {
        release_plainly(p, what, caller);
    }
}

RGUARD_API void free(void *p)
{
    release(p, "free", RGUARD__CALLER);
}

RGUARD_API int malloc_trim(size_t pad)
{
    (void)pad;
    return rguard__slabs_trim();
}

/* ---- resizing -------------------------------------------------------------------------------- */

/* Changes the length of the block at @p if its slot or span allows it. Otherwise it returns false,
 * with the block's length in *@old_len. */
static bool resize_in_place(uint8_t *p, size_t len, size_t *old_len, uintptr_t caller)
{
    struct rguard__heap_slot slot;
    if (!rguard__region_has(&rguard__slab_region, p)) {
        struct rguard__span *s = rguard__guarded_block(p, "realloc", caller);
        *old_len = s->len;
        return rguard__guarded_resize(s, len, caller);
    }
    const uint32_t class_ = live_slot(p, &slot, "realloc", caller);
    *old_len = rguard__tag_len(*slot.tag, class_);
    if (len > RGUARD__SMALL_MAX || rguard__class_for(len) != class_ ||
        rguard__heap_settings.thorough) {
        return false;
    }
    verify_edges(p, *old_len, class_, caller);
    if (len < *old_len) {
        rguard__pattern_fill(p + len, p + *old_len);
    }
    RGUARD__STORE(*slot.tag, (*slot.tag & ~RGUARD__TAG_SLACK) |
                                 (rguard__size_classes[class_].size - (uint32_t)len));
    __atomic_thread_fence(__ATOMIC_RELEASE);
    return true;
}

/* As in glibc, a length of 0 frees the block. The C library builds reallocarray() on this. A block
 * that has a mitigation, or is to get one, always moves, and keeps the mitigation. If it grows, it
 * also keeps what an overrun has written into its padding, as a block that grows in place would. */
RGUARD_API void *realloc(void *p, size_t len)
{
    const uintptr_t caller = RGUARD__CALLER;
    size_t old_len = 0;
    const uint8_t flags = mitigates() ? rguard__mitigated_len(p, &old_len) : 0;
    const bool moves = mitigates() && rguard__flags_for(caller) != 0;
    if (p != NULL && len > 0 && flags == 0 &&
        resize_in_place(p, moves ? SIZE_MAX : len, &old_len, caller)) {
        rguard__cache_note(rguard__cache, (struct rguard__heap_slot){.start = p});
        return p;
    }
    void *moved = p == NULL || len > 0 ? allocate(len, rguard__with_flags(caller, flags)) : NULL;
    if (p != NULL && moved != NULL) {
        rguard__libc_move(moved, p, rguard__min(len, old_len + rguard__padding_behind(flags)),
                          SIZE_MAX);
    }
    if (moved != NULL || len == 0) {
        release(p, "realloc", caller);
    }
    return moved;
}

/* The result is the length that was asked for, because the pattern begins right after it. */
RGUARD_API size_t malloc_usable_size(void *p)
{
    struct rguard__heap_slot slot;
    size_t len;
    if (mitigates() && rguard__mitigated_len(p, &len) != 0) {
        return len;
    }
    if (RGUARD__UNLIKELY(!rguard__region_has(&rguard__slab_region, p))) {
        return p != NULL ? rguard__guarded_block(p, "malloc_usable_size", RGUARD__CALLER)->len : 0;
    }
    const uint32_t class_ = live_slot(p, &slot, "malloc_usable_size", RGUARD__CALLER);
    return rguard__tag_len(*slot.tag, class_);
}

/* ---- C++ ------------------------------------------------------------------------------------- */

/* These are the operators under their mangled names. The C++ library builds the aligned and nothrow
 * forms on them and on aligned_alloc(). */
#define OPERATOR RGUARD_API __attribute__((weak))
OPERATOR void *operator_new(size_t len) __asm__("_Znwm");
OPERATOR void *operator_new_array(size_t len) __asm__("_Znam");
OPERATOR void operator_delete(void *p) __asm__("_ZdlPv");
OPERATOR void operator_delete_array(void *p) __asm__("_ZdaPv");
OPERATOR void operator_delete_sized(void *p, size_t len) __asm__("_ZdlPvm");
OPERATOR void operator_delete_array_sized(void *p, size_t len) __asm__("_ZdaPvm");

/* A program may replace some of the operators, and the standard lets the others call those. So the
 * operators here do without each other only if the process uses all of them. */
static void *own_new(size_t len) __attribute__((alias("_Znwm")));
static void *own_new_array(size_t len) __attribute__((alias("_Znam")));
static void own_delete(void *p) __attribute__((alias("_ZdlPv")));
static void own_delete_array(void *p) __attribute__((alias("_ZdaPv")));

static bool find_replacements(void)
{
    void *(*volatile new_in_use)(size_t) = operator_new;
    void *(*volatile new_array_in_use)(size_t) = operator_new_array;
    void (*volatile delete_in_use)(void *) = operator_delete;
    void (*volatile delete_array_in_use)(void *) = operator_delete_array;
    return new_in_use != own_new || new_array_in_use != own_new_array ||
           delete_in_use != own_delete || delete_array_in_use != own_delete_array;
}

RGUARD__HOT bool are_replaced(void)
{
    static int known; /* This is 0 at first, then 1 for no and 2 for yes. */
    if (RGUARD__UNLIKELY(RGUARD__LOAD(known) == 0)) {
        RGUARD__STORE(known, 1 + find_replacements());
    }
    return RGUARD__UNLIKELY(RGUARD__LOAD(known) == 2);
}

/* Leaves a failed allocation to the C++ library, which calls the new handler and throws. Its own
 * operator takes the block from malloc(). */
__attribute__((noinline)) static void *new_failed(size_t len, uintptr_t caller)
{
    Dl_info object;
    void *next = dlsym(RTLD_NEXT, "_Znwm");
    if (next == NULL && dladdr((void *)(caller & RGUARD__ADDRESS), &object) != 0) {
        next = dlsym(dlopen(object.dli_fname, RTLD_LAZY | RTLD_NOLOAD), "_Znwm");
    }
    if (next == NULL || (uintptr_t)next == (uintptr_t)own_new) {
        abort();
    }
    void *p = ((void *(*)(size_t))(uintptr_t)next)(len);
    if (rguard__region_has(&rguard__guarded_region, p)) {
        uint64_t *site = &rguard__span_at(p)->allocated[0];
        *site = rguard__with_flags(caller, rguard__flags_of(*site));
    }
    return p;
}

/* Returns @caller with its @family. If the program has replaced an operator, that may call malloc()
 * or free(), so all count as that family. */
RGUARD__HOT uintptr_t of_family(uintptr_t caller, uintptr_t family)
{
    return are_replaced() ? caller : caller | family;
}

void *operator_new(size_t len)
{
    const uintptr_t caller = of_family(RGUARD__CALLER, RGUARD__BY_NEW);
    void *p = allocate(len, caller);
    return RGUARD__LIKELY(p != NULL) ? p : new_failed(len, caller);
}

void *operator_new_array(size_t len)
{
    if (are_replaced()) {
        return operator_new(len);
    }
    const uintptr_t caller = RGUARD__CALLER | RGUARD__BY_NEW_ARRAY;
    void *p = allocate(len, caller);
    return RGUARD__LIKELY(p != NULL) ? p : new_failed(len, caller);
}

void operator_delete(void *p)
{
    release(p, "delete", of_family(RGUARD__CALLER, RGUARD__BY_NEW));
}

void operator_delete_array(void *p)
{
    if (are_replaced()) {
        operator_delete(p);
    } else {
        release(p, "delete[]", RGUARD__CALLER | RGUARD__BY_NEW_ARRAY);
    }
}

void operator_delete_sized(void *p, size_t len)
{
    (void)len;
    if (are_replaced()) {
        operator_delete(p);
    } else {
        release(p, "delete", RGUARD__CALLER | RGUARD__BY_NEW);
    }
}

void operator_delete_array_sized(void *p, size_t len)
{
    (void)len;
    if (are_replaced()) {
        operator_delete_array(p);
    } else {
        release(p, "delete[]", RGUARD__CALLER | RGUARD__BY_NEW_ARRAY);
    }
}
