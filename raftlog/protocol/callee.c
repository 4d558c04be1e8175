/* SPDX-License-Identifier: Apache-2.0 */
/* Names the node that a caller means, and recognises this one. callee.h has the rules.
 *
 * Tests: tests/unit/test_handshake.c, tests/integration/test_two_clusters.py. */
#include "raftlog/protocol/callee.h"
#include "guard/support/testing.h"
#include "raftlog/protocol/protocol.h"

#include <raftguard/crc32c.h>

static uint32_t checksum(const char *address)
{
    return address != NULL ? rguard_crc32c(0, address, strlen(address)) | 1 : 0;
}

static uint32_t first_addresses(const struct rguard_peers *ps)
{
    return ps->first.index == 1 ? ps->first.addresses : 0;
}

uint64_t rguard__callee(const struct rguard_peers *ps, const char *address)
{
    /* A node under repair may not know its first configuration, and has no entries to give. */
    if (address == NULL || rguard__is_repairing(ps->node)) {
        return RGUARD_ANY_CALLEE;
    }
    return (uint64_t)first_addresses(ps) << 32 | checksum(address);
}

bool rguard__is_callee(const struct rguard_peers *ps, uint64_t callee)
{
    const struct rguard_replica_options *o = &ps->node->opt;
    const uint32_t meant = (uint32_t)callee, theirs = (uint32_t)(callee >> 32);
    const uint32_t ours = first_addresses(ps);
    if (callee == RGUARD_ANY_CALLEE || RGUARD_TEST_OFF("callee")) {
        return true;
    }
    if (meant == checksum(o->address) || meant == checksum(rguard__address_of(ps, o->id))) {
        return true;
    }
    /* A node under repair cannot tell whether its founders have used other addresses, if it lacks entry 1. */
    if (ours == 0) {
        return theirs != 0 && rguard__is_repairing(ps->node);
    }
    return theirs != 0 && theirs != ours;
}
