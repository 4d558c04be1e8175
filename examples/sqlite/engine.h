/* SPDX-License-Identifier: Apache-2.0 */
#ifndef SQL_ENGINE_H
#define SQL_ENGINE_H

#include <raftguard/raftguard.h>
#include <sqlite3.h>

/* A command is a script of SQL statements and then their parameters, each ended by a NUL. The
 * parameters are texts, or JSON values if the word "JSON" and a NUL come before the script.
 *
 * A write ends with the digit of its version, without a NUL:
 *
 *     none   Its memory has no limit, it has no JSON or PRAGMA, and it may call pow() and its kin.
 *     1      It must not reach such a function, not even through the schema.
 *     2      It is judged only by what it calls or adds to the schema itself (functions.c). */
#define SQL_VERSION 2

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

/* These callbacks replicate the database. The result of a write is a struct sql_answer. */
extern const struct rguard_engine sql_engine;

/* Opens the process's database, whose empty state is made by the script @schema. Call it before any
 * thread starts, and before any other use of SQLite. Returns 0 or a negative error. */
int sql_open(const char *schema);

/* Returns the lowest version from 1 on that does justice to the write @cmd, so that members can go
 * back to an older engine for as long as possible. It reads the schema. */
unsigned sql_version_for(const char *cmd, size_t len);

/* Runs a command, which has no digit, on this replica alone, and refuses it if it would write. A
 * slow query calls @client_gone(@client) now and then, and ends if that returns true. Returns 0 with a
 * struct sql_answer in *@result, or a negative error if SQLite itself has failed. */
int sql_query(const void *command, size_t len, bool (*client_gone)(void *), void *client,
              void **result);

#endif
