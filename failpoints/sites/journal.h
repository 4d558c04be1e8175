/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_JOURNAL_H
#define RGUARD_FP_JOURNAL_H

/* The journal: every firing, in a shared file mapping, so that it outlives abort and SIGKILL.
 *
 *     offset 0      struct fp_journal_header (4096 bytes)
 *     offset 4096   capacity x struct fp_journal_record; record n is at slot n % capacity */
#include "failpoints/language/text.h"

#define FP_JOURNAL_MAGIC    0x314e524a50464752ULL /* "RGFPJRN1" */
#define FP_JOURNAL_VERSION  2u
#define FP_JOURNAL_CAPACITY 4096u
#define FP_JOURNAL_HEADER   4096u

struct fp_journal_header
{
    uint64_t magic;
    uint32_t version;
    uint32_t record_size; /* 256 */
    uint64_t capacity;
    uint64_t head; /* records ever written; atomic */
    uint64_t seed; /* of the last process that opened it */
    char node[FP_MAX_NODE + 1];
};

/* One step of one firing. Valid if and only if seq == n + 1 for the slot's n: written last, as in
 * the trace ring. */
struct fp_journal_record
{
    uint64_t ns; /* CLOCK_MONOTONIC */
    uint64_t hash;
    uint64_t ordinal; /* which hit since the program was armed; 1 is the first */
    int64_t value;
    uint64_t seed; /* what the term drew from */
    uint32_t action;
    uint32_t len;
    uint32_t term; /* which one of the chain fired; 0 is the first */
    uint32_t step; /* which one of its steps */
    uint32_t pid;
    uint32_t tid;
    uint32_t arming; /* how often the name had been armed in this process; 1 is the first */
    uint32_t flags;
    char name[64];  /* cut when longer; hash is of the whole name */
    char text[112]; /* of return, print and panic; cut when longer */
    uint64_t seq;
};
#define FP_JOURNAL_GIVEN 1u /* the step had an argument */
#define FP_JOURNAL_TEXT  2u /* and it was a text */

#define FP_JOURNAL_BYTES \
    (FP_JOURNAL_HEADER + (size_t)FP_JOURNAL_CAPACITY * sizeof(struct fp_journal_record))

_Static_assert(sizeof(struct fp_journal_header) <= FP_JOURNAL_HEADER, "header fits its page");
_Static_assert(sizeof(struct fp_journal_record) == 256, "record size is part of the format");

/* Is it a journal, and of this version? */
static inline bool fp_journal_is_ours(const struct fp_journal_header *h)
{
    return h->magic == FP_JOURNAL_MAGIC && h->version == FP_JOURNAL_VERSION &&
           h->record_size == sizeof(struct fp_journal_record) && h->capacity == FP_JOURNAL_CAPACITY;
}

/* 0, -errno, or RGUARD_EUNSUPPORTED for a file that is something else. */
int rguard__fp_journal_open(const char *path, uint64_t seed,
                            const char *node); /* NULL: the node stays */
bool rguard__fp_journal_is_open(void);
/* Any thread, async-signal-safe; does nothing when no journal is open. Fills pid, tid and seq. */
void rguard__fp_journal_write(struct fp_journal_record *record, const char *name);
void rguard__fp_journal_close(void);
void rguard__fp_journal_forked(void);

#endif
