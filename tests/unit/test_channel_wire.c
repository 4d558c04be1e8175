/* SPDX-License-Identifier: Apache-2.0 */
/* Tests an unreliable network between two nodes that share a key. The test carries node 1's bytes
 * and handover messages to node 2, and sometimes alters them. */
#include "channel_pair.h"
#include "unit.h"

#define TEXT   "attack at dawn"
#define RECORD (HEAD + sizeof TEXT + 22) /* of a frame with that text */
#define TERM   7u

/* ---- connections ----------------------------------------------------------------------------- */

struct wire
{
    int from, to;
    uint8_t opening[2048]; /* node 1's part of the handshake, and its HELLO */
    size_t opening_len;
    uint8_t held[3 * RECORD]; /* three frames that node 2 has not seen */
};

static size_t carry(int from, int to, uint8_t *bytes, size_t cap)
{
    ssize_t n = recv(from, bytes, cap, MSG_DONTWAIT);
    return n > 0 ? (size_t)send(to, bytes, (size_t)n, 0) : 0;
}

static bool carried_opening(struct world *w, struct wire *x)
{
    uint8_t back[2048];
    x->opening_len +=
        carry(x->from, x->to, x->opening + x->opening_len, sizeof x->opening - x->opening_len);
    carry(x->to, x->from, back, sizeof back);
    return w->b.c->ops->nonce(w->b.c, 1) != 0;
}

static void lay(struct world *w, struct wire *x)
{
    struct sockaddr_in sa = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t len = sizeof sa;
    char address[32];
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    assert_int_equal(bind(listener, (struct sockaddr *)&sa, len) || listen(listener, 1) ||
                         getsockname(listener, (struct sockaddr *)&sa, &len),
                     0);
    snprintf(address, sizeof address, "127.0.0.1:%u", ntohs(sa.sin_port));
    call(&w->a, 2, address);
    call(&w->b, 1, w->a.address);
    *x = (struct wire){.from = accept(listener, NULL, NULL), .to = raw_connect(w->b.address)};
    setsockopt(x->to, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    close(listener);
    AWAIT(w, carried_opening(w, x) && both_connected(w))
    for (int i = 0; i < 3; i++) {
        assert_int_equal(send_bytes(&w->a, 2, SOME_TYPE, TEXT, sizeof TEXT), 0);
    }
    assert_int_equal(recv(x->from, x->held, sizeof x->held, MSG_WAITALL), sizeof x->held);
    assert_null(memmem(x->held, sizeof x->held, TEXT, sizeof TEXT));
}

/* Zeros follow, so that a length that was raised is satisfied. */
static void assert_dropped_after(struct world *w, struct wire *x, unsigned sound)
{
    static const uint8_t zeros[512];
    uint64_t before = counted(&w->b);
    w->b.frames = 0;
    send(x->to, x->held, sizeof x->held, 0);
    send(x->to, zeros, sizeof zeros, 0);
    AWAIT(w, w->b.c->ops->nonce(w->b.c, 1) == 0)
    assert_int_equal(counted(&w->b), before + 1);
    assert_int_equal(w->b.frames, sound);
    w->a.c->ops->forget(w->a.c, 2);
    w->b.c->ops->forget(w->b.c, 1);
    close(x->from);
    close(x->to);
}

TEST_WITH(test_altered_and_cut, setup_pair, teardown)
{
    /* No KeyUpdate lies between the records, as it would with "lasting_keys" switched off. */
    struct wire x;
    switch_off("frame_crc"); /* it is TLS that finds them */
    start_both(*state, KEY("red"), KEY("red"));
    lay(*state, &x);
    assert_dropped_after(*state, &x, 3);
    for (size_t at = RECORD; at < 2 * RECORD; at++) {
        lay(*state, &x);
        x.held[at] ^= 1;
        assert_dropped_after(*state, &x, 1);
    }
    for (size_t len = 1; len <= RECORD; len += RECORD / 4) {
        lay(*state, &x);
        memmove(x.held + RECORD + 8, x.held + RECORD + 8 + len, 2 * RECORD - 8 - len);
        assert_dropped_after(*state, &x, 1);
    }
}

TEST_WITH(test_repeated_and_reordered, setup_pair, teardown)
{
    static const size_t orders[][3] = {{0, 0, 1}, {0, 2, 1}};
    struct wire x;
    start_both(*state, KEY("red"), KEY("red"));
    for (size_t i = 0; i < 2; i++) {
        lay(*state, &x);
        const struct wire sent = x;
        for (size_t k = 0; k < 3; k++) {
            memcpy(x.held + k * RECORD, sent.held + orders[i][k] * RECORD, RECORD);
        }
        assert_dropped_after(*state, &x, 1);
    }
}

TEST_WITH(test_whole_connection_repeated, setup_pair, teardown)
{
    struct world *w = *state;
    struct wire x;
    start_both(w, KEY("red"), KEY("red"));
    lay(w, &x);
    int again = raw_connect(w->b.address);
    send(again, x.opening, x.opening_len, 0);
    send(again, x.held, sizeof x.held, 0);
    AWAIT(w, counted(&w->b) == 1)
    close(again);
    assert_int_equal(w->b.frames, 0);
    assert_dropped_after(w, &x, 3);
}

/* ---- handover messages ----------------------------------------------------------------------- */

static struct shell leader, follower;

static void put_on(struct shell *s, struct node *n)
{
    shell_init(s, n->id, 2);
    s->rep.node.channel = n->c;
    s->rep.node.net = n->c->ops;
    s->rep.node.nonce = NONCE(n->id);
    n->shell = s;
    assert_int_equal(rguard__hook_violations(&s->rep), 0);
}

/* Node 1 leads before there is any session. */
static int setup_leader(void **state)
{
    setup_pair(state);
    struct world *w = *state;
    start_both(w, KEY("red"), KEY("red"));
    put_on(&leader, &w->a);
    put_on(&follower, &w->b);
    shell_lead(&leader, TERM);
    shell_follow(&follower, 1, TERM);
    rguard__handover_lead(&leader.rep.peers);
    introduce(w);
    AWAIT(w, both_connected(w))
    return 0;
}

static int teardown_leader(void **state)
{
    shell_fini(&leader);
    shell_fini(&follower);
    return teardown(state);
}

static void catch_notice(struct world *w)
{
    w->b.handovers = 0;
    assert_int_equal(rguard__handover_send(&leader.rep.peers), 1);
    rguard__handover_rearm(&leader.rep.peers);
    AWAIT(w, w->b.handovers == 2)
}

static bool is_taken(const struct world *w)
{
    follower.rep.peers.handover.wanted_term = 0; /* it has given up on the last one */
    return rguard__handover_receive(&follower.rep.peers, 0, w->b.last_handover,
                                    w->b.last_handover_len);
}

TEST_WITH(test_handover_message_is_good_once, setup_leader, teardown_leader)
{
    for (int i = 0; i < 2; i++) {
        catch_notice(*state);
        assert_true(is_taken(*state));
        assert_false(is_taken(*state));
    }
}

TEST_WITH(test_handover_message_altered, setup_leader, teardown_leader)
{
    struct world *w = *state;
    catch_notice(w);
    for (size_t at = w->b.last_handover_len - RGUARD_HANDOVER_MAC; at < w->b.last_handover_len;
         at++) {
        w->b.last_handover[at] ^= 0x10;
        assert_false(is_taken(w));
        w->b.last_handover[at] ^= 0x10;
    }
    w->b.last_handover_len -= RGUARD_HANDOVER_MAC;
    assert_false(is_taken(w));
    w->b.last_handover_len += RGUARD_HANDOVER_MAC;
    assert_int_equal(counted(&w->b), RGUARD_HANDOVER_MAC + 1);
}

/* Has the leader send a warning, and flips a bit @back bytes before its end, unless that is 0. Returns
 * true if the follower takes the warning. */
static bool takes_warning(struct world *w, size_t back)
{
    const struct rguard_fault_message sent = {.kind = RGUARD_FAULT_MESSAGE_FAILED, .index = 17};
    struct rguard_handover_state *h = &follower.rep.peers.handover;
    rguard__handover_rearm(&leader.rep.peers);
    w->b.handovers = 0;
    assert_int_equal(rguard__handover_with_fault(&leader.rep.peers, &sent), 1);
    AWAIT(w, w->b.handovers == 2)
    w->b.last_handover[w->b.last_handover_len - back] ^= back != 0;
    h->fault_sender = 0;
    assert_int_equal(is_taken(w), back == 0);
    return h->fault_sender == 1 && memcmp(&h->fault, &sent, sizeof sent) == 0;
}

TEST_WITH(test_a_warning_is_authenticated_and_only_for_a_peer_that_knows_it, setup_leader,
          teardown_leader)
{
    struct world *w = *state;
    assert_false(takes_warning(w, 0));
    const size_t plain = w->b.last_handover_len;
    const uint64_t nonce = w->a.c->ops->nonce(w->a.c, 2);
    shell_meet(&leader, 2, nonce);
    assert_true(takes_warning(w, 0));
    const size_t added = w->b.last_handover_len - plain;
    for (size_t back = 1; back <= added; back += 5) {
        (void)takes_warning(w, back);
        assert_int_equal(follower.rep.peers.handover.fault_sender, 0);
    }

    /* The warning of an earlier message is no good in a later one. */
    uint8_t earlier[sizeof w->b.last_handover];
    assert_true(takes_warning(w, 0));
    memcpy(earlier, w->b.last_handover + plain, added);
    rguard__handover_rearm(&leader.rep.peers);
    catch_notice(w);
    memcpy(w->b.last_handover + plain, earlier, added);
    w->b.last_handover_len += added;
    follower.rep.peers.handover.fault_sender = 0;
    assert_false(is_taken(w));
    assert_int_equal(follower.rep.peers.handover.fault_sender, 0);
}

TEST_WITH(test_a_followers_warning_is_authenticated_and_counts_once, setup_leader, teardown_leader)
{
    struct world *w = *state;
    const struct rguard_fault_message sent = {.kind = RGUARD_FAULT_MESSAGE_QUERY,
                                              .fingerprint = 17};
    struct rguard_fault_message got;
    struct rguard_fault_message_sender *sender = &follower.rep.fault_messages.sender;
    struct rguard_peers *ps = &leader.rep.peers;
    uint8_t *bytes = w->a.last_handover;
    shell_meet(&leader, 2, NONCE(2));
    shell_meet(&follower, 1, NONCE(1));
    rguard__fault_message_prepare(sender, &follower.rep.peers);
    rguard__fault_message_send(sender, &follower.rep.node, &sent);
    AWAIT(w, w->a.handovers == 2)
    const size_t len = w->a.last_handover_len, signed_len = len - 32;
    for (size_t at = 0; at < len; at++) {
        assert_int_equal(rguard__fault_message_receive(ps, bytes, at, &got), 0);
        bytes[at] ^= 0x10;
        assert_int_equal(rguard__fault_message_receive(ps, bytes, len, &got), 0);
        bytes[at] ^= 0x10;
    }
    uint8_t keyless[sizeof w->a.last_handover];
    rguard__sign((uint8_t[RGUARD_HANDOVER_KEY]){0}, memcpy(keyless, bytes, len), signed_len,
                 keyless + signed_len);
    assert_int_equal(rguard__fault_message_receive(ps, keyless, len, &got), 0);
    assert_false(rguard__handover_receive(ps, 0, bytes, len));

    assert_int_equal(rguard__fault_message_receive(ps, bytes, len, &got), 2);
    assert_memory_equal(&got, &sent, sizeof sent);
    assert_int_equal(rguard__fault_message_receive(ps, bytes, len, &got), 0);

    /* A list of receivers that was damaged in memory is not used. */
    sender->to[0].fd ^= 1;
    rguard__fault_message_send(sender, &follower.rep.node, &sent);
    assert_int_equal(sender->serial, 1);
}

TEST_WITH(test_handover_message_reflected_or_of_another_term, setup_leader, teardown_leader)
{
    struct world *w = *state;
    const struct rguard_channel_ops *ops = w->a.c->ops;
    uint8_t head[RGUARD_HANDOVER_HEAD] = {[32] = TERM},
            later[RGUARD_HANDOVER_HEAD] = {[32] = TERM + 1};
    uint8_t code[RGUARD_HANDOVER_MAC];
    ops->handover_mac(w->a.c, 2, head, code);
    assert_false(ops->handover_is_from(w->a.c, 2, NONCE(2), head, code));
    assert_false(ops->handover_is_from(w->b.c, 1, NONCE(1), later, code));
    assert_true(ops->handover_is_from(w->b.c, 1, NONCE(1), head, code));
}

static void new_sessions(struct world *w)
{
    w->b.c->ops->forget(w->b.c, 1);
    introduce(w);
    AWAIT(w, both_connected(w))
}

TEST_WITH(test_handover_message_belongs_to_its_session, setup_leader, teardown_leader)
{
    catch_notice(*state);
    new_sessions(*state);
    assert_false(is_taken(*state));
    catch_notice(*state);
    assert_true(is_taken(*state));
}

TEST_WITH(test_handover_message_outlives_the_connections, setup_leader, teardown_leader)
{
    struct world *w = *state;
    catch_notice(w);
    stop(&w->a);
    AWAIT(w, w->b.c->ops->nonce(w->b.c, 1) == 0)
    assert_true(is_taken(w));
}

TEST_WITH(test_handover_message_to_a_forgotten_peer, setup_leader, teardown_leader)
{
    struct world *w = *state;
    int fd = w->a.c->ops->handover_fd(w->a.c, 2);
    w->a.c->ops->forget(w->a.c, 2);
    assert_int_equal(send(fd, "x", 1, 0), -1);
    assert_int_equal(errno, EDESTADDRREQ); /* open, and leading nowhere */
    assert_int_equal(w->a.downs, 0);
    call(&w->a, 3, w->b.address); /* takes its place */
    AWAIT(w, w->a.ups >= 2)
    assert_int_equal(rguard__handover_send(&leader.rep.peers), 0);
}

int main(void)
{
    return run_all_tests(make_credentials, remove_credentials);
}
