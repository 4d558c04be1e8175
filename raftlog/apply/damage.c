/* SPDX-License-Identifier: Apache-2.0 */
/* This file counts an engine's reports of a damaged file. damage.h has the rules.
 *
 * Tests: tests/integration/test_damage_reports.py, and tests/sim/schedules/compaction_loops.sched. */
#include "raftlog/apply/damage.h"

#include "guard/support/testing.h"
#include "wal/disk/data_dir.h"

void rguard__damage_verify_first(struct rguard_apply *ap)
{
    if ((ap->engine.flags & RGUARD_ENGINE_VERIFY_AFTER_LOAD) != 0) {
        (void)rguard__marker_make(ap->node, RGUARD_MARKER_UNVERIFIED, RGUARD_UNVERIFIED_DOUBTED);
    }
}

void rguard__damage_count(struct rguard_apply *ap)
{
    static const char *const follows[] = {
        [RGUARD_REPORTS_NONE] = "its state is built anew",
        [RGUARD_REPORTS_ONE] = "it has done so before, so a member's state is asked for",
        [RGUARD_REPORTS_WANT_PEER] = "it keeps doing so, so the engine may be wrong"};
    struct rguard_node *node = ap->node;
    if (node->disk == NULL) {
        return; /* The replay of a bundle has no directory. */
    }
    const uint64_t before = rguard__marker(node, RGUARD_MARKER_DAMAGED);
    const bool is_third = before >= RGUARD_REPORTS_WANT_PEER;
    rguard__say_as(node, "corruption", RGUARD_LOG_ERROR, "the engine reports a damaged file: %s",
                   follows[is_third ? RGUARD_REPORTS_WANT_PEER : before]);
    rguard__event(node, "damage", "\"in\":\"state\"");
    node->ends_for_damage = true;
    rguard__damage_verify_first(ap);
    /* The number goes down here, from SPENT to WANT_PEER, so the old marker has to go. */
    if (before == RGUARD_REPORTS_SPENT) {
        rguard__marker_drop(node, RGUARD_MARKER_DAMAGED);
    }
    if (!RGUARD_TEST_OFF("damage_count")) {
        (void)rguard__marker_make(node, RGUARD_MARKER_DAMAGED,
                                  is_third ? RGUARD_REPORTS_WANT_PEER : before + 1);
    }
    if (!is_third) {
        rguard__self()->query = 0; /* The next process would refuse the query that is noted here. */
        rguard__node_end(node, RGUARD_END_FILE_DAMAGED);
    }
}

void rguard__damage_end(struct rguard_apply *ap)
{
    rguard__damage_count(ap);
    rguard__node_end(ap->node, RGUARD_END_FILE_DAMAGED);
}
