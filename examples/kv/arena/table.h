/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_TABLE_H
#define KV_TABLE_H

#include "engine.h"

/* The engine's hash table (table.c), for engine.c and snapshot.c. What meets damage ends the window that is
 * running; where there is none it returns RGUARD_ECHECKSUM. */

#define KV_LARGE (16u << 10) /* from here on whole pages are at most half as much again */

/* An address, and in the 16 bits above it a sum of the others: a link changes when its chain does, and not with
 * the node that it lies in. */
typedef uint64_t kv_link;

struct kv_node
{
    kv_link next;
    uint32_t sum; /* of the rest, but for a value that lies in the node */
    uint32_t value_sum;
    unsigned value_len : 20, key_len : 10;
    unsigned expires : 1;
    unsigned guarded : 1; /* the value has a guarded slot */
    /* The value, or the address of that slot under the upper bits of its length; the key; the
     * deadline, if it expires. */
    unsigned char bytes[];
};

struct kv_root
{
    uint64_t keys, bytes, pages, digest;
    uint32_t buckets;
    uint32_t samples; /* small values that lie apart */
    uint32_t expiring;
    uint32_t sum; /* of all before it */
};

struct kv_table
{
    rguard_arena *nodes, *values;
    uint32_t segment;     /* buckets in one, a power of two */
    uint32_t samples;     /* that an empty table may have */
    bool unguarded;       /* it has none at all */
    struct kv_root *root; /* in the arena, */
    kv_link *directory;   /* and so is this */
    /* NULL, or told of a bucket before its chain changes. */
    int (*changing)(void *user, uint32_t bucket);
    void *user;
};

typedef int (*kv_visit)(const struct kv_node *n, void *user); /* not 0: the walk ends with it */

/* An empty table in empty arenas, with buckets for @keys. */
int kv_table_init(struct kv_table *t, uint64_t keys);

/* Of the root; comes before all that follows. */
int kv_table_check(const struct kv_table *t);
struct kv_engine_stats kv_table_stats(const struct kv_table *t);

int kv_table_find(const struct kv_table *t, struct kv_slice key, struct kv_lookup *at);
int kv_table_walk(const struct kv_table *t, kv_visit visit, void *user);
int kv_table_walk_bucket(const struct kv_table *t, uint32_t bucket, kv_visit visit, void *user);
int kv_table_scan(const struct kv_table *t, uint64_t *cursor, kv_scan_cb visit, void *user);
void kv_table_prefetch(const struct kv_table *t,
                       uint32_t bucket); /* for who goes on to the next ones */

/* Is a value of @len bytes at @at one that keeps its guard page? */
bool kv_table_keeps_guarded(const struct kv_table *t, const struct kv_lookup *at, size_t len);

/* @slot holds a copy of the value in t->values, and is the table's from now on; it may be NULL below
 * KV_LARGE. @at is void afterwards, as after a removal. */
int kv_table_put(struct kv_table *t, struct kv_lookup *at, const struct kv_pair *p,
                 unsigned char *slot);
int kv_table_remove(struct kv_table *t, const struct kv_lookup *at);
int kv_table_clear(struct kv_table *t);

struct kv_pair kv_node_pair(const struct kv_node *n);

#endif
