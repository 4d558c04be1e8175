/* SPDX-License-Identifier: Apache-2.0 */
/* Does the engine declare what it writes? A rewind and an image are complete only if it does, and
 * to examine every entry (guard.h) would cost too much. These are examined:
 *
 *     an entry that is applied again after a rollback    a finding voids the rollback
 *     the entries that an audit or the scrubber blames   a finding tells a bug from a flipped bit */
#include "raftlog/apply/apply.h"

#include <raftguard/testing.h>

#define MOST_SUSPECTS 256u
#define FEW_SUSPECTS  8u
#define SUSPECT_BYTES ((uint64_t)512 << 20) /* of arenas, protected for all of them together */

static bool is_suspect(const struct rguard_apply *ap, uint64_t index)
{
    const uint64_t last = ap->declared.last_suspect;
    uint64_t used = 0;
    if (index > last || last - index >= (ap->declared.few ? FEW_SUSPECTS : MOST_SUSPECTS)) {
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
    struct rguard_declared *d = &ap->declared;
    const struct rguard_command *c = &ap->command;
    const bool suspect = is_suspect(ap, c->index);
    d->retried = d->retries;
    d->retries = d->engine_ran = false;
    (void)rguard_window_examine(ap->window, suspect || d->retried);
    int rv = rguard_window_run(ap->window, c->term, c->index, body, ap, v);
    if (rv == RGUARD_EVIOLATION && v->kind == RGUARD_V_UNDECLARED_WRITE) {
        d->forgets = d->forgets || d->retried;
        d->convicted = d->convicted || suspect;
    } else if (c->index >= d->last_suspect) {
        d->last_suspect = 0;
    }
    return rv;
}

/* The retry alone would not do: a write that was left behind may steer it past that very store. */
const char *rguard__rewind_doubt(struct rguard_apply *ap)
{
    if (RGUARD_TEST_OFF("rewind_check")) {
        return NULL;
    }
    if (ap->engine.digest != NULL && rguard__engine_digest(ap) != ap->digests.present) {
        return "the digest after the rollback is not the one of last_applied";
    }
    if (ap->engine.n_arenas == 0 || !ap->declared.engine_ran || RGUARD_TEST_OFF("rewind_proof")) {
        return NULL;
    }
    if (ap->declared.forgets) {
        return "the engine does not declare all its writes";
    }
    if (ap->engine.restore == NULL && ap->engine.load == NULL) {
        return NULL; /* it was promised a rewind, and has no other way to go on */
    }
    if (ap->engine.digest == NULL) {
        return "the engine has no digest() to check it by";
    }
    return rguard_window_examine(ap->window, true) != 0 ? "stores cannot be trapped here" : NULL;
}
