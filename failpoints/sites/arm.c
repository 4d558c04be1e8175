/* SPDX-License-Identifier: Apache-2.0 */
/* Arms and disarms points while other threads keep hitting them. One atomic exchange replaces the
 * old program or order. The old one is then revoked, which wakes the threads that sleep in it, and
 * retired, to be freed later.
 *
 * Invariant: a program is installed before its sites become hot (enabled), and they become cold
 * before it is removed. */
#include "failpoints/sites/registry.h"
#include "failpoints/sites/sleep.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <errno.h>
#include <stdlib.h>
#include <string.h>

/* Returns the time at which the last term's ttl ends, or INT64_MAX if any term has no ttl. */
static int64_t expiry(const struct fp_program *p)
{
    int64_t last = 0;
    for (uint32_t i = 0; i < p->nterms; i++) {
        int64_t ttl = p->terms[i].term.ttl_ns;
        last = ttl == 0 ? INT64_MAX : ttl > last ? ttl : last;
    }
    return last == INT64_MAX ? INT64_MAX : p->armed_ns + last;
}

static void swap(struct fp_point *point, struct fp_program *program)
{
    struct fp_program *old = __atomic_exchange_n(&point->program, program, __ATOMIC_SEQ_CST);
    if (old != NULL) {
        __atomic_store_n(&old->revoked, 1, __ATOMIC_SEQ_CST);
        rguard__fp_futex_wake(&old->wakeups);
        point->newest = old;
        rguard__fp_notify(point);
    }
    rguard__fp_retire(point, (struct fp_retired *)old);
}

void rguard__fp_arm(struct fp_point *point, struct fp_program *program)
{
    if (program == NULL) {
        rguard__fp_update_hot(point, NULL);
        swap(point, NULL);
        return;
    }
    RGUARD_ASSERT(program->arming == 0); /* a program is armed only once */
    program->arming = ++point->armings;
    program->armed_ns = rguard__fp_now_ns();
    program->expires_ns = expiry(program);
    swap(point, program);
    rguard__fp_update_hot(point, program);
}

void rguard__fp_expire(struct fp_point *point)
{
    const struct fp_program *program = point->program;
    if (program != NULL && program->expires_ns != INT64_MAX &&
        rguard__fp_now_ns() >= program->expires_ns) {
        rguard__fp_arm(point, NULL);
    }
}

void rguard__fp_arm_order(struct fp_point *point, struct fp_order *order)
{
    struct fp_order *old = __atomic_exchange_n(&point->order, order, __ATOMIC_SEQ_CST);
    for (uint32_t i = 0; order != NULL && i < order->n; i++) {
        __atomic_add_fetch(&order->edges[i].before->watched, 1, __ATOMIC_SEQ_CST);
    }
    if (old != NULL) {
        __atomic_store_n(&old->revoked, 1, __ATOMIC_SEQ_CST);
        for (uint32_t i = 0; i < old->n; i++) {
            struct fp_point *before = old->edges[i].before;
            RGUARD_ASSERT(before->watched > 0);
            __atomic_sub_fetch(&before->watched, 1, __ATOMIC_SEQ_CST);
            rguard__fp_futex_wake(&before->passed);
            rguard__fp_update_hot(before, before->program);
        }
    }
    rguard__fp_retire(point, (struct fp_retired *)old);
}

/* ---- off ------------------------------------------------------------------------------------- */

static bool waits_for(const struct fp_point *point, const struct fp_point *before)
{
    for (uint32_t i = 0; point->order != NULL && i < point->order->n; i++) {
        if (point->order->edges[i].before == before) {
            return true;
        }
    }
    return false;
}

/* Disarms @point: removes its program, its own order lines, and those of the points that wait for
 * it. */
static void off(struct fp_point *point)
{
    rguard__fp_arm(point, NULL);
    if (point->order != NULL) {
        rguard__fp_arm_order(point, NULL);
    }
    for (struct fp_point *p = rguard__fp_reg.points; p != NULL && point->watched != 0;
         p = p->next) {
        if (waits_for(p, point)) {
            rguard__fp_arm_order(p, NULL);
            rguard__fp_update_hot(p, p->program);
        }
    }
    rguard__fp_update_hot(point, NULL);
}

int rguard_fp_off(const char *name)
{
    if (name == NULL) {
        return RGUARD_EUNKNOWN;
    }
    rguard__fp_lock();
    struct fp_point *point = rguard__fp_find_point(name);
    if (point != NULL) {
        off(point);
    }
    /* A name that was armed with "?" can be disarmed before its plug-in is loaded. */
    bool known = rguard__fp_site_exists(name) || (point != NULL && point->armings > 0);
    rguard__fp_unlock();
    return known ? 0 : RGUARD_EUNKNOWN;
}

void rguard_fp_off_all(void)
{
    rguard__fp_lock();
    for (struct fp_point *p = rguard__fp_reg.points; p != NULL; p = p->next) {
        off(p);
    }
    rguard__fp_unlock();
}

/* ---- callbacks ------------------------------------------------------------------------------- */

static int set_callback(const char *name, void (*fn)(void *arg), void *arg)
{
    if (name == NULL || !rguard__fp_site_exists(name)) {
        return RGUARD_EUNKNOWN;
    }
    struct fp_point *point = rguard__fp_make_point(name, strlen(name));
    if (point == NULL) {
        return -ENOMEM;
    }
    struct fp_callback *callback = NULL;
    if (fn != NULL) {
        callback = malloc(sizeof *callback);
        if (callback == NULL) {
            return -ENOMEM;
        }
        *callback = (struct fp_callback){.fn = fn, .arg = arg};
    }
    struct fp_callback *old = __atomic_exchange_n(&point->callback, callback, __ATOMIC_SEQ_CST);
    rguard__fp_retire(point, (struct fp_retired *)old);
    return 0;
}

int rguard_fp_callback(const char *name, void (*fn)(void *arg), void *arg)
{
    rguard__fp_lock();
    int rv = set_callback(name, fn, arg);
    rguard__fp_unlock();
    return rv;
}

#endif
