/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_BUG_H
#define RGUARD_SIM_BUG_H

/* A bug belongs to one committed entry, and strikes whenever an engine that has it applies that
 * entry. sim_bug.c has the bugs and the operator, sim_bug_oracle.c the properties of tolerated and
 * rejected entries, and sim_bug_schedule.c the generator. sim.h includes this file. */

#include <stddef.h>
#include <stdint.h>

#define MAX_BUGS       4u
#define MAX_REJECTIONS 32u
/* The manual gives an error so many ms to pass. */
#define ERROR_MS 30000u

struct world;
struct node;
struct op;
struct step;
struct schedule;
struct raft_entry;
struct engine;

enum bug_kind {
    BUG_REWIND,  /* The violation can be rewound, and no mitigation helps. */
    BUG_RELOAD,  /* The violation needs a reload, and no mitigation helps. */
    BUG_ERROR,   /* The engine returns an error, which ends the process. */
    BUG_FATAL,   /* The violation may have hit anything, which ends the process. */
    BUG_OVERRUN, /* The engine overruns a slot, and padding absorbs that. */
    /* Every node overruns a slot. With padding, each of the chosen nodes has a result of its own. */
    BUG_DIFFERS,
    BUG_TIMEOUT, /* The entry outlasts the timeout of an apply. This kind needs a setup. */
    BUG_KINDS
};

/* The first argument of a `repeat` step chooses options.on_repeat. */
enum repeat { REPEAT_TOLERATE, REPEAT_REJECT, REPEAT_DEFAULT, REPEATS };

enum operator_mode { OPERATOR_AWAY, OPERATOR_REJECTS, OPERATOR_FORCES };

/* Each set of nodes has bit i for node i. */
struct bug
{
    enum bug_kind kind;
    uint64_t index;   /* The bug belongs to this entry, or to the next new write while this is 0. */
    uint64_t percent; /* It strikes in so many of 100 tries. */
    uint64_t chosen;  /* The step has named this set of nodes. */
    /* The processes of the first set have the bug, and those of the second will from their next
     * start on. */
    uint64_t running, installed;
    uint64_t tolerated;           /* The last result of these nodes has needed a mitigation. */
    uint64_t right;               /* These nodes have had the right result at some time. */
    unsigned failures[MAX_NODES]; /* It has struck each node so often in a row. */
    unsigned failures_at_boot[MAX_NODES]; /* This is that count when the node's process began. */
    /* For each node: when this bug first and last failed an apply, by that node's clock, and how often. */
    uint64_t first_struck[MAX_NODES], last_struck[MAX_NODES];
    unsigned strikes[MAX_NODES];
    /* These nodes have timed out under a doubled timeout, or had no history of restarts to double it by. */
    uint64_t had_their_time;
    bool counts; /* Some node has had the result in a state that clients may see. */
};

/* The committed entry @at rejects the entry @index. */
struct rejection
{
    uint64_t index, at;
    uint32_t boots[MAX_NODES]; /* The nodes were in these boots when that was committed. */
};

struct bugs
{
    /* The `repeat` step sets these options for the nodes and the clients. */
    unsigned on_repeat;
    bool aborts, sessions;
    /* True if the simulated nodes leave options.on_repeat at 0, and so get the library's default. */
    bool takes_default;
    /* True if a violation in an apply ends the process on the spot, as before a restart in place. */
    bool restarts;

    struct bug each[MAX_BUGS];
    unsigned n;
    uint64_t newest; /* This is the highest entry that any engine has been given. */
    uint64_t random;

    /* The operator looks at the leader every so many ms. */
    enum operator_mode operator_mode;
    uint64_t operator_ms;
    /* In the liveness phase, so many looks in a row have found a leader that needs force. */
    unsigned refusals;
    unsigned tied_looks; /* So many have found that the only states past its entry are in a tie. */
    uint64_t helped_at; /* The operator last resorted to force or to a fixed engine at this time. */
    uint64_t asked;     /* The operator has asked for the rejection of no entry after this one. */
    uint64_t blocking;  /* This entry has blocked the leader at the last look. */
    /* The entries up to this one existed when a node last started, or still lacked lost data. */
    uint64_t in_doubt;
    uint64_t longest; /* No log has had an entry after this one. */
    /* The operator has rejected these entries after a warning that a write may be undone. */
    uint64_t forced[MAX_REJECTIONS];
    unsigned n_forced;

    struct rejection rejections[MAX_REJECTIONS];
    unsigned n_rejections;
};

/* ---- sim_bug.c ------------------------------------------------------------------------------- */

/* Runs a `repeat`, `bug`, `build` or `operator` step. Returns false for any other step. */
bool bug_step(struct world *w, const struct step *s);
/* Notes of which entries the node cannot know whether it has applied them before a loss of data.
 * Call it after each of its events. */
void bug_observe(struct node *n);
/* Returns by how long the manual lets the errors of entries delay a recovery. */
uint64_t bug_error_delay(const struct world *w);
/* Gives the node's new process the bugs of the build that is installed. */
void bug_boot(struct node *n);
/* A simulated start replays its whole log at once, and is charged the time afterwards. If @n crashes within that
 * time, this function restores each bug's count of failures, which a success in that replay may have reset. */
void bug_crash(struct node *n);
/* Applies a command to @engine. After a `repeat` step it also adds @index to a checksum in the
 * state, so that no later write hides whether an entry has been applied. */
int bug_engine_apply(const struct world *w, struct engine *engine, uint64_t index, const void *cmd,
                     size_t len, void **result);
/* Applies a command to the node's engine, with the bugs that it has. @replays is true in a
 * reload. */
int bug_apply(struct node *n, uint64_t index, const void *cmd, size_t len, bool replays,
              void **result);
/* An entry that fails now and then can keep the members from ever blocking at a later one. If there are two such
 * entries, this function counts the excuse, installs a fixed engine, and returns true. */
bool bug_fix_if_hidden(struct world *w);
/* A full disk can cost the only member that has passed an entry its last confirmed snapshot. If that keeps @n
 * blocked, this function counts the excuse, installs a fixed engine, and returns true. */
bool bug_fix_if_unconfirmed(const struct node *n);
/* Sends for the operator of the liveness phase, who does what the manual says. */
void bug_end_faults(struct world *w);

/* ---- sim_bug_oracle.c ------------------------------------------------------------------------ */

/* Returns the index of the entry that @e rejects, or 0 if it is no rejection. */
uint64_t rejected_by(const struct raft_entry *e);
/* Checks the rejection of the entry @index, which is the model's last entry. Returns false if that
 * entry has been rejected before. */
bool oracle_rejection(struct world *w, uint64_t index);
/* Checks that the node may learn now that the entry @index is committed. */
void oracle_rejection_told(struct node *n, uint64_t index);
/* Checks that the node's engine may be given the entry @index for the first time. */
void oracle_rejection_awaited(struct node *n, uint64_t index);
/* Returns a rejection of an entry up to @index that the node does not know to be committed, or
 * NULL. The node's state may have that entry, and the model does not. */
const struct rejection *rejection_unknown_to(const struct node *n, uint64_t index);
/* Fails the run because a client has seen a state with the rejected entry @index, unless an
 * operator has forced that. */
void oracle_undone(struct world *w, uint64_t index);
/* Checks the tolerated results in the node's state after the entry @index, which clients may see
 * now. */
void oracle_tolerated(struct node *n, uint64_t index);

/* ---- sim_bug_schedule.c ---------------------------------------------------------------------- */

/* Adds bugs of the kinds in the bit set @kinds to @s, with an operator, and faults that strike
 * while the cluster deals with them. It lengthens the schedule if need be. */
void schedule_bugs(struct schedule *s, unsigned kinds);

#endif
