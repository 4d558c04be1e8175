/* SPDX-License-Identifier: Apache-2.0 */
/* An engine whose undeclared writes keep raising the alarm. Every replica runs that engine, so no
 * reload, restart or other leader helps: the replica stops, with its log intact, and tells its
 * peers once. It does so when
 *
 *     an entry that was blamed does it again while it is examined (apply/declared.c)
 *     the scrubber keeps finding more than a flipped bit, and no entry is to blame
 *     two peers have stopped: this one would be the next, or stand for election for ever */
#include "raftlog/replica/replica.h"

#include <raftguard/testing.h>

#define MOST_FINDINGS 4u
#define IN_A_ROW_MS   60000u

static void stop(rguard_replica *rep, const char *why)
{
    if (rguard__ladder_allows(rep->node.ladder, RGUARD_LADDER_VIOLATED)) {
        rguard__ladder_move(rep, RGUARD_LADDER_VIOLATED);
    }
    if (rep->node.ladder == RGUARD_LADDER_VIOLATED) {
        rguard__ladder_move(rep, RGUARD_LADDER_CONTAINED);
    }
    rguard__step_down(&rep->libraft);
    rguard__ladder_move(rep, RGUARD_LADDER_POISONED);
    rguard__say(&rep->node, RGUARD_LOG_ERROR,
                "poisoned: %s; nothing is applied any more, the log is intact; add the missing "
                "rguard_touch(), then restart",
                why);
}

void rguard__blame_entries(rguard_replica *rep, const struct rguard_violation *v)
{
    struct rguard_recovery *r = &rep->recovery;
    if (v->kind != RGUARD_V_PAGE_DIGEST && v->kind != RGUARD_V_UNDECLARED_WRITE) {
        return;
    }
    /* An audit knows the entry, and a single bit is seldom an engine's doing. */
    const bool old_store = v->kind == RGUARD_V_PAGE_DIGEST && v->access == RGUARD_ACCESS_WRITE;
    rep->apply.declared.few = !old_store;
    rep->apply.declared.last_suspect = v->index;
    if (rep->node.opt.policy != RGUARD_POLICY_REWIND) { /* the next process examines them */
        rep->apply.poison = (struct rguard_poison){.index = v->index};
        rguard__poison_store(&rep->apply, v->term);
    }
    if (!old_store) {
        return;
    }
    r->findings = rguard__now(&rep->node) - r->finding_ms < IN_A_ROW_MS ? r->findings + 1 : 1;
    r->finding_ms = rguard__now(&rep->node);
}

bool rguard__stop_if_undeclared(rguard_replica *rep)
{
    if (rep->apply.declared.convicted) {
        stop(rep, "the engine writes what it has not declared");
    } else if (rep->recovery.findings >= MOST_FINDINGS && !RGUARD_TEST_OFF("findings")) {
        stop(rep, "memory keeps changing undeclared, by the program unless the hardware fails");
    } else {
        return false;
    }
    rguard__contacts_tell_stopped(&rep->peers);
    return true;
}

void rguard__stop_with_peers(rguard_replica *rep)
{
    if (!rep->node.started || rep->node.muted || rep->node.closing ||
        rguard__contacts_stopped(&rep->peers) < 2 || RGUARD_TEST_OFF("stop_with_peers")) {
        return;
    }
    rguard__frozen_thaw(&rep->apply);
    stop(rep, "two peers have stopped for undeclared writes, and their logs name the slot");
}
