/* SPDX-License-Identifier: Apache-2.0 */
/* The input is a datagram that may be a warning. It is tried as it is, and with its digest made right.
 *
 * Only the known process of the peer is believed, only for this group, and no warning is taken twice. */
#include "fuzz.h"

#include "raftlog/protocol/protocol.h"

#include <openssl/sha.h>
#include <stdlib.h>
#include <string.h>

enum { GROUP = 7, PEER = 2, NONCE = 4, HEAD = 40 };

static uint64_t boot_of(struct rguard_channel *c, uint64_t peer)
{
    (void)c, (void)peer;
    return NONCE;
}

static void receive(struct rguard_peers *ps, const uint8_t *bytes, size_t len)
{
    struct rguard_fault_message w;
    uint64_t group = 0;
    const uint64_t from = rguard__fault_message_receive(ps, bytes, len, &w);
    if (from != 0) {
        RGUARD_ASSERT(rguard__is_fault_message(bytes, len, &group) && group == GROUP);
        RGUARD_ASSERT(from == PEER && rguard__get64(bytes + 24) == NONCE);
        RGUARD_ASSERT(memcmp(&w, bytes + HEAD, sizeof w) == 0);
        RGUARD_ASSERT(rguard__fault_message_receive(ps, bytes, len, &w) == 0);
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static const struct rguard_channel_ops ops = {.nonce = boot_of};
    static const uint8_t key[RGUARD_HANDOVER_KEY];
    static struct rguard_node node = {.opt = {.id = 1, .group = GROUP}, .net = &ops};
    static struct rguard_peers ps;
    memset(&ps, 0, sizeof ps);
    ps.node = &node;
    rguard__peer_record(&ps, PEER)->boot.status = RGUARD_PEER_SAME_CLUSTER;
    receive(&ps, data, size);
    uint8_t *sealed = malloc(size + SHA256_DIGEST_LENGTH);
    RGUARD_ASSERT(sealed != NULL);
    rguard__sign(key, memcpy(sealed, data, size), size, sealed + size);
    receive(&ps, sealed, size + SHA256_DIGEST_LENGTH);
    free(sealed);
    return 0;
}
