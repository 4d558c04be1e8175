/* SPDX-License-Identifier: Apache-2.0 */
/* Decides which guarded slots get a guard page, on kernels where guard pages are scarce.
 *
 *     with one      [slack ... object][guard page]          a store past the end traps
 *     without       [slack ... object][pattern, 128 bytes]  it is found when the slot is verified
 *
 * Lightweight guards cost no mapping, so with those every slot has one. A hard (PROT_NONE) guard
 * costs two of the vm.max_map_count mappings that a process may have, and the program needs some
 * itself. All arenas therefore share a budget, and an arena's share is as many guards as remain in
 * the budget. An arena that has reached its share moves its oldest guard to the new slot, and
 * returns any excess. A move takes two system calls, about 20 us, so it is made for every object of
 * more than 16 pages but only for one in 16 of the smaller ones. The others get no guard; those of
 * up to a page then become packed slots, which need no page each (slots.c).
 *
 * Invariant: no allocation fails for lack of a guard. The record of a slot's last page always says
 * whether that page is a guard; restoring an image never overwrites that record's state. */
#include "guard/arena/memory/slots.h"
#include "guard/support/linux.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

/* This is the kernel's default vm.max_map_count, used if /proc cannot be read. */
#define USUAL_MAPPINGS 65530u
/* When no more guard pages can be made, one small allocation in this many takes over an older
 * slot's guard. */
#define MOVE_EVERY 16u
/* An object of more than this many pages always gets a guard page, if need be from an older
 * slot. */
#define LARGE 16u
/* A slot without a guard page ends with this many bytes of pattern. */
#define PATTERN_BYTES 128u
/* take_oldest() looks at no more than this many guard pages for one that it can remove. */
#define TRIES 4u

/* The process may still make this many hard (PROT_NONE) guard pages. It can fall slightly below 0
 * when threads take the last ones at once. */
static int64_t budget;

void rguard__slot_guards_init(void)
{
    char text[24] = "";
    int fd = open("/proc/sys/vm/max_map_count", O_RDONLY | O_CLOEXEC);
    if (fd >= 0) {
        ssize_t n = read(fd, text, sizeof text - 1);
        (void)n;
        close(fd);
    }
    long long mappings = strtoll(text, NULL, 10);
    budget = (mappings > 0 ? mappings : USUAL_MAPPINGS) / 2 * 3 / 4; /* leave 1/4 to the program */
}

/* Returns true if @a has fewer hard guards than remain in the budget, and so may make another. */
static bool below_share(const rguard_arena *a)
{
    return (int64_t)a->hard_guards < __atomic_load_n(&budget, __ATOMIC_RELAXED);
}

bool rguard__slot_guards_scarce(const rguard_arena *a)
{
    return !rguard__madv_guard && !below_share(a) && a->held.slots > a->hard_guards / 2;
}

bool rguard__slot_guard_due(const rguard_arena *a, size_t len)
{
    return rguard__madv_guard || len > LARGE * rguard__page || below_share(a) ||
           rguard__one_in(a, MOVE_EVERY);
}

static void fill_pattern(const rguard_arena *a, uint32_t guard)
{
    rguard__raw_fill(rguard__page_at(a, guard), rguard__pattern(), PATTERN_BYTES);
}

static void enqueue(rguard_arena *a, uint32_t guard)
{
    RGUARD_TEST_ASSERT((a->guard_first == 0) == (a->guard_last == 0));
    a->pages[guard].next = 0;
    a->pages[guard].prev = a->guard_last;
    a->pages[guard].generation = (uint16_t)rguard__generation;
    if (a->guard_last != 0) {
        a->pages[a->guard_last - 1].next = guard + 1;
    } else {
        a->guard_first = guard + 1;
    }
    a->guard_last = guard + 1;
}

static void unqueue(rguard_arena *a, uint32_t guard)
{
    const struct rguard__page *record = &a->pages[guard];
    *(record->prev != 0 ? &a->pages[record->prev - 1].next : &a->guard_first) = record->next;
    *(record->next != 0 ? &a->pages[record->next - 1].prev : &a->guard_last) = record->prev;
}

static uint32_t dequeue(rguard_arena *a)
{
    RGUARD_ASSERT(a->guard_first != 0 && a->guard_last != 0);
    uint32_t guard = a->guard_first - 1;
    unqueue(a, guard);
    return guard;
}

static void count(rguard_arena *a, int change)
{
    a->guards += (uint32_t)change;
    a->hard_guards += (uint32_t)change;
    __atomic_sub_fetch(&budget, change, __ATOMIC_RELAXED);
}

/* Removes the arena's oldest hard guard, and gives its slot a pattern instead. The guard of a
 * freed, inaccessible slot stays, and goes to the back of the queue. */
static void take_oldest(rguard_arena *a)
{
    for (unsigned i = 0; i < TRIES && a->guard_first != 0; i++) {
        uint32_t guard = dequeue(a);
        if (rguard__span_hidden(a, &a->pages[a->pages[guard].first - 1]) ||
            rguard__show(rguard__page_at(a, guard), rguard__page) != 0) {
            enqueue(a, guard);
            continue;
        }
        a->pages[guard].state = RGUARD__NO_GUARD;
        fill_pattern(a, guard);
        count(a, -1);
        return;
    }
}

/* Makes the page @guard a hard guard. Returns false if the budget or the kernel has no room for
 * it. */
static bool set_hard(rguard_arena *a, uint32_t guard)
{
    for (unsigned i = 0; i < 2 && !below_share(a); i++) { /* a second one returns to the budget */
        take_oldest(a);
    }
    if (!below_share(a)) {
        return false;
    }
    if (rguard__guard_hard(rguard__page_at(a, guard), rguard__page) != 0) {
        take_oldest(a); /* the program needs more mappings than it was left */
        return false;
    }
    enqueue(a, guard);
    count(a, 1);
    return true;
}

bool rguard__slot_guard_give(rguard_arena *a, uint32_t first)
{
    RGUARD_TEST_ASSERT(a->pages[first].guarded && a->pages[first].pages >= 2);
    uint32_t guard = first + a->pages[first].pages - 1;
    struct rguard__page *record = &a->pages[guard];
    uint8_t *p = rguard__page_at(a, guard);
    if (record->state != RGUARD__NO_GUARD) {
        return true;
    }
    if (RGUARD__IS_OFF(a->off, RGUARD__OFF_GUARDS) || rguard__guard_light(p, rguard__page)) {
        record->state = RGUARD__LIGHT_GUARD;
        a->guards++;
    } else if (set_hard(a, guard)) {
        record->state = RGUARD__HARD_GUARD;
        (void)madvise(p, rguard__page, MADV_DONTNEED); /* frees the page of an old pattern */
    } else {
        fill_pattern(a, guard);
    }
    return record->state != RGUARD__NO_GUARD;
}

/* Once the process has hard guards, a seal passes over guard pages of either kind, so that even a
 * lightweight one may have been left read-only. */
int rguard__slot_guard_remove(rguard_arena *a, uint32_t first)
{
    const uint32_t guard = first + a->pages[first].pages - 1;
    struct rguard__page *record = &a->pages[guard];
    uint8_t *p = rguard__page_at(a, guard);
    const bool is_light =
        record->state == RGUARD__LIGHT_GUARD && !RGUARD__IS_OFF(a->off, RGUARD__OFF_GUARDS);
    if ((is_light && madvise(p, rguard__page, RGUARD__MADV_GUARD_REMOVE) != 0) ||
        (rguard__hard_guards() && rguard__show(p, rguard__page) != 0)) {
        return -errno;
    }
    if (record->state == RGUARD__HARD_GUARD && record->generation == (uint16_t)rguard__generation) {
        unqueue(a, guard);
        count(a, -1);
    } else {
        a->guards -= record->state != RGUARD__NO_GUARD;
    }
    record->state = RGUARD__NO_GUARD;
    return 0;
}

void rguard__slot_guards_drop(rguard_arena *a, uint32_t keep)
{
    uint32_t n = 0;
    for (uint32_t at = a->guard_first; at != 0; n++) {
        at = a->pages[at - 1].next;
    }
    for (; n > 0; n--) {
        uint32_t guard = dequeue(a);
        if (guard < keep) {
            enqueue(a, guard);
        } else {
            count(a, -1);
            a->pages[guard].state = RGUARD__NO_GUARD;
        }
    }
    for (uint32_t page = keep; page < a->used_pages; page++) {
        if (a->pages[page].guarded) {
            struct rguard__page *guard = &a->pages[rguard__guard_page(&a->pages[page])];
            a->guards -= guard->state != RGUARD__NO_GUARD;
            guard->state = RGUARD__NO_GUARD;
        }
    }
}

/* In a child, the kernel does not merge mappings again when a guard between them is removed. Moving
 * inherited guards would thus use up mappings, so they stay where they are. */
void rguard__slot_guards_forked(rguard_arena *a)
{
    a->guard_first = a->guard_last = 0;
    a->hard_guards = 0;
}

bool rguard__slot_end_intact(const rguard_arena *a, uint32_t page)
{
    return a->pages[page].state != RGUARD__NO_GUARD ||
           rguard__raw_is(rguard__page_at(a, page), rguard__pattern(), PATTERN_BYTES);
}

void rguard__slot_end_renew(const rguard_arena *a, uint32_t page)
{
    if (a->pages[page].state == RGUARD__NO_GUARD) {
        fill_pattern(a, page);
    }
}
