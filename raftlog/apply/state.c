/* SPDX-License-Identifier: Apache-2.0 */
/* The engine's state as a whole: its guards, its digest, and the way into a snapshot. */
#include "raftlog/apply/apply.h"

#include <raftguard/testing.h>
#include <raftguard/trace.h>

static int open_window(struct rguard_apply *ap)
{
    struct rguard_window_options window = {
        .size = sizeof window, .arenas = ap->engine.arenas, .n_arenas = ap->engine.n_arenas};
    if (window.n_arenas == 0 && ap->engine.rollback != NULL) {
        const struct rguard_arena_options empty = {
            .size = sizeof empty, .name = "none", .bytes = 1};
        int rv = rguard_arena_create(&empty, &ap->stand_in);
        if (rv != 0) {
            return rv;
        }
        window.arenas = &ap->stand_in;
        window.n_arenas = 1;
    }
    return window.n_arenas > 0 ? rguard_window_create(&window, &ap->window) : 0;
}

int rguard__apply_open(struct rguard_apply *ap, char *errmsg, size_t cap)
{
    struct rguard_guard_options guard = {.size = sizeof guard,
                                         .keep_signals = ap->node->opt.keep_signals};
    ap->section = (struct rguard_section){rguard__clients_take, rguard__clients_give};
    int rv = rguard_guard_init(&guard);
    if (rv != 0) {
        return rguard__fail(errmsg, cap, rv, "fault trap: %s", rguard_strerror(rv));
    }
    ap->view.in_use = (pthread_mutex_t)PTHREAD_MUTEX_INITIALIZER;
    rv = open_window(ap);
    if (rv != 0) {
        rguard__apply_close(ap);
        return rguard__fail(errmsg, cap, rv, "window over the engine's arenas: %s",
                            rguard_strerror(rv));
    }
    rv = rguard__images_open(ap);
    if (rv != 0) {
        rguard__apply_close(ap);
        return rguard__fail(errmsg, cap, rv, "images of the engine's arenas: %s",
                            rguard_strerror(rv));
    }
    return 0;
}

void rguard__apply_close(struct rguard_apply *ap)
{
    rguard__images_close(ap);
    rguard__clients_free(ap);
    rguard_window_destroy(ap->window);
    rguard_arena_destroy(ap->stand_in);
    rguard_guard_fini();
}

bool rguard__can_load(const struct rguard_apply *ap)
{
    return ap->engine.load != NULL || ap->engine.restore != NULL;
}

bool rguard__state_is_away(const struct rguard_apply *ap)
{
    return ap->loading.what.reason != 0 && ap->engine.load != NULL &&
           !RGUARD_TEST_OFF("state_away");
}

uint64_t rguard__engine_digest(const struct rguard_apply *ap)
{
    if (rguard__state_is_away(ap)) {
        return ap->digests.present;
    }
    return ap->engine.digest != NULL ? ap->engine.digest(ap->engine.user) : 0;
}

void rguard__digest_remember(struct rguard_apply *ap, uint64_t index)
{
    if (ap->engine.digest != NULL) {
        rguard__digests_add(&ap->digests, index, rguard__engine_digest(ap));
    }
}

/* After a turn: also where a snapshot, a barrier or a configuration was the last step. */
void rguard__digest_settle(struct rguard_apply *ap)
{
    uint64_t applied = rguard__applied(ap->raft);
    if (!ap->node->muted && applied != 0 && !rguard__durable_ahead(ap) &&
        rguard__digest_at(&ap->digests, applied) == NULL) {
        rguard__digest_remember(ap, applied);
    }
}

bool rguard__arenas_intact(const struct rguard_apply *ap, struct rguard_violation *v)
{
    for (size_t i = 0; i < ap->engine.n_arenas; i++) {
        if (rguard_check(ap->engine.arenas[i], RGUARD_CHECK_FULL, v) != 0) {
            return false;
        }
    }
    return true;
}

bool rguard__no_snapshot(const struct rguard_apply *ap, int why, struct rguard_violation *v)
{
    rguard__say(ap->node, RGUARD_LOG_WARN, "engine made no snapshot: %s", rguard_strerror(why));
    *v = (struct rguard_violation){.kind = RGUARD_V_DIGEST, .class_ = RGUARD_CLASS_IMPRECISE};
    const bool damaged =
        why == RGUARD_ECHECKSUM || why == RGUARD_ECANARY || why == RGUARD_EVIOLATION;
    if (damaged) {
        rguard_trace(RGUARD_TRACE_DETECTED, 0, 0, v->kind, v->class_);
    }
    return damaged;
}
