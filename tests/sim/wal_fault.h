/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_WAL_FAULT_H
#define RGUARD_SIM_WAL_FAULT_H

#include "wal_model.h"

/* These faults damage a log at rest, after its bytes were written correctly. */

#define FAULT_KINDS(X)                                                     \
    X(FAULT_BIT, "one bit flipped")                                        \
    X(FAULT_BYTE, "one byte replaced")                                     \
    X(FAULT_GARBAGE, "sectors full of garbage")                            \
    X(FAULT_ZERO_SECTORS, "sectors zeroed")                                \
    X(FAULT_ZERO_BLOCKS, "blocks zeroed")                                  \
    X(FAULT_LOST, "a write was lost: the place holds what it held before") \
    X(FAULT_TORN, "a write arrived in part")                               \
    X(FAULT_MISDIRECTED, "a write went to another place")                  \
    X(FAULT_COPIED, "a write also went to another place")                  \
    X(FAULT_SWAPPED, "two blocks changed places")                          \
    X(FAULT_BAD_SECTOR, "a sector cannot be read")                         \
    X(FAULT_TRUNCATED, "a file has lost its end")                          \
    X(FAULT_REMOVED, "a file is gone")                                     \
    X(FAULT_DUPLICATED, "a file appears under the next name as well")

enum fault_kind {
#define FAULT_ENUM(name, text) name,
    FAULT_KINDS(FAULT_ENUM)
#undef FAULT_ENUM
        FAULT_KIND_COUNT
};

struct fault
{
    enum fault_kind kind;
    char file[WAL_NAME_MAX];
    uint64_t offset, len;
    char file2[WAL_NAME_MAX]; /* A fault that moves or copies data has its second place here. */
    uint64_t offset2;
    uint64_t random;
};

/* Draws a fault for this disk, without applying it. */
struct fault fault_random(const struct sim_disk *disk, const struct model *m, uint64_t *random);
/* Damages the disk as @f says. It does nothing if the target is gone. */
void fault_apply(struct sim_disk *disk, const struct model *m, const struct fault *f);
/* Prints one line about @f to stdout. */
void fault_print(const struct fault *f);

/* Returns true if @sector is zero, or what lies at @offset of @stale (see model_stale()). */
bool fault_is_blank(const uint8_t *sector, const uint8_t *stale, size_t offset);

/* This struct says what the faults have changed, found by comparing the disk before and after. */
struct damage
{
    uint32_t first_hit; /* This numbers the first batch that was hit, from 1; 0 means none. */
    uint32_t hits;      /* This counts the durable batches with a changed sector. */
    uint32_t evidence;  /* Untouched batches and metadata prove this many batches acknowledged. */
    uint32_t slots_hit;
    bool slot_hit[WAL_META_SLOTS];
    bool marks_hit;   /* A high-water mark has changed. */
    bool headers_hit; /* A segment header has changed. */
    bool beyond;      /* A segment has changed outside its durable batches. */
    bool files;       /* A file has appeared, disappeared or changed its size. */
    bool hit[MODEL_BATCHES];
    bool headers[MODEL_BATCHES]; /* The batch's first sector has changed. */
    bool rotten[MODEL_BATCHES];  /* A sector of the batch has changed, and is not blank. */
    /* The batch's file still has a header, and ends before the batch does. */
    bool cut[MODEL_BATCHES];
    bool unreadable;
    bool unused_files; /* Some segments are waiting to be recycled. */
    bool moved;        /* A fault has put the contents of one place into another. */
};
/* Fills in @d by comparing the disk @before and @after the @n faults. */
void damage_assess(const struct sim_disk *before, const struct sim_disk *after,
                   const struct model *m, const struct fault *faults, size_t n, struct damage *d);

#endif
