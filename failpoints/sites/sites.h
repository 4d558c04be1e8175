/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_SITES_H
#define RGUARD_FP_SITES_H

/* The sites of a process: which there are, what is armed on them, and what a hit does. Most of
 * failpoint.h is made here; this header adds what control/ needs.
 *
 *     text --plan.c: all that can fail--> plan --arm.c: cannot fail--> point <--eval.c-- a hit
 *
 * A site is a place in the code. A point is a name, with all sites that bear it. A hit is one
 * thread passing an armed site; it fires when the point's program says so. */
#include "failpoints/language/language.h"

/* Prepares for threads and for fork(). A constructor: only other constructors need to call it. */
void rguard__fp_begin(void);

/* ---- arming ---------------------------------------------------------------------------------- */

struct fp_plan;

/* Parses, resolves and checks @text: a program for @name, or a config when @name is NULL. */
int rguard__fp_plan(const char *name, const char *text, struct fp_plan **plan,
                    struct rguard_fp_error *err);
/* Both free the plan, which may be NULL. */
void rguard__fp_plan_publish(struct fp_plan *plan);
void rguard__fp_plan_drop(struct fp_plan *plan);

/* What programs that are planned from now on draw from. Until a value is set it is a random one. */
struct fp_seed
{
    uint64_t value;
    char node[FP_MAX_NODE + 1];
};
struct fp_seed rguard__fp_seed(void);
void rguard__fp_set_seed(uint64_t value, const char *node);

/* What may be armed from now on. */
enum fp_allow { FP_ALLOW_ALL, FP_ALLOW_SAFE, FP_ALLOW_NONE };
void rguard__fp_set_allow(enum fp_allow allow);

/* ---- looking --------------------------------------------------------------------------------- */

/* "a","b": whose hits a hit of @name waits for. */
void rguard__fp_put_order(struct fp_buf *out, const char *name);
/* One line on stderr if anything is armed; @source says who armed it. */
void rguard__fp_banner(const char *source);
/* Of an enum rguard_fp_key, as the calling thread sees it. */
uint64_t rguard__fp_context_value(uint32_t key);
/* Sites that this thread reaches do nothing from now on. */
void rguard__fp_mask_thread(void);

/* ---- waiting, for a thread that sleeps in poll() --------------------------------------------- */

#define FP_PENDING 1 /* it has not happened, and still may */

struct fp_waiting
{
    struct fp_point *point;
    enum rguard_fp_event event;
    uint64_t n;
    uint64_t arming;    /* the one that is waited in */
    int64_t expires_ns; /* when that dies of its ttl; INT64_MAX: never */
};
/* 0 when it has happened already, RGUARD_EUNKNOWN, RGUARD_ECANCELED, or FP_PENDING, after which
 * rguard__fp_wait_end() must follow. */
int rguard__fp_wait_begin(struct fp_waiting *w, const char *name, enum rguard_fp_event event,
                          uint64_t n);
int rguard__fp_wait_state(struct fp_waiting *w); /* 0, FP_PENDING or RGUARD_ECANCELED */
void rguard__fp_wait_end(struct fp_waiting *w);
/* The eventfd that is written whenever the state of a wait may have changed; -1: none. */
void rguard__fp_notify_through(int fd);

int64_t rguard__fp_now_ns(void); /* CLOCK_MONOTONIC */

#endif
