/* SPDX-License-Identifier: Apache-2.0 */
/* A replica that is blocked by an entry asks the other members what has become of that entry there.
 * Their answers decide whether a tolerated result counts, who can give the replica its state, and
 * whether the entry may be rejected (replica/failed_entry/blocked.h). */
#ifndef RGUARD_RAFTLOG_PROTOCOL_FAILED_ENTRY_H
#define RGUARD_RAFTLOG_PROTOCOL_FAILED_ENTRY_H

#include "raftlog/node/node.h"
#include "raftlog/protocol/tally.h"

struct rguard_peers;

/* These values say what has become of an entry on one replica. They are sent to peers. */
enum rguard_entry_state {
    /* The replica has not reached the entry, or is still trying. */
    RGUARD_ENTRY_PENDING = 0,
    /* The replica has given up on the entry, and will not try it again in this run. */
    RGUARD_ENTRY_FAILED = 1,
    /* The replica has applied the entry under a new mitigation, and waits for a majority. */
    RGUARD_ENTRY_UNCONFIRMED = 2,
    /* The replica's state has the entry, and clients may have seen that. */
    RGUARD_ENTRY_APPLIED = 3,
    /* The cluster has rejected the entry. */
    RGUARD_ENTRY_REJECTED = 4,
    /* The replica has given up on an earlier entry, or its result of one is overruled. */
    RGUARD_ENTRY_BEHIND = 5
};

/* A report is what one replica says about the entry at @index. */
struct rguard_entry_report
{
    uint64_t index;
    /* The sender was in this term. */
    uint64_t term;
    /* This is the sender's digest after the entry, if @knows_digest. */
    uint64_t digest;
    enum rguard_entry_state state;
    bool knows_digest;
    /* True if the digest is that of a tolerated result, although the sender may have FAILED since. */
    bool had_result;
    /* True if the sender has FAILED, and is sure that no run of its process has applied the entry
     * with a result that counted. */
    bool never_applied;
    /* True if the sender has FAILED, and does not expect the cause to pass. */
    bool is_lasting;
    /* True if the entry is committed, and the sender was the leader of its term. */
    bool has_led;
    /* True if the sender's state is disputed, so that it sends no unconfirmed snapshot of it. */
    bool is_tied;
    /* True if the sender's state has a rejected entry and cannot be rebuilt without it, so that
     * only a peer's state takes it any further. */
    bool cannot_rebuild;
    /* True if the receiver is to answer with its own report. */
    bool asks;
    /* True if an operator wants the entry rejected, so that a receiver is to stop waiting for a shortage. */
    bool is_for_operator;
};

/* The count compares the members' reports with the digest of a result that is not confirmed. */
struct rguard_entry_count
{
    /* Of so many voters, @agree have that digest, and @dissent have another or have failed. */
    unsigned voters, agree, dissent;
    /* So many further voters are blocked by an earlier entry, and so many have a rejected one in
     * a state that they cannot rebuild. */
    unsigned behind, cannot_rebuild;
    unsigned absent; /* So many voters have not reported. */
    /* These tally the digests of all other members: those that have APPLIED the entry, and those
     * that have only tried it. */
    struct rguard_tally applied, unconfirmed;
    /* True if another member, which need not vote, has that digest, and every member that has
     * applied the entry without showing that digest is part of a tie. There is at least one. */
    bool outweighs_tie;
};

/* Sends @report to @peer, if that is of this cluster. */
void rguard__entry_report_send(struct rguard_peers *ps, uint64_t peer,
                               const struct rguard_entry_report *report);
/* Decodes a frame of the type RGUARD_FRAME_OUTCOME. Returns false if it is malformed. */
bool rguard__entry_report_decode(const uint8_t *body, size_t len, struct rguard_entry_report *out);
/* Remembers @report as the latest of @peer. */
void rguard__entry_report_keep(struct rguard_peers *ps, uint64_t peer,
                               const struct rguard_entry_report *report);
/* Returns what the present run of @peer has last said about the entry at @index, or NULL if it has
 * said nothing, or is not connected. */
const struct rguard_entry_report *rguard__entry_report_of(const struct rguard_peers *ps,
                                                          uint64_t peer, uint64_t index);
/* Compares the members' reports about the entry at @own.index with @own.digest. This node counts as
 * agreeing, if it votes. */
struct rguard_entry_count rguard__entry_reports_count(const struct rguard_peers *ps,
                                                      struct rguard_digest_at own);

#endif
