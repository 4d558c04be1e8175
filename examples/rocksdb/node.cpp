/* SPDX-License-Identifier: Apache-2.0 */
/* The same store as a node for rguard-converge, rguard-chaos and rguard-sanitize.
 *
 *     c++ -std=c++17 -g node.cpp store.cpp $(pkg-config --cflags --libs raftguard-test-node raftguard-heap) -lrocksdb -o node */
#include "store.hpp"

#include <raftguard/test_node.h>

#include <cinttypes>
#include <cstdio>
#include <cstdlib>

namespace {

/* Each command adds a key of its own, and overwrites one that all have in common. */
size_t command(void *, uint64_t n, void *buf, size_t cap)
{
    return static_cast<size_t>(std::snprintf(
        static_cast<char *>(buf), cap, "k%" PRIu64 " %" PRIu64 " count %" PRIu64, n, n, n + 1));
}

bool holds(const std::string &key, uint64_t number)
{
    std::optional<std::string> value;
    if (store::get(key, value) != 0) {
        std::abort(); /* A check cannot return an error. The replica restarts, and rebuilds. */
    }
    return value == std::to_string(number);
}

bool check(void *, uint64_t n, uint64_t count)
{
    return holds("k" + std::to_string(n), n) && holds("count", count);
}

int open_store(void *, const char *directory)
{
    store::set_directory(directory);
    return 0;
}

void close_store(void *)
{
    store::close();
}

}  // namespace

int main(int argc, char **argv)
{
    rguard_test_node node = {};
    node.size = sizeof node;
    node.engine = store::engine();
    node.command = command;
    node.check = check;
    node.open = open_store;
    node.close = close_store;
    return rguard_test_node_main(&node, argc, argv);
}
