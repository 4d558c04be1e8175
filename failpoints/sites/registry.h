/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_REGISTRY_H
#define RGUARD_FP_REGISTRY_H

/* All sites and points of the process. One lock guards everything here; a hit never takes it.
 *
 *     module (an executable or a shared object) -> its section of pointers -> sites
 *     point  (a name that was ever armed)       <- site->program of every site of that name */
#include "failpoints/sites/point.h"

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

#define FOREACH_SITE(s)                                                                  \
    for (const struct fp_module *m_ = rguard__fp_reg.modules; m_ != NULL; m_ = m_->next) \
        for (struct rguard_fp_site *const *s = m_->start; s < m_->stop; s++)

void rguard__fp_lock(void);
void rguard__fp_unlock(void);

/* ---- registry.c ------------------------------------------------------------------------------ */

bool rguard__fp_site_exists(const char *name);
struct fp_point *rguard__fp_find_point(const char *name);
/* Finds it, too. NULL when memory is short. */
struct fp_point *rguard__fp_make_point(const char *name, size_t len);
/* Makes the sites of the point hot or cold, as they have to be with @program (NULL: none). */
void rguard__fp_update_hot(struct fp_point *point, const struct fp_program *program);

/* ---- arm.c ----------------------------------------------------------------------------------- */

/* Both take the place of what is there, and wake who sleeps in it. NULL: none. */
void rguard__fp_arm(struct fp_point *point, struct fp_program *program);
void rguard__fp_arm_order(struct fp_point *point, struct fp_order *order);
/* Disarms what has died of its ttl. */
void rguard__fp_expire(struct fp_point *point);

#endif
