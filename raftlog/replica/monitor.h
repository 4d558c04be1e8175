/* SPDX-License-Identifier: Apache-2.0 */
/* This header declares what a replica records for metrics and events. No decision depends on it. */
#ifndef RGUARD_RAFTLOG_MONITOR_H
#define RGUARD_RAFTLOG_MONITOR_H

#include "raftlog/replica/readiness.h"
#include "raftlog/replica/status.h"
#include "raftlog/storage/storage.h"

/* ---- metrics.c ------------------------------------------------------------------------------- */

/* A latency histogram has this many buckets with an upper bound, from 10 us to 10 s. */
#define RGUARD_BUCKETS 19u

/* A histogram counts durations by bucket. The counts are not cumulative. */
struct rguard_histogram
{
    /* The last element counts the durations above every bound. */
    uint64_t counts[RGUARD_BUCKETS + 1];
    double sum_ns;
};

/* This struct measures how long commands take to commit and to apply. */
struct rguard_latency
{
    struct rguard_histogram commit, apply;
    /* These clock readings are shared by the commands that are proposed, or committed, together. */
    uint64_t proposed_ns, committed_ns;
    /* This many commands were proposed, and applied, since the last rguard__latency_record(). */
    uint64_t proposals, commands;
};

/* Counts a proposal and returns its time, to be passed to rguard__latency_acknowledged(). */
uint64_t rguard__latency_proposed(struct rguard_latency *l);
/* Counts a command that is about to be applied. The first call since rguard__latency_record() reads
 * the clock, which gives the Raft commit time of all those commands. */
void rguard__latency_applying(struct rguard_latency *l);
/* Adds a proposal that has succeeded to the commit histogram. */
void rguard__latency_acknowledged(struct rguard_latency *l, uint64_t proposed_ns);
/* Adds the commands just applied to the apply histogram. Call it when libraft has returned. */
void rguard__latency_record(struct rguard_latency *l);

/* ---- monitor.c ------------------------------------------------------------------------------- */

/* A node stands for election after a timeout, after a handover message, or as the only voter. */
enum rguard_cause { RGUARD_BY_TIMEOUT, RGUARD_BY_HANDOVER, RGUARD_BY_ITSELF, RGUARD_CAUSES };
/* A snapshot was taken by this replica, was installed from the leader, or could not be stored. */
enum rguard_outcome { RGUARD_TAKEN, RGUARD_INSTALLED, RGUARD_NOT_STORED, RGUARD_OUTCOMES };

/* The monitor holds counters, and the values last reported, from which it detects changes. */
struct rguard_monitor
{
    uint64_t elections[RGUARD_CAUSES], snapshots[RGUARD_OUTCOMES], leader_changes;

    /* rguard__monitor() saw these values at its last call, and reports an event when one has
     * changed. election_term is the last term in which this node stood for election, and campaigns
     * counts its elections after a handover message. */
    uint64_t term, leader, election_term, campaigns, notices_sent, notices_received;
    const char *role, *standing;
    /* This is a checksum of the cluster's members, with their roles and addresses, in the
     * configuration that was last reported. */
    uint32_t members;

    struct rguard_readiness readiness;
    struct rguard_symptoms symptoms;
};

/* Returns the label of @cause in metrics and events. */
const char *rguard__cause_name(enum rguard_cause cause);
/* Returns the label of @outcome in metrics and events. */
const char *rguard__outcome_name(enum rguard_outcome outcome);
/* Counts and reports the changes of term, leader, role and members since the last call. */
void rguard__monitor(rguard_replica *rep);
/* Reports a change of the recovery state, as an event and a USDT probe. */
void rguard__monitor_recovery_state(rguard_replica *rep, uint32_t from, uint32_t to);
/* Counts and reports a snapshot that has been stored, or has failed. */
void rguard__monitor_snapshot(rguard_replica *rep, const struct rguard_put *put);
/* Reports the event "fatal": the process is about to end for the reason @why. */
void rguard__monitor_end(rguard_replica *rep, const char *why);

#endif
