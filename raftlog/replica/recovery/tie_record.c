/* SPDX-License-Identifier: Apache-2.0 */
/* This file keeps what a party to a tie must know after a restart, and guards its saved state. tie.h has the rules.
 *
 * A rebuild is a restart, so markers hold the tie, and the build that has rebuilt. The saved state is the newest snapshot.
 * It counts as doubted from the rebuild on, and no load deletes it while the tie's marker is there. */
#include "raftlog/replica/replica.h"
#include "wal/disk/data_dir.h"

bool rguard__tie_holds_saved(const rguard_replica *rep)
{
    return rguard__marker(&rep->node, RGUARD_MARKER_TIED) != 0 &&
           rguard__marker(&rep->node, RGUARD_MARKER_DOUBTED) != 0;
}

void rguard__tie_load(rguard_replica *rep)
{
    const bool is_rebuilt =
        rguard__tie_holds_saved(rep) && rguard__marker(&rep->node, RGUARD_MARKER_REBUILT) != 0;
    rguard__tie_resume(&rep->peers, rguard__marker(&rep->node, RGUARD_MARKER_TIED), is_rebuilt);
    rep->party.saved = rguard__tie_holds_saved(rep) ? rguard__snapshot_in_log(&rep->storage) : 0;
}

void rguard__tie_retain(const rguard_replica *rep, struct rguard_put *put)
{
    if (rep->party.step == RGUARD_TIE_SAVES) {
        rguard__put_retains_base(put, rguard__base_before(&rep->storage, rep->peers.tie.index));
    }
}

bool rguard__tie_replays(const rguard_replica *rep)
{
    return rguard__tie_holds_saved(rep) && !rguard__has_applied(rep, rep->party.saved);
}

bool rguard__tie_bars_snapshot(const rguard_replica *rep)
{
    if (rguard__tie_replays(rep)) {
        return true;
    }
    /* A peer that gets a state may decide the tie, and the log must stay bounded. */
    const bool is_needed = (rep->schedule.reasons >> RGUARD_SNAPSHOT_PEER_WAITS & 1) != 0 ||
                           rep->full.now || rguard__compaction_overdue(&rep->storage);
    return rep->peers.tie.index != 0 && rguard__tie_holds_saved(rep) && !is_needed;
}

void rguard__tie_forget(rguard_replica *rep)
{
    /* A marker that is left of "once" would cost a later tie its rebuild, so it goes first. */
    if (rguard__marker(&rep->node, RGUARD_MARKER_TIED) != 0) {
        rguard__marker_drop(&rep->node, RGUARD_MARKER_REBUILT);
        rguard__marker_drop(&rep->node, RGUARD_MARKER_TIED);
    }
}
