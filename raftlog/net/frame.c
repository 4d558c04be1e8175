/* SPDX-License-Identifier: Apache-2.0 */
/* Frames: what every message between two nodes travels in, whatever carries it.
 *
 *     frame = {magic u32, version u16, type u16, length u32, crc32c u32, sender u64, receiver u64,
 *              boot nonce u64} body
 *
 * A frame is sound if and only if magic and version are ours, the length is within the cap of its
 * type, and the checksum over header (without itself) and body matches. In version 2 it is seeded
 * with the id of the cluster, so a frame of another one is not sound; version 1 names none. Until a
 * HELLO has come nothing longer than one, or than an enquiry, is taken. */
#include "raftlog/net/wire.h"

#include <raftguard/crc32c.h>
#include <raftguard/testing.h>

#define FRAME_MAGIC   0x31464752u /* "RGF1" */
#define FRAME_PLAIN   1u          /* versions */
#define FRAME_CLUSTER 2u

static uint32_t frame_crc(const uint8_t *bytes, size_t len, uint64_t cluster)
{
    uint8_t id[8];
    rguard__put64(id, cluster);
    uint32_t crc = rguard_crc32c(cluster != 0 ? rguard_crc32c(0, id, 8) : 0, bytes, 12);
    return rguard_crc32c(crc, bytes + 16, RGUARD_FRAME_HEAD - 16 + len);
}

void rguard__frame_seal(uint8_t *bytes, const struct rguard_frame *f)
{
    rguard__put32(bytes, FRAME_MAGIC);
    rguard__put32(bytes + 4,
                  (f->cluster != 0 ? FRAME_CLUSTER : FRAME_PLAIN) | (uint32_t)f->type << 16);
    rguard__put32(bytes + 8, (uint32_t)f->len);
    rguard__put64(bytes + 16, f->from);
    rguard__put64(bytes + 24, f->to);
    rguard__put64(bytes + 32, f->nonce);
    rguard__put32(bytes + 12, frame_crc(bytes, f->len, f->cluster));
}

size_t rguard__frame_limit(const struct rguard_channel_config *cfg, bool known, uint16_t type)
{
    if (type == RGUARD_FRAME_ENQUIRY || type == RGUARD_FRAME_ANSWER) {
        return RGUARD_ENQUIRY_BYTES;
    }
    if (!known) {
        return RGUARD_MAX_ADDRESS; /* of a HELLO */
    }
    return type == RAFT_IO_INSTALL_SNAPSHOT ? cfg->max_snapshot : cfg->max_frame;
}

int64_t rguard__frame_measure(const struct rguard_channel_config *cfg, bool known,
                              const uint8_t *bytes, size_t have)
{
    if (have < RGUARD_FRAME_HEAD) {
        return 0;
    }
    uint32_t len = rguard__get32(bytes + 8);
    uint16_t type = (uint16_t)(rguard__get32(bytes + 4) >> 16);
    size_t cap = rguard__frame_limit(cfg, known, type);
    if (rguard__get32(bytes) != FRAME_MAGIC) {
        return RGUARD_EPROTO;
    }
    uint32_t version = rguard__get32(bytes + 4) & 0xffffu;
    if (version != FRAME_PLAIN && version != FRAME_CLUSTER) {
        return RGUARD_EUNSUPPORTED;
    }
    return len > cap ? RGUARD_ETOOBIG : (int64_t)len + RGUARD_FRAME_HEAD;
}

int rguard__frame_open(const uint8_t *bytes, uint64_t cluster, struct rguard_frame *out)
{
    bool named = (rguard__get32(bytes + 4) & 0xffffu) == FRAME_CLUSTER;
    *out = (struct rguard_frame){.type = (uint16_t)(rguard__get32(bytes + 4) >> 16),
                                 .from = rguard__get64(bytes + 16),
                                 .to = rguard__get64(bytes + 24),
                                 .nonce = rguard__get64(bytes + 32),
                                 .len = rguard__get32(bytes + 8),
                                 .body = bytes + RGUARD_FRAME_HEAD,
                                 .cluster = named ? cluster : 0};
    if (named && cluster == 0) {
        return RGUARD_ECHECKSUM;
    }
    return rguard__get32(bytes + 12) == frame_crc(bytes, out->len, out->cluster) ||
                   RGUARD_TEST_OFF("frame_crc")
               ? 0
               : RGUARD_ECHECKSUM;
}
