/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_RECOVERY_FAULTS_H
#define RGUARD_WAL_RECOVERY_FAULTS_H

/* A fault is a damaged extent of the log, with all that is known about the records that it held. It
 * has one of four shapes:
 *
 *     known batch    its header has survived, in place or as a copy
 *     lost stretch   no header is left, but the batch after it tells which records it held
 *     lost tail      no header is left and nothing follows, so the number of records is unknown
 *     strays         misdirected copies of batches lie after the end; no record is missing */
#include "wal/log/index.h"
#include "wal/log/segment.h"

/* One record that a damaged extent held. */
struct wal_lost_record
{
    /* The record's index, term, type, length and CRC, as far as they are known. `data` is a heap
     * copy of what a peer has sent, or NULL. */
    struct rguard_wal_record id;
    /* What had survived in `id` before a peer's copy replaced it. It is restored if that copy turns
     * out wrong. */
    struct rguard_wal_record surviving;
    /* True if the term, type, len and crc in `id` have survived the damage. */
    bool known;
    /* True if the record's data on disk still matches its CRC. */
    bool intact;
    /* True if the record is still part of the log: it is neither truncated nor compacted away. */
    bool live;
    /* True if the record is damaged and still part of the log, so that a peer has to supply it. */
    bool needed;
    /* The offset of the record's data in its batch, if that is known. */
    uint32_t offset;
};

/* A piece is the part of a damaged extent that lies in one segment. A repair writes one batch
 * there. */
struct wal_piece
{
    struct wal_segment segment;
    uint64_t lsn, bytes;
};

/* One damaged extent, and the progress of its repair. */
struct wal_fault
{
    /* What rguard_wal_faults() reports about this fault. */
    struct rguard_wal_fault pub;
    /* The segment in which the extent begins. Its `bytes` are 0 if the fault cannot be repaired. */
    struct wal_segment segment;
    /* The parts of the damaged extent, one for each segment that it touches: two if it continues in
     * the next segment. */
    struct wal_piece pieces[2];
    size_t n_pieces;
    /* The header of the damaged batch. Its lsn is 0 if the header is lost. */
    struct wal_batch_header h;
    /* The header of the preceding batch. Its lsn is 0 if that is unknown, or if there is none. */
    struct wal_batch_header prev;
    /* If the extent's own headers are lost, the LSN and header CRC by which the batch after it
     * names its predecessor. The batch that a repair writes here must answer to them. Both are 0 if
     * no batch follows. */
    uint64_t stands_lsn;
    uint32_t stands_crc;
    /* True if the extent has no header and no valid batch follows it. */
    bool tail;
    /* True if the scrubber found the fault while the log was in use. */
    bool online;
    /* True once the fault has been repaired. */
    bool repaired;
    /* The lowest and highest term (inclusive) that a record of the extent can have, as surviving
     * headers tell. They are 0 and UINT64_MAX if not known. */
    uint64_t least_term, most_term;
    /* The `n` records of the extent, in index order. */
    struct wal_lost_record *records;
    size_t n;
};

/* A growing array of faults. A fault's number is its position plus 1. */
struct wal_fault_list
{
    struct wal_fault *v;
    size_t n, capacity;
};

/* Returns true if @f is one batch whose header has survived. */
static inline bool is_known_batch(const struct wal_fault *f)
{
    return f->h.lsn != 0;
}

/* Returns true if @f is at the end of the log and held an unknown number of records. */
static inline bool is_lost_tail(const struct wal_fault *f)
{
    return f->tail && f->pub.first_index != 0;
}

/* Returns true if @f is only misdirected copies of batches after the end of the log. */
static inline bool is_strays(const struct wal_fault *f)
{
    return f->tail && f->pub.first_index == 0;
}

/* Returns true if @f cannot be repaired: its file is gone, or no batch that a repair can write
 * would have the effect of the lost ones, such as a truncation. */
static inline bool is_beyond_repair(const struct wal_fault *f)
{
    return f->segment.bytes == 0;
}

/* Records that @f cannot be repaired. */
static inline void mark_beyond_repair(struct wal_fault *f)
{
    f->segment.bytes = 0;
}

/* Returns true if the data of the record at @loc lies in the extent of @f. An empty record may lie
 * at the very end of it. */
static inline bool fault_holds(const struct wal_fault *f, const struct wal_locator *loc)
{
    return loc->lsn > f->pub.lsn && loc->lsn - f->pub.lsn <= f->pub.bytes;
}

/* Appends a copy of @f to @l. Returns the fault's number, counted from 1, or 0 if memory is
 * short. */
uint32_t rguard__wal_fault_push(struct wal_fault_list *l, const struct wal_fault *f);
/* Returns record @index and sets *@fault to its fault, if a peer has to supply that record.
 * Otherwise it returns NULL. */
struct wal_lost_record *rguard__wal_fault_find(const struct wal_fault_list *l, uint64_t index,
                                               struct wal_fault **fault);
/* Narrows f->pub.first_index and last_index to the records that a peer has to supply. It does
 * nothing if @f is a lost end of the log, whose length is not known. */
void rguard__wal_fault_narrow(struct wal_fault *f);
/* Writes the description f->pub.text from the kind and the range of @f. */
void rguard__wal_fault_text(struct wal_fault *f);
/* Frees all faults with their records, and leaves @l empty. */
void rguard__wal_faults_free(struct wal_fault_list *l);

#endif
