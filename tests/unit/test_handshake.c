/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the handshake. Nodes 1 and 2 have real logs, and the test hands each one's frames to the
 * other, so that both verdicts are seen. What counts is whether libraft gets the peer's messages.
 * Where a rule can be switched off, the same two nodes come to the opposite verdict without it. */

#include "raftlog/protocol/callee.h"
#include "raftlog/protocol/replaced.h"
#include "shell.h"
#include "unit.h"

#define TERM      2u
#define OURS      0xc1u /* cluster ids */
#define THEIRS    0xc2u
#define BOOT(id)  (0x2000u + 0x100u * (id))
#define HANDSHAKE 96u /* A handshake that lists no first members has so many bytes. */

struct node
{
    struct shell s;
    uint64_t boot;
    char dir[128];
};

struct pair
{
    struct node a, b; /* 1 and 2 */
};

/* ---- life ------------------------------------------------------------------------------------ */

static void open_log(struct node *n)
{
    sh_make_dir(n->dir, sizeof n->dir);
    shell_open(&n->s, n->dir, "sync");
}

static void remove_log(struct node *n)
{
    rguard_wal_close(n->s.rep.node.wal);
    n->s.rep.node.wal = NULL;
    assert_int_equal(sh_remove_dir(n->dir), 0);
}

static int setup(void **state)
{
    struct pair *p = calloc(1, sizeof *p);
    *state = p;
    shell_init_unmet(&p->a.s, 1, 2);
    shell_init_unmet(&p->b.s, 2, 2);
    p->a.s.net.peers[0].nonce = p->b.boot = BOOT(2);
    p->b.s.net.peers[0].nonce = p->a.boot = BOOT(1);
    open_log(&p->a);
    open_log(&p->b);
    return 0;
}

static int teardown(void **state)
{
    struct pair *p = *state;
    switch_on();
    remove_log(&p->a);
    remove_log(&p->b);
    shell_fini(&p->a.s);
    shell_fini(&p->b.s);
    free(p);
    return 0;
}

/* Records @from to @to, in place of what was there; that at @odd has another content than usual. */
static void write_log(struct node *n, uint64_t from, uint64_t to, uint64_t term, uint64_t odd)
{
    rguard_wal *wal = n->s.rep.node.wal;
    size_t count = (size_t)(to - from + 1);
    struct rguard_wal_record *records = calloc(count, sizeof *records);
    uint64_t *data = calloc(count, sizeof *data);
    for (size_t i = 0; i < count; i++) {
        data[i] = from + i == odd ? UINT64_MAX : from + i;
        records[i] = (struct rguard_wal_record){.index = from + i,
                                                .term = term,
                                                .type = RAFT_COMMAND,
                                                .len = sizeof data[i],
                                                .data = &data[i]};
    }
    if (rguard_wal_last_index(wal) >= from) {
        assert_int_equal(rguard_wal_truncate_suffix(wal, from), 0);
    }
    assert_int_equal(rguard_wal_append(wal, records, count, NULL, NULL), 0);
    assert_int_equal(rguard_wal_flush(wal), 0);
    free(records);
    free(data);
}

static void write_both(struct pair *p, uint64_t last)
{
    write_log(&p->a, 1, last, TERM, 0);
    write_log(&p->b, 1, last, TERM, 0);
}

/* ---- talk ------------------------------------------------------------------------------------ */

/* What @from has sent so far arrives. */
static unsigned hand_over(struct node *from, struct node *to)
{
    struct fake_frame frames[FAKE_FRAMES];
    unsigned n = from->s.net.n_frames;
    memcpy(frames, from->s.net.frames, n * sizeof frames[0]);
    from->s.net.n_frames = 0;
    for (unsigned i = 0; i < n; i++) {
        rguard__on_frame(&to->s.rep, from->s.raft.id, frames[i].type, frames[i].body,
                         frames[i].len);
        free(frames[i].body);
    }
    return n;
}

/* Until neither has anything to say: there is an end to it. */
static void exchange(struct pair *p)
{
    for (unsigned rounds = 0; hand_over(&p->a, &p->b) + hand_over(&p->b, &p->a) > 0; rounds++) {
        assert_true(rounds < 100);
    }
}

static void tick(struct pair *p)
{
    rguard__handshake_tick(&p->a.s.rep.peers);
    rguard__handshake_tick(&p->b.s.rep.peers);
    exchange(p);
}

/* The process of @n starts again, with what its directory says. */
static void reboot(struct node *n, struct node *other)
{
    struct rguard_replica *rep = &n->s.rep;
    fake_channel_drain(&n->s.net, 0);
    memset(rep->peers.states, 0, sizeof rep->peers.states);
    rep->peers.n_states = 0;
    rep->peers.handshakes_sent = rep->peers.changed_in = 0;
    rep->peers.identity = (struct rguard_identity){0};
    rguard__set_replaced_by(&rep->node, 0);
    (void)rguard__markers_load(&rep->node); /* Some tests have replaced the directory. */
    rguard__identity_open(&rep->peers);
    rguard__replaced_load(&rep->peers);
    n->boot += 2;
    other->s.net.peers[0].nonce = n->boot;
}

static void connect_both(struct pair *p)
{
    rguard__on_connection(&p->a.s.rep, 2, true);
    rguard__on_connection(&p->b.s.rep, 1, true);
}

/* Both have just been started. */
static void meet(struct pair *p)
{
    reboot(&p->a, &p->b);
    reboot(&p->b, &p->a);
    connect_both(p);
    exchange(p);
}

/* Does libraft get a message of type @type from the other one? */
static bool hears(struct node *n, unsigned short type)
{
    struct rguard_rpc_out out = {0};
    struct raft_message m = {.type = type};
    if (type == RAFT_IO_APPEND_ENTRIES) {
        m.append_entries.term = TERM;
    } else {
        m.request_vote.term = TERM;
    }
    assert_int_equal(rguard__rpc_encode(&out, &m, 0, 0), 0);
    rguard__on_frame(&n->s.rep, 3 - n->s.raft.id, type, out.bytes, out.len);
    free(out.bytes);
    bool heard = n->s.n_got == 1;
    n->s.n_got = 0;
    return heard;
}

static bool listens(struct node *n)
{
    return hears(n, RAFT_IO_REQUEST_VOTE);
}

static bool both_listen(struct pair *p)
{
    return listens(&p->a) && listens(&p->b);
}

static bool neither_listens(struct pair *p)
{
    return !listens(&p->a) && !listens(&p->b);
}

static unsigned complaints(const struct node *n)
{
    unsigned lines = 0;
    for (const char *at = n->s.log; (at = strstr(at, "is refused")) != NULL; at++) {
        lines++;
    }
    return lines;
}

static enum rguard_peer_status kin(struct node *n)
{
    return rguard__peer_status(&n->s.rep.peers, 3 - n->s.raft.id);
}

static uint64_t cluster_of(const struct node *n)
{
    struct rguard_wal_member m = {.size = sizeof m};
    rguard_wal_member_get(n->s.rep.node.wal, &m);
    return m.cluster;
}

/* ---- ids ------------------------------------------------------------------------------------- */

/* Where both have an id, nothing else matters. */
TEST_WITH(test_one_id, setup, teardown)
{
    struct pair *p = *state;
    write_log(&p->a, 1, 9, TERM, 0);
    write_log(&p->b, 1, 5, TERM, 3);
    rguard__cluster_id_adopt(&p->a.s.rep.peers, OURS);
    rguard__cluster_id_adopt(&p->b.s.rep.peers, OURS);
    meet(p);
    assert_true(both_listen(p));
    assert_int_equal(p->a.s.rep.peers.refusals + p->b.s.rep.peers.refusals, 0);
}

TEST_WITH(test_two_ids, setup, teardown)
{
    struct pair *p = *state;
    write_both(p, 9);
    rguard__cluster_id_adopt(&p->a.s.rep.peers, OURS);
    rguard__cluster_id_adopt(&p->b.s.rep.peers, THEIRS);
    meet(p);
    assert_true(neither_listens(p));
    assert_false(rguard__may_send_to(&p->a.s.rep.peers, 2));
    assert_false(rguard__may_send_to(&p->b.s.rep.peers, 1));
    switch_off("cluster_id");
    meet(p);
    assert_true(both_listen(p));
}

/* Node 2 is started again and again. */
TEST_WITH(test_a_refusal_is_logged_once, setup, teardown)
{
    struct pair *p = *state;
    rguard__cluster_id_adopt(&p->a.s.rep.peers, OURS);
    rguard__cluster_id_adopt(&p->b.s.rep.peers, THEIRS);
    meet(p);
    for (unsigned starts = 2; starts <= 5; starts++) {
        reboot(&p->b, &p->a);
        rguard__handshake_send(&p->b.s.rep.peers, 1, false);
        exchange(p);
        assert_int_equal(p->a.s.rep.peers.refusals, starts);
    }
    assert_int_equal(complaints(&p->a), 1);
    assert_non_null(strstr(p->a.s.log, "the ids differ"));
}

/* A refused node restarts with an empty directory, and joins the cluster as a recovering member. */
TEST_WITH(test_a_stranger_that_starts_anew, setup, teardown)
{
    struct pair *p = *state;
    write_both(p, 9);
    rguard__cluster_id_adopt(&p->a.s.rep.peers, OURS);
    rguard__cluster_id_adopt(&p->b.s.rep.peers, THEIRS);
    meet(p);
    assert_true(neither_listens(p));
    remove_log(&p->b);
    open_log(&p->b);
    reboot(&p->b, &p->a);
    rguard__identity_mark_lost(&p->b.s.rep.peers);
    connect_both(p);
    exchange(p);
    assert_true(listens(&p->a));
    assert_true(hears(&p->b, RAFT_IO_APPEND_ENTRIES));
    assert_int_equal(cluster_of(&p->b), OURS);
}

/* ---- one has an id --------------------------------------------------------------------------- */

/* Node 1 is of a cluster. Node 2 is not yet, but its log names one, @named, or proposes one, @proposed. */
static void meet_a_member(struct pair *p, uint64_t named, uint64_t proposed)
{
    rguard__cluster_id_adopt(&p->a.s.rep.peers, OURS);
    reboot(&p->a, &p->b);
    reboot(&p->b, &p->a);
    p->b.s.rep.peers.identity.assigned = named;
    p->b.s.rep.node.member.proposed = proposed;
    connect_both(p);
    exchange(p);
}

/* A node announces its new identity at the end of the loop step. */
static void settle(struct pair *p)
{
    rguard__identity_process(&p->b.s.rep.peers);
    exchange(p);
}

/* Every member had the id in its log before the id became final. */
TEST_WITH(test_an_id_that_is_in_the_log, setup, teardown)
{
    struct pair *p = *state;
    write_both(p, 9);
    for (unsigned proposed = 0; proposed < 2; proposed++) {
        meet_a_member(p, proposed ? 0 : OURS, proposed ? OURS : 0);
        assert_int_equal(cluster_of(&p->b), OURS);
        assert_true(both_listen(p));
        assert_false(rguard__is_recovering(&p->b.s.rep.node));
        const struct rguard_wal_member nobody = {.size = sizeof nobody};
        assert_int_equal(rguard_wal_member_set(p->b.s.rep.node.wal, &nobody), 0);
    }
}

/* Node 2 runs on another cluster's directory, or on an old copy of its own. */
TEST_WITH(test_records_that_are_of_no_cluster, setup, teardown)
{
    struct pair *p = *state;
    write_both(p, 9);
    meet_a_member(p, 0, 0);
    assert_true(neither_listens(p));
    assert_false(hears(&p->b, RAFT_IO_APPEND_ENTRIES));
    assert_int_equal(cluster_of(&p->b), 0);
    assert_int_equal(complaints(&p->b), 1);
    assert_non_null(strstr(p->b.s.log, "its records are not of that cluster"));
    switch_off("records");
    meet(p);
    assert_true(both_listen(p));
}

/* Both were founding a cluster when they met, or node 2 has been emptied: it may have forgotten what it promised
 * to a cluster that was there before. */
TEST_WITH(test_a_founder_beside_a_cluster, setup, teardown)
{
    struct pair *p = *state;
    write_log(&p->b, 1, 1, TERM, 0);
    meet(p);
    assert_true(both_listen(p));
    rguard__cluster_id_adopt(&p->a.s.rep.peers, OURS);
    rguard__identity_process(&p->a.s.rep.peers);
    exchange(p);
    assert_false(rguard__is_recovering(&p->b.s.rep.node));
    write_log(&p->a, 1, 9, TERM, 0);
    switch_off("founders");
    meet(p);
    assert_false(rguard__is_recovering(&p->b.s.rep.node));
    switch_on();
    meet(p);
    assert_true(rguard__is_recovering(&p->b.s.rep.node));
    settle(p);
    assert_true(listens(&p->a));
    assert_int_equal(cluster_of(&p->b), 0);
    assert_true(hears(&p->b, RAFT_IO_APPEND_ENTRIES)); /* it follows, and belongs there */
    assert_int_equal(cluster_of(&p->b), OURS);
}

/* Node 2 has begun to found another one, and nobody has been answered there: it gives way. */
TEST_WITH(test_a_cluster_that_gives_way, setup, teardown)
{
    struct pair *p = *state;
    write_log(&p->a, 1, 9, TERM + 1, 0);
    write_log(&p->b, 1, 3, TERM, 0);
    meet_a_member(p, THEIRS, 0);
    assert_true(rguard__is_recovering(&p->b.s.rep.node));
    settle(p);
    assert_true(listens(&p->a));
    assert_true(hears(&p->b, RAFT_IO_APPEND_ENTRIES));
    assert_int_equal(cluster_of(&p->b), OURS);
}

TEST_WITH(test_a_cluster_that_does_not, setup, teardown)
{
    struct pair *p = *state;
    write_log(&p->a, 1, 9, TERM, 0);
    write_log(&p->b, 1, 3, TERM, 3);
    meet_a_member(p, THEIRS, 0);
    assert_true(neither_listens(p));
    assert_false(rguard__is_recovering(&p->b.s.rep.node));
    assert_non_null(strstr(p->b.s.log, "two contents"));
}

/* ---- neither has an id ----------------------------------------------------------------------- */

#define LAST 200u

TEST_WITH(test_one_log_continues_the_other, setup, teardown)
{
    struct pair *p = *state;
    write_log(&p->a, 1, LAST, TERM, 0);
    for (uint64_t last = 2; last <= LAST; last += last < 4 ? 1 : 49) {
        write_log(&p->b, 1, last, TERM, 0);
        meet(p);
        assert_true(both_listen(p));
    }
}

/* Node 2 has the founding entry alone: it may have lost the others, or have founded a cluster beside node 1's. Not so
 * where both have the same proposal from the founding. */
TEST_WITH(test_a_founder_beside_records, setup, teardown)
{
    struct pair *p = *state;
    write_log(&p->a, 1, LAST, TERM, 0);
    write_log(&p->b, 1, 1, TERM, 0);
    rguard__cluster_id_propose(&p->a.s.rep.peers, OURS);
    rguard__cluster_id_propose(&p->b.s.rep.peers, OURS);
    meet(p);
    assert_true(both_listen(p));
    rguard__cluster_id_propose(&p->b.s.rep.peers, THEIRS);
    meet(p);
    assert_true(rguard__is_recovering(&p->b.s.rep.node));
    assert_true(hears(&p->b, RAFT_IO_APPEND_ENTRIES));
}

/* Node 2 has the token with which the id of node 1 begins. With the founding entry alone it has only
 * missed the first election. Committed entries are those of a second cluster. */
TEST_WITH(test_a_founder_knows_its_cluster_by_the_token, setup, teardown)
{
    const uint64_t token = UINT64_C(0xf00d) << 32;
    struct pair *p = *state;
    write_log(&p->a, 1, 9, TERM, 0);
    write_log(&p->b, 1, 3, TERM + 1, 0);
    rguard__cluster_id_adopt(&p->a.s.rep.peers, token | OURS);
    rguard__cluster_id_propose(&p->b.s.rep.peers, token);
    p->b.s.raft.commit_index = 3;
    meet(p);
    assert_true(neither_listens(p));
    assert_int_equal(cluster_of(&p->b), 0);
    write_log(&p->b, 1, 1, TERM, 0);
    p->b.s.raft.commit_index = 1;
    reboot(&p->b, &p->a);
    meet(p);
    assert_int_equal(cluster_of(&p->b), token | OURS);
    assert_false(rguard__is_recovering(&p->b.s.rep.node));
}

/* Every member has written the founding entry by itself. */
TEST_WITH(test_founding_entries_may_differ, setup, teardown)
{
    struct pair *p = *state;
    write_log(&p->a, 1, 9, TERM, 0);
    write_log(&p->b, 1, 9, TERM, 1);
    meet(p);
    assert_true(both_listen(p));
}

/* Two leaders have gone on from the same entry: Raft will put that right. */
TEST_WITH(test_forks, setup, teardown)
{
    struct pair *p = *state;
    write_both(p, LAST);
    for (uint64_t place = LAST; place >= 2; place--) {
        write_log(&p->a, place, LAST, TERM + 1, 0);
        meet(p);
        assert_true(both_listen(p));
    }
}

/* Snapshots cover entry 90 in both, and no leader truncates what is committed. */
TEST_WITH(test_forks_in_what_is_committed, setup, teardown)
{
    struct pair *p = *state;
    write_both(p, LAST);
    p->a.s.raft.commit_index = 90;
    p->b.s.raft.commit_index = 120;
    write_log(&p->a, 91, LAST, TERM + 1, 0);
    meet(p);
    assert_true(both_listen(p));
    write_log(&p->a, 90, LAST, TERM + 1, 0);
    meet(p);
    assert_true(neither_listens(p));
    assert_non_null(strstr(p->a.s.log, "committed in both"));
}

/* No leader writes two entries of one term to one place. */
TEST_WITH(test_two_contents, setup, teardown)
{
    struct pair *p = *state;
    write_both(p, LAST);
    for (uint64_t place = LAST; place >= 2; place--) {
        write_log(&p->b, place, LAST, TERM, place);
        meet(p);
        assert_true(neither_listens(p));
        assert_int_equal(kin(&p->a), RGUARD_PEER_REFUSED);
        assert_int_equal(kin(&p->b), RGUARD_PEER_REFUSED);
    }
    switch_off("records");
    meet(p);
    assert_true(both_listen(p));
}

/* The logs have more records than one range query covers. */
TEST_WITH(test_long_logs, setup, teardown)
{
    const uint64_t last = 70000, place = 67000;
    struct pair *p = *state;
    write_both(p, last);
    meet(p);
    assert_true(both_listen(p));
    write_log(&p->b, place, last, TERM, place);
    meet(p);
    assert_true(neither_listens(p));
}

/* ---- a comparison that is disturbed ---------------------------------------------------------- */

#define FORK 101u

/* Both have just been started, and have heard each other @times. */
static void begin_to_compare(struct pair *p, unsigned times)
{
    reboot(&p->a, &p->b);
    reboot(&p->b, &p->a);
    connect_both(p);
    for (unsigned i = 0; i < times; i++) {
        hand_over(&p->a, &p->b);
        hand_over(&p->b, &p->a);
    }
}

/* What one of them asks for, or has asked for, goes behind a snapshot. */
TEST_WITH(test_records_are_trimmed_meanwhile, setup, teardown)
{
    struct pair *p = *state;
    write_both(p, LAST);
    write_log(&p->b, FORK, LAST, TERM + 1, 0);
    for (unsigned times = 1; times < 10; times++) {
        begin_to_compare(p, times);
        struct node *n = times % 2 == 0 ? &p->a : &p->b;
        assert_int_equal(rguard_wal_truncate_prefix(n->s.rep.node.wal, 10 * times), 0);
        tick(p);
        tick(p);
        assert_true(both_listen(p));
    }
}

/* An answer needs records that are durable; the next question finds them so. */
TEST_WITH(test_records_are_being_written, setup, teardown)
{
    struct pair *p = *state;
    uint64_t data = 10;
    struct rguard_wal_record tenth = {
        .index = 10, .term = TERM, .type = RAFT_COMMAND, .len = sizeof data, .data = &data};
    write_log(&p->a, 1, 9, TERM, 0);
    write_log(&p->b, 1, 10, TERM, 0);
    assert_int_equal(rguard_wal_append(p->a.s.rep.node.wal, &tenth, 1, NULL, NULL), 0);
    meet(p);
    assert_false(listens(&p->b));
    assert_int_equal(rguard_wal_flush(p->a.s.rep.node.wal), 0);
    tick(p);
    assert_true(both_listen(p));
}

/* ---- delivery of handshakes ------------------------------------------------------------------ */

static const struct rguard_handshake *known_of(struct node *n)
{
    const struct rguard_peer_state *c = rguard__peer_state(&n->s.rep.peers, 3 - n->s.raft.id);
    assert_non_null(c);
    return &c->handshake;
}

/* A peer's handshake acknowledges the last one that it has received. */
TEST_WITH(test_repeated_until_heard, setup, teardown)
{
    struct pair *p = *state;
    struct node *n = &p->a;
    meet(p);
    rguard__cluster_id_adopt(&n->s.rep.peers, OURS);
    rguard__identity_process(&n->s.rep.peers);
    for (unsigned lost = 0; lost < 3; lost++) {
        assert_int_equal(n->s.net.n_frames, 1);
        fake_channel_drain(&n->s.net, 0);
        assert_int_equal(known_of(&p->b)->cluster, 0);
        rguard__handshake_tick(&n->s.rep.peers);
    }
    exchange(p);
    assert_int_equal(known_of(&p->b)->cluster, OURS);
    rguard__handshake_tick(&n->s.rep.peers);
    assert_int_equal(n->s.net.n_frames, 0);
}

TEST_WITH(test_an_older_one_comes_late, setup, teardown)
{
    struct pair *p = *state;
    struct node *n = &p->a;
    meet(p);
    rguard__handshake_send(&n->s.rep.peers, 2, false);
    struct fake_frame old = n->s.net.frames[0];
    n->s.net.n_frames = 0;
    rguard__cluster_id_adopt(&n->s.rep.peers, OURS);
    rguard__identity_process(&n->s.rep.peers);
    exchange(p);
    rguard__on_frame(&p->b.s.rep, 1, old.type, old.body, old.len);
    assert_int_equal(known_of(&p->b)->cluster, OURS);
    free(old.body);
}

/* A member that has lost its log no longer has what it had acknowledged. */
TEST_WITH(test_a_leader_starts_over_with_a_peer, setup, teardown)
{
    struct pair *p = *state;
    struct raft_progress progress[2] = {{.match_index = 9}, {.next_index = 10, .match_index = 9}};
    write_both(p, 9);
    meet(p);
    for (int i = 0; i < 9; i++) {
        shell_append(&p->a.s, TERM, true);
    }
    shell_lead(&p->a.s, TERM);
    rguard__io_init(&p->a.s.rep); /* A leader answers a handshake with a probe. */
    p->a.s.raft.leader_state.progress = progress;
    rguard__handshake_send(&p->b.s.rep.peers, 1, false);
    exchange(p);
    assert_int_equal(progress[1].match_index, 9);
    p->b.s.rep.node.nonce = p->b.boot;
    rguard__identity_mark_lost(&p->b.s.rep.peers);
    rguard__handshake_send(&p->b.s.rep.peers, 1, false);
    exchange(p);
    assert_int_equal(progress[1].match_index, 0);
    assert_int_equal(progress[0].match_index, 9);
}

/* A muted node answers nobody. It is asked again when it next sends something. */
TEST_WITH(test_muted, setup, teardown)
{
    struct pair *p = *state;
    struct node *n = &p->a;
    write_both(p, 9);
    n->s.rep.node.state.recovery = RGUARD_LADDER_CONTAINED;
    begin_to_compare(p, 0);
    for (unsigned i = 0; i < 5; i++) {
        assert_int_equal(hand_over(n, &p->b), 0);
        hand_over(&p->b, n);
        rguard__handshake_tick(&n->s.rep.peers);
    }
    assert_false(listens(&p->b));
    n->s.rep.node.state.recovery = RGUARD_LADDER_SERVING;
    assert_false(listens(&p->b));
    exchange(p);
    tick(p);
    assert_true(both_listen(p));
}

/* Any bytes, half of them small numbers, so that some are indexes. */
static size_t scribble(uint8_t *body, size_t cap, uint64_t *rng)
{
    static const size_t usual[] = {8, 16, 32, HANDSHAKE};
    size_t len = draw(rng) % 2 == 0 ? usual[draw(rng) % 4] : draw(rng) % cap;
    for (size_t at = 0; at + 8 <= cap; at += 8) {
        rguard__put64(body + at, draw(rng) >> (draw(rng) % 2 == 0 ? 56 : 0));
    }
    return len;
}

/* Garbage frames can at worst get their sender refused until it restarts. */
TEST_WITH(test_garbage, setup, teardown)
{
    static const uint16_t types[] = {RGUARD_FRAME_HANDSHAKE, RGUARD_FRAME_RECORDS_ASK,
                                     RGUARD_FRAME_RECORDS};
    struct pair *p = *state;
    struct node *n = &p->a;
    uint64_t rng = 11;
    uint8_t body[HANDSHAKE + 16];
    write_both(p, 100);
    for (unsigned i = 0; i < 100000; i++) {
        if (i % 10 == 0) {
            begin_to_compare(p, 1);
            fake_channel_drain(&p->b.s.net, 0);
        }
        size_t len = scribble(body, sizeof body, &rng);
        rguard__on_frame(&n->s.rep, 2, types[draw(&rng) % 3], body, len);
        fake_channel_drain(&n->s.net, 0);
    }
    assert_int_equal(n->s.n_got, 0);
    assert_int_equal(cluster_of(n), 0);
    assert_int_equal(rguard_wal_last_index(n->s.rep.node.wal), 100);
    meet(p);
    assert_true(both_listen(p));
}

/* A leader overwrites the records while they are being compared. */
TEST_WITH(test_records_are_truncated_meanwhile, setup, teardown)
{
    static const uint64_t from[] = {2, 50, FORK, LAST};
    struct pair *p = *state;
    write_both(p, LAST);
    write_log(&p->b, FORK, LAST, TERM + 1, 0);
    for (unsigned times = 1; times < 10; times++) {
        for (size_t i = 0; i < sizeof from / sizeof from[0]; i++) {
            write_log(&p->a, 2, LAST, TERM, 0);
            begin_to_compare(p, times);
            assert_int_equal(rguard_wal_truncate_suffix(p->a.s.rep.node.wal, from[i]), 0);
            assert_int_equal(rguard_wal_flush(p->a.s.rep.node.wal), 0);
            tick(p);
            tick(p);
            assert_true(both_listen(p));
        }
    }
}

/* The member could not be compared with at first: its log began too late. Now
 * both have one id. */
TEST_WITH(test_a_refusal_ends_with_the_id, setup, teardown)
{
    struct pair *p = *state;
    write_log(&p->a, 1, 40, TERM, 0);
    write_log(&p->b, 1, 9, TERM, 0);
    assert_int_equal(rguard_wal_truncate_prefix(p->a.s.rep.node.wal, 20), 0);
    rguard__cluster_id_adopt(&p->a.s.rep.peers, OURS);
    meet(p);
    assert_true(neither_listens(p));
    rguard__cluster_id_adopt(&p->b.s.rep.peers, OURS); /* the entry is applied */
    rguard__identity_process(&p->b.s.rep.peers);
    exchange(p);
    tick(p);
    assert_true(both_listen(p));
}

/* ---- whom a caller means --------------------------------------------------------------------- */

/* Tells whether node 1 answers a membership query for @callee. */
static bool answers_query(struct node *n, uint64_t callee)
{
    static uint8_t query[RGUARD_QUERY_BYTES], answer[RGUARD_QUERY_BYTES];
    const size_t len =
        rguard__membership_encode(&(struct rguard_membership_msg){.cluster = OURS}, query);
    rguard__put64(query + len, callee);
    return rguard__events(&n->s.rep).query(&n->s.rep, 2, query, len + 8, answer) > 0;
}

/* Node 1 runs at one of three addresses and is listed at one, and node 2 dials one. */
TEST_WITH(test_drawn_callers_are_heard_only_by_the_node_that_they_mean, setup, teardown)
{
    static char names[][8] = {"a-1:71", "b-1:71", "nat:71"};
    struct pair *p = *state;
    struct rguard_peers *a = &p->a.s.rep.peers, *b = &p->b.s.rep.peers;
    uint64_t rng = 1;
    write_both(p, 9);
    rguard__cluster_id_adopt(a, OURS);
    rguard__cluster_id_adopt(b, OURS);
    meet(p);
    for (unsigned round = 0; round < 2000; round++) {
        const char *own = a->node->opt.address = names[rguard__splitmix64(&rng) % 3];
        const char *listed = p->a.s.servers[0].address = names[rguard__splitmix64(&rng) % 3];
        const char *dialled = p->b.s.servers[0].address = names[rguard__splitmix64(&rng) % 3];
        if (rguard__splitmix64(&rng) % 2 == 0) {
            a->first = (struct rguard_first_members){.index = 1 + rguard__splitmix64(&rng) % 2,
                                                     .addresses = 5};
            b->first = (struct rguard_first_members){.index = 1,
                                                     .addresses = 5 + rguard__splitmix64(&rng) % 2};
            meet(p);
        } else {
            /* The connections stay, as those of multi-Raft hosts do. Only a refusal is reviewed on its own. */
            tick(p);
            rguard__peers_reevaluate(a);
        }
        const bool is_nat = a->first.index == 1 && a->first.addresses != b->first.addresses;
        const bool is_meant = dialled == own || dialled == listed || is_nat;
        assert_int_equal(listens(&p->a), is_meant);
        assert_int_equal(rguard__may_send_to(a, 2), is_meant);
        assert_int_equal(answers_query(&p->a, rguard__callee(b, dialled)), is_meant);
        assert_true(answers_query(&p->a, RGUARD_ANY_CALLEE));
    }
}

TEST_WITH(test_a_member_that_learns_of_its_move_hears_its_callers, setup, teardown)
{
    struct pair *p = *state;
    write_both(p, 9);
    rguard__cluster_id_adopt(&p->a.s.rep.peers, OURS);
    rguard__cluster_id_adopt(&p->b.s.rep.peers, OURS);
    strcpy(p->b.s.addresses[0], "new:7101");
    switch_off("callee");
    meet(p);
    assert_true(listens(&p->a));
    switch_on();
    meet(p);
    assert_false(listens(&p->a));
    strcpy(p->a.s.addresses[0], "new:7101");
    tick(p);
    assert_true(both_listen(p));
    assert_int_equal(complaints(&p->a), 1);
}

/* ---- a successor ----------------------------------------------------------------------------- */

TEST(test_an_id_names_the_clusters_that_it_replaces_and_no_other)
{
    uint64_t rng = 2, ids[17];
    /* Ids are stored, so this value never changes. */
    assert_int_equal(rguard__successor_id(OURS, 7), 0x75412e4cd);
    for (unsigned round = 0; round < 200; round++) {
        ids[0] = rguard__successor_id(0, rguard__splitmix64(&rng));
        for (size_t i = 1; i < 17; i++) {
            ids[i] = rguard__successor_id(ids[i - 1], rguard__splitmix64(&rng));
        }
        for (size_t i = 0; i < 17; i++) {
            assert_true((ids[i] & 1) != 0);
            assert_false(rguard__replaces(ids[i], 0) || rguard__replaces(0, ids[i]));
            assert_false(rguard__replaces(rguard__splitmix64(&rng) | 1, ids[i]));
            for (size_t k = 0; k < 17; k++) {
                assert_int_equal(rguard__replaces(ids[i], ids[k]), i > k);
            }
        }
        assert_false(rguard__replaces(rguard__successor_id(ids[0], 1), ids[1]));
    }
}

/* Gives @n the reply of the only member of @cluster, which is configured at @address. */
static void hear_reply(struct node *n, uint64_t cluster, char *address)
{
    static uint8_t reply[RGUARD_QUERY_BYTES];
    const struct rguard_membership_msg msg = {
        .cluster = cluster, .members = {&(struct raft_server){7, address, RAFT_VOTER}, 1}};
    rguard__events(&n->s.rep).answer(&n->s.rep, 7, reply, rguard__membership_encode(&msg, reply));
}

TEST_WITH(test_a_successor_stops_both_members, setup, teardown)
{
    struct pair *p = *state;
    rguard__cluster_id_adopt(&p->a.s.rep.peers, OURS);
    rguard__cluster_id_adopt(&p->b.s.rep.peers, OURS);
    meet(p);
    switch_off("replaced");
    hear_reply(&p->a, rguard__successor_id(OURS, 1), p->a.s.addresses[1]);
    exchange(p);
    assert_true(both_listen(p));
    switch_on();
    hear_reply(&p->a, rguard__successor_id(OURS, 1), p->a.s.addresses[1]);
    exchange(p);
    assert_true(neither_listens(p));
}

static int open_on_full_disk(struct rguard_disk *, const char *, int, struct rguard_file **)
{
    return -ENOSPC;
}

/* A member should be replaced @by this cluster, have @stored that one, and be @ignoring this one. */
struct expected
{
    uint64_t by, stored, ignoring;
};

static void expect_meeting(struct expected *e, uint64_t successor)
{
    e->by = e->by == 0 && successor != e->ignoring ? successor : e->by;
}

/* A lone member meets clusters, is resumed and is killed, while its disk is full at times. */
TEST_WITH(test_drawn_meetings_stop_a_member_until_it_is_resumed, setup, teardown)
{
    struct pair *p = *state;
    struct node *n = &p->a;
    rguard_replica *rep = &n->s.rep;
    const uint64_t first = rguard__successor_id(OURS, 1);
    const uint64_t clusters[] = {first, rguard__successor_id(first, 2),
                                 rguard__successor_id(OURS, 3), THEIRS};
    char elsewhere[] = "trial:7101", said[256];
    char *addresses[] = {n->s.addresses[1], n->s.addresses[0], elsewhere};
    const struct rguard_disk_ops *real = rep->node.disk->ops;
    struct rguard_disk_ops full = *real;
    struct expected e = {};
    uint64_t rng = 3;
    full.open = open_on_full_disk;
    rep->node.opt.dir = n->dir;
    rguard__cluster_id_adopt(&rep->peers, OURS);
    rguard__cluster_id_adopt(&p->b.s.rep.peers, OURS);
    for (unsigned step = 0; step < 400; step++) {
        const uint64_t what = rguard__splitmix64(&rng) % 4, who = rguard__splitmix64(&rng) % 4,
                       where = rguard__splitmix64(&rng) % 3;
        const bool is_full = rguard__splitmix64(&rng) % 4 == 0;
        rep->node.disk->ops = is_full ? &full : real;
        if (what == 0) {
            const bool resumes = e.by != 0 && !is_full;
            assert_int_equal(rguard__replaced_resume(&rep->peers, said, sizeof said) == 0,
                             e.by == 0 || resumes);
            if (resumes) {
                e = (struct expected){.ignoring = e.by};
            }
        } else if (what == 1) {
            rep->node.disk->ops = real;
            reboot(n, &p->b);
            rep->node.disk->ops = is_full ? &full : real;
            e.by = e.stored;
        } else {
            hear_reply(n, clusters[who], addresses[where]);
            expect_meeting(&e, who < 3 && where == 0 ? clusters[who] : 0);
        }
        rguard__handshake_tick(&rep->peers);
        e.stored = is_full ? e.stored : e.by;
        rep->node.disk->ops = real;
        fake_channel_drain(&n->s.net, 0);
        shell_meet(&n->s, 2, p->b.boot);
        assert_int_equal(rep->node.state.replaced_by, e.by);
        assert_int_equal(listens(n), e.by == 0);
        assert_int_equal(rguard__may_campaign(rep), e.by == 0);
        assert_int_equal(rguard__may(&rep->node, RGUARD_MAY_READ), e.by == 0);
        assert_int_equal(rguard__may_lead_requests(rep) == RGUARD_ESTATE, e.by != 0);
    }
}

/* ---- releases -------------------------------------------------------------------------------- */

enum { WORDS = HANDSHAKE / 8, VERSIONS_AT = 8, RELEASE_AT = VERSIONS_AT + 5 };

/* Release 0.9 has sent these words as node 2 of the cluster OURS, with an engine of version 3. It
 * has 9 entries, knows 7 to be committed, and asks for a reply. */
static const uint64_t handshake_of_0_9[WORDS] = {
    0x0000020100000001, 0x0003007c53b67e51, OURS, 0, 0, 7, 9, 0, 0, 0, 0, 0x1122334455667788};

/* Gives @n the first @len bytes of that handshake, as one of @release and with zeros behind it. */
static void hear_handshake(struct node *n, uint8_t release, size_t len)
{
    uint8_t body[HANDSHAKE + 16] = {};
    for (size_t i = 0; i < WORDS; i++) {
        rguard__put64(body + 8 * i, handshake_of_0_9[i]);
    }
    body[RELEASE_AT] = release;
    rguard__on_frame(&n->s.rep, 2, RGUARD_FRAME_HANDSHAKE, body, len);
}

/* Gives node 1 entries and the id OURS, and lets it forget what it has sent and said. */
static struct node *member_of_ours(struct pair *p)
{
    write_both(p, 9);
    rguard__cluster_id_adopt(&p->a.s.rep.peers, OURS);
    reboot(&p->a, &p->b);
    p->a.s.log[0] = '\0';
    return &p->a;
}

static void assert_refused_as_old(struct node *n)
{
    assert_int_equal(kin(n), RGUARD_PEER_OLD_RELEASE);
    assert_false(listens(n));
    assert_false(rguard__may_send_to(&n->s.rep.peers, 2));
    assert_false(rguard__peer_has_greeted(&n->s.rep.peers, 2));
    assert_false(rguard__members_have_release(&n->s.rep.peers, RGUARD_OLDEST_RELEASE));
    assert_int_equal(complaints(n), 1);
    assert_non_null(strstr(n->s.log, "old_release"));
    assert_non_null(strstr(n->s.log, "through 0.9, or stop all nodes"));
    assert_int_equal(n->s.net.n_frames, 0);
}

TEST_WITH(test_the_handshake_of_0_9_is_accepted, setup, teardown)
{
    struct node *n = member_of_ours(*state);
    hear_handshake(n, 0, HANDSHAKE);
    assert_true(listens(n));
    assert_int_equal(known_of(n)->release, 9);
    assert_int_equal(known_of(n)->engine_version, 3);
    assert_int_equal(known_of(n)->committed, 7);
    assert_int_equal(known_of(n)->last, 9);
    assert_int_equal(known_of(n)->build, handshake_of_0_9[WORDS - 1]);
    assert_int_equal(complaints(n), 0);
    assert_int_equal(n->s.net.frames[0].type, RGUARD_FRAME_HANDSHAKE);
}

/* Release 0.9 has 24 capability bits, and sends a peer only what those allow. */
TEST_WITH(test_a_handshake_is_that_of_0_9_with_all_its_bits_and_a_release, setup, teardown)
{
    struct pair *p = *state;
    rguard_replica *rep = &p->b.s.rep;
    write_both(p, 9);
    rguard__cluster_id_adopt(&rep->peers, OURS);
    reboot(&p->b, &p->a);
    rep->peers.identity.assigned = 0;
    rep->apply.engine.version = 3;
    rep->node.build = handshake_of_0_9[WORDS - 1];
    p->b.s.raft.commit_index = 7;
    rguard__handshake_send(&rep->peers, 1, true);
    const struct fake_frame *sent = &p->b.s.net.frames[0];
    assert_int_equal(sent->len, HANDSHAKE + 8); /* The callee follows. */
    assert_int_equal(sent->body[RELEASE_AT], RGUARD_THIS_RELEASE);
    sent->body[RELEASE_AT] = 0;
    for (size_t at = 0; at < HANDSHAKE; at += 8) {
        assert_int_equal(rguard__get64(sent->body + at),
                         at == VERSIONS_AT ? 0x000300fc53b67e51 : handshake_of_0_9[at / 8]);
    }
}

TEST_WITH(test_the_members_have_the_release_of_their_last_handshakes, setup, teardown)
{
    struct pair *p = *state;
    struct node *n = member_of_ours(p);
    const struct rguard_peers *ps = &n->s.rep.peers;
    assert_false(rguard__members_have_release(ps, RGUARD_OLDEST_RELEASE));
    rguard__cluster_id_adopt(&p->b.s.rep.peers, OURS);
    meet(p);
    assert_true(rguard__members_have_release(ps, RGUARD_THIS_RELEASE));
    assert_false(rguard__members_have_release(ps, RGUARD_THIS_RELEASE + 1));

    n->s.net.peers[0].nonce = 0; /* Node 2 is down. */
    assert_true(rguard__members_have_release(ps, RGUARD_THIS_RELEASE));

    reboot(&p->b, n);
    hear_handshake(n, 0, HANDSHAKE);
    assert_true(rguard__members_have_release(ps, 9));
    assert_false(rguard__members_have_release(ps, 10));
}

TEST_WITH(test_a_later_release_may_append_fields, setup, teardown)
{
    struct node *n = member_of_ours(*state);
    hear_handshake(n, UINT8_MAX, HANDSHAKE + 16);
    assert_true(listens(n));
    assert_int_equal(known_of(n)->release, UINT8_MAX);
    assert_int_equal(known_of(n)->engine_version, 3);
    assert_int_equal(known_of(n)->build, handshake_of_0_9[WORDS - 1]);
}

/* Each old process replaces one that was accepted, and is replaced by another such. */
TEST_WITH(test_a_handshake_that_ends_before_the_build_is_refused, setup, teardown)
{
    struct pair *p = *state;
    struct node *n = member_of_ours(p);
    for (size_t len = RGUARD_HANDSHAKE_BYTES; len < HANDSHAKE; len++) {
        reboot(&p->b, n);
        hear_handshake(n, 0, HANDSHAKE);
        assert_true(listens(n));
        fake_channel_drain(&n->s.net, 0);
        n->s.log[0] = '\0';

        reboot(&p->b, n);
        hear_handshake(n, 0, len);
        hear_handshake(n, 0, len);
        assert_refused_as_old(n);
    }
}

/* With a list of first members, the handshake of 0.8 is longer than the shortest one of 0.9. */
TEST_WITH(test_a_first_member_is_not_taken_for_the_build, setup, teardown)
{
    struct pair *p = *state;
    struct node *n = member_of_ours(p);
    uint8_t body[HANDSHAKE + 2 * 8] = {};
    rguard__put64(rguard__put64(rguard__put64(body, handshake_of_0_9[0]), 0), OURS);
    p->b.s.rep.peers.first = (struct rguard_first_members){.n = 2, .voters = 3, .ids = {1, 2}};
    uint8_t *build = rguard__first_members_put(&p->b.s.rep.peers, body + RGUARD_HANDSHAKE_BYTES);
    assert_ptr_equal(rguard__put64(build, 5), body + sizeof body);
    rguard__on_frame(&n->s.rep, 2, RGUARD_FRAME_HANDSHAKE, body, sizeof body - 8);
    assert_refused_as_old(n);
    reboot(&p->b, n);
    rguard__on_frame(&n->s.rep, 2, RGUARD_FRAME_HANDSHAKE, body, sizeof body);
    assert_true(listens(n));
    assert_int_equal(known_of(n)->build, 5);
}

/* Release 0.1 sends no handshake. It is refused even by a node whose directory has no id either. */
TEST_WITH(test_an_odd_nonce_is_refused, setup, teardown)
{
    struct pair *p = *state;
    struct node *n = &p->a;
    write_both(p, 9);
    n->s.net.peers[0].nonce = BOOT(2) + 1;
    assert_false(listens(n));
    hear_handshake(n, 0, HANDSHAKE);
    assert_refused_as_old(n);
    assert_int_equal(cluster_of(n), 0);
    meet(p);
    assert_true(both_listen(p));
}

TEST_WITH(test_no_frame_of_an_old_release_has_any_effect, setup, teardown)
{
    static rguard_replica before;
    struct pair *p = *state;
    struct node *n = member_of_ours(p);
    uint64_t rng = 5;
    uint8_t body[512];
    for (unsigned is_odd = 0; is_odd < 2; is_odd++) {
        n->s.net.peers[0].nonce = BOOT(2) + is_odd;
        n->s.log[0] = '\0';
        hear_handshake(n, 0, is_odd ? HANDSHAKE : RGUARD_HANDSHAKE_BYTES);
        memcpy(&before, &n->s.rep, sizeof before);
        n->s.net.now_ms++;
        hear_handshake(n, 0, HANDSHAKE);
        assert_false(hears(n, RAFT_IO_APPEND_ENTRIES));
        for (uint16_t type = 0; type < 128; type++) {
            for (size_t len = 0; len <= sizeof body; len += 4) {
                (void)scribble(body, sizeof body, &rng);
                rguard__on_frame(&n->s.rep, 2, type, body, len);
            }
        }
        assert_int_equal(n->s.n_got + n->s.net.n_work, 0);
        assert_memory_equal(&n->s.rep, &before, sizeof before);
        assert_refused_as_old(n);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
