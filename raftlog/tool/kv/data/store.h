/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_STORE_H
#define KV_STORE_H

#include "pairs.h"

#include <raftguard/raftlog.h>

/* The interface of a store, which keeps pairs in arenas (arena/) or in LMDB (lmdb/). A store knows
 * no command and no clock. */

/* "quarantine": the slots of freed values are not reused at once. */
#define KV_DETECT_QUARANTINE 1u
#define KV_DETECT_AUDIT      2u /* "audit": what was written is compared with what was declared. */
#define KV_DETECT_SEAL       4u /* "seal": the engine's settings are read-only. */
/* Returns the KV_DETECT_* bits for a comma-separated @list of names, which may be NULL. */
unsigned kv_detect_parse(const char *list);

/* The settings of the arena engine. Tests lower the limits to reach them, and a process with many
 * engines takes smaller tables and arenas. They must be the same on every replica. 0 selects the
 * default. */
struct kv_engine_limits
{
    uint64_t keys, pages; /* These replace KV_NARROW_KEYS and KV_NARROW_PAGES. */
    uint64_t bytes;       /* This replaces KV_MAX_BYTES. */
    /* The table starts with this many buckets, a power of two, and grows to at most its square. */
    uint32_t buckets;
    /* This many small values keep their guard page, and one more for each 1024 keys. */
    uint32_t samples;
    /* If true, no small value ever gets a guard page. This is a baseline for measurements. */
    bool unguarded;
    size_t node_bytes, value_bytes; /* These are the sizes of the two arenas. */
    unsigned detect;                /* These are KV_DETECT_* bits. */
};

/* The result of a lookup: where a key is, or would be. It is valid until the store next changes. */
struct kv_lookup
{
    bool exists;
    /* pair.key is the key that was asked for. Read the value with copy(), which checks it. */
    struct kv_pair pair;
    uint32_t bucket; /* Only the arena engine uses bucket, link and node. */
    uint64_t *link;
    struct kv_node *node;
    struct kv_wbuf_key *buffered; /* Only kv_wbuf_find() sets this. */
};

/* The callback of a scan. It returns false when it has seen enough, but a few more pairs may
 * follow. */
typedef bool (*kv_scan_cb)(void *user, const struct kv_pair *p);

/* A store. Every function gets engine.user as @user, and those that return int give 0 or an error.
 * Damage, even one flipped bit, ends the running window with RGUARD_V_VALUE. Outside a window the
 * result is RGUARD_ECHECKSUM. */
struct kv_store
{
    const char *name;
    struct rguard_engine engine; /* These are the callbacks that raftguard calls. */
    const struct kv_engine_limits *limits;
    struct kv_workspace *workspace; /* kv_apply() works here. */
    /* Each deadline that is set lowers this, so that active expiry knows when to look. It is no
     * part of the replicated state. */
    int64_t soonest;
    /* kv_apply() has been called this often, so that a reader can tell whether the pairs may have
     * changed. It is no part of the replicated state either. */
    uint64_t entries;
    /* This is the latest time in the transactions that were applied here, or 0. Nor is this
     * replicated state. */
    int64_t stamp;

    /* Opens the store's files, after the replica has locked @dir and before it starts. It may be
     * NULL. */
    int (*attach)(void *user, const char *dir);
    /* Frees the store. */
    void (*close)(void *user);

    /* Checks that the store can be used. Call it once in each window, before the functions
     * below. */
    int (*check)(void *user);
    /* Returns the totals over all pairs. */
    struct kv_engine_stats (*stats)(void *user);
    /* Looks up @key and fills @at. A missing key is no error. */
    int (*find)(void *user, struct kv_slice key, struct kv_lookup *at);
    /* Copies the value at @at to @to. The bytes have been checked when this returns. */
    int (*copy)(void *user, const struct kv_lookup *at, void *to);
    /* Visits some pairs from *@cursor on, and advances the cursor, which is 0 at the beginning and
     * at the end. A pair that exists all the time is visited at least once, even if the cursors
     * come from different replicas. */
    int (*scan)(void *user, uint64_t *cursor, kv_scan_cb visit, void *visitor);

    /* Stores @p at @at. @p must not point into the store. With @guarded, even a small value is
     * first copied next to a guard page. */
    int (*put)(void *user, struct kv_lookup *at, const struct kv_pair *p, bool guarded);
    /* Lets only the next @values small values pass a guard page, beside those that stay at one.
     * With UINT64_MAX all do, as at first and after an entry was repeated. It may be NULL. */
    void (*sample)(void *user, uint64_t values);
    /* Removes the pair at @at, which must exist. */
    int (*remove)(void *user, const struct kv_lookup *at);
    /* Removes all pairs. */
    int (*clear)(void *user);
    /* These two return whether clear() has left memory to be freed later, and free a slice of it,
     * inside apply. Garbage is no part of the replicated state. Both may be NULL. */
    bool (*has_garbage)(void *user);
    int (*free_garbage)(void *user);

    /* Recomputes the digest from all pairs, where engine.digest returns a running sum. */
    uint64_t (*digest_memory)(void *user);
    /* Is called after each full pass of the scrubber, for the failpoint kv/rest. It may be NULL. */
    void (*after_scrub)(void *user);
    /* Checks the next part of the state that lies outside the arenas, in a read window. It may be
     * NULL. */
    int (*scrub)(void *user);
};

/* Creates a store on LMDB with the KV_DETECT_* bits @detect. Its file is opened by attach(). */
int kv_store_lmdb(unsigned detect, struct kv_store **out);

#endif
