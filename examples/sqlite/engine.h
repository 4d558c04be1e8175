/* SPDX-License-Identifier: Apache-2.0 */
#ifndef SQL_ENGINE_H
#define SQL_ENGINE_H

#include <raftguard/raftlog.h>
#include <sqlite3.h>

/* A command is a script of SQL statements and then the texts of their parameters, each ended by a
 * NUL. This is the answer to one. It is valid until the next command runs. */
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
 * thread starts. Returns 0 or a negative error. */
int sql_open(const char *schema);

/* Runs a command on this replica alone, and refuses it if it would write. Returns 0 with a
 * struct sql_answer in *@result, or a negative error if SQLite itself has failed. */
int sql_query(void *user, const void *command, size_t len, void **result);

#endif
