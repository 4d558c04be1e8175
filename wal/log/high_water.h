/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_LOG_HIGH_WATER_H
#define RGUARD_WAL_LOG_HIGH_WATER_H

/* The high-water mark records, outside the segments, how far the log is durable. */
#include "wal/log/segment.h"

/* The state of the writer of high-water marks. */
struct wal_high_water
{
    /* The LSN at the end of the last durable batch that has changed the log. */
    uint64_t wanted;
    /* The LSN up to which the file `meta` proves the log durable, by a mark or by its acked_lsn. */
    uint64_t durable;
    /* The time at which the next mark is written, if `wanted` is above `durable`. */
    uint64_t due_ms;
    uint32_t slot; /* The slot that is written next. The other one has the newest mark. */
    /* True while a mark is being written. `slot`, `block` and the open file then belong to the
     * worker thread. */
    bool running;
    /* The LSN of the mark that is being written from `block`. */
    uint64_t writing;
    uint8_t *block;
};

/* Notes that the log is durable up to @lsn. A mark will say so within about 100 ms. */
void rguard__wal_high_water_raise(rguard_wal *w, uint64_t lsn);
/* Returns true while the loss of the newest segment file would go unnoticed. No batch in that
 * segment is acknowledged until this is false. */
bool rguard__wal_high_water_is_urgent(const rguard_wal *w);
/* Starts to write a mark in the background, if one is due and the worker is free. */
void rguard__wal_high_water_step(rguard_wal *w);
/* Returns the milliseconds until the next mark is due, or -1 if none is. */
int rguard__wal_high_water_timeout_ms(const rguard_wal *w);
/* Synchronously records the end of the log in the file `meta`. A failure poisons the log. */
int rguard__wal_high_water_sync(rguard_wal *w);
/* Waits for a mark that is being written. */
void rguard__wal_high_water_wait(rguard_wal *w);

#endif
