/* SPDX-License-Identifier: Apache-2.0 */
/* Encodes and decodes frames, and the Raft messages inside them. Every message on a connection
 * between two nodes travels in a frame:
 *
 *     frame = {magic u32, version u16, type u16, length u32, crc32c u32, sender u64, receiver u64,
 *              boot nonce u64} body
 *
 * Invariant: a frame is valid if and only if its magic and version are known, its length is within
 * the limit for its type, and the checksum over the header (without itself) and the body matches.
 * In version 2 the checksum is seeded with the cluster id, so a frame from another cluster is
 * invalid; version 1 has no id. Until a HELLO has come, nothing longer than a HELLO or a membership
 * query is accepted. */
#include "raftlog/net/codec.h"
#include "guard/support/testing.h"

#include <raftguard/crc32c.h>

#include <errno.h>
#include <stdlib.h>
#include <string.h>

#define FRAME_MAGIC   0x31464752u /* The bytes spell "RGF1". */
#define FRAME_PLAIN   1u          /* Version 1 does not seed the checksum with a cluster id. */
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
    rguard__frame_head(bytes, f, &(struct iovec){bytes + RGUARD_FRAME_HEAD, f->len}, 1);
}

void rguard__frame_head(uint8_t *bytes, const struct rguard_frame *f, const struct iovec *body,
                        int n)
{
    RGUARD_ASSERT(f->len <= UINT32_MAX);
    rguard__put32(bytes, FRAME_MAGIC);
    rguard__put32(bytes + 4,
                  (f->cluster != 0 ? FRAME_CLUSTER : FRAME_PLAIN) | (uint32_t)f->type << 16);
    rguard__put32(bytes + 8, (uint32_t)f->len);
    rguard__put64(bytes + 16, f->from);
    rguard__put64(bytes + 24, f->to);
    rguard__put64(bytes + 32, f->nonce);
    uint32_t crc = frame_crc(bytes, 0, f->cluster);
    for (int i = 0; i < n; i++) {
        crc = rguard_crc32c(crc, body[i].iov_base, body[i].iov_len);
    }
    rguard__put32(bytes + 12, crc);
}

size_t rguard__frame_limit(const struct rguard_channel_config *cfg, bool known, uint16_t type)
{
    if (type == RGUARD_FRAME_QUERY || type == RGUARD_FRAME_ANSWER) {
        return RGUARD_QUERY_BYTES;
    }
    if (!known && !(type == RGUARD_FRAME_BACKUP_REPLY && cfg->takes_backups)) {
        return RGUARD_MAX_ADDRESS; /* That is the longest body of a HELLO. */
    }
    return cfg->max_frame;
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

/* ==== Raft messages =========================================================================== */

/* Everything is little-endian. A body that arrives here has passed its frame's checksum, but is not
 * trusted: every count and length is checked against the bytes that are there before anything is
 * allocated. TimeoutNow has no encoding, because libraft's leadership transfer lets a server vote
 * twice (defect D14) and is never used.
 *
 *   RequestVote          term, candidate, last_index, last_term u64;
 *                        flags u32 (1 disrupt, 2 pre-vote)
 *   RequestVoteResult    term u64; granted u32; kind u32 (0 not said, 1 pre-vote, 2 vote)
 *   AppendEntries        term, prev_index, prev_term, commit u64; n u32;
 *                        n x {term u64, type u32, len u32}; the entries' bytes, one after another
 *   AppendEntriesResult  term, rejected, last_index u64
 *   InstallSnapshot      term, last_index, last_term, conf_index u64; conf_len u32; conf; data */

#define ENTRY_BYTES  16u
#define APPEND_HEAD  36u
#define INSTALL_HEAD 36u
/* An entry of at least this many bytes is sent from where it lies. */
#define IN_PLACE_BYTES 4096u

enum { FLAG_DISRUPT = 1, FLAG_PRE_VOTE = 2 };

/* ---- encoding -------------------------------------------------------------------------------- */

/* Sets the length of @out to @len, and grows its buffer if need be. */
static int reserve(struct rguard_rpc_out *out, size_t len)
{
    if (len > out->cap) {
        size_t cap = len + len / 2;
        uint8_t *bytes = realloc(out->bytes, cap);
        if (bytes == NULL) {
            return -ENOMEM;
        }
        out->bytes = bytes;
        out->cap = cap;
    }
    out->len = len;
    return 0;
}

/* Sets @part, and returns 1, or 0 if it is empty. */
static int add_part(struct iovec *part, void *bytes, size_t len)
{
    *part = (struct iovec){bytes, len};
    return len > 0;
}

int rguard__append_encode(struct rguard_rpc_out *out, const struct raft_append_entries *a,
                          unsigned first, unsigned n, struct iovec *parts, int most)
{
    RGUARD_ASSERT(first + n <= a->n_entries);
    size_t bytes = APPEND_HEAD + (size_t)n * ENTRY_BYTES;
    for (unsigned i = first; i < first + n; i++) {
        bytes += a->entries[i].buf.len;
    }
    int rv = reserve(out, bytes);
    if (rv != 0) {
        return rv;
    }
    raft_term prev_term = first == 0 ? a->prev_log_term : a->entries[first - 1].term;
    uint8_t *p = rguard__put64(out->bytes, a->term);
    p = rguard__put64(p, a->prev_log_index + first);
    p = rguard__put64(p, prev_term);
    p = rguard__put64(p, a->leader_commit);
    p = rguard__put32(p, n);
    for (unsigned i = first; i < first + n; i++) {
        p = rguard__put64(p, a->entries[i].term);
        p = rguard__put32(p, a->entries[i].type);
        p = rguard__put32(p, (uint32_t)a->entries[i].buf.len);
    }
    uint8_t *copied = out->bytes; /* The bytes from here to p are in no part yet. */
    int used = 0;
    for (unsigned i = first; i < first + n; i++) {
        const struct raft_buffer *data = &a->entries[i].buf;
        if (data->len >= IN_PLACE_BYTES && used + 3 <= most) {
            used += add_part(&parts[used], copied, (size_t)(p - copied));
            used += add_part(&parts[used], data->base, data->len);
            copied = p;
        } else if (data->len > 0) {
            p = mempcpy(p, data->base, data->len);
        }
    }
    return used + add_part(&parts[used], copied, (size_t)(p - copied));
}

static int encode_install(struct rguard_rpc_out *out, const struct raft_install_snapshot *s)
{
    size_t conf = rguard__conf_size(&s->conf);
    int rv = reserve(out, INSTALL_HEAD + conf);
    if (rv != 0) {
        return rv;
    }
    uint8_t *p = rguard__put64(out->bytes, s->term);
    p = rguard__put64(p, s->last_index);
    p = rguard__put64(p, s->last_term);
    p = rguard__put64(p, s->conf_index);
    p = rguard__put32(p, (uint32_t)conf);
    rguard__conf_encode(p, &s->conf);
    return 0;
}

int rguard__rpc_add(struct rguard_rpc_out *out, const void *bytes, size_t len)
{
    const int rv = reserve(out, out->len + len);
    if (rv == 0) {
        memcpy(out->bytes + out->len - len, bytes, len);
    }
    return rv;
}

static uint8_t *put64s(uint8_t *p, int n, const uint64_t *v)
{
    for (int i = 0; i < n; i++) {
        p = rguard__put64(p, v[i]);
    }
    return p;
}

int rguard__rpc_encode(struct rguard_rpc_out *out, const struct raft_message *m, unsigned first,
                       unsigned n)
{
    if (m->type == RAFT_IO_APPEND_ENTRIES) {
        struct iovec whole;
        const int parts = rguard__append_encode(out, &m->append_entries, first, n, &whole, 1);
        return parts < 0 ? parts : 0;
    }
    if (m->type == RAFT_IO_INSTALL_SNAPSHOT) {
        return encode_install(out, &m->install_snapshot);
    }
    int rv = reserve(out, 64);
    uint8_t *p = out->bytes;
    if (rv != 0) {
        return rv;
    }
    switch (m->type) {
        case RAFT_IO_APPEND_ENTRIES_RESULT: {
            const struct raft_append_entries_result *r = &m->append_entries_result;
            p = put64s(p, 3, (uint64_t[]){r->term, r->rejected, r->last_log_index});
            break;
        }
        case RAFT_IO_REQUEST_VOTE: {
            const struct raft_request_vote *v = &m->request_vote;
            p = put64s(p, 4,
                       (uint64_t[]){v->term, v->candidate_id, v->last_log_index, v->last_log_term});
            p = rguard__put32(p, (v->disrupt_leader ? (uint32_t)FLAG_DISRUPT : 0u) |
                                     (v->pre_vote ? (uint32_t)FLAG_PRE_VOTE : 0u));
            break;
        }
        case RAFT_IO_REQUEST_VOTE_RESULT: {
            const struct raft_request_vote_result *v = &m->request_vote_result;
            p = rguard__put64(p, v->term);
            p = rguard__put32(p, v->vote_granted);
            p = rguard__put32(p, rguard__vote_kind(v));
            break;
        }
        default:
            return -EINVAL;
    }
    RGUARD_ASSERT((size_t)(p - out->bytes) <= out->cap);
    out->len = (size_t)(p - out->bytes);
    return 0;
}

/* ---- decoding -------------------------------------------------------------------------------- */

static int decode_append(const uint8_t *p, size_t len, struct raft_append_entries *a)
{
    if (len < APPEND_HEAD) {
        return RGUARD_EPROTO;
    }
    uint32_t n = rguard__get32(p + 32);
    if (n > RGUARD_MAX_ENTRIES || (size_t)n * ENTRY_BYTES > len - APPEND_HEAD) {
        return RGUARD_EPROTO;
    }
    const uint8_t *table = p + APPEND_HEAD;
    const uint8_t *data = table + (size_t)n * ENTRY_BYTES;
    size_t bytes = (size_t)(p + len - data);
    uint64_t sum = 0;
    for (uint32_t i = 0; i < n; i++) {
        uint32_t type = rguard__get32(table + i * ENTRY_BYTES + 8);
        sum += rguard__get32(table + i * ENTRY_BYTES + 12);
        if (type < RAFT_COMMAND || type > RAFT_CHANGE) {
            return RGUARD_EPROTO;
        }
    }
    if (sum != bytes) {
        return RGUARD_EPROTO;
    }
    a->term = rguard__get64(p);
    a->prev_log_index = rguard__get64(p + 8);
    a->prev_log_term = rguard__get64(p + 16);
    a->leader_commit = rguard__get64(p + 24);
    a->n_entries = n;
    a->entries = NULL;
    if (n == 0) {
        return 0;
    }
    a->entries = raft_calloc(n, sizeof *a->entries);
    /* libraft copies each entry that it keeps, so the data stays in the frame. But it expects an
     * allocation that it can free. */
    void *batch = raft_malloc(1);
    if (a->entries == NULL || batch == NULL) {
        raft_free(a->entries);
        raft_free(batch);
        return -ENOMEM;
    }
    uint8_t *at = (uint8_t *)(uintptr_t)data;
    for (uint32_t i = 0; i < n; i++) {
        struct raft_entry *e = &a->entries[i];
        e->term = rguard__get64(table + i * ENTRY_BYTES);
        e->type = (unsigned short)rguard__get32(table + i * ENTRY_BYTES + 8);
        e->buf.len = rguard__get32(table + i * ENTRY_BYTES + 12);
        e->buf.base = at;
        e->batch = batch;
        at += e->buf.len;
    }
    return 0;
}

static int decode_install(const uint8_t *p, size_t len, struct raft_install_snapshot *s)
{
    if (len < INSTALL_HEAD) {
        return RGUARD_EPROTO;
    }
    uint32_t conf = rguard__get32(p + 32);
    if (conf > len - INSTALL_HEAD) {
        return RGUARD_EPROTO;
    }
    int rv = rguard__conf_decode(p + INSTALL_HEAD, conf, &s->conf);
    if (rv != 0) {
        return rv;
    }
    s->term = rguard__get64(p);
    s->last_index = rguard__get64(p + 8);
    s->last_term = rguard__get64(p + 16);
    s->conf_index = rguard__get64(p + 24);
    s->data.len = len - INSTALL_HEAD - conf;
    s->data.base = raft_malloc(s->data.len > 0 ? s->data.len : 1);
    if (s->data.base == NULL) {
        raft_configuration_close(&s->conf);
        return -ENOMEM;
    }
    memcpy(s->data.base, p + INSTALL_HEAD + conf, s->data.len);
    return 0;
}

static int decode_vote_result(const uint8_t *p, size_t len, struct raft_request_vote_result *v)
{
    if (len != 16 || rguard__get32(p + 8) > 1 || rguard__get32(p + 12) > 2) {
        return RGUARD_EPROTO;
    }
    v->term = rguard__get64(p);
    v->vote_granted = rguard__get32(p + 8) != 0;
    rguard__set_vote_kind(v, rguard__get32(p + 12));
    return 0;
}

int rguard__rpc_decode(uint16_t type, const uint8_t *p, size_t len, struct raft_message *m)
{
    memset(m, 0, sizeof *m);
    m->type = type;
    switch (type) {
        case RAFT_IO_APPEND_ENTRIES:
            return decode_append(p, len, &m->append_entries);
        case RAFT_IO_INSTALL_SNAPSHOT:
            return decode_install(p, len, &m->install_snapshot);
        case RAFT_IO_REQUEST_VOTE_RESULT:
            return decode_vote_result(p, len, &m->request_vote_result);
        case RAFT_IO_APPEND_ENTRIES_RESULT:
            if (len != 24) {
                return RGUARD_EPROTO;
            }
            m->append_entries_result =
                (struct raft_append_entries_result){.term = rguard__get64(p),
                                                    .rejected = rguard__get64(p + 8),
                                                    .last_log_index = rguard__get64(p + 16)};
            return 0;
        case RAFT_IO_REQUEST_VOTE:
            if (len != 36) {
                return RGUARD_EPROTO;
            }
            m->request_vote = (struct raft_request_vote){
                .term = rguard__get64(p),
                .candidate_id = rguard__get64(p + 8),
                .last_log_index = rguard__get64(p + 16),
                .last_log_term = rguard__get64(p + 24),
                .disrupt_leader = (rguard__get32(p + 32) & FLAG_DISRUPT) != 0,
                .pre_vote = (rguard__get32(p + 32) & FLAG_PRE_VOTE) != 0};
            return 0;
        default:
            return RGUARD_EPROTO;
    }
}

void rguard__rpc_discard(struct raft_message *m)
{
    if (m->type == RAFT_IO_APPEND_ENTRIES && m->append_entries.entries != NULL) {
        raft_free(m->append_entries.entries[0].batch);
        raft_free(m->append_entries.entries);
    } else if (m->type == RAFT_IO_INSTALL_SNAPSHOT) {
        raft_configuration_close(&m->install_snapshot.conf);
        raft_free(m->install_snapshot.data.base);
    }
}

void rguard__rpc_keep_entries(struct raft_message *m, unsigned n)
{
    struct raft_append_entries *a = &m->append_entries;
    RGUARD_ASSERT(m->type == RAFT_IO_APPEND_ENTRIES && n <= a->n_entries);
    if (n == 0) {
        const struct raft_append_entries head = *a;
        rguard__rpc_discard(m);
        *a = head;
        a->entries = NULL;
    }
    a->n_entries = n;
}
