/* SPDX-License-Identifier: Apache-2.0 */
/* The least that three replicas must do for the SET of redis-benchmark, and so the limit for any
 * such server on this machine. It parses nothing, keeps nothing in memory and checks nothing.
 *
 *     clients --> leader: sends the batch to both followers, writes it, waits for one, answers
 *                 follower: writes what has arrived, and replies with its count of bytes
 *
 * Invariant: a command is answered only when the leader and one follower have written it durably. */
#include <err.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/param.h>
#include <unistd.h>

#define FOLLOWERS  2
#define BLOCK      4096u
#define MAX_READY  1024  /* A batch has the commands of at most this many clients. */
#define MAX_READ   8192u /* It has at most this many bytes from each. */
#define FILE_BYTES (MAX_READY * MAX_READ)

static const char usage[] =
    "usage: rguard-bench-floor FILE PORT [FOLLOWER_PORT FOLLOWER_PORT]\n"
    "`make bench-cluster` starts it. With followers it is the leader.";

static alignas(BLOCK) char batch[FILE_BYTES];
static char replies[MAX_READ][5];
static int disk;

static long must(long result, const char *what)
{
    if (result < 0) {
        err(1, "%s", what);
    }
    return result;
}

/* Writes the first @len bytes of the batch durably. The file is used as a ring. */
static void store(size_t len)
{
    static size_t at;
    len = roundup(len, BLOCK);
    at = at + len > FILE_BYTES ? 0 : at;
    if (pwrite(disk, batch, len, (off_t)at) != (ssize_t)len) {
        err(1, "cannot write the log");
    }
    at += len;
}

/* Returns a socket that is bound or else connected to @port, or -1. */
static int open_socket(const char *port, bool binds)
{
    const struct sockaddr_in at = {.sin_family = AF_INET,
                                   .sin_port = htons((uint16_t)atoi(port)),
                                   .sin_addr = {htonl(INADDR_LOOPBACK)}};
    const int on = 1, fd = (int)must(socket(AF_INET, SOCK_STREAM, 0), "socket");
    must(setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on), "SO_REUSEADDR");
    must(setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on), "TCP_NODELAY");
    const struct sockaddr *any = (const struct sockaddr *)&at;
    if ((binds ? bind(fd, any, sizeof at) : connect(fd, any, sizeof at)) != 0) {
        close(fd);
        return -1;
    }
    return fd;
}

static void follow(int listener)
{
    const int leader = (int)must(accept(listener, NULL, NULL), "accept");
    uint64_t stored = 0;
    for (ssize_t n; (n = read(leader, batch, sizeof batch)) > 0;) {
        store((size_t)n);
        stored += (uint64_t)n;
        must(write(leader, &stored, sizeof stored), "cannot reply");
    }
}

/* Returns when the first @len bytes of the batch are durable here and on one follower. */
static void commit(struct pollfd *followers, size_t len)
{
    static uint64_t sent, committed;
    for (int i = 0; i < FOLLOWERS; i++) {
        must(write(followers[i].fd, batch, len), "cannot send");
    }
    store(len);
    for (sent += len; committed < sent;) {
        must(poll(followers, FOLLOWERS, -1), "poll");
        for (int i = 0; i < FOLLOWERS; i++) {
            uint64_t counts[512];
            if (followers[i].revents == 0) {
                continue;
            }
            const ssize_t n = read(followers[i].fd, counts, sizeof counts);
            if (n <= 0 || n % 8 != 0) {
                errx(1, "a follower has ended");
            }
            committed = MAX(committed, counts[n / 8 - 1]);
        }
    }
}

/* Adds what @client has sent to the batch of *@len bytes, and returns the number of commands. Each
 * begins with a star, and the keys and values of redis-benchmark have none. */
static size_t receive(int client, size_t *len)
{
    const char *at = batch + *len;
    const ssize_t n = read(client, batch + *len, MAX_READ);
    size_t commands = 0;
    if (n <= 0) {
        close(client);
        return 0;
    }
    for (*len += (size_t)n; (at = memchr(at, '*', (size_t)(batch + *len - at))) != NULL; at++) {
        commands++;
    }
    return commands;
}

static void watch(int epoll, int fd)
{
    must(epoll_ctl(epoll, EPOLL_CTL_ADD, fd, &(struct epoll_event){EPOLLIN, {.fd = fd}}), "epoll");
}

[[noreturn]] static void lead(int listener, struct pollfd *followers)
{
    const int epoll = (int)must(epoll_create1(0), "epoll");
    for (size_t i = 0; i < MAX_READ; i++) {
        memcpy(replies[i], "+OK\r\n", sizeof replies[i]);
    }
    for (watch(epoll, listener);;) {
        struct epoll_event ready[MAX_READY];
        size_t owed[MAX_READY], len = 0;
        const int n = epoll_wait(epoll, ready, MAX_READY, -1);
        for (int i = 0; i < n; i++) {
            if (ready[i].data.fd == listener) {
                watch(epoll, (int)must(accept(listener, NULL, NULL), "accept"));
            }
            owed[i] = ready[i].data.fd == listener ? 0 : receive(ready[i].data.fd, &len);
        }
        if (len > 0) {
            commit(followers, len);
        }
        for (int i = 0; i < n; i++) {
            if (owed[i] > 0 && write(ready[i].data.fd, replies, owed[i] * sizeof *replies) < 0) {
                close(ready[i].data.fd);
            }
        }
    }
}

int main(int argc, char **argv)
{
    struct pollfd followers[FOLLOWERS];
    if (argc != 3 && argc != 3 + FOLLOWERS) {
        fprintf(stderr, "%s\n", usage);
        return 64;
    }
    signal(SIGPIPE, SIG_IGN);
    disk = (int)must(open(argv[1], O_RDWR | O_CREAT | O_EXCL | O_DIRECT | O_DSYNC, 0600), argv[1]);
    memset(batch, 1, sizeof batch);
    store(sizeof batch); /* No later write has to allocate blocks. */
    for (int i = 0; i < argc - 3; i++) {
        followers[i].events = POLLIN;
        while ((followers[i].fd = open_socket(argv[3 + i], false)) < 0) {
            usleep(10000);
        }
    }
    const int listener = (int)must(open_socket(argv[2], true), argv[2]);
    must(listen(listener, MAX_READY), "listen");
    if (argc > 3) {
        lead(listener, followers);
    }
    follow(listener);
    return 0;
}
