/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_RECOVERY_FAULTS_H
#define RGUARD_WAL_RECOVERY_FAULTS_H

/* A fault is a damaged place, with all that is known of the records that it held. Its shape is one
 * of four:
 *
 *     known batch    its header has survived, in place or as a copy
 *     lost stretch   no header is left, but the batch behind it tells which records it held
 *     lost tail      no header is left and nothing lies behind: nobody knows how many it held
 *     strays         behind the end lie copies of batches that belong elsewhere; none is missing */
#include "wal/log/index.h"
#include "wal/log/segment.h"

/* A record that a damaged place held. */
struct wal_lost_record
{
    struct rguard_wal_record id;   /* data: what repair_put() brought, on the heap */
    struct rguard_wal_record left; /* id as it was before that */
    bool known;                    /* term, type, len and crc in id have survived */
    bool intact;                   /* its bytes have, too */
    bool live;                     /* it is still part of the log */
    bool needed;                   /* ... and it is damaged */
    uint32_t offset;               /* of the bytes in the batch, where known */
};

/* Where a batch goes that is written by a repair. */
struct wal_piece
{
    struct wal_segment segment;
    uint64_t lsn, bytes;
};

struct wal_fault
{
    struct rguard_wal_fault pub;
    struct wal_segment segment; /* of its beginning; bytes 0: it cannot be repaired */
    struct wal_piece pieces[2]; /* a stretch may go on in the next segment */
    size_t n_pieces;
    struct wal_batch_header h;       /* lsn 0: lost */
    struct wal_batch_header prev;    /* the batch before it; lsn 0: unknown, or none */
    uint64_t stands_lsn;             /* what the batch behind a lost one names as predecessor; */
    uint32_t stands_crc;             /* 0: nothing is behind it */
    bool tail;                       /* nothing is known of it, and nothing valid is behind */
    bool in_use;                     /* found by the scrubber, in a log that is in use */
    bool whole;                      /* repaired */
    uint64_t least_term, most_term;  /* of its neighbours; 0 and UINT64_MAX: not known */
    struct wal_lost_record *records; /* in the order of their indexes */
    size_t n;
};

struct wal_fault_list
{
    struct wal_fault *v;
    size_t n, capacity;
};

static inline bool is_known_batch(const struct wal_fault *f)
{
    return f->h.lsn != 0;
}

static inline bool is_lost_tail(const struct wal_fault *f)
{
    return f->tail && f->pub.first_index != 0;
}

static inline bool is_strays(const struct wal_fault *f)
{
    return f->tail && f->pub.first_index == 0;
}

/* Its file is gone, or no batch could say what the lost ones did. */
static inline bool is_beyond_repair(const struct wal_fault *f)
{
    return f->segment.bytes == 0;
}

static inline void mark_beyond_repair(struct wal_fault *f)
{
    f->segment.bytes = 0;
}

/* The record's bytes lie in the place. Of an empty one they may be at its very end. */
static inline bool fault_holds(const struct wal_fault *f, const struct wal_locator *loc)
{
    return loc->lsn > f->pub.lsn && loc->lsn - f->pub.lsn <= f->pub.bytes;
}

/* Returns its number, from 1 on; 0: out of memory. */
uint32_t rguard__wal_fault_push(struct wal_fault_list *l, const struct wal_fault *f);
/* Record @index, if it has to be put back, and its fault; else NULL. */
struct wal_lost_record *rguard__wal_fault_find(const struct wal_fault_list *l, uint64_t index,
                                               struct wal_fault **fault);
/* Makes the range in f->pub that of the records that have to be put back. */
void rguard__wal_fault_narrow(struct wal_fault *f);
/* Says in f->pub.text what its kind and range say. */
void rguard__wal_fault_text(struct wal_fault *f);
void rguard__wal_faults_free(struct wal_fault_list *l);

#endif
