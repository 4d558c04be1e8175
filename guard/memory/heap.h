/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_MEMORY_HEAP_H
#define RGUARD_GUARD_MEMORY_HEAP_H

/* This is all that the library knows of the guarded heap (guard/heap/), which is a library of its
 * own that a program links or preloads. The two are built from one version of the sources.
 *
 * Damage to the heap is never undone, because libraries keep pointers into it and hold locks while
 * they use it. So no check here returns a finding: each one ends the process image. */
#include "guard/violation/diagnosis.h"

#include <raftguard/guard.h>

/* This function gets each finding of the heap, on the thread that made it, and must not return. @v
 * has all fields but the class, the log entry, the time and the stack; @fp is the frame pointer of
 * the function that contains @v->pc. @swept is true if a check of the whole heap has made it. */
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

struct rguard__heap
{
    /* This is the heap's RGUARD_VERSION_STRING. It is the first field in every release. */
    const char *version;
    /* True with RGUARD_HEAP=thorough. */
    bool thorough;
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
    /* Fills @out if @v is an error that a mitigation of the heap may make harmless. Call it on the
     * thread that found @v. This is signal-safe. */
    void (*diagnose)(const struct rguard_violation *v, struct rguard__diagnosis *out);
    /* Gives the blocks that are allocated at @site from now on the mitigation @flags (padding.h),
     * beside those that they get already. A @site of 0 stands for all. The mitigations of all callers
     * are merged, and end with attach(NULL). */
    void (*mitigate)(uintptr_t site, uint8_t flags);
    /* Stores how many errors the mitigations were seen to make harmless, by enum rguard__error. */
    void (*hits)(uint64_t out[RGUARD__ERRORS]);
};

/* The guarded heap exports this function. It returns NULL if the heap has stepped aside. */
RGUARD_API const struct rguard__heap *rguard_heap_interface(void);

/* Returns the guarded heap if it serves this process's malloc(), and otherwise NULL. A heap of
 * another version is not returned, and its version goes to *@other, which may be NULL. Call it once
 * before a signal handler does; later calls are signal-safe. */
const struct rguard__heap *rguard__heap(const char **other);

#endif
