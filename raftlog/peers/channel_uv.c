/* SPDX-License-Identifier: Apache-2.0 */
/* The channel's life, and what it offers beside connections: notices, timers, the clock, the log's
 * descriptor, work. */
#include "raftlog/peers/channel_uv.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>
#include <unistd.h>

struct work_item
{
    uv_work_t req;
    struct uvc *c;
    void (*work)(void *user);
    void (*done)(void *user);
    void *user;
};

void rguard__uvc_say(struct uvc *c, int level, const char *fmt, ...)
{
    char line[256];
    va_list args;
    if (c->cfg.events.log == NULL) {
        return;
    }
    va_start(args, fmt);
    vsnprintf(line, sizeof line, fmt, args);
    va_end(args);
    c->cfg.events.log(c->cfg.events.user, level, line);
}

void rguard__uvc_unref(struct uvc *c)
{
    RGUARD_ASSERT(c->refs > 0);
    c->refs--;
    if (c->refs > 0 || !c->closing) {
        return;
    }
    for (unsigned i = 0; i < c->n_peers; i++) {
        free(c->peers[i]);
    }
    while (c->free_frames != NULL) {
        struct outgoing_frame *f = c->free_frames;
        c->free_frames = f->next;
        free(f->bytes);
        free(f);
    }
    void (*closed)(void *user) = c->closed;
    void *user = c->closed_user;
    free(c);
    if (closed != NULL) {
        closed(user);
    }
}

static void embedded_closed(uv_handle_t *h)
{
    rguard__uvc_unref(h->data);
}

struct peer *rguard__uvc_find(struct uvc *c, uint64_t id)
{
    for (unsigned i = 0; i < c->n_peers; i++) {
        if (c->peers[i]->id == id && id != 0) {
            return c->peers[i];
        }
    }
    return NULL;
}

int rguard__uvc_address(const char *text, struct sockaddr_in *sa)
{
    char host[RGUARD_MAX_ADDRESS];
    const char *colon = strrchr(text, ':');
    char *end = NULL;
    if (colon == NULL || strlen(text) >= sizeof host) {
        return -EINVAL;
    }
    memcpy(host, text, (size_t)(colon - text));
    host[colon - text] = '\0';
    long port = strtol(colon + 1, &end, 10);
    if (end == colon + 1 || *end != '\0' || port < 1 || port > 65535 ||
        uv_ip4_addr(host, (int)port, sa) != 0) {
        return -EINVAL;
    }
    return (ntohl(sa->sin_addr.s_addr) >> 24) == 127 ? 0 : RGUARD_EREFUSED;
}
/* ---- notices, timers, descriptor, work ------------------------------------------------------- */

static void udp_alloc(uv_handle_t *h, size_t suggested, uv_buf_t *buf)
{
    struct uvc *c = h->data;
    (void)suggested;
    *buf = uv_buf_init(c->datagram, sizeof c->datagram);
}

static void on_datagram(uv_udp_t *u, ssize_t n, const uv_buf_t *buf, const struct sockaddr *from,
                        unsigned flags)
{
    struct uvc *c = u->data;
    if (n > 0 && from != NULL && (flags & UV_UDP_PARTIAL) == 0 && !c->closing) {
        c->cfg.events.notice(c->cfg.events.user, (const uint8_t *)buf->base, (size_t)n);
    }
}

static void on_timer(uv_timer_t *t)
{
    struct uvc *c = t->data;
    c->cfg.events.timer(c->cfg.events.user, (enum rguard_timer)(t - c->timers));
}

static void uvc_arm(struct rguard_channel *base, enum rguard_timer which, uint64_t ms)
{
    struct uvc *c = uvc_of(base);
    if (!c->closing) {
        uv_update_time(c->loop);
        uv_timer_start(&c->timers[which], on_timer, ms, 0);
    }
}

static void uvc_disarm(struct rguard_channel *base, enum rguard_timer which)
{
    struct uvc *c = uvc_of(base);
    if (!c->closing) {
        uv_timer_stop(&c->timers[which]);
    }
}

static uint64_t uvc_now_ms(struct rguard_channel *base)
{
    (void)base;
    return uv_hrtime() / 1000000u;
}

/* splitmix64; seeded from getrandom. @source Steele, Lea, Flood 2014. */
static uint32_t uvc_random(struct rguard_channel *base)
{
    uint64_t z = (uvc_of(base)->rng += 0x9e3779b97f4a7c15u);
    z = (z ^ (z >> 30)) * 0xbf58476d1ce4e5b9u;
    z = (z ^ (z >> 27)) * 0x94d049bb133111ebu;
    return (uint32_t)((z ^ (z >> 31)) >> 16);
}

static void on_readable(uv_poll_t *p, int status, int events)
{
    struct uvc *c = p->data;
    (void)status;
    (void)events;
    c->cfg.events.readable(c->cfg.events.user);
}

static int uvc_watch(struct rguard_channel *base, int fd)
{
    struct uvc *c = uvc_of(base);
    if (fd < 0) {
        return 0;
    }
    int rv = uv_poll_init(c->loop, &c->poll, fd);
    if (rv != 0) {
        return rv;
    }
    c->poll.data = c;
    c->polling = true;
    c->refs++;
    return uv_poll_start(&c->poll, UV_READABLE, on_readable);
}

static void work_run(uv_work_t *req)
{
    struct work_item *w = req->data;
    w->work(w->user);
}

static void work_done(uv_work_t *req, int status)
{
    struct work_item *w = req->data;
    struct uvc *c = w->c;
    (void)status;
    w->done(w->user); /* also while closing: it releases what it holds */
    free(w);
    rguard__uvc_unref(c);
}

static int uvc_work(struct rguard_channel *base, void (*work)(void *), void (*done)(void *),
                    void *user)
{
    struct uvc *c = uvc_of(base);
    struct work_item *w = malloc(sizeof *w);
    if (w == NULL) {
        return -ENOMEM;
    }
    *w = (struct work_item){.c = c, .work = work, .done = done, .user = user};
    w->req.data = w;
    int rv = uv_queue_work(c->loop, &w->req, work_run, work_done);
    if (rv != 0) {
        free(w);
        return rv;
    }
    c->refs++;
    return 0;
}

static void uvc_cluster(struct rguard_channel *base, uint64_t id, uint64_t peer)
{
    struct uvc *c = uvc_of(base);
    struct peer *p = rguard__uvc_find(c, peer);
    c->cluster = id;
    if (p != NULL) {
        p->kin = p->up;
    }
}

static uint64_t uvc_nonce(struct rguard_channel *base, uint64_t id)
{
    struct peer *p = rguard__uvc_find(uvc_of(base), id);
    return p != NULL ? p->nonce : 0;
}

static const char *uvc_announced(struct rguard_channel *base, uint64_t id)
{
    struct peer *p = rguard__uvc_find(uvc_of(base), id);
    return p != NULL && p->announced[0] != '\0' ? p->announced : NULL;
}

static unsigned uvc_connected(struct rguard_channel *base)
{
    struct uvc *c = uvc_of(base);
    unsigned n = 0;
    for (unsigned i = 0; i < c->n_peers; i++) {
        n += c->peers[i]->up && c->peers[i]->in != NULL;
    }
    return n;
}

static uint64_t uvc_bad_frames(struct rguard_channel *base)
{
    return uvc_of(base)->bad_frames;
}

static int uvc_check(struct rguard_channel *base, const char *address)
{
    struct sockaddr_in sa;
    (void)base;
    return rguard__uvc_address(address, &sa);
}

static int uvc_notice_fd(struct rguard_channel *base, uint64_t id)
{
    struct peer *p = rguard__uvc_find(uvc_of(base), id);
    return p != NULL ? p->notice_fd : -1;
}

/* ---- life ------------------------------------------------------------------------------------ */

static int uvc_start(struct rguard_channel *base)
{
    struct uvc *c = uvc_of(base);
    c->started = true;
    for (unsigned i = 0; i < c->n_peers; i++) {
        rguard__uvc_connect(c->peers[i]);
    }
    return 0;
}

static void uvc_close(struct rguard_channel *base, void (*closed)(void *), void *user)
{
    struct uvc *c = uvc_of(base);
    RGUARD_ASSERT(!c->closing);
    c->closing = true;
    c->closed = closed;
    c->closed_user = user;
    rguard__uvc_unlisten(c);
    uv_close((uv_handle_t *)&c->listen_again, embedded_closed);
    uv_close((uv_handle_t *)&c->udp, embedded_closed);
    if (c->polling) {
        uv_close((uv_handle_t *)&c->poll, embedded_closed);
    }
    for (int i = 0; i < RGUARD_TIMER_COUNT; i++) {
        uv_close((uv_handle_t *)&c->timers[i], embedded_closed);
    }
    for (unsigned i = 0; i < c->n_peers; i++) {
        struct peer *p = c->peers[i];
        p->retry.data = c;
        uv_close((uv_handle_t *)&p->retry, embedded_closed);
        rguard__uvc_drop(p);
        if (p->notice_fd >= 0) {
            close(p->notice_fd);
        }
    }
    for (unsigned i = 0; i < MAX_ENQUIRIES; i++) {
        rguard__uvc_enquiry_end(c->enquiries[i]);
    }
    for (struct incoming *in = c->incoming; in != NULL; in = in->next) {
        rguard__uvc_hang_up(in);
    }
}

static const struct rguard_channel_ops ops = {
    .start = uvc_start,
    .peer = rguard__uvc_peer,
    .forget = rguard__uvc_forget,
    .check = uvc_check,
    .enquire = rguard__uvc_enquire,
    .send = rguard__uvc_send,
    .cluster = uvc_cluster,
    .nonce = uvc_nonce,
    .announced = uvc_announced,
    .connected = uvc_connected,
    .bad_frames = uvc_bad_frames,
    .notice_fd = uvc_notice_fd,
    .arm = uvc_arm,
    .disarm = uvc_disarm,
    .now_ms = uvc_now_ms,
    .random = uvc_random,
    .watch = uvc_watch,
    .work = uvc_work,
    .close = uvc_close,
};

static int bind_sockets(struct uvc *c)
{
    int rv = rguard__uvc_listen(c);
    if (rv == 0) {
        rv = uv_udp_bind(&c->udp, (const struct sockaddr *)&c->self, 0);
    }
    if (rv == 0) {
        rv = uv_udp_recv_start(&c->udp, udp_alloc, on_datagram);
    }
    return rv;
}

int rguard__channel_uv(uv_loop_t *loop, const struct rguard_channel_config *config,
                       struct rguard_channel **out)
{
    struct uvc *c = calloc(1, sizeof *c);
    if (c == NULL) {
        return -ENOMEM;
    }
    c->base.ops = &ops;
    c->cfg = *config;
    c->loop = loop;
    int rv = rguard__uvc_address(config->address, &c->self);
    if (rv == 0 && getrandom(&c->rng, sizeof c->rng, 0) != (ssize_t)sizeof c->rng) {
        rv = -EIO;
    }
    if (rv != 0) {
        free(c);
        return rv;
    }
    uv_tcp_init(loop, &c->listener);
    uv_timer_init(loop, &c->listen_again);
    uv_udp_init(loop, &c->udp);
    c->listener.data = c->listen_again.data = c->udp.data = c;
    c->refs = 3 + RGUARD_TIMER_COUNT;
    for (int i = 0; i < RGUARD_TIMER_COUNT; i++) {
        uv_timer_init(loop, &c->timers[i]);
        c->timers[i].data = c;
    }
    rv = bind_sockets(c);
    if (rv != 0) {
        uvc_close(&c->base, NULL, NULL);
        return rv;
    }
    *out = &c->base;
    return 0;
}
