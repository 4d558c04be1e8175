/* SPDX-License-Identifier: Apache-2.0 */
/* Encodes the envelope around each command.
 *
 * Invariant: a command is checksummed once, when it is proposed, and that checksum stays with it
 * until it is applied. */
#include "guard/support/testing.h"
#include "raftlog/node/node.h"

#include <raftguard/crc32c.h>

/* The envelope goes with a command from rguard_propose() to the engine's apply, through every
 * memory, wire and disk. It has two formats:
 *
 *     {magic u32, crc32c(length, command) u32, length u32, 0 u32} command
 *     {magic u32, crc32c(the rest) u32, length u32, 1 + version u32} request-id command
 *     request-id = {client u64, number u64, bytes of the answer u32, registers u32}
 *
 * The second has another magic, so that a release without client sessions never applies it. A
 * release without engine versions accepts only a 1 in the fourth word. */

#define ENVELOPE_MAGIC 0x56454752u /* "RGEV" */

static uint32_t envelope_crc(const uint8_t *head, const void *cmd, size_t len)
{
    return rguard_crc32c(rguard_crc32c(0, head + 8, 8), cmd, len);
}

void rguard__envelope_write(uint8_t *head, const void *cmd, size_t len)
{
    RGUARD_TEST_ASSERT(len <= UINT32_MAX);
    rguard__put32(head, ENVELOPE_MAGIC);
    rguard__put32(head + 8, (uint32_t)len);
    rguard__put32(head + 12, 0);
    rguard__put32(head + 4, envelope_crc(head, cmd, len));
}

void rguard__request_id_write(uint8_t *head, const struct rguard_request_id *t, const void *cmd,
                              size_t len)
{
    rguard__put32(head, RGUARD_REQUEST_ID_MAGIC);
    uint8_t *id = rguard__put32(rguard__put32(head + 8, (uint32_t)len + RGUARD_REQUEST_ID_BYTES),
                                1u + t->version);
    uint8_t *p = rguard__put64(rguard__put64(id, t->client), t->number);
    rguard__put32(rguard__put32(p, t->answer_bytes), t->registers);
    rguard__put32(head + 4,
                  rguard_crc32c(envelope_crc(head, id, RGUARD_REQUEST_ID_BYTES), cmd, len));
}

static bool is_of_known_kind(const uint8_t *head, size_t len)
{
    struct rguard_request_id t;
    if (rguard__get32(head) == ENVELOPE_MAGIC) {
        return rguard__get32(head + 12) == 0;
    }
    return rguard__request_id_read(&(struct raft_buffer){(void *)(uintptr_t)head, len}, &t) &&
           rguard__get32(head + 12) == 1u + t.version && t.answer_bytes <= RGUARD_MAX_ANSWER;
}

int rguard__envelope_check(const void *buf, size_t len)
{
    const uint8_t *head = buf;
    if (RGUARD_TEST_OFF("envelope")) {
        return 0;
    }
    if (len < RGUARD_ENVELOPE_BYTES || !is_of_known_kind(head, len) ||
        rguard__get32(head + 8) != len - RGUARD_ENVELOPE_BYTES ||
        rguard__get32(head + 4) != rguard_crc32c(0, head + 8, len - 8)) {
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
