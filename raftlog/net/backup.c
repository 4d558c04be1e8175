/* SPDX-License-Identifier: Apache-2.0 */
/* Encodes the messages of backup.h, in little endian:
 *
 *     request   {wish u32, len u32, group u64, at u64, name padded with zeros}; later releases may append fields
 *     head      {status i32, n u32, cluster, base, committed, its term, term, contested, has_doubts, size, reading: u64 each} */
#include "raftlog/net/backup.h"

#include "wal/disk/data_dir.h"

#include <fnmatch.h>
#include <stdlib.h>
#include <string.h>

#define BLOCK   4096u
#define NAME_AT 24u

void rguard__backup_ask_encode(const struct rguard_backup_ask *ask,
                               uint8_t bytes[RGUARD_BACKUP_ASK_BYTES])
{
    memset(bytes, 0, RGUARD_BACKUP_ASK_BYTES);
    uint8_t *p = rguard__put32(rguard__put32(bytes, ask->wish), ask->len);
    memcpy(rguard__put64(rguard__put64(p, ask->group), ask->at), ask->name, strlen(ask->name));
}

bool rguard__backup_ask_decode(const uint8_t *bytes, size_t len, struct rguard_backup_ask *out)
{
    if (len < RGUARD_BACKUP_ASK_BYTES || bytes[RGUARD_BACKUP_ASK_BYTES - 1] != 0) {
        return false;
    }
    const uint32_t wish = rguard__get32(bytes);
    *out = (struct rguard_backup_ask){.wish = wish,
                                      .len = rguard__get32(bytes + 4),
                                      .group = rguard__get64(bytes + 8),
                                      .at = rguard__get64(bytes + 16)};
    memcpy(out->name, bytes + NAME_AT, sizeof out->name);
    if (out->at >= INT64_MAX || out->len > RGUARD_BACKUP_CHUNK) {
        return false;
    }
    if (wish == RGUARD_BACKUP_FILE) {
        return out->at % BLOCK == 0 && out->len % BLOCK == 0;
    }
    return wish == RGUARD_BACKUP_LOG || wish == RGUARD_BACKUP_SNAPSHOTS;
}

bool rguard__backup_name_parse(const char *name, uint64_t *index, uint64_t *term)
{
    /* The tool is not to get a file that a salvage has set aside, nor one in another folder. */
    if (fnmatch("@(" RGUARD_PREFIX_SNAPSHOT "+([0-9])-+([0-9])|" RGUARD_PREFIX_LINKED
                "+([0-9])-+([0-9])-+([0-9a-f]))",
                name, FNM_EXTMATCH) != 0) {
        return false;
    }
    char *end;
    *index = strtoull(strchr(name, '-') + 1, &end, 10);
    *term = strtoull(end + 1, NULL, 10);
    return true;
}

void rguard__backup_head_encode(const struct rguard_backup_reply *r,
                                uint8_t bytes[RGUARD_BACKUP_HEAD_BYTES])
{
    const uint64_t words[] = {r->cluster,   r->base,       r->committed, r->committed_term, r->term,
                              r->contested, r->has_doubts, r->size,      r->reading};
    static_assert(8 + sizeof words == RGUARD_BACKUP_HEAD_BYTES);
    uint8_t *p = rguard__put32(rguard__put32(bytes, (uint32_t)r->status), r->n);
    for (size_t i = 0; i < sizeof words / sizeof words[0]; i++) {
        p = rguard__put64(p, words[i]);
    }
}

bool rguard__backup_reply_decode(const uint8_t *bytes, size_t len, struct rguard_backup_reply *out)
{
    if (len < RGUARD_BACKUP_HEAD_BYTES) {
        return false;
    }
    *out = (struct rguard_backup_reply){.status = (int32_t)rguard__get32(bytes),
                                        .n = rguard__get32(bytes + 4),
                                        .cluster = rguard__get64(bytes + 8),
                                        .base = rguard__get64(bytes + 16),
                                        .committed = rguard__get64(bytes + 24),
                                        .committed_term = rguard__get64(bytes + 32),
                                        .term = rguard__get64(bytes + 40),
                                        .contested = rguard__get64(bytes + 48),
                                        .has_doubts = rguard__get64(bytes + 56) != 0,
                                        .size = rguard__get64(bytes + 64),
                                        .reading = rguard__get64(bytes + 72),
                                        .rows = bytes + RGUARD_BACKUP_HEAD_BYTES};
    const size_t rows = (size_t)out->n * RGUARD_BACKUP_ROW_BYTES;
    if (out->n > RGUARD_BACKUP_ROWS || rows > len - RGUARD_BACKUP_HEAD_BYTES) {
        return false;
    }
    out->data = out->rows + rows;
    out->len = len - RGUARD_BACKUP_HEAD_BYTES - rows;
    const bool is_error_code = out->status <= 0 && out->status > INT16_MIN;
    return is_error_code && (out->base | out->committed | out->size) < INT64_MAX;
}

void rguard__backup_refuse(struct rguard_channel *channel, uint64_t caller, int status)
{
    const struct rguard_backup_reply reply = {.status = status};
    uint8_t head[RGUARD_BACKUP_HEAD_BYTES];
    const struct iovec part = {head, sizeof head};
    rguard__backup_head_encode(&reply, head);
    channel->ops->backup_reply(channel, caller, &part, 1);
}
