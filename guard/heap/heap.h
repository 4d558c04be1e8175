/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_HEAP_H
#define RGUARD_GUARD_HEAP_H

/* The guarded heap is a malloc() that finds the bugs of the program that uses it. It is a library
 * of its own, librguard-heap, and guard/mitigation/heap.h is its interface to a replica.
 *
 * A block is what malloc() returns. It lies in a slot of a slab, or alone before a guard page:
 *
 *     slab      [pattern][block  pattern][freed block  pattern][zeros    pattern] ...
 *                        <--  a slot  --><- under a checksum -><-- never used ->
 *     guarded   [pattern   block][guard page]      large blocks, a sample, or all if thorough
 *
 * Invariant: a new block is zero, and a freed one keeps its contents until its memory is reused or
 * goes back to the system. So a program that reads an unset field, or a block that it has just freed, gets on as with glibc.
 *
 * Invariant: the bytes beside a block hold the pattern, and a freed block is inaccessible or has a
 * checksum. Both are verified when a block is freed or reused, after an apply, and by the sweep.
 *
 * Invariant: no length, state or link is stored in the mapping that holds the blocks.
 *
 *     malloc.c, bad_alloc.c   the malloc family, new and delete: begin here
 *     aliases.c, names.h      their further forms and names, which other allocators define too
 *     realign.c, jemalloc/    jemalloc's own functions, in a library of their own
 *     copy.c, io.c            the C library's copies and system calls, with bounds
 *     fortified.c             the further functions that _FORTIFY_SOURCE makes a program call
 *     init.c                  RGUARD_HEAP, fork, sanitizers, and the interface for a replica
 *     check.c, sweep.c        the checks after an apply, and those of the whole heap
 *     huge_pages.c            which parts of the heap become huge pages
 *     mitigate.[ch]           blocks that are padded or held back, so that a known bug spares the others
 *     mitigated.h             what is recorded of such a block
 *     budget.[ch]             what all of them may cost
 *     hold.[ch]               the queue of held blocks, and the errors that mitigations have met
 *     grow.[ch]               older blocks, which grow into their gaps instead
 *     room.h                  blocks that realloc() need not move
 *     trap.[ch], deep.[ch]    what tells more of a bug: padding that faults, and deep stacks
 *     cache.[ch]              each thread's free slots, which delay their reuse
 *     slabs.[ch]              the slabs that all threads share
 *     path.[ch]               the call paths that allocate and free, which a report shows
 *     sample.[ch], unwind.c   which blocks get a guard page, by the stacks that allocate them
 *     guarded.[ch]            blocks with a guard page, and their quarantine
 *     signals.c               the handler of SIGSEGV, which runs before the program's own
 *     violation.[ch]          what a finding means, and whether the process ends
 *     extent.[ch]             where an overrun has begun, and how far it has gone
 *     shadow.[ch], checks/    the shadow that compiled-in checks read; their flags and their library
 *     checked.c, loads.c      the checks that fail, and the stores that a bad load may hide
 *     survived.c              the findings after which the program has gone on
 *     noted.c, usage.c        the blocks that an apply has handled; the memory in use
 *     region.[ch]             address space, size classes and the table of callers
 *     pattern.[ch]            the comparison with the pattern, the checksum, and zeroing
 *     base.h                  the settings, and the way to the functions that the heap wraps */
#include "guard/heap/cache.h"
#include "guard/heap/deep.h"
#include "guard/heap/guarded.h"
#include "guard/heap/mitigate.h"
#include "guard/heap/shadow.h"
#include "guard/heap/trap.h"
#include "guard/heap/violation.h"

#pragma GCC visibility push(hidden)

/* Returns how many bytes from @p on lie in one live block, or SIZE_MAX if @p is not in the heap. */
RGUARD__HOT size_t rguard__room_at(const void *p)
{
    if (rguard__region_has(&rguard__slab_region, p)) {
        return rguard__room_in_slab(p);
    }
    if (RGUARD__UNLIKELY(rguard__region_has(&rguard__guarded_region, p))) {
        const struct rguard__span *s = rguard__span_at(p);
        const bool live = s != NULL && (RGUARD__LOAD(s->tag) & RGUARD__TAG_LIVE) != 0;
        const size_t offset = live ? (size_t)((const uint8_t *)p - s->start) : 0;
        return live && offset < s->len ? s->len - offset : 0;
    }
    return SIZE_MAX;
}

/* ---- malloc.c, bad_alloc.c ------------------------------------------------------------------- */

/* These three allocate, free and resize a block without regard to mitigations. @align is a power of two, and
 * @caller has the frame @f. The last never moves the block, whose slot or span must suffice. It returns
 * false if the kernel refuses. */
void *rguard__block_alloc(size_t len, size_t align, bool grows, struct rguard__frame f,
                          uintptr_t caller);
void rguard__block_free(void *p, const char *what, uintptr_t caller);
bool rguard__block_resize(uint8_t *p, size_t len, uintptr_t caller);

/* Calls the C++ library's new handler. If there is none, it throws std::bad_alloc for @caller. */
void rguard__new_failed(uintptr_t caller);
/* Calls the new handler for a nothrow form of new. Returns false if there is none, or if it throws. */
bool rguard__new_may_retry(uintptr_t caller);
/* Returns the result of @make, a form of new that may throw, or NULL if it throws. */
typedef void *rguard__operator_new(size_t len, size_t align);
void *rguard__new_or_null(rguard__operator_new *make, size_t len, size_t align, uintptr_t caller);

/* ---- copy.c, io.c, fortified.c --------------------------------------------------------------- */

/* Takes the guard page of the block at @p, if it has one, out of the way of a call that may overrun
 * the block and is checked afterwards. */
void rguard__open_guard_at(const void *p);

/* Returns the room by which the C library is to judge a write at @p, for which the compiler has found
 * @room. That is SIZE_MAX where the heap's bounds decide instead. */
size_t rguard__room_for_libc(const void *p, size_t room);

/* ---- check.c, sweep.c, huge_pages.c, usage.c, init.c ----------------------------------------- */

/* These two begin and end the check of an apply. */
void rguard__heap_begin(void);
void rguard__heap_end(void);
/* Returns true if the present or last apply of this thread has allocated, resized or freed the block
 * at @start. After the apply's check has passed, it has handled none. */
bool rguard__apply_has_handled(const uint8_t *start);
/* Takes or releases the lock of check.c, around a fork. */
void rguard__check_lock_all(bool lock);
/* Forgets which pages are tracked, in the child of a fork. */
void rguard__check_forked(void);

/* Verifies the whole heap. The second implements rguard__heap.check_all(), and differs in setting
 * rguard__heap_sweeping. */
void rguard__heap_verify_all(void);
void rguard__heap_check_all(void);
/* This implements rguard__heap.is_intact(). */
bool rguard__heap_is_intact(void);
/* Starts the thread that sweeps the heap, unless this process has it. Returns 0 or -errno. */
int rguard__sweep_start(void);
/* Has the sweep make another pass, however little CPU time the program uses. */
void rguard__sweep_wake(void);
/* Adds the sweep's progress to @stats. */
void rguard__sweep_stats(struct rguard__heap_stats *stats);
/* Turns some dense parts of the heap into huge pages. Only the sweep's thread calls it. */
void rguard__huge_pages_collapse(void);

/* Returns the statistics of the heap, all but those of the sweep. */
struct rguard__heap_stats rguard__heap_usage(void);
/* Reads the beginning of the file at @path into the @cap bytes at @text, which are zero. */
void rguard__read_text(const char *path, char *text, size_t cap);
/* Returns the number @field, from 0, in the file at @path, or @otherwise if there is none. */
size_t rguard__read_number(const char *path, unsigned field, size_t otherwise);
/* Returns the bytes of memory that the machine and the process's cgroups allow it. */
size_t rguard__memory_limit(void);
/* Implements rguard__heap.unguarded(). */
uint64_t rguard__heap_unguarded(void);
/* Says on standard error, once, if most of the process's memory lies outside the heap. */
void rguard__heap_warn_if_unguarded(void);

/* Returns true if the process's malloc() is this heap's. */
bool rguard__heap_is_first(void);
/* Sets the heap up, once. Returns false if it has no address space. */
bool rguard__heap_init(void);

#pragma GCC visibility pop

#endif
