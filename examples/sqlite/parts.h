/* SPDX-License-Identifier: Apache-2.0 */
/* What the files of the engine share. A process has one database, so its state is global. */
#ifndef SQL_PARTS_H
#define SQL_PARTS_H

#define _GNU_SOURCE 1
#define SQLITE_ENABLE_PREUPDATE_HOOK
#include "engine.h"

/* These limits keep one command from occupying every replica for ever. A statement may take this
 * many steps of SQLite's virtual machine, and a value or an answer may have this many bytes. */
#define MAX_STEPS 50000000
#define MAX_BYTES (16 << 20)
/* This is SQLite's own limit for a database in memory, in bytes. */
#define MAX_DATABASE (1 << 30)

/* This is what is known of the command that runs. */
struct command
{
    const char *bytes, *end;
    int version;
    bool may_write;
    enum { ALONE, IN_BATCH, REPLAYED } mode;
    /* A query has these: see sql_query(). */
    bool (*client_gone)(void *);
    void *client;
    int64_t began_ms, asked_ms;

    /* The next parameter to be bound lies here, in JSON if @json. */
    const char *parameter;
    bool json;
    bool changes_schema;
    /* True from the first statement on that may change how others are compiled. */
    bool bypasses_cache;
    bool begun; /* True between the script's own BEGIN and COMMIT. */
    enum { KEYS_ENFORCED, KEYS_JUST_OFF, KEYS_TO_CHECK } foreign_keys;
    size_t answer_bytes;
    /* Triggers and views may call this set of functions (functions.c). */
    unsigned inherited;
};

/* This is what the authorizer has learnt of the client's present statement. */
struct statement
{
    enum { ENGINES_OWN, PREPARING, RUNNING } phase;
    /* @action is SQLITE_CREATE_TABLE, SQLITE_ALTER_TABLE or SQLITE_DROP_TABLE for @table, or 0. */
    int action;
    char *table;
    bool selects, makes_trigger, makes_view, updates_schema;
    /* These are sets of functions (functions.c): those that SQLite has found a call of, and those
     * that the statement's own text calls. */
    unsigned calls, own_calls;
    int64_t steps;
};

extern sqlite3 *db;
extern struct command command;
extern struct statement statement;
/* This is the digest of the present rows. */
extern uint64_t row_sum;

/* Unless a comment says otherwise, the functions below return a result of SQLite. */

/* ---- engine.c -------------------------------------------------------------------------------- */

/* Converts a result of SQLite for raftguard. */
int status_of(int rc);
/* Runs the script @sql, which is NULL if there was no memory to make it. */
int exec(sqlite3 *d, const char *sql);
/* Replaces the connection by one that has cached nothing. Returns 0 or a negative error. */
int reconnect(void);

/* ---- command.c ------------------------------------------------------------------------------- */

/* Runs the @len bytes of a write. Returns 0 with a struct sql_answer in *@result, or a negative error. */
int run_write(const void *cmd, size_t len, void **result);
/* Commits the writes that share a transaction. Returns 0 or a negative error. */
int commit_batch(void);
/* Forgets what was known of the last database. Call it before the connection to that is closed. */
void forget_database(uint64_t new_sum);
/* Makes the command fail, unless it has a reason already. */
__attribute__((format(printf, 1, 2))) int refuse(const char *why, ...);
/* Runs the query @sql. If that has a row, its first value is the reason to refuse the command. */
int refuse_if(const char *sql);

/* ---- digest.c -------------------------------------------------------------------------------- */

/* This is the hook that keeps row_sum up to date. */
void on_row_change(void *user, sqlite3 *d, int op, const char *database, const char *table,
                   sqlite3_int64 old_rowid, sqlite3_int64 new_rowid);
/* Computes the digest from all rows, those of the schema included. */
int sum_rows(sqlite3 *d, uint64_t *out);

/* ---- functions.c ----------------------------------------------------------------------------- */

/* Sets command.inherited. Call it in the transaction of a write of version 2. */
int find_inherited(void);
/* Checks a function that the authorizer is asked about. */
int check_function(const char *name);
/* Checks the calls of the statement that has just been prepared from @sql up to @end. */
int check_statement(const char *sql, const char *end);
/* Checks a @call, such as "pow(2)", in the program that inserts into a new or altered table. */
int check_instruction(const char *call);
/* Makes sql_version_for() read the schema again. */
void forget_schema(void);

/* ---- rules.c --------------------------------------------------------------------------------- */

/* Sets up a new connection so that it refuses what could differ between replicas. */
int restrict_database(sqlite3 *d);
/* Registers the file system "no clock", with which every connection must be opened. */
int stop_the_clock(void);
/* Checks a table that the statement has made or altered, for what the authorizer is not shown. */
int check_table(void);

#endif
