/* SPDX-License-Identifier: Apache-2.0 */

/* Strangers: connections that have yet to finish their handshake or to log in.
 *
 * Invariant: however many they are and whatever they send, together they have SHARE_NS of the loop
 * in every TICK_MS, so the replica keeps its heartbeat. Each has STAY_MS and MAX_BYTES, and the
 * oldest gives its place to a newcomer when the server is full. */

#include "client.h"
#include "examples/kv/support/log.h"

#include <raftguard/testing.h>
#include <time.h>

#define TICK_MS   10
#define SHARE_NS  3000000
#define STAY_MS   10000
#define MAX_BYTES (64u << 10)
#define QUIET_MS  5000

static void on_tick(uv_timer_t *tick)
{
    struct kv_server *s = tick->data;
    struct client *c = TAILQ_LAST(&s->lobby.strangers, strangers);
    s->lobby.spent_ns -= s->lobby.spent_ns < SHARE_NS ? s->lobby.spent_ns : SHARE_NS;
    if (c == NULL && s->lobby.spent_ns == 0) {
        uv_timer_stop(tick);
    }
    /* Who is made due last is served first: the oldest. */
    for (struct client *older; c != NULL; c = older) {
        older = TAILQ_PREV(c, strangers, stay.link);
        if (uv_now(s->loop) - c->stay.since_ms > STAY_MS) {
            kv_lobby_complain(c, "has not logged in within 10 s", "");
            kv_client_close(c);
        } else if (c->stay.put_off) {
            kv_client_due(c);
        }
    }
}

void kv_lobby_enter(struct client *c)
{
    struct kv_server *s = c->server;
    c->stranger = true;
    c->stay.since_ms = uv_now(s->loop);
    TAILQ_INSERT_TAIL(&s->lobby.strangers, c, stay.link);
    if (!uv_is_active((uv_handle_t *)&s->lobby.tick)) {
        uv_timer_start(&s->lobby.tick, on_tick, TICK_MS, TICK_MS);
    }
}

void kv_lobby_leave(struct client *c)
{
    if (c->stranger) {
        c->stranger = false;
        TAILQ_REMOVE(&c->server->lobby.strangers, c, stay.link);
    }
}

bool kv_lobby_evict(struct kv_server *s)
{
    struct client *oldest = TAILQ_FIRST(&s->lobby.strangers);
    if (oldest == NULL || RGUARD_TEST_OFF("kv_evict")) {
        return false;
    }
    kv_client_close(oldest);
    return true;
}

/* By the wall clock, strangers would pay for other programs on a busy machine. */
static uint64_t processor_ns(void)
{
    struct timespec used = {0};
    (void)clock_gettime(CLOCK_THREAD_CPUTIME_ID, &used);
    return (uint64_t)used.tv_sec * 1000000000 + (uint64_t)used.tv_nsec;
}

void kv_lobby_serve(struct client *c)
{
    struct lobby *lobby = &c->server->lobby;
    if (c->stay.bytes > MAX_BYTES && !RGUARD_TEST_OFF("kv_stranger_bytes")) {
        kv_lobby_complain(c, "sends too much before AUTH", "");
        kv_client_close(c);
        return;
    }
    c->stay.put_off = lobby->spent_ns >= SHARE_NS && !RGUARD_TEST_OFF("kv_share");
    if (!c->stay.put_off) {
        uint64_t start = processor_ns();
        kv_client_serve(c);
        lobby->spent_ns += processor_ns() - start;
    }
}

void kv_lobby_complain(const struct client *c, const char *what, const char *detail)
{
    struct kv_server *s = c->server;
    char host[INET6_ADDRSTRLEN] = "?";
    if (uv_now(s->loop) < s->lobby.quiet_until_ms) {
        return;
    }
    s->lobby.quiet_until_ms = uv_now(s->loop) + QUIET_MS;
    (void)uv_ip_name((const struct sockaddr *)&c->from, host, sizeof host);
    kv_log(RGUARD_LOG_WARN, "client %s %s%s", host, what, detail);
}
