/* SPDX-License-Identifier: Apache-2.0 */
/* This file is the replica's end of the network: struct rguard_channel_ops on virtual time.
 *
 * Frames are encoded and checked by the real codec in raftlog/net. A flipped bit is therefore
 * found, and closes the connection, as in production. As with the real channel, no callback runs
 * inside an operation. */
#include "sim.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "raftlog/protocol/protocol.h"

struct channel
{
    struct rguard_channel base; /* The base struct must come first. */
    struct node *n;
    struct rguard_channel_config cfg;
    bool peers[MAX_NODES + 1];
    uint64_t cluster;
    /* Frames to a peer carry the cluster id on the connection with this number. */
    uint64_t same_cluster[MAX_NODES + 1];
    bool started, closing;
    /* Each timer is due at this time, or is disarmed if that is 0. */
    vtime armed[RGUARD_TIMER_COUNT];
    struct
    {
        vtime at; /* The queued event, if any, is due at this time, and never after the timer. */
        uint64_t number;
    } queued[RGUARD_TIMER_COUNT];
    struct sent *sent, **sent_tail;
    unsigned pending; /* This counts the sends and jobs whose callbacks are still to come. */
    uint64_t bad_frames;
    void (*closed)(void *user);
    void *closed_user;
};

struct sent
{
    struct sent *next;
    uint64_t to, number;
    rguard_channel_sent fn;
    void *user;
};

struct work
{
    struct channel *c;
    void (*work)(void *user);
    void (*done)(void *user);
    void *user;
    vtime spent; /* The engine's calls in the job have taken this long. */
};

void net_send_datagram(struct node *n, uint64_t to, struct packet *p);
void net_forget(struct node *n, uint64_t peer);
void net_reject(struct node *n, uint64_t from);
int net_handover_fd(struct node *n, uint64_t to);

static struct channel *channel_of(struct rguard_channel *c)
{
    return (struct channel *)c;
}

/* ---- sending --------------------------------------------------------------------------------- */

static int send_frame(struct channel *c, uint64_t to, uint16_t type, const struct iovec *iov, int n,
                      size_t len)
{
    struct packet *p = world_calloc(1, sizeof *p + RGUARD_FRAME_HEAD + len);
    uint8_t *at = p->bytes + RGUARD_FRAME_HEAD;
    bool same_cluster =
        c->same_cluster[to] != 0 && c->same_cluster[to] == net_wire(c->n->w, c->cfg.id, to)->number;
    struct rguard_frame frame = {.type = type,
                                 .from = c->cfg.id,
                                 .to = to,
                                 .nonce = c->cfg.nonce,
                                 .len = len,
                                 .cluster = same_cluster ? c->cluster : 0};
    for (int i = 0; i < n; i++) {
        if (iov[i].iov_len > 0) {
            memcpy(at, iov[i].iov_base, iov[i].iov_len);
        }
        at += iov[i].iov_len;
    }
    rules_sending(c->n, to, type, p->bytes + RGUARD_FRAME_HEAD, len);
    rguard__frame_seal(p->bytes, &frame);
    p->sent = c->n->w->now;
    p->len = RGUARD_FRAME_HEAD + len;
    net_send(c->n, to, p);
    return 0;
}

static int c_send(struct rguard_channel *base, uint64_t to, uint16_t type, const struct iovec *iov,
                  int n, rguard_channel_sent fn, void *user)
{
    struct channel *c = channel_of(base);
    struct world *w = c->n->w;
    size_t len = 0;
    if (to < 1 || to > w->n || !c->peers[to] || !net_wire(w, c->cfg.id, to)->up || c->closing) {
        return -ENOTCONN;
    }
    for (int i = 0; i < n; i++) {
        len += iov[i].iov_len;
    }
    if (!repair_may_send(c->n, to, type, iov) && !guarded_may_ack(c->n)) {
        world_fail(w, RUN_SAFETY, "node %u is %s and sends a message of type %u",
                   (unsigned)c->cfg.id, guarded_state(c->n), type);
    }
    if (len > c->cfg.max_frame) {
        return RGUARD_ETOOBIG;
    }
    oracle_message(c->n, to, type, iov, n);
    send_frame(c, to, type, iov, n, len);
    if (fn != NULL) {
        struct sent *s = world_calloc(1, sizeof *s);
        *s = (struct sent){NULL, to, net_wire(w, c->cfg.id, to)->number, fn, user};
        c->pending++;
        if (c->sent == NULL) { /* One event completes all sends of a loop step. */
            c->sent_tail = &c->sent;
            world_at(w, w->now + 10 * US, EV_SENT, c->n)->p = c;
        }
        *c->sent_tail = s;
        c->sent_tail = &s->next;
    }
    return 0;
}

static void sent_in_node(struct node *n, void *arg)
{
    struct channel *c = arg;
    struct sent *s = c->sent;
    c->sent = NULL;
    while (s != NULL) {
        struct sent *done = s;
        const struct wire *x = net_wire(n->w, n->id, done->to);
        bool good = x->number == done->number && x->up && !c->closing;
        s = done->next;
        c->pending--;
        done->fn(done->user, good ? 0 : -EPIPE);
        free(done);
    }
}

void on_sent(struct world *w, struct event *e)
{
    (void)w;
    node_enter(e->node, sent_in_node, e->p);
    e->p = NULL;
}

/* ---- receiving ------------------------------------------------------------------------------- */

static void frame_in_node(struct node *n, void *arg)
{
    const struct rguard_frame *f = arg;
    const struct rguard_channel_events *e = &n->channel->cfg.events;
    e->frame(e->user, f->from, f->type, f->body, f->len);
}

static void hello(struct wire *x, const struct rguard_frame *f)
{
    size_t len = f->len < sizeof x->announced - 1 ? f->len : sizeof x->announced - 1;
    x->nonce = f->nonce;
    x->last_nonce = f->nonce;
    memcpy(x->announced, f->body, len);
    x->announced[len] = '\0';
}

static const char *frame_name(uint16_t type)
{
    static const char *const names[] = {"?",    "append",   "result", "vote?",
                                        "vote", "snapshot", "timeout"};
    return type < sizeof names / sizeof names[0] ? names[type]
           : type == RGUARD_FRAME_HELLO          ? "hello"
           : type == RGUARD_FRAME_OFFER          ? "offer"
           : type == RGUARD_FRAME_LEADER_GONE    ? "gone?"
           : type == RGUARD_FRAME_WANT           ? "want"
           : type == RGUARD_FRAME_PART           ? "part"
                                                 : "digest";
}

/* Counts a snapshot that begins to arrive, and describes the frame in the trace. */
static void describe(struct world *w, const struct rguard_frame *f)
{
    w->count.installs += f->type == RGUARD_FRAME_PART && rguard__get64(f->body + 32) == 0;
    if (!w->notes) {
        return;
    }
    const uint8_t *p = f->body;
    unsigned long long v[4] = {0};
    for (size_t i = 0; i < 4 && (i + 1) * 8 <= f->len; i++) {
        v[i] = rguard__get64(p + i * 8);
    }
    if (f->type == RAFT_IO_APPEND_ENTRIES && f->len >= 36) {
        trace_note(w, "append<%u t%llu %llu+%u c%llu", (unsigned)f->from, v[0], v[1],
                   rguard__get32(p + 32), v[3]);
    } else if (f->type == RAFT_IO_APPEND_ENTRIES_RESULT) {
        trace_note(w, "result<%u t%llu %s%llu", (unsigned)f->from, v[0], v[1] != 0 ? "no " : "",
                   v[2]);
    } else if (f->type == RAFT_IO_REQUEST_VOTE && f->len >= 36) {
        trace_note(w, "vote?<%u t%llu %llu.%llu%s%s", (unsigned)f->from, v[0], v[2], v[3],
                   (p[32] & 2) != 0 ? " pre" : "", (p[32] & 1) != 0 ? " disrupt" : "");
    } else if (f->type == RAFT_IO_REQUEST_VOTE_RESULT && f->len >= 12) {
        trace_note(w, "vote<%u t%llu %s", (unsigned)f->from, v[0],
                   rguard__get32(p + 8) != 0 ? "yes" : "no");
    } else {
        trace_note(w, "%s<%u t%llu %llu", frame_name(f->type), (unsigned)f->from, v[0], v[1]);
    }
}

static void reject(struct node *n, const struct packet *p, const char *why)
{
    n->channel->bad_frames++;
    trace_note(n->w, "rejected<%u: %s", (unsigned)p->from, why);
    net_reject(n, p->from);
}

struct stranger
{
    const struct rguard_frame *frame;
    bool *stays; /* This is set if the replica wants to see the next frame too. */
};

static void stranger_in_node(struct node *n, void *arg)
{
    const struct stranger *s = arg;
    const struct rguard_frame *f = s->frame;
    const struct rguard_channel_events *e = &n->channel->cfg.events;
    e->stranger(e->user, f->from);
    *s->stays = e->stranger_frame(e->user, f->from, f->type, f->body, f->len);
}

void channel_frame(struct node *n, struct packet *p)
{
    struct channel *c = n->channel;
    struct wire *x = net_wire(n->w, p->from, n->id);
    struct rguard_frame f;
    if (c->closing) {
        return;
    }
    if (rguard__frame_measure(&c->cfg, x->nonce != 0, p->bytes, p->len) != (int64_t)p->len) {
        reject(n, p, "no frame");
    } else if (rguard__frame_open(p->bytes, c->cluster, &f) != 0) {
        reject(n, p, "checksum");
    } else if (f.to == n->id && f.from == p->from && !c->peers[f.from] &&
               n->w->schedule->setup.is_drawn) {
        bool stays = false;
        if (node_enter(n, stranger_in_node, &(struct stranger){&f, &stays}) && !stays) {
            reject(n, p, "no member");
        }
    } else if (f.to != n->id || f.from < 1 || f.from > n->w->n || !c->peers[f.from]) {
        reject(n, p, "not for us");
    } else if (f.type == RGUARD_FRAME_HELLO && x->nonce == 0) {
        const bool replaces = x->last_nonce != 0 && x->last_nonce != f.nonce;
        hello(x, &f);
        net_wire(n->w, n->id, p->from)->refused = false;
        trace_note(n->w, "hello<%u", (unsigned)p->from);
        if (replaces) {
            channel_gone(n, p->from);
        }
    } else if (x->nonce == 0 || f.from != p->from || f.nonce != x->nonce) {
        reject(n, p, "against its HELLO");
    } else {
        describe(n->w, &f);
        x->delivered_at = n->w->now;
        rules_delivering(n, &f, p->sent);
        node_enter(n, frame_in_node, &f);
    }
}

/* Membership queries travel as datagrams, which is less reliable than the real connection. They are
 * encoded as frames to get a checksum. */
enum { QUERY = 100, ANSWER };

static void send_datagram(struct channel *c, uint64_t to, uint16_t type, const void *body,
                          size_t len)
{
    struct packet *p = world_calloc(1, sizeof *p + RGUARD_FRAME_HEAD + len);
    memcpy(p->bytes + RGUARD_FRAME_HEAD, body, len);
    rguard__frame_seal(
        p->bytes, &(struct rguard_frame){.type = type, .from = c->cfg.id, .to = to, .len = len});
    p->len = RGUARD_FRAME_HEAD + len;
    net_send_datagram(c->n, to, p);
}

static void c_query(struct rguard_channel *base, const char *address, const void *body, size_t len)
{
    struct channel *c = channel_of(base);
    for (uint64_t id = 1; id <= c->n->w->n; id++) {
        const struct node *to = world_node(c->n->w, id);
        if (strcmp(address, channel_address(to) != NULL ? channel_address(to) : to->address) == 0) {
            send_datagram(c, id, QUERY, body, len);
        }
    }
}

static void datagram_in_node(struct node *n, void *arg)
{
    const struct packet *p = arg;
    struct channel *c = n->channel;
    const struct rguard_channel_events *e = &c->cfg.events;
    uint8_t answer[RGUARD_QUERY_BYTES];
    struct rguard_frame f;
    if (rguard__frame_measure(&c->cfg, true, p->bytes, p->len) != (int64_t)p->len ||
        rguard__frame_open(p->bytes, 0, &f) != 0) {
        e->handover(e->user, p->bytes, p->len);
    } else if (f.type == ANSWER) {
        e->answer(e->user, f.from, f.body, f.len);
    } else {
        size_t len = e->query(e->user, f.from, f.body, f.len, answer);
        send_datagram(c, f.from, ANSWER, answer, len);
    }
}

size_t channel_query(struct node *n, const uint8_t *body, size_t len, uint8_t *answer)
{
    const struct rguard_channel_events *e = &n->channel->cfg.events;
    return e->query(e->user, UINT64_MAX, body, len, answer);
}

const char *channel_address(const struct node *n)
{
    return node_up(n) && n->channel != NULL ? n->channel->cfg.address : NULL;
}

void channel_datagram(struct node *n, const struct packet *p)
{
    if (!n->channel->closing) {
        node_enter(n, datagram_in_node, (void *)(uintptr_t)p);
    }
}

static void link_in_node(struct node *n, void *arg)
{
    const struct rguard_channel_events *e = &n->channel->cfg.events;
    const uint64_t *v = arg;
    e->link(e->user, v[0], v[1] != 0);
}

void channel_link(struct node *n, uint64_t peer, bool up)
{
    struct channel *c = n->channel;
    uint64_t v[2] = {peer, up};
    if (c == NULL || c->closing) {
        return;
    }
    if (up) {
        const char *announce = c->cfg.announce != NULL ? c->cfg.announce : "";
        struct iovec iov = {(void *)(uintptr_t)announce, strlen(announce)};
        send_frame(c, peer, RGUARD_FRAME_HELLO, &iov, 1, iov.iov_len);
    }
    node_enter(n, link_in_node, v);
}

static void gone_in_node(struct node *n, void *arg)
{
    const struct rguard_channel_events *e = &n->channel->cfg.events;
    e->gone(e->user, *(const uint64_t *)arg, false);
}

void channel_gone(struct node *n, uint64_t peer)
{
    const struct channel *c = node_up(n) ? n->channel : NULL;
    if (n->w->refusals && c != NULL && !c->closing && c->peers[peer]) {
        trace_note(n->w, "gone<%u", (unsigned)peer);
        oracle_gone(n, peer);
        node_enter(n, gone_in_node, &peer);
    }
}

void channel_readable(struct node *n)
{
    if (n->channel != NULL && !n->channel->closing) {
        n->channel->cfg.events.readable(n->channel->cfg.events.user);
    }
}

/* ---- timers, clock, work --------------------------------------------------------------------- */

static void timer_in_node(struct node *n, void *arg)
{
    const struct rguard_channel_events *e = &n->channel->cfg.events;
    e->timer(e->user, *(enum rguard_timer *)arg);
}

static void queue_timer(struct channel *c, enum rguard_timer which)
{
    c->queued[which].at = c->armed[which];
    struct event *e = world_at(c->n->w, c->armed[which], EV_TIMER, c->n);
    e->a = which;
    e->b = ++c->queued[which].number;
}

void on_timer(struct world *w, struct event *e)
{
    struct channel *c = e->node->channel;
    enum rguard_timer which = (enum rguard_timer)e->a;
    e->seq = 0; /* A sequence number of 0 keeps the event out of the trace. */
    if (c == NULL || c->closing || c->queued[which].number != e->b) {
        return;
    }
    c->queued[which].at = 0;
    if (c->armed[which] > w->now) {
        queue_timer(c, which);
    } else if (c->armed[which] != 0) {
        e->seq = 1;
        c->armed[which] = 0;
        node_enter(e->node, timer_in_node, &which);
    }
}

static void c_arm(struct rguard_channel *base, enum rguard_timer which, uint64_t ms)
{
    struct channel *c = channel_of(base);
    if (c->closing) {
        return;
    }
    c->armed[which] = node_due(c->n, ms * MS);
    if (c->queued[which].at == 0 || c->queued[which].at > c->armed[which]) {
        queue_timer(c, which);
    }
}

static void c_disarm(struct rguard_channel *base, enum rguard_timer which)
{
    channel_of(base)->armed[which] = 0;
}

/* Reads the clock. After a `clock` step each reading takes time, up to 5 ms between two events. */
static uint64_t c_now_ms(struct rguard_channel *base)
{
    struct node *n = channel_of(base)->n;
    vtime now = node_clock(n), latest = now + 5 * MS;
    n->looked = n->looked + n->w->look > now ? n->looked + n->w->look : now;
    n->looked = n->looked < latest ? n->looked : latest;
    return (n->w->look != 0 ? n->looked : now) / MS;
}

static uint32_t c_random(struct rguard_channel *base)
{
    return (uint32_t)(sim_random(&channel_of(base)->n->random) >> 16);
}

static int c_watch(struct rguard_channel *base, int fd)
{
    (void)base;
    (void)fd;
    return 0; /* EV_DISK reports the disk's completions without a descriptor. */
}

static int c_work(struct rguard_channel *base, void (*work)(void *user), void (*done)(void *user),
                  void *user)
{
    struct channel *c = channel_of(base);
    struct work *x = world_calloc(1, sizeof *x);
    *x = (struct work){c, work, done, user, 0};
    c->pending++;
    vtime takes = 200 * US + sim_below(&c->n->disk_random, 4 * MS);
    world_at(c->n->w, c->n->w->now + takes + c->n->slow, EV_WORK, c->n)->p = x;
    return 0;
}

static void work_in_node(struct node *n, void *arg)
{
    struct work *x = arg;
    n->worker = &x->spent;
    x->work(x->user);
    n->busy = 0; /* A worker thread has waited for the disk, not the loop. */
}

static void done_in_node(struct node *n, void *arg)
{
    const struct work *x = arg;
    (void)n;
    x->done(x->user);
}

void on_work(struct world *w, struct event *e)
{
    struct work *x = e->p;
    if (e->c == 0) {
        if (node_enter(e->node, work_in_node, x)) {
            struct event *next = world_at(w, w->now + 20 * US + x->spent, EV_WORK, e->node);
            next->p = x;
            next->c = 1;
        }
        return;
    }
    x->c->pending--;
    node_enter(e->node, done_in_node, x);
    free(x);
    e->p = NULL;
}

/* ---- the rest -------------------------------------------------------------------------------- */

static int c_start(struct rguard_channel *base)
{
    struct channel *c = channel_of(base);
    c->started = true;
    c->n->channel = c;
    for (uint64_t id = 1; id <= c->n->w->n; id++) {
        if (c->peers[id]) {
            net_connect(c->n, id);
        }
    }
    return 0;
}

static int c_peer(struct rguard_channel *base, uint64_t id, const char *address)
{
    struct channel *c = channel_of(base);
    if (id < 1 || id > c->n->w->n) {
        return -EINVAL;
    }
    struct wire *x = net_wire(c->n->w, c->cfg.id, id);
    if (strcmp(x->dialed, address) != 0) {
        snprintf(x->dialed, sizeof x->dialed, "%s", address);
    }
    if (id != c->cfg.id && !c->peers[id]) {
        c->peers[id] = true;
        if (c->started) {
            net_connect(c->n, id);
        }
    }
    return 0;
}

static void c_forget(struct rguard_channel *base, uint64_t id)
{
    struct channel *c = channel_of(base);
    c->peers[id] = false;
    net_forget(c->n, id);
}

static int c_check(struct rguard_channel *base, const char *address)
{
    (void)base;
    (void)address;
    return 0;
}

static void c_cluster(struct rguard_channel *base, uint64_t id, uint64_t peer)
{
    struct channel *c = channel_of(base);
    c->cluster = id;
    if (peer >= 1 && peer <= MAX_NODES && net_wire(c->n->w, c->cfg.id, peer)->up) {
        c->same_cluster[peer] = net_wire(c->n->w, c->cfg.id, peer)->number;
    }
}

static uint64_t c_nonce(struct rguard_channel *base, uint64_t id)
{
    struct channel *c = channel_of(base);
    return id >= 1 && id <= c->n->w->n ? net_wire(c->n->w, id, c->cfg.id)->nonce : 0;
}

/* Checks the nonce of a handover message against the peer's last one, because the end of the
 * connection may overtake the message. */
static bool c_handover_is_from(struct rguard_channel *base, uint64_t id, uint64_t nonce,
                               const uint8_t *head, const uint8_t *code)
{
    struct channel *c = channel_of(base);
    (void)head;
    return code == NULL && nonce != 0 && id >= 1 && id <= c->n->w->n &&
           nonce == net_wire(c->n->w, id, c->cfg.id)->last_nonce;
}

static const char *c_announced(struct rguard_channel *base, uint64_t id)
{
    struct channel *c = channel_of(base);
    if (id < 1 || id > c->n->w->n) {
        return NULL;
    }
    const struct wire *x = net_wire(c->n->w, id, c->cfg.id);
    return x->nonce != 0 ? x->announced : NULL;
}

static size_t c_arriving(struct rguard_channel *base, uint64_t id)
{
    const struct channel *c = channel_of(base);
    return id >= 1 && id <= c->n->w->n ? net_arriving(c->n->w, net_wire(c->n->w, id, c->cfg.id))
                                       : 0;
}

static unsigned c_connected(struct rguard_channel *base)
{
    struct channel *c = channel_of(base);
    unsigned n = 0;
    for (uint64_t id = 1; id <= c->n->w->n; id++) {
        n += net_wire(c->n->w, c->cfg.id, id)->up && net_wire(c->n->w, id, c->cfg.id)->nonce != 0;
    }
    return n;
}

static uint64_t c_bad_frames(struct rguard_channel *base)
{
    return channel_of(base)->bad_frames;
}

static int c_handover_fd(struct rguard_channel *base, uint64_t id)
{
    struct channel *c = channel_of(base);
    return id >= 1 && id <= c->n->w->n && c->peers[id] ? net_handover_fd(c->n, id) : -1;
}

static void c_close(struct rguard_channel *base, void (*closed)(void *user), void *user)
{
    struct channel *c = channel_of(base);
    c->closing = true;
    c->closed = closed;
    c->closed_user = user;
    world_at(c->n->w, c->n->w->now + 50 * US, EV_CLOSED, c->n)->p = c;
}

static void closed_in_node(struct node *n, void *arg)
{
    struct channel *c = arg;
    (void)n;
    if (c->closed != NULL) {
        c->closed(c->closed_user);
    }
    free(c);
}

void on_closed(struct world *w, struct event *e)
{
    struct channel *c = e->p;
    if (c->pending > 0) {
        world_at(w, w->now + 100 * US, EV_CLOSED, e->node)->p = c;
        return;
    }
    e->node->channel = NULL;
    node_enter(e->node, closed_in_node, c);
    e->p = NULL;
}

static bool c_clock(struct rguard_channel *base, uint64_t id, int64_t *ms)
{
    return clocks_probe(channel_of(base)->n, id, ms);
}

static int64_t c_steady_ms(struct rguard_channel *base)
{
    return clocks_steady_ms(channel_of(base)->n);
}

static const struct rguard_channel_ops ops = {
    .start = c_start,
    .peer = c_peer,
    .forget = c_forget,
    .check = c_check,
    .query = c_query,
    .send = c_send,
    .cluster = c_cluster,
    .nonce = c_nonce,
    .arriving = c_arriving,
    .announced = c_announced,
    .connected = c_connected,
    .bad_frames = c_bad_frames,
    .handover_fd = c_handover_fd,
    .handover_is_from = c_handover_is_from,
    .arm = c_arm,
    .disarm = c_disarm,
    .now_ms = c_now_ms,
    .clock = c_clock,
    .steady_ms = c_steady_ms,
    .random = c_random,
    .watch = c_watch,
    .work = c_work,
    .close = c_close,
};

int channel_open(struct node *n, const struct rguard_channel_config *config,
                 struct rguard_channel **out)
{
    struct channel *c = world_calloc(1, sizeof *c);
    c->base.ops = &ops;
    c->n = n;
    c->cfg = *config;
    *out = &c->base;
    return 0;
}

void channel_describe(const struct node *n, char *text, size_t cap)
{
    static const char *const names[] = {"tick", "wal", "handover", "probe", "soon"};
    size_t at = 0;
    text[0] = '\0';
    for (unsigned i = 0; n->channel != NULL && i < RGUARD_TIMER_COUNT && at < cap; i++) {
        if (n->channel->armed[i] != 0) {
            at += (size_t)snprintf(text + at, cap - at, " %s", names[i]);
        }
    }
}
