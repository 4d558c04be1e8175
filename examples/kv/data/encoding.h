/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_ENCODING_H
#define KV_ENCODING_H

#include <raftguard/guard.h>

/* What stands in the log, and what applying it gives. */

/* What a command, and the state, may hold. The same on every replica, or they would diverge. */
#define KV_MAX_KEY    512
#define KV_MAX_VALUE  8000000u
#define KV_MAX_KEYS   (1u << 24)
#define KV_MAX_BYTES  (1023u << 20) /* of keys and values together */
#define KV_PAIR_BYTES 8u            /* that each key counts for on top */

/* The limits of release 0.1. */
#define KV_NARROW_KEYS  (1u << 17)
#define KV_NARROW_PAGES (1u << 17) /* of 4 KiB, whole ones for each value */

/* ---- short commands ----------------------------------------------------------------------------
 *
 *     0  u8   op
 *     1  u8   0
 *     2  u16  n         arguments
 *     4  u32  length    of the whole command, padding excluded
 *     8  n x { u32 length, bytes }
 *     .. zeros up to a multiple of 8 (stock raft_uv damages its log on any other size)
 *
 * SET has key and value, DEL one key or more, INCR one key, FLUSH nothing. They know no time.
 *
 * A SET that release 0.1 has refused is in its log, and has to be refused whenever that is replayed. So SET keeps the
 * narrow limits for good, and SET_WIDE, which 0.1 does not know, is the same without them. */
#define KV_COMMAND_HEADER 8u
#define KV_SHORT_VALUE    (1u << 20) /* at most, in such a SET */
#define KV_SHORT_KEYS     1024       /* in such a DEL */
enum kv_op {
    KV_OP_SET = 1,
    KV_OP_DEL = 2,
    KV_OP_FLUSH = 3,
    KV_OP_SET_WIDE = 4,
    KV_OP_INCR = 5,
    KV_OP_TRANSACTION = 6
};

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

/* Their result travels in the pointer itself: nothing to allocate, nothing to keep alive. */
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

/* ---- transactions ---------------------------------------------------------------------------- ---
 *
 * All other writes, from KV_VERSION 1 on; and reads, which stay out of the log.
 *
 *     0   u8   KV_OP_TRANSACTION
 *     1   u8   flags
 *     2   u16  steps
 *     4   u32  0
 *     8   i64  the leader's clock, in ms since 1970
 *     16  steps x { a command as above, with op 0 and the client's words, the name included } */
#define KV_VERSION         2
#define KV_MAX_TRANSACTION ((8u << 20) - 40) /* raftguard's largest, behind a ticket */
#define KV_MAX_WORDS       UINT16_MAX        /* of a step; also steps */
#define KV_MAX_CLOCK       (INT64_MAX / 2)

#define KV_RESP3 1
#define KV_EXEC  2 /* the steps answer as one array */
/* From KV_VERSION 2 on, a limit discards the whole transaction. Without this flag, as in the logs of
 * release 0.2, only the steps that meet the limit fail. */
#define KV_ATOMIC 4

struct kv_transaction
{
    uint8_t op, flags;
    uint16_t steps;
    uint32_t zero;
    int64_t now;
};
_Static_assert(sizeof(struct kv_transaction) == 16, "the head of a transaction");

/* Returns the lowest KV_VERSION that can apply a transaction with this head. */
unsigned kv_transaction_version(const struct kv_transaction *head);

/* Of its head and all lengths. */
bool kv_transaction_is_valid(const void *bytes, size_t len);

/* The words of the step at *@step, which is moved to the next one. Returns how many. */
unsigned kv_step_read(const char **step, struct kv_slice *argv);

/* ---- words ----------------------------------------------------------------------------------- */

#define KV_WORD(literal) ((struct kv_slice){literal, sizeof literal - 1})

/* @word is in upper case, @arg in any. */
bool kv_is_word(struct kv_slice arg, const char *word);

/* False unless @text is a number as printf() writes it. */
bool kv_integer(struct kv_slice text, int64_t *out);

/* For "%.*s" in an error. */
#define KV_QUOTED(word) (int)((word).len < 64 ? (word).len : 64), (const char *)(word).data

#endif
