/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_SNAPSHOT_H
#define KV_SNAPSHOT_H

#include "table.h"

/* The table as bytes (snapshot.c). RGUARD_ECHECKSUM: its memory is not what its commands were. */

#define KV_SNAPSHOT_MAGIC 0x31504e53564b4752ULL /* "RGKVSNP1" */

struct kv_snapshot
{
    struct kv_table *table;
    struct kv_root root;  /* when it was begun */
    unsigned char *bytes; /* room for all; those from head to tail have not been read */
    size_t head, tail;
    size_t size, made;    /* bytes in all, and so far */
    uint64_t digest;      /* of those */
    uint32_t cursor;      /* the next bucket */
    unsigned char *saved; /* a bit for each bucket */
};

/* In one piece, from malloc(). */
int kv_snapshot_take(struct kv_table *t, void **data, size_t *len);

/* In slices, s->size bytes, while the table goes on changing. */
int kv_snapshot_freeze(struct kv_snapshot *s, struct kv_table *t);
int kv_snapshot_read(struct kv_snapshot *s, void *buf, size_t len);
void kv_snapshot_thaw(struct kv_snapshot *s);

/* Everything that can be known before the present state is thrown away. */
int kv_snapshot_check(const void *data, size_t len, uint64_t *keys);

/* The pair at *@at, which starts as KV_SNAPSHOT_HEADER and is moved on; RGUARD_EPROTO when it does not fit. */
#define KV_SNAPSHOT_HEADER 32u
int kv_snapshot_next(const unsigned char *p, size_t len, size_t *at, struct kv_slice *key,
                     struct kv_slice *value);

#endif
