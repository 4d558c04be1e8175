/* SPDX-License-Identifier: Apache-2.0 */
/* A replica that has applied an entry under a new mitigation shows that result to nobody until the
 * other members have reported theirs (blocked_wait.c). This file says what their reports mean. */
#ifndef RGUARD_RAFTLOG_REPLICA_VERDICT_H
#define RGUARD_RAFTLOG_REPLICA_VERDICT_H

#include "raftlog/protocol/failed_entry.h"

/* This is what a replica knows of its result of the entry that blocks it. */
enum rguard_result {
    RGUARD_RESULT_NONE,      /* The entry has no result here. */
    RGUARD_RESULT_TOLERATED, /* The entry has met the bug here. */
    RGUARD_RESULT_CLEAN,     /* It has not failed here, and no error of it was counted. */
    RGUARD_RESULT_SUSPECT,   /* Nobody can judge it, and a later digest has differed before. */
    RGUARD_RESULT_GIVEN_UP,  /* It is never shown here, but may confirm a peer's. */
    RGUARD_RESULT_OVERRULED  /* A member has applied it with another digest. */
};

/* This is all that the verdict knows of the replica itself. */
struct rguard_own_result
{
    /* This is neither RGUARD_RESULT_NONE nor RGUARD_RESULT_GIVEN_UP. */
    enum rguard_result result;
    /* True if the log has a rejection of the entry, committed or not. */
    bool may_be_rejected;
    /* True if this replica's state has once differed from its peers' after the entry. */
    bool has_differed_later;
    /* True if this replica asks a member for its state, in place of a result that it doubts. */
    bool has_source;
    /* True if that state is arriving, or the time for which it is awaited has not run out. */
    bool expects_state;
    /* True if a member has just asked for the state before the entry, and no snapshot has that,
     * or none is sent because this replica has diverged. */
    bool is_asked_for_earlier_state;
    /* True if the wait has lasted so long that voters which have not reported count as lost. */
    bool is_stuck;
};

enum rguard_judgement {
    /* The replica waits for further reports, or for a member's state. */
    RGUARD_JUDGE_WAIT,
    /* The result counts, because a majority of the voters has the same digest. */
    RGUARD_JUDGE_COUNTS,

    /* After the next two, the replica asks a member for its state. It keeps the result until that
     * has arrived, because the member may be the wrong one, and a majority may yet agree. */

    /* A member has applied the entry, with another digest. */
    RGUARD_JUDGE_OVERRULED,
    /* A member is so far ahead that it has forgotten its digest, and a later one has differed. */
    RGUARD_JUDGE_SUSPECT,

    /* After the next four, the result stays unconfirmed, and a later digest is compared. */

    /* Those that have applied the entry otherwise are in a tie, and a third member agrees. */
    RGUARD_JUDGE_KEEP_IN_TIE,
    /* Too many have failed, but this replica has met no bug, and nobody has another result. */
    RGUARD_JUDGE_KEEP_CLEAN,
    /* Every majority has a voter that needs this replica's state to be rid of a rejected entry. */
    RGUARD_JUDGE_KEEP_NEEDED,
    /* A member is so far ahead that it has forgotten its digest. */
    RGUARD_JUDGE_KEEP_FORGOTTEN,

    /* After the last two, the result is given up, and the entry counts as one that keeps failing. */

    /* Every majority has a voter that needs the state before the entry (disputed.c). */
    RGUARD_JUDGE_GIVE_WAY,
    /* No majority can have the same digest any more. */
    RGUARD_JUDGE_GIVE_UP,
    RGUARD_JUDGEMENTS
};

/* Returns what the members' reports @c mean for the result @own. After RGUARD_JUDGE_OVERRULED or
 * RGUARD_JUDGE_SUSPECT, note that in @own.result and ask again. It does no I/O. */
enum rguard_judgement rguard__judge(struct rguard_entry_count c, struct rguard_own_result own);

#endif
