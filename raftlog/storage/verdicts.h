/* SPDX-License-Identifier: Apache-2.0 */
/* A replica keeps one record for each of its snapshots about which it has found something out. The record
 * holds verdicts, and the table in verdicts.c says what each of them allows. A snapshot without a record may
 * be loaded, sent and backed up. The index 0 stands for the empty state.
 *
 * What a verdict forbids holds for the newer snapshots too, since those stem from the same state, or were tried before.
 * So a verdict that is given again moves to the other snapshot, and there are never more records than verdicts.
 *
 * These functions do no I/O. snapshot_marks.c keeps the verdicts that outlast the process. */
#ifndef RGUARD_RAFTLOG_STORAGE_VERDICTS_H
#define RGUARD_RAFTLOG_STORAGE_VERDICTS_H

#include <stdint.h>

enum rguard_snapshot_verdict {
    /* Nothing is known against the snapshot. This verdict is never recorded. */
    RGUARD_SNAP_SOUND,
    /* All its data was verified when it was chosen for the next load. */
    RGUARD_SNAP_VERIFIED,
    /* Its last load has met a read error for the first time, which may be transient. */
    RGUARD_SNAP_READ_ERROR,
    /* Nobody has confirmed its digest. */
    RGUARD_SNAP_WITHHELD,
    /* It may hold the error of a state that is being rebuilt, so an older one is loaded first. */
    RGUARD_SNAP_DOUBTED,
    /* A checksum has failed, or it cannot be read. This is the only verdict that rests on evidence. */
    RGUARD_SNAP_DAMAGED,
    /* Its load has given another digest than it records. */
    RGUARD_SNAP_MISMATCHED,
    /* The engine has returned an error for it. */
    RGUARD_SNAP_REFUSED,
    /* Its load has crashed, and so has the load before. */
    RGUARD_SNAP_CRASHED,
    /* The engine does not know its format. That blames nobody, and no further try would help. */
    RGUARD_SNAP_UNSUPPORTED,
    /* The snapshot is not loaded, because the engine has twice found its files damaged. A peer's is tried first. */
    RGUARD_SNAP_DISTRUSTED,
    /* The search for a state has passed over it. */
    RGUARD_SNAP_SKIPPED,
    RGUARD_SNAP_VERDICTS
};

enum rguard_snapshot_use {
    RGUARD_USE_LOAD = 1 << 0,
    RGUARD_USE_SEND = 1 << 1,
    RGUARD_USE_BACKUP = 1 << 2,
    /* A backup takes the snapshot if the log does not reach back to a better one. */
    RGUARD_USE_LAST_BACKUP = 1 << 3,
    /* The snapshot is deleted ahead of the older ones, once a newer one is stored. */
    RGUARD_USE_DELETE = 1 << 4
};

struct rguard_snapshot_records
{
    struct rguard_snapshot_record
    {
        uint64_t index;
        unsigned verdicts; /* This has one bit for each verdict, and is 0 in a free record. */
    } each[RGUARD_SNAP_VERDICTS];
};

/* Tells whether the verdict @v allows @use. */
bool rguard__snap_allows(enum rguard_snapshot_verdict v, enum rguard_snapshot_use use);

/* Gives the snapshot at @index the verdict @v. */
void rguard__snap_judge(struct rguard_snapshot_records *r, uint64_t index,
                        enum rguard_snapshot_verdict v);
/* Does the same after a load that has ended with @error. The first -EIO in a row gives
 * RGUARD_SNAP_READ_ERROR instead. */
void rguard__snap_judge_load(struct rguard_snapshot_records *r, uint64_t index,
                             enum rguard_snapshot_verdict v, int error);
/* Withdraws the verdict @v. */
void rguard__snap_forget(struct rguard_snapshot_records *r, enum rguard_snapshot_verdict v);
/* Withdraws all verdicts that forbid a load. */
void rguard__snap_forget_loads(struct rguard_snapshot_records *r);
/* Does the same for another round of loads, but keeps RGUARD_SNAP_UNSUPPORTED. */
void rguard__snap_retry_loads(struct rguard_snapshot_records *r);

/* Tells whether any snapshot, or the empty state, has the verdict @v. */
bool rguard__snap_any(const struct rguard_snapshot_records *r, enum rguard_snapshot_verdict v);
/* Returns the index of the snapshot with the verdict @v, or 0. */
uint64_t rguard__snap_with(const struct rguard_snapshot_records *r, enum rguard_snapshot_verdict v);
/* Tells whether all verdicts that reach the snapshot at @index allow @use. */
bool rguard__snap_may(const struct rguard_snapshot_records *r, uint64_t index,
                      enum rguard_snapshot_use use);
/* Returns the lowest index at which a verdict forbids @use, or UINT64_MAX. */
uint64_t rguard__snap_limit(const struct rguard_snapshot_records *r, enum rguard_snapshot_use use);
/* Returns the index from which on the snapshots allow RGUARD_USE_DELETE, or 0 if none does. */
uint64_t rguard__snap_deletable(const struct rguard_snapshot_records *r);
/* Tells whether another load follows the failed one of the snapshot at @index: a second try, or that of an
 * older snapshot. None follows an error that any snapshot would meet, such as a lack of memory. */
bool rguard__snap_search_goes_on(const struct rguard_snapshot_records *r, uint64_t index);

#endif
