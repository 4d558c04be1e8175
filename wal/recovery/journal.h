/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_RECOVERY_JOURNAL_H
#define RGUARD_WAL_RECOVERY_JOURNAL_H

/* The journal of repairs: the room repair writes it, and recovery finishes what it promises. */
#include "wal/log/segment.h"

enum wal_journal_kind {
    WAL_JOURNAL_PUT = 1,
    WAL_JOURNAL_WRITE,
    WAL_JOURNAL_ZERO,
    WAL_JOURNAL_COMMIT,
    WAL_JOURNAL_RESOLVED,
    WAL_JOURNAL_FORGET,
    WAL_JOURNAL_OWED
};

struct wal_journal_item
{
    uint32_t kind;
    uint32_t type; /* PUT: the record's */
    uint8_t uuid[WAL_UUID];
    uint64_t lsn; /* the damaged place */
    uint64_t index, term;
    uint64_t segment, salt, offset, bytes; /* WRITE, ZERO */
    uint32_t data_bytes;
};

struct wal_journal
{
    struct rguard_file *file;
    uint64_t end, n;
    bool owed; /* what is damaged has been written down */
};

typedef void (*wal_journal_fn)(void *user, const struct wal_journal_item *e, const uint8_t *data);

/* Durable when it returns. */
int rguard__wal_journal_append(rguard_wal *w, const struct wal_journal_item *e, const void *data);
/* Calls @fn for each item of the log @uuid, and leaves in @j where the next one goes. */
int rguard__wal_journal_read(struct rguard_disk *disk, const uint8_t *uuid, wal_journal_fn fn,
                             void *user, struct wal_journal *j);
/* Carries out a WRITE or a ZERO, if its segment is still there. */
int rguard__wal_journal_apply(struct rguard_disk *disk, const struct wal_journal_item *e,
                              const uint8_t *data);
/* Carries out what was committed and perhaps not done, if there is such a thing. */
int rguard__wal_journal_redo(struct rguard_disk *disk);
int rguard__wal_journal_remove(rguard_wal *w);
void rguard__wal_journal_close(rguard_wal *w);

#endif
