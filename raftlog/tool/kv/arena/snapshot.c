/* SPDX-License-Identifier: Apache-2.0 */

/* Snapshots of the table; data/pairs.c has the format.
 *
 * Pairs may come in any order. So a frozen table needs no copy: a cursor saves bucket after bucket
 * as the bytes are asked for, and a bucket that is about to change before its turn is saved
 * then. If FLUSHALL detaches the table meanwhile, the cursor goes on in the detached one. */

#include "snapshot.h"

#include <errno.h>
#include <raftguard/failpoint.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

/* A slice is made in pieces of this many bytes, so that the buffer stays in the processor's cache. */
#define PIECE_BYTES (64u << 10)

/* ---- writing --------------------------------------------------------------------------------- */

static inline struct kv_slice append(struct kv_snapshot *s, struct kv_slice piece)
{
    struct kv_slice copy = {memcpy(s->bytes + s->tail, piece.data, piece.len), piece.len};
    s->tail += piece.len;
    s->made += piece.len;
    return copy;
}

/* Starts a snapshot. Apply saves buckets too and must not allocate, so the buffer has the full size
 * at once. The part that is never written takes no memory. */
static int begin(struct kv_snapshot *s, struct kv_table *t)
{
    int rc = kv_table_check(t);
    if (rc != 0) {
        return rc;
    }
    const struct kv_engine_stats stats = kv_table_stats(t);
    const struct kv_snapshot_head header = kv_snapshot_head(&stats, t->root->digest);
    const size_t size = header.bytes;
    *s = (struct kv_snapshot){.table = t, .root = *t->root, .size = size, .bytes = malloc(size)};
    if (s->bytes == NULL) {
        return -ENOMEM;
    }
    append(s, (struct kv_slice){&header, sizeof header});
    return 0;
}

static void digest_recent(struct kv_snapshot *s)
{
    s->digest += kv_pairs_digest(s->recent, s->n_recent);
    s->n_recent = 0;
}

static int save_pair(const struct kv_node *n, void *user)
{
    struct kv_snapshot *s = user;
    const struct kv_pair p = kv_node_pair(n);
    struct kv_pair_head head;
    const size_t head_len = kv_pair_head(&p, &head);
    if (head_len + p.key.len + p.value.len > s->size - s->made) {
        (void)rguard_window_raise(RGUARD_V_VALUE);
        return RGUARD_ECHECKSUM;
    }
    append(s, (struct kv_slice){&head, KV_PAIR_BYTES});
    if (head_len > KV_PAIR_BYTES) {
        append(s, (struct kv_slice){&head.deadline, sizeof head.deadline});
    }
    const struct kv_slice key = append(s, p.key), value = append(s, p.value);
    s->recent[s->n_recent++] = (struct kv_pair){key, value, p.deadline};
    if (s->n_recent == KV_BATCH) {
        digest_recent(s);
    }
    return rguard_expect(value.data, value.len, n->value_sum);
}

/* Checks the digest and the size after the last pair, and pads the snapshot. */
static int finish(struct kv_snapshot *s)
{
    static const char zeros[7];
    digest_recent(s);
    if (s->digest != s->root.digest || s->size - s->made > sizeof zeros) {
        return RGUARD_ECHECKSUM;
    }
    append(s, (struct kv_slice){zeros, s->size - s->made});
    return 0;
}

/* Runs the failpoint kv/snapshot on @bytes, and returns how many of them are left. */
static size_t inject_damage(void *bytes, size_t len)
{
    (void)RGUARD_FP_CUT("kv/snapshot", "a snapshot or a slice of it, before it is handed over", 0,
                        bytes, &len);
    return len;
}

int kv_snapshot_take(struct kv_table *t, void **data, size_t *len)
{
    struct kv_snapshot s;
    int rc = begin(&s, t);
    if (rc != 0) {
        return rc;
    }
    if (kv_table_walk(t, save_pair, &s) != 0 || finish(&s) != 0) {
        free(s.bytes);
        return RGUARD_ECHECKSUM;
    }
    *data = s.bytes;
    *len = inject_damage(s.bytes, s.size);
    return 0;
}

/* ---- in slices ------------------------------------------------------------------------------- */

/* Marks @bucket of @t as saved, and returns whether it still had to be. A bucket that was added
 * since the freeze does not: its keys come from one that was saved before the split. */
static bool claim(struct kv_snapshot *s, const struct kv_table *t, uint32_t bucket)
{
    const unsigned char bit = (unsigned char)(1u << bucket % 8);
    if (t->root == NULL || t->root->generation != s->root.generation || bucket >= s->root.buckets) {
        return false;
    }
    const bool was_saved = (s->saved[bucket / 8] & bit) != 0;
    s->saved[bucket / 8] |= bit;
    return !was_saved;
}

static int save_bucket(void *user, const struct kv_table *t, uint32_t bucket)
{
    return claim(user, t, bucket) ? kv_table_walk_bucket(t, bucket, save_pair, user) : 0;
}

int kv_snapshot_freeze(struct kv_snapshot *s, struct kv_table *t)
{
    int rc = begin(s, t);
    if (rc != 0) {
        return rc;
    }
    s->saved = calloc(s->root.buckets / 8 + 1, 1);
    if (s->saved == NULL) {
        kv_snapshot_thaw(s);
        return -ENOMEM;
    }
    t->changing = save_bucket;
    t->user = s;
    return 0;
}

/* Moves the cursor over as many buckets as hold @len bytes on average, and saves them. */
static int save_next(struct kv_snapshot *s, const struct kv_table *t, size_t len)
{
    uint32_t buckets[KV_WALK_BUCKETS];
    const size_t most = MIN(len * s->root.buckets / s->size + 1, KV_WALK_BUCKETS);
    size_t n = 0;
    for (; n < most && s->cursor < s->root.buckets; s->cursor++) {
        buckets[n] = s->cursor;
        n += claim(s, t, s->cursor);
    }
    return n > 0 ? kv_table_walk_buckets(t, buckets, n, save_pair, s) : 0;
}

/* Saves buckets until @len bytes are ready. The last bytes are held back until every bucket has
 * been seen and the digest is right. */
static int save_more(struct kv_snapshot *s, size_t len)
{
    struct kv_table t;
    int rc = kv_table_of_generation(s->table, s->root.generation, &t);
    while (rc == 0 && s->cursor < s->root.buckets &&
           (s->tail - s->head < len || s->made == s->size)) {
        rc = save_next(s, &t, len);
    }
    return rc == 0 && s->cursor == s->root.buckets ? finish(s) : rc;
}

static int read_piece(struct kv_snapshot *s, void *buf, size_t len)
{
    int rc = save_more(s, len);
    if (rc != 0 || s->tail - s->head < len) {
        return rc != 0 ? rc : -EINVAL;
    }
    memcpy(buf, s->bytes + s->head, len);
    s->head += len;
    if (s->tail - s->head <= s->head) {
        digest_recent(s);
        memmove(s->bytes, s->bytes + s->head, s->tail - s->head);
        s->tail -= s->head;
        s->head = 0;
    }
    return 0;
}

int kv_snapshot_read(struct kv_snapshot *s, void *buf, size_t len)
{
    for (size_t at = 0; at < len; at += PIECE_BYTES) {
        int rc = read_piece(s, (char *)buf + at, MIN(len - at, PIECE_BYTES));
        if (rc != 0) {
            return rc;
        }
    }
    const size_t whole = inject_damage(buf, len);
    memset((char *)buf + whole, 0, len - whole);
    return 0;
}

void kv_snapshot_thaw(struct kv_snapshot *s)
{
    if (s->table != NULL) {
        s->table->changing = NULL;
    }
    free(s->bytes);
    free(s->saved);
    *s = (struct kv_snapshot){.table = NULL};
}
