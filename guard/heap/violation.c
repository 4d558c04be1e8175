/* SPDX-License-Identifier: Apache-2.0 */
/* Turns what the heap has found into a violation that names the block, and decides what follows:
 *
 *     an overrun that the block can grow over          nothing, as with padding (grow.c)
 *     an access to padding that traps                  the same (trap.c)
 *     a bad read                                       the program goes on (survived.c)
 *     damage that is found by chance, at a site that   the same
 *       is excused because restarts have not cured it,
 *       unless it has reached another live block
 *     anything else, and everything if the heap stops  the process ends
 *
 * Under a replica a fatal violation goes to the replica, which hands over and restarts.
 *
 * Invariant: nothing here allocates, and no caller holds a lock that malloc() needs. */
#include "guard/fault/fault.h"
#include "guard/heap/budget.h"
#include "guard/heap/extent.h"
#include "guard/heap/heap.h"
#include "guard/violation/report.h"

#include <errno.h>
#include <stdlib.h>
#include <unistd.h>

/* Damage within this many bytes before a block may be an underflow of that block. */
#define UNDERFLOW_BYTES 64
/* At most this many sites are excused. */
#define MOST_EXCUSED 8u

/* This is what is known of the block that lies, or lay, at some address. */
struct block
{
    /* The start is NULL if no block is known. */
    const uint8_t *start;
    size_t len;
    /* A block that a mitigation holds is live too. */
    bool live, held;
    /* A block of a slab has a tag and the end of its slot; a guarded block has a span. */
    uint64_t tag;
    const uint8_t *slot_end;
    const struct rguard__span *span;
};

/* The block copy that this thread was refused would have gone this many bytes beyond its block. */
static RGUARD__PER_THREAD size_t refused_bytes;
static uintptr_t excused[MOST_EXCUSED];
static unsigned n_excused;

static struct block block_at(const void *p);
static uintptr_t caller_of(struct block b);
static uintptr_t freer_of(struct block b);
static struct block culprit(const uint8_t **p);
static void describe(struct rguard_violation *v, uint32_t kind, const void *p, struct block b);
static struct block describe_copy(struct rguard_violation *v, const uint8_t *p, size_t len);
static void locate(struct rguard_violation *v, const char *what, uintptr_t caller);
static bool may_go_on(const struct rguard_violation *v, struct block b);
static bool is_by_chance(const struct rguard_violation *v, struct block b);
static bool has_spread(const struct rguard_violation *v, struct block b);
__attribute__((noreturn)) static void die(struct rguard_violation *v);

void rguard__heap_damaged(const uint8_t *p, uintptr_t caller)
{
    if (rguard__heap_gives_up != NULL) {
        _longjmp(*rguard__heap_gives_up, 1);
    }
    struct rguard_violation v = {.access = RGUARD_ACCESS_WRITE};
    const struct block b = culprit(&p);
    describe(&v, b.start != NULL && !b.live ? RGUARD_V_USE_AFTER_FREE : RGUARD_V_CANARY, p, b);
    locate(&v, "", caller != 0 ? caller : RGUARD__CALLER);
    if (!may_go_on(&v, b)) {
        die(&v);
    }
    rguard__survived_add(&v);
}

void rguard__heap_written_after_move(const uint8_t *start)
{
    if (rguard__heap_gives_up != NULL) {
        _longjmp(*rguard__heap_gives_up, 1);
    }
    struct rguard_violation v = {.access = RGUARD_ACCESS_WRITE};
    const struct block b = block_at(start);
    describe(&v, RGUARD_V_USE_AFTER_FREE, start, b);
    locate(&v, "", RGUARD__CALLER);
    if (!may_go_on(&v, b)) {
        rguard__heap_sweeping = true;
        die(&v);
    }
    rguard__survived_add(&v);
}

void rguard__heap_bad_free(const void *p, const char *what, uintptr_t caller)
{
    struct rguard_violation v = {.access = RGUARD_ACCESS_UNKNOWN};
    const struct block b = block_at(p);
    const bool was_given =
        b.start != NULL && p == b.start + rguard__padding_before(rguard__flags_of(caller_of(b)));
    describe(&v, was_given && (!b.live || b.held) ? RGUARD_V_DOUBLE_FREE : RGUARD_V_WRONG_ARENA, p,
             b);
    locate(&v, what, caller != 0 ? caller : RGUARD__CALLER);
    die(&v);
}

size_t rguard__heap_bad_read(const void *p, size_t len, const char *what, uintptr_t caller)
{
    const int saved_errno = errno;
    const size_t grown = rguard__grown_room(p);
    if (grown > 0 && len <= grown) {
        return grown;
    }
    struct rguard_violation v = {.access = RGUARD_ACCESS_READ};
    const struct block b = describe_copy(&v, p, len);
    locate(&v, what, caller);
    if (!may_go_on(&v, b) || (b.span != NULL && !rguard__guarded_open(rguard__span_at(p)))) {
        die(&v);
    }
    if (!rguard__loads_has_reported(p, len)) {
        rguard__survived_add(&v);
    }
    errno = saved_errno;
    const size_t offset = (uintptr_t)p - (uintptr_t)b.start;
    return grown > 0 ? grown : b.start != NULL && offset <= b.len ? b.len - offset : SIZE_MAX;
}

/* Returns true if a write of @len bytes from @p on may go ahead, because its block grows. */
static bool makes_room(const uint8_t *p, size_t len)
{
    const int saved_errno = errno;
    struct rguard__span *s =
        rguard__region_has(&rguard__guarded_region, p) ? rguard__span_at(p) : NULL;
    const bool has_room =
        rguard__block_grows(p, len) && (s == NULL || p + len <= s->end || rguard__guarded_open(s));
    errno = saved_errno;
    return has_room;
}

void rguard__heap_bad_write(const void *p, size_t len, uint32_t kind, const char *what,
                            uintptr_t caller)
{
    struct rguard_violation v = {.access = RGUARD_ACCESS_WRITE};
    if (makes_room(p, len)) {
        return;
    }
    (void)describe_copy(&v, p, len);
    v.kind = v.kind == RGUARD_V_BOUNDS ? kind : v.kind;
    locate(&v, what, caller);
    die(&v);
}

/* Describes the SIGSEGV @s in @v. Returns false if it has hit no span that has had a block. */
static bool describe_fault(const struct rguard__signal *s, struct rguard_violation *v)
{
    *v = (struct rguard_violation){.access = s->access,
                                   .address = (uintptr_t)s->info->si_addr,
                                   .pc = s->pc,
                                   .signo = s->signo,
                                   .si_code = s->info->si_code};
    return s->located && rguard__heap_attribute(v);
}

/* Another thread may have opened the page since the fault. Then the instruction is tried again, but
 * only once for each opening, because the program may have protected the page itself. */
bool rguard__heap_survives_fault(const struct rguard__signal *s)
{
    static RGUARD__PER_THREAD uintptr_t retried;
    const uint8_t *const p = s->info->si_addr;
    struct rguard__span *span =
        rguard__region_has(&rguard__guarded_region, p) ? rguard__span_at(p) : NULL;
    struct rguard_violation v;
    if (span == NULL || !describe_fault(s, &v)) {
        return false;
    }
    if (rguard__guarded_unprotect(span) || rguard__trap_springs(span, &v)) {
        return true;
    }
    if (!rguard__guarded_bars(span, p)) {
        const uintptr_t before = retried;
        retried = (uintptr_t)p ^ (uintptr_t)RGUARD__LOAD(span->openings) << 48;
        return retried != before;
    }
    /* The store may be one of many. The apply's check finds out how far they have gone. */
    if (v.access == RGUARD_ACCESS_WRITE && makes_room(p, 1)) {
        rguard__cache_note(rguard__cache, (struct rguard__heap_slot){.start = span->start});
        return true;
    }
    /* An emulator may not say. If it was a write, the checksum or the pattern will show that. */
    v.access = v.access != RGUARD_ACCESS_UNKNOWN ? v.access : RGUARD_ACCESS_READ;
    if (!may_go_on(&v, block_at(p)) || !rguard__guarded_open(span)) {
        return false;
    }
    rguard__unblock_faults(); /* The unwinder may fault. */
    rguard__survived_add(&v);
    return true;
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

/* Returns the first byte behind a block whose overrun has left its slot or span, or NULL. It looks at
 * the blocks that this thread's apply has handled, and at the span before that of the @fault. */
static const uint8_t *escaped_nearby(const uint8_t *fault)
{
    const struct rguard__cache *c = rguard__cache;
    const struct rguard__span *s =
        rguard__region_has(&rguard__guarded_region, fault) ? rguard__span_at(fault) : NULL;
    const uint8_t *p = s != NULL ? rguard__escaped_at(s->base - 1) : NULL;
    for (size_t i = 0; p == NULL && c != NULL && i < rguard__min(c->n_noted, c->most_noted); i++) {
        p = rguard__escaped_at(c->noted[i].start);
    }
    return p;
}

/* An overrun that has damaged pointers shows as a wild access, a failed assertion or a bad free. One
 * that runs on through an open guard page faults in the next span. */
bool rguard__heap_blame_overrun(struct rguard_violation *v, bool everywhere)
{
    const bool is_ours = v->arena_id == RGUARD_HEAP_ARENA_ID;
    const bool names_no_block =
        is_ours ? v->kind == RGUARD_V_WRONG_ARENA
                : v->arena_id == 0 && (v->kind == RGUARD_V_WILD || v->kind == RGUARD_V_SIGNAL);
    if ((!names_no_block && (everywhere || !is_ours || v->signo == 0)) ||
        RGUARD__HEAP_OFF(blames)) {
        return false;
    }
    const uint8_t *p = everywhere ? rguard__escaped_anywhere()
                                  : escaped_nearby((const uint8_t *)(uintptr_t)v->address);
    if (p == NULL) {
        return false;
    }
    const struct block b = culprit(&p);
    describe(v, RGUARD_V_CANARY, p, b);
    v->class_ = RGUARD_CLASS_FATAL;
    v->access = RGUARD_ACCESS_WRITE;
    v->signo = v->si_code = 0;
    v->what[0] = '\0';
    return true;
}

/* Returns how far the overrun or underrun @v of the block @b is known to have gone beyond it. */
static uint64_t distance_of(const struct rguard_violation *v, struct block b)
{
    const uint8_t *const p = (const uint8_t *)(uintptr_t)v->address;
    const bool before = v->offset < 0, has_traces = v->kind == RGUARD_V_CANARY;
    if (has_traces && b.span != NULL && !before) {
        return rguard__span_run(b.span);
    }
    return (uint64_t)(before ? -v->offset - 1 : v->slot_offset) +
           (has_traces && b.span == NULL              ? rguard__damaged_run(p, before ? -1 : 1)
            : v->what[0] != '\0' && refused_bytes > 0 ? refused_bytes
                                                      : 1);
}

/* A pointer that is garbage, for which x86-64 names no address, may have been read from a block that
 * was freed and reused. Damage without a block lies in a slot that has never been used. Neither has
 * a site. */
void rguard__heap_diagnose(const struct rguard_violation *v, struct rguard__diagnosis *out)
{
    const uint8_t *p = (const uint8_t *)(uintptr_t)v->address;
    const bool is_ours = v->arena_id == RGUARD_HEAP_ARENA_ID && v->kind != RGUARD_V_WRONG_ARENA;
    if (!is_ours && (v->kind != RGUARD_V_WILD || v->si_code != SI_KERNEL)) {
        return;
    }
    const struct block b = is_ours ? block_at(p - v->offset) : (struct block){0};
    const uint16_t flags = rguard__flags_of(caller_of(b));
    *out = (struct rguard__diagnosis){.site = caller_of(b) & RGUARD__ADDRESS,
                                      .len = b.start != NULL ? b.len - rguard__padding(flags) : 0,
                                      .error = RGUARD__USE_AFTER_FREE,
                                      .flags = flags & RGUARD__COARSE_FLAGS,
                                      .in_heap = 1,
                                      .by_chance = is_ours && is_by_chance(v, b),
                                      .over_budget = rguard__heap_over_budget() > 0,
                                      .can_raise_budget = rguard__budget_can_rise()};
    if (v->kind == RGUARD_V_DOUBLE_FREE) {
        out->error = RGUARD__DOUBLE_FREE;
    } else if (b.start != NULL && v->kind != RGUARD_V_USE_AFTER_FREE) {
        const bool before = v->offset < 0;
        out->error = before ? RGUARD__UNDERRUN : RGUARD__OVERRUN;
        out->halvings =
            rguard__halvings_for(before ? rguard__step_before(flags) : rguard__step_behind(flags)) &
            7;
        out->is_old = !before && !rguard__apply_has_handled(b.start);
        out->was_expected = out->is_old && rguard__site_is_padded(out->site);
        out->has_spread = has_spread(v, b);
        out->distance = distance_of(v, b);
        rguard__budget_diagnose(v, flags, out);
    } else if (b.start != NULL) {
        /* A held block is reported only if it has moved. */
        out->has_moved = (b.live && b.held) || (freer_of(b) & RGUARD__FAMILY) == RGUARD__BY_MOVE;
        rguard__budget_diagnose(v, flags, out);
    }
}

/* ---- whether the program goes on ------------------------------------------------------------- */

/* Returns true if the same mistake, in the same entry, might not be found at another try. A refused
 * call always is. So is a write into a block that the apply has freed, or right beside one that it
 * has handled, wherever that block lies. In a thorough heap a trap needs no luck either. */
static bool is_by_chance(const struct rguard_violation *v, struct block b)
{
    const bool is_beside = v->slot_offset < RGUARD__ALIGN && v->offset >= -(int64_t)RGUARD__ALIGN;
    if (v->what[0] != '\0' || v->kind == RGUARD_V_DOUBLE_FREE ||
        (v->signo != 0 && rguard__heap_settings.thorough)) {
        return false;
    }
    return v->access == RGUARD_ACCESS_READ || !is_beside || !rguard__apply_has_handled(b.start);
}

/* Returns true if @v is an overrun or underrun of @b that has reached another live block. A block has no
 * pattern within it, so damage that ends right at one counts too, and so does any that leaves a span. */
static bool has_spread(const struct rguard_violation *v, struct block b)
{
    const uint8_t *const p = (const uint8_t *)(uintptr_t)v->address;
    if (v->kind != RGUARD_V_CANARY || !b.live) {
        return false;
    }
    return b.span != NULL ? rguard__escaped_at(p) != NULL
                          : rguard__run_meets_block(p, v->offset < 0 ? -1 : 1);
}

void rguard__heap_excuse(uintptr_t site)
{
    for (unsigned i = 0; i < n_excused; i++) {
        if (excused[i] == site) {
            return;
        }
    }
    if (n_excused < MOST_EXCUSED) {
        excused[n_excused] = site;
        RGUARD__STORE(n_excused, n_excused + 1);
    }
}

static bool may_go_on(const struct rguard_violation *v, struct block b)
{
    bool is_excused = false;
    for (unsigned i = RGUARD__LOAD(n_excused); i-- > 0;) {
        is_excused |= excused[i] == (caller_of(b) & RGUARD__ADDRESS);
    }
    return !RGUARD__LOAD(rguard__heap_settings.stops) &&
           (v->access == RGUARD_ACCESS_READ ||
            (is_excused && is_by_chance(v, b) && !has_spread(v, b)));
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
                              .live = (RGUARD__LOAD(s->tag) & RGUARD__TAG_LIVE) != 0,
                              .held = (RGUARD__LOAD(s->tag) & RGUARD__TAG_FREED) != 0,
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
    const uint64_t tag = RGUARD__LOAD(*slot.tag);
    return (struct block){.start = tag != 0 ? slot.start : NULL,
                          .len = rguard__tag_len(tag, class_),
                          .live = (tag & RGUARD__TAG_LIVE) != 0,
                          .held = (tag & RGUARD__TAG_FREED) != 0,
                          .tag = tag,
                          .slot_end = slot.start + rguard__size_classes[class_].size};
}

/* Returns the caller that allocated @b, or 0. */
static uintptr_t caller_of(struct block b)
{
    return b.span != NULL ? b.span->allocated[0]
                          : rguard__tag_caller(b.tag, RGUARD__TAG_SITE_SHIFT);
}

/* Returns the caller that has freed @b, or 0. */
static uintptr_t freer_of(struct block b)
{
    return b.live           ? 0
           : b.span != NULL ? b.span->freed[0]
                            : rguard__tag_caller(b.tag, RGUARD__TAG_FREER_SHIFT);
}

static bool is_overrun(struct block b)
{
    return b.live && b.start[b.len] != RGUARD__PATTERN;
}

/* Returns the block whose user has most likely written the damaged byte *@p, and moves *@p to the
 * damaged byte nearest to that block. Damage that begins at a block's end is its overrun, wherever it
 * stops. An underflow damages the end of the slot before, but not the byte that follows the block there.
 * A long one looks like an overrun, and is told from it only by the block that the apply has handled. */
static struct block culprit(const uint8_t **p)
{
    struct block b = block_at(*p);
    if (b.span != NULL) {
        return b;
    }
    const uint8_t *const first = *p + 1 - rguard__damaged_run(*p, -1);
    const struct block origin = block_at(first);
    const struct block next = *p < b.start || b.slot_end == NULL ? b : block_at(b.slot_end);
    const bool begins_at_end = is_overrun(origin) && first >= origin.start;
    const bool ends_at_start = next.live && (next.start == b.start || !is_overrun(b)) &&
                               next.start - *p <= UNDERFLOW_BYTES &&
                               next.start[-1] != RGUARD__PATTERN;
    if (begins_at_end &&
        !(ends_at_start && !is_overrun(next) && rguard__apply_has_handled(next.start) &&
          !rguard__apply_has_handled(origin.start))) {
        b = origin;
    } else if (*p < b.start) {
        return b;
    } else if (ends_at_start) {
        *p = next.start - 1;
        return next;
    }
    if (is_overrun(b)) {
        *p = b.start + b.len;
    }
    return b;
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
        v->n_alloc_frames = rguard__copy_stack(v->alloc_frames, b.span->allocated);
        v->n_free_frames = b.live ? 0 : rguard__copy_stack(v->free_frames, b.span->freed);
    } else {
        uint64_t stack[RGUARD_SLOT_FRAMES];
        rguard__site_stack(b.tag >> RGUARD__TAG_SITE_SHIFT, stack);
        v->n_alloc_frames = rguard__copy_stack(v->alloc_frames, stack);
        rguard__site_stack(b.tag >> RGUARD__TAG_FREER_SHIFT, stack);
        v->n_free_frames = rguard__copy_stack(v->free_frames, stack);
    }
}

/* Describes an access of @len bytes from @p on, by the first of them that lies outside a live block.
 * Returns the block that it was meant for. */
static struct block describe_copy(struct rguard_violation *v, const uint8_t *p, size_t len)
{
    struct block b = block_at(p);
    refused_bytes = 0;
    if (b.live && p >= b.start && p <= b.start + b.len) {
        refused_bytes = len - (size_t)(b.start + b.len - p);
        p = b.start + b.len;
    } else if (b.slot_end != NULL && block_at(b.slot_end).live &&
               (b.slot_end - p <= RGUARD__GAP || (p > b.start && (size_t)(b.slot_end - p) < len))) {
        b = block_at(b.slot_end);
    }
    describe(v, b.start != NULL && !b.live ? RGUARD_V_USE_AFTER_FREE : RGUARD_V_BOUNDS, p, b);
    return b;
}

static void locate(struct rguard_violation *v, const char *what, uintptr_t caller)
{
    rguard__libc_move(v->what, what, strnlen(what, sizeof v->what - 1), SIZE_MAX);
    v->pc = caller & RGUARD__ADDRESS;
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
    while (caller != 0 && rguard__without_signature(frame[1]) != caller) {
        frame = (const uintptr_t *)frame[0];
    }
    return frame[0];
}

/* The replica may have this thread's apply checked first, whose findings are then its own. */
static void die(struct rguard_violation *v)
{
    const rguard__heap_fatal fatal = RGUARD__LOAD(rguard__heap_on_fatal);
    const bool swept = rguard__heap_sweeping &&
                       !rguard__apply_has_handled((uint8_t *)(uintptr_t)v->address - v->offset);
    rguard__heap_sweeping = false;
    const uintptr_t fp = rguard__loads_blame(v) || fatal == NULL ? 0 : frame_of(v->pc);
    if (fatal != NULL) {
        fatal(v, fp, swept);
    }
    report_once(v);
    abort();
}

/* The program's handler may return to the same fault, or jump away and meet another. */
void rguard__heap_report_fault(const struct rguard__signal *s)
{
    static RGUARD__PER_THREAD uintptr_t reported;
    struct rguard_violation v;
    if (describe_fault(s, &v) && v.address != reported &&
        rguard__guarded_bars(rguard__span_at(s->info->si_addr), s->info->si_addr)) {
        reported = v.address;
        v.tid = (uint32_t)gettid();
        v.class_ = RGUARD_CLASS_FATAL;
        rguard__print_in_handler(&v);
    }
}
