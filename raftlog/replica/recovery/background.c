/* SPDX-License-Identifier: Apache-2.0 */
/* This file decides when an engine's background work may run (raftguard/background.h). All members do the same
 * work on the same data, so a bug in it would end each of them, and again after each restart. The state is right
 * without that work, so it pauses after a fault:
 *
 *     a start --> what is left of the pause --> the work runs --> a fault doubles the pause --> a start
 *
 * The count of ends (guard/fault/ends.h) has the faults and the time of the last, and drops them for a new build.
 * A call that succeeds proves nothing, since most data may be harmless.
 *
 * Invariant: work is allowed only if a fault in it would be counted.
 *
 * Tests: tests/integration/test_background.py. */
#include "guard/support/support.h"
#include "guard/support/testing.h"
#include "raftlog/node/delay.h"
#include "raftlog/replica/replica.h"

#include <raftguard/background.h>

#include <errno.h>
#include <inttypes.h>
#include <sys/param.h>

/* The faults are forgotten after this many ms without another, so that rare ones do not add up. */
#define FORGOTTEN_MS (UINT64_C(7) * 24 * 3600 * 1000)

static uint64_t ms_since(struct rguard__end end);
static uint64_t pause_ms(const rguard_replica *rep, unsigned faults);

int rguard_engine_background(const void *engine, void (*body)(void *user), void *user)
{
    if (body == NULL) {
        return -EINVAL;
    }
    /* A fault on the thread of an apply is always the entry's. */
    if (rguard__self()->applying != NULL) {
        return RGUARD_ESTATE;
    }
    return rguard__background_run(engine, body, user);
}

void rguard__background_start(rguard_replica *rep)
{
    const struct rguard__end end = rguard__ends_in(&rep->apply.guard, RGUARD__TASK_BACKGROUND);
    const uint64_t whole_ms = pause_ms(rep, end.count);
    const uint64_t left_ms = whole_ms - MIN(ms_since(end), whole_ms);
    if (left_ms > 0) {
        rguard__timeout_start(&rep->recovery.background_pause, rguard__now(&rep->node), left_ms);
        rguard__say(&rep->node, RGUARD_LOG_WARN,
                    "background work is paused for %" PRIu64 " ms after its fault number %u",
                    left_ms, end.count);
    }
    rguard__background_tick(rep);
}

void rguard__background_tick(rguard_replica *rep)
{
    struct rguard__apply_guard *g = &rep->apply.guard;
    const struct rguard__end end = rguard__ends_in(g, RGUARD__TASK_BACKGROUND);
    if (rguard__background_paused_ms(rep) > 0 || rguard__is_closing(&rep->node)) {
        return;
    }
    if (end.count > 0 && ms_since(end) > FORGOTTEN_MS) {
        rguard__ends_forget(g, RGUARD__TASK_BACKGROUND);
    }
    /* Only a guard with this file learns of a fault outside its applies. */
    if (g->crash_file != NULL && !g->background.is_allowed) {
        rguard__background_allow(g, rep->apply.engine.user);
    }
}

uint64_t rguard__background_paused_ms(const rguard_replica *rep)
{
    const uint64_t until = rep->recovery.background_pause.until_ms;
    return until != 0 ? until - MIN(rguard__now(&rep->node), until) : 0;
}

/* Returns the ms since the last fault in @end, or 0 if the clock has been set back to before that. */
static uint64_t ms_since(struct rguard__end end)
{
    const uint64_t now = rguard__clock_ns(CLOCK_REALTIME) / 1000000;
    return now - MIN(end.when_s * 1000, now);
}

/* Each member adds a share of its own, so that those that have crashed together do not try again together. */
static uint64_t pause_ms(const rguard_replica *rep, unsigned faults)
{
    if (faults == 0 || RGUARD_TEST_OFF("background_pause")) {
        return 0;
    }
    const uint64_t ms =
        rguard__delay_ms(&rep->node, RGUARD_DELAY_BACKGROUND_AFTER_CRASH, faults - 1);
    return ms + ms / 16 * (rep->node.opt.id % 7);
}
