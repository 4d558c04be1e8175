/* SPDX-License-Identifier: Apache-2.0 */
/* Serves one connection to the control socket. Nothing here blocks.
 *
 *     bytes --> in --a line--> commands.c --> out --> bytes sent, all of them --> plan published
 *                                  '-- wait --> until it happened, was disarmed or is late --> out
 *
 * Invariants
 *   - A client has at most one reply under way. Its next line is looked at only when that reply has
 *     been sent whole and its plan published, so memory per client is bounded by one line and one
 *     reply, and a client that does not read stops only itself.
 *   - A plan is published after its reply was sent, never before; a client that is gone by then has
 *     armed nothing. */
#include "failpoints/control/control.h"

#ifndef RGUARD_NO_FAILPOINTS

#include <errno.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#define LINES_PER_POLL 16

static bool peer_is_us(int fd)
{
    struct ucred peer;
    socklen_t len = sizeof peer;
    return getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &peer, &len) == 0 &&
           (peer.uid == geteuid() || peer.uid == 0);
}

void rguard__fp_client_open(struct fp_client *c, int fd)
{
    *c = (struct fp_client){.fd = fd, .active_ms = fp_now_ms()};
    if (!peer_is_us(fd)) {
        rguard__fp_refuse(&c->answer.reply, RGUARD_EREFUSED,
                          "another user's process may not control this one");
        c->eof = true;
    }
}

void rguard__fp_client_close(struct fp_client *c)
{
    if (c->answer.waits) {
        rguard__fp_wait_end(&c->answer.waiting);
    }
    close(c->fd);
    free(c->in.data);
    free(c->answer.reply.data);
    rguard__fp_plan_drop(c->answer.plan);
}

/* ---- lines in, replies out ------------------------------------------------------------------- */

/* Reads what has arrived into the input buffer. Returns false if the client is gone. */
static bool receive(struct fp_client *c)
{
    char chunk[16384];
    ssize_t n = recv(c->fd, chunk, sizeof chunk, 0);
    if (n < 0) {
        return errno == EAGAIN || errno == EINTR;
    }
    if (n == 0) {
        c->eof = true; /* the client shut down its side, but still gets its replies */
        return true;
    }
    c->active_ms = fp_now_ms();
    const char *from = chunk;
    size_t len = (size_t)n;
    if (c->discarding) {
        const char *lf = memchr(chunk, '\n', len);
        if (lf == NULL) {
            return true;
        }
        c->discarding = false;
        from = lf + 1;
        len -= (size_t)(from - chunk);
    }
    rguard__fp_put_bytes(&c->in, from, len);
    return !c->in.failed;
}

/* Takes one line off the input and answers it. Returns false if there is no complete line. */
static bool answer(struct fp_client *c)
{
    RGUARD_ASSERT(c->answer.plan == NULL && !c->answer.waits); /* one reply at a time */
    char *lf = c->in.len == 0 ? NULL : memchr(c->in.data, '\n', c->in.len);
    size_t len = lf == NULL ? c->in.len : (size_t)(lf - c->in.data);
    if (len >= FP_MAX_TEXT) {
        rguard__fp_refuse(&c->answer.reply, RGUARD_ETOOBIG, "the line is longer than 65536 bytes");
        c->discarding = lf == NULL;
    } else if (lf == NULL) {
        return false;
    } else {
        size_t end = len > 0 && lf[-1] == '\r' ? len - 1 : len;
        c->in.data[end] = '\0';
        if (strspn(c->in.data, " \t") != end) { /* an empty line asks for nothing */
            rguard__fp_command(c->in.data, end, &c->answer);
        }
    }
    size_t used = lf == NULL ? len : len + 1;
    memmove(c->in.data, c->in.data + used, c->in.len - used);
    c->in.len -= used;
    return true;
}

/* Sends as much of the reply as the socket takes, and publishes its plan once all is sent. Returns
 * false if the client is gone. */
static bool transmit(struct fp_client *c)
{
    struct fp_buf *out = &c->answer.reply;
    RGUARD_ASSERT(c->sent <= out->len);
    while (c->sent < out->len) {
        ssize_t n = send(c->fd, out->data + c->sent, out->len - c->sent, MSG_NOSIGNAL);
        if (n < 0) {
            return errno == EAGAIN || errno == EINTR;
        }
        c->sent += (size_t)n;
        c->active_ms = fp_now_ms();
    }
    free(out->data);
    *out = (struct fp_buf){NULL, 0, 0, false};
    c->sent = 0;
    if (c->answer.plan != NULL) {
        bool first = rguard_fp_armed() == 0;
        rguard__fp_plan_publish(c->answer.plan);
        c->answer.plan = NULL;
        if (first) {
            rguard__fp_banner("control socket");
        }
    }
    return true;
}

/* Answers lines until that would block, at most LINES_PER_POLL. Returns false if the client is done
 * or gone. */
static bool step(struct fp_client *c)
{
    c->more = false;
    for (int lines = 0;; lines++) {
        if (!transmit(c)) {
            return false;
        }
        if (c->answer.reply.len > 0) {
            return true; /* the rest is sent once the client has read some */
        }
        if (c->answer.waits) {
            return true; /* a client that only shut down its half may still be told */
        }
        if (lines == LINES_PER_POLL) {
            c->more = true;
            return true;
        }
        if (!answer(c)) {
            return !c->eof;
        }
        if (c->answer.reply.failed) {
            return false;
        }
    }
}

/* ---- around poll() --------------------------------------------------------------------------- */

/* Shortens poll()'s @timeout to the moment when the client's wait times out, or when the ttl of the
 * awaited program ends. */
static int sooner(int timeout, const struct fp_client *c)
{
    int64_t end = c->answer.wait_until_ms;
    int64_t expires = c->answer.waiting.expires_ns / 1000000 + 1;
    int64_t left = (expires < end ? expires : end) - fp_now_ms();
    left = left < 0 ? 0 : left > 60000 ? 60000 : left;
    return timeout < 0 || left < timeout ? (int)left : timeout;
}

short rguard__fp_client_events(const struct fp_client *c, int *timeout_ms)
{
    if (c->more) {
        *timeout_ms = 0;
    } else if (c->answer.waits) {
        *timeout_ms = sooner(*timeout_ms, c);
    }
    if (c->answer.reply.len > 0) {
        return POLLOUT;
    }
    return c->eof || c->more || c->answer.waits ? 0 : POLLIN;
}

bool rguard__fp_client_serve(struct fp_client *c, short revents)
{
    bool hung_up = (revents & (POLLHUP | POLLERR)) != 0;
    if (c->answer.waits) {
        rguard__fp_poll_wait(&c->answer);
        if (c->answer.waits) {
            return !hung_up;
        }
    } else if (revents == 0 && !c->more) {
        return true;
    }
    bool readable = (revents & POLLIN) || (hung_up && c->answer.reply.len == 0);
    if (readable && !receive(c)) {
        return false;
    }
    return step(c);
}

#endif
