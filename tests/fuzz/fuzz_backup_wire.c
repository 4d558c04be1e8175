/* SPDX-License-Identifier: Apache-2.0 */
/* The messages of rguard-backup: the input is taken as a request, and as a reply of each kind.
 *
 * A request that decodes encodes again, and names no file outside the directory. Entries that pass can be read back. */
#include "fuzz.h"

#include "raftlog/tool/backup/backup.h"

#include <stdlib.h>
#include <string.h>

static void as_request(const uint8_t *data, size_t size)
{
    struct rguard_backup_ask ask, again;
    uint8_t bytes[RGUARD_BACKUP_ASK_BYTES];
    uint64_t index, term;
    if (!rguard__backup_ask_decode(data, size, &ask)) {
        return;
    }
    rguard__backup_ask_encode(&ask, bytes);
    RGUARD_ASSERT(rguard__backup_ask_decode(bytes, sizeof bytes, &again));
    RGUARD_ASSERT(again.wish == ask.wish && again.at == ask.at && again.len == ask.len);
    RGUARD_ASSERT(strcmp(again.name, ask.name) == 0 && ask.len <= RGUARD_BACKUP_CHUNK);
    RGUARD_ASSERT(!rguard__backup_name_parse(ask.name, &index, &term) ||
                  strpbrk(ask.name, "/.") == NULL);
}

static void read_back(uint64_t after, const struct rguard_wal_record *entries, size_t n)
{
    char *bytes;
    size_t len;
    struct rguard_backup out = {.is_piece = true,
                                .file = open_memstream(&bytes, &len),
                                .info = {.snapshot_index = after,
                                         .snapshot_term = after != 0,
                                         .last_index = after + n,
                                         .last_term = entries[n - 1].term}};
    RGUARD_ASSERT(rguard__backup_put_head(&out, NULL) == 0);
    for (size_t i = 0; i < n; i++) {
        RGUARD_ASSERT(rguard__backup_put_entry(&out, &entries[i]) == 0);
    }
    fclose(out.file);
    struct rguard_backup in = {.is_piece = true};
    FILE *file = fmemopen(bytes, len, "r");
    RGUARD_ASSERT(rguard__backup_read_stream(&in, file, "", NULL, NULL, 0) == 0);
    fclose(file);
    free(bytes);
}

static void as_reply(const uint8_t *data, size_t size)
{
    static struct rguard_wal_record entries[RGUARD_BACKUP_ROWS];
    struct rguard__mitigations mitigations;
    struct rguard_backup_reply reply;
    struct rguard_offers offers;
    if (!rguard__backup_reply_decode(data, size, &reply)) {
        return;
    }
    RGUARD_ASSERT(reply.data + reply.len == data + size);
    if (bk_entries_parse(&reply, reply.base, entries, &mitigations) && reply.n > 0) {
        read_back(reply.base, entries, reply.n);
    }
    RGUARD_ASSERT(!bk_offers_parse(&reply, &offers) || offers.n == reply.n);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    as_request(data, size);
    as_reply(data, size);
    return 0;
}
