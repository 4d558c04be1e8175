/* SPDX-License-Identifier: Apache-2.0 */
/* Who the members are and where to reach them, for a node whose own log may be out of date.
 *
 * The cluster's log decides. Usually this node's own log says the same. A node that is behind uses
 * the members of a more recent log that a membership query has shown it, until its own log has
 * caught up. The options supply the address of a node that is in neither. An operator's list of new
 * addresses overrides all of these.
 *
 * Invariant: a membership query decides only whom a node talks to, and that a removed node does not
 * campaign. Only the node's own log says who counts for a majority.
 *
 * A query and its reply have the same little-endian format, which later releases may extend:
 *
 *     flags u32 (1 joins, 2 final, 4 moving), length of members u32,
 *     cluster, last_term, last_index, echo u64, members (rguard__conf_encode)
 *
 * From 0.10 on, a query goes on with {callee u64} (callee.h). */
#include "guard/support/testing.h"
#include "raftlog/protocol/callee.h"
#include "raftlog/protocol/protocol.h"
#include "wal/disk/data_dir.h"

#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#define HEAD_BYTES 40u

enum { JOINS = 1, FINAL = 2, MOVING = 4 };

size_t rguard__membership_encode(const struct rguard_membership_msg *msg, uint8_t *bytes)
{
    const size_t len = rguard__conf_size(&msg->members);
    if (HEAD_BYTES + len > RGUARD_QUERY_BYTES) {
        return 0;
    }
    uint8_t *p = rguard__put32(
        bytes, (uint32_t)(msg->joins * JOINS | msg->final * FINAL | msg->moving * MOVING));
    p = rguard__put32(p, (uint32_t)len);
    p = rguard__put64(p, msg->cluster);
    p = rguard__put64(p, msg->last_term);
    p = rguard__put64(p, msg->last_index);
    rguard__conf_encode(rguard__put64(p, msg->echo), &msg->members);
    return HEAD_BYTES + len;
}

int rguard__membership_decode(const uint8_t *bytes, size_t len, struct rguard_membership_msg *msg)
{
    if (len < HEAD_BYTES || rguard__get32(bytes + 4) > len - HEAD_BYTES) {
        return RGUARD_EPROTO;
    }
    *msg = (struct rguard_membership_msg){.joins = (rguard__get32(bytes) & JOINS) != 0,
                                          .final = (rguard__get32(bytes) & FINAL) != 0,
                                          .moving = (rguard__get32(bytes) & MOVING) != 0,
                                          .cluster = rguard__get64(bytes + 8),
                                          .last_term = rguard__get64(bytes + 16),
                                          .last_index = rguard__get64(bytes + 24),
                                          .echo = rguard__get64(bytes + 32)};
    return rguard__conf_decode(bytes + HEAD_BYTES, rguard__get32(bytes + 4), &msg->members);
}

/* ==== an operator's list of new addresses ===================================================== */

/* The addresses have changed while the cluster was down, and rguard-recover has put a list of the
 * new ones into each directory.
 *
 *     while the list applies   it overrides every configuration: in the log, a snapshot or a reply
 *     a leader                 puts the whole list into one entry, so members may swap addresses
 *     the other members        send queries until a reply shows that entry, and then use the reply
 *     the file                 is deleted when the node's own log has caught up
 *
 * So a member that returns late does not override later changes of address with its old list. It
 * may be elected before it has had a reply, so a leader first waits for the replies of a majority.
 *
 * Invariant: the list says where members are, never who they are. */

int rguard__moves_load(struct rguard_peers *ps, char *errmsg, size_t cap)
{
    void *bytes;
    size_t len;
    int rv = rguard__disk_read_file(ps->node->disk, RGUARD_FILE_ADDRESSES, RGUARD_MAX_CONF_BYTES,
                                    &bytes, &len);
    if (rv == 0) {
        rv = rguard__conf_decode(bytes, len, &ps->moves.list);
        free(bytes);
    }
    if (rv == 0 || rv == -ENOENT) {
        return 0;
    }
    return rguard__fail(errmsg, cap, rv,
                        "%s/" RGUARD_FILE_ADDRESSES ": %s; run rguard-recover --addresses again",
                        ps->node->opt.dir, rguard_strerror(rv));
}

bool rguard__is_moving(const struct rguard_peers *ps)
{
    return ps->moves.list.n > 0 && ps->moves.done_by == 0;
}

const char *rguard__moved(const struct rguard_peers *ps, uint64_t id, const char *address)
{
    const char *listed = rguard__is_moving(ps) ? rguard__conf_address(&ps->moves.list, id) : NULL;
    return listed != NULL ? listed : address;
}

/* Tells whether the list applies, and has an address that differs from the one in the log. */
static bool differs_from_log(const struct rguard_peers *ps)
{
    const struct raft_configuration *members = rguard__members(ps->raft);
    for (unsigned i = 0; i < members->n && rguard__is_moving(ps); i++) {
        const struct raft_server *s = &members->servers[i];
        if (strcmp(rguard__moved(ps, s->id, s->address), s->address) != 0) {
            return true;
        }
    }
    return false;
}

bool rguard__moves_due(const struct rguard_peers *ps)
{
    if (!differs_from_log(ps)) {
        return false;
    }
    const struct raft_configuration *members = rguard__members(ps->raft);
    unsigned n = 0;
    for (unsigned i = 0; i < members->n; i++) {
        const struct raft_server *s = &members->servers[i];
        const struct rguard_peer_state *c = rguard__peer_find(ps, s->id);
        const bool replied = c != NULL && c->replied_term == rguard__term(ps->raft);
        n += s->role == RAFT_VOTER && (s->id == ps->node->opt.id || replied);
    }
    return rguard__is_majority(members, n);
}

bool rguard__moves_await_replies(const struct rguard_peers *ps)
{
    return rguard__leads(ps->raft) && differs_from_log(ps) && !rguard__moves_due(ps);
}

void rguard__moves_on_reply(struct rguard_peers *ps, uint64_t from,
                            const struct rguard_membership_msg *msg)
{
    struct rguard_peer_state *c = rguard__peer_record(ps, from);
    if (c != NULL) {
        c->replied_term = rguard__term(ps->raft);
    }
    const char *own = rguard__conf_address(&msg->members, ps->node->opt.id);
    bool knows = msg->final || (own != NULL && strcmp(own, ps->node->opt.address) == 0);
    if (rguard__is_moving(ps) && !msg->moving && knows) {
        ps->moves.done_by = msg->last_index;
    }
}

/* Tells whether this leader has been moved again since its list was written. A majority reaches it
 * at the address in its log, so they no longer use a list that names another one. */
static bool has_moved_since(const struct rguard_peers *ps)
{
    const struct rguard_replica_options *o = &ps->node->opt;
    const char *logged = rguard__conf_address(rguard__members(ps->raft), o->id);
    return logged != NULL && strcmp(logged, o->address) == 0 &&
           strcmp(rguard__moved(ps, o->id, logged), logged) != 0 &&
           !rguard__conf_lone(rguard__members(ps->raft), o->id);
}

/* Tells whether this node's own log has the new addresses, committed. */
static bool is_in_the_log(const struct rguard_peers *ps)
{
    const uint64_t index = ps->moves.done_by;
    if (rguard__leads(ps->raft)) {
        return rguard__members_committed(ps->libraft) &&
               (!differs_from_log(ps) || has_moved_since(ps));
    }
    return index != 0 && rguard__applied(ps->raft) >= index && rguard__stored(ps->raft) >= index;
}

void rguard__moves_tick(struct rguard_peers *ps)
{
    struct rguard_disk *d = ps->node->disk;
    if (ps->moves.list.n == 0 || !rguard__may(ps->node, RGUARD_MAY_BEGIN) || !is_in_the_log(ps)) {
        return;
    }
    int rv = d->ops->unlink(d, RGUARD_FILE_ADDRESSES);
    if (rv == 0) {
        rv = d->ops->sync_dir(d);
    }
    rguard__say(ps->node, rv == 0 ? RGUARD_LOG_INFO : RGUARD_LOG_WARN,
                "the log has the addresses again; removing their list: %s", rguard_strerror(rv));
    raft_configuration_close(&ps->moves.list);
    raft_configuration_init(&ps->moves.list);
}

/* ==== whom the channel connects to ============================================================ */

static struct rguard_log_end end_of(const struct rguard_membership_msg *msg)
{
    return (struct rguard_log_end){msg->last_term, msg->last_index};
}

/* Tells whether some peer has shown a log that is more up to date than this node's. */
static bool is_behind(const struct rguard_peers *ps)
{
    const raft_index last = rguard__log_last(ps->raft);
    const struct rguard_log_end own = {rguard__log_term(ps->raft, last), last};
    return !rguard__log_reaches(own, ps->query.newest.end);
}

const struct raft_configuration *rguard__newest_members(const struct rguard_peers *ps)
{
    return is_behind(ps) ? &ps->query.newest.members : rguard__members(ps->raft);
}

const char *rguard__address_of(const struct rguard_peers *ps, uint64_t id)
{
    const struct rguard_replica_options *o = &ps->node->opt;
    const char *address = rguard__conf_address(rguard__newest_members(ps), id);
    if (address == NULL) {
        address = rguard__conf_address(rguard__members(ps->raft), id);
    }
    /* A former member's address is still needed: a leader that has removed itself leads until that
     * change is committed. */
    const struct rguard_peer_state *c = address == NULL ? rguard__peer_find(ps, id) : NULL;
    if (c != NULL && c->address[0] != 0) {
        address = c->address;
    }
    for (size_t i = 0; address == NULL && i < o->n_peers; i++) {
        address = o->peers[i].id == id ? o->peers[i].address : NULL;
    }
    return rguard__moved(ps, id, address);
}

void rguard__reach(struct rguard_peers *ps, uint64_t id)
{
    const char *address = rguard__address_of(ps, id);
    if (address == NULL || id == ps->node->opt.id) {
        return;
    }
    ps->node->net->peer(ps->node->channel, id, address);
    /* A member's address is kept, so that the member is disconnected once it has left. A group does
     * so for all of options.peers, because its host reports each peer that it cannot reach. A lone
     * replica stays in touch with those, so that an empty one learns that it has to be added. */
    const bool is_kept =
        ps->node->opt.host != NULL || rguard__conf_find(rguard__newest_members(ps), id) != NULL;
    struct rguard_peer_state *c = is_kept ? rguard__peer_record(ps, id) : NULL;
    if (c != NULL && address != c->address && strlen(address) < sizeof c->address) {
        strcpy(c->address, address);
    }
}

/* Gives the channel the address of every member, even one that this node has nothing to send to,
 * because the channel accepts a candidate's messages only from a known peer. */
static void reach_members(struct rguard_peers *ps)
{
    const struct raft_configuration *members = rguard__newest_members(ps);
    const char *own = rguard__conf_address(members, ps->node->opt.id);
    if (ps->query.joining && (own == NULL || strcmp(own, ps->node->opt.address) != 0)) {
        /* The members would refuse this node, or mistake it for the member that has its id. */
        return;
    }
    for (unsigned i = 0; i < members->n && !ps->query.removed; i++) {
        rguard__reach(ps, members->servers[i].id);
    }
}

int rguard__connect(struct rguard_peers *ps)
{
    const struct rguard_node *node = ps->node;
    /* A configured peer that the latest configuration leaves out may still be the leader, because
     * that configuration need not be committed. */
    for (size_t i = 0; i < node->opt.n_peers; i++) {
        rguard__reach(ps, node->opt.peers[i].id);
    }
    reach_members(ps);
    int rv = 0;
    if (!ps->watching && !rguard__is_repairing(node)) {
        ps->watching = true;
        rv = node->net->watch(node->channel, rguard_wal_fd(node->wal));
    }
    if (rv != 0 || ps->connected) {
        return rv;
    }
    ps->connected = true;
    return node->net->start(node->channel);
}

/* Tells whether this node's configuration is committed and current, so that it may disconnect from
 * every other node. That needs a cluster id, without which no query could find a node again. */
static bool members_are_final(const struct rguard_peers *ps)
{
    const struct raft *r = ps->raft;
    bool level = rguard__conf_find(rguard__members(r), rguard__followed(r)) != NULL &&
                 ps->query.quiet_ms == 0 && rguard__committed(r) >= ps->libraft->committed;
    return ps->node->member.cluster != 0 && (rguard__leads(r) || level) && !is_behind(ps) &&
           rguard__members_committed(ps->libraft);
}

void rguard__addresses_tick(struct rguard_peers *ps)
{
    FOR_EACH_PEER (c, ps) {
        bool left =
            rguard__conf_find(rguard__members(ps->raft), c->peer) == NULL && members_are_final(ps);
        if (c->address[0] != 0 && (left || ps->query.removed)) {
            ps->node->net->forget(ps->node->channel, c->peer);
            c->address[0] = 0;
        }
    }
    reach_members(ps);
}

/* ==== membership queries ====================================================================== */

/* A node that hears no leader queries the others, because its idea of the members may be out of
 * date. Query and reply both show how long the sender's log is, and the members in it. The side
 * that is behind uses the other side's members.
 *
 * For example, node 3 is down while node 4 is added and becomes the leader. When node 3 is back, it
 * refuses the connections of node 4, which it does not know. After two election timeouts it queries
 * node 1, learns of node 4, and follows it.
 *
 * If all the members that node 3 knows have been replaced meanwhile, nobody answers it. So a leader
 * queries each member that is not connected to it. Node 3 learns of the leader from that query,
 * because it has proved the key, and has the cluster's id.
 *
 * A new node sets "joins" in its query. A leader then adds it, and the node keeps asking until that
 * is committed. A node that a leader's "final" reply leaves out has been removed. It keeps asking
 * too, because it may be added again. */

/* A node sends queries after this many election timeouts without a leader. */
#define WAIT_TIMEOUTS 2u

/* Describes this node's log and members. The result borrows libraft's configuration. */
static struct rguard_membership_msg own_view(const struct rguard_peers *ps, uint64_t echo)
{
    const raft_index last = rguard__log_last(ps->raft);
    return (struct rguard_membership_msg){
        .final = rguard__leads(ps->raft) && rguard__members_committed(ps->libraft),
        .moving = ps->moves.list.n > 0,
        .cluster = ps->node->member.cluster,
        .last_term = rguard__log_term(ps->raft, last),
        .last_index = last,
        .echo = echo,
        .members = *rguard__members(ps->raft)};
}

/* Keeps the members in @msg if it shows the most recent log so far, and connects to them. */
static void learn(struct rguard_peers *ps, const struct rguard_membership_msg *msg)
{
    struct rguard_shown_log *newest = &ps->query.newest;
    struct raft_configuration members;
    if (rguard__log_reaches(newest->end, end_of(msg)) ||
        rguard__conf_copy(&msg->members, &members) != 0) {
        return;
    }
    raft_configuration_close(&newest->members);
    *newest = (struct rguard_shown_log){end_of(msg), members, msg->cluster};
    ps->query.removed = ps->query.removed && rguard__conf_find(&members, ps->node->opt.id) == NULL;
    reach_members(ps);
}

/* ---- asking ---------------------------------------------------------------------------------- */

/* Sends the query @msg to @address, for the node that @callee names. */
static void ask(struct rguard_peers *ps, const struct rguard_membership_msg *msg,
                const char *address, uint64_t callee)
{
    uint8_t bytes[RGUARD_QUERY_BYTES];
    static_assert(HEAD_BYTES + RGUARD_MAX_CONF_BYTES + sizeof callee <= sizeof bytes);
    const size_t len = rguard__membership_encode(msg, bytes);
    if (len == 0 || len + sizeof callee > sizeof bytes) {
        return; /* Only a log from another program can have that many members. */
    }
    rguard__put64(bytes + len, callee);
    ps->node->net->query(ps->node->channel, address, bytes, len + sizeof callee);
}

/* Sends the query @msg to the member at @address, and to nobody else who may listen there. */
static void ask_member(struct rguard_peers *ps, const struct rguard_membership_msg *msg,
                       const char *address)
{
    ask(ps, msg, address, rguard__callee(ps, address));
}

static void ask_each(struct rguard_peers *ps, const struct raft_configuration *members,
                     const struct rguard_membership_msg *msg)
{
    for (unsigned i = 0; i < members->n; i++) {
        const struct raft_server *s = &members->servers[i];
        if (s->id != ps->node->opt.id) {
            ask_member(ps, msg, rguard__moved(ps, s->id, s->address));
        }
    }
}

/* Sends a membership query to every address at which a member may be listening. */
static void ask_around(struct rguard_peers *ps)
{
    const struct rguard_replica_options *o = &ps->node->opt;
    struct raft_server self = {o->id, (char *)(uintptr_t)o->address, RAFT_STANDBY};
    struct rguard_membership_msg msg = own_view(ps, ps->libraft->leader_heard_ms);
    if (ps->query.joining) {
        msg.joins = true;
        msg.members = (struct raft_configuration){&self, 1};
    }
    if (o->join != NULL) {
        ask(ps, &msg, o->join, RGUARD_ANY_CALLEE);
    }
    ask_each(ps, &ps->moves.list, &msg);
    /* The addresses in the options are tried too. A snapshot may have brought older ones, and an
     * empty directory has none. */
    const bool empty = rguard__newest_members(ps)->n == 0;
    for (size_t i = 0; i < o->n_peers; i++) {
        const char *known = rguard__address_of(ps, o->peers[i].id);
        if (o->peers[i].id != o->id && (empty || strcmp(known, o->peers[i].address) != 0)) {
            ask_member(ps, &msg, o->peers[i].address);
        }
    }
    ask_each(ps, rguard__newest_members(ps), &msg);
    if (rguard__newest_members(ps) != rguard__members(ps->raft)) {
        ask_each(ps, rguard__members(ps->raft), &msg);
    }
}

/* Shows this leader's members to those of them that are not connected to it. */
static void ask_absent_members(struct rguard_peers *ps)
{
    const struct rguard_node *node = ps->node;
    const struct rguard_membership_msg msg = own_view(ps, ps->libraft->leader_heard_ms);
    for (unsigned i = 0; i < msg.members.n; i++) {
        const struct raft_server *s = &msg.members.servers[i];
        if (s->id != node->opt.id && rguard__nonce_of(node, s->id) == 0) {
            ask_member(ps, &msg, s->address);
        }
    }
}

/* Tells whether somebody runs in the place of member @id, and does not take part. */
static bool is_in_doubt(const struct rguard_peers *ps, uint64_t id)
{
    const struct rguard_node *node = ps->node;
    if (rguard__nonce_of(node, id) != 0) {
        return rguard__peer_status(ps, id) == RGUARD_PEER_REFUSED;
    }
    return (node->net->accepts != NULL && node->net->accepts(node->channel, id)) ||
           (node->net->has_host != NULL && node->net->has_host(node->channel, id));
}

/* Queries the members that are in doubt. So a successor (replaced.h) is found before the next election, and a
 * member that calls an old address (callee.h) learns the new one. */
static void ask_members_in_doubt(struct rguard_peers *ps)
{
    const struct rguard_node *node = ps->node;
    const struct raft_configuration *members = rguard__newest_members(ps);
    for (unsigned i = 0; i < members->n && node->member.cluster != 0; i++) {
        const uint64_t id = members->servers[i].id;
        struct rguard_peer_state *c = rguard__peer_find(ps, id);
        if (c != NULL && is_in_doubt(ps, id) &&
            !rguard__timeout_runs(&c->asked_who, rguard__now(node))) {
            const struct rguard_membership_msg msg = own_view(ps, ps->libraft->leader_heard_ms);
            rguard__timeout_start(&c->asked_who, rguard__now(node),
                                  (uint64_t)WAIT_TIMEOUTS * node->opt.election_ms);
            ask_member(ps, &msg, rguard__address_of(ps, id));
        }
    }
}

/* Tells whether there is a cluster to ask about, which is so once it has an id.
 * A node that has lost the id with its directory or
 * its metadata goes by the ids in its peers' handshakes. */
static bool has_cluster_to_ask(struct rguard_peers *ps)
{
    const struct rguard_node *node = ps->node;
    const bool forgot =
        rguard__is_asking(ps->node) || rguard__is_repairing(node) || rguard__is_recovering(node);
    bool named = node->member.cluster != 0;
    FOR_EACH_PEER (c, ps) {
        named = named || (forgot && c->handshake.cluster != 0);
    }
    return named || node->opt.join != NULL;
}

void rguard__membership_query_tick(struct rguard_peers *ps)
{
    struct rguard_membership_query *e = &ps->query;
    const struct rguard_replica_options *o = &ps->node->opt;
    /* A leader whose address has changed is still heard, but the responses go to its old address.
     * That shows as a commit index that lags behind the leader's. */
    bool stuck =
        rguard__committed(ps->raft) == e->committed && e->committed < ps->libraft->committed;
    bool heard = rguard__leads(ps->raft) || ps->libraft->leader_heard_ms != e->heard_ms;
    bool led = rguard__leads(ps->raft) || (heard && !stuck);
    e->committed = rguard__committed(ps->raft);
    e->heard_ms = ps->libraft->leader_heard_ms;
    e->quiet_ms = led ? 0 : e->quiet_ms + o->heartbeat_ms;
    e->pause_ms -= e->pause_ms < o->heartbeat_ms ? e->pause_ms : o->heartbeat_ms;
    e->removed = e->removed && !heard;
    bool lost = e->quiet_ms >= (uint64_t)WAIT_TIMEOUTS * o->election_ms && has_cluster_to_ask(ps);
    /* A replaced member takes no reply. */
    if (!rguard__may(ps->node, RGUARD_MAY_GREET) || rguard__is_replaced(ps->node)) {
        return;
    }
    ask_members_in_doubt(ps);
    if (e->pause_ms > 0) {
        return;
    }
    if (!(lost || rguard__is_moving(ps) || e->joining)) {
        if (rguard__leads(ps->raft) && ps->node->member.cluster != 0) {
            e->pause_ms = (uint64_t)WAIT_TIMEOUTS * o->election_ms;
            ask_absent_members(ps);
        }
        return;
    }
    if (lost && e->joining) {
        rguard__say_once(ps->node, &e->said_waits, 1, RGUARD_LOG_WARN,
                         "not added yet by way of %s, asking on: %s", o->join,
                         e->newest.cluster == 0
                             ? "no member of a cluster answers there"
                             : "the leader's log says why, if there is a leader");
    }
    e->pause_ms = lost ? o->election_ms : 0;
    ask_around(ps);
}

void rguard__joining_decided(struct rguard_peers *ps, bool joins)
{
    ps->query.joining = joins;
}

void rguard__members_recalled(struct rguard_peers *ps)
{
    ps->query.newest.end.index = 1;
}

/* ---- being asked ----------------------------------------------------------------------------- */

bool rguard__query_means_us(const struct rguard_peers *ps, const uint8_t *bytes, size_t len)
{
    const size_t at = len >= HEAD_BYTES ? HEAD_BYTES + (size_t)rguard__get32(bytes + 4) : len;
    return len < at + sizeof(uint64_t) || rguard__is_callee(ps, rguard__get64(bytes + at));
}

/* Learns the members from a query, if its sender has this cluster's id. */
static void learn_from_query(struct rguard_peers *ps, const struct rguard_membership_msg *msg)
{
    if (msg->cluster != 0 && msg->cluster == ps->node->member.cluster && !msg->joins) {
        learn(ps, msg);
    }
}

void rguard__membership_learn(struct rguard_peers *ps, const uint8_t *bytes, size_t len)
{
    struct rguard_membership_msg msg;
    if (rguard__membership_decode(bytes, len, &msg) == 0) {
        learn_from_query(ps, &msg);
        raft_configuration_close(&msg.members);
    }
}

size_t rguard__membership_query_answer(struct rguard_peers *ps,
                                       const struct rguard_membership_msg *msg, uint8_t *answer)
{
    const struct rguard_membership_msg own = own_view(ps, msg->echo);
    if (own.cluster == 0) {
        return 0;
    }
    learn_from_query(ps, msg);
    return rguard__membership_encode(&own, answer);
}

/* ---- the answer ------------------------------------------------------------------------------ */

/* Tells whether a reply is authoritative enough to prove a removal. It must come from a leader with
 * no membership change under way, no leader may have been heard since the query, and no later
 * leader or log may be known. */
static bool proves_removal(const struct rguard_peers *ps, const struct rguard_membership_msg *msg)
{
    const struct rguard_membership_msg own = own_view(ps, ps->libraft->leader_heard_ms);
    return msg->final && msg->echo == own.echo && msg->last_term >= ps->libraft->matched_term &&
           rguard__log_reaches(end_of(msg), end_of(&own)) &&
           rguard__log_reaches(end_of(msg), ps->query.newest.end);
}

/* Handles a reply that lists this node's id at @address. If the reply is @final (from a leader with
 * no membership change under way), this node has joined. In either case an address other than this
 * node's own is logged as an error. */
static void is_listed(struct rguard_peers *ps, const char *address, bool final)
{
    const struct rguard_replica_options *o = &ps->node->opt;
    if (strcmp(address, o->address) == 0) {
        ps->query.joining = ps->query.joining && !final;
    } else if (final || ps->query.joining) {
        rguard__say_once(
            ps->node, &ps->query.said_elsewhere, 1, RGUARD_LOG_ERROR,
            "the cluster has member %" PRIu64
            " at %s, not at %s: start it there, or move it; a new node needs another id",
            o->id, address, o->address);
    }
}

/* Notes whether the reply of @leader leaves out this node while it is empty. Such a node would wait
 * for ever, because no leader calls it, so the way out is logged. */
static void note_if_unlisted(struct rguard_peers *ps, uint64_t leader, bool listed)
{
    const struct rguard_replica_options *o = &ps->node->opt;
    const bool unlisted = !listed && rguard__is_asking(ps->node) && !ps->query.joining;
    if (unlisted && !ps->query.unlisted) {
        rguard__say(ps->node, RGUARD_LOG_WARN,
                    "node %" PRIu64
                    " leads a cluster of which this node is no member: add it "
                    "there as member %" PRIu64
                    " at %s, or start it with the address of that "
                    "node to join",
                    leader, o->id, o->address);
    }
    ps->query.unlisted = unlisted;
}

bool rguard__membership_on_reply(struct rguard_peers *ps, uint64_t from,
                                 const struct rguard_membership_msg *msg)
{
    struct rguard_membership_query *e = &ps->query;
    const uint64_t cluster =
        ps->node->member.cluster != 0 ? ps->node->member.cluster : e->newest.cluster;
    if (cluster != 0 && msg->cluster != cluster) {
        rguard__say_once(ps->node, &e->said_foreign, 1, RGUARD_LOG_ERROR,
                         "node %" PRIu64 " answers for another cluster, %016" PRIx64
                         ", not %016" PRIx64,
                         from, msg->cluster, cluster);
        return false;
    }
    learn(ps, msg);
    rguard__moves_on_reply(ps, from, msg);
    const char *address = rguard__conf_address(&msg->members, ps->node->opt.id);
    if (address != NULL && !msg->moving) {
        is_listed(ps, address, msg->final);
    }
    if (msg->final || address != NULL) {
        note_if_unlisted(ps, from, address != NULL);
    }
    if (address != NULL || e->joining || e->removed || ps->node->member.cluster == 0 ||
        !proves_removal(ps, msg)) {
        return false;
    }
    RGUARD_TEST_ASSERT(msg->final && msg->cluster == ps->node->member.cluster);
    e->removed = true;
    rguard__say(ps->node, RGUARD_LOG_WARN,
                "removed from the cluster, says leader %" PRIu64 "; the data stays in %s", from,
                ps->node->opt.dir);
    return true;
}
