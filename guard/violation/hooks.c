/* SPDX-License-Identifier: Apache-2.0 */
/* Announces a violation that was just detected: a USDT probe fires, the trace gets a record, and
 * the program's hooks run. This may happen in a signal handler, while another thread adds or
 * removes a hook.
 *
 * Invariant: a hook is called with the user pointer that it was added with, and no lock is
 * taken to call it. */
#include "guard/violation/violation.h"

#include <raftguard/trace.h>

#include <errno.h>
#include <pthread.h>

#if __has_include(<sys/sdt.h>)
#include <sys/sdt.h>
#define HAVE_SDT 1
#endif

#define MAX_HOOKS 4096u

struct hook
{
    /* This sequence lock is incremented by each add and remove, so it is odd while a hook is
     * set. */
    uint64_t seq;
    rguard_violation_hook fn;
    void *user;
};

static struct hook hooks[MAX_HOOKS];
/* Only the first `used` entries of hooks[] have ever held a hook, so readers stop there. */
static unsigned used;
/* Threads that add or remove a hook take turns. */
static pthread_mutex_t writing = PTHREAD_MUTEX_INITIALIZER;

void rguard__violation_now(struct rguard_violation *v)
{
    const struct rguard__thread *t = rguard__self();
    const struct rguard__entry *e = t->applying;
    if (t->window != NULL) {
        v->term = t->term;
        v->index = t->index;
    } else if (e != NULL) {
        v->term = e->term;
        v->index = e->index;
    } else {
        v->term = v->index = 0;
    }
    v->monotonic_ns = rguard__clock_ns(CLOCK_MONOTONIC);
    v->tid = rguard__tid();
}

/* Fires the USDT probe for @v. perf, bpftrace and systemtap find raftguard:violation with (kind,
 * class, address, arena id, index of the entry). The probe is a no-op instruction unless a tracer
 * is attached. */
#ifdef __clang__
#pragma clang diagnostic push
#pragma clang diagnostic ignored "-Wpedantic" /* for the macros of sdt.h */
#endif
static void probe(const struct rguard_violation *v)
{
#ifdef HAVE_SDT
    DTRACE_PROBE5(raftguard, violation, v->kind, v->class_, v->address, v->arena_id, v->index);
#else
    (void)v;
#endif
}
#ifdef __clang__
#pragma clang diagnostic pop
#endif

void rguard__detected(const struct rguard_violation *v)
{
    if (rguard__thread.in_selftest) {
        return;
    }
    probe(v);
    rguard_trace(RGUARD_TRACE_DETECTED, v->term, v->index, v->kind, v->class_);
    for (unsigned i = 0; i < __atomic_load_n(&used, __ATOMIC_ACQUIRE); i++) {
        const struct hook *h = &hooks[i];
        uint64_t seq = __atomic_load_n(&h->seq, __ATOMIC_ACQUIRE);
        rguard_violation_hook fn = __atomic_load_n(&h->fn, __ATOMIC_ACQUIRE);
        void *user = __atomic_load_n(&h->user, __ATOMIC_ACQUIRE);
        if (seq % 2 != 0 && __atomic_load_n(&h->seq, __ATOMIC_RELAXED) == seq) {
            fn(user, v); /* seq is unchanged, so fn and user belong together */
        }
    }
}

void rguard__report(const struct rguard_violation *v, struct rguard_violation *out)
{
    rguard__detected(v);
    rguard__record(v);
    if (out != NULL) {
        *out = *v;
    }
}

int rguard_guard_hook_add(rguard_violation_hook hook, void *user)
{
    if (hook == NULL) {
        return -EINVAL;
    }
    int rv = RGUARD_EBUSY;
    pthread_mutex_lock(&writing);
    for (unsigned i = 0; i < MAX_HOOKS && rv != 0; i++) {
        if (hooks[i].seq % 2 == 0) {
            __atomic_store_n(&hooks[i].fn, hook, __ATOMIC_RELEASE);
            __atomic_store_n(&hooks[i].user, user, __ATOMIC_RELEASE);
            __atomic_add_fetch(&hooks[i].seq, 1, __ATOMIC_RELEASE);
            __atomic_store_n(&used, i < used ? used : i + 1, __ATOMIC_RELEASE);
            rv = 0;
        }
    }
    pthread_mutex_unlock(&writing);
    return rv;
}

void rguard_guard_hook_remove(rguard_violation_hook hook, void *user)
{
    pthread_mutex_lock(&writing);
    for (unsigned i = 0; i < used; i++) {
        if (hooks[i].seq % 2 != 0 && hooks[i].fn == hook && hooks[i].user == user) {
            __atomic_add_fetch(&hooks[i].seq, 1, __ATOMIC_RELEASE);
            break;
        }
    }
    pthread_mutex_unlock(&writing);
}
