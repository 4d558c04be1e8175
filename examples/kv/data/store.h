/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_STORE_H
#define KV_STORE_H

#include "pairs.h"

#include <raftguard/raftlog.h>

/* A store keeps pairs: in arenas (arena/), or in LMDB (lmdb/). It knows no command and no clock. */

/* Detectors that cost something on every command; rguard-kv takes them from RGUARD_KV_DETECT, a list
 * of these names. Default: none but the guards, canaries and checks that are always there. */
#define KV_DETECT_QUARANTINE 1u /* quarantine: values are held after they were freed */
#define KV_DETECT_AUDIT      2u /* audit: what was written is compared with what was declared */
#define KV_DETECT_SEAL       4u /* seal: the engine's settings are read-only */
unsigned kv_detect_parse(const char *list); /* NULL: none */

/* Lower limits, for tests that reach them, and, for a process with
 * many engines, smaller tables and arenas. The same on every replica; 0 is the default. */
struct kv_engine_limits
{
    uint64_t keys, pages; /* the narrow ones */
    uint64_t bytes;
    uint32_t buckets; /* at first, a power of two; at most its square later */
    uint32_t samples; /* small values that keep their guard page, and one for each 1024 keys */
    bool unguarded;   /* none has one at any time: to measure against */
    size_t node_bytes, value_bytes;
    unsigned detect; /* KV_DETECT_* */
};

/* Where a key is, or would be. Valid until the next change. */
struct kv_lookup
{
    bool exists;
    struct kv_pair pair; /* with the key that was asked for; copy() checks the value's bytes */
    uint32_t bucket;     /* these are the arena's */
    uint64_t *link;
    struct kv_node *node;
    struct kv_wbuf_key *buffered; /* Only kv_wbuf_find() sets this. */
};

/* False: enough. A few more pairs may follow. */
typedef bool (*kv_scan_cb)(void *user, const struct kv_pair *p);

/* Every call gets engine.user. Damage, of one flipped bit or more, ends the window that is running
 * (RGUARD_V_VALUE); where there is none the result is RGUARD_ECHECKSUM. */
struct kv_store
{
    const char *name;
    struct rguard_engine engine;
    const struct kv_engine_limits *limits;
    struct kv_workspace *workspace; /* for kv_apply() */
    int64_t soonest; /* no part of the state: lowered by each deadline that is set, for the sweep */

    /* NULL, or called when the replica has locked @dir, before it starts. */
    int (*attach)(void *user, const char *dir);
    void (*close)(void *user);

    /* Once in a window, before the calls that follow. */
    int (*check)(void *user);
    struct kv_engine_stats (*stats)(void *user);
    int (*find)(void *user, struct kv_slice key, struct kv_lookup *at);
    int (*copy)(void *user, const struct kv_lookup *at, void *to);
    /* Goes on from *@cursor, which is 0 at the beginning and at the end. A pair that is there all the
     * time is visited at least once, even if the cursors come from different replicas. */
    int (*scan)(void *user, uint64_t *cursor, kv_scan_cb visit, void *visitor);

    /* No byte of @p lies in the store. Without @guarded, a small value meets no guard page. */
    int (*put)(void *user, struct kv_lookup *at, const struct kv_pair *p, bool guarded);
    int (*remove)(void *user, const struct kv_lookup *at);
    int (*clear)(void *user);

    /* As their namesakes in arena/engine.h; at_rest may be NULL. */
    uint64_t (*digest_memory)(void *user);
    void (*after_scrub)(void *user);
    /* NULL, or a read that checks a little more of what lies outside the arenas. */
    int (*scrub)(void *user);
};

/* @detect: KV_DETECT_* */
int kv_store_lmdb(unsigned detect, struct kv_store **out);

#endif
