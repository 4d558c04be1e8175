/* SPDX-License-Identifier: Apache-2.0 */

/* The write buffer of an atomic transaction.
 *
 *     commands --> buffer --(first use of a key)--> store->find()
 *                         --(commit)--------------> store->clear(), put(), remove()
 *
 * The keys form a binary tree that branches on the bits of their hash, so emptying the buffer needs
 * no table to be cleared. A value gets bytes of its own when a command needs them, and grows in
 * place.
 *
 * Invariants:
 *  - The store does not change before the commit, so its values stay where find() saw them.
 *  - The count of work follows from the commands and the pairs alone. It decides whether an entry
 *    is applied, so it is the same for every engine, and a change to it needs a higher
 *    KV_VERSION. */

#include "write_buffer.h"

#include "guard/support/testing.h"

#include <string.h>
#include <sys/mman.h>
#include <sys/param.h>

/* This much of each array stays in memory between transactions. Any page size divides it. */
#define KEPT_BYTES ((uintptr_t)1 << 20)

void kv_wbuf_begin(struct kv_wbuf *s, const struct kv_store *store)
{
    s->store = store;
    s->stats = store->stats(store->engine.user);
    s->work = s->n_bytes = s->n_keys = 0;
    s->cleared = false;
}

/* Returns the buffer's record of @key, or NULL. In that case *@link is where the record belongs, or
 * NULL if it is the root. */
static struct kv_wbuf_key *search(struct kv_wbuf *s, struct kv_slice key, uint32_t **link)
{
    uint64_t hash = kv_hash(key);
    *link = NULL;
    for (uint32_t i = 0; s->n_keys > 0 && (*link == NULL || i != 0); i = **link, hash >>= 1) {
        struct kv_wbuf_key *k = &s->keys[i];
        if (k->pair.key.len == key.len && memcmp(k->pair.key.data, key.data, key.len) == 0) {
            return k;
        }
        *link = &k->children[hash & 1];
    }
    return NULL;
}

int kv_wbuf_find(struct kv_wbuf *s, struct kv_slice key, struct kv_lookup *at)
{
    uint32_t *link;
    struct kv_wbuf_key *k = search(s, key, &link);
    if (k == NULL) {
        struct kv_lookup stored = {.pair.key = key};
        int rc = s->cleared ? 0 : s->store->find(s->store->engine.user, key, &stored);
        if (rc != 0) {
            return rc;
        }
        RGUARD_ASSERT(s->n_keys < KV_WBUF_KEYS);
        if (link != NULL) {
            *link = s->n_keys;
        }
        k = &s->keys[s->n_keys++];
        *k =
            (struct kv_wbuf_key){.pair = stored.pair, .node = stored.node, .exists = stored.exists};
        s->work += stored.pair.value.len;
    }
    *at = (struct kv_lookup){.exists = k->exists, .pair = k->pair, .buffered = k};
    return 0;
}

int kv_wbuf_copy(const struct kv_wbuf *s, const struct kv_lookup *at, void *to)
{
    const struct kv_wbuf_key *k = at->buffered;
    if (k->pair.value.len == 0) {
        return 0;
    }
    if (k->room > 0) {
        memcpy(to, k->pair.value.data, k->pair.value.len);
        return 0;
    }
    const struct kv_lookup stored = {.exists = true, .pair = k->pair, .node = k->node};
    return s->store->copy(s->store->engine.user, &stored, to);
}

static char *take_bytes(struct kv_wbuf *s, size_t len)
{
    RGUARD_ASSERT(len <= sizeof s->bytes - s->n_bytes);
    s->n_bytes += len;
    return s->bytes + s->n_bytes - len;
}

static char *buffer_of(const struct kv_wbuf_key *k)
{
    return (char *)(uintptr_t)k->pair.value.data;
}

void kv_wbuf_put(struct kv_wbuf *s, const struct kv_lookup *at, const struct kv_pair *p)
{
    struct kv_wbuf_key *k = at->buffered;
    const size_t len = p->value.len;
    RGUARD_ASSERT(k != NULL); /* @at comes from kv_wbuf_find(). */
    kv_wbuf_remove(s, at);
    if (k->room == 0 || k->room < len) {
        k->pair.value.data = take_bytes(s, len);
        k->room = (uint32_t)len;
    }
    if (p->value.data != k->pair.value.data) {
        memcpy(buffer_of(k), p->value.data, len);
        s->work += len;
    }
    k->pair.value.len = len;
    k->pair.deadline = p->deadline;
    k->exists = true;
    kv_count(&s->stats, &k->pair, 1);
}

/* The key keeps its buffer for a later value. */
void kv_wbuf_remove(struct kv_wbuf *s, const struct kv_lookup *at)
{
    struct kv_wbuf_key *k = at->buffered;
    if (k->exists) {
        kv_count(&s->stats, &k->pair, -1);
    }
    k->pair.value.len = 0;
    k->pair.deadline = 0;
    k->exists = false;
    k->changed = true;
}

void kv_wbuf_clear(struct kv_wbuf *s)
{
    s->stats = (struct kv_engine_stats){0};
    s->n_keys = 0;
    s->cleared = true;
}

/* A buffer that grows is doubled, so that a run of APPENDs moves each byte only a few times. */
int kv_wbuf_value(struct kv_wbuf *s, const struct kv_lookup *at, size_t len, char **out)
{
    struct kv_wbuf_key *k = at->buffered;
    const size_t has = k->pair.value.len;
    RGUARD_ASSERT(len > 0 && len >= has && len <= KV_MAX_VALUE);
    if (k->room < len) {
        const size_t room = len > has ? MIN(2 * len, KV_MAX_VALUE) : len;
        char *buffer = take_bytes(s, room);
        int rc = kv_wbuf_copy(s, at, buffer);
        if (rc != 0) {
            return rc;
        }
        s->work += k->room > 0 ? has : 0; /* A value of the store was counted when it was found. */
        k->pair.value.data = buffer;
        k->room = (uint32_t)room;
    }
    *out = buffer_of(k);
    return 0;
}

int kv_wbuf_commit(const struct kv_wbuf *s, unsigned guarded)
{
    const struct kv_store *store = s->store;
    void *user = store->engine.user;
    unsigned stored = 0;
    int rc = s->cleared ? store->clear(user) : 0;
    for (uint32_t i = 0; i < s->n_keys && rc == 0; i++) {
        const struct kv_wbuf_key *k = &s->keys[i];
        struct kv_lookup at;
        if (!k->changed || (rc = store->find(user, k->pair.key, &at)) != 0) {
            continue;
        }
        if (k->exists) {
            rc = store->put(user, &at, &k->pair, stored++ < guarded);
        } else if (at.exists) {
            rc = store->remove(user, &at);
        }
    }
    return rc;
}

/* Returns the pages among the first @used bytes of @array to the kernel, except the first ones. */
static void release(void *array, size_t used)
{
    const uintptr_t from = roundup((uintptr_t)array + KEPT_BYTES, KEPT_BYTES);
    const uintptr_t to = ((uintptr_t)array + used) / KEPT_BYTES * KEPT_BYTES;
    if (from < to) {
        (void)madvise((void *)from, to - from, MADV_DONTNEED);
    }
}

void kv_wbuf_end(struct kv_wbuf *s)
{
    release(s->keys, s->n_keys * sizeof *s->keys);
    release(s->bytes, s->n_bytes);
}
