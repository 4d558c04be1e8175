/* SPDX-License-Identifier: Apache-2.0 */
/* The input as an entry of rguard-kv and as a snapshot; then each line as a command, a second apart. */
#include "fuzz.h"
#include "raftlog/tool/kv/arena/engine.h"

#include <stdlib.h>
#include <string.h>

#define MAX_LINES 32
#define MAX_WORDS 16

static void run_line(struct kv_store *store, char *line, int64_t now)
{
    struct kv_slice argv[MAX_WORDS];
    unsigned argc = 0;
    void *result;
    for (const char *word; argc < MAX_WORDS && (word = strsep(&line, " ")) != NULL;) {
        argv[argc++] = (struct kv_slice){word, strlen(word)};
    }
    const size_t len = sizeof(struct kv_transaction) + kv_command_size(argv, argc);
    struct kv_transaction *entry = malloc(len);
    *entry = (struct kv_transaction){.op = KV_OP_TRANSACTION, .steps = 1, .now = now};
    entry->flags = len % 16 == 0 ? KV_REVISED : 0;
    kv_command_encode(entry + 1, 0, argv, argc);
    const uint64_t before = kv_engine_digest(store->engine.user);
    RGUARD_ASSERT(kv_read(store, store->workspace, entry) == 0);
    RGUARD_ASSERT(kv_engine_digest(store->engine.user) == before);
    RGUARD_ASSERT(kv_apply(store, entry, len, &result) == 0 && kv_result_answer(result) != NULL);
    free(entry);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static struct kv_engine *e;
    const struct kv_engine_limits limits = {
        .bytes = 40000, .buckets = 4, .samples = 2, .node_bytes = 8 << 20, .value_bytes = 8 << 20};
    char *text = strndup((const char *)data, size), *rest = text;
    void *result, *snapshot;
    size_t len;
    RGUARD_ASSERT(e != NULL || kv_engine_open(&limits, &e) == 0);
    if (kv_engine_restore(e, data, size) != 0) {
        RGUARD_ASSERT(kv_engine_restore(e, NULL, 0) == 0);
    }
    RGUARD_ASSERT(kv_engine_apply(e, 1, data, size, &result) == 0);
    for (int i = 1; i <= MAX_LINES && rest != NULL; i++) {
        run_line(kv_store_arena(e), strsep(&rest, "\n"), i * 1000);
    }
    RGUARD_ASSERT(kv_engine_snapshot(e, &snapshot, &len) == 0);
    RGUARD_ASSERT(kv_engine_restore(e, snapshot, len) == 0);
    free(snapshot);
    free(text);
    return 0;
}
