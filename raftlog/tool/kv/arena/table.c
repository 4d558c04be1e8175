/* SPDX-License-Identifier: Apache-2.0 */

/* The arena engine's hash table.
 *
 *     arena kv.nodes, packed slots                                  arena kv.values, guarded slots
 *     directory -> segment of buckets -> [node | key | value]
 *                                           v next
 *                                        [node | address | key] --> [slack ... value][guard page]
 *
 * A page for each value would be fifty times what a small one needs. So large values and a sample
 * of the others keep a guarded slot; the rest lie in their nodes, before a canary.
 *
 * The table grows by one bucket for each key, never all at once: the new bucket takes its keys from
 * one other. Nor is a large table freed at once. FLUSHALL moves its root and directory to a list of
 * garbage, and later entries free it from its last bucket down.
 *
 * Invariants:
 *  - root->digest is the sum over all keys of hash(key, value, deadline). A pair's hash is computed
 *    from the bytes *in the arena* when it is added and again when it is taken away: it describes
 *    what GET returns, not what the client sent, and a bit that flips in between leaves a
 *    difference for good.
 *  - Damaged memory is never trusted. Root and nodes carry a CRC32C, values have theirs in the
 *    node, and a link checks itself; all are made of the command's own bytes, before these are
 *    copied. Following a link checks the node that it leads to, so "there is no such key" is as
 *    reliable as a value.
 *
 * @source Litwin 1980, linear hashing. */

#include "table.h"

#include "guard/support/testing.h"

#include <raftguard/crc32c.h>
#include <raftguard/failpoint.h>
#include <string.h>
#include <sys/param.h>

#define SAMPLE_EVERY 1024u /* For so many keys, one more small value keeps its guarded slot. */
#define MAX_SEGMENTS 2048u
#define AHEAD        8u    /* About this many nodes are visited while a prefetch completes. */
#define LINE         64u   /* A cache line has this many bytes. */
#define LONG_NODE    2048u /* Beyond this many bytes of a node, the processor prefetches by itself. */
#define SCAN_BUCKETS 16384u /* One scan visits at most this many buckets, even if they are empty. */
#define LOW_BITS     20     /* This many bits of a value's length lie in kv_node.value_len. */

/* The effort of freeing garbage is counted as 1 for a bucket or a KiB of a value, and NODE_COST for
 * a node. One slice has SLICE_COST, which is about 2,000 small pairs or SLICE_BYTES. */
#define NODE_COST   8
#define SLICE_BYTES (16 << 20)
#define SLICE_COST  (SLICE_BYTES >> 10)

#define LINK_ADDRESS 0xffffffffffffULL
/* This ends a chain. It is not 0, so that zeroed memory is no valid link. */
#define LINK_END  (0x6b76ULL << 48)
#define NODE_HEAD offsetof(struct kv_node, bytes)
/* A node's checksum covers this many bytes of its head. */
#define SUMMED_HEAD (NODE_HEAD - offsetof(struct kv_node, value_sum))

/* A detached table. root.garbage links to the one before it, and root.buckets are left to free. */
struct garbage
{
    struct kv_root root;
    kv_link directory[];
};

static int free_garbage(struct kv_table *t, int64_t budget);

/* ---- nodes and their checksums --------------------------------------------------------------- */

static size_t before_key(const struct kv_node *n)
{
    return n->guarded ? sizeof(void *) : 0;
}

static size_t before_value(const struct kv_node *n)
{
    return before_key(n) + n->key_len + (n->expires ? sizeof(int64_t) : 0);
}

/* Returns how many bytes follow the head of @n. */
static size_t body_len(const struct kv_node *n)
{
    return before_value(n) + (n->guarded ? 0 : (size_t)n->value_len);
}

static uint64_t slot_word(const struct kv_node *n)
{
    uint64_t word = 0;
    if (n->guarded) {
        memcpy(&word, n->bytes, sizeof word);
    }
    return word;
}

static void *slot_of(const struct kv_node *n)
{
    return (void *)(uintptr_t)(slot_word(n) & LINK_ADDRESS);
}

static size_t value_len(const struct kv_node *n)
{
    return slot_word(n) >> 48 << LOW_BITS | n->value_len;
}

static struct kv_slice key_of(const struct kv_node *n)
{
    return (struct kv_slice){n->bytes + before_key(n), n->key_len};
}

struct kv_pair kv_node_pair(const struct kv_node *n)
{
    int64_t deadline = 0;
    if (n->expires) {
        memcpy(&deadline, n->bytes + before_key(n) + n->key_len, sizeof deadline);
    }
    return (struct kv_pair){
        key_of(n), {n->guarded ? slot_of(n) : n->bytes + before_value(n), value_len(n)}, deadline};
}

static bool is_sample(const struct kv_node *n)
{
    return n != NULL && n->guarded && value_len(n) < KV_LARGE;
}

static int damaged(void)
{
    if (RGUARD_TEST_OFF("expect")) {
        return 0;
    }
    (void)rguard_window_raise(RGUARD_V_VALUE);
    return RGUARD_ECHECKSUM;
}

static kv_link link_to(const void *p)
{
    uint64_t a = (uintptr_t)p;
    return (a | (a ^ a >> 16 ^ a >> 32) << 48) ^ LINK_END;
}

static void *target(kv_link link)
{
    return (void *)(uintptr_t)(link & LINK_ADDRESS);
}

/* Changes a link, and declares the write first so that a rewind can undo it. */
static void set_link(kv_link *link, kv_link to)
{
    if (*link != to) {
        (void)rguard_touch(link, sizeof *link);
        *link = to;
    }
}

/* Prefetches a small node with its canaries. A prefetch never faults, so @link may be anything. */
static inline __attribute__((always_inline)) void prefetch_node(kv_link link)
{
    if (link == LINK_END) {
        return; /* An address that is not mapped would cost a walk of the page tables each time. */
    }
    __builtin_prefetch(target(link - 16));
    __builtin_prefetch(target(link + 48));
    __builtin_prefetch(target(link + 112));
}

/* Prefetches the rest of a longer node, whose head should have arrived. */
static inline __attribute__((always_inline)) void prefetch_rest(kv_link link)
{
    const struct kv_node *n = target(link);
    const size_t len = n != NULL && link == link_to(n) ? MIN(body_len(n), LONG_NODE) : 0;
    for (size_t at = LINE; at < len; at += LINE) {
        __builtin_prefetch(target(link + 112 + at));
    }
}

/* Sets *@out to the node that @link leads to and checks it, or to NULL at the end of a chain. */
static int follow(kv_link link, struct kv_node **out)
{
    const struct kv_node *n = *out = target(link);
    if (link == LINK_END) {
        return 0;
    }
    prefetch_node(link);
    if (link != link_to(n)) {
        return damaged();
    }
    return rguard_expect(&n->value_sum, SUMMED_HEAD + before_value(n), n->sum);
}

static void sum_root(struct kv_root *r)
{
    r->sum = rguard_crc32c(0, r, offsetof(struct kv_root, sum));
}

int kv_table_check(const struct kv_table *t)
{
    return rguard_expect(t->root, offsetof(struct kv_root, sum), t->root->sum);
}

struct kv_engine_stats kv_table_stats(const struct kv_table *t)
{
    return (struct kv_engine_stats){t->root->keys, t->root->bytes, t->root->pages,
                                    t->root->expiring};
}

/* ---- buckets --------------------------------------------------------------------------------- */

static uint32_t max_segments(const struct kv_table *t)
{
    return t->segment < MAX_SEGMENTS ? t->segment : MAX_SEGMENTS;
}

static uint32_t top_bit(uint32_t n)
{
    return 0x80000000u >> __builtin_clz(n);
}

/* Returns the bucket for @hash. Buckets that have been split use one more bit of it. */
static uint32_t bucket_of(const struct kv_table *t, uint64_t hash)
{
    uint32_t top = top_bit(t->root->buckets);
    uint32_t bucket = (uint32_t)hash & (2 * top - 1);
    return bucket < t->root->buckets ? bucket : bucket - top;
}

static int head_of(const struct kv_table *t, uint32_t bucket, kv_link **out)
{
    kv_link segment = t->directory[bucket >> __builtin_ctz(t->segment)];
    *out = (kv_link *)target(segment) + (bucket & (t->segment - 1));
    return segment == link_to(target(segment)) ? 0 : damaged();
}

static int will_change(const struct kv_table *t, uint32_t bucket)
{
    return t->changing != NULL ? t->changing(t->user, t, bucket) : 0;
}

static int new_links(const struct kv_table *t, uint32_t n, kv_link **out)
{
    void *slot = NULL;
    int rc = rguard_alloc(t->nodes, n * sizeof **out, &slot);
    *out = slot;
    for (uint32_t i = 0; i < n && rc == 0; i++) {
        (*out)[i] = LINK_END;
    }
    return rc;
}

/* Allocates the segment for the buckets after the last one. */
static int add_segment(struct kv_table *t)
{
    kv_link *segment;
    int rc = new_links(t, t->segment, &segment);
    if (rc == 0) {
        set_link(&t->directory[t->root->buckets / t->segment], link_to(segment));
    }
    return rc;
}

static bool lacks_buckets(const struct kv_table *t, uint64_t keys)
{
    return t->root->buckets < keys && t->root->buckets < max_segments(t) * t->segment;
}

/* Adds one bucket, which takes its keys from one other. The caller has declared the root. */
static int split(struct kv_table *t)
{
    const uint32_t added = t->root->buckets, parent = added - top_bit(added);
    kv_link *ends[2]; /* These are the ends of the old chain and of the new one. */
    struct kv_node *n;
    int rc = added % t->segment == 0 ? add_segment(t) : 0;
    if (rc != 0 || (rc = will_change(t, parent)) != 0 || (rc = head_of(t, parent, &ends[0])) != 0 ||
        (rc = head_of(t, added, &ends[1])) != 0) {
        return rc;
    }
    if ((parent & (t->segment - 1)) + AHEAD < t->segment) {
        prefetch_node(ends[0][AHEAD]); /* That bucket is split soon. */
    }
    t->root->buckets++;
    for (rc = follow(*ends[0], &n); rc == 0 && n != NULL; rc = follow(n->next, &n)) {
        kv_link **end = &ends[bucket_of(t, kv_hash(key_of(n))) == added];
        set_link(*end, link_to(n));
        *end = &n->next;
    }
    set_link(ends[0], LINK_END);
    set_link(ends[1], LINK_END);
    return rc;
}

int kv_table_init(struct kv_table *t, uint64_t keys)
{
    void *root = NULL;
    int rc = rguard_alloc(t->nodes, sizeof *t->root, &root);
    if (rc != 0) {
        return rc;
    }
    t->root = root;
    *t->root = (struct kv_root){.garbage = LINK_END};
    rc = new_links(t, max_segments(t), &t->directory);
    while (rc == 0 && lacks_buckets(t, keys + 1)) {
        rc = add_segment(t);
        t->root->buckets += t->segment;
    }
    sum_root(t->root);
    return rc;
}

/* ---- reading --------------------------------------------------------------------------------- */

int kv_table_find(const struct kv_table *t, struct kv_slice key, struct kv_lookup *at)
{
    at->bucket = bucket_of(t, kv_hash(key));
    int rc = head_of(t, at->bucket, &at->link);
    while (rc == 0 && (rc = follow(*at->link, &at->node)) == 0 && at->node != NULL) {
        struct kv_slice has = key_of(at->node);
        if (has.len == key.len && (key.len == 0 || memcmp(has.data, key.data, key.len) == 0)) {
            break;
        }
        at->link = &at->node->next;
    }
    at->exists = rc == 0 && at->node != NULL;
    if (at->exists) {
        prefetch_rest(*at->link);
    }
    at->pair = at->exists ? kv_node_pair(at->node) : (struct kv_pair){.deadline = 0};
    at->pair.key = key;
    return rc;
}

void kv_table_prefetch(const struct kv_table *t, const struct kv_pair *p, size_t n)
{
    kv_link *heads[KV_BATCH];
    RGUARD_TEST_ASSERT(n <= KV_BATCH);
    for (size_t i = 0; i < n; i++) {
        if (head_of(t, bucket_of(t, kv_hash(p[i].key)), &heads[i]) != 0) {
            return;
        }
        __builtin_prefetch(heads[i]);
    }
    for (size_t i = 0; i < n; i++) {
        prefetch_node(*heads[i]);
    }
}

/* Returns the head of the chain for @hash, or NULL if the directory's link is damaged. */
static inline const kv_link *head_if_intact(const struct kv_table *t, uint32_t hash)
{
    const uint32_t bucket = bucket_of(t, hash);
    const kv_link segment = t->directory[bucket >> __builtin_ctz(t->segment)];
    return segment == link_to(target(segment))
               ? (const kv_link *)target(segment) + (bucket & (t->segment - 1))
               : NULL;
}

/* Each load needs the one before it. So each call fetches the bucket of its own key, the first node
 * for the key two calls ago, and the second node for the key four calls ago. */
void kv_table_expect(struct kv_table *t, struct kv_slice key)
{
    uint32_t *oldest = &t->expected[t->n_expected++ % KV_EXPECTED];
    const kv_link *head = head_if_intact(t, *oldest);
    const struct kv_node *first = head != NULL ? target(*head) : NULL;
    if (first != NULL && *head == link_to(first)) {
        prefetch_node(first->next);
        prefetch_rest(*head);
    }
    head = head_if_intact(t, t->expected[(t->n_expected + 1) % KV_EXPECTED]);
    if (head != NULL) {
        prefetch_node(*head);
    }
    *oldest = (uint32_t)kv_hash(key);
    __builtin_prefetch(head_if_intact(t, *oldest));
}

int kv_table_walk_bucket(const struct kv_table *t, uint32_t bucket, kv_visit visit, void *user)
{
    struct kv_node *n = NULL;
    kv_link *link;
    int rc = head_of(t, bucket, &link);
    while (rc == 0 && (rc = follow(*link, &n)) == 0 && n != NULL) {
        rc = visit(n, user);
        link = &n->next;
    }
    return rc;
}

/* Visits the *@n nodes that @links lead to, and replaces the links by those to their successors. */
static int visit_round(kv_link *links, size_t *n, kv_visit visit, void *user)
{
    const size_t count = *n;
    size_t next = 0;
    for (size_t i = 0; i < MIN(AHEAD, count); i++) {
        prefetch_node(links[i]);
    }
    for (size_t i = 0; i < count; i++) {
        struct kv_node *node;
        prefetch_node(links[MIN(i + AHEAD, count - 1)]);
        prefetch_rest(links[MIN(i + 1, count - 1)]);
        int rc = follow(links[i], &node);
        if (rc != 0 || (rc = visit(node, user)) != 0) {
            return rc;
        }
        links[next] = node->next;
        next += node->next != LINK_END;
    }
    *n = next;
    return 0;
}

/* Nodes are scattered in memory, and a walk along one chain would stall on each. So the first nodes
 * of all chains are visited, then the second ones, and so on. */
int kv_table_walk_buckets(const struct kv_table *t, const uint32_t *buckets, size_t n,
                          kv_visit visit, void *user)
{
    kv_link links[KV_WALK_BUCKETS], *head;
    size_t chains = 0;
    int rc = 0;
    RGUARD_TEST_ASSERT(n <= KV_WALK_BUCKETS);
    for (size_t i = 0; i < n && (rc = head_of(t, buckets[i], &head)) == 0; i++) {
        links[chains] = *head;
        chains += *head != LINK_END;
    }
    while (rc == 0 && chains > 0) {
        rc = visit_round(links, &chains, visit, user);
    }
    return rc;
}

int kv_table_walk(const struct kv_table *t, kv_visit visit, void *user)
{
    uint32_t buckets[KV_WALK_BUCKETS];
    int rc = kv_table_check(t);
    for (uint32_t b = 0; rc == 0 && b < t->root->buckets;) {
        size_t n = 0;
        while (n < KV_WALK_BUCKETS && b < t->root->buckets) {
            buckets[n++] = b++;
        }
        rc = kv_table_walk_buckets(t, buckets, n, visit, user);
    }
    return rc;
}

struct scan
{
    kv_scan_cb visit;
    void *user;
    bool wanted;
};

static int scan_node(const struct kv_node *n, void *user)
{
    struct scan *s = user;
    const struct kv_pair p = kv_node_pair(n);
    s->wanted &= s->visit(s->user, &p);
    return 0;
}

/* Returns the cursor after @bucket, in reverse binary order: it adds 1 at the highest bit that the
 * bucket uses, and carries downwards. */
static uint32_t next_cursor(const struct kv_table *t, uint32_t bucket)
{
    const uint32_t top = top_bit(t->root->buckets);
    uint32_t bit = (bucket | top) < t->root->buckets ? top : top / 2;
    for (; (bucket & bit) != 0; bit /= 2) {
        bucket ^= bit;
    }
    return bucket | bit;
}

/* The cursor is a hash. In reverse binary order, the hashes of a bucket are adjacent in a table of
 * any size. So no key is skipped if the table grows or the scan moves to another replica. */
int kv_table_scan(const struct kv_table *t, uint64_t *cursor, kv_scan_cb visit, void *user)
{
    struct scan s = {visit, user, true};
    unsigned left = SCAN_BUCKETS;
    int rc;
    *cursor = *cursor <= UINT32_MAX ? *cursor : 0; /* A cursor from LMDB starts over. */
    do {
        const uint32_t bucket = bucket_of(t, *cursor);
        rc = kv_table_walk_bucket(t, bucket, scan_node, &s);
        *cursor = next_cursor(t, bucket);
    } while (rc == 0 && *cursor != 0 && s.wanted && --left > 0);
    return rc;
}

/* ---- writing --------------------------------------------------------------------------------- */

/* Adds the pair in @n to the root's totals (@sign 1), or subtracts it (-1). The caller has declared
 * the root. */
static void account(struct kv_root *r, const struct kv_node *n, int sign)
{
    uint64_t s = (uint64_t)(int64_t)sign; /* -1 subtracts, modulo 2^64. */
    const size_t len = value_len(n);
    r->keys += s;
    r->bytes += s * (n->key_len + len);
    r->pages += s * KV_PAGES(len);
    r->expiring += (uint32_t)s * n->expires;
    r->samples += (uint32_t)s * is_sample(n);
}

static uint64_t digest_of(const struct kv_node *n)
{
    const struct kv_pair p = kv_node_pair(n);
    return kv_pair_digest(&p);
}

static int64_t cost_of(size_t value_bytes)
{
    return NODE_COST + (int64_t)(value_bytes >> 10);
}

bool kv_table_keeps_guarded(const struct kv_table *t, const struct kv_lookup *at, size_t len)
{
    uint64_t budget = t->unguarded ? 0 : t->samples + t->root->keys / SAMPLE_EVERY;
    return len >= KV_LARGE || (len > 0 && t->root->samples - is_sample(at->node) < budget);
}

/* Makes at->node a node for @p with @room bytes for the value or its address, ready to be written.
 * It declares the existing node if that has the right size, and otherwise replaces it. */
static int resize_node(struct kv_table *t, struct kv_lookup *at, const struct kv_pair *p,
                       size_t room)
{
    struct kv_node *old = at->node;
    size_t len = NODE_HEAD + room + p->key.len + (p->deadline != 0 ? sizeof p->deadline : 0);
    void *slot = NULL;
    if (old != NULL && NODE_HEAD + body_len(old) == len) {
        (void)rguard_touch(old, len);
        return 0;
    }
    int rc = rguard_alloc(t->nodes, len > sizeof *old ? len : sizeof *old, &slot);
    if (rc != 0) {
        return rc;
    }
    at->node = slot;
    at->node->next = old != NULL ? old->next : LINK_END;
    set_link(at->link, link_to(at->node));
    return rguard_free(t->nodes, old);
}

/* Writes all of @n but its link. The checksums are computed from the
 * command's bytes in @p, so that damage to the copy shows. */
static void fill(struct kv_node *n, const struct kv_pair *p, const unsigned char *slot,
                 bool guarded)
{
    const struct kv_slice value = p->value;
    n->value_sum = rguard_crc32c(0, value.data, value.len);
    n->value_len = value.len & ((1u << LOW_BITS) - 1);
    n->key_len = p->key.len & (2 * KV_MAX_KEY - 1);
    n->expires = p->deadline != 0;
    n->guarded = guarded;
    if (guarded) {
        const uint64_t word = (uintptr_t)slot | value.len >> LOW_BITS << 48;
        memcpy(n->bytes, &word, sizeof word);
    } else if (value.len > 0) {
        memcpy(n->bytes + before_value(n), slot != NULL ? slot : value.data, value.len);
    }
    uint32_t sum = rguard_crc32c(0, &n->value_sum, SUMMED_HEAD + before_key(n));
    if (p->key.len > 0) {
        memcpy(n->bytes + before_key(n), p->key.data, p->key.len);
        sum = rguard_crc32c(sum, p->key.data, p->key.len);
    }
    if (n->expires) {
        memcpy(n->bytes + before_key(n) + n->key_len, &p->deadline, sizeof p->deadline);
        sum = rguard_crc32c(sum, &p->deadline, sizeof p->deadline);
    }
    n->sum = sum;
}

/* Declares the root, and takes any pair at @at out of the totals and frees its value. The node
 * stays. */
static int vacate(struct kv_table *t, const struct kv_lookup *at)
{
    int rc = will_change(t, at->bucket);
    (void)rguard_touch(t->root, sizeof *t->root);
    if (rc != 0 || at->node == NULL) {
        return rc;
    }
    account(t->root, at->node, -1);
    t->root->digest -= digest_of(at->node);
    return at->node->guarded ? rguard_free(t->values, slot_of(at->node)) : 0;
}

int kv_table_store(struct kv_table *t, struct kv_lookup *at, const struct kv_pair *p,
                   unsigned char *slot)
{
    RGUARD_TEST_ASSERT(slot != NULL || p->value.len < KV_LARGE);
    const bool guarded = slot != NULL && kv_table_keeps_guarded(t, at, p->value.len);
    int rc = vacate(t, at);
    if (rc != 0 || (rc = resize_node(t, at, p, guarded ? sizeof slot : p->value.len)) != 0) {
        return rc;
    }
    fill(at->node, p, slot, guarded);
    if (!at->exists) {
        (void)RGUARD_FP_MUTATE(
            "kv/node", "a new node, from its key on: overrun its slot, or damage it", 0,
            at->node->bytes + before_key(at->node), body_len(at->node) - before_key(at->node));
    }
    if (!guarded && slot != NULL) {
        (void)rguard_free(t->values, slot); /* An error here ends the window. */
    }
    account(t->root, at->node, 1);
    return lacks_buckets(t, t->root->keys) ? split(t) : 0;
}

void kv_table_add_to_digest(struct kv_table *t, struct kv_node *const *nodes, size_t n)
{
    struct kv_pair pairs[KV_BATCH];
    RGUARD_TEST_ASSERT(n <= KV_BATCH);
    for (size_t i = 0; i < n; i++) {
        pairs[i] = kv_node_pair(nodes[i]);
    }
    t->root->digest += n > 0 ? kv_pairs_digest(pairs, n) : 0;
    sum_root(t->root);
}

int kv_table_put(struct kv_table *t, struct kv_lookup *at, const struct kv_pair *p,
                 unsigned char *slot)
{
    int rc = kv_table_store(t, at, p, slot);
    if (rc != 0) {
        return rc;
    }
    t->root->digest += digest_of(at->node);
    sum_root(t->root);
    /* Each put frees more than it takes, so that garbage cannot pile up. */
    return free_garbage(t, 2 * cost_of(p->value.len));
}

int kv_table_remove(struct kv_table *t, const struct kv_lookup *at)
{
    int rc = vacate(t, at);
    if (rc != 0) {
        return rc;
    }
    sum_root(t->root);
    set_link(at->link, at->node->next);
    return rguard_free(t->nodes, at->node);
}

/* ---- clearing -------------------------------------------------------------------------------- */

/* Frees the nodes of @bucket, and subtracts the effort from *@budget. */
static int drop_chain(struct kv_table *t, uint32_t bucket, int64_t *budget)
{
    struct kv_node *n;
    kv_link *head;
    int rc = will_change(t, bucket);
    if (rc != 0 || (rc = head_of(t, bucket, &head)) != 0) {
        return rc;
    }
    kv_link link = *head;
    set_link(head, LINK_END);
    while (rc == 0 && (rc = follow(link, &n)) == 0 && n != NULL) {
        link = n->next;
        *budget -= cost_of(value_len(n));
        if (n->guarded && (rc = rguard_free(t->values, slot_of(n))) != 0) {
            return rc;
        }
        rc = rguard_free(t->nodes, n);
    }
    return rc;
}

/* Frees all nodes, and all segments but the first. */
static int drop_all(struct kv_table *t)
{
    int64_t unlimited = 0;
    int rc = 0;
    for (uint32_t b = 0; b < t->root->buckets && rc == 0; b++) {
        rc = drop_chain(t, b, &unlimited);
    }
    for (uint32_t s = 1; s * t->segment < t->root->buckets && rc == 0; s++) {
        rc = rguard_free(t->nodes, target(t->directory[s]));
    }
    return rc;
}

/* Moves the root and the directory to the list of garbage, and gives the table a new first segment.
 * The caller has declared the root. */
static int detach(struct kv_table *t)
{
    const size_t links = max_segments(t) * sizeof(kv_link);
    void *slot = NULL;
    int rc = rguard_alloc(t->nodes, sizeof(struct garbage) + links, &slot);
    if (rc != 0) {
        return rc;
    }
    struct garbage *g = slot;
    g->root = *t->root;
    memcpy(g->directory, t->directory, links);
    t->root->garbage = link_to(g);
    t->root->generation++;
    t->root->buckets = 0;
    return add_segment(t);
}

int kv_table_clear(struct kv_table *t)
{
    struct kv_root *r = t->root;
    const bool large = r->buckets > t->segment || r->bytes > SLICE_BYTES;
    (void)rguard_touch(r, sizeof *r);
    int rc = large ? detach(t) : drop_all(t);
    if (rc == 0) {
        *r = (struct kv_root){
            .garbage = r->garbage, .generation = r->generation, .buckets = t->segment};
        sum_root(r);
    }
    return rc;
}

bool kv_table_has_garbage(const struct kv_table *t)
{
    return t->root->garbage != LINK_END;
}

/* Changes *@t into the table that was detached before it, and checks that. */
static int follow_garbage(struct kv_table *t)
{
    struct garbage *g = target(t->root->garbage);
    t->root = &g->root;
    t->directory = g->directory;
    return kv_table_check(t);
}

int kv_table_of_generation(const struct kv_table *t, uint64_t generation, struct kv_table *out)
{
    int rc = kv_table_check(t);
    *out = *t;
    while (rc == 0 && out->root->generation > generation && kv_table_has_garbage(out)) {
        rc = follow_garbage(out);
    }
    if (rc != 0 || out->root->generation != generation) {
        out->root = NULL;
    }
    return rc;
}

/* Frees buckets of the newest garbage until @budget is spent, and then its root if that is all that
 * is left. */
static int free_garbage(struct kv_table *t, int64_t budget)
{
    struct kv_table old = *t;
    if (!kv_table_has_garbage(t)) {
        return 0;
    }
    int rc = follow_garbage(&old);
    if (rc != 0) {
        return rc;
    }
    (void)rguard_touch(old.root, sizeof *old.root);
    while (rc == 0 && old.root->buckets > 0 && budget-- > 0) {
        const uint32_t bucket = --old.root->buckets;
        rc = drop_chain(&old, bucket, &budget);
        if (rc == 0 && bucket % t->segment == 0) {
            rc = rguard_free(t->nodes, target(old.directory[bucket / t->segment]));
        }
    }
    sum_root(old.root);
    if (rc != 0 || old.root->buckets > 0) {
        return rc;
    }
    (void)rguard_touch(t->root, sizeof *t->root);
    t->root->garbage = old.root->garbage;
    sum_root(t->root);
    return rguard_free(t->nodes, old.root);
}

int kv_table_free_garbage(struct kv_table *t)
{
    return free_garbage(t, SLICE_COST);
}
