/* SPDX-License-Identifier: Apache-2.0 */
/* A host in a replay (replay/replay.c). */
#ifndef RGUARD_RAFTLOG_MULTIRAFT_BUNDLE_REPLAY_H
#define RGUARD_RAFTLOG_MULTIRAFT_BUNDLE_REPLAY_H

#include "raftlog/multiraft/multiraft.h"
#include "raftlog/net/transport_null.h"
#include "raftlog/storage/bundle.h"

/* If RGUARD_REPLAY is set, gives the host @h, whose options are taken, a scratch directory and no
 * watchdog. Otherwise it does nothing. */
void rguard__host_replay_prepare(rguard_host *h);

#endif
