/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_GUARDED_INTERNAL_H
#define RGUARD_SIM_GUARDED_INTERNAL_H

/* This header is for the files that look into a node's replica. */

#include "sim.h"

#include "raftlog/replica/replica.h"

struct guarded
{
    struct raft raft;
    struct rguard_engine engine;
    rguard_replica *rep;
    int (*commit)(void *user, const struct rguard_mark *mark); /* This is the engine's own. */
    bool in_entry;                 /* The engine is applying or committing an entry. */
    bool checked;                  /* check_diverged() has run since this start. */
    unsigned failed_opens;         /* The disk has returned EIO to so many opens of the log. */
    uint64_t led_term, led_commit; /* These are the term and commit index when it last led. */
    uint64_t held_at;  /* This was the commit index when it last had a reason to block changes. */
    uint64_t snapshot; /* After the previous event, its newest snapshot had this index. */
    struct raft_transfer transfer; /* This is used only with the workaround for D14 switched off. */
};

static inline rguard_replica *replica_of(const struct node *n)
{
    return n->sut != NULL ? ((struct guarded *)n->sut)->rep : NULL;
}

static inline bool takes_part(const rguard_replica *rep)
{
    return rep->node.state.recovery == RGUARD_LADDER_SERVING ||
           rep->node.state.recovery == RGUARD_LADDER_LOG_VERIFIED ||
           rep->node.state.recovery == RGUARD_LADDER_PROBATION ||
           rep->node.state.recovery == RGUARD_LADDER_BLOCKED;
}

#endif
