/* SPDX-License-Identifier: Apache-2.0 */
/*     node --TCP, UDP--> raft port of its peer [relay] --> the port that the peer has bound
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

#define MAX_WAYS 512u
#define MAX_HELD (1u << 20) /* bytes of one way; then its sender has to wait */
#define DELAY_NS 20000000u

struct order
{
    unsigned victim;
    pid_t pid;
    int weather;
};

struct piece
{
    struct piece *next;
    uint64_t due;
    size_t len, sent; /* len 0: the end of the connection */
    char bytes[];
};

/* One direction of a connection: ways[i ^ 1] is the other, and the even one leads to the callee. */
struct way
{
    int from; /* 0: unused */
    unsigned callee;
    bool to_victim, ended;
    struct piece *first, *last;
    size_t held;
};

/* Of the relay's own process. */
static const struct cv_cluster *cluster;
static struct order order;
static struct way ways[MAX_WAYS];
static unsigned n_ways;
static uint64_t pieces;

/* ---- who is who ------------------------------------------------------------------------------ */

/* Of the socket that is connected from @from to our @port; 0: it has gone. */
static ino_t inode_of(int protocol, struct sockaddr_in from, unsigned port)
{
    const uint16_t ports[] = {from.sin_port, htons((uint16_t)port)};
    const bool swapped = protocol == IPPROTO_UDP; /* so the kernel wants it */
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
    snprintf(path, sizeof path, "/proc/%d/fd", (int)order.pid);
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

static void identify(struct way *pair)
{
    struct sockaddr_in from = {0};
    pair[0].to_victim = pair->callee == order.victim;
    pair[1].to_victim =
        order.weather != CV_FAIR && !pair[0].to_victim &&
        getpeername(pair->from, (struct sockaddr *)&from, &(socklen_t){sizeof from}) == 0 &&
        is_victims(inode_of(IPPROTO_TCP, from, cluster->nodes[pair->callee - 1].raft_port));
}

static int weather_of(bool to_victim, bool from_victim)
{
    if (order.weather == CV_DEAF) {
        return to_victim ? CV_CUT : CV_FAIR;
    }
    return to_victim || from_victim ? order.weather : CV_FAIR;
}

static int weather_on(unsigned way)
{
    return weather_of(ways[way].to_victim, ways[way ^ 1].to_victim);
}

/* ---- passing on ------------------------------------------------------------------------------ */

static void drop_first(struct way *w)
{
    struct piece *p = w->first;
    w->first = p->next;
    w->held -= p->len;
    free(p);
}

static void end_connection(unsigned way)
{
    for (struct way *w = &ways[way & ~1u]; w <= &ways[way | 1]; w++) {
        while (w->first != NULL) {
            drop_first(w);
        }
        close(w->from);
        *w = (struct way){0};
    }
}

static void take_call(int listener, const struct cv_node *callee)
{
    unsigned i = 0;
    while (i < n_ways && ways[i].from != 0) {
        i += 2;
    }
    int in = accept4(listener, NULL, NULL, SOCK_NONBLOCK);
    int out = in > 0 && i < MAX_WAYS ? cv_connect_start(callee->bind_port) : -1;
    if (out < 0) {
        close(in);
        return;
    }
    setsockopt(in, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    ways[i] = (struct way){.from = in, .callee = callee->id};
    ways[i + 1] = (struct way){.from = out};
    n_ways = i < n_ways ? n_ways : i + 2;
    identify(&ways[i]);
}

static void take_bytes(unsigned way)
{
    static char bytes[1 << 16];
    struct way *w = &ways[way];
    ssize_t n = recv(w->from, bytes, sizeof bytes, 0);
    if (n < 0 && errno == EAGAIN) {
        return;
    }
    size_t len = n > 0 ? (size_t)n : 0;
    struct piece *p = cv_grow(NULL, sizeof *p + len);
    *p = (struct piece){.len = len, .due = weather_on(way) == CV_SLOW ? cv_now() + DELAY_NS : 0};
    memcpy(p->bytes, bytes, len);
    if (len != 0 && weather_on(way) == CV_NOISY && pieces++ % 50 == 0) {
        uint64_t bit = cv_random(&(uint64_t){cv_now()}) % (len * 8);
        p->bytes[bit / 8] ^= (char)(1 << bit % 8);
    }
    *(w->first == NULL ? &w->first : &w->last->next) = p;
    w->last = p;
    w->held += len;
    w->ended = len == 0;
}

static void give_bytes(unsigned way)
{
    struct way *w = &ways[way];
    for (struct piece *p;
         (p = w->first) != NULL && weather_on(way) != CV_CUT && p->due <= cv_now();) {
        ssize_t n = send(ways[way ^ 1].from, p->bytes + p->sent, p->len - p->sent, MSG_NOSIGNAL);
        if (n < 0 && errno == EAGAIN) {
            return;
        }
        if (n <= 0) {
            end_connection(way);
        } else if ((p->sent += (size_t)n) == p->len) {
            drop_first(w);
        }
    }
}

/* A sender that the kernel does not name may be the victim. */
static void pass_datagram(int fd, const struct cv_node *to)
{
    static char bytes[1 << 16];
    struct sockaddr_in from = {0}, real = cv_loopback(to->bind_port);
    ssize_t n =
        recvfrom(fd, bytes, sizeof bytes, 0, (struct sockaddr *)&from, &(socklen_t){sizeof from});
    ino_t sender = order.weather == CV_CUT ? inode_of(IPPROTO_UDP, from, to->raft_port) : 0;
    if (n > 0 && weather_of(to->id == order.victim, sender == 0 || is_victims(sender)) != CV_CUT) {
        (void)sendto(fd, bytes, (size_t)n, 0, (struct sockaddr *)&real, sizeof real);
    }
}

/* The answer says whether any call of the victim is known: if not, half of its traffic is missed. */
static void take_order(int fd)
{
    bool known = false;
    if (recv(fd, &order, sizeof order, 0) != sizeof order) {
        _exit(0);
    }
    pieces = 0;
    for (unsigned i = 0; i < n_ways; i += 2) {
        if (weather_on(i) == CV_RESET) {
            end_connection(i);
        } else if (ways[i].from != 0) {
            identify(&ways[i]);
            known |= ways[i + 1].to_victim;
        }
    }
    (void)send(fd, &known, sizeof known, MSG_NOSIGNAL);
}

/* @p: the supervisor; TCP and UDP for each node; room for the ways. */
static void turn(struct pollfd *p)
{
    struct pollfd *of_ways = p + 1 + 2 * cluster->n;
    int wait_ms = -1;
    for (unsigned i = 0; i < n_ways; i++) {
        give_bytes(i);
    }
    for (unsigned i = 0; i < n_ways; i++) {
        bool takes = ways[i].from != 0 && !ways[i].ended && ways[i].held < MAX_HELD;
        of_ways[i] = (struct pollfd){.fd = takes ? ways[i].from : -1, .events = POLLIN};
        wait_ms = ways[i].first != NULL ? 1 : wait_ms;
    }
    poll(p, (nfds_t)(of_ways + n_ways - p), wait_ms);
    for (unsigned i = 0; i < n_ways; i++) {
        if (of_ways[i].revents != 0) {
            take_bytes(i);
        }
    }
    for (unsigned i = 0; i < 2 * cluster->n; i++) {
        if (p[1 + i].revents != 0) {
            (i % 2 == 0 ? take_call : pass_datagram)(p[1 + i].fd, &cluster->nodes[i / 2]);
        }
    }
    if (p[0].revents != 0) {
        take_order(p[0].fd);
    }
}

static void run(int supervisor)
{
    struct pollfd p[1 + 2 * CV_MAX_NODES + MAX_WAYS] = {{.fd = supervisor, .events = POLLIN}};
    for (unsigned i = 0; i < 2 * cluster->n; i++) {
        int fd = cv_bind(cluster->nodes[i / 2].raft_port, i % 2 == 0 ? SOCK_STREAM : SOCK_DGRAM);
        if (fd < 0 || (i % 2 == 0 && listen(fd, 64) != 0)) {
            warn("relay");
            _exit(1);
        }
        p[1 + i] = (struct pollfd){.fd = fd, .events = POLLIN};
    }
    for (;;) {
        turn(p);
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
    return cv_relay_set(c, 1, CV_FAIR) < 0 ? -1 : 0;
}

int cv_relay_set(const struct cv_cluster *c, unsigned victim, int weather)
{
    const struct order o = {victim, c->nodes[victim - 1].pid, weather};
    bool known = false;
    if (send(c->relay_fd, &o, sizeof o, MSG_NOSIGNAL) < 0 ||
        TEMP_FAILURE_RETRY(recv(c->relay_fd, &known, sizeof known, 0)) <= 0) {
        warnx("the relay has ended");
        return -1;
    }
    if (!known && weather != CV_FAIR && weather != CV_RESET) {
        warnx("relay: no connection of node %u is known; has the kernel tcp_diag?", victim);
        return 1;
    }
    return 0;
}
