/* SPDX-License-Identifier: Apache-2.0 */
/* Images: the last state of an arena that was verified, to go back to when the undo log may not be
 * trusted (class IMPRECISE).
 *
 *     shadow    [page 0][page 1] ... [page n]     read-only but where pages are being copied
 *     book      allocator's state | page records | CRC32C of each page      read-only between calls
 *
 *     take      magic words and slots on the changed pages pass  ->  changed pages into the shadow
 *     restore   shadow pages pass their CRCs  ->  differing pages, guards, records back
 *
 * Changed are the pages whose stamp is not older than the image: declared, allocated, freed, or, in
 * an audited arena, seen written by the kernel. With scope ALL every page is compared instead: what
 * damage did to pages that nobody declared is found and undone only so.
 *
 * Invariant: a shadow page is copied back only after its CRC passed, and nothing is copied before
 * all of them did; an image that could not be completed is none. */
#include "guard/memory/memory.h"

#include <errno.h>
#include <sys/mman.h>

/* So much of the shadow is made writable at least: a huge page stays whole. */
#define PIECE ((uintptr_t)2 << 20)

struct rguard_image
{
    rguard_arena *arena;
    bool valid;
    uint64_t term, index;
    uint64_t epoch;           /* stamps from here on are changes since */
    uint64_t taken, restored; /* pages, the last time */
    rguard_arena state;       /* allocator's part of it */
    struct rguard__page *records;
    uint64_t *epochs; /* as epoch, for each page: a step may have copied it since */
    uint32_t *digests;
    uint32_t *list; /* pages that a take or a restore has to do with */
    uint32_t n_list;
    uint32_t cursor; /* where the next step begins: busy pages keep no other from its check */
    uint8_t *shadow;
    size_t meta_bytes, shadow_bytes;
};

/* ---- create, destroy ------------------------------------------------------------------------- */

/* The book holds the struct itself: all of it is read-only between calls. */
static int protect_meta(rguard_image *i, int prot)
{
    return mprotect(i, rguard__page_align(i->meta_bytes), prot) == 0 ? 0 : -errno;
}

int rguard_image_create(rguard_arena *a, rguard_image **out)
{
    if (a == NULL || out == NULL) {
        return -EINVAL;
    }
    size_t meta_bytes =
        sizeof(rguard_image) +
        a->n_pages * (sizeof(uint64_t) + sizeof(struct rguard__page) + 2 * sizeof(uint32_t));
    rguard_image *i = rguard__control_map(meta_bytes);
    if (i == NULL) {
        return -ENOMEM;
    }
    i->meta_bytes = meta_bytes;
    i->shadow_bytes = rguard__body_bytes(a);
    i->shadow = rguard__control_map(i->shadow_bytes);
    if (i->shadow == NULL) {
        rguard__control_unmap(i, meta_bytes);
        return -ENOMEM;
    }
    i->arena = a;
    i->epochs = (uint64_t *)(void *)(i + 1);
    i->records = (struct rguard__page *)(void *)(i->epochs + a->n_pages);
    i->digests = (uint32_t *)(void *)(i->records + a->n_pages);
    i->list = i->digests + a->n_pages;
    rguard__tracking(a, 1);
    if (a->slots == RGUARD_SLOTS_PACKED && !rguard__forced("no-huge-pages")) {
        (void)madvise(i->shadow, i->shadow_bytes, MADV_HUGEPAGE); /* fewer entries to protect */
    }
    (void)mprotect(i->shadow, i->shadow_bytes, PROT_READ);
    (void)protect_meta(i, PROT_READ);
    *out = i;
    return 0;
}

void rguard_image_destroy(rguard_image *i)
{
    if (i != NULL) {
        rguard__tracking(i->arena, -1);
        rguard__control_unmap(i->shadow, i->shadow_bytes);
        rguard__control_unmap(i, i->meta_bytes);
    }
}

/* ---- both directions ------------------------------------------------------------------------- */

/* Is @page the last one of a guarded slot? What is there, a guard or a pattern, is no image's
 * business. */
static bool ends_slot(const struct rguard__page *records, uint32_t page)
{
    const struct rguard__page *span = rguard__guarded_span(records, page);
    return span != NULL && page == rguard__guard_page(span);
}

/* Did @page change although nobody declared that? */
static bool differs(const rguard_image *i, uint32_t page)
{
    const rguard_arena *a = i->arena;
    bool had = rguard__page_readable(a, i->records, page);
    if (had != rguard__page_readable(a, a->pages, page)) {
        return true;
    }
    if (!had) {
        return ends_slot(i->records, page) && !rguard__slot_end_intact(a, page);
    }
    return rguard__page_crc(rguard__page_at(a, page)) != i->digests[page];
}

static void copy_state(rguard_arena *to, const rguard_arena *from)
{
    to->used_pages = from->used_pages;
    to->reset_slots = from->reset_slots;
    to->live_bytes = from->live_bytes;
    to->allocs = from->allocs;
    to->frees = from->frees;
    to->guarded_pages = from->guarded_pages;
    to->held = from->held;
    memcpy(to->packed, from->packed, sizeof to->packed);
    memcpy(to->packed_free, from->packed_free, sizeof to->packed_free);
    memcpy(to->guarded_free, from->guarded_free, sizeof to->guarded_free);
    to->layout = from->layout;
}

/* Stamps what the kernel has seen written in an audited arena; @found: what of it nobody
 * declared. */
static int begin(const rguard_image *i, int scope, struct rguard__undeclared *found)
{
    if (i == NULL || scope < RGUARD_IMAGE_ALL || scope > RGUARD_IMAGE_DECLARED) {
        return -EINVAL;
    }
    rguard_arena *a = i->arena;
    if (rguard__in_window(a)) {
        return RGUARD_ESTATE;
    }
    if (a->seal != RGUARD_SEAL_AUDIT) {
        return 0;
    }
    int rv = a->unsealed > 0 ? rguard__audit_boundary(a) : 0;
    return rv != 0 ? rv : rguard__audit_scan(a, found);
}

/* ---- take ------------------------------------------------------------------------------------ */

/* Adds those from @page to @end - 1, until the list has @max; false: there are more. */
static bool list_changed(rguard_image *i, int scope, size_t max, uint32_t page, uint32_t end)
{
    const rguard_arena *a = i->arena;
    const uint64_t since = scope == RGUARD_IMAGE_ALL ? 0 : i->epoch;
    for (; (page = rguard__next_stamped(a, page, end, since)) < end; page++) {
        if ((a->stamps[page] >= i->epoch && a->stamps[page] >= i->epochs[page]) ||
            (scope == RGUARD_IMAGE_ALL && (!i->valid || differs(i, page)))) {
            if (i->n_list == max) {
                i->cursor = page;
                return false;
            }
            i->list[i->n_list++] = page;
        }
    }
    return true;
}

/* Pages @from to @to - 1 of the list. */
static int copy_pages(rguard_image *i, uint32_t from, uint32_t to)
{
    const rguard_arena *a = i->arena;
    struct rguard__slot bad;
    for (uint32_t k = from; k < to; k++) {
        uint32_t page = i->list[k];
        if (rguard__page_readable(a, a->pages, page)) {
            size_t at = (size_t)page << rguard__page_shift;
            rguard__raw_copy(i->shadow + at, a->body + at, rguard__page);
            i->digests[page] = rguard__page_crc(i->shadow + at);
            i->taken++;
        }
        if (!rguard__slots_check(a, page, page, &bad)) { /* now that it is in the cache */
            return RGUARD_ECANARY;
        }
        i->records[page] = a->pages[page];
        i->epochs[page] = a->epoch;
    }
    return 0;
}

static uintptr_t piece_of(const rguard_image *i, uint32_t k)
{
    return ((uintptr_t)i->shadow + ((size_t)i->list[k] << rguard__page_shift)) & ~(PIECE - 1);
}

/* What a change of protection costs goes by the pages that it covers: only pieces that get some are
 * opened. */
static int copy_listed(rguard_image *i)
{
    const uintptr_t low = (uintptr_t)i->shadow, high = low + i->shadow_bytes;
    int rv = 0;
    for (uint32_t from = 0, to = 1; from < i->n_list && rv == 0; from = to++) {
        while (to < i->n_list && i->list[to] > i->list[to - 1] &&
               piece_of(i, to) <= piece_of(i, to - 1) + PIECE) {
            to++;
        }
        uintptr_t start = piece_of(i, from) > low ? piece_of(i, from) : low;
        size_t bytes = rguard__min(piece_of(i, to - 1) + PIECE, high) - start;
        if (mprotect((void *)start, bytes, PROT_READ | PROT_WRITE) != 0) {
            return -errno;
        }
        rv = copy_pages(i, from, to);
        (void)mprotect((void *)start, bytes, PROT_READ);
    }
    return rv;
}

/* No page of the shadow counts any more. */
static void forget(rguard_image *i)
{
    i->valid = false;
    i->epoch = 0;
    memset(i->epochs, 0, i->arena->used_pages * sizeof i->epochs[0]);
}

static int copy_changed(rguard_image *i, int scope, size_t max_pages)
{
    const uint32_t used = i->arena->used_pages, from = i->cursor < used ? i->cursor : 0;
    i->n_list = i->cursor = 0;
    bool all =
        list_changed(i, scope, max_pages, from, used) && list_changed(i, scope, max_pages, 0, from);
    i->valid = false; /* until all of it is there: the child of a fork may find it half way */
    i->taken = 0;
    i->arena->epoch++;
    int rv = copy_listed(i);
    if (rv != 0) {
        forget(i);
        return rv;
    }
    if (!all) {
        return -EAGAIN;
    }
    copy_state(&i->state, i->arena);
    i->epoch = i->arena->epoch;
    return 0;
}

static int take(rguard_image *i, int scope, size_t max_pages, uint64_t term, uint64_t index,
                uintptr_t pc)
{
    struct rguard__undeclared found = {0};
    int rv = begin(i, scope, &found);
    if (rv != 0) {
        return rv;
    }
    if (found.pages > 0) { /* no later audit will see it, and an image must not have it */
        struct rguard_violation v;
        rguard__violation_undeclared(&v, i->arena, &found, pc);
        rguard__report(&v, NULL);
        return RGUARD_EVIOLATION;
    }
    rv = rguard_check(i->arena, RGUARD_CHECK_FAST, NULL);
    if (rv != 0) {
        return rv;
    }
    rv = protect_meta(i, PROT_READ | PROT_WRITE);
    if (rv != 0) {
        return rv;
    }
    rguard__enter();
    rv = copy_changed(i, scope, max_pages);
    i->term = term;
    i->index = index;
    __atomic_store_n(&i->valid, rv == 0, __ATOMIC_RELEASE); /* last */
    rguard__leave();
    (void)protect_meta(i, PROT_READ);
    return rv;
}

int rguard_image_take(rguard_image *i, int scope, uint64_t term, uint64_t index)
{
    return take(i, scope, SIZE_MAX, term, index, (uintptr_t)__builtin_return_address(0));
}

int rguard_image_step(rguard_image *i, size_t max_pages, uint64_t term, uint64_t index)
{
    return max_pages == 0 ? -EINVAL
                          : take(i, RGUARD_IMAGE_DECLARED, max_pages, term, index,
                                 (uintptr_t)__builtin_return_address(0));
}

/* ---- restore --------------------------------------------------------------------------------- */

/* Lists the pages of the image whose contents or records are not what they were. */
static void list_differing(rguard_image *i, int scope)
{
    const rguard_arena *a = i->arena;
    bool all = a->layout != i->state.layout;
    const uint64_t since = all || scope == RGUARD_IMAGE_ALL ? 0 : i->epoch;
    const uint32_t used = i->state.used_pages;
    i->n_list = 0;
    for (uint32_t page = 0; (page = rguard__next_stamped(a, page, used, since)) < used; page++) {
        if (all || a->stamps[page] >= i->epoch || differs(i, page)) {
            i->list[i->n_list++] = page;
        }
    }
}

static int verify(const rguard_image *i)
{
    for (uint32_t k = 0; k < i->n_list; k++) {
        uint32_t page = i->list[k];
        if (rguard__page_readable(i->arena, i->records, page) &&
            rguard__page_crc(i->shadow + ((size_t)page << rguard__page_shift)) !=
                i->digests[page]) {
            return RGUARD_ECHECKSUM;
        }
    }
    return 0;
}

/* Takes away all spans that were made since, or, in another layout, whatever there is. */
static int drop_newer(const rguard_image *i)
{
    rguard_arena *a = i->arena;
    uint32_t keep = a->layout != i->state.layout ? 0 : i->state.used_pages;
    if (a->used_pages <= keep) {
        return 0;
    }
    rguard__slot_guards_drop(a, keep);
    int rv = rguard__seal_discard_spans(a, keep);
    size_t bytes = (size_t)(a->used_pages - keep) << rguard__page_shift;
    rguard__audit_cleared(a, rguard__page_at(a, keep), bytes);
    return rv;
}

/* Accessibility of the span at @page as it was: guards that went with another layout come back, as
 * far as they can be had, and slots enter and leave the quarantine. */
static int put_guards(const rguard_image *i, uint32_t page)
{
    rguard_arena *a = i->arena;
    const struct rguard__page *was = &i->records[page];
    bool anew = a->layout != i->state.layout;
    bool held = !anew && a->pages[page].state == RGUARD__HELD;
    uint8_t *base = rguard__page_at(a, page);
    size_t bytes = (size_t)(was->pages - 1) << rguard__page_shift;
    if (anew) {
        memcpy(&a->pages[page], was, was->pages * sizeof *was);
        a->pages[page + was->pages - 1].state = RGUARD__NO_GUARD;
        (void)rguard__slot_guard_give(a, page);
    } else if (!held && rguard__span_hidden(a, &a->pages[page])) {
        int rv = rguard__show(base, bytes);
        if (rv != 0) {
            return rv;
        }
    }
    if (held && was->state != RGUARD__HELD) {
        int rv = rguard__seal_discard(a, base, bytes);
        rguard__audit_cleared(a, base, bytes);
        return rv;
    }
    return !held && was->state == RGUARD__HELD ? rguard__guard_set(base, bytes) : 0;
}

static int put_pages(rguard_image *i)
{
    rguard_arena *a = i->arena;
    int rv = drop_newer(i);
    for (uint32_t k = 0; k < i->n_list && rv == 0; k++) {
        uint32_t page = i->list[k];
        if (i->records[page].first == page + 1 && i->records[page].guarded) {
            rv = put_guards(i, page);
        }
    }
    i->restored = 0;
    for (uint32_t k = 0; k < i->n_list && rv == 0; k++) {
        uint32_t page = i->list[k];
        size_t at = (size_t)page << rguard__page_shift;
        if (rguard__page_readable(a, i->records, page)) {
            rguard__raw_copy(a->body + at + a->alias, i->shadow + at, rguard__page);
            i->restored++;
        } else if (ends_slot(i->records, page)) {
            rguard__slot_end_renew(a, page);
        }
    }
    return rv;
}

static void put_records(rguard_image *i)
{
    rguard_arena *a = i->arena;
    bool dropped = a->layout != i->state.layout || a->used_pages > i->state.used_pages;
    for (uint32_t k = 0; k < i->n_list; k++) {
        uint32_t page = i->list[k];
        if (!ends_slot(i->records, page)) {
            a->pages[page] = i->records[page];
        }
        rguard__stamp_page(a, page);
    }
    if (a->used_pages > i->state.used_pages) {
        uint32_t newer = a->used_pages - i->state.used_pages;
        memset(&a->pages[i->state.used_pages], 0, newer * sizeof a->pages[0]);
        memset(&a->stamps[i->state.used_pages], 0, newer * sizeof a->stamps[0]);
    }
    i->state.layout = a->layout + dropped; /* never back: other images of @a go by it too */
    copy_state(a, &i->state);
    a->audit.armed_pages =
        a->audit.armed_pages < a->used_pages ? a->audit.armed_pages : a->used_pages;
}

/* Only what is alive may be touched by instrumented code. */
static void poison_again(const rguard_arena *a)
{
    if (!RGUARD__ASAN) {
        return;
    }
    struct rguard__slot s;
    rguard__slot_poison(a, a->body, rguard__body_bytes(a));
    uintptr_t end = (uintptr_t)rguard__page_at(a, a->used_pages);
    for (uintptr_t at = (uintptr_t)a->body; at < end;) {
        if (!rguard__slot_find(a, at, &s)) {
            at = (at | (rguard__page - 1)) + 1;
            continue;
        }
        if (s.state == RGUARD__LIVE) {
            rguard__slot_unpoison(a, s.obj, s.len);
        }
        at = (uintptr_t)s.end > at ? (uintptr_t)s.end : (at | (rguard__page - 1)) + 1;
    }
}

static int restore(rguard_image *i, int scope)
{
    rguard_arena *a = i->arena;
    list_differing(i, scope);
    int rv = verify(i);
    if (rv != 0) {
        return rv;
    }
    rv = rguard__seal_open(a);
    if (rv != 0) {
        return rv;
    }
    rv = put_pages(i);
    if (rv == 0) {
        put_records(i);
        rguard__write_magic(a);
        poison_again(a);
        i->epoch = ++a->epoch;
    } else {
        forget(i); /* half way: the arena is to be reset */
    }
    int closed = rguard__seal_close(a);
    return rv != 0 ? rv : closed;
}

int rguard_image_restore(rguard_image *i, int scope)
{
    if (i != NULL && !i->valid) {
        return RGUARD_ESTATE;
    }
    struct rguard__undeclared overwritten_anyway;
    int rv = begin(i, scope, &overwritten_anyway);
    if (rv != 0) {
        return rv;
    }
    rv = protect_meta(i, PROT_READ | PROT_WRITE);
    if (rv != 0) {
        return rv;
    }
    rguard__enter();
    rv = restore(i, scope);
    rguard__leave();
    (void)protect_meta(i, PROT_READ);
    return rv;
}

bool rguard_image_agrees(const rguard_image *i)
{
    struct rguard__slot bad;
    if (i == NULL || !i->valid || i->arena->layout != i->state.layout) {
        return false;
    }
    bool agrees = true;
    rguard__enter();
    for (uint32_t page = 0; page < i->state.used_pages && agrees; page++) {
        agrees = i->arena->stamps[page] >= i->epoch || !differs(i, page) ||
                 !rguard__slots_check(i->arena, page, page, &bad);
    }
    rguard__leave();
    return agrees;
}

int rguard_image_info(const rguard_image *i, struct rguard_image_info *info)
{
    if (i == NULL || info == NULL || info->size < sizeof info->size) {
        return -EINVAL;
    }
    struct rguard_image_info all = {
        .size = info->size,
        .term = i->term,
        .index = i->index,
        .valid = i->valid,
        .bytes = i->valid ? (uint64_t)i->state.used_pages << rguard__page_shift : 0,
        .pages_taken = i->taken,
        .pages_restored = i->restored};
    memcpy(info, &all, rguard__min(info->size, sizeof all));
    return 0;
}

uint8_t *rguard__image_shadow(const rguard_image *i)
{
    return i->shadow;
}
