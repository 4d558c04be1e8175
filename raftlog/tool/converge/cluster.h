/* SPDX-License-Identifier: Apache-2.0 */
#ifndef CV_CLUSTER_H
#define CV_CLUSTER_H

#include <sys/types.h>

#include "converge.h"

/* A cluster of real processes on 127.0.0.1, each with its own directory, log file, trace
 * ring and failpoint socket, below one directory that vanishes with the run. No process outlives
 * the supervisor: the kernel kills them when it dies (PR_SET_PDEATHSIG), and every way out of a run
 * goes through cv_cluster_close(). */

struct cv_node
{
    unsigned id, port, raft_port;
    unsigned bind_port;  /* where it listens behind the relay */
    pid_t pid;           /* 0: not running */
    unsigned starts;     /* in this run */
    off_t log_from;      /* where the lines of this run begin */
    char failpoints[80]; /* armed at its next start */
    struct cv_ring ring;
};

struct cv_status
{
    bool leads;
    bool whole; /* leads or follows, serves and votes */
    bool misses_a_peer;
    uint64_t term, applied, digest;
    const char *wrong;
};

struct cv_cluster
{
    const struct cv_options *options;
    int system, engine;
    unsigned needs; /* enum cv_needs */
    unsigned election_ms, heartbeat_ms;
    pid_t relay; /* 0: none */
    int relay_fd;
    unsigned n;
    char dir[512]; /* absolute */
    int dir_fd;
    struct cv_node nodes[CV_MAX_NODES];
};

/* Directory, ports, rings and processes. 0 or negative after a message on stderr. */
int cv_cluster_open(struct cv_cluster *c, const struct cv_options *o, int system, int engine,
                    unsigned needs);

/* Waits until one node leads, every other one follows it, and all are connected. 0, CV_INTERRUPTED,
 * or -1 after a message. */
int cv_cluster_ready(struct cv_cluster *c, unsigned *leader, uint64_t *term);

/* One process that ended since the last call: its node and wait status. false: none. */
bool cv_cluster_reap(struct cv_cluster *c, unsigned *node, int *status);

/* Starts node @id again; -EAGAIN when that was too often in this run. */
int cv_cluster_start(struct cv_cluster *c, unsigned id);

/* Starts and lines of the log count from here. */
void cv_cluster_next_run(struct cv_cluster *c);

/* Sends a failpoint its program (NULL: off) and returns the connection, or -errno. That is asked with
 * cv_cluster_armed(), which does not wait: 0, -EAGAIN, or -EINVAL and a @refusal. */
int cv_cluster_arm(const struct cv_cluster *c, unsigned id, const char *site, const char *program);
int cv_cluster_armed(int fd, char *refusal, size_t cap);

/* What a node says about itself. -EPROTO: it has answered wrongly, and s->wrong says how. */
int cv_cluster_status(const struct cv_cluster *c, unsigned id, struct cv_status *s);

/* Reads every ring into @ev. */
void cv_cluster_trace(struct cv_cluster *c, struct cv_events *ev);

/* SIGTERM to all, at most @timeout_ms for the end. Each node whose exit was not 0 is described in
 * @complaint (the first one) and counted. */
unsigned cv_cluster_end(struct cv_cluster *c, unsigned timeout_ms, char *complaint, size_t cap);

/* The victim's line with a violation record, "" when there is none. */
void cv_cluster_violation(const struct cv_cluster *c, unsigned id, char *buf, size_t cap);

/* "<dir>/n<id>": the node's directory. */
void cv_cluster_data(const struct cv_cluster *c, unsigned id, char *buf, size_t cap);

int cv_remove_tree(const char *dir);

/* Kills what still runs and removes the directory unless @keep. */
void cv_cluster_close(struct cv_cluster *c, bool keep);

#endif
