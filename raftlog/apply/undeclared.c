/* SPDX-License-Identifier: Apache-2.0 */
/* A rewind, an image and the scrubber's page checksums are right only if the engine declares every
 * write with rguard_touch(). This file deals with engines that do not.
 *
 * An engine may declare nothing. It says so with RGUARD_ENGINE_UNDECLARED, or shows it by applying
 * entries without ever calling rguard_touch(). Its windows are then never rewound, so that every
 * rollback is a reload, and the scrubber checks only canaries.
 *
 * An engine may also forget a declaration. Trapping the stores of every entry (guard.h) would cost
 * too much, so only these are examined:
 *
 *     an entry that is applied again after a rollback    a finding voids the rollback
 *     the entries that an audit or the scrubber blames   a finding shows a bug, not a bit flip */
#include "raftlog/apply/apply.h"

#include "guard/window/window.h"

#include "guard/support/testing.h"

/* Without page checksums, a scrub checks this many bytes of each arena, unless it is told less. */
#define CANARY_BYTES ((size_t)256 << 10)

/* After an undeclared write is found, at most so many of the latest entries are applied again with
 * every store trapped: MOST_SUSPECTS if the scrubber has found what looks like an earlier store,
 * and FEW_SUSPECTS if the entry is known or only one bit has flipped. */
#define MOST_SUSPECTS 256u
#define FEW_SUSPECTS  8u
/* Trapping an entry's stores means write-protecting all arenas, which costs time by their size. So
 * the number of suspected entries times the arenas' used bytes is limited to this. */
#define SUSPECT_BYTES ((uint64_t)512 << 20)

static bool has_flag(const struct rguard_apply *ap)
{
    return (ap->engine.flags & RGUARD_ENGINE_UNDECLARED) != 0;
}

/* An engine that has not called rguard_touch() yet may only have had no reason to. That does no
 * harm, since a reload is right for any engine that can load. Whoever has asked for undeclared
 * writes to be found, by an audit or RGUARD_STRICT, still gets that. */
bool rguard__declares(const struct rguard_apply *ap)
{
    const rguard_window *w = ap->window;
    const int policy = ap->node->opt.policy;
    if (ap->engine.n_arenas == 0 || w == NULL) {
        return true;
    }
    return !has_flag(ap) && (w->touched || !ap->undeclared.has_applied || w->audits ||
                             rguard__strict || !rguard__can_load(ap) ||
                             (policy != RGUARD_POLICY_REWIND && policy != RGUARD_POLICY_RESTART) ||
                             RGUARD_TEST_OFF("undeclared_seen"));
}

/* ---- examining entries ----------------------------------------------------------------------- */

static bool is_suspect(const struct rguard_apply *ap, uint64_t index)
{
    const uint64_t last = ap->undeclared.last_suspect;
    uint64_t used = 0;
    if (index > last || last - index >= (ap->undeclared.few ? FEW_SUSPECTS : MOST_SUSPECTS)) {
        return false;
    }
    for (size_t i = 0; i < ap->engine.n_arenas; i++) {
        struct rguard_arena_stats stats = {.size = sizeof stats};
        (void)rguard_arena_stats(ap->engine.arenas[i], &stats);
        used += stats.used_bytes;
    }
    return (last - index) * used <= SUSPECT_BYTES;
}

int rguard__run_window(struct rguard_apply *ap, int (*body)(void *ap), struct rguard_violation *v)
{
    struct rguard_undeclared *d = &ap->undeclared;
    const struct rguard_command *c = &ap->command;
    const bool suspect = is_suspect(ap, c->index);
    d->retried = d->retries;
    d->retries = d->engine_ran = false;
    ap->window->undeclared = (!ap->window->touched || has_flag(ap)) && !rguard__declares(ap);
    if (suspect || d->retried || ap->window->examined) {
        (void)rguard_window_examine(ap->window, suspect || d->retried);
    }
    int rv = rguard_window_run(ap->window, c->term, c->index, body, ap, v);
    d->has_applied = d->has_applied || (rv == 0 && d->engine_ran);
    if (rv == RGUARD_EVIOLATION && v->kind == RGUARD_V_UNDECLARED_WRITE) {
        d->caught_in_retry = d->caught_in_retry || d->retried;
        d->proven = d->proven || suspect;
    } else if (c->index >= d->last_suspect) {
        d->last_suspect = 0;
    }
    return rv;
}

/* Trapping the stores of the retry is not enough by itself: an undeclared write that the rewind has
 * not undone may steer the retry past that very store. */
const char *rguard__rewind_doubt(struct rguard_apply *ap, uint64_t digest)
{
    if (RGUARD_TEST_OFF("rewind_check")) {
        return NULL;
    }
    if (ap->engine.digest != NULL && digest != ap->digests.present) {
        return "the digest after the rollback is not the one of last_applied";
    }
    if (ap->engine.n_arenas == 0 || !ap->undeclared.engine_ran || RGUARD_TEST_OFF("rewind_proof")) {
        return NULL;
    }
    if (ap->undeclared.caught_in_retry) {
        return "the engine does not declare all its writes";
    }
    if (!rguard__can_load(ap)) {
        return NULL; /* This engine cannot reload, so the rewind is its only way to go on. */
    }
    if (ap->engine.digest == NULL) {
        return "the engine has no digest() to check it by";
    }
    return rguard_window_examine(ap->window, true) != 0 ? "stores cannot be trapped here" : NULL;
}

/* ---- scrubbing ------------------------------------------------------------------------------- */

/* Checks the canaries in one part of the arena number @i. The parts take turns. */
static int check_canaries(struct rguard_apply *ap, size_t i, size_t max_bytes,
                          struct rguard_violation *v)
{
    const size_t len = max_bytes != 0 && max_bytes < CANARY_BYTES ? max_bytes : CANARY_BYTES;
    struct rguard_arena_stats stats = {.size = sizeof stats};
    (void)rguard_arena_stats(ap->engine.arenas[i], &stats);
    ap->undeclared.scrubs += i == 0;
    const size_t part = ap->undeclared.scrubs % (stats.used_bytes / len + 1);
    const int rv = rguard_check_range(ap->engine.arenas[i], part * len, len, v);
    return rv == RGUARD_ECANARY ? RGUARD_EVIOLATION : rv;
}

int rguard__scrub(struct rguard_apply *ap, size_t i, size_t max_bytes, struct rguard_violation *v)
{
    const bool declares = rguard__declares(ap);
    if (!declares && (has_flag(ap) || ap->undeclared.stores_seen)) {
        return check_canaries(ap, i, max_bytes, v);
    }
    const int rv = rguard_scrub_step(ap->engine.arenas[i], max_bytes, v);
    if (rv != RGUARD_ECHECKSUM) {
        return rv;
    }
    if (declares) {
        return RGUARD_EVIOLATION;
    }
    ap->undeclared.stores_seen = true;
    rguard__say(ap->node, RGUARD_LOG_WARN,
                "arena %s has changed, and the engine has never called rguard_touch(): the scrub "
                "checks only canaries from now on; set RGUARD_ENGINE_UNDECLARED if that is meant",
                v->arena);
    /* The change may have been damage after all. A reload settles that, whereas the next process
     * image would only find the same again. */
    return ap->node->opt.policy == RGUARD_POLICY_REWIND ? RGUARD_EVIOLATION : 0;
}
