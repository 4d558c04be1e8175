/* SPDX-License-Identifier: Apache-2.0 */
/* A block remembers five frames, and a library's own wrappers may fill them all. So once a site is blamed,
 * its blocks of that size class record whole stacks in a table. The first error that a mitigation absorbs in
 * one of them is reported with those, and the recording ends.
 *
 * Invariant: the table and the report change only under rguard__mitigations_lock. */
#include "guard/heap/deep.h"

#include "guard/heap/sample.h"
#include "guard/support/hash.h"
#include "guard/violation/stack.h"
#include "guard/violation/text.h"

/* The table has this many places, and a new block takes that of an older one. */
#define PLACES 1024u
/* An unwinder may take tens of microseconds. So beyond a first burst of this many blocks, only one is
 * recorded in so many ns. */
#define BURST     4096u
#define PERIOD_NS UINT64_C(1000000)

struct record
{
    const uint8_t *start;
    size_t len;
    /* True if realloc() has freed the block, so that its contents live on elsewhere. */
    bool has_moved;
    uint32_t n_allocated, n_freed;
    uint64_t allocated[RGUARD__STACK_FRAMES], freed[RGUARD__STACK_FRAMES];
};

static enum { IDLE, RECORDING, REPORT_IS_DUE } state;
static uintptr_t blamed_site;
static unsigned blamed_size;
static struct record *table;
/* The burst is whole again at this time. */
static uint64_t rested_at_ns;
/* The report is about this block and this error. */
static struct record hit;
static unsigned hit_error;

static struct record *place_of(const uint8_t *start)
{
    return &table[rguard__mix64((uintptr_t)start) % PLACES];
}

void rguard__heap_record_stacks(uintptr_t site, uint64_t len)
{
    rguard__heap_lock(&rguard__mitigations_lock);
    if (table == NULL) {
        table = rguard__control_map(PLACES * sizeof *table);
    }
    if (table != NULL && state != REPORT_IS_DUE &&
        (site != blamed_site || rguard__size_bit(len) != blamed_size)) {
        RGUARD__STORE(blamed_site, site);
        RGUARD__STORE(blamed_size, rguard__size_bit(len));
        RGUARD__STORE(state, RECORDING);
    }
    rguard__heap_unlock(&rguard__mitigations_lock);
}

static bool is_within_rate(void)
{
    const uint64_t now = rguard__clock_ns(CLOCK_MONOTONIC), rested = RGUARD__LOAD(rested_at_ns);
    if (rested > now + BURST * PERIOD_NS) {
        return false;
    }
    RGUARD__STORE(rested_at_ns, (rested > now ? rested : now) + PERIOD_NS);
    return true;
}

void rguard__deep_allocated(const uint8_t *start, size_t len, uintptr_t caller)
{
    if (RGUARD__LOAD(state) != RECORDING) {
        return;
    }
    struct record *r = place_of(start);
    uint64_t frames[RGUARD__STACK_FRAMES];
    const bool records = (caller & RGUARD__ADDRESS) == RGUARD__LOAD(blamed_site) &&
                         rguard__size_bit(len) == RGUARD__LOAD(blamed_size) && is_within_rate();
    if (!records && RGUARD__LOAD(r->start) != start) {
        return;
    }
    const uint32_t n =
        records ? rguard__heap_unwind(frames, RGUARD__STACK_FRAMES, caller & RGUARD__ADDRESS, true)
                : 0;
    rguard__heap_lock(&rguard__mitigations_lock);
    RGUARD__STORE(r->start, records ? start : NULL);
    r->len = len;
    r->n_allocated = n;
    r->n_freed = 0;
    r->has_moved = false;
    rguard__libc_move(r->allocated, frames, n * sizeof *frames, SIZE_MAX);
    rguard__heap_unlock(&rguard__mitigations_lock);
}

void rguard__deep_freed(const uint8_t *start, uintptr_t caller)
{
    if (RGUARD__LOAD(state) != RECORDING || RGUARD__LOAD(place_of(start)->start) != start) {
        return;
    }
    struct record *r = place_of(start);
    uint64_t frames[RGUARD__STACK_FRAMES];
    const uint32_t n =
        rguard__heap_unwind(frames, RGUARD__STACK_FRAMES, caller & RGUARD__ADDRESS, true);
    rguard__heap_lock(&rguard__mitigations_lock);
    if (r->start == start && r->n_freed == 0) {
        r->n_freed = n;
        r->has_moved = (caller & RGUARD__FAMILY) == RGUARD__BY_MOVE;
        rguard__libc_move(r->freed, frames, n * sizeof *frames, SIZE_MAX);
    }
    rguard__heap_unlock(&rguard__mitigations_lock);
}

void rguard__deep_hit(const uint8_t *start, unsigned error)
{
    if (state == RECORDING && place_of(start)->start == start) {
        hit = *place_of(start);
        hit_error = error;
        RGUARD__STORE(state, REPORT_IS_DUE);
        rguard__survived_wake();
    }
}

static void take(struct rguard__stack *s, const char *verb, const uint64_t *frames, uint32_t n)
{
    s->title[0] = '\0';
    rguard__stack_from(s, frames, n, false);
    if (n > 0) {
        rguard__put(&(struct rguard__text){s->title, sizeof s->title, 0},
                    "  the block was %s at:\n", verb);
    }
}

void rguard__deep_print(void)
{
    static const char *const errors[RGUARD__ERRORS] = {
        [RGUARD__OVERRUN] = "an overrun",
        [RGUARD__UNDERRUN] = "an underrun",
        [RGUARD__USE_AFTER_FREE] = "a write after free",
        [RGUARD__DOUBLE_FREE] = "a double free"};
    char head[160];
    struct rguard__stack stacks[2];
    if (RGUARD__LOAD(state) != REPORT_IS_DUE) {
        return;
    }
    struct rguard__text text = {head, sizeof head, 0};
    if (hit_error == RGUARD__USE_AFTER_FREE && hit.has_moved) {
        rguard__put(&text, "raftguard: a write is lost: realloc() had moved its block");
    } else {
        rguard__put(&text, "raftguard: a mitigation has absorbed %s of a block", errors[hit_error]);
    }
    rguard__put(&text, " of %lu bytes; the program goes on\n", (unsigned long)hit.len);
    take(&stacks[0], "freed", hit.freed, hit.n_freed);
    take(&stacks[1], "allocated", hit.allocated, hit.n_allocated);
    rguard__print_stacks(head, stacks, 2, true);
    RGUARD__STORE(state, IDLE);
}

void rguard__deep_forked(void)
{
    state = IDLE;
}
