/* SPDX-License-Identifier: Apache-2.0 */
/* SQLite as a replicated state machine. The database lies in memory, in whatever SQLite gets from
 * malloc(). Nothing here knows of the guard: the program is linked with the guarded heap, and a
 * memory error in SQLite then ends in a handover and a restart before any client is answered.
 *
 *     apply()              runs one command as one transaction
 *     snapshot(), load()   are sqlite3_serialize() and sqlite3_deserialize()
 *     digest()             is a sum over all rows, which a hook keeps up to date
 *
 * Invariant: what a command does depends only on its bytes and on the database. So whatever could
 * differ between replicas is refused: chance, the clock, files, and the state of the connection.
 * A command that fails changes nothing and fails alike everywhere, so its error is an answer. */
#define SQLITE_ENABLE_PREUPDATE_HOOK
#include "engine.h"

#include <errno.h>
#include <raftguard/crc32c.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <time.h>

/* These limits keep one command from occupying every replica for ever. A statement may take this
 * many steps of SQLite's virtual machine, and a value or an answer may have this many bytes. */
#define MAX_STEPS 50000000
#define MAX_BYTES (16 << 20)
/* This is SQLite's own limit for a database in memory, in bytes. */
#define MAX_DATABASE (1 << 30)

static sqlite3 *db;
static const char *initial_schema;
static uint64_t row_sum;
static struct sql_answer answer;

/* This is what is known of the command that runs. */
static struct
{
    /* True while a statement of the client runs, and false during the engine's own. */
    bool from_client;
    bool changes_schema;
    /* The last statement has altered the table of this name. */
    char *altered;
    size_t answer_bytes;
} command;

static int run(const char *bytes, size_t len, bool may_write);
static int open_database(const struct rguard_load *what, sqlite3 **out, uint64_t *sum);
static int restrict_database(sqlite3 *d);
static int sum_rows(sqlite3 *d, uint64_t *sum);
static void on_row_change(void *user, sqlite3 *d, int op, const char *database, const char *table,
                          sqlite3_int64 old_rowid, sqlite3_int64 new_rowid);

/* Converts a result of SQLite for raftguard. */
static int status_of(int rc)
{
    return rc == SQLITE_OK ? 0 : rc == SQLITE_NOMEM ? -ENOMEM : RGUARD_ECORRUPT;
}

/* Makes the command fail, unless it has a reason already. */
static int refuse(const char *why)
{
    if (answer.error[0] == '\0') {
        snprintf(answer.error, sizeof answer.error, "%s", why);
    }
    return SQLITE_ERROR;
}

/* ---- the engine ------------------------------------------------------------------------------ */

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index;
    *result = &answer;
    return run(cmd, len, true);
}

static int snapshot(void *user, void **data, size_t *len)
{
    (void)user;
    sqlite3_int64 size = 0;
    const void *image = sqlite3_serialize(db, "main", &size, SQLITE_SERIALIZE_NOCOPY);
    if (image == NULL || (*data = malloc((size_t)size)) == NULL) {
        return -ENOMEM;
    }
    *len = (size_t)size;
    memcpy(*data, image, *len);
    return 0;
}

/* Replaces the database. It may run on a worker thread, but never beside a command or a query. */
static int load(void *user, const struct rguard_load *what)
{
    (void)user;
    sqlite3 *fresh = NULL;
    uint64_t sum = 0;
    int err = open_database(what, &fresh, &sum);
    err = err == 0 ? status_of(restrict_database(fresh)) : err;
    if (err != 0) {
        sqlite3_close(fresh);
        return err;
    }
    sqlite3_close(db);
    db = fresh;
    row_sum = sum;
    sqlite3_preupdate_hook(db, on_row_change, NULL);
    return 0;
}

static uint64_t digest(void *user)
{
    (void)user;
    return row_sum;
}

/* Computes the digest anew from a snapshot, on a worker thread. A stray write into a row changes
 * this sum but not the running one, so that snapshot is never kept or sent to a follower. */
static int digest_snapshot(void *user, const struct rguard_load *what, uint64_t *sum)
{
    (void)user;
    sqlite3 *copy = NULL;
    const int err = open_database(what, &copy, sum);
    sqlite3_close(copy);
    return err;
}

const struct rguard_engine sql_engine = {.size = sizeof sql_engine,
                                         .apply = apply,
                                         .snapshot = snapshot,
                                         .load = load,
                                         .digest = digest,
                                         .digest_snapshot = digest_snapshot};

int sql_query(void *user, const void *cmd, size_t len, void **result)
{
    (void)user;
    *result = &answer;
    return run(cmd, len, false);
}

/* ---- one command ----------------------------------------------------------------------------- */

static int exec(sqlite3 *d, const char *sql)
{
    return sql != NULL ? sqlite3_exec(d, sql, NULL, NULL, NULL) : SQLITE_NOMEM;
}

static void forget_rows(void)
{
    while (answer.n_values > 0) {
        sqlite3_value_free(answer.values[--answer.n_values]);
    }
    answer.columns = command.answer_bytes = 0;
}

/* Appends the row at which @s stands to the answer. */
static int keep_row(sqlite3_stmt *s)
{
    static size_t capacity;
    if (answer.n_values + answer.columns > capacity) {
        const size_t wanted = 2 * capacity + answer.columns;
        sqlite3_value **values = reallocarray(answer.values, wanted, sizeof *values);
        if (values == NULL) {
            return SQLITE_NOMEM;
        }
        answer.values = values;
        capacity = wanted;
    }
    for (int i = 0; i < (int)answer.columns; i++) {
        sqlite3_value *copy = sqlite3_value_dup(sqlite3_column_value(s, i));
        if (copy == NULL) {
            return SQLITE_NOMEM;
        }
        answer.values[answer.n_values++] = copy;
        command.answer_bytes += 64 + (size_t)sqlite3_column_bytes(s, i);
    }
    return command.answer_bytes <= MAX_BYTES ? SQLITE_OK : refuse("the answer is too large");
}

/* Runs the statement @s. It takes its parameters from *@next on, up to @end. */
static int run_statement(sqlite3_stmt *s, const char **next, const char *end)
{
    int rc = SQLITE_OK;
    for (int i = 1; rc == SQLITE_OK && i <= sqlite3_bind_parameter_count(s); i++) {
        if (*next == end) {
            return refuse("too few parameters");
        }
        rc = sqlite3_bind_text(s, i, *next, -1, SQLITE_STATIC);
        *next += strlen(*next) + 1;
    }
    forget_rows();
    answer.columns = (size_t)sqlite3_column_count(s);
    while (rc == SQLITE_OK && (rc = sqlite3_step(s)) == SQLITE_ROW) {
        rc = keep_row(s);
    }
    return rc == SQLITE_DONE ? SQLITE_OK : rc;
}

/* ADD COLUMN leaves the old rows short, and the hook would show NULL where they have the column's
 * default. Dropping a column makes SQLite write every row in full. */
static int fill_rows(const char *table)
{
    if (sqlite3_table_column_metadata(db, "main", table, NULL, NULL, NULL, NULL, NULL, NULL) != 0) {
        return SQLITE_OK; /* The table was only renamed. */
    }
    char *sql = sqlite3_mprintf(
        "ALTER TABLE \"%w\" ADD rguard_pad ANY; ALTER TABLE \"%w\" DROP rguard_pad", table, table);
    int rc = exec(db, sql);
    sqlite3_free(sql);
    return rc;
}

static int run_script(const char *sql, const char *end, bool may_write)
{
    const char *parameters = sql + strlen(sql) + 1;
    int rc = SQLITE_OK;
    while (rc == SQLITE_OK && *sql != '\0') {
        sqlite3_stmt *s = NULL;
        command.from_client = true;
        rc = sqlite3_prepare_v2(db, sql, -1, &s, &sql);
        if (s != NULL) {
            rc = may_write || sqlite3_stmt_readonly(s) ? run_statement(s, &parameters, end)
                                                       : refuse("a query must not write");
        }
        sqlite3_finalize(s);
        command.from_client = false;
        rc = rc == SQLITE_OK && command.altered != NULL ? fill_rows(command.altered) : rc;
        sqlite3_free(command.altered);
        command.altered = NULL;
    }
    return rc == SQLITE_OK && parameters != end ? refuse("too many parameters") : rc;
}

static int on_virtual_column(void *user, int n, char **values, char **names)
{
    (void)user, (void)n, (void)values, (void)names;
    return refuse("a generated column must be STORED");
}

/* The hook misses what a change of the schema does to rows, so they are summed anew. It also
 * confuses the columns of a table that has a virtual one, so such a table is refused. */
static int follow_schema(void)
{
    static const char virtual_columns[] =
        "SELECT 1 FROM sqlite_schema AS t, pragma_table_xinfo(t.name) AS c"
        " WHERE t.type = 'table' AND c.hidden = 2";
    int rc = sqlite3_exec(db, virtual_columns, on_virtual_column, NULL, NULL);
    return rc == SQLITE_OK ? sum_rows(db, &row_sum) : rc;
}

/* Runs a command, and leaves its outcome in the answer. Returns an error only for a failure that
 * other replicas may not share. */
static int run(const char *bytes, size_t len, bool may_write)
{
    const uint64_t sum_before = row_sum;
    const int64_t changes_before = sqlite3_total_changes64(db);
    forget_rows();
    answer.error[0] = '\0';
    command.changes_schema = false;
    sqlite3_set_last_insert_rowid(db, 0);

    int rc = len > 0 && bytes[len - 1] == '\0' ? exec(db, "BEGIN") : refuse("not a command");
    rc = rc == SQLITE_OK ? run_script(bytes, bytes + len, may_write) : rc;
    rc = rc == SQLITE_OK && may_write && command.changes_schema ? follow_schema() : rc;
    if (rc == SQLITE_OK && answer.error[0] == '\0' && (rc = exec(db, "COMMIT")) == SQLITE_OK) {
        answer.changes = sqlite3_total_changes64(db) - changes_before;
        return 0;
    }
    if (rc == SQLITE_NOMEM || rc == SQLITE_IOERR || rc == SQLITE_CORRUPT) {
        return status_of(rc);
    }
    refuse(sqlite3_errmsg(db));
    row_sum = sum_before;
    return sqlite3_get_autocommit(db) ? 0 : status_of(exec(db, "ROLLBACK"));
}

/* ---- the digest ------------------------------------------------------------------------------ */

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

static void on_row_change(void *user, sqlite3 *d, int op, const char *database, const char *table,
                          sqlite3_int64 old_rowid, sqlite3_int64 new_rowid)
{
    (void)user, (void)database, (void)old_rowid;
    if (new_rowid == INT64_MAX) {
        refuse("the largest rowid is refused, because SQLite would choose the next at random");
    }
    if (sqlite3_strnicmp(table, "sqlite_", 7) != 0) {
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
    while (rc == SQLITE_OK && sqlite3_step(s) == SQLITE_ROW) {
        uint32_t hash = rguard_crc32c(0, table, strlen(table));
        for (int i = 0; i < sqlite3_column_count(s); i++) {
            hash = hash_value(hash, sqlite3_column_value(s, i));
        }
        *sum += hash;
    }
    sqlite3_free(sql);
    return rc == SQLITE_OK ? sqlite3_finalize(s) : rc;
}

/* Computes the digest from all rows, those of the schema included. */
static int sum_rows(sqlite3 *d, uint64_t *out)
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

/* ---- what is refused ------------------------------------------------------------------------- */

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
            return "PRAGMA and ANALYZE are refused: the state of a connection is not replicated";
        case SQLITE_INSERT:
            return strcmp(database, "main") != 0 ? "temporary objects are not replicated" : NULL;
        default:
            return NULL;
    }
}

/* SQLite asks this function about each thing that a statement is going to do. */
static int authorize(void *user, int action, const char *first, const char *second,
                     const char *database, const char *trigger)
{
    (void)user, (void)trigger;
    if (!command.from_client) {
        return SQLITE_OK;
    }
    if (forbidden(action, database) != NULL) {
        refuse(forbidden(action, database));
        return SQLITE_DENY;
    }
    if (action == SQLITE_INSERT || action == SQLITE_UPDATE || action == SQLITE_DELETE) {
        command.changes_schema |= strcmp(first, "sqlite_master") == 0;
    } else if (action == SQLITE_ALTER_TABLE && command.altered == NULL) {
        command.altered = sqlite3_mprintf("%s", second);
    }
    return SQLITE_OK;
}

static int on_too_many_steps(void *user)
{
    (void)user;
    return command.from_client && refuse("the statement takes too many steps");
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

static int restrict_database(sqlite3 *d)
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
    int rc = exec(d, "PRAGMA foreign_keys = ON; PRAGMA temp_store = MEMORY");
    for (size_t i = 0; rc == SQLITE_OK && i < sizeof functions / sizeof *functions; i++) {
        rc = sqlite3_create_function(d, functions[i], -1, SQLITE_UTF8, functions[i],
                                     not_deterministic, NULL, NULL);
    }
    sqlite3_drop_modules(d, modules); /* The hook does not see the rows of virtual tables. */
    sqlite3_limit(d, SQLITE_LIMIT_LENGTH, MAX_BYTES);
    sqlite3_progress_handler(d, MAX_STEPS, on_too_many_steps, NULL);
    sqlite3_set_authorizer(d, authorize, NULL);
    return rc;
}

/* ---- opening --------------------------------------------------------------------------------- */

/* Opens a database from the snapshot @what, which is read straight into SQLite's buffer, and
 * computes its digest. The caller closes *@out, also after an error. */
static int open_database(const struct rguard_load *what, sqlite3 **out, uint64_t *sum)
{
    const sqlite3_int64 size = (sqlite3_int64)what->bytes;
    /* Without room to grow, the first write would make SQLite copy the buffer on the loop. More
     * room than MAX_DATABASE would raise that limit on this replica alone. */
    const sqlite3_int64 room = MAX(size, MIN(2 * size + 1, MAX_DATABASE));
    int rc =
        sqlite3_open_v2(":memory:", out, SQLITE_OPEN_READWRITE | SQLITE_OPEN_NOMUTEX, "no clock");
    unsigned char *image = rc == SQLITE_OK ? sqlite3_malloc64((sqlite3_uint64)room) : NULL;
    if (image == NULL) {
        return -ENOMEM;
    }
    const int err = size > 0 ? rguard_stream_read(what->stream, image, what->bytes) : 0;
    if (err != 0) {
        sqlite3_free(image);
        return err;
    }
    rc = sqlite3_deserialize(*out, "main", image, size, room,
                             SQLITE_DESERIALIZE_FREEONCLOSE | SQLITE_DESERIALIZE_RESIZEABLE);
    rc = rc == SQLITE_OK && size == 0 ? exec(*out, initial_schema) : rc;
    return status_of(rc == SQLITE_OK ? sum_rows(*out, sum) : rc);
}

int sql_open(const char *schema)
{
    static sqlite3_vfs vfs;
    const sqlite3_vfs *standard = sqlite3_vfs_find(NULL);
    /* With this time zone the modifier 'localtime' means the same on every machine. */
    if (standard == NULL || setenv("TZ", "UTC0", 1) != 0) {
        return -ENOMEM;
    }
    tzset();
    vfs = *standard;
    vfs.zName = "no clock";
    vfs.xCurrentTimeInt64 = no_clock;
    sqlite3_vfs_register(&vfs, false);
    initial_schema = schema;
    return load(NULL, &(struct rguard_load){.size = sizeof(struct rguard_load)});
}
