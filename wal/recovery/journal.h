/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_RECOVERY_JOURNAL_H
#define RGUARD_WAL_RECOVERY_JOURNAL_H

/* The repair journal is a redo log that makes repairs atomic. The module repair writes it, and
 * recovery completes the repairs that it has committed. */
#include "wal/log/segment.h"

/* The kinds of journal items. journal.c says what each one means. */
enum wal_journal_kind {
    WAL_JOURNAL_PUT = 1,
    WAL_JOURNAL_WRITE,
    WAL_JOURNAL_ZERO,
    WAL_JOURNAL_COMMIT,
    WAL_JOURNAL_RESOLVED,
    WAL_JOURNAL_FORGET,
    WAL_JOURNAL_DAMAGED
};

/* One item of the journal. On disk, `data_bytes` of data follow it. */
struct wal_journal_item
{
    uint32_t kind;
    /* In a PUT item, which stores a peer's copy of a record, the type of that record. */
    uint32_t type;
    uint8_t uuid[WAL_UUID];
    /* The byte offset in the log (LSN) of the damaged extent that the item is about. */
    uint64_t lsn;
    uint64_t index, term;
    /* In a WRITE or ZERO item, the segment and the byte range to overwrite. */
    uint64_t segment, salt, offset, bytes;
    uint32_t data_bytes;
};

/* The open journal. The next item gets the number `n` and goes to the offset `end`. */
struct wal_journal
{
    struct rguard_file *file;
    uint64_t end, n;
    /* True once every damaged extent has been listed in the journal. */
    bool damage_listed;
};

/* The callback that receives each item of the journal, with its data. */
typedef void (*wal_journal_fn)(void *user, const struct wal_journal_item *e, const uint8_t *data);

/* Appends the item @e with its @data, and creates the journal if necessary. The item is durable on
 * return. */
int rguard__wal_journal_append(rguard_wal *w, const struct wal_journal_item *e, const void *data);
/* Calls @fn for each item that belongs to the log @uuid, and sets in @j where the next item
 * goes. */
int rguard__wal_journal_read(struct rguard_disk *disk, const uint8_t *uuid, wal_journal_fn fn,
                             void *user, struct wal_journal *j);
/* Writes the @data of the WRITE item @e, or the zeros of a ZERO item, to its segment file. It does
 * nothing if that file has been removed or reused. */
int rguard__wal_journal_apply(struct rguard_disk *disk, const struct wal_journal_item *e,
                              const uint8_t *data);
/* Performs the last committed repair again, if the journal does not say that it was completed. */
int rguard__wal_journal_redo(struct rguard_disk *disk);
/* Closes the journal and removes its file durably. */
int rguard__wal_journal_remove(rguard_wal *w);
/* Closes the journal and keeps its file. */
void rguard__wal_journal_close(rguard_wal *w);

#endif
