/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_WAL_SHARED_SHARED_H
#define RGUARD_WAL_SHARED_SHARED_H

/* The module shared keeps many group logs in one shared log (interface.h). The shared log
 * has three types of records:
 *
 *     ENTRY    one record of a group log, after a struct group_entry
 *     STATE    the rest of a group log: term, vote, member state, commit mark, first and last index
 *     DELETE   the id of a group whose log has been deleted
 *
 * A group log is its newest STATE, extended by the ENTRYs that follow it. Of several ENTRYs with
 * one index, the newest counts. So a truncation is a STATE, and a live record can be written again
 * at any time without changing anything. That is how compaction frees the front of the shared log.
 *
 * Now and then a STATE is written for every group (a checkpoint). Damage before a checkpoint
 * leaves no doubt about any group's term, vote and last index.
 *
 * Invariant: the shared log has the newest STATE of each group. It has an ENTRY for each of the
 * group's indexes, except for those that a salvage has found missing (load.c). */
#include "wal/recovery/recovery.h"
#include "wal/shared/interface.h"

#include <errno.h>
#include <sys/queue.h>

/* The types of the records in the shared log. */
enum { GROUP_ENTRY = 0x4c01, GROUP_STATE, GROUP_DELETE };

/* The header, little endian, of a shared log's record that holds one record of one Raft group (an
 * ENTRY). */
struct group_entry
{
    uint64_t group, index, term;
    /* The type and the CRC32C of the group's record, whose data follows. */
    uint32_t type, crc;
};

/* The contents, little endian, of a shared log's record that holds one Raft group's term, vote,
 * member state and range of indexes (a STATE). */
struct group_state
{
    uint64_t group, base_index, base_term, last_index;
    uint64_t term, vote, cluster, former, returning, company, proposed;
    /* The record ends before this field, unless the shared log's metadata has version 4. */
    struct rguard_commit_mark commit;
};

#define SHORT_STATE_BYTES offsetof(struct group_state, commit)

static_assert(sizeof(struct group_entry) == 32 && SHORT_STATE_BYTES == 88 &&
                  sizeof(struct group_state) == 120,
              "the format");

/* The in-memory description of one record of a group log. */
struct entry_ref
{
    /* The index of the shared log's record that holds this record of the group. It is 0 if the
     * record is missing. At most its term is known then, and the other fields are 0. */
    uint64_t at;
    uint64_t term;
    uint32_t type, len, crc;
    /* True if the record is missing, or if its data has turned out to be damaged. */
    bool lost;
    /* True if the record was lost and has been put back. It counts as stored even while its new
     * ENTRY is queued. */
    bool put_back;
    /* The record's data, cached when the shared log was opened, or NULL if it is not cached. */
    void *loaded;
};

/* One append to the shared log. Its records, and then their data, follow in the same allocation. */
struct shared_write
{
    STAILQ_ENTRY(shared_write) link;
    struct group_log *group;
    /* The index in the shared log of the last record of this append. */
    uint64_t last;
    /* If compaction is copying a record to the end of the shared log with this append, the index of
     * the original there; otherwise 0. */
    uint64_t copies;
    rguard_wal_append_cb cb;
    void *user;
    int status;
    size_t n;
    uint8_t *end;
    struct rguard_wal_record records[];
};

/* The log of one Raft group. */
struct group_log
{
    /* The handle that the group uses comes first, for casts. Its base_index, tail_index, their
     * terms, `meta` and `poisoned` describe this group's log. */
    rguard_wal wal;
    struct rguard_shared *shared;
    uint64_t id;
    /* The argument for the wake callback, or NULL while the log is not open. */
    void *owner;
    /* The records from base_index + 1 to tail_index. */
    struct entry_ref *entries;
    size_t capacity;
    /* The number of those records that are lost. */
    size_t n_lost;
    /* True while some records may have their data cached from the open. */
    bool loaded;
    /* Indexes in the shared log of this group's newest STATE record (`state_at`), of the one that
     * last changed its term, vote or member state (`vote_at`), and of its last appended record
     * (`appended`). */
    uint64_t state_at, vote_at, appended;
    /* The finished appends whose callbacks have not run yet. */
    STAILQ_HEAD(writes, shared_write) done;

    /* What a salvage notes about this group while it reads a damaged shared log. */
    struct group_salvage
    {
        /* True if the group's term, vote or last index may have changed in a lost record. */
        bool in_doubt;
        /* True if the group is known not to have been deleted; see rguard__shared_expect(). */
        bool expected;
        /* The group's records in the shared log count up to and including this index. */
        uint64_t until;
        /* The group's last index before the first lost record that follows its newest STATE. */
        uint64_t last_before_gap;
        /* The highest index of the group for which an ENTRY has been taken. */
        uint64_t highest;
        /* The index in the shared log, and the cluster id, of the STATE that was read last. */
        uint64_t state_at, cluster;
        /* The group's term in its first STATE after all truncations that may be lost. */
        uint64_t term;
    } salvage;
};

/* An element of the table of group logs. */
struct group_ref
{
    uint64_t id;
    struct group_log *group;
};

/* A shared log with all its group logs. */
struct rguard_shared
{
    rguard_wal *shared_log;
    void (*wake)(void *owner);
    /* The group logs, sorted by id. */
    struct group_ref *groups;
    size_t n, capacity;
    /* The index of the last durable record of the shared log. */
    uint64_t durable;
    /* The error that has poisoned all group logs, or 0. */
    int failed;
    /* The time (ms) at which the record data that was cached when the shared log was opened is
     * freed, or 0 once that is done. */
    uint64_t unload_ms;
    /* The buffer holds the record that was read last. */
    uint8_t *buf;
    size_t buf_bytes;

    /* The approximate size of the records that are still needed, in bytes. */
    uint64_t live;
    /* Compaction has passed the shared log's records up to and including this index, and has
     * appended copies of those that are still needed. They can be freed once the copies are
     * durable. */
    uint64_t compacted;
    /* The last index of the shared log after the latest compaction step, or a group's repair. The
     * next step waits until this index is durable. */
    uint64_t copied;
    /* The byte offset (LSN) at which the shared log ended after the latest compaction step, or when
     * last no compaction was needed. The growth since then sets the size of the next step. */
    uint64_t stepped_lsn;
    /* The error of the latest compaction step, or 0. After an error the next step waits until
     * `again_ms`. */
    int stuck;
    uint64_t again_ms;
    /* Compaction goes on until the records up to and including this index are freed, because some
     * of them are damaged. */
    uint64_t purge;
    /* Compaction has searched the records of all groups for unreadable ones so many times. */
    uint64_t searches;
    /* No checkpoint is written before this time (ms). */
    uint64_t checkpoint_ms;

    /* All group logs point to this empty list of damaged extents. */
    struct wal_damage no_faults;
    /* If set, this function runs when the one open group log is closed, and frees everything. */
    int (*release)(struct group_log *l);
};

/* Tells whether reading a record has failed with @error because of damage, and not for a lack of
 * memory or descriptors. */
static inline bool is_loss(int error)
{
    return error == RGUARD_ECORRUPT || error == RGUARD_ECHECKSUM || error == -EIO ||
           error == -ENOENT;
}

/* Returns roughly how many bytes a group's record of @len bytes takes in the shared log. */
static inline uint64_t cost_of(size_t len)
{
    return len + 2 * sizeof(struct group_entry);
}

/* Returns the number of records in the group log @l. */
static inline size_t count_of(const struct group_log *l)
{
    return (size_t)(l->wal.tail_index - l->wal.base_index);
}

/* Returns record @index of @l, or NULL if it has no such record or @l is NULL. */
static inline struct entry_ref *entry_in(const struct group_log *l, uint64_t index)
{
    bool has = l != NULL && index > l->wal.base_index && index <= l->wal.tail_index;
    return has ? &l->entries[index - l->wal.base_index - 1] : NULL;
}

/* ---- group_log.c ---- */

/* Returns the log of group @id, or NULL. */
struct group_log *rguard__group_log_find(const struct rguard_shared *s, uint64_t id);
/* Returns the log of group @id, and creates it in memory if necessary. Returns NULL if memory is
 * short. */
struct group_log *rguard__group_log_get(struct rguard_shared *s, uint64_t id);
/* Removes @l from the table and frees it. Nothing is written. */
void rguard__group_log_remove(struct group_log *l);
/* Frees the record data that the open has cached for @l. */
void rguard__group_log_unload(struct group_log *l);
/* Makes @l hold the records from @base + 1 to @last, in memory. They must be among those that it
 * has, or none. */
void rguard__group_log_keep(struct group_log *l, uint64_t base, uint64_t last);
/* Marks @l, in memory, as the log of a member that may have lost records. */
void rguard__group_log_mark_recovering(struct group_log *l);

/* ---- shared.c ---- */

/* Allocates an append by @l for @n records with @bytes of data in all. Returns NULL if memory is
 * short. */
struct shared_write *rguard__shared_write_new(struct group_log *l, size_t n, size_t bytes);
/* Adds a record of @len bytes to @w, and returns the space for its data. */
void *rguard__shared_write_add(struct shared_write *w, uint32_t type, size_t len);
/* Queues @w on the shared log, and takes ownership of it. A failure poisons all group logs. */
int rguard__shared_write_begin(struct shared_write *w);
/* Queues a STATE record with the current state of @l. In a read-only log it does nothing. */
int rguard__shared_write_state(struct group_log *l);
/* Adds to @w an ENTRY with @r, a record of its group, and returns how to find it again. */
struct entry_ref rguard__shared_write_entry(struct shared_write *w,
                                            const struct rguard_wal_record *r);
/* Queues a STATE record for every group. */
int rguard__shared_checkpoint(struct rguard_shared *s);

/* A record of the shared log that has been read, with its header decoded. */
struct shared_record
{
    uint32_t type, len;
    /* The record's data, which is valid until the next read. */
    const uint8_t *bytes;
    union
    {
        uint64_t group;
        struct group_entry entry;
        struct group_state state;
    };
};

/* Reads record @at of the shared log. Returns RGUARD_ECORRUPT if it is not a well-formed ENTRY,
 * STATE or DELETE. */
int rguard__shared_read(struct rguard_shared *s, uint64_t at, struct shared_record *out);

#endif
