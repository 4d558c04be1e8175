/* SPDX-License-Identifier: Apache-2.0 */

/* Makes one connection wait while the others go on, and bounds the memory of all replies. One timer
 * wakes the connections that wait, and watches those whose sockets take nothing.
 *
 * A large reply that does not fit into KV_MAX_REPLIES waits for RETRY_MS, and then gives way to an
 * error. Small replies always fit, but a connection may then have only few of them. While memory is
 * lacking, a connection that has read nothing for DEAF_MS is closed.
 *
 * A write that the cluster rejects has cost it elections and rollbacks. The replica slows down the
 * client session and the identical command, but it knows nothing of connections. So each further
 * rejection in a row doubles the pause before the connection's next write. */

#include "client.h"

#include <sys/param.h>

#define TICK_MS        10u
#define FIRST_PAUSE_MS 250u /* This pause follows the second rejection in a row. */
#define MAX_DOUBLINGS  5u
#define RETRY_MS       2000u  /* A command that cannot run is retried for this long. */
#define LOST_MS        10000u /* A write whose outcome is unknown is followed for this long. */
#define DEAF_MS        10000u
#define SMALL_REPLY    (16u << 10)

/* Returns whether the socket of @c has not taken all that was written to it. */
static bool is_sending(const struct client *c)
{
    return !c->closing && uv_stream_get_write_queue_size((const uv_stream_t *)&c->tcp) > 0;
}

static void watch_socket(struct client *c)
{
    const size_t unsent = uv_stream_get_write_queue_size((const uv_stream_t *)&c->tcp);
    if (unsent != c->throttle.unsent) {
        c->throttle.unsent = unsent;
        c->throttle.progress_ms = uv_now(c->server->loop);
    }
    if (c->server->lacks_memory && kv_stalled_ms(c) >= DEAF_MS) {
        kv_client_warn(c,
                       "is closed: ", "it does not read its replies, and their memory is needed");
        kv_client_close(c);
    } else if (!c->reading && kv_backlog_wanted(c)) {
        kv_client_schedule(c);
    }
}

static void count_rejection(struct client *c)
{
    struct throttle *t = &c->throttle;
    if (++t->rejections > 1) {
        t->writes_ms =
            uv_now(c->server->loop) + (FIRST_PAUSE_MS << MIN(t->rejections - 2, MAX_DOUBLINGS));
    }
}

/* A proposer that was told RGUARD_ELOST does not hear of a rejection that follows. So its write
 * counts as rejected if that entry comes to block the replica. */
static void follow_lost_write(struct client *c)
{
    struct throttle *t = &c->throttle;
    if (t->lost_index != 0 && t->lost_index == kv_info(&c->server->ctx).blocked_index) {
        count_rejection(c);
        t->lost_index = 0;
    } else if (uv_now(c->server->loop) - t->lost_ms > LOST_MS) {
        t->lost_index = 0;
    }
}

static void on_tick(uv_timer_t *timer)
{
    struct kv_server *s = timer->data;
    bool needed = false;
    for (struct client *c = s->clients; c != NULL; c = c->next) {
        if (c->throttle.wake_ms != 0 && c->throttle.wake_ms <= uv_now(s->loop)) {
            c->throttle.wake_ms = 0;
            kv_client_schedule(c);
        }
        follow_lost_write(c);
        if (is_sending(c)) {
            watch_socket(c);
        }
        needed |= c->throttle.wake_ms != 0 || c->throttle.lost_index != 0 || is_sending(c);
    }
    s->lacks_memory = false;
    if (!needed) {
        uv_timer_stop(timer);
    }
}

static void start_ticking(struct kv_server *s)
{
    if (!uv_is_active((uv_handle_t *)&s->tick)) {
        uv_timer_start(&s->tick, on_tick, TICK_MS, TICK_MS);
    }
}

static void wake_at(struct client *c, uint64_t ms)
{
    struct throttle *t = &c->throttle;
    t->wake_ms = t->wake_ms != 0 ? MIN(t->wake_ms, ms) : ms;
    start_ticking(c->server);
}

/* After a rejection the replica refuses that command, and answers its session with RGUARD_EBUSY. A short pause keeps a
 * client that retries at once from occupying the loop. */
void kv_throttle_note(struct client *c, int status, uint64_t index)
{
    struct throttle *t = &c->throttle;
    const uint64_t now = uv_now(c->server->loop);
    if (status == 0) {
        t->rejections = 0;
    } else if (status == RGUARD_EREJECTED) {
        count_rejection(c);
    } else if (status == RGUARD_ELOST && t->lost_index == 0) {
        t->lost_index = index;
        t->lost_ms = now;
        follow_lost_write(c);
        start_ticking(c->server);
    } else if ((status == RGUARD_EBUSY || status == RGUARD_EREFUSED) &&
               kv_info(&c->server->ctx).rejected > 0) {
        t->writes_ms = MAX(t->writes_ms, now + TICK_MS);
    }
}

bool kv_throttle_delays_write(struct client *c)
{
    if (c->throttle.writes_ms <= uv_now(c->server->loop)) {
        return false;
    }
    wake_at(c, c->throttle.writes_ms);
    return true;
}

bool kv_throttle_retry(struct client *c)
{
    struct throttle *t = &c->throttle;
    const uint64_t now = uv_now(c->server->loop);
    if (t->retrying_ms == 0 || now - t->retried_ms > RETRY_MS) {
        t->retrying_ms = now;
    }
    t->retried_ms = now;
    if (now - t->retrying_ms >= RETRY_MS) {
        return false;
    }
    kv_throttle_yield(c);
    return true;
}

void kv_throttle_yield(struct client *c)
{
    wake_at(c, uv_now(c->server->loop) + 1);
}

void kv_throttle_sending(struct client *c)
{
    c->throttle.progress_ms = uv_now(c->server->loop);
    if (is_sending(c)) {
        start_ticking(c->server);
    }
}

uint64_t kv_stalled_ms(const struct client *c)
{
    return is_sending(c) ? uv_now(c->server->loop) - c->throttle.progress_ms : 0;
}

/* ---- the memory of replies ------------------------------------------------------------------- */

void kv_replies_count(struct client *c)
{
    const size_t bytes = c->out.len + c->sending.len;
    c->server->reply_bytes += bytes - c->counted;
    c->counted = bytes;
}

bool kv_replies_fit(struct client *c, size_t len)
{
    if (len <= SMALL_REPLY) {
        return true;
    }
    kv_replies_count(c);
    if (c->server->reply_bytes + len > KV_MAX_REPLIES) {
        c->server->lacks_memory = true;
        return false;
    }
    c->throttle.retrying_ms = 0;
    return true;
}

size_t kv_replies_share(const struct kv_server *s)
{
    return s->reply_bytes < KV_MAX_REPLIES ? MAX_QUEUED : SMALL_REPLY;
}
