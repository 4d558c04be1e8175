/* SPDX-License-Identifier: Apache-2.0 */
#ifndef CV_LOAD_H
#define CV_LOAD_H

#include <poll.h>

#include "trial.h"

/* Generates open-loop load. Each node has its own connection and its own schedule of arrivals, and
 * no client waits for an answer. So a node that hangs or dies does not slow the load on the others.
 * About one write in four goes to a single register key, which a probe reads to find stale reads.
 *
 * etcd's gateway serves one request of a connection at a time, and every etcd node accepts writes.
 * So each of them gets many slow clients, which abandon a write when their next one is due. */

/* Each node is offered this many writes a second, unless its engine is slow or --rate is given. */
#define CV_RATE_PER_NODE 1000u
/* The client that looks for stale reads, the probe, reads the register key at most this many times
 * a second. */
#define CV_PROBE_RATE 250u
/* Each node of etcd is offered this many writes a second. */
#define CV_ETCD_RATE 100u
/* Each node of etcd has this many clients. */
#define CV_ETCD_CLIENTS 20u
#define CV_MAX_CLIENTS  (CV_ETCD_CLIENTS * CV_MAX_NODES)

struct cv_load;
struct cv_options;

/* Starts the load of @o on the client ports @ports. Every operation is recorded in @history, which must
 * outlive the load. @run is part of every key, and @seed decides the jitter of the arrivals. */
struct cv_load *cv_load_open(const struct cv_options *o, const unsigned *ports, bool etcd,
                             unsigned run, uint64_t seed, struct cv_history *history);

/* Starts a client that keeps reading the register, the one key that is overwritten again and again,
 * at @node to find stale reads. */
void cv_load_probe(struct cv_load *l, unsigned node);

/* Says whether writes may go to the register. They may unless this is called. Every other write
 * has a key of its own, by which it can be looked for afterwards. */
void cv_load_use_register(struct cv_load *l, bool on);

/* Says whether a node that acknowledges writes gets them as fast as it answers, on top of the fixed
 * rate. */
void cv_load_hurry(struct cv_load *l, bool on);

/* Stops sending new operations. Answers to earlier ones are still recorded. */
void cv_load_stop(struct cv_load *l);

/* Returns how many operations still wait for an answer on an open connection. */
size_t cv_load_pending(const struct cv_load *l);

/* Reads answers, reconnects and sends what is due, without blocking. Then fills @p, an array of
 * CV_MAX_CLIENTS, with the descriptors to poll, and returns their number. */
size_t cv_load_step(struct cv_load *l, struct pollfd *p);

/* Returns the time, as cv_now() counts it, at which cv_load_step() is next due. */
uint64_t cv_load_due(const struct cv_load *l);

/* Returns how many writes have been acknowledged so far. */
uint64_t cv_load_acked(const struct cv_load *l);

/* Closes all connections and frees @l, which may be NULL. */
void cv_load_close(struct cv_load *l);

/* Writes "op:<run>:<seq>", the key of write number @seq, to @buf, and returns its length. */
int cv_load_key(char *buf, size_t cap, unsigned run, uint32_t seq);
/* Writes "reg:<run>", the one key that the run overwrites again and again, to @buf, and returns its
 * length. */
int cv_load_register(char *buf, size_t cap, unsigned run);
/* Writes the value of write @seq, "=<run>.<seq>=" padded to 64 bytes, and returns its length. */
int cv_load_value(char *buf, size_t cap, unsigned run, uint32_t seq);

/* Finds the next value of @run in @data, from offset *@at on. Returns its seq and moves *@at past
 * its "=<run>.<seq>=", or returns -1 if there is none. */
int64_t cv_load_find(const char *data, size_t len, unsigned run, size_t *at);

/* Returns the seq of the write whose value is exactly the @len bytes at @data, or CV_GARBAGE. */
int64_t cv_load_read(const char *data, size_t len, unsigned run);

#endif
