/* SPDX-License-Identifier: Apache-2.0 */
/* A leader keeps the program's proposals until it can answer them. */
#ifndef RGUARD_RAFTLOG_REPLICA_CLIENT_H
#define RGUARD_RAFTLOG_REPLICA_CLIENT_H

#include <stddef.h>
#include <stdint.h>
#include <sys/queue.h>

/* This struct tracks the program's proposals that are not answered yet (client.c). */
struct rguard_requests
{
    /* The proposals that are not answered yet have this many bytes together. */
    size_t inflight_bytes;
    /* The last warning about a member that is too old for the engine's
     * version named this id. It keeps the warning from being repeated. */
    uint64_t old_member;
    /* The last command that was refused for such a member needed this version, at this time (ms). */
    uint64_t refused_version, refused_ms;
    /* These proposals are with libraft and not answered yet, in the order of the log. */
    TAILQ_HEAD(rguard_proposals, rguard_propose_req) pending;
    /* The structs of finished proposals are kept in this list for reuse. */
    struct rguard_propose_req *propose_free;
    /* The entries of these proposals are committed, and the engine is blocked before their results
     * count. The list is in the order of the log. */
    struct rguard_propose_req *waiting, *waiting_last;
};

#endif
