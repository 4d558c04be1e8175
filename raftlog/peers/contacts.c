/* SPDX-License-Identifier: Apache-2.0 */
/* What nodes know of each other before libraft hears of them.
 *
 * Invariant: no message of libraft's, and no digest, is taken from a node that may be of another cluster.
 *
 * A node introduces itself in the first frame behind its HELLO, and again when something has changed, until the
 * other one has said that it knows: what it can do, its cluster, which entries it has. The first release passes over that frame without a word (it is a question
 * about a digest, but longer), and never sends one. It is known by its boot nonce, which is odd; ours are even.
 *
 *     both have an id                         the same: one cluster; else refused, on both sides
 *     the other one is of the first release   as it is; refused once this node has an id
 *     only this node has one                  the other one has to take it, or to become a learner, first
 *     only the other one has one
 *         our log has that id                 it is taken: every member has it in its log before it counts
 *         our log has the founding entry      the same cluster if the other one was as empty when they met;
 *                                             else this node may have lost everything: a learner
 *         our log names another one           a cluster that was only being founded here: records are compared
 *         else                                refused
 *     neither has one
 *         one has at most the founding entry  nothing to compare, nothing to lose
 *         else                                records are compared
 *
 * Records are compared by a digest over a range of them, without their data; where two differ, by halves, until the
 * first one that does is known. One index and term with two contents: refused, and so is a fork, where terms differ,
 * in what both know to be committed. Any other fork is Raft's affair; if the other one has an id, this node gives way
 * as a learner, who takes the id of the leader that it follows.
 * The founding entry is left out: members of the first release may have written it in another order.
 *
 *     introduction {serial u32, flags u32, can, cluster, returning, named, committed, last, heard u64}; may grow
 *     records?     {from, to u64}
 *     records      {from, to, digest, term of the last u64}; to < from: it has none of these */
#include "raftlog/raftlog_internal.h"

#include <raftguard/testing.h>

#define ABOUT_BYTES 64u
#define MAX_RANGE   0x10000u /* records in one question */
#define TOO_OLD     UINT64_MAX

enum {
    ABOUT_ASKS = 1,   /* and wants to hear of you */
    ABOUT_FRESH = 2,  /* has nothing, and has promised nothing */
    ABOUT_FOUNDER = 4 /* has founded a cluster since it was started */
};

static uint64_t own_first(const rguard_replica *rep)
{
    uint64_t first = rguard_wal_first_index(rep->wal);
    return first != 0 ? first : rguard_wal_last_index(rep->wal) + 1;
}

/* As far as this node knows: after a start that is what its snapshot covers. */
static uint64_t committed(const rguard_replica *rep)
{
    uint64_t dropped = own_first(rep) - 1;
    return rep->raft->commit_index > dropped ? rep->raft->commit_index : dropped;
}

/* ---- who is who ------------------------------------------------------------------------------ */

static bool introduces_itself(uint64_t nonce)
{
    return (nonce & 1) == 0;
}

/* What this boot of @peer has said, or NULL. */
struct rguard_contact *rguard__contact(rguard_replica *rep, uint64_t peer)
{
    uint64_t nonce = rep->net->nonce(rep->channel, peer);
    for (unsigned i = 0; i < rep->n_contacts; i++) {
        if (rep->contacts[i].peer == peer) {
            return nonce != 0 && rep->contacts[i].nonce == nonce ? &rep->contacts[i] : NULL;
        }
    }
    return NULL;
}

enum rguard_kin rguard__contact_kin(const rguard_replica *rep, uint64_t peer)
{
    uint64_t nonce = rep->net->nonce(rep->channel, peer);
    const struct rguard_contact *c = rguard__contact((rguard_replica *)(uintptr_t)rep, peer);
    if (nonce != 0 && !introduces_itself(nonce)) {
        return RGUARD_KIN_FIRST_RELEASE;
    }
    return c != NULL ? c->kin : RGUARD_KIN_UNKNOWN;
}

/* One that has said nothing yet takes the place of the peer's older boot, or of a peer that is gone. */
static struct rguard_contact *place_for(rguard_replica *rep, uint64_t peer)
{
    unsigned i = 0;
    while (i < rep->n_contacts && rep->contacts[i].peer != peer) {
        i++;
    }
    for (unsigned k = 0; i == RGUARD_CHANNEL_MAX_PEERS && k < i; k++) {
        i = rep->net->nonce(rep->channel, rep->contacts[k].peer) == 0 ? k : i;
    }
    if (i == RGUARD_CHANNEL_MAX_PEERS) {
        return NULL;
    }
    rep->n_contacts += i == rep->n_contacts;
    if (rep->contacts[i].peer != peer) {
        rep->contacts[i] = (struct rguard_contact){.peer = peer};
    }
    return &rep->contacts[i];
}

/* ---- refused --------------------------------------------------------------------------------- */

static void refuse(rguard_replica *rep, struct rguard_contact *c, const char *why)
{
    bool told = c->refused_as == c->about.cluster + 1;
    c->kin = RGUARD_KIN_REFUSED;
    c->refused_as = c->about.cluster + 1;
    rep->strangers++;
    if (!told) {
        rguard__replica_log(rep, RGUARD_LOG_ERROR,
                            "peer %llu of cluster %016llx is refused by this node of cluster "
                            "%016llx: %s. It has %llu entries, this node %llu, and neither log "
                            "has been changed: find out which one has your data before you "
                            "empty the other one's directory",
                            (unsigned long long)c->peer, (unsigned long long)c->about.cluster,
                            (unsigned long long)rep->identity.member.cluster, why,
                            (unsigned long long)c->about.last,
                            (unsigned long long)rguard_wal_last_index(rep->wal));
    }
}

static bool has_records(const rguard_replica *rep)
{
    return rguard_wal_last_index(rep->wal) > 1;
}

static enum rguard_kin judge(const rguard_replica *rep, const struct rguard_contact *c)
{
    const struct rguard_about *a = &c->about;
    const struct rguard_identity *own = &rep->identity;
    if (own->member.cluster != 0 && a->cluster != 0) {
        return own->member.cluster == a->cluster || RGUARD_TEST_OFF("cluster_id")
                   ? RGUARD_KIN_SAME
                   : RGUARD_KIN_REFUSED;
    }
    if (RGUARD_TEST_OFF("records")) {
        return RGUARD_KIN_SAME;
    }
    if (own->member.cluster != 0) {
        return a->named == own->member.cluster || a->returning != 0 ? RGUARD_KIN_SAME
                                                                    : RGUARD_KIN_PROVING;
    }
    if (!has_records(rep)) {
        return RGUARD_KIN_SAME;
    }
    if (a->cluster != 0) {
        return a->cluster == own->named || a->cluster == own->member.proposed ? RGUARD_KIN_SAME
               : own->named != 0 && own->named_at <= 2                        ? RGUARD_KIN_COMPARING
                                                                              : RGUARD_KIN_REFUSED;
    }
    return c->kin == RGUARD_KIN_SAME || a->last <= 1 ? RGUARD_KIN_SAME : RGUARD_KIN_COMPARING;
}

static void compare_on(rguard_replica *rep, struct rguard_contact *c);

/* Of one cluster, and this node has no id yet. */
static void join(rguard_replica *rep, const struct rguard_contact *c)
{
    const struct rguard_identity *own = &rep->identity;
    const struct rguard_about *a = &c->about;
    bool ours = a->cluster != 0 ? a->cluster == own->named || a->cluster == own->member.proposed
                                : a->last <= 1 || a->returning != 0 ||
                                      (a->named != 0 && a->named == own->member.proposed);
    if (ours) {
        rguard__identity_take(rep, a->cluster);
    } else if (!has_records(rep) && !c->met_fresh && rep->started && !RGUARD_TEST_OFF("founders")) {
        rguard__identity_lose(rep); /* it has founded one beside that */
    }
}

static void consider(rguard_replica *rep, struct rguard_contact *c)
{
    enum rguard_kin kin = judge(rep, c);
    if (kin == RGUARD_KIN_REFUSED) {
        refuse(rep, c,
               rep->identity.member.cluster != 0 ? "the ids differ"
                                                 : "its records are not of that cluster");
        return;
    }
    bool begins = kin == RGUARD_KIN_COMPARING && c->kin != kin;
    c->kin = kin;
    if (begins) {
        c->from = 2;
        c->differs = 0;
        compare_on(rep, c);
    }
    if (kin == RGUARD_KIN_SAME && rep->identity.member.cluster == 0) {
        join(rep, c);
    }
    if (kin == RGUARD_KIN_SAME && c->about.cluster != 0 &&
        c->about.cluster == rep->identity.member.cluster) {
        rep->net->cluster(rep->channel, c->about.cluster, c->peer);
    }
}

void rguard__contacts_judge(rguard_replica *rep)
{
    if (rep->identity.member.cluster != 0) {
        rep->net->cluster(rep->channel, rep->identity.member.cluster, 0);
    }
    for (unsigned i = 0; i < rep->n_contacts; i++) {
        struct rguard_contact *c = &rep->contacts[i];
        if (rguard__contact(rep, c->peer) == c) {
            consider(rep, c);
        }
    }
}

void rguard__contacts_unsaid(rguard_replica *rep)
{
    for (unsigned i = 0; i < rep->n_contacts; i++) {
        rep->contacts[i].said_at = 0;
    }
}

/* ---- introductions --------------------------------------------------------------------------- */

static void introduce(rguard_replica *rep, uint64_t peer, bool asks)
{
    const struct rguard_contact *c = rguard__contact(rep, peer);
    const struct rguard_identity *own = &rep->identity;
    uint8_t body[ABOUT_BYTES];
    uint8_t *p = rguard__put32(body, ++rep->introductions);
    p = rguard__put32(p, (asks ? (uint32_t)ABOUT_ASKS : 0u) |
                             (rep->founder ? (uint32_t)ABOUT_FOUNDER : 0u) |
                             (rguard__is_fresh(rep) ? (uint32_t)ABOUT_FRESH : 0u));
    p = rguard__put64(p, RGUARD_CAN_CLUSTER);
    p = rguard__put64(p, own->member.cluster);
    p = rguard__put64(p, own->member.returning);
    p = rguard__put64(p, own->named != 0 ? own->named : own->member.proposed);
    p = rguard__put64(p, committed(rep));
    p = rguard__put64(p, rguard_wal_last_index(rep->wal));
    rguard__put64(p, c != NULL ? c->serial : 0);
    struct iovec iov = {body, sizeof body};
    rep->net->send(rep->channel, peer, RGUARD_FRAME_ABOUT, &iov, 1, NULL, NULL);
}

void rguard__contact_introduce(rguard_replica *rep, uint64_t peer, bool asks)
{
    const struct raft *r = rep->raft;
    if (rep->muted || rep->wal == NULL) {
        return; /* who hears from this node later will ask */
    }
    if (peer != 0) {
        introduce(rep, peer, asks);
        return;
    }
    for (unsigned i = 0; i < r->configuration.n; i++) {
        if (r->configuration.servers[i].id != rep->opt.id) {
            introduce(rep, r->configuration.servers[i].id, asks);
        }
    }
    for (size_t i = 0; i < rep->opt.n_peers && r->configuration.n == 0; i++) {
        if (rep->opt.peers[i].id != rep->opt.id) {
            introduce(rep, rep->opt.peers[i].id, asks);
        }
    }
}

void rguard__contact_greet(rguard_replica *rep, uint64_t peer)
{
    const struct rguard_contact *c = rguard__contact(rep, peer);
    uint64_t own = rep->identity.member.cluster;
    rguard__contact_introduce(rep, peer, c == NULL);
    if (c != NULL && own != 0 && c->about.cluster == own) {
        rep->net->cluster(rep->channel, own, peer);
    }
}

/* A leader still thinks that the peer has what it had before it lost it, and would not send that again. */
static void forget_progress(rguard_replica *rep, uint64_t peer)
{
    struct raft *r = rep->raft;
    rguard__cure_forget(rep, peer);
    for (unsigned i = 0; r->state == RAFT_LEADER && i < r->configuration.n; i++) {
        if (r->configuration.servers[i].id == peer) {
            r->leader_state.progress[i] =
                (struct raft_progress){.next_index = rguard__log_last(r) + 1, .recent_recv = true};
        }
    }
}

static void hear(rguard_replica *rep, uint64_t peer, const uint8_t *p)
{
    struct rguard_contact *c = place_for(rep, peer);
    uint64_t nonce = rep->net->nonce(rep->channel, peer);
    uint32_t serial = rguard__get32(p);
    if (c == NULL || (c->nonce == nonce && serial <= c->serial)) {
        return; /* older than what is known */
    }
    struct rguard_about about = {.fresh = (rguard__get32(p + 4) & ABOUT_FRESH) != 0,
                                 .founder = (rguard__get32(p + 4) & ABOUT_FOUNDER) != 0,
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
    }
    c->met_fresh = c->met_fresh || about.fresh;
    if (about.returning != 0 && about.returning != c->about.returning) {
        forget_progress(rep, peer);
    }
    c->nonce = nonce;
    c->serial = serial;
    c->about = about;
    if (c->kin == RGUARD_KIN_REFUSED && about.cluster + 1 == c->refused_as) {
        return;
    }
    consider(rep, c);
}

/* ---- records --------------------------------------------------------------------------------- */

/* Over everything that says which records these are. RGUARD_ECORRUPT and the like: not all are there. */
static int digest(const rguard_replica *rep, uint64_t from, uint64_t to, uint64_t *out,
                  uint64_t *term)
{
    struct rguard_wal_record x = {.term = 0};
    uint64_t h = from;
    for (uint64_t i = from; i <= to; i++) {
        int rv = rguard_wal_stat(rep->wal, i, &x);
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

static void ask_for_records(rguard_replica *rep, struct rguard_contact *c)
{
    uint8_t body[16];
    if (rep->muted) {
        return; /* the next tick after that asks again */
    }
    uint64_t to = c->differs != 0 ? (c->from + c->differs) / 2 : rguard_wal_last_index(rep->wal);
    to = to - c->from >= MAX_RANGE ? c->from + MAX_RANGE - 1 : to;
    rguard__put64(rguard__put64(body, c->from), to);
    struct iovec iov = {body, sizeof body};
    rep->net->send(rep->channel, c->peer, RGUARD_FRAME_RECORDS_ASK, &iov, 1, NULL, NULL);
}

static void answer_records(rguard_replica *rep, uint64_t peer, uint64_t from, uint64_t to)
{
    uint64_t last = rguard_wal_last_index(rep->wal), sum = 0, term = 0;
    uint8_t body[32];
    if (rep->muted) {
        return;
    }
    from = from < own_first(rep) ? own_first(rep) : from;
    to = to < last ? to : last;
    if (to >= from && (to - from >= MAX_RANGE || digest(rep, from, to, &sum, &term) != 0)) {
        return;
    }
    uint8_t *p = rguard__put64(rguard__put64(body, from), to);
    rguard__put64(rguard__put64(p, sum), term);
    struct iovec iov = {body, sizeof body};
    rep->net->send(rep->channel, peer, RGUARD_FRAME_RECORDS, &iov, 1, NULL, NULL);
}

/* Whatever differs is Raft's affair. Where the other one has an id, this log was of a cluster that is none. */
static void compared(rguard_replica *rep, struct rguard_contact *c)
{
    c->kin = RGUARD_KIN_SAME;
    if (c->about.cluster != 0) {
        rguard__identity_lose(rep);
    }
}

static void compare_on(rguard_replica *rep, struct rguard_contact *c)
{
    c->from = c->from < own_first(rep) ? own_first(rep) : c->from; /* what has gone meanwhile */
    uint64_t last = rguard_wal_last_index(rep->wal);
    c->differs = c->differs < c->from || c->differs > last ? 0 : c->differs;
    if (c->from <= last) {
        ask_for_records(rep, c);
    } else {
        compared(rep, c);
    }
}

static void hear_records(rguard_replica *rep, struct rguard_contact *c, const uint8_t *p)
{
    uint64_t from = rguard__get64(p), to = rguard__get64(p + 8);
    uint64_t last = rguard_wal_last_index(rep->wal), sum = 0, term = 0;
    if (from < c->from || from < own_first(rep) ||
        (to >= from && (to > last || to - from >= MAX_RANGE))) {
        return; /* of an older question, or of what has been truncated since */
    }
    if (to < from) {
        compared(rep, c); /* it has none of these */
        return;
    }
    if (digest(rep, from, to, &sum, &term) != 0) {
        return;
    }
    bool same = sum == rguard__get64(p + 16);
    if (!same && from == to && term == rguard__get64(p + 24)) {
        refuse(rep, c, "an entry has one index and term in both, and two contents");
        return;
    }
    if (!same && from == to && from <= committed(rep) && from <= c->about.committed) {
        refuse(rep, c, "an entry that is committed in both has two contents");
        return;
    }
    if (!same && from == to) {
        compared(rep, c);
        return;
    }
    c->from = same ? to + 1 : from;
    c->differs = same ? c->differs : to;
    compare_on(rep, c);
}

/* ---- frames ---------------------------------------------------------------------------------- */

bool rguard__contact_frame(rguard_replica *rep, uint64_t peer, uint16_t type, const uint8_t *body,
                           size_t len)
{
    if (type == RGUARD_FRAME_ABOUT && len >= ABOUT_BYTES) {
        hear(rep, peer, body);
        if ((rguard__get32(body + 4) & ABOUT_ASKS) != 0) {
            rguard__contact_introduce(rep, peer, false);
        }
        return true;
    }
    struct rguard_contact *c = rguard__contact(rep, peer);
    if (type == RGUARD_FRAME_RECORDS_ASK && len == 16) {
        answer_records(rep, peer, rguard__get64(body), rguard__get64(body + 8));
    } else if (type == RGUARD_FRAME_RECORDS && len == 32 && c != NULL &&
               c->kin == RGUARD_KIN_COMPARING) {
        hear_records(rep, c, body);
    }
    return type == RGUARD_FRAME_RECORDS_ASK || type == RGUARD_FRAME_RECORDS;
}

/* Somebody of the first release, and this node is of a cluster that has an id. */
static bool is_too_old(rguard_replica *rep, uint64_t peer)
{
    if (rep->identity.member.cluster == 0) {
        return false;
    }
    struct rguard_contact *c = place_for(rep, peer);
    rep->strangers++;
    if (c != NULL && c->refused_as != TOO_OLD) {
        c->refused_as = TOO_OLD;
        rguard__replica_log(rep, RGUARD_LOG_ERROR,
                            "peer %llu is refused: it runs a release that knows no cluster ids, "
                            "and this cluster has "
                            "one, %016llx; upgrade it",
                            (unsigned long long)peer,
                            (unsigned long long)rep->identity.member.cluster);
    }
    return true;
}

bool rguard__contact_listens(rguard_replica *rep, uint64_t peer, uint16_t type)
{
    struct rguard_contact *c = rguard__contact(rep, peer);
    if (!introduces_itself(rep->net->nonce(rep->channel, peer))) {
        return !is_too_old(rep, peer);
    }
    if (c == NULL) {
        rguard__contact_introduce(rep, peer, true);
        return false;
    }
    c->heard_ms = rep->net->now_ms(rep->channel);
    bool leads = type == RAFT_IO_APPEND_ENTRIES || type == RAFT_IO_INSTALL_SNAPSHOT;
    if (c->kin == RGUARD_KIN_SAME && leads) {
        rguard__identity_take(rep, c->about.cluster);
    }
    return c->kin == RGUARD_KIN_SAME;
}

bool rguard__contact_speaks(const rguard_replica *rep, uint64_t peer)
{
    enum rguard_kin kin = rguard__contact_kin(rep, peer);
    return kin != RGUARD_KIN_REFUSED &&
           (kin != RGUARD_KIN_FIRST_RELEASE || rep->identity.member.cluster == 0);
}

void rguard__contacts_tick(rguard_replica *rep)
{
    for (unsigned i = 0; i < rep->n_contacts; i++) {
        struct rguard_contact *c = &rep->contacts[i];
        if (rguard__contact(rep, c->peer) != c) {
            continue;
        }
        if (c->about.heard < rep->changed_in) {
            rguard__contact_introduce(rep, c->peer, true);
        }
        if (c->kin == RGUARD_KIN_COMPARING) {
            compare_on(rep, c);
        }
    }
}
