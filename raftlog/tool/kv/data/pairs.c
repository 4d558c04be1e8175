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
 * raftguard checksums a snapshot when it stores or sends it. The digest here proves something else:
 * that memory held what was applied when the snapshot was taken. */

#include "pairs.h"

#include "guard/support/testing.h"

#include <errno.h>
#include <raftguard/raftlog.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#define MAGIC 0x31504e53564b4752ULL /* "RGKVSNP1" */
/* The parser reads this many bytes of a stream at a time, which fit the processor's cache. */
#define READ_BYTES (64u << 10)

void kv_count(struct kv_engine_stats *stats, const struct kv_pair *p, int sign)
{
    const uint64_t times = (uint64_t)sign; /* -1 subtracts, modulo 2^64. */
    stats->keys += times;
    stats->bytes += times * (p->key.len + p->value.len);
    stats->pages += times * KV_PAGES(p->value.len);
    stats->expiring += times * (p->deadline != 0);
}

/* ---- digest ---------------------------------------------------------------------------------- */

/* The hash takes a string's length and then its words, and mixes each into its state h:
 *
 *     h = fold(fold(fold(h ^ word) * ODD) * ODD)
 *
 * That is a bijection of h, so two inputs that differ in only one word never collide. fold() is
 * linear and its own inverse. So the functions below keep y = fold(h) instead, which shortens the
 * chain of instructions that wait for each other. */

#define ODD    0xd6e8feb86659fd93ULL
#define GOLDEN 0x9e3779b97f4a7c15ULL
#define LANES  4 /* This many independent hashes keep a processor busy. */

static inline uint64_t fold(uint64_t x)
{
    return x ^ x >> 32;
}

static inline uint64_t mix(uint64_t y, uint64_t word)
{
    return fold((y ^ fold(word)) * ODD) * ODD;
}

static inline uint64_t word_at(struct kv_slice s, size_t at)
{
    uint64_t word;
    memcpy(&word, (const char *)s.data + at, sizeof word);
    return word;
}

/* Mixes the bytes of @s from offset @at on into @y. */
static inline uint64_t mix_from(uint64_t y, struct kv_slice s, size_t at)
{
    uint64_t tail = 0;
    for (; s.len - at >= sizeof y; at += sizeof y) {
        y = mix(y, word_at(s, at));
    }
    if (at == s.len) {
        return y;
    }
    memcpy(&tail, (const char *)s.data + at, s.len - at);
    return mix(y, tail);
}

static uint64_t hash(uint64_t y, struct kv_slice s)
{
    return mix_from(mix(y, s.len * GOLDEN), s, 0);
}

/* Works like hash() on LANES strings at once. */
static void hash_lanes(uint64_t y[LANES], const struct kv_slice s[LANES])
{
    const size_t shortest = MIN(MIN(s[0].len, s[1].len), MIN(s[2].len, s[3].len));
    uint64_t a = mix(y[0], s[0].len * GOLDEN), b = mix(y[1], s[1].len * GOLDEN);
    uint64_t c = mix(y[2], s[2].len * GOLDEN), d = mix(y[3], s[3].len * GOLDEN);
    size_t at = 0;
    for (; shortest - at >= sizeof a; at += sizeof a) {
        a = mix(a, word_at(s[0], at));
        b = mix(b, word_at(s[1], at));
        c = mix(c, word_at(s[2], at));
        d = mix(d, word_at(s[3], at));
    }
    y[0] = mix_from(a, s[0], at);
    y[1] = mix_from(b, s[1], at);
    y[2] = mix_from(c, s[2], at);
    y[3] = mix_from(d, s[3], at);
}

/* Returns the digest of @p, whose key and value have been mixed into @y. */
static uint64_t with_deadline(uint64_t y, const struct kv_pair *p)
{
    return fold(p->deadline != 0 ? hash(y, (struct kv_slice){&p->deadline, sizeof p->deadline})
                                 : y);
}

uint64_t kv_hash(struct kv_slice key)
{
    return fold(hash(1, key));
}

uint64_t kv_pair_digest(const struct kv_pair *p)
{
    return with_deadline(hash(hash(1, p->key), p->value), p);
}

uint64_t kv_pairs_digest(const struct kv_pair *p, size_t n)
{
    uint64_t sum = 0;
    for (; n >= LANES; p += LANES, n -= LANES) {
        uint64_t y[LANES] = {1, 1, 1, 1};
        hash_lanes(y, (struct kv_slice[]){p[0].key, p[1].key, p[2].key, p[3].key});
        hash_lanes(y, (struct kv_slice[]){p[0].value, p[1].value, p[2].value, p[3].value});
        for (size_t i = 0; i < LANES; i++) {
            sum += with_deadline(y[i], &p[i]);
        }
    }
    for (size_t i = 0; i < n; i++) {
        sum += kv_pair_digest(&p[i]);
    }
    return sum;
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

struct parser
{
    struct kv_source from;
    const struct kv_sink *to;
    unsigned char *buffer; /* A stream is read into this buffer, and from.bytes points into it. */
    size_t ready;          /* This many bytes at from.bytes can be parsed without a read. */
    /* These pairs have been parsed, but not passed on. They point into the bytes. */
    struct kv_pair batch[KV_BATCH];
    size_t n;
    uint64_t digest; /* This is the digest of the pairs that have been passed on. */
};

static int pass_on(struct parser *p)
{
    const size_t n = p->n;
    p->n = 0;
    p->digest += kv_pairs_digest(p->batch, n);
    return p->to != NULL && n > 0 ? p->to->pairs(p->to->user, p->batch, n) : 0;
}

/* Reads on until @len bytes are ready. That overwrites the batch, so it is passed on first. */
static int refill(struct parser *p, size_t len)
{
    int rc = len <= p->from.left ? pass_on(p) : RGUARD_EPROTO;
    if (rc != 0) {
        return rc;
    }
    const size_t had = p->ready;
    p->from.bytes = memmove(p->buffer, p->from.bytes, had);
    p->ready = MIN(MAX(len, READ_BYTES), p->from.left);
    return rguard_stream_read(p->from.stream, p->buffer + had, p->ready - had);
}

/* Sets *@out to the next @len bytes, which are valid until the next refill(). */
static inline int take(struct parser *p, size_t len, const unsigned char **out)
{
    int rc = len <= p->ready ? 0 : refill(p, len);
    if (rc == 0) {
        *out = p->from.bytes;
        p->from.bytes += len;
        p->from.left -= len;
        p->ready -= len;
    }
    return rc;
}

static inline int take_copy(struct parser *p, void *to, size_t len)
{
    const unsigned char *bytes;
    int rc = take(p, len, &bytes);
    if (rc == 0) {
        memcpy(to, bytes, len);
    }
    return rc;
}

static int parse_pair(struct parser *p)
{
    struct kv_pair_head head = {0};
    const unsigned char *key;
    int rc = take_copy(p, &head, KV_PAIR_BYTES);
    if (rc == 0 && (head.key_len & KV_HAS_DEADLINE) != 0) {
        head.key_len -= KV_HAS_DEADLINE;
        rc = take_copy(p, &head.deadline, sizeof head.deadline);
    }
    if (rc != 0 || head.key_len > KV_MAX_KEY || head.value_len > KV_MAX_VALUE) {
        return rc != 0 ? rc : RGUARD_EPROTO;
    }
    rc = take(p, head.key_len + head.value_len, &key);
    if (rc != 0) {
        return rc;
    }
    p->batch[p->n++] =
        (struct kv_pair){{key, head.key_len}, {key + head.key_len, head.value_len}, head.deadline};
    return p->n == KV_BATCH ? pass_on(p) : 0;
}

static int parse_all(struct parser *p)
{
    const uint64_t len = p->from.left;
    struct kv_snapshot_head head = {.magic = MAGIC};
    int rc = len > 0 ? take_copy(p, &head, sizeof head) : 0;
    if (rc != 0 || head.magic != MAGIC || head.bytes != len ||
        head.keys > MIN(KV_MAX_KEYS, len / KV_PAIR_BYTES)) {
        return rc != 0 ? rc : RGUARD_EPROTO;
    }
    rc = p->to != NULL && p->to->begin != NULL ? p->to->begin(p->to->user, head.keys) : 0;
    for (uint64_t i = 0; i < head.keys && rc == 0; i++) {
        rc = parse_pair(p);
    }
    if (rc != 0 || (rc = pass_on(p)) != 0 || p->from.left > 7) {
        return rc != 0 ? rc : RGUARD_EPROTO;
    }
    return p->digest == head.digest || RGUARD_TEST_OFF("snapshot_crc") ? 0 : RGUARD_ECHECKSUM;
}

/* Works like kv_snapshot_parse(), and also sets *@sum to the digest of the pairs that it has
 * read. */
static int parse(struct kv_source from, const struct kv_sink *to, uint64_t *sum)
{
    struct parser p = {.from = from, .to = to, .ready = from.stream != NULL ? 0 : from.left};
    if (from.stream != NULL) {
        p.from.bytes = p.buffer = malloc(MIN(from.left + 1, KV_MAX_KEY + KV_MAX_VALUE));
        if (p.buffer == NULL) {
            return -ENOMEM;
        }
    }
    int rc = parse_all(&p);
    free(p.buffer);
    *sum = p.digest;
    return rc;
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
