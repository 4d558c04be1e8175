/* SPDX-License-Identifier: Apache-2.0 */
/* The malloc family, and C++'s new and delete. aliases.c has the forms that only call one of these.
 *
 *     malloc()   takes the oldest slot of the thread's queue, and verifies its checksum. Then it
 *                zeroes the block, and writes the pattern after it and the slot's tag.
 *     free()     verifies the tag and the pattern on both sides of the block, puts the checksum of
 *                the slot into its tag, and appends the slot to the queue.
 *
 * Invariant: while a slot is being written, its tag says that a live block fills it, and the gap at
 * its end is never anything but the pattern. Another thread's check relies on both. */
#include "guard/heap/names.h"
#include "guard/heap/path.h"

#include <errno.h>
#include <malloc.h>
#include <stdckdint.h>
#include <stdlib.h>
#include <unistd.h>

/* ---- allocating ------------------------------------------------------------------------------ */

/* Writes the pattern after the block of @len bytes at @start, in a slot of @size bytes. */
RGUARD__HOT void write_pattern(uint8_t *start, size_t len, size_t size)
{
    static const uint64_t word = RGUARD__PATTERN_WORD;
    if (RGUARD__UNLIKELY(size - len > 32)) {
        rguard__pattern_fill(start + len, start + rguard__pattern_end(len, size));
        return;
    }
    __builtin_memcpy(start + len, &word, sizeof word);
    __builtin_memcpy(start + rguard__min(len + 8, size - RGUARD__GAP), &word, sizeof word);
    __builtin_memcpy(start + rguard__min(len + 16, size - RGUARD__GAP), &word, sizeof word);
}

/* Zeroes the slot of @size bytes at @start, all but its gap. */
RGUARD__HOT void zero_slot(uint8_t *start, size_t size)
{
    if (size > RGUARD__INLINE_BYTES) {
        size < 2 * rguard__page ? (void)rguard__libc_set(start, 0, size - RGUARD__GAP, SIZE_MAX)
                                : rguard__wipe(start, start + size - RGUARD__GAP);
        return;
    }
    for (size_t i = RGUARD__ALIGN; i < size; i += RGUARD__ALIGN) {
        *(volatile rguard__vector *)(void *)(start + i - RGUARD__ALIGN) = (rguard__vector){0, 0};
    }
    __builtin_memset(start + size - RGUARD__ALIGN, 0, RGUARD__ALIGN - RGUARD__GAP);
}

/* Tells other threads' checks that the slot with this @tag is being written. */
RGUARD__HOT void begin_writing(uint64_t *tag, uint64_t live)
{
    RGUARD__STORE(*tag, (live & ~RGUARD__TAG_SLACK) | RGUARD__GAP);
    __atomic_thread_fence(__ATOMIC_RELEASE);
}

/* Gives a slot to a block of @len bytes. */
RGUARD__HOT void *occupy(struct rguard__heap_slot slot, uint32_t class_, size_t len, uint32_t site,
                         uintptr_t caller)
{
    const uint32_t size = rguard__size_classes[class_].size;
    const uint64_t old = *slot.tag;
    if (RGUARD__UNLIKELY((old & RGUARD__TAG_LIVE) != 0) && !RGUARD__HEAP_OFF(frees)) {
        rguard__heap_bad_free(slot.start, "free", caller); /* Two threads freed it at once. */
    }
    const bool intact = rguard__free_slot_intact(slot.start, size, old);
    if (RGUARD__UNLIKELY(!intact) && !RGUARD__HEAP_OFF(reuse)) {
        rguard__slab_verify_by_chance(slot.start, slot.start + size, caller);
    }
    const uint64_t tag = (uint64_t)site << RGUARD__TAG_SITE_SHIFT | RGUARD__TAG_LIVE | (size - len);
    begin_writing(slot.tag, tag);
    if (old != 0 || !intact) {
        zero_slot(slot.start, size);
    }
    write_pattern(slot.start, len, size);
    rguard__shadow_slot(slot.start, len, size);
    RGUARD__STORE(*slot.tag, tag);
    return slot.start;
}

RGUARD__HOT void *from_cache(struct rguard__cache *c, uint32_t class_, size_t len, uint32_t site,
                             uintptr_t caller)
{
    struct rguard__queue *q = &c->queues[class_];
    if (RGUARD__UNLIKELY(q->head == q->ready) && !rguard__cache_refill(c, class_)) {
        errno = ENOMEM;
        return NULL;
    }
    const struct rguard__heap_slot slot = *rguard__queued(c, q, q->head++);
    /* The next slot's tag and bytes may share their cache lines with other threads' slots. */
    __builtin_prefetch(rguard__queued(c, q, q->head)->tag, 1);
    __builtin_prefetch(rguard__queued(c, q, q->head)->start, 1);
    c->bytes -= rguard__size_classes[class_].size;
    void *p = occupy(slot, class_, len, site, caller);
    rguard__cache_note(c, slot);
    return p;
}

RGUARD__HOT uint32_t magnitude_of(size_t len)
{
    return (uint32_t)__builtin_clzl(len | 31);
}

/* Returns the place of the calling context of a block of @len bytes, whose call path has the hash
 * @path. */
RGUARD__HOT uint32_t context_of(uint64_t path, size_t len)
{
    const uint64_t hash = rguard__path_fold(path, magnitude_of(len));
    const uint32_t place = rguard__context_place(hash);
    return RGUARD__LIKELY(RGUARD__LOAD(rguard__contexts[place].check) ==
                          rguard__context_check(hash))
               ? place
               : rguard__context_add(hash);
}

/* A predicted rarity holds for one magnitude of the length, and until the sample is renewed. */
RGUARD__HOT struct rguard__heap_call call_for(size_t len, uint32_t renewals, struct rguard__frame f,
                                              uintptr_t caller)
{
    return (struct rguard__heap_call){f, caller, renewals << 16 | magnitude_of(len)};
}

RGUARD__HOT void draw(struct rguard__cache *c)
{
    c->random = c->random * UINT64_C(6364136223846793005) + 1;
}

/* Returns the number that was drawn last for the sample: see struct rguard__context. */
RGUARD__HOT uint32_t drawn(const struct rguard__cache *c)
{
    return RGUARD__FIRST_BLOCKS +
           (uint32_t)((c->random >> 32) * (256 - RGUARD__FIRST_BLOCKS) >> 32);
}

/* This says where a new block comes from. */
struct origin
{
    /* This is the site of its call path. */
    uint32_t site;
    /* This is its calling context if it is picked for the sample, and else 0. */
    uint32_t context;
};

/* Returns the origin of a block of @len bytes, for which a number has been drawn. Its caller has the frame @f. */
static struct origin origin_of(struct rguard__cache *c, struct rguard__frame f, size_t len,
                               uintptr_t caller)
{
    const struct rguard__path path = rguard__path_walk(c, f, caller);
    const uint32_t site = rguard__path_site(path.hash, f, caller);
    const uint32_t context = context_of(path.hash, len);
    const uint32_t renewals = RGUARD__LOAD(rguard__renewals);
    const uint8_t rarity = RGUARD__LOAD(rguard__contexts[context].renewals) == renewals
                               ? RGUARD__LOAD(rguard__contexts[context].rarity)
                               : 0;
    const bool is_picked = drawn(c) >= rarity;
    /* A pick is about to change the rarity. */
    if (!is_picked) {
        rguard__path_predict(c, call_for(len, renewals, f, caller), path, rarity);
    }
    c->last_site = site;
    return (struct origin){site, is_picked ? context : 0};
}

/* Returns the size class for a block, or 0 if it needs a span. A program may take away the access to
 * a block of whole pages, which a check of its slab would fault on. */
static uint32_t class_for_aligned(size_t len, size_t align)
{
    const bool has_own_pages = align >= rguard__page && len >= rguard__page;
    uint32_t i =
        len > RGUARD__SMALL_MAX || has_own_pages ? RGUARD__CLASSES : rguard__class_for(len);
    while (i < RGUARD__CLASSES &&
           ((rguard__size_classes[i].size | rguard__size_classes[i].first) & (align - 1)) != 0) {
        i++;
    }
    return i < RGUARD__CLASSES ? i : 0;
}

/* Serves a large or aligned block, one that is picked for the sample, or one for a
 * thread that is ending, and so has no cache @c. */
__attribute__((noinline)) static void *place(struct rguard__cache *c, size_t len, size_t align,
                                             struct origin o, bool grows, uintptr_t caller)
{
    const int saved_errno = errno;
    const uint32_t class_ = class_for_aligned(len, align);
    struct rguard__span *span = NULL;
    struct rguard__heap_slot slot;
    void *p = NULL;
    uint8_t serial = 0;
    if (c != NULL && o.context != 0 && len < RGUARD__PROTECTED_BYTES &&
        rguard__sample_begin(o.context, drawn(c), len > RGUARD__SMALL_MAX, &serial) &&
        (span = rguard__guarded_alloc(len, align, o.context, grows, o.site, caller)) == NULL) {
        rguard__sample_end(o.context, serial);
    }
    if (span == NULL && class_ == 0) {
        span = rguard__guarded_alloc(len, align, 0, grows, o.site, caller);
    }
    if (span != NULL) {
        span->serial = serial;
        p = span->start;
        rguard__cache_note(c, (struct rguard__heap_slot){p, &span->tag});
    } else if (class_ != 0 && c != NULL) {
        p = from_cache(c, class_, len, o.site, caller);
    } else if (class_ != 0 && rguard__slabs_take(class_, &slot, 1) == 1) {
        p = occupy(slot, class_, len, o.site, caller);
    }
    errno = p != NULL ? saved_errno : ENOMEM;
    return p;
}

/* Serves any block, also a thread's first. The program's call has the frame @f. */
__attribute__((noinline)) static void *allocate_slowly(size_t len, size_t align, bool grows,
                                                       struct rguard__frame f, uintptr_t caller)
{
    const int saved_errno = errno;
    if (rguard__cache == NULL && !rguard__heap_init()) {
        errno = ENOMEM;
        return NULL;
    }
    struct rguard__cache *c = rguard__cache_open();
    errno = saved_errno;
    if (c == NULL) {
        return place(c, len, align, (struct origin){.site = rguard__site_of(caller)}, grows,
                     caller);
    }
    draw(c);
    return place(c, len, align, origin_of(c, f, len, caller), grows, caller);
}

/* Serves a small block whose path was not predicted, or which may be picked for the sample. */
__attribute__((noinline)) static void *allocate_by_walk(struct rguard__cache *c, size_t len,
                                                        struct rguard__frame f, uintptr_t caller)
{
    const struct origin o = origin_of(c, f, len, caller);
    return o.context != 0 ? place(c, len, RGUARD__ALIGN, o, false, caller)
                          : from_cache(c, rguard__class_for(len), len, o.site, caller);
}

/* A large block that realloc() moves is likely to go on growing. */
RGUARD__HOT void *allocate_plainly(size_t len, bool grows, uintptr_t caller)
{
    struct rguard__cache *c = rguard__cache;
    if (RGUARD__UNLIKELY(c == NULL || len > RGUARD__SMALL_MAX)) {
        return allocate_slowly(len, RGUARD__ALIGN, grows, RGUARD__CALLERS_FRAME, caller);
    }
    const struct rguard__frame f = RGUARD__CALLERS_FRAME;
    const struct rguard__prediction *p =
        rguard__path_predicted(c, call_for(len, RGUARD__LOAD(rguard__renewals), f, caller));
    draw(c);
    if (RGUARD__UNLIKELY(p == NULL || drawn(c) >= p->rarity)) {
        return allocate_by_walk(c, len, f, caller);
    }
    c->last_site = p->site;
    return from_cache(c, rguard__class_for(len), len, p->site, caller);
}

void *rguard__block_alloc(size_t len, size_t align, bool grows, struct rguard__frame f,
                          uintptr_t caller)
{
    return allocate_slowly(len, align, grows, f, caller);
}

RGUARD__HOT bool mitigates(void)
{
    return RGUARD__UNLIKELY(__atomic_load_n(&rguard__heap_mitigates, __ATOMIC_RELAXED));
}

/* Returns true if a block of @len bytes from @caller is left to mitigate.c. */
RGUARD__HOT bool is_mitigated(size_t len, uintptr_t caller)
{
    return mitigates() && rguard__may_mitigate(len, caller);
}

RGUARD__HOT void *allocate(size_t len, uintptr_t caller)
{
    return is_mitigated(len, caller)
               ? rguard__mitigated_alloc(len, RGUARD__ALIGN, false, RGUARD__CALLERS_FRAME, caller)
               : allocate_plainly(len, false, caller);
}

RGUARD_API void *malloc(size_t len)
{
    return allocate(len, RGUARD__CALLER);
}

RGUARD_API void *calloc(size_t n, size_t each)
{
    size_t len;
    return allocate(ckd_mul(&len, n, each) ? SIZE_MAX : len, RGUARD__CALLER);
}

/* As in glibc, an alignment that is no power of two is rounded up to one. */
RGUARD__HOT void *allocate_aligned(size_t len, size_t align, uintptr_t caller)
{
    if (align > SIZE_MAX / 2 + 1) {
        errno = EINVAL;
        return NULL;
    }
    align = align <= RGUARD__ALIGN ? RGUARD__ALIGN : (size_t)1 << (64 - __builtin_clzl(align - 1));
    return is_mitigated(len, caller)
               ? rguard__mitigated_alloc(len, align, false, RGUARD__CALLERS_FRAME, caller)
               : allocate_slowly(len, align, false, RGUARD__CALLERS_FRAME, caller);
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

/* Ends the process, unless the block at @start or the one before has only grown into its gap. */
__attribute__((noinline, cold)) static void verify_slowly(uint8_t *start, uintptr_t caller)
{
    rguard__slab_verify(start, start + 1, caller);
    rguard__block_shrink(start);
}

RGUARD__HOT void verify_edges(uint8_t *start, size_t len, uint32_t class_, uintptr_t caller)
{
    if (RGUARD__UNLIKELY(!rguard__edges_intact(start, len, rguard__size_classes[class_].size)) &&
        !RGUARD__HEAP_OFF(edges)) {
        verify_slowly(start, caller);
    }
}

/* Only a thorough heap insists on the right family, because mixing them does no harm here. */
__attribute__((noinline)) static void release_guarded(void *p, const char *what, uint32_t site,
                                                      uintptr_t caller)
{
    const int saved_errno = errno;
    struct rguard__span *s = rguard__guarded_block(p, what, caller);
    const uintptr_t family =
        (caller & RGUARD__FAMILY) != RGUARD__BY_MOVE ? caller & RGUARD__FAMILY : 0;
    if (rguard__heap_settings.thorough && (s->allocated[0] & RGUARD__FAMILY) != family) {
        rguard__heap_bad_free(p, what, caller);
    }
    rguard__guarded_free(s, site, caller);
    errno = saved_errno;
}

/* Takes a slot that a thread without a cache has freed. The C library frees after a thread's
 * destructors have run, when a new cache would never be closed. */
__attribute__((noinline)) static void release_slowly(uint32_t class_, struct rguard__heap_slot slot,
                                                     uintptr_t caller)
{
    const int saved_errno = errno;
    struct rguard__cache *c =
        rguard__is_in_libc(caller & RGUARD__ADDRESS) ? NULL : rguard__cache_open();
    if (c != NULL) {
        rguard__cache_put(c, class_, slot);
    } else {
        rguard__slabs_give(class_, &slot, 1);
    }
    errno = saved_errno;
}

/* Returns the site of a free() whose path was not predicted. @c may be NULL. */
__attribute__((noinline)) static uint32_t site_by_walk(struct rguard__cache *c,
                                                       struct rguard__frame f, uintptr_t caller)
{
    const struct rguard__path path = rguard__path_walk(c, f, caller);
    const uint32_t site = rguard__path_site(path.hash, f, caller);
    if (c != NULL) {
        rguard__path_predict(c, (struct rguard__heap_call){f, caller, 0}, path, 0);
        c->last_site = site;
    }
    return site;
}

RGUARD__HOT uint32_t site_of_free(struct rguard__cache *c, struct rguard__frame f, uintptr_t caller)
{
    const struct rguard__prediction *p =
        c != NULL ? rguard__path_predicted(c, (struct rguard__heap_call){f, caller, 0}) : NULL;
    return RGUARD__LIKELY(p != NULL) ? (c->last_site = p->site) : site_by_walk(c, f, caller);
}

RGUARD__HOT void release_plainly(void *p, const char *what, uintptr_t caller)
{
    struct rguard__heap_slot slot;
    if (p == NULL) {
        return;
    }
    /* The block may be out of the cache, and is fetched while its call path is found. */
    __builtin_prefetch((char *)p - RGUARD__GAP, 1);
    __builtin_prefetch((char *)p + 64, 1);
    struct rguard__cache *c = rguard__cache;
    const uint32_t site = site_of_free(c, RGUARD__CALLERS_FRAME, caller);
    if (RGUARD__UNLIKELY(!rguard__region_has(&rguard__slab_region, p))) {
        release_guarded(p, what, site, caller);
        return;
    }
    const uint32_t class_ = live_slot(p, &slot, what, caller);
    const uint64_t tag = (uint32_t)*slot.tag;
    verify_edges(p, rguard__tag_len(tag, class_), class_, caller);
    rguard__shadow_slot(p, 0, rguard__size_classes[class_].size);
    RGUARD__STORE(*slot.tag, (tag & ~RGUARD__TAG_LIVE) | RGUARD__TAG_FREED |
                                 (uint64_t)site << RGUARD__TAG_FREER_SHIFT |
                                 rguard__checksum(p, rguard__size_classes[class_].size));
    if (RGUARD__UNLIKELY(c == NULL)) {
        release_slowly(class_, slot, caller);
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

RGUARD__HOT void release(void *p, const char *what, uintptr_t caller)
{
    if (!mitigates() || !rguard__mitigated_free(p, 0, what, caller)) {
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
    const bool any = rguard__guarded_trim();
    return rguard__slabs_trim() || any;
}

/* ---- resizing -------------------------------------------------------------------------------- */

RGUARD__HOT void resize_slot(struct rguard__heap_slot slot, uint32_t class_, size_t len,
                             uintptr_t caller)
{
    uint8_t *const p = slot.start;
    const size_t old_len = rguard__tag_len(*slot.tag, class_);
    verify_edges(p, old_len, class_, caller);
    const uint32_t size = rguard__size_classes[class_].size;
    const uint64_t tag = (*slot.tag & ~RGUARD__TAG_SLACK) | (size - len);
    begin_writing(slot.tag, tag);
    if (len > old_len) {
        rguard__libc_set(p + old_len, 0, len - old_len, SIZE_MAX);
    }
    write_pattern(p, len, size);
    rguard__shadow_slot(p, len, size);
    RGUARD__STORE(*slot.tag, tag);
}

bool rguard__block_resize(uint8_t *p, size_t len, uintptr_t caller)
{
    struct rguard__heap_slot slot;
    if (!rguard__region_has(&rguard__slab_region, p)) {
        return rguard__guarded_resize(rguard__span_at(p), len, caller);
    }
    const uint32_t class_ = live_slot(p, &slot, "realloc", caller);
    resize_slot(slot, class_, len, caller);
    return true;
}

/* Changes the length of the block at @p if its slot or span allows it. Otherwise it returns false,
 * with the block's length in *@old_len. */
static bool resize_in_place(uint8_t *p, size_t len, size_t *old_len, uintptr_t caller)
{
    struct rguard__heap_slot slot;
    if (!rguard__region_has(&rguard__slab_region, p)) {
        struct rguard__span *s = rguard__guarded_block(p, "realloc", caller);
        *old_len = s->len;
        return rguard__guarded_keeps(s, s->len, len) && rguard__guarded_resize(s, len, caller);
    }
    const uint32_t class_ = live_slot(p, &slot, "realloc", caller);
    *old_len = rguard__tag_len(*slot.tag, class_);
    if (len > RGUARD__SMALL_MAX || rguard__class_for(len) != class_ ||
        rguard__heap_settings.thorough) {
        return false;
    }
    resize_slot(slot, class_, len, caller);
    return true;
}

/* As in glibc, a length of 0 frees the block. A block keeps its mitigation. If it grows, it also
 * keeps what an overrun has written into its padding. A block that has grown into its gap counts as
 * padded, so it moves and gets real padding. */
RGUARD_API void *realloc(void *p, size_t len)
{
    const uintptr_t caller = RGUARD__CALLER;
    size_t old_len = 0;
    const bool has_rules = mitigates();
    const uint16_t flags = has_rules ? rguard__mitigated_len(p, &old_len) : 0;
    const size_t grown = has_rules ? rguard__grown_room(p) : 0;
    uint16_t inherited = 0;
    if (p != NULL && len > 0 &&
        (flags != 0 ? rguard__mitigated_resize(p, len, &inherited, caller)
                    : resize_in_place(p, grown != 0 ? SIZE_MAX : len, &old_len, caller))) {
        rguard__cache_note(rguard__cache, (struct rguard__heap_slot){.start = p});
        return p;
    }
    inherited = rguard__flags_join(inherited, grown != 0);
    void *moved = NULL;
    if (p == NULL || len > 0) {
        moved = has_rules && (inherited != 0 || rguard__may_mitigate(len, caller))
                    ? rguard__mitigated_alloc(len, RGUARD__ALIGN, p != NULL, RGUARD__CALLERS_FRAME,
                                              rguard__with_flags(caller, inherited))
                    : allocate_plainly(len, p != NULL, caller);
    }
    if (p != NULL && moved != NULL) {
        const size_t kept = grown != 0 ? grown : old_len + rguard__padding_behind(flags);
        rguard__copy_onto_zeros(moved, p, rguard__min(len, kept));
    }
    if (moved != NULL) {
        if (!has_rules || !rguard__mitigated_free(p, len, "realloc", caller | RGUARD__BY_MOVE)) {
            release_plainly(p, "realloc", caller | RGUARD__BY_MOVE);
        }
    } else if (len == 0) {
        release(p, "realloc", caller);
    }
    return moved;
}

/* The result is the length that was asked for, because the pattern begins right after it. To ask
 * for that of a freed block is a bad read. */
RGUARD_API size_t malloc_usable_size(void *p)
{
    size_t len;
    if (p == NULL || (mitigates() && rguard__mitigated_len(p, &len) != 0)) {
        return p != NULL ? len : 0;
    }
    struct rguard__heap_slot slot;
    const uint32_t class_ =
        rguard__region_has(&rguard__slab_region, p) ? rguard__slot_at(p, &slot) : 0;
    const struct rguard__span *s =
        rguard__region_has(&rguard__guarded_region, p) ? rguard__span_at(p) : NULL;
    if (class_ != 0 ? slot.start != p || *slot.tag == 0 : s == NULL || s->start != p) {
        rguard__heap_bad_free(p, "malloc_usable_size", RGUARD__CALLER);
    }
    len = class_ != 0 ? rguard__tag_len(*slot.tag, class_) : s->len;
    if (RGUARD__UNLIKELY(((class_ != 0 ? *slot.tag : s->tag) & RGUARD__TAG_LIVE) == 0)) {
        (void)rguard__heap_bad_read(p, 1, "malloc_usable_size", RGUARD__CALLER);
    }
    return len;
}

/* ---- the same functions, where a program cannot replace them --------------------------------- */

/* The C library's headers give the originals attributes, which no caller of these needs. */
#if !defined(__clang__)
#pragma GCC diagnostic ignored "-Wmissing-attributes"
#endif
void *rguard__own_malloc(size_t len) __attribute__((alias("malloc")));
void *rguard__own_calloc(size_t n, size_t each) __attribute__((alias("calloc")));
void *rguard__own_realloc(void *p, size_t len) __attribute__((alias("realloc")));
void *rguard__own_memalign(size_t align, size_t len) __attribute__((alias("memalign")));
void *rguard__own_valloc(size_t len) __attribute__((alias("valloc")));
void *rguard__own_pvalloc(size_t len) __attribute__((alias("pvalloc")));
void rguard__own_free(void *p) __attribute__((alias("free")));
static void *own_aligned_alloc(size_t align, size_t len) __attribute__((alias("aligned_alloc")));

/* ---- C++ ------------------------------------------------------------------------------------- */

static void *own_new(size_t len) __attribute__((alias("_Znwm")));
static void *own_new_array(size_t len) __attribute__((alias("_Znam")));
static void *own_new_aligned(size_t len, size_t align)
    __attribute__((alias("_ZnwmSt11align_val_t")));
static void own_delete(void *p) __attribute__((alias("_ZdlPv")));
static void own_delete_array(void *p) __attribute__((alias("_ZdaPv")));

enum operators {
    UNKNOWN,
    /* The process uses the plain new, new[], delete and delete[] here, so each knows the family of its blocks. */
    OWN,
    /* The program has replaced some. The standard lets the others call those, and those may call
     * malloc() or free(), so all blocks count as that family. */
    MIXED,
    /* Another malloc() serves the process, as it does if dlopen() has loaded the heap. */
    FOREIGN
};

/* The volatile pointers keep the compiler and the linker from assuming that the functions in use are
 * those of this file. */
static void *(*const volatile malloc_in_use)(size_t) = malloc;
static void *(*const volatile aligned_alloc_in_use)(size_t, size_t) = aligned_alloc;
static void (*const volatile free_in_use)(void *) = free;
static void *(*const volatile new_aligned_in_use)(size_t, size_t) = operator_new_aligned;

bool rguard__has_own_malloc(void)
{
    return malloc_in_use == rguard__own_malloc;
}

bool rguard__heap_is_first(void)
{
    void *p = malloc_in_use(1);
    const bool ours = rguard__room_at(p) != SIZE_MAX;
    free_in_use(p);
    return ours;
}

static enum operators find_operators(void)
{
    void *(*volatile new_in_use)(size_t) = operator_new;
    void *(*volatile new_array_in_use)(size_t) = operator_new_array;
    void (*volatile delete_in_use)(void *) = operator_delete;
    void (*volatile delete_array_in_use)(void *) = operator_delete_array;
    if (!rguard__heap_is_first()) {
        return FOREIGN;
    }
    return new_in_use == own_new && new_array_in_use == own_new_array &&
                   delete_in_use == own_delete && delete_array_in_use == own_delete_array
               ? OWN
               : MIXED;
}

RGUARD__HOT enum operators operators(void)
{
    static enum operators known;
    if (RGUARD__UNLIKELY(RGUARD__LOAD(known) == UNKNOWN)) {
        RGUARD__STORE(known, find_operators());
    }
    return RGUARD__LOAD(known);
}

/* Tries until there is a block, or the new handler or rguard__new_failed() has thrown. */
RGUARD__HOT void *allocate_or_throw(size_t len, uintptr_t caller)
{
    void *p;
    while (RGUARD__UNLIKELY(
        (p = operators() != FOREIGN ? allocate(len, caller) : malloc_in_use(len)) == NULL)) {
        rguard__new_failed(caller & RGUARD__ADDRESS);
    }
    return p;
}

void *operator_new(size_t len)
{
    return allocate_or_throw(len, RGUARD__CALLER | (operators() == OWN ? RGUARD__BY_NEW : 0));
}

void *operator_new_array(size_t len)
{
    return operators() == OWN ? allocate_or_throw(len, RGUARD__CALLER | RGUARD__BY_NEW_ARRAY)
                              : operator_new(len);
}

/* Works as allocate_or_throw() on this heap, but returns NULL where that would throw. */
RGUARD__HOT void *allocate_or_null(size_t len, uintptr_t caller)
{
    void *p;
    do {
        p = allocate(len, caller);
    } while (RGUARD__UNLIKELY(p == NULL) && rguard__new_may_retry(caller & RGUARD__ADDRESS));
    return p;
}

/* These two give the plain forms the type that rguard__new_or_null() takes. */
static void *call_new(size_t len, size_t align)
{
    (void)align;
    return operator_new(len);
}

static void *call_new_array(size_t len, size_t align)
{
    (void)align;
    return operator_new_array(len);
}

void *operator_new_nothrow(size_t len, const void *tag)
{
    (void)tag;
    return operators() == OWN ? allocate_or_null(len, RGUARD__CALLER | RGUARD__BY_NEW)
                              : rguard__new_or_null(call_new, len, 0, RGUARD__CALLER);
}

void *operator_new_array_nothrow(size_t len, const void *tag)
{
    (void)tag;
    return operators() == OWN ? allocate_or_null(len, RGUARD__CALLER | RGUARD__BY_NEW_ARRAY)
                              : rguard__new_or_null(call_new_array, len, 0, RGUARD__CALLER);
}

/* Makes one try for an aligned form of new. As in the C++ libraries, the block is one of
 * aligned_alloc(), and its length a multiple of @align. So it belongs to the family of malloc(). */
RGUARD__HOT void *try_new_aligned(size_t len, size_t align, uintptr_t caller)
{
    if (ckd_add(&len, len > 0 ? len : 1, align - 1)) {
        return NULL;
    }
    len &= ~(align - 1);
    if (operators() == FOREIGN || aligned_alloc_in_use != own_aligned_alloc) {
        return aligned_alloc_in_use(align, len);
    }
    return allocate_aligned(len, align, caller);
}

void *operator_new_aligned(size_t len, size_t align)
{
    void *p;
    while ((p = try_new_aligned(len, align, RGUARD__CALLER)) == NULL) {
        rguard__new_failed(RGUARD__CALLER);
    }
    return p;
}

void *operator_new_aligned_nothrow(size_t len, size_t align, const void *tag)
{
    void *p;
    (void)tag;
    if (new_aligned_in_use != own_new_aligned) {
        return rguard__new_or_null(new_aligned_in_use, len, align, RGUARD__CALLER);
    }
    do {
        p = try_new_aligned(len, align, RGUARD__CALLER);
    } while (p == NULL && rguard__new_may_retry(RGUARD__CALLER));
    return p;
}

void *rguard__own_new_aligned_nothrow(size_t len, size_t align, const void *tag)
    __attribute__((alias("_ZnwmSt11align_val_tRKSt9nothrow_t")));

void operator_delete(void *p)
{
    operators() != FOREIGN
        ? release(p, "delete", RGUARD__CALLER | (operators() == OWN ? RGUARD__BY_NEW : 0))
        : free_in_use(p);
}

void operator_delete_array(void *p)
{
    operators() == OWN ? release(p, "delete[]", RGUARD__CALLER | RGUARD__BY_NEW_ARRAY)
                       : operator_delete(p);
}

void operator_delete_sized(void *p, size_t len)
{
    (void)len;
    operators() == OWN ? release(p, "delete", RGUARD__CALLER | RGUARD__BY_NEW) : operator_delete(p);
}

void operator_delete_array_sized(void *p, size_t len)
{
    (void)len;
    operators() == OWN ? release(p, "delete[]", RGUARD__CALLER | RGUARD__BY_NEW_ARRAY)
                       : operator_delete_array(p);
}
