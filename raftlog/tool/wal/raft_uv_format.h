/* SPDX-License-Identifier: Apache-2.0 */
/* These functions encode and decode the files of raft_uv, which libraft 0.15, canonical 0.18 and
 * cowsql 0.22 all write alike. They work on memory and never touch a file. Numbers are
 * little-endian, and u64 unless noted.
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
#ifndef RGUARD_WAL_TOOL_RAFT_UV_FORMAT_H
#define RGUARD_WAL_TOOL_RAFT_UV_FORMAT_H

#include "raftlog/libraft/libraft.h"

/* Segments and metadata files begin with this format number. */
#define RUV_FORMAT 1u
/* The length of every entry is a multiple of this many bytes. */
#define RUV_WORD 8u
/* A write batch with one entry has a header of this many bytes, and so has a snapshot's .meta
 * file. */
#define RUV_HEAD_BYTES 32u
/* The files metadata1 and metadata2 have this size. */
#define RUV_METADATA_BYTES 32u
/* raft_uv takes a snapshot for compressed if it begins with this number. */
#define RUV_LZ4_MAGIC 0x184d2204u
/* The name of any segment or snapshot fits into this many bytes. */
#define RUV_NAME_BYTES 80u

/* ---- names ----------------------------------------------------------------------------------- */

/* A ruv_name is the name of a segment or snapshot file, both parsed and as text. */
struct ruv_name
{
    enum ruv_kind { RUV_CLOSED, RUV_OPEN, RUV_SNAPSHOT, RUV_SNAPSHOT_META } kind;
    /* A closed segment has @first and @last. A snapshot has @term, and its index in @last. */
    uint64_t term, first, last;
    /* This is the counter of an open segment, or the timestamp of a snapshot. */
    uint64_t serial;
    char text[RUV_NAME_BYTES];
};

/* Returns @name with its text made from its other fields. */
struct ruv_name ruv_name(struct ruv_name name);

/* Parses a file name. Returns false if it is that of neither a segment nor a snapshot. */
bool ruv_name_parse(const char *text, struct ruv_name *out);

/* Compares two ruv_name structs for qsort(): by kind, and within a kind oldest first. */
int ruv_name_compare(const void *a, const void *b);

/* ---- segments -------------------------------------------------------------------------------- */

/* A cursor walks through the entries of a segment in memory. To begin, set only @bytes and @len. */
struct ruv_cursor
{
    const uint8_t *bytes;
    size_t len;
    /* This is the offset at which the valid write batches found so far end. */
    size_t end;
    /* These point to the header row and the data of the next entry in the current batch. */
    const uint8_t *head, *data;
    /* The current batch has this many more entries. */
    uint64_t left;
};

/* Stores the next entry in @out, without an index. Returns false if no valid batch begins at
 * @c->end. */
bool ruv_next(struct ruv_cursor *c, struct rguard_wal_record *out);

/* Says whether the bytes after @c->end are a clean end, a torn write or damage. Call it once
 * ruv_next() has returned false. It assumes that this is the last open segment that was written to.
 * Sets @why unless the verdict is a clean end. */
enum rguard_wal_verdict ruv_judge_tail(const struct ruv_cursor *c, const char **why);

/* Returns true if all @len bytes are zero. */
bool ruv_is_zero(const uint8_t *bytes, size_t len);

/* Returns true if raft_uv can store an entry of this term, type and length. */
bool ruv_can_hold(const struct rguard_wal_record *entry);

/* Writes the header of a write batch whose only entry is @entry. */
void ruv_put_head(uint8_t head[RUV_HEAD_BYTES], const struct rguard_wal_record *entry);

/* ---- small files; each ruv_get function returns NULL, or what is wrong ----------------------- */

/* Decodes the current term and vote from the contents of metadata1 and metadata2. */
const char *ruv_get_metadata(const struct raft_buffer files[2], uint64_t *term, uint64_t *vote);

/* Encodes a metadata file. Odd versions belong in metadata1, even ones in metadata2. */
void ruv_put_metadata(uint8_t file[RUV_METADATA_BYTES], uint64_t version, uint64_t term,
                      uint64_t vote);

/* Decodes a configuration into @members, which the caller closes. */
const char *ruv_get_members(const struct raft_buffer *conf, struct raft_configuration *members);

/* Decodes a snapshot's .meta file into the configuration of @s and its index. */
const char *ruv_get_snapshot_meta(const struct raft_buffer *file, struct raft_snapshot *s);

/* Writes the header that precedes the encoded configuration @conf in a snapshot's .meta file. */
void ruv_put_snapshot_meta(uint8_t head[RUV_HEAD_BYTES], uint64_t conf_index,
                           const struct raft_buffer *conf);

#endif
