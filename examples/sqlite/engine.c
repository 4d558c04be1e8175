/* SPDX-License-Identifier: Apache-2.0 */
/* SQLite as a replicated state machine. The database lies in memory, in whatever SQLite gets from
 * malloc(). Nothing here knows of the guard: the program is linked with the guarded heap, and a
 * memory error in SQLite then ends in a handover and a restart before any client is answered.
 *
 *     apply()              runs one command, wholly or not at all
 *     snapshot(), load()   are sqlite3_serialize() and sqlite3_deserialize()
 *     digest()             is a sum over all rows, which a hook keeps up to date
 *
 * Invariant: what a command does depends only on its bytes and on the database. So whatever could
 * differ between replicas is refused: chance, the clock, files, and the state of the connection.
 * A command that fails changes nothing and fails alike everywhere, so its error is an answer.
 *
 * Small writes share a transaction of SQLite's (batch.c), which replicas commit at different times.
 * Invariant: only a plain success counts there. Any other command is run again in a transaction of
 * its own, after those before it are committed.
 *
 * A log must always replay to the same state. So a rule that changes what a command does holds only
 * for the commands of a new version (engine.h). */
#define SQLITE_ENABLE_PREUPDATE_HOOK
#include "engine.h"
#include "batch.h"
#include "cache.h"
#include "quota.h"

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
/* A database that is loaded has room to grow by at least this many bytes. */
#define MIN_ROOM (8 << 20)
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

static sqlite3 *db;
static const char *initial_schema;
/* These are the digests of the present rows and of the committed ones. */
static uint64_t row_sum, committed_sum;
/* This says when the schema's foreign keys are checked. */
static enum { KEYS_UNKNOWN, KEYS_IMMEDIATE, KEYS_DEFERRED } key_checks;
static struct sql_answer answer;

/* This is what is known of the command that runs. */
static struct command
{
    const char *bytes, *end;
    int version;
    bool may_write;
    enum { ALONE, IN_BATCH, REPLAYED } mode;
    /* A query has these: see sql_query(). */
    bool (*client_gone)(void);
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
} command;

/* This is what the authorizer has learnt of the client's present statement. */
static struct statement
{
    enum { ENGINES_OWN, PREPARING, RUNNING } phase;
    /* @action is SQLITE_CREATE_TABLE, SQLITE_ALTER_TABLE or SQLITE_DROP_TABLE for @table, or 0. */
    int action;
    char *table;
    bool selects;
    int64_t steps;
} statement;

static int run(struct command given);
static int commit_batch(void);
static int check_table(void);
static int on_progress(void *user);
static int reconnect(void);
static void close_database(sqlite3 *d);
static int open_database(const struct rguard_load *what, sqlite3 **out, uint64_t *sum);
static int restrict_database(sqlite3 *d);
static int sum_rows(sqlite3 *d, uint64_t *sum);

/* Converts a result of SQLite for raftguard. */
static int status_of(int rc)
{
    return rc == SQLITE_OK ? 0 : rc == SQLITE_NOMEM ? -ENOMEM : RGUARD_ECORRUPT;
}

/* Makes the command fail, unless it has a reason already. */
static __attribute__((format(printf, 1, 2))) int refuse(const char *why, ...)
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

/* ---- the engine ------------------------------------------------------------------------------ */

static struct command write_command(const char *cmd, size_t len)
{
    struct command c = {.bytes = cmd, .end = cmd + len, .may_write = true};
    if (len > 0 && c.end[-1] == SQL_VERSION_SUFFIX[0]) {
        c.version = SQL_VERSION;
        c.end--;
    }
    return c;
}

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index;
    *result = &answer;
    return run(write_command(cmd, len));
}

static int snapshot(void *user, void **data, size_t *len)
{
    (void)user;
    const int err = commit_batch();
    if (err != 0) {
        return err;
    }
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
        close_database(fresh);
        return err;
    }
    sql_cache_clear();
    close_database(db);
    sql_batch_clear();
    db = fresh;
    row_sum = committed_sum = sum;
    key_checks = KEYS_UNKNOWN;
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
    close_database(copy);
    return err;
}

const struct rguard_engine sql_engine = {.size = sizeof sql_engine,
                                         .apply = apply,
                                         .snapshot = snapshot,
                                         .load = load,
                                         .digest = digest,
                                         .version = SQL_VERSION,
                                         .digest_snapshot = digest_snapshot};

int sql_query(const void *cmd, size_t len, bool (*client_gone)(void), void **result)
{
    const int64_t now = now_ms();
    *result = &answer;
    return run((struct command){.bytes = cmd,
                                .end = (const char *)cmd + len,
                                .version = SQL_VERSION,
                                .client_gone = client_gone,
                                .began_ms = now,
                                .asked_ms = now});
}

/* ---- one command ----------------------------------------------------------------------------- */

static int exec(sqlite3 *d, const char *sql)
{
    return sql != NULL ? sqlite3_exec(d, sql, NULL, NULL, NULL) : SQLITE_NOMEM;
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

/* Runs the query @sql. If that has a row, its first value is the reason to refuse the command. */
static int refuse_if(const char *sql)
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
    sqlite3_stmt *s;
    statement.phase = PREPARING;
    int rc = prepare(sql, rules, &s);
    /* The authorizer does not see a cached statement, and it has to see each BEGIN and COMMIT. */
    const bool reusable =
        command.begun == begun && sql_memory_allocated() - allocated <= MAX_CACHED;
    statement.phase = RUNNING;
    if (command.bypasses_cache) {
        key_checks = KEYS_UNKNOWN;
        rc = command.mode == ALONE ? rc : SQLITE_ABORT;
    }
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
static int commit_batch(void)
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

/* Refuses a @call, such as "pow" or "pow(2)", for which the C library picks code by the processor. */
static int check_function(const char *call)
{
    const size_t len = strcspn(call, "(");
    return is_among(call, len,
                    "exp pow power ln log log2 log10 sin cos tan asin acos atan atan2 "
                    "sinh cosh tanh asinh acosh atanh")
               ? refuse("%.*s() depends on the processor, so only a query may use it", (int)len,
                        call)
               : SQLITE_OK;
}

static int on_instruction(void *user, int n, char **values, char **names)
{
    (void)user, (void)n, (void)names;
    const char *opcode = values[1], *p4 = values[5];
    return is_among(opcode, strlen(opcode), "Function PureFunc") && p4 != NULL ? check_function(p4)
                                                                               : 0;
}

/* Checks a table that the statement has made or altered, for what the authorizer is not shown. */
static int check_table(void)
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
    return command.client_gone() ? refuse("the client has closed its connection") : SQLITE_OK;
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

/* ---- opening --------------------------------------------------------------------------------- */

/* Opens a connection to the @size bytes at @image, a block of @room bytes from sqlite3_malloc(),
 * and takes that block over. The caller gives *@out to close_database(), also after an error. */
static int open_image(unsigned char *image, sqlite3_int64 size, sqlite3_int64 room, sqlite3 **out)
{
    int rc =
        sqlite3_open_v2(":memory:", out, SQLITE_OPEN_READWRITE | SQLITE_OPEN_NOMUTEX, "no clock");
    if (rc == SQLITE_OK) {
        rc = sqlite3_deserialize(*out, "main", image, size, room, SQLITE_DESERIALIZE_RESIZEABLE);
    }
    if (rc != SQLITE_OK) {
        sqlite3_close(*out);
        *out = NULL;
        sqlite3_free(image);
    }
    return rc;
}

static void close_database(sqlite3 *d)
{
    void *image = d != NULL ? sqlite3_serialize(d, "main", NULL, SQLITE_SERIALIZE_NOCOPY) : NULL;
    sqlite3_close(d);
    sqlite3_free(image);
}

/* Replaces the connection by one that has cached nothing. The database stays where it is. */
static int reconnect(void)
{
    sqlite3_int64 size = 0;
    unsigned char *image = sqlite3_serialize(db, "main", &size, SQLITE_SERIALIZE_NOCOPY);
    sql_cache_clear();
    sqlite3_close(db);
    /* The random names of a subquery's columns take memory too. */
    sqlite3_test_control(SQLITE_TESTCTRL_PRNG_SEED, 1, NULL);
    const int rc =
        open_image(image, size, MIN((sqlite3_int64)sqlite3_msize(image), MAX_DATABASE), &db);
    return status_of(rc == SQLITE_OK ? restrict_database(db) : rc);
}

/* Opens a database from the snapshot @what, which is read straight into SQLite's buffer, and
 * computes its digest. The caller closes *@out, also after an error. */
static int open_database(const struct rguard_load *what, sqlite3 **out, uint64_t *sum)
{
    const sqlite3_int64 size = (sqlite3_int64)what->bytes;
    /* Without room to grow, the first write would make SQLite copy the buffer on the loop. More
     * room than MAX_DATABASE would raise that limit on this replica alone. */
    const sqlite3_int64 room = MAX(size, MIN(2 * size + MIN_ROOM, MAX_DATABASE));
    unsigned char *image = sqlite3_malloc64((sqlite3_uint64)room);
    if (image == NULL) {
        return -ENOMEM;
    }
    const int err = size > 0 ? rguard_stream_read(what->stream, image, what->bytes) : 0;
    if (err != 0) {
        sqlite3_free(image);
        return err;
    }
    int rc = open_image(image, size, room, out);
    rc = rc == SQLITE_OK && size == 0 ? exec(*out, initial_schema) : rc;
    return status_of(rc == SQLITE_OK ? sum_rows(*out, sum) : rc);
}

int sql_open(const char *schema)
{
    static sqlite3_vfs vfs;
    if (sql_memory_init() != SQLITE_OK) {
        return RGUARD_ESTATE;
    }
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
