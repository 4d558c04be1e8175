/* SPDX-License-Identifier: Apache-2.0 */
/* There is a tie if a voter has another digest than this replica, and no digest has a majority. Nobody knows then which
 * state is right. tie.c finds that out, and replica/recovery/tie.c acts on it.
 *
 * It is a tie at once if every connected voter has given its digest, and otherwise after half an election timeout.
 * A voter that says that it has diverged makes none, since a majority has decided against it.
 *
 * Invariant: only a majority ends a tie, with its digest at that entry or a later one. A rebuild or a restart does not. */
#ifndef RGUARD_RAFTLOG_PROTOCOL_TIE_H
#define RGUARD_RAFTLOG_PROTOCOL_TIE_H

#include "raftlog/protocol/tally.h"

struct rguard_peers;

struct rguard_tie
{
    uint64_t index;    /* The digests have differed at this entry; 0 if there is no tie. */
    uint64_t began_ms; /* This process has found the tie at this time; 0 if an earlier one has. */
    /* A digest has first differed at this time, since a majority last decided; otherwise it is 0. */
    uint64_t differed_ms;
};

/* A peer's record keeps where that voter stands in a tie. */
struct rguard_side
{
    uint64_t given_ms;   /* It has last given its digest in a comparison at this time. */
    bool differs;        /* That digest was not this replica's. */
    uint64_t rebuilt_ms; /* It has last said at this time that it rebuilds its state. */
};

/* This is what the other voters have said within the last election timeout. */
struct rguard_sides
{
    bool some_differs;
    /* A voter has given no digest, although it is connected, or has begun a rebuild during this tie. */
    bool some_is_missing;
    bool some_has_other_build;
};

/* Notes the reply of a voter in the open comparison. */
void rguard__tie_hear(struct rguard_peers *ps, struct rguard_digest_reply heard);
/* Begins and reports a tie if there is one. Call it while the open comparison has no majority. */
void rguard__tie_review(struct rguard_peers *ps);
/* Ends the tie, because a majority has one digest at @index. */
void rguard__tie_decide(struct rguard_peers *ps, uint64_t index);
/* Takes over the tie at @index from the last process. The state @is_rebuilt since, or is still the one in dispute. */
void rguard__tie_resume(struct rguard_peers *ps, uint64_t index, bool is_rebuilt);
/* Tells whether a difference awaits a majority, so that the comparisons go on without new entries. */
bool rguard__is_unsettled(const struct rguard_peers *ps);
/* Tells whether another voter is not connected, so that its digest is not known. */
bool rguard__some_voter_is_away(const struct rguard_peers *ps);
struct rguard_sides rguard__tie_sides(const struct rguard_peers *ps);

#endif
