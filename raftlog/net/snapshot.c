/* SPDX-License-Identifier: Apache-2.0 */
/* Encodes and decodes the snapshot messages OFFER, WANT and PART, which share one format:
 *
 *     {index, bytes, form, round, at, upto u64, crc u32, crc of the payload u32} payload
 *
 * An OFFER's payload ends with {length u32, crc u32} of the list of linked files, if there is one.
 * The range from `at` up to `upto` lies in the data or in that list, and never in both.
 *
 * A chunk's CRC is computed where it is read from the disk, long before the CRC of its frame, so it
 * also covers the time that the chunk spends in memory. */
#include "raftlog/net/snapshot.h"
#include "guard/support/testing.h"

#include <raftguard/crc32c.h>

#include <errno.h>

#define CHUNK_BYTES (256u << 10)

size_t rguard__chunk_bytes(const struct rguard_node *node)
{
    return node->env.chunk_bytes != 0 ? node->env.chunk_bytes : CHUNK_BYTES;
}

bool rguard__same_data(const struct rguard_transfer *a, const struct rguard_transfer *b)
{
    return a->index == b->index && a->bytes == b->bytes && a->crc == b->crc &&
           a->form.section == b->form.section && a->form.files == b->form.files;
}

void rguard__list_offer_put(uint8_t p[RGUARD_LIST_OFFER_BYTES], struct rguard_list_offer list)
{
    rguard__put32(rguard__put32(p, list.bytes), list.crc);
}

struct rguard_list_offer rguard__list_offer_get(const uint8_t *p, size_t len, size_t most)
{
    if (len < RGUARD_LIST_OFFER_BYTES || rguard__get32(p) == 0 || rguard__get32(p) > most) {
        return (struct rguard_list_offer){.bytes = 0};
    }
    return (struct rguard_list_offer){rguard__get32(p), rguard__get32(p + 4)};
}

int rguard__transfer_send(const struct rguard_node *node, uint64_t peer, uint16_t type,
                          const struct rguard_transfer *t)
{
    RGUARD_ASSERT(type >= RGUARD_FRAME_OFFER && type <= RGUARD_FRAME_PART);
    uint8_t head[RGUARD_TRANSFER_HEAD];
    if (!rguard__may(node, RGUARD_MAY_TALK)) {
        return -ENOTCONN;
    }
    uint8_t *p = rguard__put64(head, t->index);
    p = rguard__put64(p, t->bytes);
    p = rguard__form_put(p, t->form);
    p = rguard__put64(p, t->round);
    p = rguard__put64(p, t->at);
    p = rguard__put64(p, t->upto);
    rguard__put32(rguard__put32(p, t->crc), t->rest_crc);
    const struct iovec iov[2] = {{head, sizeof head}, {(void *)(uintptr_t)t->rest, t->len}};
    return node->net->send(node->channel, peer, type, iov, t->len > 0 ? 2 : 1, NULL, NULL);
}

int rguard__transfer_decode(const uint8_t *body, size_t len, struct rguard_transfer *t)
{
    if (len < RGUARD_TRANSFER_HEAD) {
        return RGUARD_EPROTO;
    }
    *t = (struct rguard_transfer){.index = rguard__get64(body),
                                  .bytes = rguard__get64(body + 8),
                                  .round = rguard__get64(body + 24),
                                  .at = rguard__get64(body + 32),
                                  .upto = rguard__get64(body + 40),
                                  .crc = rguard__get32(body + 48),
                                  .rest_crc = rguard__get32(body + 52),
                                  .rest = body + RGUARD_TRANSFER_HEAD,
                                  .len = len - RGUARD_TRANSFER_HEAD};
    const uint64_t end = t->at < t->bytes ? t->bytes : t->bytes + UINT32_MAX;
    if (!rguard__form_get(body + 16, t->bytes, &t->form) || t->bytes > INT64_MAX || t->at > end ||
        t->upto > end) {
        return RGUARD_EPROTO;
    }
    return rguard_crc32c(0, t->rest, t->len) == t->rest_crc || RGUARD_TEST_OFF("chunk_crc")
               ? 0
               : RGUARD_ECHECKSUM;
}
