/* SPDX-License-Identifier: Apache-2.0 */
/* Re-sync: no replica does it yet. */
#include "raftlog/replica/replica.h"

bool rguard__resync(rguard_replica *rep)
{
    (void)rep;
    return false;
}

bool rguard__was_resynced(const rguard_replica *rep)
{
    (void)rep;
    return false;
}
