/* SPDX-License-Identifier: Apache-2.0 */
/* Who the peers are, and the links to them. A link opens with a HELLO. When it ends the peer is
 * called again, after a pause that doubles while calls fail; but at once when the peer calls. */
#include "raftlog/net/channel_uv.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <string.h>

#define FIRST_RETRY_MS 20u
#define STEADY_MS      1000u /* a link that has lived so long was no failed call */
#define LOST_SYN_MS    300u
#define HELLO_BYTES    64u /* the first release takes only shorter ones */

/* ---- calls ----------------------------------------------------------------------------------- */

static uint64_t age_ms(const struct link *l)
{
    return uv_now(l->c->loop) - l->began_ms;
}

static void on_retry(uv_timer_t *t)
{
    rguard__uvc_call(t->data);
}

static void call_later(struct peer *p)
{
    unsigned most = p->c->cfg.max_retry_ms;
    unsigned pause = p->retry_ms > FIRST_RETRY_MS ? p->retry_ms : FIRST_RETRY_MS;
    p->retry.data = p;
    uv_timer_start(&p->retry, on_retry, pause, 0);
    p->retry_ms = 2 * pause < most ? 2 * pause : most;
}

static int say_hello(struct link *l)
{
    const char *announce = l->c->cfg.announce != NULL ? l->c->cfg.announce : "";
    size_t len = strlen(announce);
    bool fits = len < HELLO_BYTES;
    int rv = rguard__link_tell(l, RGUARD_FRAME_HELLO, l->peer->id, announce, fits ? len : 0);
    if (rv != 0 || fits) {
        return rv;
    }
    return rguard__link_tell(l, RGUARD_FRAME_ANNOUNCE, l->peer->id, announce, len);
}

static void on_ready(struct link *l)
{
    struct peer *p = l->peer;
    l->deadline_ms = 0;
    if (l->broken || say_hello(l) != 0) {
        rguard__link_end(l);
        return;
    }
    p->up = true;
    p->heard = false;
    rguard__uvc_notices_to(p);
    p->c->cfg.events.link(p->c->cfg.events.user, p->id, true);
}

static void on_ended(struct link *l)
{
    struct peer *p = l->peer;
    bool was_up = p->up;
    p->out = NULL;
    p->up = p->kin = false;
    p->accepted = l->accepted;
    if (p->c->closing) {
        return;
    }
    if (l->session.why != NULL) {
        p->attempt = l->session.attempt;
    }
    if (was_up && age_ms(l) >= STEADY_MS) {
        p->retry_ms = 0;
    }
    call_later(p);
    if (was_up) {
        p->c->cfg.events.link(p->c->cfg.events.user, p->id, false);
    }
}

void rguard__uvc_call(struct peer *p)
{
    static const struct link_role sending = {.ready = on_ready, .ended = on_ended};
    if (p->id == 0 || p->out != NULL || !p->c->started || p->c->closing) {
        return;
    }
    p->out = rguard__link_dial(p->c, &sending, p->address);
    if (p->out == NULL) {
        call_later(p);
        return;
    }
    p->out->peer = p;
    p->out->session.callee = p->id;
    p->out->session.attempt = p->attempt;
}

/* A machine that lost its power has closed nothing: the link to its last boot only seems alive. */
void rguard__uvc_call_back(struct peer *p, bool restarted)
{
    bool stale = restarted && p->up && p->heard;
    bool stuck = p->out != NULL && p->out->state == LINK_CONNECTING && p->out->endpoints.n == 1 &&
                 age_ms(p->out) > LOST_SYN_MS;
    if (RGUARD_TEST_OFF("call_back")) {
        return;
    }
    if (stale || stuck) {
        rguard__link_end(p->out);
    }
    p->retry_ms = 0;
    rguard__uvc_call(p);
}

int rguard__uvc_send(struct rguard_channel *base, uint64_t to, uint16_t type,
                     const struct iovec *iov, int n, rguard_channel_sent sent, void *user)
{
    struct uvc *c = uvc_of(base);
    struct peer *p = rguard__uvc_find(c, to);
    if (p == NULL || !p->up) {
        return -ENOTCONN;
    }
    struct rguard_frame f = {.type = type, .to = to, .cluster = p->kin ? c->cluster : 0};
    return rguard__link_send(p->out, f, iov, n, sent, user);
}

/* ---- peers ----------------------------------------------------------------------------------- */

static void leave_address(struct peer *p)
{
    p->up = false; /* no link event */
    rguard__link_end(p->out);
    rguard__uvc_notices_stop(p);
    p->retry_ms = p->attempt = 0;
    p->accepted = false;
}

static struct peer *free_place(struct uvc *c)
{
    FOR_EACH_PLACE (p, c) {
        if (p->id == 0) {
            return p;
        }
    }
    return NULL;
}

int rguard__uvc_peer(struct rguard_channel *base, uint64_t id, const char *address)
{
    struct uvc *c = uvc_of(base);
    struct peer *p = rguard__uvc_find(c, id);
    if (p != NULL && strcmp(p->address, address) == 0) {
        return 0;
    }
    int rv = rguard__uvc_check_aloud(c, address);
    if (rv != 0 || id == c->cfg.id) {
        return rv;
    }
    p = p != NULL ? p : free_place(c);
    if (p == NULL) {
        return RGUARD_ETOOBIG;
    }
    leave_address(p);
    p->id = id;
    strcpy(p->address, address);
    rguard__uvc_call(p);
    return 0;
}

void rguard__uvc_forget(struct rguard_channel *base, uint64_t id)
{
    struct peer *p = rguard__uvc_find(uvc_of(base), id);
    if (p == NULL) {
        return;
    }
    leave_address(p);
    rguard__link_end(p->in);
    p->from = (struct notice_key){0};
    p->id = p->nonce = 0;
    p->announced[0] = '\0';
}
