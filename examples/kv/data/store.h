/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_STORE_H
#define KV_STORE_H

#include "examples/kv/arena/engine.h"

#include <raftguard/raftlog.h>

/* An engine as the server sees it: the one in arenas (arena/store.c), or LMDB (lmdb/store.c). Both
 * take the same commands, and have the same digests and snapshots. Every call gets engine.user. */
struct kv_store
{
    const char *name;
    struct rguard_engine engine;
    /* NULL, or called when the replica has locked @dir, before it starts. */
    int (*attach)(void *user, const char *dir);
    void (*close)(void *user);

    /* As their namesakes in engine.h; at_rest may be NULL. */
    int (*read)(void *user, struct kv_slice key, void *room, size_t *len);
    int (*stats)(void *user, struct kv_engine_stats *stats);
    uint64_t (*digest_memory)(void *user);
    bool (*needs_wide)(void *user, uint64_t pending);
    void (*at_rest)(void *user);
    /* NULL, or a read that checks a little more of what lies outside the arenas. */
    int (*scrub)(void *user);
};

/* Takes @e over. */
struct kv_store kv_store_arena(struct kv_engine *e);
/* @detect: KV_DETECT_* */
int kv_store_lmdb(unsigned detect, struct kv_store *out);

#endif
