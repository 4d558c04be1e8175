/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_FILES_CLUSTER_H
#define RGUARD_TEST_FILES_CLUSTER_H

/* This fixture has the harness of cluster.h run the engine of files_engine.h: on three replicas, or
 * on three hosts with many groups after setup_groups(). All have a snapshot, and then the member
 * AWAY is closed. The fixture counts the bytes of snapshots that it is sent, and can hold them back
 * or lose some. Here the groups are counted from 0. */
#include <glob.h>

#include "cluster.h"
#include "files_engine.h"
#include "shell.h"
#include "unit.h"

#include <raftguard/failpoint.h>

enum { NODES = 3, AWAY = 2, GROUPS = 10, CHUNK = 3000, LINKED = FILES_TABLES + 2 };

static struct cluster c;
static const struct rguard_channel_ops *real;
static struct rguard_channel_ops watched;

static struct
{
    struct files_engine engines[GROUPS][NODES];
    unsigned groups;
    size_t chunk;
    uint64_t sent, listed; /* So many bytes of data, and of lists, have been sent. */
    uint64_t most;         /* Nothing is sent once @sent and @listed together have reached this. */
    unsigned parts, loses; /* Of all chunks, each one with a multiple of this number is lost. */
    /* These bytes of the snapshot at @index were the last to be sent without a gap. */
    struct
    {
        uint64_t index, from, to;
    } run;
} t;

/* Returns the replica of @group on node @i, or NULL if it is closed. */
static inline rguard_replica *member(unsigned group, unsigned i)
{
    return c.has_hosts ? c.nodes[i].groups[group + 1].rep : c.nodes[i].rep;
}

static inline rguard_replica *rep(unsigned i)
{
    return member(0, i);
}

/* Returns how many of the @len bytes at the offset @at of the snapshot at @index count as sent. A
 * follower answers each offer with the offset that it has reached. If an offer and a request for more
 * cross, the leader repeats chunks that are on their way, and those count once. */
static inline uint64_t new_bytes(uint64_t index, uint64_t at, uint64_t len)
{
    const uint64_t end = at + len, sent_to = t.run.to;
    if (t.groups > 1 || index != t.run.index || at < t.run.from || at > sent_to ||
        sent_to - at > RGUARD_WINDOW_CHUNKS * t.chunk) {
        t.run.index = index;
        t.run.from = at;
        t.run.to = end;
        return len;
    }
    t.run.to = end > sent_to ? end : sent_to;
    return t.run.to - sent_to;
}

static inline int watch_send(struct rguard_channel *ch, uint64_t peer, uint16_t type,
                             const struct iovec *iov, int n, rguard_channel_sent sent, void *user)
{
    const uint8_t *head = n > 0 ? iov[0].iov_base : NULL;
    if (type == RGUARD_FRAME_PART && peer == AWAY + 1) {
        if (t.sent + t.listed >= t.most) {
            return -ENOTCONN;
        }
        if (t.loses != 0 && ++t.parts % t.loses == 0) {
            return 0;
        }
        *(rguard__get64(head + 32) < rguard__get64(head + 8) ? &t.sent : &t.listed) +=
            new_bytes(rguard__get64(head), rguard__get64(head + 32), iov[1].iov_len);
    }
    return real->send(ch, peer, type, iov, n, sent, user);
}

static inline void set_options(struct test_node *node, struct rguard_replica_options *o)
{
    o->engine = &t.engines[0][node - c.nodes].engine;
    o->policy = RGUARD_POLICY_ABORT;
    o->election_ms = node == c.nodes ? 50 : 60000;
    o->heartbeat_ms = 5;
    o->scrub_bytes_per_second = UINT64_MAX;
    o->wal_segment_bytes = 1u << 18;
    o->max_entry_bytes = 4096;
}

static inline void host_up(struct test_node *node)
{
    const struct rguard_host_options o = cluster_host_options(node);
    cluster_host_up(node, &o);
    for (unsigned g = 0; g < t.groups; g++) {
        cluster_start(
            node, &node->groups[g + 1],
            (struct rguard_replica_options){.host = node->host,
                                            .group = g + 1,
                                            .peers = c.peers,
                                            .n_peers = NODES,
                                            .engine = &t.engines[g][node - c.nodes].engine,
                                            .snapshot_threshold = c.snapshot_threshold,
                                            .snapshot_trailing = c.snapshot_trailing});
    }
}

/* Starts node @i with empty engines, and watches what it sends. */
static inline void up(unsigned i)
{
    for (unsigned g = 0; g < t.groups; g++) {
        files_engine_init(&t.engines[g][i], c.dir, i + 1, g);
    }
    c.snapshot_threshold = 100000;
    c.snapshot_trailing = 2;
    c.prepare = set_options;
    if (c.has_hosts) {
        host_up(&c.nodes[i]);
    } else {
        cluster_up(&c, i);
    }
    for (unsigned g = 0; g < t.groups; g++) {
        real = member(g, i)->node.net;
        watched = *real;
        watched.send = watch_send;
        member(g, i)->node.net = &watched;
        member(g, i)->node.env.chunk_bytes = t.chunk;
    }
}

static inline void down(unsigned i)
{
    for (unsigned g = 0; g < t.groups; g++) {
        if (member(g, i) != NULL) {
            member(g, i)->node.opt.election_ms = 2; /* Nobody waits for a successor. */
        }
    }
    cluster_down(&c, i);
}

/* Returns the index of the node that leads @group, or NODES. */
static inline unsigned leader_of(unsigned group)
{
    unsigned i = 0;
    while (i < NODES && (member(group, i) == NULL || !rguard__leads(member(group, i)->raft))) {
        i++;
    }
    return i;
}

static inline struct rguard_replica_info info_of(rguard_replica *r)
{
    struct rguard_replica_info info = {.size = sizeof info};
    assert_int_equal(rguard_replica_info(r, &info), 0);
    return info;
}

static inline bool moves_a_snapshot(const rguard_replica *r)
{
    return rguard__stores_snapshot(r->raft) || rguard__installing(r->raft) ||
           r->transfers.senders != NULL || r->transfers.receiver != NULL;
}

/* Tells whether each group has a leader, whose whole log each running member has applied. */
static inline bool is_calm(void)
{
    for (unsigned g = 0; g < t.groups; g++) {
        const unsigned leader = leader_of(g);
        if (leader == NODES) {
            return false;
        }
        const struct rguard_replica_info info = info_of(member(g, leader));
        for (unsigned i = 0; i < NODES; i++) {
            const rguard_replica *r = member(g, i);
            if (r != NULL &&
                (info.cluster == 0 || rguard__applied(r->raft) != info.last_index ||
                 t.engines[g][i].count != t.engines[g][leader].count || moves_a_snapshot(r))) {
                return false;
            }
        }
    }
    return true;
}

static inline void ignore(void *user, int status, void *result, uint64_t index)
{
    (void)user, (void)status, (void)result, (void)index;
}

/* Proposes what each group lacks of @count entries. Returns true if none lacks any. */
static inline bool write_up_to(uint64_t count)
{
    bool is_done = true;
    for (unsigned g = 0; g < t.groups; g++) {
        const unsigned i = leader_of(g);
        is_done = is_done && i < NODES && t.engines[g][i].count >= count;
        if (i < NODES && rguard__applied(member(g, i)->raft) == info_of(member(g, i)).last_index) {
            for (uint64_t n = t.engines[g][i].count; n < count; n++) {
                (void)rguard_propose(member(g, i), &n, sizeof n, ignore, NULL);
            }
        }
    }
    return is_done;
}

/* Has the first @nodes take a snapshot after @count entries. Returns true once all have. */
static inline bool snapshot_at(uint64_t count, unsigned nodes)
{
    bool is_done = true;
    for (unsigned i = 0; i < t.groups * nodes; i++) {
        rguard_replica *r = member(i / nodes, i % nodes);
        const struct files_engine *e = &t.engines[i / nodes][i % nodes];
        const bool has = e->viewed == count && !rguard__stores_snapshot(r->raft) &&
                         rguard__snapshot_index(r->raft) == rguard__applied(r->raft);
        if (!has && e->count == count) {
            (void)rguard_replica_snapshot(r, NULL, NULL);
        }
        is_done = is_done && has;
    }
    return is_done;
}

/* Writes @entries more, after which the first @nodes take a snapshot. */
static inline void advance(unsigned entries, unsigned nodes)
{
    const uint64_t count = t.engines[0][0].count + entries;
    AWAIT(&c, write_up_to(count));
    AWAIT(&c, snapshot_at(count, nodes));
}

/* The member that is away misses so many @tables, and the log leaves it behind. */
static inline void miss(unsigned tables)
{
    switch_off("log_for_peers");
    advance(tables * FILES_STEP + 4, AWAY);
    advance(4, AWAY);
    switch_on();
}

static inline void begin(unsigned groups)
{
    memset(&t, 0, sizeof t);
    t.groups = groups;
    t.chunk = CHUNK;
    t.most = UINT64_MAX;
    if (groups > 1) {
        cluster_init_hosts(&c, NODES);
        c.election_ms = 300;
    } else {
        cluster_init(&c, NODES);
    }
    for (unsigned i = 0; i < NODES; i++) {
        up(i);
    }
    AWAIT(&c, is_calm());
    if (groups == 1) {
        raft_set_election_timeout(rep(0)->raft, 60000); /* However slow the machine, it stays. */
        rep(0)->node.opt.election_ms = 60000;
    }
    advance(1, NODES);
    down(AWAY);
}

static inline int setup(void **state)
{
    (void)state;
    begin(1);
    return 0;
}

static inline int setup_groups(void **state)
{
    (void)state;
    begin(GROUPS);
    return 0;
}

static inline int teardown(void **state)
{
    (void)state;
    switch_on();
    for (unsigned i = NODES; i-- > 0;) {
        down(i);
    }
    cluster_destroy(&c);
    return 0;
}

/* Returns how many names in the directory of node @i match @pattern. */
static inline size_t names(unsigned i, const char *pattern)
{
    char path[256];
    glob_t g;
    snprintf(path, sizeof path, "%s/%s", c.nodes[i].dir, pattern);
    if (glob(path, 0, NULL, &g) != 0) {
        return 0;
    }
    const size_t n = g.gl_pathc;
    globfree(&g);
    return n;
}

static inline void come_back(void)
{
    up(AWAY);
    if (t.groups == 1) {
        rep(AWAY)->node.opt.election_ms = 100; /* This is the pause after a failure. */
    }
}

/* Waits for the follower to catch up. It must be left with its snapshots and nothing else. */
static inline void finish(void)
{
    t.most = UINT64_MAX;
    AWAIT(&c, is_calm());
    assert_int_equal(names(AWAY, "tmp-*"), 0);
    assert_true(names(AWAY, "linked-*") <= names(AWAY, "snapshot-*") * LINKED);
}

#endif
