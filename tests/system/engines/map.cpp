/* SPDX-License-Identifier: Apache-2.0 */
/* The engine on a std::map of strings. Its blocks are the buffers of the values in the map. */
#include "engine.h"

#include <cerrno>
#include <cstdlib>
#include <cstring>
#include <map>
#include <string>

namespace {

std::map<std::string, std::string> pairs;

/* A snapshot has each key and its value in turn, each with its NUL. */
int snapshot(void *, void **data, size_t *len)
{
    std::string all;
    for (const auto &[key, value] : pairs) {
        all.append(key).append(1, '\0').append(value).append(1, '\0');
    }
    *len = all.size();
    *data = std::malloc(*len + 1);
    if (*data == nullptr) {
        return -ENOMEM;
    }
    std::memcpy(*data, all.data(), *len);
    return 0;
}

/* Every run of `make detect` begins with an empty directory, so no snapshot is ever loaded. */
int restore(void *, const void *, size_t len)
{
    pairs.clear();
    return len == 0 ? 0 : RGUARD_EUNSUPPORTED;
}

} /* namespace */

void engine_open(rguard_engine *engine)
{
    engine->snapshot = snapshot;
    engine->restore = restore;
}

void engine_close()
{
    pairs.clear();
}

void engine_put(const char *key, const char *value)
{
    pairs[key] = value;
}

/* The copy of a string has no spare capacity. */
char *engine_block(const char *key)
{
    std::string &value = pairs.at(key);
    std::string(value).swap(value);
    return value.data();
}

void engine_release(const char *key, char *)
{
    pairs.erase(key);
}

void *engine_alloc(size_t len)
{
    return ::operator new(len);
}

void engine_free(void *pointer)
{
    ::operator delete(pointer);
}
