/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_KV_UTIL_H
#define RGUARD_TEST_KV_UTIL_H

/* Commands for the arena engine, applied outside any window. */

#include "raftlog/tool/kv/arena/engine.h"

#include <errno.h>
#include <raftguard/failpoint.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cmocka.h>

#include "common.h"

static inline struct kv_engine *open_engine(void)
{
    struct kv_engine *e = NULL;
    assert_int_equal(kv_engine_open(NULL, &e), 0);
    return e;
}

static inline struct kv_slice text(const char *s)
{
    return (struct kv_slice){s, strlen(s)};
}

/* Encodes into a buffer of exactly the size, so that sanitizers see every step too far. */
static inline void *encode(enum kv_op op, const struct kv_slice *args, unsigned n, size_t *len)
{
    *len = kv_command_size(args, n);
    void *cmd = malloc(*len);
    assert_non_null(cmd);
    kv_command_encode(cmd, op, args, n);
    return cmd;
}

static inline void *apply(struct kv_engine *e, enum kv_op op, const struct kv_slice *args,
                          unsigned n)
{
    size_t len;
    void *result = NULL;
    void *cmd = encode(op, args, n, &len);
    assert_int_equal(len % 8, 0);
    assert_int_equal(kv_engine_apply(e, 1, cmd, len, &result), 0);
    free(cmd);
    return result;
}

static inline enum kv_result_code set(struct kv_engine *e, struct kv_slice key,
                                      struct kv_slice value)
{
    const struct kv_slice args[] = {key, value};
    return kv_result_code(apply(e, KV_OP_SET, args, 2));
}

static inline uint64_t del(struct kv_engine *e, const char *key)
{
    const struct kv_slice args[] = {text(key)};
    void *result = apply(e, KV_OP_DEL, args, 1);
    assert_int_equal(kv_result_code(result), KV_COUNT);
    return (uint64_t)kv_result_count(result);
}

static inline void expect(const struct kv_engine *e, const char *key, const char *value)
{
    struct kv_slice got = {0};
    bool there = kv_engine_get(e, key, strlen(key), &got);
    assert_int_equal(there, value != NULL);
    if (value != NULL) {
        assert_int_equal(got.len, strlen(value));
        assert_memory_equal(got.data, value, got.len);
    }
}

static inline void expect_honest_digest(struct kv_engine *e)
{
    assert_int_equal(kv_engine_digest(e), kv_engine_digest_memory(e));
}

#endif
