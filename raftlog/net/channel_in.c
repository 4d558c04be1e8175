/* SPDX-License-Identifier: Apache-2.0 */
/* The listener, and the links that it accepts.
 *
 * A frame is delivered if and only if it is sound, the receiver is this node, and sender and nonce
 * are those of the HELLO that opened the link. Anything else ends the link and is counted. A newer
 * link of the same peer replaces the older one, so that a restarted peer is heard at once.
 *
 * Until its HELLO a caller is a stranger. Strangers have a deadline and a limited number of places,
 * and a newcomer always gets one. */
#include "raftlog/net/channel_uv.h"

#include <raftguard/failpoint.h>
#include <raftguard/testing.h>

#include <string.h>

#define MAX_STRANGERS 64u
#define DEAF_MS       500u /* without a descriptor for a new connection */

/* ---- peers ----------------------------------------------------------------------------------- */

static bool take_announce(struct peer *p, const struct rguard_frame *f)
{
    if (f->len >= sizeof p->announced || memchr(f->body, '\0', f->len) != NULL) {
        return false;
    }
    memcpy(p->announced, f->body, f->len);
    p->announced[f->len] = '\0';
    return true;
}

static void on_frame(struct link *l, const struct rguard_frame *f)
{
    const struct rguard_channel_config *cfg = &l->c->cfg;
    struct peer *p = l->peer;
    if (f->type == RGUARD_FRAME_HELLO) {
        rguard__link_reject(l, "second HELLO");
    } else if (f->to != cfg->id || f->from != p->id || f->nonce != p->nonce) {
        rguard__link_reject(l, "frame against its HELLO");
    } else if (f->type == RGUARD_FRAME_ANNOUNCE) {
        (void)take_announce(p, f);
    } else {
        p->heard = true;
        cfg->events.frame(cfg->events.user, f->from, f->type, f->body, f->len);
    }
}

static void on_ended(struct link *l)
{
    l->peer->in = NULL;
}

static void welcome(struct link *l, struct peer *p, uint64_t nonce)
{
    static const struct link_role receiving = {.frame = on_frame, .ended = on_ended};
    bool restarted = p->nonce != nonce;
    rguard__link_end(p->in);
    l->role = &receiving;
    l->peer = p;
    l->deadline_ms = 0;
    p->in = l;
    p->nonce = nonce;
    rguard__uvc_notices_from(p);
    rguard__uvc_call_back(p, restarted);
}

/* ---- strangers ------------------------------------------------------------------------------- */

/* A link that is overheard keeps the deadline of a stranger. */
static void turn_away(struct link *l, const struct rguard_frame *f)
{
    static const struct link_role overheard = {.frame = turn_away};
    const struct rguard_channel_events *events = &l->c->cfg.events;
    const uint64_t id = f->from;
    char why[96];
    if (events->stranger != NULL) {
        events->stranger(events->user, id);
    }
    if (events->overhear != NULL && events->overhear(events->user, id, f->type, f->body, f->len)) {
        l->role = &overheard;
        return;
    }
    snprintf(why, sizeof why, "HELLO from node %llu, which is not a member as known here",
             (unsigned long long)id);
    rguard__link_reject(l, why);
}

static void on_first_frame(struct link *l, const struct rguard_frame *f)
{
    struct peer *p = rguard__uvc_find(l->c, f->from);
    if (!rguard__link_admits(l, f->from)) {
        return;
    }
    if (f->type == RGUARD_FRAME_ENQUIRY) {
        rguard__uvc_answer(l, f);
    } else if (f->type != RGUARD_FRAME_HELLO) {
        rguard__link_reject(l, "frame without a HELLO");
    } else if (f->to != l->c->cfg.id) {
        rguard__link_reject(l, "frame is meant for another node");
    } else if (p == NULL || !take_announce(p, f)) {
        turn_away(l, f);
    } else {
        welcome(l, p, f->nonce);
    }
}

/* The oldest has to go, of those in mid-handshake or of the others, whichever are more: a member
 * far away is not pushed out by any number of idle connections. */
static void make_room(struct uvc *c, struct link *newcomer)
{
    struct link *oldest[2] = {NULL, NULL};
    unsigned n[2] = {0, 0};
    for (struct link *l = c->links; l != NULL; l = l->next) {
        bool stranger = !l->session.calls && l->peer == NULL && l->state != LINK_ENDED;
        if (stranger && n[l->replied]++ == 0) {
            oldest[l->replied] = l;
        }
    }
    if (n[0] + n[1] > MAX_STRANGERS) {
        rguard__link_reject(RGUARD_TEST_OFF("make_room") ? newcomer : oldest[n[1] > n[0]],
                            "too many connections");
    }
}

static void take_call(struct link *l)
{
    union rguard_endpoint from;
    int len = sizeof from;
    if (uv_accept((uv_stream_t *)&l->c->listener, (uv_stream_t *)&l->tcp) != 0 ||
        uv_tcp_getpeername(&l->tcp, &from.any, &len) != 0) {
        rguard__link_end(l);
        return;
    }
    uv_ip_name(&from.any, l->address, sizeof l->address);
    rguard__link_connected(l);
    make_room(l->c, l);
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
    static const struct link_role stranger = {.frame = on_first_frame};
    struct uvc *c = listener->data;
    if (c->closing) {
        return;
    }
    RGUARD_FP_POINT("raftlog/accept", "before a connection from a peer is taken");
    struct link *l = status == 0 ? rguard__link_new(c, &stranger) : NULL;
    if (l == NULL) {
        rguard__uvc_say(c, RGUARD_LOG_WARN, "no connections from peers for %u ms: %s", DEAF_MS,
                        status != 0 ? uv_strerror(status) : "out of memory");
        rguard__uvc_unlisten(c);
        return;
    }
    take_call(l);
}

int rguard__uvc_listen(struct uvc *c)
{
    int rv = uv_tcp_bind(&c->listener, &c->self.any, 0);
    return rv != 0 ? rv : uv_listen((uv_stream_t *)&c->listener, 128, on_connection);
}
