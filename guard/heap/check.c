/* SPDX-License-Identifier: Apache-2.0 */
/* The check at the end of an apply, before its client is answered. It verifies each block that the
 * apply has allocated, resized or freed.
 *
 * A thorough heap also verifies all blocks on the pages that were written since the last check. The
 * kernel knows which those are, by the means that guard/arena/memory/audit.c describes. Where it does not
 * (before Linux 6.7), the whole heap is verified. Either takes longer as the heap grows, so it has a
 * budget of time, and is put off to a later apply while that is spent. */
#include "guard/heap/hold.h"
#include "guard/heap/sample.h"
#include "guard/support/linux.h"

#include <errno.h>
#include <unistd.h>

/* The list of an apply's blocks keeps its memory for up to this many. */
#define KEPT_NOTED ((size_t)64 << 10)
#define RANGES     64u
/* Behind a slot of at most this size, the gap of the next slot is verified too. */
#define TINY_SLOT 64u
/* The checks of written pages may take one part in so many of the time, and so many ns in a row. */
#define SCAN_SHARE    16u
#define SCAN_BURST_NS UINT64_C(250000000)

/* These descriptors track the written pages. They are opened at the first check. */
static struct
{
    pthread_mutex_t lock;
    bool tried;
    int uffd, pagemap;
    /* The budget of time is whole again at this time. */
    uint64_t rested_at_ns;
    /* True if a check has been put off, so that the next one covers earlier applies too. */
    bool is_late;
} tracking = {.uffd = -1, .pagemap = -1};

static void verify_noted(const struct rguard__cache *c);
static void verify_written(void);

void rguard__heap_begin(void)
{
    struct rguard__cache *c = rguard__cache_open();
    if (c != NULL && !RGUARD__HEAP_OFF(apply)) {
        if (RGUARD__UNLIKELY(!c->stack.has_asked)) {
            rguard__find_stack(c);
        }
        if (RGUARD__UNLIKELY(RGUARD__LOAD(rguard__heap_mitigates))) {
            rguard__hold_preview();
        }
        c->applying = true;
    }
}

void rguard__heap_end(void)
{
    struct rguard__cache *c = rguard__cache;
    if (c == NULL || !c->applying) {
        return;
    }
    c->applying = false;
    if (RGUARD__UNLIKELY(RGUARD__LOAD(rguard__heap_mitigates))) {
        rguard__hold_review(c->noted, rguard__min(c->n_noted, c->most_noted));
    }
    rguard__sweep_wake();
    verify_noted(c);
    rguard__cache_release(c);
    if (c->n_noted > c->most_noted) {
        rguard__heap_verify_all();
    }
    c->n_noted = 0;
    if (c->most_noted > KEPT_NOTED) {
        rguard__control_unmap(c->noted, c->most_noted * sizeof *c->noted);
        c->noted = NULL;
        c->most_noted = 0;
    }
    if (rguard__heap_settings.thorough && !RGUARD__HEAP_OFF(written)) {
        verify_written();
    }
}

/* Verifies what an apply has noted. Another thread may be freeing it. */
static void verify_block(const uint8_t *p, bool has_tag)
{
    struct rguard__heap_slot slot;
    if (!rguard__region_has(&rguard__slab_region, p)) {
        (void)rguard__guarded_verify(p, p + 1);
        return;
    }
    const uint32_t class_ = rguard__slot_at(p, &slot), size = rguard__size_classes[class_].size;
    const uint64_t tag = RGUARD__LOAD(*slot.tag), slack = tag & RGUARD__TAG_SLACK;
    const bool is_live = has_tag && class_ != 0 && (tag & RGUARD__TAG_LIVE) != 0 && slack <= size;
    if (!is_live || !rguard__edges_intact(slot.start, size - slack, size)) {
        rguard__slab_verify(p, p + 1, 0);
    }
}

/* An index that is too large by a few may skip all of a tiny block's canary. Its damage has to be found in
 * the guilty entry, before the other members apply that too. */
RGUARD__HOT void verify_next_gap(const uint8_t *start)
{
    const struct rguard__region *r = &rguard__slab_region;
    if (!rguard__region_has(r, start)) {
        return;
    }
    const size_t size =
        rguard__size_classes[RGUARD__LOAD(r->layout[rguard__unit_of(r, start)])].size;
    const uint8_t *const gap = start + 2 * size - RGUARD__GAP;
    if (size <= TINY_SLOT && (uintptr_t)start % RGUARD__UNIT + 2 * size <= RGUARD__UNIT &&
        RGUARD__UNLIKELY(rguard__word_damage(gap) != 0) && !RGUARD__HEAP_OFF(next_gap)) {
        rguard__slab_verify(gap, gap + 1, 0);
    }
}

static void verify_noted(const struct rguard__cache *c)
{
    const size_t n = rguard__min(c->n_noted, c->most_noted);
    for (size_t i = 0; i < n; i++) {
        /* Most blocks have been freed again, and are verified with the slots that are held. */
        const uint64_t *tag = c->noted[i].tag;
        if (tag == NULL || (RGUARD__LOAD(*tag) & RGUARD__TAG_LIVE) != 0) {
            verify_block(c->noted[i].start, tag != NULL);
        }
        verify_next_gap(c->noted[i].start);
    }
}

/* ---- written pages --------------------------------------------------------------------------- */

static bool track(const struct rguard__region *r)
{
    struct rguard__uffd_register range = {
        .start = (uintptr_t)r->base, .len = r->reserved, .mode = RGUARD__UFFD_MODE_WP};
    return ioctl(tracking.uffd, RGUARD__UFFD_REGISTER, &range) == 0;
}

static void stop_tracking(void)
{
    if (tracking.uffd >= 0) {
        close(tracking.uffd);
    }
    if (tracking.pagemap >= 0) {
        close(tracking.pagemap);
    }
    tracking.uffd = tracking.pagemap = -1;
}

static void start_tracking(void)
{
    tracking.tried = true;
    tracking.uffd = rguard__uffd_open();
    tracking.pagemap = rguard__pagemap_open();
    if (!track(&rguard__slab_region) || !track(&rguard__guarded_region)) {
        stop_tracking();
    }
}

static void verify_pages(const struct rguard__region *r, const uint8_t *from, const uint8_t *to)
{
    if (r == &rguard__guarded_region) {
        (void)rguard__guarded_verify(from, to);
        return;
    }
    while (from < to) {
        const uint8_t *next = r->base + (rguard__unit_of(r, from) + 1) * RGUARD__UNIT;
        rguard__slab_verify(from, next < to ? next : to, 0);
        from = next;
    }
}

/* Verifies the written pages of @r and protects them again. Returns false if the kernel refuses. */
static bool scan(const struct rguard__region *r)
{
    struct rguard__pm_range ranges[RANGES];
    const uint64_t end = (uintptr_t)r->base + RGUARD__LOAD(r->used);
    for (uint64_t at = (uintptr_t)r->base; at < end;) {
        struct rguard__pm_scan request = {
            .size = sizeof request,
            .flags = RGUARD__PM_WP_MATCHING | RGUARD__PM_CHECK_ASYNC,
            .start = at,
            .end = end,
            .vec = (uintptr_t)ranges,
            .vec_len = RANGES,
            .category_mask = RGUARD__PAGE_WRITTEN | RGUARD__PAGE_PRESENT,
            .return_mask = RGUARD__PAGE_WRITTEN};
        const int n = ioctl(tracking.pagemap, RGUARD__PAGEMAP_SCAN, &request);
        if (n < 0) {
            return false;
        }
        for (int i = 0; i < n; i++) {
            verify_pages(r, (const uint8_t *)(uintptr_t)ranges[i].start,
                         (const uint8_t *)(uintptr_t)ranges[i].end);
        }
        at = request.walk_end > at ? request.walk_end : end;
    }
    return true;
}

/* The lock makes an apply wait while another thread's check is looking at its pages. */
static void verify_written(void)
{
    const int saved_errno = errno;
    rguard__heap_lock(&tracking.lock);
    if (!tracking.tried) {
        start_tracking();
    }
    const uint64_t now = rguard__clock_ns(CLOCK_MONOTONIC);
    const uint64_t owed_ns = tracking.rested_at_ns > now ? tracking.rested_at_ns - now : 0;
    const bool waits = owed_ns > SCAN_BURST_NS * SCAN_SHARE;
    if (!waits) {
        const uint64_t began = rguard__clock_ns(CLOCK_THREAD_CPUTIME_ID);
        rguard__heap_sweeping = tracking.is_late;
        if (tracking.pagemap < 0 || !scan(&rguard__slab_region) || !scan(&rguard__guarded_region)) {
            rguard__heap_verify_all();
        }
        rguard__heap_sweeping = false;
        tracking.rested_at_ns =
            now + owed_ns + (rguard__clock_ns(CLOCK_THREAD_CPUTIME_ID) - began) * SCAN_SHARE;
    }
    tracking.is_late = waits;
    rguard__heap_unlock(&tracking.lock);
    errno = saved_errno;
}

/* The descriptors that a child inherits would act on its parent's pages. */
void rguard__check_forked(void)
{
    stop_tracking();
    tracking.tried = false;
}

void rguard__check_lock_all(bool lock)
{
    (lock ? pthread_mutex_lock : pthread_mutex_unlock)(&tracking.lock);
}
