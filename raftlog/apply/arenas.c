/* SPDX-License-Identifier: Apache-2.0 */
/* This file has the window around an engine's arenas, and the checks of those arenas (arenas.h).
 *
 * A rewind, an image and the scrubber's page checksums are right only if the engine declares every
 * write with rguard_touch(). So this file also deals with engines that do not.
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
#include "raftlog/apply/arenas.h"

#include "guard/arena/window/window.h"
#include "guard/support/testing.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <sys/param.h>

/* After a snapshot's last slice the arenas are checked for damage, this many bytes at a time. */
#define CHECK_BYTES (2u << 20)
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

/* ---- the window ------------------------------------------------------------------------------ */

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

static bool has_alias(const struct rguard_apply *ap)
{
    for (size_t i = 0; i < ap->engine.n_arenas; i++) {
        struct rguard_arena_stats stats = {.size = sizeof stats};
        if (rguard_arena_stats(ap->engine.arenas[i], &stats) == 0 &&
            stats.seal == RGUARD_SEAL_ALIAS) {
            return true;
        }
    }
    return false;
}

int rguard__arenas_open(struct rguard_apply *ap, char *errmsg, size_t cap)
{
    const int rv = open_window(ap);
    if (rv != 0) {
        return rguard__fail(errmsg, cap, rv, "window over the engine's arenas: %s",
                            rguard_strerror(rv));
    }
    if (ap->window != NULL && ap->window->audits && !rguard__declares(ap)) {
        return rguard__fail(errmsg, cap, -EINVAL,
                            "option missing or wrong: RGUARD_ENGINE_UNDECLARED does not go with "
                            "RGUARD_SEAL_AUDIT");
    }
    if (rguard__forks(ap) && has_alias(ap)) {
        return rguard__fail(errmsg, cap, -EINVAL,
                            "option missing or wrong: RGUARD_ENGINE_FORK does not go with "
                            "RGUARD_SEAL_ALIAS, whose arena is empty in a child");
    }
    return 0;
}

void rguard__arenas_close(struct rguard_apply *ap)
{
    rguard_window_destroy(ap->window);
    rguard_arena_destroy(ap->stand_in);
}

void rguard__window_allow_jumps(struct rguard_apply *ap, bool allows)
{
    if (ap->window != NULL) {
        ap->window->jumps = allows ? RGUARD__JUMP_IF_SAFE : RGUARD__JUMP_NEVER;
    }
}

bool rguard__reload_helps(const struct rguard_violation *v)
{
    /* The higher classes concern the log, the other replicas or the whole process. */
    if (v->class_ > RGUARD_CLASS_IMPRECISE) {
        return false;
    }
    /* After a wild address, a signal, a stack overflow or a report by ASan, the engine may have written
     * anywhere in the process. */
    return v->kind != RGUARD_V_WILD && v->kind != RGUARD_V_SIGNAL &&
           v->kind != RGUARD_V_STACK_OVERFLOW && v->kind != RGUARD_V_ASAN;
}

/* A window diagnoses its violation before the rewind wipes out the traces. */
const struct rguard__diagnosis *rguard__window_diagnosis(const struct rguard_apply *ap,
                                                         const struct rguard_violation *v)
{
    const rguard_window *w = ap->window;
    if (w == NULL) {
        return NULL;
    }
    /* The window keeps its last violation, and @v may be another one that was found outside it. */
    const bool is_same = w->violation.monotonic_ns == v->monotonic_ns &&
                         w->violation.address == v->address && w->violation.kind == v->kind;
    return is_same ? &w->diagnosis : NULL;
}

/* ---- declared writes ------------------------------------------------------------------------- */

static bool has_flag(const struct rguard_apply *ap)
{
    return (ap->engine.flags & RGUARD_ENGINE_UNDECLARED) != 0;
}

/* An engine that has not called rguard_touch() yet may only have had no reason to. To take it for one
 * that declares nothing does no harm, since a reload is right for any engine that can load. */
bool rguard__declares(const struct rguard_apply *ap)
{
    const rguard_window *w = ap->window;
    const int policy = ap->node->opt.policy;
    if (ap->engine.n_arenas == 0 || w == NULL) {
        return true;
    }
    if (has_flag(ap)) {
        return false;
    }
    /* The only evidence against the engine is an entry that it has applied without any rguard_touch(). */
    if (w->touched || !ap->undeclared.has_applied) {
        return true;
    }
    /* Whoever has asked for undeclared writes to be found, by an audit or RGUARD_STRICT, still gets that. */
    if (w->audits || rguard__strict) {
        return true;
    }
    /* An engine that cannot load a snapshot has only rewinds and images to go back by. */
    if (!rguard__can_load(ap)) {
        return true;
    }
    if (policy != RGUARD_POLICY_REWIND && policy != RGUARD_POLICY_RESTART) {
        return true;
    }
    return RGUARD_TEST_OFF("undeclared_seen");
}

/* ---- applying and examining entries ---------------------------------------------------------- */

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

/* These are the arguments of apply_in_window(). */
struct call
{
    struct rguard_apply *ap;
    int (*engine)(struct rguard_apply *ap);
};

/* This is the body of the window. A command that was damaged in memory raises a violation. A replay
 * has verified its command already. */
static int apply_in_window(void *user)
{
    const struct call *call = user;
    struct rguard_apply *ap = call->ap;
    if (!ap->applying) {
        return call->engine(ap);
    }
    if (RGUARD_FP_IF("raftlog/rollback",
                     "roll back to last_applied as after a precise violation")) {
        rguard_window_raise(RGUARD_V_INJECTED);
    }
    if (!rguard__command_is_intact(&ap->command)) {
        ap->bad_envelopes++;
        rguard_window_raise(RGUARD_V_ENVELOPE);
    }
    return call->engine(ap);
}

int rguard__run_window(struct rguard_apply *ap, int (*engine)(struct rguard_apply *ap),
                       struct rguard_violation *v)
{
    struct rguard_undeclared *d = &ap->undeclared;
    const struct rguard_command *c = &ap->command;
    const bool suspect = is_suspect(ap, c->index);
    d->retried = d->retries;
    d->retries = d->engine_ran = false;
    ap->window->undeclared = (!ap->window->touched || has_flag(ap)) && !rguard__declares(ap);
    /* The window goes on trapping stores until it is told to stop. */
    if (suspect || d->retried || ap->window->examined) {
        (void)rguard_window_examine(ap->window, suspect || d->retried);
    }
    int rv = rguard_window_run(ap->window, c->term, c->index, apply_in_window,
                               &(struct call){ap, engine}, v);
    d->has_applied = d->has_applied || (rv == 0 && d->engine_ran);
    if (rv == RGUARD_EVIOLATION && v->kind == RGUARD_V_UNDECLARED_WRITE) {
        d->caught_in_retry = d->caught_in_retry || d->retried;
        d->proven = d->proven || suspect;
    } else if (c->index >= d->last_suspect) {
        d->last_suspect = 0; /* No suspected entry is left. */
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
    /* An undeclared write needs an arena, and an engine that has run. */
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

void rguard__suspect_entries(struct rguard_apply *ap, uint64_t last, bool few)
{
    ap->undeclared.few = few;
    ap->undeclared.last_suspect = last;
}

void rguard__expect_retry(struct rguard_apply *ap, bool is_next)
{
    ap->undeclared.retries = is_next;
}

/* ---- checking and scrubbing ------------------------------------------------------------------ */

bool rguard__arenas_intact(const struct rguard_apply *ap, struct rguard_violation *v)
{
    for (size_t i = 0; i < ap->engine.n_arenas; i++) {
        if (rguard_check(ap->engine.arenas[i], RGUARD_CHECK_FULL, v) != 0) {
            return false;
        }
    }
    return true;
}

/* An arena is checked as far as it was in use when its check began, because it may grow faster than
 * the check advances. */
bool rguard__arenas_check_part(struct rguard_apply *ap, struct rguard_violation *v)
{
    struct rguard_frozen *f = &ap->frozen;
    for (size_t budget = CHECK_BYTES; budget > 0 && f->arena < ap->engine.n_arenas;) {
        const rguard_arena *a = ap->engine.arenas[f->arena];
        if (f->unchecked == 0) {
            struct rguard_arena_stats stats = {.size = sizeof stats};
            (void)rguard_arena_stats(a, &stats);
            /* Even an empty arena has magic words to check. */
            f->unchecked = stats.used_bytes > 0 ? stats.used_bytes : 1;
        }
        size_t len = f->unchecked < budget ? f->unchecked : budget;
        f->unchecked -= len;
        f->arena += f->unchecked == 0;
        budget -= len;
        if (!RGUARD_TEST_OFF("frozen_check") && rguard_check_range(a, f->unchecked, len, v) != 0) {
            return false;
        }
    }
    return true;
}

struct rguard_memory_use rguard__arenas_use(const struct rguard_apply *ap)
{
    struct rguard_memory_use use = {.scrub_age_ns = ap->engine.n_arenas > 0 ? 0 : UINT64_MAX};
    for (size_t i = 0; i < ap->engine.n_arenas; i++) {
        struct rguard_arena_stats s = {.size = sizeof s};
        (void)rguard_arena_stats(ap->engine.arenas[i], &s);
        use.scrub_age_ns = MAX(use.scrub_age_ns, s.scrub_age_ns);
        use.live_bytes += s.live_bytes;
    }
    return use;
}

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
    /* Page checksums follow only declared writes, so they would take this engine's stores for damage. */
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
