/* SPDX-License-Identifier: Apache-2.0 */
/* A member that needs a state asks for one, and the member that it asks answers from facts about its own state.
 * The request is repeated at every tick, and the only answer is the offer of a snapshot:
 *
 *     request   {least, wanted, blocked_at, flags u64}; 0.9 sends only the first two
 *
 * Whatever its need, a member goes through these steps, which make one round:
 *
 *     1. It asks each source in turn for a confirmed snapshot.
 *     2. It asks each in turn for a new snapshot, which nobody has to confirm.
 *     3. It pauses, and begins again.
 *
 * Invariant: only a member that has had no offer, or whose offers have all mismatched, takes step 2. After an
 * error its own engine may be at fault, and that is no reason to trust anybody's state.
 *
 * The functions here do no I/O. replica/snapshot/fetch_state.c asks, and state_source.c answers. */
#ifndef RGUARD_RAFTLOG_PROTOCOL_STATE_REQUEST_H
#define RGUARD_RAFTLOG_PROTOCOL_STATE_REQUEST_H

#include <stddef.h>
#include <stdint.h>

#define RGUARD_STATE_REQUEST_BYTES 32u

struct rguard_state_request
{
    /* A snapshot at @least or later is of use. One at @wanted or later is better, because the snapshot just before
     * that has failed to load. With @wanted 0, no snapshot is to be taken for this request. */
    uint64_t least, wanted;
    uint64_t blocked_at; /* This entry blocks the sender; 0 if none does. */
    bool lacks_log;      /* The sender lacks entries that its leader does not send. */
    bool takes_unconfirmed;
};

void rguard__state_request_put(uint8_t body[RGUARD_STATE_REQUEST_BYTES],
                               const struct rguard_state_request *r);
/* Decodes a frame of at least 16 bytes. */
struct rguard_state_request rguard__state_request_get(const uint8_t *body, size_t len);

/* ---- the member that asks -------------------------------------------------------------------- */

/* How far a round has come. */
struct rguard_fetch_round
{
    unsigned turns; /* So many turns are over. */
    /* This is the highest index of a snapshot that has failed to load, or 0. */
    uint64_t failed;
    /* True if some offer has brought no state, for another reason than a mismatch. */
    bool has_erred;
};

struct rguard_fetch_turn
{
    enum {
        RGUARD_ASK_NOBODY,
        RGUARD_ASK_FOR_CONFIRMED,
        RGUARD_ASK_FOR_UNCONFIRMED,
        RGUARD_ROUND_IS_OVER
    } step;
    unsigned source; /* This is the position of the member to ask among the sources. */
};

/* Returns the next turn of @round, if there are so many @sources. A member that @is_only_behind has a right state. */
struct rguard_fetch_turn rguard__next_turn(struct rguard_fetch_round round, unsigned sources,
                                           bool is_only_behind);

/* ---- the member that is asked ---------------------------------------------------------------- */

struct rguard_source_facts
{
    /* The member has no state, is outvoted, or waits for its build. */
    bool is_unfit;
    /* It has a confirmed snapshot that is as new as the request wants. It may have one that is only of use. */
    bool has_wanted, may_have_older;
    /* Some member has shown another digest, and none has shown this member's since. */
    bool is_contradicted;
    /* A new snapshot would meet the request, and could begin soon. */
    bool can_save;
    /* One has been tried for this request, and has failed or was not confirmed. */
    bool has_tried;
    /* The member is suspect (replica/failed_entry/suspect.h), and has saved its state or cannot. */
    bool is_ready_to_replay;
};

enum rguard_source_answer {
    RGUARD_SOURCE_GIVES_NOTHING,
    RGUARD_SOURCE_SENDS_NEWEST,
    RGUARD_SOURCE_SAVES,
    RGUARD_SOURCE_REPLAYS,
    RGUARD_SOURCE_SENDS_OLDER
};

/* Returns what a member with these facts @f does for a request that @takes_unconfirmed snapshots or not. */
enum rguard_source_answer rguard__source_answer(struct rguard_source_facts f,
                                                bool takes_unconfirmed);

struct rguard_peers;
/* Notes that an attempt at a snapshot has ended, and whether that @is_stored. */
void rguard__state_requests_attempted(struct rguard_peers *ps, bool is_stored);

#endif
