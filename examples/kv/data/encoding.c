/* SPDX-License-Identifier: Apache-2.0 */

/* Commands as they stand in the log, and their results; engine.h has the layout. */

#include "examples/kv/arena/engine.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#define MAX_COUNT 9999999999999999

size_t kv_command_size(const struct kv_slice *args, unsigned n)
{
    size_t size = KV_COMMAND_HEADER;
    for (unsigned i = 0; i < n; i++) {
        size += sizeof(uint32_t) + args[i].len;
    }
    return (size + 7) & ~(size_t)7;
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

int kv_command_check(const void *cmd, size_t len, enum kv_op *op, unsigned *n)
{
    const unsigned char *p = cmd;
    uint32_t length;
    uint16_t argc;
    if (len < KV_COMMAND_HEADER) {
        return RGUARD_EPROTO;
    }
    memcpy(&argc, p + 2, sizeof argc);
    memcpy(&length, p + 4, sizeof length);
    if (length < KV_COMMAND_HEADER || length > len || len - length > 7 || p[1] != 0) {
        return RGUARD_EPROTO;
    }
    const bool set = p[0] == KV_OP_SET || p[0] == KV_OP_SET_WIDE;
    size_t at = KV_COMMAND_HEADER;
    for (unsigned i = 0; i < argc; i++) {
        uint32_t arg;
        if (length - at < sizeof arg) {
            return RGUARD_EPROTO;
        }
        memcpy(&arg, p + at, sizeof arg);
        bool value = set && i == 1;
        if (arg > (value ? KV_MAX_VALUE : KV_MAX_KEY) || arg > length - at - sizeof arg) {
            return RGUARD_EPROTO;
        }
        at += sizeof arg + arg;
    }
    bool fits = (set && argc == 2) || (p[0] == KV_OP_DEL && argc >= 1 && argc <= KV_MAX_ARGS) ||
                (p[0] == KV_OP_FLUSH && argc == 0) || (p[0] == KV_OP_INCR && argc == 1);
    if (!fits || at != length) {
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

bool kv_integer(struct kv_slice text, int64_t *out)
{
    const char *s = text.data;
    const bool negative = text.len > 0 && s[0] == '-';
    int64_t n = 0;
    if (text.len == negative || (s[negative] == '0' && text.len > 1)) {
        return false;
    }
    for (size_t i = negative; i < text.len; i++) {
        if (s[i] < '0' || s[i] > '9' || n > (INT64_MAX - (s[i] - '0')) / 10) {
            return false;
        }
        n = n * 10 + (s[i] - '0');
    }
    *out = negative ? -n : n;
    return true;
}

struct kv_increment kv_increment(const struct kv_slice *old)
{
    struct kv_increment next = {.result = (void *)(uintptr_t)KV_NO_NUMBER};
    int64_t n = 0;
    if (old == NULL || (kv_integer(*old, &n) && n >= -MAX_COUNT && n < MAX_COUNT)) {
        next.len = (size_t)snprintf(next.text, sizeof next.text, "%" PRId64, n + 1);
        next.result = (void *)((uintptr_t)(n + 1) << 8 | KV_COUNT);
    }
    return next;
}
