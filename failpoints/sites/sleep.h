/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_SLEEP_H
#define RGUARD_FP_SLEEP_H

/* Blocks threads inside a point, and wakes them. Nothing here takes a lock. */
#include "failpoints/sites/point.h"

/* Waits while *word equals @value, and may return early. Returns false once @deadline_ns, on
 * CLOCK_MONOTONIC, has passed. */
bool rguard__fp_futex_wait(uint32_t *word, uint32_t value, int64_t deadline_ns);
/* Increments *word, and wakes all threads that wait on it. */
void rguard__fp_futex_wake(uint32_t *word);

/* Sleeps for @ns, or until @program is replaced or disarmed, or its time limit (@ttl) ends. */
void rguard__fp_sleep(struct fp_program *program, int64_t ns);
/* Blocks as rguard__fp_sleep() does, and counts as a pause. Unless it is a @hang, a permit from
 * rguard__fp_permit() ends it too. */
void rguard__fp_pause(struct fp_point *point, struct fp_program *program, int64_t ns, bool hang);
/* Lets at most @n of the threads that are paused in @program continue. Returns how many. */
uint32_t rguard__fp_permit(struct fp_program *program, uint32_t n);

/* Implements "order A < B" at B: waits until each A of @order has been passed or has timed out, or
 * until the order is revoked. */
void rguard__fp_wait_for_order(struct fp_order *order);

/* Implements "order A < B" at A: records that a hit has passed @point, and wakes the threads at
 * B. */
void rguard__fp_pass(struct fp_point *point);

/* Wakes the threads that wait for a counter of @point, so that they test it again. This is
 * async-signal-safe. */
void rguard__fp_notify(struct fp_point *point);

#endif
