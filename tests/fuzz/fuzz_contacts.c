/* SPDX-License-Identifier: Apache-2.0 */
/* What a node hears before it knows whom it talks to: introductions, questions about records, answers.
 *
 * Byte 0 says what this node is (NAMED, LEADS); then events: a byte that is the type of a frame, the length of its
 * body, the body; or one of enum event. Whatever comes, the log stays as it is, an id is never
 * exchanged for another one, no frame is answered by more than two, and a peer of an old release
 * gets no answer. */
#include "fuzz.h"

#include "disk_sim.h"
#include "raftlog/replica/replica.h"
#include "wal/repair/repair.h"

#include <stdlib.h>
#include <string.h>

#define RECORDS 40u
#define TRIMMED 8u
#define OURS    0xc1u

enum { NAMED = 1, LEADS = 2 };
enum event { TICK, REBOOT, MUTE, SPEAK, LISTEN, EVENTS };

struct node
{
    struct rguard_replica rep;
    struct raft raft;
    struct raft_log log;
    struct raft_server servers[2];
    struct raft_progress progress[2];
    struct rguard_channel channel;
    uint64_t boot; /* of the peer */
    unsigned sent;
};

/* ---- a channel that counts ------------------------------------------------------------------- */

static struct node node;

static int count_frame(struct rguard_channel *c, uint64_t to, uint16_t type,
                       const struct iovec *iov, int n, rguard_channel_sent sent, void *user)
{
    (void)c;
    (void)to;
    (void)type;
    (void)iov;
    (void)n;
    (void)sent;
    (void)user;
    RGUARD_ASSERT(!rguard__is_muted(&node.rep.node));
    node.sent++;
    return 0;
}

static uint64_t boot_of(struct rguard_channel *c, uint64_t peer)
{
    (void)c;
    return peer == 2 ? node.boot : 0;
}

static void note_cluster(struct rguard_channel *c, uint64_t id, uint64_t peer)
{
    (void)c;
    (void)peer;
    RGUARD_ASSERT(id == node.rep.node.member.cluster);
}

static uint64_t no_time(struct rguard_channel *c)
{
    (void)c;
    return 0;
}

static void no_arm(struct rguard_channel *c, enum rguard_timer which, uint64_t ms)
{
    (void)c, (void)which, (void)ms;
}

static void no_disarm(struct rguard_channel *c, enum rguard_timer which)
{
    (void)c, (void)which;
}

static int no_socket(struct rguard_channel *c, uint64_t peer)
{
    (void)c, (void)peer;
    return -1;
}

static int refuse_message(struct raft_io *io, struct raft_io_send *req,
                          const struct raft_message *m, raft_io_send_cb cb)
{
    (void)io, (void)req, (void)m, (void)cb;
    return RAFT_NOCONNECTION;
}

static const struct rguard_channel_ops ops = {.send = count_frame,
                                              .arm = no_arm,
                                              .disarm = no_disarm,
                                              .nonce = boot_of,
                                              .cluster = note_cluster,
                                              .handover_fd = no_socket,
                                              .now_ms = no_time};

/* ---- the node -------------------------------------------------------------------------------- */

/* One for all inputs: none may change it. */
static rguard_wal *write_log(void)
{
    struct rguard_disk *mount;
    struct rguard_wal_options o = {
        .size = sizeof o, .segment_bytes = 16384, .mark_idle_ms = UINT32_MAX, .seed = 1};
    struct rguard_wal_record records[RECORDS];
    rguard_wal *w = NULL;
    for (unsigned i = 0; i < RECORDS; i++) {
        records[i] = (struct rguard_wal_record){
            .index = i + 1, .term = 1 + i / 16, .type = RAFT_COMMAND, .len = 5, .data = "hello"};
    }
    sim_disk_mount(sim_disk_new(1), &mount);
    RGUARD_ASSERT(rguard__wal_open_disk(mount, &o, &w, NULL) == 0);
    RGUARD_ASSERT(rguard_wal_append(w, records, RECORDS, NULL, NULL) == 0);
    RGUARD_ASSERT(rguard_wal_truncate_prefix(w, TRIMMED) == 0);
    return w;
}

static void start(uint8_t flags)
{
    static rguard_wal *wal;
    static char first[] = "127.0.0.1:9001", second[] = "127.0.0.1:9002";
    const struct rguard_wal_member nobody = {.size = sizeof nobody};
    struct rguard_replica *rep = &node.rep;
    wal = wal != NULL ? wal : write_log();
    RGUARD_ASSERT(rguard_wal_member_set(wal, &nobody) == 0);
    memset(&node, 0, sizeof node);
    node.channel.ops = &ops;
    node.boot = 2;
    node.servers[0] = (struct raft_server){1, first, RAFT_VOTER};
    node.servers[1] = (struct raft_server){2, second, RAFT_VOTER};
#if RGUARD_LIBRAFT > 15
    RGUARD_RAFT_LOG(&node.raft) = &node.log;
#endif
    node.raft.id = 1;
    node.raft.configuration = (struct raft_configuration){node.servers, 2};
    node.raft.state = (flags & LEADS) != 0 ? RAFT_LEADER : RAFT_FOLLOWER;
    node.raft.leader_state.progress = node.progress;
    rep->node.opt.raft = &node.raft;
    rguard__replica_wire(rep);
    rep->node.channel = &node.channel;
    rep->node.net = &ops;
    rep->node.nonce = 4;
    rep->node.opt.id = 1;
    rep->node.opt.engine = &rep->apply.engine;
    rep->node.state.phase = RGUARD_PHASE_RUNNING;
    rep->loop.depth = 1; /* No loop step ends, so libraft never runs. */
    rep->libraft.io.send = refuse_message;
    rep->node.wal = wal;
    rep->node.member = nobody;
    if ((flags & NAMED) != 0) {
        rguard__cluster_id_adopt(&rep->peers, OURS);
    }
}

static void happen(enum event event)
{
    switch (event) {
        case TICK:
            rguard__handshake_tick(&node.rep.peers);
            break;
        case REBOOT:
            node.boot += 2;
            break;
        case MUTE:
            node.rep.node.state.recovery = RGUARD_LADDER_CONTAINED;
            break;
        case SPEAK:
            node.rep.node.state.recovery = RGUARD_LADDER_SERVING;
            break;
        case LISTEN:
            (void)rguard__peer_accept_frame(&node.rep.peers, 2, RAFT_IO_APPEND_ENTRIES);
            break;
        case EVENTS:
        default:
            break;
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size < 1) {
        return 0;
    }
    start(data[0]);
    for (size_t at = 1; at < size;) {
        uint64_t cluster = node.rep.node.member.cluster;
        uint8_t type = data[at++];
        size_t len = type < EVENTS || at == size ? 0 : data[at++];
        len = len < size - at ? len : size - at;
        node.sent = 0;
        if (type < EVENTS) {
            happen(type);
        } else if ((type == RGUARD_FRAME_HANDSHAKE && len != 8) ||
                   type == RGUARD_FRAME_RECORDS_ASK || type == RGUARD_FRAME_RECORDS ||
                   type == RGUARD_FRAME_DISK_FULL || type == RGUARD_FRAME_READ_QUERY ||
                   type == RGUARD_FRAME_READ_ANSWER) {
            rguard__on_frame(&node.rep, 2, type, data + at, len);
            RGUARD_ASSERT(node.sent == 0 ||
                          rguard__peer_status(&node.rep.peers, 2) != RGUARD_PEER_OLD_RELEASE);
            rguard__read_index_process(&node.rep.peers);
        }
        at += len;
        RGUARD_ASSERT(node.sent <= 2);
        RGUARD_ASSERT(cluster == 0 || cluster == node.rep.node.member.cluster);
    }
    RGUARD_ASSERT(rguard_wal_first_index(node.rep.node.wal) == TRIMMED + 1);
    RGUARD_ASSERT(rguard_wal_last_index(node.rep.node.wal) == RECORDS);
    return 0;
}
