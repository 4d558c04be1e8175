/* SPDX-License-Identifier: Apache-2.0 */
/* A replica ends its process only for a cause from the list below. The table in end.c gives each
 * cause its words, what follows from it, and how often one fault may bring it about. The simulator
 * checks that the cause was really present, and that number (tests/sim/sim_death.c). */
#ifndef RGUARD_RAFTLOG_UTIL_END_H
#define RGUARD_RAFTLOG_UTIL_END_H

struct rguard_node;

enum rguard_end {
    /* The disk, a resource or libraft has failed. */
    RGUARD_END_STORAGE,
    RGUARD_END_INSTALL_NOT_STORED,
    RGUARD_END_FETCH_NOT_STORED,
    RGUARD_END_TRUNCATION_NOT_STORED,
    RGUARD_END_LOAD_SHORTAGE,
    RGUARD_END_START_FAILED,
    RGUARD_END_ENGINE_STORAGE,
    RGUARD_END_ANSWER_NOT_STORED,
    RGUARD_END_NO_MEMORY,
    RGUARD_END_LIBRAFT,
    RGUARD_END_LIBRAFT_KEEPS_ENTRY,
    RGUARD_END_COMMIT_CONTRADICTED,
    RGUARD_END_BAD_CONFIGURATION,
    /* The library's own memory is damaged. */
    RGUARD_END_ENTRY_DAMAGED,
    RGUARD_END_PROPOSAL_DAMAGED,
    RGUARD_END_SESSIONS_DAMAGED,
    RGUARD_END_LOGS_DIFFER,
    /* The engine has failed, and no rollback within the process is possible or allowed. */
    RGUARD_END_FATAL_FAULT, /* This end is carried out by guard/violation/fatal.c. */
    RGUARD_END_APPLY_ERROR,
    RGUARD_END_SHORTAGE,
    RGUARD_END_SHORTAGE_WITH_ROOM,
    RGUARD_END_EXTENT_UNKNOWN,
    RGUARD_END_POLICY_RESTART,
    RGUARD_END_POLICY_ABORT,
    /* The engine's state must be built anew. */
    RGUARD_END_NOT_LOADED,
    RGUARD_END_RECEIVED_NOT_LOADED,
    RGUARD_END_PARTLY_LOADED,
    RGUARD_END_LINKED_FILE_DAMAGED,
    RGUARD_END_FILE_DAMAGED,
    RGUARD_END_DATABASE_IN_DOUBT,
    RGUARD_END_DATABASE_LOGGED,
    RGUARD_END_LACKS_PADDING,
    RGUARD_END_CONTAINS_REJECTED,
    RGUARD_END_RESULT_GIVEN_UP,
    RGUARD_END_DISPUTED,
    RGUARD_END_TIED,
    RGUARD_END_UNCONFIRMED,
    RGUARD_END_REPLAY_FAILED,
    RGUARD_END_DIGEST_DIFFERS,
    RGUARD_END_PEER_FORGOT,
    RGUARD_END_PEER_BEHIND,
    /* The log must change in a way that libraft follows only at a start. */
    RGUARD_END_RESYNC,
    RGUARD_END_LOST_CONFIGURATION,
    RGUARD_END_LEFTOVERS,
    RGUARD_ENDS
};

/* What follows an end. An exit is always an abort(), which a shell reports as code 134. */
enum rguard_end_action {
    /* The process exits under every policy, because a new image would not cure the cause. */
    RGUARD_END_EXITS,
    /* The process restarts in place if options.policy says so, and otherwise exits. */
    RGUARD_END_BY_POLICY,
    /* The same, and the next process does not keep a durable engine's state, which may be damaged
     * too. */
    RGUARD_END_BY_POLICY_WITHOUT_STATE
};

struct rguard_end_rule
{
    /* These words follow "the process ends: " or "the process restarts: " in the log. */
    const char *words;
    enum rguard_end_action action;
    /* One fault ends the processes of a node at most this many times for this cause. A disk that
     * does not keep the count is a further fault. */
    unsigned most;
    /* True if a state that stays wrong or disputed is rebuilt again beyond that number. The pause
     * before each further end is then twice the last. */
    bool backs_off;
};

/* Returns the row of the table for @cause. */
const struct rguard_end_rule *rguard__end_rule(enum rguard_end cause);
/* Logs @cause, sends the handover message if this node leads, and ends or restarts the process. */
__attribute__((noreturn)) void rguard__node_end(struct rguard_node *node, enum rguard_end cause);

#endif
