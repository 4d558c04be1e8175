/* SPDX-License-Identifier: Apache-2.0 */
#ifndef SQL_ENGINE_H
#define SQL_ENGINE_H

#include <raftguard/raftlog.h>
#include <sqlite3.h>

/* A command is a script of SQL statements and then their parameters, each ended by a NUL. The
 * parameters are texts, or JSON values if the word "JSON" and a NUL come before the script.
 *
 * Append SQL_VERSION_SUFFIX, without a NUL, to each command that you propose. A command without it
 * is of version 0, and runs as in release 0.3: above all, its memory has no limit. */
#define SQL_VERSION        1
#define SQL_VERSION_SUFFIX "1"

/* This is the answer to a command. It is valid until the next command runs. */
struct sql_answer
{
    /* This says why the command has failed, and so changed nothing. It is "" after a success. */
    char error[256];
    /* The command has inserted, updated or deleted this many rows. */
    int64_t changes;
    /* The last statement has returned these values, row by row. */
    size_t columns, n_values;
    sqlite3_value **values;
};

/* These callbacks replicate the database. The result of a proposal is a struct sql_answer. */
extern const struct rguard_engine sql_engine;

/* Opens the process's database, whose empty state is made by the script @schema. Call it before any
 * thread starts, and before any other use of SQLite. Returns 0 or a negative error. */
int sql_open(const char *schema);

/* Runs a command, which has no suffix, on this replica alone, and refuses it if it would write. A
 * slow query calls @client_gone now and then, and ends if that returns true. Returns 0 with a
 * struct sql_answer in *@result, or a negative error if SQLite itself has failed. */
int sql_query(const void *command, size_t len, bool (*client_gone)(void), void **result);

#endif
