/* SPDX-License-Identifier: Apache-2.0 */
/* A recovery that has not helped is tried again after a delay, which doubles each time. delay.c has the table
 * of all these delays, with their reasons. A wait that never grows stands beside its code. So do the pauses before
 * a start, which no node exists for yet (guard/violation/restart.c and guard/fault/ends.c). */
#ifndef RGUARD_RAFTLOG_NODE_DELAY_H
#define RGUARD_RAFTLOG_NODE_DELAY_H

#include "raftlog/node/timeout.h"

#include <limits.h>

enum rguard_delay {
    RGUARD_DELAY_ENTRY_RETRY,
    RGUARD_DELAY_SESSION_AFTER_REJECTION,
    RGUARD_DELAY_QUERIES_AFTER_CRASHES,
    RGUARD_DELAY_BACKGROUND_AFTER_CRASH,
    RGUARD_DELAY_SHORTAGE_RETRY,
    RGUARD_DELAY_SHORTAGE_RESTART,
    RGUARD_DELAY_SHORTAGE_WITH_ROOM,

    RGUARD_DELAY_REBUILD_IF_DIVERGED,
    RGUARD_DELAY_REBUILD_IF_DISPUTED,
    RGUARD_DELAY_REBUILD_IF_BLOCKED,
    RGUARD_DELAY_REBUILD_TO_CONFIRM,
    RGUARD_DELAY_REMEDY,
    RGUARD_DELAY_LOG_REPAIR,

    RGUARD_DELAY_SNAPSHOT_REPEAT,
    RGUARD_DELAY_SNAPSHOT_AFTER_ERROR,
    RGUARD_DELAY_SNAPSHOT_AFTER_CRASH,
    RGUARD_DELAY_SNAPSHOT_AFTER_BUG,
    RGUARD_DELAY_SNAPSHOT_OFFERS,
    RGUARD_DELAY_FETCH,
    RGUARD_DELAY_FETCH_IF_BEHIND,

    RGUARD_DELAY_HANDOVER_TO_BETTER,
    RGUARD_DELAY_HANDOVER_IF_CUT_OFF,
    RGUARD_DELAY_ASK_LEADER,
    RGUARD_DELAYS
};

/* After this many doublings any delay is at its longest. */
#define RGUARD_LONGEST UINT_MAX

struct rguard_node;

/* Returns the length of @delay in ms, after it has been doubled so often. */
uint64_t rguard__delay_ms(const struct rguard_node *node, enum rguard_delay delay,
                          unsigned doublings);
/* Starts @t at the time @now, after a failure, for twice *@last_ms, or for the first length of @delay if that is 0. *@last_ms gets
 * the new length; set it to 0 after a success. */
void rguard__back_off(const struct rguard_node *node, enum rguard_delay delay,
                      struct rguard_timeout *t, uint64_t *last_ms, uint64_t now);

#endif
