/* SPDX-License-Identifier: Apache-2.0 */
/* Whom the channel talks to, and at which address.
 *
 * The cluster's log is the truth. As a rule that is the own log; a node that is behind goes by the
 * members that a longer one has (enquiry.c), until its own has come as far. The options count for
 * whoever is in neither. An operator's list of new addresses goes before all of them (moves.c). */
#include "raftlog/protocol/peers.h"

#include <raftguard/testing.h>

#include <string.h>

bool rguard__is_ahead(const struct rguard_card *card, uint64_t term, uint64_t index)
{
    return card->last_term != term ? card->last_term > term : card->last_index > index;
}

static bool is_behind(const struct rguard_peers *ps)
{
    const raft_index last = rguard__log_last(ps->raft);
    return rguard__is_ahead(&ps->enquiry.newest, rguard__log_term(ps->raft, last), last) &&
           !RGUARD_TEST_OFF("hearsay");
}

const struct raft_configuration *rguard__newest_members(const struct rguard_peers *ps)
{
    return is_behind(ps) ? &ps->enquiry.newest.members : rguard__members(ps->raft);
}

const char *rguard__address_of(const struct rguard_peers *ps, uint64_t id)
{
    const struct rguard_replica_options *o = &ps->node->opt;
    const char *address = rguard__conf_address(rguard__newest_members(ps), id);
    if (address == NULL) {
        address = rguard__conf_address(rguard__members(ps->raft), id);
    }
    /* A leader that has removed itself leads until that is committed. */
    for (unsigned i = 0; address == NULL && i < ps->n_reached; i++) {
        address = ps->reached[i].id == id ? ps->reached[i].address : NULL;
    }
    for (size_t i = 0; address == NULL && i < o->n_peers; i++) {
        address = o->peers[i].id == id ? o->peers[i].address : NULL;
    }
    return rguard__moved(ps, id, address);
}

static void remember(struct rguard_peers *ps, uint64_t id, const char *address)
{
    unsigned i = 0;
    while (i < ps->n_reached && ps->reached[i].id != id) {
        i++;
    }
    if (i < RGUARD_CHANNEL_MAX_PEERS && strlen(address) < RGUARD_MAX_ADDRESS) {
        ps->n_reached += i == ps->n_reached;
        ps->reached[i].id = id;
        strcpy(ps->reached[i].address, address);
    }
}

void rguard__reach(struct rguard_peers *ps, uint64_t id)
{
    const char *address = rguard__address_of(ps, id);
    if (address == NULL || id == ps->node->opt.id) {
        return;
    }
    ps->node->net->peer(ps->node->channel, id, address);
    if (rguard__conf_find(rguard__newest_members(ps), id) != NULL) {
        remember(ps, id, address);
    }
}

/* Also those that this node has nothing to say to: a candidate is heard only by who knows it. */
void rguard__reach_members(struct rguard_peers *ps)
{
    const struct raft_configuration *members = rguard__newest_members(ps);
    const char *own = rguard__conf_address(members, ps->node->opt.id);
    if (ps->enquiry.joining && (own == NULL || strcmp(own, ps->node->opt.address) != 0)) {
        return; /* it would be refused, or take the connections of the member that has this id */
    }
    for (unsigned i = 0; i < members->n && !ps->enquiry.removed; i++) {
        rguard__reach(ps, members->servers[i].id);
    }
}

int rguard__connect(struct rguard_peers *ps)
{
    const struct rguard_node *node = ps->node;
    /* Those whom the last configuration has left out may lead all the same: it need not be
     * committed. */
    for (size_t i = 0; i < node->opt.n_peers; i++) {
        rguard__reach(ps, node->opt.peers[i].id);
    }
    rguard__reach_members(ps);
    int rv = 0;
    if (!ps->watching && !rguard__is_healing(node)) {
        ps->watching = true;
        rv = node->net->watch(node->channel, rguard_wal_fd(node->wal));
    }
    if (rv != 0 || ps->connected) {
        return rv;
    }
    ps->connected = true;
    return node->net->start(node->channel);
}

/* Who is not among the members is needed no more. Without an id there are no enquiries to find it
 * again. */
static bool members_are_final(const struct rguard_peers *ps)
{
    const struct raft *r = ps->raft;
    bool level = rguard__conf_find(rguard__members(r), rguard__followed(r)) != NULL &&
                 ps->enquiry.quiet_ms == 0 && rguard__committed(r) >= ps->libraft->committed;
    return ps->node->member.cluster != 0 && (rguard__leads(r) || level) && !is_behind(ps) &&
           rguard__members_committed(ps->libraft);
}

void rguard__addresses_tick(struct rguard_peers *ps)
{
    for (unsigned i = ps->n_reached; i-- > 0;) {
        const uint64_t id = ps->reached[i].id;
        bool left =
            rguard__conf_find(rguard__members(ps->raft), id) == NULL && members_are_final(ps);
        if (left || ps->enquiry.removed) {
            ps->node->net->forget(ps->node->channel, id);
            ps->reached[i] = ps->reached[--ps->n_reached];
        }
    }
    rguard__reach_members(ps);
}
