/* SPDX-License-Identifier: Apache-2.0 */
/* A member that was away during a tie decides it by replaying the disputed entries itself. A snapshot
 * from either side would only repeat that side's opinion, so those are withheld (content.c). Storing
 * them frees the log in memory. On the disk the log is retained, and a leader sends it from there:
 *
 *     confirmed snapshot | entries on the disk only ... | withheld snapshot | entries in memory
 *     feed.c sends it      this file sends them                               libraft sends them
 *
 * libraft asks for a snapshot whenever a follower lacks an entry that has left memory. The follower
 * gets one AppendEntries instead, and its answer makes libraft ask again.
 *
 * Invariant: only committed entries are sent from the disk. */
#include "raftlog/replica/replica.h"

#include <raftguard/testing.h>

#include <inttypes.h>
#include <stdlib.h>

#define BATCH_ENTRIES 512u
#define DISK_MARGIN   5u /* times the space that one snapshot and its log need (compaction.c) */

static bool term_at(rguard_replica *rep, uint64_t index, raft_term *term);
static bool is_in_flight(rguard_replica *rep, uint64_t peer, uint64_t next);
static unsigned read_batch(rguard_replica *rep, uint64_t first, struct raft_entry *entries);

void rguard__backfill_retain(rguard_replica *rep, struct rguard_put *put)
{
    const struct rguard_storage *st = &rep->storage;
    struct raft_snapshot *s =
        rguard__snapshot_before(rep->node.disk, &rep->node.member, rep->content.withheld, false);
    const uint64_t base = s != NULL ? s->index : 0;
    rguard__snapshot_free(s);
    if (rguard__log_begins(&rep->node) > base + 1 || rep->peers.agreement.undecidable ||
        RGUARD_TEST_OFF("backfill")) {
        return;
    }
    if (rguard__disk_room(st) / DISK_MARGIN <
        rguard__compaction_needs(st, st->compaction.state_bytes)) {
        rguard__say(&rep->node, RGUARD_LOG_WARN,
                    "little room on the disk: the log from entry %" PRIu64
                    " on is no longer retained for a member that could decide a tie",
                    base + 1);
        return;
    }
    put->retained = base + 1;
}

bool rguard__backfill_send(rguard_replica *rep, uint64_t peer)
{
    const uint64_t next = rguard__progress(rep->raft, peer).next;
    struct raft_entry entries[BATCH_ENTRIES];
    struct raft_message m = {.type = RAFT_IO_APPEND_ENTRIES, .server_id = peer};
    struct raft_append_entries *a = &m.append_entries;
    if (next < rguard__log_begins(&rep->node) || next > rguard__committed(rep->raft) ||
        !term_at(rep, next - 1, &a->prev_log_term) || RGUARD_TEST_OFF("backfill")) {
        return false;
    }
    const unsigned n = is_in_flight(rep, peer, next) ? 0 : read_batch(rep, next, entries);
    a->term = rguard__term(rep->raft);
    a->prev_log_index = next - 1;
    a->entries = entries;
    a->n_entries = n;
    a->leader_commit = a->prev_log_index + n;
    RGUARD_ASSERT(a->leader_commit <= rguard__committed(rep->raft));
    (void)rguard__io_send(&rep->libraft.io, NULL, &m, NULL); /* It copies the entries. */
    for (unsigned i = 0; i < n; i++) {
        free(entries[i].buf.base);
    }
    return true;
}

/* The entry in front of the log is known only as the last one of a snapshot. */
static bool term_at(rguard_replica *rep, uint64_t index, raft_term *term)
{
    struct rguard_wal_record rec = {.term = 0};
    if (index == 0 || rguard_wal_stat(rep->node.wal, index, &rec) == 0) {
        *term = rec.term;
        return true;
    }
    struct raft_snapshot *s =
        rguard__snapshot_before(rep->node.disk, &rep->node.member, index + 1, false);
    const bool found = s != NULL && s->index == index;
    if (found) {
        *term = s->term;
    }
    rguard__snapshot_free(s);
    return found;
}

/* libraft asks at every heartbeat. A batch is repeated only after an election timeout, so that a
 * slow link is not filled with copies; until then the follower gets a heartbeat. */
static bool is_in_flight(rguard_replica *rep, uint64_t peer, uint64_t next)
{
    struct rguard_backfill *all = rep->transfers.backfills, *b = all;
    const uint64_t now = rguard__now(&rep->node);
    for (unsigned i = 1; i < RGUARD_CHANNEL_MAX_PEERS && b->peer != peer; i++) {
        b = all[i].peer == peer || all[i].sent_ms < b->sent_ms ? &all[i] : b;
    }
    if (b->peer == peer && b->first == next && now - b->sent_ms < rep->node.opt.election_ms) {
        return true;
    }
    *b = (struct rguard_backfill){.peer = peer, .first = next, .sent_ms = now};
    return false;
}

/* Reads about one frame of entries. A record that cannot be read ends the batch, and is tried again
 * with the next one: the scrubber repairs it meanwhile. */
static unsigned read_batch(rguard_replica *rep, uint64_t first, struct raft_entry *entries)
{
    struct rguard_wal_record rec;
    size_t bytes = 0;
    unsigned n = 0;
    while (n < BATCH_ENTRIES && first + n <= rguard__committed(rep->raft) &&
           rguard_wal_stat(rep->node.wal, first + n, &rec) == 0 &&
           (n == 0 || bytes + rec.len <= RGUARD_FRAME_CHUNK)) {
        void *data = malloc((size_t)rec.len + 1);
        if (data == NULL || rguard_wal_read(rep->node.wal, first + n, &rec, data, rec.len) != 0) {
            free(data);
            break;
        }
        entries[n++] = (struct raft_entry){
            .term = rec.term, .type = (unsigned short)rec.type, .buf = {data, rec.len}};
        bytes += rec.len;
    }
    return n;
}
