/* SPDX-License-Identifier: Apache-2.0 */
/* This file decides what an error of the engine means. The table that opens engine.h says so to users.
 * The callbacks differ in which errors report damage, and programs rely on each difference.
 *
 * Tests: tests/unit/test_engine_errors.c. */
#include "raftlog/apply/apply.h"
#include "raftlog/libraft/libraft.h"

#include <errno.h>

bool rguard__is_damage_report(const struct rguard_apply *ap, int rv)
{
    return rv == RGUARD_ECORRUPT && rguard__does(ap->node, RGUARD_TAKES_DAMAGE_REPORTS) &&
           (ap->engine.durable != NULL || ap->engine.view_files != NULL);
}

/* A sole voter that links may have no other copy of its state, and older defaults expect it to keep that. */
bool rguard__commit_reports_damage(const struct rguard_apply *ap, int error)
{
    return (error == RGUARD_ECORRUPT || error == RGUARD_ECHECKSUM) &&
           (rguard__does(ap->node, RGUARD_REBUILDS_SOLE_STATE) ||
            (ap->engine.flags & RGUARD_ENGINE_LINK_ALONE) == 0 ||
            !rguard__conf_lone(rguard__members(ap->raft), ap->node->opt.id));
}

bool rguard__blames_state(int error)
{
    return error == RGUARD_ECHECKSUM || error == RGUARD_ECANARY || error == RGUARD_EVIOLATION;
}

bool rguard__blames_snapshot(int error)
{
    static const int others[] = {0,
                                 -ENOMEM,
                                 -ENOSPC,
                                 -EDQUOT,
                                 -EFBIG,
                                 -EMFILE,
                                 -ENFILE,
                                 -EAGAIN,
                                 -EBUSY,
                                 -EACCES,
                                 -EROFS,
                                 -EXDEV,
                                 -ENOTSUP,
                                 RGUARD_EARENAFULL,
                                 RGUARD_EBUSY,
                                 RGUARD_ECANCELED,
                                 RGUARD_ESTATE,
                                 RGUARD_ENOTSUP,
                                 RGUARD_EUNSUPPORTED};
    for (size_t i = 0; i < sizeof others / sizeof others[0]; i++) {
        if (error == others[i]) {
            return false;
        }
    }
    return true;
}
