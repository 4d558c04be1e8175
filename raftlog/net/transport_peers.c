/* SPDX-License-Identifier: Apache-2.0 */
/* The transport's connections: those that it dials to its peers, those for one membership query,
 * and those that it accepts.
 *
 * Invariant: a peer has at most one outgoing connection and one incoming one.
 *
 * An outgoing connection opens with a HELLO frame. When it ends, the peer is dialled again after a
 * pause, which doubles while the attempts fail. A peer that connects is dialled back at once. */
#include "raftlog/net/channel_uv.h"

#include <raftguard/failpoint.h>
#include <raftguard/testing.h>

#include <errno.h>
#include <string.h>

#define FIRST_RETRY_MS 20u
#define STEADY_MS      1000u /* A connection that has lived so long resets the pause. */
/* An attempt to connect that takes longer than this has probably lost its SYN. */
#define LOST_SYN_MS 300u
#define HELLO_BYTES 64u /* Release 0.1 accepts only a HELLO that is shorter than this. */

/* ---- dialling peers -------------------------------------------------------------------------- */

static uint64_t age_ms(const struct link *l)
{
    return uv_now(l->c->loop) - l->began_ms;
}

static void on_retry(uv_timer_t *t)
{
    rguard__uvc_call(t->data);
}

/* Schedules the next attempt to connect to @p, and doubles the pause for the one after. */
static void call_later(struct peer *p)
{
    unsigned most = p->c->cfg.max_retry_ms;
    unsigned pause = p->retry_ms > FIRST_RETRY_MS ? p->retry_ms : FIRST_RETRY_MS;
    p->retry.data = p;
    uv_timer_start(&p->retry, on_retry, pause, 0);
    p->retry_ms = 2 * pause < most ? 2 * pause : most;
}

/* Sends the HELLO with this node's address for clients. A long address follows in its own frame. */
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
    RGUARD_ASSERT(p->out == l && !p->up);
    p->up = true;
    p->heard = false;
    rguard__uvc_notices_to(p);
    p->c->cfg.events.link(p->c->cfg.events.user, p->id, true);
}

static void on_outgoing_ended(struct link *l)
{
    struct peer *p = l->peer;
    bool was_up = p->up;
    RGUARD_ASSERT(p->out == l);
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
    static const struct link_role sending = {.ready = on_ready, .ended = on_outgoing_ended};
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

/* Dials a peer that has just connected to this node. If the peer has @restarted, the old outgoing
 * connection is ended first: a machine that lost power has closed nothing, so it only
 * seems alive. */
static void dial_back(struct peer *p, bool restarted)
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

/* Ends the outgoing connection to @p, and forgets what was learned about its address. */
static void leave_address(struct peer *p)
{
    p->up = false; /* This suppresses the link event. */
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

/* ==== membership queries ====================================================================== */

/* A query and its reply, if any, travel on a connection of their own. That connection keeps the
 * deadline of its TLS handshake, so it ends by itself if no reply comes. */

#define MAX_ENQUIRIES (2u * RGUARD_CHANNEL_MAX_PEERS)

/* ---- asking ---------------------------------------------------------------------------------- */

static void on_answer(struct link *l, const struct rguard_frame *f)
{
    const struct rguard_channel_config *cfg = &l->c->cfg;
    if (f->type != RGUARD_FRAME_ANSWER || f->to != cfg->id) {
        rguard__link_reject(l, "not an answer to this node");
        return;
    }
    if (!rguard__link_admits(l, f->from)) {
        return;
    }
    rguard__link_end(l); /* It ends first, so that the callback can ask again. */
    if (cfg->events.answer != NULL) {
        cfg->events.answer(cfg->events.user, f->from, f->body, f->len);
    }
}

static void on_query_ended(struct link *l)
{
    if (l->session.why != NULL) {
        l->c->enquiry_attempt = l->session.attempt;
    }
}

static const struct link_role asking = {.frame = on_answer, .ended = on_query_ended};

/* Tells whether a query to @address may begin: none to it is open, and not too many others are. */
static bool may_ask(const struct uvc *c, const char *address)
{
    unsigned open = 0;
    for (const struct link *l = c->links; l != NULL; l = l->next) {
        if (l->role != &asking || l->state == LINK_ENDED) {
            continue;
        }
        if (++open == MAX_ENQUIRIES || strcmp(l->address, address) == 0) {
            return false;
        }
    }
    return !c->closing;
}

void rguard__uvc_enquire(struct rguard_channel *base, const char *address, const void *body,
                         size_t len)
{
    struct uvc *c = uvc_of(base);
    if (!may_ask(c, address) || rguard__uvc_check_aloud(c, address) != 0) {
        return;
    }
    struct link *l = rguard__link_dial(c, &asking, address);
    if (l == NULL) {
        return;
    }
    l->session.attempt = c->enquiry_attempt;
    if (rguard__link_tell(l, RGUARD_FRAME_ENQUIRY, 0, body, len) != 0) {
        rguard__link_end(l);
    }
}

/* ---- answering ------------------------------------------------------------------------------- */

/* Passes a query to the channel's owner, and sends the reply back on the same connection. */
static void answer_query(struct link *l, const struct rguard_frame *asked)
{
    static const struct link_role answered = {0}; /* The asker closes the connection. */
    const struct rguard_channel_config *cfg = &l->c->cfg;
    uint8_t answer[RGUARD_ENQUIRY_BYTES];
    size_t len = 0;
    if (asked->from == cfg->id && asked->nonce == cfg->nonce) {
        rguard__link_fail(l, "this node has called itself");
        return;
    }
    l->role = &answered;
    if (cfg->events.enquiry != NULL) {
        len = cfg->events.enquiry(cfg->events.user, asked->from, asked->body, asked->len, answer);
    }
    RGUARD_ASSERT(len <= sizeof answer);
    if (len == 0 || rguard__link_tell(l, RGUARD_FRAME_ANSWER, asked->from, answer, len) != 0) {
        rguard__link_end(l);
    }
}

/* ==== incoming connections ==================================================================== */

/* A frame is delivered if and only if it is valid, its receiver is this node, and its sender and
 * nonce are those of the HELLO that opened the connection. Anything else ends the connection and is
 * counted. A newer connection from the same peer replaces the older one, so that a restarted peer
 * is heard at once.
 *
 * Until its HELLO, whoever connects is a stranger. Strangers have a deadline and a limited number
 * of slots, and a new connection always gets a slot. */

#define MAX_STRANGERS 64u
/* The listener pauses for so long when a connection cannot be accepted, as for lack
 * of descriptors. */
#define DEAF_MS 500u

/* ---- peers ----------------------------------------------------------------------------------- */

/* Stores the address for clients that is the body of @f. Returns false if it is malformed. */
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

static void on_incoming_ended(struct link *l)
{
    RGUARD_ASSERT(l->peer->in == l);
    l->peer->in = NULL;
}

/* Makes @l the incoming connection of peer @p, whose HELLO had the boot @nonce. */
static void welcome(struct link *l, struct peer *p, uint64_t nonce)
{
    static const struct link_role receiving = {.frame = on_frame, .ended = on_incoming_ended};
    bool restarted = p->nonce != nonce;
    rguard__link_end(p->in);
    RGUARD_ASSERT(p->in == NULL && l->peer == NULL);
    l->role = &receiving;
    l->peer = p;
    l->deadline_ms = 0;
    p->in = l;
    p->nonce = nonce;
    rguard__uvc_notices_from(p);
    dial_back(p, restarted);
}

/* ---- strangers ------------------------------------------------------------------------------- */

/* Refuses a node that is not a peer, after showing its frame to the channel's owner. If the owner
 * wants the next frame too, the connection stays open until a stranger's deadline. */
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
        answer_query(l, f);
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

/* Ends one stranger's connection if there are too many. The victim is the oldest of those in the
 * middle of a TLS handshake or of the others, whichever group is larger. So no number of idle
 * connections can push out a distant member that is slow to complete its handshake. */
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

/* Accepts a connection. If that fails, the listener is closed for a while, because libuv would
 * otherwise offer the same connection again without end. */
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
