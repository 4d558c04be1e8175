/* SPDX-License-Identifier: Apache-2.0 */
/* This file decides what becomes of an engine's state on disk, its database, after a fatal fault.
 *
 * As a rule the database is built anew, since damaged memory may have reached it. But an abort, an exception
 * or a null pointer on a thread outside the engine is only a suspicion (remedy.h), if the guarded heap is
 * intact. A bad request does that to every member that its client tries. So the database is kept, as after a
 * kill. After a second such fault it is rebuilt, when the cluster can spare this member.
 *
 * Invariant: a database that has an unconfirmed result is never kept (apply/durable.c).
 *
 * Tests: tests/integration/test_remedies.py, and tests/sim/schedules/bad_request_keeps_database.sched. */
#include "guard/support/testing.h"
#include "raftlog/replica/replica.h"
#include "wal/disk/data_dir.h"

/* The marker RGUARD_MARKER_KEPT has one of these numbers. A database is UNTRIED until it has served, and DUE
 * for a rebuild after the second fault. */
enum step { NOT_KEPT, KEPT_UNTRIED, KEPT, DUE_UNTRIED, DUE };

static enum step step_of(const rguard_replica *rep)
{
    const uint64_t number = rguard__marker(&rep->node, RGUARD_MARKER_KEPT);
    return number <= DUE ? (enum step)number : DUE_UNTRIED;
}

static bool is_untried(enum step step)
{
    return step == KEPT_UNTRIED || step == DUE_UNTRIED;
}

bool rguard__may_keep_database(const rguard_replica *rep)
{
    return rep->apply.engine.durable != NULL && rguard__does(&rep->node, RGUARD_KEEPS_DATABASE) &&
           !RGUARD_TEST_OFF("keeps_database");
}

/* Tells whether the second fault leads to a rebuild without a question to the peers. */
static bool rebuilds_at_once(const rguard_replica *rep, enum step step)
{
    struct raft_configuration members;
    (void)rguard__last_members(&rep->node, rep->node.wal, &members);
    const enum rguard_permission permission =
        rguard__remedy_permission(RGUARD_REMEDY_REBUILD_DATABASE, rguard__place(rep, &members),
                                  is_untried(step) ? RGUARD_SERVES_NOBODY : 0);
    raft_configuration_close(&members);
    return permission == RGUARD_REMEDY_GOES_AHEAD;
}

/* A fault beside an apply is about to count as a failure of that entry, which would cost the database. */
int rguard__database_follow_fault(rguard_replica *rep, const struct rguard__crash *crash)
{
    struct rguard_apply *ap = &rep->apply;
    const enum step step = step_of(rep);
    if ((crash->flags & RGUARD__CRASH_OUTSIDE) == 0 || !rguard__may_keep_database(rep) ||
        (step != NOT_KEPT && rebuilds_at_once(rep, step))) {
        return rguard__durable_distrust(ap);
    }
    if (step == DUE) {
        rguard__marker_drop(&rep->node, RGUARD_MARKER_KEPT);
    }
    if (rguard__marker_make(&rep->node, RGUARD_MARKER_KEPT,
                            step == NOT_KEPT ? KEPT_UNTRIED : DUE_UNTRIED) != 0) {
        return rguard__durable_distrust(ap);
    }
    ap->durable.excuses_failure = !rguard__poison_is_stored(ap);
    rguard__say(
        &rep->node, RGUARD_LOG_WARN,
        "the fault was outside the engine, and the heap was intact: the engine's files are "
        "treated as after a kill%s",
        step == NOT_KEPT ? "" : ", and rebuilt when a majority is ready without this member");
    return 0;
}

void rguard__database_tick(rguard_replica *rep)
{
    struct rguard_node *node = &rep->node;
    const enum step step = step_of(rep);
    if (step == NOT_KEPT || !rguard__may(node, RGUARD_MAY_BEGIN | RGUARD_MAY_STORE)) {
        return;
    }
    if (rep->apply.durable.kept == 0) {
        rguard__marker_drop(node, RGUARD_MARKER_KEPT); /* The database has been replaced. */
    } else if (step == KEPT || !rep->question.is_ready) {
        return;
    } else if (is_untried(step)) {
        (void)rguard__marker_make(node, RGUARD_MARKER_KEPT, step + 1);
    } else if (!rguard__stores_snapshot(rep->raft) &&
               rguard__may_remedy(rep, RGUARD_REMEDY_REBUILD_DATABASE, 0)) {
        rguard__marker_drop(node, RGUARD_MARKER_KEPT);
        rguard__rebuild(rep, rguard__engine_index(node, rep->raft), RGUARD_END_DATABASE_IN_DOUBT);
    }
}
