/* SPDX-License-Identifier: Apache-2.0 */
/* All that the conductor knows of hosts. */
#ifndef RGUARD_RAFTLOG_ADMIT_H
#define RGUARD_RAFTLOG_ADMIT_H

#include "raftlog/util/util.h"

/* Makes room for group @o->group on @o->host. Sets what the host decides in @o, and its parts in
 * @seams, whose release() undoes it. */
int rguard__host_admit(struct rguard_replica_options *o, struct rguard_seams *seams, char *errmsg,
                       size_t cap);

/* These are for any replica, on a host or not. */

/* The directory that the program has named. */
const char *rguard__top_dir(const struct rguard_node *node);
/* A snapshot on its way takes memory and descriptors at both ends, so only a few groups of a host
 * send one to @peer at a time. */
bool rguard__may_feed(const struct rguard_node *node, uint64_t peer);
void rguard__count_feed(const struct rguard_node *node, uint64_t peer, bool begins);

#endif
