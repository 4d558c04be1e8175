/* SPDX-License-Identifier: Apache-2.0 */

/* Makes one connection wait while the others go on. One timer wakes all that wait.
 *
 * A write that the cluster rejects has cost it elections and rollbacks. The replica slows down the
 * client session and the identical command, but it knows nothing of connections. So each further
 * rejection in a row doubles the pause before the connection's next write. */

#include "client.h"

#include <raftguard/testing.h>
#include <sys/param.h>

#define TICK_MS        10u
#define FIRST_PAUSE_MS 250u /* This pause follows the second rejection in a row. */
#define MAX_DOUBLINGS  5u
#define RETRY_MS       2000u /* A command that cannot run is retried for this long. */

static void on_tick(uv_timer_t *timer)
{
    struct kv_server *s = timer->data;
    bool needed = false;
    for (struct client *c = s->clients; c != NULL; c = c->next) {
        if (c->throttle.wake_ms != 0 && c->throttle.wake_ms <= uv_now(s->loop)) {
            c->throttle.wake_ms = 0;
            kv_client_schedule(c);
        }
        needed |= c->throttle.wake_ms != 0;
    }
    if (!needed) {
        uv_timer_stop(timer);
    }
}

static void wake_at(struct client *c, uint64_t ms)
{
    struct throttle *t = &c->throttle;
    t->wake_ms = t->wake_ms != 0 ? MIN(t->wake_ms, ms) : ms;
    if (!uv_is_active((uv_handle_t *)&c->server->tick)) {
        uv_timer_start(&c->server->tick, on_tick, TICK_MS, TICK_MS);
    }
}

/* The replica answers RGUARD_EBUSY while it slows down a rejected proposer. A short pause keeps a
 * client that retries at once from occupying the loop. */
void kv_throttle_note(struct client *c, int status)
{
    struct throttle *t = &c->throttle;
    const uint64_t now = uv_now(c->server->loop);
    if (status == 0) {
        t->rejections = 0;
    } else if (status == RGUARD_EREJECTED && ++t->rejections > 1) {
        t->writes_ms = now + (FIRST_PAUSE_MS << MIN(t->rejections - 2, MAX_DOUBLINGS));
    } else if (status == RGUARD_EBUSY && kv_info(&c->server->ctx).rejected > 0) {
        t->writes_ms = MAX(t->writes_ms, now + TICK_MS);
    }
}

bool kv_throttle_delays_write(struct client *c)
{
    if (c->throttle.writes_ms <= uv_now(c->server->loop) || RGUARD_TEST_OFF("kv_throttle")) {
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
    wake_at(c, now + TICK_MS);
    return true;
}
