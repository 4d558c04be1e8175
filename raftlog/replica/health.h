/* SPDX-License-Identifier: Apache-2.0 */
/* How a replica passes on what the channel's probes (net/probe.c) find. */
#ifndef RGUARD_RAFTLOG_REPLICA_HEALTH_H
#define RGUARD_RAFTLOG_REPLICA_HEALTH_H

#include "raftlog/channel.h"

/* Implements rguard_channel_events.health: reports the event "peer" about node @id. */
void rguard__on_health(void *replica, uint64_t id, const struct rguard_peer_health *health);

#endif
