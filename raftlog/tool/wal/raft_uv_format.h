/* SPDX-License-Identifier: Apache-2.0 */
/* The directory of raft_uv, as libraft 0.15, canonical 0.18 and cowsql 0.22 all write it. Little
 * endian, u64 unless it says otherwise. Nothing here touches a file.
 *
 *     metadata1, metadata2   format, version, term, vote     written in turn; no checksum
 *     <first>-<last>         format, batch...                a closed segment
 *     open-<counter>         format, batch..., zeros         nothing says where it begins
 *     batch                  crc of head u32, crc of data u32, head, data
 *     head                   n, n x {term, type u8, 3 unused, length u32: a multiple of 8}
 *     snapshot-<term>-<index>-<time>        the state: as it is, or one LZ4 frame
 *     snapshot-<term>-<index>-<time>.meta   format, crc of the rest, index and length of the
 *                                           configuration, configuration
 *
 * @source libraft: uv_segment.c, uv_metadata.c, uv_snapshot.c */
#ifndef RGUARD_RAFTLOG_MIGRATE_FORMAT_H
#define RGUARD_RAFTLOG_MIGRATE_FORMAT_H

#include "raftlog/libraft/libraft.h"

#define RUV_FORMAT         1u
#define RUV_WORD           8u
#define RUV_HEAD_BYTES     32u /* of a batch of one entry, and of a snapshot's .meta */
#define RUV_METADATA_BYTES 32u
#define RUV_LZ4_MAGIC      0x184d2204u
#define RUV_NAME_BYTES     80u

/* ---- names ----------------------------------------------------------------------------------- */

struct ruv_name
{
    enum ruv_kind { RUV_CLOSED, RUV_OPEN, RUV_SNAPSHOT, RUV_SNAPSHOT_META } kind;
    uint64_t term, first, last;
    uint64_t serial; /* counter, or time */
    char text[RUV_NAME_BYTES];
};

/* Fills in the text. */
struct ruv_name ruv_name(struct ruv_name name);
/* False: neither a segment nor a snapshot. */
bool ruv_name_parse(const char *text, struct ruv_name *out);
/* For qsort(): by kind, then oldest first. */
int ruv_name_compare(const void *a, const void *b);

/* ---- segments -------------------------------------------------------------------------------- */

/* Starts as the first two. */
struct ruv_cursor
{
    const uint8_t *bytes;
    size_t len;
    size_t end;                 /* of the valid batches so far */
    const uint8_t *head, *data; /* of the next entry in the last of them, ... */
    uint64_t left;              /* ... which has so many more */
};

/* The next entry, without an index. False: no valid batch begins at c->end. */
bool ruv_next(struct ruv_cursor *c, struct rguard_wal_record *out);
/* Then, if it is the last open segment that was written to: what the rest is. */
enum rguard_wal_verdict ruv_judge_tail(const struct ruv_cursor *c, const char **why);
bool ruv_is_zero(const uint8_t *bytes, size_t len);
bool ruv_can_hold(const struct rguard_wal_record *entry);
void ruv_put_head(uint8_t head[RUV_HEAD_BYTES], const struct rguard_wal_record *entry);

/* ---- small files: NULL, or what is wrong ----------------------------------------------------- */

const char *ruv_get_metadata(const struct raft_buffer files[2], uint64_t *term, uint64_t *vote);
void ruv_put_metadata(uint8_t file[RUV_METADATA_BYTES], uint64_t version, uint64_t term,
                      uint64_t vote);
const char *ruv_get_members(const struct raft_buffer *conf, struct raft_configuration *members);
/* Gives @s its configuration. */
const char *ruv_get_snapshot_meta(const struct raft_buffer *file, struct raft_snapshot *s);
void ruv_put_snapshot_meta(uint8_t head[RUV_HEAD_BYTES], uint64_t conf_index,
                           const struct raft_buffer *conf);

#endif
