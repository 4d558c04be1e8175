/* SPDX-License-Identifier: Apache-2.0 */
/* Frames from peers: byte 0 is the frame's type, the rest its body. What decodes must encode
 * again, to no more bytes. */
#include "fuzz.h"
#include "raftlog/net/probe.h"
#include "raftlog/protocol/repair.h"

#include <raftguard/crc32c.h>

#include <stdlib.h>
#include <string.h>

static void as_a_card(const uint8_t *data, size_t size)
{
    struct rguard_membership_msg card;
    uint8_t again[RGUARD_QUERY_BYTES];
    if (rguard__membership_decode(data, size, &card) == 0) {
        RGUARD_ASSERT(rguard__membership_encode(&card, again) <= size);
        raft_configuration_close(&card.members);
    }
}

static void as_a_probe(const uint8_t *data, size_t size)
{
    struct rguard_probe_msg m;
    uint8_t again[RGUARD_PROBE_BYTES];
    if (rguard__probe_decode(data, size, &m)) {
        rguard__probe_encode(&m, again);
        RGUARD_ASSERT(m.time_ms >= 0 && memcmp(again, data, 4) == 0 &&
                      memcmp(again + 8, data + 8, 8) == 0);
    }
}

/* With its checksum made right, and of the kind that the type says. */
static void as_aid(uint8_t kind, const uint8_t *data, size_t size)
{
    struct rguard_repair_msg a = {.kind = kind, .items = data, .len = size};
    struct rguard_copy copy;
    uint8_t *body = malloc(RGUARD_REPAIR_MSG_HEAD + size);
    rguard__repair_msg_head(body, &a);
    memcpy(body + RGUARD_REPAIR_MSG_HEAD, data, size);
    (void)rguard__repair_msg_decode(data, size, &a);
    if (rguard__repair_msg_decode(body, RGUARD_REPAIR_MSG_HEAD + size, &a) &&
        kind == RGUARD_REPAIR_MSG_COPIES) {
        while (rguard__copy_next(&a, &copy)) {
            (void)rguard_crc32c(0, copy.record.data, copy.record.len);
        }
        RGUARD_ASSERT(a.len == 0);
    }
    free(body);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct raft_message m;
    if (size < 1) {
        return 0;
    }
    as_a_card(data + 1, size - 1);
    as_a_probe(data + 1, size - 1);
    as_aid(data[0], data + 1, size - 1);
    memset(&m, 0, sizeof m);
    (void)rguard__envelope_check(data + 1, size - 1);
    if (rguard__rpc_decode(data[0], data + 1, size - 1, &m) != 0) {
        return 0;
    }
    struct rguard_rpc_out out = {0};
    unsigned n = m.type == RAFT_IO_APPEND_ENTRIES ? m.append_entries.n_entries : 0;
    int rc = rguard__rpc_encode(&out, &m, 0, n);
    RGUARD_ASSERT(rc == 0 && out.len <= size + 64);
    free(out.bytes);
    rguard__rpc_discard(&m);
    return 0;
}
