/* SPDX-License-Identifier: Apache-2.0 */
/* What two nodes show each other in an enquiry. Little endian; more may follow in a later release:
 *
 *     flags u32 (1 joins, 2 final, 4 moving), length of members u32,
 *     cluster, last_term, last_index, echo u64, members (libraft/conf.c) */
#include "raftlog/protocol/peers.h"

#define HEAD_BYTES 40u

enum { JOINS = 1, FINAL = 2, MOVING = 4 };

size_t rguard__card_write(const struct rguard_card *card, uint8_t *bytes)
{
    const size_t len = rguard__conf_size(&card->members);
    if (HEAD_BYTES + len > RGUARD_ENQUIRY_BYTES) {
        return 0;
    }
    uint8_t *p = rguard__put32(
        bytes, (uint32_t)(card->joins * JOINS | card->final * FINAL | card->moving * MOVING));
    p = rguard__put32(p, (uint32_t)len);
    p = rguard__put64(p, card->cluster);
    p = rguard__put64(p, card->last_term);
    p = rguard__put64(p, card->last_index);
    rguard__conf_encode(rguard__put64(p, card->echo), &card->members);
    return HEAD_BYTES + len;
}

int rguard__card_read(const uint8_t *bytes, size_t len, struct rguard_card *card)
{
    if (len < HEAD_BYTES || rguard__get32(bytes + 4) > len - HEAD_BYTES) {
        return RGUARD_EPROTO;
    }
    *card = (struct rguard_card){.joins = (rguard__get32(bytes) & JOINS) != 0,
                                 .final = (rguard__get32(bytes) & FINAL) != 0,
                                 .moving = (rguard__get32(bytes) & MOVING) != 0,
                                 .cluster = rguard__get64(bytes + 8),
                                 .last_term = rguard__get64(bytes + 16),
                                 .last_index = rguard__get64(bytes + 24),
                                 .echo = rguard__get64(bytes + 32)};
    return rguard__conf_decode(bytes + HEAD_BYTES, rguard__get32(bytes + 4), &card->members);
}
