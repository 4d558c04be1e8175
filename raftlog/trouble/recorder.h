/* SPDX-License-Identifier: Apache-2.0 */
/* The recorder keeps the history of a data directory: the last RGUARD_RECORDS records, in memory and
 * in a file. A writer (writers.h) writes the file, and never syncs it. It also measures the free
 * space of the directory's disk, so that the metrics need not wait for that.
 *
 *     the loop --add--> records in memory --writer--> the file --open--> the next process
 *                              |                          |
 *                       status and metrics      rguard-status --history DIR
 *
 * Invariant: no decision of a replica depends on the history, and no failure of the file fails a call.
 *
 * Invariant: only rguard__recorder_open() needs memory, so a lack of memory can be recorded. */
#ifndef RGUARD_RAFTLOG_TROUBLE_RECORDER_H
#define RGUARD_RAFTLOG_TROUBLE_RECORDER_H

#include "raftlog/trouble/record.h"
#include "raftlog/trouble/table.h"

/* Every function accepts NULL for this struct, and then does nothing. */
struct rguard_recorder;

/* Reads the history in @dir, which need not exist yet. Returns NULL if memory or a thread is lacking. */
struct rguard_recorder *rguard__recorder_open(const char *dir);
/* Lets the recorder write from now on. The caller must hold the directory's lock. A process that is
 * refused its directory never calls this, and so changes nothing there. */
void rguard__recorder_start(struct rguard_recorder *h);
/* Waits a moment at most until the file has all records, because the process may be about to end. */
void rguard__recorder_flush(struct rguard_recorder *h);
/* Writes the remaining records, and frees @h. */
void rguard__recorder_close(struct rguard_recorder *h);

/* Adds @r, with the next serial and the present time. Its kind follows from its code and from @topic,
 * such as the format of its text. A line of the log that this process has just added is not repeated. */
void rguard__recorder_add(struct rguard_recorder *h, struct rguard_trouble_record *r,
                          const char *topic);

/* Has the file say that the replica was in contact with a quorum at the present time, or if not @is_in_contact, at
 * the last such call in any process. */
void rguard__recorder_contact(struct rguard_recorder *h, bool is_in_contact);

/* Copies the first record after the serial @after to @out. Returns false if there is none. */
bool rguard__recorder_next(struct rguard_recorder *h, uint64_t after,
                           struct rguard_trouble_record *out);
/* Returns the serial of the newest record with @code, or 0. */
uint64_t rguard__recorder_newest(struct rguard_recorder *h, const char *code);
/* Returns true if the file was whole when it was read. */
bool rguard__recorder_was_intact(const struct rguard_recorder *h);
/* Returns the error with which the last write has failed, or 0. */
int rguard__recorder_error(struct rguard_recorder *h);

/* This is the space of a file system, in bytes. Both numbers are 0 if it is not known. */
struct rguard_disk_space
{
    uint64_t free; /* This leaves out what the file system reserves for root. */
    uint64_t size;
};

/* Has the directory's disk measured once a second, and sees to it that another recorder's stalled disk does not
 * hold up this one. Call it regularly. */
void rguard__recorder_tick(struct rguard_recorder *h);
/* Returns the result of the last measurement that has ended. It never waits for the disk. */
struct rguard_disk_space rguard__recorder_space(struct rguard_recorder *h);

/* This struct sums up the recent records that have the code of one row of the table. */
struct rguard_recent
{
    /* So many incidents have happened, or troubles have ended. */
    unsigned count;
    /* This is the serial of the last incident or beginning, or else of an end. It is 0 if there is none. */
    uint64_t serial;
};

/* Sums up the records of @group from the last @ms, for each row whose severity is above info. */
void rguard__recorder_recent(struct rguard_recorder *h, uint64_t group, uint64_t ms,
                             struct rguard_recent out[RGUARD_MAX_TROUBLES]);

#endif
