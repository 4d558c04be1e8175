/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_FILES_CLUSTER_H
#define RGUARD_TEST_FILES_CLUSTER_H

/* This fixture runs three real replicas of files_engine.h in one process, or three hosts with many
 * groups after setup_groups(). All have a snapshot, and then the member AWAY is closed. The
 * fixture counts the bytes of snapshots that it is sent, and can hold them back or lose some. */
#include <glob.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include "cluster.h"
#include "files_engine.h"
#include "shell.h"

#include <raftguard/failpoint.h>
#include <raftguard/host.h>

#include <cmocka.h>

enum { NODES = 3, AWAY = 2, GROUPS = 10, CHUNK = 3000, LINKED = FILES_TABLES + 2 };

#define UNTIL(condition)                              \
    for (unsigned tries = 0; !(condition); tries++) { \
        assert_true(tries < 20000);                   \
        cluster_run(&c, 1);                           \
    }

static struct cluster c; /* This has the loop, the addresses and the directories. */
static const struct rguard_channel_ops *real;
static struct rguard_channel_ops watched;

static struct
{
    struct member
    {
        struct raft raft;
        struct files_engine files;
        rguard_replica *rep;
    } members[GROUPS][NODES];
    rguard_host *hosts[NODES];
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

static inline rguard_replica *rep(unsigned i)
{
    return t.members[0][i].rep;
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

static inline void say(void *user, int level, const char *line)
{
    if (c.verbose || level >= RGUARD_LOG_ERROR) {
        fprintf(stderr, "# node %u: %s\n", ((const struct member *)user)->files.id, line);
    }
}

static inline void open_member(struct member *m, unsigned i, unsigned group)
{
    char why[512] = "";
    files_engine_init(&m->files, c.dir, i + 1, group);
    struct rguard_replica_options o = {.size = sizeof o,
                                       .defaults = fixture_defaults(),
                                       .raft = &m->raft,
                                       .peers = c.peers,
                                       .n_peers = NODES,
                                       .engine = &m->files.engine,
                                       .snapshot_threshold = 100000,
                                       .snapshot_trailing = 2,
                                       .log = say,
                                       .log_user = m,
                                       .host = t.hosts[i]};
    if (o.host != NULL) {
        o.group = group + 1;
    } else {
        o.loop = &c.loop;
        o.dir = c.nodes[i].dir;
        o.id = i + 1;
        o.address = c.nodes[i].address;
        o.election_ms = i == 0 ? 50 : 60000;
        o.heartbeat_ms = 5;
        o.scrub_bytes_per_second = UINT64_MAX;
        o.wal_segment_bytes = 1u << 18;
        o.max_entry_bytes = 4096;
    }
    if (rguard_replica_open(&o, &m->rep, why, sizeof why) != 0 ||
        rguard_replica_start(m->rep, why, sizeof why) != 0) {
        fail_msg("node %u: %s", i + 1, why);
    }
    real = m->rep->node.net;
    watched = *real;
    watched.send = watch_send;
    m->rep->node.net = &watched;
    m->rep->node.seams.chunk_bytes = t.chunk;
}

static inline void up(unsigned i)
{
    const struct rguard_host_options o = {.size = sizeof o,
                                          .defaults = fixture_defaults(),
                                          .loop = &c.loop,
                                          .dir = c.nodes[i].dir,
                                          .id = i + 1,
                                          .address = c.nodes[i].address,
                                          .election_ms = 300,
                                          .heartbeat_ms = 15,
                                          .max_entry_bytes = 4096,
                                          .wal_segment_bytes = 1u << 18};
    if (t.groups > 1) {
        assert_int_equal(rguard_host_open(&o, &t.hosts[i], NULL, 0), 0);
    }
    for (unsigned g = 0; g < t.groups; g++) {
        open_member(&t.members[g][i], i, g);
    }
}

static inline void member_closed(void *user)
{
    ((struct member *)user)->rep = NULL;
}

static inline void host_closed(void *user)
{
    *(rguard_host **)user = NULL;
}

static inline void down(unsigned i)
{
    for (unsigned g = 0; g < t.groups; g++) {
        struct member *m = &t.members[g][i];
        if (m->rep != NULL) {
            m->rep->node.opt.election_ms = 2; /* Nobody waits for a successor. */
            rguard_replica_close(m->rep, member_closed, m);
        }
    }
    for (unsigned g = 0; g < t.groups; g++) {
        UNTIL(t.members[g][i].rep == NULL)
    }
    if (t.hosts[i] != NULL) {
        assert_int_equal(rguard_host_close(t.hosts[i], host_closed, &t.hosts[i]), 0);
        UNTIL(t.hosts[i] == NULL)
    }
}

static inline struct member *leader_of(unsigned group)
{
    for (struct member *m = t.members[group]; m < t.members[group] + NODES; m++) {
        if (m->rep != NULL && rguard__leads(&m->raft)) {
            return m;
        }
    }
    return NULL;
}

/* Tells whether each group has a leader, whose whole log each running member has applied. */
static inline bool is_calm(void)
{
    for (unsigned i = 0; i < t.groups * NODES; i++) {
        struct member *m = &t.members[i / NODES][i % NODES], *leader = leader_of(i / NODES);
        struct rguard_replica_info info = {.size = sizeof info};
        if (leader == NULL || rguard_replica_info(leader->rep, &info) != 0 || info.cluster == 0) {
            return false;
        }
        if (m->rep != NULL &&
            (rguard__applied(&m->raft) != info.last_index ||
             m->files.count != leader->files.count || rguard__stores_snapshot(&m->raft) ||
             rguard__installing(&m->raft) || m->rep->transfers.senders != NULL ||
             m->rep->transfers.receiver != NULL)) {
            return false;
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
        struct member *m = leader_of(g);
        struct rguard_replica_info info = {.size = sizeof info};
        is_done = is_done && m != NULL && m->files.count >= count;
        if (m != NULL && rguard_replica_info(m->rep, &info) == 0 &&
            rguard__applied(&m->raft) == info.last_index) {
            for (uint64_t n = m->files.count; n < count; n++) {
                (void)rguard_propose(m->rep, &n, sizeof n, ignore, NULL);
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
        struct member *m = &t.members[i / nodes][i % nodes];
        const bool has = m->files.viewed == count && !rguard__stores_snapshot(&m->raft) &&
                         rguard__snapshot_index(&m->raft) == rguard__applied(&m->raft);
        if (!has && m->files.count == count) {
            (void)rguard_replica_snapshot(m->rep, NULL, NULL);
        }
        is_done = is_done && has;
    }
    return is_done;
}

/* Writes @entries more, after which the first @nodes take a snapshot. */
static inline void advance(unsigned entries, unsigned nodes)
{
    const uint64_t count = t.members[0][0].files.count + entries;
    UNTIL(write_up_to(count))
    UNTIL(snapshot_at(count, nodes))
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
    cluster_init(&c, NODES);
    for (unsigned i = 0; i < NODES; i++) {
        up(i);
    }
    UNTIL(is_calm())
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
    UNTIL(is_calm())
    assert_int_equal(names(AWAY, "tmp-*"), 0);
    assert_true(names(AWAY, "linked-*") <= names(AWAY, "snapshot-*") * LINKED);
}

#endif
