/* SPDX-License-Identifier: Apache-2.0 */
/* Turns what the heap has found into a violation that names the block, and ends the process with
 * it. Under a replica the violation goes to the replica, which hands over and restarts.
 *
 * Invariant: nothing here takes a lock or allocates, and no caller holds a lock that malloc() needs. */
#include "guard/fault/fault.h"
#include "guard/heap/heap.h"
#include "guard/violation/report.h"

#include <stdlib.h>
#include <unistd.h>

/* Damage within this many bytes before a block may be an underflow of that block. */
#define UNDERFLOW_BYTES 64

/* This is what is known of the block that lies, or lay, at some address. */
struct block
{
    /* The start is NULL if no block is known. */
    const uint8_t *start;
    size_t len;
    /* A block that a mitigation holds is live too. */
    bool live, held;
    /* A block of a slab has a site and the end of its slot; a guarded block has a span. */
    uint32_t site;
    const uint8_t *slot_end;
    const struct rguard__span *span;
};

rguard__heap_fatal rguard__heap_on_fatal;
RGUARD__PER_THREAD bool rguard__heap_sweeping;
/* The block copy that this thread was refused would have gone this many bytes beyond its block. */
static RGUARD__PER_THREAD size_t refused_bytes;

static struct block block_at(const void *p);
static uintptr_t caller_of(struct block b);
static struct block culprit(const uint8_t **p);
static void describe(struct rguard_violation *v, uint32_t kind, const void *p, struct block b);
__attribute__((noreturn)) static void die(struct rguard_violation *v, const char *what,
                                          uintptr_t caller);

void rguard__heap_damaged(const uint8_t *p, uintptr_t caller)
{
    struct rguard_violation v = {.access = RGUARD_ACCESS_WRITE};
    const struct block b = culprit(&p);
    describe(&v, b.start != NULL && !b.live ? RGUARD_V_USE_AFTER_FREE : RGUARD_V_CANARY, p, b);
    die(&v, "", caller);
}

void rguard__heap_bad_free(const void *p, const char *what, uintptr_t caller)
{
    struct rguard_violation v = {.access = RGUARD_ACCESS_UNKNOWN};
    const struct block b = block_at(p);
    const bool was_given =
        b.start != NULL && p == b.start + rguard__padding_before(rguard__flags_of(caller_of(b)));
    describe(&v, was_given && (!b.live || b.held) ? RGUARD_V_DOUBLE_FREE : RGUARD_V_WRONG_ARENA, p,
             b);
    die(&v, what, caller);
}

/* The address that is reported is the first one outside the block. */
void rguard__heap_bad_copy(const void *p, size_t len, uint32_t access, const char *what,
                           uintptr_t caller)
{
    struct rguard_violation v = {.access = access};
    struct block b = block_at(p);
    const uint8_t *at = p;
    if (b.live && at >= b.start && at <= b.start + b.len) {
        at = b.start + b.len;
        refused_bytes = len - (size_t)(at - (const uint8_t *)p);
    } else if (b.slot_end != NULL && block_at(b.slot_end).live &&
               (b.slot_end - at <= RGUARD__GAP ||
                (at > b.start && (size_t)(b.slot_end - at) < len))) {
        b = block_at(b.slot_end);
    }
    describe(&v, b.start != NULL && !b.live ? RGUARD_V_USE_AFTER_FREE : RGUARD_V_BOUNDS, at, b);
    die(&v, what, caller);
}

bool rguard__heap_attribute(struct rguard_violation *v)
{
    const void *p = (const void *)(uintptr_t)v->address;
    const struct block b = block_at(p);
    if (b.span == NULL || b.start == NULL) {
        return false;
    }
    describe(v, b.live ? RGUARD_V_SLOT_GUARD : RGUARD_V_USE_AFTER_FREE, p, b);
    return true;
}

/* Returns how far the damage runs from @p in the @direction 1 or -1, until a gap of the slab is
 * intact. */
static size_t damaged_run(const uint8_t *p, ptrdiff_t direction)
{
    const size_t unit = rguard__unit_of(&rguard__slab_region, p);
    const uint8_t *from = rguard__slab_region.base + unit * RGUARD__UNIT;
    const uint8_t *to = from + RGUARD__LOAD(rguard__slab(unit)->filled);
    size_t run = 0;
    for (size_t n = 1; p >= from && p < to && n - run <= RGUARD__GAP; n++, p += direction) {
        run = *p != RGUARD__PATTERN ? n : run;
    }
    return run;
}

/* Returns true if the program has followed or freed a pointer that it read from the pattern. x86-64
 * does not name the address of such a fault, so there any address that is not canonical counts. */
static bool used_pattern(const struct rguard_violation *v)
{
    const bool is_pattern = (v->address ^ RGUARD__PATTERN_WORD) << 8 >> 40 == 0;
    return v->kind == RGUARD_V_WILD ? is_pattern || v->si_code == SI_KERNEL
                                    : is_pattern && v->kind == RGUARD_V_WRONG_ARENA;
}

/* A pointer out of the pattern was read from a block that was freed or never written, and damage
 * without a block lies in a slab that has been emptied. Neither has a site. */
void rguard__heap_diagnose(const struct rguard_violation *v, struct rguard__diagnosis *out)
{
    const bool is_ours = v->arena_id == RGUARD_HEAP_ARENA_ID && v->kind != RGUARD_V_WRONG_ARENA;
    const uint8_t *p = (const uint8_t *)(uintptr_t)v->address;
    if (!is_ours && !used_pattern(v)) {
        return;
    }
    const struct block b = is_ours ? block_at(p - v->offset) : (struct block){0};
    const uint8_t flags = rguard__flags_of(caller_of(b));
    *out = (struct rguard__diagnosis){.site = caller_of(b) & RGUARD__ADDRESS,
                                      .len = b.start != NULL ? b.len - rguard__padding(flags) : 0,
                                      .error = RGUARD__USE_AFTER_FREE,
                                      .flags = flags,
                                      .in_heap = 1};
    if (v->kind == RGUARD_V_DOUBLE_FREE) {
        out->error = RGUARD__DOUBLE_FREE;
    } else if (b.start != NULL && v->kind != RGUARD_V_USE_AFTER_FREE) {
        const bool before = v->offset < 0;
        out->error = before ? RGUARD__UNDERRUN : RGUARD__OVERRUN;
        out->distance =
            (uint64_t)(before ? -v->offset - 1 : v->slot_offset) +
            (v->kind == RGUARD_V_CANARY && b.span == NULL      ? damaged_run(p, before ? -1 : 1)
             : v->kind == RGUARD_V_BOUNDS && refused_bytes > 0 ? refused_bytes
                                                               : 1);
    }
}

/* ---- which block ----------------------------------------------------------------------------- */

static struct block block_at(const void *p)
{
    struct rguard__heap_slot slot;
    if (rguard__region_has(&rguard__guarded_region, p)) {
        const struct rguard__span *s = rguard__span_at(p);
        if (s == NULL) {
            return (struct block){0};
        }
        return (struct block){.start = s->start,
                              .len = s->len,
                              .live = s->live,
                              .held = (s->marks & RGUARD__IS_HELD) != 0,
                              .span = s};
    }
    if (!rguard__region_has(&rguard__slab_region, p)) {
        return (struct block){0};
    }
    const uint32_t class_ = rguard__slot_at(p, &slot);
    if (class_ == 0) {
        /* Before the first slot of a slab, the nearest block is the one in that slot. */
        const uintptr_t unit = rguard__unit_of(&rguard__slab_region, p);
        const uint8_t *first = rguard__slab_region.base + unit * RGUARD__UNIT +
                               rguard__size_classes[rguard__slab_region.layout[unit]].first;
        return (const uint8_t *)p < first ? block_at(first) : (struct block){0};
    }
    const uint32_t tag = RGUARD__LOAD(*slot.tag);
    return (struct block){.start = tag != 0 ? slot.start : NULL,
                          .len = rguard__tag_len(tag, class_),
                          .live = (tag & RGUARD__TAG_LIVE) != 0,
                          .held = (tag & RGUARD__TAG_FREED) != 0,
                          .site = tag >> RGUARD__TAG_SITE_SHIFT,
                          .slot_end = slot.start + rguard__size_classes[class_].size};
}

/* Returns the caller that allocated @b, or 0. */
static uintptr_t caller_of(struct block b)
{
    return b.span != NULL ? b.span->allocated[0] : rguard__sites[b.site];
}

/* Returns the block whose user has most likely written the damaged byte *@p, and moves *@p to the
 * damaged byte nearest to that block. An overflow runs on through the following slots, so the
 * search goes back for as long as the gaps are damaged. An underflow damages the end of the slot
 * before, but not the byte that follows the block there. */
static struct block culprit(const uint8_t **p)
{
    struct block b = block_at(*p);
    if (b.slot_end == NULL || *p < b.start) {
        return b;
    }
    const struct block next = block_at(b.slot_end);
    const bool overflowed = b.live && b.start[b.len] != RGUARD__PATTERN;
    if (next.live && !overflowed && b.slot_end - *p <= UNDERFLOW_BYTES &&
        b.slot_end[-1] != RGUARD__PATTERN) {
        *p = b.slot_end - 1;
        return next;
    }
    struct rguard__heap_slot slot;
    (void)rguard__slot_at(*p, &slot);
    for (const uint8_t *gap = slot.start - 1;
         *gap != RGUARD__PATTERN && rguard__slot_at(gap, &slot) != 0; gap = slot.start - 1) {
        const struct block before = block_at(gap);
        if (before.live && before.start[before.len] != RGUARD__PATTERN) {
            b = before;
        }
    }
    if (b.live && b.start[b.len] != RGUARD__PATTERN) {
        *p = b.start + b.len;
    }
    return b;
}

static uint32_t copy_stack(uint64_t *to, const uint64_t *from)
{
    uint32_t n = 0;
    for (; n < RGUARD_SLOT_FRAMES && from[n] != 0; n++) {
        to[n] = from[n] & RGUARD__ADDRESS;
    }
    return n;
}

static void describe(struct rguard_violation *v, uint32_t kind, const void *p, struct block b)
{
    v->kind = kind;
    v->class_ = RGUARD_CLASS_IMPRECISE;
    v->arena_id = RGUARD_HEAP_ARENA_ID;
    __builtin_memcpy(v->arena, "heap", sizeof "heap");
    v->address = (uintptr_t)p;
    if (b.start == NULL) {
        return;
    }
    v->offset = (const uint8_t *)p - b.start;
    v->slot_offset = v->offset - (int64_t)b.len;
    if (b.span != NULL) {
        v->n_alloc_frames = copy_stack(v->alloc_frames, b.span->allocated);
        v->n_free_frames = b.live ? 0 : copy_stack(v->free_frames, b.span->freed);
    } else if (b.site != 0) {
        v->alloc_frames[0] = rguard__sites[b.site] & RGUARD__ADDRESS;
        v->n_alloc_frames = 1;
    }
}

/* ---- the end --------------------------------------------------------------------------------- */

/* Prints the report of the first finding. A handler of SIGABRT may run into the same damage again,
 * and so may other threads, which then wait for the end. */
static void report_once(struct rguard_violation *v)
{
    static uint32_t reporter;
    uint32_t first = 0;
    v->tid = (uint32_t)gettid();
    v->class_ = RGUARD_CLASS_FATAL;
    if (__atomic_compare_exchange_n(&reporter, &first, v->tid, false, __ATOMIC_SEQ_CST,
                                    __ATOMIC_SEQ_CST)) {
        rguard__print_report(v, true);
        return;
    }
    if (first != v->tid) {
        sleep(10);
    }
    rguard__default_action(SIGABRT, false);
}

/* Returns the frame pointer of the function that @caller returns to, or 0. The heap's own frames,
 * which lie between, all have frame pointers. */
static uintptr_t frame_of(uintptr_t caller)
{
    const uintptr_t *frame = __builtin_frame_address(0);
    while (caller != 0 && frame[1] != caller) {
        frame = (const uintptr_t *)frame[0];
    }
    return frame[0];
}

static void die(struct rguard_violation *v, const char *what, uintptr_t caller)
{
    const rguard__heap_fatal fatal = RGUARD__LOAD(rguard__heap_on_fatal);
    rguard__libc_move(v->what, what, strnlen(what, sizeof v->what - 1), SIZE_MAX);
    v->pc = caller != 0 ? caller & RGUARD__ADDRESS : RGUARD__CALLER;
    if (fatal != NULL) {
        fatal(v, frame_of(v->pc), rguard__heap_sweeping);
    }
    report_once(v);
    abort();
}

/* Under a replica the library's own handler has reported the fault before it calls this one. */
static void on_fault(int signo, siginfo_t *info, void *context)
{
    const struct rguard__signal s = rguard__signal_read(signo, info, context);
    struct rguard_violation v = {.access = s.access,
                                 .address = (uintptr_t)info->si_addr,
                                 .pc = s.pc,
                                 .signo = signo,
                                 .si_code = info->si_code};
    if (s.located && RGUARD__LOAD(rguard__heap_on_fatal) == NULL && rguard__heap_attribute(&v)) {
        report_once(&v);
    }
    rguard__default_action(signo, s.sent);
}

/* SA_NODEFER tells the library's handler that this one repairs no faults. */
void rguard__heap_catch_faults(void)
{
    struct sigaction act;
    if (sigaction(SIGSEGV, NULL, &act) == 0 && act.sa_handler == SIG_DFL) {
        act = (struct sigaction){.sa_sigaction = on_fault,
                                 .sa_flags = SA_ONSTACK | SA_SIGINFO | SA_NODEFER};
        (void)sigaction(SIGSEGV, &act, NULL);
    }
}
