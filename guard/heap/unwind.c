/* SPDX-License-Identifier: Apache-2.0 */
/* Takes the stacks that allocate, free and read blocks. Debian's libraries have no frame pointers,
 * and the C++ runtime's unwinder takes microseconds. But nearly every function has a frame of one
 * size. So whenever the unwinder runs, the layout of each frame that it passes goes into a table,
 * with which later stacks are walked in two loads a frame (rguard__frame_up()).
 *
 * Invariant: the table is only a hint. A frame that has been seen with two layouts, as after
 * alloca(), ends every walk. Until then a walk may take a wrong word for a return address, but it
 * reads nothing outside the stack.
 *
 * Invariant: malloc() and free() run the unwinder only on the thread's own stack, and with room to
 * spare. Nobody knows the size or the end of a second one, such as a coroutine's. */
#include "guard/heap/sample.h"

#include <dlfcn.h>
#include <sys/resource.h>
#include <unistd.h>
#include <unwind.h>

/* These two layouts have no size. The first is that of a frame which a walk cannot pass, and the
 * second that of the outermost one. */
#define IMPASSABLE 0u
#define OUTERMOST  (UINT64_C(1) << 32)
/* The heap has at most this many frames of its own on top of its caller's. */
#define OWN_FRAMES 14u
/* One quick stack in this many is left to the unwinder, which notices a frame of varying size. */
#define RELEARN_EVERY 64u
/* The unwinder needs less stack than this, with the dynamic linker or a signal on top of it. */
#define UNWINDER_STACK_BYTES ((uintptr_t)16 << 10)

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

/* Returns true if @sp is known to lie on the calling thread's own stack. */
static bool is_own(uintptr_t sp)
{
    const struct rguard__cache *c = rguard__cache;
    return c != NULL && sp >= c->stack.low && sp <= c->stack.top;
}

/* Notes the layout of the frame @f, whose caller has the frame @next. */
static void learn(struct rguard__frame f, struct rguard__frame next)
{
    uint64_t layout = next.pc == 0 ? OUTERMOST : IMPASSABLE;
    const uintptr_t size = next.pc != 0 && next.sp - f.sp <= UINT16_MAX ? next.sp - f.sp : 0;
    for (uintptr_t at = size; at >= sizeof at && layout == IMPASSABLE; at -= sizeof at) {
        const uintptr_t word = *(const uintptr_t *)(f.sp + at - sizeof at);
        layout = rguard__without_signature(word) == next.pc ? size << 48 | (at - sizeof at) << 32
                                                            : IMPASSABLE;
    }
    uint64_t *const place = rguard__layout_of(f.pc);
    const uint64_t known = __atomic_load_n(place, __ATOMIC_RELAXED), key = (uint32_t)f.pc;
    if (known != (key | layout) && known != key) {
        __atomic_store_n(place, (uint32_t)known == key ? key : key | layout, __ATOMIC_RELAXED);
    }
}

static _Unwind_Reason_Code visit(struct _Unwind_Context *context, void *stack)
{
    struct stack *s = stack;
    const struct rguard__frame f = {_Unwind_GetIP(context), _Unwind_GetCFA(context)};
    if (s->last.pc != 0 && is_own(s->last.sp) && (f.pc == 0 || is_own(f.sp))) {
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

/* For the first thread the C library would read /proc. Its stack may grow up to the limit, of which
 * the arguments and the environment take at most a quarter. */
void rguard__find_stack(struct rguard__cache *c)
{
    pthread_attr_t attr;
    struct rlimit limit;
    void *low = NULL;
    size_t bytes = 0;
    if (c->stack.has_asked) {
        return;
    }
    c->stack.has_asked = true;
    if (gettid() == getpid()) {
        bytes = getrlimit(RLIMIT_STACK, &limit) == 0 ? limit.rlim_cur / 4 * 3 : 0;
        bytes = rguard__min(bytes, RGUARD__STACK_MAX);
        low = (char *)__libc_stack_end - bytes;
    } else if (pthread_getattr_np(pthread_self(), &attr) == 0) {
        (void)pthread_attr_getstack(&attr, &low, &bytes);
        (void)pthread_attr_destroy(&attr);
    }
    c->stack = (struct rguard__stack_bounds){(uintptr_t)low, (uintptr_t)low + bytes, true};
}

/* Returns true if the unwinder may run for a block that @caller allocates or frees. */
static bool is_on_own_stack(uintptr_t caller)
{
    struct rguard__cache *c = rguard__cache;
    if (c != NULL && !c->stack.has_asked && (gettid() == getpid() || !rguard__is_in_libc(caller))) {
        rguard__find_stack(c);
    }
    const uintptr_t sp = (uintptr_t)__builtin_frame_address(0);
    return is_own(sp) && is_own(sp - UNWINDER_STACK_BYTES);
}

/* The unwinder faults at a frame that is described wrongly, or on a stack that does not end properly.
 * So it runs only once the heap has its signal handler, and with that signal unblocked. */
static void unwind(struct stack *s)
{
    jmp_buf exit;
    sigset_t segv, before;
    if (rguard__unwinder_exit != NULL || may_be_unwinder(s->frames[0] & RGUARD__ADDRESS) ||
        pthread_rwlock_tryrdlock(&forks) != 0) {
        return;
    }
    sigemptyset(&segv);
    sigaddset(&segv, SIGSEGV);
    (void)RGUARD__NEXT(pthread_sigmask)(SIG_UNBLOCK, &segv, &before);
    if (_setjmp(exit) == 0) {
        rguard__unwinder_exit = &exit;
        (void)_Unwind_Backtrace(visit, s);
    }
    rguard__unwinder_exit = NULL;
    if (sigismember(&before, SIGSEGV) == 1) {
        (void)RGUARD__NEXT(pthread_sigmask)(SIG_BLOCK, &segv, NULL);
    }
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
            return RGUARD__LOAD(*rguard__layout_of(f.pc)) == ((uint32_t)f.pc | OUTERMOST);
        }
    }
    return true;
}

/* Ends the stack @s with zeros, and returns its number of frames. The first one is always known. */
static uint32_t finish(struct stack *s)
{
    s->n += s->n == 0;
    rguard__libc_set(s->frames + s->n, 0, (s->most - s->n) * sizeof *s->frames, SIZE_MAX);
    return s->n;
}

uint32_t rguard__heap_learn(uint64_t *frames, uint32_t n, uintptr_t from)
{
    struct stack s = {.frames = frames, .most = n};
    frames[0] = from;
    if (rguard__heap_settings.most_sampled != 0 && is_on_own_stack(from & RGUARD__ADDRESS)) {
        unwind(&s);
    }
    return finish(&s);
}

uint32_t rguard__heap_unwind(uint64_t *frames, uint32_t n, uintptr_t from, bool quickly)
{
    struct stack s = {.frames = frames, .most = n};
    frames[0] = from;
    if (quickly) {
        return walk(&s, RGUARD__CALLERS_FRAME) ? finish(&s) : rguard__heap_learn(frames, n, from);
    }
    if (rguard__heap_settings.most_sampled != 0) {
        unwind(&s);
    }
    return finish(&s);
}
