/* SPDX-License-Identifier: Apache-2.0 */
/* A follower receives the leader's snapshot. net/snapshot.h has the protocol, and send.c
 * the other side. Chunks wait in a ring buffer until the worker writes them:
 *
 *     0                      written          received          written + ring         bytes
 *     | in the temporary file   |  in the ring    |  asked for        |                   |
 *
 * Invariant: libraft hears of a snapshot that it lacks only when all of the data is in the file and
 * has the checksum that it had on the leader's disk. Until then log and state are as they were. The
 * file gets its name when libraft has taken it (store.c). An offer with the term 0 is for a
 * blocked replica, and goes to fill.c instead of libraft. */
#include "guard/support/testing.h"
#include "raftlog/replica/replica.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

/* A follower abandons a partly received snapshot after this many election timeouts in which no
 * leader has offered it. */
#define SILENCE_LIMIT 600u
/* After failing to store a snapshot, a follower ignores offers for an election timeout. The pause
 * doubles up to this many of them, because each attempt is work for the leader. */
#define LONGEST_PAUSE 32u
/* The progress of a transfer is logged every so many election timeouts. */
#define PROGRESS_EVERY 10u

/* A receiver collects one snapshot in a temporary file. It survives a change of leader if the new
 * one offers the same data. */
struct rguard_snapshot_receiver
{
    rguard_replica *rep;
    /* libraft gets this InstallSnapshot once all data has arrived. It has the term of the last
     * offer. */
    struct raft_install_snapshot snapshot;
    /* The leader with this id last offered the snapshot, at this time (ms). */
    uint64_t leader, heard_ms;
    /* The index, size and checksum in here identify the data. */
    struct rguard_transfer data;
    struct rguard_recorded recorded;
    /* So many bytes of the snapshot are in the file, and so many have arrived. The difference waits
     * in the ring buffer. */
    uint64_t written, received;
    uint64_t unlogged_ms; /* The progress has not been logged for this long. */
    /* The receiver is busy while the worker has it, and dropped once the transfer is abandoned. */
    bool busy, dropped;

    /* The next four fields belong to the worker while the receiver is busy. */
    struct rguard_wal_member own;
    struct rguard_snapshot_writer writer;
    size_t writing; /* The worker is writing this many bytes. */
    int status;

    /* The ring buffer has this many bytes. */
    size_t capacity;
    uint8_t ring[];
};

static void write_done(void *user);

void rguard__receiver_free(rguard_replica *rep)
{
    struct rguard_snapshot_receiver *in = rep->transfers.receiver;
    if (in != NULL) {
        (void)rguard__writer_end(&in->writer, RGUARD_ECANCELED);
        raft_configuration_close(&in->snapshot.conf);
        free(in);
        rep->transfers.receiver = NULL;
    }
}

/* ---- the worker ------------------------------------------------------------------------------ */

static int begin_file(struct rguard_snapshot_receiver *in)
{
    struct raft_buffer data = {.len = in->data.bytes};
    const struct raft_snapshot s = {.index = in->snapshot.last_index,
                                    .term = in->snapshot.last_term,
                                    .configuration = in->snapshot.conf,
                                    .configuration_index = in->snapshot.conf_index,
                                    .bufs = &data,
                                    .n_bufs = 1};
    const int rv =
        rguard__writer_begin(&in->writer, in->rep->node.disk, &s, in->own.cluster, in->data.form);
    in->writer.head.recorded = in->recorded;
    return rv;
}

static void write_work(void *user)
{
    struct rguard_snapshot_receiver *in = user;
    const struct rguard_snapshot_head *h = &in->writer.head;
    if (in->status == 0 && in->writer.draft == NULL) {
        in->status = begin_file(in);
    }
    if (in->status == 0) {
        in->status =
            rguard__writer_add(&in->writer, in->ring + in->written % in->capacity, in->writing);
    }
    if (in->status == 0 && h->bytes == in->data.bytes && h->crc != in->data.crc &&
        !RGUARD_TEST_OFF("snapshot_crc")) {
        in->status = RGUARD_ECHECKSUM;
    }
    if (in->status != 0 && rguard__writer_end(&in->writer, in->status) == -ENOSPC) {
        (void)rguard__snapshot_keep_one(in->rep->node.disk, &in->own);
    }
}

/* ---- the loop -------------------------------------------------------------------------------- */

/* Returns the offset up to which the ring buffer can take data. */
static uint64_t limit(const struct rguard_snapshot_receiver *in)
{
    return in->data.bytes - in->written < in->capacity ? in->data.bytes
                                                       : in->written + in->capacity;
}

/* Asks the leader for more bytes. With @round 0 it goes on where it is. With the round number of
 * its last offer it goes back, or skips, to the offset that this node has reached. */
static void want(const struct rguard_snapshot_receiver *in, uint64_t round)
{
    struct rguard_transfer t = in->data;
    t.round = round;
    t.at = in->received;
    t.upto = limit(in);
    if (t.at < t.bytes && !in->dropped) {
        (void)rguard__transfer_send(&in->rep->node, in->leader, RGUARD_FRAME_WANT, &t);
    }
}

/* Gives libraft the InstallSnapshot for the complete file. If libraft or the engine does not take
 * it now, the next offer tries again. */
static void hand_in(const struct rguard_snapshot_receiver *in)
{
    struct raft_message m = {.type = RAFT_IO_INSTALL_SNAPSHOT,
                             .server_id = in->leader,
                             .server_address = rguard__address_of(&in->rep->peers, in->leader),
                             .install_snapshot = in->snapshot};
    m.install_snapshot.data.len = in->data.bytes - in->data.form.section;
    if (in->snapshot.term == 0) {
        rguard_replica *rep = in->rep;
        if (rguard__fill_admit(rep, in->leader, &m.install_snapshot)) {
            rguard__fill_load(rep, rguard__receiver_take(rep));
        }
    } else if (m.server_address != NULL &&
               rguard__conf_copy(&in->snapshot.conf, &m.install_snapshot.conf) == 0) {
        rguard__deliver(in->rep, &m);
    }
}

uint64_t rguard__receiver_source(const rguard_replica *rep)
{
    const struct rguard_snapshot_receiver *in = rep->transfers.receiver;
    return in != NULL && rguard__now(&rep->node) - in->heard_ms <= rep->node.opt.election_ms
               ? in->leader
               : 0;
}

struct rguard_snapshot_writer rguard__receiver_take(rguard_replica *rep)
{
    struct rguard_snapshot_receiver *in = rep->transfers.receiver;
    RGUARD_ASSERT(in != NULL && !in->busy && in->written == in->data.bytes);
    const struct rguard_snapshot_writer writer = in->writer;
    in->writer.draft = NULL;
    rep->transfers.backoff_ms = 0;
    rguard__receiver_free(rep);
    return writer;
}

/* Has the worker write the chunks that wait, or gives libraft the complete snapshot. @in may be
 * freed when this function returns. */
static void go_on(struct rguard_snapshot_receiver *in)
{
    const struct rguard_node *node = &in->rep->node;
    if (in->busy || !rguard__may(node, RGUARD_MAY_FINISH)) {
        return;
    }
    RGUARD_ASSERT(in->written <= in->received && in->received <= limit(in));
    const size_t waiting = in->received - in->written,
                 to_end = in->capacity - in->written % in->capacity;
    if (in->dropped || waiting > 0 || in->writer.draft == NULL) {
        in->status = in->dropped ? RGUARD_ECANCELED : 0;
        in->writing = waiting < to_end ? waiting : to_end;
        in->busy = node->net->work(node->channel, write_work, write_done, in) == 0;
    } else if (in->written == in->data.bytes) {
        hand_in(in);
    }
}

static void write_done(void *user)
{
    struct rguard_snapshot_receiver *in = user;
    rguard_replica *rep = in->rep;
    RGUARD_ASSERT(in->busy);
    in->busy = false;
    if (in->status == 0) {
        in->written += in->writing;
        rguard__loop_step_begin(rep);
        want(in, 0);
        go_on(in);
        rguard__loop_step_end(rep);
        return;
    }
    if (in->status == -ENOSPC) {
        rguard__disk_full_needs_snapshot(rep, in->data.bytes);
    }
    if (!in->dropped) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR,
                    "snapshot at index %llu from the leader not stored: %s",
                    in->snapshot.last_index, rguard_strerror(in->status));
        rguard__monitor_snapshot(rep, RGUARD_NOT_STORED, in->data.index, in->data.bytes);
        const uint64_t ms = rep->node.opt.election_ms;
        rguard__timeout_back_off(&rep->transfers.pause, &rep->transfers.backoff_ms,
                                 rguard__now(&rep->node), ms, LONGEST_PAUSE * ms);
    }
    rguard__receiver_free(rep);
}

/* Abandons the transfer. The worker removes the file, and then the receiver is freed. */
static void receiver_drop(rguard_replica *rep)
{
    RGUARD_ASSERT(rep->transfers.receiver != NULL);
    rep->transfers.receiver->dropped = true;
    go_on(rep->transfers.receiver);
}

/* Returns a receiver for @offer, which takes over the configuration in @s, or NULL. */
static struct rguard_snapshot_receiver *receiver_new(rguard_replica *rep,
                                                     const struct rguard_transfer *offer,
                                                     struct raft_install_snapshot *s,
                                                     struct rguard_recorded recorded)
{
    const size_t window = RGUARD_WINDOW_CHUNKS * rguard__chunk_bytes(&rep->node);
    const size_t capacity = offer->bytes < window ? offer->bytes + 1 : window;
    struct rguard_snapshot_receiver *in = malloc(sizeof *in + capacity);
    if (in == NULL) {
        return NULL;
    }
    *in = (struct rguard_snapshot_receiver){.rep = rep,
                                            .snapshot = *s,
                                            .data = {.index = offer->index,
                                                     .bytes = offer->bytes,
                                                     .form = offer->form,
                                                     .crc = offer->crc},
                                            .recorded = recorded,
                                            .own = rep->node.member,
                                            .capacity = capacity};
    raft_configuration_init(&s->conf);
    rguard__say(&rep->node, RGUARD_LOG_INFO, "receiving the snapshot at %llu, %llu bytes",
                s->last_index, (unsigned long long)offer->bytes);
    return in;
}

static void take_offer(rguard_replica *rep, uint64_t peer, const struct rguard_transfer *offer,
                       struct raft_install_snapshot *s, struct rguard_recorded recorded)
{
    if (rep->transfers.receiver == NULL && !rguard__installing(rep->raft) &&
        rguard__may(&rep->node, RGUARD_MAY_CHANGE) &&
        rguard__disk_full_may_receive(rep, offer->bytes)) {
        rep->transfers.receiver = receiver_new(rep, offer, s, recorded);
    }
    struct rguard_snapshot_receiver *in = rep->transfers.receiver;
    if (in == NULL || s->term < in->snapshot.term) {
        return;
    }
    if (!rguard__same_data(&in->data, offer)) {
        receiver_drop(rep);
        return;
    }
    in->leader = peer;
    in->snapshot.term = s->term;
    in->heard_ms = rguard__now(&rep->node);
    want(in, offer->at != in->received ? offer->round : 0);
    go_on(in);
}

void rguard__receiver_on_offer(rguard_replica *rep, uint64_t peer,
                               const struct rguard_transfer *offer)
{
    struct raft_message m;
    if (rguard__timeout_runs(&rep->transfers.pause, rguard__now(&rep->node)) ||
        !rguard__message_decode(&rep->peers, peer, RAFT_IO_INSTALL_SNAPSHOT, offer->rest,
                                offer->len, &m)) {
        return;
    }
    const struct rguard_recorded recorded = m.install_snapshot.data.len >= RGUARD_RECORDED_BYTES
                                                ? rguard__recorded_get(m.install_snapshot.data.base)
                                                : (struct rguard_recorded){.is_known = false};
    raft_free(m.install_snapshot.data.base);
    m.install_snapshot.data = (struct raft_buffer){NULL, 0};
    if (m.install_snapshot.term == 0) {
        if (rguard__fill_helps(rep, offer->index) &&
            peer == rguard__fill_source(rep, rguard__receiver_source(rep)) &&
            !rguard__stores_snapshot(rep->raft) && !rguard__blame_refused(rep, peer, offer)) {
            take_offer(rep, peer, offer, &m.install_snapshot, recorded);
        }
        rguard__rpc_discard(&m);
        return;
    }
    if (!rguard__lacks_snapshot(rep->raft, &m.install_snapshot)) {
        /* This node has those entries already, and libraft tells the leader so. */
        rguard__deliver(rep, &m);
        return;
    }
    if (!rguard__blame_offer(rep, peer, offer)) {
        take_offer(rep, peer, offer, &m.install_snapshot, recorded);
    }
    rguard__rpc_discard(&m);
}

void rguard__receiver_on_part(rguard_replica *rep, uint64_t peer,
                              const struct rguard_transfer *part)
{
    struct rguard_snapshot_receiver *in = rep->transfers.receiver;
    if (in == NULL || peer != in->leader || !rguard__same_data(&in->data, part) ||
        part->at != in->received || part->len > limit(in) - in->received) {
        return;
    }
    const size_t at = in->received % in->capacity;
    const size_t first = part->len < in->capacity - at ? part->len : in->capacity - at;
    memcpy(in->ring + at, part->rest, first);
    memcpy(in->ring, part->rest + first, part->len - first);
    in->received += part->len;
    go_on(in);
}

uint64_t rguard__receiver_progress(const rguard_replica *rep, uint64_t *total)
{
    *total = rep->transfers.receiver->data.bytes;
    return rep->transfers.receiver->received;
}

static void log_progress(struct rguard_snapshot_receiver *in)
{
    const struct rguard_node *node = &in->rep->node;
    in->unlogged_ms += node->opt.heartbeat_ms;
    if (in->unlogged_ms >= (uint64_t)PROGRESS_EVERY * node->opt.election_ms) {
        in->unlogged_ms = 0;
        rguard__say(node, RGUARD_LOG_INFO, "snapshot at %llu: %llu of %llu bytes received",
                    in->snapshot.last_index, (unsigned long long)in->received,
                    (unsigned long long)in->data.bytes);
    }
}

void rguard__receiver_tick(rguard_replica *rep)
{
    struct rguard_snapshot_receiver *in = rep->transfers.receiver;
    if (in == NULL) {
        return;
    }
    log_progress(in);
    const bool needless = in->snapshot.term == 0 ? !rguard__fill_helps(rep, in->data.index)
                                                 : rguard__applied(rep->raft) >= in->data.index;
    if (needless || rguard__now(&rep->node) - in->heard_ms >
                        (uint64_t)SILENCE_LIMIT * rep->node.opt.election_ms) {
        receiver_drop(rep);
    }
}

/* ---- before libraft sees the snapshot -------------------------------------------------------- */

/* The engine must be asked now, because libraft empties its log as soon as it sees the message. */
bool rguard__snapshot_admit(rguard_replica *rep, const struct raft_install_snapshot *s)
{
    if (!rguard__lacks_snapshot(rep->raft, s) || rguard__stores_snapshot(rep->raft)) {
        return true;
    }
    if (s->data.base != NULL && rep->transfers.receiver != NULL) {
        /* The receiver's file may have the same name. The leader will send this snapshot again. */
        receiver_drop(rep);
        return false;
    }
    /* The file replaces the log. Only store.c knows when it has not done so yet. */
    const struct rguard_loader what = {.source = RGUARD_SOURCE_LEADER,
                                       .index = s->last_index,
                                       .term = s->last_term,
                                       .keeps_file = true};
    return rguard__disk_full_may_install(rep, s) && rguard__loader_begin(rep, what, s->data.len);
}
