/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_SLEEP_H
#define RGUARD_FP_SLEEP_H

/* Sleeping in a point, and waking those who do. Nothing here takes a lock. */
#include "failpoints/sites/point.h"

/* Waits while *word is @value; false after @deadline_ns. May return early. */
bool rguard__fp_futex_wait(uint32_t *word, uint32_t value, int64_t deadline_ns);
/* Changes *word and wakes all who wait on it. */
void rguard__fp_futex_wake(uint32_t *word);

/* For @ns, or until the program is revoked or dies of its ttl. */
void rguard__fp_sleep(struct fp_program *program, int64_t ns);
/* The same, but counted; unless it is a @hang, a permit ends it too. */
void rguard__fp_pause(struct fp_point *point, struct fp_program *program, int64_t ns, bool hang);
/* Lets at most @n of the threads in pause go; how many. */
uint32_t rguard__fp_permit(struct fp_program *program, uint32_t n);

/* "order A < B": B waits until A has passed. */
void rguard__fp_wait_for_order(struct fp_order *order);
void rguard__fp_pass(struct fp_point *point);

/* Something was counted: those who wait for the point look again. Async-signal-safe. */
void rguard__fp_notify(struct fp_point *point);

#endif
