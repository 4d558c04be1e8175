/* SPDX-License-Identifier: Apache-2.0 */
/* One place decides when a snapshot begins. Whoever needs one names a reason, and the table in
 * schedule.c says what that reason waits for. A reason stays set until an attempt has ended, or its
 * owner has withdrawn it. Whoever still needs a snapshot after a failure asks again.
 *
 * Invariant: the rules that protect the state hold for every reason. */
#ifndef RGUARD_RAFTLOG_REPLICA_SNAPSHOT_SCHEDULE_H
#define RGUARD_RAFTLOG_REPLICA_SNAPSHOT_SCHEDULE_H

#include "guard/support/callback.h"
#include "raftlog/node/node.h"

enum rguard_snapshot_reason {
    RGUARD_SNAPSHOT_THRESHOLD,    /* libraft has counted options.snapshot_threshold entries. */
    RGUARD_SNAPSHOT_LOG_SIZE,     /* The log has grown by its budget. */
    RGUARD_SNAPSHOT_LOG_ON_DISK,  /* It has done so if its padding on the disk is counted. */
    RGUARD_SNAPSHOT_LOG_OVERDUE,  /* It has grown by four times its budget. */
    RGUARD_SNAPSHOT_LONG_REPLAY,  /* A replay would take 30 seconds. */
    RGUARD_SNAPSHOT_CHEAPER_LOAD, /* A replay would take three seconds, and longer than a load. */
    RGUARD_SNAPSHOT_INTERIM,     /* One that links would shorten a replay (storage/compaction.c). */
    RGUARD_SNAPSHOT_DISK_SHORT,  /* The disk will soon lack space for it, or for an entry. */
    RGUARD_SNAPSHOT_DISK_FULL,   /* One is due, and the disk is full. */
    RGUARD_SNAPSHOT_FREES_SPACE, /* None is due, but one may free space on a full disk. */
    RGUARD_SNAPSHOT_REQUEST,     /* The program has asked for it. */
    RGUARD_SNAPSHOT_RETRY,       /* The program has asked after its engine had refused one. */
    RGUARD_SNAPSHOT_TOLERATED,   /* An entry in the log has needed a mitigation. */
    RGUARD_SNAPSHOT_DAMAGE,      /* The newest snapshot, or the log after it, cannot be read. */
    RGUARD_SNAPSHOT_UNUSABLE,    /* The newest snapshot is withheld, or does not load. */
    RGUARD_SNAPSHOT_PEER_WAITS,  /* A member needs a snapshot, and none is fit to be sent. */
    RGUARD_SNAPSHOT_PLANNED,     /* This is the entry at which a digest can be confirmed. */
    RGUARD_SNAPSHOT_CRASHED,     /* The last attempt has ended the process. */
    RGUARD_SNAPSHOT_TIE,          /* The state is in a tie, and is about to be rebuilt. */
    RGUARD_SNAPSHOT_REASONS
};

/* A snapshot may have to wait until these obstacles are gone. */
enum rguard_snapshot_obstacle {
    /* The state must not be saved now, another snapshot is being stored or received, or the pause
     * after a crash runs. */
    RGUARD_OBSTACLE_STATE = 1 << 0,
    /* The replica has given up on an entry, and its state lies before that. */
    RGUARD_OBSTACLE_BLOCKED = 1 << 1,
    /* The engine applies entries that libraft has passed already. */
    RGUARD_OBSTACLE_REPLAY = 1 << 2,
    /* The engine is behind what the cluster has committed. */
    RGUARD_OBSTACLE_BACKLOG = 1 << 3,
    /* Nothing has been applied since the last attempt, or the last command was rejected. */
    RGUARD_OBSTACLE_NO_ENTRY = 1 << 4,
    /* The pause after a failure runs. */
    RGUARD_OBSTACLE_PAUSE = 1 << 5,
    /* A snapshot was tried a short while ago, to replace a damaged one or to free a full disk. The pause
     * between such attempts doubles. */
    RGUARD_OBSTACLE_REPEAT = 1 << 6,
    /* Snapshots would take more than a tenth of this member's time, or the last is under 3 s old. */
    RGUARD_OBSTACLE_SHARE = 1 << 7,
    /* Other replicas of this process have as many children as may be forked at once. */
    RGUARD_OBSTACLE_CHILDREN = 1 << 8,
    /* The snapshot would block the loop, and it is not this member's turn (turn.h). */
    RGUARD_OBSTACLE_TURN = 1 << 9,
    /* The engine has yet to prepare its view. */
    RGUARD_OBSTACLE_PREPARE = 1 << 10,
    /* Snapshots would block the loop so often that they hold up one write in a hundred. */
    RGUARD_OBSTACLE_LATENCY = 1 << 11,
    RGUARD_OBSTACLES = (1 << 12) - 1
};

/* These steps are in the order of their progress. */
enum rguard_snapshot_step {
    RGUARD_STEP_NOTHING,
    RGUARD_STEP_WAIT,
    RGUARD_STEP_ASK_FOR_TURN,
    RGUARD_STEP_PREPARE_VIEW,
    RGUARD_STEP_BEGIN
};

struct rguard_schedule
{
    unsigned reasons; /* Bit r is set while a snapshot is wanted for the reason r. */
    /* True while the schedule itself has libraft ask the engine for a snapshot. */
    bool is_beginning;
    /* True if the snapshot that is about to begin is an interim one. */
    bool is_interim;
    uint64_t regular_ms; /* The last one of the other kind has begun at this time. */
    /* The last attempt that has stored nothing was made with the state at this index; 0 if none was. */
    uint64_t tried_at;
    /* While this runs, no further attempt is made for damage or to free space. */
    struct rguard_timeout repeat;
    uint64_t repeat_ms;
    uint64_t started_ms;             /* The first tick came at this time. */
    bool has_resumed;                /* True once the crashes of earlier processes are counted. */
    enum rguard__callback failed_in; /* The engine has last failed to save in this callback. */
};

/* Asks for a snapshot for @reason. It begins in a later loop step, so this may be called anywhere. */
static inline void rguard__snapshot_want(struct rguard_schedule *s, const struct rguard_node *node,
                                         enum rguard_snapshot_reason reason)
{
    if ((s->reasons >> reason & 1) == 0) {
        s->reasons |= 1u << reason;
        rguard__arm(node, RGUARD_TIMER_SOON, 0);
    }
}

/* Withdraws the wish for a snapshot for @reason, if there is one. */
static inline void rguard__snapshot_withdraw(struct rguard_schedule *s,
                                             enum rguard_snapshot_reason reason)
{
    s->reasons &= ~(1u << reason);
}

/* Notes that an attempt has ended. If it has @stored a snapshot, that meets every reason. Damage alone
 * outlasts a failure, because the scrub may need hours to find it again. */
static inline void rguard__snapshot_attempted(struct rguard_schedule *s, bool stored)
{
    s->reasons &= stored ? 0 : 1u << RGUARD_SNAPSHOT_DAMAGE;
    s->tried_at = stored ? 0 : s->tried_at;
}

/* Returns the furthest step that one of the @reasons, a set of bits, can take despite the @obstacles. It
 * does no I/O. */
enum rguard_snapshot_step rguard__snapshot_next(unsigned reasons, unsigned obstacles);
/* Takes the next step towards the snapshot that is wanted. Call it in a loop step, outside libraft. */
void rguard__schedule_process(rguard_replica *rep);
/* Looks at the disk for reasons, and takes the next step. Call it at every tick. */
void rguard__schedule_tick(rguard_replica *rep);
/* Tells whether the engine may be asked for the snapshot that libraft is about to begin. */
bool rguard__schedule_admits(rguard_replica *rep);
/* Notes that an interim snapshot has been made a regular one. */
void rguard__schedule_promoted(rguard_replica *rep);
/* Begins the planned snapshot (unconfirmed.h), if it is to precede the command @index. */
void rguard__snapshot_before_command(rguard_replica *rep, uint64_t index);
/* Tells whether the snapshot waits for something that ends by itself: its turn, another replica's child,
 * or the engine's preparation. */
bool rguard__snapshot_is_queued(const rguard_replica *rep);

/* ---- failure.c ------------------------------------------------------------------------------- */

/* Reports that @callback has failed, perhaps @in_child. Call it after rguard__compaction_failed(). */
void rguard__save_failed(rguard_replica *rep, enum rguard__callback callback, bool in_child);
/* Takes over the crashes of earlier processes, unless that has been done. */
void rguard__save_resume(rguard_replica *rep);
/* Returns how many ms ago a snapshot has last ended a process. */
uint64_t rguard__save_ended_ago_ms(const rguard_replica *rep);
/* Returns how many snapshots in a row the engine is known to have crashed in. */
unsigned rguard__save_crashes(const rguard_replica *rep);
/* Tells whether a snapshot that has ended a process is to be tried again, once the pause allows it. */
bool rguard__save_is_owed(const rguard_replica *rep);
/* Ends the pause after a crash, if it is long enough and the cluster can spare this member. */
void rguard__save_if_spared(rguard_replica *rep);
/* Tells whether a snapshot is under way that is likely to end the process. */
bool rguard__save_may_crash(const rguard_replica *rep);

#endif
