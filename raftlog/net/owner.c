/* SPDX-License-Identifier: Apache-2.0 */
/* Both ends of a connection on loopback are sockets of this kernel, so the other end can be looked
 * up by the two endpoints. @source sock_diag(7), and /proc/net/tcp in proc_net(5).
 *
 *     the other end                           its owner
 *     is open in a process                    the user of that socket
 *     waits to be accepted                    the user of the listener
 *     has been closed or reset                nobody: it has left
 *     is not found, or its user has no id     unknown
 *
 * Invariant: the user of a socket that no process has open is never believed. The kernel may report
 * 0 for it, which would pass for root. */
#include "raftlog/net/owner.h"

#include "raftlog/node/address.h"

#include <errno.h>
#include <linux/inet_diag.h>
#include <linux/netlink.h>
#include <linux/sock_diag.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* The kernel reports this id for every user whom the user namespace does not map. @source
 * user_namespaces(7). */
#define OVERFLOW_UID 65534u

/* One end of a connection. An address of IPv4 is mapped to IPv6, and the port is in host order. */
struct end
{
    struct in6_addr host;
    uint16_t port;
};

/* What the kernel says about a socket. The state is 0 if it has found none. */
struct sighting
{
    unsigned state;
    uid_t uid;
    bool is_open; /* A process has a descriptor of it. */
};

/* This is the remote end of a listener. */
static const struct end nowhere;

static struct end end_of(const union rguard_endpoint *e);
static struct sighting look_up(int diag, const struct end *local, const struct end *remote);
static struct rguard_socket_owner user(uid_t uid);

int rguard__diag_open(void)
{
    return socket(AF_NETLINK, SOCK_DGRAM | SOCK_CLOEXEC | SOCK_NONBLOCK, NETLINK_SOCK_DIAG);
}

static bool get_peer(int fd, union rguard_endpoint *out)
{
    return getpeername(fd, &out->any, &(socklen_t){sizeof *out}) == 0;
}

struct rguard_socket_owner rguard__socket_owner(int diag, int fd, bool has_dialled)
{
    struct rguard_socket_owner left = {RGUARD_USER_LEFT, geteuid()};
    union rguard_endpoint self = {0}, peer = {0};
    if (getsockname(fd, &self.any, &(socklen_t){sizeof self}) != 0 || !get_peer(fd, &peer)) {
        return left;
    }
    const struct end ours = end_of(&self), theirs = end_of(&peer);
    /* The listener is looked up first. A connection that still waits afterwards waits for that very one,
     * because closing a listener resets its queue. */
    const struct sighting listener =
        has_dialled ? look_up(diag, &theirs, &nowhere) : (struct sighting){0};
    const struct sighting other = look_up(diag, &theirs, &ours);
    const bool waits = other.state == TCP_ESTABLISHED || other.state == TCP_SYN_RECV;
    left.uid = listener.is_open ? listener.uid : left.uid;
    /* After a reset, the endpoints may already be those of somebody else's socket. */
    if (!get_peer(fd, &peer)) {
        return left;
    }
    if (other.is_open) {
        return user(other.uid);
    }
    if (waits && listener.is_open) {
        return user(listener.uid);
    }
    /* The kernel forgets a closed socket after a minute, which a connection may spend in a queue. */
    const bool has_left =
        other.state != 0 || poll(&(struct pollfd){.fd = fd, .events = POLLRDHUP}, 1, 0) == 1;
    return has_left ? left : (struct rguard_socket_owner){.kind = RGUARD_USER_UNKNOWN};
}

bool rguard__owner_is_trusted(struct rguard_socket_owner owner)
{
    return owner.kind == RGUARD_USER_KNOWN && (owner.uid == 0 || owner.uid == geteuid());
}

static struct in6_addr mapped(uint32_t v4)
{
    return (struct in6_addr){.s6_addr32 = {0, 0, htonl(0xffff), v4}};
}

static struct end end_of(const union rguard_endpoint *e)
{
    return e->any.sa_family == AF_INET
               ? (struct end){mapped(e->v4.sin_addr.s_addr), ntohs(e->v4.sin_port)}
               : (struct end){e->v6.sin6_addr, ntohs(e->v6.sin6_port)};
}

/* Tells whether every user of the machine has an id of its own in this process's user namespace. */
static bool are_all_users_mapped(void)
{
    char line[64] = "";
    FILE *map = fopen("/proc/self/uid_map", "re");
    if (map == NULL) {
        /* A kernel without user namespaces lacks just that file. */
        return errno == ENOENT && access("/proc/self", F_OK) == 0;
    }
    const bool are = fgets(line, sizeof line, map) != NULL && strstr(line, " 4294967295") != NULL;
    fclose(map);
    return are;
}

static struct rguard_socket_owner user(uid_t uid)
{
    const bool may_be_anybody = uid == OVERFLOW_UID && !are_all_users_mapped();
    return (struct rguard_socket_owner){may_be_anybody ? RGUARD_USER_UNKNOWN : RGUARD_USER_KNOWN,
                                        uid};
}

/* ---- asking the kernel ----------------------------------------------------------------------- */

/* The kernel has replied by the time that send() returns. */
static struct sighting ask_kernel(int diag, const struct end *local, const struct end *remote)
{
    const bool is_v4 = IN6_IS_ADDR_V4MAPPED(&local->host);
    const size_t skipped = is_v4 ? 12 : 0;
    struct
    {
        struct nlmsghdr head;
        struct inet_diag_req_v2 body;
    } request = {{.nlmsg_len = sizeof request,
                  .nlmsg_type = SOCK_DIAG_BY_FAMILY,
                  .nlmsg_flags = NLM_F_REQUEST},
                 {.sdiag_family = is_v4 ? AF_INET : AF_INET6,
                  .sdiag_protocol = IPPROTO_TCP,
                  .idiag_states = ~0u,
                  .id = {.idiag_sport = htons(local->port),
                         .idiag_dport = htons(remote->port),
                         .idiag_cookie = {INET_DIAG_NOCOOKIE, INET_DIAG_NOCOOKIE}}}};
    struct
    {
        struct nlmsghdr head;
        struct inet_diag_msg body;
    } reply;
    memcpy(request.body.id.idiag_src, local->host.s6_addr + skipped, 16 - skipped);
    memcpy(request.body.id.idiag_dst, remote->host.s6_addr + skipped, 16 - skipped);
    if (send(diag, &request, sizeof request, 0) != (ssize_t)sizeof request ||
        recv(diag, &reply, sizeof reply, 0) != (ssize_t)sizeof reply ||
        reply.head.nlmsg_type != SOCK_DIAG_BY_FAMILY) {
        return (struct sighting){0};
    }
    /* For a connection that it does not have, the kernel gives the listener at that port. */
    if (reply.body.id.idiag_sport != request.body.id.idiag_sport ||
        reply.body.id.idiag_dport != request.body.id.idiag_dport) {
        return (struct sighting){0};
    }
    return (struct sighting){reply.body.idiag_state, reply.body.idiag_uid,
                             reply.body.idiag_inode != 0};
}

/* Parses "ADDRESS:PORT". The address is one or four words of 8 hexadecimal digits, as they lie in memory. */
static struct end parse_end(const char *text)
{
    struct end e = {0};
    const size_t digits = strcspn(text, ":");
    for (size_t i = 0; i < 4 && 8 * (i + 1) <= digits; i++) {
        char word[9] = "";
        e.host.s6_addr32[i] = (uint32_t)strtoul(memcpy(word, text + 8 * i, 8), NULL, 16);
    }
    e.host = digits == 8 ? mapped(e.host.s6_addr32[0]) : e.host;
    e.port = text[digits] == ':' ? (uint16_t)strtoul(text + digits + 1, NULL, 16) : 0;
    return e;
}

static bool is_same(struct end a, const struct end *b)
{
    return a.port == b->port && IN6_ARE_ADDR_EQUAL(&a.host, &b->host);
}

/* Tells whether a listener that is bound to @bound takes the connections to @to. */
static bool listens_at(struct end bound, const struct end *to)
{
    const struct end any_v4 = {mapped(INADDR_ANY), to->port}, any = {.port = to->port};
    return is_same(bound, to) || is_same(bound, &any) ||
           (IN6_IS_ADDR_V4MAPPED(&to->host) && is_same(bound, &any_v4));
}

/* Adds the sockets in the table at @path that match to *@found. Returns false if two have different users,
 * as a listener for IPv4 and one for IPv6 only may. */
static bool search_table(const char *path, const struct end *local, const struct end *remote,
                         struct sighting *found)
{
    char line[256], from[40], to[40], state[4], uid[12], inode[24];
    bool agree = true;
    FILE *table = fopen(path, "re");
    if (table == NULL) {
        return true;
    }
    while (agree && fgets(line, sizeof line, table) != NULL) {
        if (sscanf(line, "%*s %39s %39s %3s %*s %*s %*s %11s %*s %23s", from, to, state, uid,
                   inode) != 5) {
            continue;
        }
        const struct sighting s = {(unsigned)strtoul(state, NULL, 16),
                                   (uid_t)strtoul(uid, NULL, 10), strcmp(inode, "0") != 0};
        if (remote == &nowhere
                ? s.state == TCP_LISTEN && listens_at(parse_end(from), local)
                : is_same(parse_end(from), local) && is_same(parse_end(to), remote)) {
            agree = found->state == 0 || found->uid == s.uid;
            *found = s;
        }
    }
    fclose(table);
    return agree;
}

/* Finds the socket at @local that is connected to @remote. Some kernels, sandboxes and emulators have only the
 * tables in /proc. */
static struct sighting look_up(int diag, const struct end *local, const struct end *remote)
{
    struct sighting found = ask_kernel(diag, local, remote);
    const bool is_sure =
        found.state != 0 || (search_table("/proc/net/tcp", local, remote, &found) &&
                             search_table("/proc/net/tcp6", local, remote, &found));
    return is_sure ? found : (struct sighting){0};
}
