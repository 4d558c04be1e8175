/* SPDX-License-Identifier: Apache-2.0 */
/* An image is an in-memory checkpoint of an arena: its last verified state, to go back to when the
 * undo log cannot be trusted (class IMPRECISE).
 *
 *     shadow    [page 0][page 1] ... [page n]     read-only but where pages are being copied
 *     metadata  allocator's state | page records | CRC32C of each page      read-only between calls
 *
 *     take      magic words and slots on the changed pages pass  ->  changed pages into the shadow
 *     restore   shadow pages pass their CRCs  ->  differing pages, guards, records back
 *
 * A page counts as changed if its stamp is not older than the image: it was declared, allocated or
 * freed, or, in an audited arena, the kernel saw a write to it. Scope ALL compares every page
 * instead, which is the only way to find and undo damage to undeclared pages.
 *
 * Invariant: a restore copies nothing until every shadow page that it needs has passed its CRC. An
 * image whose take did not complete is not valid. */
#include "guard/arena/memory/memory.h"

#include <errno.h>
#include <sys/mman.h>

/* The image's copy of the pages (the shadow) is made writable in aligned pieces of this size, so
 * that huge pages are not split. */
#define PIECE ((uintptr_t)2 << 20)

struct rguard_image
{
    rguard_arena *arena;
    bool valid;
    uint64_t term, index;
    /* This is the arena's logical clock when the image was taken. A page whose entry in the arena's
     * stamps[] is at least this has changed since. */
    uint64_t epoch;
    /* These count the pages that the last take and the last restore copied. */
    uint64_t taken, restored;
    /* This is a copy of the arena's struct, in which only the allocator's fields are set. */
    rguard_arena state;
    /* This is a copy of the arena's page records. */
    struct rguard__page *records;
    /* For each page, this is the arena's logical clock when it was last copied. rguard_image_step()
     * may have copied it after `epoch`. */
    uint64_t *epochs;
    /* This array has the CRC32C of each page of the shadow. */
    uint32_t *checksums;
    /* This lists the pages that the current take or restore has to process. */
    uint32_t *list;
    uint32_t n_list;
    /* The next rguard_image_step() starts at this page, so that busy pages cannot starve the
     * others. */
    uint32_t cursor;
    /* The shadow is the copy of the body's pages. */
    uint8_t *shadow;
    size_t meta_bytes, shadow_bytes;
};

/* ---- create, destroy ------------------------------------------------------------------------- */

/* Sets the protection of the image's metadata, including @i itself, which is read-only between
 * calls. */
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
        sizeof(rguard_image) + RGUARD__HOLD_QUEUE * sizeof(struct rguard__held_slot) +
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
    /* An image is only a copy, so a core dump does without a large one. */
    rguard__spare_core(i, meta_bytes);
    rguard__spare_core(i->shadow, i->shadow_bytes);
    i->arena = a;
    i->epochs = (uint64_t *)(void *)(i + 1);
    i->records = (struct rguard__page *)(void *)(i->epochs + a->n_pages);
    i->checksums = (uint32_t *)(void *)(i->records + a->n_pages);
    i->list = i->checksums + a->n_pages;
    i->state.hold_queue = (struct rguard__held_slot *)(void *)(i->list + a->n_pages);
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

/* Returns true if @page is the last of a guarded slot. Images do not store that page, which holds a
 * guard or a pattern. */
static bool ends_slot(const struct rguard__page *records, uint32_t page)
{
    const struct rguard__page *span = rguard__guarded_span(records, page);
    return span != NULL && page == rguard__guard_page(span);
}

/* Returns true if @page differs from the image, in its checksum or in whether it is readable. */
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
    return rguard__page_crc(rguard__page_at(a, page)) != i->checksums[page];
}

/* Returns how many entries of the list, from entry @k on, are consecutive pages that @records call
 * released. */
static uint32_t released_run(const rguard_image *i, const struct rguard__page *records, uint32_t k)
{
    uint32_t n = 0;
    while (k + n < i->n_list && i->list[k + n] == i->list[k] + n &&
           records[i->list[k + n]].released) {
        n++;
    }
    return n;
}

/* Copies the allocator's state: its counters, free lists and quarantine. */
static void copy_state(rguard_arena *to, const rguard_arena *from)
{
    to->used_pages = from->used_pages;
    to->reset_slots = from->reset_slots;
    to->live_bytes = from->live_bytes;
    to->allocs = from->allocs;
    to->frees = from->frees;
    to->guarded_pages = from->guarded_pages;
    to->held = from->held;
    to->mitigated = from->mitigated;
    for (uint64_t k = from->mitigated.head; k < from->mitigated.tail; k++) {
        to->hold_queue[k % RGUARD__HOLD_QUEUE] = from->hold_queue[k % RGUARD__HOLD_QUEUE];
    }
    to->reclaim = from->reclaim;
    memcpy(to->packed, from->packed, sizeof to->packed);
    memcpy(to->packed_free, from->packed_free, sizeof to->packed_free);
    memcpy(to->guarded_free, from->guarded_free, sizeof to->guarded_free);
    to->layout = from->layout;
}

/* Checks the arguments of a take or a restore. In an audited arena, it also stamps the pages that
 * the kernel saw written, and stores the undeclared ones in @found. */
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

/* Appends the changed pages in [page, end) to the list. Returns false if it had to stop because the
 * list has @max entries. */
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

/* Copies the pages of the list entries [from, to) into the shadow, and verifies their slots. */
static int copy_pages(rguard_image *i, uint32_t from, uint32_t to)
{
    RGUARD_ASSERT(from <= to && to <= i->n_list);
    const rguard_arena *a = i->arena;
    struct rguard__slot bad;
    for (uint32_t k = from; k < to; k++) {
        uint32_t page = i->list[k];
        if (rguard__page_readable(a, a->pages, page)) {
            size_t at = (size_t)page << rguard__page_shift;
            rguard__raw_copy(i->shadow + at, a->body + at, rguard__page);
            i->checksums[page] = rguard__page_crc(i->shadow + at);
            i->taken++;
        }
        if (!rguard__slots_check(a, page, page, &bad)) { /* cheap while the page is cached */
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

/* Copies all listed pages. The cost of mprotect() grows with the range, so only those pieces of the
 * shadow that receive a page are made writable. */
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

/* Gives back the shadow's copy of the listed pages that the arena has released. */
static void drop_released(const rguard_image *i)
{
    for (uint32_t k = 0, n; k < i->n_list; k += n > 0 ? n : 1) {
        n = released_run(i, i->records, k);
        if (n > 0) {
            (void)madvise(i->shadow + ((size_t)i->list[k] << rguard__page_shift),
                          (size_t)n << rguard__page_shift, MADV_DONTNEED);
        }
    }
}

/* Invalidates the image, so that the next take copies every page. */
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
    i->valid = false; /* a fork may interrupt the copy, and the child must not trust it */
    i->taken = 0;
    i->arena->epoch++;
    int rv = copy_listed(i);
    if (rv != 0) {
        forget(i);
        return rv;
    }
    drop_released(i);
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
    /* Report it now: no later audit will see it, and it must not get into the image unnoticed. */
    if (found.pages > 0) {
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
    __atomic_store_n(&i->valid, rv == 0, __ATOMIC_RELEASE); /* must be the last store */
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

/* Lists the pages whose contents or records differ from the image's. */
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

/* Checks the CRC of each listed page of the shadow. Returns 0 or RGUARD_ECHECKSUM. */
static int verify(const rguard_image *i)
{
    for (uint32_t k = 0; k < i->n_list; k++) {
        uint32_t page = i->list[k];
        if (rguard__page_readable(i->arena, i->records, page) &&
            rguard__page_crc(i->shadow + ((size_t)page << rguard__page_shift)) !=
                i->checksums[page]) {
            return RGUARD_ECHECKSUM;
        }
    }
    return 0;
}

/* Returns true if the arena and the image have a guarded span of the same length at @page. */
static bool same_span(const rguard_image *i, uint32_t page)
{
    const struct rguard__page *was = &i->records[page], *is = &i->arena->pages[page];
    return i->arena->layout == i->state.layout && was->guarded && is->guarded &&
           was->pages == is->pages;
}

/* Releases the guarded span at @page, whatever the state of its slot, so that none of its pages is
 * inaccessible any more. */
static int drop_span(rguard_arena *a, uint32_t page)
{
    const struct rguard__page *span = &a->pages[page];
    uint8_t *base = rguard__page_at(a, page);
    const size_t bytes = (size_t)(span->pages - 1) << rguard__page_shift;
    int rv = rguard__span_hidden(a, span) ? rguard__show(base, bytes) : 0;
    if (rv == 0 && span->state == RGUARD__HELD) {
        rv = rguard__seal_discard(a, base, bytes);
        rguard__audit_cleared(a, base, bytes);
    }
    rv = rv != 0 ? rv : rguard__slot_guard_remove(a, page);
    if (rv == 0) {
        rguard__span_release(a, page);
    }
    return rv;
}

/* Drops the guarded spans that were made after the image, on pages that it had used otherwise. */
static int drop_reused(const rguard_image *i)
{
    rguard_arena *a = i->arena;
    int rv = 0;
    for (uint32_t k = 0; k < i->n_list && rv == 0 && a->layout == i->state.layout; k++) {
        if (a->pages[i->list[k]].guarded && !same_span(i, i->list[k])) {
            rv = drop_span(a, i->list[k]);
        }
    }
    return rv;
}

/* Discards the spans that were made after the image, or all spans if a reset or another restore has
 * taken pages away since. */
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

/* Restores the protection of the guarded span at @page. Guards that were lost with their
 * span come back, as far as the budget allows, and the slot enters or leaves the quarantine. */
static int put_guards(const rguard_image *i, uint32_t page)
{
    rguard_arena *a = i->arena;
    const struct rguard__page *was = &i->records[page];
    bool anew = !same_span(i, page);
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

/* Copies the listed pages from the shadow back into the arena, and restores their guards. */
static int put_pages(rguard_image *i)
{
    rguard_arena *a = i->arena;
    int rv = drop_reused(i);
    rv = rv != 0 ? rv : drop_newer(i);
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
        } else if (i->records[page].released) {
            const uint32_t n = released_run(i, i->records, k);
            rguard__seal_give_back(a, page, n);
            k += n - 1;
        }
    }
    return rv;
}

/* Restores the page records and the allocator's state. */
static void put_records(rguard_image *i)
{
    rguard_arena *a = i->arena;
    bool dropped = a->layout != i->state.layout || a->used_pages > i->state.used_pages;
    for (uint32_t k = 0; k < i->n_list; k++) {
        uint32_t page = i->list[k];
        rguard__page_set(a, page, ends_slot(i->records, page) ? a->pages[page] : i->records[page]);
    }
    if (a->used_pages > i->state.used_pages) {
        uint32_t newer = a->used_pages - i->state.used_pages;
        memset(&a->pages[i->state.used_pages], 0, newer * sizeof a->pages[0]);
        memset(&a->stamps[i->state.used_pages], 0, newer * sizeof a->stamps[0]);
    }
    /* The layout's version never goes back, because other images of @a compare with it too. */
    i->state.layout = a->layout + dropped;
    copy_state(a, &i->state);
    a->hints_stale = true;
    a->audit.armed_pages =
        a->audit.armed_pages < a->used_pages ? a->audit.armed_pages : a->used_pages;
}

/* Rebuilds ASan's poisoning after a restore, so that only live objects are accessible. */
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
    RGUARD_ASSERT(i->valid);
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
        forget(i); /* the arena is half restored, and the caller must reset it */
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
