/* SPDX-License-Identifier: Apache-2.0 */
/* This file has the queries whose bodies run on their callers' threads (RGUARD_ENGINE_CONCURRENT_QUERIES).
 *
 *     the loop     its read barrier has ended --> it may begin                  judges it --> over, or waits again
 *     the caller                                  the body runs --> released, or held --^
 *
 * A body may see entries that are committed meanwhile. But commit() comes before the last check of
 * the heap, and before a tolerated result is confirmed. A body may also see what an overrun in apply()
 * has written. So the loop counts each apply and each commit before it begins, and publishes the count
 * at which it last found that the state may be shown. If the two are equal after the body, the caller
 * releases its answer by itself. Otherwise the loop does in its next pass, however many entries have
 * followed. The query runs again only if the state may not be shown then.
 *
 * No answer counts if the replica has left its recovery state or begun a load meanwhile. The body may have read damage
 * then, or an entry that this member had given up, and that a leader may yet reject (failed_entry/reject.c).
 *
 * Invariant: a body begins only on a state that may be shown, and that state is not replaced, rolled back or
 * closed before the body has ended (rguard__await_bodies()).
 *
 * Tests: tests/integration/test_concurrent_queries.py, and tests/sim/schedules/body_*.sched. */
#include "guard/support/testing.h"
#include "raftlog/apply/damage.h"
#include "raftlog/replica/replica.h"

/* Tells whether clients may see the state, and if so, lets the callers' threads know. */
static bool show(rguard_replica *rep)
{
    const bool may = rguard__state_counts(rep) && rguard__may_read(rep);
    if (may) {
        rep->submits.shown = rep->apply.changes;
    } else if (rguard__is_contested(&rep->peers)) {
        rep->submits.shown = 0; /* A body that still runs must not release its answer. */
    }
    return may;
}

static uint64_t fingerprint_of(const struct rguard_request *r)
{
    return r->len > 0 ? rguard__fingerprint(r->data, r->len) : 0;
}

static void do_nothing(void *user)
{
    (void)user;
}

/* Returns the oldest query if it is concurrent and its read barrier has ended, and otherwise NULL. */
static struct rguard_request *due_concurrent_query(struct rguard_submits *s)
{
    struct rguard_request *r = TAILQ_FIRST(&s->queries);
    return r != NULL && r->is_concurrent && r->barrier <= s->barriers.ended ? r : NULL;
}

/* The owners are told last, so that one of them can wake all callers at once. */
bool rguard__bodies_begin(rguard_replica *rep)
{
    struct rguard_submits *s = &rep->submits;
    struct rguard_request *r, *first = NULL;
    int rv = show(rep) && !rguard__timeout_runs(&s->load_waits, rguard__now(&rep->node))
                 ? 0
                 : RGUARD_ESTATE;
    while (rv != RGUARD_ESTATE && (r = due_concurrent_query(s)) != NULL) {
        const uint64_t fingerprint = fingerprint_of(r);
        rv = fingerprint != 0 ? rguard__query_admit(rep, fingerprint) : 0;
        if (rv == RGUARD_EREFUSED) {
            rguard__query_end(s, &s->queries, r, rv);
        } else if (rv == 0) {
            TAILQ_REMOVE(&s->queries, r, link);
            TAILQ_INSERT_TAIL(&s->concurrent, r, link);
            r->body = RGUARD_BODY_RUNS;
            r->epoch = rep->apply.epoch;
            rguard__concurrent_add(&rep->apply.guard, &r->read, fingerprint);
            first = first != NULL ? first : r;
        }
    }
    for (struct rguard_request *next; (r = first) != NULL; first = next) {
        next = TAILQ_NEXT(r, link);
        const int status = r->run(r, NULL);
        if (status != 0) {
            rguard__concurrent_remove(&r->read, do_nothing, NULL);
            rguard__query_end(s, &s->concurrent, r, status);
        }
    }
    return rv != RGUARD_ESTATE;
}

/* ---- on the caller's thread ------------------------------------------------------------------ */

int rguard__body_run(rguard_replica *rep, struct rguard_request *r, int (*body)(void *user),
                     void *user)
{
    return rguard__concurrent_run(&rep->apply.guard, &r->read, body, user);
}

/* These are the arguments of tell_loop(). */
struct ending
{
    struct rguard_request *r;
    enum rguard_body outcome;
    void (*wake)(void *user);
    void *user;
};

static void tell_loop(void *user)
{
    const struct ending *e = user;
    e->r->body = e->outcome;
    /* A caller that has released its answer waits for nothing, so the loop's next pass is soon enough. */
    if (e->outcome != RGUARD_BODY_RELEASED) {
        e->wake(e->user);
    }
}

/* The fence makes the count of an entry visible here, if the body has seen any of its writes. */
bool rguard__body_end(rguard_replica *rep, struct rguard_request *r, int status,
                      void (*wake)(void *user), void *user)
{
    atomic_thread_fence(memory_order_acquire);
    const uint64_t seen = rep->apply.changes;
    const bool may_show = (rep->submits.shown >= seen && r->epoch == rep->apply.epoch) ||
                          RGUARD_TEST_OFF("body_held");
    struct ending e = {r, RGUARD_BODY_HELD, wake, user};
    if (rguard__is_damage_report(&rep->apply, status)) {
        e.outcome = RGUARD_BODY_DAMAGE;
    } else if (may_show) {
        e.outcome = RGUARD_BODY_RELEASED;
    }
    rguard__concurrent_remove(&r->read, tell_loop, &e);
    return e.outcome == RGUARD_BODY_RELEASED;
}

/* ---- on the loop again ----------------------------------------------------------------------- */

void rguard__bodies_process(rguard_replica *rep)
{
    struct rguard_submits *s = &rep->submits;
    const bool may_show = !TAILQ_EMPTY(&s->concurrent) && show(rep);
    /* The load has not tried again in time. Being awaited would go on counting towards the bodies' timeouts. */
    if (may_show && s->load_waits.until_ms != 0 &&
        !rguard__timeout_runs(&s->load_waits, rguard__now(&rep->node))) {
        s->load_waits = (struct rguard_timeout){0};
        (void)rguard__concurrent_await(&rep->apply.guard, RGUARD__AWAITS_NO_MORE);
    }
    for (struct rguard_request *r = TAILQ_FIRST(&s->concurrent), *next; r != NULL; r = next) {
        const enum rguard_body body = r->body;
        const bool counts = may_show && r->epoch == rep->apply.epoch;
        next = TAILQ_NEXT(r, link);
        if (body == RGUARD_BODY_RELEASED || (body == RGUARD_BODY_HELD && counts)) {
            rguard__query_has_returned(rep, 0);
            rguard__query_end(s, &s->concurrent, r, 0);
        } else if (body == RGUARD_BODY_DAMAGE && counts) {
            rguard__self()->query = r->read.query;
            rguard__read_reports_damage(rep);
        } else if (body != RGUARD_BODY_RUNS) {
            /* The body has read a state that does not count, so the query runs again. */
            TAILQ_REMOVE(&s->concurrent, r, link);
            rguard__query_wait(rep, r);
        }
    }
}

void rguard__bodies_fail(rguard_replica *rep, int status)
{
    struct rguard_submits *s = &rep->submits;
    for (struct rguard_request *r = TAILQ_FIRST(&s->concurrent), *next; r != NULL; r = next) {
        const enum rguard_body body = r->body;
        next = TAILQ_NEXT(r, link);
        if (body != RGUARD_BODY_RUNS) {
            rguard__query_end(s, &s->concurrent, r, body == RGUARD_BODY_RELEASED ? 0 : status);
        }
    }
}

size_t rguard__bodies_count(const rguard_replica *rep)
{
    size_t n = 0;
    for (const struct rguard_request *r = TAILQ_FIRST(&rep->submits.concurrent); r != NULL;
         r = TAILQ_NEXT(r, link)) {
        n++;
    }
    return n;
}

bool rguard__bodies_allow_load(rguard_replica *rep)
{
    const bool allow = TAILQ_EMPTY(&rep->submits.concurrent) ||
                       RGUARD_TEST_OFF("load_beside_loop") ||
                       rguard__concurrent_await(&rep->apply.guard, RGUARD__AWAITS_MEANWHILE);
    rguard__timeout_start(&rep->submits.load_waits, rguard__now(&rep->node),
                          allow ? 0 : rep->node.opt.election_ms);
    return allow;
}
