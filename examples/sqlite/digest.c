/* SPDX-License-Identifier: Apache-2.0 */
/* The digest is the sum of a hash of each row, so a hook can keep it up to date. */
#include "parts.h"

#include <raftguard/crc32c.h>
#include <string.h>

uint64_t row_sum;

/* Continues @hash with a value. The hook may give an integer for a REAL, or the other way round, so
 * every number counts as a double. */
static uint32_t hash_value(uint32_t hash, sqlite3_value *v)
{
    const int type = sqlite3_value_type(v);
    if (type == SQLITE_TEXT || type == SQLITE_BLOB) {
        const void *bytes = sqlite3_value_blob(v);
        return rguard_crc32c(hash + (uint32_t)type, bytes, (size_t)sqlite3_value_bytes(v));
    }
    const double real = sqlite3_value_double(v) + 0.0; /* The addition turns -0.0 into 0.0. */
    return rguard_crc32c(hash + (type == SQLITE_NULL), &real, sizeof real);
}

/* Returns the hash of the row that is being changed, as @column gives it: the old or the new. */
static uint32_t hash_change(sqlite3 *d, const char *table,
                            int (*column)(sqlite3 *, int, sqlite3_value **))
{
    uint32_t hash = rguard_crc32c(0, table, strlen(table));
    sqlite3_value *v = NULL;
    for (int i = 0; i < sqlite3_preupdate_count(d) && column(d, i, &v) == SQLITE_OK; i++) {
        hash = hash_value(hash, v);
    }
    return hash;
}

void on_row_change(void *user, sqlite3 *d, int op, const char *database, const char *table,
                   sqlite3_int64 old_rowid, sqlite3_int64 new_rowid)
{
    (void)user, (void)database, (void)old_rowid;
    if (new_rowid == INT64_MAX) {
        refuse("the largest rowid is refused, because SQLite would choose the next at random");
    }
    if (sqlite3_strnicmp(table, "sqlite_", 7) != 0) {
        if (statement.action == SQLITE_DROP_TABLE && command.version > 0 &&
            sqlite3_stricmp(table, statement.table) != 0) {
            refuse(
                "DROP TABLE would change rows of %s: to keep them, begin the script with "
                "PRAGMA foreign_keys = OFF, or else DELETE first",
                table);
        }
        row_sum -= op != SQLITE_INSERT ? hash_change(d, table, sqlite3_preupdate_old) : 0;
        row_sum += op != SQLITE_DELETE ? hash_change(d, table, sqlite3_preupdate_new) : 0;
    }
}

/* Adds the hashes of all rows of @table to *@sum. */
static int sum_table(sqlite3 *d, const char *table, uint64_t *sum)
{
    sqlite3_stmt *s = NULL;
    char *sql = sqlite3_mprintf("SELECT * FROM \"%w\"", table);
    int rc = sql != NULL ? sqlite3_prepare_v2(d, sql, -1, &s, NULL) : SQLITE_NOMEM;
    const uint32_t of_table = rguard_crc32c(0, table, strlen(table));
    while (rc == SQLITE_OK && sqlite3_step(s) == SQLITE_ROW) {
        uint32_t hash = of_table;
        for (int i = 0, n = sqlite3_column_count(s); i < n; i++) {
            hash = hash_value(hash, sqlite3_column_value(s, i));
        }
        *sum += hash;
    }
    sqlite3_free(sql);
    return rc == SQLITE_OK ? sqlite3_finalize(s) : rc;
}

int sum_rows(sqlite3 *d, uint64_t *out)
{
    static const char tables[] =
        "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT GLOB 'sqlite_*'";
    sqlite3_stmt *s = NULL;
    uint64_t sum = 0;
    int rc = sum_table(d, "sqlite_schema", &sum);
    rc = rc == SQLITE_OK ? sqlite3_prepare_v2(d, tables, -1, &s, NULL) : rc;
    while (rc == SQLITE_OK && sqlite3_step(s) == SQLITE_ROW) {
        rc = sum_table(d, (const char *)sqlite3_column_text(s, 0), &sum);
    }
    const int stepped = sqlite3_finalize(s);
    if (rc == SQLITE_OK && (rc = stepped) == SQLITE_OK) {
        *out = sum;
    }
    return rc;
}
