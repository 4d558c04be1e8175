/* SPDX-License-Identifier: Apache-2.0 */

/* The arena engine (engine.c) as a store. */

#include "examples/kv/data/store.h"

static void close_engine(void *user)
{
    kv_engine_close(user);
}

static int read_value(void *user, struct kv_slice key, void *room, size_t *len)
{
    return kv_engine_read(user, key, room, len);
}

static int read_stats(void *user, struct kv_engine_stats *stats)
{
    return kv_engine_stats(user, stats);
}

static uint64_t digest_memory(void *user)
{
    return kv_engine_digest_memory(user);
}

static bool needs_wide(void *user, uint64_t pending)
{
    return kv_engine_needs_wide(user, pending);
}

static void at_rest(void *user)
{
    kv_engine_at_rest(user);
}

struct kv_store kv_store_arena(struct kv_engine *e)
{
    struct rguard_engine engine = {.size = sizeof engine,
                                   .user = e,
                                   .apply = kv_engine_apply,
                                   .digest = kv_engine_digest,
                                   .snapshot = kv_engine_snapshot,
                                   .restore = kv_engine_restore,
                                   .load = kv_engine_load,
                                   .freeze = kv_engine_freeze,
                                   .read_frozen = kv_engine_read_frozen,
                                   .thaw = kv_engine_thaw};
    engine.arenas = kv_engine_arenas(e, &engine.n_arenas);
    return (struct kv_store){.name = "arena",
                             .engine = engine,
                             .close = close_engine,
                             .read = read_value,
                             .stats = read_stats,
                             .digest_memory = digest_memory,
                             .needs_wide = needs_wide,
                             .at_rest = at_rest};
}
