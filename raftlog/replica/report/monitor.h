/* SPDX-License-Identifier: Apache-2.0 */
/* This header declares what a replica records as it runs, for its events and its report (report.h).
 * Of its decisions, only readiness reads it. Durations are taken from the system's clock, because
 * the channel's has only milliseconds, and a simulator counts how often that one is read. */
#ifndef RGUARD_RAFTLOG_MONITOR_H
#define RGUARD_RAFTLOG_MONITOR_H

#include "raftlog/history/history.h"
#include "raftlog/trouble/vitals.h"

/* A latency histogram has this many buckets with an upper bound, from 10 us to 10 s. */
#define RGUARD_BUCKETS 19u
extern const uint64_t rguard__bucket_us[RGUARD_BUCKETS];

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

/* Symptoms are the faults that a replica bears without a change of its state. */
struct rguard_symptoms
{
    /* The log has had a write in flight since this time, and had finished this many batches then.
     * The time is 0 while the log is idle. */
    uint64_t writing_ms, batches;
    /* This many writes of the log in a row were slow, and the last one took this long. */
    uint64_t slow_writes, write_ms;
    /* The channel had refused this many frames when that count was last seen to rise. */
    uint64_t bad_frames, bad_frame_ms;
};

/* This is the state behind rguard_replica_not_ready(). */
struct rguard_readiness
{
    /* A ready follower has applied the entry at `due`. The leader's commit index was `noted` when
     * the leader was heard at noted_ms, and becomes due an election timeout later. */
    uint64_t due, noted, noted_ms;
};

/* A node stands for election after a timeout, after a handover message, or as the only voter. */
enum rguard_cause { RGUARD_BY_TIMEOUT, RGUARD_BY_HANDOVER, RGUARD_BY_ITSELF, RGUARD_CAUSES };
/* A snapshot was taken by this replica, was installed from the leader, or could not be stored. */
enum rguard_outcome { RGUARD_TAKEN, RGUARD_INSTALLED, RGUARD_NOT_STORED, RGUARD_OUTCOMES };

/* The monitor holds counters, and the values last reported, from which it detects changes. */
struct rguard_monitor
{
    uint64_t elections[RGUARD_CAUSES], snapshots[RGUARD_OUTCOMES], leader_changes;
    /* So many of those changes have followed no planned handover, and were not the first of this process. */
    uint64_t unplanned_changes;
    /* The change in this term, at this time, has yet to be judged, unless the term is 0. */
    uint64_t changed_in, changed_ms;
    /* A service counts its requests here. This is NULL for any other replica. */
    const struct rguard_request_counts *requests;
    /* The log's writes have taken these times, and @write_ns in all. */
    struct rguard_histogram writes;
    uint64_t write_ns;

    /* The last request of rguard-member for a snapshot had this number, and has this result. */
    struct rguard_snapshot_order
    {
        uint64_t number, index;
        int status;
    } ordered;

    /* rguard__monitor() saw these values at its last call, and reports an event when one has
     * changed. election_term is the last term in which this node stood for election, and campaigns
     * counts its elections after a handover message. */
    uint64_t term, leader, election_term, campaigns, notices_sent, notices_received;
    const char *role, *standing;
    enum rguard_cause cause; /* This node has last stood for election for this cause. */
    /* This is a checksum of the cluster's members, with their roles and addresses, in the
     * configuration that was last reported. */
    uint32_t members;

    struct rguard_latency latency;
    struct rguard_readiness readiness;
    struct rguard_symptoms symptoms;
    struct rguard_vitals vitals;
    struct rguard_crash_loop crash_loop;
    uint64_t briefed; /* This is a checksum of what the stand-in was last told. */
    struct rguard_trouble_watch troubles;
};

/* Returns the label of @cause in metrics and events. */
const char *rguard__cause_name(enum rguard_cause cause);
/* Returns the label of @outcome in metrics and events. */
const char *rguard__outcome_name(enum rguard_outcome outcome);
/* Returns the enum rguard_role that the program is shown. */
int rguard__public_role(const rguard_replica *rep);
/* Returns this node's enum rguard_standing. */
uint64_t rguard__standing(const rguard_replica *rep);
/* Returns a checksum of the members in @conf, with their votes and addresses. */
uint32_t rguard__members_sum(const struct raft_configuration *conf);
/* Counts and reports the changes of term, leader, role and members since the last call. */
void rguard__monitor(rguard_replica *rep);
/* Reports a change of the recovery state, as an event and a USDT probe. */
void rguard__monitor_recovery_state(rguard_replica *rep, uint32_t from, uint32_t to);
/* Counts and reports a snapshot that has been stored, or has failed. */
void rguard__monitor_snapshot(rguard_replica *rep, enum rguard_outcome outcome, uint64_t index,
                              uint64_t bytes);
/* Counts another member's state, which this replica has fetched and loaded, as an installed snapshot. */
static inline void rguard__monitor_fetched_state(struct rguard_monitor *m)
{
    m->snapshots[RGUARD_INSTALLED]++;
}
/* Has the reports include a service's @counts, which must stay valid while the replica is open. */
static inline void rguard__monitor_service(struct rguard_monitor *m,
                                           const struct rguard_request_counts *counts)
{
    m->requests = counts;
}
/* Reports the event "fatal": the process is about to end for the reason @why. */
void rguard__monitor_end(rguard_replica *rep, const char *why);
/* Implements rguard_channel_events.health: reports the event "peer" about node @id. */
void rguard__on_health(void *replica, uint64_t id, const struct rguard_peer_health *health);
/* Counts the message @m, which libraft sends or is about to receive. */
void rguard__symptoms_count(rguard_replica *rep, const struct raft_message *m, bool sent);
/* Returns for how many ms a write of the log has been stalled, or 0 if none is. */
uint64_t rguard__disk_stalled_ms(const rguard_replica *rep);
/* Returns the time in ms of the clock by which symptoms are measured. */
uint64_t rguard__system_ms(void);
/* Notes that the engine has held the loop for @ms, which is not held against the disk. */
void rguard__excuse_disk(rguard_replica *rep, uint64_t ms);
/* Takes the sample of a tick (trouble/vitals.h). */
void rguard__vitals_tick(rguard_replica *rep);
/* Tells the stand-in (net/stand_in.h) the cluster, the role and the members, if those have changed. */
void rguard__brief_stand_in(rguard_replica *rep);
/* Tells whether this replica is ready to serve, and its disk has space. */
bool rguard__is_ready(rguard_replica *rep);

/* Adds the time from @from_ns to @to_ns to the histogram @h, so many @times. */
void rguard__observe(struct rguard_histogram *h, uint64_t from_ns, uint64_t to_ns, uint64_t times);
/* Counts a proposal and returns its time, to be passed to rguard__latency_acknowledged(). */
uint64_t rguard__latency_proposed(struct rguard_latency *l);
/* Counts a command that is about to be applied. The first call since rguard__latency_record() reads
 * the clock, which gives the Raft commit time of all those commands. */
void rguard__latency_applying(struct rguard_latency *l);
/* Counts a further command of the same run, which needs no reading of the clock. */
static inline void rguard__latency_applying_next(struct rguard_latency *l)
{
    l->commands++;
}
/* Adds a proposal that has succeeded to the commit histogram. */
void rguard__latency_acknowledged(struct rguard_latency *l, uint64_t proposed_ns);
/* Adds the commands just applied to the apply histogram. Call it when libraft has returned. */
void rguard__latency_record(struct rguard_latency *l);

#endif
