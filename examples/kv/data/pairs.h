/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_PAIRS_H
#define KV_PAIRS_H

#include "encoding.h"

/* What all stores agree on: a pair, its share in the digest, and its bytes in a snapshot. */

struct kv_pair
{
    struct kv_slice key, value;
    int64_t deadline; /* in ms since 1970; 0: none */
};

struct kv_engine_stats
{
    uint64_t keys, bytes; /* bytes of keys and values */
    uint64_t pages;       /* of values, counts against KV_NARROW_PAGES */
    uint64_t expiring;    /* keys with a deadline */
};

#define KV_PAGES(len) (((len) + 4095) / 4096)

/* @sign: 1 for a pair that comes, -1 for one that goes. */
void kv_count(struct kv_engine_stats *stats, const struct kv_pair *p, int sign);
uint64_t kv_pair_digest(const struct kv_pair *p);
uint64_t kv_hash(struct kv_slice key);

#define KV_HAS_DEADLINE 0x80000000u /* in the length of a key */

struct kv_snapshot_head
{
    uint64_t magic, keys, bytes, digest;
};

struct kv_pair_head
{
    uint32_t key_len, value_len;
    int64_t deadline;
};

struct kv_snapshot_head kv_snapshot_head(const struct kv_engine_stats *stats, uint64_t digest);
/* Returns how many bytes of @head stand before the key. */
size_t kv_pair_head(const struct kv_pair *p, struct kv_pair_head *head);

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
    int (*begin)(void *user, uint64_t keys); /* may be NULL */
    int (*pair)(void *user, const struct kv_pair *p);
};

/* @to NULL: it is only checked. RGUARD_EPROTO; RGUARD_ECHECKSUM, behind the last pair. */
int kv_snapshot_parse(struct kv_source from, const struct kv_sink *to);

/* The digest_snapshot() of struct rguard_engine, for every store. */
struct rguard_load;
int kv_snapshot_digest(void *user, const struct rguard_load *what, uint64_t *digest);

#endif
