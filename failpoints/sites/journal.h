/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_FP_JOURNAL_H
#define RGUARD_FP_JOURNAL_H

/* The journal records every action that fires, except `count`, in a memory-mapped file, so that the
 * record survives abort() and SIGKILL.
 *
 *     offset 0      struct fp_journal_header (4096 bytes)
 *     offset 4096   capacity x struct fp_journal_record; record n is at slot n % capacity */
#include "failpoints/language/text.h"

/* A journal starts with this number, which reads "RGFPJRN1". */
#define FP_JOURNAL_MAGIC    0x314e524a50464752ULL
#define FP_JOURNAL_VERSION  2u
#define FP_JOURNAL_CAPACITY 4096u
#define FP_JOURNAL_HEADER   4096u

struct fp_journal_header
{
    uint64_t magic;
    uint32_t version;
    /* The size of a record is 256 bytes. */
    uint32_t record_size;
    uint64_t capacity;
    /* This atomic counter is the number of records ever written. */
    uint64_t head;
    /* These are the seed and the node name of the last process that opened the journal. */
    uint64_t seed;
    char node[FP_MAX_NODE + 1];
};

/* A record describes one action that a failpoint carried out when it fired. Record number n is
 * valid if and only if its seq is n + 1. As in the trace ring, seq is written last. */
struct fp_journal_record
{
    /* This is the time of the firing, in ns on CLOCK_MONOTONIC. */
    uint64_t ns;
    /* This is the hash of the failpoint's whole name. */
    uint64_t hash;
    /* This is the number of the hit since the program was armed, counted from 1. */
    uint64_t ordinal;
    int64_t value;
    /* This is the seed from which the program drew its random numbers for this firing. */
    uint64_t seed;
    uint32_t action;
    uint32_t len;
    /* This is the index of the alternative that fired, among those that "->" separates in the
     * program, counted from 0. It is not a Raft term. */
    uint32_t term;
    /* This is the index of the action among those that "+" joins in the alternative, counted from
     * 0. */
    uint32_t step;
    uint32_t pid;
    uint32_t tid;
    /* This counts how often the name had been armed in this process, from 1. */
    uint32_t arming;
    uint32_t flags;
    /* This is the failpoint's name, truncated if necessary. */
    char name[64];
    /* This is the argument of return, print or panic, truncated if necessary. */
    char text[112];
    uint64_t seq;
};
/* This bit of fp_journal_record.flags says that the action was written with an argument. */
#define FP_JOURNAL_HAS_ARGUMENT 1u
/* This bit of fp_journal_record.flags says that the action's argument was a text. */
#define FP_JOURNAL_TEXT 2u

#define FP_JOURNAL_BYTES \
    (FP_JOURNAL_HEADER + (size_t)FP_JOURNAL_CAPACITY * sizeof(struct fp_journal_record))

static_assert(sizeof(struct fp_journal_header) <= FP_JOURNAL_HEADER, "header fits its page");
static_assert(sizeof(struct fp_journal_record) == 256, "record size is part of the format");

/* Returns true if @h is the header of a journal of this format version. */
static inline bool fp_journal_is_ours(const struct fp_journal_header *h)
{
    return h->magic == FP_JOURNAL_MAGIC && h->version == FP_JOURNAL_VERSION &&
           h->record_size == sizeof(struct fp_journal_record) && h->capacity == FP_JOURNAL_CAPACITY;
}

/* Opens or creates the journal at @path, and closes any earlier one. Returns 0, -errno, or
 * RGUARD_EUNSUPPORTED if the file is not a journal. */
int rguard__fp_journal_open(const char *path, uint64_t seed, const char *node);

/* Returns true if a journal is open. */
bool rguard__fp_journal_is_open(void);
/* Appends @record, with its pid, tid, name and seq filled in, if a journal is open. Any thread may
 * call it, and it is async-signal-safe. */
void rguard__fp_journal_write(struct fp_journal_record *record, const char *name);

/* Closes the journal, after waiting for the threads that are writing to it. */
void rguard__fp_journal_close(void);

/* Prepares the child of a fork, which goes on writing to the same file under its own pid and
 * tid. */
void rguard__fp_journal_forked(void);

#endif
