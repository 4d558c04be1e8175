/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_POINT_H
#define RGUARD_FP_POINT_H

/* A point is a name that was ever armed. All sites of the name share it, and it is never freed.
 *
 *     site --program--> point --program--> fp_program          (what is armed now)
 *                         |----order-----> fp_order            (whom a hit waits for)
 *                         |----retired---> fp_retired ...         (somebody may still be inside)
 *
 * A thread has said that it is inside the point (hazard.h) from before it loads program, order or
 * callback until it is done with them. So whoever replaces one of them, and then sees nobody, may
 * free it. What is not atomic, and every function here, needs the registry's lock. */
#include "failpoints/sites/program.h"

struct fp_order
{
    struct fp_retired retired; /* first */
    uint32_t revoked;          /* atomic */
    uint32_t n;
    struct fp_edge
    {
        struct fp_point *before;
        uint64_t base; /* its passes when the line was armed */
        int64_t timeout_ns;
    } edges[];
};

struct fp_callback
{
    struct fp_retired retired; /* first */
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
    uint64_t hash; /* of the name */
    char *name;

    struct fp_program *program;   /* atomic; NULL while disarmed */
    struct fp_order *order;       /* atomic; NULL: waits for nobody */
    struct fp_callback *callback; /* atomic */
    uint32_t watched;             /* atomic: how many order edges have it as their first name */
    bool hot;                     /* its sites were made hot */

    uint64_t armings;
    struct fp_retired *retired; /* newest first */
    struct fp_program *newest;  /* the newest retired program that is not freed */
    struct fp_counts freed;     /* of all programs that were freed */
    struct fp_counts last;      /* of the last of them */

    /* What hits change: all atomic, on a cache line of their own. */
    _Alignas(64) uint32_t users; /* threads inside that are no visitors */
    uint32_t waiters;
    uint32_t event; /* futex: changes when something happened and somebody waits */
    uint32_t paused_now;
    uint64_t paused_ns;
    uint64_t last_ns;
    uint64_t passes; /* hits that were over, while watched */
    uint32_t passed; /* futex, with passes */
};

/* Takes what was replaced (may be NULL), and frees all that nobody can be inside any more. */
void rguard__fp_retire(struct fp_point *point, struct fp_retired *retired);

struct fp_counts rguard__fp_counts_of_arming(const struct fp_point *point); /* the newest */
struct fp_counts rguard__fp_counts_ever(const struct fp_point *point);

/* In the child of a fork: only this thread is left. */
void rguard__fp_point_forked(struct fp_point *point);

#endif
