/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_LOG_SEGMENT_REUSE_H
#define RGUARD_WAL_LOG_SEGMENT_REUSE_H

/* An old segment file is reused without being zeroed, if the log knows what it holds. */
#include "wal/log/segment.h"

/* The fingerprints of what this process has written to one segment file. */
struct wal_fingerprints
{
    struct wal_fingerprints *next;
    /* The number of the segment that the file holds, or held last. */
    uint64_t sequence;
    /* One fingerprint for each sector of the file, in whole blocks, as they are stored on disk. */
    uint32_t *table;
};

/* The fingerprints of the files whose contents are known, in ascending order of their numbers. */
struct wal_fingerprint_list
{
    struct wal_fingerprints *oldest, *newest;
};

/* Returns the fingerprints of a zeroed file of @bytes. Returns NULL if memory is short, or if such
 * a file is too small to give space to a fingerprint table. */
struct wal_fingerprints *rguard__wal_fingerprints_new(uint64_t bytes);
/* Frees @p, which may be NULL. */
void rguard__wal_fingerprints_free(struct wal_fingerprints *p);
/* Adds @p, which may be NULL, to the list as the fingerprints of the new segment @sequence. */
void rguard__wal_fingerprints_add(rguard_wal *w, struct wal_fingerprints *p, uint64_t sequence);
/* Takes the fingerprints of the batch in flight. */
void rguard__wal_fingerprints_update(rguard_wal *w);
/* Forgets the fingerprints of the segments below @sequence, which are then zeroed before reuse. */
void rguard__wal_fingerprints_forget(rguard_wal *w, uint64_t sequence);
/* Removes the fingerprints of segment @sequence from the list, and returns them or NULL. Those of
 * older segments are forgotten. */
struct wal_fingerprints *rguard__wal_fingerprints_take(rguard_wal *w, uint64_t sequence);

/* Turns @g into a segment of version 2, if it is a reused one: its stale sectors and its
 * fingerprint table are zeroed. No write to it may be in flight. */
int rguard__wal_segment_zero_stale(rguard_wal *w, struct wal_segment *g);

#endif
