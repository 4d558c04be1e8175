/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_DB_H
#define KV_DB_H

#include "raftlog/tool/kv/data/data.h"

#include <limits.h>
#include <lmdb.h>
#include <stdatomic.h>

/* The internals that the two files of the LMDB store share. */

#define NAME_BYTES 511u /* LMDB's keys have 1 to this many bytes. */
#define PAGE       4096u
#define BOOKMARKS  2048u                   /* Each running SCAN uses two bookmarks. */
#define FIRST_NAME ((struct name){1, "a"}) /* This name sorts before every record. */

/* The totals and the digest of all pairs. */
struct counters
{
    uint64_t keys, bytes, pages, digest;
    uint64_t expiring; /* This field comes last, and is left out of the file while it is 0. */
};

/* The record that says which state the file holds: the applied position (mark) and the counters. */
struct root
{
    struct rguard_mark mark;
    struct counters counters;
};

/* The LMDB key under which a record is stored. records.c derives it from the client's key. */
struct name
{
    size_t len;
    unsigned char bytes[NAME_BYTES];
};

/* The name at which the SCAN with this cursor goes on. */
struct bookmark
{
    uint64_t cursor;
    struct name name;
};

/* The indexes into db.arenas. */
enum { COUNTERS, VALUES, SETTINGS, N_ARENAS };

struct db
{
    struct kv_store store;
    char path[PATH_MAX];
    int state_fd; /* This is the file "state", which says whether the database can be trusted. */
    MDB_env *env;
    /* The pairs and the client sessions have separate trees, because FLUSHALL keeps the
     * sessions. */
    MDB_dbi dbi, sessions;
    MDB_dbi sums; /* This is the checksum index that records.c describes. */
    /* batch is the write transaction that collects many entries, and is open except during a load
     * or after an error. entry is nested in it while one entry is applied. */
    MDB_txn *batch, *entry;
    /* The open entry's last change of the index is not made yet, unless this name's length is 0. */
    struct name deferred;
    uint32_t deferred_sum;
    atomic_bool committing;            /* A signal handler reads this. */
    size_t batch_bytes, batch_changes; /* These estimate how much the batch will write. */
    uint64_t batch_began_ns;
    struct root root; /* This is the root as of the last committed entry. */

    rguard_arena *arenas[N_ARENAS];
    /* The current counters lie in an arena, so that a rewind restores them. */
    struct counters *counters;
    struct kv_engine_limits *limits; /* The limits lie in an arena too, which can be sealed. */

    MDB_txn *view;          /* A snapshot is written from this read transaction. */
    struct counters viewed; /* These are the counters of the state in view. */
    struct name scrub_from; /* The scrub's next step begins at this name. */
    /* These count the pairs before scrub_from, as of the last commit and within the open entry. */
    struct counters scrubbed, scrubbed_in_entry;
    /* scans counts the SCANs that were begun, and serial makes each cursor unique. */
    uint64_t scans, serial;
    struct bookmark bookmarks[BOOKMARKS];
};

/* Converts an LMDB result to 0 or a negative error. One that means damage ends the running
 * window. */
int db_checked(int rc);

/* Adds pair @p to the totals and the digest in @c if @sign is 1, or subtracts it if @sign is -1. */
void db_count(struct counters *c, struct kv_pair p, int sign);

/* Returns the totals in @c. */
struct kv_engine_stats db_stats(const struct counters *c);

/* Visits the pairs from *@at on, and checks each against the checksum index. If @visit returns
 * other than 0, the walk returns that, with *@at at that pair. */
int db_walk(const struct db *db, MDB_txn *txn, struct name *at,
            int (*visit)(void *user, struct kv_pair p), void *user);

/* Writes @p into the batch, outside any entry. It does not update the counters. */
int db_put_pair(struct db *db, struct kv_pair p);

/* Writes the checksum of the entry's last record into the tree of checksums, in @txn. That write is
 * put off to spare the nested transaction, and this does nothing if none is waiting. */
int db_flush_index(struct db *db, MDB_txn *txn);

/* Writes db->root into the batch. */
int db_put_root(struct db *db);

/* Reads db->root, and returns false if it is missing or damaged. Sets *@indexed unless the checksum
 * index is missing or belongs to another state. */
bool db_get_root(struct db *db, bool *indexed);

/* Reads all pairs and compares their totals with db->root.counters. Returns 0 or an error. */
int db_verify(struct db *db);

/* Works like db_verify(), but ignores the checksum index and writes a new one into the batch. */
int db_reindex(struct db *db);

/* Begins the scrub's next pass. */
void db_restart_scrub(struct db *db);

/* Returns a store in which only the functions on pairs are set. store.c fills in the rest. */
struct kv_store db_records(void);

#endif
