/* SPDX-License-Identifier: Apache-2.0 */
/* Takes the stacks that allocate, free and read blocks. Debian's libraries have no frame pointers,
 * and the C++ runtime's unwinder takes microseconds. But nearly every function has a frame of one
 * size. So whenever the unwinder runs, the layout of each frame that it passes goes into a table,
 * with which later stacks are walked in two loads a frame (rguard__frame_up()).
 *
 * Invariant: the table is only a hint. A frame that has been seen with two layouts, as after
 * alloca(), ends every walk. Until then a walk may take a wrong word for a return address, but it
 * reads nothing outside the stack. */
#include "guard/heap/sample.h"

#include <dlfcn.h>
#include <unwind.h>

/* These two layouts have no size. The first is that of a frame which a walk cannot pass, and the
 * second that of the outermost one. */
#define IMPASSABLE 0u
#define OUTERMOST  (1u << 16)
/* The heap has at most this many frames of its own on top of its caller's. */
#define OWN_FRAMES 12u
/* One quick stack in this many is left to the unwinder, which notices a frame of varying size. */
#define RELEARN_EVERY 64u

static pthread_rwlock_t forks = PTHREAD_RWLOCK_WRITER_NONRECURSIVE_INITIALIZER_NP;
uint64_t rguard__layouts[1u << RGUARD__LAYOUT_BITS];
RGUARD__PER_THREAD jmp_buf *volatile rguard__unwinder_exit;

/* This collects up to `most` frames, from the one at frames[0] outwards. */
struct stack
{
    uint64_t *frames;
    uint32_t n, most, skipped;
    /* The unwinder has passed this frame last. */
    struct rguard__frame last;
};

/* Adds the frame at @pc, unless it is one of the heap's own. Returns false if the stack is full. */
static bool add(struct stack *s, uintptr_t pc)
{
    if (s->n > 0) {
        s->frames[s->n++] = pc;
    } else if (pc == (s->frames[0] & RGUARD__ADDRESS)) {
        s->n = 1;
    }
    return s->n > 0 ? s->n < s->most : ++s->skipped < OWN_FRAMES;
}

/* Notes the layout of the frame @f, whose caller has the frame @next. */
static void learn(struct rguard__frame f, struct rguard__frame next)
{
    uint64_t layout = next.pc == 0 ? OUTERMOST : IMPASSABLE;
    const uintptr_t size = next.pc != 0 && next.sp - f.sp <= UINT16_MAX ? next.sp - f.sp : 0;
    for (uintptr_t at = size; at >= sizeof at && layout == IMPASSABLE; at -= sizeof at) {
        layout = *(const uintptr_t *)(f.sp + at - sizeof at) == next.pc
                     ? (at - sizeof at) << 16 | size
                     : IMPASSABLE;
    }
    uint64_t *const place = rguard__layout_of(f.pc);
    const uint64_t known = __atomic_load_n(place, __ATOMIC_RELAXED), key = (uint64_t)f.pc << 32;
    if (known != (key | layout) && known != key) {
        __atomic_store_n(place, known >> 32 == key >> 32 ? key : key | layout, __ATOMIC_RELAXED);
    }
}

static _Unwind_Reason_Code visit(struct _Unwind_Context *context, void *stack)
{
    struct stack *s = stack;
    const struct rguard__frame f = {_Unwind_GetIP(context), _Unwind_GetCFA(context)};
    if (s->last.pc != 0) {
        learn(s->last, f);
    }
    s->last = f;
    return f.pc != 0 && add(s, f.pc) ? _URC_NO_REASON : _URC_END_OF_STACK;
}

/* Returns true if @caller may be the unwinder itself. In a program that registers generated code, the
 * unwinder allocates while it holds its lock, and to enter it again would wait for ever. */
static bool may_be_unwinder(uintptr_t caller)
{
    struct dl_find_object unwinder;
    return _dl_find_object((void *)(uintptr_t)_Unwind_Backtrace, &unwinder) != 0 ||
           (caller >= (uintptr_t)unwinder.dlfo_map_start &&
            caller < (uintptr_t)unwinder.dlfo_map_end);
}

/* Finds out whether @sp lies on the thread's own stack, by reading each page from there up to the
 * part that is known. Between two stacks there is a guard, whose fault leaves this function. */
static void explore(struct rguard__stack_bounds *own, uintptr_t sp)
{
    const uintptr_t floor = own->floor, low = sp & ~(uintptr_t)4095;
    if (sp <= floor || sp >= own->low) {
        return;
    }
    for (uintptr_t page = low; page < own->low; page += 4096) {
        *(volatile uintptr_t *)&own->floor = page + 4095;
        (void)*(const volatile char *)page;
    }
    own->floor = floor;
    own->low = low;
}

/* The unwinder faults on a stack that does not end properly, as that of a coroutine may not. So it
 * is not run before the heap has its signal handler. */
static void unwind(struct stack *s)
{
    jmp_buf exit;
    if (rguard__unwinder_exit != NULL || rguard__heap_settings.most_sampled == 0 ||
        may_be_unwinder(s->frames[0] & RGUARD__ADDRESS) || pthread_rwlock_tryrdlock(&forks) != 0) {
        return;
    }
    if (_setjmp(exit) == 0) {
        rguard__unwinder_exit = &exit;
        (void)_Unwind_Backtrace(visit, s);
        if (rguard__cache != NULL) {
            explore(&rguard__cache->stack, (uintptr_t)exit);
        }
    }
    rguard__unwinder_exit = NULL;
    pthread_rwlock_unlock(&forks);
}

void rguard__unwinder_lock_all(bool lock, bool child)
{
    if (child) {
        forks = (pthread_rwlock_t)PTHREAD_RWLOCK_WRITER_NONRECURSIVE_INITIALIZER_NP;
    } else {
        (lock ? pthread_rwlock_wrlock : pthread_rwlock_unlock)(&forks);
    }
}

/* Walks the stack by the table, from the frame @f. Returns false if the table lacks a layout. */
static bool walk(struct stack *s, struct rguard__frame f)
{
    static RGUARD__PER_THREAD unsigned walks;
    if (rguard__cache == NULL || ++walks % RELEARN_EVERY == 0) {
        return false;
    }
    const uintptr_t limit = rguard__stack_limit(f.sp, &rguard__cache->stack);
    while (add(s, f.pc)) {
        if (!rguard__frame_up(&f, limit)) {
            return RGUARD__LOAD(*rguard__layout_of(f.pc)) == ((uint64_t)f.pc << 32 | OUTERMOST);
        }
    }
    return true;
}

uint32_t rguard__heap_unwind(uint64_t *frames, uint32_t n, uintptr_t from, bool quickly)
{
    const struct stack empty = {.frames = frames, .most = n};
    struct stack s = empty;
    frames[0] = from;
    if (!quickly || !walk(&s, RGUARD__CALLERS_FRAME)) {
        s = empty;
        unwind(&s);
    }
    s.n += s.n == 0;
    rguard__libc_set(frames + s.n, 0, (n - s.n) * sizeof *frames, SIZE_MAX);
    return s.n;
}
