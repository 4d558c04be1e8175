/* SPDX-License-Identifier: Apache-2.0 */
/* What a replica notes about itself, for metrics and events. No decision depends on any of it. */
#ifndef RGUARD_RAFTLOG_MONITOR_H
#define RGUARD_RAFTLOG_MONITOR_H

#include "raftlog/storage/storage.h"

/* ---- latency.c ------------------------------------------------------------------------------- */

#define RGUARD_BUCKETS 19u

struct rguard_histogram
{
    uint64_t counts[RGUARD_BUCKETS + 1]; /* the last: above every bound */
    double sum_ns;
};

struct rguard_latency
{
    struct rguard_histogram commit, apply;
    uint64_t proposed_ns, committed_ns;
    uint64_t proposals, commands; /* of this pass */
};

/* Returns the time of a proposal, for acknowledged(). */
uint64_t rguard__latency_proposed(struct rguard_latency *l);
void rguard__latency_applying(struct rguard_latency *l);
void rguard__latency_acknowledged(struct rguard_latency *l, uint64_t proposed_ns);
/* libraft has returned. */
void rguard__latency_settle(struct rguard_latency *l);

/* ---- monitor.c ------------------------------------------------------------------------------- */

enum rguard_cause { RGUARD_BY_TIMEOUT, RGUARD_BY_NOTICE, RGUARD_BY_ITSELF, RGUARD_CAUSES };
enum rguard_outcome { RGUARD_TAKEN, RGUARD_INSTALLED, RGUARD_NOT_STORED, RGUARD_OUTCOMES };

struct rguard_monitor
{
    uint64_t elections[RGUARD_CAUSES], snapshots[RGUARD_OUTCOMES], leader_changes;

    /* As last seen. */
    uint64_t term, leader, election_term, campaigns, notices_sent, notices_received;
    const char *role, *standing;
    uint32_t members; /* a checksum */
};

const char *rguard__cause_name(enum rguard_cause cause);
const char *rguard__outcome_name(enum rguard_outcome outcome);
/* Counts and reports what has changed since the last call. */
void rguard__monitor(rguard_replica *rep);
void rguard__monitor_ladder(rguard_replica *rep, uint32_t from, uint32_t to);
void rguard__monitor_snapshot(rguard_replica *rep, const struct rguard_put *put);
void rguard__monitor_end(rguard_replica *rep, const char *why);

#endif
