/* SPDX-License-Identifier: Apache-2.0 */
#ifndef CV_EVIDENCE_H
#define CV_EVIDENCE_H

#include "cluster.h"

/* Collects the evidence for the oracles after the load has stopped: each node's final status, the
 * leader's content and the logs on disk. */

/* Polls the nodes until all serve at the same applied index, for at most @timeout_ms. Fills
 * t->final, and returns the leader's id, or 0 if there is no leader. */
unsigned cv_evidence_final(const struct cv_cluster *c, unsigned timeout_ms, struct cv_trial *t);

/* Reads back every write of @run that was not refused, and its register key, from node @leader into
 * @t. Failure leaves @t as it is. */
void cv_evidence_state(const struct cv_cluster *c, unsigned leader, unsigned run,
                       struct cv_trial *t);

/* Opens the log of node @id read-only, and records which writes of the @n runs it holds. A run's
 * log_read stays false if a snapshot has replaced its first entries, since absence then proves
 * nothing. An error is recorded in the last run. */
void cv_evidence_log(const struct cv_cluster *c, unsigned id, struct cv_strike *strikes, size_t n);

/* Saves the clients' operations to @path, one line of JSON each. Returns 0 or -errno. */
int cv_evidence_history(const struct cv_trial *t, const char *path);

/* Saves the trace records to @path, node by node, one line of JSON each. Returns 0 or -errno. */
int cv_evidence_events(const struct cv_trial *t, const char *path);

#endif
