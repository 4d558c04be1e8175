/* SPDX-License-Identifier: Apache-2.0 */

/* Limits on connections that have yet to finish their TLS handshake or to log in.
 *
 * Invariant: however many they are and whatever they send, together they get SHARE_NS of the loop
 * in every TICK_MS, so the replica keeps up its heartbeats. Each has LOGIN_MS and MAX_BYTES to log
 * in, and the oldest makes way for a new connection when the server is full. */

#include "client.h"
#include "raftlog/tool/kv/support/log.h"

#include <time.h>

#define TICK_MS   10
#define SHARE_NS  3000000
#define LOGIN_MS  10000
#define MAX_BYTES (64u << 10)
#define QUIET_MS  5000 /* Warnings about clients are at least this far apart. */

/* Renews the budget, closes connections that took too long, and schedules the deferred ones. */
static void on_tick(uv_timer_t *tick)
{
    struct kv_server *s = tick->data;
    struct client *c = TAILQ_LAST(&s->preauth.clients, clients);
    s->preauth.spent_ns -= s->preauth.spent_ns < SHARE_NS ? s->preauth.spent_ns : SHARE_NS;
    if (c == NULL && s->preauth.spent_ns == 0) {
        uv_timer_stop(tick);
    }
    /* The client that is scheduled last is served first, so go from the newest to the oldest. */
    for (struct client *older; c != NULL; c = older) {
        older = TAILQ_PREV(c, clients, pending.link);
        if (uv_now(s->loop) - c->pending.since_ms > LOGIN_MS) {
            kv_client_warn(c, "has not logged in within 10 s", "");
            kv_client_close(c);
        } else if (c->pending.deferred) {
            kv_client_schedule(c);
        }
    }
}

void kv_preauth_enter(struct client *c)
{
    struct kv_server *s = c->server;
    c->unauthenticated = true;
    c->pending.since_ms = uv_now(s->loop);
    TAILQ_INSERT_TAIL(&s->preauth.clients, c, pending.link);
    if (!uv_is_active((uv_handle_t *)&s->preauth.tick)) {
        uv_timer_start(&s->preauth.tick, on_tick, TICK_MS, TICK_MS);
    }
}

void kv_preauth_leave(struct client *c)
{
    if (c->unauthenticated) {
        c->unauthenticated = false;
        TAILQ_REMOVE(&c->server->preauth.clients, c, pending.link);
    }
}

bool kv_preauth_evict(struct kv_server *s)
{
    struct client *oldest = TAILQ_FIRST(&s->preauth.clients);
    if (oldest == NULL) {
        return false;
    }
    kv_client_close(oldest);
    return true;
}

/* Returns this thread's processor time. By the wall clock, clients would be charged for other
 * programs on a busy machine. */
static uint64_t processor_ns(void)
{
    struct timespec used = {0};
    (void)clock_gettime(CLOCK_THREAD_CPUTIME_ID, &used);
    return (uint64_t)used.tv_sec * 1000000000 + (uint64_t)used.tv_nsec;
}

void kv_preauth_serve(struct client *c, void (*serve)(struct client *c))
{
    struct preauth *preauth = &c->server->preauth;
    if (c->pending.bytes > MAX_BYTES) {
        kv_client_warn(c, "sends too much before AUTH", "");
        kv_client_close(c);
        return;
    }
    c->pending.deferred = preauth->spent_ns >= SHARE_NS;
    if (!c->pending.deferred) {
        uint64_t start = processor_ns();
        serve(c);
        preauth->spent_ns += processor_ns() - start;
    }
}

void kv_client_warn(const struct client *c, const char *what, const char *detail)
{
    struct kv_server *s = c->server;
    char host[INET6_ADDRSTRLEN] = "?";
    if (uv_now(s->loop) < s->preauth.quiet_until_ms) {
        return;
    }
    s->preauth.quiet_until_ms = uv_now(s->loop) + QUIET_MS;
    (void)uv_ip_name((const struct sockaddr *)&c->from, host, sizeof host);
    kv_log(RGUARD_LOG_WARN, "client %s %s%s", host, what, detail);
}
