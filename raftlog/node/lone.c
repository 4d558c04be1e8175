/* SPDX-License-Identifier: Apache-2.0 */
/* Tells which behaviours a replica keeps as a group of a multi-Raft host (lone.h). */
#include "raftlog/node/lone.h"

#include "raftlog/node/node.h"

bool rguard__host_allows(const struct rguard_node *node, enum rguard_lone_behaviour what)
{
    return (node->env.lacks & RGUARD_LONE_BIT(what)) == 0;
}
