/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_RECOVERY_SCAN_H
#define RGUARD_WAL_RECOVERY_SCAN_H

/* A scan is one pass over a log's directory. This header has its state, and the steps that add to
 * it. */
#include "wal/log/array.h"
#include "wal/recovery/faults.h"

/* The conditions that a scan can find, one bit each. The table in verdict.c maps them to a
 * verdict. */
enum wal_condition {
    /* The device has failed a read. */
    WAL_C_IO = 1u << 0,
    /* A header has the format version of another release. */
    WAL_C_VERSION = 1u << 1,
    /* The files belong to another node, another log or another program. */
    WAL_C_FOREIGN = 1u << 2,
    /* The latest term and vote are lost. */
    WAL_C_META = 1u << 3,
    /* The file `meta` is older than it was when a batch was written, so a vote may be lost. */
    WAL_C_STALE_META = 1u << 4,
    /* A segment is missing, or has data but has lost both its headers. */
    WAL_C_SEGMENT = 1u << 5,
    /* Valid batches contradict each other or the metadata, or a truncation is among the lost
     * batches. */
    WAL_C_LOGIC = 1u << 6,
    /* A valid batch follows the damage. */
    WAL_C_VALID_AFTER = 1u << 7,
    /* The log ends below an offset (LSN) that was reported durable, or a file that may have held
     * records is cut short. */
    WAL_C_ACKED = 1u << 8,
    /* The metadata says that the log was closed cleanly, but its last batch is not a CLOSE
     * batch. */
    WAL_C_NOT_CLOSED = 1u << 9,
    /* A batch lies where it does not belong, after a misdirected write. */
    WAL_C_MISPLACED = 1u << 10,
    /* The log was closed cleanly, so no write was in flight: the metadata says so, and the CLOSE
     * batch is last or is all that is missing. */
    WAL_C_CLOSED = 1u << 11,
    /* After the last valid batch there are nonzero bytes that neither a torn write nor an earlier
     * use of the file explains. */
    WAL_C_ROTTEN = 1u << 12,
    /* After the last valid batch there are parts of a batch, as a torn write leaves them. */
    WAL_C_TORN = 1u << 13,
    /* After the last valid batch there are whole batches from an earlier use of the file. */
    WAL_C_STALE = 1u << 14
};
#define WAL_CONDITIONS 15

/* A finding says where a condition was first met. */
struct wal_finding
{
    /* One sentence that describes the finding. */
    char what[160];
    /* The sequence number of the segment, or 0 if the finding is not about a segment. */
    uint64_t segment;
    uint64_t offset;
};

/* A warning is a finding that does not affect the verdict. */
struct wal_warning
{
    const char *what;
    /* The sequence number of the segment, or 0 for the file `meta`. */
    uint64_t segment;
    uint64_t offset;
};
#define WAL_WARNINGS_KEPT 16 /* A scan keeps this many warnings, and only counts the rest. */

/* A good batch header that was seen in a damaged extent, or at the wrong position. It may tell what
 * a lost batch held. */
struct wal_seen_header
{
    /* The byte offset in the log (LSN) at which the header was found. It differs from h.lsn after a
     * misdirected write. */
    uint64_t at;
    struct wal_batch_header h;
    /* The batch's copy of its predecessor's header. Its lsn is 0 if it is not known. */
    struct wal_batch_header prev;
};

/* A damaged extent that the journal lists, because a repair of the log has begun. */
struct wal_pending_repair
{
    /* The extent's byte offset in the log (LSN) and its length. `bytes` is 0 once it has been
     * repaired. */
    uint64_t lsn, bytes;
    /* The header of the damaged batch. Its lsn is 0 if it is not known. */
    struct wal_batch_header h;
};

/* The intact prefix of the log, up to the first damage. It is what remains if the tail is
 * dropped. */
struct wal_cut
{
    /* True once the scan has found where the intact prefix ends, and has set the other fields. */
    bool known;
    /* True if the intact prefix still holds the last compacted record that the metadata names
     * (base_index), with the same term. */
    bool has_meta_base;
    /* The log offset (LSN, exclusive) at which the intact prefix ends, or 0 if it has no batch. */
    uint64_t end;
    uint64_t last_index, last_term;
    /* The sequence number of the segment in which the prefix ends. */
    uint64_t segment;
    /* The position in the scan's `segments` of the segment in which the intact prefix ends. */
    size_t k;
};

/* A segment that is being read into memory. */
struct wal_loading
{
    struct rguard_file *file;
    uint64_t bytes, loaded;
    uint8_t *buf;
    /* One byte for each sector of `buf`, which is set if the sector could not be read. */
    uint8_t *bad;
    size_t buf_bytes, n_bad;
    int error;
};

/* The state of the scan's read-ahead (scan_read.c). */
struct wal_load
{
    struct rguard_disk *disk;
    /* The position of the segment `now` in the scan's `segments`. */
    size_t k;
    /* The segment whose batches are being checked, in the scan's own buffers. If its `bytes` are 0,
     * there is nothing more to read. */
    struct wal_loading now;
    /* Segment k + 1, which is read ahead into buffers of its own once segment k is in memory. */
    struct wal_loading next;
    /* True once an attempt has been made to open `next`. */
    bool next_tried;
    /* True while `piece` is being read. It then belongs to the worker thread. */
    bool running;
    struct wal_piece_read
    {
        struct wal_loading *of;
        uint64_t at;
        size_t len, n_bad;
    } piece;
};

/* A tool's callback, which the scan calls for every valid batch in the order of the log. */
typedef void (*wal_visit)(void *user, const struct wal_segment *segment, uint64_t offset,
                          const uint8_t *batch, const struct wal_batch_header *h);

/* The inputs, the progress and the results of one scan. */
struct wal_scan
{
    struct rguard_disk *disk;
    const struct rguard_wal_options *options;
    /* Metadata to use instead of that in the file, or NULL. */
    const struct wal_meta *meta_override;
    wal_visit visit;
    void *visit_user;

    /* The bits of enum wal_condition that have been found. */
    uint32_t conditions;
    /* An error that says nothing about the log, such as no memory or no permission; or 0. */
    int error;
    unsigned warnings;
    struct wal_warning warned[WAL_WARNINGS_KEPT];
    /* The description of `error`. */
    char what[160];
    /* The first finding for each condition. */
    struct wal_finding found[WAL_CONDITIONS];
    /* True if the directory holds no log, or only a creation that a crash interrupted. */
    bool empty;
    /* True if the scan has stopped early: the log is foreign or of another version, or a segment
     * cannot be opened. */
    bool aborted;
    /* True if the directory has a repair journal. */
    bool have_repair;
    /* True if the directory has the notes of a re-sync, and so is a replica's even without a log. */
    bool have_notes;

    struct wal_meta meta;
    bool have_meta;
    /* True if a slot of the metadata is damaged or out of date. */
    bool meta_bad_copy;
    /* The file `meta` says, in its highest valid high-water mark, that the log was durable below
     * this offset (LSN). It is 0 if there is no such mark. */
    uint64_t high_water;
    /* Which of the two slots in the file `meta` holds `high_water`. */
    uint32_t high_water_slot;
    /* One bit for each slot in the file `meta` whose high-water mark is damaged. */
    uint32_t bad_marks;
    /* The sequence numbers of all segment files, in ascending order. */
    uint64_t *sequences;
    size_t n_sequences, sequences_capacity;
    /* The segments that have a good header. */
    struct wal_segments segments;
    /* The unfinished or obsolete segment files, which a writer removes. */
    struct wal_segments leftovers;

    /* The current segment, as far as rguard__wal_load() has read it. */
    uint8_t *buf;
    size_t buf_bytes;
    /* One byte for each sector of `buf`. It is set if the sector could not be read, and is zero in
     * `buf`. */
    uint8_t *bad;
    size_t n_bad;
    struct wal_load load;

    /* The in-memory index of the records that the scan has found so far. */
    struct wal_index index;
    /* True once a batch has told the scan at which Raft index `index` begins. Until then any first
     * index is accepted. */
    bool index_started;
    uint64_t base_index, base_term, base_lsn;
    /* The header of the last batch so far. Its lsn is 0 if there is none. */
    struct wal_batch_header last;
    struct wal_batch_header last_prev;
    /* The position in `segments` of the segment that holds the last batch. */
    size_t last_segment;
    /* The log offset (LSN) just past the last batch so far. Without a batch it is where the first
     * one belongs, and without a segment 0. */
    uint64_t end;
    uint64_t last_index, last_term;
    /* Every log byte below this offset (LSN) was provably reported durable, by the evidence found
     * so far. */
    uint64_t acked_lsn;
    uint64_t batches;
    /* If a segment file is cut short, the log offset (LSN) up to which its lost part may have held
     * batches; otherwise 0. */
    uint64_t lost_until;

    /* The gap is all that is not blank after the last valid batch so far. This field has its
     * conditions: WAL_C_ROTTEN, _TORN, _STALE and _MISPLACED. */
    uint32_t gap;
    /* The segment number and the file offset of the first nonzero block after the last valid
     * batch. */
    uint64_t gap_segment, gap_offset;
    /* The number of records in a damaged batch that comes first after the last valid one, if its
     * header is good; otherwise 0. */
    uint64_t gap_records;
    /* The log offset (LSN) at which the damaged batch of `gap_records` ends, or 0 if there is
     * none. */
    uint64_t gap_known_end;
    /* The log offset (LSN) just past the last nonzero block that follows the last valid batch, or 0
     * if there is none. */
    uint64_t gap_end;

    /* The good headers that were seen outside valid batches. */
    struct wal_seen_header *seen;
    size_t n_seen, seen_capacity;
    /* The damaged extents that the repair journal lists. */
    struct wal_pending_repair *pending;
    size_t n_pending;
    struct wal_fault_list faults;
    struct wal_cut cut;
};

/* Returns the position of @offset in segment @k, which seeds the CRCs of a batch there. */
static inline struct wal_batch_pos pos_at(const struct wal_scan *s, size_t k, uint64_t offset)
{
    const struct wal_segment *g = &s->segments.v[k];
    struct wal_batch_pos pos = {s->meta.uuid, g->sequence, g->salt, g->first_lsn + offset,
                                rguard__wal_segment_limit(g) - g->first_lsn - offset};
    return pos;
}

/* Returns true if the next batch can start at @offset of segment @k: right after the last batch, or
 * at the start of the next segment. */
static inline bool is_candidate(const struct wal_scan *s, size_t k, uint64_t offset)
{
    if (s->segments.v[k].first_lsn + offset == s->end) {
        return true;
    }
    return k == s->last_segment + 1 && offset == WAL_FIRST_BATCH;
}

/* Records evidence that every log byte below the offset @lsn was reported durable. */
static inline void note_acked(struct wal_scan *s, uint64_t lsn)
{
    if (lsn > s->acked_lsn) {
        s->acked_lsn = lsn;
    }
}

/* ---- findings.c ---- */

/* Records that @conditions were found at @offset of @segment, with a sentence for the report. */
void rguard__wal_note(struct wal_scan *s, uint32_t conditions, uint64_t segment, uint64_t offset,
                      const char *format, ...) __attribute__((format(printf, 5, 6)));
/* Records a warning. @what is not copied. */
void rguard__wal_warn(struct wal_scan *s, uint64_t segment, uint64_t offset, const char *what);
/* Records an error that says nothing about the log, and that occurred on @name. The first error is
 * kept. */
void rguard__wal_scan_failed(struct wal_scan *s, int error, const char *name);
/* Records in s->cut that the intact prefix of the log ends with the last batch that the scan has
 * accepted so far. Only the first call has an effect. */
void rguard__wal_mark_cut(struct wal_scan *s);
/* Records that the valid batch @h contradicts the batches before it. */
void rguard__wal_contradiction(struct wal_scan *s, const struct wal_batch_header *h,
                               const char *why);
/* Records WAL_C_STALE_META if the metadata is older than the batch @h. This node may then have cast
 * a vote that it no longer knows of. */
void rguard__wal_check_generation(struct wal_scan *s, const struct wal_batch_header *h,
                                  uint64_t offset);
/* Records a good header @h that lies at the LSN @at outside a valid batch, since it may tell what
 * was lost. @batch is the batch's first sector, or NULL. */
void rguard__wal_note_header(struct wal_scan *s, uint64_t at, const struct wal_batch_header *h,
                             const uint8_t *batch);
/* Returns a header that was seen in the @bytes from @lsn but belongs elsewhere, or NULL. */
const struct wal_seen_header *rguard__wal_find_misplaced(const struct wal_scan *s, uint64_t lsn,
                                                         uint64_t bytes);

/* ---- scan_read.c ---- */

/* Reads @len bytes at @offset of the file @f, called @name, into s->buf. Bytes that the file lacks
 * or that cannot be read are zero there. Returns the number of bytes read, or an error, which it
 * also records in @s. */
int64_t rguard__wal_load_file(struct wal_scan *s, const char *name, struct rguard_file *f,
                              uint64_t len, uint64_t offset);
/* Makes s->segments.v[@k] the segment that is read into s->buf, if it is already being read ahead.
 * Returns false if it is not. */
bool rguard__wal_load_ahead(struct wal_scan *s, size_t k);
/* Makes s->segments.v[@k] the segment that is read into s->buf, and takes ownership of its open
 * file @f. */
void rguard__wal_load_start(struct wal_scan *s, size_t k, struct rguard_file *f);
/* Waits until the first @upto bytes of the current segment are in s->buf. Returns false if the scan
 * has an error. */
bool rguard__wal_load(struct wal_scan *s, uint64_t upto);
/* Ends the reading of segments, and closes their files. */
void rguard__wal_load_stop(struct wal_scan *s);
/* Frees the read buffers. */
void rguard__wal_load_free(struct wal_scan *s);

/* ---- journal.c ---- */

/* Reads the repair journal. Each extent that it lists as damaged and not yet repaired counts as
 * having been reported durable, so that a half-repaired log is still found damaged. */
void rguard__wal_scan_journal(struct wal_scan *s);

/* ---- walk.c, walk_end.c ---- */

/* Checks the batches of s->segments.v[@k] from the file offset @offset on, and applies them to
 * s->index. That segment must be the one that is read into s->buf. */
void rguard__wal_walk(struct wal_scan *s, size_t k, uint64_t offset);
/* Checks both ends of the log against the metadata, after all segments have been walked. */
void rguard__wal_walk_end(struct wal_scan *s);

/* Sets *@segment and *@offset to the first nonzero block after the last valid batch, or to the end
 * of the log if there is none. */
void rguard__wal_gap_start(const struct wal_scan *s, uint64_t *segment, uint64_t *offset);
/* Records a warning if nonzero bytes follow the last valid batch. Call it once they are known never
 * to have been part of the log. */
void rguard__wal_gap_harmless(struct wal_scan *s);

/* Adds the records of the batch @h to s->index, or applies its truncation. Either the batch is
 * valid, lies at @batch and @fault is 0; or it is damaged, @batch is NULL and @fault is its number
 * in s->faults, counted from 1. */
void rguard__wal_replay(struct wal_scan *s, const struct wal_batch_header *h, const uint8_t *batch,
                        uint32_t fault);
/* Extends s->index up to and including record @last with records that were lost in the fault number
 * @fault. Returns false if an extent of @bytes cannot have held so many, or if memory is short. */
bool rguard__wal_bridge(struct wal_scan *s, uint64_t last, uint64_t bytes, uint32_t fault);

/* ---- faults.c ---- */

/* Lists as faults the damage between s->last and the valid batch @h, which lies at @batch. */
void rguard__wal_list_faults(struct wal_scan *s, const uint8_t *batch,
                             const struct wal_batch_header *h);
/* Lists as faults the damage after the last valid batch, unless it is only a torn write. */
void rguard__wal_list_tail_faults(struct wal_scan *s);

/* Reads every damaged extent again, to find out what has survived of each record. */
int rguard__wal_examine(struct wal_scan *s);
/* Reads the damaged batch with the known header f->h into @buf. @bad and *@n_bad are as for
 * rguard__disk_salvage(). */
int rguard__wal_read_extent(struct rguard_disk *disk, const struct wal_fault *f, uint8_t *buf,
                            uint8_t *bad, size_t *n_bad);

#endif
