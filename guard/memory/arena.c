/* SPDX-License-Identifier: Apache-2.0 */
/* Arenas: mapping, magic words, the table that attributes addresses.
 *
 *     [guard 64 KiB][header page][body ...............................][footer page][guard 64 KiB]
 *                    512 words    packed: 2 MiB-aligned, huge pages     512 words
 *                                 from 2 MiB on
 *
 * Every word of the header and the footer page is magic: secret ^ its own address ^ a constant. The
 * FAST check reads the two words that touch the body, because a linear overrun or underrun arrives
 * there first; the FULL check reads all of them. A header copied elsewhere fails, and so does a
 * restored one of another process.
 *
 * Invariant: the body holds nothing that decides where the allocator writes next but the free links
 * of packed slots, and those carry a check word that is verified before use. */
#include "guard/guard_internal.h"

#include <errno.h>
#include <sys/mman.h>

#define ARENA_GUARD ((size_t)64 << 10)
#define HUGE        ((size_t)2 << 20)

struct rguard__arena_table *rguard__arena_table;

#define DEFAULT_SAMPLE_EVERY 1000u
#define QUARANTINE_SHARE     8u /* default: 1/8 of the arena */

/* Fills @o from what the caller knows of the struct, missing fields being 0, and judges it. */
static int take_options(const struct rguard_arena_options *given, struct rguard_arena_options *o)
{
    memset(o, 0, sizeof *o);
    if (given == NULL || given->size < offsetof(struct rguard_arena_options, sample_every)) {
        return -EINVAL;
    }
    memcpy(o, given, given->size < sizeof *o ? given->size : sizeof *o);
    if (o->bytes == 0 || o->bytes > RGUARD__BODY_MAX || o->slots < RGUARD_SLOTS_PACKED ||
        o->slots > RGUARD_SLOTS_QUARANTINED || o->seal < RGUARD_SEAL_CANARY ||
        o->seal > RGUARD_SEAL_AUDIT ||
        (o->seal == RGUARD_SEAL_ALIAS && o->slots != RGUARD_SLOTS_PACKED) ||
        (o->name != NULL && strlen(o->name) >= sizeof((rguard_arena *)0)->name)) {
        return -EINVAL;
    }
    o->bytes = (o->bytes + rguard__page - 1) & ~(rguard__page - 1);
    o->sample_every = o->sample_every != 0 ? o->sample_every : DEFAULT_SAMPLE_EVERY;
    if (o->quarantine_bytes == 0) {
        o->quarantine_bytes = o->bytes / QUARANTINE_SHARE;
    }
    return rguard__thread.window != NULL ? RGUARD_ESTATE : 0;
}

static bool keeps_traces(int slots)
{
    return slots == RGUARD_SLOTS_SAMPLED || slots == RGUARD_SLOTS_QUARANTINED;
}

static size_t trace_bytes(const rguard_arena *a)
{
    return 2 * (size_t)a->n_pages * sizeof(struct rguard__slot_trace);
}

RGUARD__RAW void rguard__write_magic(rguard_arena *a)
{
    uint64_t key = rguard__secret();
    size_t words = rguard__page / sizeof(uint64_t);
    uint8_t *header = a->body - rguard__page;
    uint8_t *footer = a->body_end;
    for (size_t i = 0; i < words; i++, header += sizeof key, footer += sizeof key) {
        *(uint64_t *)(void *)(header + a->alias) = key ^ (uintptr_t)header ^ RGUARD__HEADER_MAGIC;
        *(uint64_t *)(void *)(footer + a->alias) = key ^ ~(uintptr_t)footer ^ RGUARD__FOOTER_MAGIC;
    }
}

/* NULL when both pages are whole, else the first damaged word. */
RGUARD__RAW static const uint64_t *magic_damage(const rguard_arena *a)
{
    uint64_t key = rguard__secret();
    size_t words = rguard__page / sizeof(uint64_t);
    const uint64_t *header = (const uint64_t *)(const void *)(a->body - rguard__page);
    const uint64_t *footer = (const uint64_t *)(const void *)a->body_end;
    for (size_t i = 0; i < words; i++) {
        if (header[i] != (key ^ (uintptr_t)&header[i] ^ RGUARD__HEADER_MAGIC)) {
            return &header[i];
        }
        if (footer[i] != (key ^ ~(uintptr_t)&footer[i] ^ RGUARD__FOOTER_MAGIC)) {
            return &footer[i];
        }
    }
    return NULL;
}

/* Maps guards, header, body and footer. */
static int map_body(rguard_arena *a, size_t body_bytes)
{
    bool huge =
        a->slots == RGUARD_SLOTS_PACKED && body_bytes >= HUGE && !rguard__forced("no-huge-pages");
    size_t lead = ARENA_GUARD + rguard__page;
    a->map_bytes = lead + body_bytes + rguard__page + ARENA_GUARD;
    a->map = rguard__reserve(a->map_bytes, huge ? HUGE : rguard__page, lead);
    if (a->map == NULL) {
        return -ENOMEM;
    }
    if (huge) {
        (void)madvise(a->map, a->map_bytes, MADV_HUGEPAGE); /* a matter of speed only */
    }
    a->body = a->map + lead;
    a->body_end = a->body + body_bytes;
    a->header_word = (const uint64_t *)(const void *)(a->body - sizeof(uint64_t));
    a->footer_word = (const uint64_t *)(const void *)a->body_end;
    a->header_magic = a->key ^ (uintptr_t)a->header_word ^ RGUARD__HEADER_MAGIC;
    a->footer_magic = a->key ^ ~(uintptr_t)a->footer_word ^ RGUARD__FOOTER_MAGIC;
    if (RGUARD__IS_OFF(a->off, RGUARD__OFF_GUARDS)) {
        return 0;
    }
    int rv = rguard__guard_set(a->map, ARENA_GUARD);
    if (rv == 0) {
        rv = rguard__guard_set(a->map + a->map_bytes - ARENA_GUARD, ARENA_GUARD);
    }
    if (rv != 0) {
        munmap(a->map, a->map_bytes);
    }
    return rv;
}

/* ---- the table ------------------------------------------------------------------------------- */

static void set_range(struct rguard__place *p, enum rguard__view view, const uint8_t *from,
                      size_t bytes)
{
    __atomic_store_n(&p->from[view], (uintptr_t)from, __ATOMIC_RELEASE);
    __atomic_store_n(&p->bytes[view], bytes, __ATOMIC_RELEASE);
}

static int table_add(rguard_arena *a)
{
    struct rguard__arena_table *t = rguard__arena_table;
    for (uint32_t i = 0; i < RGUARD__ARENAS; i++) {
        struct rguard__place *p = &t->places[i];
        uint32_t below = i; /* places are taken from below */
        rguard_arena *nobody = NULL;
        (void)__atomic_compare_exchange_n(&t->used, &below, i + 1, false, __ATOMIC_ACQ_REL,
                                          __ATOMIC_RELAXED);
        if (!__atomic_compare_exchange_n(&p->arena, &nobody, a, false, __ATOMIC_ACQ_REL,
                                         __ATOMIC_RELAXED)) {
            continue;
        }
        a->id = i + 1;
        set_range(p, RGUARD__PUBLIC, a->map, a->map_bytes);
        if (a->alias != 0) { /* with the guards of its control mapping */
            set_range(p, RGUARD__HIDDEN, a->hidden - rguard__page,
                      a->hidden_bytes + 2 * rguard__page);
        }
        __atomic_add_fetch(&p->turn, 1, __ATOMIC_RELEASE);
        return 0;
    }
    return RGUARD_EBUSY;
}

static void table_remove(const rguard_arena *a)
{
    struct rguard__place *p = &rguard__arena_table->places[a->id - 1];
    __atomic_add_fetch(&p->turn, 1, __ATOMIC_RELEASE);
    set_range(p, RGUARD__HIDDEN, NULL, 0);
    __atomic_store_n(&p->arena, NULL, __ATOMIC_RELEASE);
}

rguard_arena *rguard__arena_at(uintptr_t address, enum rguard__view view)
{
    const struct rguard__arena_table *t = rguard__arena_table;
    uint32_t used = t != NULL ? __atomic_load_n(&t->used, __ATOMIC_ACQUIRE) : 0;
    for (uint32_t i = 0; i < used; i++) {
        const struct rguard__place *p = &t->places[i];
        uint64_t turn = __atomic_load_n(&p->turn, __ATOMIC_ACQUIRE);
        uintptr_t from = __atomic_load_n(&p->from[view], __ATOMIC_ACQUIRE);
        size_t bytes = __atomic_load_n(&p->bytes[view], __ATOMIC_ACQUIRE);
        if (turn % 2 == 0 || address - from >= bytes) {
            continue;
        }
        rguard_arena *a = __atomic_load_n(&p->arena, __ATOMIC_ACQUIRE);
        if (__atomic_load_n(&p->turn, __ATOMIC_RELAXED) == turn) { /* all of it was one arena's */
            return a;
        }
    }
    return NULL;
}

void rguard__arenas_forked(void)
{
    struct rguard__arena_table *t = rguard__arena_table;
    for (uint32_t i = 0; t != NULL && i < t->used; i++) {
        rguard_arena *a = t->places[i].arena;
        if (t->places[i].turn % 2 == 0) {
            continue; /* another thread was about to make or unmap it */
        }
        if (rguard__seal_in_window(a) && a->unsealed > 0) {
            (void)rguard__seal_close(a);
        }
        a->window = NULL;
        rguard__slot_guards_forked(a);
        rguard__seal_forked(a);
        if (a->alias == 0) {
            set_range(&t->places[i], RGUARD__HIDDEN, NULL, 0);
        }
    }
}

/* ---- create, destroy ------------------------------------------------------------------------- */

static size_t groups(size_t pages)
{
    return pages / RGUARD__GROUP + 1;
}

/* The zeroed control mapping: struct, stamps, page records. */
static void take_control(rguard_arena *a, const struct rguard_arena_options *o)
{
    a->n_pages = (uint32_t)(o->bytes >> rguard__page_shift);
    a->stamps = (uint64_t *)(void *)(a + 1);
    a->group_stamps = a->stamps + a->n_pages;
    a->pages = (struct rguard__page *)(void *)(a->group_stamps + groups(a->n_pages));
    a->slots = o->slots;
    a->mixed = o->slots == RGUARD_SLOTS_SAMPLED;
    a->epoch = 1;
    a->key = rguard__secret();
    a->sample_every = o->sample_every;
    a->scrub_rate = o->scrub_bytes_per_second;
    a->off = rguard__off_flags();
    if (o->name != NULL) {
        memcpy(a->name, o->name, strlen(o->name) + 1);
    }
}

/* For arenas whose slots can be read and written just so: alloc.c asks for nothing else. */
static void open_quick_way(rguard_arena *a)
{
    if (a->alias != 0 || a->off != 0 || rguard__valgrind || RGUARD__ASAN ||
        (a->seal != RGUARD_SEAL_CANARY && a->seal != RGUARD_SEAL_AUDIT)) {
        return;
    }
    a->quick_guarded = a->slots == RGUARD_SLOTS_GUARDED;
    if (a->slots == RGUARD_SLOTS_PACKED) {
        a->quick_bytes = (size_t)(a->body_end - a->body);
        a->quick_len = RGUARD__SLOT_MAX;
    }
}

int rguard_arena_create(const struct rguard_arena_options *options, rguard_arena **out)
{
    struct rguard_arena_options o;
    int rv = rguard__base_init();
    if (rv == 0) {
        rv = out == NULL ? -EINVAL : take_options(options, &o);
    }
    if (rv != 0) {
        return rv;
    }
    size_t n_pages = o.bytes >> rguard__page_shift;
    size_t control_bytes = sizeof(rguard_arena) +
                           n_pages * (sizeof(struct rguard__page) + sizeof(uint64_t)) +
                           groups(n_pages) * sizeof(uint64_t);
    rguard_arena *a = rguard__control_map(control_bytes);
    if (a == NULL) {
        return -ENOMEM;
    }
    a->control_bytes = control_bytes;
    take_control(a, &o);
    if (keeps_traces(o.slots)) {
        a->quarantine_cap = o.quarantine_bytes;
        a->traces = rguard__control_map(trace_bytes(a));
        if (a->traces == NULL) {
            rv = -ENOMEM;
            goto unmap_control;
        }
    }
    rv = map_body(a, o.bytes);
    if (rv != 0) {
        goto unmap_traces;
    }
    rv = rguard__seal_make(a, o.seal);
    if (rv != 0) {
        goto unmap_body;
    }
    a->tracked = a->seal == RGUARD_SEAL_AUDIT;
    rguard__write_magic(a);
    rguard__poison(a->map, a->map_bytes);
    rguard__slot_poison(a, a->body, o.bytes);
    if (a->memfd >= 0) {
        rguard__poison(a->hidden, a->hidden_bytes);
    }
    rv = rguard__seal_first(a);
    if (rv == 0) {
        rv = table_add(a);
    }
    if (rv != 0) {
        goto free_seal;
    }
    open_quick_way(a);
    *out = a;
    return 0;

free_seal:
    rguard__seal_free(a);
unmap_body:
    rguard__unpoison(a->map, a->map_bytes);
    munmap(a->map, a->map_bytes);
unmap_traces:
    rguard__control_unmap(a->traces, trace_bytes(a));
unmap_control:
    rguard__control_unmap(a, control_bytes);
    return rv;
}

void rguard_arena_destroy(rguard_arena *a)
{
    if (a == NULL) {
        return;
    }
    /* First out of sight. Who asks at this very moment about an address of this arena, or faults there,
     * may still read it: that thread was using a dying arena. */
    table_remove(a);
    rguard__slot_guards_drop(a, 0);
    rguard__scrub_free(a);
    rguard__seal_free(a);
    rguard__unpoison(a->map, a->map_bytes);
    munmap(a->map, a->map_bytes);
    rguard__control_unmap(a->traces, trace_bytes(a));
    rguard__control_unmap(a, a->control_bytes);
}

int rguard_arena_reset(rguard_arena *a)
{
    if (a == NULL) {
        return -EINVAL;
    }
    if (rguard__in_window(a)) {
        return RGUARD_ESTATE;
    }
    size_t used = (size_t)a->used_pages << rguard__page_shift;
    int rv = rguard__seal_open(a);
    if (rv != 0) {
        return rv;
    }
    if (used != 0) {
        rv = a->quarantine_cap == 0 ? 0 : rguard__show(a->body, used);
        rv = rv == 0 ? rguard__seal_discard(a, a->body, used) : rv;
    }
    if (rv != 0) {
        (void)rguard__seal_close(a);
        return rv;
    }
    rguard__slot_guards_drop(a, 0);
    memset(a->pages, 0, a->used_pages * sizeof a->pages[0]);
    memset(a->stamps, 0, a->used_pages * sizeof a->stamps[0]);
    memset(a->packed, 0, sizeof a->packed);
    memset(a->packed_free, 0, sizeof a->packed_free);
    memset(a->guarded_free, 0, sizeof a->guarded_free);
    a->layout++;
    a->epoch++;
    a->used_pages = 0;
    a->armed_pages = 0;
    a->unaudited = false;
    a->kept = (struct rguard__audit){0, 0, 0};
    a->guarded_pages = 0;
    a->held_first = 0;
    a->held_last = 0;
    a->held_slots = 0;
    a->held_bytes = 0;
    a->swept_slots = a->allocs - a->frees;
    a->live_bytes = 0;
    rguard__write_magic(a);
    if (used != 0) {
        rguard__audit_cleared(a, a->body, used);
    }
    rguard__slot_poison(a, a->body, (size_t)(a->body_end - a->body));
    return rguard__seal_close(a);
}

/* Kind and address of the first damage, or RGUARD_V_NONE. Slots: of pages @first to @last. */
static uint32_t find_damage(const rguard_arena *a, int depth, size_t first, size_t last,
                            uintptr_t *at)
{
    if (!RGUARD__IS_OFF(a->off, RGUARD__OFF_MAGIC) &&
        (depth == RGUARD_CHECK_FULL || !rguard__arena_fast(a))) {
        const uint64_t *word = magic_damage(a);
        if (word != NULL) {
            *at = (uintptr_t)word;
            return RGUARD_V_MAGIC;
        }
    }
    struct rguard__slot bad;
    if (depth == RGUARD_CHECK_FULL && !rguard__slots_check(a, first, last, &bad)) {
        *at = (uintptr_t)bad.base;
        return RGUARD_V_CANARY;
    }
    return RGUARD_V_NONE;
}

static int check(const rguard_arena *a, int depth, size_t first, size_t last, uintptr_t pc,
                 struct rguard_violation *out)
{
    uintptr_t at = 0;
    rguard__enter();
    uint32_t kind = find_damage(a, depth, first, last, &at);
    rguard__leave();
    if (kind == RGUARD_V_NONE) {
        return 0;
    }
    struct rguard_violation v;
    rguard__violation_init(&v, kind, RGUARD_CLASS_IMPRECISE, a, at, pc);
    rguard__detected(&v);
    rguard__record(&v);
    if (out != NULL) {
        *out = v;
    }
    return RGUARD_ECANARY;
}

int rguard_check(const rguard_arena *a, int depth, struct rguard_violation *out)
{
    if (a == NULL || (depth != RGUARD_CHECK_FAST && depth != RGUARD_CHECK_FULL)) {
        return -EINVAL;
    }
    if (depth == RGUARD_CHECK_FAST && rguard__thread.window == NULL && !rguard__valgrind &&
        rguard__arena_fast(a)) {
        return 0; /* without a window no fault asks whose code is running */
    }
    return check(a, depth, 0, a->n_pages, (uintptr_t)__builtin_return_address(0), out);
}

int rguard_check_range(const rguard_arena *a, size_t offset, size_t len,
                       struct rguard_violation *out)
{
    if (a == NULL || len == 0 || len - 1 > SIZE_MAX - offset) {
        return -EINVAL;
    }
    return check(a, RGUARD_CHECK_FULL, offset >> rguard__page_shift,
                 (offset + len - 1) >> rguard__page_shift, (uintptr_t)__builtin_return_address(0),
                 out);
}

int rguard_arena_stats(const rguard_arena *a, struct rguard_arena_stats *stats)
{
    if (a == NULL || stats == NULL || stats->size < sizeof stats->size) {
        return -EINVAL;
    }
    struct rguard_arena_stats s = {.size = stats->size,
                                   .live_slots = rguard__live_slots(a),
                                   .live_bytes = a->live_bytes,
                                   .body_bytes = (uint64_t)(a->body_end - a->body),
                                   .used_bytes = (uint64_t)a->used_pages << rguard__page_shift,
                                   .allocs = a->allocs,
                                   .frees = a->frees,
                                   .refused_frees = a->refused_frees,
                                   .peak_bytes = a->peak_bytes,
                                   .samples = a->samples,
                                   .quarantined_slots = a->held_slots,
                                   .quarantined_bytes = a->held_bytes,
                                   .seal = (uint64_t)a->seal,
                                   .audits = a->audits,
                                   .undeclared_pages = a->undeclared_pages,
                                   .scrubbed_bytes = a->scrubbed,
                                   .scrub_passes = a->scrub_passes,
                                   .scrub_mismatches = a->scrub_mismatches,
                                   .scrub_age_ns = rguard__scrub_age(a),
                                   .guard_pages = a->guards};
    memcpy(stats, &s, stats->size < sizeof s ? stats->size : sizeof s);
    return 0;
}
