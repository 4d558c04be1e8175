/* SPDX-License-Identifier: Apache-2.0 */
/* What the groups have for one neighbour is collected in convoys, which leave in order, at the end
 * of the pass.
 *
 * Invariant: no message leaves before term and vote of its sender are durable. A lone replica waits
 * for the disk; here the convoy does, so that a thousand votes share one write. */
#include "raftlog/multiraft/hosting.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#define FULL       (64u << 10) /* a convoy of this size takes no more */
#define MAX_QUEUED (32u << 20) /* for one neighbour */
#define SHORT      256u        /* heartbeats and votes are taken up to half as much again */

/* Somebody wants to hear when a convoy has left. */
struct receipt
{
    struct group *group; /* NULL: not any more */
    rguard_channel_sent sent;
    void *user;
};

struct convoy
{
    TAILQ_ENTRY(convoy) link;
    struct neighbour *to;
    uint64_t serial;
    uint64_t awaits; /* this record of the log */
    bool sealed;
    uint8_t *bytes;
    size_t len, cap;
    struct receipt *receipts;
    size_t n_receipts, receipts_cap;
};

size_t rguard__outbox_limit(const rguard_host *h)
{
    return h->opt.max_entry_bytes + RGUARD_FRAME_CHUNK + (1u << 20) + 2 * FULL;
}

bool rguard__may_speak(const struct group *g)
{
    return rguard__lane_promised(g->lane) <= rguard__shared_durable(g->host->shared);
}

/* ---- in -------------------------------------------------------------------------------------- */

/* A gap in the serials stands where a message was lost: behind all that were posted before it. */
static struct convoy *open_convoy(struct neighbour *n)
{
    struct convoy *c = TAILQ_LAST(&n->waiting, convoys);
    if (c != NULL && !c->sealed && c->len < FULL && c->serial == n->serial_out) {
        return c;
    }
    c = calloc(1, sizeof *c);
    if (c != NULL) {
        c->to = n;
        c->serial = ++n->serial_out;
        n->queued += sizeof *c;
        TAILQ_INSERT_TAIL(&n->waiting, c, link);
        rguard__pass_soon(n->host);
    }
    return c;
}

static bool make_room(struct convoy *c, size_t len)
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

static int refusal(const struct neighbour *n, size_t len)
{
    if (n == NULL || !n->up) {
        return -ENOTCONN;
    }
    if (len > rguard__outbox_limit(n->host) - 2 * FULL) {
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
    struct convoy *c = open_convoy(n);
    if (c == NULL || !make_room(c, MESSAGE_HEAD + m.len)) {
        return -ENOMEM;
    }
    uint8_t *at = rguard__convoy_put(c->bytes + c->len, &m);
    for (int i = 0; i < parts; i++) {
        at = iov[i].iov_len > 0 ? mempcpy(at, iov[i].iov_base, iov[i].iov_len) : at;
    }
    c->len += MESSAGE_HEAD + m.len;
    n->queued += MESSAGE_HEAD + m.len;
    if (sent != NULL) {
        c->receipts[c->n_receipts++] = (struct receipt){g, sent, user};
    }
    if (c->awaits < rguard__lane_promised(g->lane) && !RGUARD_TEST_OFF("host_votes")) {
        c->awaits = rguard__lane_promised(g->lane);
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
        (void)open_convoy(n);
    }
}

/* ---- out ------------------------------------------------------------------------------------- */

/* @only NULL: everybody. */
static void tell(struct convoy *c, const struct group *only, int status)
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
    struct convoy *c = user;
    c->to->queued -= sizeof *c + c->len;
    TAILQ_REMOVE(&c->to->leaving, c, link);
    tell(c, NULL, status);
    rguard__pass_soon(c->to->host); /* they may have appended something */
    free(c->receipts);
    free(c);
}

static void send_off(struct neighbour *n, struct convoy *c)
{
    const struct rguard_node *node = &n->host->node;
    uint8_t head[CONVOY_HEAD];
    const struct iovec iov[] = {{head, sizeof head}, {c->bytes, c->len}};
    rguard__put64(head, c->serial);
    TAILQ_REMOVE(&n->waiting, c, link);
    TAILQ_INSERT_TAIL(&n->leaving, c, link);
    int rv = n->up ? node->net->send(node->channel, n->id, RGUARD_FRAME_CONVOY, iov, 2, on_left, c)
                   : -ENOTCONN;
    free(c->bytes);
    if (rv != 0) {
        on_left(c, rv);
    }
}

/* One that has to wait is sealed, or later votes could keep it for ever. */
void rguard__outbox_flush(struct neighbour *n)
{
    struct convoy *c = TAILQ_LAST(&n->waiting, convoys);
    if (c == NULL) {
        return;
    }
    c->sealed = true;
    while ((c = TAILQ_FIRST(&n->waiting)) != NULL &&
           (!n->up || c->awaits <= rguard__shared_durable(n->host->shared))) {
        send_off(n, c);
    }
}

static void cancel_in(const struct convoys *list, const struct group *g)
{
    for (struct convoy *c = TAILQ_FIRST(list); c != NULL; c = TAILQ_NEXT(c, link)) {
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
