/* SPDX-License-Identifier: Apache-2.0 */
/* The program looks at the engine's state between two applies: a read, or the scrubber. Either may
 * meet damage.
 *
 * A read does not wait for the turn to end: it reloads the state itself, and is answered from it.
 * Its barrier has passed, and the state is that of last_applied, whoever leads by now. */
#include "raftlog/replica/replica.h"

#include "guard/support/checkers.h"

#include <raftguard/testing.h>
#include <unistd.h>

int rguard_replica_scrub(rguard_replica *rep, size_t max_bytes)
{
    struct rguard_violation v;
    if (!rep->node.started || rep->node.closing || rep->node.muted || rep->turn.depth != 0 ||
        rguard__state_is_away(&rep->apply)) {
        return RGUARD_ESTATE;
    }
    if (rguard__valgrind) { /* to which each word between slots is an error: the loop would starve */
        const size_t page = (size_t)getpagesize();
        max_bytes = max_bytes != 0 && max_bytes < page ? max_bytes : page;
    }
    for (size_t i = 0; i < rep->apply.engine.n_arenas; i++) {
        int rv = rguard_scrub_step(rep->apply.engine.arenas[i], max_bytes, &v);
        if (rv == RGUARD_ECHECKSUM) {
            rguard__suspect(rep, &v);
            rguard__turn(rep);
            return RGUARD_EVIOLATION;
        }
        if (rv != 0) {
            return rv;
        }
    }
    return 0;
}

static int read_once(rguard_replica *rep, int (*body)(void *user), void *user,
                     struct rguard_violation *v)
{
    const struct raft *r = rep->raft;
    return rguard_window_read(rep->apply.window, rguard__term(r), rguard__applied(r), body, user,
                              v);
}

/* False while the damaged state is still there: stepping down calls owners of requests back before
 * it is reloaded. */
static bool may_read(const rguard_replica *rep)
{
    return !rep->node.muted || rep->node.ladder == RGUARD_LADDER_ROLLED_BACK ||
           (rep->node.ladder == RGUARD_LADDER_POISONED && !rep->apply.declared.convicted &&
            !rep->content.stopped);
}

/* A durable state is there before the replica has judged it, and before the replay reaches it. */
static bool is_early(const rguard_replica *rep)
{
    return rep->apply.engine.durable != NULL &&
           (!rep->node.started || rguard__durable_ahead(&rep->apply));
}

/* A read that fails again on a state that was just reloaded has not met damage: the engine errs. It
 * would do so on every replica, one after the other, so that from then on only its caller is
 * told. */
static int read_anew(rguard_replica *rep, int (*body)(void *user), void *user)
{
    struct rguard_violation v;
    /* Libraft 0.15 counts an entry as applied when its owner has been called back. */
    uint64_t last = rguard__applied(rep->raft);
    rguard__reload(rep, rep->apply.command.index > last && !RGUARD_TEST_OFF("read_applied")
                            ? rep->apply.command.index
                            : last);
    int rv = may_read(rep) ? read_once(rep, body, user, &v) : RGUARD_ESTATE;
    if (rv == RGUARD_EVIOLATION) {
        rep->recovery.misreads = true;
        rguard__say(&rep->node, RGUARD_LOG_ERROR,
                    "the same read fails on intact memory: the engine errs, not the memory");
    }
    return rv;
}

int rguard_replica_read(rguard_replica *rep, int (*body)(void *user), void *user)
{
    struct rguard_violation v;
    if (!may_read(rep) || is_early(rep) || rguard__state_is_away(&rep->apply)) {
        return RGUARD_ESTATE;
    }
    if (rep->apply.window == NULL) {
        return body(user);
    }
    int rv = read_once(rep, body, user, &v);
    if (rv != RGUARD_EVIOLATION || rep->recovery.misreads) {
        return rv;
    }
    rguard__turn_begin(rep); /* its end steps down, on probation */
    rguard__suspect(rep, &v);
    if (rep->node.ladder == RGUARD_LADDER_CONTAINED && !RGUARD_TEST_OFF("read_anew")) {
        rv = read_anew(rep, body, user);
    }
    rguard__turn_end(rep);
    return rv;
}
