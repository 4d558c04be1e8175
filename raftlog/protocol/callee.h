/* SPDX-License-Identifier: Apache-2.0 */
/* A caller says whom it means, and another node refuses it.
 *
 * A cluster that runs on copies of another one's directories has the same ids, key and cluster id. Only
 * the members' addresses differ. If a host name then leads to a reused IP address, its call reaches a member
 * of the original. So each handshake and each membership query names the address, as configured, that its
 * sender has dialled. A node answers to its own address, and to the one that its cluster lists for it.
 *
 * These callers are not judged:
 *
 *     a query to options.join         a balancer may lead to any member
 *     a handshake without cluster id  its sender has nothing to give yet
 *     a node of 0.9                   it does not say whom it means
 *     another first configuration     founders may know each other by different addresses, as behind NAT
 *                                     (first_members.h). A copy has the first configuration of its original.
 *
 * A member that has moved refuses those that still use its old address, until its query has shown them the new one.
 *
 *     callee = {checksum of the address u32, that of the first configuration's addresses u32}
 *
 * The first number is never 0. The second is 0 unless the sender knows the configuration of entry 1. */
#ifndef RGUARD_RAFTLOG_PROTOCOL_CALLEE_H
#define RGUARD_RAFTLOG_PROTOCOL_CALLEE_H

#include <stddef.h>
#include <stdint.h>

struct rguard_peers;

/* Every node answers to this callee. */
#define RGUARD_ANY_CALLEE UINT64_C(0)

/* Returns the callee that stands for the node at @address, which may be NULL for any node. */
uint64_t rguard__callee(const struct rguard_peers *ps, const char *address);
/* Tells whether a caller that has named @callee means this node. */
bool rguard__is_callee(const struct rguard_peers *ps, uint64_t callee);
/* Tells the same of the membership query in these @len @bytes (membership.c). */
bool rguard__query_means_us(const struct rguard_peers *ps, const uint8_t *bytes, size_t len);

#endif
