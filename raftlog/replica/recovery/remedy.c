/* SPDX-License-Identifier: Apache-2.0 */
/* This file decides whether a remedy may be applied (remedy.h). It
 * reads nothing but its arguments, so tests/unit/test_remedy.c tries it on all inputs. */
#include "raftlog/replica/recovery/remedy.h"

#include "guard/support/testing.h"

#define REMEDY(name) RGUARD_REMEDY_##name
#define EVIDENCE     RGUARD_HAS_EVIDENCE
#define UNUSED       RGUARD_SERVES_NOBODY
#define NO_FETCH     RGUARD_CANNOT_FETCH
#define CONNECTED    RGUARD_OTHERS_ARE_CONNECTED
#define HEARD        RGUARD_OTHERS_ARE_HEARD
#define SPARED       RGUARD_IS_SPARED
#define NEVER        0u
/* This bit stands for a ground that always holds. */
#define ALWAYS (1u << 31)

/* Any one ground of a cell permits the remedy. A host rebuilds a database at once, since a later rebuild
 * would restart all its groups. Its idle groups send nothing, so a connection is all that they can know of. */
/* clang-format off */
static const unsigned permitted_by[RGUARD_REMEDIES][RGUARD_PLACES] = {
    /*                            one or two voters    on a host          otherwise */
    [REMEDY(SKIP_BACKLOG)]     = {UNUSED,              UNUSED | SPARED,   UNUSED | SPARED},
    [REMEDY(REBUILD_DATABASE)] = {ALWAYS,              ALWAYS,            SPARED},
    [REMEDY(RESYNC)]           = {EVIDENCE | NO_FETCH, EVIDENCE | SPARED, EVIDENCE | SPARED},
    [REMEDY(HAND_OVER)]        = {NEVER,               CONNECTED,         HEARD},
    [REMEDY(RISK_CRASH)]       = {ALWAYS,              SPARED,            SPARED},
    [REMEDY(STAY_BLOCKED)]     = {NEVER,               NEVER,             SPARED},
};
/* clang-format on */

enum rguard_permission rguard__remedy_permission(enum rguard_remedy remedy, enum rguard_place place,
                                                 unsigned grounds)
{
    RGUARD_ASSERT(remedy < RGUARD_REMEDIES && place < RGUARD_PLACES);
    const unsigned cell = permitted_by[remedy][place];
    if ((cell & (grounds | ALWAYS)) != 0 || RGUARD_TEST_OFF("spared")) {
        return RGUARD_REMEDY_GOES_AHEAD;
    }
    return (cell & SPARED) != 0 ? RGUARD_REMEDY_ASKS_PEERS : RGUARD_REMEDY_WAITS;
}
