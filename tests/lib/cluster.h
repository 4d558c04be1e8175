/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_CLUSTER_H
#define RGUARD_TEST_CLUSTER_H

#include <raftguard/raftlog.h>
#include <uv.h>

#include "defaults.h"

/* This fixture runs up to five real replicas in one process and one loop, on loopback and in a
 * temporary directory. libraft, the log, sockets, arenas and the fault handler are all real.
 *
 * The engine is a counter, with its state in a packed slot and a scratch buffer in a guarded one.
 * The failpoint test/apply mutates the scratch buffer. The engine refuses a command of less than 8
 * bytes. */

#define CLUSTER_MAX 5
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
    bool up, closed;
};

struct cluster
{
    uv_loop_t loop;
    unsigned n, election_ms, heartbeat_ms, snapshot_threshold, snapshot_trailing;
    unsigned spare;        /* This many nodes, the last ones, are not in the list of peers. */
    size_t command_bytes;  /* Each command is padded to this size. */
    size_t snapshot_bytes; /* Each snapshot has this many bytes of padding. */
    /* These become the seams of the same names, for nodes that start from now on. */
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
};

/* Prepares the ports and directories of @n nodes, and starts none of them. */
void cluster_init(struct cluster *c, unsigned n);
/* Opens and starts node @i, and fails the test on an error. */
void cluster_up(struct cluster *c, unsigned i);
void cluster_down(struct cluster *c,
                  unsigned i); /* Closes node @i cleanly, and runs the loop until that is done. */
/* Closes all nodes and the loop, and removes the directories. */
void cluster_destroy(struct cluster *c);

/* Runs the loop until @done, for at most @ms, and returns false on a timeout. Time in which the
 * process was stalled hardly counts. */
bool cluster_until(struct cluster *c, bool (*done)(struct cluster *c), unsigned ms);
/* Runs the loop for @ms. */
void cluster_run(struct cluster *c, unsigned ms);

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
