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

#define KV_SNAPSHOT_HEADER 32u

/* A snapshot in a stream, or else in memory. No bytes: the empty state. */
struct kv_source
{
    struct rguard_stream *stream;
    const unsigned char *bytes;
    uint64_t left;
};

struct kv_sink
{
    void *user;
    int (*begin)(void *user, uint64_t keys);
    int (*pair)(void *user, struct kv_slice key, struct kv_slice value);
};

/* @to NULL: it is only checked. RGUARD_EPROTO; RGUARD_ECHECKSUM, behind the last pair. */
int kv_snapshot_parse(struct kv_source from, const struct kv_sink *to);

#endif
