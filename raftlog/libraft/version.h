/* SPDX-License-Identifier: Apache-2.0 */
/* Selects the libraft that this is built for. Each version has a folder, and the build takes one
 * (find.sh):
 *
 *     layout.h   says where its structs keep what the workarounds read and write
 *     adapter.c  opens, starts and closes it, and makes it keep the order of events of 0.15
 *
 * All other modules rely on that order. An entry is committed and applied only once it is stored
 * here, and its proposer is answered before the next one is applied. libraft is RAFT_UNAVAILABLE
 * until it has started, and from when it closes. */
#ifndef RGUARD_RAFTLOG_VERSION_H
#define RGUARD_RAFTLOG_VERSION_H

#include <raft.h>
#include <stdint.h>

#if defined(RAFT_NOMEM) /* This is an enum from 0.16 on. */
#include "raftlog/libraft/0.15/layout.h"
#elif RAFT_VERSION_NUMBER == 1801
#include "raftlog/libraft/0.18/layout.h"
#elif RAFT_VERSION_NUMBER == 2200 || RAFT_VERSION_NUMBER == 2201
#include "raftlog/libraft/0.22/layout.h"
#else
#error "raft.h is not that of libraft 0.15, Canonical's 0.18.1 or cowsql's 0.22"
#endif

/* These are the values of raft_progress.state, which no version exports. */
enum { RGUARD_PROBE, RGUARD_PIPELINE, RGUARD_SNAPSHOT };

#endif
