/* SPDX-License-Identifier: Apache-2.0 */
/* What arrives on a link: the handshake, then frames.
 *
 * With TLS no byte reaches the frame parser before both ends are authenticated. A frame that is not
 * sound ends the link and is counted. A buffer grows with the bytes that have arrived, never with
 * the length they claim. */
#include "raftlog/net/channel_uv.h"

#include <raftguard/failpoint.h>
#include <raftguard/testing.h>

#include <stdlib.h>
#include <string.h>

#define FIRST_BUFFER   (64u * 1024u)
#define KEEP_BUFFER    (4u << 20)
#define SLOWEST_PER_MS 10000 /* bytes of plain text, which stays on one machine */
#define SHAKING_MS     10u   /* of work for callers' handshakes; then as long a rest from them */

static void start_reading(struct link *l);

/* ---- frames ---------------------------------------------------------------------------------- */

static const char *unmeasurable(int64_t error)
{
    return error == RGUARD_EUNSUPPORTED ? "peer speaks another version of the protocol"
           : error == RGUARD_ETOOBIG    ? "frame is longer than the limit"
                                        : "not a raftguard frame";
}

/* How many of the bytes were a frame. */
static size_t take_frame(struct link *l, const uint8_t *bytes, size_t have)
{
    struct rguard_frame f;
    int64_t n = rguard__frame_measure(&l->c->cfg, l->peer != NULL, bytes, have);
    if (n < 0) {
        rguard__link_reject(l, unmeasurable(n));
    }
    if (n <= 0 || (size_t)n > have) {
        return 0;
    }
    if (rguard__frame_open(bytes, l->c->cluster, &f) != 0) {
        rguard__link_reject(l, "checksum of a frame does not match");
    } else if (l->role->frame != NULL) {
        l->role->frame(l, &f);
    }
    return (size_t)n;
}

/* The checksum is judged when all of a frame is there. A length that was raised on its way would
 * swallow the frames behind it, on a quiet link for hours. TLS finds that by itself, and only it
 * may cross a slow network. */
static void await_rest(struct link *l, bool begun)
{
    if (l->c->tls != NULL || l->session.calls || l->peer == NULL || l->state != LINK_READY ||
        RGUARD_TEST_OFF("frame_deadline")) {
        return;
    }
    const int64_t claimed = rguard__frame_measure(&l->c->cfg, true, l->buf, l->have);
    if (claimed <= 0) {
        l->deadline_ms = 0;
    } else if (begun || l->deadline_ms == 0) {
        rguard__link_deadline(l, l->c->cfg.timeout_ms + (unsigned)(claimed / SLOWEST_PER_MS));
    }
}

/* @len more bytes are in the buffer. */
static void take_text(struct link *l, size_t len)
{
    size_t at = 0, n;
    (void)RGUARD_FP_DAMAGE("raftlog/frame.in", "bytes from a peer, before any of them is looked at",
                           0, l->buf + l->have, len);
    l->have += len;
    while (l->state == LINK_READY && (n = take_frame(l, l->buf + at, l->have - at)) > 0) {
        at += n;
    }
    if (at > 0) {
        memmove(l->buf, l->buf + at, l->have - at);
        l->have -= at;
    }
    await_rest(l, at > 0);
}

/* The free part of the buffer; empty without memory. */
static uv_buf_t room_for_text(struct link *l)
{
    size_t cap = l->cap;
    if (l->have == 0 && (cap == 0 || cap > KEEP_BUFFER)) { /* a snapshot's memory is given back */
        cap = FIRST_BUFFER;
    } else if (l->have == cap) {
        cap *= 2;
    }
    uint8_t *bytes = cap != l->cap ? realloc(l->buf, cap) : l->buf;
    if (bytes == NULL) {
        return uv_buf_init(NULL, 0);
    }
    l->buf = bytes;
    l->cap = cap;
    return uv_buf_init((char *)bytes + l->have, (unsigned)(cap - l->have));
}

static void decrypt(struct link *l)
{
    while (l->state == LINK_READY) {
        uv_buf_t room = room_for_text(l);
        if (room.len == 0) {
            rguard__link_fail(l, "out of memory");
            return;
        }
        ssize_t n = rguard__session_read(&l->session, room.base, room.len);
        if (n < 0) {
            rguard__link_reject(l, l->session.why);
        }
        if (n <= 0) {
            return;
        }
        take_text(l, (size_t)n);
    }
}

/* ---- the handshake --------------------------------------------------------------------------- */

static bool caller_shakes(const struct link *l)
{
    return l->state == LINK_SHAKING && !l->session.calls;
}

static void on_rested(uv_timer_t *t)
{
    const struct uvc *c = t->data;
    for (struct link *l = c->links; l != NULL; l = l->next) {
        if (caller_shakes(l)) {
            start_reading(l);
        }
    }
}

/* Anybody can make this node do the arithmetic of a handshake. Heartbeats must go on. */
static void charge(struct uvc *c, uint64_t ns)
{
    c->shaking_ns += ns;
    if (c->shaking_ns < SHAKING_MS * UINT64_C(1000000)) {
        return;
    }
    c->shaking_ns = 0;
    uv_update_time(c->loop);
    uv_timer_start(&c->rest, on_rested, SHAKING_MS, 0);
    for (struct link *l = c->links; l != NULL; l = l->next) {
        if (caller_shakes(l)) {
            uv_read_stop((uv_stream_t *)&l->tcp);
        }
    }
}

static void become_ready(struct link *l)
{
    l->state = LINK_READY;
    start_reading(l);
    rguard__link_flush(l);
    if (l->state == LINK_READY && l->role->ready != NULL) {
        l->role->ready(l);
    }
}

static void shake(struct link *l)
{
    uint64_t began = uv_hrtime();
    int rv = rguard__session_shake(&l->session);
    if (caller_shakes(l)) {
        charge(l->c, uv_hrtime() - began);
    }
    if (rv < 0) {
        l->session.attempt++;
        rguard__link_reject(l, l->session.why);
    } else if (rv > 0) {
        become_ready(l);
    }
}

bool rguard__link_admits(struct link *l, uint64_t id)
{
    if (l->c->tls == NULL || rguard__session_is_with(&l->session, id)) {
        return true;
    }
    rguard__link_reject(l, "its certificate does not name the node that it says it is");
    return false;
}

/* ---- the socket ------------------------------------------------------------------------------ */

static void on_alloc(uv_handle_t *h, size_t suggested, uv_buf_t *buf)
{
    struct link *l = h->data;
    (void)suggested;
    *buf = l->c->tls != NULL ? uv_buf_init(l->c->ciphertext, sizeof l->c->ciphertext)
                             : room_for_text(l);
}

static void hung_up(struct link *l, ssize_t error)
{
    if (error != UV_EOF && error != UV_ECONNRESET && error != UV_EPIPE) {
        rguard__link_fail(l, uv_strerror((int)error));
    } else if (l->state == LINK_SHAKING && l->session.calls) {
        rguard__link_fail(l, "it hangs up in the TLS handshake: it may have no key");
    } else {
        rguard__link_end(l);
    }
}

static void take_ciphertext(struct link *l, size_t len)
{
    l->session.fed = (const uint8_t *)l->c->ciphertext;
    l->session.n_fed = len;
    if (l->state == LINK_SHAKING) {
        shake(l);
    }
    decrypt(l);
}

static void on_read(uv_stream_t *s, ssize_t n, const uv_buf_t *buf)
{
    struct link *l = s->data;
    (void)buf;
    if (n == 0) {
        return;
    }
    if (n < 0) {
        hung_up(l, n);
    } else if (l->c->tls != NULL) {
        take_ciphertext(l, (size_t)n);
    } else if (rguard__looks_like_tls(l->buf, (size_t)n)) {
        rguard__link_reject(l, "it speaks TLS, and this node has neither key nor certificate");
    } else {
        take_text(l, (size_t)n);
    }
}

static void start_reading(struct link *l)
{
    int rv = uv_read_start((uv_stream_t *)&l->tcp, on_alloc, on_read);
    if (rv != 0 && rv != UV_EALREADY) {
        rguard__link_end(l);
    }
}

/* The kernel ends a connection whose path is dead, whether it is idle or not. */
static void watch_path(struct link *l, unsigned timeout_ms)
{
    const int every_s = 1;
    int fd = -1;
    uv_tcp_keepalive(&l->tcp, 1, timeout_ms / 2000 + 1);
    uv_fileno((uv_handle_t *)&l->tcp, &fd);
    (void)setsockopt(fd, IPPROTO_TCP, TCP_KEEPINTVL, &every_s, sizeof every_s);
    (void)setsockopt(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &timeout_ms, sizeof timeout_ms);
}

void rguard__link_connected(struct link *l)
{
    struct uvc *c = l->c;
    uv_tcp_nodelay(&l->tcp, 1);
    watch_path(l, c->cfg.timeout_ms);
    rguard__link_deadline(l, c->cfg.timeout_ms);
    if (c->tls == NULL) {
        become_ready(l);
        return;
    }
    l->state = LINK_SHAKING;
    l->session.emit = rguard__link_emit;
    l->session.user = l;
    if (l->session.calls) {
        shake(l);
    }
    if (l->session.calls || !uv_is_active((uv_handle_t *)&c->rest)) {
        start_reading(l);
    }
}
