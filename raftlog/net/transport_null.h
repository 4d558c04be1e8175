/* SPDX-License-Identifier: Apache-2.0 */
/* The null channel stands in for the network while a bundle is replayed. */
#ifndef RGUARD_RAFTLOG_NET_TRANSPORT_NULL_H
#define RGUARD_RAFTLOG_NET_TRANSPORT_NULL_H

#include "raftlog/node/channel.h"

/* Returns a channel without sockets, peers or events. It serves only a replica that is never
 * started, or the host of such replicas. Closing it does nothing, and never calls back. */
struct rguard_channel *rguard__channel_null(void);

#endif
