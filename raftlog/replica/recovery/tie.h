/* SPDX-License-Identifier: Apache-2.0 */
/* A party to a tie (protocol/tie.h) answers no client. Most errors do not repeat, so each party rebuilds its state once:
 *
 *     1. It saves that state as a withheld snapshot.
 *     2. It waits for its turn (quorum_check.c).
 *     3. It loads a snapshot from before the tie, and replays its log. If that fails, it returns to the saved state.
 *
 * For example, node 3 is down, and node 2 has miscomputed entry 17. Nodes 1 and 2 refuse requests. Node 1 rebuilds, and
 * still differs. Then node 2 does, the two agree, and both serve again.
 *
 * "Once" holds for each build, so that a fixed engine ends the tie too.
 *
 * Invariant: the saved state stays until the tie is decided. Only a snapshot that a peer or the disk needs replaces it. */
#ifndef RGUARD_RAFTLOG_REPLICA_TIE_H
#define RGUARD_RAFTLOG_REPLICA_TIE_H

#include "raftlog/protocol/protocol.h"
#include "raftlog/replica/recovery/quorum_check.h"
#include "raftlog/storage/storage.h"

/* The first of these that applies is a party's next step. */
enum rguard_tie_step {
    RGUARD_TIE_NONE,
    /* It does not rebuild, or not again. */
    RGUARD_TIE_IS_ON_HOST,
    RGUARD_TIE_HAS_REBUILT,
    RGUARD_TIE_LACKS_BASE,
    RGUARD_TIE_SPANS_BUILDS,
    /* It rebuilds if the tie lasts. */
    RGUARD_TIE_AWAITS_RECOVERY,
    RGUARD_TIE_AWAITS_DIGESTS,
    RGUARD_TIE_AWAITS_ROOM,
    RGUARD_TIE_SAVES,
    RGUARD_TIE_AWAITS_TURN,
    RGUARD_TIE_STEPS
};

struct rguard_tie_facts
{
    bool is_on_host, has_rebuilt;
    bool has_base;   /* Its log continues a snapshot from before the tie, or is whole. */
    bool is_at_rest; /* No other recovery is under way. */
    struct rguard_sides sides;
    bool is_full, has_saved;
};

struct rguard_party
{
    enum rguard_tie_step step; /* This was found at the last tick. */
    struct rguard_turn_wait turn;
    /* While the state is computed anew, the saved one has this index; otherwise it is 0. */
    uint64_t saved;
};

/* Returns the next step of a party to a tie. It does no I/O. */
enum rguard_tie_step rguard__tie_next(struct rguard_tie_facts f);
/* Returns the words for what a party waits for. */
const char *rguard__tie_awaits(enum rguard_tie_step step);
/* Takes the next step in a tie, or tidies up after one. Call it at every tick. */
void rguard__tie_tick(rguard_replica *rep);

/* ---- tie_record.c ---------------------------------------------------------------------------- */

/* Takes over the tie of the last process. Call it before libraft starts. */
void rguard__tie_load(rguard_replica *rep);
/* Removes the markers of a tie that is decided. */
void rguard__tie_forget(rguard_replica *rep);
/* If @put is the saved state, has it keep the snapshot and the log for the rebuild, even on a short disk. */
void rguard__tie_retain(const rguard_replica *rep, struct rguard_put *put);
/* Tells whether the directory keeps a saved state that the present one does not come from. */
bool rguard__tie_holds_saved(const rguard_replica *rep);
/* Tells whether a rebuild has yet to reach the saved state. */
bool rguard__tie_replays(const rguard_replica *rep);
/* Tells whether no snapshot may begin, because it would push out the saved state. */
bool rguard__tie_bars_snapshot(const rguard_replica *rep);

#endif
