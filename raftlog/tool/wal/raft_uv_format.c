/* SPDX-License-Identifier: Apache-2.0 */
/* This file implements the formats that raft_uv_format.h describes, and tells a torn write in a
 * segment from damage. */
#include "raftlog/tool/wal/raft_uv_format.h"
#include "guard/support/testing.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#define POLYNOMIAL 0x04c11db7u
#define SECTOR     512u
/* A batch begins with this many bytes: two checksums and the number of entries. */
#define PREAMBLE 16u
/* Each entry has a row of this many bytes in the header of its batch. */
#define ROW 16u

/* ---- the checksum: CRC-32, high bit first, nothing inverted ---------------------------------- */

static uint32_t times_x(uint32_t crc)
{
    return crc << 1 ^ (crc >> 31 != 0 ? POLYNOMIAL : 0);
}

static uint32_t checksum(uint32_t crc, const uint8_t *bytes, size_t len)
{
    static uint32_t table[256];
    for (uint32_t i = 1; table[255] == 0; i++) {
        table[i] = times_x(table[i / 2]) ^ (i % 2 * POLYNOMIAL);
    }
    for (size_t i = 0; i < len; i++) {
        crc = crc << 8 ^ table[crc >> 24 ^ bytes[i]];
    }
    return crc;
}

/* Returns true if one flipped bit in @len bytes or their checksum explains the @difference between
 * the stored and the computed checksum. A CRC is linear, so a flip of the k-th last bit makes the
 * two differ by x^k. */
static bool one_bit_explains(uint32_t difference, size_t len)
{
    uint32_t power = 1;
    for (size_t k = 0; k < 8 * len + 32; k++, power = times_x(power)) {
        if (power == difference) {
            return true;
        }
    }
    return false;
}

/* ---- names ----------------------------------------------------------------------------------- */

struct ruv_name ruv_name(struct ruv_name n)
{
    if (n.kind == RUV_CLOSED) {
        snprintf(n.text, sizeof n.text, "%016" PRIu64 "-%016" PRIu64, n.first, n.last);
    } else if (n.kind == RUV_OPEN) {
        snprintf(n.text, sizeof n.text, "open-%" PRIu64, n.serial);
    } else {
        snprintf(n.text, sizeof n.text, "snapshot-%" PRIu64 "-%" PRIu64 "-%" PRIu64 "%s", n.term,
                 n.last, n.serial, n.kind == RUV_SNAPSHOT_META ? ".meta" : "");
    }
    return n;
}

bool ruv_name_parse(const char *text, struct ruv_name *out)
{
    struct ruv_name n = {.kind = RUV_CLOSED};
    if (sscanf(text, "snapshot-%" SCNu64 "-%16" SCNu64 "-%" SCNu64, &n.term, &n.last, &n.serial) ==
        3) {
        n.kind = strchr(text, '.') != NULL ? RUV_SNAPSHOT_META : RUV_SNAPSHOT;
    } else if (sscanf(text, "open-%" SCNu64, &n.serial) == 1) {
        n.kind = RUV_OPEN;
    } else if (sscanf(text, "%16" SCNu64 "-%16" SCNu64, &n.first, &n.last) != 2) {
        return false;
    }
    *out = ruv_name(n);
    return strcmp(out->text, text) == 0;
}

int ruv_name_compare(const void *a, const void *b)
{
    const struct ruv_name *x = a, *y = b;
    return x->kind != y->kind ? (int)x->kind - (int)y->kind : strverscmp(x->text, y->text);
}

/* ---- segments -------------------------------------------------------------------------------- */

/* This struct says what get_batch() has found out about a batch of @n entries. */
struct batch
{
    uint64_t n;
    /* These are the sizes of the header, with its preamble, and of the data. @head is 0 if the
     * header is not valid. */
    size_t head, data;
    /* This is the XOR of the stored and the computed checksum of the data. */
    uint32_t mismatch;
};

static struct rguard_wal_record get_row(const uint8_t *p)
{
    return (struct rguard_wal_record){
        .term = rguard__get64(p), .type = p[8], .len = rguard__get32(p + 12)};
}

static bool are_rows(const uint8_t *p, uint64_t n)
{
    for (uint64_t i = 0; i < n; i++) {
        const struct rguard_wal_record entry = get_row(p + i * ROW);
        if (!ruv_can_hold(&entry)) {
            return false;
        }
    }
    return true;
}

/* Returns true if the batch header at @p is valid, supposing that its number of entries is @n. */
static bool is_head(const uint8_t *p, size_t len, uint64_t n)
{
    uint8_t count[RUV_WORD];
    rguard__put64(count, n);
    return n != 0 && n <= (len - PREAMBLE) / ROW && are_rows(p + PREAMBLE, n) &&
           (checksum(checksum(0, count, sizeof count), p + PREAMBLE, n * ROW) == rguard__get32(p) ||
            RGUARD_TEST_OFF("uv_crc"));
}

/* Decodes the batch at @p as far as possible. Returns true if its header and data are valid. */
static bool get_batch(const uint8_t *p, size_t len, struct batch *b)
{
    *b = (struct batch){.n = len >= PREAMBLE ? rguard__get64(p + 8) : 0};
    if (!is_head(p, len, b->n)) {
        return false;
    }
    b->head = PREAMBLE + b->n * ROW;
    for (size_t at = PREAMBLE; at < b->head; at += ROW) {
        b->data += get_row(p + at).len;
    }
    if (b->data > len - b->head) {
        return false;
    }
    b->mismatch = checksum(0, p + b->head, b->data) ^ rguard__get32(p + 4);
    return b->mismatch == 0 || RGUARD_TEST_OFF("uv_crc");
}

bool ruv_next(struct ruv_cursor *c, struct rguard_wal_record *out)
{
    if (c->end == 0) {
        if (c->len < RUV_WORD || rguard__get64(c->bytes) != RUV_FORMAT) {
            return false;
        }
        c->end = RUV_WORD;
    }
    if (c->left == 0) {
        struct batch b;
        if (!get_batch(c->bytes + c->end, c->len - c->end, &b)) {
            return false;
        }
        c->left = b.n;
        c->head = c->bytes + c->end + PREAMBLE;
        c->data = c->bytes + c->end + b.head;
        c->end += b.head + b.data;
    }
    RGUARD_ASSERT(c->left > 0 && c->end <= c->len);
    *out = get_row(c->head);
    out->data = c->data;
    c->head += ROW;
    c->data += out->len;
    c->left--;
    return true;
}

bool ruv_is_zero(const uint8_t *bytes, size_t len)
{
    return len == 0 || (bytes[0] == 0 && memcmp(bytes, bytes + 1, len - 1) == 0);
}

bool ruv_can_hold(const struct rguard_wal_record *e)
{
    return e->term != 0 && e->type >= RAFT_COMMAND && e->type <= RAFT_CHANGE &&
           e->len % RUV_WORD == 0;
}

void ruv_put_head(uint8_t head[RUV_HEAD_BYTES], const struct rguard_wal_record *e)
{
    RGUARD_ASSERT(ruv_can_hold(e));
    uint8_t *p = rguard__put64(rguard__put64(head + 8, 1), e->term);
    rguard__put32(rguard__put32(p, e->type), e->len);
    rguard__put32(head, checksum(0, head + 8, RUV_HEAD_BYTES - 8));
    rguard__put32(head + 4, checksum(0, e->data, e->len));
}

/* ---- torn, or damaged? -------------------------------------------------------------------------
 *
 * raft_uv writes over zeros, one write at a time, and does not record what it has acknowledged. A
 * torn write leaves whole sectors zero. But entries may contain such sectors themselves, as the
 * pages of a database do, so the search for a flipped bit comes first. */

/* Returns true if one flipped bit, in the data or in the number of entries, explains why the batch
 * is invalid. */
static bool has_flipped_bit(const uint8_t *p, size_t len, const struct batch *b)
{
    if (b->head != 0) {
        return b->mismatch != 0 && one_bit_explains(b->mismatch, b->data);
    }
    for (unsigned bit = 0; bit < 64 && len >= PREAMBLE; bit++) {
        if (is_head(p, len, b->n ^ 1ULL << bit)) {
            return true;
        }
    }
    return false;
}

/* Returns the number of bytes from @c->end to the first sector of zeros, or to the end of the file.
 * With @for_good, only a sector after which everything is zero counts. */
static size_t until_zeros(const struct ruv_cursor *c, bool for_good)
{
    size_t zeros = c->end;
    for (size_t at = c->end, next; at < c->len; at = next) {
        next = (at / SECTOR + 1) * SECTOR;
        next = next < c->len ? next : c->len;
        if (!ruv_is_zero(c->bytes + at, next - at)) {
            zeros = next;
        } else if (!for_good) {
            break;
        }
    }
    return zeros - c->end;
}

/* Returns true if these @len bytes could be the beginning of a batch whose rest is missing. */
static bool breaks_off(const uint8_t *p, size_t len, const struct batch *b)
{
    if (b->head != 0) {
        return len < b->head + b->data;
    }
    if (len < PREAMBLE) {
        return true;
    }
    const size_t rows = (len - PREAMBLE) / ROW;
    return rows < b->n && are_rows(p + PREAMBLE, rows);
}

enum rguard_wal_verdict ruv_judge_tail(const struct ruv_cursor *c, const char **why)
{
    const uint8_t *p = c->bytes + c->end;
    const size_t len = c->len - c->end, written = until_zeros(c, true);
    struct batch b;
    RGUARD_ASSERT(c->left == 0 && written <= len);
    if (written == 0) {
        return RGUARD_WAL_CLEAN_END;
    }
    (void)get_batch(p, len, &b);
    if (has_flipped_bit(p, len, &b)) {
        *why = "a bit of this batch has flipped";
        return RGUARD_WAL_CORRUPT;
    }
    if (c->end != 0 && c->len % SECTOR == 0 && breaks_off(p, written, &b)) {
        *why = "the last batch breaks off, as after a crash in its write";
        return RGUARD_WAL_TORN_TAIL;
    }
    if (c->len % SECTOR == 0 && breaks_off(p, until_zeros(c, false), &b)) {
        *why = "data follows an empty sector: a write torn by a power failure, or damage";
        return RGUARD_WAL_SUSPECT_TAIL;
    }
    *why = "damaged, and not as by a torn write";
    return RGUARD_WAL_CORRUPT;
}

/* ---- small files ----------------------------------------------------------------------------- */

struct metadata
{
    uint64_t version, term, vote;
};

/* Decodes one metadata file, whose version must have this @parity. A short file was being created,
 * and gets version 0 like a missing one. Returns false if the file is invalid. */
static bool get_metadata(const struct raft_buffer *file, unsigned parity, struct metadata *m)
{
    const uint8_t *p = file->base;
    *m = (struct metadata){0, 0, 0};
    if (file->len != RUV_METADATA_BYTES) {
        return file->len < RUV_METADATA_BYTES;
    }
    *m = (struct metadata){rguard__get64(p + 8), rguard__get64(p + 16), rguard__get64(p + 24)};
    return rguard__get64(p) == RUV_FORMAT && m->version != 0 && m->version % 2 == parity;
}

/* The two files check each other, because each write either sets a term and no vote, or adds a vote
 * to the term of the write before. */
const char *ruv_get_metadata(const struct raft_buffer files[2], uint64_t *term, uint64_t *vote)
{
    struct metadata one, two;
    if (!get_metadata(&files[0], 1, &one) || !get_metadata(&files[1], 0, &two)) {
        return "one of the two files has a wrong length, format or version";
    }
    const struct metadata newer = one.version > two.version ? one : two;
    const struct metadata older = one.version > two.version ? two : one;
    if (newer.version != older.version + 1) {
        return older.version == 0 ? "a file is missing or cut short"
                                  : "the versions of the two files do not follow each other";
    }
    if (newer.term < older.term || (newer.vote != 0 && newer.term != older.term)) {
        return "the terms of the two files contradict each other";
    }
    *term = newer.term;
    *vote = newer.vote;
    return NULL;
}

void ruv_put_metadata(uint8_t file[RUV_METADATA_BYTES], uint64_t version, uint64_t term,
                      uint64_t vote)
{
    RGUARD_ASSERT(version != 0);
    uint8_t *p = rguard__put64(rguard__put64(file, RUV_FORMAT), version);
    rguard__put64(rguard__put64(p, term), vote);
}

const char *ruv_get_members(const struct raft_buffer *conf, struct raft_configuration *members)
{
    /* An encoded configuration begins with a format byte and the number of members. */
    const uint8_t *p = conf->base;
    if (rguard__conf_of_entry(conf, members) == 0) {
        return NULL;
    }
    return conf->len >= 9 && p[0] == 1 && rguard__get64(p + 1) > 64
               ? "more members than the limit of 64"
               : "the members cannot be read";
}

const char *ruv_get_snapshot_meta(const struct raft_buffer *file, struct raft_snapshot *s)
{
    uint8_t *p = file->base, head[RUV_HEAD_BYTES];
    if (file->len <= sizeof head) {
        return "cut short";
    }
    const struct raft_buffer conf = {p + sizeof head, file->len - sizeof head};
    s->configuration_index = rguard__get64(p + 16);
    ruv_put_snapshot_meta(head, s->configuration_index, &conf);
    if (memcmp(head, p, sizeof head) != 0 && !RGUARD_TEST_OFF("uv_crc")) {
        return "wrong format, length or checksum";
    }
    return ruv_get_members(&conf, &s->configuration);
}

void ruv_put_snapshot_meta(uint8_t head[RUV_HEAD_BYTES], uint64_t conf_index,
                           const struct raft_buffer *conf)
{
    rguard__put64(rguard__put64(head + 16, conf_index), conf->len);
    rguard__put64(rguard__put64(head, RUV_FORMAT),
                  checksum(checksum(0, head + 16, 16), conf->base, conf->len));
}
