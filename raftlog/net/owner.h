/* SPDX-License-Identifier: Apache-2.0 */
/* Finds out which user is at the other end of a TCP connection on this machine. Without a key or
 * certificates, that is all that tells a member from anybody else. */
#ifndef RGUARD_RAFTLOG_NET_OWNER_H
#define RGUARD_RAFTLOG_NET_OWNER_H

#include <sys/types.h>

/* The user at the other end of a connection. */
struct rguard_socket_owner
{
    /* The kernel names no user once the other end has been closed, and none that it hides. */
    enum { RGUARD_USER_UNKNOWN, RGUARD_USER_LEFT, RGUARD_USER_KNOWN } kind;
    /* For an end that has left, this is only good for a message: the user of its listener, or else our own. */
    uid_t uid;
};

/* Returns a socket for rguard__socket_owner(), or -1 if the kernel has none. The caller closes it. */
int rguard__diag_open(void);
/* Returns the owner of the other end of the connection @fd, which this process @has_dialled or else
 * accepted. It asks the kernel through @diag, in microseconds. Failing that it reads /proc, in milliseconds. */
struct rguard_socket_owner rguard__socket_owner(int diag, int fd, bool has_dialled);
/* Tells whether @owner is known to be this process's user, or root. */
bool rguard__owner_is_trusted(struct rguard_socket_owner owner);

#endif
