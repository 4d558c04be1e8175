/* SPDX-License-Identifier: Apache-2.0 */
/* What the channel's probes (net/probe.c) have found out about the members. */
#ifndef RGUARD_RAFTLOG_PROTOCOL_HEALTH_H
#define RGUARD_RAFTLOG_PROTOCOL_HEALTH_H

#include "raftlog/node/node.h"

/* Returns what is known about node @id, which may be this node's own. The result is all zero if
 * nothing is known. */
static inline struct rguard_peer_health rguard__peer_health(const struct rguard_node *node,
                                                            uint64_t id)
{
    return node->channel != NULL && node->net->health != NULL ? node->net->health(node->channel, id)
                                                              : (struct rguard_peer_health){0};
}

#endif
