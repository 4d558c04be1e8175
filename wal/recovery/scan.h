/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_RECOVERY_SCAN_H
#define RGUARD_WAL_RECOVERY_SCAN_H

/* A scan is one look at a directory: what has been found so far, and the steps that add to it. */
#include "wal/log/array.h"
#include "wal/recovery/faults.h"

/* What recovery can find, one bit each; the verdict table is in verdict.c. */
enum wal_condition {
    WAL_C_IO = 1u << 0,         /* the device failed to read */
    WAL_C_VERSION = 1u << 1,    /* the format of another release */
    WAL_C_FOREIGN = 1u << 2,    /* another node's, another log's, another program's */
    WAL_C_META = 1u << 3,       /* term and vote are lost */
    WAL_C_STALE_META = 1u << 4, /* term and vote are older than what the log was written under */
    WAL_C_SEGMENT = 1u << 5,    /* a segment is missing, or both its headers are and it has data */
    WAL_C_LOGIC = 1u << 6,      /* valid batches contradict each other */
    WAL_C_BEHIND = 1u << 7,     /* a valid batch lies behind the damage */
    WAL_C_ACKED = 1u << 8,      /* the log ends below an LSN that was acknowledged */
    WAL_C_NOT_CLOSED = 1u << 9, /* the clean flag is set, but CLOSE is not the last batch */
    WAL_C_MISPLACED = 1u << 10, /* a batch of this log lies where it does not belong */
    WAL_C_CLOSED = 1u << 11,    /* clean flag and CLOSE agree: nothing was in flight */
    WAL_C_ROTTEN = 1u << 12,    /* behind the end: bytes that are neither zero, stale nor a tear */
    WAL_C_TORN = 1u << 13,      /* behind the end: parts of a batch */
    WAL_C_STALE = 1u << 14      /* behind the end: whole batches of an earlier epoch */
};
#define WAL_CONDITIONS 15

struct wal_finding
{
    char what[160];   /* one sentence */
    uint64_t segment; /* sequence, 0: none */
    uint64_t offset;
};

/* A harmless finding. */
struct wal_warning
{
    const char *what;
    uint64_t segment; /* sequence, 0: meta */
    uint64_t offset;
};
#define WAL_WARNINGS_NAMED 16 /* the first ones; the others are counted */

/* A good header that lies in a damaged place, or in the wrong one. */
struct wal_sighting
{
    uint64_t at; /* LSN of the place where it lies */
    struct wal_batch_header h;
    struct wal_batch_header prev; /* lsn 0: not known */
};

/* A damaged place that a repair was begun for. */
struct wal_owed
{
    uint64_t lsn, bytes;       /* bytes 0: it is whole */
    struct wal_batch_header h; /* lsn 0: not known */
};

/* The log up to the first damage: what is left when the rest is dropped. */
struct wal_cut
{
    bool known;
    bool has_meta_base; /* the record that the metadata names as the base is left, with its term */
    uint64_t end;       /* 0: nothing is left */
    uint64_t last_index, last_term;
    uint64_t segment; /* sequence */
    size_t k;         /* ... into segments */
};

/* A segment on its way into memory. */
struct wal_loading
{
    struct rguard_file *file;
    uint64_t bytes, loaded;
    uint8_t *buf;
    uint8_t *bad; /* as in struct wal_scan */
    size_t buf_bytes, n_bad;
    int error;
};

struct wal_load
{
    struct rguard_disk *disk;
    size_t k;                /* segment `now`; its buffers are the scan's */
    struct wal_loading now;  /* bytes 0: the scan's buffer has all that there is */
    struct wal_loading next; /* segment k + 1, once k has been read; its buffers are its own */
    bool tried;              /* to open `next` */
    bool running;            /* the piece is the helper's */
    struct wal_piece_read
    {
        struct wal_loading *of;
        uint64_t at;
        size_t len, n_bad;
    } piece;
};

/* Called for every valid batch in the order of the log, for tools. */
typedef void (*wal_visit)(void *user, const struct wal_segment *segment, uint64_t offset,
                          const uint8_t *batch, const struct wal_batch_header *h);

struct wal_scan
{
    struct rguard_disk *disk;
    const struct rguard_wal_options *options;
    const struct wal_meta *assumed; /* instead of those in the file; NULL: none */
    wal_visit visit;
    void *visit_user;

    uint32_t conditions; /* bits of enum wal_condition */
    int error;           /* not a finding: out of memory, no permission */
    unsigned warnings;
    struct wal_warning warned[WAL_WARNINGS_NAMED];
    char what[160];                           /* of error */
    struct wal_finding found[WAL_CONDITIONS]; /* the first of each kind */
    bool empty;    /* nothing of ours in the directory, or a creation that was cut short */
    bool hopeless; /* it makes no sense to look further */
    bool have_repair;

    struct wal_meta meta;
    bool have_meta;
    bool meta_bad_copy;
    uint64_t high_water;      /* The highest mark that counts, or 0. */
    uint32_t high_water_slot; /* The slot that has this mark. */
    uint32_t bad_marks;       /* One bit for each slot whose mark is damaged. */
    uint64_t *sequences;      /* of every segment file, ascending */
    size_t n_sequences, sequences_capacity;
    struct wal_segments segments;  /* those with good headers */
    struct wal_segments leftovers; /* unfinished or obsolete files, to be removed */

    uint8_t *buf; /* one segment, as far as rguard__wal_load() has been asked for it */
    size_t buf_bytes;
    uint8_t *bad; /* per sector of buf: it could not be read, and is zero */
    size_t n_bad;
    struct wal_load load;

    /* The log so far. */
    struct wal_index index;
    bool anchored; /* the index knows which record comes next */
    uint64_t base_index, base_term, base_lsn;
    struct wal_batch_header last; /* lsn 0: none */
    struct wal_batch_header last_prev;
    size_t last_segment; /* where it is, into segments */
    uint64_t end;        /* behind it; 0: no segment */
    uint64_t last_index, last_term;
    uint64_t acked_lsn; /* highest evidence */
    uint64_t batches;
    uint64_t lost_until; /* A file is cut short, and batches may have reached this LSN; or 0. */

    /* What lies behind the end so far: WAL_C_ROTTEN, _TORN, _STALE, _MISPLACED. */
    uint32_t gap;
    uint64_t gap_segment, gap_offset; /* its first block */
    uint64_t gap_records;             /* in it, when it starts with a good header */
    uint64_t gap_known_end;           /* LSN: end of a damaged batch whose header is good */
    uint64_t gap_end;                 /* LSN behind the last block of the gap that is not zero */

    struct wal_sighting *seen;
    size_t n_seen, seen_capacity;
    struct wal_owed *owed;
    size_t n_owed;
    struct wal_fault_list faults;
    struct wal_cut cut;
};

/* @offset of segment @k, as the checksums of a batch want it. */
static inline struct wal_place place_at(const struct wal_scan *s, size_t k, uint64_t offset)
{
    const struct wal_segment *g = &s->segments.v[k];
    struct wal_place place = {s->meta.uuid, g->sequence, g->salt, g->first_lsn + offset,
                              g->bytes - WAL_BLOCK - offset};
    return place;
}

/* Where the next batch can start: behind the last one, or at the start of the next segment. */
static inline bool is_candidate(const struct wal_scan *s, size_t k, uint64_t offset)
{
    if (s->segments.v[k].first_lsn + offset == s->end) {
        return true;
    }
    return k == s->last_segment + 1 && offset == WAL_FIRST_BATCH;
}

/* Something proves that the log was acknowledged up to @lsn. */
static inline void note_acked(struct wal_scan *s, uint64_t lsn)
{
    if (lsn > s->acked_lsn) {
        s->acked_lsn = lsn;
    }
}

/* ---- findings.c ---- */

/* Notes @conditions, with the place and a sentence for the report. */
void rguard__wal_find(struct wal_scan *s, uint32_t conditions, uint64_t segment, uint64_t offset,
                      const char *format, ...) __attribute__((format(printf, 5, 6)));
/* Notes something harmless. */
void rguard__wal_warn(struct wal_scan *s, uint64_t segment, uint64_t offset, const char *what);
/* Notes an error that says nothing about the log, met at @name. */
void rguard__wal_scan_failed(struct wal_scan *s, int error, const char *name);
/* Notes, at the first call, that the log is whole up to here. */
void rguard__wal_mark_cut(struct wal_scan *s);
/* Notes that the batch @h contradicts those before it. */
void rguard__wal_contradiction(struct wal_scan *s, const struct wal_batch_header *h,
                               const char *why);
/* Notes it if the metadata is older than the batch @h. */
void rguard__wal_check_generation(struct wal_scan *s, const struct wal_batch_header *h,
                                  uint64_t offset);
/* Notes a good header in the bad place @at; @batch: its first sector, or NULL. */
void rguard__wal_sight(struct wal_scan *s, uint64_t at, const struct wal_batch_header *h,
                       const uint8_t *batch);
/* A batch that was sighted in this stretch and belongs elsewhere, or NULL. */
const struct wal_sighting *rguard__wal_stranger(const struct wal_scan *s, uint64_t lsn,
                                                uint64_t bytes);

/* ---- load.c ---- */

/* Reads @len bytes at @offset of @name into s->buf; what the file does not have, and what cannot be
 * read, is zero there. Returns the bytes that were read, or an error that has been noted. */
int64_t rguard__wal_load_file(struct wal_scan *s, const char *name, struct rguard_file *f,
                              uint64_t len, uint64_t offset);
/* Turns to segment @k if it is on its way into memory already. */
bool rguard__wal_load_ahead(struct wal_scan *s, size_t k);
/* Turns to segment @k, and takes its file @f over. */
void rguard__wal_load_start(struct wal_scan *s, size_t k, struct rguard_file *f);
/* Sees to it that the first @upto bytes of the segment are in s->buf; false: an error was noted. */
bool rguard__wal_load(struct wal_scan *s, uint64_t upto);
/* What is not in s->buf now will not be read. */
void rguard__wal_load_stop(struct wal_scan *s);
void rguard__wal_load_free(struct wal_scan *s);

/* ---- journal.c ---- */

/* What the journal says is damaged counts as acknowledged. */
void rguard__wal_take_debts(struct wal_scan *s);

/* ---- walk.c, end.c ---- */

/* Walks segment @k, which is in s->buf or on its way there, from @offset on. */
void rguard__wal_walk(struct wal_scan *s, size_t k, uint64_t offset);
/* All segments have been walked. */
void rguard__wal_walk_end(struct wal_scan *s);

/* ---- gap.c ---- */

/* The first block of the gap, or the end of the log. */
void rguard__wal_gap_start(const struct wal_scan *s, uint64_t *segment, uint64_t *offset);
/* The gap, if there is one, was never part of the log. */
void rguard__wal_gap_harmless(struct wal_scan *s);

/* ---- replay.c ---- */

/* Takes the batch @h into the index: a valid one at @batch, or the one of fault number @fault. */
void rguard__wal_replay(struct wal_scan *s, const struct wal_batch_header *h, const uint8_t *batch,
                        uint32_t fault);
/* Records up to @last are lost in @fault. false: its @bytes cannot have held so many. */
bool rguard__wal_bridge(struct wal_scan *s, uint64_t last, uint64_t bytes, uint32_t fault);

/* ---- faults.c ---- */

/* Lists what is damaged between s->last and the valid batch @h at @batch. */
void rguard__wal_hole(struct wal_scan *s, const uint8_t *batch, const struct wal_batch_header *h);
/* Lists what is damaged behind the end, unless that is only torn. */
void rguard__wal_tail_hole(struct wal_scan *s);

/* ---- examine.c ---- */

/* Looks at every damaged place: what is left of which record. */
int rguard__wal_examine(struct wal_scan *s);
/* The bytes of the batch with the known header f->h; @bad: one byte per sector, zero. */
int rguard__wal_read_place(struct rguard_disk *disk, const struct wal_fault *f, uint8_t *buf,
                           uint8_t *bad, size_t *n_bad);

#endif
