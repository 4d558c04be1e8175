/* SPDX-License-Identifier: Apache-2.0 */
/* The null channel has the operations that are called on a replica or a host before any replica has
 * started. It has no state. */
#include "raftlog/net/transport_null.h"

#pragma GCC diagnostic ignored "-Wunused-parameter"

static int null_start(struct rguard_channel *c)
{
    return 0;
}

static int null_watch(struct rguard_channel *c, int fd)
{
    return 0;
}

static int null_check(struct rguard_channel *c, const char *address)
{
    return 0;
}

static void null_cluster(struct rguard_channel *c, uint64_t id, uint64_t peer)
{
}

static unsigned null_connected(struct rguard_channel *c)
{
    return 0;
}

static uint64_t null_zero(struct rguard_channel *c)
{
    return 0;
}

static uint32_t null_random(struct rguard_channel *c)
{
    return 0;
}

static int null_reload_keys(struct rguard_channel *c, char *errmsg, size_t cap)
{
    return 0;
}

static void null_arm(struct rguard_channel *c, enum rguard_timer which, uint64_t ms)
{
}

static void null_disarm(struct rguard_channel *c, enum rguard_timer which)
{
}

static void null_close(struct rguard_channel *c, void (*closed)(void *user), void *user)
{
}

struct rguard_channel *rguard__channel_null(void)
{
    static const struct rguard_channel_ops ops = {.start = null_start,
                                                  .watch = null_watch,
                                                  .check = null_check,
                                                  .cluster = null_cluster,
                                                  .connected = null_connected,
                                                  .bad_frames = null_zero,
                                                  .now_ms = null_zero,
                                                  .random = null_random,
                                                  .reload_keys = null_reload_keys,
                                                  .arm = null_arm,
                                                  .disarm = null_disarm,
                                                  .close = null_close};
    static struct rguard_channel channel = {&ops};
    return &channel;
}
