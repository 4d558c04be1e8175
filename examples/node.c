/* SPDX-License-Identifier: Apache-2.0 */
/* An engine and its test node (docs/testing/measuring-recovery.md). The engine is a ledger: a list
 * of amounts, to which each command appends one.
 *
 *     cc node.c $(pkg-config --cflags --libs raftguard-test-node raftguard-heap) -o ledger */
#include <errno.h>
#include <raftguard/test_node.h>
#include <stdlib.h>
#include <string.h>

/* ---- the engine ------------------------------------------------------------------------------ */

static uint64_t *amounts, checksum;
static size_t length, capacity;

static int append(uint64_t amount)
{
    if (length == capacity) {
        uint64_t *grown = realloc(amounts, (2 * capacity + 1) * sizeof *amounts);
        if (grown == NULL) {
            return -ENOMEM;
        }
        amounts = grown;
        capacity = 2 * capacity + 1;
    }
    amounts[length++] = amount;
    checksum = checksum * 31 + amount;
    return 0;
}

static int append_all(const void *bytes, size_t len)
{
    int rc = len % sizeof *amounts == 0 ? 0 : RGUARD_EPROTO;
    for (size_t at = 0; rc == 0 && at < len; at += sizeof *amounts) {
        uint64_t amount;
        memcpy(&amount, (const char *)bytes + at, sizeof amount);
        rc = append(amount);
    }
    return rc;
}

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)result;
    return append_all(cmd, len);
}

static int snapshot(void *user, void **data, size_t *len)
{
    (void)user;
    *len = length * sizeof *amounts;
    *data = malloc(*len + 1);
    if (*data != NULL && length > 0) {
        memcpy(*data, amounts, *len);
    }
    return *data != NULL ? 0 : -ENOMEM;
}

static int restore(void *user, const void *data, size_t len)
{
    (void)user;
    length = checksum = 0;
    return append_all(data, len);
}

static uint64_t digest(void *user)
{
    (void)user;
    return checksum;
}

static const struct rguard_engine engine = {.size = sizeof engine,
                                            .apply = apply,
                                            .snapshot = snapshot,
                                            .restore = restore,
                                            .digest = digest};

/* ---- the test node --------------------------------------------------------------------------- */

static size_t command(void *user, uint64_t n, void *buf, size_t cap)
{
    (void)user, (void)cap;
    const uint64_t amount = 1000 + n;
    memcpy(buf, &amount, sizeof amount);
    return sizeof amount;
}

static bool check(void *user, uint64_t n, uint64_t count)
{
    (void)user;
    return length == count && amounts[n] == 1000 + n;
}

int main(int argc, char **argv)
{
    const struct rguard_test_node node = {
        .size = sizeof node, .engine = &engine, .command = command, .check = check};
    return rguard_test_node_main(&node, argc, argv);
}
