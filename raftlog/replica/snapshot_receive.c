/* SPDX-License-Identifier: Apache-2.0 */
/* A follower takes a snapshot in (net/snapshot.h). Chunks wait in a ring for the worker:
 *
 *     0                      written          received          written + ring         bytes
 *     | in the temporary file   |  in the ring    |  asked for        |                   |
 *
 * Invariant: libraft hears of a snapshot that it lacks only when all of the data is in the file and
 * has the checksum that it had on the leader's disk. Until then log and state are as they were. The
 * file gets its name when libraft has taken it (snapshots.c). */
#include "raftlog/replica/replica.h"

#include <raftguard/testing.h>

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#define PATIENCE  600u /* election timeouts without an offer */
#define DOUBLINGS 5u   /* of the pause after a failure: each attempt costs the leader */

struct rguard_intake
{
    rguard_replica *rep;
    struct raft_install_snapshot snapshot; /* with the term of the last offer */
    uint64_t leader, heard_ms;
    struct rguard_transfer data;
    uint64_t written, received;
    bool busy, dropped;

    /* The worker's, while it is busy. */
    struct rguard_wal_member own;
    struct rguard_snapshot_writer writer;
    size_t writing; /* bytes */
    int status;

    size_t room;
    uint8_t ring[];
};

static void write_done(void *user);

void rguard__intake_free(rguard_replica *rep)
{
    struct rguard_intake *in = rep->transfers.intake;
    if (in != NULL) {
        (void)rguard__writer_end(&in->writer, RGUARD_ECANCELED);
        raft_configuration_close(&in->snapshot.conf);
        free(in);
        rep->transfers.intake = NULL;
    }
}

/* ---- the worker ------------------------------------------------------------------------------ */

static int begin_file(struct rguard_intake *in)
{
    struct raft_buffer data = {.len = in->data.bytes};
    const struct raft_snapshot s = {.index = in->snapshot.last_index,
                                    .term = in->snapshot.last_term,
                                    .configuration = in->snapshot.conf,
                                    .configuration_index = in->snapshot.conf_index,
                                    .bufs = &data,
                                    .n_bufs = 1};
    return rguard__writer_begin(&in->writer, in->rep->node.disk, &s, in->own.cluster,
                                in->data.form);
}

static void write_work(void *user)
{
    struct rguard_intake *in = user;
    const struct rguard_snapshot_head *h = &in->writer.head;
    if (in->status == 0 && in->writer.draft == NULL) {
        in->status = begin_file(in);
    }
    if (in->status == 0) {
        in->status =
            rguard__writer_add(&in->writer, in->ring + in->written % in->room, in->writing);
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

static uint64_t limit(const struct rguard_intake *in)
{
    return in->data.bytes - in->written < in->room ? in->data.bytes : in->written + in->room;
}

static void want(const struct rguard_intake *in, uint64_t round)
{
    struct rguard_transfer t = in->data;
    t.round = round;
    t.at = in->received;
    t.upto = limit(in);
    if (t.at < t.bytes && !in->dropped) {
        (void)rguard__transfer_send(&in->rep->node, in->leader, RGUARD_FRAME_WANT, &t);
    }
}

/* If libraft or the engine does not take it now, the next offer tries again. */
static void hand_in(const struct rguard_intake *in)
{
    struct raft_message m = {.type = RAFT_IO_INSTALL_SNAPSHOT,
                             .server_id = in->leader,
                             .server_address = rguard__address_of(&in->rep->peers, in->leader),
                             .install_snapshot = in->snapshot};
    m.install_snapshot.data.len = in->data.bytes - in->data.form.section;
    if (m.server_address != NULL &&
        rguard__conf_copy(&in->snapshot.conf, &m.install_snapshot.conf) == 0) {
        rguard__deliver(in->rep, &m);
    }
}

struct rguard_snapshot_writer rguard__intake_take(rguard_replica *rep)
{
    struct rguard_intake *in = rep->transfers.intake;
    RGUARD_ASSERT(in != NULL && !in->busy && in->written == in->data.bytes);
    const struct rguard_snapshot_writer writer = in->writer;
    in->writer.draft = NULL;
    rep->transfers.failures = 0;
    rguard__intake_free(rep);
    return writer;
}

/* @in may be gone afterwards. */
static void go_on(struct rguard_intake *in)
{
    const struct rguard_node *node = &in->rep->node;
    if (in->busy || node->ended) {
        return;
    }
    const size_t waiting = in->received - in->written, to_end = in->room - in->written % in->room;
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
    struct rguard_intake *in = user;
    rguard_replica *rep = in->rep;
    in->busy = false;
    if (in->status == 0) {
        in->written += in->writing;
        rguard__turn_begin(rep);
        want(in, 0);
        go_on(in);
        rguard__turn_end(rep);
        return;
    }
    if (in->status == -ENOSPC) {
        rguard__full_of_snapshot(rep, in->data.bytes);
    }
    if (!in->dropped) {
        rguard__say(&rep->node, RGUARD_LOG_ERROR,
                    "snapshot at index %llu from the leader not stored: %s",
                    in->snapshot.last_index, rguard_strerror(in->status));
        rep->monitor.snapshots[RGUARD_NOT_STORED]++;
        rep->transfers.pause_ms = rguard__now(&rep->node) +
                                  ((uint64_t)rep->node.opt.election_ms << rep->transfers.failures);
        rep->transfers.failures += rep->transfers.failures < DOUBLINGS;
    }
    rguard__intake_free(rep);
}

static void intake_drop(rguard_replica *rep)
{
    rep->transfers.intake->dropped = true;
    go_on(rep->transfers.intake);
}

/* Takes the configuration out of @s. */
static struct rguard_intake *intake_new(rguard_replica *rep, const struct rguard_transfer *offer,
                                        struct raft_install_snapshot *s)
{
    const size_t window = RGUARD_WINDOW_CHUNKS * rguard__chunk_bytes(&rep->node);
    const size_t room = offer->bytes < window ? offer->bytes + 1 : window;
    struct rguard_intake *in = malloc(sizeof *in + room);
    if (in == NULL) {
        return NULL;
    }
    *in = (struct rguard_intake){.rep = rep,
                                 .snapshot = *s,
                                 .data = {.index = offer->index,
                                          .bytes = offer->bytes,
                                          .form = offer->form,
                                          .crc = offer->crc},
                                 .own = rep->node.member,
                                 .room = room};
    raft_configuration_init(&s->conf);
    rguard__say(&rep->node, RGUARD_LOG_INFO, "receiving the snapshot at %llu, %llu bytes",
                s->last_index, (unsigned long long)offer->bytes);
    return in;
}

static void take_offer(rguard_replica *rep, uint64_t peer, const struct rguard_transfer *offer,
                       struct raft_install_snapshot *s)
{
    if (rep->transfers.intake == NULL && !rguard__installing(rep->raft) &&
        rguard__full_takes_snapshot(rep, offer->bytes)) {
        rep->transfers.intake = intake_new(rep, offer, s);
    }
    struct rguard_intake *in = rep->transfers.intake;
    if (in == NULL || s->term < in->snapshot.term) {
        return;
    }
    if (!rguard__same_data(&in->data, offer)) {
        intake_drop(rep);
        return;
    }
    in->leader = peer;
    in->snapshot.term = s->term;
    in->heard_ms = rguard__now(&rep->node);
    want(in, offer->at != in->received ? offer->round : 0);
    go_on(in);
}

void rguard__intake_offer(rguard_replica *rep, uint64_t peer, const struct rguard_transfer *offer)
{
    struct raft_message m;
    if (rep->node.muted || rguard__now(&rep->node) < rep->transfers.pause_ms ||
        !rguard__message_decode(&rep->peers, peer, RAFT_IO_INSTALL_SNAPSHOT, offer->rest,
                                offer->len, &m)) {
        return;
    }
    raft_free(m.install_snapshot.data.base);
    m.install_snapshot.data = (struct raft_buffer){NULL, 0};
    if (!rguard__lacks_snapshot(rep->raft, &m.install_snapshot)) {
        rguard__deliver(rep, &m); /* libraft says so */
        return;
    }
    if (!rguard__blame_offer(rep, peer, offer)) {
        take_offer(rep, peer, offer, &m.install_snapshot);
    }
    rguard__rpc_discard(&m);
}

void rguard__intake_part(rguard_replica *rep, uint64_t peer, const struct rguard_transfer *part)
{
    struct rguard_intake *in = rep->transfers.intake;
    if (in == NULL || peer != in->leader || !rguard__same_data(&in->data, part) ||
        part->at != in->received || part->len > limit(in) - in->received) {
        return;
    }
    const size_t at = in->received % in->room;
    const size_t first = part->len < in->room - at ? part->len : in->room - at;
    memcpy(in->ring + at, part->rest, first);
    memcpy(in->ring, part->rest + first, part->len - first);
    in->received += part->len;
    go_on(in);
}

void rguard__intake_tick(rguard_replica *rep)
{
    const struct rguard_intake *in = rep->transfers.intake;
    if (in != NULL &&
        (rguard__applied(rep->raft) >= in->data.index ||
         rguard__now(&rep->node) - in->heard_ms > (uint64_t)PATIENCE * rep->node.opt.election_ms)) {
        intake_drop(rep);
    }
}

/* ---- one from the leader --------------------------------------------------------------------- */

/* The engine is asked now: libraft empties its log as soon as it sees the message. */
bool rguard__snapshot_admit(rguard_replica *rep, const struct raft_install_snapshot *s)
{
    if (!rguard__lacks_snapshot(rep->raft, s) || rguard__stores_snapshot(rep->raft)) {
        return true;
    }
    if (s->data.base != NULL && rep->transfers.intake != NULL) {
        intake_drop(rep); /* its file may have the same name; this one is sent again */
        return false;
    }
    if (!rguard__full_installs(rep, s)) {
        return false;
    }
    int rv = rguard__loading_begin(&rep->apply, RGUARD_LOAD_LEADER, s->last_index, s->data.len);
    if (rv != 0) {
        rguard__say(&rep->node, RGUARD_LOG_WARN, "engine refuses the snapshot at %llu: %s",
                    s->last_index, rguard_strerror(rv));
        rep->transfers.pause_ms = rguard__now(&rep->node) + rep->node.opt.election_ms;
    }
    return rv == 0;
}
