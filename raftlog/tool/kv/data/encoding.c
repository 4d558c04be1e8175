/* SPDX-License-Identifier: Apache-2.0 */

/* Encodes and checks log entries and their results. encoding.h describes the format. */

#include "encoding.h"

#include <stdckdint.h>
#include <string.h>

static size_t padded(size_t len)
{
    return (len + 7) & ~(size_t)7;
}

size_t kv_command_size(const struct kv_slice *args, unsigned n)
{
    size_t size = KV_COMMAND_HEADER;
    for (unsigned i = 0; i < n; i++) {
        size += sizeof(uint32_t) + args[i].len;
    }
    return padded(size);
}

void kv_command_encode(void *buf, enum kv_op op, const struct kv_slice *args, unsigned n)
{
    unsigned char *p = buf;
    size_t size = kv_command_size(args, n), at = KV_COMMAND_HEADER;
    memset(p, 0, KV_COMMAND_HEADER);
    for (unsigned i = 0; i < n; i++) {
        uint32_t len = (uint32_t)args[i].len;
        memcpy(p + at, &len, sizeof len);
        if (len > 0) {
            memcpy(p + at + sizeof len, args[i].data, len);
        }
        at += sizeof len + len;
    }
    uint16_t argc = (uint16_t)n;
    uint32_t length = (uint32_t)at;
    p[0] = (unsigned char)op;
    memcpy(p + 2, &argc, sizeof argc);
    memcpy(p + 4, &length, sizeof length);
    memset(p + at, 0, size - at);
}

unsigned kv_command_argc(const void *cmd)
{
    uint16_t argc;
    memcpy(&argc, (const unsigned char *)cmd + 2, sizeof argc);
    return argc;
}

struct kv_slice kv_command_next(const void *cmd, size_t *cursor)
{
    uint32_t len;
    const unsigned char *p = (const unsigned char *)cmd + *cursor;
    memcpy(&len, p, sizeof len);
    *cursor += sizeof len + len;
    return (struct kv_slice){p + sizeof len, len};
}

/* Returns the length of the command at @p without padding, or 0 unless its arguments fill exactly
 * that length. */
static size_t measure(const unsigned char *p, size_t len)
{
    uint32_t length;
    size_t at = KV_COMMAND_HEADER;
    if (len < KV_COMMAND_HEADER) {
        return 0;
    }
    memcpy(&length, p + 4, sizeof length);
    if (length > len || p[1] != 0) {
        return 0;
    }
    for (unsigned left = kv_command_argc(p); left > 0; left--) {
        if (at + sizeof(uint32_t) > length) {
            return 0;
        }
        (void)kv_command_next(p, &at);
    }
    return at == length ? length : 0;
}

int kv_command_check(const void *cmd, size_t len, enum kv_op *op, unsigned *n)
{
    const unsigned char *p = cmd;
    const size_t length = measure(p, len);
    if (length == 0 || len - length > 7) {
        return RGUARD_EPROTO;
    }
    const unsigned argc = kv_command_argc(p);
    const bool set = p[0] == KV_OP_SET || p[0] == KV_OP_SET_WIDE;
    bool fits = (set && argc == 2) || (p[0] == KV_OP_DEL && argc >= 1 && argc <= KV_SHORT_KEYS) ||
                (p[0] == KV_OP_FLUSH && argc == 0) || (p[0] == KV_OP_INCR && argc == 1);
    size_t at = KV_COMMAND_HEADER;
    for (unsigned i = 0; i < argc && fits; i++) {
        fits = kv_command_next(p, &at).len <= (set && i == 1 ? KV_SHORT_VALUE : KV_MAX_KEY);
    }
    if (!fits) {
        return RGUARD_EPROTO;
    }
    *op = (enum kv_op)p[0];
    *n = argc;
    return 0;
}

enum kv_result_code kv_result_code(const void *result)
{
    return (enum kv_result_code)((uintptr_t)result & 0xff);
}

int64_t kv_result_count(const void *result)
{
    return (intptr_t)result >> 8;
}

bool kv_transaction_is_valid(const void *bytes, size_t len)
{
    struct kv_transaction head;
    size_t at = sizeof head;
    if (len < sizeof head || len > KV_MAX_TRANSACTION || len != padded(len)) {
        return false;
    }
    memcpy(&head, bytes, sizeof head);
    for (unsigned i = 0; i < head.steps; i++) {
        const size_t length = measure((const unsigned char *)bytes + at, len - at);
        if (length <= KV_COMMAND_HEADER) {
            return false;
        }
        at += padded(length);
    }
    return at == len && head.op == KV_OP_TRANSACTION &&
           head.flags <= (KV_RESP3 | KV_EXEC | KV_ATOMIC | KV_REVISED) && head.zero == 0 &&
           head.now > 0 && head.now <= KV_MAX_CLOCK;
}

unsigned kv_step_read(const char **step, struct kv_slice *argv)
{
    const unsigned argc = kv_command_argc(*step);
    size_t at = KV_COMMAND_HEADER;
    for (unsigned i = 0; i < argc; i++) {
        argv[i] = kv_command_next(*step, &at);
    }
    *step += padded(at);
    return argc;
}

bool kv_is_word(struct kv_slice arg, const char *word)
{
    const char *s = arg.data;
    for (size_t i = 0; i < arg.len; i++) {
        if (word[i] == '\0' || word[i] != (s[i] >= 'a' && s[i] <= 'z' ? s[i] - 'a' + 'A' : s[i])) {
            return false;
        }
    }
    return word[arg.len] == '\0';
}

bool kv_integer(struct kv_slice text, int64_t *out)
{
    const char *s = text.data;
    const bool negative = text.len > 0 && s[0] == '-';
    int64_t n = 0;
    if (text.len == negative || (s[negative] == '0' && text.len > 1)) {
        return false;
    }
    for (size_t i = negative; i < text.len; i++) {
        if (s[i] < '0' || s[i] > '9' || ckd_mul(&n, n, 10) ||
            ckd_add(&n, n, negative ? '0' - s[i] : s[i] - '0')) {
            return false;
        }
    }
    *out = n;
    return true;
}
