/* SPDX-License-Identifier: Apache-2.0 */
/* A state shares the files that its snapshots link, so damage in one of them costs the replica both.
 * As a rule a load verifies those files first. With RGUARD_ENGINE_VERIFY_AFTER_LOAD it leaves them to
 * a worker, which reads them while the replica serves:
 *
 *     VERIFIED --- a load of an own snapshot ---> DUE <---> READING ---> VERIFIED, or the process ends
 *
 * Until the files are verified, the replica neither makes nor sends a snapshot, and leads only if
 * nobody else can.
 *
 * Invariant: the marker RGUARD_MARKER_UNVERIFIED is on the disk before such a load begins, and stays until
 * the state has only verified files. A load that finds it verifies first, with one exception: after a first
 * such load has succeeded, a second may follow unless something speaks against the files (apply/damage.h). So
 * no bad file is given to the engine a third time, whatever has ended the process, and none again that has
 * been reported or has failed a load. */
#ifndef RGUARD_RAFTLOG_REPLICA_LINKED_H
#define RGUARD_RAFTLOG_REPLICA_LINKED_H

#include "raftlog/storage/storage.h"

struct rguard_linked
{
    enum { RGUARD_LINKS_VERIFIED, RGUARD_LINKS_DUE, RGUARD_LINKS_READING } step;
    /* The next load of the snapshot at this index leaves its linked files unread; 0 if none does. */
    uint64_t deferred;
    /* The files have been unverified since this time (ms). */
    uint64_t since_ms;
    /* This counts the loads that have ended. The worker's result is of use only if none has meanwhile. */
    unsigned loads, loads_then;
    /* While the step is READING, the worker owns these two. */
    struct rguard_snapshot_reader reader;
    int status;
};

/* Returns true if the state may have linked files that nobody has verified. */
bool rguard__links_are_unverified(const rguard_replica *rep);
/* Takes up what the last process has left unverified. Call it at the start, before any load. */
void rguard__links_resume(rguard_replica *rep);
/* Decides whether the next load leaves the linked files unread. It does so only for the newest own
 * snapshot, and only if the index of that lies between @least and @most. Returns that index, or 0. */
uint64_t rguard__links_defer(rguard_replica *rep, uint64_t least, uint64_t most);
/* Notes that the load of the snapshot at @index has ended with @status. */
void rguard__links_loaded(rguard_replica *rep, uint64_t index, int status);
/* Gives the engine's state up if a file that it may share with a snapshot has been found damaged, and
 * then returns true. */
bool rguard__links_condemn(rguard_replica *rep);
/* Does the same, and ends the process. Call it at every tick. */
void rguard__end_if_link_is_damaged(rguard_replica *rep);
/* Has the worker read the files that are unverified, if there are any. Call it at every tick. */
void rguard__links_verify(rguard_replica *rep);
/* Notes that the state has only verified files. The worker must not be reading. */
void rguard__links_verified(rguard_replica *rep);

#endif
