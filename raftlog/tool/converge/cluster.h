/* SPDX-License-Identifier: Apache-2.0 */
#ifndef CV_CLUSTER_H
#define CV_CLUSTER_H

#include <sys/types.h>

#include "converge.h"

/* A cluster of real processes on 127.0.0.1. Each node has its own data directory, output file,
 * trace ring and failpoint socket. No node outlives the supervisor: every path out of a run calls
 * cv_cluster_close(), and the kernel kills the nodes if the supervisor dies (PR_SET_PDEATHSIG). */

struct cv_node
{
    /* Clients connect to @port, and peers to @raft_port. */
    unsigned id, port, raft_port;
    /* The node listens on this port if the relay, a proxy that injects network faults, listens on
     * its @raft_port. */
    unsigned bind_port;
    /* The process id is 0 while the node is down. */
    pid_t pid;
    /* The node has been started this many times in the current run. */
    unsigned starts;
    /* The current run's lines begin at this offset in the node's output file. */
    off_t log_from;
    /* These failpoints are armed when the node next starts. */
    char failpoints[80];
    /* The process had waited this many ns for a processor when that was last sampled. */
    uint64_t waited_ns;
    /* True while its trace says that it loads a snapshot. */
    bool loads;
    struct cv_ring ring;
};

/* Holds what a node reports about itself. */
struct cv_status
{
    bool leads;
    /* True if the node is a leader or a follower that serves and votes. */
    bool serving;
    /* True if the node is not connected to all its peers. */
    bool misses_a_peer;
    uint64_t term, applied, digest;
    /* These are as in struct cv_final. */
    bool counts;
    uint64_t tolerated, rejected;
    /* A node of the test library says what guards its memory: "heap", "arena" or "none". For any
     * other node this is empty. */
    char guard[8];
    /* The test library's table of writes adds this many bytes to a snapshot. It is 0 for a node that
     * keeps the keys and values in its engine. */
    uint64_t table_bytes;
    /* After -EPROTO, this text names what the node's answer lacked. */
    const char *wrong;
};

struct cv_cluster
{
    const struct cv_options *options;
    int system, engine;
    /* The cluster was started with these flags of enum cv_needs. */
    unsigned needs;
    /* Every process of every node starts with these failpoints, if the text is not empty. */
    char bug[120];
    unsigned election_ms, heartbeat_ms;
    /* While a cluster of SQLite is being filled for --state, its nodes take a snapshot after this many
     * entries. At any other time it is 0. */
    unsigned fill_entries;
    /* The entries up to this index belong to that fill. It is 0 without --state. */
    uint64_t filled_index;
    /* No node has applied an entry beyond this index, as far as the traces have been read. */
    uint64_t applied_index;
    /* Node 1 has said this about its options, at the first start after the fill. */
    struct cv_node_options node_options;
    /* The relay has this process id, or 0 if there is none. @relay_fd carries its commands. */
    pid_t relay;
    int relay_fd;
    /* The machine has had these stalls since the cluster was opened. */
    struct cv_stalls stalls;
    unsigned n;
    /* All files of the cluster lie below this absolute path. */
    char dir[512];
    int dir_fd;
    struct cv_node nodes[CV_MAX_NODES];
};

/* Creates the directory and the trace rings, picks ports, fills in the state of --state and starts
 * the nodes. Returns 0, CV_INTERRUPTED, or -1 after a message on stderr. The caller calls cv_cluster_close() in every case.
 *
 * @first: the fault of the cluster's first run, or NULL. If it hits all, all nodes start with it. */
int cv_cluster_open(struct cv_cluster *c, const struct cv_options *o, int system, int engine,
                    unsigned needs, const struct cv_fault *first);

/* Starts all nodes, which must be down. Returns 0, or -1 after a message. */
int cv_cluster_start_all(struct cv_cluster *c);

/* Gives each node, which must be down, a snapshot of the size that --state asks for. It may change
 * the nodes' ports. Returns 0, CV_INTERRUPTED, or -1 after a message. */
int cv_fill(struct cv_cluster *c);

/* Returns true if a node could listen on @port, with TCP and UDP. */
bool cv_port_is_free(unsigned port);

/* Returns how many ms are added to a time limit because the nodes have to load the state of
 * --state, perhaps several times, and because their engine is slow or their load is low. */
unsigned cv_extra_ms(const struct cv_cluster *c);

/* Sets o->write_us, o->read_us and o->followers_forward, by trying the running cluster @c. */
void cv_capacity_measure(const struct cv_cluster *c, struct cv_options *o);

/* Returns the size of the largest snapshot file of node @id, or 0 if it has none. */
uint64_t cv_snapshot_bytes(const struct cv_cluster *c, unsigned id);

/* Returns the size of the newest snapshot of node @id with the files that it links, or 0. */
uint64_t cv_snapshot_whole_bytes(const struct cv_cluster *c, unsigned id);

/* Waits until one node leads, all others follow it, and all are connected. Returns 0,
 * CV_INTERRUPTED, or -1 after a message. */
int cv_cluster_ready(struct cv_cluster *c, unsigned *leader, uint64_t *term);

/* Reaps one node that has exited, and gives its id and wait status. Returns false if none has. */
bool cv_cluster_reap(struct cv_cluster *c, unsigned *node, int *status);

/* Starts node @id, which must be down. Returns 0, -EAGAIN if it was started too often in this run,
 * or the -errno of fork(). */
int cv_cluster_start(struct cv_cluster *c, unsigned id);

/* Begins a new run: resets each node's count of starts, and skips its output so far. */
void cv_cluster_next_run(struct cv_cluster *c);

/* Asks node @id to arm the failpoint @site with @program, or to disarm it if that is NULL. Returns
 * a connection for cv_cluster_armed(), which the caller closes, or -errno. */
int cv_cluster_arm(const struct cv_cluster *c, unsigned id, const char *site, const char *program);
/* Polls the answer to cv_cluster_arm() without waiting. Returns 0 once the node has closed the
 * connection, -EAGAIN until then, or -EINVAL with the node's error in @refusal. */
int cv_cluster_armed(int fd, char *refusal, size_t cap);

/* Asks node @id for its status. Returns 0 or -errno; after -EPROTO, s->wrong says what is amiss. */
int cv_cluster_status(const struct cv_cluster *c, unsigned id, struct cv_status *s);

/* Appends the new trace records of each node to @ev[id - 1]. */
void cv_cluster_trace(struct cv_cluster *c, struct cv_events *ev);

/* Sends SIGTERM to all nodes and waits up to @timeout_ms. Returns how many did not exit with 0, and
 * describes the first of them in @complaint. */
unsigned cv_cluster_end(struct cv_cluster *c, unsigned timeout_ms, char *complaint, size_t cap);

/* Finds the first line that node @id has printed in this run with @words in it, and copies it from
 * there on to @buf. Returns false and stores "" if there is none. With @of_engine, it skips the
 * violations that a fault of process, disk or network may cause. */
bool cv_cluster_said(const struct cv_cluster *c, unsigned id, const char *words, bool of_engine,
                     char *buf, size_t cap);

/* Returns how many lines that node @id has printed in this run have @words in them. */
unsigned cv_cluster_count(const struct cv_cluster *c, unsigned id, const char *words);

/* Writes the path of the data directory of node @id to @buf. */
void cv_cluster_data(const struct cv_cluster *c, unsigned id, char *buf, size_t cap);

/* Removes @dir and everything below it, without following links. Returns 0 or -1. */
int cv_remove_tree(const char *dir);

/* Kills the nodes that still run, and removes the cluster's directory unless @keep is set. */
void cv_cluster_close(struct cv_cluster *c, bool keep);

#endif
