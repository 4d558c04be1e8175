/* SPDX-License-Identifier: Apache-2.0 */
/* A node's identity: which cluster it belongs to, and whether it has lost data. The log's metadata
 * holds both, and control entries in the log change them. cluster_id_bootstrap.c and vote_floor.c
 * decide when a leader appends such entries.
 *
 * A control entry is a barrier entry with this payload; protocol.h lists the kinds:
 *
 *     {magic u64, kind u32, crc32c of the rest u32, a u64, b u64}
 *
 * Invariant: node->member always equals what is on the disk, and a stored cluster id
 * never changes. */
#include "guard/support/testing.h"
#include "raftlog/protocol/protocol.h"
#include "wal/repair/member.h"

#include <raftguard/crc32c.h>

#include <errno.h>

#define CONTROL_MAGIC 0x5359415352475252ULL /* The bytes spell "RRGRSAYS". */

/* ---- control entries ------------------------------------------------------------------------- */

static uint32_t control_crc(const uint8_t *p)
{
    return rguard_crc32c(rguard_crc32c(0, p, 12), p + 16, RGUARD_CONTROL_ENTRY_BYTES - 16);
}

void rguard__control_entry_prepare(struct rguard_peers *ps, uint32_t kind, uint64_t a, uint64_t b)
{
    uint8_t *p = ps->identity.control;
    RGUARD_ASSERT(kind >= RGUARD_CONTROL_CLUSTER_ID && kind <= RGUARD_CONTROL_REJECT);
    ps->identity.control_pending = true;
    rguard__put64(p, CONTROL_MAGIC);
    rguard__put32(p + 8, kind);
    rguard__put64(rguard__put64(p + 16, a), b);
    rguard__put32(p + 12, control_crc(p));
}

void rguard__control_entry_finish(struct rguard_peers *ps)
{
    ps->identity.control_pending = false;
}

uint64_t rguard__control_entry_append(struct rguard_peers *ps, uint32_t kind, uint64_t a,
                                      uint64_t b)
{
    struct rguard_identity *i = &ps->identity;
    RGUARD_TEST_ASSERT(!rguard__barrier_is_busy(&i->barrier));
    rguard__control_entry_prepare(ps, kind, a, b);
    const uint64_t index = rguard__barrier(ps->libraft, &i->barrier);
    i->control_pending = false;
    return index;
}

/* Tells whether the payload of a barrier entry is an intact control entry. */
static bool is_control_entry(const struct raft_buffer *buf)
{
    const uint8_t *p = buf->base;
    return buf->len == RGUARD_CONTROL_ENTRY_BYTES && rguard__get64(p) == CONTROL_MAGIC &&
           rguard__get32(p + 12) == control_crc(p);
}

uint64_t rguard__pending_replacement(const struct rguard_peers *ps)
{
    const struct raft *r = ps->raft;
    const raft_index change = rguard__log_configuration(r, 1, rguard__log_last(r));
    const struct raft_entry *e = change > 0 ? rguard__log_entry(r, change - 1) : NULL;
    if (e == NULL || e->type != RAFT_BARRIER || e->term != rguard__log_term(r, change) ||
        !is_control_entry(&e->buf)) {
        return 0;
    }
    const uint8_t *p = e->buf.base;
    bool promoted = rguard__get32(p + 8) == RGUARD_CONTROL_REPLACE &&
                    rguard__conf_votes(rguard__members(r), rguard__get64(p + 24));
    return promoted ? rguard__get64(p + 16) : 0;
}

/* Updates ps->identity from the barrier entry at @index, if that is a control entry. */
static void note(struct rguard_peers *ps, uint64_t index, const struct raft_buffer *buf)
{
    struct rguard_identity *i = &ps->identity;
    const uint8_t *p = buf->base;
    if (!is_control_entry(buf)) {
        return;
    }
    uint32_t kind = rguard__get32(p + 8);
    uint64_t a = rguard__get64(p + 16), b = rguard__get64(p + 24);
    if (kind == RGUARD_CONTROL_CLUSTER_ID && i->assigned_at == 0) {
        i->assigned_at = index;
        i->assigned = a;
        /* Once the leader has stored the id, it hears only peers whose handshake expects that. */
        i->changed = i->changed || ps->node->member.cluster == 0;
    } else if (kind == RGUARD_CONTROL_PROPOSED_ID) {
        i->proposed_at = index;
        i->proposed = a;
    } else if ((kind == RGUARD_CONTROL_RETURNED || kind == RGUARD_CONTROL_RETURNED_OF_TWO) &&
               a == ps->node->opt.id && b == ps->node->member.returning &&
               (i->return_at == 0 || kind == RGUARD_CONTROL_RETURNED_OF_TWO)) {
        /* The first announcement counts, since a member with a backlog would never reach the last. */
        i->return_at = index;
        i->return_counts_stored = kind == RGUARD_CONTROL_RETURNED_OF_TWO;
    } else if (kind == RGUARD_CONTROL_REJECT && a < index &&
               rguard__rejections_add(&ps->node->rejections, a, index,
                                      rguard__log_begins(ps->node)) != 0) {
        rguard__node_end(ps->node, RGUARD_END_NO_MEMORY);
    }
}

void rguard__control_entries_note(struct rguard_peers *ps, uint64_t first,
                                  const struct raft_entry *entries, size_t n)
{
    for (size_t i = 0; i < n; i++) {
        if (entries[i].type == RAFT_BARRIER) {
            note(ps, first + i, &entries[i].buf);
        }
    }
}

int rguard__control_entries_read(struct rguard_peers *ps, uint64_t end)
{
    uint8_t bytes[RGUARD_CONTROL_ENTRY_BYTES];
    const struct raft_buffer buf = {bytes, sizeof bytes};
    struct rguard_wal_record rec;
    int rv = 0;
    for (uint64_t i = rguard__log_begins(ps->node); i < end && rv == 0; i++) {
        rv = rguard_wal_stat(ps->node->wal, i, &rec);
        if (rv == 0 && rec.type == RAFT_BARRIER && rec.len == sizeof bytes) {
            rv = rguard_wal_read(ps->node->wal, i, &rec, bytes, sizeof bytes);
            note(ps, i, &buf);
        }
    }
    return rv;
}

uint64_t rguard__cluster_id_in_log(const struct rguard_peers *ps, bool *has_none)
{
    uint8_t p[RGUARD_CONTROL_ENTRY_BYTES];
    const struct raft_buffer buf = {p, sizeof p};
    rguard_wal *wal = ps->node->wal;
    const uint64_t first = rguard__log_begins(ps->node);
    bool may_have_one = first > 1 || rguard__wal_damage(wal).records > 0, has_commands = false;
    *has_none = false;
    for (uint64_t i = first; i <= rguard_wal_last_index(wal); i++) {
        struct rguard_wal_record rec;
        const int rv = rguard_wal_stat(wal, i, &rec);
        if (rv == 0 && (rec.type != RAFT_BARRIER || rec.len != sizeof p)) {
            has_commands = has_commands || rec.type == RAFT_COMMAND;
            continue;
        }
        if (rv == 0 && rguard_wal_read(wal, i, &rec, p, sizeof p) == 0 && is_control_entry(&buf) &&
            rguard__get32(p + 8) == RGUARD_CONTROL_CLUSTER_ID) {
            return rguard__get64(p + 16);
        }
        may_have_one = true;
    }
    *has_none = has_commands && !may_have_one;
    return 0;
}

void rguard__control_entries_truncate(struct rguard_peers *ps, uint64_t from)
{
    struct rguard_identity *i = &ps->identity;
    if (i->assigned_at >= from) {
        i->assigned_at = i->assigned = 0;
    }
    if (i->proposed_at >= from) {
        i->proposed_at = i->proposed = 0;
    }
    i->return_at = i->return_at >= from ? 0 : i->return_at;
    rguard__rejections_truncate(&ps->node->rejections, from);
}

/* ---- the stored identity --------------------------------------------------------------------- */

/* Ends the process if a write of the identity has failed with @rv. */
static void die_on_error(struct rguard_peers *ps, int rv)
{
    if (rv != 0) {
        rguard__say(ps->node, RGUARD_LOG_ERROR, "cannot store this member's identity: %s",
                    rguard_strerror(rv));
        rguard__node_end(ps->node, RGUARD_END_STORAGE);
    }
}

/* Stores @next durably as this node's identity. The peers are told at the end of the loop step. */
static void save(struct rguard_peers *ps, struct rguard_wal_member next)
{
    RGUARD_TEST_ASSERT(ps->node->member.cluster == 0 || next.cluster == ps->node->member.cluster);
    next.size = sizeof next;
    die_on_error(ps, rguard_wal_member_set(ps->node->wal, &next));
    ps->node->member = next;
    ps->identity.changed = true;
}

int rguard__identity_open(struct rguard_peers *ps)
{
    ps->node->member.size = sizeof ps->node->member;
    rguard_wal_member_get(ps->node->wal, &ps->node->member);
    int rv = rguard__floor_load(ps->node);
    return rv != 0 ? rv : rguard__floor_tie(ps->node);
}

bool rguard__is_fresh(const struct rguard_peers *ps)
{
    const struct rguard_wal_member *m = &ps->node->member;
    uint64_t term, vote;
    rguard_wal_meta_get(ps->node->wal, &term, &vote);
    uint64_t last = rguard_wal_last_index(ps->node->wal);
    return ps->node->damage == RGUARD_DAMAGE_NONE && term <= 1 && vote == 0 && m->cluster == 0 &&
           (m->returning == 0 ? last <= 1 : last == 0 && !rguard__has_started(ps->node));
}

void rguard__cluster_id_adopt(struct rguard_peers *ps, uint64_t cluster)
{
    struct rguard_wal_member next = ps->node->member;
    if (next.cluster != 0 || cluster == 0) {
        return;
    }
    next.cluster = cluster;
    next.proposed = 0;
    next.company |= rguard__members(ps->raft)->n > 1;
    save(ps, next);
    rguard__say(ps->node, RGUARD_LOG_INFO, "member of cluster %016llx",
                (unsigned long long)cluster);
}

void rguard__cluster_id_propose(struct rguard_peers *ps, uint64_t cluster)
{
    struct rguard_wal_member next = ps->node->member;
    next.proposed = cluster;
    save(ps, next);
}

bool rguard__same_founders(uint64_t a, uint64_t b)
{
    return a != 0 && (a == b || (a >> 32 != 0 && a >> 32 == b >> 32));
}

void rguard__identity_remember_others(struct rguard_peers *ps)
{
    struct rguard_wal_member next = ps->node->member;
    if (next.company == 0) {
        next.company = 1;
        save(ps, next);
    }
}

void rguard__identity_mark_lost(struct rguard_peers *ps)
{
    struct rguard_wal_member next = ps->node->member;
    if (rguard__floor_is_unknown(ps->node)) {
        return;
    }
    die_on_error(ps, rguard__floor_forget(ps->node));
    ps->identity.return_at = 0;
    next.returning = ps->node->nonce;
    next.company = 1;
    save(ps, next);
    if (ps->query.joining) {
        return; /* A new node is expected to be empty. */
    }
    rguard__say_as(
        ps->node, "lost_directory", RGUARD_LOG_WARN,
        "there is a cluster, and this node has no records of it: it may have lost them, and has no "
        "vote until a leader has given it all");
}

bool rguard__identity_mark_lacking(struct rguard_peers *ps, uint64_t cluster,
                                   struct rguard_log_end end)
{
    RGUARD_ASSERT(!rguard__has_floor(ps->node) && ps->node->member.returning == 0);
    struct rguard_wal_member next = ps->node->member;
    const int rv = rguard__floor_set(ps->node, end);
    if (rv == -EMFILE || rv == -ENFILE) {
        return false;
    }
    die_on_error(ps, rv);
    next.returning = ps->node->nonce;
    next.company = 1;
    next.proposed = cluster;
    save(ps, next);
    return true;
}

void rguard__identity_mark_intact(struct rguard_peers *ps)
{
    const bool returning = ps->node->member.returning != 0;
    if (!returning && !rguard__has_floor(ps->node)) {
        return;
    }
    die_on_error(ps, rguard__floor_lift(ps->node));
    ps->identity.return_at = 0;
    ps->identity.changed = ps->identity.changed || returning;
    rguard__say(ps->node, RGUARD_LOG_INFO, "intact up to entry %llu: %s", rguard__stored(ps->raft),
                returning ? "no longer recovering" : "this node votes freely");
}

void rguard__identity_repaired(struct rguard_peers *ps)
{
    ps->identity.changed = true;
}
