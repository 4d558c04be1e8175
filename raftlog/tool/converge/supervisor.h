/* SPDX-License-Identifier: Apache-2.0 */
#ifndef CV_SUPERVISOR_H
#define CV_SUPERVISOR_H

#include "cluster.h"
#include "load.h"

/* The supervisor drives one run, and is what a fault's script works with. Every wait keeps the load
 * going, reads the traces and restarts nodes that have exited. After an error all waits return at
 * once, so a script need not check for one. */

/* A node tries an entry this many times before it gives up on it. */
#define CV_TRIES 2u
/* A memory fault that is not detected within this many ms counts as unnoticed. */
#define CV_SILENT_MS 1500u

struct cv_supervisor
{
    struct cv_cluster *cluster;
    const struct cv_fault *fault;
    struct cv_load *load;
    struct cv_trial *t;
    /* The run has this number. */
    unsigned number;
    /* This many runs of the same system, engine, fault and role came before this one. */
    unsigned earlier_runs;
    /* These are the steps of recovery that had happened by the time @measured. */
    struct cv_times times;
    uint64_t measured;
    /* The nodes' waits for a processor were last sampled at this time. */
    uint64_t sampled;
    /* Each node may still exit this many times as part of the fault. */
    unsigned may_die[CV_MAX_NODES];
    /* The nodes have exited this many times in all. */
    unsigned exits;
    /* True for a node that the supervisor must not restart yet. */
    bool kept_down[CV_MAX_NODES];
    /* True if a node could not be restarted, usually because it exits at every start. */
    bool given_up;
    /* True if the script has waited in vain for the recovery. */
    bool timed_out;
    /* Some node has been loading for so many ns, as of the time @stepped. */
    uint64_t loading_ns, stepped;
    /* This time limit has passed, after so many ms of loads; it is 0 if none has. */
    unsigned passed_ms, passed_load_ms;
    /* True if the fault was not injected as intended. */
    bool missed;
    /* True if a node's attempts to save a snapshot have failed. */
    bool cannot_save;
    /* The error is 0, CV_INTERRUPTED or -1. */
    int error;
};

/* Runs one step of the loop, and then sleeps until something is due, for 1 ms at most. Returns
 * false, and does nothing, after an error or when @deadline has passed. */
bool cv_step(struct cv_supervisor *s, uint64_t deadline);
/* Reaps the nodes that have exited, records unexpected exits, and restarts those not kept down. */
void cv_reap(struct cv_supervisor *s);

/* Runs the supervisor's loop until @condition holds, for at most @ms milliseconds. */
#define CV_AWAIT(s, condition, ms)                                                    \
    for (uint64_t deadline_ = cv_in_ms(ms); !(condition) && cv_step(s, deadline_);) { \
    }

/* A wait for the nodes began at the time @began, when they had been loading for @loading_ns. */
struct cv_wait
{
    uint64_t began, loading_ns;
};

/* Runs one step of the supervisor's loop. Returns false after an error, or once the wait @w has lasted
 * @ms, not counting the time in which a node was loading a snapshot. */
bool cv_step_patiently(struct cv_supervisor *s, const struct cv_wait *w, unsigned ms);

/* Runs the supervisor's loop until @condition holds, for at most @ms milliseconds. The time in which a
 * node is loading a snapshot does not count. */
#define CV_AWAIT_NODES(s, condition, ms)                           \
    for (const struct cv_wait wait_ = {cv_now(), (s)->loading_ns}; \
         !(condition) && cv_step_patiently(s, &wait_, ms);) {      \
    }

/* Returns the time @ms milliseconds from now, as a deadline for cv_step(). */
uint64_t cv_in_ms(unsigned ms);
/* Returns how many ms the cluster gets to recover before the run counts as unavailable. */
unsigned cv_recovery_timeout_ms(const struct cv_supervisor *s);

/* Returns true if a bug that every node has keeps ending their processes. A baseline does nothing
 * against a bug, so it is given up as soon as it has had more exits than nodes. */
bool cv_keeps_crashing(const struct cv_supervisor *s);

/* Waits for @n more acknowledged writes. Returns false if they do not come in time. */
bool cv_await_acks(struct cv_supervisor *s, unsigned n);

/* Arms the failpoint @site of node @id with @program, or disarms it if that is NULL. Returns when
 * that has taken effect or the node has exited. */
void cv_arm(struct cv_supervisor *s, unsigned id, const char *site, const char *program);

/* ---- snapshots.c ----------------------------------------------------------------------------- */

/* Waits until every node has stored a snapshot, or one has exited. If a node stores none, it prints
 * why and sets s->error. */
void cv_await_snapshots(struct cv_supervisor *s);

/* Reads the logs of nodes that had to start from their snapshots, and sets s->t->load_error. A node
 * whose engine refuses a snapshot replays its log instead, so no other evidence would show that. */
void cv_evidence_loads(struct cv_supervisor *s);

/* ---- damage.c -------------------------------------------------------------------------------- */

/* Says what cv_damage() does. It flips a bit in one log record or in many, zeroes a record's
 * sector, flips a bit in the term or in each snapshot, or empties the data directory. */
enum cv_damage { CV_ONE_RECORD, CV_MANY_RECORDS, CV_SECTOR, CV_META, CV_SNAPSHOTS, CV_DIRECTORY };
/* CV_MANY_RECORDS damages this many records. */
#define CV_MANY 1000u

/* Damages the files of node @id, which must be down. Log records are chosen among this run's writes
 * with a seq of at least @from. Returns false if there was not enough to damage. */
bool cv_damage(const struct cv_supervisor *s, unsigned id, int what, size_t from);

#endif
