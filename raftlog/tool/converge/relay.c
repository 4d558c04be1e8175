/* SPDX-License-Identifier: Apache-2.0 */
/* The relay between the nodes.
 *
 *     node --TCP, UDP--> raft port of its peer [relay] --> the port that the peer has bound
 *
 * As in a real partition, a connection is not reset: its bytes wait and arrive late. Datagrams are
 * lost. All nodes have one IP address, so the kernel is asked whose socket a sender is. */
#include "relay.h"

#include <arpa/inet.h>
#include <dirent.h>
#include <err.h>
#include <errno.h>
#include <linux/inet_diag.h>
#include <linux/netlink.h>
#include <linux/sock_diag.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "reply.h"

#define MAX_FLOWS 512u
/* The relay holds at most this many bytes of one flow. Beyond that the sender has to wait. */
#define MAX_HELD (1u << 20)
#define DELAY_NS 20000000u

struct command
{
    unsigned victim;
    pid_t pid;
    int net_fault;
};

struct chunk
{
    struct chunk *next;
    uint64_t due;
    /* A chunk with @len 0 stands for the end of the connection. */
    size_t len, sent;
    char bytes[];
};

/* A flow is one direction of a connection. flows[i ^ 1] is the opposite of flows[i], and the even
 * one leads to the node that accepted the connection. */
struct flow
{
    /* The flow reads from this socket. It is 0 while the flow is unused. */
    int from;
    unsigned target;
    bool to_victim, ended;
    struct chunk *first, *last;
    size_t held;
};

/* These variables are used only in the relay's process. */
static const struct cv_cluster *cluster;
static struct command command;
static struct flow flows[MAX_FLOWS];
static unsigned n_flows;
static uint64_t chunks;

/* ---- identifying the victim's connections ---------------------------------------------------- */

/* Returns the inode of the socket that is connected from @from to the relay's @port, or 0 if it is
 * gone. */
static ino_t inode_of(int protocol, struct sockaddr_in from, unsigned port)
{
    const uint16_t ports[] = {from.sin_port, htons((uint16_t)port)};
    /* For UDP, sock_diag expects the two ports in the opposite order. */
    const bool swapped = protocol == IPPROTO_UDP;
    struct
    {
        struct nlmsghdr head;
        struct inet_diag_req_v2 body;
    } ask = {
        {.nlmsg_len = sizeof ask, .nlmsg_type = SOCK_DIAG_BY_FAMILY, .nlmsg_flags = NLM_F_REQUEST},
        {.sdiag_family = AF_INET,
         .sdiag_protocol = (uint8_t)protocol,
         .idiag_states = ~0u,
         .id = {.idiag_sport = ports[swapped],
                .idiag_dport = ports[!swapped],
                .idiag_src = {from.sin_addr.s_addr},
                .idiag_dst = {from.sin_addr.s_addr},
                .idiag_cookie = {INET_DIAG_NOCOOKIE, INET_DIAG_NOCOOKIE}}}};
    struct
    {
        struct nlmsghdr head;
        struct inet_diag_msg body;
    } answer = {0};
    int fd = socket(AF_NETLINK, SOCK_DGRAM, NETLINK_SOCK_DIAG);
    if (send(fd, &ask, sizeof ask, 0) > 0) {
        (void)recv(fd, &answer, sizeof answer, 0);
    }
    close(fd);
    return answer.head.nlmsg_type == SOCK_DIAG_BY_FAMILY ? answer.body.idiag_inode : 0;
}

static bool is_victims(ino_t socket)
{
    char path[32];
    bool found = false;
    snprintf(path, sizeof path, "/proc/%d/fd", (int)command.pid);
    DIR *d = opendir(path);
    if (d == NULL) {
        return false;
    }
    for (const struct dirent *e; !found && (e = readdir(d)) != NULL;) {
        struct stat st;
        found = fstatat(dirfd(d), e->d_name, &st, 0) == 0 && S_ISSOCK(st.st_mode) &&
                st.st_ino == socket;
    }
    closedir(d);
    return found;
}

static void identify(struct flow *pair)
{
    struct sockaddr_in from = {0};
    pair[0].to_victim = pair->target == command.victim;
    pair[1].to_victim =
        command.net_fault != CV_NET_OK && !pair[0].to_victim &&
        getpeername(pair->from, (struct sockaddr *)&from, &(socklen_t){sizeof from}) == 0 &&
        is_victims(inode_of(IPPROTO_TCP, from, cluster->nodes[pair->target - 1].raft_port));
}

static int net_fault_of(bool to_victim, bool from_victim)
{
    if (command.net_fault == CV_NET_CUT_INBOUND) {
        return to_victim ? CV_NET_CUT : CV_NET_OK;
    }
    return to_victim || from_victim ? command.net_fault : CV_NET_OK;
}

static int net_fault_on(unsigned flow)
{
    return net_fault_of(flows[flow].to_victim, flows[flow ^ 1].to_victim);
}

/* ---- forwarding ------------------------------------------------------------------------------ */

static void drop_first(struct flow *w)
{
    struct chunk *p = w->first;
    w->first = p->next;
    w->held -= p->len;
    free(p);
}

static void end_connection(unsigned flow)
{
    for (struct flow *w = &flows[flow & ~1u]; w <= &flows[flow | 1]; w++) {
        while (w->first != NULL) {
            drop_first(w);
        }
        close(w->from);
        *w = (struct flow){0};
    }
}

static void accept_connection(int listener, const struct cv_node *target)
{
    unsigned i = 0;
    while (i < n_flows && flows[i].from != 0) {
        i += 2;
    }
    int in = accept4(listener, NULL, NULL, SOCK_NONBLOCK);
    int out = in > 0 && i < MAX_FLOWS ? cv_connect_start(target->bind_port) : -1;
    if (out < 0) {
        close(in);
        return;
    }
    setsockopt(in, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    flows[i] = (struct flow){.from = in, .target = target->id};
    flows[i + 1] = (struct flow){.from = out};
    n_flows = i < n_flows ? n_flows : i + 2;
    identify(&flows[i]);
}

static void receive_bytes(unsigned flow)
{
    static char bytes[1 << 16];
    struct flow *w = &flows[flow];
    ssize_t n = recv(w->from, bytes, sizeof bytes, 0);
    if (n < 0 && errno == EAGAIN) {
        return;
    }
    size_t len = n > 0 ? (size_t)n : 0;
    struct chunk *p = cv_grow(NULL, sizeof *p + len);
    *p = (struct chunk){.len = len,
                        .due = net_fault_on(flow) == CV_NET_SLOW ? cv_now() + DELAY_NS : 0};
    memcpy(p->bytes, bytes, len);
    if (len != 0 && net_fault_on(flow) == CV_NET_CORRUPT && chunks++ % 50 == 0) {
        uint64_t bit = cv_random(&(uint64_t){cv_now()}) % (len * 8);
        p->bytes[bit / 8] ^= (char)(1 << bit % 8);
    }
    *(w->first == NULL ? &w->first : &w->last->next) = p;
    w->last = p;
    w->held += len;
    w->ended = len == 0;
}

static void send_bytes(unsigned flow)
{
    struct flow *w = &flows[flow];
    for (struct chunk *p;
         (p = w->first) != NULL && net_fault_on(flow) != CV_NET_CUT && p->due <= cv_now();) {
        ssize_t n = send(flows[flow ^ 1].from, p->bytes + p->sent, p->len - p->sent, MSG_NOSIGNAL);
        if (n < 0 && errno == EAGAIN) {
            return;
        }
        if (n <= 0) {
            end_connection(flow);
        } else if ((p->sent += (size_t)n) == p->len) {
            drop_first(w);
        }
    }
}

/* Forwards one datagram. If the kernel cannot name its sender, the sender is taken to be the
 * victim. */
static void pass_datagram(int fd, const struct cv_node *to)
{
    static char bytes[1 << 16];
    struct sockaddr_in from = {0}, real = cv_loopback(to->bind_port);
    ssize_t n =
        recvfrom(fd, bytes, sizeof bytes, 0, (struct sockaddr *)&from, &(socklen_t){sizeof from});
    ino_t sender = command.net_fault == CV_NET_CUT ? inode_of(IPPROTO_UDP, from, to->raft_port) : 0;
    if (n > 0 &&
        net_fault_of(to->id == command.victim, sender == 0 || is_victims(sender)) != CV_NET_CUT) {
        (void)sendto(fd, bytes, (size_t)n, 0, (struct sockaddr *)&real, sizeof real);
    }
}

/* Carries out a command of the supervisor. The answer says whether any outgoing connection of the
 * victim was identified. If none was, the fault misses half of its traffic. */
static void take_command(int fd)
{
    bool known = false;
    if (recv(fd, &command, sizeof command, 0) != sizeof command) {
        _exit(0);
    }
    chunks = 0;
    for (unsigned i = 0; i < n_flows; i += 2) {
        if (net_fault_on(i) == CV_NET_RESET) {
            end_connection(i);
        } else if (flows[i].from != 0) {
            identify(&flows[i]);
            known |= flows[i + 1].to_victim;
        }
    }
    (void)send(fd, &known, sizeof known, MSG_NOSIGNAL);
}

/* Runs one step of the relay's loop. @p holds the supervisor's socket, a TCP and a UDP socket for
 * each node, and space for the flows. */
static void step(struct pollfd *p)
{
    struct pollfd *of_flows = p + 1 + 2 * cluster->n;
    int wait_ms = -1;
    for (unsigned i = 0; i < n_flows; i++) {
        send_bytes(i);
    }
    for (unsigned i = 0; i < n_flows; i++) {
        bool takes = flows[i].from != 0 && !flows[i].ended && flows[i].held < MAX_HELD;
        of_flows[i] = (struct pollfd){.fd = takes ? flows[i].from : -1, .events = POLLIN};
        wait_ms = flows[i].first != NULL ? 1 : wait_ms;
    }
    poll(p, (nfds_t)(of_flows + n_flows - p), wait_ms);
    for (unsigned i = 0; i < n_flows; i++) {
        if (of_flows[i].revents != 0) {
            receive_bytes(i);
        }
    }
    for (unsigned i = 0; i < 2 * cluster->n; i++) {
        if (p[1 + i].revents != 0) {
            (i % 2 == 0 ? accept_connection : pass_datagram)(p[1 + i].fd, &cluster->nodes[i / 2]);
        }
    }
    if (p[0].revents != 0) {
        take_command(p[0].fd);
    }
}

static void run(int supervisor)
{
    struct pollfd p[1 + 2 * CV_MAX_NODES + MAX_FLOWS] = {{.fd = supervisor, .events = POLLIN}};
    for (unsigned i = 0; i < 2 * cluster->n; i++) {
        int fd = cv_bind(cluster->nodes[i / 2].raft_port, i % 2 == 0 ? SOCK_STREAM : SOCK_DGRAM);
        if (fd < 0 || (i % 2 == 0 && listen(fd, 64) != 0)) {
            warn("relay");
            _exit(1);
        }
        p[1 + i] = (struct pollfd){.fd = fd, .events = POLLIN};
    }
    for (;;) {
        step(p);
    }
}

/* ---- in the supervisor ----------------------------------------------------------------------- */

int cv_relay_open(struct cv_cluster *c)
{
    int pair[2];
    if (socketpair(AF_UNIX, SOCK_SEQPACKET | SOCK_CLOEXEC, 0, pair) != 0) {
        warn("relay");
        return -1;
    }
    c->relay = fork();
    c->relay_fd = pair[0];
    if (c->relay == 0) {
        close(pair[0]);
        cluster = c;
        run(pair[1]);
    }
    close(pair[1]);
    return cv_relay_set(c, 1, CV_NET_OK) < 0 ? -1 : 0;
}

int cv_relay_set(const struct cv_cluster *c, unsigned victim, int net_fault)
{
    const struct command o = {victim, c->nodes[victim - 1].pid, net_fault};
    bool known = false;
    if (send(c->relay_fd, &o, sizeof o, MSG_NOSIGNAL) < 0 ||
        TEMP_FAILURE_RETRY(recv(c->relay_fd, &known, sizeof known, 0)) <= 0) {
        warnx("the relay has ended");
        return -1;
    }
    if (!known && net_fault != CV_NET_OK && net_fault != CV_NET_RESET) {
        warnx("relay: no connection of node %u is known; has the kernel tcp_diag?", victim);
        return 1;
    }
    return 0;
}
