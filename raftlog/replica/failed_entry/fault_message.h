/* SPDX-License-Identifier: Apache-2.0 */
/* A member whose engine fails sends the others a fault message (protocol/fault_message.h). For an entry that is the
 * leader as a rule, since it applies before its followers learn of the commit. A query can hit any member.
 *
 *     the fault message says                 the receiver
 *     an entry has made a memory error       tries a mitigation against that error         mitigation_trial.c
 *     that error proves a bug                keeps the mitigation, needed here or not      mitigation_trial.c
 *     a check has found the error later      sets traps, which name the faulty site        find_site.c
 *     an older block has been overrun        tries one at once, for its sweep's sake       mitigation_trial.c
 *     a second member could not grow it      restarts at once, to load it with padding     mitigation_trial.c
 *     an entry has failed in any way         counts its own failure as the second          fault_message.c
 *     an entry has failed on two members     gives it up untried, if it is to be rejected  fault_message.c
 *     the sender has passed the entry        ends the trial                                mitigation_trial.c
 *     a query has ended a process            refuses that query for a while                deadly_query.c
 *     two queries have ended two members     holds queries back while it is needed         deadly_query.c
 *
 * Invariant: a fault message is only advice. A replica that misses one meets the bug itself. */
#ifndef RGUARD_RAFTLOG_REPLICA_FAULT_MESSAGE_H
#define RGUARD_RAFTLOG_REPLICA_FAULT_MESSAGE_H

#include "guard/mitigation/mitigations.h"
#include "raftlog/node/node.h"
#include "raftlog/protocol/fault_message.h"

/* A replica refuses at most this many commands, and as many queries. */
#define RGUARD_REFUSALS 8u

/* These commands or queries are refused for a while. Each is known by its fingerprint. */
struct rguard_refusals
{
    struct rguard_refusal
    {
        uint64_t fingerprint;
        struct rguard_timeout lasts;
    } each[RGUARD_REFUSALS];
    /* The refusal that lasts longest lasts while this runs. */
    struct rguard_timeout any;
};

/* A mitigation is on trial while it is in force after a single finding. */
struct rguard_mitigation_trial
{
    /* This member has sent the fault message, which may be this one before its restart; 0 if there is no
     * trial. */
    uint64_t peer;
    struct rguard_fault_message fault;
    struct rguard__mitigation mitigation;
    /* This is true once the allocator has the mitigation. As a rule it gets it when applying reaches
     * the entry that the fault message names. */
    bool is_in_force;
    /* The trial ends when this expires, or is stopped because that member has passed the entry. */
    struct rguard_timeout lasts;
    /* The allocator had seen this many such errors when the present apply began. */
    uint64_t hits;
    /* This was the heap's count of the site's grown blocks when it got the mitigation. */
    uint64_t grown;
    /* The trial has been waiting for a whole sweep since this time (ms), or this is 0. */
    uint64_t sweep_awaited_ms;
};

/* The heap sets traps to find the faulty allocation site behind damage beside a block of @len bytes. It does so in the
 * entry @index, or in all entries and queries if that is 0. */
struct rguard_site_search
{
    bool is_sought;
    uint64_t index, len;
};

struct rguard_deadly_queries
{
    struct rguard_refusals refused;
    /* This query has ended this member's last process image, or another's. The peers are told of it while it
     * is refused. */
    uint64_t relayed;
    /* This query was the last to end a process. Another one makes the replica wary while @is_recent runs. */
    uint64_t last;
    /* The query @last has ended only this member; 0 if it has ended several. */
    uint64_t last_victim;
    struct rguard_timeout is_recent, wary;
    /* While this runs, no query does unless the cluster can spare this member. */
    struct rguard_timeout hold;
    struct rguard_timeout pause; /* While this runs, no query does at all. */
    /* Queries have ended these members, which are awaited while this runs. Each is back once it has answered the
     * quorum check with this @round (quorum_check.c). */
    struct rguard_timeout awaited;
    uint64_t victims[RGUARD_MAX_MEMBERS], round;
    unsigned n_victims;
    /* The log is not told of a hold again while this runs. */
    struct rguard_timeout is_logged;
};

struct rguard_fault_messages
{
    /* Another member has failed on the entry with this index; 0 if none is known to. */
    uint64_t failed_elsewhere;
    /* These members were the last and the last but one to fail on that entry; 0 where there is none. */
    uint64_t failed_peers[2];
    /* True if that was a memory error, against which a mitigation may help. */
    bool is_tolerable;
    /* True if it was a crash or a memory error, and no error that the engine returned. */
    bool was_deadly;
    /* This entry has crashed the last process image, and no mitigation fits. The peers are told so again,
     * since they may have been restarting too. Its index is 0 if there is none. */
    struct rguard_fault_message crash;
    /* This is the last fault message of an entry that has failed on two members. The entry is given up
     * while @untried runs. Only a replica that has the fault message at first hand passes it on. */
    struct rguard_fault_message twice;
    struct rguard_timeout untried;
    uint64_t untried_ms; /* It was given up at this time. */
    bool relays;
    /* This replica has failed on the entry with the first index, and has yet to get past it. It has
     * got past the second, and tells its peers so. Each is 0 if there is none. */
    uint64_t failed, passed;
    struct rguard_mitigation_trial trial;
    /* This entry has ended the last process image, and is tried again under padding. That may hide its
     * error without a trace, so a majority has to confirm its result. It is 0 if there is none. */
    uint64_t padded_retry;
    struct rguard_site_search site_search;
    struct rguard_refusals commands;
    struct rguard_deadly_queries deadly;
    struct rguard_fault_message_sender sender;
};

/* ---- fault_message.c ------------------------------------------------------------------------- */

/* Sends the peers a fault message after the violation @v, if there is something to tell. A leader that is not on
 * a host also sends its handover message. @v is NULL after an error of engine.apply(). This is
 * async-signal-safe. */
void rguard__report_fault(rguard_replica *rep, const struct rguard_violation *v);
/* Calls rguard__report_fault() if @v is fatal, or has hit an apply. The apply guard of a group on a host
 * calls it with the @replica. */
void rguard__report_fault_of_group(void *replica, const struct rguard_violation *v);
/* Acts on the fault message @msg of @peer. @is_first_hand is true if it has come in a datagram, which only
 * the member that has failed sends, and false for a frame. */
void rguard__fault_message_hear(rguard_replica *rep, uint64_t peer,
                                const struct rguard_fault_message *msg, bool is_first_hand);
/* Sends @peer the fault messages that are in force. Call it after the peer's handshake. */
void rguard__fault_messages_relay(rguard_replica *rep, uint64_t peer);
/* Ends the wait for the rejection of an entry that was given up untried, if its time is over. Call it at every tick. */
void rguard__untried_tick(rguard_replica *rep);
/* Takes over what has failed in the last run: an entry, or a query. Call it at the start. */
void rguard__fault_messages_start(rguard_replica *rep);
/* Tells the peers if this replica has got past an entry that it had failed on. Call it at the end of
 * each loop step. */
void rguard__fault_messages_step(rguard_replica *rep);

/* Returns a number other than 0 by which @len bytes are recognized. */
uint64_t rguard__fingerprint(const void *bytes, size_t len);
/* Refuses the bytes with this @fingerprint for a while, in place of the oldest refusal. */
void rguard__refusal_add(const struct rguard_node *node, struct rguard_refusals *r,
                         uint64_t fingerprint);
/* Returns true if the bytes with this @fingerprint are refused now. */
bool rguard__refuses(const struct rguard_node *node, const struct rguard_refusals *r,
                     uint64_t fingerprint);

/* ---- mitigation_trial.c ---------------------------------------------------------------------- */

/* Puts a mitigation against the memory error in the fault message @msg of @peer on trial, if one may help. */
void rguard__trial_begin(rguard_replica *rep, uint64_t peer,
                         const struct rguard_fault_message *msg);
/* Puts a mitigation on trial before the state is loaded, if the last process image has left the record
 * @crash of an overrun of an older block. */
void rguard__trial_after_crash(rguard_replica *rep, const struct rguard__crash *crash);
/* Counts the time of the trial from now. That of a trial after a crash begins with the replica's start. */
void rguard__trial_start_clock(rguard_replica *rep);
/* These two surround each try of the entry @index. The second adds the mitigation to the table if
 * the entry has needed it, and then returns true. */
void rguard__trial_before(rguard_replica *rep, uint64_t index);
bool rguard__trial_after(rguard_replica *rep, uint64_t index);
/* Adds the mitigation that is on trial to the table if its bug is proven or a block has grown under it, or
 * else drops it if its time is over. Call it at every tick. */
void rguard__trial_expire(rguard_replica *rep);

/* ---- find_site.c ----------------------------------------------------------------------------- */

/* Has the heap look for the faulty allocation site behind the damage in @msg, unless that shows the faulty access. */
void rguard__find_site(rguard_replica *rep, const struct rguard_fault_message *msg);
/* Makes the heap watch new blocks when the entry of the memory error @v is applied again, to find
 * the block that is really overrun. It is for an error that this replica has found itself. */
void rguard__find_site_alone(rguard_replica *rep, const struct rguard_violation *v,
                             const struct rguard__diagnosis *d);
/* These two surround each try of the entry @index. The second adds a mitigation for each faulty allocation site that is
 * found, and returns true if the entry has needed one. A tick calls it with 0, for the queries. */
void rguard__find_site_before(rguard_replica *rep, uint64_t index);
bool rguard__find_site_after(rguard_replica *rep, uint64_t index);

/* ---- deadly_query.c -------------------------------------------------------------------------- */

/* Notes that the query in @msg has ended a member's process. If it @relays that, the peers are told. */
void rguard__query_has_struck(rguard_replica *rep, const struct rguard_fault_message *msg,
                              bool relays);
/* Acts on the queries that have ended this member's last runs. */
void rguard__queries_start(rguard_replica *rep);
/* Notes that a query has ended with @status. If its callback has run, not all queries are deadly. */
void rguard__query_has_returned(rguard_replica *rep, int status);
/* Returns true while this member runs no query, because they keep ending it. */
bool rguard__pauses_queries(rguard_replica *rep);
/* Writes to @out what the peers are to be told of such a query. Returns false if there is none. */
bool rguard__query_fault_message(rguard_replica *rep, struct rguard_fault_message *out);
/* Finds out whether the members that queries have ended are back. Call it at every tick. */
void rguard__victims_tick(rguard_replica *rep);
/* Returns true if no query may run now. It asks the other voters, so call it just before one would. */
bool rguard__holds_queries(rguard_replica *rep);

#endif
