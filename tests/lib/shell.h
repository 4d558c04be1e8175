/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_SHELL_H
#define RGUARD_TEST_SHELL_H

/* A shell is a replica whose fields the test fills in itself, for unit tests of the modules of
 * raftlog/. libraft never runs on its struct raft: the test sets the public fields to what libraft
 * is supposed to have decided. Messages for libraft are recorded. The replica is node 1 of 3 unless
 * the test says otherwise. */
#include "guard/support/hash.h"
#include "raftlog/replica/replica.h"

#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#include "fake_channel.h"
#include "sh.h"

#define SHELL_SERVERS  5
#define SHELL_ENTRIES  64
#define SHELL_ELECTION 300u
/* A boot nonce is even. */
#define SHELL_NONCE(id) (0x1000u + 2 * (id))

struct shell
{
    struct rguard_replica rep;
    struct raft raft;
    struct raft_log raft_log;
    struct rguard_digest_at digests[RGUARD_DIGEST_SLOTS(RGUARD_DIGEST_RING)];
    struct fake_channel net;
    struct raft_server servers[SHELL_SERVERS];
    char addresses[SHELL_SERVERS][32];
    struct raft_entry entries[SHELL_ENTRIES];
    struct raft_message got[16]; /* libraft would have received these messages. */
    unsigned n_got;
    char log[2048]; /* This collects the log lines, newest last. */
    pid_t pid; /* Any other process, being a child, also logs to stderr for its parent to read. */
};

static inline struct shell *shell_of(struct raft_io *io)
{
    return io->data;
}

static inline void shell_recv(struct raft_io *io, struct raft_message *m)
{
    struct shell *s = shell_of(io);
    if (s->n_got == sizeof s->got / sizeof s->got[0]) {
        abort();
    }
    s->got[s->n_got++] = *m;
}

static inline void shell_tick(struct raft_io *io)
{
    (void)io;
}

static inline void shell_log(void *user, int level, const char *line)
{
    struct shell *s = user;
    size_t used = strlen(s->log);
    (void)level;
    snprintf(s->log + used, sizeof s->log - used, "%s\n", line);
    if (getpid() != s->pid) {
        fprintf(stderr, "%s\n", line);
    }
}

/* Connects @peer with the boot @nonce, as if its handshake had shown it to be of this cluster.
 * Returns its record. */
static inline struct rguard_peer_state *shell_meet(struct shell *s, uint64_t peer, uint64_t nonce)
{
    for (unsigned i = 0; i < s->net.n_peers; i++) {
        if (s->net.peers[i].id == peer) {
            s->net.peers[i].nonce = nonce;
        }
    }
    struct rguard_peer_state *c = rguard__peer_record(&s->rep.peers, peer);
    c->boot.serial = 1;
    c->boot.status = RGUARD_PEER_SAME_CLUSTER;
    c->handshake = (struct rguard_handshake){.release = RGUARD_THIS_RELEASE};
    return c;
}

/* Makes @s the node @id of @n voters, a follower in term 2 on a fake channel. The others are
 * connected, but have sent no handshake yet. */
static inline void shell_init_unmet(struct shell *s, uint64_t id, unsigned n)
{
    memset(s, 0, sizeof *s);
    fake_channel_init(&s->net);
    s->pid = getpid();
    for (unsigned i = 0; i < n; i++) {
        snprintf(s->addresses[i], sizeof s->addresses[i], "127.0.0.1:%u", 9001u + i);
        s->servers[i] = (struct raft_server){i + 1u, s->addresses[i], RAFT_VOTER};
        if (i + 1u != id) {
            fake_channel_add(&s->net, i + 1u, SHELL_NONCE(i + 1u));
        }
    }
    s->raft.id = id;
    s->raft.address = s->addresses[id - 1];
    s->raft.configuration = (struct raft_configuration){s->servers, n};
#if RGUARD_LIBRAFT > 15
    RGUARD_RAFT_LOG(&s->raft) = &s->raft_log;
#endif
    RGUARD_RAFT_LOG(&s->raft)->entries = s->entries;
    RGUARD_RAFT_LOG(&s->raft)->size = SHELL_ENTRIES;
    s->raft.state = RAFT_FOLLOWER;
    s->raft.current_term = 2;
    s->rep.node.opt.raft = &s->raft;
    rguard__replica_wire(&s->rep);
    s->rep.apply.digests.ring = s->digests;
    s->rep.node.channel = &s->net.base;
    s->rep.node.net = s->net.base.ops;
    s->rep.node.nonce = SHELL_NONCE(id);
    s->rep.node.opt.id = id;
    s->rep.node.opt.election_ms = SHELL_ELECTION;
    s->rep.node.opt.heartbeat_ms = 30;
    s->rep.node.opt.log = shell_log;
    s->rep.node.opt.log_user = s;
    s->rep.libraft.io.data = s;
    s->rep.libraft.io.impl = &s->rep;
    s->rep.libraft.recv_cb = shell_recv;
    s->rep.libraft.tick_cb = shell_tick;
    s->rep.node.state.phase = RGUARD_PHASE_RUNNING;
    /* As if everything happened inside an outer loop step: the test runs the pending work. */
    s->rep.loop.depth = 1;
}

/* Works like shell_init_unmet(), and meets all the others. */
static inline void shell_init(struct shell *s, uint64_t id, unsigned n)
{
    shell_init_unmet(s, id, n);
    for (uint64_t peer = 1; peer <= n; peer++) {
        if (peer != id) {
            shell_meet(s, peer, SHELL_NONCE(peer));
        }
    }
}

/* Gives the replica a real log, and a place for snapshots, in @dir. */
static inline void shell_open(struct shell *s, const char *dir, const char *backend)
{
    struct rguard_node *node = &s->rep.node;
    const struct rguard_wal_options options = {
        .size = sizeof options, .backend = backend, .segment_bytes = 1u << 20};
    if (rguard_wal_open(dir, &options, &node->wal, NULL) != 0 ||
        (node->disk == NULL && rguard__disk_open(dir, "sync", &node->disk) != 0)) {
        abort();
    }
    rguard__identity_open(&s->rep.peers);
}

static inline void shell_fini(struct shell *s)
{
    rguard__unhook_violations(&s->rep);
    rguard_wal_close(s->rep.node.wal);
    if (s->rep.node.disk != NULL) {
        s->rep.node.disk->ops->destroy(s->rep.node.disk);
    }
    fake_channel_fini(&s->net);
    rguard__storage_free(&s->rep.storage);
    rguard__sends_free(&s->rep);
    free(s->rep.peers.out.bytes);
    raft_configuration_close(&s->rep.libraft.base_conf);
}

/* Appends one entry of @term to libraft's log in memory; @stored says whether it is on disk too. */
static inline void shell_append(struct shell *s, raft_term term, bool stored)
{
    struct raft_log *l = RGUARD_RAFT_LOG(&s->raft);
    l->entries[l->back] = (struct raft_entry){.term = term, .type = RAFT_COMMAND};
    l->back = (l->back + 1) % l->size;
    if (stored) {
        s->raft.last_stored++;
    }
}

/* Makes the node a follower of @leader in @term. */
static inline void shell_follow(struct shell *s, uint64_t leader, raft_term term)
{
    s->raft.state = RAFT_FOLLOWER;
    s->raft.current_term = term;
    s->raft.follower_state.current_leader.id = leader;
    s->raft.follower_state.current_leader.address = s->addresses[leader - 1];
}

/* Makes the node the leader of @term. */
static inline void shell_lead(struct shell *s, raft_term term)
{
    memset(&s->raft.leader_state, 0, sizeof s->raft.leader_state);
    s->raft.state = RAFT_LEADER;
    s->raft.current_term = term;
}

/* Runs @fn in a child and returns its wait status; what it wrote to stderr goes to @text. A child
 * that returns from @fn exits with 0. */
static inline int forked(void (*fn)(void *user), void *user, char *text, size_t cap)
{
    static const int fatal[] = {SIGSEGV, SIGBUS, SIGILL, SIGFPE, SIGABRT};
    static const struct rlimit no_core = {0, 0};
    int fds[2];
    int status = -1;
    size_t used = 0;
    if (pipe(fds) != 0) {
        return -1;
    }
    fflush(NULL);
    pid_t pid = fork();
    if (pid == 0) {
        dup2(fds[1], STDERR_FILENO);
        close(fds[0]);
        close(fds[1]);
        for (size_t i = 0; i < sizeof fatal / sizeof fatal[0]; i++) {
            signal(fatal[i], SIG_DFL); /* This drops cmocka's or a sanitizer's handler. */
        }
        setrlimit(RLIMIT_CORE, &no_core);
        alarm(30);
        fn(user);
        _exit(0);
    }
    close(fds[1]);
    for (;;) {
        char drop[256];
        bool full = used + 1 >= cap;
        ssize_t n = read(fds[0], full ? drop : text + used, full ? sizeof drop : cap - used - 1);
        if (n <= 0) {
            break;
        }
        used += full ? 0 : (size_t)n;
    }
    text[used] = '\0';
    close(fds[0]);
    if (pid < 0 || waitpid(pid, &status, 0) != pid) {
        return -1;
    }
    return status;
}

static inline bool died_of(int status, int signo)
{
    return WIFSIGNALED(status) && WTERMSIG(status) == signo;
}

/* Switches one detector or workaround off until switch_on(). */
static inline void switch_off(const char *name)
{
    setenv("RGUARD_TEST_OFF", name, 1);
}

static inline void switch_on(void)
{
    unsetenv("RGUARD_TEST_OFF");
}

/* Draws from splitmix64, so that a test gets the same numbers every time. */
static inline uint64_t draw(uint64_t *state)
{
    return rguard__splitmix64(state);
}

#endif
