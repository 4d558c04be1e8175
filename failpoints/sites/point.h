/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_POINT_H
#define RGUARD_FP_POINT_H

/* A point is the state of one failpoint name, shared by all sites of that name. It is created when
 * the name is first used, and never freed.
 *
 *     site --program--> point --program--> fp_program          (what is armed now)
 *                         |----order-----> fp_order            (the points that a hit waits for)
 *                         |----retired---> fp_retired ...      (replaced, but perhaps still in use)
 *
 * A thread marks itself as inside the point (hazard.h) before it loads the program, the order or
 * the callback, and until it is done with them. A thread that replaces one of these, and then finds
 * no thread inside, may therefore free it. The fields that are not atomic, and all functions here,
 * need the registry's lock. */
#include "failpoints/sites/program.h"

/* An order holds the lines "order A < B" of one failpoint B. It lists the failpoints A that must
 * each have been hit before a hit of B may continue. */
struct fp_order
{
    /* This link in the list of replaced objects comes first, so that freeing it frees the whole
     * order. */
    struct fp_retired retired;
    /* This atomic flag is set once the order has been replaced or removed. */
    uint32_t revoked;
    uint32_t n;
    struct fp_edge
    {
        struct fp_point *before;
        /* This was before->passes when the "order" line was armed. The wait ends when that has
         * changed. */
        uint64_t base;
        int64_t timeout_ns;
    } edges[];
};

/* This is the function that rguard_fp_callback() has registered for a point. */
struct fp_callback
{
    /* This link in the list of replaced objects comes first, so that freeing it frees the whole
     * callback. */
    struct fp_retired retired;
    void (*fn)(void *arg);
    void *arg;
};

struct fp_counts
{
    uint64_t hits;
    uint64_t fired;
    uint64_t paused;
    uint64_t released;
};

struct fp_point
{
    struct fp_point *next;
    /* This is the hash of the name. */
    uint64_t hash;
    char *name;

    /* This atomic pointer is the armed program, or NULL. */
    struct fp_program *program;
    /* This atomic pointer lists the failpoints that a hit of this one waits for ("order A < B"), or
     * is NULL if there are none. */
    struct fp_order *order;
    /* This atomic pointer is the registered callback, or NULL. */
    struct fp_callback *callback;
    /* This atomic counter is the number of armed lines "order A < B" in which this point is A. */
    uint32_t watched;
    /* True if the point's sites have been enabled. */
    bool hot;

    uint64_t armings;
    /* This lists the replaced programs, orders and callbacks that are not freed yet, newest
     * first. */
    struct fp_retired *retired;
    /* This is the newest program in the retired list, or NULL. */
    struct fp_program *newest;
    /* These are the summed counters of all programs that were freed. */
    struct fp_counts freed;
    /* These are the counters of the newest program that was freed. */
    struct fp_counts last;

    /* This counts the threads that are evaluating the point and have no hazard slot (hazard.h) to
     * show it. Hits change the fields from here on, so all are atomic and have a cache line of
     * their own. */
    alignas(64) uint32_t users;
    uint32_t waiters;
    /* This futex word changes whenever a counter has changed while a thread waits for one. */
    uint32_t event;
    uint32_t paused_now;
    uint64_t paused_ns;
    uint64_t last_ns;
    /* This counts the hits that were completed while the point was A in a line "order A < B". */
    uint64_t passes;
    /* This futex word changes together with `passes`. */
    uint32_t passed;
};

/* Adds a replaced program, order or callback, which may be NULL, to the point's retired list. It
 * then frees the list, unless a thread may still be evaluating the point. */
void rguard__fp_retire(struct fp_point *point, struct fp_retired *retired);

/* Returns the counters of the point's most recent program, whether or not that is still armed. */
struct fp_counts rguard__fp_counts_of_arming(const struct fp_point *point);

/* Returns the counters summed over all programs that the point has ever had. */
struct fp_counts rguard__fp_counts_ever(const struct fp_point *point);

/* In the child of a fork, forgets the other threads that were inside, paused or waiting at
 * @point. */
void rguard__fp_point_forked(struct fp_point *point);

#endif
