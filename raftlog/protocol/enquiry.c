/* SPDX-License-Identifier: Apache-2.0 */
/* A node that no leader talks to asks around, because its idea of the members may be out of date.
 * Both sides show a card: how long their log is, and the members in it. Who is behind goes by the
 * other one's members (addresses.c).
 *
 * For example, node 3 is down while node 4 is added and becomes the leader. Back again, it refuses
 * the calls of that stranger. After two election timeouts it asks node 1, hears of node 4, and
 * follows it.
 *
 *     the card of a new node says "joins"       a leader adds it; it asks until that is committed
 *     a leader's is "final", and leaves it out  it has been removed; it asks on, as it may be added again
 *
 * Invariant: a card decides only whom a node talks to, and that it does not stand. Who counts for a
 * majority is for the own log to say. */
#include "raftlog/protocol/peers.h"

#include <raftguard/testing.h>

#include <inttypes.h>
#include <string.h>

#define PATIENCE 2u /* election timeouts */

static struct rguard_card own_card(const struct rguard_peers *ps, uint64_t echo)
{
    const raft_index last = rguard__log_last(ps->raft);
    return (struct rguard_card){
        .final = rguard__leads(ps->raft) && rguard__members_committed(ps->libraft),
        .moving = ps->moves.list.n > 0,
        .cluster = ps->node->member.cluster,
        .last_term = rguard__log_term(ps->raft, last),
        .last_index = last,
        .echo = echo,
        .members = *rguard__members(ps->raft)};
}

static void learn(struct rguard_peers *ps, const struct rguard_card *card)
{
    struct rguard_card *newest = &ps->enquiry.newest;
    struct raft_configuration members;
    if (!rguard__is_ahead(card, newest->last_term, newest->last_index) ||
        rguard__conf_copy(&card->members, &members) != 0) {
        return;
    }
    raft_configuration_close(&newest->members);
    *newest = *card;
    newest->members = members;
    ps->enquiry.removed =
        ps->enquiry.removed && rguard__conf_find(&members, ps->node->opt.id) == NULL;
    rguard__reach_members(ps);
}

/* ---- asking ---------------------------------------------------------------------------------- */

static void ask_each(struct rguard_peers *ps, const struct raft_configuration *members,
                     const uint8_t *bytes, size_t len)
{
    for (unsigned i = 0; i < members->n; i++) {
        const struct raft_server *s = &members->servers[i];
        if (s->id != ps->node->opt.id) {
            ps->node->net->enquire(ps->node->channel, rguard__moved(ps, s->id, s->address), bytes,
                                   len);
        }
    }
}

static void ask_around(struct rguard_peers *ps)
{
    const struct rguard_replica_options *o = &ps->node->opt;
    struct raft_server self = {o->id, (char *)(uintptr_t)o->address, RAFT_STANDBY};
    struct rguard_card card = own_card(ps, ps->libraft->leader_heard_ms);
    uint8_t bytes[RGUARD_ENQUIRY_BYTES];
    if (ps->enquiry.joining) {
        card.joins = true;
        card.members = (struct raft_configuration){&self, 1};
    }
    size_t len = rguard__card_write(&card, bytes);
    if (o->join != NULL) {
        ps->node->net->enquire(ps->node->channel, o->join, bytes, len);
    }
    ask_each(ps, &ps->moves.list, bytes, len);
    /* A snapshot may have brought addresses that are older than those of the options, and an empty
     * directory has none. */
    const bool empty = rguard__newest_members(ps)->n == 0;
    for (size_t i = 0; i < o->n_peers; i++) {
        const char *known = rguard__address_of(ps, o->peers[i].id);
        if (o->peers[i].id != o->id && (empty || strcmp(known, o->peers[i].address) != 0)) {
            ps->node->net->enquire(ps->node->channel, o->peers[i].address, bytes, len);
        }
    }
    ask_each(ps, rguard__newest_members(ps), bytes, len);
    if (rguard__newest_members(ps) != rguard__members(ps->raft)) {
        ask_each(ps, rguard__members(ps->raft), bytes, len);
    }
}

/* The first release knows no enquiries, and none of it is left in a cluster that has an id. A node
 * that has lost the id with its directory or its metadata goes by what a peer says. */
static bool is_understood(struct rguard_peers *ps)
{
    const struct rguard_node *node = ps->node;
    const bool forgot = ps->founding.asking || rguard__is_healing(node) || rguard__is_learner(node);
    bool named = node->member.cluster != 0;
    for (unsigned i = 0; i < ps->n_contacts && forgot; i++) {
        named = named || ps->contacts[i].about.cluster != 0;
    }
    return named || node->opt.join != NULL;
}

void rguard__enquiry_tick(struct rguard_peers *ps)
{
    struct rguard_enquiry *e = &ps->enquiry;
    const struct rguard_replica_options *o = &ps->node->opt;
    /* A leader that has moved is heard, but the answers go to its old address. */
    bool stuck =
        rguard__committed(ps->raft) == e->committed && e->committed < ps->libraft->committed;
    bool heard = rguard__leads(ps->raft) || ps->libraft->leader_heard_ms != e->heard_ms;
    bool led = rguard__leads(ps->raft) || (heard && !stuck);
    e->committed = rguard__committed(ps->raft);
    e->heard_ms = ps->libraft->leader_heard_ms;
    e->quiet_ms = led ? 0 : e->quiet_ms + o->heartbeat_ms;
    e->pause_ms -= e->pause_ms < o->heartbeat_ms ? e->pause_ms : o->heartbeat_ms;
    e->removed = e->removed && !heard;
    bool lost = e->quiet_ms >= (uint64_t)PATIENCE * o->election_ms && is_understood(ps);
    if (!(lost || rguard__is_moving(ps) || e->joining) || e->pause_ms > 0 ||
        rguard__is_silent(ps->node)) {
        return;
    }
    if (lost && e->joining && !e->said_waits) {
        e->said_waits = true;
        rguard__say(ps->node, RGUARD_LOG_WARN, "not added yet by way of %s, asking on: %s", o->join,
                    e->newest.cluster == 0 ? "no member of a cluster answers there"
                                           : "the leader's log says why, if there is a leader");
    }
    e->pause_ms = lost ? o->election_ms : 0;
    ask_around(ps);
}

/* ---- being asked ----------------------------------------------------------------------------- */

size_t rguard__enquiry_answer(struct rguard_peers *ps, const struct rguard_card *card,
                              uint8_t *answer)
{
    const struct rguard_card own = own_card(ps, card->echo);
    if (own.cluster == 0) {
        return 0;
    }
    if (card->cluster == own.cluster && !card->joins) {
        learn(ps, card);
    }
    return rguard__card_write(&own, answer);
}

/* ---- the answer ------------------------------------------------------------------------------ */

/* Of a leader, and no other leader has been heard who is later, or since the question. */
static bool is_last_word(const struct rguard_peers *ps, const struct rguard_card *card)
{
    const struct rguard_card own = own_card(ps, ps->libraft->leader_heard_ms);
    return card->final &&
           ((card->echo == own.echo && card->last_term >= ps->libraft->matched_term &&
             !rguard__is_ahead(&own, card->last_term, card->last_index) &&
             !rguard__is_ahead(&ps->enquiry.newest, card->last_term, card->last_index)) ||
            RGUARD_TEST_OFF("last_word"));
}

static void is_listed(struct rguard_peers *ps, const char *address, bool final)
{
    const struct rguard_replica_options *o = &ps->node->opt;
    if (strcmp(address, o->address) == 0) {
        ps->enquiry.joining = ps->enquiry.joining && !final;
    } else if (!ps->enquiry.said_elsewhere && (final || ps->enquiry.joining)) {
        ps->enquiry.said_elsewhere = true;
        rguard__say(ps->node, RGUARD_LOG_ERROR,
                    "the cluster has member %" PRIu64
                    " at %s, not at %s: start it there, or move it; a new node needs another id",
                    o->id, address, o->address);
    }
}

bool rguard__enquiry_hear(struct rguard_peers *ps, uint64_t from, const struct rguard_card *card)
{
    struct rguard_enquiry *e = &ps->enquiry;
    const uint64_t cluster =
        ps->node->member.cluster != 0 ? ps->node->member.cluster : e->newest.cluster;
    if (cluster != 0 && card->cluster != cluster) {
        if (!e->said_foreign) {
            rguard__say(ps->node, RGUARD_LOG_ERROR,
                        "node %" PRIu64 " answers for another cluster, %016" PRIx64
                        ", not %016" PRIx64,
                        from, card->cluster, cluster);
        }
        e->said_foreign = true;
        return false;
    }
    learn(ps, card);
    rguard__moves_hear(ps, card);
    const char *address = rguard__conf_address(&card->members, ps->node->opt.id);
    if (address != NULL && !card->moving) {
        is_listed(ps, address, card->final);
    }
    if (address != NULL || e->joining || e->removed || ps->node->member.cluster == 0 ||
        !is_last_word(ps, card)) {
        return false;
    }
    e->removed = true;
    rguard__say(ps->node, RGUARD_LOG_WARN,
                "removed from the cluster, says leader %" PRIu64 "; the data stays in %s", from,
                ps->node->opt.dir);
    return true;
}
