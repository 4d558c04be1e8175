/* SPDX-License-Identifier: Apache-2.0 */
/* A snapshot that fails costs nothing but time: the member keeps its log, and serves. This file says what
 * precedes the next attempt, whatever that is wanted for.
 *
 *     the last one        the next one
 *     was discarded       follows after an election timeout
 *     has had an error    follows after a pause that doubles from a second to a minute
 *     was contradicted    does so too, for as long as the dispute lasts and the log may grow
 *     did not fit         has that pause too, but a stream is first measured, and written only if it fits
 *     has crashed         follows at once the first time. Then the pause doubles from 60 election timeouts,
 *                         and lasts up to twice as long while the cluster cannot spare the member
 *
 * Any end of the process counts as a crash. So does that of a forked child, but its first is an error.
 * A snapshot that a replay has confirmed cannot be begun anew, so it is never measured (snapshot/store.c).
 *
 * Invariant: every pause ends, since nothing but a snapshot can compact the log. */
#ifndef RGUARD_RAFTLOG_STORAGE_BACKOFF_H
#define RGUARD_RAFTLOG_STORAGE_BACKOFF_H

#include "raftlog/node/node.h"

struct rguard_storage;

enum rguard_pause {
    RGUARD_PAUSE_NONE,
    /* A failure that has left the process alive is recent. A request of the program need not wait. */
    RGUARD_PAUSE_AFTER_ERROR,
    /* The same, but a peer had another digest, and that cause may end before the pause does. */
    RGUARD_PAUSE_AFTER_DISPUTE,
    /* The next attempt may end the process again, so only an operator's request need not wait. */
    RGUARD_PAUSE_AFTER_CRASH
};

struct rguard_backoff
{
    /* A pause of this @kind lasts while the timeout runs. */
    enum rguard_pause kind;
    struct rguard_timeout pause;
    /* Unless this is 0, the pause ends from this time on as soon as the cluster can spare the member. */
    uint64_t if_spared_ms;
    unsigned errors; /* So many snapshots in a row have failed with an error. */
    /* So many attempts have crashed since this member last stored its own state. */
    unsigned crashes;
    bool fits; /* True if the last attempt has only measured its stream, and found room. */
};

/* Notes that taking a snapshot has failed, and doubles the pause before the next attempt. */
void rguard__compaction_failed(struct rguard_storage *st);
/* Allows the next attempt after one election timeout. Call it if nothing was to blame for a failure,
 * so that the pause does not grow. */
void rguard__compaction_retry_soon(struct rguard_storage *st);
/* Notes that the snapshot which has just failed was contradicted by a peer. */
void rguard__backoff_after_dispute(struct rguard_storage *st);
/* Notes that @n more attempts have crashed. */
void rguard__backoff_count_crashes(struct rguard_storage *st, unsigned n);
/* Starts the pause of this @kind for backoff.crashes, which are at least two. The last was @ago_ms ago. */
void rguard__backoff_after_crash(struct rguard_storage *st, enum rguard_pause kind,
                                 uint64_t ago_ms);
/* Ends any pause now. */
void rguard__backoff_lift(struct rguard_storage *st);
/* Notes that a snapshot has been stored. One that is not the member's @own says nothing about crashes. */
void rguard__backoff_stored(struct rguard_storage *st, bool own);

/* Returns the kind of the pause that runs now. */
enum rguard_pause rguard__backoff_pause(const struct rguard_storage *st);
/* Tells whether any pause runs. */
bool rguard__compaction_pauses(const struct rguard_storage *st);
/* Returns in how many ms the next attempt may begin, if the cluster can then spare the member. */
uint64_t rguard__backoff_left_ms(const struct rguard_storage *st);

/* ---- a snapshot that does not fit ------------------------------------------------------------ */

/* Notes, also for the next start, that the snapshot at @index has found no space. */
void rguard__backoff_no_space(struct rguard_storage *st, uint64_t index);
/* Tells whether that has happened since a snapshot was last stored. */
bool rguard__snapshot_lacks_space(const struct rguard_storage *st);
/* Tells whether the stream that now begins is to be measured instead of written. */
bool rguard__backoff_measures(const struct rguard_storage *st);
/* Notes that the measured stream has found room, so that the next one is written. */
void rguard__backoff_found_room(struct rguard_storage *st);
/* This is the write() of such a stream. It takes @len from the uint64_t at @room, or returns -ENOSPC. */
int rguard__backoff_measure(void *room, const void *data, size_t len);

#endif
