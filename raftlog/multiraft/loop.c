/* SPDX-License-Identifier: Apache-2.0 */
/* Drives the groups. In each loop step in which anything has happened:
 *
 *     1. the shared log reports what has become durable
 *     2. each group on the ready list is told of that, of its timers and of its new peers
 *     3. what the groups have sent leaves in batches, and what they have appended in one write
 *
 * At each heartbeat every group that is not quiesced gets its tick. */
#include "raftlog/multiraft/multiraft.h"
#include "raftlog/trouble/recorder.h"

#include <sys/param.h>

/* ---- a loop step ----------------------------------------------------------------------------- */

/* Tells @g that the connections to its new peers are up. */
static void greet(struct group *g)
{
    const unsigned set = g->to_greet & g->peers;
    g->to_greet = 0;
    FOR_EACH_NEIGHBOUR (n, g->host) {
        if ((set & n->bit) != 0 && n->up && takes_events(g)) {
            g->events.link(g->events.user, n->id, true);
        }
    }
}

/* Delivers the pending events of @g. Returns when its next timer is due, or UINT64_MAX if it has
 * none. */
static uint64_t serve(struct group *g, uint64_t now)
{
    uint64_t next = UINT64_MAX;
    if (g->to_greet != 0) {
        greet(g);
    }
    if (g->stored && takes_events(g)) {
        g->stored = false;
        g->events.readable(g->events.user);
    }
    for (int i = 0; i < RGUARD_TIMER_COUNT && !g->closing; i++) {
        if (g->due_ms[i] > now) {
            next = MIN(next, g->due_ms[i]);
        } else if (g->due_ms[i] != 0) {
            g->due_ms[i] = 0;
            g->events.timer(g->events.user, (enum rguard_timer)i);
        }
    }
    return next;
}

/* Completes the close of @g, once none of its jobs is on a worker. */
static void finish(struct group *g)
{
    rguard__outbox_cancel(g);
    void (*closed)(void *user) = g->closed;
    if (g->works == 0 && closed != NULL) {
        g->closed = NULL;
        closed(g->closed_user); /* This frees the group, unless exit() has closed it. */
    }
}

/* Serves the groups on the ready list, and returns when the next timer is due. Groups that join
 * the list meanwhile wait for the next step. */
static uint64_t serve_ready_groups(rguard_host *h, uint64_t now)
{
    uint64_t next = UINT64_MAX;
    for (size_t n = h->n_ready; n > 0; n--) {
        struct group *g = TAILQ_FIRST(&h->ready);
        rguard__ready_remove(g);
        if (g->closing) {
            finish(g);
            continue;
        }
        const uint64_t due = serve(g, now);
        if (due != UINT64_MAX) {
            rguard__ready_add(g);
        }
        next = MIN(next, due);
    }
    return next;
}

static void send_batches(rguard_host *h)
{
    FOR_EACH_NEIGHBOUR (n, h) {
        rguard__outbox_flush(n);
    }
}

void rguard__host_step(uv_idle_t *idle)
{
    rguard_host *h = idle->data;
    rguard__shared_process(h->shared);
    uv_idle_stop(idle);
    const uint64_t now = rguard__now(&h->node);
    uint64_t next = serve_ready_groups(h, now);
    send_batches(h);
    rguard__shared_process(h->shared);
    send_batches(h); /* The write may be done already. */

    const int ms = rguard__shared_timeout_ms(h->shared);
    next = ms >= 0 ? MIN(next, now + (uint64_t)ms) : next;
    const uint64_t check_ms = rguard__heap_check_process(h, now);
    next = MIN(next, check_ms);
    if (next != UINT64_MAX) {
        rguard__arm(&h->node, RGUARD_TIMER_WAL, next - now);
    }
}

/* ---- a heartbeat ----------------------------------------------------------------------------- */

static void say_if_stuck(rguard_host *h)
{
    const int stuck = rguard__shared_stuck(h->shared);
    if (stuck != 0 && stuck != h->stuck) {
        rguard__say(&h->node, RGUARD_LOG_ERROR, "old segments of the log cannot be freed: %s",
                    rguard_strerror(stuck));
    }
    h->stuck = stuck;
}

static void tick_groups(rguard_host *h)
{
    FOR_EACH_GROUP (g, h) {
        if (g->ticks && takes_events(g) && !rguard__quiesce_tick(g)) {
            g->ticks = false;
            g->events.timer(g->events.user, RGUARD_TIMER_TICK);
        }
    }
    /* Of several membership queries to one unknown host only the first is sent. So the list
     * rotates, and each group is first in turn. */
    struct group *first = TAILQ_FIRST(&h->groups);
    if (first != NULL) {
        TAILQ_REMOVE(&h->groups, first, all);
        TAILQ_INSERT_TAIL(&h->groups, first, all);
    }
}

static void beat(rguard_host *h)
{
    h->beats++;
    h->round_trip_ms = h->node.net->round_trip_ms(h->node.channel);
    FOR_EACH_NEIGHBOUR (n, h) {
        rguard__neighbour_drop_if_unused(n);
        rguard__quiesce_count_silence(n);
        rguard__outbox_beat(n);
    }
    rguard__recorder_tick(h->node.env.recorder); /* No group does, once all are quiesced. */
    rguard__store_founding(h);
    rguard__host_scrub(h);
    tick_groups(h);
    say_if_stuck(h);
    rguard__arm(&h->node, RGUARD_TIMER_TICK, h->opt.heartbeat_ms);
}

void rguard__host_timer(void *host, enum rguard_timer which)
{
    if (which == RGUARD_TIMER_TICK) {
        beat(host);
    }
    rguard__host_schedule(host);
}
