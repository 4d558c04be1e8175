/* SPDX-License-Identifier: Apache-2.0 */
/* Tests a channel without a key: who is found at the other end of a connection, and how datagrams
 * prove themselves. integration/test_other_users.py has whole nodes of several users. */
#include "channel_pair.h"
#include "unit.h"

#include <poll.h>
#include <sys/fsuid.h>

#define OTHER 2000001u

/* ---- the owner of a connection --------------------------------------------------------------- */

/* The kernel gives a socket to the user with which the thread accesses files. */
static void act_as(uid_t uid)
{
    (void)setfsuid(uid);
}

static union rguard_endpoint endpoint(const char *host, uint16_t port)
{
    union rguard_endpoint e;
    assert_true(uv_ip4_addr(host, port, &e.v4) == 0 || uv_ip6_addr(host, port, &e.v6) == 0);
    return e;
}

static void assert_owner(struct rguard_socket_owner found, uid_t uid)
{
    assert_int_equal(found.kind, RGUARD_USER_KNOWN);
    assert_int_equal(found.uid, uid);
    assert_int_equal(rguard__owner_is_trusted(found), uid == geteuid());
}

static void assert_has_left(int diag, int fd, bool has_dialled)
{
    assert_int_equal(poll(&(struct pollfd){.fd = fd, .events = POLLIN}, 1, 20000), 1);
    const struct rguard_socket_owner found = rguard__socket_owner(diag, fd, has_dialled);
    assert_int_equal(found.kind, RGUARD_USER_LEFT);
    assert_false(rguard__owner_is_trusted(found));
}

/* Follows one connection through its life. @way chooses which end is the other user's, which is closed first, and
 * whether by a reset. */
static void follow(int diag, const char *bound, const char *dialled, unsigned way)
{
    const uid_t self = geteuid(), other = self == 0 ? OTHER : self;
    const uid_t server = way & 1 ? other : self, client = way & 1 ? self : other;
    const uint16_t port = free_port();
    const union rguard_endpoint at = endpoint(bound, port), to = endpoint(dialled, port);
    int ends[2];
    act_as(server);
    const int listener = socket(at.any.sa_family, SOCK_STREAM, 0);
    act_as(client);
    ends[0] = socket(to.any.sa_family, SOCK_STREAM, 0);
    act_as(self);
    assert_int_equal(bind(listener, &at.any, sizeof at), 0);
    assert_int_equal(listen(listener, 1), 0);
    assert_int_equal(connect(ends[0], &to.any, sizeof to), 0);
    assert_owner(rguard__socket_owner(diag, ends[0], true), server);

    act_as(server);
    ends[1] = accept(listener, NULL, NULL);
    act_as(self);
    assert_owner(rguard__socket_owner(diag, ends[0], true), server);
    assert_owner(rguard__socket_owner(diag, ends[1], false), client);

    const unsigned first = way >> 1 & 1;
    const struct linger resets = {.l_onoff = (way & 4) != 0};
    assert_int_equal(setsockopt(ends[first], SOL_SOCKET, SO_LINGER, &resets, sizeof resets), 0);
    close(ends[first]);
    assert_has_left(diag, ends[!first], first == 1);
    close(ends[!first]);
    close(listener);
}

static void follow_all(const char *bound, const char *dialled)
{
    const int diag = rguard__diag_open();
    for (unsigned way = 0; way < 8; way++) {
        follow(diag, bound, dialled, way);
        follow(-1, bound, dialled, way);
    }
    close(diag);
}

TEST(test_the_owner_is_known_until_it_leaves)
{
    follow_all("127.0.0.1", "127.0.0.1");
    follow_all("127.3.2.1", "127.3.2.1");
    follow_all("127.0.0.1", "::ffff:127.0.0.1");
}

TEST(test_the_owner_is_known_over_ipv6)
{
    const union rguard_endpoint at = endpoint("::1", 0);
    const int fd = socket(AF_INET6, SOCK_STREAM, 0);
    const bool has_ipv6 = bind(fd, &at.any, sizeof at) == 0;
    close(fd);
    if (!has_ipv6) {
        print_message("needs IPv6 on loopback\n");
        skip();
    }
    follow_all("::1", "::1");
    follow_all("::ffff:127.0.0.1", "127.0.0.1");
}

/* ---- datagrams ------------------------------------------------------------------------------- */

static const uint8_t head[RGUARD_HANDOVER_HEAD] = {1, 2, 3}, label[RGUARD_HANDOVER_MAC] = "label";
static const uint8_t no_key[RGUARD_HANDOVER_KEY];

static bool makes_mac(const struct world *w, uint8_t *mac)
{
    return w->a.c->ops->handover_mac(w->a.c, 2, head, mac) == RGUARD_HANDOVER_MAC;
}

static bool accepts(const struct world *w, const uint8_t *mac)
{
    return w->b.c->ops->handover_is_from(w->b.c, 1, NONCE(1), head, mac);
}

TEST_WITH(test_a_datagram_needs_the_secret_of_the_connection, setup_pair, teardown)
{
    struct world *w = *state;
    uint8_t mac[RGUARD_HANDOVER_MAC], sent[RGUARD_HANDOVER_KEY], got[RGUARD_HANDOVER_KEY];
    connect_both(w, PLAIN, PLAIN);
    AWAIT(w, makes_mac(w, mac))
    assert_false(accepts(w, NULL));
    for (size_t at = 0; at < sizeof mac; at++) {
        mac[at] ^= 1;
        assert_false(accepts(w, mac));
        mac[at] ^= 1;
    }
    assert_true(w->a.c->ops->handover_key(w->a.c, 2, true, label, sent));
    assert_true(w->b.c->ops->handover_key(w->b.c, 1, false, label, got));
    assert_memory_equal(sent, got, sizeof got);
    assert_memory_not_equal(got, no_key, sizeof got);

    stop(&w->a);
    AWAIT(w, w->b.c->ops->nonce(w->b.c, 1) == 0)
    assert_true(accepts(w, mac));
    assert_false(accepts(w, mac));
}

TEST_WITH(test_each_connection_has_its_own_secret, setup_pair, teardown)
{
    struct world *w = *state;
    uint8_t old[RGUARD_HANDOVER_MAC], mac[RGUARD_HANDOVER_MAC];
    connect_both(w, PLAIN, PLAIN);
    AWAIT(w, makes_mac(w, old))
    w->a.c->ops->forget(w->a.c, 2);
    introduce(w);
    AWAIT(w, makes_mac(w, mac))
    assert_false(accepts(w, old));
    assert_true(accepts(w, mac));
}

/* Sends an empty frame as node 1. */
static void say(int fd, uint16_t type)
{
    uint8_t bytes[RGUARD_FRAME_HEAD];
    rguard__frame_seal(bytes,
                       &(struct rguard_frame){.type = type, .from = 1, .to = 2, .nonce = NONCE(1)});
    assert_int_equal(write(fd, bytes, sizeof bytes), sizeof bytes);
}

TEST_WITH(test_only_a_peer_that_offers_no_secret_needs_none, setup_pair, teardown)
{
    struct world *w = *state;
    uint8_t key[RGUARD_HANDOVER_KEY];
    start_both(w, PLAIN, PLAIN);
    call(&w->b, 1, w->a.address);
    const int fd = raw_connect(w->b.address);
    say(fd, HELLO);
    AWAIT(w, w->b.c->ops->nonce(w->b.c, 1) != 0)
    assert_false(accepts(w, NULL));
    assert_false(w->b.c->ops->handover_key(w->b.c, 1, false, label, key));

    say(fd, SOME_TYPE);
    AWAIT(w, w->b.frames == 1)
    assert_true(accepts(w, NULL));
    assert_true(w->b.c->ops->handover_key(w->b.c, 1, false, label, key));
    assert_memory_equal(key, no_key, sizeof key);
    close(fd);
}

TEST_WITH(test_a_peer_that_takes_no_secret_gets_no_mac, setup_pair, teardown)
{
    struct world *w = *state;
    uint8_t mac[RGUARD_HANDOVER_MAC], key[RGUARD_HANDOVER_KEY];
    char address[32];
    const uint16_t port = free_port();
    const union rguard_endpoint at = endpoint("127.0.0.1", port);
    const int silent = socket(AF_INET, SOCK_STREAM, 0);
    assert_true(bind(silent, &at.any, sizeof at) == 0 && listen(silent, 1) == 0);
    snprintf(address, sizeof address, "127.0.0.1:%u", port);
    start_both(w, PLAIN, PLAIN);
    call(&w->a, 2, address);
    AWAIT(w, w->a.ups == 1)
    assert_true(w->a.c->ops->handover_fd(w->a.c, 2) >= 0);
    assert_false(makes_mac(w, mac));
    assert_true(w->a.c->ops->handover_key(w->a.c, 2, true, label, key));
    assert_memory_equal(key, no_key, sizeof key);
    close(silent);
}

int main(void)
{
    signal(SIGPIPE, SIG_IGN);
    return run_all_tests(NULL, NULL);
}
