/* SPDX-License-Identifier: Apache-2.0 */
/* The input as a snapshot of the test library, in one piece and as a stream. */
#include "fuzz.h"

/* The target includes the reader's source, so that it can give it a stream and see its table. */
#define rguard_stream_read read_input
#include "raftlog/test_node/numbered.c"

static const uint8_t *input;
static size_t unread;
/* The reader has left this many bytes to the engine. */
static uint64_t engines_bytes;

int read_input(rguard_stream *in, void *buf, size_t len)
{
    (void)in;
    if (len > unread) {
        return RGUARD_EPROTO;
    }
    memcpy(buf, input, len);
    input += len;
    unread -= len;
    return 0;
}

void rguard_test_reply_status(rguard_test_reply *out, const char *error)
{
    (void)out, (void)error;
}

void rguard_test_reply_bytes(rguard_test_reply *out, const void *data, size_t len)
{
    (void)out, (void)data, (void)len;
}

static int engine_restore(void *user, const void *data, size_t len)
{
    (void)user, (void)data;
    engines_bytes = len;
    return 0;
}

static int engine_load(void *user, const struct rguard_load *what)
{
    RGUARD_ASSERT(what->bytes == unread);
    return engine_restore(user, NULL, unread);
}

static int engine_digest(void *user, const struct rguard_load *what, uint64_t *digest)
{
    *digest = 0;
    return engine_load(user, what);
}

/* Every key of a table that was taken is found, and has its value within its record. */
static void check_table(void)
{
    for (uint64_t at = 0; at < table->end; at += record_at(at)->bytes) {
        const struct record *r;
        RGUARD_ASSERT(find_record(record_at(at)->key, &r) == 0 && r != NULL);
        const char *value = r->key + strlen(r->key) + 1;
        RGUARD_ASSERT(value + strlen(value) < (const char *)r + r->bytes);
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    const struct rguard_load what = {.bytes = size};
    struct rguard_engine engine = {
        .restore = engine_restore, .load = engine_load, .digest_snapshot = engine_digest};
    struct rguard_test_node node = {0};
    uint64_t digest;
    RGUARD_ASSERT(rguard__test_add_numbers(&engine, &node) == 0);
    const int rc = engine.restore(NULL, data, size);
    const uint64_t rest = engines_bytes;
    check_table();

    input = data, unread = size;
    RGUARD_ASSERT((engine.load(NULL, &what) == 0) == (rc == 0) && engines_bytes == rest);
    check_table();

    input = data, unread = size;
    const int skipped = engine.digest_snapshot(NULL, &what, &digest);
    RGUARD_ASSERT(rc != 0 || size == 0 || (skipped == 0 && engines_bytes == rest));
    forget_keys();
    munmap(table, TABLE_BYTES);
    return 0;
}
