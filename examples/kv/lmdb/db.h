/* SPDX-License-Identifier: Apache-2.0 */
#ifndef KV_DB_H
#define KV_DB_H

#include "examples/kv/data/data.h"

#include <limits.h>
#include <lmdb.h>
#include <stdatomic.h>

/* Inside the store on LMDB: what store.c needs of records.c. */

#define NAME_BYTES 511u /* LMDB's longest key; it has no empty one */
#define PAGE       4096u
#define BOOKMARKS  2048u /* two for each scan */
#define FIRST_NAME ((struct name){1, "a"})

struct counters
{
    uint64_t keys, bytes, pages, digest;
    uint64_t expiring; /* last, and not in the file while it is 0 */
};

struct root
{
    struct rguard_mark mark;
    struct counters counters;
};

struct name
{
    size_t len;
    unsigned char bytes[NAME_BYTES];
};

struct bookmark
{
    uint64_t cursor;
    struct name name;
};

enum { COUNTERS, VALUES, SETTINGS, N_ARENAS };

struct db
{
    struct kv_store store;
    char path[PATH_MAX];
    int state_fd;
    MDB_env *env;
    MDB_dbi dbi, sessions;  /* apart, for FLUSHALL keeps the answers to clients */
    MDB_dbi sums;           /* This is the checksum index that records.c describes. */
    MDB_txn *batch, *entry; /* the second is nested in the first, which is always open */
    atomic_bool committing; /* A signal handler reads this. */
    size_t batch_bytes, batch_changes;
    uint64_t batch_began_ns;
    struct root root; /* as of the last commit */

    rguard_arena *arenas[N_ARENAS];
    struct counters *counters;       /* in an arena, */
    struct kv_engine_limits *limits; /* and so are these */

    MDB_txn *view;
    struct counters viewed;
    struct name scrub_from;
    /* These count the pairs before scrub_from, as of the last commit and within the open entry. */
    struct counters scrubbed, scrubbed_in_entry;
    uint64_t scans, serial; /* begun; of the last cursor */
    struct bookmark bookmarks[BOOKMARKS];
};

/* LMDB's result as one of ours. Damage ends the window that is running. */
int db_checked(int rc);

/* @sign: 1 for a pair that comes, -1 for one that goes. */
void db_count(struct counters *c, struct kv_pair p, int sign);
struct kv_engine_stats db_stats(const struct counters *c);

/* Visits the pairs from *@at on. What is not 0 ends the walk, with *@at at that pair. */
int db_walk(const struct db *db, MDB_txn *txn, struct name *at,
            int (*visit)(void *user, struct kv_pair p), void *user);

/* In the batch, outside any entry. */
int db_put_pair(struct db *db, struct kv_pair p);
int db_put_root(struct db *db);

/* Reads db->root. Sets *@indexed unless the checksum index is missing or is of another state. */
bool db_get_root(struct db *db, bool *indexed);

/* Both read all pairs and compare them with db->root.counters. db_reindex() does not believe the
 * checksum index, and writes a new one into the batch. They return 0 or an error. */
int db_verify(struct db *db);
int db_reindex(struct db *db);

/* Begins the scrub's next pass. */
void db_restart_scrub(struct db *db);

/* A store with only the calls on pairs. */
struct kv_store db_records(void);

#endif
