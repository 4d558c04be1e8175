/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_DIAGNOSIS_H
#define RGUARD_GUARD_DIAGNOSIS_H

/* A violation says which detector has found something. Its diagnosis says which mistake the program
 * has most likely made, and with which block. A mitigation is chosen from that. */
#include <assert.h>
#include <stdint.h>

/* These are the memory errors that a mitigation can absorb. */
enum rguard__error {
    RGUARD__NO_DIAGNOSIS = 0,
    RGUARD__OVERRUN = 1,
    RGUARD__UNDERRUN = 2,
    RGUARD__USE_AFTER_FREE = 3,
    RGUARD__DOUBLE_FREE = 4,
    RGUARD__ERRORS = 5
};

/* A crash file holds this struct as it is. */
struct rguard__diagnosis
{
    /* This is the return address of the call that allocated the block, or 0 if that is unknown. */
    uint64_t site;
    union
    {
        /* An overrun or underrun went at least this many bytes beyond the block and its padding. */
        uint64_t distance;
        /* This is 1 for a use after free in the heap, if realloc() has moved the block. */
        uint64_t has_moved;
    };
    /* The block has this many bytes, without its padding, or 0 if that is unknown. */
    uint64_t len;
    /* This is an enum rguard__error. */
    uint8_t error;
    /* These are the coarse flags that the block had (guard/mitigation/padding.h). */
    uint8_t flags;
    /* This is 1 if the block lies in an arena, and was not allocated by the window that failed. It is
     * also 1 for an overrun of a block of the heap that the running apply has not handled. */
    uint8_t is_old;
    /* This is 1 if the block lies in the guarded heap. */
    uint8_t in_heap;
    /* This is 1 if another try of the same entry might not lead to this finding, as with a block
     * that was sampled for a guard page, or damage that the sweep has come across. */
    uint8_t by_chance;
    /* This is 1 if the guarded heap has refused padding to a block that needed it. */
    uint8_t over_budget : 1;
    /* This is 1 if the heap cannot afford the padding or room against this error, and the command or query
     * may be refused instead. */
    uint8_t is_unaffordable : 1;
    /* This is 1 if the heap is over its budget, and that has not been raised yet. */
    uint8_t can_raise_budget : 1;
    uint8_t unused : 5;
    /* This is 1 for such an overrun in the heap, if the block's site had padding by then. */
    uint8_t was_expected;
    /* The remaining fields are 0 for an arena, and in a record from before 0.6. The level of the
     * padding that the access has passed was halved this many times. */
    uint8_t halvings : 3;
    /* This is 1 if the damage has reached another live block. */
    uint8_t has_spread : 1;
    /* All blocks like this one could have padding of this step, and leave half of the budget. It is at
     * least 1, unless it is unknown. */
    uint8_t affordable_step : 4;
};
static_assert(sizeof(struct rguard__diagnosis) == 32, "the layout of a crash file");

/* Returns true if @d is that of an overrun of a block of the heap that is older than its entry. */
static inline bool rguard__hits_older_block(const struct rguard__diagnosis *d)
{
    return d->in_heap && d->is_old && d->error == RGUARD__OVERRUN;
}

/* Returns true if padding or a delayed free may be tried against the memory error @d. */
static inline bool rguard__is_tolerable(const struct rguard__diagnosis *d)
{
    return d->error != RGUARD__NO_DIAGNOSIS && !d->is_unaffordable;
}

/* Returns true if @d is that of a pointer which was kept across realloc(). */
static inline bool rguard__uses_moved_block(const struct rguard__diagnosis *d)
{
    return d->in_heap && d->error == RGUARD__USE_AFTER_FREE && d->has_moved != 0;
}

#endif
