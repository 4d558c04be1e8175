/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_ENGINE_H
#define KV_ENGINE_H

#include "raftlog/tool/kv/data/data.h"

/* The arena engine: a hash table of byte strings whose every byte lives in guarded memory. */

struct kv_engine;

/* Creates an empty engine. @limits may be NULL for the defaults. Returns 0 or an error. */
int kv_engine_open(const struct kv_engine_limits *limits, struct kv_engine **out);

/* Frees @e, which may be NULL. */
void kv_engine_close(struct kv_engine *e);

/* Returns @e as a store. Closing either closes both. */
struct kv_store *kv_store_arena(struct kv_engine *e);

/* Returns the *@n arenas that hold the state, for struct rguard_engine. */
rguard_arena **kv_engine_arenas(struct kv_engine *e, size_t *n);

/* These are the callbacks of struct rguard_engine. @user is the struct kv_engine. */
int kv_engine_apply(void *user, uint64_t index, const void *cmd, size_t len, void **result);
int kv_engine_snapshot(void *user, void **data, size_t *len);
int kv_engine_load(void *user, const struct rguard_load *what);
int kv_engine_restore(void *user, const void *data, size_t len);
uint64_t kv_engine_digest(void *user);
int kv_engine_freeze(void *user, size_t *len);
int kv_engine_read_frozen(void *user, void *buf, size_t len);
void kv_engine_thaw(void *user);

/* Recomputes the digest from the bytes in memory, in one pass over the state. It differs from the
 * incremental kv_engine_digest() exactly when memory has changed behind the engine's back. */
uint64_t kv_engine_digest_memory(const struct kv_engine *e);

/* Looks up @key for a test that inspects memory, and returns whether it exists. @value points into
 * the arena, is not checked, and is valid until the next apply. */
bool kv_engine_get(const struct kv_engine *e, const void *key, size_t len, struct kv_slice *value);

/* Runs the failpoint kv/rest. Call it after each full pass of the scrubber. It damages a value that
 * has not changed since the previous call, so that the scrubber has a digest of its page. */
void kv_engine_after_scrub(void *user);

#endif
