/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_SNAPSHOT_H
#define KV_SNAPSHOT_H

#include "table.h"

/* The table as bytes (snapshot.c). RGUARD_ECHECKSUM: its memory is not what its commands were. */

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

#endif
