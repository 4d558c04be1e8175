/* SPDX-License-Identifier: Apache-2.0 */
/* Connections to the peers, and frames on their way out. A connection opens with a HELLO, and is
 * made again 20 ms after it has ended. */
#include "raftlog/peers/channel_uv.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#define RECONNECT_MS 20u
#define MAX_QUEUED   (64u << 20) /* bytes waiting for one peer, snapshots apart */
#define KEEP_BUFFER  (256u * 1024u)

/* ---- frames ---------------------------------------------------------------------------------- */

static struct outgoing_frame *frame_get(struct uvc *c, size_t len)
{
    struct outgoing_frame *f = c->free_frames;
    if (f != NULL) {
        c->free_frames = f->next;
    } else {
        f = calloc(1, sizeof *f);
        if (f == NULL) {
            return NULL;
        }
    }
    if (f->cap < len) {
        free(f->bytes);
        f->cap = len < 4096 ? 4096 : len;
        f->bytes = malloc(f->cap);
        if (f->bytes == NULL) {
            free(f);
            return NULL;
        }
    }
    f->len = len;
    return f;
}

static void frame_put(struct uvc *c, struct outgoing_frame *f)
{
    if (f->cap > KEEP_BUFFER) {
        free(f->bytes);
        f->bytes = NULL;
        f->cap = 0;
    }
    f->next = c->free_frames;
    c->free_frames = f;
}

static void on_written(uv_write_t *req, int status)
{
    struct outgoing_frame *f = req->data;
    struct peer *p = f->peer;
    struct uvc *c = p->c;
    rguard_channel_sent sent = f->sent;
    void *user = f->user;
    p->queued -= f->counts;
    frame_put(c, f);
    if (status != 0 && (uv_stream_t *)p->out == req->handle) {
        rguard__uvc_drop(p);
    }
    if (sent != NULL) {
        sent(user, status);
    }
}

int rguard__uvc_send(struct rguard_channel *base, uint64_t to, uint16_t type,
                     const struct iovec *iov, int n, rguard_channel_sent sent, void *user)
{
    struct uvc *c = uvc_of(base);
    struct peer *p = rguard__uvc_find(c, to);
    size_t len = 0;
    if (p == NULL || !p->up || c->closing) {
        return -ENOTCONN;
    }
    for (int i = 0; i < n; i++) {
        len += iov[i].iov_len;
    }
    if (len > (type == RAFT_IO_INSTALL_SNAPSHOT ? c->cfg.max_snapshot : c->cfg.max_frame)) {
        return RGUARD_ETOOBIG;
    }
    if (p->queued > MAX_QUEUED) {
        return RGUARD_EBUSY;
    }
    struct outgoing_frame *f = frame_get(c, RGUARD_FRAME_HEAD + len);
    if (f == NULL) {
        return -ENOMEM;
    }
    uint8_t *at = f->bytes + RGUARD_FRAME_HEAD;
    for (int i = 0; i < n; i++) {
        if (iov[i].iov_len > 0) {
            memcpy(at, iov[i].iov_base, iov[i].iov_len);
        }
        at += iov[i].iov_len;
    }
    struct rguard_frame frame = {.type = type,
                                 .from = c->cfg.id,
                                 .to = to,
                                 .nonce = c->cfg.nonce,
                                 .len = len,
                                 .cluster = p->kin ? c->cluster : 0};
    rguard__frame_seal(f->bytes, &frame);
    (void)RGUARD_FP_DAMAGE("raftlog/frame.out", "a frame with its checksum, on its way out", 0,
                           f->bytes, RGUARD_FRAME_HEAD + len);
    f->peer = p;
    f->sent = sent;
    f->user = user;
    f->req.data = f;
    uv_buf_t buf = uv_buf_init((char *)f->bytes, (unsigned)f->len);
    int rv = uv_write(&f->req, (uv_stream_t *)p->out, &buf, 1, on_written);
    if (rv != 0) {
        frame_put(c, f);
        return rv;
    }
    f->counts = type == RAFT_IO_INSTALL_SNAPSHOT ? 0 : f->len; /* heartbeats may follow it */
    p->queued += f->counts;
    return 0;
}

/* ---- connections ----------------------------------------------------------------------------- */

static void out_closed(uv_handle_t *h)
{
    struct peer *p = h->data;
    struct uvc *c = p->c;
    free(h);
    rguard__uvc_unref(c);
}

static void on_retry(uv_timer_t *t)
{
    rguard__uvc_connect(t->data);
}

void rguard__uvc_drop(struct peer *p)
{
    struct uvc *c = p->c;
    bool was_up = p->up;
    if (p->out != NULL) {
        uv_close((uv_handle_t *)p->out, out_closed);
    }
    p->out = NULL;
    p->up = p->kin = false;
    if (c->closing) {
        return;
    }
    uv_timer_start(&p->retry, on_retry, RECONNECT_MS, 0);
    if (was_up) {
        c->cfg.events.link(c->cfg.events.user, p->id, false);
    }
}

static void discard_alloc(uv_handle_t *h, size_t suggested, uv_buf_t *buf)
{
    struct peer *p = h->data;
    (void)suggested;
    *buf = uv_buf_init(p->c->datagram, sizeof p->c->datagram);
}

/* Nothing is ever sent back on this connection; reading tells when the peer is gone. */
static void on_out_read(uv_stream_t *s, ssize_t n, const uv_buf_t *buf)
{
    struct peer *p = s->data;
    (void)buf;
    if (n < 0 && (uv_stream_t *)p->out == s) {
        rguard__uvc_drop(p);
    }
}

static void on_connected(uv_connect_t *req, int status)
{
    struct peer *p = req->data;
    uv_stream_t *stream = req->handle;
    free(req);
    if ((uv_stream_t *)p->out != stream || p->c->closing) {
        return;
    }
    if (RGUARD_FP_IF("raftlog/connect", "a connection to a peer fails")) {
        status = UV_ECONNREFUSED;
    }
    if (status != 0 || uv_read_start(stream, discard_alloc, on_out_read) != 0) {
        rguard__uvc_drop(p);
        return;
    }
    p->up = true;
    const char *announce = p->c->cfg.announce != NULL ? p->c->cfg.announce : "";
    struct iovec iov = {(void *)(uintptr_t)announce, strlen(announce)};
    if (rguard__uvc_send(&p->c->base, p->id, RGUARD_FRAME_HELLO, &iov, 1, NULL, NULL) != 0) {
        rguard__uvc_drop(p);
        return;
    }
    p->c->cfg.events.link(p->c->cfg.events.user, p->id, true);
}

void rguard__uvc_connect(struct peer *p)
{
    struct uvc *c = p->c;
    if (c->closing || p->out != NULL || p->id == 0) {
        return;
    }
    uv_connect_t *req = malloc(sizeof *req);
    p->out = malloc(sizeof *p->out);
    if (req == NULL || p->out == NULL || uv_tcp_init(c->loop, p->out) != 0) {
        free(req);
        free(p->out);
        p->out = NULL;
        uv_timer_start(&p->retry, on_retry, RECONNECT_MS, 0);
        return;
    }
    c->refs++;
    p->out->data = p;
    req->data = p;
    uv_tcp_nodelay(p->out, 1);
    if (uv_tcp_connect(req, p->out, (const struct sockaddr *)&p->sa, on_connected) != 0) {
        free(req);
        rguard__uvc_drop(p);
    }
}

void rguard__uvc_forget(struct rguard_channel *base, uint64_t id)
{
    struct peer *p = rguard__uvc_find(uvc_of(base), id);
    const struct sockaddr nowhere = {.sa_family = AF_UNSPEC};
    if (p == NULL || p->c->closing) {
        return;
    }
    if (p->in != NULL) {
        rguard__uvc_hang_up(p->in);
    }
    p->id = 0;
    p->up = false;
    p->announced[0] = '\0';
    rguard__uvc_drop(p);
    (void)connect(p->notice_fd, &nowhere, sizeof nowhere);
}

int rguard__uvc_peer(struct rguard_channel *base, uint64_t id, const char *address)
{
    struct uvc *c = uvc_of(base);
    struct peer *p = rguard__uvc_find(c, id);
    struct sockaddr_in sa;
    if (p != NULL && strcmp(p->address, address) == 0) {
        return 0;
    }
    int rv = rguard__uvc_address(address, &sa);
    if (rv != 0 || strlen(address) >= RGUARD_MAX_ADDRESS) {
        return rv != 0 ? rv : -EINVAL;
    }
    if (id == c->cfg.id) {
        return 0;
    }
    for (unsigned i = 0; p == NULL && i < c->n_peers; i++) {
        p = c->peers[i]->id == 0 ? c->peers[i] : NULL;
    }
    if (p == NULL) {
        if (c->n_peers == RGUARD_CHANNEL_MAX_PEERS) {
            return RGUARD_ETOOBIG;
        }
        p = calloc(1, sizeof *p);
        if (p == NULL) {
            return -ENOMEM;
        }
        p->c = c;
        p->notice_fd = socket(AF_INET, SOCK_DGRAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
        uv_timer_init(c->loop, &p->retry);
        c->refs++;
        c->peers[c->n_peers++] = p;
    } else {
        p->up = false;
        rguard__uvc_drop(p);
    }
    p->id = id;
    p->retry.data = p;
    strcpy(p->address, address);
    p->sa = sa;
    (void)connect(p->notice_fd, (const struct sockaddr *)&sa, sizeof sa);
    if (c->started) {
        rguard__uvc_connect(p);
    }
    return 0;
}
