/* SPDX-License-Identifier: Apache-2.0 */
/* What nodes know of each other before libraft hears of them.
 *
 * Invariant: no message of libraft's, and no digest, is taken from a node that may be of another
 * cluster.
 *
 * A node introduces itself in the first frame behind its HELLO, and again when something has
 * changed, until the other one has said that it knows: what it can do, its cluster, which entries
 * it has. The first release passes over that frame without a word (it is a question about a digest,
 * but longer), and never sends one. It is known by its boot nonce, which is odd; ours are even.
 *
 *     both have an id                         the same: one cluster; else refused, on both sides
 *     the other one is of the first release   as it is; refused once this node has an id
 *     only this node has one                  the other one has to take it, or to become a learner, first
 *     only the other one has one
 *         our log has that id                 it is taken: every member has it in its log before it counts
 *         our log has the founding entry      the same cluster if the id begins with our token, or the other one
 *                                             was as empty when they met; else this node may have lost
 *                                             everything: a learner
 *         our log names another one           a cluster that was only being founded here: records are compared
 *         our token, and nothing committed    likewise
 *         else                                refused
 *     neither has one
 *         one has at most the founding entry  nothing to compare, nothing to lose
 *         else                                records are compared
 *
 * Records are compared by a digest over a range of them, without their data; where two differ, by
 * halves, until the first one that does is known. One index and term with two contents: refused,
 * and so is a fork, where terms differ, in what both know to be committed. Any other fork is Raft's
 * affair; if the other one has an id, this node gives way as a learner, who takes the id of the
 * leader that it follows. The founding entry is left out: members of the first release may have
 * written it in another order.
 *
 *     introduction {serial u32, flags u32, can, cluster, returning, named, committed, last, heard u64}; may grow
 *     records?     {from, to u64}
 *     records      {from, to, digest, term of the last u64}; to < from: it has none of these */
#include "raftlog/protocol/peers.h"

#include <raftguard/testing.h>

#define ABOUT_BYTES 64u
#define MAX_RANGE   0x10000u /* records in one question */
#define TOO_OLD     UINT64_MAX

enum {
    ABOUT_ASKS = 1,    /* and wants to hear of you */
    ABOUT_FRESH = 2,   /* has nothing, and has promised nothing */
    ABOUT_FOUNDER = 4, /* has founded a cluster since it was started */
    ABOUT_STOPPED = 8  /* for its engine's undeclared writes: the last that it says */
};

/* As far as this node knows: after a start that is what its snapshot covers. */
static uint64_t committed(const struct rguard_peers *ps)
{
    uint64_t dropped = rguard__log_begins(ps->node) - 1;
    return rguard__committed(ps->raft) > dropped ? rguard__committed(ps->raft) : dropped;
}

/* ---- who is who ------------------------------------------------------------------------------ */

static bool introduces_itself(uint64_t nonce)
{
    return (nonce & 1) == 0;
}

/* What this boot of @peer has said, or NULL. */
struct rguard_contact *rguard__contact(struct rguard_peers *ps, uint64_t peer)
{
    uint64_t nonce = ps->node->net->nonce(ps->node->channel, peer);
    for (unsigned i = 0; i < ps->n_contacts; i++) {
        if (ps->contacts[i].peer == peer) {
            return nonce != 0 && ps->contacts[i].nonce == nonce ? &ps->contacts[i] : NULL;
        }
    }
    return NULL;
}

enum rguard_kin rguard__contact_kin(const struct rguard_peers *ps, uint64_t peer)
{
    uint64_t nonce = ps->node->net->nonce(ps->node->channel, peer);
    const struct rguard_contact *c = rguard__contact((struct rguard_peers *)(uintptr_t)ps, peer);
    if (nonce != 0 && !introduces_itself(nonce)) {
        return RGUARD_KIN_FIRST_RELEASE;
    }
    return c != NULL ? c->kin : RGUARD_KIN_UNKNOWN;
}

bool rguard__contact_learns(struct rguard_peers *ps, uint64_t peer)
{
    const struct rguard_contact *c = rguard__contact(ps, peer);
    return c != NULL && c->about.returning != 0;
}

bool rguard__contact_lacks(struct rguard_peers *ps, uint64_t peer, uint64_t what)
{
    const struct rguard_contact *c = rguard__contact(ps, peer);
    return rguard__contact_kin(ps, peer) == RGUARD_KIN_FIRST_RELEASE ||
           (c != NULL && (c->about.can & what) == 0);
}

static uint64_t last_said(const struct rguard_peers *ps, uint64_t peer)
{
    for (unsigned i = 0; i < ps->n_contacts; i++) {
        if (ps->contacts[i].peer == peer) {
            return ps->contacts[i].about.can;
        }
    }
    return 0;
}

bool rguard__contact_could(const struct rguard_peers *ps, uint64_t peer, uint64_t what)
{
    return (last_said(ps, peer) & what) != 0;
}

uint64_t rguard__contact_version(const struct rguard_peers *ps, uint64_t peer)
{
    return last_said(ps, peer) >> RGUARD_CAN_VERSION_SHIFT;
}

/* One that has nothing is a learner as soon as it hears of the cluster. */
bool rguard__a_voter_learns(struct rguard_peers *ps)
{
    for (unsigned i = 0; i < ps->n_contacts; i++) {
        const struct rguard_contact *c = &ps->contacts[i];
        const bool empty = c->about.fresh && !RGUARD_TEST_OFF("empty_voter");
        if ((c->about.returning != 0 || empty) && rguard__contact(ps, c->peer) == c &&
            rguard__conf_votes(rguard__members(ps->raft), c->peer)) {
            return true;
        }
    }
    return false;
}

/* One that has said nothing yet takes the place of the peer's older boot, or of a peer that is
 * gone. */
static struct rguard_contact *place_for(struct rguard_peers *ps, uint64_t peer)
{
    unsigned i = 0;
    while (i < ps->n_contacts && ps->contacts[i].peer != peer) {
        i++;
    }
    for (unsigned k = 0; i == RGUARD_CHANNEL_MAX_PEERS && k < i; k++) {
        i = ps->node->net->nonce(ps->node->channel, ps->contacts[k].peer) == 0 ? k : i;
    }
    if (i == RGUARD_CHANNEL_MAX_PEERS) {
        return NULL;
    }
    ps->n_contacts += i == ps->n_contacts;
    if (ps->contacts[i].peer != peer) {
        ps->contacts[i] = (struct rguard_contact){.peer = peer};
    }
    return &ps->contacts[i];
}

/* ---- refused --------------------------------------------------------------------------------- */

static void refuse(struct rguard_peers *ps, struct rguard_contact *c, const char *why)
{
    bool told = c->refused_as == c->about.cluster + 1;
    c->kin = RGUARD_KIN_REFUSED;
    c->refused_as = c->about.cluster + 1;
    ps->strangers++;
    if (!told) {
        rguard__say(ps->node, RGUARD_LOG_ERROR,
                    "peer %llu of cluster %016llx is refused by this node of cluster "
                    "%016llx: %s. It has %llu entries, this node %llu, and neither log "
                    "has been changed: find out which one has your data before you "
                    "empty the other one's directory",
                    (unsigned long long)c->peer, (unsigned long long)c->about.cluster,
                    (unsigned long long)ps->node->member.cluster, why,
                    (unsigned long long)c->about.last,
                    (unsigned long long)rguard_wal_last_index(ps->node->wal));
    }
}

static bool has_records(const struct rguard_peers *ps)
{
    return rguard_wal_last_index(ps->node->wal) > 1;
}

static enum rguard_kin judge(const struct rguard_peers *ps, const struct rguard_contact *c)
{
    const struct rguard_about *a = &c->about;
    const struct rguard_identity *own = &ps->identity;
    if (ps->node->member.cluster != 0 && a->cluster != 0) {
        return ps->node->member.cluster == a->cluster || RGUARD_TEST_OFF("cluster_id")
                   ? RGUARD_KIN_SAME
                   : RGUARD_KIN_REFUSED;
    }
    if (RGUARD_TEST_OFF("records")) {
        return RGUARD_KIN_SAME;
    }
    if (ps->node->member.cluster != 0) {
        return a->named == ps->node->member.cluster || a->returning != 0 ? RGUARD_KIN_SAME
                                                                         : RGUARD_KIN_PROVING;
    }
    if (!has_records(ps)) {
        return RGUARD_KIN_SAME;
    }
    if (a->cluster != 0) {
        if (a->cluster == own->named || a->cluster == ps->node->member.proposed) {
            return RGUARD_KIN_SAME;
        }
        const bool was_founding =
            (own->named != 0 && own->named_at <= 2) ||
            (rguard__same_founders(a->cluster, ps->node->member.proposed) && committed(ps) <= 1);
        return was_founding ? RGUARD_KIN_COMPARING : RGUARD_KIN_REFUSED;
    }
    return c->kin == RGUARD_KIN_SAME || a->last <= 1 ? RGUARD_KIN_SAME : RGUARD_KIN_COMPARING;
}

static void compare_on(struct rguard_peers *ps, struct rguard_contact *c);

/* A first leader that was restarted before anybody had its entries. Its proposal is another if
 * founders were restarted too, but the vote shows that the two have met as founders. */
static bool was_elected_here(const struct rguard_peers *ps, const struct rguard_contact *c)
{
    uint64_t term, vote;
    rguard_wal_meta_get(ps->node->wal, &term, &vote);
    return vote == c->peer && c->about.cluster == 0 && c->about.committed <= 1 &&
           !RGUARD_TEST_OFF("first_leader");
}

/* Of one cluster, and this node has no id yet. */
static void join(struct rguard_peers *ps, struct rguard_contact *c)
{
    const struct rguard_identity *own = &ps->identity;
    const struct rguard_about *a = &c->about;
    const uint64_t proposed = ps->node->member.proposed;
    bool ours =
        a->cluster != 0
            ? a->cluster == own->named || a->cluster == proposed ||
                  (!has_records(ps) && rguard__same_founders(a->cluster, proposed))
            : a->last <= 1 || a->returning != 0 || rguard__same_founders(a->named, proposed);
    c->met_fresh = c->met_fresh || was_elected_here(ps, c); /* the next term forgets the vote */
    if (ours) {
        rguard__identity_take(ps, a->cluster);
    } else if (!has_records(ps) && !c->met_fresh && ps->node->started &&
               !RGUARD_TEST_OFF("founders")) {
        rguard__identity_lose(ps); /* it has founded one beside that */
    }
}

static void consider(struct rguard_peers *ps, struct rguard_contact *c)
{
    if (rguard__is_healing(ps->node)) {
        return; /* all are judged when the log is whole */
    }
    enum rguard_kin kin = judge(ps, c);
    if (kin == RGUARD_KIN_REFUSED) {
        refuse(ps, c,
               ps->node->member.cluster != 0 ? "the ids differ"
                                             : "its records are not of that cluster");
        return;
    }
    bool begins = kin == RGUARD_KIN_COMPARING && c->kin != kin;
    c->kin = kin;
    if (begins) {
        c->from = 2;
        c->differs = 0;
        compare_on(ps, c);
    }
    if (kin == RGUARD_KIN_SAME && ps->node->member.cluster == 0) {
        join(ps, c);
    }
    if (kin == RGUARD_KIN_SAME && c->about.cluster != 0 &&
        c->about.cluster == ps->node->member.cluster) {
        ps->node->net->cluster(ps->node->channel, c->about.cluster, c->peer);
    }
}

void rguard__contacts_judge(struct rguard_peers *ps)
{
    if (ps->node->member.cluster != 0) {
        ps->node->net->cluster(ps->node->channel, ps->node->member.cluster, 0);
    }
    for (unsigned i = 0; i < ps->n_contacts; i++) {
        struct rguard_contact *c = &ps->contacts[i];
        if (rguard__contact(ps, c->peer) == c) {
            consider(ps, c);
        }
    }
}

void rguard__contacts_unsaid(struct rguard_peers *ps)
{
    for (unsigned i = 0; i < ps->n_contacts; i++) {
        ps->contacts[i].said_at = 0;
    }
}

/* ---- introductions --------------------------------------------------------------------------- */

static void introduce(struct rguard_peers *ps, uint64_t peer, bool asks)
{
    const struct rguard_contact *c = rguard__contact(ps, peer);
    const struct rguard_identity *own = &ps->identity;
    uint8_t body[ABOUT_BYTES];
    uint8_t *p = rguard__put32(body, ++ps->introductions);
    p = rguard__put32(
        p, (asks ? (uint32_t)ABOUT_ASKS : 0u) |
               (ps->node->ladder == RGUARD_LADDER_POISONED ? (uint32_t)ABOUT_STOPPED : 0u) |
               (ps->founding.founder ? (uint32_t)ABOUT_FOUNDER : 0u) |
               (rguard__is_fresh(ps) ? (uint32_t)ABOUT_FRESH : 0u));
    p = rguard__put64(p, RGUARD_CAN_CLUSTER | RGUARD_CAN_AID | RGUARD_CAN_ROOM | RGUARD_CAN_CHUNKS |
                             ps->node->opt.engine->version << RGUARD_CAN_VERSION_SHIFT |
                             (RGUARD_TEST_OFF("can_tickets") ? 0 : RGUARD_CAN_TICKETS));
    p = rguard__put64(p, ps->node->member.cluster);
    p = rguard__put64(p, ps->node->member.returning);
    p = rguard__put64(p, own->named != 0 ? own->named : ps->node->member.proposed);
    p = rguard__put64(p, committed(ps));
    p = rguard__put64(p, rguard_wal_last_index(ps->node->wal));
    rguard__put64(p, c != NULL ? c->serial : 0);
    rguard__tell(ps->node, peer, RGUARD_FRAME_ABOUT, body, sizeof body);
}

void rguard__contact_introduce(struct rguard_peers *ps, uint64_t peer, bool asks)
{
    const struct raft *r = ps->raft;
    if (rguard__is_silent(ps->node) || ps->node->wal == NULL) {
        return; /* who hears from this node later will ask */
    }
    if (peer != 0) {
        introduce(ps, peer, asks);
        return;
    }
    for (unsigned i = 0; i < rguard__members(r)->n; i++) {
        if (rguard__members(r)->servers[i].id != ps->node->opt.id) {
            introduce(ps, rguard__members(r)->servers[i].id, asks);
        }
    }
    for (size_t i = 0; i < ps->node->opt.n_peers && rguard__members(r)->n == 0; i++) {
        if (ps->node->opt.peers[i].id != ps->node->opt.id) {
            introduce(ps, ps->node->opt.peers[i].id, asks);
        }
    }
}

void rguard__contacts_tell_stopped(struct rguard_peers *ps)
{
    for (unsigned i = 0; i < ps->n_contacts; i++) {
        introduce(ps, ps->contacts[i].peer, false);
    }
}

unsigned rguard__contacts_stopped(struct rguard_peers *ps)
{
    unsigned n = 0;
    for (unsigned i = 0; i < ps->n_contacts; i++) {
        const struct rguard_contact *c = &ps->contacts[i];
        n += c->about.stopped && c->kin == RGUARD_KIN_SAME && rguard__contact(ps, c->peer) == c &&
             rguard__conf_votes(rguard__members(ps->raft), c->peer);
    }
    return n;
}

void rguard__contact_greet(struct rguard_peers *ps, uint64_t peer)
{
    const struct rguard_contact *c = rguard__contact(ps, peer);
    uint64_t own = ps->node->member.cluster;
    rguard__contact_introduce(ps, peer, c == NULL);
    if (c != NULL && own != 0 && c->about.cluster == own) {
        ps->node->net->cluster(ps->node->channel, own, peer);
    }
}

static void hear(struct rguard_peers *ps, uint64_t peer, const uint8_t *p)
{
    struct rguard_contact *c = place_for(ps, peer);
    uint64_t nonce = ps->node->net->nonce(ps->node->channel, peer);
    uint32_t serial = rguard__get32(p);
    if (c == NULL || (c->nonce == nonce && serial <= c->serial)) {
        return; /* older than what is known */
    }
    struct rguard_about about = {.fresh = (rguard__get32(p + 4) & ABOUT_FRESH) != 0,
                                 .founder = (rguard__get32(p + 4) & ABOUT_FOUNDER) != 0,
                                 .stopped = (rguard__get32(p + 4) & ABOUT_STOPPED) != 0,
                                 .can = rguard__get64(p + 8),
                                 .cluster = rguard__get64(p + 16),
                                 .returning = rguard__get64(p + 24),
                                 .named = rguard__get64(p + 32),
                                 .committed = rguard__get64(p + 40),
                                 .last = rguard__get64(p + 48),
                                 .heard = rguard__get64(p + 56)};
    if (c->nonce != nonce) { /* another boot, which may have another directory */
        c->kin = RGUARD_KIN_UNKNOWN;
        c->said_at = 0;
        c->met_fresh = false;
        c->called = 0;
    }
    c->met_fresh = c->met_fresh || about.fresh;
    if (about.returning != 0 && about.returning != c->about.returning) {
        rguard__forget_progress(ps->libraft, peer);
    }
    c->nonce = nonce;
    c->serial = serial;
    c->about = about;
    if (c->kin == RGUARD_KIN_REFUSED && about.cluster + 1 == c->refused_as) {
        return;
    }
    consider(ps, c);
}

/* ---- records --------------------------------------------------------------------------------- */

/* Over everything that says which records these are. RGUARD_ECORRUPT and the like: not all are
 * there. */
static int digest(const struct rguard_peers *ps, uint64_t from, uint64_t to, uint64_t *out,
                  uint64_t *term)
{
    struct rguard_wal_record x = {.term = 0};
    uint64_t h = from;
    for (uint64_t i = from; i <= to; i++) {
        int rv = rguard_wal_stat(ps->node->wal, i, &x);
        if (rv != 0) {
            return rv;
        }
        const uint64_t words[2] = {x.term, (uint64_t)x.crc << 32 | (x.len ^ x.type << 28)};
        for (int k = 0; k < 2; k++) { /* as splitmix64 does */
            h = (h ^ words[k]) * 0xbf58476d1ce4e5b9u;
            h ^= h >> 29;
        }
    }
    *out = h;
    *term = x.term;
    return 0;
}

static void ask_for_records(struct rguard_peers *ps, struct rguard_contact *c)
{
    uint8_t body[16];
    if (ps->node->muted) {
        return; /* the next tick after that asks again */
    }
    uint64_t to =
        c->differs != 0 ? (c->from + c->differs) / 2 : rguard_wal_last_index(ps->node->wal);
    to = to - c->from >= MAX_RANGE ? c->from + MAX_RANGE - 1 : to;
    rguard__put64(rguard__put64(body, c->from), to);
    rguard__tell(ps->node, c->peer, RGUARD_FRAME_RECORDS_ASK, body, sizeof body);
}

static void answer_records(struct rguard_peers *ps, uint64_t peer, uint64_t from, uint64_t to)
{
    uint64_t last = rguard_wal_last_index(ps->node->wal), sum = 0, term = 0;
    uint8_t body[32];
    if (ps->node->muted) {
        return;
    }
    from = from < rguard__log_begins(ps->node) ? rguard__log_begins(ps->node) : from;
    to = to < last ? to : last;
    if (to >= from && (to - from >= MAX_RANGE || digest(ps, from, to, &sum, &term) != 0)) {
        return;
    }
    uint8_t *p = rguard__put64(rguard__put64(body, from), to);
    rguard__put64(rguard__put64(p, sum), term);
    rguard__tell(ps->node, peer, RGUARD_FRAME_RECORDS, body, sizeof body);
}

/* Whatever differs is Raft's affair. Where the other one has an id, this log was of a cluster that
 * is none. */
static void compared(struct rguard_peers *ps, struct rguard_contact *c)
{
    c->kin = RGUARD_KIN_SAME;
    if (c->about.cluster != 0) {
        rguard__identity_lose(ps);
    }
}

static void compare_on(struct rguard_peers *ps, struct rguard_contact *c)
{
    c->from = c->from < rguard__log_begins(ps->node) ? rguard__log_begins(ps->node)
                                                     : c->from; /* what has gone meanwhile */
    uint64_t last = rguard_wal_last_index(ps->node->wal);
    c->differs = c->differs < c->from || c->differs > last ? 0 : c->differs;
    if (c->from <= last) {
        ask_for_records(ps, c);
    } else {
        compared(ps, c);
    }
}

static void hear_records(struct rguard_peers *ps, struct rguard_contact *c, const uint8_t *p)
{
    uint64_t from = rguard__get64(p), to = rguard__get64(p + 8);
    uint64_t last = rguard_wal_last_index(ps->node->wal), sum = 0, term = 0;
    if (from < c->from || from < rguard__log_begins(ps->node) ||
        (to >= from && (to > last || to - from >= MAX_RANGE))) {
        return; /* of an older question, or of what has been truncated since */
    }
    if (to < from) {
        compared(ps, c); /* it has none of these */
        return;
    }
    if (digest(ps, from, to, &sum, &term) != 0) {
        return;
    }
    bool same = sum == rguard__get64(p + 16);
    if (!same && from == to && term == rguard__get64(p + 24)) {
        refuse(ps, c, "an entry has one index and term in both, and two contents");
        return;
    }
    if (!same && from == to && from <= committed(ps) && from <= c->about.committed) {
        refuse(ps, c, "an entry that is committed in both has two contents");
        return;
    }
    if (!same && from == to) {
        compared(ps, c);
        return;
    }
    c->from = same ? to + 1 : from;
    c->differs = same ? c->differs : to;
    compare_on(ps, c);
}

/* ---- frames ---------------------------------------------------------------------------------- */

bool rguard__introduces_data(uint16_t type, const uint8_t *body, size_t len)
{
    return type == RGUARD_FRAME_ABOUT && len >= ABOUT_BYTES &&
           (rguard__get64(body + 16) != 0 || rguard__get64(body + 48) > 1);
}

bool rguard__contact_frame(struct rguard_peers *ps, uint64_t peer, uint16_t type,
                           const uint8_t *body, size_t len)
{
    if (type == RGUARD_FRAME_ABOUT && len >= ABOUT_BYTES) {
        hear(ps, peer, body);
        if ((rguard__get32(body + 4) & ABOUT_ASKS) != 0) {
            rguard__contact_introduce(ps, peer, false);
        }
        return true;
    }
    struct rguard_contact *c = rguard__contact(ps, peer);
    if (type == RGUARD_FRAME_RECORDS_ASK && len == 16) {
        answer_records(ps, peer, rguard__get64(body), rguard__get64(body + 8));
    } else if (type == RGUARD_FRAME_RECORDS && len == 32 && c != NULL &&
               c->kin == RGUARD_KIN_COMPARING) {
        hear_records(ps, c, body);
    }
    return type == RGUARD_FRAME_RECORDS_ASK || type == RGUARD_FRAME_RECORDS;
}

/* Somebody of the first release, and this node is of a cluster that has an id. */
static bool is_too_old(struct rguard_peers *ps, uint64_t peer)
{
    if (ps->node->member.cluster == 0) {
        return false;
    }
    struct rguard_contact *c = place_for(ps, peer);
    ps->strangers++;
    if (c != NULL && c->refused_as != TOO_OLD) {
        c->refused_as = TOO_OLD;
        rguard__say(ps->node, RGUARD_LOG_ERROR,
                    "peer %llu is refused: it runs a release that knows no cluster ids, "
                    "and this cluster has "
                    "one, %016llx; upgrade it",
                    (unsigned long long)peer, (unsigned long long)ps->node->member.cluster);
    }
    return true;
}

bool rguard__contact_listens(struct rguard_peers *ps, uint64_t peer, uint16_t type)
{
    struct rguard_contact *c = rguard__contact(ps, peer);
    if (!introduces_itself(ps->node->net->nonce(ps->node->channel, peer))) {
        return !is_too_old(ps, peer);
    }
    if (c == NULL) {
        rguard__contact_introduce(ps, peer, true);
        return false;
    }
    c->heard_ms = rguard__now(ps->node);
    if (type == RAFT_IO_APPEND_ENTRIES_RESULT || type == RAFT_IO_REQUEST_VOTE_RESULT) {
        c->answered_ms = c->heard_ms;
    }
    bool leads = type == RAFT_IO_APPEND_ENTRIES || type == RAFT_IO_INSTALL_SNAPSHOT ||
                 type == RGUARD_FRAME_OFFER;
    if (c->kin == RGUARD_KIN_SAME && leads) {
        rguard__identity_take(ps, c->about.cluster);
    }
    return c->kin == RGUARD_KIN_SAME;
}

bool rguard__contact_speaks(const struct rguard_peers *ps, uint64_t peer)
{
    enum rguard_kin kin = rguard__contact_kin(ps, peer);
    return kin != RGUARD_KIN_REFUSED &&
           (kin != RGUARD_KIN_FIRST_RELEASE || ps->node->member.cluster == 0);
}

void rguard__contacts_tick(struct rguard_peers *ps)
{
    for (unsigned i = 0; i < ps->n_contacts; i++) {
        struct rguard_contact *c = &ps->contacts[i];
        if (rguard__contact(ps, c->peer) != c) {
            continue;
        }
        if (c->about.heard < ps->changed_in) {
            rguard__contact_introduce(ps, c->peer, true);
        }
        if (c->kin == RGUARD_KIN_COMPARING) {
            compare_on(ps, c);
        }
    }
}
