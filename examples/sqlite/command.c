/* SPDX-License-Identifier: Apache-2.0 */
/* Runs one command, wholly or not at all: run() -> attempt() -> run_script() -> run_statement().
 *
 * Small writes share a transaction of SQLite's (batch.c), which replicas commit at different times.
 * Invariant: only a plain success counts there. Any other command is run again in a transaction of
 * its own, after those before it are committed. */
#include "parts.h"

#include "batch.h"
#include "cache.h"
#include "quota.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <time.h>

/* A command may allocate this many bytes, and twice the size of the database for its journals. */
#define MAX_MEMORY (160 << 20)
/* What a connection has cached changes a command's need by less than this many bytes. */
#define CACHE_MARGIN (32 << 20)
/* A statement is cached only if preparing it has allocated at most this many bytes. So a full cache
 * stays far below CACHE_MARGIN. */
#define MAX_CACHED (256 << 10)
/* A command that shares a transaction has these lower limits. The database stays BATCH_MARGIN bytes
 * below MAX_DATABASE meanwhile, so that the COMMIT cannot find it full. */
#define BATCH_STEPS  100000
#define BATCH_MEMORY (4 << 20)
#define BATCH_MARGIN (256 << 20)
/* The engine's own statements are cached under these rules, which no client's command has. */
#define OWN_RULES (-1)
/* A query may take QUERY_MS. It reads the clock every QUERY_STEPS, and asks every CLIENT_MS whether
 * its client is still there. */
#define QUERY_MS    5000
#define QUERY_STEPS 100
#define CLIENT_MS   250

struct command command;
struct statement statement;
/* This is the digest of the committed rows. */
static uint64_t committed_sum;
/* This says when the schema's foreign keys are checked. */
static enum { KEYS_UNKNOWN, KEYS_IMMEDIATE, KEYS_DEFERRED } key_checks;
static struct sql_answer answer;

static int run(struct command given);

int refuse(const char *why, ...)
{
    if (answer.error[0] == '\0') {
        va_list arguments;
        va_start(arguments, why);
        vsnprintf(answer.error, sizeof answer.error, why, arguments);
        va_end(arguments);
    }
    return SQLITE_ERROR;
}

static int64_t clock_ns(clockid_t clock)
{
    struct timespec t;
    clock_gettime(clock, &t);
    return t.tv_sec * INT64_C(1000000000) + t.tv_nsec;
}

static int64_t now_ms(void)
{
    return clock_ns(CLOCK_MONOTONIC_COARSE) / 1000000;
}

static struct command write_command(const char *cmd, size_t len)
{
    struct command c = {.bytes = cmd, .end = cmd + len, .may_write = true};
    if (len > 0 && c.end[-1] > '0' && c.end[-1] <= '0' + SQL_VERSION) {
        c.version = *--c.end - '0';
    }
    return c;
}

int run_write(const void *cmd, size_t len, void **result)
{
    *result = &answer;
    return run(write_command(cmd, len));
}

int sql_query(const void *cmd, size_t len, bool (*client_gone)(void *), void *client, void **result)
{
    const int64_t now = now_ms();
    *result = &answer;
    return run((struct command){.bytes = cmd,
                                .end = (const char *)cmd + len,
                                .version = SQL_VERSION,
                                .client_gone = client_gone,
                                .client = client,
                                .began_ms = now,
                                .asked_ms = now});
}

void forget_database(uint64_t new_sum)
{
    sql_cache_clear();
    sql_batch_clear();
    row_sum = committed_sum = new_sum;
    key_checks = KEYS_UNKNOWN;
    forget_schema();
}

/* ---- one statement --------------------------------------------------------------------------- */

/* Ends a statement that takes too long. Only a query may be judged by the clock. */
static int on_progress(void *user)
{
    (void)user;
    if (statement.phase != ENGINES_OWN &&
        (command.may_write || (statement.steps += QUERY_STEPS) >= MAX_STEPS)) {
        return refuse("the statement takes too many steps");
    }
    if (command.may_write || now_ms() - command.asked_ms < CLIENT_MS) {
        return SQLITE_OK;
    }
    command.asked_ms = now_ms();
    if (command.asked_ms - command.began_ms >= QUERY_MS) {
        return refuse("the query takes more than %d seconds", QUERY_MS / 1000);
    }
    return command.client_gone(command.client) ? refuse("the client has closed its connection")
                                               : SQLITE_OK;
}

/* Gives the first statement of *@sql, or NULL if there is none, and advances *@sql to the next. */
static int prepare(const char **sql, int rules, sqlite3_stmt **out)
{
    *out = sql_cache_take(sql, rules);
    return *out != NULL ? SQLITE_OK : sqlite3_prepare_v2(db, *sql, -1, out, sql);
}

/* Ends the use of @s, and caches it if it is @reusable. The text @rest has followed it. */
static void release(sqlite3_stmt *s, int rules, const char *rest, bool reusable)
{
    if (command.bypasses_cache) {
        sql_cache_clear();
    }
    if (s != NULL && reusable && !command.bypasses_cache) {
        sql_cache_put(s, rules, *rest == '\0');
    } else {
        sqlite3_finalize(s);
    }
}

/* Runs one frequent statement of the engine's own, which has no rows. */
static int exec_cached(const char *sql)
{
    sqlite3_stmt *s;
    int rc = prepare(&sql, OWN_RULES, &s);
    rc = rc == SQLITE_OK ? sqlite3_step(s) : rc;
    release(s, OWN_RULES, sql, rc == SQLITE_DONE);
    return rc == SQLITE_DONE ? SQLITE_OK : rc;
}

static int on_objection(void *user, int n, char **values, char **names)
{
    (void)user, (void)n, (void)names;
    return refuse("%s", values[0]);
}

int refuse_if(const char *sql)
{
    return sql != NULL ? sqlite3_exec(db, sql, on_objection, NULL, NULL) : SQLITE_NOMEM;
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

static int bind_json(sqlite3_stmt *s, int i, const char *json)
{
    const char *sql = "SELECT json_extract(?, '$')";
    sqlite3_stmt *parse;
    statement.phase = ENGINES_OWN; /* The authorizer would see it only where it is not cached. */
    int rc = prepare(&sql, OWN_RULES, &parse);
    rc = rc == SQLITE_OK ? sqlite3_bind_text(parse, 1, json, -1, SQLITE_STATIC) : rc;
    if (rc == SQLITE_OK && (rc = sqlite3_step(parse)) == SQLITE_ROW) {
        rc = sqlite3_bind_value(s, i, sqlite3_column_value(parse, 0));
    } else if (rc == SQLITE_ERROR) {
        refuse("a parameter is not JSON, where a text has double quotes: %s", json);
    }
    release(parse, OWN_RULES, sql, rc == SQLITE_OK);
    statement.phase = RUNNING;
    return rc;
}

static int run_statement(sqlite3_stmt *s)
{
    const bool writes = !sqlite3_stmt_readonly(s);
    if (writes && !command.may_write) {
        return refuse("a query must not write");
    }
    if (writes && command.foreign_keys == KEYS_JUST_OFF) {
        command.foreign_keys = KEYS_TO_CHECK;
    }
    int rc = SQLITE_OK;
    for (int i = 1; rc == SQLITE_OK && i <= sqlite3_bind_parameter_count(s); i++) {
        if (command.parameter == command.end) {
            return refuse("too few parameters");
        }
        rc = command.json ? bind_json(s, i, command.parameter)
                          : sqlite3_bind_text(s, i, command.parameter, -1, SQLITE_STATIC);
        command.parameter += strlen(command.parameter) + 1;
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

/* Runs the first statement of *@sql, and advances *@sql to the next. */
static int run_next(const char **sql)
{
    const int rules = 2 * command.version + command.may_write;
    const int64_t allocated = sql_memory_allocated();
    const bool begun = command.begun;
    const char *text = *sql;
    sqlite3_stmt *s;
    statement.phase = PREPARING;
    int rc = prepare(sql, rules, &s);
    /* The authorizer does not see a cached statement, and it has to see each BEGIN and COMMIT. */
    const bool reusable =
        command.begun == begun && sql_memory_allocated() - allocated <= MAX_CACHED;
    statement.phase = RUNNING;
    if (command.bypasses_cache) {
        key_checks = KEYS_UNKNOWN;
        forget_schema();
        rc = command.mode == ALONE ? rc : SQLITE_ABORT;
    }
    rc = rc == SQLITE_OK && command.may_write ? check_statement(text, *sql) : rc;
    rc = s != NULL && rc == SQLITE_OK ? run_statement(s) : rc;
    release(s, rules, *sql, reusable && rc == SQLITE_OK && answer.error[0] == '\0');
    statement.phase = ENGINES_OWN;
    if (rc == SQLITE_OK && command.may_write && statement.table != NULL) {
        rc = statement.action == SQLITE_ALTER_TABLE ? fill_rows(statement.table) : rc;
        rc = rc == SQLITE_OK && command.version > 0 ? check_table() : rc;
    }
    sqlite3_free(statement.table);
    statement = (struct statement){0};
    return rc;
}

/* ---- one command ----------------------------------------------------------------------------- */

/* The hook misses what a change of the schema does to rows, so they are summed anew. It also
 * confuses the columns of a table that has a virtual one, so such a table is refused. */
static int follow_schema(void)
{
    int rc = refuse_if(
        "SELECT 'a generated column must be STORED'"
        " FROM sqlite_schema AS t, pragma_table_xinfo(t.name) AS c"
        " WHERE t.type = 'table' AND c.hidden = 2");
    return rc == SQLITE_OK ? sum_rows(db, &row_sum) : rc;
}

/* Checks what can be judged only after the last statement. */
static int end_script(void)
{
    int rc = SQLITE_OK;
    if (command.parameter != command.end) {
        rc = refuse("too many parameters");
    } else if (command.begun) {
        rc = refuse("a transaction cannot stay open: each command is one");
    } else if (command.foreign_keys == KEYS_JUST_OFF) {
        rc = refuse("PRAGMA foreign_keys = OFF ends with its command, so send the writes with it");
    } else if (command.foreign_keys == KEYS_TO_CHECK) {
        rc = refuse_if("SELECT 'FOREIGN KEY constraint failed' FROM pragma_foreign_key_check");
    }
    return rc == SQLITE_OK && command.may_write && command.changes_schema ? follow_schema() : rc;
}

static int run_script(void)
{
    const char *sql = command.bytes;
    if (sql == command.end || command.end[-1] != '\0') {
        return refuse("not a command");
    }
    command.json = sqlite3_stricmp(sql, "JSON") == 0 && sql + sizeof "JSON" != command.end;
    if (command.json && command.version == 0) {
        return refuse(
            "JSON is refused until every member has been up with a release that knows it");
    }
    sql += command.json ? sizeof "JSON" : 0;
    command.parameter = sql + strlen(sql) + 1;
    /* A query has no transaction, so that no failure can leave one open for the next write. */
    int rc = command.may_write && sqlite3_get_autocommit(db) ? exec_cached("BEGIN") : SQLITE_OK;
    rc = rc == SQLITE_OK && command.may_write && command.version > 1 ? find_inherited() : rc;
    while (rc == SQLITE_OK && *sql != '\0') {
        rc = run_next(&sql);
        rc = rc == SQLITE_OK && !command.may_write ? on_progress(NULL) : rc;
    }
    return rc == SQLITE_OK ? end_script() : rc;
}

static int on_any_row(void *user, int n, char **values, char **names)
{
    (void)user, (void)n, (void)values, (void)names;
    return SQLITE_ABORT;
}

/* Returns whether a COMMIT may still refuse the command that has just run. */
static bool commit_may_refuse(void)
{
    static const char deferred[] = "SELECT 1 FROM sqlite_schema WHERE sql LIKE '%deferred%'";
    sqlite3_int64 size = 0;
    int cached = 0, ignored;
    void *image = sqlite3_serialize(db, "main", &size, SQLITE_SERIALIZE_NOCOPY);
    /* New pages wait in the cache. If the image has to grow for them, memory may run out. */
    sqlite3_db_status(db, SQLITE_DBSTATUS_CACHE_USED, &cached, &ignored, false);
    if (command.bypasses_cache ||
        size + cached > MIN((int64_t)sqlite3_msize(image), MAX_DATABASE - BATCH_MARGIN)) {
        return true;
    }
    if (key_checks == KEYS_UNKNOWN) {
        const int rc = sqlite3_exec(db, deferred, on_any_row, NULL, NULL);
        key_checks = rc == SQLITE_OK ? KEYS_IMMEDIATE : KEYS_DEFERRED;
    }
    return key_checks == KEYS_DEFERRED;
}

static int commit(void)
{
    /* Only a lack of memory ends a transaction without an error of the command. */
    const int rc = sqlite3_get_autocommit(db) ? SQLITE_NOMEM : exec_cached("COMMIT");
    if (rc == SQLITE_OK) {
        sql_batch_clear();
        committed_sum = row_sum;
    }
    return rc;
}

/* Commits the write that has run since @began_ns, or adds it to the batch. */
static int end_write(int64_t began_ns)
{
    const size_t len = (size_t)(command.end - command.bytes) + (command.version > 0);
    return command.mode == REPLAYED ||
                   (!commit_may_refuse() &&
                    sql_batch_add(command.bytes, len, clock_ns(CLOCK_MONOTONIC) - began_ns))
               ? SQLITE_OK
               : commit();
}

/* Runs @given with @memory bytes. If it fails, the whole transaction is rolled back. Returns 0 with its
 * outcome in the answer, RGUARD_ETOOBIG if it needs more, or an error that other replicas may not share. */
static int attempt(struct command given, int64_t memory)
{
    const uint64_t sum_before = row_sum;
    const int64_t began_ns = clock_ns(CLOCK_MONOTONIC);
    const int steps = given.mode == IN_BATCH ? BATCH_STEPS
                      : given.may_write      ? MAX_STEPS
                                             : QUERY_STEPS;
    const int64_t changes_before = sqlite3_total_changes64(db);
    sqlite3_int64 size = 0;
    const void *image = sqlite3_serialize(db, "main", &size, SQLITE_SERIALIZE_NOCOPY);
    command = given;
    forget_rows();
    answer.error[0] = '\0';
    sqlite3_set_last_insert_rowid(db, 0);
    sqlite3_db_config(db, SQLITE_DBCONFIG_ENABLE_FKEY, 1, NULL);
    sqlite3_progress_handler(db, steps, on_progress, NULL);

    memory += 2 * size;
    sql_memory_limit(db, image, given.mode == IN_BATCH ? BATCH_MEMORY : memory, memory);
    int rc = run_script();
    const enum sql_memory had = sql_memory_unlimit();
    if (rc == SQLITE_OK && had == SQL_MEMORY_ENOUGH && answer.error[0] == '\0' &&
        (!command.may_write || (rc = end_write(began_ns)) == SQLITE_OK)) {
        answer.changes = sqlite3_total_changes64(db) - changes_before;
        return 0;
    }
    refuse("%s",
           had == SQL_MEMORY_OVER_LIMIT ? "the command needs too much memory" : sqlite3_errmsg(db));
    forget_rows();
    row_sum = sum_before;
    const int undone = sqlite3_get_autocommit(db) ? SQLITE_OK : exec(db, "ROLLBACK");
    if (undone != SQLITE_OK) {
        return status_of(undone);
    }
    if (had != SQL_MEMORY_ENOUGH) {
        return had == SQL_MEMORY_OVER_LIMIT ? RGUARD_ETOOBIG : -ENOMEM;
    }
    return rc == SQLITE_NOMEM || rc == SQLITE_IOERR || rc == SQLITE_CORRUPT ? status_of(rc) : 0;
}

static int replay(const char *cmd, size_t len)
{
    struct command c = write_command(cmd, len);
    c.mode = REPLAYED;
    const int err = attempt(c, INT64_MAX / 2);
    return err == 0 && answer.error[0] != '\0' ? RGUARD_ECORRUPT : err;
}

/* Commits the batch, after running it again if it was rolled back. After an error the batch is still
 * there, and the next call tries again. */
int commit_batch(void)
{
    const uint64_t sum = row_sum;
    int err = 0;
    if (sql_batch_is_empty()) {
        return 0;
    }
    if (sqlite3_get_autocommit(db)) {
        row_sum = committed_sum;
        err = sql_batch_replay(replay);
        err = err == 0 && row_sum != sum ? RGUARD_ECORRUPT : err;
        row_sum = sum;
    }
    if (err != 0 && !sqlite3_get_autocommit(db) && exec(db, "ROLLBACK") != SQLITE_OK) {
        abort(); /* The open transaction would be taken for the whole batch. */
    }
    return err == 0 ? status_of(commit()) : err;
}

/* Runs a command, and leaves its outcome in the answer. Returns an error only for a failure that
 * other replicas may not share.
 *
 * How much a command allocates depends a little on what the connection has cached, and so on this
 * replica's queries and restarts. A write that comes near the limit is therefore repeated on a new
 * connection, where every replica counts the same bytes. */
static int run(struct command given)
{
    const int64_t memory = given.version > 0 ? MAX_MEMORY : INT64_MAX / 2;
    int err;
    if (given.may_write && !sqlite3_get_autocommit(db)) {
        given.mode = IN_BATCH;
        err = attempt(given, memory);
        if (err != RGUARD_ETOOBIG && (err != 0 || answer.error[0] == '\0')) {
            return err;
        }
        given.mode = ALONE;
    }
    err = commit_batch();
    err = err == 0 ? attempt(given, given.may_write ? memory - CACHE_MARGIN : memory) : err;
    if (err == RGUARD_ETOOBIG && given.may_write && (err = reconnect()) == 0) {
        err = attempt(given, memory);
    }
    return err == RGUARD_ETOOBIG ? 0 : err;
}
