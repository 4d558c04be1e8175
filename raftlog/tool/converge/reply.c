/* SPDX-License-Identifier: Apache-2.0 */
/* A RESP client for a server that may die in the middle of a reply. Every read is bounded by a
 * length and a deadline, and an incomplete reply is never taken for an answer. */
#include "reply.h"

#include <arpa/inet.h>
#include <errno.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "text.h"

bool cv_info_text(const char *info, const char *name, char *buf, size_t cap)
{
    size_t n = strlen(name);
    for (const char *line = info; line != NULL && *line != '\0';) {
        if (strncmp(line, name, n) == 0 && line[n] == ':') {
            size_t len = strcspn(line + n + 1, "\r\n");
            snprintf(buf, cap, "%.*s", (int)len, line + n + 1);
            return true;
        }
        line = strchr(line, '\n');
        line = line != NULL ? line + 1 : NULL;
    }
    return false;
}

bool cv_info_uint(const char *info, const char *name, int base, uint64_t *out)
{
    char buf[64];
    if (!cv_info_text(info, name, buf, sizeof buf) || buf[0] == '\0' || buf[0] == '-') {
        return false;
    }
    char *end;
    errno = 0;
    uint64_t v = strtoull(buf, &end, base);
    if (errno != 0 || *end != '\0') {
        return false;
    }
    *out = v;
    return true;
}

/* ---- connections ----------------------------------------------------------------------------- */

uint64_t cv_now(void)
{
    struct timespec ts;
    clock_gettime(CLOCK_MONOTONIC, &ts);
    return (uint64_t)ts.tv_sec * 1000000000u + (uint64_t)ts.tv_nsec;
}

struct sockaddr_in cv_loopback(unsigned port)
{
    return (struct sockaddr_in){.sin_family = AF_INET,
                                .sin_port = htons((uint16_t)port),
                                .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
}

int cv_bind(unsigned port, int type)
{
    int fd = socket(AF_INET, type | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0) {
        return -1;
    }
    struct sockaddr_in at = cv_loopback(port);
    setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &(int){type == SOCK_STREAM}, sizeof(int));
    if (bind(fd, (struct sockaddr *)&at, sizeof at) != 0) {
        close(fd);
        return -1;
    }
    return fd;
}

int cv_connect_start(unsigned port)
{
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0) {
        return -errno;
    }
    int on = 1;
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    struct sockaddr_in to = cv_loopback(port);
    if (connect(fd, (struct sockaddr *)&to, sizeof to) != 0 && errno != EINPROGRESS) {
        int rv = -errno;
        close(fd);
        return rv;
    }
    return fd;
}

int cv_conn_open(struct cv_conn *c, unsigned port)
{
    *c = (struct cv_conn){.fd = cv_connect_start(port)};
    return c->fd < 0 ? c->fd : 0;
}

static int wait_for(int fd, short what, uint64_t deadline_ns)
{
    uint64_t now = cv_now();
    if (now >= deadline_ns) {
        return -ETIMEDOUT;
    }
    struct pollfd p = {.fd = fd, .events = what};
    int n = poll(&p, 1, (int)((deadline_ns - now) / 1000000u) + 1);
    return n > 0 ? 0 : n == 0 ? -ETIMEDOUT : -errno;
}

int cv_conn_send(struct cv_conn *c, const char *data, size_t len)
{
    uint64_t deadline = cv_now() + 2000000000u;
    for (size_t done = 0; done < len;) {
        ssize_t n = send(c->fd, data + done, len - done, MSG_NOSIGNAL);
        if (n >= 0) {
            done += (size_t)n;
            continue;
        }
        int rv = errno == EAGAIN || errno == ENOTCONN ? wait_for(c->fd, POLLOUT, deadline) : -errno;
        if (rv != 0) {
            return rv;
        }
    }
    return 0;
}

int cv_conn_ask(struct cv_conn *c, const char *const *words)
{
    char bytes[256];
    struct resp_out request = {.data = bytes, .cap = sizeof bytes, .fixed = true};
    resp_command(&request, words);
    return request.failed ? -E2BIG : cv_conn_send(c, bytes, request.len);
}

/* Reads the bytes that have arrived, or waits until some do. */
static int receive(struct cv_conn *c, uint64_t deadline_ns)
{
    if (c->cap - c->len < 4096) {
        c->cap = c->cap * 2 + 16384;
        c->buf = cv_grow(c->buf, c->cap);
    }
    ssize_t got = recv(c->fd, c->buf + c->len, c->cap - c->len, 0);
    if (got >= 0) {
        c->len += (size_t)got;
        return got > 0 ? 0 : -EPIPE;
    }
    return errno == EAGAIN || errno == ENOTCONN ? wait_for(c->fd, POLLIN, deadline_ns) : -errno;
}

int cv_conn_all(struct cv_conn *c, uint64_t deadline_ns)
{
    int rv;
    while ((rv = receive(c, deadline_ns)) == 0) {
    }
    c->buf[c->len] = '\0';
    return rv == -EPIPE ? 0 : rv;
}

int cv_conn_reply(struct cv_conn *c, uint64_t deadline_ns, struct resp_reply *out)
{
    if (c->used != 0) {
        memmove(c->buf, c->buf + c->used, c->len - c->used);
        c->len -= c->used;
        c->used = 0;
    }
    for (;;) {
        long n = resp_parse_reply(c->buf, c->len, out);
        if (n != 0) {
            c->used = n > 0 ? (size_t)n : 0;
            return n > 0 ? 0 : -EPROTO;
        }
        int rv = receive(c, deadline_ns);
        if (rv != 0) {
            return rv;
        }
    }
}

void cv_conn_close(struct cv_conn *c)
{
    if (c->fd >= 0) {
        close(c->fd);
    }
    free(c->buf);
    *c = (struct cv_conn){.fd = -1};
}

int cv_info(unsigned port, unsigned timeout_ms, char *buf, size_t cap)
{
    struct cv_conn c;
    int rv = cv_conn_open(&c, port);
    if (rv != 0) {
        return rv;
    }
    struct resp_reply r;
    rv = cv_conn_ask(&c, (const char *[]){"INFO", NULL});
    if (rv == 0) {
        rv = cv_conn_reply(&c, cv_now() + timeout_ms * 1000000ull, &r);
    }
    if (rv == 0) {
        rv = r.type == '$' && !r.nil ? 0 : -EPROTO;
    }
    if (rv == 0) {
        snprintf(buf, cap, "%.*s", (int)r.len, r.text);
    }
    cv_conn_close(&c);
    return rv;
}
