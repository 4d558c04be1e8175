/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_ENGINE_H
#define KV_ENGINE_H

#include <raftguard/guard.h>

/* The arena engine: a hash table of byte strings whose every byte lives in guarded memory. */

struct kv_engine;
struct rguard_load;

/* What a command, and the state, may hold. The same on every replica, or they would diverge. */
#define KV_MAX_KEY    512
#define KV_MAX_VALUE  (1u << 20)
#define KV_MAX_ARGS   1024
#define KV_MAX_KEYS   (1u << 24)
#define KV_MAX_BYTES  (1023u << 20) /* of keys and values together */
#define KV_PAIR_BYTES 8u            /* that each key counts for on top */

/* The limits of release 0.1. */
#define KV_NARROW_KEYS  (1u << 17)
#define KV_NARROW_PAGES (1u << 17) /* of 4 KiB, whole ones for each value */

/* ---- commands: what is replicated --------------------------------------------------------------
 *
 *     0  u8   op
 *     1  u8   0
 *     2  u16  n         arguments
 *     4  u32  length    of the whole command, padding excluded
 *     8  n x { u32 length, bytes }
 *     .. zeros up to a multiple of 8 (stock raft_uv damages its log on any other size)
 *
 * SET has key and value, DEL one key or more, INCR one key, FLUSH nothing.
 *
 * A SET that release 0.1 has refused is in its log, and has to be refused whenever that is replayed. So SET keeps the
 * narrow limits for good, and SET_WIDE, which 0.1 does not know, is the same without them. */
#define KV_COMMAND_HEADER 8u
enum kv_op { KV_OP_SET = 1, KV_OP_DEL = 2, KV_OP_FLUSH = 3, KV_OP_SET_WIDE = 4, KV_OP_INCR = 5 };

struct kv_slice
{
    const void *data;
    size_t len;
};

/* Bytes of the encoded command, padding included. */
size_t kv_command_size(const struct kv_slice *args, unsigned n);

/* Writes it; @buf has room for kv_command_size() bytes. */
void kv_command_encode(void *buf, enum kv_op op, const struct kv_slice *args, unsigned n);

/* Checks what came from elsewhere: op, arity, every length. 0 or RGUARD_EPROTO. */
int kv_command_check(const void *cmd, size_t len, enum kv_op *op, unsigned *n);

/* Of a checked command: how many arguments, and the one at *@cursor, which starts as
 * KV_COMMAND_HEADER and is moved on. */
unsigned kv_command_argc(const void *cmd);
struct kv_slice kv_command_next(const void *cmd, size_t *cursor);

/* Detectors that cost something on every command; rguard-kv takes them from RGUARD_KV_DETECT, a list
 * of these names. Default: none but the guards, canaries and checks that are always there. */
#define KV_DETECT_QUARANTINE 1u /* quarantine: values are held after they were freed */
#define KV_DETECT_AUDIT      2u /* audit: what was written is compared with what was declared */
#define KV_DETECT_SEAL       4u /* seal: the engine's settings are read-only */
unsigned kv_detect_parse(const char *list); /* NULL: none */

/* A result travels in the pointer itself: nothing to allocate, nothing to keep alive. */
enum kv_result_code {
    KV_OK = 0,
    KV_COUNT = 1,         /* DEL: how many keys were removed; INCR: the new value */
    KV_MALFORMED = 2,     /* not a command of this engine */
    KV_TOO_MANY_KEYS = 3, /* KV_NARROW_KEYS */
    KV_FULL = 4,          /* KV_NARROW_PAGES */
    KV_TOO_LARGE = 5,     /* KV_MAX_KEYS or KV_MAX_BYTES */
    KV_NO_NUMBER = 6      /* INCR */
};
enum kv_result_code kv_result_code(const void *result);
int64_t kv_result_count(const void *result);

/* False unless @text is a number as printf() writes it. */
bool kv_integer(struct kv_slice text, int64_t *out);

/* What INCR makes of a value. It counts up to 16 digits, which a result can hold. */
struct kv_increment
{
    char text[24];
    size_t len; /* 0: it is refused */
    void *result;
};
/* @old NULL: there is no such key. */
struct kv_increment kv_increment(const struct kv_slice *old);

/* ---- the engine ------------------------------------------------------------------------------ */

/* Lower limits, for tests that reach them, and, for a process with
 * many engines, smaller tables and arenas. The same on every replica; 0 is the default. */
struct kv_engine_limits
{
    uint64_t keys, pages; /* the narrow ones */
    uint64_t bytes;
    uint32_t buckets; /* at first, a power of two; at most its square later */
    uint32_t samples; /* small values that keep their guard page, and one for each 1024 keys */
    bool unguarded;   /* none has one at any time: to measure against */
    size_t node_bytes, value_bytes;
    unsigned detect; /* KV_DETECT_* */
};

/* @limits may be NULL. */
int kv_engine_open(const struct kv_engine_limits *limits, struct kv_engine **out);
void kv_engine_close(struct kv_engine *e);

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

/* Might a SET behind @pending commands come near the narrow limits? */
bool kv_engine_needs_wide(const struct kv_engine *e, uint64_t pending);

/* The digest computed anew from the bytes in memory. kv_engine_digest() is the incremental one;
 * they differ exactly when memory changed behind the engine's back. Costs one pass over the state.
 */
uint64_t kv_engine_digest_memory(const struct kv_engine *e);

/* Reads check what they meet against sums that were made of the commands' own bytes. Damage, of one flipped
 * bit or more, ends the window that is running (RGUARD_V_VALUE); where there is none they return
 * RGUARD_ECHECKSUM.
 *
 * 1: there is such a key, and its value is in @room, which has KV_MAX_VALUE bytes. 0: there is none.
 * @room NULL: only that. */
int kv_engine_read(const struct kv_engine *e, struct kv_slice key, void *room, size_t *len);

/* For who looks at memory itself. true and @value: a view into the arena, valid until the next apply; its
 * bytes are not checked. */
bool kv_engine_get(const struct kv_engine *e, const void *key, size_t len, struct kv_slice *value);

/* To be called when the scrubber has looked at all of the state once more. A failpoint (kv/rest) hits memory
 * here: a value that was the same at the call before, and so has a digest. */
void kv_engine_at_rest(struct kv_engine *e);

struct kv_engine_stats
{
    uint64_t keys, bytes; /* bytes of keys and values */
    uint64_t pages;       /* of values, counts against KV_NARROW_PAGES */
};
int kv_engine_stats(const struct kv_engine *e, struct kv_engine_stats *stats); /* a read */

/* The limits, for any engine: the result of a SET that would lead to @after; kv_engine_needs_wide(). */
enum kv_result_code kv_fits(const struct kv_engine_limits *limits, enum kv_op op, bool new_key,
                            const struct kv_engine_stats *after);
bool kv_needs_wide(const struct kv_engine_limits *limits, const struct kv_engine_stats *now,
                   uint64_t pending);

#endif
