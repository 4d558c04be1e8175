/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_LOG_SEGMENT_H
#define RGUARD_WAL_LOG_SEGMENT_H

/* A segment is one preallocated file of the log. */
#include "wal/disk/disk.h"
#include "wal/log/format.h"

/* A buffer of this size holds the file name of a segment. */
#define WAL_NAME_MAX 32

/* These bits name the copies of a segment's header, in its first and its last block. */
#define WAL_BAD_FIRST 1u
#define WAL_BAD_LAST  2u

/* A segment in memory. The first four fields are those of struct wal_segment_header. */
struct wal_segment
{
    uint64_t sequence, salt, first_lsn, bytes;
    /* The WAL_BAD_* bits of the header copies that were found damaged. */
    uint32_t bad_headers;
    /* The number of bytes that were missing from the end of the file when the log was opened. */
    uint32_t missing;
    /* The length of the fingerprint table, or 0 if the segment is not a reused one. */
    uint32_t fingerprint_bytes;
    /* The log offset (LSN) just past the segment's last batch, or 0 if it has none. */
    uint64_t end;
};

/* Writes the file name of segment @sequence to @name. */
void rguard__wal_segment_name(uint64_t sequence, char name[WAL_NAME_MAX]);
/* Returns the sequence number in the file name @name, or 0 if it is not the name of a segment. */
uint64_t rguard__wal_segment_parse(const char *name);
/* Opens the file of segment @sequence with the open(2) @flags. */
int rguard__wal_segment_open(struct rguard_disk *disk, uint64_t sequence, int flags,
                             struct rguard_file **out);
/* Removes the file of segment @sequence, without syncing the directory. */
int rguard__wal_segment_unlink(struct rguard_disk *disk, uint64_t sequence);
/* Returns the log offset (LSN, exclusive) at which the space for batches in segment @g ends. Its
 * fingerprint table, if it has one, and the copy of its header follow. */
uint64_t rguard__wal_segment_limit(const struct wal_segment *g);
/* Records that segment @g has a batch that ends at the log offset (LSN) @end. */
static inline void segment_reaches(struct wal_segment *g, uint64_t end)
{
    g->end = end > g->end ? end : g->end;
}
/* Fills @block with the header of segment @g in the log that @meta belongs to. */
void rguard__wal_segment_header(const struct wal_meta *meta, const struct wal_segment *g,
                                uint8_t *block);
/* Durably zeroes segment @g from @lsn to the end of its space for batches. */
int rguard__wal_segment_wipe(struct rguard_disk *disk, const struct wal_segment *g, uint64_t lsn);

/* A growing array of segments. */
struct wal_segments
{
    /* The segments in ascending order. In an open log the last one is being written. */
    struct wal_segment *v;
    size_t n, capacity;
};

/* Allocates space for one more segment, so that the next push cannot fail. */
int rguard__wal_segments_reserve(struct wal_segments *s);
/* Appends a copy of @segment. Returns 0 or -ENOMEM. */
int rguard__wal_segments_push(struct wal_segments *s, const struct wal_segment *segment);
/* Returns the segment that contains @lsn, or NULL. */
const struct wal_segment *rguard__wal_segments_find(const struct wal_segments *s, uint64_t lsn);

#endif
