/* SPDX-License-Identifier: Apache-2.0 */

/* The commands' access to the store. Expiry and the limits are enforced here, for all commands.
 *
 * Invariants:
 *  - Nobody is told that a key has expired before an entry has removed it. So no leader with a
 *    slower clock can bring it back, and the state needs no clock of its own. Only a follower,
 *    which cannot propose that entry, goes without it once the key has long expired.
 *  - Whether a write fits is decided by counting, never by asking an allocator: replicas with a
 *    different past refuse the same ones. */

#include "faults.h"
#include "run.h"

#include "guard/support/testing.h"

#include <raftguard/failpoint.h>
#include <string.h>
#include <sys/param.h>

bool kv_is_expired(const struct kv_run *r, const struct kv_pair *p)
{
    return p->deadline != 0 && p->deadline < r->now;
}

void kv_lower_to(int64_t *soonest, int64_t deadline)
{
    if (deadline != 0 && deadline < *soonest) {
        *soonest = deadline;
    }
}

bool kv_expired_add(struct kv_expired_keys *expired, struct kv_slice key)
{
    if (expired->n < KV_MAX_EXPIRED) {
        expired->keys[expired->n] =
            (struct kv_slice){memcpy(expired->bytes[expired->n], key.data, key.len), key.len};
        expired->n++;
    }
    return expired->n < KV_MAX_EXPIRED;
}

void kv_note_expired(const struct kv_run *r, struct kv_slice key, int64_t deadline)
{
    if (deadline >= r->workspace->removed_before) {
        (void)kv_expired_add(&r->workspace->expired, key);
    }
}

static int find(struct kv_run *r, struct kv_slice key, struct kv_lookup *at)
{
    return r->wbuf != NULL ? kv_wbuf_find(r->wbuf, key, at)
                           : r->store->find(r->store->engine.user, key, at);
}

static int copy(struct kv_run *r, const struct kv_lookup *at, void *to)
{
    return r->wbuf != NULL ? kv_wbuf_copy(r->wbuf, at, to)
                           : r->store->copy(r->store->engine.user, at, to);
}

void kv_inject_in_read(const struct kv_run *r)
{
    if (!r->logged) {
        RGUARD_FP_POINT("kv/read", "a read, before it looks into the table");
    }
}

bool kv_find(struct kv_run *r, struct kv_slice key, struct kv_lookup *at)
{
    kv_inject_in_read(r);
    while (r->rc == 0 && (r->rc = find(r, key, at)) == 0) {
        r->effort += at->pair.value.len;
        if (!kv_is_expired(r, &at->pair)) {
            kv_lower_to(&r->workspace->soonest, at->pair.deadline);
            r->workspace->found |= at->exists;
            return at->exists;
        }
        if (!r->logged) {
            kv_note_expired(r, key, at->pair.deadline);
            break;
        }
        kv_remove(r, at);
    }
    *at = (struct kv_lookup){.pair.key = key};
    return false;
}

/* Returns a checked copy of the value at @at, in a buffer of at least @len bytes. */
static char *buffer_for(struct kv_run *r, const struct kv_lookup *at, size_t len)
{
    char *buffer = r->workspace->value;
    if (r->rc == 0 && r->wbuf != NULL && len > 0) {
        r->rc = kv_wbuf_value(r->wbuf, at, len, &buffer);
    } else if (r->rc == 0 && at->exists) {
        r->rc = copy(r, at, buffer);
    }
    return buffer;
}

struct kv_slice kv_value(struct kv_run *r, const struct kv_lookup *at)
{
    return (struct kv_slice){buffer_for(r, at, at->pair.value.len), at->pair.value.len};
}

struct kv_slice kv_value_with(struct kv_run *r, const struct kv_lookup *at, size_t offset,
                              struct kv_slice part)
{
    const size_t had = at->pair.value.len, len = MAX(had, offset + part.len);
    const size_t gap = offset - MIN(offset, had);
    char *buffer = buffer_for(r, at, len);
    memset(buffer + had, 0, gap);
    memcpy(buffer + offset, part.data, part.len);
    if (r->wbuf != NULL) {
        r->wbuf->work += gap + part.len;
    }
    return (struct kv_slice){buffer, len};
}

void kv_remove(struct kv_run *r, const struct kv_lookup *at)
{
    if (r->rc != 0 || !at->exists) {
        return;
    }
    if (r->wbuf != NULL) {
        kv_wbuf_remove(r->wbuf, at);
    } else {
        r->rc = r->store->remove(r->store->engine.user, at);
    }
}

void kv_clear(struct kv_run *r)
{
    if (r->wbuf != NULL) {
        kv_wbuf_clear(r->wbuf);
    } else {
        r->rc = r->store->clear(r->store->engine.user);
    }
}

struct kv_engine_stats kv_stats(const struct kv_run *r)
{
    return r->wbuf != NULL ? r->wbuf->stats : r->store->stats(r->store->engine.user);
}

/* ---- limits ---------------------------------------------------------------------------------- */

/* Returns the limit that a store with the totals @after would exceed, or KV_OK. */
static enum kv_result_code fits(const struct kv_run *r, bool new_key,
                                const struct kv_engine_stats *after)
{
    const struct kv_engine_limits *limits = r->store->limits;
    if (r->narrow && new_key && after->keys > limits->keys) {
        return KV_TOO_MANY_KEYS;
    }
    if (r->narrow && after->pages > limits->pages) {
        return KV_FULL;
    }
    const uint64_t bytes = after->bytes + after->keys * KV_PAIR_BYTES;
    return after->keys > KV_MAX_KEYS || bytes > limits->bytes ? KV_TOO_LARGE : KV_OK;
}

enum kv_result_code kv_try_put(struct kv_run *r, struct kv_lookup *at, struct kv_slice value,
                               int64_t deadline)
{
    RGUARD_TEST_ASSERT(r->logged); /* may_run() keeps writes out of reads. */
    struct kv_store *store = r->store;
    const struct kv_pair p = {
        at->pair.key, {value.data, kv_inject_wrong_length(value.len)}, deadline};
    if (kv_is_expired(r, &p)) {
        kv_remove(r, at);
        return KV_OK;
    }
    struct kv_engine_stats after = kv_stats(r);
    if (at->exists) {
        kv_count(&after, &at->pair, -1);
    }
    kv_count(&after, &p, 1);
    const enum kv_result_code code = fits(r, !at->exists, &after);
    if (code != KV_OK || r->rc != 0) {
        return code;
    }
    kv_lower_to(&store->soonest, deadline);
    r->effort += value.len;
    if (r->wbuf != NULL) {
        kv_wbuf_put(r->wbuf, at, &p);
    } else {
        r->rc = store->put(store->engine.user, at, &p, r->stored++ < KV_GUARDED_VALUES);
    }
    return KV_OK;
}

/* Returns whether @code is KV_OK. If not, the limit's error becomes the command's reply. */
static bool is_ok(struct kv_run *r, enum kv_result_code code)
{
    if (code != KV_OK) {
        r->limited = true;
        r->out.len = r->reply_start;
        kv_reply_result((void *)(uintptr_t)code, &r->out);
    }
    return code == KV_OK;
}

bool kv_put(struct kv_run *r, struct kv_lookup *at, struct kv_slice value, int64_t deadline)
{
    return kv_value_fits(r, value.len) && is_ok(r, kv_try_put(r, at, value, deadline));
}

bool kv_has_space(struct kv_run *r, uint64_t more_keys, uint64_t more_bytes)
{
    struct kv_engine_stats after = kv_stats(r);
    after.keys += more_keys;
    after.bytes += more_bytes;
    return is_ok(r, fits(r, more_keys > 0, &after));
}

/* Replies with @error and notes that a limit was met, which discards an atomic transaction. */
static bool at_limit(struct kv_run *r, const char *error)
{
    r->limited = true;
    return kv_refuse(r, error);
}

bool kv_value_fits(struct kv_run *r, uint64_t len)
{
    return len <= KV_MAX_VALUE ||
           at_limit(r, "ERR string exceeds maximum allowed size (8000000 bytes)");
}

bool kv_reply_fits(struct kv_run *r)
{
    return r->out.len <= KV_MAX_REPLY || at_limit(r, "ERR the reply is larger than 32 MiB");
}

void kv_spend(struct kv_run *r, uint64_t bytes)
{
    r->effort += bytes;
    if (r->wbuf != NULL) {
        r->wbuf->work += bytes;
    }
}

static uint64_t work_of(const struct kv_run *r)
{
    return r->atomic ? r->wbuf->work : r->effort;
}

bool kv_work_fits(struct kv_run *r)
{
    return work_of(r) <= KV_MAX_WORK ||
           at_limit(r, "ERR the transaction has already gone through 64 MiB of values");
}

/* The bound is twice what a store can hold, so only repeated keys reach it. It is needed because
 * LMDB checks a value each time that its key is named. */
bool kv_may_go_on(struct kv_run *r)
{
    return work_of(r) / 2 <= KV_MAX_BYTES || at_limit(r, "ERR large keys are named too often");
}

/* ---- replies --------------------------------------------------------------------------------- */

bool kv_refuse(struct kv_run *r, const char *error)
{
    r->out.len = r->reply_start;
    resp_error(&r->out, "%s", error);
    return false;
}

bool kv_take_integer(struct kv_run *r, struct kv_slice word, int64_t *out)
{
    return kv_integer(word, out) || kv_refuse(r, KV_NO_INTEGER);
}

void kv_reply_value(struct kv_run *r, const struct kv_lookup *at)
{
    if (!at->exists) {
        resp_nothing(&r->out, r->resp3, '$');
        return;
    }
    char *to = resp_bulk_room(&r->out, at->pair.value.len);
    if (r->rc == 0 && to != NULL) {
        r->rc = copy(r, at, to);
    }
}

void kv_reply_done(struct kv_run *r)
{
    if (r->command->variant == KV_IF_NEW) {
        resp_integer(&r->out, 1);
    } else {
        resp_simple(&r->out, "OK");
    }
}

void kv_reply_result(const void *result, struct resp_out *out)
{
    switch (kv_result_code(result)) {
        case KV_OK:
            resp_simple(out, "OK");
            break;
        case KV_COUNT:
            resp_integer(out, kv_result_count(result));
            break;
        case KV_NO_NUMBER:
            resp_error(out, KV_NO_INTEGER);
            break;
        case KV_TOO_MANY_KEYS:
            resp_error(out, "OOM no more than %u keys are stored", KV_NARROW_KEYS);
            break;
        case KV_FULL:
            resp_error(out, "OOM values may fill %u pages of 4 KiB, and they do", KV_NARROW_PAGES);
            break;
        case KV_TOO_LARGE:
            resp_error(out, "OOM no more than %u keys and %u MiB are stored", KV_MAX_KEYS,
                       KV_MAX_BYTES >> 20);
            break;
        default:
            resp_error(out, "ERR malformed command in the log");
    }
}
