/* SPDX-License-Identifier: Apache-2.0 */
/* What comes from other hosts goes to the groups that it is for. A group that is not open here is
 * silent, like a node that is down. */
#include "raftlog/multiraft/hosting.h"

#include <inttypes.h>
#include <string.h>

static struct group *find(const rguard_host *h, uint64_t id)
{
    struct group *g = rguard__lane_owner(h->shared, id);
    return takes_events(g) ? g : NULL;
}

/* ---- convoys --------------------------------------------------------------------------------- */

static void from_peer(struct group *g, const struct neighbour *n, const struct message *m)
{
    const struct rguard_channel_events *e = &g->events;
    const bool parts = m->type == MESSAGE_STRANGER || m->type == MESSAGE_CLOSED;
    g->nonces[n->place] = parts ? 0 : m->nonce;
    if (!rguard__rest_receives(g, n, m->type)) {
        return;
    }
    if (m->type <= UINT16_MAX) {
        e->frame(e->user, n->id, (uint16_t)m->type, m->body, m->len);
    } else if (m->type == MESSAGE_NOTICE) {
        e->notice(e->user, m->body, m->len);
    } else if (m->type == MESSAGE_REST) {
        rguard__rest_asked(g, n);
    } else if (m->type == MESSAGE_STRANGER) {
        e->link(e->user, n->id, false);
    }
}

static void answer(struct group *g, const struct neighbour *n, const struct message *m)
{
    uint8_t card[RGUARD_ENQUIRY_BYTES];
    size_t len = g->events.enquiry(g->events.user, n->id, m->body, m->len, card);
    if (len > 0) {
        rguard__post_to(g, n->bit, MESSAGE_ANSWER, card, len);
    }
}

static void deliver(const struct neighbour *n, const struct message *m)
{
    struct group *g = find(n->host, m->group);
    if (g == NULL) {
        return;
    }
    if (m->type == MESSAGE_ENQUIRY) {
        answer(g, n, m);
    } else if (m->type == MESSAGE_ANSWER) {
        g->events.answer(g->events.user, n->id, m->body, m->len);
    } else if ((g->peers & n->bit) != 0) {
        from_peer(g, n, m);
    } else if (m->type != MESSAGE_STRANGER) {
        g->events.stranger(g->events.user, n->id);
        rguard__post_to(g, n->bit, MESSAGE_STRANGER, NULL, 0);
    }
}

static void hear(struct neighbour *n, uint64_t serial)
{
    const struct rguard_node *node = &n->host->node;
    const uint64_t boot = node->net->nonce(node->channel, n->id);
    if (boot != n->boot || serial != n->serial_in + 1) {
        rguard__wake_all(n, 0);
    }
    if (boot != n->boot) {
        FOR_EACH_GROUP (g, n->host) {
            g->nonces[n->place] = 0;
        }
    }
    n->boot = boot;
    n->serial_in = serial;
    n->silent_beats = 0;
}

static void on_frame(void *user, uint64_t peer, uint16_t type, const uint8_t *body, size_t len)
{
    rguard_host *h = user;
    struct neighbour *n = rguard__neighbour(h, peer);
    struct message m;
    if (type != RGUARD_FRAME_CONVOY || len < CONVOY_HEAD) {
        if (!n->said_plain) {
            rguard__say(&h->node, RGUARD_LOG_ERROR,
                        "peer %" PRIu64 " at %s is a lone replica: a host talks only to hosts",
                        peer, n->address);
        }
        n->said_plain = true;
        return;
    }
    hear(n, rguard__get64(body));
    for (const uint8_t *at = body + CONVOY_HEAD; rguard__convoy_next(&at, body + len, &m);) {
        deliver(n, &m);
    }
    rguard__pass_soon(h);
}

/* ---- connections ----------------------------------------------------------------------------- */

static void on_link(void *user, uint64_t peer, bool up)
{
    rguard_host *h = user;
    struct neighbour *n = rguard__neighbour(h, peer);
    n->up = up;
    rguard__wake_all(n, 0);
    FOR_EACH_GROUP (g, h) {
        if (takes_events(g) && (g->peers & n->bit) != 0) {
            g->events.link(g->events.user, peer, up);
        }
    }
    rguard__pass_soon(h);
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

/* ---- enquiries between hosts that are no neighbours: one message, and one back --------------- */

static struct group *addressee(const rguard_host *h, const uint8_t *body, size_t len,
                               struct message *m)
{
    return rguard__convoy_next(&body, body + len, m) ? find(h, m->group) : NULL;
}

static size_t on_enquiry(void *user, uint64_t from, const uint8_t *body, size_t len, uint8_t *out)
{
    uint8_t card[RGUARD_ENQUIRY_BYTES];
    struct message m;
    const struct group *g = addressee(user, body, len, &m);
    if (g == NULL || m.type != MESSAGE_ENQUIRY || !rguard__may_speak(g)) {
        return 0;
    }
    m.type = MESSAGE_ANSWER;
    m.len = g->events.enquiry(g->events.user, from, m.body, m.len, card);
    if (m.len == 0 || m.len > sizeof card - MESSAGE_HEAD) {
        return 0;
    }
    memcpy(rguard__convoy_put(out, &m), card, m.len);
    return MESSAGE_HEAD + m.len;
}

static void on_answer(void *user, uint64_t from, const uint8_t *body, size_t len)
{
    struct message m;
    const struct group *g = addressee(user, body, len, &m);
    if (g != NULL && m.type == MESSAGE_ANSWER) {
        g->events.answer(g->events.user, from, m.body, m.len);
    }
}

struct rguard_channel_events rguard__inbox_events(rguard_host *h)
{
    return (struct rguard_channel_events){.user = h,
                                          .frame = on_frame,
                                          .link = on_link,
                                          .stranger = on_stranger,
                                          .enquiry = on_enquiry,
                                          .answer = on_answer,
                                          .notice = rguard__host_notice_receive,
                                          .notice_stale = rguard__host_notice_renew};
}
