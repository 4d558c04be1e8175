/* SPDX-License-Identifier: Apache-2.0 */
/* A replica answers the requests of rguard-backup (backup.c). While no tool asks, none of this does anything. */
#ifndef RGUARD_RAFTLOG_REPLICA_BACKUP_H
#define RGUARD_RAFTLOG_REPLICA_BACKUP_H

#include "raftlog/node/node.h"

/* A call is what a replica keeps for one connection of the tool. They form a list. */
struct rguard_backup_call;

/* Takes a request of the tool. Call it inside a loop step. */
void rguard__backup_on_ask(rguard_replica *rep, uint64_t caller, const uint8_t *body, size_t len);
/* Goes on with the calls that wait for a read index. Call it in each pass, after rguard__reads_process(). */
void rguard__backup_calls_process(rguard_replica *rep);
/* Ends the calls whose tool has left, and renews the others' budget. Call it at every tick. */
void rguard__backup_calls_tick(rguard_replica *rep);
void rguard__backup_calls_free(rguard_replica *rep);

#endif
