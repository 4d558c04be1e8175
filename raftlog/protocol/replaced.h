/* SPDX-License-Identifier: Apache-2.0 */
/* A lost majority may return after rguard-recover has made a new cluster of a survivor. Both would take
 * writes, so the old cluster gives way.
 *
 * The id of a recovered cluster names the one that it replaces: its lower half is a hash of that one's lower
 * half, and its upper half is random. So every later member names it too, whatever its release, and after a
 * second recovery the id names both earlier clusters. A restored cluster has a random id.
 *
 * A member is *replaced* by such a successor when
 *
 *     a node answers its membership query, has the successor's id, and is configured at the address of a
 *     fellow member. A trial at other addresses thus stops nobody.
 *     the handshake of a fellow member says that it is replaced, since not all may reach the successor.
 *
 * It then only sends handshakes and reports its status (node/state.c), until an operator resumes it. From
 * then on it ignores that successor. Markers keep both facts across restarts.
 *
 * Invariant: a replaced member gives no vote, takes no entry, and answers no client. */
#ifndef RGUARD_RAFTLOG_PROTOCOL_REPLACED_H
#define RGUARD_RAFTLOG_PROTOCOL_REPLACED_H

#include <stddef.h>
#include <stdint.h>

struct rguard_membership_msg;
struct rguard_peer_state;
struct rguard_peers;

/* Returns an id for a cluster that replaces the one with the id @old, or none if that is 0. */
uint64_t rguard__successor_id(uint64_t old, uint64_t random);
/* Tells whether the cluster with the id @cluster replaces @old, or a successor of @old. */
bool rguard__replaces(uint64_t cluster, uint64_t old);

/* Loads from the markers whether this member is replaced. */
void rguard__replaced_load(struct rguard_peers *ps);
/* Looks for a successor in the reply @msg of node @from to a membership query. */
void rguard__replaced_on_reply(struct rguard_peers *ps, uint64_t from,
                               const struct rguard_membership_msg *msg);
/* Looks for a successor in the handshake of the peer @c, which has been evaluated. */
void rguard__replaced_on_handshake(struct rguard_peers *ps, const struct rguard_peer_state *c);
/* Stores that this member is replaced, if the disk has refused that so far. */
void rguard__replaced_tick(struct rguard_peers *ps);
/* Lets this member serve again beside its successor. Returns 0 or a negative error, and a sentence in @said. */
int rguard__replaced_resume(struct rguard_peers *ps, char *said, size_t cap);

#endif
