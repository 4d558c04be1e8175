/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_FAULT_BACKGROUND_H
#define RGUARD_GUARD_FAULT_BACKGROUND_H

/* Background work runs on an engine's own threads, beside the applies of an apply guard and for none of them.
 * It is the callback RGUARD__CALLBACK_BACKGROUND, so a fault in it counts as one in any other callback. Unlike
 * those, it runs on many threads at once, and only while the guard's owner allows it. */
#include <stdint.h>
#include <sys/queue.h>

struct rguard__apply_guard;

/* A guard is listed with the name of its engine while it allows background work. */
struct rguard__background
{
    LIST_ENTRY(rguard__apply_guard) link;
    const void *engine;
    bool is_allowed;
};

/* Each thread that has asked for background work has such a record. */
struct rguard__runner
{
    LIST_ENTRY(rguard__runner) link;
    bool is_listed;
    uint32_t tid;
    /* After so many @changes, the guard with this @entry and @heap allowed work for @engine, or none for NULL. */
    const void *engine;
    uint64_t changes;
    const struct rguard__entry *entry;
    const struct rguard__heap *heap;
    /* This number rises when a body begins and when it ends, so it is odd during one. */
    _Atomic uint64_t serial;
    uint64_t bodies; /* This thread has run so many. */
    /* The timeout thread has seen this serial for so many ms. */
    uint64_t seen, seen_ms;
};

/* Lets background work for @engine begin under the open guard @g. One thread calls this and the next. */
void rguard__background_allow(struct rguard__apply_guard *g, const void *engine);
/* Lets no further work begin under @g. Work that has begun goes on, and @g may be freed meanwhile. */
void rguard__background_forbid(struct rguard__apply_guard *g);

/* Returns the calling thread's record for rguard__background_run(), or NULL if no guard allows work for @engine. */
struct rguard__runner *rguard__background_runner(const void *engine);

/* Adds @ms to the time of each body that has been running under @g since the last call. Returns the id of a
 * thread whose body has outlasted the timeout of @g, or 0. Only the timeout thread calls this. */
uint32_t rguard__background_overdue(const struct rguard__apply_guard *g, uint64_t ms);

#endif
