/* SPDX-License-Identifier: Apache-2.0 */
/* An engine that meets a shortage in an entry (apply/errors.c) waits before that entry, and tries it again.
 * libraft passes the entries without it meanwhile (catch_up.c), so the replica stores and votes.
 *
 *     the half entry is undone                    the next try comes after
 *     by the engine, or by its rollback()         a pause that doubles up to an election timeout
 *     by the end of the process, in other cases   a pause that doubles with each such end, up to 12 s
 *
 * A wait *lasts* after an election timeout. It is then a trouble, requests get RGUARD_EBLOCKED, and a leader
 * hands over to a member that has applied the entry.
 *
 * Some engines get over a full disk only when they are opened anew. So the process also ends if the engine still
 * lacks space when the node's disk has long had room. That time doubles with each end in a row.
 *
 * Invariant: a shortage is not counted as a failure of the entry, and no peer is told of one. So only an
 * operator has that entry rejected. */
#ifndef RGUARD_RAFTLOG_REPLICA_SHORTAGE_H
#define RGUARD_RAFTLOG_REPLICA_SHORTAGE_H

#include "raftlog/apply/apply.h"

/* An end belongs to the row if it comes within this many ms of the last wait. The log repeats itself as often. */
#define RGUARD__SHORTAGE_ROW_MS 60000u

struct rguard_shortage
{
    /* This entry has met the @error in the @callback, at first at this time (ms). It is 0 once it is passed. */
    uint64_t index, since_ms;
    int error;
    enum rguard__callback callback;
    /* Each try since this time (ms) has lacked space while the node's disk had room. It is 0 after any other. */
    uint64_t room_since_ms;
    /* The entry is not tried while this runs. It was last started for @backoff_ms. */
    struct rguard_timeout pause;
    uint64_t backoff_ms;
    /* So many processes in a row have ended for a shortage. The row is over when @row has run out. */
    unsigned ends;
    struct rguard_timeout row;
    /* While these run, no further shortage is logged, and no further handover is begun. */
    struct rguard_timeout said, handover;
    /* True if the entry has been given up for an operator, since its last try. */
    bool is_given_up;
};

/* Takes over the shortage for which the last process has ended. Call it before libraft starts. */
void rguard__shortage_resume(rguard_replica *rep);
/* Has the engine wait before the entry @c, for which rguard__apply() has just returned the shortage @error.
 * It ends the process if nothing else undoes that try, or if the shortage has outlasted a full disk. */
void rguard__shortage_begin(rguard_replica *rep, const struct rguard_command *c, int error);
/* Returns true if the entry @index must not be tried yet. The engine then waits before it. */
bool rguard__shortage_holds(rguard_replica *rep, uint64_t index);
/* Returns true if the engine waits before an entry because of a shortage, and for no other reason. */
bool rguard__shortage_waits(const rguard_replica *rep);
/* Returns true if the engine waits for its next try. */
bool rguard__shortage_pauses(const rguard_replica *rep);
/* Returns true if the engine has waited at one entry for over an election timeout. */
bool rguard__shortage_lasts(const rguard_replica *rep);
/* Returns true if the last process has ended for a shortage, and this one has lately begun or waited. */
bool rguard__shortage_has_restarted(const rguard_replica *rep);
/* Blocks the replica if it waits at the entry @index, which an operator wants to have rejected. The block ends
 * by the rejection, or soon for the next try. */
void rguard__shortage_give_up(rguard_replica *rep, uint64_t index);
/* Returns true during that block. */
bool rguard__shortage_is_given_up(const rguard_replica *rep);
/* Acts on a wait that lasts, or that is over. Call it at every tick. */
void rguard__shortage_tick(rguard_replica *rep);

#endif
