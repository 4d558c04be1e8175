/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_MITIGATION_HEAP_H
#define RGUARD_GUARD_MITIGATION_HEAP_H

/* This is all that the library knows of the guarded heap (guard/heap/), which is a library of its
 * own that a program links or preloads. The two may be of different releases, so the structs
 * here only ever grow at their ends, and rguard__heap_stats not at all.
 *
 * Damage to the heap is never undone, because libraries keep pointers into it and hold locks while
 * they use it. So no check here returns a finding: one that is not survived ends the process image. */
#include "guard/mitigation/scope.h"
#include "guard/violation/diagnosis.h"

#include <raftguard/guard.h>

/* This function gets each finding of the heap, on the thread that made it, and must not return. @v
 * has all fields but the class, the log entry, the time and the stack; @fp is the frame pointer of
 * the function that contains @v->pc. @swept is true if the heap has come across the damage by
 * itself, so that it need not be the work of this thread or of its present entry. */
typedef void (*rguard__heap_fatal)(struct rguard_violation *v, uintptr_t fp, bool swept);

struct rguard__heap_stats
{
    /* The heap has this many bytes in use for blocks, the free ones that it keeps included. */
    uint64_t bytes;
    /* This many live blocks end at a guard page. */
    uint64_t guarded_blocks;
    /* The sweep has covered the whole heap this many times. Its last such pass began this many ns
     * ago. */
    uint64_t sweeps, sweep_age_ns;
};

/* The interface has the name of the release that introduced it. A heap whose interface has another
 * name cannot be used. */
#define RGUARD__HEAP_INTERFACE "0.3.0"

/* This message refuses a heap that has another interface, or a shorter one. */
#define RGUARD__HEAP_MISFITS                                                               \
    "the guarded heap is of a version which this library cannot use; link or preload the " \
    "heap of release " RGUARD_VERSION_STRING

/* This format says that so many MiB, from rguard__heap.unguarded(), lie outside the heap. */
#define RGUARD__UNGUARDED                                                                       \
    "most of the process's memory, %lu MiB, does not come from malloc(); a state that is kept " \
    "by another allocator is not guarded"

/* An apply guard tells the heap this about its replica. */
struct rguard__heap_user
{
    /* This fills in the log entry and the time of a finding that is survived. It is signal-safe. */
    void (*stamp)(struct rguard_violation *v);
    /* True if every finding is to end the process, a bad read too. */
    bool stops;
    /* True if the engine has arenas, so that memory outside the heap is no cause for a warning. */
    bool has_arenas;
    /* True if the process has just restarted in place, so that clients may be waiting for it. */
    bool is_recovering;
};

struct rguard__heap
{
    /* This is RGUARD__HEAP_INTERFACE. It is the first field in every release. */
    const char *version;
    /* True with RGUARD_HEAP=thorough. */
    bool thorough;
    /* The heap's struct has this many bytes. */
    uint32_t size;
    /* Sends the heap's findings to @fatal, and starts the thread that sweeps the heap. With NULL
     * the heap reports a finding itself and aborts, as it does at first. Returns 0 or -errno. */
    int (*attach)(rguard__heap_fatal fatal);
    /* begin() makes the heap note each block that this thread allocates, resizes or frees, and hold
     * the freed ones back. end() verifies those blocks, and does nothing without a begin(). The
     * pair does not nest. */
    void (*begin)(void);
    void (*end)(void);
    /* Verifies the whole heap, the freed blocks included. Any thread may call it, while others go
     * on allocating. */
    void (*check_all)(void);
    /* If the fault at @v->address is one in the heap, fills in the kind and the block of @v and
     * returns true. This is signal-safe. */
    bool (*attribute)(struct rguard_violation *v);
    /* Fills @out. Any thread may call it. */
    void (*stats)(struct rguard__heap_stats *out);
    /* Fills @out if @v is an error that a mitigation of the heap may absorb. Call it on the
     * thread that found @v. This is signal-safe. */
    void (*diagnose)(const struct rguard_violation *v, struct rguard__diagnosis *out);
    /* This field only keeps the later ones where release 0.9 expects them. */
    void *unused_1;
    /* Stores how many errors the mitigations were seen to absorb, by enum rguard__error. */
    void (*hits)(uint64_t out[RGUARD__ERRORS]);

    /* Adds what @user asks for to what earlier callers have, until attach(NULL). */
    void (*configure)(const struct rguard__heap_user *user);
    /* From now on the program goes on after damage that is found by chance in or beside the blocks
     * of @site, unless it has reached another live block, or every finding is to end it. One thread at a time may call this. */
    void (*excuse)(uintptr_t site);
    /* Returns how often the bug number @i, from 0, has been seen and survived, and stores its first
     * finding in @out. Returns 0 if there are no more bugs than @i. */
    uint64_t (*survived)(unsigned i, struct rguard_violation *out);
    /* Returns how many findings with the @access (enum rguard_access) have been survived. */
    uint64_t (*n_survived)(uint32_t access);
    /* Returns the bytes of private memory outside the heap if they are most of the process's, and
     * otherwise 0. It reads a file of /proc. */
    uint64_t (*unguarded)(void);
    void *unused_2; /* So does this one. */
    /* Has the new blocks of @site in the size class of @len remember their callers, which a finding
     * then shows. It replaces the site of the last call; 0 stands for none. */
    void (*record_callers)(uintptr_t site, uint64_t len);
    /* Returns how many blocks have needed padding and got none, because the budget had run out. */
    uint64_t (*over_budget)(void);
    /* Ends the mitigation of @site for new blocks, whoever has asked for it. */
    void (*forget)(uintptr_t site);
    /* Stores the stack that allocated the block whose padding was last found written to, and returns
     * the number of its frames. That is at most 1 if the block knows only its site. */
    uint32_t (*last_hit)(uint64_t frames[RGUARD_SLOT_FRAMES]);
    /* Samples no small blocks for @ms. The sample's reserves are kept for afterwards. */
    void (*pause_sample)(unsigned ms);
    /* Returns how many blocks of @site have lacked its padding, and have grown into their gaps instead.
     * The count may begin anew after forget(). A @site of 0 stands for all. */
    uint64_t (*grown)(uintptr_t site);
    /* Gives the blocks that are allocated at @site from now on the mitigation @flags (padding.h), beside
     * those that they get already. A @site of 0 stands for all. Blocks outside the @scope are padded only
     * while that is cheap. The mitigations of all callers are merged, and end with attach(NULL). */
    void (*mitigate)(uintptr_t site, uint16_t flags, const struct rguard__scope *scope);
    /* If the fatal violation @v may stem from an overrun that has left its block's slot, and there is one,
     * makes @v the finding of that and returns true. It looks at the blocks of this thread's apply, or
     * with @everywhere at all, which takes about as long as check_all(). This is signal-safe. */
    bool (*blame_overrun)(struct rguard_violation *v, bool everywhere);
    /* Verifies the whole heap for a process that is about to end, and reports nothing. Returns false if it
     * finds damage, has survived a bad write before, or cannot get a lock within 100 ms. */
    bool (*is_intact)(void);
    /* Has the blocks of @site in the size class of @len record deep stacks, if they have a mitigation. The
     * next error that this absorbs is reported with them. It replaces the site of the last call. */
    void (*record_stacks)(uintptr_t site, uint64_t len);
    /* Gives the next @n blocks between a begin() and an end() padding that traps an overrun, if they are of
     * the size class of @len (heap/trap.c). A @len of 0 stands for all small blocks. */
    void (*set_traps)(uint64_t len, unsigned n);
    /* Stores an overrun that such padding has absorbed, and forgets it. Returns false if there is none. */
    bool (*trapped)(struct rguard_violation *v, struct rguard__diagnosis *d);
    /* Tells the heap, for good, that its findings can bring RGUARD__ROOM. @uses must be true. */
    void (*use_room)(bool uses);
    /* Returns how many writes were lost, because they went to the old place of a block that had outgrown its room. */
    uint64_t (*lost_writes)(void);
    /* From now on, what is freed between a begin() and an end() keeps its contents for much longer. It is checked
     * like any freed block, so that hides no bug. */
    void (*lengthen_quarantine)(void);
    /* Raises the budget for padding and room by a quarter, or to a quarter of the memory if that is more. */
    void (*raise_budget)(void);

    /* The heap of release 0.9 ends here. */

    /* Tells whether one of the lost_writes() is known to come from this thread's last begin() and end(): realloc()
     * has moved the block between the two, or both have searched its old place, and only the end has found the write. */
    bool (*has_lost_write)(void);
};

/* Works as @heap->has_lost_write(). The heap of release 0.9 does not know whose a write is. */
static inline bool rguard__heap_knows_of_loss(const struct rguard__heap *heap)
{
    return heap->size > offsetof(struct rguard__heap, has_lost_write) && heap->has_lost_write();
}

/* The guarded heap exports this function. It returns NULL if the heap has stepped aside. */
RGUARD_API const struct rguard__heap *rguard_heap_interface(void);

/* Returns the guarded heap if it serves this process's malloc(), and otherwise NULL. A heap that
 * this library cannot use is not returned, and sets *@misfits, which may be NULL. Call it once
 * before a signal handler does; later calls are signal-safe. */
const struct rguard__heap *rguard__heap(bool *misfits);

#endif
