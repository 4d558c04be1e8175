/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the control entries that assign the cluster id and announce a member's return, and what a
 * recovering member may do. The node is node 1 of 3, with a real log. The entries are encoded as
 * protocol/cluster_id.c describes. */

#include "shell.h"

#include <raftguard/crc32c.h>

#include "unit.h"

#define TERM    5u
#define OURS    0xc1u /* cluster ids */
#define THEIRS  0xc2u
#define BOOT    8u /* of every peer */
#define COMMAND "a command"
#define BYTES   (RGUARD_ENVELOPE_BYTES + sizeof COMMAND)

enum { SAYS_CLUSTER = 1, SAYS_BACK, SAYS_BACK_2, SAYS_MAYBE };

struct node
{
    struct shell s;
    char dir[128];
    struct raft_progress progress[3];
    struct raft_io_append reqs[SHELL_ENTRIES];
    unsigned n_reqs;
    uint64_t cluster_when_applied; /* as it was on the disk */
};

/* ---- life ------------------------------------------------------------------------------------ */

static uint64_t cluster_of(const struct node *n)
{
    struct rguard_wal_member m = {.size = sizeof m};
    rguard_wal_member_get(n->s.rep.node.wal, &m);
    return m.cluster;
}

static int engine_apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    struct node *n = user;
    (void)index;
    (void)cmd;
    (void)len;
    (void)result;
    n->cluster_when_applied = cluster_of(n);
    return 0;
}

static void open_log(struct node *n)
{
    n->s.rep.peers.identity = (struct rguard_identity){0};
    shell_open(&n->s, n->dir, "sync");
}

static void on_appended(struct raft_io_append *req, int status)
{
    (void)req;
    assert_int_equal(status, 0);
}

/* One more entry, in libraft's memory and in the log. @bytes are libraft's from now on. */
static int append(struct node *n, unsigned short type, void *bytes, size_t len)
{
    struct raft_io *io = &n->s.rep.libraft.io;
    struct raft_entry *own = &n->s.entries[RGUARD_RAFT_LOG(&n->s.raft)->back];
    shell_append(&n->s, n->s.raft.current_term, true);
    own->type = type;
    own->buf = (struct raft_buffer){.base = bytes, .len = len};
    struct raft_entry entry = *own;
    int rv = io->append(io, &n->reqs[n->n_reqs++], &entry, 1, on_appended);
    if (rv != 0) {
        RGUARD_RAFT_LOG(&n->s.raft)->back--;
        n->s.raft.last_stored--;
    }
    return rv == 0 ? rguard_wal_flush(n->s.rep.node.wal) : rv;
}

static int setup(void **state)
{
    struct node *n = calloc(1, sizeof *n);
    struct rguard_replica *rep = &n->s.rep;
    *state = n;
    sh_make_dir(n->dir, sizeof n->dir);
    shell_init(&n->s, 1, 3);
    for (unsigned i = 0; i < n->s.net.n_peers; i++) {
        n->s.net.peers[i].nonce = BOOT;
    }
    n->s.raft.data = n;
    n->s.net.random = 77;
    rguard__io_init(rep);
    rep->libraft.io.data = &n->s;
    rep->apply.engine = (struct rguard_engine){.size = sizeof rep->apply.engine, .user = n};
    rep->apply.engine.apply = engine_apply;
    open_log(n);
    assert_int_equal(rguard__hook_violations(rep), 0);
    rguard__fsm_init(rep);
    n->s.raft.current_term = 1;
    int rv = append(n, RAFT_CHANGE, raft_calloc(1, 8), 8); /* the founding entry */
    shell_follow(&n->s, 2, TERM);
    return rv;
}

static int teardown(void **state)
{
    struct node *n = *state;
    switch_on();
    for (size_t i = 0; i < RGUARD_RAFT_LOG(&n->s.raft)->back; i++) {
        raft_free(n->s.entries[i].buf.base);
    }
    shell_fini(&n->s);
    int rv = sh_remove_dir(n->dir);
    free(n);
    return rv;
}

/* ---- entries --------------------------------------------------------------------------------- */

static void write_entry(uint8_t p[RGUARD_CONTROL_ENTRY_BYTES], uint32_t kind, uint64_t a,
                        uint64_t b)
{
    memcpy(p, "RRGRSAYS", 8);
    rguard__put32(p + 8, kind);
    rguard__put64(rguard__put64(p + 16, a), b);
    rguard__put32(p + 12, rguard_crc32c(rguard_crc32c(0, p, 12), p + 16, 16));
}

/* Delivers a control entry from a leader, and returns its index. */
static uint64_t receive(struct node *n, uint32_t kind, uint64_t a, uint64_t b)
{
    uint8_t *bytes = raft_malloc(RGUARD_CONTROL_ENTRY_BYTES);
    write_entry(bytes, kind, a, b);
    assert_int_equal(append(n, RAFT_BARRIER, bytes, RGUARD_CONTROL_ENTRY_BYTES), 0);
    return rguard_wal_last_index(n->s.rep.node.wal);
}

static void apply_up_to(struct node *n, uint64_t index)
{
    n->s.raft.last_applied = n->s.raft.commit_index = index;
    rguard__identity_process(&n->s.rep.peers);
}

static void cut_log(struct node *n, uint64_t from)
{
    while (RGUARD_RAFT_LOG(&n->s.raft)->back >= from) {
        raft_free(n->s.entries[--RGUARD_RAFT_LOG(&n->s.raft)->back].buf.base);
    }
    assert_int_equal(n->s.rep.libraft.io.truncate(&n->s.rep.libraft.io, from), 0);
}

/* The process starts again; libraft asks for the log. */
static void restart(struct node *n)
{
    struct raft_io *io = &n->s.rep.libraft.io;
    struct raft_snapshot *snapshot;
    struct raft_entry *entries;
    raft_term term;
    raft_id vote;
    raft_index start;
    size_t count;
    rguard_wal_close(n->s.rep.node.wal);
    open_log(n);
    assert_int_equal(io->load(io, &term, &vote, &snapshot, &start, &entries, &count), 0);
    for (size_t i = 0; i < count; i++) {
        raft_free(entries[i].batch);
    }
    raft_free(entries);
}

TEST_WITH(test_an_id_is_taken_when_it_counts, setup, teardown)
{
    struct node *n = *state;
    uint64_t at = receive(n, SAYS_CLUSTER, OURS, 0);
    assert_int_equal(n->s.rep.peers.identity.assigned, OURS);
    apply_up_to(n, at - 1);
    assert_int_equal(cluster_of(n), 0);
    apply_up_to(n, at);
    assert_int_equal(cluster_of(n), OURS);
}

/* A leader that has stored the id drops the frames of a peer whose handshake does not expect it. */
TEST_WITH(test_the_peers_are_told_of_an_id_before_it_counts, setup, teardown)
{
    struct node *n = *state;
    rguard__identity_process(&n->s.rep.peers);
    const uint32_t sent = n->s.rep.peers.handshakes_sent;
    receive(n, SAYS_CLUSTER, OURS, 0);
    rguard__identity_process(&n->s.rep.peers);
    assert_int_equal(cluster_of(n), 0);
    assert_int_equal(n->s.rep.peers.handshakes_sent, sent + 2);
}

/* Whoever has answered a client has the id in its directory. */
TEST_WITH(test_the_id_comes_before_the_next_command, setup, teardown)
{
    struct node *n = *state;
    struct raft_buffer buf = {.base = raft_malloc(BYTES), .len = BYTES};
    void *result;
    memcpy((uint8_t *)buf.base + RGUARD_ENVELOPE_BYTES, COMMAND, sizeof COMMAND);
    rguard__envelope_write(buf.base, COMMAND, sizeof COMMAND);
    n->s.raft.last_applied = receive(n, SAYS_CLUSTER, OURS, 0);
    assert_int_equal(append(n, RAFT_COMMAND, buf.base, buf.len), 0);
    assert_int_equal(n->s.rep.fsm.apply(&n->s.rep.fsm, &buf, &result), 0);
    assert_int_equal(n->cluster_when_applied, OURS);
}

TEST_WITH(test_known_again_after_a_restart, setup, teardown)
{
    struct node *n = *state;
    uint64_t at = receive(n, SAYS_CLUSTER, OURS, 0);
    restart(n);
    assert_int_equal(n->s.rep.peers.identity.assigned_at, at);
    assert_int_equal(n->s.rep.peers.identity.assigned, OURS);
    assert_int_equal(cluster_of(n), 0);
}

/* Two leaders have named the cluster; each follower has both entries, in this order, or only one of them. */
TEST_WITH(test_the_first_id_counts, setup, teardown)
{
    struct node *n = *state;
    receive(n, SAYS_CLUSTER, OURS, 0);
    uint64_t at = receive(n, SAYS_CLUSTER, THEIRS, 0);
    restart(n);
    apply_up_to(n, at);
    assert_int_equal(cluster_of(n), OURS);
}

TEST_WITH(test_truncated_entries_say_nothing, setup, teardown)
{
    struct node *n = *state;
    uint64_t at = receive(n, SAYS_CLUSTER, OURS, 0);
    cut_log(n, at + 1); /* nothing */
    assert_int_equal(n->s.rep.peers.identity.assigned, OURS);
    cut_log(n, at);
    assert_int_equal(n->s.rep.peers.identity.assigned, 0);
    assert_int_equal(receive(n, SAYS_CLUSTER, THEIRS, 0), at);
    apply_up_to(n, at);
    assert_int_equal(cluster_of(n), THEIRS);
}

static bool says_something(struct node *n, uint8_t *bytes, size_t len)
{
    const struct raft_buffer buf = {.base = bytes, .len = len};
    const struct rguard_identity before = n->s.rep.peers.identity;
    rguard__control_entries_note(&n->s.rep.peers, 2,
                                 &(struct raft_entry){.type = RAFT_BARRIER, .buf = buf}, 1);
    bool noted = memcmp(&before, &n->s.rep.peers.identity, sizeof before) != 0;
    n->s.rep.peers.identity = before;
    return noted;
}

TEST_WITH(test_damaged_entries_say_nothing, setup, teardown)
{
    struct node *n = *state;
    uint8_t bytes[RGUARD_CONTROL_ENTRY_BYTES];
    rguard__identity_mark_lost(&n->s.rep.peers);
    for (uint32_t kind = SAYS_CLUSTER; kind <= SAYS_MAYBE; kind++) {
        write_entry(bytes, kind, 1, n->s.rep.node.member.returning);
        assert_true(says_something(n, bytes, sizeof bytes));
        for (size_t len = 0; len < sizeof bytes; len++) {
            assert_false(says_something(n, bytes, len));
        }
        for (size_t bit = 0; bit < 8 * sizeof bytes; bit++) {
            bytes[bit / 8] ^= (uint8_t)(1u << (bit % 8));
            assert_false(says_something(n, bytes, sizeof bytes));
            bytes[bit / 8] ^= (uint8_t)(1u << (bit % 8));
        }
    }
}

/* libraft 0.15 gives its barriers eight bytes that nobody has set. */
TEST_WITH(test_other_barriers_say_nothing, setup, teardown)
{
    struct node *n = *state;
    uint64_t rng = 3;
    uint8_t bytes[8];
    memcpy(bytes, "RRGRSAYS", sizeof bytes);
    assert_false(says_something(n, bytes, sizeof bytes));
    for (unsigned i = 0; i < 100000; i++) {
        rguard__put64(bytes, draw(&rng));
        assert_false(says_something(n, bytes, sizeof bytes));
    }
}

/* ---- a leader appends control entries -------------------------------------------------------- */

/* Stands in for libraft's, which does the same with its own log. */
int raft_barrier(struct raft *r, struct raft_barrier *req, raft_barrier_cb cb)
{
    void *bytes = raft_calloc(1, 8);
    req->index = rguard__log_last(r) + 1;
    req->cb = cb;
    int rv = append(r->data, RAFT_BARRIER, bytes, 8);
    if (rv != 0) {
        raft_free(bytes);
    }
    return rv;
}

/* This node leads, and all others are as it wants them: level, and of its cluster. */
static void lead(struct node *n)
{
    struct rguard_replica *rep = &n->s.rep;
    shell_lead(&n->s, TERM);
    n->s.raft.leader_state.progress = n->progress;
    rep->libraft.barrier_index = 1;
    for (unsigned i = 0; i < 3; i++) {
        n->progress[i].match_index = 1;
    }
    rep->peers.n_states = 0;
    for (unsigned id = 2; id <= 3; id++) {
        shell_meet(&n->s, id, BOOT)->handshake = (struct rguard_handshake){
            .release = RGUARD_THIS_RELEASE, .cluster = rep->node.member.cluster, .last = 1};
    }
}

static void on_barrier(struct raft_barrier *req, int status)
{
    (void)req;
    (void)status;
}

/* Appends the first barrier of a term, as a replica does that has become the leader. */
static int begin_term(struct node *n)
{
    struct rguard_replica *rep = &n->s.rep;
    rep->libraft.term_barrier.data = rep;
    rguard__cluster_id_lead(&rep->peers);
    int rv = raft_barrier(&n->s.raft, &rep->libraft.term_barrier, on_barrier);
    rguard__control_entry_finish(&rep->peers);
    return rv;
}

static uint64_t last_index(const struct node *n)
{
    return rguard_wal_last_index(n->s.rep.node.wal);
}

/* Checks that the last entry is this control entry, both on the disk and in libraft's memory. */
static void assert_said(struct node *n, uint32_t kind, uint64_t a, uint64_t b)
{
    uint8_t expected[RGUARD_CONTROL_ENTRY_BYTES], stored[RGUARD_CONTROL_ENTRY_BYTES];
    struct rguard_wal_record rec;
    const struct raft_entry *own = rguard__log_entry(&n->s.raft, last_index(n));
    write_entry(expected, kind, a, b);
    assert_int_equal(rguard_wal_read(n->s.rep.node.wal, last_index(n), &rec, stored, sizeof stored),
                     0);
    assert_int_equal(rec.type, RAFT_BARRIER);
    assert_int_equal(rec.len, sizeof stored);
    assert_memory_equal(stored, expected, sizeof expected);
    assert_int_equal(own->buf.len, sizeof expected);
    assert_memory_equal(own->buf.base, expected, sizeof expected);
}

TEST_WITH(test_a_new_cluster_gets_its_id, setup, teardown)
{
    struct node *n = *state;
    lead(n);
    n->s.rep.peers.n_states = 0; /* they have nothing to remember */
    n->s.raft.current_term = 2;  /* the first that anybody can have led */
    assert_int_equal(begin_term(n), 0);
    assert_int_equal(n->s.rep.peers.identity.assigned_at, 2);
    assert_int_not_equal(n->s.rep.peers.identity.assigned, 0);
    assert_said(n, SAYS_CLUSTER, n->s.rep.peers.identity.assigned, 0);
    assert_int_equal(begin_term(n), 0); /* once */
    assert_int_equal(rguard__log_entry(&n->s.raft, 3)->buf.len, 8);
}

#define TOKEN UINT64_C(0xf00d00000000)

/* Node 1 is the first leader of those who have founded with TOKEN. Returns the id that it gives. */
static uint64_t first_id(struct node *n, uint32_t random)
{
    n->s.net.random = random;
    n->s.raft.current_term = 2;
    assert_int_equal(begin_term(n), 0);
    const uint64_t id = n->s.rep.peers.identity.assigned;
    cut_log(n, 2);
    return id;
}

/* A founder that has missed the first history may lead the first term of a second one. */
TEST_WITH(test_the_first_leader_draws_a_fresh_id, setup, teardown)
{
    struct node *n = *state;
    rguard__cluster_id_propose(&n->s.rep.peers, TOKEN);
    lead(n);
    const uint64_t id = first_id(n, 10);
    assert_true(rguard__same_founders(id, TOKEN));
    assert_int_not_equal(id, first_id(n, 20));
}

static const struct rguard_handshake founder = {.release = RGUARD_THIS_RELEASE,
                                                .expected_id = TOKEN,
                                                .last = 1};

/* A first leader may fail with the only copy of its entry. It keeps its vote if its successor gives
 * the same id, which is right only if no voter can have lost anything. */
TEST_WITH(test_first_leaders_with_one_token_give_one_id, setup, teardown)
{
    struct node *n = *state;
    struct rguard_peers *ps = &n->s.rep.peers;
    rguard__cluster_id_propose(ps, TOKEN);
    lead(n);
    ps->states[0].handshake = ps->states[1].handshake = founder;
    const uint64_t id = first_id(n, 10);
    assert_true(rguard__same_founders(id, TOKEN) && (id & 1) != 0);
    assert_int_equal(first_id(n, 20), id);
    ps->states[1].handshake.expected_id = TOKEN << 4;
    assert_int_not_equal(first_id(n, 10), id);
    assert_int_not_equal(first_id(n, 10), first_id(n, 20));
}

/* After a split vote the leader has a later term. */
TEST_WITH(test_a_later_first_leader_gives_an_id, setup, teardown)
{
    struct node *n = *state;
    struct rguard_peers *ps = &n->s.rep.peers;
    rguard__cluster_id_propose(ps, TOKEN);
    lead(n);
    ps->n_states = 1;
    ps->states[0].handshake = founder;
    assert_int_equal(begin_term(n), 0);
    assert_int_not_equal(ps->identity.assigned, 0);
}

/* All founders know the token, but that does not make it an id that they have agreed on. */
TEST_WITH(test_a_later_leader_proposes_a_fresh_id, setup, teardown)
{
    struct node *n = *state;
    struct rguard_peers *ps = &n->s.rep.peers;
    rguard__cluster_id_propose(ps, TOKEN);
    lead(n);
    ps->states[0].handshake.expected_id = ps->states[1].handshake.expected_id = TOKEN;
    rguard__identity_tick(ps);
    assert_int_equal(ps->identity.assigned, 0);
    assert_int_not_equal(ps->identity.proposed, TOKEN);
    assert_true(rguard__same_founders(ps->identity.proposed, TOKEN));
}

/* An absent member may have led and have entries that nobody else knows. It could then not be told
 * from a node of another cluster. */
TEST_WITH(test_a_cluster_that_is_not_new, setup, teardown)
{
    struct node *n = *state;
    lead(n);
    n->s.rep.peers.n_states = 0;
    assert_int_equal(begin_term(n), 0);
    assert_int_equal(n->s.rep.peers.identity.assigned, 0);
}

/* The disk refuses: libraft gets its own bytes back, and frees them. */
TEST_WITH(test_an_entry_that_is_refused, setup, teardown)
{
    struct node *n = *state;
    lead(n);
    n->s.raft.current_term = 0; /* the log takes none of an older term */
    assert_int_equal(begin_term(n), RAFT_IOERR);
    assert_int_equal(n->s.rep.peers.identity.assigned, 0);
    assert_int_equal(last_index(n), 1);
}

/* Commits the control entry, and has every member store it. */
static void commit(struct node *n)
{
    struct rguard_identity *i = &n->s.rep.peers.identity;
    for (unsigned k = 0; k < 3; k++) {
        n->progress[k].match_index = last_index(n);
    }
    n->s.raft.commit_index = n->s.raft.last_applied = last_index(n);
    if (rguard__barrier_is_busy(&i->barrier)) {
        i->barrier.cb(&i->barrier, 0);
    }
}

/* The directories of release 0.1 have no id. Each step waits until all have the one before:
 * who is away when the id begins to count has it in its log. */
TEST_WITH(test_an_old_cluster_gets_its_id_in_two_steps, setup, teardown)
{
    struct node *n = *state;
    struct rguard_identity *i = &n->s.rep.peers.identity;
    assert_int_equal(append(n, RAFT_BARRIER, raft_calloc(1, 8), 8), 0);
    lead(n);
    n->s.rep.libraft.barrier_index = 2;
    commit(n);
    rguard__identity_process(&n->s.rep.peers);
    assert_int_equal(last_index(n), 2);
    rguard__identity_tick(&n->s.rep.peers);
    assert_int_equal(last_index(n), 3);
    uint64_t id = i->proposed;
    assert_said(n, SAYS_MAYBE, id, 0);
    commit(n);
    rguard__identity_process(&n->s.rep.peers);
    assert_int_equal(n->s.rep.node.member.proposed, id);

    n->s.rep.peers.states[0].handshake.expected_id =
        id; /* the other one was sent a snapshot instead */
    rguard__identity_process(&n->s.rep.peers);
    assert_int_equal(last_index(n), 3);
    rguard__identity_tick(&n->s.rep.peers);
    assert_int_equal(last_index(n), 4);
    assert_said(n, SAYS_MAYBE, id, 0);
    commit(n);

    n->s.rep.peers.states[1].handshake.expected_id = id;
    rguard__identity_process(&n->s.rep.peers);
    assert_int_equal(last_index(n), 5);
    assert_said(n, SAYS_CLUSTER, id, 0);
    assert_int_equal(cluster_of(n), 0);
    commit(n);
    rguard__identity_process(&n->s.rep.peers);
    assert_int_equal(cluster_of(n), id);
    assert_int_equal(last_index(n), 5);
}

/* ---- a member comes back --------------------------------------------------------------------- */

/* A leader announces a member's return once that member stores something, and once more when a
 * snapshot has taken it past that entry. */
TEST_WITH(test_a_leader_announces_a_return, setup, teardown)
{
    struct node *n = *state;
    rguard__cluster_id_adopt(&n->s.rep.peers, OURS);
    rguard__identity_process(&n->s.rep.peers);
    lead(n);
    n->s.rep.peers.states[1].handshake.returning = 6;
    n->progress[2].match_index = 0;
    rguard__identity_process(&n->s.rep.peers);
    assert_int_equal(last_index(n), 1);
    n->progress[2].match_index = 1;
    rguard__identity_process(&n->s.rep.peers);
    assert_int_equal(last_index(n), 2);
    assert_said(n, SAYS_BACK, 3, 6);
    commit(n);
    rguard__identity_process(&n->s.rep.peers);
    assert_int_equal(last_index(n), 2);
    n->progress[2].match_index = 3;
    rguard__identity_process(&n->s.rep.peers);
    assert_int_equal(last_index(n), 3);
    assert_said(n, SAYS_BACK, 3, 6);
}

TEST_WITH(test_only_its_own_announcement_ends_recovery, setup, teardown)
{
    struct node *n = *state;
    rguard__identity_mark_lost(&n->s.rep.peers);
    uint64_t loss = n->s.rep.node.member.returning;
    assert_true(rguard__is_recovering(&n->s.rep.node));
    apply_up_to(n, receive(n, SAYS_BACK, 2, loss));     /* somebody else */
    apply_up_to(n, receive(n, SAYS_BACK, 1, loss - 2)); /* an older loss */
    assert_true(rguard__is_recovering(&n->s.rep.node));
    uint64_t at = receive(n, SAYS_BACK, 1, loss);
    apply_up_to(n, at - 1);
    assert_true(rguard__is_recovering(&n->s.rep.node));
    restart(n);
    assert_true(rguard__is_recovering(&n->s.rep.node));
    apply_up_to(n, at);
    assert_false(rguard__is_recovering(&n->s.rep.node));
    restart(n);
    assert_false(rguard__is_recovering(&n->s.rep.node));
}

/* Of two voters the other one has everything, so its announcement counts once it is on the disk. */
TEST_WITH(test_of_two_voters_a_stored_announcement_counts, setup, teardown)
{
    struct node *n = *state;
    rguard__identity_mark_lost(&n->s.rep.peers);
    uint64_t at = receive(n, SAYS_BACK_2, 1, n->s.rep.node.member.returning);
    n->s.raft.last_stored = at - 1;
    rguard__identity_process(&n->s.rep.peers);
    assert_true(rguard__is_recovering(&n->s.rep.node));
    n->s.raft.last_stored = at;
    rguard__identity_process(&n->s.rep.peers);
    assert_false(rguard__is_recovering(&n->s.rep.node));
    n->s.raft.configuration.n = 2;
    n->s.raft.commit_index = at;
    rguard__cluster_id_adopt(&n->s.rep.peers, OURS);
    lead(n);
    n->s.rep.peers.states[0].handshake.returning = 6;
    rguard__identity_process(&n->s.rep.peers);
    assert_said(n, SAYS_BACK_2, 2, 6);
}

/* The change that has left two voters may yet be overruled by the third. */
TEST_WITH(test_two_voters_count_only_by_a_committed_change, setup, teardown)
{
    struct node *n = *state;
    n->s.raft.configuration.n = 2;
    rguard__cluster_id_adopt(&n->s.rep.peers, OURS);
    lead(n);
    n->s.raft.commit_index = 0;
    n->s.rep.peers.states[0].handshake.returning = 6;
    rguard__identity_process(&n->s.rep.peers);
    assert_said(n, SAYS_BACK, 2, 6);
    commit(n);
    n->s.raft.commit_index = 0;
    n->s.rep.peers.states[0].boot.announced_at = 0;
    switch_off("floor_pair");
    rguard__identity_process(&n->s.rep.peers);
    assert_said(n, SAYS_BACK_2, 2, 6);
}

TEST_WITH(test_a_truncated_announcement_does_not_count, setup, teardown)
{
    struct node *n = *state;
    rguard__identity_mark_lost(&n->s.rep.peers);
    uint64_t at = receive(n, SAYS_BACK, 1, n->s.rep.node.member.returning);
    cut_log(n, at);
    apply_up_to(n, receive(n, SAYS_CLUSTER, OURS, 0));
    assert_true(rguard__is_recovering(&n->s.rep.node));
    switch_off("whole"); /* Being level with the leader does not end the recovery. */
    apply_up_to(n, at);
    assert_false(rguard__is_recovering(&n->s.rep.node));
}

/* ---- what it may do meanwhile ---------------------------------------------------------------- */

static uint64_t acknowledges(struct node *n)
{
    struct raft_message m = {.type = RAFT_IO_APPEND_ENTRIES_RESULT,
                             .append_entries_result = {.term = TERM, .last_log_index = 9}};
    rguard__libraft_outgoing(&n->s.rep.libraft, &m);
    return m.append_entries_result.last_log_index;
}

/* A recovering member may have acknowledged entries that it has lost, so it counts for
 * no commit. */
TEST_WITH(test_a_recovering_member_acknowledges_what_is_committed, setup, teardown)
{
    struct node *n = *state;
    n->s.rep.libraft.matched_term = TERM;
    n->s.rep.libraft.matched_index = 9;
    n->s.rep.libraft.committed = 4;
    assert_int_equal(acknowledges(n), 9);
    rguard__identity_mark_lost(&n->s.rep.peers);
    assert_int_equal(acknowledges(n), 4);
    switch_off("floor_acks");
    assert_int_equal(acknowledges(n), 9);
}

static bool considers_a_vote(struct node *n)
{
    struct raft_message m = {.type = RAFT_IO_REQUEST_VOTE,
                             .server_id = 2,
                             .request_vote = {.term = TERM + 1, .candidate_id = 2}};
    n->s.n_got = 0;
    rguard__deliver(&n->s.rep, &m);
    return n->s.n_got == 1;
}

/* A recovering member may have voted already, in any term. */
TEST_WITH(test_a_recovering_member_has_no_vote, setup, teardown)
{
    struct node *n = *state;
    assert_true(considers_a_vote(n));
    assert_true(rguard__may_campaign(&n->s.rep));
    rguard__identity_mark_lost(&n->s.rep.peers);
    assert_false(considers_a_vote(n));
    assert_false(rguard__may_campaign(&n->s.rep));
    switch_off("floor_votes");
    assert_true(considers_a_vote(n));
    assert_false(rguard__may_campaign(&n->s.rep));
    switch_off("learner"); /* It considers itself intact. */
    assert_true(considers_a_vote(n));
    assert_true(rguard__may_campaign(&n->s.rep));
}

/* ---- an empty directory ---------------------------------------------------------------------- */

/* An empty node asks before it bootstraps. One that has voted, or is alone, need not ask. */
TEST_WITH(test_who_asks, setup, teardown)
{
    struct node *n = *state;
    struct rguard_replica *rep = &n->s.rep;
    rep->node.opt.n_peers = 3;
    assert_false(rguard__bootstrap_must_ask(&rep->peers)); /* it has the founding entry */
    cut_log(n, 1);
    assert_true(rguard__bootstrap_must_ask(&rep->peers));
    switch_off("ask_first");
    assert_false(rguard__bootstrap_must_ask(&rep->peers));
    switch_on();
    rep->node.opt.n_peers = 1;
    assert_true(rguard__bootstrap_must_ask(&rep->peers));
    rep->node.opt.founding = RGUARD_FOUNDING_ALL_EMPTY;
    assert_false(rguard__bootstrap_must_ask(&rep->peers));
    rep->node.opt.founding = RGUARD_FOUNDING_NEVER;
    assert_true(rguard__bootstrap_must_ask(&rep->peers));
    rep->node.opt.n_peers = 3;
    assert_int_equal(rguard_wal_meta_set(rep->node.wal, 1, 2), 0);
    assert_false(rguard__bootstrap_must_ask(&rep->peers));
}

static void on_put(struct raft_io_snapshot_put *req, int status)
{
    (void)req;
    assert_int_equal(status, 0);
}

/* Neither a snapshot nor a restart makes a member forget a proposed id, on which the
 * leader relies. */
TEST_WITH(test_a_proposal_is_remembered, setup, teardown)
{
    struct node *n = *state;
    struct raft_io *io = &n->s.rep.libraft.io;
    struct raft_io_snapshot_put req;
    struct raft_buffer data = {.base = raft_calloc(1, 8), .len = 8};
    const struct raft_snapshot snapshot = {.index = receive(n, SAYS_MAYBE, OURS, 0),
                                           .term = TERM,
                                           .configuration = n->s.raft.configuration,
                                           .configuration_index = 1,
                                           .bufs = &data,
                                           .n_bufs = 1};
    rguard__identity_process(&n->s.rep.peers);
    assert_int_equal(io->snapshot_put(io, 0, &req, &snapshot, on_put), 0);
    fake_channel_run(&n->s.net);
    raft_free(data.base);
    rguard__identity_open(&n->s.rep.peers);
    assert_int_equal(n->s.rep.node.member.proposed, OURS);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
