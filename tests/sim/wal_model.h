/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_WAL_MODEL_H
#define RGUARD_SIM_WAL_MODEL_H

#include "disk_sim.h"
#include "random.h"
#include "wal/repair/repair.h"

/* The model says what a log must hold. It observes the calls of the log's owner and the writes to
 * its disk, and knows nothing of how recovery works.
 *
 * The log after each batch is a state: batches[k - 1].after is state k, and state 0 is the empty
 * log. `acked` batches have been acknowledged, and n_batches were started. After a crash the log
 * must be in one of the states from acked to n_batches. */

#define MODEL_RECORDS 1024u
#define MODEL_INDEXES 512u
#define MODEL_BATCHES 256u
#define MODEL_METAS   256u
#define MODEL_REUSED  3u

struct model_record
{
    uint64_t index, term;
    uint32_t type, len, crc;
    uint32_t batch; /* The record is in the log from this state on; 0 means not yet. */
};

struct model_log
{
    /* The log has the records base + 1 to last, unless a prefix was removed. */
    uint64_t base, last;
    uint64_t base_term;             /* This is the term that a RESET has given to base. */
    uint16_t serial[MODEL_INDEXES]; /* This maps an index to its position in model.records. */
};

struct model_batch
{
    char file[WAL_NAME_MAX];
    uint64_t offset, lsn;
    uint32_t length, type;
    uint64_t first, last; /* A DATA batch has the records with these indexes. */
    uint32_t records;     /* This many model records were written up to and including this batch. */
    struct model_log after;
};

struct model_meta
{
    struct wal_meta meta;
    uint32_t durable; /* This many of the two copies are durable. */
    uint32_t acked;   /* This many batches were acknowledged when the metadata was written. */
};

/* This struct has what a file held when it became a reused segment. */
struct model_reused
{
    struct wal_segment_header header;
    uint8_t stale[12 * WAL_BLOCK];
};

struct model
{
    struct model_record records[MODEL_RECORDS];
    uint32_t n_records, written_records;
    struct model_batch batches[MODEL_BATCHES];
    uint32_t n_batches, durable, acked;
    uint32_t marked;        /* The high-water mark has had the time to cover so many batches. */
    uint32_t acked_records; /* The records with a lower serial have been acknowledged. */
    struct model_metas
    {
        struct model_meta v[MODEL_METAS];
        uint32_t n, acked;
    } metas;
    struct model_reused reused[MODEL_REUSED]; /* This is a ring of the newest reused segments. */
    uint32_t n_reused;
    /* These are the highest completed and the highest started prefix truncation. */
    uint64_t base_floor, base_ceiling;
    bool recovering;  /* The current writes are those of an open. */
    uint64_t term;    /* The next record gets this term. */
    char broken[160]; /* If not empty, this says which rule the log has broken. */
};

/* Makes @m the model of a new, empty log. */
void model_init(struct model *m);

/* Forgets what a crash has taken. The open log @w is in state @k, and all of it counts as
 * acknowledged, since the open has reported it. */
void model_adopt(struct model *m, uint32_t k, const rguard_wal *w);

/* Updates the model. It must get every event of the disk, in order. */
void model_event(struct model *m, const struct sim_event *event);

/* Remembers the contents of the file on @disk, if @event makes a reused segment of it. */
void model_reuse(struct model *m, const struct sim_disk *disk, const struct sim_event *event);
/* Returns what the @size bytes of a segment file held before its batches were written. Returns NULL
 * if that was zeros, or if the model has forgotten it. */
const uint8_t *model_stale(const struct model *m, const uint8_t *file, size_t size);

/* Adds a record that is about to be appended, and returns its serial, which decides its
 * contents. */
uint32_t model_record(struct model *m, uint64_t index, uint32_t len);
/* Fills @buf with the contents of the record @serial. */
void model_contents(const struct model *m, uint32_t serial, uint8_t *buf);
/* Records the acknowledgement of the append whose last record is @serial. */
void model_ack(struct model *m, uint32_t serial);
/* Records that every batch started so far is acknowledged. */
void model_ack_all(struct model *m);
/* Records that the log has been idle long enough to write its high-water mark. */
void model_idle(struct model *m);
/* Returns how many batches the high-water mark must prove: those that it has had the time for, and
 * the first one of the newest segment in which a change was acknowledged. */
uint32_t model_high_water(const struct model *m);

/* Returns the log in state @k. */
const struct model_log *model_log(const struct model *m, uint32_t k);
/* Returns true if the states @j and @k have the same records. */
bool model_same(const struct model *m, uint32_t j, uint32_t k);
/* Returns the lowest state that has everything that was acknowledged. */
uint32_t model_floor(const struct model *m);

/* Returns the state that the open log @w is in, searching from the newest down to @low, or -1 with
 * the reason in @why. It reads every record. */
int model_find(const struct model *m, rguard_wal *w, uint32_t low, char *why, size_t why_len);
/* Returns true if the log's term and vote are those of metas.v[@from] or a later generation. */
bool model_vote_ok(const struct model *m, const rguard_wal *w, uint32_t from);

/* Prints the batches and the last generations of metadata to stdout. */
void model_print(const struct model *m);

#endif
