/* SPDX-License-Identifier: Apache-2.0 */
/* Which cluster this node is of, and whether it remembers what it has promised.
 *
 * THE ID. Every member makes its own copy of the first entry, so none of them can choose an id for all: a leader
 * does, in the log. The entries that say something are barriers, so that a release which knows nothing of ids passes
 * over them. The leader proposes an id when every member knows ids; when every member has the proposal in its
 * metadata, a second entry says that it counts. From then on a release that knows no ids is refused by the metadata,
 * by snapshots, frames and notices; until then everything is as it was. A member that was away when the second entry
 * came remembers the proposal, and so knows the id for its own. A cluster that has just been founded is named at once.
 * Two leaders may name two; the entry that is committed first counts, and the id never changes.
 *
 * Invariant: a node has the id on its disk before it applies the first command behind that entry. So a directory
 * without an id whose log names one has answered no client.
 *
 * COMING BACK. A member that has lost records, or all of them, may have voted, and acknowledged entries that nobody
 * else has. Until somebody has made up for that it is a learner: it stores and applies what a leader sends, but
 *     - grants no vote and does not stand;
 *     - acknowledges nothing that is not committed already, so that it never counts for a commit.
 * A leader that hears of it says so in the log. When that entry is committed, a majority of the *others* has it,
 * and every leader from then on has it, and all that was committed before it; whoever counted on what was forgotten
 * cannot win any more, or is of an older term. So who has applied that entry is whole, and votes again.
 *
 * Of two voters the one that has not forgotten has everything, and nobody else could have been elected: its word is
 * enough, and counts as soon as the entry is stored.
 *
 *     entry of type barrier = {magic u64, kind u32, crc32c of the rest u32, a u64, b u64}
 *         1 cluster    a: its id
 *         2 returned   a: member, b: which loss of its memory (struct rguard_wal_member)
 *         3 the same, of two voters
 *         4 proposed   a: an id */
#include "raftlog/raftlog_internal.h"

#include <raftguard/crc32c.h>
#include <raftguard/testing.h>
#include <string.h>

#define SAYS_MAGIC   0x5359415352475252ULL /* "RRGRSAYS" */
#define SAYS_CLUSTER 1u
#define SAYS_BACK    2u
#define SAYS_BACK_2  3u
#define SAYS_MAYBE   4u

/* ---- what an entry says ---------------------------------------------------------------------- */

static uint32_t says_crc(const uint8_t *p)
{
    return rguard_crc32c(rguard_crc32c(0, p, 12), p + 16, RGUARD_SAYS_BYTES - 16);
}

static void says_write(uint8_t *p, uint32_t kind, uint64_t a, uint64_t b)
{
    rguard__put64(p, SAYS_MAGIC);
    rguard__put32(p + 8, kind);
    rguard__put64(rguard__put64(p + 16, a), b);
    rguard__put32(p + 12, says_crc(p));
}

void rguard__says_note(rguard_replica *rep, uint64_t index, const struct raft_buffer *buf)
{
    struct rguard_identity *i = &rep->identity;
    const uint8_t *p = buf->base;
    if (buf->len != RGUARD_SAYS_BYTES || rguard__get64(p) != SAYS_MAGIC ||
        rguard__get32(p + 12) != says_crc(p)) {
        return;
    }
    uint32_t kind = rguard__get32(p + 8);
    uint64_t a = rguard__get64(p + 16), b = rguard__get64(p + 24);
    if (kind == SAYS_CLUSTER && i->named_at == 0) {
        i->named_at = index;
        i->named = a;
    } else if (kind == SAYS_MAYBE) {
        i->proposed_at = index;
        i->proposed = a;
    } else if (kind != SAYS_CLUSTER && a == rep->opt.id && b == i->member.returning) {
        i->back_at = index;
        i->back_stored = kind == SAYS_BACK_2;
    }
}

void rguard__says_cut(rguard_replica *rep, uint64_t from)
{
    struct rguard_identity *i = &rep->identity;
    if (i->named_at >= from) {
        i->named_at = i->named = 0;
    }
    if (i->proposed_at >= from) {
        i->proposed_at = i->proposed = 0;
    }
    i->back_at = i->back_at >= from ? 0 : i->back_at;
}

/* libraft gives a barrier eight bytes, and whatever they held: @entry, just appended at @index, is one that is to
 * say something. Returns the bytes that it had, to be given back to libraft, or freed. NULL: out of memory. */
void *rguard__says_put(rguard_replica *rep, uint64_t index, struct raft_entry *entry)
{
    struct raft_entry *own = (struct raft_entry *)(uintptr_t)rguard__log_entry(rep->raft, index);
    void *bytes = raft_malloc(RGUARD_SAYS_BYTES), *had = own->buf.base;
    if (bytes != NULL) {
        memcpy(bytes, rep->identity.says, RGUARD_SAYS_BYTES);
        own->buf = entry->buf = (struct raft_buffer){.base = bytes, .len = RGUARD_SAYS_BYTES};
    }
    return bytes != NULL ? had : NULL;
}

void rguard__says_take_back(rguard_replica *rep, uint64_t index, void *had)
{
    struct raft_entry *own = (struct raft_entry *)(uintptr_t)rguard__log_entry(rep->raft, index);
    raft_free(own->buf.base);
    own->buf = (struct raft_buffer){.base = had, .len = 8};
}

/* ---- on the disk ----------------------------------------------------------------------------- */

static void save(rguard_replica *rep, struct rguard_wal_member next)
{
    next.size = sizeof next;
    int rv = rguard_wal_member_set(rep->wal, &next);
    if (rv != 0) {
        rguard__replica_log(rep, RGUARD_LOG_ERROR, "cannot note what this member is: %s",
                            rguard_strerror(rv));
        rguard__replica_die(rep, "its storage failed");
    }
    rep->identity.member = next;
    rep->identity.changed = true;
}

void rguard__identity_open(rguard_replica *rep)
{
    rep->identity.member.size = sizeof rep->identity.member;
    rguard_wal_member_get(rep->wal, &rep->identity.member);
}

void rguard__identity_take(rguard_replica *rep, uint64_t cluster)
{
    struct rguard_wal_member next = rep->identity.member;
    if (next.cluster != 0 || cluster == 0) {
        return;
    }
    next.cluster = cluster;
    next.proposed = 0;
    next.company |= rep->raft->configuration.n > 1;
    save(rep, next);
    rguard__replica_log(rep, RGUARD_LOG_INFO, "member of cluster %016llx",
                        (unsigned long long)cluster);
}

void rguard__identity_propose(rguard_replica *rep, uint64_t cluster)
{
    struct rguard_wal_member next = rep->identity.member;
    next.proposed = cluster;
    save(rep, next);
}

void rguard__identity_remember_others(rguard_replica *rep)
{
    struct rguard_wal_member next = rep->identity.member;
    if (next.company == 0) {
        next.company = 1;
        save(rep, next);
    }
}

void rguard__identity_lose(rguard_replica *rep)
{
    struct rguard_wal_member next = rep->identity.member;
    if (next.returning != 0) {
        return;
    }
    next.returning = rep->nonce;
    next.company = 1;
    save(rep, next);
    rguard__replica_log(
        rep, RGUARD_LOG_WARN,
        "there is a cluster, and this node has no records of it: it may have lost them, and has no "
        "vote until a leader has given it all");
}

void rguard__identity_whole(rguard_replica *rep)
{
    struct rguard_wal_member next = rep->identity.member;
    if (next.returning == 0) {
        return;
    }
    next.returning = 0;
    save(rep, next);
    rguard__replica_log(rep, RGUARD_LOG_INFO, "whole up to entry %llu: this member votes",
                        rep->raft->last_applied);
}

bool rguard__is_learner(const rguard_replica *rep)
{
    return rep->identity.member.returning != 0 && !RGUARD_TEST_OFF("learner");
}

/* ---- a leader speaks ------------------------------------------------------------------------- */

static void on_said(struct raft_barrier *req, int status)
{
    rguard_replica *rep = req->data;
    (void)status;
    rep->identity.busy = false;
}

/* The index of the entry, or 0. */
static uint64_t say(rguard_replica *rep, uint32_t kind, uint64_t a, uint64_t b)
{
    struct rguard_identity *i = &rep->identity;
    says_write(i->says, kind, a, b);
    i->saying = true;
    i->barrier.data = rep;
    i->busy = raft_barrier(rep->raft, &i->barrier, on_said) == 0;
    i->saying = false;
    return i->busy ? i->barrier.index : 0;
}

static uint64_t new_id(rguard_replica *rep)
{
    uint64_t high = rep->net->random(rep->channel);
    uint64_t low = rep->net->random(rep->channel);
    return high << 32 | low | 1;
}

/* Does every member know ids, and @proposed (0: none) for the one that may come? Where there is nothing to remember
 * yet, those that are @silent do not matter. Nor does one with the records of another cluster: only an id keeps it
 * out when these are no longer there to compare. */
static bool all_know(rguard_replica *rep, uint64_t proposed, bool silent)
{
    const struct raft *r = rep->raft;
    for (unsigned i = 0; i < r->configuration.n; i++) {
        const struct raft_server *s = &r->configuration.servers[i];
        if (s->id == r->id) {
            continue;
        }
        const struct rguard_contact *c = rguard__contact(rep, s->id);
        enum rguard_kin kin = rguard__contact_kin(rep, s->id);
        bool knows = kin == RGUARD_KIN_REFUSED ||
                     (kin == RGUARD_KIN_SAME && c != NULL &&
                      (proposed == 0 || s->role == RAFT_SPARE || c->about.named == proposed));
        if (!knows && !(silent && kin == RGUARD_KIN_UNKNOWN)) {
            return RGUARD_TEST_OFF("all_know");
        }
    }
    return true;
}

static bool has_no_name(const rguard_replica *rep)
{
    return rep->identity.member.cluster == 0 && rep->identity.named_at == 0;
}

/* Nobody can have led before the first election: a member that is away has the founding entry and nothing else. With an
 * entry of its own, and no id, it would be taken for a stranger. */
static bool is_new(const rguard_replica *rep)
{
    const struct raft *r = rep->raft;
    return rguard__log_last(r) <= 1 && (r->current_term <= 2 || RGUARD_TEST_OFF("is_new"));
}

void rguard__identity_lead(rguard_replica *rep)
{
    struct rguard_identity *i = &rep->identity;
    const struct raft *r = rep->raft;
    bool lone = r->configuration.n == 1;
    rguard__contacts_unsaid(rep);
    i->saying = has_no_name(rep) && (lone || is_new(rep)) && all_know(rep, 0, true);
    if (i->saying) {
        uint64_t id = i->member.proposed != 0 ? i->member.proposed : new_id(rep);
        says_write(i->says, SAYS_CLUSTER, id, 0);
    }
}

/* What the leader knows @id to have; 0 also when it is no member. */
static uint64_t matched(const struct raft *r, uint64_t id)
{
    for (unsigned i = 0; i < r->configuration.n; i++) {
        if (r->configuration.servers[i].id == id) {
            return r->leader_state.progress[i].match_index;
        }
    }
    return 0;
}

/* A proposal is repeated for members that a snapshot has taken past it. */
static void name_the_cluster(rguard_replica *rep, bool tick)
{
    uint64_t id = rep->identity.member.proposed;
    if (!has_no_name(rep) || rep->cures.barrier_index == 0 || !all_know(rep, 0, false)) {
        return;
    }
    if (id != 0 && all_know(rep, id, false)) {
        (void)say(rep, SAYS_CLUSTER, id, 0);
    } else if (tick) {
        (void)say(rep, SAYS_MAYBE, id != 0 ? id : new_id(rep), 0);
    }
}

/* As far as everybody knows: a configuration that is not committed may not stay. */
static bool is_one_of_two(const struct raft *r)
{
    return rguard__conf_voters(&r->configuration) == 2 &&
           rguard__conf_votes(&r->configuration, r->id) &&
           rguard__log_configuration(r, r->commit_index + 1, rguard__log_last(r)) == 0;
}

/* Those that have come back are told of as soon as they receive something, and again, at a tick, if a snapshot has
 * taken them past the entry that did. */
static void say_who_is_back(rguard_replica *rep, bool tick)
{
    const struct raft *r = rep->raft;
    for (unsigned i = 0; i < rep->n_contacts && !rep->identity.busy; i++) {
        struct rguard_contact *c = &rep->contacts[i];
        if (c->about.returning == 0 || c->kin != RGUARD_KIN_SAME ||
            rguard__contact(rep, c->peer) != c) {
            continue;
        }
        uint64_t has = matched(r, c->peer);
        if (has > c->said_at || (tick && c->said_at != 0 && has == c->said_at)) {
            bool pair = is_one_of_two(r) && rguard__conf_votes(&r->configuration, c->peer);
            c->said_at = say(rep, pair ? SAYS_BACK_2 : SAYS_BACK, c->peer, c->about.returning);
        }
    }
}

void rguard__identity_applied(rguard_replica *rep)
{
    const struct rguard_identity *i = &rep->identity;
    if (i->named_at != 0 && rep->raft->last_applied >= i->named_at && i->member.cluster == 0) {
        rguard__identity_take(rep, i->named);
    }
}

static void remember_proposal(rguard_replica *rep)
{
    const struct rguard_identity *i = &rep->identity;
    if (i->proposed != 0 && i->proposed != i->member.proposed && i->member.cluster == 0 &&
        rep->raft->last_stored >= i->proposed_at) {
        rguard__identity_propose(rep, i->proposed);
    }
}

void rguard__identity_settle(rguard_replica *rep)
{
    struct rguard_identity *i = &rep->identity;
    const struct raft *r = rep->raft;
    rguard__identity_applied(rep);
    remember_proposal(rep);
    if (r->last_applied > 0 && r->last_applied >= rep->cures.committed &&
        RGUARD_TEST_OFF("whole")) {
        rguard__identity_whole(rep); /* a planted bug: level with somebody who says that he leads */
    }
    if (i->back_at != 0 && (i->back_stored ? r->last_stored : r->last_applied) >= i->back_at) {
        i->back_at = 0;
        rguard__identity_whole(rep);
    }
    if (r->state == RAFT_LEADER && rguard__is_learner(rep)) {
        rguard__step_down(rep); /* of a cluster that was only being founded */
    }
    if (i->member.cluster != 0 && i->member.company == 0 && r->configuration.n > 1) {
        rguard__identity_remember_others(rep);
    }
    if (r->state == RAFT_LEADER && !rep->muted && !i->busy) {
        name_the_cluster(rep, false);
        say_who_is_back(rep, false);
    }
    if (i->changed && !rep->muted) {
        i->changed = false;
        if (r->state == RAFT_LEADER) {
            rguard__handover_lead(rep); /* notices name the cluster */
        }
        rep->changed_in = rep->introductions + 1;
        rguard__contacts_judge(rep);
        rguard__contact_introduce(rep, 0, true);
    }
}

void rguard__identity_tick(rguard_replica *rep)
{
    if (rep->raft->state == RAFT_LEADER && !rep->muted && !rep->identity.busy) {
        name_the_cluster(rep, true);
        say_who_is_back(rep, true);
    }
}
