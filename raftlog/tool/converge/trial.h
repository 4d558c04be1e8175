/* SPDX-License-Identifier: Apache-2.0 */
#ifndef CV_TRIAL_H
#define CV_TRIAL_H

#include "ring.h"
#include "stalls.h"

/* A trial is everything that one run recorded. Two things are computed from it: the times of the
 * recovery, and the verdict of the oracles. Both are pure functions of the struct, so a test can
 * plant a violation in it and see that it is found. All times are CLOCK_MONOTONIC, in ns. */

#define CV_MAX_NODES   7
#define CV_MAX_REASONS 8

/* Says how a client's operation ended. */
enum cv_outcome {
    /* The operation was sent and has no answer yet. */
    CV_PENDING = 0,
    /* The write was acknowledged, or the read returned a value or nil. */
    CV_OK,
    /* The node does not lead, so the operation had no effect. */
    CV_MOVED,
    /* The node answered with another error. A write may still have taken effect. */
    CV_ERROR,
    /* The connection ended before the answer. A write may still have taken effect. */
    CV_LOST,
    /* The operation was never sent, because the node was not connected or did not read. */
    CV_DOWN
};

/* An ordinary write has its own key, "op:<run>:<seq>". All register writes go to the key
 * "reg:<run>", with their seq as the value. Reads of that key at the victim look for stale data. */
enum cv_kind { CV_SET = 0, CV_SET_REGISTER, CV_GET_REGISTER };

/* A read has this value if it returned bytes that no write of the run has sent. */
#define CV_GARBAGE (-2)

/* Records one operation of a client. */
struct cv_op
{
    /* The operation was sent and answered at these times. @reply is 0 while it is pending. */
    uint64_t invoke, reply;
    /* The operation has this position in the history, which also identifies it. */
    uint32_t seq;
    uint8_t kind, node, outcome;
    /* A read stores here the seq of the write that it saw, -1 for nil, or CV_GARBAGE. */
    int64_t value;
    /* etcd acknowledged the write in this term. The other systems leave it 0. */
    uint64_t term;
};

/* Holds operations in the order in which they were invoked. */
struct cv_history
{
    struct cv_op *v;
    size_t n, cap;
};

/* Holds a set of operations as a growing bitmap of @n words, indexed by seq. */
struct cv_bits
{
    uint64_t *words;
    size_t n;
};
/* Sets bit @i, and grows the bitmap if needed. */
void cv_bits_set(struct cv_bits *b, size_t i);
/* Returns bit @i. Bits beyond the end are false. */
bool cv_bits_get(const struct cv_bits *b, size_t i);

/* Holds what one node reported after the load had stopped. */
struct cv_final
{
    bool answered;
    uint64_t applied, digest;
    /* True if the node does not serve or does not vote. */
    bool out_of_service;
    /* True if the node reports how many errors it has tolerated and how many entries it has
     * rejected. A program of --node need not. */
    bool counts;
    uint64_t tolerated, rejected;
};

/* A bug may repeat on every node and at every try. The cluster must then tolerate it, or else reject
 * the guilty entry, which is the first that has the bug. */
enum cv_repeat { CV_ONCE = 0, CV_TOLERATED, CV_REJECTED };
/* The guilty entry has this index, which a new cluster reaches soon after its warm-up. With --state
 * it is counted from the last entry of the fill. */
#define CV_GUILTY_INDEX 300u
/* After the recovery from such a bug, this many further writes must pass without an election. */
#define CV_FURTHER 10000u

/* An older block is allocated this many entries before the guilty one. */
#define CV_BLOCK_AGE 150u
/* A node has caught up if it applies a new entry at most this many ms after the first node did. */
#define CV_LAG_MS 100u

enum cv_fault_class {
    CV_FAULT_MEMORY,
    CV_FAULT_PROCESS,
    CV_FAULT_DISK,
    CV_FAULT_NETWORK,
    CV_FAULT_COMBINED
};

/* Holds the plan and the evidence of one run. Arrays are indexed by node id - 1. */
struct cv_trial
{
    /* The cluster has @nodes nodes with ids from 1, and the fault hits node @victim. */
    unsigned nodes, victim;
    /* True if the leader has to be replaced, so that only a write in a newer term is recovery. */
    bool leader_fault;
    /* True if the nodes run raftguard, and false for a baseline. */
    bool guarded;
    /* True if the nodes write no trace (etcd), so that only the clients have evidence. */
    bool untraced;
    /* True if a failpoint injects the fault, so that the time of the fault is read from the
     * victim's trace and not from @inject_ns. For a memory fault that is done in any case. */
    bool by_failpoint;
    /* True if the fault must be detected before any client gets an answer from the faulty apply. */
    bool before_answer;
    /* If the fault is a poisoned entry, one that makes the engine fail at every attempt, this many
     * replicas must stop applying. It is 0 for other faults. */
    unsigned must_stop;
    int fault_class;
    /* True if the victim must store the snapshot that the failpoint asks for. */
    bool takes_snapshot;
    /* This is an enum cv_repeat. Unless it is CV_ONCE, the entry at @guilty_index has the bug. */
    int repeat;
    uint64_t guilty_index;
    /* True if every node overruns an older block. The victim is the first that finds the damage. */
    bool older_block;

    /* The supervisor took this time right before it armed the failpoint or sent the signal. */
    uint64_t inject_ns;
    /* A lasting fault, such as a partition, ended at this time. It is 0 for other faults. */
    uint64_t lifted_ns;
    /* True for a node whose files were damaged on purpose, in this run or an earlier one. */
    bool damaged[CV_MAX_NODES];
    /* Entries up to this index belong to earlier runs on the same cluster, or to its fill. */
    uint64_t index0;
    /* Before the fault, node @leader0 led in term @term0. */
    uint64_t term0;
    unsigned leader0;
    /* The supervisor saw the victim's first exit after the injection at this time. */
    uint64_t victim_down_ns;
    /* It saw the last exit of any node at this time. */
    uint64_t last_exit_ns;
    /* This many processes exited although the fault does not call for it. */
    unsigned died_wrongly;
    /* True if the run was given up because the same bug kept ending the process of every node. */
    bool kept_crashing;
    /* This text describes the first unexpected exit. */
    char death[120];

    /* These are the records of each node's trace. */
    struct cv_events ev[CV_MAX_NODES];
    /* This many trace records were overwritten before they were read. */
    uint64_t lost_records;
    /* These are all operations of the clients. */
    struct cv_history ops;

    /* True for a node whose log was read at the end and still reaches back to the run's start. */
    bool log_read[CV_MAX_NODES];
    /* These are the writes that were found in each node's log. */
    struct cv_bits in_log[CV_MAX_NODES];
    /* True if a log had a write at or after @guilty_index. The first one has the seq @guilty. */
    bool guilty_found;
    uint32_t guilty;
    /* This text says why a node's log could not be read. It is "" if it could. */
    char log_error[CV_MAX_NODES][160];
    /* True if the final leader answered the reads of all acknowledged writes. */
    bool state_read;
    /* This node was the final leader, at which the writes were read back. */
    unsigned read_at;
    /* These are the writes, other than those to the register key, that could be read back from the
     * final leader. Those of unknown outcome are looked for too. */
    struct cv_bits in_state;
    /* At the end the register, the one key that is overwritten again and again, held this value:
     * the seq of a write, -1 for nil, or CV_GARBAGE. */
    int64_t final_register;
    /* At this time the harness began to read the acknowledged writes back from the final leader. */
    uint64_t final_read_ns;
    struct cv_final final[CV_MAX_NODES];
    /* This is the line in which the victim reported a memory violation, or "". */
    char violation[400];
    /* This is the line in which the victim reported the injected bad read as survived, or "". */
    char bad_read[400];
    /* This is the first line of the victim's log with a violation that a fault of process, disk or
     * network cannot cause, such as a double free, or "". */
    char engine_error[400];
    /* If every node had to start from a snapshot, this text says which did not. Else it is "". */
    char load_error[200];
};

/* Frees the events, operations and bitmaps of @t, and zeroes it. */
void cv_trial_free(struct cv_trial *t);

/* Gives the time of each step of a recovery, or 0 if it did not happen. The names are those of the
 * events in trace.h, where "notice" means the handover message. measure.c has the picture. */
struct cv_times
{
    uint64_t fault;
    /* At these times the node that was hit detected the fault, had stopped serving (containment),
     * and sent its handover message. */
    uint64_t detected, contained, notice_sent;
    /* At these times the node that was hit had verified its log, had restored its state, and served
     * again. After a restart they are those of its new process. */
    uint64_t wal_verified, rolled_back, serving;
    /* At these times the victim's old process image ended, and its new one opened its replica. */
    uint64_t down, restarted;
    /* At these times the new leader received the handover message, became a candidate, and won the
     * election. */
    uint64_t notice_recv, candidate, leader;
    /* At this time a write that was sent after the fault was first acknowledged. If the leader had
     * to be replaced, only a write acknowledged in a newer term counts. */
    uint64_t first_ack;
    /* The last write before the fault was acknowledged at this time, where the outage begins. */
    uint64_t last_ack_before;
    /* At this time all replicas had applied entry @converged_index, with the same digest of their
     * state. */
    uint64_t converged;
    uint64_t converged_index;
    /* At this time all replicas had also applied an entry that was committed after the convergence
     * and after the last restart, with the same digest and within CV_LAG_MS of each other. */
    uint64_t caught_up;
    /* At this time the victim had stored the snapshot that it was asked for, or else had given up
     * with the negative @snapshot_error. */
    uint64_t snapshot;
    int snapshot_error;
    /* This node became leader. It is 0 if the fault needs no new leader, or none came. */
    unsigned winner;
    /* The new leader leads in this term. */
    uint64_t term;
    /* True if the new leader campaigned because of a handover message, and not after a timeout. */
    bool by_notice;
    /* True if a memory fault was neither detected nor ended the process. */
    bool unnoticed;
    /* True if the victim reported the fault and went on, because nothing was damaged. */
    bool survived;
};

/* Computes the times of the recovery from the traces and the history in @t. */
void cv_measure(const struct cv_trial *t, struct cv_times *out);

/* Returns the time of the first @event at or after @ns. Returns 0 if there is none or @ns is 0. */
uint64_t cv_event_after(const struct cv_events *e, uint32_t event, uint64_t ns);
/* Returns the time at which a node has overrun an older block, after @ns, or 0 if it has not. */
uint64_t cv_overran_at(const struct cv_events *e, uint64_t ns);
/* Returns the time at which the replica gave up on an entry that makes its engine fail at every
 * attempt (a poisoned entry), or 0. */
uint64_t cv_poisoned_at(const struct cv_events *e);

/* Returns whether the start among the events @e says that the engine has no snapshots. */
bool cv_lacks_snapshots(const struct cv_events *e);

/* Returns how many trace records of the kind @event in @e have a time of @ns or later. */
uint64_t cv_events_since(const struct cv_events *e, uint32_t event, uint64_t ns);
/* Returns how many writes that were sent after @ns have been acknowledged. */
uint64_t cv_acked_since(const struct cv_trial *t, uint64_t ns);

/* Returns the highest index that any replica had applied at @ns. */
uint64_t cv_applied_by(const struct cv_trial *t, uint64_t ns);

/* Returns the milliseconds from @from to @to, or NaN if either is 0. */
double cv_ms(uint64_t from, uint64_t to);

/* Returns the milliseconds from the fault to the last step of recovery that happened, or 0. */
double cv_recovery_end_ms(const struct cv_times *m);

/* The verdicts are ordered from best to worst. */
enum cv_verdict { CV_CORRECT = 0, CV_UNAVAILABLE, CV_UNSAFE };
/* Returns "correct", "unavailable" or "unsafe". */
const char *cv_verdict_name(int verdict);

/* Holds what the oracles say about one run. */
struct cv_judgement
{
    int verdict;
    /* These count the acknowledged writes, and those missing from a log or from the final state. */
    uint64_t acked, lost;
    /* True if neither the state nor any log could be searched for the acknowledged writes. */
    bool unread;
    /* True if the run is unavailable only because replicas stopped, as they must, at an entry that
     * makes the engine fail at every attempt. */
    bool quiet;
    /* True if two different digests of the state were seen at one log index. */
    bool diverged;
    /* An election that should not have happened began at this time. It is 0 if there was none. */
    uint64_t election_ns;
    /* Each reason describes one check of the run that has failed. A correct run has none. */
    unsigned n_reasons;
    char reasons[CV_MAX_REASONS][200];
};

/* Runs every oracle on @t. @times must come from cv_measure(). */
void cv_judge(const struct cv_trial *t, const struct cv_times *times, struct cv_judgement *out);

/* Returns the longest stall of the machine that has spoilt the run, or NULL if none has. A run is
 * spoilt if its only failure is an election, and a stall of at least the nodes' stall timeout was
 * under way in the two election timeouts before it. */
const struct cv_stall *cv_spoiling_stall(const struct cv_judgement *j,
                                         const struct cv_stalls *stalls, unsigned election_ms);

#endif
