/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_SNAPSHOT_H
#define KV_SNAPSHOT_H

#include "table.h"

/* Snapshots of the hash table. RGUARD_ECHECKSUM means that its memory no longer holds what the
 * commands wrote. */

/* A snapshot while it is being written. */
struct kv_snapshot
{
    struct kv_table *table;
    struct kv_root root;  /* This is a copy of the root from when the snapshot began. */
    unsigned char *bytes; /* This buffer is as large as the whole snapshot. */
    size_t head, tail;    /* The bytes from head to tail are saved, but have not been read. */
    size_t size, made;    /* The snapshot will have size bytes, and has made bytes so far. */
    uint32_t cursor;      /* This bucket is saved next. */
    unsigned char *saved; /* This has a bit for each bucket that is already saved. */
    /* This is the digest of the pairs that are saved so far, except the last n_recent. Those point
     * into bytes. */
    uint64_t digest;
    struct kv_pair recent[KV_BATCH];
    size_t n_recent;
};

/* Writes a whole snapshot into one buffer from malloc(), which the caller frees. */
int kv_snapshot_take(struct kv_table *t, void **data, size_t *len);

/* Begins a snapshot of s->size bytes that is read in slices, while the table goes on changing. */
int kv_snapshot_freeze(struct kv_snapshot *s, struct kv_table *t);

/* Copies the next @len bytes of the snapshot to @buf. */
int kv_snapshot_read(struct kv_snapshot *s, void *buf, size_t len);

/* Ends the snapshot, whether or not all of it was read, and frees its buffers. */
void kv_snapshot_thaw(struct kv_snapshot *s);

#endif
