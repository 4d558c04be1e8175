/* SPDX-License-Identifier: Apache-2.0 */
/* Replicas compare the digests of their states: periodically, on probation after a rollback, and
 * before a snapshot is stored. digest.c, probation.c and confirmation.c have the rules. */
#ifndef RGUARD_RAFTLOG_PROTOCOL_DIGEST_H
#define RGUARD_RAFTLOG_PROTOCOL_DIGEST_H

#include "raftlog/node/node.h"
#include "raftlog/protocol/tally.h"

struct rguard_peers;

/* A peer's record (peer.h) keeps its latest reply for each of these comparisons. Only the replies
 * of voters are kept, and on probation only those that agree. */
enum rguard_digest_use { RGUARD_FOR_AGREEMENT, RGUARD_FOR_PROBATION, RGUARD_DIGEST_USES };

/* The state of probation: after a rollback or a reload, a replica may not campaign until a quorum
 * has confirmed the digest of its state. */
struct rguard_probation
{
    uint64_t began_ms;
    /* This runs for an election timeout after some other voter was found not to be running. */
    struct rguard_timeout absence;
    /* This runs for an election timeout after a blocked leader has asked for this replica's state. */
    struct rguard_timeout leader_waits;
    uint64_t index;  /* The peers are asked for their digest at this index; 0 if not chosen yet. */
    uint64_t digest; /* This is the replica's own digest after the entry at `index`. */
    bool told;       /* A peer's differing digest has been logged during this probation. */
    /* It is no use to wait for replies about `index`, mostly because a peer has forgotten that
     * digest. A newer index is to be chosen. */
    bool forgotten;
};

/* The state of the periodic comparison of digests, which detects a diverged replica. */
struct rguard_agreement
{
    uint64_t last; /* The latest periodic comparison of digests was about this log index. */
    /* The comparison of digests that is under way is about this log index; 0 if there is none. */
    uint64_t index;
    uint64_t digest;     /* This is the replica's own digest in the open comparison. */
    uint64_t began_ms;   /* The latest comparison began at this time. */
    uint64_t settled_ms; /* A tick has last found nothing to compare at this time. */
    /* True if a majority has another digest in the open comparison, and the verdict is deferred. */
    bool is_lost;
    /* The present state has been in a tie at this log index (tie.h). It is 0 if it has not, or if a
     * majority has been found since. */
    uint64_t tie;
    /* This member, which need not vote, has last shown a digest that differs from this replica's,
     * in the run of its process that has this nonce. It is 0 once a majority has agreed. */
    uint64_t disputer, disputer_nonce;
    /* This is the index of that digest, and this replica's own digest there. */
    struct rguard_digest_at disputed;
    /* Two members in a row have shown another digest at this index. */
    uint64_t disputed_twice;
    /* This is the highest index at which any member has shown this replica's digest since the
     * state was last rebuilt. */
    uint64_t shared_at;
    unsigned voters; /* There were this many voters when the latest comparison began. */
    /* These count the comparisons in which this replica agreed, diverged, or found a tie. */
    uint64_t agreed, diverged, ties;
    /* This was the applied index at the last tick, and the time since which it has not moved. */
    uint64_t applied, applied_ms;
};

/* The state of asking the peers to confirm a snapshot's digest before the snapshot is stored. */
struct rguard_confirmation
{
    struct rguard_digest_at own; /* The snapshot has this index and digest. */
    struct rguard_timeout wait;
    /* A confirmation is OPEN while the replica waits for it, and CLOSED if none has come. */
    enum { RGUARD_CONFIRMATION_CLOSED, RGUARD_CONFIRMATION_OPEN, RGUARD_CONFIRMATION_GIVEN } state;
    /* This counts every reply about the snapshot's entry, of voters or not. */
    struct rguard_tally replies;
};

/* What the peers' digests say about this replica's state. */
enum rguard_verdict {
    RGUARD_VERDICT_NONE,    /* The peers' digests call for no action yet. */
    RGUARD_VERDICT_CLEARED, /* A quorum has the same digest, so probation is over. */
    /* A peer's digest differs, but the verdict waits until the snapshot that is being written is
     * complete, and the first entry that differs is found. */
    RGUARD_VERDICT_DEFERRED,
    /* After this replica's rollback, a peer has another digest at the same entry. */
    RGUARD_VERDICT_DIFFERS,
    RGUARD_VERDICT_DIVERGED, /* A majority shares a digest that differs from this replica's. */
    /* A majority shares another digest even after this replica has reloaded its state. */
    RGUARD_VERDICT_STILL_DIVERGED
};

/* Answers a digest query, or decodes a reply into *@heard. Returns true only for a valid reply. */
bool rguard__digest_frame(struct rguard_peers *ps, uint64_t peer, uint16_t type,
                          const uint8_t *body, struct rguard_digest_reply *heard);
/* Answers the waiting digest queries whose entries this node has applied by now. */
void rguard__digest_queries_process(struct rguard_peers *ps);
/* Asks @peer for its digest at @index. */
void rguard__digest_query(struct rguard_peers *ps, uint64_t peer, uint64_t index);
/* Asks every other member for its digest at @index. */
void rguard__digest_query_all(struct rguard_peers *ps, uint64_t index);
/* Does the same, and starts the timer for asking again. */
void rguard__digest_query_and_retry(struct rguard_peers *ps, uint64_t index);
/* Keeps @heard in the record of its sender, if that is a voter. */
void rguard__digest_reply_keep(struct rguard_peers *ps, enum rguard_digest_use use,
                               struct rguard_digest_reply heard);
/* These return and forget the replies that are kept for @use. */
struct rguard_digest_replies rguard__digest_replies(const struct rguard_peers *ps,
                                                    enum rguard_digest_use use);
void rguard__digest_replies_forget(struct rguard_peers *ps, enum rguard_digest_use use);
/* Lets the voters decide about @own, with which a peer disagrees. */
void rguard__put_to_voters(struct rguard_peers *ps, struct rguard_digest_at own);
/* Returns true if a connected member has another digest, and no member has had this replica's
 * digest at that entry or a later one. */
bool rguard__has_disputer(const struct rguard_peers *ps);
/* Returns true if this replica's state has such a disputer, or is in a tie. */
bool rguard__state_is_disputed(const struct rguard_peers *ps);
/* Returns true if this replica is a party to a tie, or awaits the verdict of a comparison that it has lost. */
bool rguard__is_contested(const struct rguard_peers *ps);
/* Returns true if the state is disputed, or was rebuilt in a tie whose other side may be away. It must not leave this
 * replica unconfirmed then. */
bool rguard__is_contradicted(const struct rguard_peers *ps);
/* Abandons the open comparisons of digests, and forgets a dispute. Call it when the state has been replaced. */
void rguard__comparisons_abandon(struct rguard_peers *ps);
/* Forgets up to where a peer has had the same digest, because the state has been computed anew. */
void rguard__shared_digest_forget(struct rguard_peers *ps);

/* Begins a periodic comparison of digests if the applied index has passed the next multiple of
 * digest_every. Call it at the end of each loop step. */
void rguard__agreement_process(struct rguard_peers *ps);
/* Compares the digest at the last applied entry, unless a comparison is open. */
void rguard__agreement_tick(struct rguard_peers *ps);
/* Tells whether the digest at the last applied entry has yet to be compared. Until it has been, an
 * idle group on a multi-Raft host does not stop its heartbeats. */
bool rguard__agreement_is_due(const struct rguard_peers *ps);
/* Makes the next tick begin a comparison, even without a new entry. Call it when the state
 * has got a result that no peer could judge. */
void rguard__agreement_hurry(struct rguard_peers *ps);
/* Has the voters compare their digests at @own.index, where a peer has shown another one. */
void rguard__agreement_dispute(struct rguard_peers *ps, struct rguard_digest_at own);
/* Asks the peers again for their digests, if a comparison is under way. Call it when
 * RGUARD_TIMER_PROBE fires. */
void rguard__agreement_ask(struct rguard_peers *ps);
/* Counts a voter's digest in the comparison that is under way. Returns whether that shows this
 * replica to have diverged from the majority. */
enum rguard_verdict rguard__agreement_on_reply(struct rguard_peers *ps,
                                               struct rguard_digest_reply heard);
/* Returns the verdict that was deferred, once nothing holds it up any more. No further
 * reply may come, so call it in each loop step. */
enum rguard_verdict rguard__agreement_resume(struct rguard_peers *ps);

/* Begins probation, in which this replica does not campaign until a quorum has confirmed its
 * digest. It may be called inside fsm.apply, so the first digest query waits for a timer. */
void rguard__probation_begin(struct rguard_peers *ps);
/* Goes on with the probation as it was @before, although a new one has just begun. */
void rguard__probation_resume(struct rguard_peers *ps, const struct rguard_probation *before);
/* Notes that @peer is blocked and waits for this replica's state, and so cannot confirm it. */
void rguard__probation_awaited(struct rguard_peers *ps, uint64_t peer);
/* Tells whether this voter has diverged, and nobody has led for so long that its log may be needed. */
bool rguard__probation_holds_up_election(const struct rguard_peers *ps);
/* Chooses an entry for a replica on probation and asks the peers for their digests at it, or ends
 * probation if no comparison is needed or possible. Call it when RGUARD_TIMER_PROBE fires. */
enum rguard_verdict rguard__probation_ask(struct rguard_peers *ps);
/* Compares a peer's digest with that of a replica on probation, and returns whether the probation
 * is over, has failed, or goes on. */
enum rguard_verdict rguard__probation_on_reply(struct rguard_peers *ps,
                                               struct rguard_digest_reply heard);

/* Tells whether the engine has a digest, and the program lets the replicas compare it. */
bool rguard__compares_digests(const struct rguard_peers *ps);
/* Tells whether a peer must confirm a snapshot's digest before it is stored. That is so if digests
 * are in use, and there are peers. */
bool rguard__needs_confirmation(const struct rguard_peers *ps);
/* Asks the peers to confirm @own, the digest of a snapshot that is about to be stored. */
void rguard__confirmation_begin(struct rguard_peers *ps, struct rguard_digest_at own);
/* Asks again for the confirmation of a snapshot's digest, or gives up if none can come in time. */
void rguard__confirmation_tick(struct rguard_peers *ps);
/* Ends the wait for a confirmation, because the fate of its snapshot is decided. */
void rguard__confirmation_close(struct rguard_peers *ps);
/* Tells whether the peers have gone too far beyond the snapshot's entry to remember it, while they
 * would remember the next multiple of digest_every. */
bool rguard__confirmation_is_too_late(const struct rguard_peers *ps);
/* Returns true if a peer's reply confirms the digest of the snapshot that waits to be stored. */
bool rguard__confirmation_on_reply(struct rguard_peers *ps, struct rguard_digest_reply heard);

#endif
