/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_SITES_H
#define RGUARD_FP_SITES_H

/* The sites module keeps track of the process's sites, arms them, and evaluates their hits. It
 * implements most of failpoint.h, and this header adds what control/ needs.
 *
 *     text --plan.c: all that can fail--> plan --arm.c: cannot fail--> point <--eval.c-- a hit
 *
 * A site is a place in the code. A point is a name, with all sites that bear it. A hit is one
 * thread passing an armed site; it fires when the point's program says so. */
#include "failpoints/language/language.h"

#include "guard/support/testing.h"

/* Initializes the module for threads and for fork(). It runs as a constructor, so only other
 * constructors need to call it. */
void rguard__fp_begin(void);

/* ---- arming ---------------------------------------------------------------------------------- */

struct fp_plan;

/* Parses, resolves and checks @text, and makes a plan for arming it. @text is a program for @name,
 * or a config if @name is NULL. Returns as rguard_fp_configure() does. */
int rguard__fp_plan(const char *name, const char *text, struct fp_plan **plan,
                    struct rguard_fp_error *err);
/* Makes the counts in @plan, which may be NULL, go on over restarts in place. @source tells the plans
 * of a process apart. Returns false if there is no room for all of them. */
bool rguard__fp_plan_carry(struct fp_plan *plan, unsigned source);
/* Arms what @plan describes, which cannot fail, and frees the plan. @plan may be NULL. */
void rguard__fp_plan_publish(struct fp_plan *plan);

/* Frees @plan without arming it. @plan may be NULL. */
void rguard__fp_plan_drop(struct fp_plan *plan);

/* The random draws of a program derive from the seed and the node's name at the time of
 * planning. */
struct fp_seed
{
    uint64_t value;
    char node[FP_MAX_NODE + 1];
};

/* Returns the current seed and node name. The seed is random until one is set. */
struct fp_seed rguard__fp_seed(void);

/* Sets the seed and, unless @node is NULL, the node's name. */
void rguard__fp_set_seed(uint64_t value, const char *node);

/* These are the values of RGUARD_FAILPOINTS_ALLOW. */
enum fp_allow { FP_ALLOW_ALL, FP_ALLOW_SAFE, FP_ALLOW_NONE };

/* Sets which actions may be armed from now on. */
void rguard__fp_set_allow(enum fp_allow allow);

/* ---- inspection ------------------------------------------------------------------------------ */

/* Appends the names that a hit of @name waits for, as JSON strings separated by commas. */
void rguard__fp_put_order(struct fp_buf *out, const char *name);
/* Prints a warning line to stderr if any failpoint is armed. @source says what has armed it. */
void rguard__fp_banner(const char *source);
/* Returns the calling thread's value of an enum rguard_fp_key. */
uint64_t rguard__fp_context_value(uint32_t key);
/* Disables all sites for the calling thread. */
void rguard__fp_mask_thread(void);

/* ---- waiting, for a thread that sleeps in poll() --------------------------------------------- */

/* This result says that the awaited event has not happened yet, but still may. */
#define FP_PENDING 1

/* This is one wait for the @n-th occurrence of an event at a point. */
struct fp_waiting
{
    struct fp_point *point;
    enum rguard_fp_event event;
    uint64_t n;
    /* This is point->armings when the wait began. If the point is armed again, the wait is
     * canceled. */
    uint64_t arming;
    /* The armed program's time limit (@ttl) ends at this time, in ns on CLOCK_MONOTONIC. INT64_MAX
     * means never. */
    int64_t expires_ns;
};
/* Starts a wait for the @n-th @event at the failpoint @name, without blocking. Returns 0 if the
 * event has happened already, RGUARD_EUNKNOWN, RGUARD_ECANCELED if the name is not armed, or
 * FP_PENDING, after which rguard__fp_wait_end() must follow. */
int rguard__fp_wait_begin(struct fp_waiting *w, const char *name, enum rguard_fp_event event,
                          uint64_t n);

/* Returns the state of a wait: 0 once the event has happened, FP_PENDING or RGUARD_ECANCELED. */
int rguard__fp_wait_state(struct fp_waiting *w);

/* Ends a wait for which rguard__fp_wait_begin() returned FP_PENDING. */
void rguard__fp_wait_end(struct fp_waiting *w);
/* Sets the eventfd that is written whenever the state of a wait may have changed. -1 means none. */
void rguard__fp_notify_through(int fd);

/* Returns the time of CLOCK_MONOTONIC in nanoseconds. */
int64_t rguard__fp_now_ns(void);

#endif
