/* SPDX-License-Identifier: Apache-2.0 */
/* The bytes of a convoy, the one kind of frame that hosts send each other.
 *
 *     convoy  = serial u64, any number of messages
 *     message = {group u64, nonce u64, type u32, length u32} body
 *
 * The nonce is that of the sending replica: a group that is opened again has had a restart. Serials
 * have a gap wherever something was lost. */
#include "raftlog/multiraft/hosting.h"

uint8_t *rguard__convoy_put(uint8_t *at, const struct message *m)
{
    at = rguard__put64(rguard__put64(at, m->group), m->nonce);
    return rguard__put32(rguard__put32(at, m->type), (uint32_t)m->len);
}

bool rguard__convoy_next(const uint8_t **at, const uint8_t *end, struct message *out)
{
    const uint8_t *p = *at;
    const size_t left = (size_t)(end - p);
    if (left < MESSAGE_HEAD || rguard__get32(p + 20) > left - MESSAGE_HEAD) {
        return false;
    }
    *out = (struct message){.group = rguard__get64(p),
                            .nonce = rguard__get64(p + 8),
                            .type = rguard__get32(p + 16),
                            .len = rguard__get32(p + 20),
                            .body = p + MESSAGE_HEAD};
    *at = out->body + out->len;
    return true;
}
