/* SPDX-License-Identifier: Apache-2.0 */
/* Creates, resets and destroys arenas, and hands them over to the child of a fork.
 *
 *     [guard 64 KiB][header page][body ...............................][footer page][guard 64 KiB]
 *                    512 words    packed: 2 MiB-aligned, huge pages     512 words
 *                                 from 2 MiB on
 *
 * Invariant: the only allocator metadata in the body that can steer a later write are the free-list
 * links of packed slots, and each has a check word that is verified before use. */
#include "guard/arena/memory/memory.h"

#include <errno.h>
#include <pthread.h>
#include <sys/mman.h>

#define ARENA_GUARD          ((size_t)64 << 10)
#define HUGE                 ((size_t)2 << 20)
#define DEFAULT_SAMPLE_EVERY 1000u
/* By default, the quarantine holds up to 1/8 of the arena. */
#define QUARANTINE_SHARE 8u

/* ---- the process ----------------------------------------------------------------------------- */

static int init_error;

/* In the child of a fork, releases every arena from the window that held it, on whichever
 * thread. */
static void after_fork(void)
{
    for (uint32_t id = 1; id <= RGUARD__ARENAS; id++) {
        rguard_arena *a = rguard__arena_by_id(id);
        if (a != NULL) {
            a->window = NULL;
            rguard__seal_forked(a);
            rguard__slot_guards_forked(a);
            rguard__table_remove_hidden(a);
        }
    }
}

static void init(void)
{
    rguard__slot_guards_init();
    init_error = rguard__table_init();
    if (init_error == 0) {
        pthread_atfork(NULL, NULL, after_fork);
    }
}

int rguard__memory_init(void)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    int rv = rguard__process_init();
    if (rv != 0) {
        return rv;
    }
    pthread_once(&once, init);
    return init_error;
}

/* ---- create, destroy ------------------------------------------------------------------------- */

/* Copies the caller's options to @o, validates them, and fills in the defaults. */
static int read_options(const struct rguard_arena_options *given, struct rguard_arena_options *o)
{
    if (given == NULL || given->size < sizeof *given) {
        return -EINVAL;
    }
    *o = *given;
    if (o->bytes == 0 || o->bytes > RGUARD__BODY_MAX || o->slots < RGUARD_SLOTS_PACKED ||
        o->slots > RGUARD_SLOTS_QUARANTINED || o->seal < RGUARD_SEAL_CANARY ||
        o->seal > RGUARD_SEAL_AUDIT ||
        (o->seal == RGUARD_SEAL_ALIAS && o->slots != RGUARD_SLOTS_PACKED) ||
        (o->name != NULL && strlen(o->name) >= sizeof((rguard_arena *)0)->name)) {
        return -EINVAL;
    }
    o->bytes = rguard__page_align(o->bytes);
    o->sample_every = o->sample_every != 0 ? o->sample_every : DEFAULT_SAMPLE_EVERY;
    if (o->quarantine_bytes == 0) {
        o->quarantine_bytes = o->bytes / QUARANTINE_SHARE;
    }
    return rguard__thread.window != NULL ? RGUARD_ESTATE : 0;
}

static size_t trace_bytes(const rguard_arena *a)
{
    return 2 * (size_t)a->n_pages * sizeof(struct rguard__slot_trace);
}

static void unmap_control(rguard_arena *a)
{
    rguard__control_unmap(a->traces, trace_bytes(a));
    rguard__control_unmap(a, a->control_bytes);
}

/* Maps and initializes an arena's metadata, laid out as arena.h shows. Returns NULL on failure. */
static rguard_arena *map_control(const struct rguard_arena_options *o)
{
    size_t pages = o->bytes >> rguard__page_shift;
    size_t groups = pages / RGUARD__GROUP + 1;
    size_t bytes = sizeof(rguard_arena) + (pages + groups) * sizeof(uint64_t) +
                   pages * sizeof(struct rguard__page) + groups * sizeof(uint32_t);
    const size_t queue_at = rguard__page_align(bytes);
    bytes = queue_at + RGUARD__HOLD_QUEUE * sizeof(struct rguard__held_slot);
    rguard_arena *a = rguard__control_map(bytes);
    if (a == NULL) {
        return NULL;
    }
    a->control_bytes = bytes;
    a->n_pages = (uint32_t)pages;
    a->stamps = (uint64_t *)(void *)(a + 1);
    a->group_stamps = a->stamps + a->n_pages;
    a->pages = (struct rguard__page *)(void *)(a->group_stamps + groups);
    a->released_bits = (uint32_t *)(void *)(a->pages + pages);
    a->hold_queue = (struct rguard__held_slot *)(void *)((uint8_t *)a + queue_at);
    a->slots = o->slots;
    a->mixed = o->slots == RGUARD_SLOTS_SAMPLED;
    a->epoch = 1;
    a->key = rguard__secret();
    a->sample_every = o->sample_every;
    a->scrub.rate = o->scrub_bytes_per_second;
    a->off = rguard__off_flags();
    if (o->name != NULL) {
        memcpy(a->name, o->name, strlen(o->name) + 1);
    }
    if (o->slots == RGUARD_SLOTS_SAMPLED || o->slots == RGUARD_SLOTS_QUARANTINED) {
        a->quarantine_cap = o->quarantine_bytes;
        a->traces = rguard__control_map(trace_bytes(a));
        if (a->traces == NULL) {
            unmap_control(a);
            return NULL;
        }
    }
    return a;
}

static void unmap_body(rguard_arena *a)
{
    rguard__unpoison(a->map, a->map_bytes);
    munmap(a->map, a->map_bytes);
}

/* Maps the arena's outer guards, header page, body and footer page. */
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
        (void)madvise(a->map, a->map_bytes, MADV_HUGEPAGE); /* only an optimization */
    }
    a->body = a->map + lead;
    a->body_end = a->body + body_bytes;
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

/* Enables the fast paths of window/alloc.c if @a needs no special handling: no alias, no seal to
 * open, no sanitizer and no test switch. The fast paths test none of these themselves. */
static void enable_fast_path(rguard_arena *a)
{
    if (a->alias != 0 || a->off != 0 || rguard__valgrind || RGUARD__ASAN ||
        (a->seal != RGUARD_SEAL_CANARY && a->seal != RGUARD_SEAL_AUDIT)) {
        return;
    }
    a->fast_guarded = a->slots == RGUARD_SLOTS_GUARDED;
    if (a->slots == RGUARD_SLOTS_PACKED) {
        a->fast_bytes = rguard__body_bytes(a);
        a->fast_len = RGUARD__SLOT_MAX;
    }
}

int rguard_arena_create(const struct rguard_arena_options *options, rguard_arena **out)
{
    int rv = rguard__memory_init();
    if (rv != 0) {
        return rv;
    }
    struct rguard_arena_options o;
    rv = out == NULL ? -EINVAL : read_options(options, &o);
    if (rv != 0) {
        return rv;
    }
    rguard_arena *a = map_control(&o);
    if (a == NULL) {
        return -ENOMEM;
    }
    rv = map_body(a, o.bytes);
    if (rv != 0) {
        goto unmap_control;
    }
    rv = rguard__seal_make(a, o.seal);
    if (rv != 0) {
        goto unmap_body;
    }
    a->tracked = a->seal == RGUARD_SEAL_AUDIT;
    a->dumped_bytes = o.bytes < 2 * RGUARD__DUMP_STEP ? o.bytes : RGUARD__DUMP_STEP;
    rguard__spare_core(a->body + a->dumped_bytes, o.bytes - a->dumped_bytes);
    rguard__write_magic(a);
    rguard__poison(a->map, a->map_bytes);
    rguard__slot_poison(a, a->body, o.bytes);
    if (a->memfd >= 0) {
        rguard__poison(a->hidden, a->hidden_bytes);
    }
    rv = rguard__seal_first(a);
    if (rv != 0) {
        goto free_seal;
    }
    rv = rguard__table_add(a);
    if (rv != 0) {
        goto free_seal;
    }
    enable_fast_path(a);
    *out = a;
    return 0;

free_seal:
    rguard__seal_free(a);
unmap_body:
    unmap_body(a);
unmap_control:
    unmap_control(a);
    return rv;
}

void rguard_arena_destroy(rguard_arena *a)
{
    if (a == NULL) {
        return;
    }
    /* Leave the table first. A thread that looks up an address of this arena, or faults there, at
     * this very moment may still read the metadata; but then it was using an arena that is being
     * destroyed. */
    rguard__table_remove(a);
    rguard__slot_guards_drop(a, 0);
    rguard__scrub_free(a);
    rguard__seal_free(a);
    unmap_body(a);
    unmap_control(a);
}

/* ---- reset, statistics ----------------------------------------------------------------------- */

static void forget_slots(rguard_arena *a)
{
    a->frees += a->mitigated.tail - a->mitigated.head;
    rguard__slot_guards_drop(a, 0);
    memset(a->pages, 0, a->used_pages * sizeof a->pages[0]);
    memset(a->stamps, 0, a->used_pages * sizeof a->stamps[0]);
    memset(a->packed, 0, sizeof a->packed);
    memset(a->packed_free, 0, sizeof a->packed_free);
    memset(a->guarded_free, 0, sizeof a->guarded_free);
    a->layout++;
    a->epoch++;
    a->used_pages = 0;
    a->audit.armed_pages = 0;
    a->audit.pending = false;
    a->audit.unreported = (struct rguard__undeclared){0};
    a->guarded_pages = 0;
    a->held = (struct rguard__held){0};
    a->mitigated = (struct rguard__mitigated){0};
    a->reclaim = (struct rguard__reclaim){.earlier_frees = a->frees};
    a->reset_slots = a->allocs - a->frees;
    a->live_bytes = 0;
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
    rv = used != 0 ? rguard__seal_discard_spans(a, 0) : 0;
    if (rv != 0) {
        (void)rguard__seal_close(a);
        return rv;
    }
    forget_slots(a);
    rguard__write_magic(a);
    if (used != 0) {
        rguard__audit_cleared(a, a->body, used);
    }
    rguard__slot_poison(a, a->body, rguard__body_bytes(a));
    return rguard__seal_close(a);
}

int rguard_arena_stats(const rguard_arena *a, struct rguard_arena_stats *stats)
{
    if (a == NULL || stats == NULL || stats->size < sizeof stats->size) {
        return -EINVAL;
    }
    /* The engine sees neither padding nor the slots that a mitigation holds. */
    const struct rguard__mitigated *m = &a->mitigated;
    const uint64_t frees = a->frees + (m->tail - m->head);
    struct rguard_arena_stats s = {.size = stats->size,
                                   .live_slots = a->allocs - frees - a->reset_slots,
                                   .live_bytes = a->live_bytes - m->padding - m->held_len,
                                   .body_bytes = rguard__body_bytes(a),
                                   .used_bytes = (uint64_t)a->used_pages << rguard__page_shift,
                                   .allocs = a->allocs,
                                   .frees = frees,
                                   .refused_frees = a->refused_frees,
                                   .peak_bytes = a->peak_bytes,
                                   .samples = a->samples,
                                   .quarantined_slots = a->held.slots,
                                   .quarantined_bytes = a->held.bytes,
                                   .seal = (uint64_t)a->seal,
                                   .audits = a->audit.scans,
                                   .undeclared_pages = a->audit.undeclared_pages,
                                   .scrubbed_bytes = a->scrub.bytes,
                                   .scrub_passes = a->scrub.passes,
                                   .scrub_mismatches = a->scrub.mismatches,
                                   .scrub_age_ns = rguard__scrub_age(a),
                                   .guard_pages = a->guards};
    memcpy(stats, &s, rguard__min(stats->size, sizeof s));
    return 0;
}
