/* SPDX-License-Identifier: Apache-2.0 */
/* Connections from the peers, and the frames on them.
 *
 * A frame is delivered if and only if it is sound, the receiver is this node, and sender and nonce
 * are those of the HELLO that opened the connection. Anything else closes the connection and is
 * counted. A buffer grows with the bytes that have arrived, never with the length they claim. A
 * newer connection of the same peer replaces the older one, so that a restarted peer is heard at
 * once. */
#include "raftlog/peers/channel_uv.h"

#include <raftguard/failpoint.h>

#include <stdlib.h>
#include <string.h>

#define MAX_INCOMING 64u
#define FIRST_BUFFER (64u * 1024u)
#define DEAF_MS      500u /* without a descriptor for a new connection */

/* ---- one connection -------------------------------------------------------------------------- */

static void in_closed(uv_handle_t *h)
{
    struct incoming *in = h->data;
    struct uvc *c = in->c;
    struct incoming **link = &c->incoming;
    while (*link != in) {
        link = &(*link)->next;
    }
    *link = in->next;
    c->n_incoming--;
    free(in->buf);
    free(in);
    rguard__uvc_unref(c);
}

void rguard__uvc_hang_up(struct incoming *in)
{
    if (in->closing) {
        return;
    }
    in->closing = true;
    if (in->peer != NULL && in->peer->in == in) {
        in->peer->in = NULL;
        in->peer->nonce = 0;
    }
    uv_close((uv_handle_t *)&in->tcp, in_closed);
}

static void in_reject_from(struct incoming *in, uint64_t id, const char *why)
{
    struct uvc *c = in->c;
    if (c->bad_frames++ < 16) { /* a hostile peer must not fill the log */
        rguard__uvc_say(c, RGUARD_LOG_WARN, "connection from %s%llu dropped: %s",
                        in->peer != NULL ? "peer " : "unknown peer ", (unsigned long long)id, why);
    }
    rguard__uvc_hang_up(in);
}

static void in_reject(struct incoming *in, const char *why)
{
    in_reject_from(in, in->peer != NULL ? in->peer->id : 0, why);
}

static void in_hello(struct incoming *in, uint64_t from, uint64_t nonce, const uint8_t *body,
                     size_t len)
{
    struct peer *p = rguard__uvc_find(in->c, from);
    if (in->peer != NULL) { /* a peer points to its connection: one connection, one peer */
        in_reject(in, "second HELLO");
        return;
    }
    if (p == NULL || len >= sizeof p->announced || memchr(body, '\0', len) != NULL) {
        if (in->c->cfg.events.stranger != NULL) {
            in->c->cfg.events.stranger(in->c->cfg.events.user, from);
        }
        in_reject_from(in, from, "HELLO from a node that is not a member");
        return;
    }
    if (p->in != NULL) {
        rguard__uvc_hang_up(p->in);
    }
    in->peer = p;
    in->nonce = nonce;
    p->in = in;
    p->nonce = nonce;
    memcpy(p->announced, body, len);
    p->announced[len] = '\0';
}

static void in_frame(struct incoming *in, const uint8_t *bytes)
{
    struct uvc *c = in->c;
    struct rguard_frame f;
    if (rguard__frame_open(bytes, c->cluster, &f) != 0) {
        in_reject(in, "checksum of a frame does not match");
    } else if (f.type == RGUARD_FRAME_ENQUIRY && in->peer == NULL) {
        rguard__uvc_answer(in, &f);
    } else if (f.to != c->cfg.id) {
        in_reject(in, "frame is meant for another node");
    } else if (f.type == RGUARD_FRAME_HELLO) {
        in_hello(in, f.from, f.nonce, f.body, f.len);
    } else if (in->peer == NULL || in->peer->id != f.from || in->nonce != f.nonce) {
        in_reject(in, "frame without or against its HELLO");
    } else {
        c->cfg.events.frame(c->cfg.events.user, f.from, f.type, f.body, f.len);
    }
}

static void in_parse(struct incoming *in)
{
    size_t at = 0;
    while (!in->closing && !in->c->closing) {
        int64_t n =
            rguard__frame_measure(&in->c->cfg, in->peer != NULL, in->buf + at, in->have - at);
        if (n < 0) {
            in_reject(in, n == RGUARD_EUNSUPPORTED ? "peer speaks another version of the protocol"
                          : n == RGUARD_ETOOBIG    ? "frame is longer than the limit"
                                                   : "not a raftguard frame");
            return;
        }
        if (n == 0 || (size_t)n > in->have - at) {
            break;
        }
        in_frame(in, in->buf + at);
        at += (size_t)n;
    }
    if (at > 0) {
        memmove(in->buf, in->buf + at, in->have - at);
        in->have -= at;
    }
}

static void in_alloc(uv_handle_t *h, size_t suggested, uv_buf_t *buf)
{
    struct incoming *in = h->data;
    (void)suggested;
    if (in->have == in->cap) { /* full of bytes that did arrive: double */
        size_t cap = in->cap == 0 ? FIRST_BUFFER : in->cap * 2;
        uint8_t *bytes = realloc(in->buf, cap);
        if (bytes == NULL) {
            *buf = uv_buf_init(NULL, 0); /* libuv reports UV_ENOBUFS */
            return;
        }
        in->buf = bytes;
        in->cap = cap;
    } else if (in->have == 0 && in->cap > (4u << 20)) { /* give a snapshot's memory back */
        uint8_t *bytes = realloc(in->buf, FIRST_BUFFER);
        if (bytes != NULL) {
            in->buf = bytes;
            in->cap = FIRST_BUFFER;
        }
    }
    *buf = uv_buf_init((char *)in->buf + in->have, (unsigned)(in->cap - in->have));
}

static void on_in_read(uv_stream_t *s, ssize_t n, const uv_buf_t *buf)
{
    struct incoming *in = s->data;
    (void)buf;
    if (n < 0) {
        rguard__uvc_hang_up(in);
        return;
    }
    (void)RGUARD_FP_DAMAGE("raftlog/frame.in", "bytes from a peer, before any of them is looked at",
                           0, in->buf + in->have, (size_t)n);
    in->have += (size_t)n;
    in_parse(in);
}

/* ---- the listener ---------------------------------------------------------------------------- */

static void on_listen_again(uv_timer_t *t)
{
    struct uvc *c = t->data;
    int rv = rguard__uvc_listen(c);
    if (rv != 0) {
        rguard__uvc_say(c, RGUARD_LOG_WARN, "still no connections from peers: %s", uv_strerror(rv));
        rguard__uvc_unlisten(c);
    }
}

static void on_listener_closed(uv_handle_t *h)
{
    struct uvc *c = h->data;
    if (c->closing) {
        rguard__uvc_unref(c);
        return;
    }
    uv_tcp_init(c->loop, &c->listener);
    uv_timer_start(&c->listen_again, on_listen_again, DEAF_MS, 0);
}

void rguard__uvc_unlisten(struct uvc *c)
{
    if (!uv_is_closing((uv_handle_t *)&c->listener)) {
        uv_close((uv_handle_t *)&c->listener, on_listener_closed);
    }
}

/* Libuv offers a connection that cannot be taken again and again, without end, as long as there is
 * a listener. */
static void on_connection(uv_stream_t *listener, int status)
{
    struct uvc *c = listener->data;
    if (c->closing) {
        return;
    }
    RGUARD_FP_POINT("raftlog/accept", "before a connection from a peer is taken");
    struct incoming *in = status == 0 ? calloc(1, sizeof *in) : NULL;
    if (in == NULL) {
        rguard__uvc_say(c, RGUARD_LOG_WARN, "no connections from peers for %u ms: %s", DEAF_MS,
                        status != 0 ? uv_strerror(status) : "out of memory");
        rguard__uvc_unlisten(c);
        return;
    }
    uv_tcp_init(c->loop, &in->tcp);
    c->refs++;
    c->n_incoming++;
    in->c = c;
    in->tcp.data = in;
    in->next = c->incoming;
    c->incoming = in;
    if (uv_accept(listener, (uv_stream_t *)&in->tcp) != 0) {
        rguard__uvc_hang_up(in);
    } else if (c->n_incoming > MAX_INCOMING) {
        in_reject(in, "too many connections");
    } else {
        uv_tcp_nodelay(&in->tcp, 1);
        if (uv_read_start((uv_stream_t *)&in->tcp, in_alloc, on_in_read) != 0) {
            rguard__uvc_hang_up(in);
        }
    }
}

int rguard__uvc_listen(struct uvc *c)
{
    int rv = uv_tcp_bind(&c->listener, (const struct sockaddr *)&c->self, 0);
    return rv != 0 ? rv : uv_listen((uv_stream_t *)&c->listener, 128, on_connection);
}
