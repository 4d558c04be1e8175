/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_TABLE_H
#define KV_TABLE_H

#include "engine.h"

/* The engine's hash table (table.c), for engine.c and snapshot.c. What meets damage ends the window that is
 * running; where there is none it returns RGUARD_ECHECKSUM. */

/* An address, and in the 16 bits above it a sum of the others: a link changes when its chain does, and not with
 * the node that it lies in. */
typedef uint64_t kv_link;

struct kv_node
{
    kv_link next;
    uint32_t sum; /* of the rest, but for a value that lies in the node */
    uint32_t value_sum;
    unsigned value_len : 21, key_len : 10;
    unsigned apart : 1;    /* the value has a guarded slot */
    unsigned char bytes[]; /* the value, or the address of that slot; then the key */
};

struct kv_root
{
    uint64_t keys, bytes, pages, digest;
    uint32_t buckets;
    uint32_t samples; /* small values that lie apart */
    uint32_t sum;     /* of all before it */
};

/* Where a key is, or would be. */
struct kv_place
{
    uint32_t bucket;
    kv_link *link;
    struct kv_node *node; /* what that leads to; NULL: there is no such key */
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
int kv_table_lay_out(struct kv_table *t, uint64_t keys);

/* Of the root; comes before all that follows. */
int kv_table_check(const struct kv_table *t);

int kv_table_find(const struct kv_table *t, struct kv_slice key, struct kv_place *at);
int kv_table_walk(const struct kv_table *t, kv_visit visit, void *user);
int kv_table_walk_bucket(const struct kv_table *t, uint32_t bucket, kv_visit visit, void *user);
void kv_table_look_ahead(const struct kv_table *t,
                         uint32_t bucket); /* for who goes on to the next ones */

/* Is a value of @len bytes at @at one that keeps its guard page? */
bool kv_table_keeps_apart(const struct kv_table *t, const struct kv_place *at, size_t len);

/* Makes @value what GET of @key returns. @slot holds a copy in t->values, and is the table's from now on; it may be
 * NULL unless the value is kept apart. @at is void afterwards, as after a removal. */
int kv_table_put(struct kv_table *t, struct kv_place *at, struct kv_slice key,
                 struct kv_slice value, unsigned char *slot);
int kv_table_remove(struct kv_table *t, const struct kv_place *at);
int kv_table_clear(struct kv_table *t);

struct kv_slice kv_node_key(const struct kv_node *n);
struct kv_slice kv_node_value(const struct kv_node *n);

uint64_t kv_share(struct kv_slice key, struct kv_slice value); /* of a pair in the digest */
uint64_t kv_pages(size_t value_len);

#endif
