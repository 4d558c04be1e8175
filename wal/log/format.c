/* SPDX-License-Identifier: Apache-2.0 */
/* Encodes and checks the on-disk format that log/format.h describes. This file does no I/O.
 *
 * Invariant: nothing read from disk is trusted before the CRC that covers it has matched, and no
 * length is used before it has been checked against the space that is really there. */
#include "wal/log/format.h"

#include "guard/support/crc32c_combine.h"
#include "guard/support/hash.h"
#include "guard/support/testing.h"

#include <raftguard/crc32c.h>

#include <string.h>

static bool same(uint32_t stored, uint32_t computed)
{
    return stored == computed || RGUARD_TEST_OFF("wal_crc");
}

bool rguard__wal_is_zero(const void *data, size_t len)
{
    const uint8_t *p = data;
    return len == 0 || (p[0] == 0 && memcmp(p, p + 1, len - 1) == 0);
}

uint32_t rguard__wal_fingerprint(const uint8_t *sector)
{
    return ~rguard_crc32c(UINT32_MAX, sector, WAL_SECTOR);
}

uint32_t rguard__wal_fingerprint_bytes(uint64_t segment_bytes)
{
    const uint64_t bytes = segment_bytes / WAL_SECTOR * sizeof(uint32_t);
    return (uint32_t)((bytes + WAL_BLOCK - 1) / WAL_BLOCK * WAL_BLOCK);
}

bool rguard__wal_is_blank(const uint8_t *buf, const uint32_t *fingerprints, size_t i)
{
    const uint8_t *sector = buf + i * WAL_SECTOR;
    if (rguard__wal_is_zero(sector, WAL_SECTOR)) {
        return true;
    }
    if (fingerprints == NULL || RGUARD_TEST_OFF("stale_is_blank")) {
        return false;
    }
    return fingerprints[i] == rguard__wal_fingerprint(sector) || RGUARD_TEST_OFF("fingerprint");
}

const char *rguard__wal_type_name(uint32_t type)
{
    static const char *const names[] = {"?", "DATA", "MARK", "CLOSE", "TRUNC", "RESET"};
    return type < WAL_TYPE_MAX ? names[type] : names[0];
}

uint32_t rguard__wal_seed(const struct wal_batch_pos *pos)
{
    uint64_t salt = RGUARD_TEST_OFF("ignore_salt") ? 0 : pos->salt;
    uint64_t words[3] = {pos->segment, salt, pos->lsn};
    return rguard_crc32c(rguard_crc32c(0, pos->uuid, WAL_UUID), words, sizeof words);
}

/* ---- headers of one sector ---- */

/* Segment headers, batch headers, metadata slots and high-water marks all begin with these
 * fields. */
struct prefix
{
    uint64_t magic;
    uint32_t version;
    uint32_t crc;
};

static uint32_t header_crc(const void *header, size_t len, uint32_t seed)
{
    struct prefix p;
    memcpy(&p, header, sizeof p);
    p.crc = 0;
    uint32_t crc = rguard_crc32c(seed, &p, sizeof p);
    return rguard_crc32c(crc, (const uint8_t *)header + sizeof p, len - sizeof p);
}

static enum wal_header_state header_check(const void *block, size_t len, uint64_t magic,
                                          uint32_t seed)
{
    struct prefix p;
    memcpy(&p, block, sizeof p);
    if (rguard__wal_is_zero(block, len)) {
        return WAL_HEADER_ZERO;
    }
    if (p.magic != magic || !same(p.crc, header_crc(block, len, seed))) {
        return WAL_HEADER_BAD;
    }
    if (p.version == WAL_VERSION) {
        return WAL_HEADER_OK;
    }
    return WAL_HEADER_OTHER;
}

void rguard__wal_segment_seal(struct wal_segment_header *h)
{
    h->magic = WAL_SEGMENT_MAGIC;
    h->version = h->fingerprint_bytes != 0 ? WAL_REUSED : WAL_VERSION;
    h->block_size = WAL_BLOCK;
    h->crc = header_crc(h, sizeof *h, 0);
}

enum wal_header_state rguard__wal_segment_check(const void *block, struct wal_segment_header *out)
{
    memcpy(out, block, sizeof *out);
    enum wal_header_state state = header_check(out, sizeof *out, WAL_SEGMENT_MAGIC, 0);
    const bool reused = out->version == WAL_REUSED && out->fingerprint_bytes != 0;
    if (state == WAL_HEADER_OTHER && reused) {
        state = WAL_HEADER_OK;
    }
    const uint32_t table = reused ? rguard__wal_fingerprint_bytes(out->bytes) : 0;
    if (state == WAL_HEADER_OK &&
        (out->fingerprint_bytes != table || out->block_size != WAL_BLOCK ||
         out->bytes % WAL_BLOCK != 0 || out->bytes < WAL_SEGMENT_MIN + (uint64_t)table ||
         out->bytes > WAL_SEGMENT_MAX || out->sequence == 0)) {
        return WAL_HEADER_BAD;
    }
    return state;
}

void rguard__wal_meta_seal(struct wal_meta *m)
{
    bool member = m->cluster != 0 || m->former != 0 || m->returning != 0 || m->company != 0 ||
                  m->proposed != 0;
    m->magic = WAL_META_MAGIC;
    m->version = m->groups_mark_commits != 0 ? WAL_META_GROUPS
                 : member                    ? WAL_META_MEMBER
                                             : WAL_VERSION;
    m->crc = header_crc(m, sizeof *m, m->slot);
}

enum wal_header_state rguard__wal_meta_check(const void *block, uint32_t slot, struct wal_meta *out)
{
    memcpy(out, block, sizeof *out);
    enum wal_header_state state = header_check(out, sizeof *out, WAL_META_MAGIC, slot);
    if (state == WAL_HEADER_OTHER &&
        (out->version == WAL_META_MEMBER || out->version == WAL_META_GROUPS)) {
        state = WAL_HEADER_OK;
    }
    if (state == WAL_HEADER_OK && (out->slot != slot || out->generation % 2 != slot / 2)) {
        return WAL_HEADER_BAD;
    }
    return state;
}

void rguard__wal_high_water_encode(uint8_t *block, const struct wal_meta *meta, uint64_t lsn)
{
    struct wal_high_water_mark m = {.magic = WAL_HIGH_MAGIC,
                                    .version = WAL_VERSION,
                                    .generation = meta->generation,
                                    .lsn = lsn,
                                    .commit_index = meta->commit.index,
                                    .commit_term = meta->commit.term,
                                    .commit_leader = meta->commit.leader};
    memcpy(m.uuid, meta->uuid, WAL_UUID);
    m.crc = header_crc(&m, sizeof m, 0);
    memset(block, 0, WAL_BLOCK);
    memcpy(block, &m, sizeof m);
}

bool rguard__wal_high_water_decode(const uint8_t *block, const struct wal_meta *meta,
                                   struct wal_high_water_mark *out)
{
    struct wal_high_water_mark m;
    memcpy(&m, block, sizeof m);
    const enum wal_header_state state = header_check(&m, sizeof m, WAL_HIGH_MAGIC, 0);
    const bool counts = state == WAL_HEADER_OK && m.generation == meta->generation &&
                        memcmp(m.uuid, meta->uuid, WAL_UUID) == 0;
    *out = counts ? m : (struct wal_high_water_mark){};
    return state != WAL_HEADER_BAD;
}

/* ---- batches ---- */

static uint64_t table_offset(uint64_t length)
{
    return WAL_BATCH_HEAD + length / WAL_SECTOR * sizeof(uint32_t);
}

uint64_t rguard__wal_batch_bytes(uint64_t n, uint64_t payload)
{
    /* The array of sector CRCs is part of the length, and grows with it. It takes only 1/128 of the
     * length, so the loop converges. */
    uint64_t body = n * sizeof(struct wal_table_row) + payload;
    uint64_t length = WAL_BLOCK;
    for (;;) {
        uint64_t need = (table_offset(length) + body + WAL_BLOCK - 1) / WAL_BLOCK * WAL_BLOCK;
        if (need <= length) {
            return length;
        }
        length = need;
    }
}

static const uint32_t *sector_array(const uint8_t *buf)
{
    return (const uint32_t *)(const void *)(buf + WAL_BATCH_HEAD);
}

const struct wal_table_row *rguard__wal_batch_table(const uint8_t *buf,
                                                    const struct wal_batch_header *h)
{
    return (const struct wal_table_row *)(const void *)(buf + table_offset(h->length));
}

static uint32_t payload_offset(const struct wal_batch_header *h)
{
    return (uint32_t)(table_offset(h->length) + h->n_records * sizeof(struct wal_table_row));
}

bool rguard__wal_batch_prev(const uint8_t *buf, const struct wal_batch_header *h,
                            struct wal_batch_header *prev)
{
    memcpy(prev, buf + sizeof *h, sizeof *prev);
    struct wal_batch_pos own = {prev->uuid, prev->segment, prev->salt, prev->lsn, 0};
    return header_check(prev, sizeof *prev, WAL_BATCH_MAGIC, rguard__wal_seed(&own)) ==
               WAL_HEADER_OK &&
           prev->lsn == h->prev_lsn && same(prev->header_crc, h->prev_header_crc);
}

static bool prev_ok(const uint8_t *buf, const struct wal_batch_header *h)
{
    struct wal_batch_header prev;
    return rguard__wal_is_zero(buf + sizeof *h, sizeof prev) ||
           rguard__wal_batch_prev(buf, h, &prev);
}

bool rguard__wal_follows(const struct wal_batch_header *h, const struct wal_batch_header *prev)
{
    return (h->prev_lsn == prev->lsn && h->prev_header_crc == prev->header_crc) ||
           ((prev->flags & WAL_STANDS_IN) != 0 && prev->stands_lsn != 0 &&
            h->prev_lsn == prev->stands_lsn && h->prev_header_crc == prev->stands_crc);
}

/* Returns the CRC of sector @i, leaving out the headers and the array of sector CRCs itself. */
static uint32_t sector_crc(const uint8_t *buf, uint32_t length, uint32_t i, uint32_t seed)
{
    uint64_t from = (uint64_t)i * WAL_SECTOR, to = from + WAL_SECTOR;
    uint64_t open = table_offset(length);
    if (to <= open) {
        return 0;
    }
    from = from < open ? open : from;
    return rguard_crc32c(seed, buf + from, (size_t)(to - from));
}

/* Returns the payload_hash of the batch at @buf. Four lanes let the multiplications overlap. */
static uint64_t payload_hash(const uint8_t *buf, const struct wal_batch_header *h)
{
    const uint64_t *words = (const uint64_t *)(const void *)(buf + payload_offset(h));
    const size_t n = h->payload_length / sizeof *words;
    uint64_t a = h->salt, b = a, c = a, d = a;
    size_t i = 0;
    for (; i + 4 <= n; i += 4) {
        a = rguard__hash_word(a, words[i]);
        b = rguard__hash_word(b, words[i + 1]);
        c = rguard__hash_word(c, words[i + 2]);
        d = rguard__hash_word(d, words[i + 3]);
    }
    for (; i < n; i++) {
        a = rguard__hash_word(a, words[i]);
    }
    return rguard__mix64(rguard__mix64(rguard__mix64(rguard__mix64(a) ^ b) ^ c) ^ d) | 1;
}

static bool hash_ok(const uint8_t *buf, const struct wal_batch_header *h)
{
    return h->payload_hash == 0 || h->payload_hash == payload_hash(buf, h) ||
           RGUARD_TEST_OFF("payload_hash") || RGUARD_TEST_OFF("wal_crc");
}

void rguard__wal_encode_start(struct wal_encoder *e, uint8_t *buf, struct wal_batch_header *h)
{
    if ((h->flags & WAL_STANDS_IN) == 0) {
        h->length = (uint32_t)rguard__wal_batch_bytes(h->n_records, h->payload_length);
    }
    memset(buf, 0, payload_offset(h));
    uint32_t end = payload_offset(h) + h->payload_length;
    memset(buf + end, 0, h->length - end);
    e->buf = buf;
    e->header = h;
    e->table = (struct wal_table_row *)(void *)(buf + table_offset(h->length));
    e->n = 0;
    e->offset = payload_offset(h);
}

void rguard__wal_encode_follow(struct wal_encoder *e, const struct wal_batch_header *prev)
{
    RGUARD_ASSERT(e->n == 0);
    struct wal_batch_header *h = e->header;
    bool cut = prev->type == WAL_TRUNC || prev->type == WAL_RESET;
    h->prev_lsn = prev->lsn;
    h->prev_header_crc = prev->header_crc;
    h->cut_lsn = cut ? prev->lsn : prev->cut_lsn;
    h->tail_index = h->type == WAL_TRUNC   ? h->arg_index - 1
                    : h->type == WAL_RESET ? h->arg_index
                                           : prev->tail_index;
    if (prev->lsn != 0) {
        memcpy(e->buf + sizeof *h, prev, sizeof *prev);
    }
}

void rguard__wal_encode_put(struct wal_encoder *e, const struct rguard_wal_record *record)
{
    RGUARD_ASSERT(e->n < e->header->n_records);
    RGUARD_TEST_ASSERT(e->offset + padded_len(record->len) <= e->header->length);
    struct wal_table_row *t = &e->table[e->n];
    t->index = record->index;
    t->term = record->term;
    t->type = record->type;
    t->len = record->len;
    t->offset = e->offset;
    uint32_t padded = (record->len + 7u) & ~7u;
    if (record->len > 0) {
        memset(e->buf + e->offset + padded - 8, 0, 8);
        memcpy(e->buf + e->offset, record->data, record->len);
    }
    /* The CRC is taken of the copy, so that data and table agree even if the caller's buffer
     * changes. */
    t->crc = rguard_crc32c(0, e->buf + e->offset, record->len);
    if ((e->header->flags & WAL_STANDS_IN) == 0) {
        if (e->n == 0) {
            e->header->first_index = record->index;
            e->header->first_term = record->term;
        }
        e->header->last_index = record->index;
        e->header->last_term = record->term;
        e->header->tail_index = record->index;
    }
    e->offset += padded;
    e->n++;
}

/* Returns the CRC of the payload. Large records are not read again, because the table has theirs. */
static uint32_t payload_crc(const struct wal_encoder *e, uint32_t seed)
{
    uint32_t crc = seed, from = payload_offset(e->header);
    for (const struct wal_table_row *t = e->table; t < e->table + e->n; t++) {
        if (t->len >= RGUARD_CRC32C_WORTH_COMBINING) {
            crc = rguard_crc32c(crc, e->buf + from, t->offset - from);
            crc = rguard__crc32c_combine(crc, t->crc, t->len);
            from = t->offset + t->len;
        }
    }
    return rguard_crc32c(crc, e->buf + from, e->offset - from);
}

void rguard__wal_encode_finish(struct wal_encoder *e, const struct wal_batch_pos *pos)
{
    struct wal_batch_header *h = e->header;
    uint32_t seed = rguard__wal_seed(pos);
    RGUARD_ASSERT(e->n == h->n_records && e->offset == payload_offset(h) + h->payload_length);
    h->magic = WAL_BATCH_MAGIC;
    h->version = WAL_VERSION;
    memcpy(h->uuid, pos->uuid, WAL_UUID);
    h->segment = pos->segment;
    h->salt = pos->salt;
    h->lsn = pos->lsn;
    h->table_crc = rguard_crc32c(seed, e->table, h->n_records * sizeof *e->table);
    h->payload_crc = payload_crc(e, seed);
    h->payload_hash = h->payload_hash != 0 ? payload_hash(e->buf, h) : 0;
    uint32_t *sectors = (uint32_t *)(void *)(e->buf + WAL_BATCH_HEAD);
    uint32_t n = h->length / WAL_SECTOR;
    for (uint32_t i = 0; i < n; i++) {
        sectors[i] = sector_crc(e->buf, h->length, i, seed);
    }
    h->sectors_crc = rguard_crc32c(seed, sectors, n * sizeof *sectors);
    h->header_crc = header_crc(h, sizeof *h, seed);
    memcpy(e->buf, h, sizeof *h);
}

/* A CRC is linear, so the CRC of a whole sector is its fingerprint plus the CRC of a zero sector. */
void rguard__wal_batch_fingerprints(const uint8_t *buf, const struct wal_batch_header *h,
                                    uint32_t *out)
{
    const struct wal_batch_pos own = {h->uuid, h->segment, h->salt, h->lsn, 0};
    const uint32_t of_zeros = ~rguard__crc32c_combine(~rguard__wal_seed(&own), 0, WAL_SECTOR);
    for (size_t i = 0; i < h->length / WAL_SECTOR; i++) {
        const bool is_whole = i * WAL_SECTOR >= table_offset(h->length);
        out[i] = is_whole ? sector_array(buf)[i] ^ of_zeros
                          : rguard__wal_fingerprint(buf + i * WAL_SECTOR);
    }
}

static bool sectors_ok(const uint8_t *buf, const struct wal_batch_header *h, uint32_t seed)
{
    size_t bytes = h->length / WAL_SECTOR * sizeof(uint32_t);
    return same(h->sectors_crc, rguard_crc32c(seed, sector_array(buf), bytes));
}

/* Returns true if the table has consecutive indexes, terms that never decrease, and lengths and
 * offsets that add up. The records of a stand-in batch may be only a part of its range. */
static bool table_sane(const uint8_t *buf, const struct wal_batch_header *h)
{
    const struct wal_table_row *t = rguard__wal_batch_table(buf, h);
    bool stands_in = (h->flags & WAL_STANDS_IN) != 0;
    uint64_t offset = payload_offset(h);
    if (h->n_records == 0) {
        return h->payload_length == 0;
    }
    uint64_t first = t[0].index, term = stands_in ? 0 : h->first_term;
    for (uint32_t i = 0; i < h->n_records; i++) {
        if (t[i].index != first + i || t[i].term < term || t[i].offset != offset ||
            t[i].len > h->payload_length) {
            return false;
        }
        term = t[i].term;
        offset += (t[i].len + 7ULL) & ~7ULL;
    }
    if (offset != (uint64_t)payload_offset(h) + h->payload_length) {
        return false;
    }
    uint64_t last = t[h->n_records - 1].index;
    if (stands_in) {
        return first >= h->first_index && last <= h->last_index;
    }
    return first == h->first_index && last == h->last_index && t[0].term == h->first_term &&
           term == h->last_term;
}

bool rguard__wal_header_sane(const struct wal_batch_header *h, uint64_t space)
{
    bool data = h->type == WAL_DATA, stands_in = (h->flags & WAL_STANDS_IN) != 0;
    uint64_t need = rguard__wal_batch_bytes(h->n_records, h->payload_length);
    if (stands_in) {
        /* A stand-in batch has a given length, which determines the size of its array of sector
         * CRCs. */
        need = table_offset(h->length) + h->n_records * sizeof(struct wal_table_row) +
               h->payload_length;
    }
    return h->type >= WAL_DATA && h->type < WAL_TYPE_MAX && h->length <= space &&
           h->length >= WAL_BLOCK && h->length % WAL_BLOCK == 0 && (data || !stands_in) &&
           (stands_in || data == (h->n_records > 0)) && (data || h->payload_length == 0) &&
           h->payload_length % 8 == 0 &&
           (stands_in ? h->length >= need && h->last_index - h->first_index < UINT32_MAX
                      : h->length == need);
}

static bool body_ok(const uint8_t *buf, const struct wal_batch_header *h, uint32_t seed)
{
    return prev_ok(buf, h) && sectors_ok(buf, h, seed) &&
           same(h->table_crc, rguard_crc32c(seed, rguard__wal_batch_table(buf, h),
                                            h->n_records * sizeof(struct wal_table_row))) &&
           same(h->payload_crc, rguard_crc32c(seed, buf + payload_offset(h), h->payload_length)) &&
           hash_ok(buf, h) && table_sane(buf, h);
}

static bool is_at_own_pos(const struct wal_batch_header *h, const struct wal_batch_pos *pos)
{
    return memcmp(h->uuid, pos->uuid, WAL_UUID) == 0 && h->segment == pos->segment &&
           (h->salt == pos->salt || RGUARD_TEST_OFF("ignore_salt")) && h->lsn == pos->lsn;
}

enum wal_found rguard__wal_batch_check(const uint8_t *buf, const struct wal_batch_pos *pos,
                                       struct wal_batch_header *h)
{
    memcpy(h, buf, sizeof *h);
    if (rguard__wal_is_zero(buf, WAL_SECTOR)) {
        return WAL_NOTHING;
    }
    uint32_t seed = rguard__wal_seed(pos);
    switch (header_check(h, sizeof *h, WAL_BATCH_MAGIC, seed)) {
        case WAL_HEADER_OTHER:
            return WAL_OTHER;
        case WAL_HEADER_OK:
            if (!is_at_own_pos(h, pos) || !rguard__wal_header_sane(h, pos->space)) {
                return WAL_GARBAGE;
            }
            return body_ok(buf, h, seed) ? WAL_VALID : WAL_BODY_BAD;
        default:
            break;
    }
    struct wal_batch_pos own = {h->uuid, h->segment, h->salt, h->lsn, pos->space};
    if (header_check(h, sizeof *h, WAL_BATCH_MAGIC, rguard__wal_seed(&own)) == WAL_HEADER_OK &&
        rguard__wal_header_sane(h, UINT32_MAX)) {
        return WAL_MISPLACED;
    }
    return WAL_GARBAGE;
}

/* If the array of sector CRCs is itself damaged, the sectors that hold it are judged by whether
 * they are blank, and a CRC in a blank sector says nothing. If the array is damaged although none
 * of its sectors is blank, that is bit rot. */
void rguard__wal_batch_sectors(const uint8_t *buf, const struct wal_batch_header *h,
                               const uint32_t *fingerprints, uint8_t *states)
{
    struct wal_batch_pos own = {h->uuid, h->segment, h->salt, h->lsn, h->length};
    uint32_t seed = rguard__wal_seed(&own), n = h->length / WAL_SECTOR;
    bool array_ok = sectors_ok(buf, h, seed), array_torn = false;
    for (uint32_t i = 0; i < n; i++) {
        bool blank = rguard__wal_is_blank(buf, fingerprints, i);
        size_t crc_sector = (WAL_BATCH_HEAD + (size_t)i * sizeof(uint32_t)) / WAL_SECTOR;
        if (!array_ok && blank && (uint64_t)i * WAL_SECTOR < table_offset(h->length)) {
            states[i] = WAL_SECTOR_BLANK;
            array_torn = true;
        } else if (!array_ok && rguard__wal_is_blank(buf, fingerprints, crc_sector)) {
            states[i] = WAL_SECTOR_UNKNOWN;
        } else if (same(sector_array(buf)[i], sector_crc(buf, h->length, i, seed))) {
            states[i] = WAL_SECTOR_GOOD;
        } else {
            states[i] = blank ? WAL_SECTOR_BLANK : WAL_SECTOR_ROTTEN;
        }
    }
    if ((!array_ok && !array_torn) || !prev_ok(buf, h)) {
        states[0] = WAL_SECTOR_ROTTEN;
    }
}

bool rguard__wal_batch_fails_only_hash(const uint8_t *buf, const struct wal_batch_header *h)
{
    struct wal_batch_pos own = {h->uuid, h->segment, h->salt, h->lsn, h->length};
    return !hash_ok(buf, h) &&
           h->payload_crc ==
               rguard_crc32c(rguard__wal_seed(&own), buf + payload_offset(h), h->payload_length);
}

/* A flipped bit changes a CRC by a value, the syndrome, that depends only on its distance from the
 * end. So the syndrome of the damaged array or sector names the only bit that is worth trying. */
bool rguard__wal_batch_one_bit_off(uint8_t *buf, const struct wal_batch_header *h, uint32_t sector)
{
    const uint32_t polynomial = 0x82f63b78;
    struct wal_batch_pos own = {h->uuid, h->segment, h->salt, h->lsn, h->length};
    const uint32_t seed = rguard__wal_seed(&own);
    uint64_t from = WAL_BATCH_HEAD, to = table_offset(h->length);
    uint32_t syndrome = h->sectors_crc ^ rguard_crc32c(seed, buf + from, (size_t)(to - from));
    if (syndrome == 0) {
        from = (uint64_t)sector * WAL_SECTOR;
        to = from + WAL_SECTOR;
        syndrome = sector_array(buf)[sector] ^ sector_crc(buf, h->length, sector, seed);
    }
    uint32_t change = polynomial;
    for (uint64_t bit = 8 * to; bit-- > 8 * from;) {
        if (change == syndrome) {
            buf[bit / 8] ^= (uint8_t)(1u << bit % 8);
            const bool valid = body_ok(buf, h, seed);
            buf[bit / 8] ^= (uint8_t)(1u << bit % 8);
            return valid;
        }
        change = change >> 1 ^ ((change & 1) != 0 ? polynomial : 0);
    }
    return false;
}

bool rguard__wal_batch_padding_ok(const uint8_t *buf, const struct wal_batch_header *h,
                                  const uint32_t *fingerprints)
{
    for (uint32_t at = payload_offset(h) + h->payload_length; at < h->length;) {
        const uint32_t rest = WAL_SECTOR - at % WAL_SECTOR;
        if (!rguard__wal_is_zero(buf + at, rest) &&
            !rguard__wal_is_blank(buf, fingerprints, at / WAL_SECTOR)) {
            return false;
        }
        at += rest;
    }
    return true;
}
