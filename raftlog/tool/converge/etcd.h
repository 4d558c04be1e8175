/* SPDX-License-Identifier: Apache-2.0 */
#ifndef CV_ETCD_H
#define CV_ETCD_H

#include "cluster.h"

/* etcd as a baseline, through the JSON gateway on its client port. */

/* The request for a write; returns its length. */
int cv_etcd_put(char *buf, size_t cap, const char *key, const char *value);

/* The term in which a whole @response has acknowledged it; 0: it has not. */
uint64_t cv_etcd_acked(const char *response);

/* As cv_cluster_status(): the index is the revision, the digest of all pairs that this node has. */
int cv_etcd_status(unsigned port, struct cv_status *s);

/* Marks the writes of @run that a linearizable read finds. 0 or negative. */
int cv_etcd_read(unsigned port, unsigned run, const struct cv_history *ops, struct cv_bits *found);

#endif
