/* SPDX-License-Identifier: Apache-2.0 */
/* Each founder writes the first entry from its own options, and Raft takes all of those entries for
 * equal. So each handshake shows the first configuration that its sender knows: that of entry 1, or
 * else that of its snapshot. Two are compared if they have the same index. An empty node shows the one
 * that it would write, with the index 0.
 *
 *     they differ in     while one of the two nodes is a founder     later
 *     ids or roles       the nodes refuse each other                 an alarm
 *     addresses only     a warning                                   a warning
 *
 * A node counts as a founder until it has a cluster id, if it has only the first entry, or the
 * second assigns that id. A running cluster refuses no member for this, since it may need that one.
 *
 * Invariant: a founder takes no request for a vote and no entries from a peer that could show its own
 * first entry, and has not done so. tests/model/founders.pml checks that a cluster then has one leader
 * in a term. */
#ifndef RGUARD_RAFTLOG_PROTOCOL_FIRST_MEMBERS_H
#define RGUARD_RAFTLOG_PROTOCOL_FIRST_MEMBERS_H

#include "raftlog/node/node.h"

struct rguard_peers;
struct rguard_peer_state;

/* The encoding of struct rguard_first_members has at most this many bytes. */
#define RGUARD_FIRST_MEMBERS_BYTES (24u + 8u * RGUARD_MAX_MEMBERS)
/* The text that compares two lists of members has fewer bytes than this. */
#define RGUARD_FIRST_MEMBERS_TEXT 900u

/* This is the first configuration that a node knows. */
struct rguard_first_members
{
    uint64_t index;     /* The configuration has this index, which is 0 if none is stored. */
    uint32_t n;         /* It has this many members, in the order of their ids. */
    uint32_t voters;    /* Bit i is set if member i votes. */
    uint32_t addresses; /* This is a checksum of their addresses. */
    bool is_founder;    /* True while the node counts as a founder. */
    uint64_t ids[RGUARD_MAX_MEMBERS];
    /* These come with a peer's handshake. Its bootstrap token stems from a command to found the cluster; it
     * has RGUARD_FOUNDING_NEVER; it is a group of a multi-Raft host that is founded. */
    bool is_commanded, never_founds, host_is_founded;
};

enum rguard_members_difference {
    RGUARD_MEMBERS_AGREE, /* They are the same, or cannot be compared. */
    RGUARD_MEMBERS_DIFFER_IN_ADDRESSES,
    RGUARD_MEMBERS_DIFFER
};

/* Reads this node's first configuration, unless neither the start of the log nor the snapshot has
 * changed since the last call. The peers are told of a new one at the end of the loop step. */
void rguard__first_members_review(struct rguard_peers *ps);
/* Returns true if this founder has taken part in nothing, and its options name other peers than its
 * first entry does. Call it before libraft starts. */
bool rguard__first_entry_is_outdated(const struct rguard_peers *ps);

/* Encodes this node's first configuration at @p, and returns the address after it. */
uint8_t *rguard__first_members_put(const struct rguard_peers *ps, uint8_t *p);
/* Decodes the @len bytes at @p. The index of the result is 0 if they hold no configuration. */
struct rguard_first_members rguard__first_members_get(const uint8_t *p, size_t len);
/* Returns how many bytes the encoding of @f has. */
size_t rguard__first_members_bytes(const struct rguard_first_members *f);

/* Returns true if the peer @c is to be refused, because it and this node found different clusters.
 * It logs each difference once. */
bool rguard__first_members_judge(struct rguard_peers *ps, struct rguard_peer_state *c);
/* Returns true if the empty peer @c would write a first entry with other members than this node's
 * options name. */
bool rguard__first_members_would_differ(const struct rguard_peers *ps,
                                        const struct rguard_peer_state *c);
/* Returns true if the peer @c has the very ids and addresses that this node's options name. */
bool rguard__first_members_are_own(const struct rguard_peers *ps,
                                   const struct rguard_peer_state *c);
/* Returns true if the last handshake of the peer @c is older than its first entry, which this node
 * would have to compare with its own. */
bool rguard__first_members_are_awaited(const struct rguard_peers *ps,
                                       const struct rguard_peer_state *c);
/* Returns how the first configuration of the peer @c differs from this node's. Unless they agree,
 * @text gets a sentence that says so, and calls this node "it". A later configuration ends the
 * difference for a peer that is not refused. */
enum rguard_members_difference rguard__first_members_compare(const struct rguard_peers *ps,
                                                             const struct rguard_peer_state *c,
                                                             char text[RGUARD_FIRST_MEMBERS_TEXT]);

#endif
