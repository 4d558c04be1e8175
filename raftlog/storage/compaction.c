/* SPDX-License-Identifier: Apache-2.0 */
/* When a snapshot is due, and how much of the log is kept in front of it.
 *
 *     ... gone | kept: half of the room | newest snapshot | since then: the room, then the next one is due
 *
 * Memory and disk follow the size of the state, not its history: the room is half of the state and 16 MiB. An entry takes
 * its bytes and 128 more, for its records in memory. At most 64 MiB are kept in front of a snapshot.
 * Options that count entries come on top.
 *
 * On a disk that has no room for that, both are half as long, or a quarter, and only the newest snapshot is kept (snapshot.c).
 *
 * A leader keeps more, up to four times the room, for a peer that is there and still lacks it: who has loaded a snapshot
 * needs what was written meanwhile, or it would be sent the next one, for ever.
 *
 * Invariant: the entry at a snapshot's index stays in the log. To libraft and to snapshot.c nothing kept means that the
 * snapshot has come from a leader and replaces the log, with whatever was acknowledged behind it. */
#include <errno.h>
#include <limits.h>

#include <raftguard/testing.h>

#include "raftlog/raftlog_internal.h"

#define ENTRY_BYTES   128u
#define LEAST_ROOM    (16u << 20)
#define MOST_KEPT     (64u << 20)
#define FOR_PEERS     4u          /* times the room */
#define SEGMENT       (8u << 20)  /* of the log, by default */
#define BARRIER       (64u << 10) /* bytes that the log has to have left for one */
#define SHED          512u        /* entries that a turn frees, beyond twice those it has applied */
#define PAUSE_MS      1000u
#define LONGEST_PAUSE 60000u
#define PATIENCE_MS   10000u /* with a peer that says nothing ... */
#define LOADING_MS    60000u /* ... or that has been sent a snapshot */

static uint64_t room(const rguard_replica *rep)
{
    uint64_t least = rep->seams.log_room != 0 ? rep->seams.log_room : LEAST_ROOM;
    return RGUARD_TEST_OFF("log_room")
               ? UINT64_MAX / FOR_PEERS
               : (least + rep->compaction.state_bytes / 2) >> rep->compaction.tight;
}

static uint64_t kept(const rguard_replica *rep)
{
    return room(rep) / 2 < MOST_KEPT ? room(rep) / 2 : MOST_KEPT;
}

static uint64_t segment_bytes(const rguard_replica *rep)
{
    return rep->opt.wal_segment_bytes != 0 ? rep->opt.wal_segment_bytes : SEGMENT;
}

/* Two segments: the one that is being written, and the next one. */
uint64_t rguard__compaction_needs(const rguard_replica *rep, uint64_t state)
{
    return LEAST_ROOM + state / 2 + state + 2 * segment_bytes(rep);
}

/* What has no place yet needs one more segment, beside the rest of a snapshot that is being stored. When that is done there
 * may be room. */
int rguard__compaction_takes(const rguard_replica *rep, uint64_t bytes)
{
    const struct rguard_disk_ops *ops = rep->disk->ops;
    const struct raft *r = rep->raft;
    uint64_t left = rguard_wal_room(rep->wal);
    bool storing = r->snapshot.put.data != NULL;
    uint64_t rest = storing ? rep->compaction.state_bytes : 0;
    if (bytes <= left || ops->room == NULL ||
        ops->room(rep->disk) >= bytes - left + segment_bytes(rep) + rest) {
        return 0;
    }
    return storing || (r->snapshot.threshold == 1 && !rguard__compaction_pauses(rep)) ? RGUARD_EBUSY
                                                                                      : -ENOSPC;
}

unsigned rguard__compaction_tight(uint64_t needs, uint64_t free)
{
    return free >= needs || RGUARD_TEST_OFF("tight") ? 0 : free >= needs / 2 ? 1 : 2;
}

static uint64_t bytes_of(const rguard_replica *rep, raft_index index)
{
    const struct raft_entry *e = rguard__log_entry(rep->raft, index);
    return ENTRY_BYTES + (e != NULL ? e->buf.len : 0);
}

void rguard__compaction_rest(rguard_replica *rep)
{
    raft_set_snapshot_threshold(rep->raft, rep->opt.snapshot_threshold);
}

/* Members that began together would take each snapshot together, and no majority would be at ease. So the first one
 * after a start comes earlier, by a part of the room that differs from id to id. */
static uint64_t head_start(const rguard_replica *rep)
{
    uint64_t eighths = (rep->opt.id - 1) * 3 % 8;
    bool by_size = rep->opt.snapshot_threshold == UINT_MAX; /* else the program has said when */
    return rep->compaction.phased || !by_size ? 0 : room(rep) / 8 * eighths;
}

void rguard__compaction_settle(rguard_replica *rep)
{
    struct rguard_compaction *c = &rep->compaction;
    uint64_t shed = SHED;
    while (c->counted < rep->raft->last_applied) {
        c->bytes += bytes_of(rep, ++c->counted);
        shed += 2;
    }
    while (shed > 0 && rep->raft->log.offset < c->shed_to && rguard__log_drop_first(rep->raft)) {
        shed--;
    }
    if (c->bytes + head_start(rep) >= room(rep)) {
        raft_set_snapshot_threshold(rep->raft, 1); /* after the next entry */
    }
}

bool rguard__compaction_pauses(const rguard_replica *rep)
{
    return rep->net->now_ms(rep->channel) < rep->compaction.retry_ms &&
           !RGUARD_TEST_OFF("snapshot_pause");
}

void rguard__compaction_based(rguard_replica *rep, const struct raft_snapshot *s)
{
    struct rguard_compaction *c = &rep->compaction;
    *c = (struct rguard_compaction){.counted = s->index, .state_bytes = rguard__snapshot_bytes(s)};
}

/* To write all of the state again and again, where it does not fit, takes the room that the log needs. */
void rguard__compaction_failed(rguard_replica *rep)
{
    struct rguard_compaction *c = &rep->compaction;
    c->pause_ms = c->pause_ms == 0 ? PAUSE_MS : c->pause_ms * 2;
    c->pause_ms = c->pause_ms < LONGEST_PAUSE ? c->pause_ms : LONGEST_PAUSE;
    c->retry_ms = rep->net->now_ms(rep->channel) + c->pause_ms;
    c->failed_at = rep->raft->last_applied;
}

/* A full disk takes no commands, and libraft no snapshot without one, which may be what makes room. Nothing is gained by
 * another attempt while the state is the same. */
void rguard__compaction_tick(rguard_replica *rep)
{
    const struct raft *r = rep->raft;
    if (r->snapshot.threshold == 1 &&
        rguard__compaction_takes(rep, rep->opt.max_entry_bytes) != 0 &&
        r->last_applied > rep->compaction.failed_at && !rguard__compaction_pauses(rep) &&
        rguard_wal_room(rep->wal) >= BARRIER) {
        rguard__snapshot_renew(rep);
    }
}

/* How many entries up to @index fit into @bytes; at least one. */
static raft_index that_fit(const rguard_replica *rep, raft_index index, uint64_t bytes)
{
    raft_index first = index;
    uint64_t used = bytes_of(rep, index);
    while (first - 1 > rep->raft->log.offset && used + bytes_of(rep, first - 1) <= bytes) {
        used += bytes_of(rep, --first);
    }
    return index - first + 1;
}

/* The last entry that the @i-th server has, or will have when it has loaded what it was sent. */
static raft_index reaches(rguard_replica *rep, unsigned i)
{
    const struct raft *r = rep->raft;
    const struct raft_progress *p = &r->leader_state.progress[i];
    const struct rguard_contact *c = rguard__contact(rep, r->configuration.servers[i].id);
    raft_index last = p->match_index > p->snapshot_index ? p->match_index : p->snapshot_index;
    return c != NULL && c->given > last ? c->given : last;
}

/* Libraft's own note of who answers is wiped at every election timeout, and says nothing of a peer that has a snapshot to
 * read, or to load. */
static bool is_there(rguard_replica *rep, unsigned i)
{
    const struct raft *r = rep->raft;
    const uint64_t id = r->configuration.servers[i].id, now = rep->net->now_ms(rep->channel);
    const struct rguard_contact *c = rguard__contact(rep, id);
    bool there = r->leader_state.progress[i].recent_recv ||
                 (c != NULL && c->heard_ms != 0 && now - c->heard_ms < PATIENCE_MS);
    for (unsigned k = 0; k < RGUARD_CHANNEL_MAX_PEERS && !there; k++) {
        const struct rguard_install *s = &rep->cures.installs[k];
        there = s->peer == id && (s->queued || now - s->sent_ms < LOADING_MS);
    }
    return there;
}

/* The first entry, not before @from, that a peer which is there has to be sent, or that is named to it together with
 * the next one. */
static raft_index needed(rguard_replica *rep, raft_index from, raft_index index)
{
    const struct raft *r = rep->raft;
    raft_index first = index;
    for (unsigned i = 0; r->state == RAFT_LEADER && i < r->configuration.n; i++) {
        if (r->configuration.servers[i].id != r->id && is_there(rep, i)) {
            raft_index has = reaches(rep, i);
            first = has >= from && has < first ? has : first;
        }
    }
    return RGUARD_TEST_OFF("log_for_peers") ? index : first;
}

unsigned rguard__compaction_keep(rguard_replica *rep, raft_index index)
{
    raft_index n = rep->opt.snapshot_trailing != 0 ? rep->opt.snapshot_trailing
                                                   : that_fit(rep, index, kept(rep));
    if (index - needed(rep, 1, index) < n) {
        return (unsigned)n;
    }
    raft_index most = that_fit(rep, index, room(rep) * FOR_PEERS);
    raft_index peers = index - needed(rep, index - most + 1, index) + 1;
    return (unsigned)(n > peers ? n : peers);
}

/* The same, of a log that is still on the disk. */
uint64_t rguard__compaction_begin(const rguard_replica *rep, uint64_t index)
{
    uint64_t first = rguard_wal_first_index(rep->wal), begin = index, bytes = 0;
    const uint64_t count = rep->opt.snapshot_trailing;
    struct rguard_wal_record rec = {.len = 0};
    while (begin > first && bytes <= kept(rep) && (count == 0 || index - begin + 1 < count) &&
           rguard_wal_stat(rep->wal, begin - 1, &rec) == 0) {
        bytes += count != 0 ? 0 : ENTRY_BYTES + rec.len;
        begin -= bytes <= kept(rep);
    }
    return begin;
}
