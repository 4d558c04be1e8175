/* SPDX-License-Identifier: Apache-2.0 */
/* A leader sends its newest snapshot to a follower (net/snapshot.h). A worker reads one chunk at a
 * time, so that whatever else the loop has to do comes between two of them.
 *
 * A feed outlives a broken connection, and newer snapshots: its file stays, and so does the log
 * behind it (storage/compaction.c). It ends when the follower has acknowledged the snapshot, or is
 * gone, or the log has gone after all. If need be, libraft then asks for another.
 *
 * A peer of a release that knows no chunks is sent all of it in one frame. */
#include "raftlog/multiraft/admit.h"
#include "raftlog/replica/replica.h"

#include <raftguard/crc32c.h>
#include <raftguard/failpoint.h>
#include <raftguard/testing.h>

#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>

#define PATIENCE 30u /* election timeouts, with a follower that says nothing */

struct rguard_feed
{
    rguard_replica *rep;
    struct rguard_feed *next;
    struct rguard_install *install;
    uint64_t peer, term;
    bool one_piece;
    bool busy;     /* the worker has it, or the channel */
    bool rejected; /* a follower could not load its snapshot */

    struct rguard_transfer place; /* what is sent next, and how far; round 0: not open yet */
    uint64_t heard_ms;
    uint64_t applied; /* at the last tick */
    int64_t budget;   /* bytes until the next one */

    /* The worker's, while it is busy. */
    struct rguard_wal_member own;
    bool verifies;
    uint64_t withheld; /* only a snapshot in front of this entry may be sent; 0: any */
    struct rguard_snapshot_note note;
    struct rguard_snapshot_reader reader;
    uint8_t *bytes;
    struct rguard_transfer part;
    int status;
};

static void read_next(struct rguard_feed *f);
static bool backfill_send(rguard_replica *rep, uint64_t peer);
static bool term_at(rguard_replica *rep, uint64_t index, raft_term *term);
static bool is_in_flight(rguard_replica *rep, uint64_t peer, uint64_t next);
static unsigned read_batch(rguard_replica *rep, uint64_t first, struct raft_entry *entries);

static void feed_free(struct rguard_feed *f)
{
    struct rguard_feed **link = &f->rep->transfers.feeds;
    while (*link != f) {
        link = &(*link)->next;
    }
    *link = f->next;
    rguard__count_snapshot_send(&f->rep->node, f->peer, false);
    rguard__reader_close(&f->reader);
    free(f->bytes);
    free(f);
}

/* @status 0: libraft has an answer to wait for. */
static void feed_end(struct rguard_feed *f, int status)
{
    rguard__install_sent(&f->rep->libraft, f->install, status);
    if (status != 0) {
        rguard__await_snapshot(&f->rep->libraft, f->peer, 0);
    }
    feed_free(f);
}

static bool still_leads(const struct rguard_feed *f)
{
    const rguard_replica *rep = f->rep;
    return rguard__leads(rep->raft) && rguard__term(rep->raft) == f->term && !rep->node.muted &&
           !rep->node.ended && !rep->node.dead;
}

static bool takes_chunks(rguard_replica *rep, uint64_t peer)
{
    const struct rguard_peer_state *c = rguard__peer_state(&rep->peers, peer);
    return c != NULL && (c->handshake.can & RGUARD_CAN_CHUNKS) != 0 && !RGUARD_TEST_OFF("chunks");
}

static bool is_known(rguard_replica *rep, uint64_t peer)
{
    return rguard__peer_status(&rep->peers, peer) != RGUARD_PEER_UNKNOWN;
}

static struct raft_message message(const struct rguard_feed *f)
{
    const struct rguard_snapshot_head *h = &f->reader.head;
    return (struct raft_message){.type = RAFT_IO_INSTALL_SNAPSHOT,
                                 .server_id = f->peer,
                                 .install_snapshot = {.term = f->term,
                                                      .last_index = h->index,
                                                      .last_term = h->term,
                                                      .conf = f->reader.conf,
                                                      .conf_index = h->conf_index}};
}

static void cannot_send(struct rguard_feed *f)
{
    rguard__say(&f->rep->node, RGUARD_LOG_ERROR, "no snapshot is sent to peer %llu: %s",
                (unsigned long long)f->peer,
                f->status == RGUARD_ENOTSUP ? "its release cannot take this one; upgrade it"
                                            : rguard_strerror(f->status));
    f->rep->transfers.doubt |= f->status != RGUARD_ENOTSUP;
    feed_end(f, f->status == RGUARD_ECORRUPT ? f->status : 0); /* else after libraft's timeout */
}

/* ---- chunks ---------------------------------------------------------------------------------- */

static void offer(struct rguard_feed *f)
{
    rguard_replica *rep = f->rep;
    const struct raft_message m = message(f);
    struct rguard_transfer t = f->place;
    if (takes_chunks(rep, f->peer) && rguard__rpc_encode(&rep->peers.out, &m, 0, 0) == 0) {
        rguard__peer_state(&rep->peers, f->peer)->given = t.index;
        t.rest = rep->peers.out.bytes;
        t.len = rep->peers.out.len;
        t.rest_crc = rguard_crc32c(0, t.rest, t.len);
        (void)rguard__transfer_send(&rep->node, f->peer, RGUARD_FRAME_OFFER, &t);
    }
}

static void read_work(void *user)
{
    struct rguard_feed *f = user;
    f->reader.at = f->part.at;
    f->status = rguard__reader_read(&f->reader, f->bytes, f->part.len);
    f->part.rest_crc = f->status == 0 ? rguard_crc32c(0, f->bytes, f->part.len) : 0;
}

static void read_done(void *user)
{
    struct rguard_feed *f = user;
    f->busy = false;
    if (f->status != 0) {
        cannot_send(f);
        return;
    }
    if (f->part.at == f->place.at && still_leads(f)) {
        (void)RGUARD_FP_DAMAGE("raftlog/snapshot.chunk", "a chunk of a snapshot, before it is sent",
                               0, f->bytes, f->part.len);
        if (!takes_chunks(f->rep, f->peer) ||
            rguard__transfer_send(&f->rep->node, f->peer, RGUARD_FRAME_PART, &f->part) != 0) {
            f->place.upto = 0; /* until it asks again */
            return;
        }
        f->place.at += f->part.len;
        f->budget -= (int64_t)f->part.len;
    }
    read_next(f);
}

static void read_next(struct rguard_feed *f)
{
    const struct rguard_node *node = &f->rep->node;
    if (f->busy || !still_leads(f) || f->place.at >= f->place.upto || f->budget <= 0) {
        return;
    }
    const uint64_t wanted = f->place.upto - f->place.at;
    f->part = f->place;
    f->part.rest = f->bytes;
    f->part.len = wanted < rguard__chunk_bytes(node) ? wanted : rguard__chunk_bytes(node);
    f->busy = node->net->work(node->channel, read_work, read_done, f) == 0;
}

static struct rguard_feed *feed_of(const rguard_replica *rep, uint64_t peer)
{
    struct rguard_feed *f = rep->transfers.feeds;
    while (f != NULL && f->peer != peer) {
        f = f->next;
    }
    return f;
}

bool rguard__feeds_reject(rguard_replica *rep, uint64_t peer, uint64_t index)
{
    struct rguard_feed *f = feed_of(rep, peer);
    if (f == NULL || f->place.round == 0 || f->place.index != index || f->rejected) {
        return false;
    }
    for (f = rep->transfers.feeds; f != NULL; f = f->next) {
        f->rejected = f->rejected || f->place.index == index;
    }
    return true;
}

void rguard__feed_want(rguard_replica *rep, uint64_t peer, const struct rguard_transfer *want)
{
    struct rguard_feed *f = feed_of(rep, peer);
    if (f == NULL || f->place.round == 0 || !rguard__same_data(&f->place, want)) {
        return;
    }
    if (want->round == f->place.round) {
        f->place.round++;
        f->place.at = want->at;
    }
    f->place.upto = want->upto;
    read_next(f);
}

/* A leader that has applied nothing since the last tick has no clients to spare. */
static void renew_budget(struct rguard_feed *f)
{
    const struct rguard_replica_options *o = &f->rep->node.opt;
    const uint64_t applied = rguard__applied(f->rep->raft);
    const uint64_t per_ms = o->transfer_bytes_per_second / 1000 + 1;
    const int64_t debt = f->budget < 0 ? f->budget : 0;
    bool unlimited = applied == f->applied || per_ms > INT32_MAX || RGUARD_TEST_OFF("throttle");
    f->budget = unlimited ? INT64_MAX : debt + (int64_t)(per_ms * o->heartbeat_ms);
    f->applied = applied;
}

/* ---- one piece ------------------------------------------------------------------------------- */

static int read_piece(struct rguard_feed *f)
{
    const struct rguard_snapshot_head *h = &f->reader.head;
    if (!rguard__form_is_plain(h->form) || h->bytes > RGUARD_MAX_ONE_PIECE - RGUARD_QUERY_BYTES) {
        return RGUARD_ENOTSUP;
    }
    f->bytes = malloc(h->bytes + 1);
    return f->bytes != NULL ? rguard__reader_read(&f->reader, f->bytes, h->bytes) : -ENOMEM;
}

static void piece_sent(void *user, int status)
{
    feed_end(user, status);
}

static void send_piece(struct rguard_feed *f)
{
    struct raft_message m = message(f);
    unsigned frames = 0;
    m.install_snapshot.data = (struct raft_buffer){f->bytes, f->reader.head.bytes};
    int rv = rguard__message_send(&f->rep->peers, &m, piece_sent, f, &frames);
    free(f->bytes);
    f->bytes = NULL;
    f->busy = true;
    if (rv != 0) {
        feed_end(f, rv);
    }
}

/* ---- begin and end --------------------------------------------------------------------------- */

static uint64_t first_withheld(const rguard_replica *rep)
{
    return RGUARD_TEST_OFF("withheld") ? 0 : rep->content.withheld;
}

/* Damaged data shows at the last chunk. Only after that is a file read once more beforehand. */
static void open_work(void *user)
{
    struct rguard_feed *f = user;
    const struct rguard_node *node = &f->rep->node;
    struct raft_snapshot *s = NULL;
    f->status = RGUARD_FP_NEGERR("raftlog/snapshot.get", "before a snapshot is read to be sent");
    if (f->status == 0 && f->withheld != 0) {
        s = rguard__snapshot_before(node->disk, &f->own, f->withheld, f->verifies);
    } else if (f->status == 0) {
        (void)rguard__snapshot_find(node->disk, &f->own, f->verifies ? 0 : UINT64_MAX, &s,
                                    &f->note);
    }
    if (s == NULL) {
        return;
    }
    f->status = rguard__reader_open(&f->reader, node->disk, s->index, s->term);
    rguard__snapshot_free(s);
    if (f->status == 0 && f->one_piece) {
        f->status = read_piece(f);
    } else if (f->status == 0) {
        f->bytes = malloc(rguard__chunk_bytes(node));
        f->status = f->bytes != NULL ? 0 : -ENOMEM;
    }
}

static bool log_follows(const struct rguard_feed *f)
{
    const uint64_t index = f->reader.head.index;
    const bool on_disk = index < f->rep->content.withheld && /* backfill.c sends it */
                         rguard__log_begins(&f->rep->node) <= index + 1;
    return index != 0 && (on_disk || rguard__log_term(f->rep->raft, index) != 0);
}

/* False if this replica or a follower has failed to load the snapshot at @index. */
static bool loads(const rguard_replica *rep, uint64_t index)
{
    const uint64_t unloadable = rep->storage.unloadable;
    return index != rep->blame.rejected && (unloadable == 0 || index < unloadable);
}

/* The newest one is damaged or withheld, or was dropped because the replica had diverged. */
static void make_another(const struct rguard_feed *f)
{
    rguard_replica *rep = f->rep;
    if (f->note.why != 0) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR, "%s is damaged: another one is made",
                    f->note.bad);
    }
    if (!RGUARD_TEST_OFF("snapshot_renew") && !RGUARD_TEST_OFF("snapshot_present")) {
        rguard__snapshot_now(&rep->libraft);
    }
}

/* libraft starts from entry 1 with a peer that it could not reach, and so from a snapshot. None is
 * stored during a dispute, which that peer may have to decide: it is asked where its log ends. */
static void try_the_log(const struct rguard_feed *f)
{
    rguard_replica *rep = f->rep;
    if (rep->peers.confirmation.disputed && rguard__progress(rep->raft, f->peer).next == 1 &&
        !RGUARD_TEST_OFF("try_the_log")) {
        rguard__forget_progress(&rep->libraft, f->peer);
    }
}

static void opened(struct rguard_feed *f)
{
    rguard_replica *rep = f->rep;
    const struct rguard_snapshot_head *h = &f->reader.head;
    const bool usable = log_follows(f) && loads(rep, h->index) &&
                        (first_withheld(rep) == 0 || h->index < first_withheld(rep));
    const bool bad = f->note.why != 0 || !usable;
    rep->transfers.doubt = bad || (rep->transfers.doubt && !f->verifies);
    rep->transfers.awaited = !usable;
    if (!usable && rep->content.withheld == 0) {
        try_the_log(f);
    }
    if (bad) {
        make_another(f);
    }
    if (!still_leads(f) || !usable) {
        feed_end(f, RGUARD_ECANCELED);
        return;
    }
    rguard__await_snapshot(&rep->libraft, f->peer, h->index);
    if (f->one_piece) {
        send_piece(f);
        return;
    }
    f->place = (struct rguard_transfer){
        .index = h->index, .bytes = h->bytes, .form = h->form, .crc = h->crc, .round = 1};
    f->heard_ms = rguard__now(&rep->node);
    renew_budget(f);
    offer(f);
}

static void open_done(void *user)
{
    struct rguard_feed *f = user;
    rguard_replica *rep = f->rep;
    f->busy = false;
    rguard__turn_begin(rep);
    if (rguard__peer_engine_version(&rep->peers, f->peer) < rguard__version_in_use(&rep->apply) &&
        !RGUARD_TEST_OFF("too_new")) {
        f->status = RGUARD_ENOTSUP;
    }
    if (!still_leads(f)) {
        feed_end(f, RGUARD_ECANCELED);
    } else if (f->status != 0) {
        cannot_send(f);
    } else {
        opened(f);
    }
    rguard__turn_end(rep);
}

int rguard__feed_begin(rguard_replica *rep, uint64_t peer)
{
    bool renews = rep->transfers.doubt &&
                  (rguard__stores_snapshot(rep->raft) || rguard__compaction_pauses(&rep->storage));
    if (!is_known(rep, peer) || (first_withheld(rep) != 0 && backfill_send(rep, peer)) || renews ||
        !rguard__may_send_snapshot(&rep->node, peer)) {
        return RGUARD_EBUSY;
    }
    struct rguard_feed *f = malloc(sizeof *f);
    if (f == NULL) {
        return -ENOMEM;
    }
    *f = (struct rguard_feed){.rep = rep,
                              .next = rep->transfers.feeds,
                              .install = rguard__install_begin(&rep->libraft, peer),
                              .peer = peer,
                              .term = rguard__term(rep->raft),
                              .one_piece = !takes_chunks(rep, peer),
                              .busy = true,
                              .own = rep->node.member,
                              .withheld = first_withheld(rep),
                              .verifies = rep->transfers.doubt};
    if (f->install == NULL) {
        free(f);
        return 0;
    }
    rep->transfers.feeds = f;
    rguard__count_snapshot_send(&rep->node, peer, true);
    int rv = rep->node.net->work(rep->node.channel, open_work, open_done, f);
    if (rv != 0) {
        feed_end(f, rv);
    }
    return rv;
}

static bool is_acknowledged(const struct rguard_feed *f)
{
    const struct rguard_progress p = rguard__progress(f->rep->raft, f->peer);
    return p.has >= f->place.index && p.next > f->place.index;
}

static bool is_over(const struct rguard_feed *f)
{
    rguard_replica *rep = f->rep;
    const struct rguard_progress p = rguard__progress(rep->raft, f->peer);
    bool gone =
        p.next == 0 || (is_known(rep, f->peer) && !takes_chunks(rep, f->peer)) ||
        rguard__now(&rep->node) - f->heard_ms > (uint64_t)PATIENCE * rep->node.opt.election_ms;
    return !still_leads(f) || is_acknowledged(f) || f->rejected || gone || !log_follows(f);
}

static void tick(struct rguard_feed *f)
{
    const struct rguard_peer_state *c = rguard__peer_state(&f->rep->peers, f->peer);
    f->heard_ms = c != NULL && c->heard_ms > f->heard_ms ? c->heard_ms : f->heard_ms;
    if (!is_over(f)) {
        rguard__await_snapshot(&f->rep->libraft, f->peer, f->place.index);
        renew_budget(f);
        offer(f);
        read_next(f);
    } else if (f->busy) {
        f->budget = 0;
    } else {
        if (still_leads(f) && is_acknowledged(f)) {
            f->rep->blame.complaints = 0;
        }
        feed_end(f, RGUARD_ECANCELED);
    }
}

void rguard__feeds_tick(rguard_replica *rep)
{
    for (struct rguard_feed *f = rep->transfers.feeds, *next; f != NULL; f = next) {
        next = f->next;
        if (f->place.round != 0) {
            tick(f);
        }
    }
}

uint64_t rguard__feeds_oldest(const rguard_replica *rep)
{
    uint64_t oldest = UINT64_MAX;
    for (const struct rguard_feed *f = rep->transfers.feeds; f != NULL; f = f->next) {
        oldest = f->place.round != 0 && f->place.index < oldest ? f->place.index : oldest;
    }
    return RGUARD_TEST_OFF("spare_file") ? UINT64_MAX : oldest;
}

void rguard__feeds_free(rguard_replica *rep)
{
    while (rep->transfers.feeds != NULL) {
        feed_free(rep->transfers.feeds);
    }
}

/* ---- backfill -------------------------------------------------------------------------------- */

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

#define BATCH_ENTRIES 512u
#define DISK_MARGIN   5u /* times the space that one snapshot and its log need (compaction.c) */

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
    if (rguard__disk_space(st) / DISK_MARGIN <
        rguard__compaction_needs(st, st->compaction.state_bytes)) {
        rguard__say(&rep->node, RGUARD_LOG_WARN,
                    "little room on the disk: the log from entry %" PRIu64
                    " on is no longer retained for a member that could decide a tie",
                    base + 1);
        return;
    }
    put->retained = base + 1;
}

/* Sends @peer the next entries that it lacks. Returns false if the disk no longer has them. */
static bool backfill_send(rguard_replica *rep, uint64_t peer)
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
