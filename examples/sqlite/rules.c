/* SPDX-License-Identifier: Apache-2.0 */
/* Refuses whatever could differ between replicas: chance, the clock, files, and the state of the
 * connection. */
#include "parts.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

/* Returns whether the first @len bytes of @word are among the @words, which have blanks between. */
static bool is_among(const char *word, size_t len, const char *words)
{
    while (*words != '\0') {
        const size_t n = strcspn(words, " ");
        if (n == len && sqlite3_strnicmp(word, words, (int)n) == 0) {
            return true;
        }
        words += n + (words[n] == ' ');
    }
    return false;
}

static int on_instruction(void *user, int n, char **values, char **names)
{
    (void)user, (void)n, (void)names;
    const char *opcode = values[1], *p4 = values[5];
    return is_among(opcode, strlen(opcode), "Function PureFunc") && p4 != NULL
               ? check_instruction(p4)
               : 0;
}

int check_table(void)
{
    const char *table = statement.table;
    if (statement.action == SQLITE_CREATE_TABLE && statement.selects) {
        /* SQLite tells equal names apart as "id:1" to "id:4", and then by random numbers. */
        char *sql = sqlite3_mprintf(
            "SELECT 'over five columns have one name, and SQLite would rename them at random: use "
            "AS'"
            " FROM pragma_table_info(%Q) GROUP BY lower(rtrim(name, '0123456789'))"
            " HAVING count(*) > 4 AND max(name GLOB '*:4')",
            table);
        const int rc = refuse_if(sql);
        sqlite3_free(sql);
        return rc;
    }
    /* The program of an INSERT has the calls of each DEFAULT and CHECK. With foreign keys it could
     * not be compiled before their parents exist. */
    char *sql = sqlite3_mprintf("EXPLAIN INSERT INTO \"%w\" DEFAULT VALUES", table);
    int enforced = 1;
    sqlite3_db_config(db, SQLITE_DBCONFIG_ENABLE_FKEY, -1, &enforced);
    sqlite3_db_config(db, SQLITE_DBCONFIG_ENABLE_FKEY, 0, NULL);
    const int rc = sqlite3_exec(db, sql, on_instruction, NULL, NULL);
    sqlite3_db_config(db, SQLITE_DBCONFIG_ENABLE_FKEY, enforced, NULL);
    sqlite3_free(sql);
    return rc == SQLITE_ERROR ? SQLITE_OK : rc; /* The table may be dropped or renamed. */
}

/* Returns whether a PRAGMA may run. That of foreign_keys does nothing in a transaction, so it is
 * carried out here. */
static bool allows_pragma(const char *name, const char *value)
{
    if (statement.phase == RUNNING) {
        /* ADD COLUMN checks the old rows by a table-valued PRAGMA. A client's write could store the
         * order of such a table's rows, which differs between replicas. */
        return statement.action == SQLITE_ALTER_TABLE;
    }
    if (command.may_write && sqlite3_stricmp(name, "foreign_keys") == 0 && value != NULL) {
        const bool off = is_among(value, strlen(value), "off false no 0");
        sqlite3_db_config(db, SQLITE_DBCONFIG_ENABLE_FKEY, !off, NULL);
        command.foreign_keys = off ? KEYS_JUST_OFF : command.foreign_keys;
        return off || is_among(value, strlen(value), "on true yes 1");
    }
    return is_among(name, strlen(name),
                    "foreign_key_check foreign_key_list table_info table_xinfo "
                    "index_list index_info index_xinfo");
}

static const char *forbidden(int action, const char *database)
{
    switch (action) {
        case SQLITE_TRANSACTION:
        case SQLITE_SAVEPOINT:
            return "transactions cannot be opened or ended: each command is one";
        case SQLITE_ATTACH:
        case SQLITE_DETACH:
            return "ATTACH and DETACH are refused: only the main database is replicated";
        case SQLITE_PRAGMA:
        case SQLITE_ANALYZE:
            return "ANALYZE and most PRAGMAs are refused: the state of a connection is not "
                   "replicated";
        case SQLITE_INSERT:
            return strcmp(database, "main") != 0 ? "temporary objects are not replicated" : NULL;
        default:
            return NULL;
    }
}

/* Returns whether an @action of the authorizer leaves the schema and the connection as they are. */
static bool only_uses_rows(int action, const char *table)
{
    if (action == SQLITE_INSERT || action == SQLITE_UPDATE || action == SQLITE_DELETE) {
        return strcmp(table, "sqlite_master") != 0;
    }
    return action == SQLITE_SELECT || action == SQLITE_READ || action == SQLITE_FUNCTION ||
           action == SQLITE_RECURSIVE || action == SQLITE_TRANSACTION;
}

/* SQLite asks this function about each thing that a statement is going to do. */
static int authorize(void *user, int action, const char *first, const char *second,
                     const char *database, const char *trigger)
{
    (void)user, (void)trigger;
    if (statement.phase == ENGINES_OWN) {
        return SQLITE_OK;
    }
    command.bypasses_cache |= !only_uses_rows(action, first);
    if (command.version > 0) {
        if (action == SQLITE_PRAGMA && allows_pragma(first, second)) {
            return SQLITE_OK;
        }
        if (action == SQLITE_TRANSACTION &&
            strcmp(first, command.begun ? "COMMIT" : "BEGIN") == 0) {
            command.begun = !command.begun;
            return SQLITE_IGNORE;
        }
        if (action == SQLITE_FUNCTION && command.may_write && check_function(second) != SQLITE_OK) {
            return SQLITE_DENY;
        }
    }
    if (forbidden(action, database) != NULL) {
        refuse("%s", forbidden(action, database));
        return SQLITE_DENY;
    }
    statement.selects |= action == SQLITE_SELECT;
    statement.makes_trigger |= action == SQLITE_CREATE_TRIGGER;
    statement.makes_view |= action == SQLITE_CREATE_VIEW;
    statement.updates_schema |= action == SQLITE_UPDATE && strcmp(first, "sqlite_master") == 0;
    if (action == SQLITE_INSERT || action == SQLITE_UPDATE || action == SQLITE_DELETE) {
        command.changes_schema |= strcmp(first, "sqlite_master") == 0;
    } else if (statement.action == 0 &&
               (action == SQLITE_CREATE_TABLE || action == SQLITE_ALTER_TABLE ||
                action == SQLITE_DROP_TABLE)) {
        statement.action = action;
        statement.table = sqlite3_mprintf("%s", action == SQLITE_ALTER_TABLE ? second : first);
    }
    return SQLITE_OK;
}

/* This function takes the place of those whose results differ between replicas. Unlike the
 * authorizer, it also sees the calls in a column's DEFAULT. */
static void not_deterministic(sqlite3_context *call, int argc, sqlite3_value **argv)
{
    (void)argc, (void)argv;
    char why[80];
    snprintf(why, sizeof why, "%s() is not deterministic", (const char *)sqlite3_user_data(call));
    sqlite3_result_error(call, why, -1);
}

/* Every function that asks for the present time ends up here. */
static int no_clock(sqlite3_vfs *vfs, sqlite3_int64 *now)
{
    (void)vfs, (void)now;
    return refuse("the clock is not deterministic: pass the time as a parameter");
}

int restrict_database(sqlite3 *d)
{
    static char functions[][32] = {"random",
                                   "randomblob",
                                   "changes",
                                   "total_changes",
                                   "sqlite_version",
                                   "sqlite_source_id",
                                   "sqlite_compileoption_get",
                                   "sqlite_compileoption_used",
                                   "fts3_tokenizer"};
    static const char *modules[] = {"json_each", "json_tree", NULL};
    /* With an exclusive lock, a commit need not journal and write the first page for its counter. */
    int rc = exec(d, "PRAGMA temp_store = MEMORY; PRAGMA locking_mode = EXCLUSIVE");
    for (size_t i = 0; rc == SQLITE_OK && i < sizeof functions / sizeof *functions; i++) {
        rc = sqlite3_create_function(d, functions[i], -1, SQLITE_UTF8, functions[i],
                                     not_deterministic, NULL, NULL);
    }
    sqlite3_drop_modules(d, modules); /* The hook does not see the rows of virtual tables. */
    sqlite3_limit(d, SQLITE_LIMIT_LENGTH, MAX_BYTES);
    sqlite3_preupdate_hook(d, on_row_change, NULL);
    sqlite3_set_authorizer(d, authorize, NULL);
    return rc;
}

int stop_the_clock(void)
{
    static sqlite3_vfs vfs;
    const sqlite3_vfs *standard = sqlite3_vfs_find(NULL);
    /* With this time zone the modifier 'localtime' means the same on every machine. */
    if (standard == NULL || setenv("TZ", "UTC0", 1) != 0) {
        return SQLITE_NOMEM;
    }
    tzset();
    vfs = *standard;
    vfs.zName = "no clock";
    vfs.xCurrentTimeInt64 = no_clock;
    return sqlite3_vfs_register(&vfs, false);
}
