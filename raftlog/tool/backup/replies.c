/* SPDX-License-Identifier: Apache-2.0 */
/* Checks the rows of a reply (net/backup.h). What passes here can be read back from a backup. */
#include "raftlog/tool/backup/backup.h"

static bool is_sound(const struct rguard_wal_record *e, uint64_t term_before)
{
    if (e->term == 0 || e->term < term_before || e->term >= INT64_MAX) {
        return false;
    }
    if (e->type < RAFT_COMMAND || e->type > RAFT_CHANGE || e->len > RGUARD_LARGEST_ENTRY) {
        return false;
    }
    if (e->index == 1) {
        return e->type == RAFT_CHANGE;
    }
    return e->type != RAFT_COMMAND || rguard__envelope_check(e->data, e->len) == 0;
}

bool bk_entries_parse(const struct rguard_backup_reply *reply, uint64_t index,
                      struct rguard_wal_record entries[RGUARD_BACKUP_ROWS],
                      struct rguard__mitigations *mitigations)
{
    uint64_t term = reply->term;
    size_t at = 0;
    if (reply->committed_term == 0 || (reply->n > 0 && index + reply->n > reply->committed)) {
        return false;
    }
    for (size_t i = 0; i < reply->n; i++) {
        const uint8_t *row = reply->rows + i * RGUARD_BACKUP_ROW_BYTES;
        struct rguard_wal_record *e = &entries[i];
        *e = (struct rguard_wal_record){.index = index + 1 + i,
                                        .term = rguard__get64(row),
                                        .type = rguard__get32(row + 8),
                                        .len = rguard__get32(row + 12),
                                        .data = reply->data + at};
        if (e->len > reply->len - at || !is_sound(e, term)) {
            return false;
        }
        at += e->len;
        term = e->term;
    }
    mitigations->n = 0;
    return at == reply->len ||
           rguard__mitigations_read(reply->data + at, reply->len - at, mitigations);
}

bool bk_offers_parse(const struct rguard_backup_reply *reply, struct rguard_offers *out)
{
    *out = (struct rguard_offers){.has_doubts = reply->has_doubts};
    for (uint64_t before = 0; out->n < reply->n; before = out->each[out->n++].index) {
        const uint8_t *row = reply->rows + out->n * RGUARD_BACKUP_ROW_BYTES;
        const struct rguard_offer o = {rguard__get64(row), rguard__get64(row + 8), true};
        if (out->n == MAX_FILES || o.index <= before || o.term == 0 ||
            (o.index | o.term) >= INT64_MAX) {
            return false;
        }
        out->each[out->n] = o;
    }
    return true;
}
