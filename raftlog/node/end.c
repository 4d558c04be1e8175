/* SPDX-License-Identifier: Apache-2.0 */
/* This file has the table of the causes for which a process ends (end.h), and ends it. */
#include "guard/support/output.h"
#include "guard/violation/restart.h"
#include "raftlog/node/node.h"
#include "raftlog/trouble/recorder.h"

#include "guard/support/testing.h"
#include "guard/violation/exit.h"

#define EXITS     RGUARD_END_EXITS
#define BY_POLICY RGUARD_END_BY_POLICY
#define DAMAGED   RGUARD_END_BY_POLICY_WITHOUT_STATE

/* Each of these gives the last two columns. An entry can fail five times: twice as it is, and then
 * once with each of an arena's three sizes of padding. The heap, which no simulator has, may try five.
 * The tries of a blocked replica come on top (replica/failed_entry/retry.c). */
#define ONCE                 1, false
#define TWICE                2, false
#define FIVE_TIMES           5, false
#define ONCE_AND_LATER       1, true
#define FIVE_TIMES_AND_LATER 5, true

static const struct rguard_end_rule rules[RGUARD_ENDS] = {
    [RGUARD_END_STORAGE] = {"its storage failed", EXITS, ONCE},
    [RGUARD_END_INSTALL_NOT_STORED] = {"a snapshot that replaces the log could not be stored",
                                       EXITS, ONCE},
    [RGUARD_END_FETCH_NOT_STORED] = {"a member's snapshot could not be stored", EXITS, ONCE},
    [RGUARD_END_TRUNCATION_NOT_STORED] = {"entries that were not committed could not be dropped",
                                          EXITS, ONCE},
    [RGUARD_END_LOAD_SHORTAGE] = {"the engine lacks what it needs to load a snapshot", EXITS, ONCE},
    [RGUARD_END_START_FAILED] = {"it cannot take part", EXITS, ONCE},
    [RGUARD_END_ENGINE_STORAGE] = {"the engine's storage failed", EXITS, ONCE},
    [RGUARD_END_ANSWER_NOT_STORED] = {"the engine cannot store a client's answer", EXITS, ONCE},
    [RGUARD_END_NO_MEMORY] = {"out of memory", EXITS, ONCE},
    [RGUARD_END_LIBRAFT] = {"libraft cannot continue", EXITS, ONCE},
    [RGUARD_END_LIBRAFT_KEEPS_ENTRY] = {"libraft cannot take back an entry that was refused", EXITS,
                                        ONCE},
    [RGUARD_END_COMMIT_CONTRADICTED] = {"the leader's log contradicts a committed entry", EXITS,
                                        ONCE},
    [RGUARD_END_BAD_CONFIGURATION] = {"a committed configuration cannot be read", EXITS, ONCE},

    [RGUARD_END_ENTRY_DAMAGED] = {"an entry is damaged in memory and cannot be read from the log",
                                  DAMAGED, ONCE},
    [RGUARD_END_PROPOSAL_DAMAGED] = {"a command was damaged in memory before it was appended",
                                     DAMAGED, ONCE},
    [RGUARD_END_SESSIONS_DAMAGED] = {"the table of clients is damaged", DAMAGED, ONCE},
    [RGUARD_END_LOGS_DIFFER] = {"the log in memory and the log on disk have come apart", DAMAGED,
                                ONCE},

    [RGUARD_END_FATAL_FAULT] = {"a fault restarts it in place", BY_POLICY, FIVE_TIMES},
    [RGUARD_END_APPLY_ERROR] = {"its engine has returned an error for an entry", BY_POLICY,
                                FIVE_TIMES},
    [RGUARD_END_SHORTAGE] = {"nothing else undoes an entry that has met a shortage", BY_POLICY,
                             ONCE_AND_LATER},
    [RGUARD_END_SHORTAGE_WITH_ROOM] =
        {"its engine still lacks space, although the disk has long had room", BY_POLICY,
         ONCE_AND_LATER},
    [RGUARD_END_EXTENT_UNKNOWN] = {"what else was hit is not known", BY_POLICY, FIVE_TIMES},
    [RGUARD_END_POLICY_RESTART] = {"policy is restart", BY_POLICY, FIVE_TIMES_AND_LATER},
    [RGUARD_END_POLICY_ABORT] = {"policy is abort", BY_POLICY, FIVE_TIMES_AND_LATER},

    [RGUARD_END_NOT_LOADED] = {"the state can no longer be trusted", BY_POLICY, ONCE},
    [RGUARD_END_RECEIVED_NOT_LOADED] =
        {"a member's snapshot did not load, so the state can no longer be trusted", BY_POLICY,
         ONCE_AND_LATER},
    [RGUARD_END_PARTLY_LOADED] = {"the engine holds a part of a snapshot, and cannot return to the "
                                  "empty state",
                                  BY_POLICY, ONCE},
    [RGUARD_END_LINKED_FILE_DAMAGED] = {"a file that its state shares with a snapshot is damaged",
                                        BY_POLICY, ONCE},
    [RGUARD_END_FILE_DAMAGED] = {"the engine has found a file of its own damaged", BY_POLICY,
                                 TWICE},
    [RGUARD_END_DATABASE_IN_DOUBT] =
        {"its state has been kept over two faults or a wild write, and is built anew", BY_POLICY,
         ONCE},
    [RGUARD_END_DATABASE_LOGGED] =
        {"its log has caught up with a state that it does not trust, which is built anew", DAMAGED,
         ONCE},
    [RGUARD_END_LACKS_PADDING] =
        {"an entry has overrun an older block on two members, and only a new "
         "load gives that block padding",
         BY_POLICY, FIVE_TIMES},
    [RGUARD_END_CONTAINS_REJECTED] = {"its state contains an entry that has been rejected",
                                      BY_POLICY, ONCE},
    [RGUARD_END_RESULT_GIVEN_UP] = {"a member needs its state without a result that was given up",
                                    BY_POLICY, ONCE},
    [RGUARD_END_DISPUTED] = {"its state is disputed, and a blocked member needs it", BY_POLICY,
                             ONCE_AND_LATER},
    [RGUARD_END_TIED] = {"its state is in a tie, and is built anew", BY_POLICY, ONCE},
    [RGUARD_END_UNCONFIRMED] = {"it has applied an entry that blocks two members, and checks that",
                                BY_POLICY, ONCE_AND_LATER},
    [RGUARD_END_REPLAY_FAILED] =
        {"its replay has failed, so it returns to the state that it has saved", BY_POLICY,
         ONCE_AND_LATER},
    [RGUARD_END_DIGEST_DIFFERS] = {"content digest differs from a peer's after a rollback",
                                   BY_POLICY, ONCE},
    [RGUARD_END_PEER_FORGOT] = {"nobody leads, and a peer remembers nothing that can be compared",
                                BY_POLICY, ONCE},
    [RGUARD_END_PEER_BEHIND] = {"nobody leads, and a peer has applied less than can be compared",
                                BY_POLICY, ONCE},

    [RGUARD_END_RESYNC] = {"its state is wrong, and the next process re-syncs", BY_POLICY, ONCE},
    [RGUARD_END_LOST_CONFIGURATION] = {"a configuration that was not committed is truncated; the "
                                       "one before it is read from the log",
                                       BY_POLICY, ONCE},
    [RGUARD_END_LEFTOVERS] = {"entries that were not committed are in the way of a snapshot",
                              BY_POLICY, ONCE},
};

const struct rguard_end_rule *rguard__end_rule(enum rguard_end cause)
{
    RGUARD_ASSERT(cause < RGUARD_ENDS && rules[cause].words != NULL);
    return &rules[cause];
}

void rguard__node_end(struct rguard_node *node, enum rguard_end cause)
{
    const struct rguard_end_rule *rule = rguard__end_rule(cause);
    const bool restarts = rule->action != EXITS && node->restarts && rguard__restarts();
    node->ends_for_damage |= rule->action == DAMAGED;
    if (node->env.die == NULL) { /* In a simulator only the node ends. */
        rguard__output_ending();
    }
    rguard__engine_lines_flush(node);
    node->on_fatal(node, rule->words, restarts);
    rguard__recorder_start(node->env.recorder);
    rguard__recorder_flush(node->env.recorder);
    if (restarts) {
        rguard__restart();
    }
    if (rguard__exiting()) {
        rguard__exit_park();
    }
    rguard__abort_on_purpose();
}
