/* SPDX-License-Identifier: Apache-2.0 */
#ifndef CV_ETCD_H
#define CV_ETCD_H

#include "cluster.h"

/* A client for the baseline etcd, which it reaches through the JSON gateway on the client port. */

/* Writes the HTTP request that puts @key and @value to @buf, and returns its length. */
int cv_etcd_put(char *buf, size_t cap, const char *key, const char *value);

/* Returns the term in which the complete @response reports success, or 0 if it reports none. */
uint64_t cv_etcd_acked(const char *response);

/* Does for etcd what cv_cluster_status() does. The applied index is etcd's revision, and the digest
 * is a checksum of all pairs that the node has. */
int cv_etcd_status(unsigned port, struct cv_status *s);

/* Sets a bit in @found for each acknowledged write of @run that a linearizable read finds. Returns
 * 0 or -errno. */
int cv_etcd_read(unsigned port, unsigned run, const struct cv_history *ops, struct cv_bits *found);

#endif
