/* SPDX-License-Identifier: Apache-2.0 */
/* A node whose disk is full takes only what it can store, and goes on when there is space again.
 *
 *     any node     votes, which needs no space; campaigns only if nobody else does
 *     a follower   drops entries that do not fit, as if they were lost, and tells its leader
 *     a leader     hands over if the others can do without it. Else, and while a majority is full,
 *                  it refuses proposals. Reads go on, because they write nothing (read.c)
 *
 * The log's last free space is a reserve, given out in this order:
 *
 *     ... any command | small ones, which may delete | first entries of terms | truncations |
 *                     1                             1/4                      1/16           0
 *
 * The free space is an estimate. An append that finds no space after all waits in the log, as for a
 * slow disk, so libraft never hears of a failure (its defects D1 and D2). */
#include "guard/support/testing.h"
#include "raftlog/replica/replica.h"
#include "raftlog/storage/snapshot.h"

#include <errno.h>
#include <stdlib.h>
#include <sys/param.h>

/* A command of at most this many bytes may use the log's last free space, the reserve. */
#define SMALL 4096u
/* Proposals that are staged together share one check for this many bytes. */
#define SPARE (64u << 10)
/* A disk with this many free bytes beyond the size of the state has room for any flush of the engine. */
#define AMPLE (256u << 20)
/* The log needs about this many bytes for an entry, beside the entry's own. */
#define RECORD 64u
/* A node with a full disk campaigns only after this many election timeouts without a leader. */
#define CAMPAIGN_DELAY 3u

static void verify_newest(rguard_replica *rep);
static void rely_on_verified(rguard_replica *rep);

static uint64_t reserve(const rguard_replica *rep)
{
    return rguard__log_reserve(&rep->storage);
}

static bool lacks(const rguard_replica *rep, uint64_t bytes)
{
    return rguard__log_space(&rep->storage, bytes) < bytes;
}

/* ---- becoming full, and free again ----------------------------------------------------------- */

/* Returns true if the disk counts as full. It becomes full when the log's free space is below twice
 * its reserve, or a refused proposal or snapshot would still not fit. To count as free again the
 * log needs one reserve more, so that this does not flap. */
static bool is_full(const rguard_replica *rep)
{
    const struct rguard_disk_full *f = &rep->full;
    return lacks(rep, MAX(f->wanted, 2 * reserve(rep)) + (f->now ? reserve(rep) : 0)) ||
           (f->file != 0 && rguard__disk_space(&rep->storage) < f->file);
}

static void tell_leader(rguard_replica *rep)
{
    const uint64_t space =
        rep->full.now ? rguard__log_space(&rep->storage, UINT32_MAX) : UINT64_MAX;
    rguard__free_space_report(&rep->peers, rguard__followed(rep->raft), space);
}

static void change(rguard_replica *rep, bool full)
{
    struct rguard_disk_full *f = &rep->full;
    RGUARD_ASSERT(f->now != full);
    f->now = full;
    f->times += full;
    f->since_ms = rguard__now(&rep->node);
    rguard__event(&rep->node, "disk", "\"full\":%s", full ? "true" : "false");
    rguard__say(&rep->node, RGUARD_LOG_WARN,
                full ? "the disk is full: this node takes only what fits, until there is space"
                     : "the disk has free space again");
    if (!full) {
        f->wanted = f->file = f->leader_commit = 0;
    } else if (rguard__first_withheld(&rep->storage) == 0) {
        /* Otherwise the older snapshot may be the last that can be sent. */
        rguard__snapshot_keep_least(&rep->storage, 0);
        verify_newest(rep);
        rguard__compaction_protect(&rep->storage);
    }
    tell_leader(rep);
}

/* Counts the other voters that have space for @bytes. With @ready it counts only those that are
 * alive, are not recovering, and have acknowledged an entry. */
static unsigned others_with_space(rguard_replica *rep, uint64_t bytes, bool ready)
{
    const struct raft_configuration *members = rguard__members(rep->raft);
    unsigned n = 0;
    for (unsigned i = 0; i < members->n; i++) {
        const struct raft_server *s = &members->servers[i];
        if (s->id == rep->node.opt.id || s->role != RAFT_VOTER ||
            rguard__free_space_of(&rep->peers, s->id) < bytes) {
            continue;
        }
        if (!ready) {
            n++;
            continue;
        }
        const struct rguard_member m = rguard__member(rep, s);
        n += m.alive && !m.learns && rguard__progress(rep->raft, s->id).has != 0;
    }
    return n;
}

static bool is_majority(const rguard_replica *rep, unsigned n)
{
    return rguard__is_majority(rguard__members(rep->raft), n);
}

bool rguard__disk_full_check(rguard_replica *rep)
{
    if (rep->node.wal == NULL || !rguard__may(&rep->node, RGUARD_MAY_BEGIN)) {
        return false;
    }
    if (!rep->full.now && is_full(rep)) {
        change(rep, true);
    }
    if (!rep->full.now || !rguard__leads(rep->raft) ||
        !is_majority(rep, others_with_space(rep, UINT64_MAX, true))) {
        return false;
    }
    rguard__say(&rep->node, RGUARD_LOG_WARN, "the others have free space: handing over");
    rep->full.since_ms = rguard__now(&rep->node);
    return true;
}

void rguard__disk_full_tick(rguard_replica *rep)
{
    rely_on_verified(rep);
    if (rguard__leads(rep->raft)) {
        /* A leader is sent no snapshot, so it needs no space for one. */
        rep->full.file = 0;
    }
    if (rep->full.now && !is_full(rep)) {
        change(rep, false);
    }
}

void rguard__disk_full_start_failed(rguard_replica *rep, int error)
{
    rep->full.now = error == -ENOSPC;
}

/* The node campaigns after all if no leader appears, because this node's log may be the only one
 * that is long enough, or all disks may be full. */
bool rguard__disk_full_bars_campaign(const rguard_replica *rep)
{
    return rep->full.now && !is_majority(rep, 1) &&
           rguard__now(&rep->node) - MAX(rep->full.since_ms, rep->libraft.leader_heard_ms) <
               (uint64_t)CAMPAIGN_DELAY * rep->node.opt.election_ms;
}

/* ---- making room for a snapshot -------------------------------------------------------------- */

/* A worker verifies the newest snapshot, before it becomes the only source of the state. */
struct verification
{
    rguard_replica *rep;
    struct rguard_wal_member own;
    uint64_t index;
    int status;
};

/* Tells whether the snapshot at @index is the newest, and the engine needs nothing from before it. */
static bool may_rely_on(const rguard_replica *rep, uint64_t index)
{
    if (index == 0 || index != rguard__snapshot_index(rep->raft)) {
        return false;
    }
    if (!rguard__may(&rep->node, RGUARD_MAY_STORE | RGUARD_MAY_BEGIN | RGUARD_MAY_SAVE)) {
        return false;
    }
    /* A doubted snapshot may be wrong, and goes when the rebuild is over. */
    if (rguard__snap_any(&rep->storage.snaps, RGUARD_SNAP_DOUBTED)) {
        return false;
    }
    /* A snapshot that is being stored or installed is about to become the newest. */
    if (rguard__stores_snapshot(rep->raft) || rguard__installing(rep->raft)) {
        return false;
    }
    /* A load can still fail, and a member without a state tries its older snapshots. */
    if (!rguard__may_load(rep) || rguard__lacks_state(&rep->node)) {
        return false;
    }
    /* An engine that is behind the snapshot still needs the log that it covers. */
    return rguard__engine_index(&rep->node, rep->raft) >= index;
}

static void verify_work(void *user)
{
    struct verification *v = user;
    struct rguard_disk *d = v->rep->node.disk;
    struct listing l;
    v->status = rguard__snapshots_list(d, &l) == 0 && l.n > 0 && l.files[0].index == v->index
                    ? rguard__snapshot_read(d, &l.files[0], &v->own, true, NULL)
                    : -ENOENT;
}

static void verify_done(void *user)
{
    struct verification *v = user;
    rguard_replica *rep = v->rep;
    if (v->status == 0) {
        rep->full.verified = v->index;
    } else if (!rguard__blames_snapshot(v->status)) {
        /* The error does not show a bad snapshot, so the same one may be verified again. */
        rep->full.tried = 0;
    }
    free(v);
}

static void rely_on_verified(rguard_replica *rep)
{
    const bool has_yielded = rep->storage.compaction.yielded;
    const uint64_t index = rep->full.verified;
    if (!(has_yielded || rep->full.now) || !may_rely_on(rep, index)) {
        return;
    }
    rep->full.verified = 0;
    /* A rebuild has removed the file since it was verified. */
    if (rguard__snapshot_in_log(&rep->storage) != index) {
        rep->full.tried = 0;
        return;
    }
    rguard__snapshot_keep_least(&rep->storage, index);
    if (has_yielded) {
        rguard_wal_yield(rep->node.wal);
    }
}

bool rguard__disk_may_lack_space(const rguard_replica *rep)
{
    struct rguard_disk *d = rep->node.disk;
    return d->ops->free_bytes == NULL ||
           d->ops->free_bytes(d) < rep->storage.compaction.state_bytes + AMPLE;
}

void rguard__disk_full_make_room(rguard_replica *rep)
{
    if (rguard__may(&rep->node, RGUARD_MAY_STORE)) {
        rguard__snapshot_make_room(&rep->storage, 0);
    }
    verify_newest(rep);
}

static void verify_newest(rguard_replica *rep)
{
    const uint64_t index = rguard__snapshot_index(rep->raft);
    struct verification *v =
        index != rep->full.tried && may_rely_on(rep, index) ? malloc(sizeof *v) : NULL;
    if (v == NULL) {
        return;
    }
    *v = (struct verification){.rep = rep, .own = rep->node.member, .index = index};
    if (rep->node.net->work(rep->node.channel, verify_work, verify_done, v) == 0) {
        rep->full.tried = index;
    } else {
        free(v);
    }
}

/* ---- a leader -------------------------------------------------------------------------------- */

static bool majority_lacks(rguard_replica *rep, uint64_t bytes)
{
    return !is_majority(rep, others_with_space(rep, bytes, false) + 1);
}

bool rguard__disk_full_stops_log(rguard_replica *rep)
{
    return rep->full.now || majority_lacks(rep, UINT64_MAX);
}

/* Tells whether this disk and a majority have space for so many @bytes and SPARE more, beside their reserve. */
static bool has_spare(rguard_replica *rep, uint64_t bytes)
{
    const uint64_t ample = bytes + SPARE + (bytes + SPARE) / 32 + reserve(rep);
    return !lacks(rep, ample) && !majority_lacks(rep, ample);
}

bool rguard__disk_is_ample(rguard_replica *rep)
{
    /* A disk counts as full below twice its reserve, of which has_spare() keeps one. */
    return !rep->full.now && has_spare(rep, rep->requests.inflight_bytes + reserve(rep));
}

bool rguard__disk_takes_time(rguard_replica *rep)
{
    const uint64_t needed = rep->requests.inflight_bytes + RECORD + reserve(rep) / 2;
    return !lacks(rep, needed) && !majority_lacks(rep, needed);
}

int rguard__disk_full_admit(rguard_replica *rep, size_t bytes)
{
    const uint64_t all = rep->requests.inflight_bytes + bytes;
    /* A single proposal is checked by itself. The second of a batch checks for those that may follow it. */
    if (rep->libraft.staged.n == 0) {
        rep->full.spare = 0;
    } else if (rep->libraft.staged.n == 1) {
        rep->full.spare = has_spare(rep, all) ? SPARE : 0;
    }
    if (bytes < rep->full.spare) {
        rep->full.spare -= bytes;
        return 0;
    }
    /* A small command may be one that deletes, so it may use most of the reserve. */
    const uint64_t kept = reserve(rep) / (bytes > SMALL ? 1 : 4), needed = all + all / 32 + kept;
    int rv = rguard__log_admit(&rep->storage, needed);
    if (rv != 0) {
        rep->full.wanted = bytes + bytes / 32 + kept;
    }
    rv = rv == 0 && majority_lacks(rep, needed) ? -ENOSPC : rv;
    rep->full.refused += rv == -ENOSPC;
    return rv;
}

static uint64_t cost(const struct raft_entry *e)
{
    return RECORD + e->buf.len + e->buf.len / 32;
}

/* Returns how many of the entries in @a fit into so many bytes of free @space. They leave the block that an
 * install needs, since that would otherwise take a new segment, and the two that may follow their own. */
static unsigned that_fit(const rguard_replica *rep, const struct raft_append_entries *a,
                         uint64_t space)
{
    uint64_t bytes = MAX(reserve(rep) / 16, 3 * SMALL);
    unsigned n = 0;
    while (n < a->n_entries && (bytes += cost(&a->entries[n])) <= space) {
        n++;
    }
    return n;
}

/* libraft would otherwise send all that the peer lacks, at every heartbeat. */
void rguard__disk_full_outgoing(rguard_replica *rep, struct raft_message *m)
{
    const uint64_t space = rguard__free_space_of(&rep->peers, m->server_id);
    if (m->type == RAFT_IO_APPEND_ENTRIES && space != UINT64_MAX) {
        m->append_entries.n_entries = that_fit(rep, &m->append_entries, space);
    }
}

/* ---- a follower ------------------------------------------------------------------------------ */

/* A follower that lacks the space for its leader's snapshot can free its log only with a snapshot of its own.
 * After a start, that waits until libraft has committed the entry of a durable engine's state. The leader's
 * heartbeats cannot commit it, because they begin after this log's end. So @m is turned into the heartbeat for
 * that entry, which the leader has too, since it was committed before the engine got it. */
static void commit_kept_state(rguard_replica *rep, struct raft_message *m)
{
    struct raft_append_entries *a = &m->append_entries;
    const uint64_t kept = rep->apply.durable.kept;
    if (rep->full.file == 0 || rguard__committed(rep->raft) >= kept) {
        return;
    }
    /* A heartbeat can commit only an entry that this log has, and that the leader has committed. */
    if (kept > MIN(rguard__stored(rep->raft), a->leader_commit)) {
        return;
    }
    /* The log of a database that is ahead may have another entry there. */
    if (rep->apply.durable.wait != RGUARD_DURABLE_IS_LOGGED) {
        return;
    }
    /* A message that begins within this log needs no help to commit. */
    if (a->prev_log_index <= rguard__log_last(rep->raft)) {
        return;
    }
    rguard__rpc_keep_entries(m, 0);
    a->prev_log_index = kept;
    a->prev_log_term = rguard__log_term(rep->raft, kept);
}

/* Tells whether the leader that has sent @a has waited an election timeout for this node to store its first entry. */
static bool holds_up_first_commit(rguard_replica *rep, const struct raft_append_entries *a)
{
    struct rguard_disk_full *f = &rep->full;
    const uint64_t now = rguard__now(&rep->node), last = rguard__log_last(rep->raft);
    if (a->term > f->leader_term) {
        f->leader_term = a->term;
        f->leader_since_ms = now;
    }
    /* This log has the leader's first entry already. */
    if (rguard__log_term(rep->raft, last) >= a->term) {
        return false;
    }
    /* The leader commits without this node. */
    if (a->leader_commit > last) {
        return false;
    }
    return now - f->leader_since_ms >= rep->node.opt.election_ms;
}

/* Returns how much space there is for the entries in @a. Nothing is applied before a leader's first commit, so no
 * snapshot may come to free the log. That entry may therefore take a segment of the space that is kept for one. */
static uint64_t space_for(rguard_replica *rep, const struct raft_append_entries *a)
{
    const uint64_t space = rguard__log_space(&rep->storage, UINT32_MAX),
                   segment = rguard__segment_bytes(&rep->storage);
    const bool has_segment =
        !rguard_wal_is_full(rep->node.wal) && rguard__disk_space(&rep->storage) >= segment;
    return holds_up_first_commit(rep, a) && has_segment ? MAX(space, segment) : space;
}

/* Without its entries the message is a heartbeat. The leader hears of the free space before it gets
 * the answer to that. */
void rguard__disk_full_incoming(rguard_replica *rep, struct raft_message *m)
{
    const struct raft_append_entries *a = &m->append_entries;
    if (m->type != RAFT_IO_APPEND_ENTRIES || !rep->full.now) {
        return;
    }
    const uint64_t space = space_for(rep, a);
    rep->full.leader_commit = a->leader_commit;
    commit_kept_state(rep, m);
    rguard__rpc_keep_entries(m, that_fit(rep, a, space));
    rguard__free_space_report(&rep->peers, m->server_id, space);
}

void rguard__disk_full_needs_snapshot(rguard_replica *rep, uint64_t bytes)
{
    rep->full.file = bytes + reserve(rep);
    rguard__disk_full_make_room(rep);
}

bool rguard__disk_full_may_receive(rguard_replica *rep, uint64_t bytes)
{
    if (rep->full.file != 0) {
        /* The leader's snapshot may have shrunk. */
        rguard__disk_full_needs_snapshot(rep, bytes);
    }
    return rep->full.file == 0 || rguard__disk_space(&rep->storage) >= rep->full.file;
}

/* An install cannot be taken back. It needs space for the unwritten end of the file, for the reset
 * of the log, and for the growth of a durable engine's state, which is counted twice for its
 * pages. It may take the space that is kept for a snapshot of this replica, which it makes needless. */
bool rguard__disk_full_may_install(rguard_replica *rep, uint64_t len, uint64_t unwritten)
{
    const uint64_t growth = len - MIN(len, rep->storage.compaction.state_bytes);
    const uint64_t bytes = unwritten + (rep->apply.engine.durable != NULL ? 2 * growth : 0);
    const uint64_t segment =
        rguard_wal_room(rep->node.wal) < SMALL ? rguard__segment_bytes(&rep->storage) : 0;
    const bool log_takes = !rguard_wal_is_full(rep->node.wal) &&
                           !(rep->full.now && rep->storage.appends_in_flight > 0);
    /* A new segment has the log's reserve in it, so only the notes of the load come on top. */
    const uint64_t needs = bytes + MAX(segment + 2 * SMALL, reserve(rep));
    if (log_takes && rguard__disk_space(&rep->storage) >= needs) {
        return true;
    }
    rguard__disk_full_needs_snapshot(rep, bytes);
    return false;
}
