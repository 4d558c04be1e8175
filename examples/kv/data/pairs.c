/* SPDX-License-Identifier: Apache-2.0 */

/* The digest and the snapshot format of all stores. The digest is the sum of kv_pair_digest() over
 * all pairs. A snapshot looks like this:
 *
 *     0   u64 magic
 *     8   u64 keys
 *     16  u64 bytes     of the whole snapshot
 *     24  u64 digest
 *     32  keys x { u32 key length, u32 value length, [i64 deadline], key, value }
 *     ..  zeros up to a multiple of 8
 *
 * A release that knows no deadlines takes KV_HAS_DEADLINE for a key that is too long, and refuses
 * the snapshot.
 *
 * raftguard checksums a snapshot when it stores or sends it. The digest here proves something else:
 * that memory held what was applied when the snapshot was taken. */

#include "pairs.h"

#include <errno.h>
#include <raftguard/raftlog.h>
#include <raftguard/testing.h>
#include <stdlib.h>
#include <string.h>

#define MAGIC 0x31504e53564b4752ULL /* "RGKVSNP1" */

void kv_count(struct kv_engine_stats *stats, const struct kv_pair *p, int sign)
{
    const uint64_t times = (uint64_t)sign; /* -1 subtracts, modulo 2^64. */
    stats->keys += times;
    stats->bytes += times * (p->key.len + p->value.len);
    stats->pages += times * KV_PAGES(p->value.len);
    stats->expiring += times * (p->deadline != 0);
}

/* ---- digest ---------------------------------------------------------------------------------- */

static uint64_t mix(uint64_t h)
{
    h = (h ^ (h >> 32)) * 0xd6e8feb86659fd93ULL;
    h = (h ^ (h >> 32)) * 0xd6e8feb86659fd93ULL;
    return h ^ (h >> 32);
}

/* Mixes @data into @h. Each step is a bijection of h for given data, so two inputs that differ in
 * only one word never collide. */
static uint64_t hash(uint64_t h, const void *data, size_t len)
{
    const unsigned char *p = data;
    h = mix(h ^ (len * 0x9e3779b97f4a7c15ULL));
    for (; len >= sizeof h; p += sizeof h, len -= sizeof h) {
        uint64_t word;
        memcpy(&word, p, sizeof word);
        h = mix(h ^ word);
    }
    uint64_t tail = 0;
    if (len > 0) {
        memcpy(&tail, p, len);
        h = mix(h ^ tail);
    }
    return h;
}

uint64_t kv_hash(struct kv_slice key)
{
    return hash(1, key.data, key.len);
}

uint64_t kv_pair_digest(const struct kv_pair *p)
{
    const uint64_t h = hash(kv_hash(p->key), p->value.data, p->value.len);
    return p->deadline != 0 ? hash(h, &p->deadline, sizeof p->deadline) : h;
}

/* ---- snapshots ------------------------------------------------------------------------------- */

struct kv_snapshot_head kv_snapshot_head(const struct kv_engine_stats *stats, uint64_t digest)
{
    const uint64_t bytes = sizeof(struct kv_snapshot_head) + stats->bytes +
                           stats->keys * KV_PAIR_BYTES + stats->expiring * sizeof(int64_t);
    return (struct kv_snapshot_head){MAGIC, stats->keys, (bytes + 7) / 8 * 8, digest};
}

size_t kv_pair_head(const struct kv_pair *p, struct kv_pair_head *head)
{
    *head = (struct kv_pair_head){(uint32_t)p->key.len | (p->deadline != 0 ? KV_HAS_DEADLINE : 0),
                                  (uint32_t)p->value.len, p->deadline};
    return p->deadline != 0 ? sizeof *head : KV_PAIR_BYTES;
}

static int take(struct kv_source *from, void *buf, size_t len)
{
    if (len > from->left) {
        return RGUARD_EPROTO;
    }
    from->left -= len;
    if (from->stream != NULL) {
        return rguard_stream_read(from->stream, buf, len);
    }
    memcpy(buf, from->bytes, len);
    from->bytes += len;
    return 0;
}

static int parse_pair(struct kv_source *from, const struct kv_sink *to, char *room,
                      uint64_t *digest)
{
    struct kv_pair_head head = {0};
    int rc = take(from, &head, KV_PAIR_BYTES);
    if (rc == 0 && (head.key_len & KV_HAS_DEADLINE) != 0) {
        head.key_len -= KV_HAS_DEADLINE;
        rc = take(from, &head.deadline, sizeof head.deadline);
    }
    if (rc != 0 || head.key_len > KV_MAX_KEY || head.value_len > KV_MAX_VALUE) {
        return rc != 0 ? rc : RGUARD_EPROTO;
    }
    rc = take(from, room, head.key_len + head.value_len);
    if (rc != 0) {
        return rc;
    }
    const struct kv_pair p = {
        {room, head.key_len}, {room + head.key_len, head.value_len}, head.deadline};
    *digest += kv_pair_digest(&p);
    return to != NULL ? to->pair(to->user, &p) : 0;
}

/* Works like kv_snapshot_parse(), and also sets *@sum to the digest of the pairs that it has
 * read. */
static int parse(struct kv_source from, const struct kv_sink *to, uint64_t *sum)
{
    const uint64_t len = from.left, longest = KV_MAX_KEY + KV_MAX_VALUE;
    struct kv_snapshot_head head = {.magic = MAGIC};
    uint64_t digest = 0;
    int rc = len > 0 ? take(&from, &head, sizeof head) : 0;
    if (rc != 0 || head.magic != MAGIC || head.keys > KV_MAX_KEYS || head.bytes != len) {
        return rc != 0 ? rc : RGUARD_EPROTO;
    }
    char *room = malloc(len < longest ? len + 1 : longest);
    if (room == NULL) {
        return -ENOMEM;
    }
    rc = to != NULL && to->begin != NULL ? to->begin(to->user, head.keys) : 0;
    for (uint64_t i = 0; i < head.keys && rc == 0; i++) {
        rc = parse_pair(&from, to, room, &digest);
    }
    free(room);
    if (rc != 0 || from.left > 7) {
        return rc != 0 ? rc : RGUARD_EPROTO;
    }
    *sum = digest;
    return digest == head.digest || RGUARD_TEST_OFF("snapshot_crc") ? 0 : RGUARD_ECHECKSUM;
}

int kv_snapshot_parse(struct kv_source from, const struct kv_sink *to)
{
    uint64_t digest;
    return parse(from, to, &digest);
}

int kv_snapshot_digest(void *user, const struct rguard_load *what, uint64_t *digest)
{
    (void)user;
    return parse((struct kv_source){.stream = what->stream, .left = what->bytes}, NULL, digest);
}
