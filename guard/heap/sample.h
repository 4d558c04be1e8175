/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_SAMPLE_H
#define RGUARD_GUARD_SAMPLE_H

/* The stacks that allocate blocks (unwind.c), and the sample of blocks that get a guard page, which
 * is drawn by those stacks (sample.c). Every malloc() runs the inline functions here. */
#include "guard/heap/heap.h"

#include <setjmp.h>

#pragma GCC visibility push(hidden)

/* This is a place on a stack: a return address, and the stack pointer after that return. */
struct rguard__frame
{
    uintptr_t pc, sp;
};
#define RGUARD__CALLERS_FRAME \
    ((struct rguard__frame){RGUARD__CALLER, (uintptr_t)__builtin_dwarf_cfa()})

/* This hash table holds, for a return address, the layout of the frame that it returns to:
 * {size of the frame: 16, offset of the next return address: 16, low half of the address: 32}. */
#define RGUARD__LAYOUT_BITS 14u
extern uint64_t rguard__layouts[1u << RGUARD__LAYOUT_BITS];

/* Returns the place of the return address @pc in that table. If another has taken its first place,
 * it gets the neighbouring one. */
RGUARD__HOT uint64_t *rguard__layout_of(uintptr_t pc)
{
    const size_t i = pc % (1u << RGUARD__LAYOUT_BITS);
    const uint64_t there = __atomic_load_n(&rguard__layouts[i], __ATOMIC_RELAXED);
    return &rguard__layouts[(uint32_t)there == (uint32_t)pc || there == 0 ? i : i ^ 1];
}

/* Returns the address up to which the stack at @sp can be read. Of a stack that is not the thread's
 * @own, such as a coroutine's, only the present page is certain to exist. */
RGUARD__HOT uintptr_t rguard__stack_limit(uintptr_t sp, const struct rguard__stack_bounds *own)
{
    return sp - own->low < own->top - own->low ? own->top : (sp | 4095) + 1;
}

/* Moves @f to its caller, and returns the word of the stack that holds the return address. Returns NULL if the
 * layout of @f is not known, or leads beyond @limit. */
RGUARD__HOT const uintptr_t *rguard__frame_up(struct rguard__frame *f, uintptr_t limit)
{
    const size_t i = f->pc % (1u << RGUARD__LAYOUT_BITS);
    uint64_t layout = __atomic_load_n(&rguard__layouts[i], __ATOMIC_RELAXED);
    if (RGUARD__UNLIKELY((uint32_t)layout != (uint32_t)f->pc)) {
        layout = __atomic_load_n(&rguard__layouts[i ^ 1], __ATOMIC_RELAXED);
        layout = (uint32_t)layout == (uint32_t)f->pc ? layout : 0;
    }
    const uintptr_t size = layout >> 48;
    if (RGUARD__UNLIKELY(size - 1 >= limit - f->sp)) {
        return NULL;
    }
    const uintptr_t *const saved = (const uintptr_t *)(f->sp + (uint16_t)(layout >> 32));
    f->pc = rguard__without_signature(*saved);
    f->sp += size;
    return saved;
}

/* Asks where the stack of the calling thread lies, which has the cache @c, unless that has been done.
 * It allocates, and takes a lock of the thread that the C library may hold while it allocates. */
void rguard__find_stack(struct rguard__cache *c);

/* Fills the @n @frames with the calling thread's stack, from the address @from on, which may have
 * the bits of a caller. What is not known is 0. Returns the number of frames. Call it without a lock
 * of the heap. With @quickly it is for a block, and the table of layouts is trusted. Without, it is for
 * the report of a bug, and the unwinder runs on any stack. */
uint32_t rguard__heap_unwind(uint64_t *frames, uint32_t n, uintptr_t from, bool quickly);
/* Takes the stack of a block as well, but with the unwinder, which fills the table of layouts. */
uint32_t rguard__heap_learn(uint64_t *frames, uint32_t n, uintptr_t from);
/* Keeps all threads out of the unwinder, whose lock a @child would inherit, or lets them in again. */
void rguard__unwinder_lock_all(bool lock, bool child);
/* While this thread is in the C++ runtime's unwinder, a fault jumps here. Otherwise it is NULL. */
extern RGUARD__PER_THREAD jmp_buf *volatile rguard__unwinder_exit;

/* A calling context is a call path (path.h), and the magnitude of the length that it asks for. */
#define RGUARD__CONTEXT_BITS 15u
/* This many blocks of each context get a guard page before chance has a say. */
#define RGUARD__FIRST_BLOCKS 4u

struct rguard__context
{
    /* These are further bits of the context's hash. They are 0 in an entry that is not in use. */
    uint16_t check;
    /* A block is picked if a number from RGUARD__FIRST_BLOCKS to 255 is drawn that is not less than
     * this. So its values below that range count the context's first blocks. */
    uint8_t rarity;
    /* This counts the context's latest blocks in the sample that are not freed. */
    uint8_t recent;
    /* This counts all its blocks in the sample, and wraps around. */
    uint8_t serial;
    /* If this differs from rguard__renewals, the context's next block is picked. */
    uint16_t renewals;
};
extern struct rguard__context rguard__contexts[1u << RGUARD__CONTEXT_BITS];
/* This counts the calls of rguard__sample_renew() that had an effect, and wraps around. */
extern uint16_t rguard__renewals;

/* Returns the place of the context with the @hash, after adding it if need be. It is never 0. */
uint32_t rguard__context_add(uint64_t hash);

/* These two split the hash of a context into its first place and its check. */
RGUARD__HOT uint32_t rguard__context_place(uint64_t hash)
{
    return (uint32_t)(hash >> (64 - RGUARD__CONTEXT_BITS));
}
RGUARD__HOT uint16_t rguard__context_check(uint64_t hash)
{
    return (uint16_t)(hash >> 32 | 1);
}

/* Returns true if the budget allows a guard page for a block of @context, for which the number
 * @drawn was drawn. Call rguard__sample_end() when that block is freed, or could not be had, with
 * the number that has gone to *@serial. */
bool rguard__sample_begin(uint32_t context, uint32_t drawn, bool is_large, uint8_t *serial);
void rguard__sample_end(uint32_t context, uint8_t serial);
/* Has all contexts sampled more often for a while, because the program is on a new call path. */
void rguard__sample_renew(void);
/* Suspends the sample for a moment, and spends its reserves. It is for a process that is in a hurry
 * and runs the same code as others before it: the child of a fork, or an image after a restart. */
void rguard__sample_suspend(void);
/* Returns true during that moment, when no freed block is to be protected either. */
bool rguard__sample_is_suspended(void);
/* This is pause_sample() of struct rguard__heap. */
void rguard__sample_pause(unsigned ms);
/* Gives the sample the larger budget of a process with a replica, all of it unspent. */
void rguard__sample_widen(void);

#pragma GCC visibility pop

#endif
