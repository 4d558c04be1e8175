/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-fp's connection to a process: it finds the socket, sends one line and reads one back.
 *
 * Invariant: when a request to arm something succeeds, that is already armed, or has already ended
 * the process. */
#include "failpoints/tool/tool.h"

#include <errno.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <time.h>
#include <unistd.h>

#define REPLY_MS  10000
#define MAX_REPLY (64u << 20)

int fp_tool_find_socket(const struct options *o, char *path, size_t cap)
{
    const char *tmpl = o->socket != NULL ? o->socket : getenv("RGUARD_FAILPOINTS_SOCK");
    const char *node = getenv("RGUARD_FAILPOINTS_NODE");
    if (tmpl == NULL || *tmpl == '\0') {
        fprintf(stderr, "rguard-fp: no socket: give -s SOCK or set RGUARD_FAILPOINTS_SOCK\n");
        return CODE_USAGE;
    }
    if (o->socket != NULL) { /* a path, not a template */
        if (strlen(tmpl) >= cap) {
            fprintf(stderr, "rguard-fp: %s: %s\n", tmpl, strerror(ENAMETOOLONG));
            return CODE_USAGE;
        }
        memcpy(path, tmpl, strlen(tmpl) + 1);
        return CODE_OK;
    }
    if (strstr(tmpl, "%p") != NULL) {
        fprintf(stderr,
                "rguard-fp: RGUARD_FAILPOINTS_SOCK: %%p is the other process's id, give -s\n");
        return CODE_USAGE;
    }
    struct rguard_fp_error err;
    if (rguard__fp_expand(tmpl, node != NULL ? node : "", path, cap, &err) != 0) {
        fprintf(stderr, "rguard-fp: RGUARD_FAILPOINTS_SOCK: %s\n", err.message);
        return CODE_USAGE;
    }
    return CODE_OK;
}

static int fail_io(const char *path, int error)
{
    fprintf(stderr, "rguard-fp: %s: %s\n", path, strerror(error));
    return error == EACCES || error == EPERM       ? CODE_REFUSED
           : error == EAGAIN || error == ETIMEDOUT ? CODE_TIMEOUT
                                                   : CODE_GONE;
}

static int dial(const char *path, int *out)
{
    struct sockaddr_un addr = {.sun_family = AF_UNIX};
    memcpy(addr.sun_path, path, strlen(path) + 1);
    int fd = socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd < 0) {
        fprintf(stderr, "rguard-fp: socket: %s\n", strerror(errno));
        return CODE_FAILED;
    }
    /* The timeout limits connect() and send(), in case the other process is stopped. */
    struct timeval limit = {.tv_sec = REPLY_MS / 1000};
    if (setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &limit, sizeof limit) != 0 ||
        connect(fd, (const struct sockaddr *)&addr, sizeof addr) != 0) {
        int error = errno;
        close(fd);
        return fail_io(path, error);
    }
    *out = fd;
    return CODE_OK;
}

static int64_t now_ms(void)
{
    struct timespec ts;
    clock_gettime(CLOCK_MONOTONIC, &ts);
    return (int64_t)ts.tv_sec * 1000 + ts.tv_nsec / 1000000;
}

/* Reads until the process closes the connection. By then, a program that was set is armed or has
 * ended the process. */
static int read_reply(int fd, const char *path, int64_t timeout_ms, struct fp_buf *reply)
{
    int64_t deadline = now_ms() + timeout_ms;
    for (;;) {
        struct pollfd p = {.fd = fd, .events = POLLIN};
        int64_t left = deadline - now_ms();
        int n = left <= 0 ? 0 : poll(&p, 1, left > 60000 ? 60000 : (int)left);
        if (n == 0 && left > 60000) {
            continue;
        }
        if (n == 0) {
            fprintf(stderr, "rguard-fp: %s: no answer within %d s\n", path,
                    (int)(timeout_ms / 1000));
            return CODE_TIMEOUT;
        }
        char chunk[16384];
        ssize_t got = n < 0 ? -1 : recv(fd, chunk, sizeof chunk, 0);
        if (got < 0 && errno == EINTR) {
            continue;
        }
        bool whole = memchr(reply->len > 0 ? reply->data : "", '\n', reply->len) != NULL;
        if (got <= 0 && whole) {
            return CODE_OK;
        }
        if (got < 0) {
            return fail_io(path, errno);
        }
        if (got == 0) {
            fprintf(stderr, "rguard-fp: %s: the process closed the socket without an answer\n",
                    path);
            return CODE_GONE;
        }
        rguard__fp_put_bytes(reply, chunk, (size_t)got);
        if (reply->failed || reply->len > MAX_REPLY) {
            fprintf(stderr, "rguard-fp: %s: the answer is too long\n", path);
            return CODE_FAILED;
        }
    }
}

static int send_request(int fd, const char *path, int argc, char **argv)
{
    struct fp_buf line = {NULL, 0, 0, false};
    for (int i = 0; i < argc; i++) {
        size_t start = line.len;
        rguard__fp_put(&line, "%s%s", i > 0 ? " " : "", argv[i]);
        for (size_t k = start; k < line.len; k++) {
            /* A newline is a blank to the grammar but ends a line of the protocol. */
            line.data[k] = line.data[k] == '\n' || line.data[k] == '\r' ? ' ' : line.data[k];
        }
    }
    rguard__fp_put(&line, "\n");
    int rv = line.failed ? CODE_FAILED : CODE_OK;
    for (size_t sent = 0; rv == CODE_OK && sent < line.len;) {
        ssize_t n = send(fd, line.data + sent, line.len - sent, MSG_NOSIGNAL);
        if (n < 0 && errno != EINTR) {
            rv = fail_io(path, errno);
        }
        sent += n > 0 ? (size_t)n : 0;
    }
    free(line.data);
    return rv;
}

int fp_tool_exchange(const char *path, int argc, char **argv, int64_t timeout_ms,
                     struct fp_buf *reply)
{
    int fd = -1;
    int rv = dial(path, &fd);
    if (rv != CODE_OK) {
        return rv;
    }
    rv = send_request(fd, path, argc, argv);
    if (rv == CODE_OK) {
        shutdown(fd, SHUT_WR);
        rv = read_reply(fd, path, REPLY_MS + timeout_ms, reply);
    }
    close(fd);
    if (rv == CODE_OK) {
        *(char *)memchr(reply->data, '\n', reply->len) = '\0';
    }
    return rv;
}
