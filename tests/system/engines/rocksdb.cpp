/* SPDX-License-Identifier: Apache-2.0 */
/* The engine on RocksDB is the store of examples/rocksdb. Its blocks are copies of the values, like
 * those that RocksDB's interface for C returns. */
#include "engine.h"
#include "examples/rocksdb/store.hpp"

#include <err.h>
#include <cstdlib>
#include <cstring>

static rguard_program program;

void engine_open(rguard_engine *engine)
{
    const auto apply = engine->apply;
    rguard_replica_options options = {};
    options.dir = ".";
    program = store::program();
    if (program.configure(program.engine->user, &options) != 0) {
        errx(1, "the store refuses its setup");
    }
    *engine = *program.engine;
    engine->apply = apply;
}

void engine_close(void)
{
    program.close(program.engine->user);
}

void engine_put(const char *key, const char *value)
{
    const std::string command = std::string(key) + " " + value;
    void *result = nullptr;
    if (program.engine->apply(program.engine->user, 0, command.data(), command.size(), &result) !=
        0) {
        errx(1, "the store has failed");
    }
}

char *engine_block(const char *key)
{
    std::optional<std::string> value;
    if (store::get(key, value) != 0 || !value) {
        errx(1, "the store has lost %s", key);
    }
    return strdup(value->c_str());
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
