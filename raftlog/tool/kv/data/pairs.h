/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_PAIRS_H
#define KV_PAIRS_H

#include "encoding.h"

/* What all stores have in common: a key-value pair, its part in the digest, and its bytes in a
 * snapshot. */

struct kv_pair
{
    struct kv_slice key, value;
    int64_t deadline; /* The key expires after this time, in ms since 1970. 0 means never. */
};

/* The totals over all pairs of a store. */
struct kv_engine_stats
{
    uint64_t keys, bytes; /* bytes is the length of all keys and values together. */
    /* The values would fill this many pages, which count against KV_NARROW_PAGES. */
    uint64_t pages;
    uint64_t expiring; /* This many keys have a deadline. */
};

#define KV_PAGES(len) (((len) + 4095) / 4096)

/* Adds pair @p to @stats if @sign is 1, or subtracts it if @sign is -1. */
void kv_count(struct kv_engine_stats *stats, const struct kv_pair *p, int sign);

/* Returns the hash of key, value and deadline. A store's digest is the sum of these over all
 * pairs. */
uint64_t kv_pair_digest(const struct kv_pair *p);

/* Returns the sum of kv_pair_digest() over @n pairs, several times as fast as one by one. */
uint64_t kv_pairs_digest(const struct kv_pair *p, size_t n);

/* Snapshots are written and read in batches of at most this many pairs. */
#define KV_BATCH 16

/* Returns the hash of @key, which is the same on every replica. */
uint64_t kv_hash(struct kv_slice key);

/* This bit in a stored key length says that the pair has a deadline. */
#define KV_HAS_DEADLINE 0x80000000u

/* The header of a snapshot. pairs.c describes the format. */
struct kv_snapshot_head
{
    uint64_t magic, keys, bytes, digest;
};

/* The header of one pair in a snapshot. The deadline is written only with KV_HAS_DEADLINE. */
struct kv_pair_head
{
    uint32_t key_len, value_len;
    int64_t deadline;
};

/* Returns the header for a snapshot of a store with these totals and this digest. */
struct kv_snapshot_head kv_snapshot_head(const struct kv_engine_stats *stats, uint64_t digest);

/* Fills @head for pair @p, and returns how many of its bytes go into the snapshot. */
size_t kv_pair_head(const struct kv_pair *p, struct kv_pair_head *head);

/* A snapshot to read: from stream if that is set, or else from bytes. left is the number of unread
 * bytes. A snapshot of 0 bytes is the empty state. */
struct kv_source
{
    struct rguard_stream *stream;
    const unsigned char *bytes;
    uint64_t left;
};

/* The callbacks that receive a snapshot's pairs. A result other than 0 ends the parse. */
struct kv_sink
{
    void *user;
    /* This is called before the first pair, with the number of pairs. It may be NULL. */
    int (*begin)(void *user, uint64_t keys);
    /* This takes the next @n pairs, at most KV_BATCH, which are valid during the call. */
    int (*pairs)(void *user, const struct kv_pair *p, size_t n);
};

/* Passes each pair of a snapshot to @to, or only checks the snapshot if @to is NULL. Returns
 * RGUARD_EPROTO if it is malformed. A wrong digest gives RGUARD_ECHECKSUM, but only after the last
 * pair has been passed on. */
int kv_snapshot_parse(struct kv_source from, const struct kv_sink *to);

struct rguard_load;

/* Computes the digest of a snapshot. This is rguard_engine.digest_snapshot for every store. */
int kv_snapshot_digest(void *user, const struct rguard_load *what, uint64_t *digest);

#endif
