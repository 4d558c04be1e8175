/* SPDX-License-Identifier: Apache-2.0 */
/* This file says which states answer no client, because there is evidence against them.
 *
 * Tests: tests/unit/test_agreement.c and test_database.c. */
#include "raftlog/replica/replica.h"

bool rguard__state_is_in_doubt(const rguard_replica *rep)
{
    return rguard__is_contested(&rep->peers) || rguard__durable_is_in_doubt(&rep->apply);
}

bool rguard__state_answers_nobody(const rguard_replica *rep)
{
    const struct rguard_divergence *d = &rep->node.divergence;
    /* No rebuild cures the result of a regression, so it would show for as long as this build runs. */
    if (d->other_build != 0) {
        return true;
    }
    /* A peer has contradicted the rebuilt state too. */
    if (d->index != 0 && rep->peers.probation.told) {
        return true;
    }
    return rguard__state_is_in_doubt(rep);
}
