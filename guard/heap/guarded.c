/* SPDX-License-Identifier: Apache-2.0 */
/* Blocks that end at a guard page, so that an overflow faults at once, and a bad read too.
 *
 *     span    [zeros ...][pattern   block   pattern][guard page][zeros ...]
 *                                                   ^ end
 *
 * The pattern after the block is less than its alignment, unless the block was resized in place. A
 * freed block waits in a quarantine, in one of three ways (enum rguard__span_pages):
 *
 *     discarded    a block of 32 MiB or more, which glibc unmaps too; or all, if thorough
 *     protected    a block of the sample, or of 1 MiB or more
 *     open         any other, under a checksum, so that it costs no system call
 *
 * A span that has waited long enough serves a new block with its pages and its guard as they are.
 * One that waits longer loses its pages. Spans have powers of two as sizes and are never merged.
 *
 * Invariant: a span that is neither live nor in quarantine reads as zeros, all but its guard. */
#include "guard/heap/room.h"
#include "guard/heap/sample.h"
#include "guard/support/linux.h"

#include <sched.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/sysinfo.h>

#define ORDERS 48u
/* A freed block of this many bytes or more is discarded. Its span has at least this order, and a
 * hard guard, because light ones would cost page tables for the whole block. */
#define DISCARDED_BYTES ((size_t)32 << 20)
#define HARD_ORDER      26u
/* Spans of at least this order may have huge pages. */
#define HUGE_PAGES_ORDER 24u
/* A freed span is not reused until so many bytes of spans have followed it into its quarantine. */
#define DELAY_BYTES          ((size_t)4 << 20)
#define LONG_DELAY_BYTES     ((size_t)16 << 20)
#define THOROUGH_DELAY_BYTES (65536 * 2 * rguard__page)
/* Beyond that delay, each quarantine keeps so many bytes ready for reuse. That of large blocks also
 * keeps twice what is live, up to 32 times that much, for programs that free in waves. */
#define KEPT_SAMPLED_BYTES ((size_t)1 << 20)
#define KEPT_LARGE_BYTES   ((size_t)4 << 20)
/* The sample may divide an eighth of the region into spans, and half of it in a thorough heap. A span keeps
 * its size for good, so the rest is left to the blocks that cannot lie in a slab. */
#define SAMPLE_PART          8u
#define THOROUGH_SAMPLE_PART 2u
/* A span that stays busy for this many ns belongs to a thread that a fork has left behind. */
#define BUSY_NS UINT64_C(10000000000)
/* So many spans keep the pages of their blocks as mappings of their own. That is more than the sample's quarantine
 * usually has. */
#define SPANS_APART 1024u
/* Where a guard page is missing, this many bytes of it hold the pattern. */
#define OPEN_END_BYTES 256u
/* The size of a block from here on is compared with the machine's memory. */
#define HUGE_BYTES ((size_t)1 << 28)

static pthread_mutex_t mutex;
/* True while this thread holds the lock, which its signal handlers then cannot take. */
static RGUARD__PER_THREAD volatile bool has_lock;
/* This thread is summing or zeroing the freed block of this span, or it is NULL. */
static RGUARD__PER_THREAD const struct rguard__span *volatile working_on;
static struct rguard__span *free_spans[ORDERS];
/* This many bytes of the region have been divided into spans for the sample. */
static size_t divided_for_sample;
/* Large blocks, small ones of the sample and large ones of the sample each have a quarantine, so
 * that none pushes the others out. */
static struct quarantine
{
    struct rguard__span *first, *last;
    size_t n, bytes;
} of_large, of_sampled, of_large_sampled;
/* These count the bytes of the pages of live blocks and of freed ones that keep them, the live
 * blocks with a guard, and the hard guards of all spans. Any thread changes them at any time. */
static size_t live_bytes, kept_bytes, n_guarded, n_hard;
#define ADD(counter, n) __atomic_add_fetch(&(counter), (size_t)(n), __ATOMIC_RELAXED)

/* True if the last attempt at a light guard has failed, as all do in locked memory. */
static bool light_refused;

static struct rguard__span *take_span(uint8_t order, struct quarantine *q);
static void enter_quarantine(struct rguard__span *s, enum rguard__span_pages pages);

static void lock(void)
{
    has_lock = true;
    rguard__heap_lock(&mutex);
}

static void unlock(void)
{
    rguard__heap_unlock(&mutex);
    has_lock = false;
}

static struct quarantine *quarantine_for(uint32_t context, size_t len)
{
    return context == 0 ? &of_large : len > RGUARD__SMALL_MAX ? &of_large_sampled : &of_sampled;
}

/* Returns the first of the pages that hold the block of @s and the pattern before it. */
static uint8_t *first_page(const struct rguard__span *s)
{
    return (uint8_t *)((uintptr_t)(s->start - RGUARD__ALIGN) & ~(rguard__page - 1));
}

static size_t block_bytes(const struct rguard__span *s)
{
    return (size_t)(s->end - first_page(s));
}

/* A freed block is hidden together with the zeros before it. That range stays the same while the span keeps its guard. */
static size_t hidden_bytes(const struct rguard__span *s)
{
    return (size_t)(s->end - s->base);
}

static uint8_t *pattern_start(const struct rguard__span *s)
{
    return s->start - rguard__min((size_t)(s->start - first_page(s)), RGUARD__PATTERN_BYTES);
}

static uint8_t *pattern_end(const struct rguard__span *s)
{
    return s->end + (s->guard == RGUARD__SPAN_OPEN ? OPEN_END_BYTES : 0);
}

static bool is_live(const struct rguard__span *s)
{
    return (RGUARD__LOAD(s->tag) & RGUARD__TAG_LIVE) != 0;
}

static uint64_t checksum(const struct rguard__span *s)
{
    return rguard__checksum(pattern_start(s), (size_t)(s->end - pattern_start(s)));
}

/* Returns a damaged byte of the block of @s, whose pages are open, or NULL. The block grows over
 * the damage if it may. */
static const uint8_t *damage_of(const struct rguard__span *s)
{
    if (!is_live(s)) {
        return s->tag != 0 && checksum(s) != (s->tag & RGUARD__TAG_SUM) ? s->start : NULL;
    }
    const uint8_t *after = rguard__pattern_damage(s->start + s->len, pattern_end(s));
    while (after != NULL && rguard__grown_room(after) > 0) {
        after = rguard__gap_damage(s->start + s->len, pattern_end(s));
    }
    return after != NULL ? after : rguard__pattern_damage(pattern_start(s), s->start);
}

/* ---- pages; the caller holds the lock, or the span is busy ----------------------------------- */

/* Makes whole pages read as zeros, and gives their memory back if the kernel takes it. */
static void empty_pages(uint8_t *from, const uint8_t *to)
{
    if (!rguard__discard(from, (size_t)(to - from))) {
        rguard__wipe(from, to);
    }
}

/* Puts a guard at the end of @s, which has none, if one is to be had. The default sample leaves half
 * of the hard guards to large blocks. */
static void close_end(struct rguard__span *s)
{
    const bool yields =
        !rguard__heap_settings.thorough && s->context != 0 && s->len <= RGUARD__SMALL_MAX;
    const bool wanted = !RGUARD__HEAP_OFF(guards), may_be_light = wanted && s->order < HARD_ORDER;
    if (may_be_light) {
        s->guard = rguard__guard_light(s->end, rguard__page) ? RGUARD__SPAN_LIGHT : s->guard;
        RGUARD__STORE(light_refused, s->guard == RGUARD__SPAN_OPEN);
    }
    if (wanted && s->guard == RGUARD__SPAN_OPEN &&
        RGUARD__LOAD(n_hard) < rguard__heap_settings.hard_guards / (yields ? 2 : 1) &&
        rguard__hide(s->end, rguard__page) == 0) {
        s->guard = RGUARD__SPAN_HARD;
        ADD(n_hard, 1);
    }
}

/* Makes the page at the end of @s accessible and zero. Returns false if the kernel refuses. */
static bool open_end(struct rguard__span *s)
{
    if (s->guard == RGUARD__SPAN_OPEN && s->end != NULL) {
        rguard__wipe(s->end, s->end + rguard__page);
    } else if (s->guard == RGUARD__SPAN_LIGHT
                   ? madvise(s->end, rguard__page, RGUARD__MADV_GUARD_REMOVE) != 0
                   : s->guard == RGUARD__SPAN_HARD && rguard__show(s->end, rguard__page) != 0) {
        return false;
    }
    ADD(n_hard, -(s->guard == RGUARD__SPAN_HARD));
    s->guard = RGUARD__SPAN_OPEN;
    s->openings++;
    return true;
}

/* Most of the time of an mprotect() goes into splitting a mapping and merging it again. The sample uses the same spans
 * over and over. So the range that it hides gets advice that the pages around it lack, and the kernel keeps it apart. The
 * advice itself matters only to swapping. A process has few mappings, so the oldest span loses it. */
static void set_apart(struct rguard__span *s)
{
    static struct rguard__span *apart[SPANS_APART];
    static size_t n;
    const uint32_t len = (uint32_t)hidden_bytes(s);
    if (__atomic_exchange_n(&s->bytes_apart, len, __ATOMIC_ACQUIRE) == len) {
        return;
    }
    (void)madvise(s->base, len, MADV_RANDOM);
    struct rguard__span *oldest =
        __atomic_exchange_n(&apart[ADD(n, 1) % SPANS_APART], s, __ATOMIC_ACQ_REL);
    if (oldest != NULL) {
        (void)madvise(oldest->base, (size_t)1 << oldest->order, MADV_NORMAL);
        RGUARD__STORE(oldest->bytes_apart, 0);
    }
}

/* Makes the freed block of @s inaccessible. Returns false if the kernel refuses. */
static bool hide_block(struct rguard__span *s)
{
    /* In the long quarantine, a span would lose its mapping before its next use. */
    if (s->context != 0 && !RGUARD__LOAD(rguard__heap_settings.has_long_quarantine)) {
        set_apart(s);
    }
    if (rguard__hide(s->base, hidden_bytes(s)) == 0) {
        return true;
    }
    (void)rguard__show(s->base, hidden_bytes(s)); /* The kernel may have hidden a part. */
    return false;
}

/* Sets the freed block of @s aside, and returns what has become of its pages. */
static enum rguard__span_pages retire(struct rguard__span *s)
{
    uint8_t *const from = first_page(s);
    const size_t len = block_bytes(s);
    const bool thorough = rguard__heap_settings.thorough;
    if (thorough && s->guard == RGUARD__SPAN_LIGHT) {
        if (rguard__guard_light(from, len)) {
            return RGUARD__PAGES_DISCARDED;
        }
        /* The program has locked some pages, and those before them have become guards. */
        (void)madvise(from, len, RGUARD__MADV_GUARD_REMOVE);
    }
    if (s->len >= DISCARDED_BYTES || (thorough && s->guard == RGUARD__SPAN_HARD)) {
        empty_pages(from, s->end);
        if (s->guard == RGUARD__SPAN_HARD) {
            (void)rguard__hide(from, len);
        }
        return RGUARD__PAGES_DISCARDED;
    }
    /* Lasting blocks may have all the hard guards. The default sample goes on without them, because
     * its quarantine is too short to use up the mappings. */
    const bool may_hide = s->guard != RGUARD__SPAN_OPEN ||
                          (s->context != 0 && !thorough && !RGUARD__HEAP_OFF(guards));
    if ((s->context != 0 || s->len >= RGUARD__PROTECTED_BYTES) && may_hide && hide_block(s)) {
        return RGUARD__PAGES_PROTECTED;
    }
    working_on = s;
    RGUARD__STORE(s->tag, s->tag | checksum(s));
    working_on = NULL;
    return RGUARD__PAGES_OPEN;
}

/* Returns true if the program seems to have used only the beginning of the large block of @s, because
 * a read further on takes a page fault. systemd's usual filter would not allow mincore(). */
static bool is_barely_used(const struct rguard__span *s)
{
    struct rusage before, after;
    if (s->len < RGUARD__PROTECTED_BYTES || getrusage(RUSAGE_THREAD, &before) != 0) {
        return false;
    }
    (void)*(const volatile uint8_t *)(first_page(s) + rguard__page_align(s->len / 8));
    return getrusage(RUSAGE_THREAD, &after) == 0 && after.ru_minflt != before.ru_minflt;
}

/* Makes the span @s, which has left its quarantine with its pages as @was says, accessible and zero.
 * With @keep it keeps its memory. Returns false if the kernel refuses; the span is then lost. */
static bool recycle(struct rguard__span *s, enum rguard__span_pages was, bool keep)
{
    uint8_t *const from = first_page(s);
    const bool discarded = was == RGUARD__PAGES_DISCARDED;
    if (was == RGUARD__PAGES_OPEN && !RGUARD__HEAP_OFF(reuse) && damage_of(s) != NULL) {
        rguard__heap_sweeping = true;
        rguard__heap_damaged(s->start, 0);
        rguard__heap_sweeping = false;
    }
    if (discarded && s->guard == RGUARD__SPAN_LIGHT
            ? madvise(from, block_bytes(s), RGUARD__MADV_GUARD_REMOVE) != 0
            : was != RGUARD__PAGES_OPEN && rguard__show(s->base, hidden_bytes(s)) != 0) {
        RGUARD__STORE(s->pages, RGUARD__PAGES_DISCARDED);
        return false;
    }
    working_on = s;
    if (!discarded && keep && !is_barely_used(s)) {
        rguard__wipe(pattern_start(s), s->end);
    } else if (!discarded || s->guard == RGUARD__SPAN_OPEN) {
        empty_pages(s->base, s->end);
    }
    working_on = NULL;
    rguard__shadow_clear(s->base, s->end + RGUARD__SHADOW_EDGE,
                         !keep || s->len >= RGUARD__PROTECTED_BYTES);
    s->openings++;
    RGUARD__STORE(s->tag, 0);
    return true;
}

/* ---- allocating, resizing and freeing -------------------------------------------------------- */

/* The kernel refuses a mapping that exceeds memory and swap together, but it is not asked about
 * each block here. */
static bool exceeds_memory(size_t len)
{
    struct sysinfo machine;
    return len >= HUGE_BYTES && sysinfo(&machine) == 0 &&
           len / machine.mem_unit > machine.totalram + machine.totalswap;
}

/* Stores the stack of @caller in @frames, if a bad read of the freed block of @s would be caught.
 * Otherwise that of its @site will do, as in a slab. A context's first blocks get the slow unwinder,
 * which teaches the quick one. */
static void take_stack(const struct rguard__span *s, uint64_t *frames, uint32_t site,
                       uintptr_t caller)
{
    if (s->context != 0 || s->len >= RGUARD__PROTECTED_BYTES) {
        const bool is_first =
            s->context != 0 && !rguard__heap_settings.thorough &&
            RGUARD__LOAD(rguard__contexts[s->context].rarity) <= RGUARD__FIRST_BLOCKS;
        (void)(is_first ? rguard__heap_learn(frames, RGUARD_SLOT_FRAMES, caller)
                        : rguard__heap_unwind(frames, RGUARD_SLOT_FRAMES, caller, true));
    } else {
        rguard__site_stack(site, frames);
        frames[0] = caller;
    }
}

/* Adds the live block of @s to the counters, or with a @sign of -1 takes it out of them. */
static void count(const struct rguard__span *s, ptrdiff_t sign)
{
    ADD(live_bytes, sign * (ptrdiff_t)block_bytes(s));
    ADD(n_guarded, sign * (s->guard != RGUARD__SPAN_OPEN));
}

/* Returns the order of a span for @bytes and a guard page. */
static uint8_t order_for(size_t bytes)
{
    return (uint8_t)(64 - __builtin_clzl(bytes + rguard__page - 1));
}

/* Returns the address space behind its guard page by which a block of @len bytes can grow within its size class.
 * Replicas sample differently, and so does a replay. So under a replica, the sample must not make a block move. */
static size_t spare_for(size_t len)
{
    return len <= RGUARD__SMALL_MAX && RGUARD__LOAD(rguard__heap_settings.gives_room) &&
                   !rguard__heap_settings.thorough
               ? rguard__page_align(len / 8 + RGUARD__ALIGN)
               : 0;
}

struct rguard__span *rguard__guarded_alloc(size_t len, size_t align, uint32_t context, bool grows,
                                           uint32_t site, uintptr_t caller)
{
    const struct rguard__heap_settings *settings = &rguard__heap_settings;
    const size_t reserved = rguard__guarded_region.reserved;
    if (len > reserved || align > reserved || exceeds_memory(len) ||
        (context != 0 && settings->thorough && RGUARD__LOAD(light_refused) &&
         RGUARD__LOAD(n_hard) >= settings->hard_guards)) {
        return NULL;
    }
    const size_t bytes =
        rguard__page_align(len + RGUARD__ALIGN + (align > RGUARD__ALIGN ? align : 0));
    const size_t spare = spare_for(len);
    const uint8_t order = order_for(bytes + (len > RGUARD__SMALL_MAX ? bytes / 4 : spare));
    struct rguard__span *s = take_span(order, quarantine_for(context, len));
    if (s == NULL) {
        return NULL;
    }
    const bool keeps_guard = s->guard != RGUARD__SPAN_OPEN && align <= rguard__page &&
                             s->end + spare + rguard__page <= s->base + ((size_t)1 << order) &&
                             (grows ? s->end == s->base + bytes : s->end >= s->base + bytes);
    if (!keeps_guard && !open_end(s)) {
        RGUARD__STORE(s->pages, RGUARD__PAGES_DISCARDED);
        return NULL;
    }
    s->start = (uint8_t *)((uintptr_t)((keeps_guard ? s->end : s->base + bytes) - len) & -align);
    s->len = len;
    s->context = (uint16_t)context;
    s->trap = RGUARD__TRAP_NONE;
    if (!keeps_guard) {
        uint8_t *const end = (uint8_t *)rguard__page_align((uintptr_t)s->start + len);
        if (s->end > end) {
            (void)rguard__discard(end, (size_t)(s->end - end));
        }
        s->end = end;
        close_end(s);
    }
    rguard__pattern_fill(pattern_start(s), s->start);
    rguard__pattern_fill(s->start + len, pattern_end(s));
    rguard__shadow_span(s);
    take_stack(s, s->allocated, site, caller);
    count(s, 1);
    RGUARD__STORE(s->tag, RGUARD__TAG_LIVE);
    RGUARD__STORE(s->pages, RGUARD__PAGES_OPEN);
    return s;
}

struct rguard__span *rguard__guarded_block(const void *p, const char *what, uintptr_t caller)
{
    struct rguard__span *s =
        rguard__region_has(&rguard__guarded_region, p) ? rguard__span_at(p) : NULL;
    if (s == NULL || s->start != p || !is_live(s)) {
        rguard__heap_bad_free(p, what, caller);
    }
    return s;
}

/* Verifies the block of @s, which must be live, and takes the lock for a change of it. */
static void lock_block(const struct rguard__span *s, uintptr_t caller)
{
    lock();
    const uint8_t *damage = is_live(s) && !RGUARD__HEAP_OFF(edges) ? damage_of(s) : NULL;
    if (damage != NULL) {
        unlock();
        rguard__heap_damaged(damage, caller);
        lock();
    }
    if (!is_live(s)) {
        unlock();
        rguard__heap_bad_free(s->start, "free", caller);
    }
}

/* A large block that keeps growing moves only when it has outgrown its span, or the room that it may have on another
 * member. So the copying takes linear time. */
bool rguard__guarded_keeps(const struct rguard__span *s, size_t old_len, size_t len)
{
    if (old_len <= RGUARD__SMALL_MAX) {
        return spare_for(old_len) != 0 && rguard__shares_class(old_len, len) &&
               len <= rguard__guarded_capacity(s);
    }
    const bool leaves_room = RGUARD__LOAD(rguard__heap_settings.gives_room) &&
                             rguard__rounded_len(old_len) != 0 &&
                             rguard__outgrows_room(old_len, len);
    return !rguard__heap_settings.thorough && !leaves_room && len > RGUARD__SMALL_MAX &&
           len >= ((size_t)1 << s->order) / 8 && len <= rguard__guarded_capacity(s);
}

bool rguard__guarded_resize(struct rguard__span *s, size_t len, uintptr_t caller)
{
    lock_block(s, caller);
    uint8_t *const old_end = s->end, *const end =
                                         (uint8_t *)rguard__page_align((uintptr_t)s->start + len);
    count(s, -1);
    const bool resized = end == old_end || open_end(s);
    if (resized) {
        rguard__wipe(s->start + s->len, old_end);
        rguard__shadow_clear(s->start + s->len, old_end + RGUARD__SHADOW_EDGE, false);
        if (end < old_end) {
            empty_pages(end, old_end);
        }
        s->len = len;
        s->end = end;
        if (end != old_end) {
            close_end(s);
        }
        rguard__pattern_fill(s->start + len, pattern_end(s));
        rguard__shadow_span(s);
    }
    count(s, 1);
    unlock();
    return resized;
}

void rguard__guarded_free(struct rguard__span *s, uint32_t site, uintptr_t caller)
{
    uint64_t freed[RGUARD_SLOT_FRAMES] = {0};
    if (s->context != 0 && rguard__sample_is_suspended()) {
        rguard__sample_end(s->context, s->serial);
        s->context = 0;
    }
    take_stack(s, freed, site, caller);
    lock_block(s, caller);
    rguard__libc_move(s->freed, freed, sizeof freed, SIZE_MAX);
    RGUARD__STORE(s->pages, RGUARD__PAGES_BUSY);
    RGUARD__STORE(s->tag, RGUARD__TAG_FREED);
    unlock();
    if (s->len < RGUARD__PROTECTED_BYTES) {
        rguard__shadow_slot(s->start, 0, (size_t)(s->end - s->start));
    }
    count(s, -1);
    if (s->context != 0) {
        rguard__sample_end(s->context, s->serial);
    }
    rguard__cache_note(rguard__cache, (struct rguard__heap_slot){.start = s->start});
    enter_quarantine(s, retire(s));
}

/* ---- the quarantines ------------------------------------------------------------------------- */

/* Returns the bytes with which @s counts in its quarantine. The smallest of the sample's large blocks
 * count with a quarter of their spans, so that each waits for some dozens of others. Its small ones count
 * without their spare address space, which at most doubles a span, but with what an alignment has added. */
static size_t charge_of(const struct rguard__span *s)
{
    if (s->context != 0 && s->len <= RGUARD__SMALL_MAX) {
        const uint8_t needed = order_for(block_bytes(s));
        return (size_t)1 << (s->order > needed + 1 ? s->order : needed);
    }
    const bool is_light = s->context != 0 && s->order <= RGUARD__UNIT_SHIFT;
    return (size_t)1 << (is_light ? s->order - 2 : s->order);
}

/* Where guards are hard, a quarantine leaves most of them to the live blocks. */
static size_t delay_bytes(void)
{
    const struct rguard__heap_settings *settings = &rguard__heap_settings;
    size_t delay = settings->thorough                            ? THOROUGH_DELAY_BYTES
                   : RGUARD__LOAD(settings->has_long_quarantine) ? LONG_DELAY_BYTES
                                                                 : DELAY_BYTES;
    if (RGUARD__LOAD(light_refused)) {
        delay = rguard__min(delay, settings->hard_guards / 4 * 2 * rguard__page);
    }
    return rguard__min(delay, rguard__guarded_region.reserved / 16);
}

/* Takes the span that follows @before, or else the first, out of @q and makes it busy. Returns the
 * span, and in *@was what had become of its pages. The caller holds the lock. */
static struct rguard__span *leave(struct quarantine *q, struct rguard__span *before,
                                  enum rguard__span_pages *was)
{
    struct rguard__span **link = before != NULL ? &before->next : &q->first, *s = *link;
    *link = s->next;
    q->last = q->last == s ? before : q->last;
    q->n--;
    q->bytes -= charge_of(s);
    *was = s->pages;
    ADD(kept_bytes, *was != RGUARD__PAGES_DISCARDED ? -block_bytes(s) : 0);
    RGUARD__STORE(s->pages, RGUARD__PAGES_BUSY);
    return s;
}

static void add_free_span(struct rguard__span *s)
{
    s->next = free_spans[s->order];
    free_spans[s->order] = s;
    RGUARD__STORE(s->pages, RGUARD__PAGES_OPEN);
}

/* Frees the oldest spans of @q, until it has only @n of them or @most bytes. A free span keeps
 * no hard guard, because those are few. The caller holds the lock, which this drops meanwhile. */
static void shorten(struct quarantine *q, size_t n, size_t most)
{
    enum rguard__span_pages was;
    while (q->n > n && q->bytes > most) {
        struct rguard__span *s = leave(q, NULL, &was);
        unlock();
        const bool usable = recycle(s, was, false);
        if (usable && s->guard != RGUARD__SPAN_LIGHT) {
            (void)open_end(s);
        }
        lock();
        if (usable) {
            add_free_span(s);
        }
    }
}

/* The newest two spans stay whatever their size, so that a program can take turns with them. */
static void enter_quarantine(struct rguard__span *s, enum rguard__span_pages pages)
{
    struct quarantine *q = quarantine_for(s->context, s->len);
    const size_t share =
        2 * KEPT_LARGE_BYTES * rguard__min(RGUARD__LOAD(live_bytes) / KEPT_LARGE_BYTES, 16);
    ADD(kept_bytes, pages != RGUARD__PAGES_DISCARDED ? block_bytes(s) : 0);
    lock();
    s->next = NULL;
    *(q->n++ > 0 ? &q->last->next : &q->first) = s;
    q->last = s;
    q->bytes += charge_of(s);
    RGUARD__STORE(s->pages, (uint8_t)pages);
    if (q != &of_large) {
        shorten(q, 2, delay_bytes() + KEPT_SAMPLED_BYTES);
    }
    shorten(&of_large, 2, delay_bytes() + KEPT_LARGE_BYTES + share);
    unlock();
}

/* Divides new address space into spans of @order, unless they are @for_sample and exceed its part. */
static void add_spans(uint8_t order, bool for_sample)
{
    struct rguard__region *r = &rguard__guarded_region;
    const size_t size = (size_t)1 << order, bytes = size > RGUARD__UNIT ? size : RGUARD__UNIT;
    const size_t part = rguard__heap_settings.thorough ? THOROUGH_SAMPLE_PART : SAMPLE_PART;
    if (for_sample && divided_for_sample + bytes > r->reserved / part) {
        return;
    }
    const size_t first = rguard__region_grow(r, bytes);
    if (first == SIZE_MAX) {
        return;
    }
    divided_for_sample += for_sample ? bytes : 0;
    /* Huge pages would fill the holes around smaller blocks. */
    if (order < HUGE_PAGES_ORDER || !rguard__heap_settings.has_huge_pages) {
        (void)madvise(r->base + first * RGUARD__UNIT, bytes, MADV_NOHUGEPAGE);
    }
    struct rguard__span *spans = (void *)(r->books + first * r->stride);
    for (size_t i = bytes / size; i-- > 0;) {
        spans[i].order = order;
        spans[i].base = r->base + first * RGUARD__UNIT + i * size;
        add_free_span(&spans[i]);
    }
    for (size_t unit = first; unit < first + bytes / RGUARD__UNIT; unit++) {
        RGUARD__STORE(r->layout[unit], (uint32_t)first << 6 | order);
    }
}

/* Returns a busy span of @order that reads as zeros: one that has waited long enough in @q, or else
 * a free one. When address space runs out, the quarantines give up what they have, but not for the
 * sample, whose blocks can lie elsewhere. */
static struct rguard__span *take_span(uint8_t order, struct quarantine *q)
{
    enum rguard__span_pages was;
    RGUARD_ASSERT(order < ORDERS);
    lock();
    const size_t delay = delay_bytes();
    size_t behind = q->bytes;
    for (struct rguard__span *before = NULL, *s = q->first;
         s != NULL && (behind -= charge_of(s)) >= delay; before = s, s = s->next) {
        if (s->order == order) {
            (void)leave(q, before, &was);
            unlock();
            return recycle(s, was, true) ? s : NULL;
        }
    }
    const bool for_sample = q != &of_large;
    if (free_spans[order] == NULL) {
        add_spans(order, for_sample);
    }
    if (free_spans[order] == NULL && !for_sample) {
        shorten(&of_large, 0, 0);
        shorten(&of_sampled, 0, 0);
        shorten(&of_large_sampled, 0, 0);
    }
    struct rguard__span *s = free_spans[order];
    if (s != NULL) {
        free_spans[order] = s->next;
        RGUARD__STORE(s->pages, RGUARD__PAGES_BUSY);
    }
    unlock();
    return s;
}

bool rguard__guarded_trim(void)
{
    lock();
    const bool any = of_large.n > 0;
    shorten(&of_large, 0, 0);
    unlock();
    return any;
}

/* ---- for the other files --------------------------------------------------------------------- */

bool rguard__guarded_unprotect(const struct rguard__span *s)
{
    return s == working_on && rguard__show(first_page(s), block_bytes(s)) == 0;
}

bool rguard__guarded_bars(const struct rguard__span *s, const uint8_t *p)
{
    if (s->end == NULL || p >= s->end) {
        return s->guard != RGUARD__SPAN_OPEN && p < s->end + rguard__page;
    }
    return RGUARD__LOAD(s->pages) != RGUARD__PAGES_OPEN;
}

/* The guard page gets the pattern, so that a read past the end of a block finds the same there as in
 * a slab. The block's quarantine goes on under a checksum, which the running apply verifies. */
bool rguard__guarded_open(struct rguard__span *s)
{
    if (has_lock) {
        return false;
    }
    const uint64_t began = rguard__clock_ns(CLOCK_MONOTONIC);
    for (lock(); RGUARD__LOAD(s->pages) == RGUARD__PAGES_BUSY; lock()) {
        unlock();
        if (rguard__clock_ns(CLOCK_MONOTONIC) - began > BUSY_NS) {
            return false;
        }
        sched_yield();
    }
    if (s->pages == RGUARD__PAGES_PROTECTED && rguard__show(s->base, hidden_bytes(s)) == 0) {
        RGUARD__STORE(s->tag, s->tag | checksum(s));
        s->openings++;
        RGUARD__STORE(s->pages, RGUARD__PAGES_OPEN);
        rguard__cache_note(rguard__cache, (struct rguard__heap_slot){.start = s->start});
    }
    const bool is_guarded = s->guard != RGUARD__SPAN_OPEN;
    const bool opened = s->pages == RGUARD__PAGES_OPEN && (!is_guarded || open_end(s));
    if (opened && is_guarded) {
        rguard__pattern_fill(s->end, pattern_end(s));
        ADD(n_guarded, -is_live(s));
    }
    unlock();
    return opened;
}

const uint8_t *rguard__guarded_verify(const uint8_t *from, const uint8_t *to)
{
    while (from < to) {
        lock();
        const struct rguard__span *s = rguard__span_at(from);
        const uint8_t *damage = RGUARD__LOAD(s->pages) == RGUARD__PAGES_OPEN ? damage_of(s) : NULL;
        from = s->base + ((size_t)1 << s->order);
        unlock();
        if (damage != NULL) {
            rguard__heap_damaged(damage, 0);
        }
    }
    return from;
}

void rguard__guarded_stats(struct rguard__heap_stats *stats)
{
    stats->bytes += RGUARD__LOAD(live_bytes) + RGUARD__LOAD(kept_bytes);
    stats->guarded_blocks += RGUARD__LOAD(n_guarded);
}

void rguard__guarded_lock_all(bool take)
{
    (take ? pthread_mutex_lock : pthread_mutex_unlock)(&mutex);
}
