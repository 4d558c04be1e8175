/* SPDX-License-Identifier: Apache-2.0 */
/* In a replay a host has a scratch directory and no network. Its groups open as usual. The start of
 * the bundle's group applies the bundle and ends the process, and the start of any other does
 * nothing. */
#include "raftlog/multiraft/bundle_replay.h"

#include <inttypes.h>
#include <stdlib.h>

/* The program has to start the bundle's group before its loop has run for this many ms. */
#define PATIENCE_MS 1000u

static void give_up(uv_timer_t *timer)
{
    rguard__replay_end(timer->data, RGUARD_REPLAY_IMPOSSIBLE,
                       "the bundle is of group %" PRIu64 ", which the program has not started",
                       rguard__replay_group());
}

static void loop_runs(uv_timer_t *timer)
{
    uv_timer_start(timer, give_up, PATIENCE_MS, 0);
}

void rguard__host_replay_prepare(rguard_host *h)
{
    if (rguard__replay_file() == NULL) {
        return;
    }
    h->opt.dir = rguard__replay_begin();
    h->opt.watch = h->node.opt.watch = false;
    h->node.opt.wal_backend = "sync";
    uv_timer_t *timer = malloc(sizeof *timer); /* It lives until the process ends. */
    if (timer == NULL || rguard__replay_group() == 0) {
        rguard__replay_end(h->opt.dir, RGUARD_REPLAY_IMPOSSIBLE,
                           timer == NULL
                               ? "out of memory"
                               : "the bundle is not of a group, and this program is a host");
    }
    uv_timer_init(h->opt.loop, timer);
    timer->data = (void *)(uintptr_t)h->opt.dir;
    uv_timer_start(timer, loop_runs, 0, 0);
}
