/* SPDX-License-Identifier: Apache-2.0 */
/* What a replica may do follows from four values: its phase, its recovery state, the state of its
 * storage, and that of its engine. Each has a table in state.c, and an action is allowed if all four
 * allow it. A replica whose cluster has been replaced may do less still.
 * Code asks rguard__may(), and names a state only to enter it, leave it or report it. */
#ifndef RGUARD_RAFTLOG_UTIL_STATE_H
#define RGUARD_RAFTLOG_UTIL_STATE_H

#include <stdint.h>

struct rguard_node;

/* The phase says how far a replica has come between its opening and its end. */
enum rguard_phase {
    /* libraft is not started. The log may be being replayed, or the directory repaired. */
    RGUARD_PHASE_OPENED,
    /* An empty node asks its peers whether to found a cluster or to join one. */
    RGUARD_PHASE_ASKING,
    /* libraft is started. */
    RGUARD_PHASE_RUNNING,
    /* The program has closed the replica. A leader waits for its successor. */
    RGUARD_PHASE_CLOSING,
    /* libraft is closed, and only the callbacks of the closing remain. */
    RGUARD_PHASE_CLOSED,
    /* The program has closed the replica before libraft was started. */
    RGUARD_PHASE_CANCELED,
    RGUARD_PHASES
};

/* A failed storage ends the process with the present loop step. */
enum rguard_storage_state { RGUARD_STORAGE_OK, RGUARD_STORAGE_FAILED, RGUARD_STORAGE_STATES };

/* This says what the engine's state is good for. The first four follow from the log, and
 * rguard__engine_review() chooses among them. Only a load ends the others. */
enum rguard_engine_state {
    /* The state is that of the last entry that the engine was given. */
    RGUARD_ENGINE_CURRENT,
    /* A durable engine has a state, and the replica has not started yet. */
    RGUARD_ENGINE_UNACCEPTED,
    /* A durable state contains entries that the replay of the log has not reached. */
    RGUARD_ENGINE_AHEAD,
    /* The state has a result that does not count (replica/failed_entry/blocked.h). */
    RGUARD_ENGINE_PROVISIONAL,
    /* A snapshot is being read into a buffer for restore(). The old state is still intact. */
    RGUARD_ENGINE_BUFFERING,
    /* A snapshot or a reload is replacing the state, or is about to replace one that nobody may read. */
    RGUARD_ENGINE_LOADING,
    /* The engine has no state, also during the loads that are to give it one
     * (replica/recovery/stateless.h). */
    RGUARD_ENGINE_ABSENT,
    /* The state is wrong, or has a part of a snapshot or of an entry. */
    RGUARD_ENGINE_UNUSABLE,
    RGUARD_ENGINE_STATES
};

/* These are the things that a replica may be allowed to do. */
enum rguard_action {
    /* It sends handshakes, membership queries and the messages of a repair. */
    RGUARD_MAY_GREET = 1 << 0,
    /* It exchanges Raft messages, snapshots and digests. A replica that may not is muted. */
    RGUARD_MAY_TALK = 1 << 1,
    /* It lets libraft pass committed entries on to the engine, which may be blocked. */
    RGUARD_MAY_APPLY = 1 << 2,
    /* It lets the program read the state. */
    RGUARD_MAY_READ = 1 << 3,
    /* It writes to its directory, and tells libraft of finished writes. */
    RGUARD_MAY_STORE = 1 << 4,
    /* It begins work that takes more than one loop step. */
    RGUARD_MAY_BEGIN = 1 << 5,
    /* It uses the result of work that was under way. */
    RGUARD_MAY_FINISH = 1 << 6,
    /* It handles timers, and does the pending work at the end of a loop step. */
    RGUARD_MAY_STEP = 1 << 7,
    /* It takes requests from the program and from other nodes, also for a scrub or a re-sync. */
    RGUARD_MAY_SERVE = 1 << 8,
    /* It stands for election, unless rguard__may_campaign() knows another obstacle. */
    RGUARD_MAY_CAMPAIGN = 1 << 9,
    /* It takes its state for right and up to date: it begins comparisons of digests, answers
     * linearizable reads as a follower, and keeps a durable state for the next start. */
    RGUARD_MAY_TRUST = 1 << 10,
    /* It takes a snapshot of the state. */
    RGUARD_MAY_SAVE = 1 << 11,
    /* It calls the engine's digest(), and scrubs or copies its arenas. */
    RGUARD_MAY_INSPECT = 1 << 12,
    /* It judges, reloads or commits the state, and gives mitigations to its arenas. */
    RGUARD_MAY_CHANGE = 1 << 13
};

/* Only state.c writes these values. */
struct rguard_state
{
    enum rguard_phase phase;
    /* This is an enum rguard_ladder_state. */
    uint32_t recovery;
    enum rguard_storage_state storage;
    enum rguard_engine_state engine;
    /* The cluster with this id replaces the replica's (protocol/replaced.h); otherwise it is 0. */
    uint64_t replaced_by;
};

/* Looks up the answer of rguard__may() (node.h) for the state @s. */
bool rguard__tables_allow(const struct rguard_state *s, unsigned actions);
/* Returns true if the recovery state forbids Raft messages, whatever the phase and the storage. */
bool rguard__is_muted(const struct rguard_node *node);
/* Returns true if the recovery state allows RGUARD_MAY_TRUST, whatever the phase and the storage. */
bool rguard__is_trusted(const struct rguard_node *node);
/* Returns true if the engine has no state, so that it can be given no entry. */
bool rguard__lacks_state(const struct rguard_node *node);
/* Returns true once libraft has been started, also after it has been closed. */
bool rguard__has_started(const struct rguard_node *node);
/* Returns true once the program has closed the replica. */
bool rguard__is_closing(const struct rguard_node *node);
/* Returns true while an empty node asks its peers whether to found a cluster or to join one. */
bool rguard__is_asking(const struct rguard_node *node);
/* Returns true while the node repairs or re-syncs its directory, instead of running libraft. */
bool rguard__is_repairing(const struct rguard_node *node);
/* Returns true while the node serves nobody, because another cluster replaces its own. */
bool rguard__is_replaced(const struct rguard_node *node);

/* Returns true if the recovery state @to may follow @from (enum rguard_ladder_state). */
bool rguard__recovery_state_allows(uint32_t from, uint32_t to);

/* Moves the node to the phase @to, and asserts that the move is allowed. */
void rguard__set_phase(struct rguard_node *node, enum rguard_phase to);
/* Moves the node to the recovery state @to, and asserts that the move is allowed. A replica calls
 * rguard__set_recovery_state() instead, which also reports the change. */
void rguard__enter_recovery_state(struct rguard_node *node, uint32_t to);
/* Moves the engine to the state @to, and asserts that the move is allowed. */
void rguard__set_engine_state(struct rguard_node *node, enum rguard_engine_state to);
/* Records that the @cluster with this id replaces the node's, or with 0 that none does. */
void rguard__set_replaced_by(struct rguard_node *node, uint64_t cluster);
/* Records that the storage has failed. It stays failed until the replica is started again. */
void rguard__set_storage_failed(struct rguard_node *node);

#endif
