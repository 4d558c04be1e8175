/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_ENGINE_H
#define KV_ENGINE_H

#include "examples/kv/data/data.h"

/* The arena engine: a hash table of byte strings whose every byte lives in guarded memory. */

struct kv_engine;

/* @limits may be NULL. */
int kv_engine_open(const struct kv_engine_limits *limits, struct kv_engine **out);
void kv_engine_close(struct kv_engine *e);

/* @e as a store; to close either is to close both. */
struct kv_store *kv_store_arena(struct kv_engine *e);

/* The arenas of the state, for struct rguard_engine. */
rguard_arena **kv_engine_arenas(struct kv_engine *e, size_t *n);

/* The calls of struct rguard_engine (raftlog.h); @user is the struct kv_engine. */
int kv_engine_apply(void *user, uint64_t index, const void *cmd, size_t len, void **result);
int kv_engine_snapshot(void *user, void **data, size_t *len);
int kv_engine_load(void *user, const struct rguard_load *what);
int kv_engine_restore(void *user, const void *data, size_t len);
uint64_t kv_engine_digest(void *user);
int kv_engine_freeze(void *user, size_t *len);
int kv_engine_read_frozen(void *user, void *buf, size_t len);
void kv_engine_thaw(void *user);

/* The digest computed anew from the bytes in memory. kv_engine_digest() is the incremental one;
 * they differ exactly when memory changed behind the engine's back. Costs one pass over the state.
 */
uint64_t kv_engine_digest_memory(const struct kv_engine *e);

/* For who looks at memory itself. true and @value: a view into the arena, valid until the next apply; its
 * bytes are not checked. */
bool kv_engine_get(const struct kv_engine *e, const void *key, size_t len, struct kv_slice *value);

/* To be called when the scrubber has looked at all of the state once more. A failpoint (kv/rest) hits memory
 * here: a value that was the same at the call before, and so has a digest. */
void kv_engine_after_scrub(void *user);

#endif
