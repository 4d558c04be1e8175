/* SPDX-License-Identifier: Apache-2.0 */
/* Whom the host has to attend to: its neighbours, and the groups on the agenda of the next pass. */
#include "raftlog/multiraft/hosting.h"

#include <inttypes.h>
#include <string.h>

void rguard__roster_init(rguard_host *h)
{
    TAILQ_INIT(&h->groups);
    TAILQ_INIT(&h->agenda);
    for (unsigned i = 0; i < NEIGHBOURS; i++) {
        struct neighbour *n = &h->neighbours[i];
        *n = (struct neighbour){.host = h, .place = i, .bit = 1u << i};
        TAILQ_INIT(&n->waiting);
        TAILQ_INIT(&n->leaving);
    }
}

/* ---- neighbours ------------------------------------------------------------------------------ */

struct neighbour *rguard__neighbour(rguard_host *h, uint64_t id)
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
    struct neighbour *n = rguard__neighbour(g->host, id);
    return n != NULL && (g->peers & n->bit) != 0 ? n : NULL;
}

/* While a host is being moved, group by group, they disagree on where it is. An address that
 * answers stays; others are tried in turn. */
static bool tries(const struct neighbour *n, const char *address)
{
    return n->id == 0 ||
           (!n->up && strcmp(n->address, address) != 0 &&
            rguard__now(&n->host->node) - n->addressed_ms >= n->host->opt.election_ms);
}

static int no_place(rguard_host *h, uint64_t id)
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
    struct neighbour *n = rguard__neighbour(g->host, id);
    n = n != NULL ? n : rguard__neighbour(g->host, 0);
    if (n == NULL) {
        return no_place(g->host, id);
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
        rguard__enlist(g);
    }
    return 0;
}

void rguard__peer_fed(struct group *g, struct neighbour *n, bool fed)
{
    n->feeds = n->feeds + fed - ((g->fed & n->bit) != 0);
    g->fed = fed ? g->fed | n->bit : g->fed & ~n->bit;
}

void rguard__peer_drop(struct group *g, struct neighbour *n)
{
    rguard__peer_fed(g, n, false);
    n->groups -= (g->peers & n->bit) != 0;
    g->peers &= ~n->bit;
    g->nonces[n->place] = 0;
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

/* ---- the agenda ------------------------------------------------------------------------------ */

void rguard__pass_soon(rguard_host *h)
{
    if (!h->node.closing) {
        uv_idle_start(&h->idle, h->pass);
    }
}

void rguard__keep_listed(struct group *g)
{
    if (!g->listed) {
        g->listed = true;
        g->host->n_listed++;
        TAILQ_INSERT_TAIL(&g->host->agenda, g, agenda);
    }
}

void rguard__enlist(struct group *g)
{
    rguard__keep_listed(g);
    rguard__pass_soon(g->host);
}

void rguard__unlist(struct group *g)
{
    if (g->listed) {
        g->listed = false;
        g->host->n_listed--;
        TAILQ_REMOVE(&g->host->agenda, g, agenda);
    }
}
