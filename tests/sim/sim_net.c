/* SPDX-License-Identifier: Apache-2.0 */
/* This file simulates the network, with one wire for each ordered pair of nodes.
 *
 *     CONNECT ->        the receiver accepts, and drops its older connection from that sender
 *             <- LINK   up: HELLO follows, then frames, in order unless a fault reorders them
 *     frame ->          on a connection that the receiver does not know: LINK down goes back
 *     HANGUP ->         the sender's process has ended
 *
 * A cut wire drops everything silently, and one that is cut for good ends its connections later. A process that ends closes its connections. A machine that
 * loses power does not, and its peers find out when they next send to it.
 *
 * A frame can be dropped, duplicated or overtaken, or have one bit flipped (struct wire_faults).
 * All but the last break the channel's promise that the frames of a connection arrive once and in
 * order. libraft and raftlog must not rely on that promise. */
#include "sim.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/socket.h>
#include <unistd.h>

#define RECONNECT       (20 * MS)
#define STEADY          (1000 * MS)
#define QUICK_RECONNECT MS /* After a `refusals` step, the first redial waits only this long. */
#define CONNECT_TIMEOUT (200 * MS)

enum link_news { LINK_DOWN, LINK_UP, LINK_REFUSED };

struct wire *net_wire(struct world *w, uint64_t from, uint64_t to)
{
    return &w->wires[from - 1][to - 1];
}

void net_init(struct world *w)
{
    uint64_t random = sim_fork(w->schedule->seed, 600);
    for (unsigned i = 0; i < MAX_NODES; i++) {
        for (unsigned k = 0; k < MAX_NODES; k++) {
            /* The wires of a later machine draw from their own streams, which leaves the others as
             * they are. */
            const bool of_founders = i < MAX_FOUNDERS && k < MAX_FOUNDERS;
            struct wire *x = &w->wires[i][k];
            x->random = sim_fork(w->schedule->seed, of_founders ? 1000 + i * MAX_FOUNDERS + k
                                                                : 1100 + i * MAX_NODES + k);
            x->base = 50 * US + sim_below(of_founders ? &random : &x->random, 500 * US);
        }
    }
}

/* ---- faults
 * ------------------------------------------------------------------------------------ */

static bool strikes(struct wire *x, uint32_t chance)
{
    return chance > 0 && sim_below(&x->random, 10000) < chance;
}

static vtime travel(struct wire *x)
{
    vtime t = x->base + sim_below(&x->random, x->base);
    if (x->faults.delay > 0) {
        t += sim_below(&x->random, x->faults.delay);
    }
    return t;
}

static struct packet *packet_copy(const struct packet *p)
{
    struct packet *q = world_calloc(1, sizeof *q + p->len);
    memcpy(q, p, sizeof *p + p->len);
    return q;
}

static void launch(struct world *w, enum event_kind kind, struct packet *p, vtime at)
{
    struct event *e = world_at(w, at, kind, world_node(w, p->to));
    e->p = p;
    e->a = p->from;
}

#define PASSAGES(x) (sizeof(x)->passages / sizeof(x)->passages[0])

/* Returns when the last of @len bytes leaves that are sent at @time, after all earlier frames. */
static vtime transmit(const struct world *w, struct wire *x, vtime time, size_t len)
{
    const unsigned kb = w->schedule->setup.link_kb;
    const vtime free_at =
        x->n_passages > 0 ? x->passages[(x->n_passages - 1) % PASSAGES(x)].ends : 0;
    if (kb == 0) {
        return time;
    }
    struct passage *p = &x->passages[x->n_passages++ % PASSAGES(x)];
    p->begins = time > free_at ? time : free_at;
    p->ends = p->begins + len * MS / kb;
    return p->ends;
}

size_t net_arriving(const struct world *w, const struct wire *x)
{
    for (size_t i = 0; i < PASSAGES(x) && i < x->n_passages && !x->cut; i++) {
        const struct passage *p = &x->passages[i];
        if (p->begins < w->now && w->now < p->ends) {
            return (w->now - p->begins) * w->schedule->setup.link_kb / MS;
        }
    }
    return 0;
}

/* Sends the packet through its wire and that wire's faults. It takes ownership of @p. */
static void carry(struct world *w, enum event_kind kind, struct packet *p, bool in_order)
{
    struct wire *x = net_wire(w, p->from, p->to);
    vtime leaves = w->now + world_node(w, p->from)->busy;
    w->count.frames++;
    leaves = in_order ? transmit(w, x, leaves, p->len) : leaves;
    if (x->cut || strikes(x, x->faults.drop)) {
        w->count.dropped++;
        free(p);
        return;
    }
    if (strikes(x, x->faults.duplicate)) {
        vtime again = leaves + travel(x);
        again += sim_below(&x->random, 10 * MS);
        launch(w, kind, packet_copy(p), again);
    }
    if (strikes(x, x->faults.flip)) {
        uint64_t bit = sim_below(&x->random, p->len * 8);
        p->bytes[bit / 8] ^= (uint8_t)(1u << (bit % 8));
        w->count.flipped++;
    }
    vtime at = leaves + travel(x);
    if (strikes(x, x->faults.reorder)) {
        at += sim_below(&x->random, 5 * MS);
    } else if (in_order) {
        at = at > x->last ? at : x->last + 1;
        x->last = at;
    }
    launch(w, kind, p, at);
}

/* ---- connections ----------------------------------------------------------------------------- */

/* Returns the pause that stands to the election timeout as @time does to ELECTION_MS. */
static vtime scaled(const struct world *w, vtime time)
{
    return time / MS * w->election / ELECTION_MS;
}

static void retry_at(struct world *w, vtime at, uint64_t from, uint64_t to)
{
    struct event *e = world_at(w, at, EV_RETRY, world_node(w, from));
    e->a = to;
    e->b = net_wire(w, from, to)->number;
}

void net_connect(struct node *n, uint64_t to)
{
    struct world *w = n->w;
    struct wire *x = net_wire(w, n->id, to);
    x->number++;
    x->up = false;
    /* What the last connection had yet to send is gone, and holds up no frame of this one. */
    if (x->n_passages > 0 || w->schedule->setup.is_drawn) {
        x->n_passages = 0;
        x->last = 0;
    }
    if (!x->cut) {
        struct event *e = world_at(w, w->now + travel(x), EV_CONNECT, world_node(w, to));
        e->a = n->id;
        e->b = x->number;
    } else if (!w->liveness_phase) {
        w->redialed_at = w->now + scaled(w, CONNECT_TIMEOUT);
    }
    retry_at(w, w->now + scaled(w, CONNECT_TIMEOUT), n->id, to);
}

/* Returns after what time the real channel's keepalive ends a dead connection (raftlog/replica/open.c). */
static vtime keepalive_time(const struct world *w)
{
    return 5 * MAX(w->election, 1000 * MS);
}

/* Tells the sender @from whether its connection to @to is up. If the wire is cut, only the keepalive
 * shows that the connection has ended. */
static void tell(struct world *w, uint64_t from, uint64_t to, uint64_t number, enum link_news news)
{
    struct wire *back = net_wire(w, to, from);
    if ((back->cut && news != LINK_DOWN) || !node_up(world_node(w, from))) {
        return;
    }
    const vtime after = back->cut ? keepalive_time(w) : travel(back);
    struct event *e = world_at(w, w->now + after, EV_LINK, world_node(w, from));
    e->a = to;
    e->b = number;
    e->c = news;
}

static void accept_from(struct node *n, uint64_t from, uint64_t number)
{
    struct wire *x = net_wire(n->w, from, n->id);
    const char *address = channel_address(n);
    bool listens =
        address != NULL && strcmp(address, x->dialed) == 0 && n->w->now >= x->rejects_until;
    if (x->cut || number < x->accepted) {
        return; /* The wire is cut, or the sender has since opened a newer connection. */
    }
    if (listens) {
        x->accepted = number;
        x->in_boot = n->boot;
        x->nonce = 0;
    }
    if (listens || (n->state != NODE_BROKEN && !n->lasting.is_lost)) {
        tell(n->w, from, n->id, number, listens ? LINK_UP : LINK_REFUSED);
    }
}

void on_connect(struct world *w, struct event *e)
{
    (void)w;
    accept_from(e->node, e->a, e->b);
}

/* As in the real transport, the pause doubles while connections end soon after they were made. */
static vtime pause_before_redial(const struct world *w, struct wire *x)
{
    const vtime longest = scaled(w, RECONNECT);
    if (!x->up || !w->refusals) {
        return longest;
    }
    const bool was_steady = x->pause == 0 || w->now - x->up_since >= STEADY;
    x->pause = was_steady ? QUICK_RECONNECT : MIN(2 * x->pause, longest);
    return x->pause;
}

void on_link(struct world *w, struct event *e)
{
    struct node *n = e->node;
    struct wire *x = net_wire(w, n->id, e->a);
    const bool up = e->c == LINK_UP;
    if (x->number != e->b || (up && x->up)) {
        return;
    }
    x->refused = e->c == LINK_REFUSED;
    if (!up) {
        retry_at(w, w->now + pause_before_redial(w, x), n->id, e->a);
    }
    if (!up && !x->up) {
        if (x->refused && net_wire(w, e->a, n->id)->nonce == 0) {
            channel_gone(n, e->a);
        }
        return;
    }
    x->up = up;
    x->up_since = w->now;
    channel_link(n, e->a, x->up);
}

void on_retry(struct world *w, struct event *e)
{
    struct wire *x = net_wire(w, e->node->id, e->a);
    if (x->number == e->b && !x->up && e->node->channel != NULL) {
        net_connect(e->node, e->a);
    }
}

void on_hangup(struct world *w, struct event *e)
{
    struct wire *x = net_wire(w, e->a, e->node->id);
    if (x->accepted == e->b) {
        x->in_boot = 0;
        x->nonce = 0;
        if (net_wire(w, e->node->id, e->a)->refused) {
            channel_gone(e->node, e->a);
        }
    }
}

static void hang_up(struct node *n, uint64_t id)
{
    struct world *w = n->w;
    struct wire *in = net_wire(w, id, n->id), *out = net_wire(w, n->id, id);
    if (in->in_boot == n->boot && in->up) {
        tell(w, id, n->id, in->accepted, LINK_DOWN);
    }
    in->in_boot = 0;
    in->nonce = 0;
    if (out->up && !out->cut) {
        struct event *e = world_at(w, w->now + travel(out), EV_HANGUP, world_node(w, id));
        e->a = n->id;
        e->b = out->number;
    }
    out->up = out->refused = false;
}

static void time_out(struct node *from, struct node *to)
{
    struct world *w = from->w;
    const vtime at = w->now + keepalive_time(w);
    struct event *e = world_at(w, at, EV_LINK, from);
    e->a = to->id;
    e->b = net_wire(w, from->id, to->id)->number;
    e->c = LINK_DOWN;
    e = world_at(w, at, EV_HANGUP, to);
    e->a = from->id;
    e->b = net_wire(w, from->id, to->id)->accepted;
}

void net_path_dies(struct node *a, struct node *b)
{
    time_out(a, b);
    time_out(b, a);
}

static bool lacks_hello(struct world *w, uint64_t from, uint64_t to)
{
    const struct wire *x = net_wire(w, from, to);
    return x->up && !x->cut && x->nonce == 0;
}

/* TCP loses no HELLO on a connection that lasts. Here that shows only at the sender's next frame, and a replica may
 * send none to a peer that it has not heard. */
void net_reset_stalled(struct world *w)
{
    for (uint64_t from = 1; from <= w->n; from++) {
        for (uint64_t to = 1; to <= w->n; to++) {
            if (lacks_hello(w, from, to)) {
                net_reset(w, from, to);
            }
        }
    }
}

void net_node_gone(struct node *n)
{
    for (uint64_t id = 1; id <= n->w->n; id++) {
        if (id != n->id) {
            hang_up(n, id);
        }
    }
}

/* ---- frames ---------------------------------------------------------------------------------- */

void net_send(struct node *n, uint64_t to, struct packet *p)
{
    p->from = n->id;
    p->to = to;
    p->number = net_wire(n->w, n->id, to)->number;
    carry(n->w, EV_FRAME, p, true);
}

void net_reject(struct node *n, uint64_t from)
{
    struct wire *x = net_wire(n->w, from, n->id);
    tell(n->w, from, n->id, x->accepted, LINK_DOWN);
    x->in_boot = 0;
    x->nonce = 0;
}

void net_reset(struct world *w, uint64_t from, uint64_t to)
{
    if (net_wire(w, from, to)->in_boot != 0) {
        net_reject(world_node(w, to), from);
    }
}

void net_send_datagram(struct node *n, uint64_t to, struct packet *p)
{
    p->from = n->id;
    p->to = to;
    carry(n->w, EV_DATAGRAM, p, false);
}

void net_forget(struct node *n, uint64_t peer)
{
    struct wire *out = net_wire(n->w, n->id, peer);
    hang_up(n, peer);
    out->number++; /* This invalidates any attempt to connect that is under way. */
}

void on_frame(struct world *w, struct event *e)
{
    struct packet *p = e->p;
    struct node *n = e->node;
    struct wire *x = net_wire(w, p->from, n->id);
    e->b = p->len;
    if (x->cut || !node_up(n) || n->channel == NULL) {
        w->count.dropped++;
    } else if (x->accepted != p->number || x->in_boot != n->boot) {
        if (x->accepted < p->number || x->in_boot != n->boot) {
            tell(w, p->from, n->id, p->number, LINK_DOWN); /* It knows no such connection. */
        }
    } else {
        channel_frame(n, p);
    }
    free(p);
    e->p = NULL;
}

/* ---- handover messages
 * ------------------------------------------------------------------------- */

static void capture(struct world *w, const struct packet *p)
{
    uint64_t leader, term;
    if (guarded_parse_handover(p->bytes, p->len, &leader, &term)) {
        oracle_handover(w, leader, term);
    }
    size_t at = w->n_captured++ % (sizeof w->captured / sizeof w->captured[0]);
    free(w->captured[at]);
    w->captured[at] = packet_copy(p);
}

static void collect(struct node *n, uint64_t to, bool hands_over)
{
    uint8_t bytes[1500];
    ssize_t len;
    while (n->handover_fds[to - 1][1] >= 0 &&
           (len = recv(n->handover_fds[to - 1][1], bytes, sizeof bytes, MSG_DONTWAIT)) > 0) {
        struct packet *p = world_calloc(1, sizeof *p + (size_t)len);
        p->from = n->id;
        p->to = to;
        p->len = (size_t)len;
        memcpy(p->bytes, bytes, p->len);
        if (hands_over) {
            n->w->count.handovers++;
            capture(n->w, p);
        }
        carry(n->w, EV_DATAGRAM, p, false);
    }
}

/* The replica sends handover messages with send(2), perhaps from a signal handler. */
void net_collect_handovers(struct node *n)
{
    const struct world *w = n->w;
    if (n->sut == NULL || guarded_handovers(n) == n->handovers_seen) {
        return;
    }
    n->handovers_seen = guarded_handovers(n);
    for (uint64_t id = 1; id <= w->n; id++) {
        collect(n, id, true);
    }
}

void net_collect_keepalives(struct node *n)
{
    for (uint64_t id = 1; id <= n->w->n; id++) {
        collect(n, id, false);
    }
}

int net_handover_fd(struct node *n, uint64_t to)
{
    int *fds = n->handover_fds[to - 1];
    if (fds[0] < 0 && socketpair(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0, fds) != 0) {
        abort();
    }
    return fds[0];
}

void on_notice(struct world *w, struct event *e)
{
    struct packet *p = e->p;
    if (!net_wire(w, p->from, p->to)->cut && node_up(e->node) && e->node->channel != NULL) {
        channel_datagram(e->node, p);
    }
    free(p);
    e->p = NULL;
}

void net_forge(struct world *w, uint64_t to, uint64_t which)
{
    const size_t cap = sizeof w->captured / sizeof w->captured[0];
    size_t n = w->n_captured < cap ? w->n_captured : cap;
    if (n == 0) {
        return;
    }
    struct packet *p = packet_copy(w->captured[which % n]);
    p->to = to;
    w->count.forged++;
    launch(w, EV_DATAGRAM, p, w->now + 100 * US);
}
