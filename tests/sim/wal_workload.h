/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_WAL_WORKLOAD_H
#define RGUARD_SIM_WAL_WORKLOAD_H

#include "wal_model.h"

struct append_context;

/* A life is the use of a log by one process, on a simulated disk. It opens the log, uses it at
 * random, and tells the model what it has asked for and what was acknowledged. */
struct life
{
    struct sim_disk *disk;
    struct model *model;
    uint64_t random;
    size_t segment_bytes;
    unsigned steps;      /* The life makes at most this many steps. */
    unsigned compacting; /* At most this many further steps aim at a reused segment. */
    bool close;          /* The life ends with a clean close. */
    bool quiet;          /* Everything is durable at the end, even without a close. */
    bool errors;         /* The disk may fail with reported errors. */
    bool print;          /* Each step is printed. */
    bool refused;        /* The log has refused appends for lack of free space. */
    rguard_wal *wal;     /* workload_open() sets this. */
    struct append_context *contexts;
    uint8_t *data; /* This buffer holds the data of the queued records. */
    size_t data_used;
    unsigned lived; /* This counts the steps made so far. */
    char why[384];  /* This has the reason when a function returns a negative value. */
};

/* Returns the options with which this life opens the log. */
struct rguard_wal_options workload_options(const struct life *l);

/* Opens the log, which must be in a state that the model allows after a crash. The model adopts
 * it. */
int workload_open(struct life *l);
/* Makes the random steps, and then ends the life as configured. A disk error ends it early. */
int workload_run(struct life *l);
/* Appends @n records one by one and waits for each. */
int workload_append(struct life *l, unsigned n);
/* Ends the life by a kill or a power failure, at random. The mounts are dead afterwards. */
void workload_abandon(struct life *l);

#endif
