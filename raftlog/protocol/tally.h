/* SPDX-License-Identifier: Apache-2.0 */
/* Counts the digests that the other voters have at one log entry, and says what the count means.
 * These functions do no I/O. digest.c does the asking. */
#ifndef RGUARD_RAFTLOG_PROTOCOL_TALLY_H
#define RGUARD_RAFTLOG_PROTOCOL_TALLY_H

#include "raftlog/node/channel.h"

/* A majority of copies is no more evidence than one of another build, so it stands for such a build. */
#define RGUARD_COPIED_STATE (UINT64_MAX - 1)

/* A peer's reply to a digest query. */
struct rguard_digest_reply
{
    uint64_t peer, index, digest;
    bool known; /* False if the peer no longer remembers its digest at that index. */
    /* This is the peer's build if that is known to differ from this replica's, and otherwise 0. */
    uint64_t other_build;
    /* True if other peers may have this digest only as copies of this peer's state. */
    bool has_copies;
};

/* The list holds one reply for each peer that is to be counted. */
struct rguard_digest_replies
{
    struct rguard_digest_reply each[RGUARD_CHANNEL_MAX_PEERS];
    unsigned n;
};

struct rguard_tally
{
    /* This many replies have this replica's digest, have another one, or have none. */
    unsigned same, other, unknown;
    /* The most common of the other digests is @rival, and @rivals replies have it. */
    unsigned rivals;
    uint64_t rival;
    /* If all those replies come from other builds, this is one of the builds. If they may be copies of one
     * state, it is RGUARD_COPIED_STATE. Otherwise it is 0. */
    uint64_t other_build;
};

enum rguard_comparison {
    RGUARD_COMPARISON_OPEN,     /* No digest has a majority, and some voter has not replied. */
    RGUARD_COMPARISON_AGREED,   /* A majority of the voters has this replica's digest. */
    RGUARD_COMPARISON_OUTVOTED, /* A majority of the voters, and at least two, has the rival. */
    RGUARD_COMPARISON_UNDECIDED /* Every voter has replied, and neither of these holds. */
};

/* Counts @reply in t->same, t->other or t->unknown, by this replica's digest @own at its entry. */
void rguard__tally_add(struct rguard_tally *t, struct rguard_digest_reply reply, uint64_t own);
/* Counts @all against this replica's digest @own. */
struct rguard_tally rguard__tally(const struct rguard_digest_replies *all, uint64_t own);
/* Returns what @t means in a cluster of @voters. This replica is one of them if @votes. */
enum rguard_comparison rguard__tally_compare(struct rguard_tally t, unsigned voters, bool votes);
/* Tells whether @same voters with this replica's digest end its probation: together with it they
 * must be a majority. A non-voter needs at least one, also where a single voter is a majority. */
bool rguard__tally_clears(unsigned same, unsigned voters, bool votes);

#endif
