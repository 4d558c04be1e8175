/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_TABLE_H
#define KV_TABLE_H

#include "engine.h"

/* The arena engine's hash table, for engine.c and snapshot.c. A function that meets damage ends the
 * running window. Outside a window it returns RGUARD_ECHECKSUM. */

/* A value of this size or more always keeps its guarded slot, as whole pages then add at most
 * 50%. */
#define KV_LARGE (16u << 10)

/* A pointer with a checksum of its own in the upper 16 bits. The node's checksum does not cover it,
 * because a link changes with the chain and not with the node. */
typedef uint64_t kv_link;

/* One pair in a bucket's chain. */
struct kv_node
{
    kv_link next;
    /* This CRC32C covers the rest of the node, except next and a value that lies in the node. */
    uint32_t sum;
    uint32_t value_sum; /* This is the CRC32C of the value. */
    unsigned value_len : 20, key_len : 10;
    unsigned expires : 1;
    unsigned guarded : 1; /* The value lies in a guarded slot, and not in the node. */
    /* First comes the address of a guarded slot, with the high bits of the value's length on top.
     * Then come the key, and the deadline if the key expires. A value that has no slot comes last,
     * so that a store past its end meets the canary. */
    unsigned char bytes[];
};

/* The table's totals and digest. */
struct kv_root
{
    uint64_t keys, bytes, pages, digest;
    kv_link garbage;     /* This links to the last table that was detached and is not freed yet. */
    uint64_t generation; /* This many tables were detached before this one began. */
    uint32_t buckets;
    uint32_t samples; /* This many small values have a guarded slot. */
    uint32_t expiring;
    uint32_t sum; /* This is the CRC32C of the fields above. */
};

/* The table prefetches for this many keys that are about to be looked up. */
#define KV_EXPECTED 4u

struct kv_table
{
    rguard_arena *nodes, *values;
    uint32_t segment; /* A segment has this many buckets, a power of two. */
    /* This many small values may keep a guarded slot, and more as the table grows. */
    uint32_t samples;
    bool unguarded;       /* If true, no small value keeps one. */
    struct kv_root *root; /* The root lies in the arena of nodes. */
    kv_link *directory;   /* This array links to the segments, and lies in that arena too. */
    /* If set, this is called before a bucket's chain changes, so that a snapshot can save it. @t
     * may be a detached table. */
    int (*changing)(void *user, const struct kv_table *t, uint32_t bucket);
    void *user;
    /* These are the hashes of the last keys for kv_table_expect(), and how many it has had. */
    uint32_t expected[KV_EXPECTED], n_expected;
};

/* The callback of a walk. A result other than 0 ends the walk, which returns it. */
typedef int (*kv_visit)(const struct kv_node *n, void *user);

/* Makes an empty table in empty arenas, with enough buckets for @keys. */
int kv_table_init(struct kv_table *t, uint64_t keys);

/* Checks the root against its checksum. Call it before the functions below. */
int kv_table_check(const struct kv_table *t);

/* These act like their namesakes in struct kv_store. */
struct kv_engine_stats kv_table_stats(const struct kv_table *t);

int kv_table_find(const struct kv_table *t, struct kv_slice key, struct kv_lookup *at);

/* Visits every node. */
int kv_table_walk(const struct kv_table *t, kv_visit visit, void *user);

/* Visits the nodes of one bucket. */
int kv_table_walk_bucket(const struct kv_table *t, uint32_t bucket, kv_visit visit, void *user);

#define KV_WALK_BUCKETS 256u

/* Visits the nodes of @n buckets, at most KV_WALK_BUCKETS, in no particular order. It is much
 * faster than bucket by bucket, because it waits for many nodes at once to come from memory. */
int kv_table_walk_buckets(const struct kv_table *t, const uint32_t *buckets, size_t n,
                          kv_visit visit, void *user);

/* Works like kv_store.scan. */
int kv_table_scan(const struct kv_table *t, uint64_t *cursor, kv_scan_cb visit, void *user);

/* Prefetches what kv_table_find() will read for the keys of @n pairs, at most KV_BATCH. */
void kv_table_prefetch(const struct kv_table *t, const struct kv_pair *p, size_t n);
/* Prefetches the same for one @key, which is to be looked up after KV_EXPECTED further calls. */
void kv_table_expect(struct kv_table *t, struct kv_slice key);

/* Returns whether a value of @len bytes that is put at @at would keep its guarded slot. */
bool kv_table_keeps_guarded(const struct kv_table *t, const struct kv_lookup *at, size_t len);

/* Stores @p at @at. @slot holds a copy of the value in t->values, and now belongs to the table. It
 * may be NULL for a value below KV_LARGE. Of @at, only the node is valid afterwards. */
int kv_table_put(struct kv_table *t, struct kv_lookup *at, const struct kv_pair *p,
                 unsigned char *slot);

/* These two are the halves of kv_table_put(), for loading a snapshot outside a window. The first
 * stores @p in at->node. The second adds @n such nodes, at most KV_BATCH, to the digest. Between
 * the two, only kv_table_find() and kv_table_keeps_guarded() may be called. */
int kv_table_store(struct kv_table *t, struct kv_lookup *at, const struct kv_pair *p,
                   unsigned char *slot);
void kv_table_add_to_digest(struct kv_table *t, struct kv_node *const *nodes, size_t n);

/* Removes the pair at @at, which must exist. @at is invalid afterwards. */
int kv_table_remove(struct kv_table *t, const struct kv_lookup *at);

/* Removes all pairs, and shrinks the table to one segment. A large table is only detached, and
 * becomes garbage. */
int kv_table_clear(struct kv_table *t);

/* These act like their namesakes in struct kv_store. */
bool kv_table_has_garbage(const struct kv_table *t);
int kv_table_free_garbage(struct kv_table *t);

/* Sets *@out to the table of @generation, which is @t or a detached one. out->root is NULL if that
 * has been freed. */
int kv_table_of_generation(const struct kv_table *t, uint64_t generation, struct kv_table *out);

/* Returns the pair in @n, which points into the arenas. The value is not checked. */
struct kv_pair kv_node_pair(const struct kv_node *n);

#endif
