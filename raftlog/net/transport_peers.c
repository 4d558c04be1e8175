/* SPDX-License-Identifier: Apache-2.0 */
/* The transport's connections: those that it dials to its peers, those for one membership query,
 * and those that it accepts.
 *
 * Invariant: a peer has at most one outgoing connection and one incoming one.
 *
 * An outgoing connection opens with a HELLO frame. When it ends, the peer is dialled again after a
 * pause, which doubles while the attempts fail. A peer that connects is dialled back at once.
 *
 * A refusal is what shows that a peer's process has ended, so the first pauses after a steady
 * connection are short. One is not enough, because a process that ends may close its listener last. */
#include "guard/support/testing.h"
#include "raftlog/net/transport.h"

#include <raftguard/failpoint.h>

#include <errno.h>
#include <string.h>
#include <unistd.h>

#define FIRST_RETRY_MS 20u
/* After a connection that has lived for STEADY_MS, the pauses begin at QUICK_RETRY_MS. */
#define STEADY_MS      1000u
#define QUICK_RETRY_MS 1u
/* An attempt to connect that takes longer than this has probably lost its SYN. */
#define LOST_SYN_MS 300u
#define HELLO_BYTES 64u /* The body of a HELLO has fewer bytes than this. */

/* ---- dialling peers -------------------------------------------------------------------------- */

static uint64_t age_ms(const struct connection *conn)
{
    return uv_now(conn->c->loop) - conn->began_ms;
}

static void on_retry(uv_timer_t *t)
{
    rguard__transport_dial(t->data);
}

/* Schedules the next attempt to connect to @p, and doubles the pause for the one after. */
static void dial_later(struct peer *p)
{
    unsigned most = p->c->cfg.max_retry_ms;
    unsigned pause = p->retry_ms != 0 ? p->retry_ms : FIRST_RETRY_MS;
    p->retry.data = p;
    uv_timer_start(&p->retry, on_retry, pause, 0);
    p->retry_ms = 2 * pause < most ? 2 * pause : most;
}

static void report_gone(const struct peer *p)
{
    const struct rguard_channel_events *events = &p->c->cfg.events;
    if (events->gone != NULL && !p->c->closing) {
        events->gone(events->user, p->id, false);
    }
}

/* Sends the HELLO with this node's address for clients. A long address follows in its own frame. */
static int say_hello(struct connection *conn)
{
    const char *announce = conn->c->cfg.announce != NULL ? conn->c->cfg.announce : "";
    size_t len = strlen(announce);
    bool fits = len < HELLO_BYTES;
    int rv = rguard__connection_send_bytes(conn, RGUARD_FRAME_HELLO, conn->peer->id, announce,
                                           fits ? len : 0);
    if (rv != 0 || fits) {
        return rv;
    }
    return rguard__connection_send_bytes(conn, RGUARD_FRAME_ANNOUNCE, conn->peer->id, announce,
                                         len);
}

static void on_ready(struct connection *conn)
{
    struct peer *p = conn->peer;
    conn->deadline_ms = 0;
    if (conn->broken || say_hello(conn) != 0 || rguard__transport_handover_to(p) != 0) {
        rguard__connection_end(conn);
        return;
    }
    RGUARD_ASSERT(p->out == conn && !p->up);
    p->up = true;
    p->heard = p->refused = false;
    rguard__probe_begin(p);
    p->c->cfg.events.link(p->c->cfg.events.user, p->id, true);
}

static void on_reply(struct connection *conn, const struct rguard_frame *f)
{
    if (!rguard__transport_handover_confirmed(conn->peer, f)) {
        rguard__probe_on_reply(conn, f);
    }
}

static void on_outgoing_ended(struct connection *conn)
{
    struct peer *p = conn->peer;
    bool was_up = p->up;
    RGUARD_ASSERT(p->out == conn);
    p->out = NULL;
    p->up = p->same_cluster = false;
    p->accepted = conn->accepted;
    p->refused = conn->refused;
    rguard__probe_end(p);
    if (p->c->closing) {
        return;
    }
    if (conn->session.why != NULL) {
        p->attempt = conn->session.attempt;
    }
    if (was_up && age_ms(conn) >= STEADY_MS) {
        p->retry_ms = QUICK_RETRY_MS;
    } else if (p->refused && p->retry_ms < FIRST_RETRY_MS) {
        p->retry_ms = 0;
    }
    dial_later(p);
    if (was_up) {
        p->c->cfg.events.link(p->c->cfg.events.user, p->id, false);
    } else if (p->refused && p->in == NULL) {
        report_gone(p);
    }
}

void rguard__transport_dial(struct peer *p)
{
    static const struct connection_role sending = {
        .ready = on_ready, .frame = on_reply, .ended = on_outgoing_ended};
    if (p->id == 0 || p->out != NULL || !p->c->started || p->c->closing) {
        return;
    }
    p->out = rguard__connection_dial(p->c, &sending, p->address);
    if (p->out == NULL) {
        dial_later(p);
        return;
    }
    p->out->peer = p;
    p->out->session.server_id = p->id;
    p->out->session.attempt = p->attempt;
}

/* Dials a peer that has just connected to this node. If the peer has @restarted, the old outgoing
 * connection is ended first: a machine that lost power has closed nothing, so it only
 * seems alive. */
static void dial_back(struct peer *p, bool restarted)
{
    bool stale = restarted && p->up && p->heard;
    bool stuck = p->out != NULL && p->out->state == CONN_CONNECTING && p->out->endpoints.n == 1 &&
                 age_ms(p->out) > LOST_SYN_MS;
    if (stale || stuck) {
        rguard__connection_end(p->out);
    }
    p->retry_ms = 0;
    rguard__transport_dial(p);
}

int rguard__transport_send(struct rguard_channel *base, uint64_t to, uint16_t type,
                           const struct iovec *iov, int n, rguard_channel_sent sent, void *user)
{
    struct transport *c = transport_of(base);
    struct peer *p = rguard__transport_find_peer(c, to);
    if (p == NULL || !p->up) {
        return -ENOTCONN;
    }
    struct rguard_frame f = {.type = type, .to = to, .cluster = p->same_cluster ? c->cluster : 0};
    return rguard__connection_send(p->out, f, iov, n, sent, user);
}

/* ---- peers ----------------------------------------------------------------------------------- */

/* Ends the outgoing connection to @p, and forgets what was learned about its address. */
static void leave_address(struct peer *p)
{
    p->up = false; /* This suppresses the link event. */
    rguard__connection_end(p->out);
    rguard__transport_handover_stop(p);
    p->retry_ms = p->attempt = 0;
    p->accepted = p->refused = false;
    p->probe = (struct probe){.understood_by = p->probe.understood_by};
}

static struct peer *free_slot(struct transport *c)
{
    FOR_EACH_PEER_SLOT (p, c) {
        if (p->id == 0) {
            return p;
        }
    }
    return NULL;
}

int rguard__transport_peer(struct rguard_channel *base, uint64_t id, const char *address)
{
    struct transport *c = transport_of(base);
    struct peer *p = rguard__transport_find_peer(c, id);
    if (p != NULL && strcmp(p->address, address) == 0) {
        return 0;
    }
    int rv = rguard__transport_check_and_warn(c, address);
    if (rv != 0 || id == c->cfg.id) {
        return rv;
    }
    p = p != NULL ? p : free_slot(c);
    if (p == NULL) {
        return RGUARD_ETOOBIG;
    }
    leave_address(p);
    p->id = id;
    strcpy(p->address, address);
    rguard__transport_dial(p);
    return 0;
}

void rguard__transport_forget(struct rguard_channel *base, uint64_t id)
{
    struct peer *p = rguard__transport_find_peer(transport_of(base), id);
    if (p == NULL) {
        return;
    }
    leave_address(p);
    rguard__connection_end(p->in);
    p->from = (struct handover_key){0};
    p->id = p->nonce = 0;
    p->announced[0] = '\0';
}

/* ==== membership queries ====================================================================== */

/* A query and its reply, if any, travel on a connection of their own. That connection keeps the
 * deadline of its TLS handshake, so it ends by itself if no reply comes. */

#define MAX_QUERIES (2u * RGUARD_CHANNEL_MAX_PEERS)
/* The connection of rguard-backup ends this many ms after its last request. */
#define BACKUP_IDLE_MS 30000u

/* ---- asking ---------------------------------------------------------------------------------- */

static void on_answer(struct connection *conn, const struct rguard_frame *f)
{
    const struct rguard_channel_config *cfg = &conn->c->cfg;
    if (f->type != RGUARD_FRAME_ANSWER || f->to != cfg->id) {
        rguard__connection_reject(conn, "not an answer to this node");
        return;
    }
    if (!rguard__connection_admits(conn, f->from)) {
        return;
    }
    rguard__connection_end(conn); /* It ends first, so that the callback can ask again. */
    if (cfg->events.answer != NULL) {
        cfg->events.answer(cfg->events.user, f->from, f->body, f->len);
    }
}

static void on_query_ended(struct connection *conn)
{
    if (conn->session.why != NULL) {
        conn->c->query_attempt = conn->session.attempt;
    }
}

static const struct connection_role asking = {.frame = on_answer, .ended = on_query_ended};

/* Tells whether a query to @address may begin: none to it is open, and not too many others are. */
static bool may_ask(const struct transport *c, const char *address)
{
    unsigned open = 0;
    for (const struct connection *conn = c->connections; conn != NULL; conn = conn->next) {
        if (conn->role != &asking || conn->state == CONN_ENDED) {
            continue;
        }
        if (++open == MAX_QUERIES || strcmp(conn->address, address) == 0) {
            return false;
        }
    }
    return !c->closing;
}

void rguard__transport_query(struct rguard_channel *base, const char *address, const void *body,
                             size_t len)
{
    struct transport *c = transport_of(base);
    if (!may_ask(c, address) || rguard__transport_check_and_warn(c, address) != 0) {
        return;
    }
    struct connection *conn = rguard__connection_dial(c, &asking, address);
    if (conn == NULL) {
        return;
    }
    conn->session.attempt = c->query_attempt;
    if (rguard__connection_send_bytes(conn, RGUARD_FRAME_QUERY, 0, body, len) != 0) {
        rguard__connection_end(conn);
    }
}

/* ---- answering ------------------------------------------------------------------------------- */

static void on_backup_ask(struct connection *conn, const struct rguard_frame *f)
{
    const struct rguard_channel_events *events = &conn->c->cfg.events;
    if (f->type != RGUARD_FRAME_BACKUP_ASK || events->backup_ask == NULL) {
        return;
    }
    /* The replies to a caller that does not read them would pile up here. */
    if (conn->waiting != NULL || uv_stream_get_write_queue_size((uv_stream_t *)&conn->tcp) > 0) {
        rguard__connection_reject(conn, "request for a backup before the last reply was read");
        return;
    }
    rguard__connection_deadline(conn, BACKUP_IDLE_MS);
    events->backup_ask(events->user, conn->caller, f->body, f->len);
}

static struct connection *connection_of(struct rguard_channel *base, uint64_t caller)
{
    struct connection *conn = transport_of(base)->connections;
    while (conn != NULL && (conn->caller != caller || conn->state != CONN_READY)) {
        conn = conn->next;
    }
    return conn;
}

bool rguard__transport_has_caller(struct rguard_channel *base, uint64_t caller)
{
    return connection_of(base, caller) != NULL;
}

void rguard__transport_backup_reply(struct rguard_channel *base, uint64_t caller,
                                    const struct iovec *iov, int n)
{
    struct connection *conn = connection_of(base, caller);
    if (conn == NULL) {
        return;
    }
    const struct rguard_frame f = {.type = RGUARD_FRAME_BACKUP_REPLY, .to = conn->caller_id};
    if (rguard__connection_send(conn, f, iov, n, NULL, NULL) != 0) {
        rguard__connection_end(conn);
    }
}

/* Passes a query to the channel's owner, and sends the reply back on the same connection. */
static void answer_query(struct connection *conn, const struct rguard_frame *asked)
{
    /* The asker closes the connection. */
    static const struct connection_role answered = {.frame = on_backup_ask};
    const struct rguard_channel_config *cfg = &conn->c->cfg;
    uint8_t answer[RGUARD_QUERY_BYTES];
    size_t len = 0;
    if (asked->from == cfg->id && asked->nonce == cfg->nonce) {
        rguard__connection_fail(conn, "this node has called itself");
        return;
    }
    conn->role = &answered;
    conn->caller = ++conn->c->callers;
    conn->caller_id = asked->from;
    if (cfg->events.query != NULL) {
        len = cfg->events.query(cfg->events.user, asked->from, asked->body, asked->len, answer);
    }
    RGUARD_ASSERT(len <= sizeof answer);
    if (len == 0 ||
        rguard__connection_send_bytes(conn, RGUARD_FRAME_ANSWER, asked->from, answer, len) != 0) {
        rguard__connection_end(conn);
    }
}

/* ==== incoming connections ==================================================================== */

/* A frame is delivered if and only if it is valid, its receiver is this node, and its sender and
 * nonce are those of the HELLO that opened the connection. Anything else ends the connection and is
 * counted, except for the first calls of a node that may be a new member.
 * A newer connection from the same peer replaces the older one, so that a restarted peer
 * is heard at once. That does not hold while another process answers at the peer's address
 * (probe.c).
 *
 * Until its HELLO, whoever connects is a stranger. Strangers have a deadline and a limited number
 * of slots, and a new connection always gets a slot. */

#define MAX_STRANGERS 64u
/* The nodes learn of a new member one after the other, so one may call another that does not know it
 * yet. Such calls are no fault until they have gone on for this many ms. */
#define EARLY_MS 3000u
/* The listener pauses for this long when a connection cannot be accepted, as for lack of
 * descriptors. */
#define LISTEN_PAUSE_MS 500u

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

static void on_frame(struct connection *conn, const struct rguard_frame *f)
{
    const struct rguard_channel_config *cfg = &conn->c->cfg;
    struct peer *p = conn->peer;
    if (f->type == RGUARD_FRAME_HELLO) {
        rguard__connection_reject(conn, "second HELLO");
    } else if (f->to != cfg->id || f->from != p->id || f->nonce != p->nonce) {
        rguard__connection_reject(conn, "frame against its HELLO");
    } else if (f->type == RGUARD_FRAME_ANNOUNCE && take_announce(p, f)) {
        return;
    } else if (rguard__transport_handover_offered(p, f) || f->type == RGUARD_FRAME_ANNOUNCE) {
        return; /* An ANNOUNCE without an address is the key for datagrams, or is ignored. */
    } else if (f->type == RGUARD_FRAME_PROBE) {
        rguard__probe_on_request(conn, f);
    } else {
        p->heard = true;
        cfg->events.frame(cfg->events.user, f->from, f->type, f->body, f->len);
    }
}

static void on_incoming_ended(struct connection *conn)
{
    RGUARD_ASSERT(conn->peer->in == conn);
    conn->peer->in = NULL;
    if (conn->peer->refused) {
        report_gone(conn->peer);
    }
}

/* Returns the slot of node @id among the early callers, a free one if @id is 0, or NULL. */
static struct early_caller *early_caller(struct transport *c, uint64_t id)
{
    for (size_t i = 0; i < sizeof c->early_callers / sizeof c->early_callers[0]; i++) {
        if (c->early_callers[i].id == id) {
            return &c->early_callers[i];
        }
    }
    return NULL;
}

/* Makes @conn the incoming connection of peer @p, whose HELLO had the boot @nonce. */
static void welcome(struct connection *conn, struct peer *p, uint64_t nonce)
{
    static const struct connection_role receiving = {.frame = on_frame, .ended = on_incoming_ended};
    bool restarted = p->nonce != nonce && p->probe.replied_by != nonce;
    const bool replaces = p->nonce != 0 && p->nonce != nonce;
    struct early_caller *early = early_caller(conn->c, p->id);
    if (early != NULL) {
        early->id = 0;
    }
    p->refused = false;
    rguard__connection_end(p->in);
    RGUARD_ASSERT(p->in == NULL && conn->peer == NULL);
    conn->role = &receiving;
    conn->peer = p;
    conn->deadline_ms = 0;
    p->in = conn;
    p->nonce = nonce;
    rguard__transport_handover_from(p);
    dial_back(p, restarted);
    if (replaces) {
        rguard__probe_restarted(p);
        report_gone(p);
    }
}

/* ---- strangers ------------------------------------------------------------------------------- */

/* Notes a call of node @id, and tells whether that may be a member of which this node has yet to
 * learn. A peer with a malformed HELLO is none, and neither is a caller for which no slot is free. */
static bool may_be_early(struct transport *c, uint64_t id)
{
    if (id == 0 || id == c->cfg.id || rguard__transport_find_peer(c, id) != NULL) {
        return false;
    }
    struct early_caller *e = early_caller(c, id);
    if (e == NULL && (e = early_caller(c, 0)) != NULL) {
        *e = (struct early_caller){id, uv_now(c->loop)};
        rguard__transport_say(c, RGUARD_LOG_INFO,
                              "node %llu calls, and is not known here as a member yet",
                              (unsigned long long)id);
    }
    return e != NULL && uv_now(c->loop) - e->since_ms < EARLY_MS;
}

/* Refuses a node that is not a peer, after showing its frame to the channel's owner. If the owner
 * wants the next frame too, the connection stays open until the deadline that it got when it was
 * accepted. */
static void refuse_stranger(struct connection *conn, const struct rguard_frame *f)
{
    static const struct connection_role observed = {.frame = refuse_stranger};
    const struct rguard_channel_events *events = &conn->c->cfg.events;
    const uint64_t id = f->from;
    char why[96];
    if (events->stranger != NULL) {
        events->stranger(events->user, id);
    }
    if (events->stranger_frame != NULL &&
        events->stranger_frame(events->user, id, f->type, f->body, f->len)) {
        conn->role = &observed;
        return;
    }
    if (may_be_early(conn->c, id)) {
        rguard__connection_end(conn);
        return;
    }
    snprintf(why, sizeof why, "HELLO from node %llu, which is not a member as known here",
             (unsigned long long)id);
    rguard__connection_reject(conn, why);
}

static void on_first_frame(struct connection *conn, const struct rguard_frame *f)
{
    struct peer *p = rguard__transport_find_peer(conn->c, f->from);
    if (!rguard__connection_admits(conn, f->from)) {
        return;
    }
    if (f->type == RGUARD_FRAME_QUERY) {
        answer_query(conn, f);
    } else if (f->type != RGUARD_FRAME_HELLO) {
        rguard__connection_reject(conn, "frame without a HELLO");
    } else if (f->to != conn->c->cfg.id) {
        rguard__connection_reject(conn, "frame is meant for another node");
    } else if (p != NULL && !rguard__probe_admits(conn, p, f->nonce)) {
        return;
    } else if (p == NULL || !take_announce(p, f)) {
        refuse_stranger(conn, f);
    } else {
        welcome(conn, p, f->nonce);
    }
}

/* Ends one incoming connection that is not yet known to be a peer's, if there are too many such.
 * The victim is the oldest of those in the middle of a TLS handshake or of the others, whichever
 * group is larger. So no number of idle connections can push out a distant member that is slow to
 * complete its handshake. */
static void evict_stranger(struct transport *c)
{
    struct connection *oldest[2] = {NULL, NULL};
    unsigned n[2] = {0, 0};
    for (struct connection *conn = c->connections; conn != NULL; conn = conn->next) {
        bool stranger = !conn->session.is_client && conn->peer == NULL && conn->state != CONN_ENDED;
        if (stranger && n[conn->replied]++ == 0) {
            oldest[conn->replied] = conn;
        }
    }
    if (n[0] + n[1] > MAX_STRANGERS) {
        rguard__connection_reject(oldest[n[1] > n[0]], "too many connections");
    }
}

static const struct connection_role unidentified = {.frame = on_first_frame};

/* Begins to read from @conn, unless giving it its socket has ended with an error @status. */
static void accept_connection(struct connection *conn, int status)
{
    union rguard_endpoint from;
    int len = sizeof from;
    if (status != 0 || uv_tcp_getpeername(&conn->tcp, &from.any, &len) != 0) {
        rguard__connection_end(conn);
        return;
    }
    uv_ip_name(&from.any, conn->address, sizeof conn->address);
    rguard__connection_established(conn);
    evict_stranger(conn->c);
}

/* ---- the listener ---------------------------------------------------------------------------- */

static void on_listen_again(uv_timer_t *t)
{
    struct transport *c = t->data;
    int rv = rguard__transport_listen(c);
    if (rv != 0) {
        rguard__transport_say(c, RGUARD_LOG_WARN, "still no connections from peers: %s",
                              uv_strerror(rv));
        rguard__transport_unlisten(c);
    }
}

static void on_listener_closed(uv_handle_t *h)
{
    struct transport *c = h->data;
    if (c->closing) {
        rguard__transport_unref(c);
        return;
    }
    uv_tcp_init(c->loop, &c->listener);
    uv_timer_start(&c->listen_again, on_listen_again, LISTEN_PAUSE_MS, 0);
}

void rguard__transport_unlisten(struct transport *c)
{
    if (!uv_is_closing((uv_handle_t *)&c->listener)) {
        rguard__stand_in_use(c->stand_in, -1, c->tls);
        uv_close((uv_handle_t *)&c->listener, on_listener_closed);
    }
}

/* Accepts a connection. If that fails, the listener is closed for a while, because libuv would
 * otherwise offer the same connection again without end. */
static void on_connection(uv_stream_t *listener, int status)
{
    struct transport *c = listener->data;
    if (c->closing) {
        return;
    }
    RGUARD_FP_POINT("raftlog/accept", "before a connection from a peer is taken");
    struct connection *conn = status == 0 ? rguard__connection_new(c, &unidentified) : NULL;
    if (conn == NULL) {
        rguard__transport_say(c, RGUARD_LOG_WARN, "no connections from peers for %u ms: %s",
                              LISTEN_PAUSE_MS, status != 0 ? uv_strerror(status) : "out of memory");
        rguard__transport_unlisten(c);
        return;
    }
    accept_connection(conn, uv_accept(listener, (uv_stream_t *)&conn->tcp));
}

int rguard__transport_listen(struct transport *c)
{
    int rv = uv_tcp_bind(&c->listener, &c->self.any, 0);
    rv = rv != 0 ? rv : uv_listen((uv_stream_t *)&c->listener, 128, on_connection);
    rguard__transport_equip_stand_in(c);
    return rv;
}

void rguard__transport_equip_stand_in(struct transport *c)
{
    int fd = -1;
    (void)uv_fileno((uv_handle_t *)&c->listener, &fd);
    rguard__stand_in_use(c->stand_in, fd, c->tls);
}

void rguard__transport_adopt(struct transport *c)
{
    for (int fd; (fd = rguard__stand_in_relieve(c->stand_in)) >= 0;) {
        struct connection *conn = rguard__connection_new(c, &unidentified);
        const int status = conn != NULL ? uv_tcp_open(&conn->tcp, fd) : -ENOMEM;
        if (status != 0) {
            close(fd);
        }
        if (conn != NULL) {
            accept_connection(conn, status);
        }
    }
}
