/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_FAULT_BACKGROUND_H
#define RGUARD_GUARD_FAULT_BACKGROUND_H

/* Background work runs on an engine's own threads, beside the applies of an apply guard and for none of them.
 * It is the callback RGUARD__CALLBACK_BACKGROUND, so a fault in it counts as one in any other callback. Unlike
 * those, it runs on many threads at once, and only while the guard's owner allows it. */
#include <stdbool.h>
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

/* Lets background work for @engine begin under the open guard @g. One thread calls this and the next. */
void rguard__background_allow(struct rguard__apply_guard *g, const void *engine);
/* Lets no further work begin under @g. Work that has begun goes on, and @g may be freed meanwhile. */
void rguard__background_forbid(struct rguard__apply_guard *g);

/* Runs @body(@user) under the guard that allows work for @engine. Returns 0, or RGUARD_ENOTNOW if none does. */
int rguard__background_run(const void *engine, void (*body)(void *user), void *user);

/* Adds @ms to the time of each body that has been running under @g since the last call. Returns the id of a
 * thread whose body has outlasted the timeout of @g, or 0. Only the timeout thread calls this. */
uint32_t rguard__background_overdue(const struct rguard__apply_guard *g, uint64_t ms);

#endif
