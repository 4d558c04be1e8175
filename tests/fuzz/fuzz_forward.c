/* SPDX-License-Identifier: Apache-2.0 */
/* The frames of forwarding reach a follower that has commands under way. The input is a row of
 * {type u8, length u8} body; any other type is a tick.
 *
 * What decodes also encodes. Each forwarded command is refused once, since this node does not lead;
 * a frame that is repeated is ignored.
 * Each own command is answered once, and never as applied, since the log is empty. */
#include "fuzz.h"

#include "raftlog/replica/replica.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

enum { COMMANDS = 4, LEADER = 2 };

static struct
{
    rguard_replica rep;
    struct raft raft;
    struct raft_log log;
    struct rguard_request commands[COMMANDS];
    unsigned answers[COMMANDS], refusals, forwards;
    uint64_t now_ms;
} node;

static int count_frame(struct rguard_channel *c, uint64_t to, uint16_t type,
                       const struct iovec *iov, int n, rguard_channel_sent sent, void *user)
{
    (void)c, (void)to, (void)iov, (void)n, (void)sent, (void)user;
    node.refusals += type == RGUARD_FRAME_REFUSAL;
    node.forwards += type == RGUARD_FRAME_FORWARD;
    return 0;
}

static uint64_t boot_of(struct rguard_channel *c, uint64_t peer)
{
    (void)c;
    return peer;
}

static uint64_t now_ms(struct rguard_channel *c)
{
    (void)c;
    return node.now_ms;
}

static void no_arm(struct rguard_channel *c, enum rguard_timer which, uint64_t ms)
{
    (void)c, (void)which, (void)ms;
}

static void on_done(struct rguard_request *r, int status)
{
    RGUARD_ASSERT(status < 0);
    node.answers[r - node.commands]++;
}

static void start(rguard_replica *rep)
{
    static const struct rguard_channel_ops ops = {
        .send = count_frame, .nonce = boot_of, .now_ms = now_ms, .arm = no_arm};
    memset(&node, 0, sizeof node);
#if RGUARD_LIBRAFT > 15
    RGUARD_RAFT_LOG(&node.raft) = &node.log;
#endif
    node.raft.state = RAFT_FOLLOWER;
    node.raft.follower_state.current_leader.id = LEADER;
    rep->node.opt = (struct rguard_replica_options){
        .raft = &node.raft, .id = 1, .election_ms = 4, .max_inflight_bytes = 200};
    rguard__replica_wire(rep);
    rep->node.net = &ops;
    rep->node.state.phase = RGUARD_PHASE_RUNNING;
    struct rguard_peer_state *leader = rguard__peer_record(&rep->peers, LEADER);
    leader->boot.serial = 1;
    leader->boot.status = RGUARD_PEER_SAME_CLUSTER;
    leader->handshake.release = RGUARD_THIS_RELEASE;
    rep->submits.session.client = rep->submits.session.index = 1;
    for (unsigned i = 0; i < COMMANDS; i++) {
        node.commands[i] = (struct rguard_request){.data = "", .done = on_done};
        rguard__submit(rep, &node.commands[i], 3 * i);
    }
    rguard__submits_process(rep);
    RGUARD_ASSERT(node.forwards == 1);
}

/* Returns the number of tries in @f. */
static unsigned check_tries(const struct rguard_frame *f)
{
    struct rguard_try t;
    uint8_t again[256];
    unsigned tries = 0;
    for (size_t at = RGUARD_FORWARD_HEAD, n;
         (n = rguard__try_get(f->body + at, f->len - at, &t)) > 0; at += n) {
        RGUARD_ASSERT(rguard__try_put(again, &t) == again + n);
        RGUARD_ASSERT(memcmp(again, f->body + at, n) == 0);
        tries++;
    }
    return tries;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    rguard_replica *rep = &node.rep;
    unsigned tries = 0;
    uint64_t serial = 0;
    start(rep);
    for (size_t at = 2; at <= size; at += 2u + data[at - 1]) {
        const struct rguard_frame f = {.type = data[at - 2],
                                       .from = LEADER,
                                       .body = data + at,
                                       .len = MIN(data[at - 1], size - at)};
        if (f.type == RGUARD_FRAME_FORWARD && f.len >= RGUARD_FORWARD_HEAD) {
            tries += rguard__get64(f.body) > serial ? check_tries(&f) : 0;
            serial = MAX(serial, rguard__get64(f.body));
            rguard__forwarded_frame(rep, &f);
        } else if ((f.type == RGUARD_FRAME_REFUSAL && f.len >= 28) ||
                   (f.type == RGUARD_FRAME_CONFIRMED && f.len >= 16)) {
            serial = MAX(serial, f.type == RGUARD_FRAME_REFUSAL ? rguard__get64(f.body + 20) : 0);
            rguard__submits_frame(rep, &f);
        } else {
            node.now_ms++;
            rguard__submits_tick(rep);
        }
        rguard__submits_process(rep);
        RGUARD_ASSERT(node.refusals == tries && rep->forwarding.bytes == 0);
    }
    rguard__submits_fail(rep, RGUARD_ECANCELED);
    for (unsigned i = 0; i < COMMANDS; i++) {
        RGUARD_ASSERT(node.answers[i] == 1);
    }
    RGUARD_ASSERT(rep->submits.n == 0 && rep->submits.window == 0 && rep->submits.next == NULL);
    return 0;
}
