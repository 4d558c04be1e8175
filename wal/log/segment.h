/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_LOG_SEGMENT_H
#define RGUARD_WAL_LOG_SEGMENT_H

/* A segment is one file of the log. */
#include "wal/disk/disk.h"
#include "wal/log/format.h"

#define WAL_NAME_MAX 32

#define WAL_BAD_FIRST 1u
#define WAL_BAD_LAST  2u

struct wal_segment
{
    uint64_t sequence, salt, first_lsn, bytes;
    uint32_t bad_headers; /* WAL_BAD_*: copies that were found damaged */
    uint32_t missing;     /* The bytes that recovery has found cut off the end of the file. */
};

void rguard__wal_segment_name(uint64_t sequence, char name[WAL_NAME_MAX]);
/* The sequence; 0: not a segment's name. */
uint64_t rguard__wal_segment_parse(const char *name);
int rguard__wal_segment_open(struct rguard_disk *disk, uint64_t sequence, int flags,
                             struct rguard_file **out);
int rguard__wal_segment_unlink(struct rguard_disk *disk, uint64_t sequence);
/* The LSN at which the room for batches ends. */
uint64_t rguard__wal_segment_limit(const struct wal_segment *g);
/* Fills @block with the header that @g has in the log of @meta. */
void rguard__wal_segment_header(const struct wal_meta *meta, const struct wal_segment *g,
                                uint8_t *block);
/* Writes zeros from @lsn up to the limit, durably. */
int rguard__wal_segment_wipe(struct rguard_disk *disk, const struct wal_segment *g, uint64_t lsn);

struct wal_segments
{
    struct wal_segment *v; /* ascending; the last one is being written */
    size_t n, capacity;
};

/* So that the next push cannot fail. */
int rguard__wal_segments_reserve(struct wal_segments *s);
int rguard__wal_segments_push(struct wal_segments *s, const struct wal_segment *segment);
/* The one in which @lsn lies, or NULL. */
const struct wal_segment *rguard__wal_segments_find(const struct wal_segments *s, uint64_t lsn);

#endif
