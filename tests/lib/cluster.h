/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_CLUSTER_H
#define RGUARD_TEST_CLUSTER_H

#include <raftguard/host.h>
#include <raftguard/raftlog.h>
#include <uv.h>

/* This is the harness for real replicas inside a test's process. It runs up to five nodes, on
 * loopback and in a temporary directory. libraft, the log, sockets, arenas and the fault handler
 * are all real. A node is one of two things:
 *
 *   - A replica (cluster_init, cluster_up). All of them share one loop.
 *   - A multi-Raft host with a replica of each of its groups (cluster_init_hosts, cluster_host_up,
 *     cluster_start). Each host has a loop of its own, so that one can stand still.
 *
 * The engine of cluster_up() is a counter, with its state in a packed slot and a scratch buffer in
 * a guarded one. The failpoint test/apply mutates the scratch buffer. The engine refuses a command
 * of less than 8 bytes. files_cluster.h and groups.h bring other engines. */

#define CLUSTER_MAX 5
/* The groups of a host have numbers from 1 to this. */
#define CLUSTER_GROUPS 12
/* AWAIT() fails the test after so long. */
#define CLUSTER_PATIENCE_MS 30000u
/* With this election timeout nobody campaigns or steps down during a test, however busy the machine.
 * Only a handover or cluster_elect() then makes a leader. */
#define CLUSTER_NEVER_MS (20 * CLUSTER_PATIENCE_MS)
/* A request that a change of leader may refuse or undo is tried this often. */
#define CLUSTER_TRIES 200

struct test_engine
{
    struct rguard_engine engine;
    rguard_arena *arenas[2];
    struct test_state *state; /* The state lives in a packed slot. */
    uint8_t *scratch;         /* These 64 bytes live in a guarded slot. */
    uint64_t restored;        /* This counts the calls of restore(). */
    size_t ballast;           /* A snapshot has this many bytes of padding after the state. */
    uint8_t *frozen;          /* This is the snapshot that is being read in slices, or NULL. */
    size_t frozen_read;
};

/* This is a replica beside the node's own. @rep is NULL while it is closed. */
struct test_replica
{
    struct raft raft;
    rguard_replica *rep;
};

struct test_node
{
    struct cluster *cluster;
    struct raft raft;
    rguard_replica *rep;
    struct test_engine engine;
    char address[32], dir[128];
    /* If this is set, the node joins through that address and gets no list of peers. */
    const char *join;
    unsigned removals; /* This counts the calls of the `removed` callback. */
    bool up;           /* The node's own replica is open. */

    /* These are only for a host. */
    uv_loop_t loop;
    bool stands_still; /* Its loop does not run. */
    rguard_host *host; /* This is NULL while the host is closed. */
    struct test_replica groups[CLUSTER_GROUPS + 1];
};

struct cluster
{
    uv_loop_t loop;
    uv_timer_t tick; /* It wakes the loop, so that a test can look at its condition. */
    bool has_hosts;
    unsigned n, election_ms, heartbeat_ms, snapshot_threshold, snapshot_trailing;
    unsigned spare;        /* This many nodes, the last ones, are not in the list of peers. */
    size_t command_bytes;  /* Each command is padded to this size. */
    size_t snapshot_bytes; /* Each snapshot has this many bytes of padding. */
    /* These become the fields of struct rguard_env with the same names, for nodes that start from now on. */
    size_t log_budget, log_memory;
    bool slices; /* Snapshots are made in slices, through freeze(). */
    /* This hook, unless NULL, may change the engine and the options before a node opens. */
    void (*prepare)(struct test_node *node, struct rguard_replica_options *o);
    char dir[96];
    struct rguard_peer peers[CLUSTER_MAX];
    struct test_node nodes[CLUSTER_MAX];
    unsigned acked, lost;
    bool read_done;
    int read_status;
    bool verbose;
    char why[512]; /* This says why the last open or start has failed. */
};

/* ---- starting and stopping ------------------------------------------------------------------- */

/* Prepares the ports and directories of @n nodes, and starts none of them. The directories are below
 * $TMPDIR if that is set, and else in memory, where no other program's writes can stall them. */
void cluster_init(struct cluster *c, unsigned n);
/* Does the same for @n hosts. */
void cluster_init_hosts(struct cluster *c, unsigned n);
/* Gives @c a new loop. A child process needs that before it runs nodes of its parent's cluster. */
void cluster_new_loop(struct cluster *c);

/* Opens and starts node @i, and fails the test on an error. */
void cluster_up(struct cluster *c, unsigned i);
/* Returns the usual options of the host @node, and opens it with the options @o. */
struct rguard_host_options cluster_host_options(struct test_node *node);
void cluster_host_up(struct test_node *node, const struct rguard_host_options *o);
/* Opens and starts @r, which logs as a part of @node. The options need no size, raft or log.
 * cluster_start() fails the test on an error. cluster_try_start() returns it, and @r must then be
 * stopped if it is open. */
void cluster_start(struct test_node *node, struct test_replica *r, struct rguard_replica_options o);
int cluster_try_start(struct test_node *node, struct test_replica *r,
                      struct rguard_replica_options o);

/* Closes @r cleanly, and runs the loops until that is done. */
void cluster_stop(struct cluster *c, struct test_replica *r);
/* Does the same with node @i: with its replica, or with its groups and its host. */
void cluster_down(struct cluster *c, unsigned i);
/* Closes all nodes and the loops, and removes the directories. */
void cluster_destroy(struct cluster *c);

/* ---- running and waiting --------------------------------------------------------------------- */

/* In all of these, time in which the process was stalled hardly counts. The loops do not run again
 * once a condition is true, so the caller sees the state that it has waited for. */

/* Runs the loops of the cluster @c until @condition is true, and fails the test if it never is. */
#define AWAIT(c, condition)                                                          \
    do {                                                                             \
        for (uint64_t waited_ns_ = 0; !(condition); waited_ns_ += cluster_turn(c)) { \
            if (waited_ns_ > CLUSTER_PATIENCE_MS * UINT64_C(1000000)) {              \
                fail_msg("never: %s", #condition);                                   \
            }                                                                        \
        }                                                                            \
    } while (0)

/* Runs the loops until @done, for at most @ms, and returns false on a timeout. */
bool cluster_until(struct cluster *c, bool (*done)(struct cluster *c), unsigned ms);
/* Runs the loops for @ms. This is for showing that something does not happen. */
void cluster_run(struct cluster *c, unsigned ms);
/* Runs each loop once, after a short wait for an event. Returns how many nanoseconds that counts. */
uint64_t cluster_turn(struct cluster *c);

/* ---- the replicas of cluster_up() ------------------------------------------------------------ */

/* Starts the founders, has the first of them elected, and waits until it has nothing left to append. */
void cluster_found(struct cluster *c);
/* Has node @i campaign once, without waiting for its election timeout. */
void cluster_campaign(struct cluster *c, unsigned i);
/* Has node @i campaign until some node leads. */
void cluster_elect(struct cluster *c, unsigned i);

/* Returns the index of the leader of the highest term, or -1. */
int cluster_leader(struct cluster *c);
/* Returns the index of the leader, and first runs the loop for as long as there is none. */
unsigned cluster_await_leader(struct cluster *c);
/* Returns the result of rguard_replica_info() for node @i. */
struct rguard_replica_info cluster_info(struct cluster *c, unsigned i);

/* Proposes @n increments of @value at node @i, and returns how many it has accepted. */
unsigned cluster_propose(struct cluster *c, unsigned i, unsigned n, uint64_t value,
                         rguard_propose_cb cb, void *user);

/* Proposes @n increments of @value at the present leader and waits until all are answered. Returns
 * how many were acknowledged. */
unsigned cluster_write(struct cluster *c, unsigned n, uint64_t value);
/* Writes until @n increments are acknowledged. On a busy machine the leader can change at any time;
 * an increment that was cut off by that is repeated, and may be applied twice. */
void cluster_commit(struct cluster *c, unsigned n, uint64_t value);
/* Writes increments of @value until each running node has two snapshots on its disk, and so has cut
 * its log. A number of entries does not ensure that, because a snapshot is stored only
 * when peers have confirmed its digest, and a close discards one that still waits. */
void cluster_commit_snapshots(struct cluster *c, uint64_t value);
/* Has @rep begin a snapshot as it would for a repair, if nothing is in the way. */
void cluster_snapshot_now(rguard_replica *rep);
/* Returns true if all running nodes serve, have applied their whole logs, and have the same applied
 * index and digest. */
bool cluster_alike(struct cluster *c);
/* Returns true if some running node leads. */
bool cluster_has_leader(struct cluster *c);
/* Returns true if there is a leader and cluster_alike() holds. */
bool cluster_has_converged(struct cluster *c);

#endif
