/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_LOG_HIGH_WATER_H
#define RGUARD_WAL_LOG_HIGH_WATER_H

/* The high-water mark records, outside the segments, how far the log is durable. */
#include "wal/log/segment.h"

/* The state of the writer of high-water marks. */
struct wal_high_water
{
    /* True if the device has failed the write of a mark, until the owner of the log has been told. */
    bool has_failed;
    /* The log offset (LSN) that the next high-water mark is to record: the end of the last durable
     * batch that has added or removed records. */
    uint64_t wanted;
    /* The file `meta` proves, by a high-water mark or by its acked_lsn, that the log is durable
     * below this offset (LSN). */
    uint64_t durable;
    /* The commit mark is stored up to this index. A group log has this field too. */
    uint64_t committed;
    /* The time (ms) at which the next high-water mark is written, if the file is behind in either. */
    uint64_t due_ms;
    /* Which of the two slots in `meta` gets the next high-water mark. The other has the newest
     * one. */
    uint32_t slot;
    /* True while a high-water mark is being written. `slot`, `block` and the open file then belong
     * to the worker thread. */
    bool running;
    /* True while that write is the disk's one asynchronous write, so that no batch can start. */
    bool blocks_batches;
    /* The high-water mark that is being written from `block` has this offset (LSN) and commit index. */
    uint64_t writing, writing_commit;
    uint8_t *block;
};

/* Notes that the log is durable below the offset @lsn. A high-water mark in the file `meta` will
 * record that within about 100 ms. */
void rguard__wal_high_water_raise(rguard_wal *w, uint64_t lsn);
/* Has a high-water mark follow within about 100 ms. Call it before the commit mark is raised. */
void rguard__wal_high_water_expect(rguard_wal *w);
/* Returns true while the file `meta` does not prove yet that the newest segment file has records,
 * so that the loss of that file would go unnoticed. No append in it is reported durable until this
 * is false. */
bool rguard__wal_high_water_is_urgent(const rguard_wal *w);
/* Starts to write a high-water mark in the background, if one is due and the disk's worker thread
 * is free. */
void rguard__wal_high_water_step(rguard_wal *w);
/* Returns the milliseconds until the next high-water mark is due, or -1 if none is. */
int rguard__wal_high_water_timeout_ms(const rguard_wal *w);
/* Synchronously records in the file `meta` how far the log is durable, unless it says so already. A
 * failure poisons the log. */
int rguard__wal_high_water_sync(rguard_wal *w);
/* Blocks until the background write of a high-water mark, if one is running, has ended. */
void rguard__wal_high_water_wait(rguard_wal *w);

#endif
