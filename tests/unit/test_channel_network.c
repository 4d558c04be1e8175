/* SPDX-License-Identifier: Apache-2.0 */
/* Tests host names, IPv6, peers that are down, and connections that send nothing. The resolver is
 * defined in this file, so no DNS query leaves the process. */
#include "channel_pair.h"
#include "unit.h"

#include <dlfcn.h>
#include <stdatomic.h>

static const char *_Atomic every_name_is = "127.0.0.1";
static atomic_bool resolver_hangs;
static atomic_uint hanging;

int getaddrinfo(const char *host, const char *port, const struct addrinfo *hints,
                struct addrinfo **out)
{
    typeof(getaddrinfo) *real;
    struct addrinfo numeric = *hints;
    *(void **)&real = dlsym(RTLD_NEXT, "getaddrinfo");
    if ((hints->ai_flags & AI_NUMERICHOST) != 0) {
        return real(host, port, hints, out);
    }
    hanging++;
    while (resolver_hangs) {
        usleep(1000);
    }
    hanging--;
    numeric.ai_flags |= AI_NUMERICHOST;
    return real(every_name_is, port, &numeric, out);
}

/* ---- addresses ------------------------------------------------------------------------------- */

static void assert_all_arrives(struct world *w)
{
    AWAIT(w, both_connected(w))
    assert_still_works(w);
    assert_int_equal(send(w->a.c->ops->handover_fd(w->a.c, 2), "x", 1, 0), 1);
    AWAIT(w, w->b.handovers == 1)
}

TEST_WITH(test_name_is_resolved_for_each_call, setup_pair, teardown)
{
    static char longest[RGUARD_MAX_ADDRESS];
    struct world *w = *state;
    w->a.more.announce = longest;
    start_both(w, PLAIN, PLAIN);
    snprintf(longest, sizeof longest, "%063d.%063d.%063d.%056d.test%s", 1, 2, 3, 4,
             strchr(w->b.address, ':'));
    every_name_is = "unknown";
    call(&w->a, 2, longest);
    call(&w->b, 1, w->a.address);
    AWAIT(w, said(&w->a, gai_strerror(EAI_NONAME)))
    every_name_is = "0.0.0.0"; /* no loopback address, and yet it would reach node 2 */
    AWAIT(w, said(&w->a, "is not a loopback one"))
    assert_int_equal(w->a.ups, 0);
    assert_int_equal(open_node(&(struct node){.w = w, .id = 3}, longest, 1, 1), RGUARD_EREFUSED);
    every_name_is = "127.0.0.1";
    assert_all_arrives(w);
    assert_string_equal(w->b.c->ops->announced(w->b.c, 1), longest);
}

static void count(void *times)
{
    ++*(atomic_uint *)times;
}

TEST_WITH(test_slow_resolver_holds_nothing_up, setup_pair, teardown)
{
    struct world *w = *state;
    static atomic_uint steps;
    connect_both(w, PLAIN, PLAIN);
    resolver_hangs = true;
    for (uint64_t id = 3; id < 11; id++) {
        call(&w->a, id, "slow.test:1");
    }
    AWAIT(w, hanging == 8)
    assert_int_equal(w->a.c->ops->work(w->a.c, count, count, &steps), 0);
    AWAIT(w, steps == 2)
    assert_still_works(w);
    stop(&w->a);
    resolver_hangs = false;
}

TEST_WITH(test_ipv6, setup_pair, teardown)
{
    struct world *w = *state;
    if (sh_run("grep -qw lo /proc/net/if_inet6") != 0) {
        skip();
    }
    start_at(&w->a, "127.0.0.1", KEY("red"));
    start_at(&w->b, "[::1]", KEY("red"));
    introduce(w);
    assert_all_arrives(w);
}

TEST_WITH(test_bound_elsewhere, setup_pair, teardown)
{
    struct world *w = *state;
    char bound[32];
    snprintf(bound, sizeof bound, "127.0.0.2:%u", free_port());
    w->b.more.bind = bound;
    start_both(w, KEY("red"), KEY("red"));
    call(&w->a, 2, bound);
    call(&w->b, 1, w->a.address);
    assert_all_arrives(w);
    assert_int_equal(w->a.c->ops->check(w->a.c, "192.0.2.1:1"), 0);
    assert_int_equal(w->a.c->ops->check(w->a.c, "0.0.0.0:1"), -EINVAL);
}

/* ---- absent peers, idle strangers ------------------------------------------------------------ */

TEST_WITH(test_peer_that_calls_is_called_at_once, setup_pair, teardown)
{
    struct world *w = *state;
    w->a.more.max_retry_ms = 3600000;
    start_both(w, PLAIN, PLAIN);
    call(&w->a, 2, w->b.address); /* which does not know it yet */
    struct peer *p = rguard__transport_find_peer(transport_of(w->a.c), 2);
    AWAIT(w, p->retry_ms >= 160 && p->out == NULL)
    uv_timer_stop(&p->retry); /* the longest of pauses */
    introduce(w);
    assert_all_arrives(w);
}

TEST_WITH(test_idle_strangers_keep_nobody_out, setup_pair, teardown)
{
    struct world *w = *state;
    int idle[100];
    w->b.more.timeout_ms = 600000;
    start_both(w, KEY("red"), KEY("red"));
    for (int i = 0; i < 100; i++) {
        idle[i] = raw_connect(w->b.address);
    }
    AWAIT(w, counted(&w->b) == 100 - 64)
    introduce(w);
    assert_all_arrives(w);
    for (int i = 0; i < 100; i++) {
        close(idle[i]);
    }
}

TEST_WITH(test_silence_has_a_deadline, setup_pair, teardown)
{
    struct world *w = *state;
    char byte;
    w->b.more.timeout_ms = 50;
    start_both(w, KEY("red"), KEY("red"));
    int fd = raw_connect(w->b.address);
    AWAIT(w, recv(fd, &byte, 1, 0) == 0 && said(&w->b, "timed out"))
    close(fd);
}

/* Node 1 says HELLO, and then begins a frame whose length has a bit too many. */
static int send_raised_length(struct world *w)
{
    uint8_t bytes[2 * HEAD];
    struct rguard_frame f = {.type = HELLO, .from = 1, .to = 2, .nonce = NONCE(1)};
    rguard__frame_seal(bytes, &f);
    f.type = SOME_TYPE;
    rguard__frame_seal(bytes + HEAD, &f);
    bytes[HEAD + 10] ^= 1;
    const int fd = raw_connect(w->b.address);
    assert_int_equal(send(fd, bytes, sizeof bytes, 0), sizeof bytes);
    AWAIT(w, w->b.c->ops->nonce(w->b.c, 1) != 0)
    return fd;
}

TEST_WITH(test_a_raised_length_has_a_deadline, setup_pair, teardown)
{
    struct world *w = *state;
    char byte;
    w->b.more.timeout_ms = 200;
    start_both(w, PLAIN, PLAIN);
    call(&w->b, 1, w->a.address);
    int fd = send_raised_length(w);
    AWAIT(w, recv(fd, &byte, 1, MSG_DONTWAIT) == 0 && said(&w->b, "timed out"))
    close(fd);
}

int main(void)
{
    return run_all_tests(make_credentials, remove_credentials);
}
