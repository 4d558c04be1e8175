/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_LOG_HIGH_WATER_H
#define RGUARD_WAL_LOG_HIGH_WATER_H

/* The high-water mark records, outside the segments, how far the log is durable. */
#include "wal/log/segment.h"

struct wal_high_water
{
    uint64_t wanted;  /* The LSN behind the last durable batch that has changed the log. */
    uint64_t durable; /* The LSN that the file `meta` proves, by a mark or by a generation. */
    uint64_t due_ms;  /* When the next mark is written, if `wanted` is above `durable`. */
    uint32_t slot;    /* The slot that is written next. The other one has the newest mark. */
    bool running;     /* While this is set, `slot`, `block` and the open file are the helper's. */
    uint64_t writing; /* The LSN in `block`. */
    uint8_t *block;
};

/* Notes that the log is durable up to @lsn. A mark will say so within about 100 ms. */
void rguard__wal_high_water_raise(rguard_wal *w, uint64_t lsn);
/* True while the newest segment could vanish unnoticed. Nothing in it is acknowledged then. */
bool rguard__wal_high_water_is_urgent(const rguard_wal *w);
/* Starts to write a mark in the background, if one is due and the helper is free. */
void rguard__wal_high_water_turn(rguard_wal *w);
/* Returns the milliseconds until the next turn has something to do, or -1. */
int rguard__wal_high_water_timeout_ms(const rguard_wal *w);
/* Makes the mark reach the end of the log while the caller waits. A failure poisons the log. */
int rguard__wal_high_water_sync(rguard_wal *w);
/* Waits for a mark that is being written. */
void rguard__wal_high_water_wait(rguard_wal *w);

#endif
