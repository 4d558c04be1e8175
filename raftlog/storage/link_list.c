/* SPDX-License-Identifier: Apache-2.0 */
/* The list of a snapshot's linked files is encoded alike on the disk and between nodes:
 *
 *     {SHA-256 [32], bytes u64, crc32c u32, length of the name u8, name} for each file
 *
 * Invariant: the names of a decoded list are plain file names in strictly rising order, and its
 * files lie one after the other at the end of the snapshot's data. */
#include "guard/support/testing.h"
#include "raftlog/storage/links.h"
#include "wal/disk/data_dir.h"
#include "wal/log/array.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define FIXED_BYTES (RGUARD_HASH_BYTES + 8 + 4 + 1)
/* A stored file's name has this many bytes of the hash, in hexadecimal. */
#define NAMED_BYTES 16u

static uint64_t packed_bytes(const struct rguard_link *link)
{
    return RGUARD_PACKED_HEAD_BYTES + strlen(link->name) + link->bytes;
}

size_t rguard__links_size(const struct rguard_links *l)
{
    size_t bytes = 0;
    for (size_t i = 0; i < l->n; i++) {
        bytes += FIXED_BYTES + strlen(l->each[i].name);
    }
    return bytes;
}

void rguard__links_encode(uint8_t *p, const struct rguard_links *l)
{
    for (size_t i = 0; i < l->n; i++) {
        const struct rguard_link *link = &l->each[i];
        const size_t len = strlen(link->name);
        RGUARD_ASSERT(len > 0 && len <= UINT8_MAX);
        p = mempcpy(p, link->hash, RGUARD_HASH_BYTES);
        p = rguard__put32(rguard__put64(p, link->bytes), link->crc);
        *p++ = (uint8_t)len;
        p = mempcpy(p, link->name, len);
    }
}

/* Decodes the file at the start of the @len bytes at @p. The caller frees its name. */
static int decode_one(const uint8_t *p, size_t len, struct rguard_link *link)
{
    *link = (struct rguard_link){.name = NULL};
    if (len < FIXED_BYTES || p[FIXED_BYTES - 1] > len - FIXED_BYTES) {
        return RGUARD_EPROTO;
    }
    const size_t name_len = p[FIXED_BYTES - 1];
    memcpy(link->hash, p, RGUARD_HASH_BYTES);
    link->bytes = rguard__get64(p + RGUARD_HASH_BYTES);
    link->crc = rguard__get32(p + RGUARD_HASH_BYTES + 8);
    link->name = calloc(name_len + 1, 1);
    if (link->name == NULL) {
        return -ENOMEM;
    }
    memcpy(link->name, p + FIXED_BYTES, name_len);
    const bool is_plain = name_len > 0 && strcspn(link->name, "/") == name_len &&
                          strcmp(link->name, ".") != 0 && strcmp(link->name, "..") != 0;
    return is_plain && link->bytes <= INT64_MAX ? 0 : RGUARD_EPROTO;
}

int rguard__links_decode(const uint8_t *p, size_t len, uint64_t bytes, struct rguard_links *out)
{
    struct rguard_links l = {.n = 0};
    int rv = len > 0 && len <= RGUARD_MAX_LINKS_BYTES ? 0 : RGUARD_EPROTO;
    for (size_t at = 0, capacity = 0; rv == 0 && at < len;) {
        struct rguard_link *each = grow_array(l.each, l.n, &capacity, sizeof *each);
        if (each == NULL) {
            rv = -ENOMEM;
            break;
        }
        l.each = each;
        struct rguard_link *link = &each[l.n++];
        rv = decode_one(p + at, len - at, link);
        if (rv == 0 &&
            (packed_bytes(link) > bytes || (l.n > 1 && strcmp(link[-1].name, link->name) >= 0))) {
            rv = RGUARD_EPROTO;
        }
        if (rv == 0) {
            bytes -= packed_bytes(link);
            at += FIXED_BYTES + strlen(link->name);
        }
    }
    if (rv != 0) {
        rguard__links_free(&l);
        return rv;
    }
    rguard__links_place(&l, bytes);
    *out = l;
    return 0;
}

void rguard__links_free(struct rguard_links *l)
{
    for (size_t i = 0; i < l->n; i++) {
        free(l->each[i].name);
    }
    free(l->each);
    *l = (struct rguard_links){.n = 0};
}

void rguard__links_place(struct rguard_links *l, uint64_t begin)
{
    l->begin = begin;
    for (size_t i = 0; i < l->n; i++) {
        l->each[i].at = i > 0 ? l->each[i - 1].end : begin;
        l->each[i].end = l->each[i].at + packed_bytes(&l->each[i]);
    }
}

static int compare_offset(const void *offset, const void *file)
{
    const uint64_t at = *(const uint64_t *)offset;
    const struct rguard_link *link = file;
    return (at >= link->end) - (at < link->at);
}

const struct rguard_link *rguard__link_at(const struct rguard_links *l, uint64_t at)
{
    return l->n > 0 ? bsearch(&at, l->each, l->n, sizeof *l->each, compare_offset) : NULL;
}

size_t rguard__link_head(uint8_t head[RGUARD_LINK_HEAD_BYTES], const struct rguard_link *link)
{
    const size_t len = strnlen(link->name, UINT8_MAX);
    rguard__packed_head(head, link->name, link->bytes);
    memcpy(head + RGUARD_PACKED_HEAD_BYTES, link->name, len);
    return RGUARD_PACKED_HEAD_BYTES + len;
}

void rguard__link_prefix(char prefix[RGUARD_LINK_NAME_BYTES], uint64_t index, uint64_t term)
{
    snprintf(prefix, RGUARD_LINK_NAME_BYTES, RGUARD_PREFIX_LINKED "%" PRIu64 "-%" PRIu64 "-", index,
             term);
}

void rguard__link_name(char name[RGUARD_LINK_NAME_BYTES], const char *prefix,
                       const struct rguard_link *link)
{
    RGUARD_ASSERT(strlen(prefix) + 2 * NAMED_BYTES < RGUARD_LINK_NAME_BYTES);
    char *p = stpcpy(name, prefix);
    for (unsigned i = 0; i < NAMED_BYTES; i++) {
        *p++ = "0123456789abcdef"[link->hash[i] >> 4];
        *p++ = "0123456789abcdef"[link->hash[i] & 15];
    }
    *p = '\0';
}
