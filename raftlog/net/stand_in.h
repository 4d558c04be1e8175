/* SPDX-License-Identifier: Apache-2.0 */
/* While a callback of the engine holds the loop, the stand-in tells rguard-status which one it is. That
 * is a thread which accepts the connections at the peer port, and peeks at their first bytes:
 *
 *     the tool asks for the stand-in   it authenticates the tool as the loop would, and replies
 *     anything else                    it leaves the bytes unread, and the loop adopts the connection
 *
 * The tool asks by a second protocol name in its TLS hello, or without TLS by the flag `force` in its
 * request. The loop ignores both.
 *
 * The stand-ins of a process share one thread, which visits them in turn. It runs while any of them is open.
 *
 * The thread that times applies cannot do this, because TLS allocates, and a stuck engine may hold the
 * allocator's lock.
 *
 * Invariant: the stand-in changes nothing, and reads no state of the replica but the record of its calls. */
#ifndef RGUARD_RAFTLOG_NET_STAND_IN_H
#define RGUARD_RAFTLOG_NET_STAND_IN_H

#include "raftlog/net/tls.h"

/* Each function that takes a stand-in does nothing for NULL. All are for the loop's thread. */
struct rguard_stand_in;

/* Starts a stand-in for the channel with the settings @cfg, which must outlive it. Returns NULL if memory or
 * threads are short. */
struct rguard_stand_in *rguard__stand_in_open(const struct rguard_channel_config *cfg);
/* Closes the connections that @s holds, and frees it. The last one ends the thread. */
void rguard__stand_in_close(struct rguard_stand_in *s);
/* Sets the listening socket, or -1, and the credentials. The last ones may be closed afterwards. */
void rguard__stand_in_use(struct rguard_stand_in *s, int listener, struct rguard_tls *tls);
/* Sets the @len bytes of @lines with which each reply begins. Nobody is answered before the first call. */
void rguard__stand_in_brief(struct rguard_stand_in *s, const char *lines, size_t len);
/* Notes that the loop turns. Returns the socket of a connection that it has to adopt, or -1. */
int rguard__stand_in_relieve(struct rguard_stand_in *s);

/* Returns true if a connection that begins with these @len @bytes asks for the stand-in. */
bool rguard__asks_for_stand_in(const uint8_t *bytes, size_t len);

#endif
