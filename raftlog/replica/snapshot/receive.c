/* SPDX-License-Identifier: Apache-2.0 */
/* A follower receives the leader's snapshot. net/snapshot.h has the protocol, and send.c
 * the other side. Chunks wait in a ring buffer until the worker writes them:
 *
 *     0                      written          received          written + ring         bytes
 *     | in the temporary file   |  in the ring    |  asked for        |                   |
 *
 * Of a snapshot with linked files it first fetches the list. The worker then finds and verifies the
 * files that this node holds, and `written` and `received` jump over those.
 *
 * Invariant: libraft hears of a snapshot that it lacks only when all of the data is in the file and
 * has the checksum that it had on the leader's disk. Until then log and state are as they were. The
 * file gets its name when libraft has taken it (store.c). An offer with the term 0 is for a
 * replica that has asked for it. That goes to fetch_state.c, unless the log lacks its entries. */
#include "guard/support/testing.h"
#include "raftlog/replica/replica.h"
#include "raftlog/storage/snapshot.h"

#include <raftguard/crc32c.h>
#include <raftguard/failpoint.h>

#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

/* A follower abandons a partly received snapshot after this many election timeouts in which no
 * leader has offered it. */
#define SILENCE_LIMIT 600u
/* The progress of a transfer is logged every so many election timeouts. */
#define PROGRESS_EVERY 10u

/* An offer says this about its snapshot, beside what identifies the data. */
struct extras
{
    struct rguard_recorded recorded;
    struct rguard_list_offer list; /* This is zeroed if the list is of no use to this node. */
};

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
    struct extras extras;
    /* The list of linked files arrives in this buffer. It is NULL once the data is asked for. */
    uint8_t *list;
    /* So many bytes of the snapshot are in the file, and so many have arrived. The difference waits
     * in the ring buffer. */
    uint64_t written, received;
    /* The bytes that are being asked for end here: at a held file, or with the data or the list. */
    uint64_t stop;
    size_t next_link;     /* The linked files before this one in the list lie before @stop. */
    uint64_t unlogged_ms; /* The progress has not been logged for this long. */
    /* The receiver is busy while the worker has it, and dropped once the transfer is abandoned. */
    bool busy, dropped;

    /* The next seven fields belong to the worker while the receiver is busy. */
    struct rguard_wal_member own;
    uint64_t unloadable; /* This is the worker's copy of rguard__snap_deletable(). */
    struct rguard_snapshot_writer writer;
    /* This is the unfinished snapshot of the transfer that this one has replaced. It stays until
     * the files that are of use have been taken from it. */
    struct rguard_snapshot_writer earlier;
    size_t writing; /* The worker is writing this many bytes. */
    uint64_t held;  /* So many bytes of the data need not be sent. */
    int status;

    /* The ring buffer has this many bytes. */
    size_t capacity;
    uint8_t ring[];
};

static void write_done(void *user);

/* Removes what is left of the transfer that @in has replaced. */
static void end_earlier(struct rguard_snapshot_receiver *in)
{
    (void)rguard__writer_end(&in->earlier, RGUARD_ECANCELED);
    rguard__linker_end(&in->earlier);
}

void rguard__receiver_free(rguard_replica *rep)
{
    struct rguard_snapshot_receiver *in = rep->transfers.receiver;
    if (in != NULL) {
        (void)rguard__writer_end(&in->writer, RGUARD_ECANCELED);
        end_earlier(in);
        raft_configuration_close(&in->snapshot.conf);
        free(in->list);
        free(in);
        rep->transfers.receiver = NULL;
    }
}

/* ---- the worker ------------------------------------------------------------------------------ */

/* Begins the snapshot's own file, which is to take so many @bytes. */
static int begin_file(struct rguard_snapshot_receiver *in, uint64_t bytes)
{
    struct raft_buffer data = {.len = bytes};
    const struct raft_snapshot s = {.index = in->snapshot.last_index,
                                    .term = in->snapshot.last_term,
                                    .configuration = in->snapshot.conf,
                                    .configuration_index = in->snapshot.conf_index,
                                    .bufs = &data,
                                    .n_bufs = 1};
    const int rv =
        rguard__writer_begin(&in->writer, in->rep->node.disk, &s, in->own.cluster, in->data.form);
    in->writer.head.recorded = in->extras.recorded;
    return rv != 0
               ? rv
               : rguard__draft_leave_free(in->writer.draft, in->rep->storage.engine_reserve, bytes);
}

static uint64_t held_bytes(const struct rguard_links *links)
{
    uint64_t bytes = 0;
    for (size_t i = 0; i < links->n; i++) {
        bytes += links->each[i].is_held ? links->each[i].end - links->each[i].at : 0;
    }
    return bytes;
}

/* Begins a snapshot with the linked files of in->list, and takes those that this node holds. */
static int begin_linked(struct rguard_snapshot_receiver *in)
{
    const struct rguard_list_offer list = in->extras.list;
    const struct rguard_snapshot_head *earlier = &in->earlier.head;
    struct rguard_links links;
    if (rguard_crc32c(0, in->list, list.bytes) != list.crc) {
        return RGUARD_ECHECKSUM;
    }
    int rv = rguard__links_decode(in->list, list.bytes, in->data.bytes, &links);
    if (rv != 0) {
        return rv;
    }
    if (in->earlier.draft != NULL && earlier->index == in->snapshot.last_index &&
        earlier->term == in->snapshot.last_term) {
        /* The temporary file has the same name. The linked files stay until end_earlier(). */
        (void)rguard__draft_end(in->earlier.draft, RGUARD_ECANCELED);
        in->earlier.draft = NULL;
    }
    rv = begin_file(in, links.begin);
    if (rv != 0) {
        rguard__links_free(&links);
        return rv;
    }
    rv =
        rguard__writer_expect(&in->writer, in->rep->node.opt.dir, &links, &in->rep->apply.canceled);
    in->held = held_bytes(&in->writer.links);
    return rv;
}

static void write_work(void *user)
{
    struct rguard_snapshot_receiver *in = user;
    const struct rguard_snapshot_head *h = &in->writer.head;
    if (in->status == 0 && in->writer.draft == NULL) {
        in->status = in->list != NULL ? begin_linked(in) : begin_file(in, in->data.bytes);
    }
    if (in->status == 0) {
        in->status = RGUARD_FP_NEGERR("raftlog/snapshot.receive",
                                      "on the worker, before received chunks are written");
    }
    if (in->status == 0) {
        in->status =
            rguard__writer_add(&in->writer, in->ring + in->written % in->capacity, in->writing);
    }
    /* The complete data must have the checksum that it had on the sender's disk. */
    if (in->status == 0 && h->bytes == in->data.bytes && h->crc != in->data.crc &&
        !RGUARD_TEST_OFF("snapshot_crc")) {
        in->status = RGUARD_ECHECKSUM;
    }
    end_earlier(in);
    /* On a full disk the older snapshots make way for the next attempt. */
    if (in->status != 0 && rguard__writer_end(&in->writer, in->status) == -ENOSPC) {
        (void)rguard__snapshot_keep_one(in->rep->node.disk, &in->own, in->unloadable);
    }
}

/* ---- the loop -------------------------------------------------------------------------------- */

/* Returns the offset up to which this node can take bytes now. */
static uint64_t limit(const struct rguard_snapshot_receiver *in)
{
    return in->list != NULL || in->stop - in->written < in->capacity ? in->stop
                                                                     : in->written + in->capacity;
}

/* Skips the held files that come next, and sets in->stop to where the next one after them begins.
 * Call it when all bytes before in->stop are written. */
static void skip_held(struct rguard_snapshot_receiver *in)
{
    const struct rguard_links *links = &in->writer.links;
    RGUARD_ASSERT(!in->busy && in->written == in->stop && in->received == in->stop);
    in->stop = in->data.bytes;
    for (; in->next_link < links->n; in->next_link++) {
        const struct rguard_link *l = &links->each[in->next_link];
        if (l->is_held && l->at != in->written) {
            in->stop = l->at;
            return;
        }
        if (l->is_held) {
            in->written = in->received = l->end;
        }
    }
}

/* Turns from the list to the data. The next offer takes the leader back there. */
static void list_done(struct rguard_snapshot_receiver *in)
{
    rguard__say(&in->rep->node, RGUARD_LOG_INFO,
                "snapshot at %" PRIu64 ": %" PRIu64 " of %" PRIu64 " bytes are here already",
                in->data.index, in->held, in->data.bytes);
    free(in->list);
    in->list = NULL;
    in->written = in->received = in->stop = 0;
}

/* Asks the leader for more bytes. With @round 0 it goes on where it is. With the round number of
 * its last offer it goes back, or skips, to the offset that this node has reached. */
static void want(const struct rguard_snapshot_receiver *in, uint64_t round)
{
    struct rguard_transfer t = in->data;
    t.round = round;
    t.at = in->received;
    t.upto = limit(in);
    if (t.at < in->stop && !in->dropped) {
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
    rguard_replica *rep = in->rep;
    if (in->snapshot.term == 0 && rguard__fetch_replaces_log(rep, in->leader, &in->snapshot)) {
        /* A snapshot has only committed entries, so that of any member is as good as the leader's. */
        m.server_id = rguard__followed(rep->raft);
        m.server_address = rguard__address_of(&rep->peers, m.server_id);
        m.install_snapshot.term = rguard__term(rep->raft);
    }
    /* Otherwise an offer with the term 0 answers a request of which libraft knows nothing. */
    if (m.install_snapshot.term == 0) {
        if (rguard__fetch_admit(rep, in->leader, &m.install_snapshot)) {
            rguard__fetch_load(rep, rguard__receiver_take(rep));
        }
    } else if (m.server_address != NULL &&
               rguard__conf_copy(&in->snapshot.conf, &m.install_snapshot.conf) == 0) {
        rguard__deliver(rep, &m);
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
    in->writer = (struct rguard_snapshot_writer){.draft = NULL};
    rep->transfers.backoff_ms = 0;
    rguard__receiver_free(rep);
    return writer;
}

/* Has the worker write the chunks that wait, or gives libraft the complete snapshot. @in may be
 * freed when this function returns. */
static void go_on(struct rguard_snapshot_receiver *in)
{
    const struct rguard_node *node = &in->rep->node;
    const bool awaits_list = in->list != NULL && in->received < in->stop && !in->dropped;
    if (in->busy || awaits_list || !rguard__may(node, RGUARD_MAY_FINISH)) {
        return;
    }
    RGUARD_ASSERT(in->written <= in->received && in->received <= limit(in));
    const size_t waiting = in->list != NULL ? 0 : in->received - in->written,
                 to_end = in->capacity - in->written % in->capacity;
    /* The worker also removes the file of an abandoned transfer, and begins that of a new one. */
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
    if (in->list != NULL && !in->dropped) {
        rep->transfers.held_bytes = in->held;
    }
    if (in->status == 0) {
        in->written += in->writing;
        if (in->list != NULL) {
            list_done(in);
        }
        if (in->written == in->stop) {
            skip_held(in);
        }
        rguard__loop_step_begin(rep);
        want(in, 0);
        go_on(in);
        rguard__loop_step_end(rep);
        return;
    }
    if (in->status == -ENOSPC) {
        rguard__disk_full_needs_snapshot(rep, in->data.bytes - in->held);
    }
    if (!in->dropped && in->status != RGUARD_ECANCELED) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR,
                    "snapshot at index %llu from the leader not stored: %s",
                    in->snapshot.last_index, rguard_strerror(in->status));
        rguard__monitor_snapshot(rep, RGUARD_NOT_STORED, in->data.index, in->data.bytes);
        rguard__back_off(&rep->node, RGUARD_DELAY_SNAPSHOT_OFFERS, &rep->transfers.pause,
                         &rep->transfers.backoff_ms, rguard__now(&rep->node));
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
                                                     const struct extras *extras)
{
    const size_t window = RGUARD_WINDOW_CHUNKS * rguard__chunk_bytes(&rep->node);
    const size_t capacity = offer->bytes < window ? offer->bytes + 1 : window;
    struct rguard_snapshot_receiver *in = malloc(sizeof *in + capacity);
    uint8_t *list = extras->list.bytes != 0 ? malloc(extras->list.bytes) : NULL;
    if (in == NULL || (list == NULL && extras->list.bytes != 0)) {
        free(in);
        free(list);
        return NULL;
    }
    *in =
        (struct rguard_snapshot_receiver){.rep = rep,
                                          .snapshot = *s,
                                          .data = {.index = offer->index,
                                                   .bytes = offer->bytes,
                                                   .form = offer->form,
                                                   .crc = offer->crc},
                                          .extras = *extras,
                                          .list = list,
                                          .received = list != NULL ? offer->bytes : 0,
                                          .stop = offer->bytes + extras->list.bytes,
                                          .own = rep->node.member,
                                          .unloadable = rguard__snap_deletable(&rep->storage.snaps),
                                          .capacity = capacity};
    raft_configuration_init(&s->conf);
    rguard__say(&rep->node, RGUARD_LOG_INFO, "receiving the snapshot at %llu, %llu bytes",
                s->last_index, (unsigned long long)offer->bytes);
    return in;
}

/* Tells whether a transfer of @offer may begin. With a list, it is expected to need no space for
 * as many bytes as this node held of the last such snapshot. */
static bool may_begin(rguard_replica *rep, const struct rguard_transfer *offer,
                      const struct extras *extras)
{
    const uint64_t held = extras->list.bytes != 0 ? rep->transfers.held_bytes : 0;
    return !rguard__installing(rep->raft) && rguard__may_load(rep) &&
           rguard__disk_full_may_receive(rep, offer->bytes > held ? offer->bytes - held : 0);
}

/* Tells whether @in can go on with @offer. */
static bool continues(const struct rguard_snapshot_receiver *in,
                      const struct rguard_transfer *offer, struct rguard_list_offer list)
{
    const struct rguard_list_offer own = in->extras.list;
    if (!rguard__same_data(&in->data, offer)) {
        return false;
    }
    /* The list must be the same only until it is here. */
    return in->list == NULL || (own.bytes == list.bytes && own.crc == list.crc);
}

/* Tells whether a transfer with these @extras can use files of @old. Only linked files are shared, and those of an
 * abandoned transfer are being removed. */
static bool can_inherit(const struct rguard_snapshot_receiver *old, const struct extras *extras)
{
    return !old->dropped && old->extras.list.bytes != 0 && extras->list.bytes != 0;
}

/* Ends the present transfer in favour of @offer. If both have linked files, the new receiver
 * inherits those that have arrived, and is returned. Otherwise a later offer starts afresh. */
static struct rguard_snapshot_receiver *replace(rguard_replica *rep,
                                                const struct rguard_transfer *offer,
                                                struct raft_install_snapshot *s,
                                                const struct extras *extras)
{
    struct rguard_snapshot_receiver *old = rep->transfers.receiver;
    if (!can_inherit(old, extras) || !may_begin(rep, offer, extras)) {
        receiver_drop(rep);
        return NULL;
    }
    /* The files belong to the worker while it is busy. The offer will be repeated. */
    struct rguard_snapshot_receiver *in = old->busy ? NULL : receiver_new(rep, offer, s, extras);
    if (in != NULL) {
        /* A receiver that still waits for its list has only the files that it has inherited itself. */
        struct rguard_snapshot_writer *files = old->list != NULL ? &old->earlier : &old->writer;
        in->earlier = *files;
        *files = (struct rguard_snapshot_writer){.draft = NULL};
        rguard__receiver_free(rep);
        rep->transfers.receiver = in;
    }
    return in;
}

static void take_offer(rguard_replica *rep, uint64_t peer, const struct rguard_transfer *offer,
                       struct raft_install_snapshot *s, const struct extras *extras)
{
    if (rep->transfers.receiver == NULL && may_begin(rep, offer, extras)) {
        rep->transfers.receiver = receiver_new(rep, offer, s, extras);
    }
    struct rguard_snapshot_receiver *in = rep->transfers.receiver;
    /* Neither a former leader nor a member that gives its state may displace a transfer that the leader keeps up. */
    if (in == NULL ||
        (s->term < in->snapshot.term && (s->term != 0 || rguard__receiver_source(rep) != 0))) {
        return;
    }
    in = continues(in, offer, extras->list) ? in : replace(rep, offer, s, extras);
    if (in == NULL) {
        return;
    }
    in->leader = peer;
    in->snapshot.term = s->term;
    in->heard_ms = rguard__now(&rep->node);
    /* A sender that is at another offset is taken to the one that this node has reached. */
    want(in, offer->at != in->received ? offer->round : 0);
    go_on(in);
}

/* Decodes the @tail of @offer, which its InstallSnapshot has in place of data. */
static struct extras extras_of(const rguard_replica *rep, const struct rguard_transfer *offer,
                               struct raft_buffer tail)
{
    struct extras extras = {.recorded.is_known = false};
    const uint8_t *p = tail.base;
    if (tail.len < RGUARD_RECORDED_BYTES) {
        return extras;
    }
    extras.recorded = rguard__recorded_get(p);
    if (offer->form.files != 0 && rguard__snapshots_link(&rep->storage)) {
        extras.list = rguard__list_offer_get(
            p + RGUARD_RECORDED_BYTES, tail.len - RGUARD_RECORDED_BYTES, RGUARD_MAX_LINKS_BYTES);
    }
    return extras;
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
    const struct extras extras = extras_of(rep, offer, m.install_snapshot.data);
    raft_free(m.install_snapshot.data.base);
    m.install_snapshot.data = (struct raft_buffer){NULL, 0};
    if (m.install_snapshot.term != 0 && !rguard__lacks_snapshot(rep->raft, &m.install_snapshot)) {
        /* This node has those entries already. libraft tells the leader so, even if they are only in memory. */
        if (m.install_snapshot.last_index <=
            MAX(rguard__stored(rep->raft), rguard__snapshot_index(rep->raft))) {
            rguard__deliver(rep, &m);
        } else {
            rguard__rpc_discard(&m);
        }
        return;
    }
    const bool is_taken =
        rguard__fetch_accepts(rep, peer, &m.install_snapshot, rguard__receiver_source(rep));
    if (is_taken && !rguard__offer_is_unsupported(rep, peer, &extras.recorded)) {
        take_offer(rep, peer, offer, &m.install_snapshot, &extras);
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
    if (in->list != NULL) {
        memcpy(in->list + (in->received - in->data.bytes), part->rest, part->len);
    } else {
        const size_t at = in->received % in->capacity;
        const size_t first = part->len < in->capacity - at ? part->len : in->capacity - at;
        memcpy(in->ring + at, part->rest, first);
        memcpy(in->ring, part->rest + first, part->len - first);
    }
    in->received += part->len;
    go_on(in);
}

/* Returns how far the data has come, held files included. */
static uint64_t progress(const struct rguard_snapshot_receiver *in)
{
    return in->list != NULL ? 0 : in->received;
}

uint64_t rguard__receiver_progress(const rguard_replica *rep, uint64_t *total)
{
    *total = rep->transfers.receiver->data.bytes;
    return progress(rep->transfers.receiver);
}

static void log_progress(struct rguard_snapshot_receiver *in)
{
    const struct rguard_node *node = &in->rep->node;
    in->unlogged_ms += node->opt.heartbeat_ms;
    if (in->unlogged_ms >= (uint64_t)PROGRESS_EVERY * node->opt.election_ms) {
        in->unlogged_ms = 0;
        rguard__say(node, RGUARD_LOG_INFO, "snapshot at %llu: %llu of %llu bytes received",
                    in->snapshot.last_index, (unsigned long long)progress(in),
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
    const bool needless = in->snapshot.term == 0 ? !rguard__fetch_helps(rep, in->data.index)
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
    /* libraft installs nothing in these cases, so the engine need not be asked. */
    if (!rguard__lacks_snapshot(rep->raft, s) || rguard__stores_snapshot(rep->raft)) {
        return true;
    }
    const struct rguard_loader what = {.source = RGUARD_SOURCE_LEADER,
                                       .sender = rep->transfers.receiver != NULL
                                                     ? rep->transfers.receiver->leader
                                                     : rguard__followed(rep->raft),
                                       .index = s->last_index,
                                       .term = s->last_term};
    const struct rguard_snapshot_receiver *in = rep->transfers.receiver;
    const struct rguard_snapshot_writer *w = in != NULL && !in->busy ? &in->writer : NULL;
    /* The engine gets linked files as links, so they need no more space. */
    const uint64_t len = w != NULL && w->links.n > 0 ? w->links.begin : s->data.len;
    const uint64_t buffered = rguard__draft_unwritten(w != NULL ? w->draft : NULL);
    return rguard__disk_full_may_install(rep, len, MIN(len, buffered)) &&
           rguard__loader_begin(rep, what, s->data.len);
}
