/* SPDX-License-Identifier: Apache-2.0 */
/* The envelope goes with a command from rguard_propose() to the engine's apply, through every
 * memory, wire and disk:
 *
 *     {magic u32, crc32c(length, command) u32, length u32, 0 u32} command */
#include "raftlog/support/support.h"

#include <raftguard/crc32c.h>
#include <raftguard/testing.h>

#define ENVELOPE_MAGIC 0x56454752u /* "RGEV" */

static uint32_t envelope_crc(const uint8_t *head, const void *cmd, size_t len)
{
    return rguard_crc32c(rguard_crc32c(0, head + 8, 8), cmd, len);
}

void rguard__envelope_write(uint8_t *head, const void *cmd, size_t len)
{
    rguard__put32(head, ENVELOPE_MAGIC);
    rguard__put32(head + 8, (uint32_t)len);
    rguard__put32(head + 12, 0);
    rguard__put32(head + 4, envelope_crc(head, cmd, len));
}

int rguard__envelope_check(const void *buf, size_t len)
{
    const uint8_t *head = buf;
    if (RGUARD_TEST_OFF("envelope")) {
        return 0;
    }
    if (len < RGUARD_ENVELOPE_BYTES || rguard__get32(head) != ENVELOPE_MAGIC ||
        rguard__get32(head + 8) != len - RGUARD_ENVELOPE_BYTES ||
        rguard__get32(head + 4) !=
            envelope_crc(head, head + RGUARD_ENVELOPE_BYTES, len - RGUARD_ENVELOPE_BYTES)) {
        return RGUARD_ECHECKSUM;
    }
    return 0;
}

bool rguard__entries_intact(const struct raft_entry *entries, unsigned n)
{
    for (unsigned i = 0; i < n; i++) {
        if (entries[i].type == RAFT_COMMAND &&
            rguard__envelope_check(entries[i].buf.base, entries[i].buf.len) != 0) {
            return false;
        }
    }
    return true;
}
