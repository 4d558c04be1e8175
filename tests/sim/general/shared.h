/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_SIM_SHARED_H
#define RGUARD_SIM_SHARED_H

/* All members of a cluster run one program, and so share its bugs. Such a bug strikes from its step on,
 * until the operator deploys a fix, or until it comes to rest with the end of the faults. The cluster
 * must then serve again, although nobody restarts a member.
 *
 *     shared.c   has the bugs, and bounds the restarts that they cost
 *     save_bug.c has those in the callbacks that save a snapshot
 *     heap.c     stands in for the guarded heap, and for what one process image tells the next
 *     remedy.c   judges what a member gives up in order to recover
 *     spared.c   judges a member's answer that the cluster can do without it
 *
 * sim.h includes this file. */

#include "guard/mitigation/heap.h"
#include "guard/violation/restart.h"

/* ---- shared.c -------------------------------------------------------------------------------- */

enum load_bug {
    LOAD_IS_RIGHT,
    LOAD_REFUSES, /* A load fails with -EINVAL if its snapshot has a certain value. */
    LOAD_DROPS,   /* It drops the last byte of that value instead, which shows in the digest. */
    LOAD_CRASHES, /* It crashes on that value. */
    LOAD_ERRS     /* Every load fails with -EIO. */
};

enum misuse {
    MISUSE_NONE,
    /* The engine writes to a freed block. The heap sees that only if it has sampled the block. */
    MISUSE_SAMPLED,
    /* The heap sees that write each time. */
    MISUSE_SEEN,
    /* The engine writes far behind a block, and the heap blames another neighbour each time. */
    MISUSE_SKIPS
};

struct shared_bugs
{
    uint64_t random;
    bool is_fixed; /* The processes that start from now on have none of these bugs. */

    /* load() has this bug until the time @load_ends. It concerns what the write @op has given to @key. */
    enum load_bug load;
    vtime load_ends;
    unsigned key;
    uint64_t op;

    /* A client sends its bad request to each member so many more times, with this pause between two members. */
    unsigned bad_rounds;
    vtime bad_pause;
    /* This entry is so slow that a bad request comes while it is replayed; 0 if there is none. */
    uint64_t slow_entry;

    unsigned deadly_queries; /* So many more queries crash the member that runs them. */

    /* Each command or query of the key @misused_key misuses a block in this way. */
    enum misuse misuse;
    enum finding misused_in;
    unsigned misused_key;

    /* Misuse and deadly queries have ended so many processes. */
    unsigned ends_by_misuse, ends_by_query;
    /* Misuse has ended the first at this time, and a deadly query the last at that one. */
    vtime first_end, query_end;
    vtime
        mitigated_at; /* Some member has first had a mitigation against the misuse at this time, or 0. */
};

/* This is a node's part in the bugs that all share. */
struct sharing
{
    bool has_fix;        /* Its process runs the fixed build. */
    bool load_has_erred; /* A bug has made a load of its process fail. */
    unsigned strikes;    /* Such bugs have struck the node so often. */
    unsigned ends;       /* So many of those strikes have ended its process. */
    unsigned beside;     /* So many more bad requests come while it applies the slow entry. */
    uint32_t query_boot; /* A deadly query has ended the process of this boot. */
    /* The load of the snapshot at this index has crashed so often in a row, first at this time. */
    uint64_t crashed_at;
    uint32_t
        senders; /* This bit set of members has sent that snapshot. Bit 0 is for the node's own. */
    unsigned crashes;
    vtime crashes_since;
};

/* Runs a `load_bug`, `save_bug`, `bad_request`, `deadly_queries`, `misuse` or `deploy` step. Returns false for any
 * other step. */
bool shared_step(struct world *w, const struct step *s);
/* Notes that a shared bug is about to end the process of @n. */
void shared_count_strike(struct node *n);
/* Gives the new process of @n the build that is installed. */
void shared_boot(struct node *n);
/* Lets a bug strike in the load of the snapshot at @index, which has just replaced the state of @n. Returns
 * the load's error, and sets *@drops to the key whose value is to lose a byte, or to -1. */
int shared_load(struct node *n, uint64_t index, int *drops);
/* Lets a bug strike while @n applies the entry @index, which writes @key. */
void shared_apply(struct node *n, uint64_t index, unsigned key);
/* Lets a bug strike while @n reads @key. */
void shared_query(struct node *n, unsigned key);
/* Notes that a client's read of @key is about to crash the process of the node @n. */
void shared_query_ends(struct node *n, unsigned key);
/* Returns true if no fault has struck so far but steps of the @kind, and there are three voters or more. */
bool shared_is_alone(const struct world *w, unsigned kind);

/* ---- save_bug.c ------------------------------------------------------------------------------ */

enum save_bug { SAVE_IS_RIGHT, SAVE_CRASHES, SAVE_IS_KILLED };
/* A save makes these calls, of which an engine may lack some. snapshot() stands for all but the check. */
enum save_call { SAVE_OPENS, SAVE_WRITES, SAVE_CLOSES, SAVE_CHECKS, SAVE_CALLS };

/* Plants a bug that ends a process while its engine saves a snapshot, as the step @s of a schedule asks. */
void save_bug_step(struct world *w, const struct step *s);
/* Lets a bug strike in this @call of @n. It then does not return. */
void save_bug_strike(struct node *n, enum save_call call);
/* Gives the new process of @n its count of ends in saves, as a real one's file would. */
void save_bug_boot(struct node *n);
/* Notes that an operator asks @n for a snapshot, which ends its pause. */
void save_bug_request(const struct node *n);
/* Tells whether @n has stored no snapshot since one has ended its process. */
bool save_bug_is_open(const struct node *n);
/* Returns how long the slowest member may take to store one, once the bug is gone. */
vtime save_bug_delay(const struct world *w);

/* ---- heap.c ---------------------------------------------------------------------------------- */

#define HEAP_SITES 8u

/* This is what the guard and the heap know in one process image of a node. */
struct image
{
    struct rguard__history history;
    unsigned findings
        [HEAP_SITES]; /* Its earlier images have made so many findings by chance at each site. */
    uint16_t flags[HEAP_SITES]; /* Each site has these mitigations (guard/mitigation/padding.h). */
    uint64_t hits[RGUARD__ERRORS];
    unsigned traps;                     /* So many more blocks get a trap. */
    bool has_trapped;                   /* One has sprung, and the library has not asked since. */
    struct rguard__diagnosis diagnosis; /* This explains the finding that ends the image. */
    uint64_t query; /* That image ends in the query with this fingerprint, or 0. */
};

/* This stands in for the guarded heap, and answers for the simulated node whose step is running. */
extern const struct rguard__heap heap_model;
/* Tells whether the heap would now find that the entry @index has lost a write. The model's state stays right. */
bool heap_loses_write(const struct world *w, uint64_t index);

/* Lets the library find the heap of whichever node of @w is running. */
void heap_init(struct world *w);
/* Prepares the next image of @n, which inherits a history if the last one has restarted @in_place. */
void heap_next_image(struct node *n, bool in_place);
/* Lets the engine of @n misuse a block. Returns false if the heap tolerates that or overlooks it. After true
 * the caller has to end the process, with the violation @v. */
bool heap_misuse(struct node *n, enum misuse how, struct rguard_violation *v);

/* ---- remedy.c -------------------------------------------------------------------------------- */

/* The oracle of remedies remembers this of each node. */
struct remedies
{
    vtime ran_at;       /* The node last ran, and had a path to another node, at this time. */
    uint32_t served_in; /* It has answered a client in this boot. */
    bool has_state;     /* It had a right state after its last event. */
    uint64_t applied;   /* That state was at this entry. */
    char snapshot[64];  /* This file was its newest snapshot when it last had a state, or "". */
    /* Its last load was of the snapshot at this index, or has mismatched if that is UINT64_MAX. */
    uint64_t matched;
    /* Its database was intact when so many faults outside the engine had ended its last processes. */
    unsigned outside_faults;
    /* This says what its next process has to do with that database. */
    enum { DATABASE_IS_UNJUDGED, DATABASE_MUST_STAY, DATABASE_MUST_GO } database;
    /* True if a bug has struck its engine in a command or a query. */
    bool is_struck;
    uint32_t reported_keys; /* Its engine has reported damage in the queries of these keys. */
    bool starved_engine; /* A snapshot of its process has taken the last free space of its disk. */
};

/* Notes what @n has after an event, and checks that it has lost no file for nothing. */
void remedy_observe(struct node *n);
/* Judges that the engine of @n is about to replace its state by the snapshot at @index. */
void remedy_judge_load(struct node *n, uint64_t index);
/* Judges that @n discards a log that is intact. */
void remedy_judge_resync(struct node *n);
/* Judges that the watchdog of @n has sent its handover message, because its loop stands still. */
void remedy_judge_stall(struct node *n);
/* Notes that the process of @n ends by itself. */
void remedy_process_ends(struct node *n);

/* ---- spared.c -------------------------------------------------------------------------------- */

/* The model knows this of a node, in order to say whether the cluster can spare it or another. */
struct spared
{
    /* The node was last ready to serve at this time, which is NEVER while it is. */
    vtime ready_until;
    /* It last had a connection from each node at this time, which is NEVER while it has one. */
    vtime connected_until[MAX_NODES + 1];
    /* Its replica has wanted a remedy from the first of these times to the second. */
    vtime asks_since, asked_at;
    /* True if the newest leader, which may be down by now, does not count the node as a voter. */
    bool is_no_voter;
    /* This is the question of the last `probe` step. */
    struct probe probe;
};

/* Notes whether @n is ready, after one of its events or the end of its process. */
void spared_observe(struct node *n);
/* Tells whether a majority of the voters has lately been ready without @n. */
bool spared_lately(const struct node *n);
/* Tells whether @n has kept its database over two faults, and has to rebuild it now, because a majority of the
 * voters is ready without it and has no lasting fault. */
bool spared_owes_rebuild(const struct node *n);
/* Tells whether some member has kept its database over two faults, and so may rebuild it at any time. */
bool spared_may_yet_rebuild(struct world *w);
/* Tells whether a majority of the voters has lately been running without the leader @n, or @n
 * is too new to know. */
bool spared_from_leading(const struct node *n);
/* Returns true if @n says that it may be stopped, and judges that answer. A zeroed @p begins a new
 * question. Call it inside node_enter(). */
bool spared_probe(struct node *n, struct probe *p);

#endif
