/* SPDX-License-Identifier: Apache-2.0 */
/* The engine on RocksDB is the store of examples/rocksdb. Its blocks are the values that RocksDB
 * returns. */
#include "engine.h"
#include "examples/rocksdb/store.h"

#include <err.h>

void engine_open(struct rguard_engine *engine)
{
    struct rguard_engine store = store_engine;
    store.apply = engine->apply;
    *engine = store;
    store_dir = ".";
}

void engine_close(void)
{
    store_close();
}

void engine_put(const char *key, const char *value)
{
    char *command;
    const int len = asprintf(&command, "%s %s", key, value);
    if (len < 0 || store_engine.apply(NULL, 0, command, (size_t)len, &(void *){NULL}) != 0) {
        errx(1, "out of memory");
    }
    free(command);
}

char *engine_block(const char *key)
{
    return store_get(key);
}

void engine_release(const char *key, char *block)
{
    (void)key;
    free(block);
}

void *engine_alloc(size_t len)
{
    return malloc(len);
}

void engine_free(void *pointer)
{
    free(pointer);
}
