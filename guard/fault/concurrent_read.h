/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_GUARD_CONCURRENT_READ_H
#define RGUARD_GUARD_CONCURRENT_READ_H

/* A concurrent read runs on a thread of its own, beside the applies of an apply guard. The guard lists it from
 * the moment that it is allowed, so that whoever replaces the state can wait for it.
 *
 *     the applying thread   rguard__concurrent_add()                     rguard__concurrent_await()
 *     the reading thread         rguard__concurrent_run()   rguard__concurrent_remove()
 *
 * A read is timed like any other (apply_timeout.c). One that is awaited may also end the process image
 * after the timeout of an apply. */
#include <stdint.h>
#include <sys/queue.h>

struct rguard__apply_guard;

struct rguard__concurrent_read
{
    uint64_t query; /* This is the fingerprint of the query, or 0. */
    uint32_t tid;   /* The thread with this id reads, or none yet if it is 0. */
    /* The timeout thread has seen the read for so many ms, and for so many while it was awaited. */
    uint64_t seen_ms, awaited_ms;
    bool is_awaited, is_reported;
    LIST_ENTRY(rguard__concurrent_read) link;
};

LIST_HEAD(rguard__concurrent_reads, rguard__concurrent_read);

/* Lists @read, which answers the query with the fingerprint @query. */
void rguard__concurrent_add(struct rguard__apply_guard *g, struct rguard__concurrent_read *read,
                            uint64_t query);

/* Takes @read off its list, and calls @then(@user) before any wait for it ends. */
void rguard__concurrent_remove(struct rguard__concurrent_read *read, void (*then)(void *user),
                               void *user);

/* The applying thread may wait for the reads no more, while it does other work, or here until they have ended. */
enum rguard__awaits { RGUARD__AWAITS_NO_MORE, RGUARD__AWAITS_MEANWHILE, RGUARD__AWAITS_HERE };

/* Begins or ends the wait for the reads that run beside the applies of @g. The time for which a read is
 * awaited counts towards its timeout. Returns true if no such read is left. */
bool rguard__concurrent_await(struct rguard__apply_guard *g, enum rguard__awaits how);

/* Returns for how many ms the oldest overdue read of @g has run, or 0 if none is overdue. */
uint64_t rguard__concurrent_overdue_ms(const struct rguard__apply_guard *g);

/* Calls @look for each read of @g that has begun. None is removed meanwhile. */
void rguard__concurrent_each(struct rguard__apply_guard *g,
                             void (*look)(struct rguard__apply_guard *g,
                                          struct rguard__concurrent_read *read));

#endif
