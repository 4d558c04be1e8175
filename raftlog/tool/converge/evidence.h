/* SPDX-License-Identifier: Apache-2.0 */
#ifndef CV_EVIDENCE_H
#define CV_EVIDENCE_H

#include "cluster.h"

/* What is collected from a cluster when the load is over: replicas at rest, the content of the
 * leader, the logs on disk, the history as a file. */

/* Asks all nodes until they are whole and stand at one applied index, or @timeout_ms. Fills
 * t->final. Returns the leader's id, 0 when there is none. */
unsigned cv_evidence_rest(const struct cv_cluster *c, unsigned timeout_ms, struct cv_trial *t);

/* Reads back every acknowledged write and the register at @leader. If that fails, @t stays as it
 * was. */
void cv_evidence_state(const struct cv_cluster *c, unsigned leader, unsigned run,
                       struct cv_trial *t);

/* Opens the log of node @id read-only and marks the writes of @n runs in it. Where a snapshot has
 * replaced the beginning of a run, absence proves nothing, and its log_read stays false. An error is
 * the last run's. */
void cv_evidence_log(const struct cv_cluster *c, unsigned id, struct cv_strike *strikes, size_t n);

/* One line of JSON per operation. 0 or -errno. */
int cv_evidence_history(const struct cv_trial *t, const char *path);

/* The same for the events of all nodes, by node. */
int cv_evidence_events(const struct cv_trial *t, const char *path);

#endif
