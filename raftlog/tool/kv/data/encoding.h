/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_ENCODING_H
#define KV_ENCODING_H

#include <raftguard/guard.h>

/* The format of rguard-kv's log entries, and of their results. An entry is either a short command
 * (a plain SET, DEL, INCR or FLUSHALL) or a transaction (any other write). */

/* These limits on a command and on the state must be the same on every replica, or the replicas
 * would diverge. */
#define KV_MAX_KEY    512
#define KV_MAX_VALUE  8000000u
#define KV_MAX_KEYS   (1u << 24)
#define KV_MAX_BYTES  (1023u << 20) /* All keys and values together may have this many bytes. */
#define KV_PAIR_BYTES 8u /* Each key counts for this many bytes more against KV_MAX_BYTES. */

/* The narrow limits hold for KV_OP_SET alone. */
#define KV_NARROW_KEYS  (1u << 17)
#define KV_NARROW_PAGES (1u << 17) /* Each value counts as a whole number of 4 KiB pages. */

/* ---- short commands -----------------------------------------------------------------------------
 *
 *     0  u8   op
 *     1  u8   0
 *     2  u16  n         arguments
 *     4  u32  length    of the whole command, padding excluded
 *     8  n x { u32 length, bytes }
 *     .. zeros up to a multiple of 8 (stock raft_uv damages its log on any other size)
 *
 * SET has key and value, DEL one key or more, INCR one key, FLUSH nothing. They ignore expiry.
 *
 * A DEL without keys is malformed, so it changes no pair. A store that has
 * garbage from a FLUSH frees a slice of it then.
 *
 * Only logs from before 0.10 have SET and INCR. One from 0.1 may hold a SET that was refused at the
 * narrow limits, and every replay has to refuse it again. SET_WIDE is SET without those limits.
 */
#define KV_COMMAND_HEADER 8u
#define KV_SHORT_VALUE    (1u << 20) /* The value of a short SET has at most this many bytes. */
#define KV_SHORT_KEYS     1024       /* A short DEL has at most this many keys. */
/* The first byte of an entry, which says what kind it is. */
enum kv_op {
    KV_OP_SET = 1,
    KV_OP_DEL = 2,
    KV_OP_FLUSH = 3,
    KV_OP_SET_WIDE = 4,
    KV_OP_INCR = 5,
    KV_OP_TRANSACTION = 6
};

/* A run of bytes that somebody else owns. */
struct kv_slice
{
    const void *data;
    size_t len;
};

/* Returns the size in bytes of the encoded command, padding included. */
size_t kv_command_size(const struct kv_slice *args, unsigned n);

/* Encodes a command into @buf, which has space for kv_command_size() bytes. */
void kv_command_encode(void *buf, enum kv_op op, const struct kv_slice *args, unsigned n);

/* Checks the op, the arity and every length of an untrusted short command. Returns 0, with the op
 * and the number of arguments, or RGUARD_EPROTO. */
int kv_command_check(const void *cmd, size_t len, enum kv_op *op, unsigned *n);

/* Returns the number of arguments of a checked command. */
unsigned kv_command_argc(const void *cmd);

/* Returns the argument at *@cursor and advances the cursor, which starts at KV_COMMAND_HEADER. */
struct kv_slice kv_command_next(const void *cmd, size_t *cursor);

/* The result of a short command is packed into the result pointer itself, so nothing has to be
 * allocated or kept alive. The low byte is this code, and the rest is a count. */
enum kv_result_code {
    KV_OK = 0,
    KV_COUNT = 1, /* The count is the number of keys that DEL removed, or the new value of INCR. */
    KV_MALFORMED = 2,     /* The entry is not a command of this engine. */
    KV_TOO_MANY_KEYS = 3, /* The write would exceed KV_NARROW_KEYS. */
    KV_FULL = 4,          /* The write would exceed KV_NARROW_PAGES. */
    KV_TOO_LARGE = 5,     /* The write would exceed KV_MAX_KEYS or KV_MAX_BYTES. */
    KV_NO_NUMBER = 6      /* INCR found a value that it cannot increment. */
};

/* These two unpack the result of a short command. */
enum kv_result_code kv_result_code(const void *result);
int64_t kv_result_count(const void *result);

/* ---- transactions -------------------------------------------------------------------------------
 *
 * Every other write is a transaction, from KV_VERSION 1 on. Reads use this format too, but are
 * not logged.
 *
 *     0   u8   KV_OP_TRANSACTION
 *     1   u8   flags
 *     2   u16  steps
 *     4   u32  0
 *     8   i64  the leader's clock, in ms since 1970
 *     16  steps x { a command as above, with op 0 and the client's words, the name included } */
#define KV_VERSION 3
/* A transaction has at most this many bytes: raftguard's largest entry, less the request id. */
#define KV_MAX_TRANSACTION ((8u << 20) - 40)
/* A step has at most this many words, and a transaction this many steps. */
#define KV_MAX_WORDS UINT16_MAX
#define KV_MAX_CLOCK (INT64_MAX / 2)

#define KV_RESP3 1 /* With this flag, replies are in RESP3. */
#define KV_EXEC  2 /* With this flag, the replies of the steps form one array. */
/* From KV_VERSION 2 on, a limit discards the whole transaction. Without this flag, as in the logs
 * of release 0.2, only the steps that meet the limit fail. */
#define KV_ATOMIC 4
/* From KV_VERSION 3 on, COPY takes the option DB, and INCRBYFLOAT stores a sum that rounds to zero
 * as "0". Older logs have such commands without this flag. */
#define KV_REVISED 8

/* The header of a transaction. */
struct kv_transaction
{
    uint8_t op, flags;
    uint16_t steps;
    uint32_t zero;
    int64_t now;
};
static_assert(sizeof(struct kv_transaction) == 16, "the head of a transaction");

/* Returns whether @bytes has a valid transaction header, and steps whose lengths add up to @len. */
bool kv_transaction_is_valid(const void *bytes, size_t len);

/* Fills @argv with the words of the step at *@step, and advances *@step to the next one. Returns
 * the number of words. */
unsigned kv_step_read(const char **step, struct kv_slice *argv);

/* ---- words ----------------------------------------------------------------------------------- */

/* This makes a slice of a string literal. */
#define KV_WORD(literal) ((struct kv_slice){literal, sizeof literal - 1})

/* Returns whether @arg equals @word, ignoring case. @word must be in upper case. */
bool kv_is_word(struct kv_slice arg, const char *word);

/* Parses a decimal integer. Returns false unless @text is spelt exactly as printf() would write
 * it. */
bool kv_integer(struct kv_slice text, int64_t *out);

/* This expands to the two arguments of "%.*s", to quote up to 64 bytes of a word in an error. */
#define KV_QUOTED(word) (int)((word).len < 64 ? (word).len : 64), (const char *)(word).data

#endif
