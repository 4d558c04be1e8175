/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_WRITE_BUFFER_H
#define KV_WRITE_BUFFER_H

#include "store.h"

/* The write buffer of an atomic transaction. Its commands read and change the buffer, and the store
 * changes only in kv_wbuf_commit(). Nothing here calls malloc, so all of it may run in a window. */

/* No further command of a transaction begins after this many bytes of work. What a window frees is
 * not used again before it closes, so without a limit one entry could fill every replica's
 * arenas. */
#define KV_MAX_WORK (64u << 20)

/* A transaction cannot name more distinct keys than this: all but 65,793 keys have three bytes or
 * more, and each has four more for its length. */
#define KV_WBUF_KEYS (KV_MAX_TRANSACTION / 6)
/* The values of a transaction cannot need more bytes than this. A value's buffer is at most twice
 * the work that filled it, and only the last command can go beyond KV_MAX_WORK. */
#define KV_WBUF_BYTES (2 * KV_MAX_WORK + 4 * KV_MAX_TRANSACTION)

/* A key that the transaction has named, as the transaction sees it. */
struct kv_wbuf_key
{
    struct kv_pair pair;
    struct kv_node *node; /* The store needs this to check a value that is still its own. */
    uint32_t room; /* This is the size of the value's buffer in bytes[], or 0 while it has none. */
    uint32_t children[2]; /* These are indexes into keys[], or 0 for no child. */
    bool exists, changed; /* changed is true if the commit has to write or remove the key. */
};

struct kv_wbuf
{
    const struct kv_store *store;
    struct kv_engine_stats stats; /* The store would have these totals after a commit. */
    /* This counts the bytes of values that were fetched from the store, written or moved. */
    uint64_t work;
    bool cleared; /* The transaction has removed all keys of the store. */
    uint32_t n_keys;
    size_t n_bytes;
    struct kv_wbuf_key keys[KV_WBUF_KEYS];
    char bytes[KV_WBUF_BYTES];
};

/* Empties the buffer for a new transaction on @store. */
void kv_wbuf_begin(struct kv_wbuf *s, const struct kv_store *store);

/* These five act like their namesakes in struct kv_store, but change only the buffer. The bytes of
 * @key must outlive the transaction. */
int kv_wbuf_find(struct kv_wbuf *s, struct kv_slice key, struct kv_lookup *at);
int kv_wbuf_copy(const struct kv_wbuf *s, const struct kv_lookup *at, void *to);
void kv_wbuf_put(struct kv_wbuf *s, const struct kv_lookup *at, const struct kv_pair *p);
void kv_wbuf_remove(struct kv_wbuf *s, const struct kv_lookup *at);
void kv_wbuf_clear(struct kv_wbuf *s);

/* Sets *@out to a buffer of at least @len bytes (@len > 0) that begins with the checked value at
 * @at. A caller that changes the buffer passes it to kv_wbuf_put(), which then copies nothing. */
int kv_wbuf_value(struct kv_wbuf *s, const struct kv_lookup *at, size_t len, char **out);

/* Writes each changed key to the store once. The first @guarded values are copied next to a guard
 * page. */
int kv_wbuf_commit(const struct kv_wbuf *s, unsigned guarded);

/* Gives the memory of a large transaction back to the system, whether it was committed or not. */
void kv_wbuf_end(struct kv_wbuf *s);

#endif
