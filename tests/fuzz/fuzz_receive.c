/* SPDX-License-Identifier: Apache-2.0 */
/* A follower is offered a snapshot with linked files. The input is {moves u8, length of the list
 * u16, list, data}; the checksums of offer and chunks are made right. Each bit of `moves` decides
 * whether another offer replaces the transfer after a certain chunk. The snapshot is sent twice,
 * so that the follower may hold its files.
 *
 * A snapshot that is complete reads back as it was sent, and can be unpacked. No file appears
 * outside the directory, and none is left in it. */
#include "fuzz.h"

#include "raftlog/replica/replica.h"
#include "raftlog/storage/snapshot.h"

#include <raftguard/crc32c.h>

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <unistd.h>

enum { LEADER = 2, CHUNK = 16, MOST_BYTES = 4096, MOST_OFFERS = 6 };

static struct
{
    rguard_replica rep;
    struct raft raft;
    struct raft_log log;
    struct rguard_transfer offer, want;
    const uint8_t *list, *data;
    size_t list_bytes;
    void (*work)(void *user);
    void (*done)(void *user);
    void *user;
} node;

static int keep_want(struct rguard_channel *c, uint64_t to, uint16_t type, const struct iovec *iov,
                     int n, rguard_channel_sent sent, void *user)
{
    (void)c, (void)to, (void)n, (void)sent, (void)user;
    RGUARD_ASSERT(type == RGUARD_FRAME_WANT &&
                  rguard__transfer_decode(iov->iov_base, iov->iov_len, &node.want) == 0);
    RGUARD_ASSERT(node.want.upto <= node.offer.bytes + node.list_bytes);
    return 0;
}

static int keep_work(struct rguard_channel *c, void (*work)(void *), void (*done)(void *),
                     void *user)
{
    (void)c;
    RGUARD_ASSERT(node.work == NULL);
    node.work = work;
    node.done = done;
    node.user = user;
    return 0;
}

static uint64_t now_ms(struct rguard_channel *c)
{
    (void)c;
    return 1;
}

static void quiet(void *user, int level, const char *line)
{
    (void)user, (void)level, (void)line;
}

static void start(rguard_replica *rep, const char *dir)
{
    static const struct rguard_channel_ops ops = {
        .send = keep_want, .work = keep_work, .now_ms = now_ms};
    static const struct rguard_engine engine = {.immutable_files = "*"};
    static const struct rguard_peer leader = {LEADER, "127.0.0.1:1"};
    memset(&node, 0, sizeof node);
#if RGUARD_LIBRAFT > 15
    RGUARD_RAFT_LOG(&node.raft) = &node.log;
#endif
    node.raft.state = RAFT_FOLLOWER;
    rep->node.opt = (struct rguard_replica_options){.raft = &node.raft,
                                                    .id = 1,
                                                    .dir = dir,
                                                    .peers = &leader,
                                                    .engine = &engine,
                                                    .election_ms = 4,
                                                    .log = quiet};
    rguard__replica_wire(rep);
    rep->node.net = &ops;
    rep->node.env.chunk_bytes = CHUNK;
    rep->node.state.phase = RGUARD_PHASE_RUNNING;
    rep->loop.depth = 1;
    RGUARD_ASSERT(rguard__disk_folder(dir, &rep->node.disk) == 0);
}

/* Offers the snapshot as that at @index. The leader has an address only
 * meanwhile, so that libraft is given nothing. */
static void offer(rguard_replica *rep, uint64_t index)
{
    struct raft_server leader = {LEADER, (char[]){"127.0.0.1:1"}, RAFT_VOTER};
    const struct raft_message m = {
        .type = RAFT_IO_INSTALL_SNAPSHOT,
        .install_snapshot = {.term = 1, .last_index = index, .last_term = 1, .conf = {&leader, 1}}};
    struct rguard_rpc_out out = {.len = 0};
    uint8_t tail[RGUARD_RECORDED_BYTES + RGUARD_LIST_OFFER_BYTES] = {0};
    rguard__list_offer_put(
        tail + RGUARD_RECORDED_BYTES,
        (struct rguard_list_offer){(uint32_t)node.list_bytes,
                                   rguard_crc32c(0, node.list, node.list_bytes)});
    RGUARD_ASSERT(rguard__rpc_encode(&out, &m, 0, 0) == 0 &&
                  rguard__rpc_add(&out, tail, sizeof tail) == 0);
    node.offer.index = index;
    node.offer.rest = out.bytes;
    node.offer.len = out.len;
    node.want.upto = 0;
    rep->node.opt.n_peers = 1;
    rguard__receiver_on_offer(rep, LEADER, &node.offer);
    rep->node.opt.n_peers = 0;
    free(out.bytes);
}

static void run_worker(void)
{
    while (node.work != NULL) {
        void (*work)(void *) = node.work;
        node.work = NULL;
        work(node.user);
        node.done(node.user);
    }
}

/* Sends the next chunk that is wanted. Returns false if there is none. */
static bool send_chunk(rguard_replica *rep)
{
    struct rguard_transfer part = node.want;
    if (part.at >= part.upto) {
        return false;
    }
    part.len = MIN(CHUNK, part.upto - part.at);
    part.rest = part.at < part.bytes ? node.data + part.at : node.list + (part.at - part.bytes);
    node.want.at += part.len;
    rguard__receiver_on_part(rep, LEADER, &part);
    run_worker();
    return true;
}

static int use_nothing(void *user, const char *dir)
{
    (void)user, (void)dir;
    return 0;
}

static void store(rguard_replica *rep)
{
    uint8_t again[MOST_BYTES];
    struct rguard_snapshot_reader r;
    rguard_stream in = {
        .read = rguard__reader_read, .user = &r, .immutable = "*", .give_link = rguard__give_link};
    struct rguard_snapshot_writer w = rguard__receiver_take(rep);
    RGUARD_ASSERT(rguard__writer_end(&w, 0) == 0);
    RGUARD_ASSERT(rguard__reader_open(&r, rep->node.disk, node.offer.index, 1) == 0);
    RGUARD_ASSERT(rguard__reader_read(&r, again, r.head.bytes) == 0);
    RGUARD_ASSERT(rguard_crc32c(0, again, r.head.bytes) == node.offer.crc);
    r.at = 0;
    (void)rguard__files_unpack(rep->node.opt.dir, &in, r.head.bytes, use_nothing, NULL);
    rguard__reader_close(&r);
}

static void transfer(rguard_replica *rep, unsigned moves, uint64_t index)
{
    const uint64_t last = index + MOST_OFFERS;
    offer(rep, index);
    run_worker();
    for (unsigned i = 0; send_chunk(rep); i++) {
        if (i % 3 == 0 && i / 3 < 8 && (moves >> i / 3 & 1) != 0 && index < last) {
            offer(rep, ++index);
            run_worker();
        }
    }
    uint64_t total;
    if (rep->transfers.receiver != NULL) {
        RGUARD_ASSERT(rguard__receiver_progress(rep, &total) == total);
        store(rep);
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    char parent[] = "/tmp/rguard-receive-XXXXXX", dir[sizeof parent + 2];
    rguard_replica *rep = &node.rep;
    const size_t list_bytes = size >= 3 ? data[1] + 256u * data[2] : 0;
    if (size <= 3 + list_bytes || size > MOST_BYTES) {
        return 0;
    }
    RGUARD_ASSERT(mkdtemp(parent) != NULL);
    snprintf(dir, sizeof dir, "%s/1", parent);
    RGUARD_ASSERT(mkdir(dir, 0700) == 0);
    start(rep, dir);
    node.list = data + 3;
    node.list_bytes = list_bytes;
    node.data = node.list + list_bytes;
    node.offer = (struct rguard_transfer){.bytes = size - 3 - list_bytes, .form.files = 1};
    node.offer.crc = rguard_crc32c(0, node.data, node.offer.bytes);
    transfer(rep, data[0], 10);
    transfer(rep, 0, 20);
    rguard__snapshot_drop_after(&rep->storage, 0);
    rep->node.disk->ops->destroy(rep->node.disk);
    RGUARD_ASSERT(rmdir(dir) == 0 && rmdir(parent) == 0);
    return 0;
}
