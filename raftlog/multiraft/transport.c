/* SPDX-License-Identifier: Apache-2.0 */
/* The transport between hosts. It tracks the neighbours and the groups that are ready, collects
 * the groups' messages into one batch for each neighbour, and delivers the batches that arrive.
 *
 *     group --post--> waiting --votes are durable--> leaving --> channel --> deliver --> group */
#include "guard/support/testing.h"
#include "raftlog/multiraft/multiraft.h"
#include "raftlog/net/backup.h"

#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

void rguard__transport_init(rguard_host *h)
{
    TAILQ_INIT(&h->groups);
    TAILQ_INIT(&h->ready);
    STAILQ_INIT(&h->heap_check.covered);
    STAILQ_INIT(&h->heap_check.waiting);
    for (unsigned i = 0; i < NEIGHBOURS; i++) {
        struct neighbour *n = &h->neighbours[i];
        *n = (struct neighbour){.host = h, .slot = i, .bit = 1u << i};
        TAILQ_INIT(&n->waiting);
        TAILQ_INIT(&n->leaving);
    }
}

/* ---- neighbours ------------------------------------------------------------------------------ */

static struct neighbour *find_neighbour(rguard_host *h, uint64_t id)
{
    FOR_EACH_NEIGHBOUR (n, h) {
        if (n->id == id) {
            return n;
        }
    }
    return NULL;
}

struct neighbour *rguard__peer_of(const struct group *g, uint64_t id)
{
    struct neighbour *n = find_neighbour(g->host, id);
    return n != NULL && (g->peers & n->bit) != 0 ? n : NULL;
}

/* Tells whether to dial @n at @address. While a host is being moved, group by group, the groups
 * disagree on where it is. An address that answers is kept; otherwise they are tried in turn. */
static bool tries(const struct neighbour *n, const char *address)
{
    return n->id == 0 ||
           (!n->up && strcmp(n->address, address) != 0 &&
            rguard__now(&n->host->node) - n->addressed_ms >= n->host->opt.election_ms);
}

static int no_slot(rguard_host *h, uint64_t id)
{
    if (!h->said_full) {
        rguard__say(&h->node, RGUARD_LOG_ERROR,
                    "host %" PRIu64 " is not called: a host talks to %d others at most", id,
                    NEIGHBOURS);
    }
    h->said_full = true;
    return RGUARD_ETOOBIG;
}

int rguard__peer_add(struct group *g, uint64_t id, const char *address)
{
    const struct rguard_node *node = &g->host->node;
    struct neighbour *n = find_neighbour(g->host, id);
    n = n != NULL ? n : find_neighbour(g->host, 0);
    if (n == NULL) {
        return no_slot(g->host, id);
    }
    if (tries(n, address)) {
        int rv = node->net->peer(node->channel, id, address);
        if (rv != 0) {
            return rv;
        }
        n->id = id;
        n->addressed_ms = rguard__now(node);
        snprintf(n->address, sizeof n->address, "%s", address);
    }
    if ((g->peers & n->bit) == 0) {
        g->peers |= n->bit;
        g->to_greet |= n->bit;
        n->groups++;
        rguard__group_schedule(g);
    }
    return 0;
}

void rguard__peer_set_sending(struct group *g, struct neighbour *n, bool sending_snapshot)
{
    n->snapshot_sends =
        n->snapshot_sends + sending_snapshot - ((g->sending_snapshot & n->bit) != 0);
    g->sending_snapshot =
        sending_snapshot ? g->sending_snapshot | n->bit : g->sending_snapshot & ~n->bit;
}

void rguard__peer_drop(struct group *g, struct neighbour *n)
{
    rguard__peer_set_sending(g, n, false);
    n->groups -= (g->peers & n->bit) != 0;
    g->peers &= ~n->bit;
    g->nonces[n->slot] = 0;
}

void rguard__neighbour_drop_if_unused(struct neighbour *n)
{
    const struct rguard_node *node = &n->host->node;
    if (n->id != 0 && n->groups == 0 && n->queued == 0) {
        node->net->forget(node->channel, n->id);
        n->id = n->boot = 0;
        n->up = n->said_plain = n->host->said_full = false;
    }
}

/* ---- the ready list -------------------------------------------------------------------------- */

void rguard__host_schedule(rguard_host *h)
{
    if (!rguard__is_closing(&h->node)) {
        uv_idle_start(&h->idle, h->step);
    }
}

void rguard__ready_add(struct group *g)
{
    if (!g->is_ready) {
        g->is_ready = true;
        g->host->n_ready++;
        TAILQ_INSERT_TAIL(&g->host->ready, g, ready);
    }
}

void rguard__group_schedule(struct group *g)
{
    rguard__ready_add(g);
    rguard__host_schedule(g->host);
}

void rguard__ready_remove(struct group *g)
{
    if (g->is_ready) {
        g->is_ready = false;
        RGUARD_ASSERT(g->host->n_ready > 0);
        g->host->n_ready--;
        TAILQ_REMOVE(&g->host->ready, g, ready);
    }
}

/* ---- the format ------------------------------------------------------------------------------ */

/* A message batch is the only kind of frame that hosts send each other:
 *
 *     batch   = serial u64, any number of messages
 *     message = {group u64, nonce u64, type u32, length u32} body
 *
 * The nonce is that of the sending replica, so a group that is opened again counts as restarted.
 * The serial numbers have a gap wherever a message was lost. */

uint8_t *rguard__message_put(uint8_t *at, const struct message *m)
{
    at = rguard__put64(rguard__put64(at, m->group), m->nonce);
    return rguard__put32(rguard__put32(at, m->type), (uint32_t)m->len);
}

bool rguard__message_next(const uint8_t **at, const uint8_t *end, struct message *out)
{
    const uint8_t *p = *at;
    const size_t left = (size_t)(end - p);
    if (left < MESSAGE_HEAD || rguard__get32(p + 20) > left - MESSAGE_HEAD) {
        return false;
    }
    *out = (struct message){.group = rguard__get64(p),
                            .nonce = rguard__get64(p + 8),
                            .type = rguard__get32(p + 16),
                            .len = rguard__get32(p + 20),
                            .body = p + MESSAGE_HEAD};
    *at = out->body + out->len;
    return true;
}

/* ---- sending --------------------------------------------------------------------------------- */

/* The messages for one neighbour are collected in batches, which leave in order at the end of
 * the loop step.
 *
 * Invariant: no message leaves before the term and vote of its sender are durable. A single
 * replica waits for the disk. Here the batch waits, so that a thousand votes share one write. */

#define MAX_QUEUED (32u << 20) /* This many bytes may be queued for one neighbour. */
/* A message of up to this many bytes, such as a heartbeat or a vote, is still accepted until the
 * queue reaches 1.5 times MAX_QUEUED. */
#define SHORT 256u

/* A receipt is a sender's callback, which runs when its batch has left. */
struct receipt
{
    struct group *group; /* This is NULL once the callback has run. */
    rguard_channel_sent sent;
    void *user;
};

/* A batch collects the messages of many groups for one neighbour. */
struct batch
{
    TAILQ_ENTRY(batch) link;
    struct neighbour *to;
    uint64_t serial;
    /* The batch may be sent once the shared log is durable up to this record, and with it the
     * senders' terms and votes. */
    uint64_t awaits;
    bool sealed; /* True once it takes no more messages. */
    uint8_t *bytes;
    size_t len, cap;
    struct receipt *receipts;
    size_t n_receipts, receipts_cap;
};

bool rguard__vote_is_durable(const struct group *g)
{
    return rguard__group_log_vote_index(g->log) <= rguard__shared_durable(g->host->shared);
}

/* ---- queueing -------------------------------------------------------------------------------- */

/* Returns the batch that takes the next message for @n, or NULL if memory is short. After a lost
 * message it starts a new one, so that the gap in the serial numbers follows all that was queued
 * before. */
static struct batch *open_batch(struct neighbour *n)
{
    struct batch *c = TAILQ_LAST(&n->waiting, batches);
    if (c != NULL && !c->sealed && c->len < FULL_BATCH && c->serial == n->serial_out) {
        return c;
    }
    c = calloc(1, sizeof *c);
    if (c != NULL) {
        c->to = n;
        c->serial = ++n->serial_out;
        n->queued += sizeof *c;
        TAILQ_INSERT_TAIL(&n->waiting, c, link);
        rguard__host_schedule(n->host);
    }
    return c;
}

static bool grow_batch(struct batch *c, size_t len)
{
    if (c->len + len > c->cap) {
        uint8_t *bytes = realloc(c->bytes, 2 * c->len + len);
        if (bytes == NULL) {
            return false;
        }
        c->bytes = bytes;
        c->cap = 2 * c->len + len;
    }
    if (c->n_receipts == c->receipts_cap) {
        struct receipt *more = reallocarray(c->receipts, 2 * c->n_receipts + 1, sizeof *more);
        if (more == NULL) {
            return false;
        }
        c->receipts = more;
        c->receipts_cap = 2 * c->n_receipts + 1;
    }
    return true;
}

/* Returns the error with which a message of @len bytes for @n is refused, or 0. */
static int refusal(const struct neighbour *n, size_t len)
{
    if (n == NULL || !n->up) {
        return -ENOTCONN;
    }
    if (len > RGUARD_MAX_FRAME) {
        return RGUARD_ETOOBIG;
    }
    return n->queued > MAX_QUEUED + (len <= SHORT ? MAX_QUEUED / 2 : 0) ? RGUARD_EBUSY : 0;
}

int rguard__post(struct group *g, struct neighbour *n, uint32_t type, const struct iovec *iov,
                 int parts, rguard_channel_sent sent, void *user)
{
    struct message m = {.group = g->id, .nonce = g->nonce, .type = type};
    for (int i = 0; i < parts; i++) {
        m.len += iov[i].iov_len;
    }
    int rv = refusal(n, m.len);
    if (rv != 0) {
        return rv;
    }
    struct batch *c = open_batch(n);
    if (c == NULL || !grow_batch(c, MESSAGE_HEAD + m.len)) {
        return -ENOMEM;
    }
    uint8_t *at = rguard__message_put(c->bytes + c->len, &m);
    for (int i = 0; i < parts; i++) {
        at = iov[i].iov_len > 0 ? mempcpy(at, iov[i].iov_base, iov[i].iov_len) : at;
    }
    c->len += MESSAGE_HEAD + m.len;
    RGUARD_ASSERT(c->len <= c->cap && !c->sealed);
    n->queued += MESSAGE_HEAD + m.len;
    if (sent != NULL) {
        c->receipts[c->n_receipts++] = (struct receipt){g, sent, user};
    }
    if (c->awaits < rguard__group_log_vote_index(g->log)) {
        c->awaits = rguard__group_log_vote_index(g->log);
    }
    return 0;
}

void rguard__post_to(struct group *g, unsigned set, uint32_t type, const void *body, size_t len)
{
    const struct iovec iov = {(void *)(uintptr_t)body, len};
    FOR_EACH_NEIGHBOUR (n, g->host) {
        if ((set & n->bit) != 0 && rguard__post(g, n, type, &iov, 1, NULL, NULL) != 0) {
            n->serial_out++;
        }
    }
}

void rguard__outbox_beat(struct neighbour *n)
{
    if (n->up && n->queued == 0) {
        (void)open_batch(n);
    }
}

/* ---- flushing -------------------------------------------------------------------------------- */

/* Runs the pending callbacks of batch @c: those of group @only, or all if that is NULL. */
static void tell(struct batch *c, const struct group *only, int status)
{
    for (size_t i = 0; i < c->n_receipts; i++) {
        const struct receipt r = c->receipts[i];
        if (r.group != NULL && (only == NULL || r.group == only)) {
            c->receipts[i].group = NULL;
            r.sent(r.user, status);
        }
    }
}

static void on_left(void *user, int status)
{
    struct batch *c = user;
    RGUARD_ASSERT(c->to->queued >= sizeof *c + c->len);
    c->to->queued -= sizeof *c + c->len;
    TAILQ_REMOVE(&c->to->leaving, c, link);
    tell(c, NULL, status);
    rguard__host_schedule(c->to->host); /* The callbacks may have appended entries. */
    free(c->receipts);
    free(c);
}

static void send_off(struct neighbour *n, struct batch *c)
{
    RGUARD_ASSERT(!n->up || c->awaits <= rguard__shared_durable(n->host->shared));
    const struct rguard_node *node = &n->host->node;
    uint8_t head[BATCH_HEAD];
    const struct iovec iov[] = {{head, sizeof head}, {c->bytes, c->len}};
    rguard__put64(head, c->serial);
    TAILQ_REMOVE(&n->waiting, c, link);
    TAILQ_INSERT_TAIL(&n->leaving, c, link);
    int rv = n->up ? node->net->send(node->channel, n->id, RGUARD_FRAME_BATCH, iov, 2, on_left, c)
                   : -ENOTCONN;
    free(c->bytes);
    if (rv != 0) {
        on_left(c, rv);
    }
}

/* The last batch is closed to new messages even if it has to wait, or later votes could hold it
 * back for ever. */
void rguard__outbox_flush(struct neighbour *n)
{
    struct batch *c = TAILQ_LAST(&n->waiting, batches);
    if (c == NULL) {
        return;
    }
    c->sealed = true;
    while ((c = TAILQ_FIRST(&n->waiting)) != NULL &&
           (!n->up || c->awaits <= rguard__shared_durable(n->host->shared))) {
        send_off(n, c);
    }
}

static void cancel_in(const struct batches *list, const struct group *g)
{
    for (struct batch *c = TAILQ_FIRST(list); c != NULL; c = TAILQ_NEXT(c, link)) {
        tell(c, g, RGUARD_ECANCELED);
    }
}

void rguard__outbox_cancel(struct group *g)
{
    FOR_EACH_NEIGHBOUR (n, g->host) {
        cancel_in(&n->leaving, g);
        cancel_in(&n->waiting, g);
    }
}

/* ---- receiving ------------------------------------------------------------------------------- */

/* Each message goes to the group that it names. A group that is not open here stays silent, like
 * a node that is down. */

static struct group *find(const rguard_host *h, uint64_t id)
{
    struct group *g = rguard__group_log_owner(h->shared, id);
    return takes_events(g) ? g : NULL;
}

static void from_peer(struct group *g, const struct neighbour *n, const struct message *m)
{
    const struct rguard_channel_events *e = &g->events;
    const bool parts = m->type == MESSAGE_STRANGER || m->type == MESSAGE_CLOSED;
    g->nonces[n->slot] = parts ? 0 : m->nonce;
    if (!rguard__quiesce_on_receive(g, n, m->type)) {
        return;
    }
    if (m->type <= UINT16_MAX) {
        e->frame(e->user, n->id, (uint16_t)m->type, m->body, m->len);
    } else if (m->type == MESSAGE_HANDOVER) {
        e->handover(e->user, m->body, m->len);
    } else if (m->type == MESSAGE_QUIESCE) {
        rguard__quiesce_asked(g, n);
    } else if (m->type == MESSAGE_STRANGER) {
        e->link(e->user, n->id, false);
    }
}

static void answer(struct group *g, const struct neighbour *n, const struct message *m)
{
    uint8_t reply[RGUARD_QUERY_BYTES];
    size_t len = g->events.query(g->events.user, n->id, m->body, m->len, reply);
    if (len > 0) {
        rguard__post_to(g, n->bit, MESSAGE_REPLY, reply, len);
    }
}

static void deliver(const struct neighbour *n, const struct message *m)
{
    struct group *g = find(n->host, m->group);
    if (g == NULL) {
        return;
    }
    if (m->type == MESSAGE_QUERY) {
        answer(g, n, m);
    } else if (m->type == MESSAGE_REPLY) {
        g->events.answer(g->events.user, n->id, m->body, m->len);
    } else if ((g->peers & n->bit) != 0) {
        from_peer(g, n, m);
    } else if (m->type != MESSAGE_STRANGER) {
        g->events.stranger(g->events.user, n->id);
        rguard__post_to(g, n->bit, MESSAGE_STRANGER, NULL, 0);
    }
}

/* Notes a message batch from @n. If @n has restarted or a batch was lost, the groups quiesced with
 * it wake. */
static void hear(struct neighbour *n, uint64_t serial)
{
    const struct rguard_node *node = &n->host->node;
    const uint64_t boot = node->net->nonce(node->channel, n->id);
    if (boot != n->boot || serial != n->serial_in + 1) {
        rguard__wake_all(n, 0);
    }
    if (boot != n->boot) {
        FOR_EACH_GROUP (g, n->host) {
            g->nonces[n->slot] = 0;
        }
    }
    n->boot = boot;
    n->serial_in = serial;
    n->silent_beats = 0;
}

static void on_frame(void *user, uint64_t peer, uint16_t type, const uint8_t *body, size_t len)
{
    rguard_host *h = user;
    struct neighbour *n = find_neighbour(h, peer);
    struct message m;
    if (type != RGUARD_FRAME_BATCH || len < BATCH_HEAD) {
        if (!n->said_plain) {
            rguard__say(&h->node, RGUARD_LOG_ERROR,
                        "peer %" PRIu64 " at %s is a lone replica: a host talks only to hosts",
                        peer, n->address);
        }
        n->said_plain = true;
        return;
    }
    hear(n, rguard__get64(body));
    for (const uint8_t *at = body + BATCH_HEAD; rguard__message_next(&at, body + len, &m);) {
        deliver(n, &m);
    }
    rguard__host_schedule(h);
}

/* ---- connections ----------------------------------------------------------------------------- */

static void on_link(void *user, uint64_t peer, bool up)
{
    rguard_host *h = user;
    struct neighbour *n = find_neighbour(h, peer);
    n->up = up;
    rguard__wake_all(n, 0);
    FOR_EACH_GROUP (g, h) {
        if (takes_events(g) && (g->peers & n->bit) != 0) {
            g->events.link(g->events.user, peer, up);
        }
    }
    rguard__host_schedule(h);
}

/* A group that is quiesced wakes when it asks its other members. */
static void on_gone(void *user, uint64_t peer, bool has_said_so)
{
    rguard_host *h = user;
    FOR_EACH_GROUP (g, h) {
        if (takes_events(g) && rguard__peer_of(g, peer) != NULL) {
            g->events.gone(g->events.user, peer, has_said_so);
        }
    }
    rguard__host_schedule(h);
}

static void on_stranger(void *user, uint64_t id)
{
    const rguard_host *h = user;
    FOR_EACH_GROUP (g, h) {
        if (takes_events(g)) {
            g->events.stranger(g->events.user, id);
        }
    }
}

/* ---- membership queries between hosts that are not neighbours: one message each way ---------- */

static struct group *addressee(const rguard_host *h, const uint8_t *body, size_t len,
                               struct message *m)
{
    return rguard__message_next(&body, body + len, m) ? find(h, m->group) : NULL;
}

static size_t on_query(void *user, uint64_t from, const uint8_t *body, size_t len, uint8_t *out)
{
    uint8_t reply[RGUARD_QUERY_BYTES];
    struct message m;
    struct rguard_status_request request;
    if (rguard__status_request_decode(body, len, &request)) {
        rguard__host_schedule(user); /* A rejection has entries to write and to send. */
        return rguard__host_status(user, from, &request, out);
    }
    const struct group *g = addressee(user, body, len, &m);
    if (g == NULL || m.type != MESSAGE_QUERY || !rguard__vote_is_durable(g)) {
        return 0;
    }
    m.type = MESSAGE_REPLY;
    m.len = g->events.query(g->events.user, from, m.body, m.len, reply);
    if (m.len == 0 || m.len > sizeof reply - MESSAGE_HEAD) {
        return 0;
    }
    memcpy(rguard__message_put(out, &m), reply, m.len);
    return MESSAGE_HEAD + m.len;
}

static void on_backup_ask(void *user, uint64_t caller, const uint8_t *body, size_t len)
{
    rguard_host *h = user;
    struct rguard_backup_ask ask;
    const bool names_group = rguard__backup_ask_decode(body, len, &ask) && ask.group != 0;
    struct group *g = names_group ? rguard__group_log_owner(h->shared, ask.group) : NULL;
    if (!takes_events(g)) {
        rguard__backup_refuse(h->node.channel, caller, RGUARD_ESTATE);
        return;
    }
    rguard__wake(g);
    rguard__host_schedule(h); /* A read index has messages to send. */
    g->events.backup_ask(g->events.user, caller, body, len);
}

static void on_reply(void *user, uint64_t from, const uint8_t *body, size_t len)
{
    struct message m;
    const struct group *g = addressee(user, body, len, &m);
    if (g != NULL && m.type == MESSAGE_REPLY) {
        g->events.answer(g->events.user, from, m.body, m.len);
    }
}

/* The groups sign their fault messages with keys that derive from the host's. */
static void on_handover_stale(void *user)
{
    rguard_host *h = user;
    rguard__host_handover_renew(h);
    FOR_EACH_GROUP (g, h) {
        if (takes_events(g) && g->events.handover_stale != NULL) {
            g->events.handover_stale(g->events.user);
        }
    }
}

struct rguard_channel_events rguard__inbox_events(rguard_host *h)
{
    return (struct rguard_channel_events){.user = h,
                                          .frame = on_frame,
                                          .link = on_link,
                                          .gone = on_gone,
                                          .stranger = on_stranger,
                                          .query = on_query,
                                          .answer = on_reply,
                                          .backup_ask = on_backup_ask,
                                          .handover = rguard__host_handover_receive,
                                          .handover_stale = on_handover_stale};
}
