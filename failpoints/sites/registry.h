/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_REGISTRY_H
#define RGUARD_FP_REGISTRY_H

/* The registry has all sites and points of the process. One lock protects it, and the caller of
 * each function here must hold that lock. A hit never takes it.
 *
 *     module (an executable or a shared object) -> its section of pointers -> sites
 *     point  (a name that was ever armed)       <- site->program of every site of that name */
#include "failpoints/sites/point.h"

/* A module is the array of the sites of one executable or shared object. */
struct fp_module
{
    struct fp_module *next;
    struct rguard_fp_site *const *start;
    struct rguard_fp_site *const *stop;
};

extern struct fp_registry
{
    struct fp_module *modules;
    struct fp_point *points;
} rguard__fp_reg;

/* This loop makes *s each site of the process in turn. */
#define FOREACH_SITE(s)                                                                  \
    for (const struct fp_module *m_ = rguard__fp_reg.modules; m_ != NULL; m_ = m_->next) \
        for (struct rguard_fp_site *const *s = m_->start; s < m_->stop; s++)

/* These two take and release the registry's lock. */
void rguard__fp_lock(void);
void rguard__fp_unlock(void);

/* ---- registry.c ------------------------------------------------------------------------------ */

/* Returns true if any registered site is called @name. */
bool rguard__fp_site_exists(const char *name);

/* Returns the point called @name, or NULL. */
struct fp_point *rguard__fp_find_point(const char *name);
/* Returns the point called @name, creating it if necessary. Returns NULL if memory is short. */
struct fp_point *rguard__fp_make_point(const char *name, size_t len);
/* Enables (makes hot) each site of @point that @program applies to, or all of them if the point is
 * in an "order" line, and disables the others. @program may be NULL. */
void rguard__fp_update_hot(struct fp_point *point, const struct fp_program *program);

/* ---- arm.c ----------------------------------------------------------------------------------- */

/* Replaces the point's program, and wakes the threads that sleep in the old one. NULL disarms
 * it. */
void rguard__fp_arm(struct fp_point *point, struct fp_program *program);

/* Replaces the list of failpoints that @point waits for ("order A < B"), and wakes the threads that
 * wait in the old one. NULL removes it. */
void rguard__fp_arm_order(struct fp_point *point, struct fp_order *order);
/* Disarms @point if every alternative of its program has a time limit (@ttl), and all have
 * ended. */
void rguard__fp_expire(struct fp_point *point);

#endif
