/* SPDX-License-Identifier: Apache-2.0 */
/* The same store as a node for rguard-converge, rguard-chaos and rguard-sanitize.
 *
 *     cc -g node.c store.c $(pkg-config --cflags --libs raftguard-test-node raftguard-heap) -lrocksdb -o node */
#include "store.h"

#include <inttypes.h>
#include <raftguard/test_node.h>

/* Each command adds a key of its own, and overwrites one that all have in common. */
static size_t command(void *user, uint64_t n, void *buf, size_t cap)
{
    return (size_t)snprintf(buf, cap, "k%" PRIu64 " %" PRIu64 " count %" PRIu64, n, n, n + 1);
}

static bool holds(const char *key, uint64_t number)
{
    char *value = store_get(key);
    const bool is_equal = value != NULL && strtoull(value, NULL, 10) == number;
    free(value);
    return is_equal;
}

static bool check(void *user, uint64_t n, uint64_t count)
{
    char key[32];
    snprintf(key, sizeof key, "k%" PRIu64, n);
    return holds(key, n) && holds("count", count);
}

static int open_store(void *user, const char *dir)
{
    store_dir = dir;
    return 0;
}

static void close_store(void *user)
{
    store_close();
}

int main(int argc, char **argv)
{
    const struct rguard_test_node node = {.size = sizeof node,
                                          .engine = &store_engine,
                                          .command = command,
                                          .check = check,
                                          .open = open_store,
                                          .close = close_store};
    return rguard_test_node_main(&node, argc, argv);
}
