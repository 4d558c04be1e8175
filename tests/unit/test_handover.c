/* SPDX-License-Identifier: Apache-2.0 */
/* Tests a failing leader's handover message, over real datagrams, and a follower's reaction to it.
 * Node 1 leads in term 7, and nodes 2 and 3 follow. What the leader has sent is read from the
 * socket at the peer's end and given to a follower's shell. */
#include <sys/mman.h>

#include "shell.h"
#include "unit.h"

#define TERM      7u
#define HEAD      40u /* A handover message has so many bytes before its hints. */
#define PAGE_USED 128u

struct pair
{
    struct shell leader, follower; /* 1, and 2 unless a test says otherwise */
    uint8_t notice[1024];
    size_t len;
};

static int setup(void **state)
{
    struct pair *p = calloc(1, sizeof *p);
    shell_init(&p->leader, 1, 3);
    shell_init(&p->follower, 2, 3);
    for (int i = 0; i < 3; i++) {
        shell_append(&p->follower, TERM - 1, true);
    }
    shell_follow(&p->follower, 1, TERM);
    shell_lead(&p->leader, TERM);
    *state = p;
    if (rguard__hook_violations(&p->leader.rep) != 0 ||
        rguard__hook_violations(&p->follower.rep) != 0) {
        return -1;
    }
    rguard__handover_lead(&p->leader.rep.peers);
    return 0;
}

static int teardown(void **state)
{
    struct pair *p = *state;
    switch_on();
    shell_fini(&p->leader);
    shell_fini(&p->follower);
    free(p);
    return 0;
}

static unsigned datagrams(struct shell *s, uint64_t id)
{
    uint8_t drop[1024];
    unsigned n = 0;
    while (fake_channel_datagram(&s->net, id, drop, sizeof drop) > 0) {
        n++;
    }
    return n;
}

/* Takes the leader's handover message as it arrived at node @to. */
static void take_notice(struct pair *p, uint64_t to)
{
    assert_int_equal(rguard__handover_send(&p->leader.rep.peers), 2);
    p->len = fake_channel_datagram(&p->leader.net, to, p->notice, sizeof p->notice);
    assert_int_equal(p->len, HEAD + 2 * 16);
}

static void deliver(struct pair *p)
{
    rguard__on_handover(&p->follower.rep, p->notice, p->len);
}

/* Polls as the end of a loop step does, and tells whether the follower now campaigns. */
static bool campaigns(struct shell *s)
{
    unsigned before = s->n_got;
    if (rguard__handover_is_due(&s->rep.peers, rguard__may_campaign(&s->rep),
                                s->rep.storage.appends_in_flight > 0)) {
        rguard__campaign(&s->rep.libraft);
    }
    return s->n_got > before;
}

/* ---- the leader's side ----------------------------------------------------------------------- */

TEST_WITH(test_handover_message_reaches_everybody_twice, setup, teardown)
{
    struct pair *p = *state;
    assert_int_equal(rguard__handover_send(&p->leader.rep.peers), 2);
    assert_int_equal(datagrams(&p->leader, 2), 2);
    assert_int_equal(datagrams(&p->leader, 3), 2);
    assert_int_equal(p->leader.rep.peers.handover.notices_sent, 1);
}

TEST_WITH(test_a_keepalive_counts_once_and_only_intact, setup, teardown)
{
    struct pair *p = *state;
    rguard_replica *rep = &p->leader.rep;
    struct rguard_peers *ps = &p->follower.rep.peers;
    struct rguard_keepalive k;
    p->leader.net.peers[1].nonce += 2; /* Node 3 has restarted, and has not greeted yet. */
    rguard__keepalive_prepare(&rep->slow.sender, &rep->peers);
    rguard__keepalive_send(&rep->slow.sender, &rep->node, (struct rguard_keepalive){.index = 9});
    assert_int_equal(datagrams(&p->leader, 3), 0);
    p->len = fake_channel_datagram(&p->leader.net, 2, p->notice, sizeof p->notice);
    for (size_t bit = 0; bit < 8 * p->len; bit++) {
        assert_false(rguard__keepalive_receive(ps, p->notice, bit / 8, &k));
        p->notice[bit / 8] ^= (uint8_t)(1u << bit % 8);
        assert_false(rguard__keepalive_receive(ps, p->notice, p->len, &k));
        p->notice[bit / 8] ^= (uint8_t)(1u << bit % 8);
    }
    assert_true(rguard__keepalive_receive(ps, p->notice, p->len, &k));
    assert_int_equal(k.index, 9);
    assert_false(rguard__keepalive_receive(ps, p->notice, p->len, &k));
}

TEST_WITH(test_once_a_term, setup, teardown)
{
    struct pair *p = *state;
    assert_int_equal(rguard__handover_send(&p->leader.rep.peers), 2);
    assert_int_equal(rguard__handover_send(&p->leader.rep.peers), 0);
    assert_int_equal(datagrams(&p->leader, 2), 2);
    shell_lead(&p->leader, TERM + 1);
    rguard__handover_lead(&p->leader.rep.peers);
    assert_int_equal(rguard__handover_send(&p->leader.rep.peers), 2);
    assert_int_equal(datagrams(&p->leader, 2), 2);
    assert_int_equal(p->leader.rep.peers.handover.notices_sent, 2);
}

TEST_WITH(test_only_a_leader_sends_one, setup, teardown)
{
    struct pair *p = *state;
    assert_int_equal(rguard__handover_send(&p->follower.rep.peers), 0);
    rguard__handover_follow(&p->leader.rep.peers);
    assert_int_equal(rguard__handover_send(&p->leader.rep.peers), 0);
    assert_int_equal(datagrams(&p->leader, 2), 0);
}

TEST_WITH(test_told_to_tell_nobody, setup, teardown)
{
    struct pair *p = *state;
    p->leader.rep.node.opt.no_notice = true;
    assert_int_equal(rguard__handover_send(&p->leader.rep.peers), 0);
    p->leader.rep.node.opt.no_notice = false;
    switch_off("gasp");
    assert_int_equal(rguard__handover_send(&p->leader.rep.peers), 0);
    switch_on();
    assert_int_equal(datagrams(&p->leader, 2), 0);
    assert_int_equal(rguard__handover_send(&p->leader.rep.peers), 2);
}

/* Non-voters and nodes without a socket get no message, and the returned count shows that. */
TEST_WITH(test_voters_only, setup, teardown)
{
    struct pair *p = *state;
    p->leader.servers[2].role = RAFT_STANDBY;
    rguard__handover_lead(&p->leader.rep.peers);
    assert_int_equal(rguard__handover_send(&p->leader.rep.peers), 1);
    assert_int_equal(datagrams(&p->leader, 3), 0);
}

/* This relies on the first members of struct rguard_handover_message. */
static uint8_t *notice_page(struct shell *s)
{
    return *(uint8_t **)(void *)s->rep.peers.handover.message;
}

static void scribble(void *user)
{
    *(volatile uint8_t *)user = 1;
}

TEST_WITH(test_page_is_read_only, setup, teardown)
{
    struct pair *p = *state;
    char text[256];
    int status = forked(scribble, notice_page(&p->leader), text, sizeof text);
    assert_true(died_of(status, SIGSEGV));
}

/* Damage that gets past the mapping: no bit of the page may be wrong. */
TEST_WITH(test_scribbled_page_sends_nothing, setup, teardown)
{
    struct pair *p = *state;
    uint8_t *page = notice_page(&p->leader);
    assert_int_equal(mprotect(page, 4096, PROT_READ | PROT_WRITE), 0);
    for (unsigned bit = 0; bit < PAGE_USED * 8; bit++) {
        page[bit / 8] ^= (uint8_t)(1u << (bit % 8));
        assert_int_equal(rguard__handover_send(&p->leader.rep.peers), 0);
        page[bit / 8] ^= (uint8_t)(1u << (bit % 8));
    }
    assert_int_equal(datagrams(&p->leader, 2) + datagrams(&p->leader, 3), 0);
    assert_int_equal(rguard__handover_send(&p->leader.rep.peers), 2);
}

/* ---- through the real trap ------------------------------------------------------------------- */

struct death
{
    struct pair *p;
    int how;
    const char *off;
};

static void die_in_child(void *user)
{
    struct death *d = user;
    d->p->leader.rep.recovery.pid = getpid(); /* This child plays the replica's own process. */
    if (d->off != NULL) {
        switch_off(d->off);
    }
    if (rguard_guard_init(NULL) != 0) {
        _exit(77);
    }
    switch (d->how) {
        case SIGSEGV:
            scribble(notice_page(&d->p->leader));
            break;
        case SIGILL:
            __builtin_trap();
        case SIGABRT:
            abort();
        default:
            raise(d->how);
            break;
    }
}

/* The child shares the sockets: what it sends arrives here. */
TEST_WITH(test_every_fatal_signal_sends_one, setup, teardown)
{
    struct pair *p = *state;
    static const int how[] = {SIGSEGV, SIGBUS, SIGILL, SIGFPE, SIGABRT, SIGKILL};
    char text[4096];
    for (size_t i = 0; i < sizeof how / sizeof how[0]; i++) {
        struct death d = {p, how[i], NULL};
        int status = forked(die_in_child, &d, text, sizeof text);
        if (WIFEXITED(status) && WEXITSTATUS(status) == 77) {
            skip(); /* another runtime keeps the signals */
        }
        assert_true(died_of(status, how[i]));
        unsigned heard = datagrams(&p->leader, 2);
        assert_int_equal(heard, how[i] == SIGKILL ? 0 : 2); /* The watchdog covers SIGKILL. */
        d.off = "gasp";
        (void)forked(die_in_child, &d, text, sizeof text);
        assert_int_equal(datagrams(&p->leader, 2), 0);
        datagrams(&p->leader, 3);
    }
}

/* ---- the follower's side --------------------------------------------------------------------- */

TEST_WITH(test_first_rank_campaigns_at_once, setup, teardown)
{
    struct pair *p = *state;
    take_notice(p, 2);
    deliver(p);
    assert_int_equal(p->follower.rep.peers.handover.notices_received, 1);
    assert_true(campaigns(&p->follower));
    const struct raft_message *m = &p->follower.got[0];
    assert_int_equal(m->type, RAFT_IO_TIMEOUT_NOW);
    assert_int_equal(m->server_id, 1);
    assert_int_equal(m->timeout_now.term, TERM);
    assert_int_equal(m->timeout_now.last_log_index, 3);
    assert_int_equal(m->timeout_now.last_log_term, TERM - 1);
    assert_true(p->follower.rep.peers.handover.campaigning);
    assert_int_equal(p->follower.rep.peers.handover.elections, 1);
    assert_false(campaigns(&p->follower)); /* once */
}

TEST_WITH(test_duplicates_are_ignored, setup, teardown)
{
    struct pair *p = *state;
    take_notice(p, 2);
    for (int i = 0; i < 3; i++) {
        deliver(p);
    }
    assert_int_equal(p->follower.rep.peers.handover.notices_received, 1);
    assert_true(campaigns(&p->follower));
    deliver(p); /* a late copy starts nothing again */
    assert_false(campaigns(&p->follower));
    assert_int_equal(p->follower.rep.peers.handover.notices_received, 1);
}

static uint64_t wait_of(struct pair *p, uint64_t id)
{
    shell_fini(&p->follower);
    shell_init(&p->follower, id, 3);
    shell_follow(&p->follower, 1, TERM);
    assert_int_equal(rguard__hook_violations(&p->follower.rep), 0);
    deliver(p);
    assert_true(p->follower.rep.peers.handover.wanted);
    return p->follower.rep.peers.handover.wanted_at_ms - p->follower.net.now_ms;
}

/* Whoever acknowledged more goes first; of equals, the lower id. */
TEST_WITH(test_ranks, setup, teardown)
{
    struct pair *p = *state;
    take_notice(p, 2);
    assert_int_equal(wait_of(p, 2), 0);
    uint64_t step = wait_of(p, 3);
    assert_true(step > 0);
    shell_lead(&p->leader, TERM);
    rguard__unhook_violations(&p->leader.rep);
    assert_int_equal(rguard__hook_violations(&p->leader.rep), 0);
    rguard__handover_lead(&p->leader.rep.peers);
    rguard__handover_acked(&p->leader.rep.peers, 2, 40);
    rguard__handover_acked(&p->leader.rep.peers, 3, 41);
    rguard__handover_acked(&p->leader.rep.peers, 3, 12); /* never backwards */
    rguard__handover_acked(&p->leader.rep.peers, 9, 99); /* nobody */
    datagrams(&p->leader, 2);
    take_notice(p, 2);
    assert_int_equal(wait_of(p, 3), 0);
    assert_int_equal(wait_of(p, 2), step);
}

/* Has the leader note that follower @id has stored @index, and has said @f of itself. */
static void acknowledge(struct pair *p, uint64_t id, uint64_t index, struct rguard_fitness f)
{
    struct rguard_peer_state *c = rguard__peer_record(&p->leader.rep.peers, id);
    c->boot.has_fitness = true;
    c->boot.fitness = f;
    c->answered_ms = ++p->leader.net.now_ms;
    rguard__handover_acked(&p->leader.rep.peers, id, index);
}

static uint64_t first_successor(struct pair *p)
{
    datagrams(&p->leader, 2);
    rguard__handover_rearm(&p->leader.rep.peers);
    take_notice(p, 2);
    const bool is_2 = wait_of(p, 2) == 0, is_3 = wait_of(p, 3) == 0;
    assert_true(is_2 != is_3);
    return is_2 ? 2 : 3;
}

TEST_WITH(test_readiness_goes_before_priority_and_that_before_the_log, setup, teardown)
{
    struct pair *p = *state;
    acknowledge(p, 2, 90,
                (struct rguard_fitness){
                    .priority = RGUARD_MAX_PRIORITY, .keeps_up = false, .may_lead = true});
    acknowledge(p, 3, 40,
                (struct rguard_fitness){
                    .priority = -RGUARD_MAX_PRIORITY, .keeps_up = true, .may_lead = true});
    assert_int_equal(first_successor(p), 3);
    acknowledge(p, 2, 90,
                (struct rguard_fitness){
                    .priority = RGUARD_MAX_PRIORITY, .keeps_up = true, .may_lead = false});
    assert_int_equal(first_successor(p), 3);
    acknowledge(p, 2, 90,
                (struct rguard_fitness){
                    .priority = -RGUARD_MAX_PRIORITY, .keeps_up = true, .may_lead = true});
    assert_int_equal(first_successor(p), 2);
    acknowledge(p, 3, 40,
                (struct rguard_fitness){.priority = 0, .keeps_up = true, .may_lead = true});
    assert_int_equal(first_successor(p), 3);

    /* A follower that has fallen silent loses its place. */
    p->leader.net.now_ms += p->leader.rep.node.opt.election_ms;
    acknowledge(p, 2, 90,
                (struct rguard_fitness){
                    .priority = -RGUARD_MAX_PRIORITY, .keeps_up = true, .may_lead = true});
    rguard__handover_rank(&p->leader.rep.peers);
    assert_int_equal(first_successor(p), 2);
}

TEST_WITH(test_rank_waits_its_turn, setup, teardown)
{
    struct pair *p = *state;
    take_notice(p, 3);
    uint64_t step = wait_of(p, 3);
    struct shell *s = &p->follower;
    assert_false(campaigns(s));
    assert_true(s->net.armed[RGUARD_TIMER_HANDOVER]);
    assert_int_equal(s->net.due_ms[RGUARD_TIMER_HANDOVER], s->net.now_ms + step);
    s->net.now_ms += step - 1;
    assert_false(campaigns(s));
    s->net.now_ms += 1;
    assert_true(campaigns(s));
}

static unsigned far_away(struct rguard_channel *c)
{
    (void)c;
    return 100;
}

TEST_WITH(test_a_step_includes_the_round_trip, setup, teardown)
{
    struct pair *p = *state;
    static struct rguard_channel_ops ops;
    take_notice(p, 3);
    uint64_t near = wait_of(p, 3);
    ops = *p->follower.rep.node.net;
    ops.round_trip_ms = far_away;
    p->follower.rep.node.net = &ops;
    p->follower.rep.peers.handover.wanted_term = 0;
    deliver(p);
    assert_int_equal(p->follower.rep.peers.handover.wanted_at_ms - p->follower.net.now_ms,
                     near + 100);
}

/* Rank 1, when the next term has begun and the last leader to speak was that of @heard. */
static bool stands_in_the_next_term(struct pair *p, raft_id vote, raft_term heard)
{
    struct shell *s = &p->follower;
    s->raft.current_term = TERM;
    s->raft.voted_for = 0;
    uint64_t step = wait_of(p, 3);
    s->net.now_ms += step;
    s->raft.current_term = TERM + 1;
    s->raft.voted_for = vote;
    s->rep.libraft.matched_term = heard;
    return campaigns(s);
}

TEST_WITH(test_who_refused_the_successor_campaigns, setup, teardown)
{
    struct pair *p = *state;
    take_notice(p, 3);
    assert_false(stands_in_the_next_term(p, 2, TERM));
    assert_false(stands_in_the_next_term(p, 0, TERM + 1));
    assert_true(stands_in_the_next_term(p, 0, TERM));
}

/* Nonsense in the hints can cost time, never more. */
TEST_WITH(test_hints_are_only_hints, setup, teardown)
{
    struct pair *p = *state;
    take_notice(p, 2);
    uint8_t intact[sizeof p->notice];
    memcpy(intact, p->notice, p->len);
    for (size_t bit = HEAD * 8; bit < p->len * 8; bit++) {
        memcpy(p->notice, intact, p->len);
        p->notice[bit / 8] ^= (uint8_t)(1u << (bit % 8));
        uint64_t wait = wait_of(p, 2);
        assert_in_range(wait, 0, 2 * 8);
        p->follower.net.now_ms += wait;
        assert_true(campaigns(&p->follower));
    }
}

TEST_WITH(test_waits_for_its_own_disk, setup, teardown)
{
    struct pair *p = *state;
    take_notice(p, 2);
    p->follower.rep.storage.appends_in_flight = 1;
    deliver(p);
    assert_false(campaigns(&p->follower));
    p->follower.net.now_ms += 20;
    assert_false(campaigns(&p->follower));
    /* The end of the append runs a loop step, which polls. */
    p->follower.rep.storage.appends_in_flight = 0;
    assert_true(campaigns(&p->follower));
}

TEST_WITH(test_gives_up_after_an_election_timeout, setup, teardown)
{
    struct pair *p = *state;
    take_notice(p, 2);
    p->follower.rep.storage.appends_in_flight = 1;
    deliver(p);
    p->follower.net.now_ms += SHELL_ELECTION + 1;
    p->follower.rep.storage.appends_in_flight = 0;
    assert_false(campaigns(&p->follower));
    assert_false(p->follower.rep.peers.handover.wanted);
}

/* Before this node's rank is due, another node leads or requests votes, or this node has
 * a fault. */
TEST_WITH(test_what_calls_it_off, setup, teardown)
{
    struct pair *p = *state;
    struct shell *s = &p->follower;
    take_notice(p, 3);
    for (int what = 0; what < 7; what++) {
        s->net.now_ms += wait_of(p, 3);
        switch (what) {
            case 0:
                shell_follow(s, 2, TERM + 1);
                break;
            case 1:
                s->raft.current_term = TERM + 1;
                s->raft.voted_for = 2;
                break;
            case 2:
                s->raft.state = RAFT_CANDIDATE;
                break;
            case 3:
                s->rep.node.state.recovery = RGUARD_LADDER_PROBATION;
                break;
            case 4:
                s->rep.node.state.phase = RGUARD_PHASE_CLOSING;
                break;
            case 5:
                s->raft.follower_state.current_leader.id = 0;
                break;
            default:
                s->raft.voted_for = 2; /* for who lost this term: no obstacle */
                break;
        }
        assert_int_equal(campaigns(s), what == 6);
        assert_false(s->rep.peers.handover.wanted);
    }
}

/* ---- invalid handover messages --------------------------------------------------------------- */

TEST_WITH(test_not_from_my_leader, setup, teardown)
{
    struct pair *p = *state;
    struct shell *s = &p->follower;
    take_notice(p, 2);
    shell_follow(s, 3, TERM); /* 3 leads, 1 claims to */
    deliver(p);
    shell_follow(s, 1, TERM + 1);
    deliver(p);
    shell_follow(s, 1, TERM - 1);
    deliver(p);
    s->raft.state = RAFT_CANDIDATE;
    deliver(p);
    s->raft.state = RAFT_LEADER;
    deliver(p);
    shell_follow(s, 1, TERM);
    s->rep.node.state.phase = RGUARD_PHASE_OPENED;
    deliver(p);
    s->rep.node.state.phase = RGUARD_PHASE_RUNNING;
    assert_int_equal(s->rep.peers.handover.notices_received, 0);
    deliver(p);
    assert_int_equal(s->rep.peers.handover.notices_received, 1);
}

/* The message comes from an earlier boot of the leader, or from a peer that is not connected. */
TEST_WITH(test_wrong_nonce, setup, teardown)
{
    struct pair *p = *state;
    struct shell *s = &p->follower;
    take_notice(p, 2);
    s->net.peers[0].nonce = SHELL_NONCE(1) + 1;
    deliver(p);
    s->net.peers[0].nonce = 0;
    deliver(p);
    assert_int_equal(s->rep.peers.handover.notices_received, 0);
    /* A message with nonce 0 does not match the absence of a connection. */
    shell_lead(&p->leader, TERM);
    p->leader.rep.node.nonce = 0;
    rguard__unhook_violations(&p->leader.rep);
    assert_int_equal(rguard__hook_violations(&p->leader.rep), 0);
    rguard__handover_lead(&p->leader.rep.peers);
    datagrams(&p->leader, 2);
    take_notice(p, 2);
    deliver(p);
    assert_int_equal(s->rep.peers.handover.notices_received, 0);
}

TEST_WITH(test_truncated_and_longer, setup, teardown)
{
    struct pair *p = *state;
    take_notice(p, 2);
    size_t len = p->len;
    for (p->len = 0; p->len < sizeof p->notice; p->len++) {
        if (p->len != len) {
            deliver(p);
        }
    }
    assert_int_equal(p->follower.rep.peers.handover.notices_received, 0);
    p->len = len;
    deliver(p);
    assert_int_equal(p->follower.rep.peers.handover.notices_received, 1);
}

TEST_WITH(test_every_bit_of_the_head, setup, teardown)
{
    struct pair *p = *state;
    take_notice(p, 2);
    for (unsigned bit = 0; bit < HEAD * 8; bit++) {
        p->notice[bit / 8] ^= (uint8_t)(1u << (bit % 8));
        deliver(p);
        p->notice[bit / 8] ^= (uint8_t)(1u << (bit % 8));
    }
    assert_int_equal(p->follower.rep.peers.handover.notices_received, 0);
}

/* Garbage of any length, a quarter of it behind a magic word and version that are right. */
TEST_WITH(test_garbage, setup, teardown)
{
    struct pair *p = *state;
    uint64_t rng = 7;
    take_notice(p, 2);
    uint8_t head[8];
    memcpy(head, p->notice, sizeof head);
    for (int i = 0; i < 100000; i++) {
        p->len = draw(&rng) % 400;
        for (size_t k = 0; k < p->len; k++) {
            p->notice[k] = (uint8_t)draw(&rng);
        }
        if (i % 4 == 0) {
            memcpy(p->notice, head, sizeof head);
            rguard__put32(p->notice + 12, (uint32_t)(draw(&rng) % 20));
        }
        deliver(p);
    }
    assert_int_equal(p->follower.rep.peers.handover.notices_received, 0);
    assert_false(p->follower.rep.peers.handover.wanted);
}

/* A head that is intact, with more hints than there can be, and as many as it says. */
TEST_WITH(test_too_many_hints, setup, teardown)
{
    struct pair *p = *state;
    take_notice(p, 2);
    for (uint32_t n = 0; HEAD + n * 16 <= sizeof p->notice; n++) {
        rguard__put32(p->notice + 12, n);
        memset(p->notice + HEAD, 0xff, sizeof p->notice - HEAD);
        p->len = HEAD + n * 16;
        uint64_t before = p->follower.rep.peers.handover.notices_received;
        p->follower.rep.peers.handover.wanted_term = 0;
        deliver(p);
        assert_int_equal(p->follower.rep.peers.handover.notices_received - before,
                         n <= RGUARD_CHANNEL_MAX_PEERS);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
