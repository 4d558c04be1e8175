/* SPDX-License-Identifier: Apache-2.0 */
/* A leader hands over in one place. Its caller names the reason, and the table in handover.c says what
 * that reason waits for and what goes with the message. protocol/handover.c has the message itself.
 * Only the signal handler and the watchdog send their prepared copy directly.
 *
 * Invariant: a handover by choice leaves no member worse off, and no other handover waits for that. */
#ifndef RGUARD_RAFTLOG_REPLICA_HANDOVER_H
#define RGUARD_RAFTLOG_REPLICA_HANDOVER_H

#include "raftlog/node/node.h"

enum rguard_handover_reason {
    RGUARD_HANDOVER_OPERATOR,   /* The program has asked for it. */
    RGUARD_HANDOVER_CLOSE,      /* The program closes the replica. */
    RGUARD_HANDOVER_FAULT,      /* The state or the storage is damaged, or the process ends. */
    RGUARD_HANDOVER_REBUILD,    /* The state is about to be computed anew. */
    RGUARD_HANDOVER_DIVERGED,   /* The state differs from that of the others. */
    RGUARD_HANDOVER_BLOCKED,    /* An entry blocks this leader, and not the successor. */
    RGUARD_HANDOVER_NO_STATE,   /* This leader has no state, and has passed its log on. */
    RGUARD_HANDOVER_IN_DOUBT,   /* This leader's state is in doubt, and not the successor's. */
    RGUARD_HANDOVER_DISK_FULL,  /* The disk is full, and a majority has space. */
    RGUARD_HANDOVER_DISK_STALL, /* The disk does not answer, and the others' do. */
    RGUARD_HANDOVER_NETWORK_STALL, /* No majority answers. */
    RGUARD_HANDOVER_STEPPED_DOWN,  /* libraft has given up the lead, as after a removal. */
    RGUARD_HANDOVER_FAILPOINT,     /* A failpoint has asked for it. */
    RGUARD_HANDOVER_REPLAYING,     /* This leader still replays its log. */
    /* The remaining reasons are handovers by choice. */
    RGUARD_HANDOVER_SLOW_SNAPSHOT, /* A snapshot is about to block the loop. */
    RGUARD_HANDOVER_CUT_OFF,       /* The successor hears a member that this leader does not. */
    RGUARD_HANDOVER_SLOW_ENGINE,   /* This engine is slower than the load and the successor's. */
    RGUARD_HANDOVER_PRIORITY,      /* The successor has a higher priority. */
    RGUARD_HANDOVER_REASONS
};

/* A handover may have to wait for these conditions. */
enum rguard_handover_condition {
    /* The leader may send handover messages, and the successor has said that it is ready to lead. */
    RGUARD_SUCCESSOR_IS_READY = 1 << 0,
    /* The successor and every member that the leader hears can hear each other. */
    RGUARD_SUCCESSOR_HEARS_ALL = 1 << 1,
    /* No member that gets or has got this leader's snapshot is still catching up. */
    RGUARD_NOBODY_CATCHES_UP = 1 << 2,
    RGUARD_HANDOVER_CONDITIONS = (1 << 3) - 1
};

/* Tells whether a handover for @reason may go ahead when the conditions @met hold. It does no I/O. */
bool rguard__handover_allowed(enum rguard_handover_reason reason, unsigned met);
/* Tells whether this leader may now hand over to @successor for @reason. */
bool rguard__may_hand_over(const rguard_replica *rep, enum rguard_handover_reason reason,
                           uint64_t successor);
/* Sends the handover message for @reason, which names @successor unless that is 0. Returns to how many
 * peers it went. A reason that waits for something must have passed rguard__may_hand_over(). */
unsigned rguard__hand_over(rguard_replica *rep, enum rguard_handover_reason reason,
                           uint64_t successor);
/* Notes that the transfer of this leader's snapshot to @peer has made progress. */
void rguard__follower_catch_up_progressed(rguard_replica *rep, uint64_t peer);
/* Follows the members that catch up after such a transfer. Call it at every tick. */
void rguard__follower_catch_up_tick(rguard_replica *rep);

#endif
