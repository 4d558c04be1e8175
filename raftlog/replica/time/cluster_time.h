/* SPDX-License-Identifier: Apache-2.0 */
/* This is the cluster's clock (protocol/clock.h) for rguard-kv, which writes the time into its commands by itself. */
#ifndef RGUARD_RAFTLOG_REPLICA_TIME_CLUSTER_TIME_H
#define RGUARD_RAFTLOG_REPLICA_TIME_CLUSTER_TIME_H

#include <raftguard/raftlog.h>

/* Lets the replica keep that clock, as one with RGUARD_ENGINE_TIME does. Call it on every member, before the start. */
void rguard__keep_cluster_time(rguard_replica *rep);
/* Returns the cluster's time in ms since 1970, which is at least @floor_ms, or 0 while this member does not know it. */
int64_t rguard__cluster_time_ms(rguard_replica *rep, int64_t floor_ms);

#endif
