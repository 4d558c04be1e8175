/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_WAL_CASE_H
#define RGUARD_SIM_WAL_CASE_H

#include "wal_check.h"

/* This header declares the cases of rguard-wal-oracle. A seed, a class and a number determine a
 * case, in whatever process and order it runs. */

#define CASE_CLASSES(X)                                                      \
    /* The power fails at the operations of a log, over several restarts. */ \
    X(CASE_CRASH, "crash")                                                   \
    /* One fault damages a log at rest. */                                   \
    X(CASE_SINGLE, "single")                                                 \
    /* Two faults damage a log at rest. */                                   \
    X(CASE_DOUBLE, "double")                                                 \
    /* Stale blocks lie behind the end of a log. */                          \
    X(CASE_STALE, "stale")                                                   \
    /* One fault damages a log that is in use. */                            \
    X(CASE_SCRUB, "scrub")

enum case_class {
#define CASE_ENUM(name, text) name,
    CASE_CLASSES(CASE_ENUM)
#undef CASE_ENUM
        CASE_CLASS_COUNT
};

struct case_original;

struct case_run
{
    uint64_t seed;
    enum case_class class;
    uint64_t number;
    bool print;            /* The case prints its workload, its log and its faults. */
    unsigned steps;        /* CASE_CRASH makes at most this many steps; 0 means no limit. */
    const char *export_to; /* A dump of the damaged directory goes to this file, unless NULL. */
    unsigned only_fault;   /* If this is 1 or 2, CASE_DOUBLE applies only that fault. */
    struct tally tally;
    uint64_t crashes;    /* This counts the power failures that were judged. */
    unsigned steps_made; /* CASE_CRASH made this many steps before it failed. */
    /* The original log is kept from one case to the next; case_end() frees it. */
    struct case_original *original;
    char why[512];
};

/* Runs one case. Returns 0, or -1 with the reason in c->why. */
int case_run(struct case_run *c);
/* Frees the original log that case_run() has kept. */
void case_end(struct case_run *c);

#endif
