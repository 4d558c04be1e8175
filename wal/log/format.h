/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_LOG_FORMAT_H
#define RGUARD_WAL_LOG_FORMAT_H

#include <stddef.h>
#include <stdint.h>

#include <raftguard/wal.h>

#include "wal/log/commit_mark.h"

/* The on-disk format of the log, version 2. It is little endian, in blocks of 4096 bytes.
 *
 *     directory   lock  meta  00000000000000000001.wal  00000000000000000002.wal  ...
 *
 *     segment     +--------+-----------+-------+-----------------+-- - - ------+--------+
 *                 | header |  batch    | batch |  batch          |  zeros      | header |
 *                 +--------+-----------+-------+-----------------+-- - - ------+--------+
 *                 block 0   block 1...           whole blocks                   last block
 *
 *     reused      +--------+-----------+-------+-- - - ---------+--------------+--------+
 *     segment     | header |  batch    | batch |  stale sectors | fingerprints | header |
 *                 +--------+-----------+-------+-- - - ---------+--------------+--------+
 *                                                                4 B x sectors
 *
 *     batch       +--------+---------------+----------------+----------------+----------+-------+
 *                 | header | predecessor's | CRC per sector | record table   | payloads | zeros |
 *                 | 256 B  | header, 256 B | 4 B x sectors  | 32 B x records | 8-aligned|       |
 *                 +--------+---------------+----------------+----------------+----------+-------+
 *                 header_crc  its own CRC     sectors_crc      table_crc       payload_crc to 4096
 *
 * A log sequence number (LSN) is a byte address in the log: LSN = segment.first_lsn + offset in the
 * segment's file, and the next segment starts where this one ends. Both are known before a segment
 * is used, so no append changes the segment header. Its second copy is written first.
 *
 * A reused segment is an old file that has not been zeroed. Its fingerprint table says what each
 * sector held when the file became this segment, and a sector that still matches is stale. A sector
 * is blank if it is zero or stale, and recovery treats all blank sectors alike. The header of a
 * reused segment has version 3. A clean close zeroes the stale
 * sectors and the table, and gives the header version 2.
 *
 * A batch is valid if and only if
 *   - header_crc is the CRC32C of the header, seeded with (UUID, segment, salt, LSN) of the
 *     position where it was found. A block of another offset, file, use of the file or log fails
 *     here; the same check with the seed of its own fields then tells it from garbage;
 *   - its length lies inside the segment and is exactly what its records need;
 *   - sectors_crc, table_crc and payload_crc match, with the same seed, and so does payload_hash
 *     unless it is 0;
 *   - the copy of the predecessor's header is zero (not known) or good, and the one that it names;
 *   - its table describes first_index..last_index without a gap and with terms that never decrease.
 * The zeros after the payload are not part of validity: bad padding is a warning.
 *
 * A valid batch belongs to the log if and only if prev_lsn and prev_header_crc are those of the
 * valid batch before it (or those that it stands in for), and it starts where that one ends or at
 * the start of the next segment. Blocks are written once: while a segment is in use, what lies
 * after the last batch is blank.
 *
 * acked_lsn is the LSN below which every completion callback had returned when the batch was built.
 * There is one write in flight, so a valid batch also proves that its predecessor was complete; and
 * because it holds the predecessor's header, a repair of the predecessor can be verified: that
 * header has the CRCs of table and payload.
 *
 * A stand-in batch (WAL_STANDS_IN) was written by a repair into a damaged extent whose own batches
 * could not be restored byte for byte. It fills the whole extent, its table may have fewer records
 * than first_index..last_index (the others had been truncated or compacted), and its successor
 * names (stands_lsn, stands_crc) as its predecessor.
 *
 * Other versions keep the offsets and the meaning of magic, version and CRC in all three headers,
 * so that a program can tell "of another release" from "damaged".
 *
 * Metadata has version 2 until it holds member state (struct rguard_wal_member), and 3 from then
 * on. That of a shared log has version 4 once the groups' records may hold commit marks. */

static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "the format is the host's byte order");

#define WAL_VERSION     2u
#define WAL_META_MEMBER 3u /* Metadata that holds member state has this version. */
#define WAL_META_GROUPS 4u /* Metadata with `groups_mark_commits` has this version. */
#define WAL_REUSED      3u /* The header of a reused segment has this version. */
#define WAL_BLOCK       4096u
#define WAL_SECTOR      512u
#define WAL_UUID        16u
/* The first batch of a segment is at this byte offset in its file. */
#define WAL_FIRST_BATCH WAL_BLOCK
/* The two copies of a segment's header take this many bytes. */
#define WAL_OVERHEAD (2u * WAL_BLOCK)
/* A batch's header and the copy of its predecessor's fill one sector, so they are written
 * atomically. */
#define WAL_BATCH_HEAD 512u

#define WAL_SEGMENT_MAGIC 0x4745534c41574752ULL /* "RGWALSEG" */
#define WAL_BATCH_MAGIC   0x5441424c41574752ULL /* "RGWALBAT" */
#define WAL_HIGH_MAGIC    0x4749484c41574752ULL /* "RGWALHIG" */
#define WAL_META_MAGIC    0x54454d4c41574752ULL /* "RGWALMET" */

#define WAL_SEGMENT_MIN (WAL_OVERHEAD + WAL_BLOCK)
#define WAL_SEGMENT_MAX (1024ULL * 1024 * 1024)
/* The option max_record_bytes may be at most this. */
#define WAL_RECORD_MAX (256ULL * 1024 * 1024)

/* The header of a segment file, which is stored in both its first and its last block. */
struct wal_segment_header
{
    uint64_t magic;
    uint32_t version;
    /* The CRC32C of these 512 bytes, computed with this field 0. */
    uint32_t crc;
    uint32_t block_size;
    /* The length of the fingerprint table, which ends where the last block begins. It is 0 unless
     * the segment is a reused one. */
    uint32_t fingerprint_bytes;
    uint8_t uuid[WAL_UUID];
    uint64_t node_id;
    /* The number of the segment, counted from 1. It is also the file's name. */
    uint64_t sequence;
    /* A random number that is new each time a file is created or recycled, so that old batches in
     * it fail their CRCs. */
    uint64_t salt;
    /* The byte offset in the whole log (LSN) at which this file begins. */
    uint64_t first_lsn;
    /* The size of the file in bytes. */
    uint64_t bytes;
    uint8_t reserved[432];
};

enum wal_batch_type {
    /* A DATA batch holds records. */
    WAL_DATA = 1,
    /* A MARK batch has no records. An idle log writes one, whose acked_lsn proves that the batch
     * before it was reported durable. */
    WAL_MARK,
    /* A CLOSE batch is empty, and is the last batch after a clean close. */
    WAL_CLOSE,
    /* A TRUNC batch removes the records from its header's arg_index on, inclusive. */
    WAL_TRUNC,
    /* A RESET batch removes all records. The log continues after a snapshot whose index and term
     * are the header's arg_index and arg_term. */
    WAL_RESET,
    WAL_TYPE_MAX
};

/* This bit of a batch's `flags` marks a stand-in batch: one that a repair wrote in place of damaged
 * batches that it could not restore byte for byte. */
#define WAL_STANDS_IN 1u

/* The header of a batch, which is the unit of one durable write. */
struct wal_batch_header
{
    uint64_t magic;
    uint32_t version;
    /* The seeded CRC32C of these 256 bytes, computed with this field 0. */
    uint32_t header_crc;
    uint32_t type;
    uint32_t n_records;
    /* The length of the batch in bytes, with header and padding. It is a multiple of the block
     * size. */
    uint32_t length;
    uint32_t payload_length;
    uint32_t sectors_crc;
    uint32_t table_crc;
    uint32_t payload_crc;
    uint32_t flags;
    uint8_t uuid[WAL_UUID];
    uint64_t segment;
    uint64_t salt;
    uint64_t lsn;
    /* Every log byte below this offset (LSN) had been reported durable when the batch was built. */
    uint64_t acked_lsn;
    /* The indexes of the first and last record of a DATA batch. Both are 0 in other batches. */
    uint64_t first_index, last_index;
    uint64_t first_term, last_term;
    /* In a TRUNC batch, arg_index is the first record to remove. In a RESET batch, these are the
     * index and term of the snapshot after which the log continues. */
    uint64_t arg_index, arg_term;
    /* The LSN of the preceding batch, or 0 in the first batch of the log. */
    uint64_t prev_lsn;
    uint32_t prev_header_crc;
    /* If a repair wrote this batch in place of others (WAL_STANDS_IN), these are the header_crc and
     * the LSN of the last one that it replaces, by which the next batch still names its
     * predecessor. Otherwise both are 0. */
    uint32_t stands_crc;
    uint64_t stands_lsn;
    /* The last index of the log once this batch has been applied to it. */
    uint64_t tail_index;
    /* The LSN of the newest TRUNC or RESET batch before this one, or 0 if there is none. */
    uint64_t cut_lsn;
    /* The generation (write count) of the file `meta` when the batch was built. If that file has an
     * older one, it has lost a write. */
    uint64_t meta_generation;
    /* An odd hash of the payload if the batch was written over stale sectors, and otherwise 0. Data
     * that ends in its own CRC32C has the same CRC32C as all other such data of its length, so no
     * CRC tells it from the stale data that a torn write leaves in its place. */
    uint64_t payload_hash;
    uint8_t reserved[56];
};

/* Returns false for MARK and CLOSE batches, whose loss makes no difference to the records. */
static inline bool changes_the_log(const struct wal_batch_header *h)
{
    return h->type != WAL_MARK && h->type != WAL_CLOSE;
}

/* One row of a batch's record table describes one record. */
struct wal_table_row
{
    uint64_t index;
    uint64_t term;
    uint32_t type;
    uint32_t len;
    /* The CRC32C of the data. It is not seeded, so that every node has the same value. */
    uint32_t crc;
    /* The offset of the data from the start of the batch. */
    uint32_t offset;
};

/* The metadata: term, vote and the bounds of the log. The file `meta` has four slots for it, each
 * in its own block. Generation g is written to slots 2g % 4 and (2g + 1) % 4, by two durable
 * writes. */
struct wal_meta
{
    uint64_t magic;
    uint32_t version;
    /* The CRC32C of these 512 bytes, seeded with the slot number and computed with this field 0. */
    uint32_t crc;
    uint32_t slot;
    /* The clean flag is 1 from a clean close, when a CLOSE batch ends the log, until the next batch
     * is about to be written. */
    uint32_t clean;
    uint8_t uuid[WAL_UUID];
    uint64_t node_id;
    uint64_t generation;
    uint64_t term;
    uint64_t vote;
    /* Every log byte below this offset (LSN) was durable when this metadata was written. */
    uint64_t acked_lsn;
    /* The number of the first segment file that is needed. Lower ones are left over from
     * compaction. */
    uint64_t first_segment;
    /* The records up to and including base_index have been compacted away. base_term is the term of
     * that record, and base_lsn the byte offset at which the log ended at that time. */
    uint64_t base_index;
    uint64_t base_term;
    uint64_t base_lsn;
    /* In version 3 of the metadata, these store the fields of the same names in struct
     * rguard_wal_member (wal.h). */
    uint64_t cluster, former, returning, company, proposed;
    /* This is zeroed in a file from before 0.10. In memory it may be ahead of the file. */
    struct rguard_commit_mark commit;
    /* This is 1 in a shared log whose STATE records may hold commit marks (shared/shared.h). */
    uint64_t groups_mark_commits;
    uint8_t reserved[320];
};

#define WAL_META_SLOTS 4u
#define WAL_META_BYTES (WAL_META_SLOTS * WAL_BLOCK)

/* A high-water mark says how far the log was durable (high_water.c). Marks are written alternately
 * to two blocks after the slots of the file `meta`. A file from before 0.3
 * lacks them. */
struct wal_high_water_mark
{
    uint64_t magic;
    uint32_t version;
    /* The CRC32C of these 512 bytes, computed with this field 0. */
    uint32_t crc;
    uint8_t uuid[WAL_UUID];
    /* The high-water mark is valid only while the newest metadata has this generation. */
    uint64_t generation;
    uint64_t lsn; /* Every log byte below this offset (LSN) was durable. */
    /* The commit mark had come this far. These fields are 0 in a file from before 0.10. */
    uint64_t commit_index, commit_term, commit_leader;
    uint8_t reserved[440];
};

#define WAL_HIGH_WATER_SLOTS 2u
#define WAL_HIGH_WATER_BYTES (WAL_HIGH_WATER_SLOTS * WAL_BLOCK)
#define WAL_META_FILE_BYTES  (WAL_META_BYTES + WAL_HIGH_WATER_BYTES)

/* Asserts the offset of a field on disk at compile time. */
#define WAL_AT(type, member, at) \
    static_assert(offsetof(struct type, member) == (at), #type "." #member)
WAL_AT(wal_segment_header, magic, 0);
WAL_AT(wal_segment_header, version, 8);
WAL_AT(wal_segment_header, crc, 12);
WAL_AT(wal_segment_header, block_size, 16);
WAL_AT(wal_segment_header, fingerprint_bytes, 20);
WAL_AT(wal_segment_header, uuid, 24);
WAL_AT(wal_segment_header, node_id, 40);
WAL_AT(wal_segment_header, sequence, 48);
WAL_AT(wal_segment_header, salt, 56);
WAL_AT(wal_segment_header, first_lsn, 64);
WAL_AT(wal_segment_header, bytes, 72);
WAL_AT(wal_segment_header, reserved, 80);
static_assert(sizeof(struct wal_segment_header) == 512, "segment header is one sector");
WAL_AT(wal_batch_header, magic, 0);
WAL_AT(wal_batch_header, version, 8);
WAL_AT(wal_batch_header, header_crc, 12);
WAL_AT(wal_batch_header, type, 16);
WAL_AT(wal_batch_header, n_records, 20);
WAL_AT(wal_batch_header, length, 24);
WAL_AT(wal_batch_header, payload_length, 28);
WAL_AT(wal_batch_header, sectors_crc, 32);
WAL_AT(wal_batch_header, table_crc, 36);
WAL_AT(wal_batch_header, payload_crc, 40);
WAL_AT(wal_batch_header, flags, 44);
WAL_AT(wal_batch_header, uuid, 48);
WAL_AT(wal_batch_header, segment, 64);
WAL_AT(wal_batch_header, salt, 72);
WAL_AT(wal_batch_header, lsn, 80);
WAL_AT(wal_batch_header, acked_lsn, 88);
WAL_AT(wal_batch_header, first_index, 96);
WAL_AT(wal_batch_header, last_index, 104);
WAL_AT(wal_batch_header, first_term, 112);
WAL_AT(wal_batch_header, last_term, 120);
WAL_AT(wal_batch_header, arg_index, 128);
WAL_AT(wal_batch_header, arg_term, 136);
WAL_AT(wal_batch_header, prev_lsn, 144);
WAL_AT(wal_batch_header, prev_header_crc, 152);
WAL_AT(wal_batch_header, stands_crc, 156);
WAL_AT(wal_batch_header, stands_lsn, 160);
WAL_AT(wal_batch_header, tail_index, 168);
WAL_AT(wal_batch_header, cut_lsn, 176);
WAL_AT(wal_batch_header, meta_generation, 184);
WAL_AT(wal_batch_header, payload_hash, 192);
WAL_AT(wal_batch_header, reserved, 200);
static_assert(sizeof(struct wal_batch_header) == 256, "batch header");
WAL_AT(wal_table_row, index, 0);
WAL_AT(wal_table_row, term, 8);
WAL_AT(wal_table_row, type, 16);
WAL_AT(wal_table_row, len, 20);
WAL_AT(wal_table_row, crc, 24);
WAL_AT(wal_table_row, offset, 28);
static_assert(sizeof(struct wal_table_row) == 32, "table row");
WAL_AT(wal_meta, magic, 0);
WAL_AT(wal_meta, version, 8);
WAL_AT(wal_meta, crc, 12);
WAL_AT(wal_meta, slot, 16);
WAL_AT(wal_meta, clean, 20);
WAL_AT(wal_meta, uuid, 24);
WAL_AT(wal_meta, node_id, 40);
WAL_AT(wal_meta, generation, 48);
WAL_AT(wal_meta, term, 56);
WAL_AT(wal_meta, vote, 64);
WAL_AT(wal_meta, acked_lsn, 72);
WAL_AT(wal_meta, first_segment, 80);
WAL_AT(wal_meta, base_index, 88);
WAL_AT(wal_meta, base_term, 96);
WAL_AT(wal_meta, base_lsn, 104);
WAL_AT(wal_meta, cluster, 112);
WAL_AT(wal_meta, former, 120);
WAL_AT(wal_meta, returning, 128);
WAL_AT(wal_meta, company, 136);
WAL_AT(wal_meta, proposed, 144);
WAL_AT(wal_meta, commit, 152);
WAL_AT(wal_meta, groups_mark_commits, 184);
WAL_AT(wal_meta, reserved, 192);
static_assert(sizeof(struct wal_meta) == 512, "a slot's contents are one sector");
WAL_AT(wal_high_water_mark, magic, 0);
WAL_AT(wal_high_water_mark, version, 8);
WAL_AT(wal_high_water_mark, crc, 12);
WAL_AT(wal_high_water_mark, uuid, 16);
WAL_AT(wal_high_water_mark, generation, 32);
WAL_AT(wal_high_water_mark, lsn, 40);
WAL_AT(wal_high_water_mark, commit_index, 48);
WAL_AT(wal_high_water_mark, commit_term, 56);
WAL_AT(wal_high_water_mark, commit_leader, 64);
WAL_AT(wal_high_water_mark, reserved, 72);
static_assert(sizeof(struct wal_high_water_mark) == 512, "a high-water mark is one sector");

/* The result of checking a header: good, all zeros, good but of another format version, or
 * damaged. */
enum wal_header_state { WAL_HEADER_OK, WAL_HEADER_ZERO, WAL_HEADER_OTHER, WAL_HEADER_BAD };

/* What rguard__wal_batch_check() has found at a position of the log. */
enum wal_found {
    /* The batch is valid. */
    WAL_VALID,
    /* The header is good, so length and identity are known, but the rest of the batch is
     * damaged. */
    WAL_BODY_BAD,
    /* The first sector is all zeros. */
    WAL_NOTHING,
    /* The header is good, but belongs to another position, an earlier use of the file, or another
     * log. */
    WAL_MISPLACED,
    /* The header is good, but has another format version. */
    WAL_OTHER,
    /* The bytes are neither zeros nor a usable header. */
    WAL_GARBAGE
};

/* The position at which a batch is, or is going to be. It seeds the batch's CRCs. */
struct wal_batch_pos
{
    const uint8_t *uuid;
    uint64_t segment;
    uint64_t salt;
    uint64_t lsn;
    /* The number of bytes from this position to the end of the segment's space for batches. */
    uint64_t space;
};

/* The state of one 512-byte sector of a batch whose header is good. It is GOOD if it matches its
 * CRC, UNKNOWN if that CRC is lost, BLANK if it is damaged and zero or stale (as after a torn
 * write), and ROTTEN if it is damaged otherwise. */
enum wal_sector { WAL_SECTOR_GOOD, WAL_SECTOR_UNKNOWN, WAL_SECTOR_BLANK, WAL_SECTOR_ROTTEN };

/* Returns the seed for the CRCs of a batch at @pos. */
uint32_t rguard__wal_seed(const struct wal_batch_pos *pos);
/* Returns true if all @len bytes are zero. */
bool rguard__wal_is_zero(const void *data, size_t len);

/* Returns the fingerprint of the 512 bytes at @sector: their CRC32C without the initial and the
 * final inversion, so that zeros have the fingerprint 0. */
uint32_t rguard__wal_fingerprint(const uint8_t *sector);
/* Returns the length of the fingerprint table in a reused segment of @segment_bytes. */
uint32_t rguard__wal_fingerprint_bytes(uint64_t segment_bytes);
/* Returns true if sector @i of @buf is zero, or stale by @fingerprints[@i]. @fingerprints is NULL
 * in a segment that is not a reused one. */
bool rguard__wal_is_blank(const uint8_t *buf, const uint32_t *fingerprints, size_t i);

/* Fills in the magic, version, block size and CRC of a segment header. */
void rguard__wal_segment_seal(struct wal_segment_header *h);
/* Copies the segment header in @block to @out, and checks it. */
enum wal_header_state rguard__wal_segment_check(const void *block, struct wal_segment_header *out);

/* Fills in the magic, version and CRC of a metadata slot. */
void rguard__wal_meta_seal(struct wal_meta *m);
/* Copies the metadata in @block to @out, and checks that it is good and belongs in @slot. */
enum wal_header_state rguard__wal_meta_check(const void *block, uint32_t slot,
                                             struct wal_meta *out);

/* Fills @block with a high-water mark at @lsn, for the generation and the commit mark of @meta. */
void rguard__wal_high_water_encode(uint8_t *block, const struct wal_meta *meta, uint64_t lsn);
/* Sets *@out to the high-water mark in @block, or zeroes it if that has none for the generation of
 * @meta. Returns false if the block is damaged. */
bool rguard__wal_high_water_decode(const uint8_t *block, const struct wal_meta *meta,
                                   struct wal_high_water_mark *out);

/* Returns the space that a record of @len bytes takes in the payload of a batch. */
static inline uint64_t padded_len(uint32_t len)
{
    return (len + 7ULL) & ~7ULL;
}

/* Returns the length in bytes of a batch of @n records whose 8-aligned payloads add up to
 * @payload. */
uint64_t rguard__wal_batch_bytes(uint64_t n, uint64_t payload);

/* An encoder builds one batch in a buffer, with rguard__wal_encode_start(), _follow(), _put() for
 * each record, and _finish(). */
struct wal_encoder
{
    uint8_t *buf;
    struct wal_batch_header *header;
    struct wal_table_row *table;
    /* The number of records that have been added so far. */
    uint32_t n;
    /* The offset in the batch at which the next record's data goes. */
    uint32_t offset;
};
/* Begins a batch in @buf for h->n_records records with h->payload_length bytes, and zeroes all but
 * the payload. It sets h->length, unless @h has the flag WAL_STANDS_IN: the caller has set it
 * then. */
void rguard__wal_encode_start(struct wal_encoder *e, uint8_t *buf, struct wal_batch_header *h);
/* Chains the batch that is being encoded to the batch @prev before it, whose header it copies. For
 * the first batch of a log, prev->lsn is 0. */
void rguard__wal_encode_follow(struct wal_encoder *e, const struct wal_batch_header *prev);
/* Adds the next record to the batch that is being encoded, and copies its data. */
void rguard__wal_encode_put(struct wal_encoder *e, const struct rguard_wal_record *record);
/* Computes every CRC for the position @pos, and stores the header in the buffer. It also computes
 * the header's payload_hash, unless that is 0. */
void rguard__wal_encode_finish(struct wal_encoder *e, const struct wal_batch_pos *pos);
/* Stores in @out the fingerprint of each sector of the batch that has been encoded at @buf. */
void rguard__wal_batch_fingerprints(const uint8_t *buf, const struct wal_batch_header *h,
                                    uint32_t *out);

/* Checks the batch at @buf, which must have pos->space readable bytes. Its header is copied to @h,
 * and can be used after WAL_VALID, WAL_BODY_BAD and WAL_MISPLACED. */
enum wal_found rguard__wal_batch_check(const uint8_t *buf, const struct wal_batch_pos *pos,
                                       struct wal_batch_header *h);

/* Returns true if the lengths, counts and type in @h are consistent, and the batch fits into @space
 * bytes. */
bool rguard__wal_header_sane(const struct wal_batch_header *h, uint64_t space);

/* Reads the copy of the predecessor's header from the batch at @buf. Returns false if it is absent
 * or damaged. */
bool rguard__wal_batch_prev(const uint8_t *buf, const struct wal_batch_header *h,
                            struct wal_batch_header *prev);

/* Returns true if @h names @prev, or the batch that a repair has replaced by @prev, as its
 * predecessor. */
bool rguard__wal_follows(const struct wal_batch_header *h, const struct wal_batch_header *prev);

/* Returns the record table of the batch at @buf, whose header is @h. */
const struct wal_table_row *rguard__wal_batch_table(const uint8_t *buf,
                                                    const struct wal_batch_header *h);

/* Fills @states with an enum wal_sector for each of the h->length / 512 sectors of the batch at
 * @buf. The header @h must be good. @fingerprints are those of these sectors, or NULL. */
void rguard__wal_batch_sectors(const uint8_t *buf, const struct wal_batch_header *h,
                               const uint32_t *fingerprints, uint8_t *states);

/* Returns true if the payload of the batch at @buf matches its CRC, but not its hash. No CRC then
 * tells which sectors or records are damaged. The header @h must be good. */
bool rguard__wal_batch_fails_only_hash(const uint8_t *buf, const struct wal_batch_header *h);

/* Returns true if one flipped bit would make the batch at @buf valid. @sector is its first damaged
 * sector, and @h its good header. The buffer is changed during the call. */
bool rguard__wal_batch_one_bit_off(uint8_t *buf, const struct wal_batch_header *h, uint32_t sector);

/* Returns true if the padding after the payload is blank. @fingerprints are those of the batch's
 * sectors, or NULL. */
bool rguard__wal_batch_padding_ok(const uint8_t *buf, const struct wal_batch_header *h,
                                  const uint32_t *fingerprints);

/* Returns the name of an enum wal_batch_type, such as "DATA", or "?". */
const char *rguard__wal_type_name(uint32_t type);

#endif
