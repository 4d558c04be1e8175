/* SPDX-License-Identifier: Apache-2.0 */
/* For pow(), logarithms and the like, the C library picks code by the processor, so the last digit
 * may differ between replicas. A query may call them, and a write of version 0 too.
 *
 * Version 1 refuses every write that reaches one, also through a schema that version 0 has made.
 * Version 2 judges a schema when it is made. Its first write notes which of these functions the
 * triggers and views call: they are "inherited". From then on it refuses:
 *
 *     a statement, or a new table, index or trigger   if its own text calls any of the functions
 *     a new view                                      if it calls an inherited one
 *     a write through a new view                      if that calls any other
 *
 * A set of functions has one bit for each name. */
#include "parts.h"

#include <stdlib.h>
#include <string.h>
#include <strings.h>

/* The database holds a set of these, so new names go to the end. */
static const char *const names[] = {"exp",  "pow",  "power", "ln",    "log",   "log2", "log10",
                                    "sin",  "cos",  "tan",   "asin",  "acos",  "atan", "atan2",
                                    "sinh", "cosh", "tanh",  "asinh", "acosh", "atanh"};
/* The user_version of the database is 0, or this bit and the inherited functions. */
#define NOTED (1u << 30)

/* These sets of functions are called in the present schema, unless that is yet to be read. */
static struct schema
{
    bool is_read;
    unsigned triggers, views, others;
} schema;

/* ---- reading SQL ----------------------------------------------------------------------------- */

/* A token is a word, a name without its quotes, a string with them, or one other character. */
struct token
{
    const char *text;
    size_t len;
};

static const char *past(const char *sql, const char *end)
{
    const char *found = strstr(sql, end);
    return found != NULL ? found + strlen(end) : sql + strlen(sql);
}

static bool is_letter(char c)
{
    return (c >= '0' && c <= '9') || ((c | 32) >= 'a' && (c | 32) <= 'z') || c == '_' || c == '$' ||
           (c & 128) != 0;
}

/* Takes the token at *@sql, which must not be at its end. A blank or a comment gives no text. */
static struct token next_token(const char **sql)
{
    const char *p = *sql;
    if (strncmp(p, "--", 2) == 0 || strncmp(p, "/*", 2) == 0) {
        *sql = past(p + 2, *p == '-' ? "\n" : "*/");
        return (struct token){NULL, 0};
    }
    if (strchr(" \t\n\v\f\r", *p) != NULL || strncmp(p, "\xef\xbb\xbf", 3) == 0) {
        *sql += *p == '\xef' ? 3 : 1;
        return (struct token){NULL, 0};
    }
    if (strchr("'\"`[", *p) != NULL) {
        *sql = past(p + 1, (char[]){*p == '[' ? ']' : *p, '\0'});
        const size_t len = (size_t)(*sql - p);
        return *p == '\'' || len < 2 ? (struct token){p, len} : (struct token){p + 1, len - 2};
    }
    do {
        ++*sql;
    } while (is_letter(*p) && is_letter(**sql));
    return (struct token){p, (size_t)(*sql - p)};
}

static bool is(struct token t, const char *word)
{
    return t.len == strlen(word) && sqlite3_strnicmp(t.text, word, (int)t.len) == 0;
}

static bool has_word(const char *sql, const char *word)
{
    while (*sql != '\0') {
        if (is(next_token(&sql), word)) {
            return true;
        }
    }
    return false;
}

static unsigned function_named(struct token name)
{
    for (unsigned i = 0; i < sizeof names / sizeof *names; i++) {
        if (is(name, names[i])) {
            return 1u << i;
        }
    }
    return 0;
}

/* Returns whether a table's name follows @t, as in "INSERT INTO log(a)". */
static bool precedes_table(struct token t, bool in_index)
{
    return is(t, "INTO") || is(t, "TABLE") || is(t, "VIEW") || is(t, "EXISTS") || is(t, ".") ||
           is(t, "REFERENCES") || is(t, "WITH") || is(t, "RECURSIVE") || (in_index && is(t, "ON"));
}

/* Returns the functions that @sql calls before @end, or at all if that is NULL. */
static unsigned calls_in(const char *sql, const char *end)
{
    struct token before = {"", 0}, name = before;
    unsigned calls = 0;
    bool in_index = false;
    while (*sql != '\0' && (end == NULL || sql < end)) {
        const struct token t = next_token(&sql);
        if (t.text != NULL) {
            calls |= is(t, "(") && !precedes_table(before, in_index) ? function_named(name) : 0;
            in_index =
                is(name, "CREATE") ? is(t, "INDEX") || is(t, "UNIQUE") : in_index && !is(t, "(");
            before = name;
            name = t;
        }
    }
    return calls;
}

/* ---- the schema ------------------------------------------------------------------------------ */

static int on_object(void *user, int n, char **values, char **columns)
{
    struct schema *s = user;
    (void)n, (void)columns;
    *(strcmp(values[0], "trigger") == 0 ? &s->triggers
      : strcmp(values[0], "view") == 0  ? &s->views
                                        : &s->others) |= calls_in(values[1], NULL);
    return 0;
}

static int read_schema(struct schema *s)
{
    *s = (struct schema){0};
    const int rc = sqlite3_exec(db, "SELECT type, sql FROM sqlite_schema WHERE sql NOT NULL",
                                on_object, s, NULL);
    s->is_read = rc == SQLITE_OK;
    return rc;
}

void forget_schema(void)
{
    schema.is_read = false;
}

static int on_user_version(void *user, int n, char **values, char **columns)
{
    (void)user, (void)n, (void)columns;
    command.inherited = (unsigned)strtoul(values[0], NULL, 10);
    return 0;
}

int find_inherited(void)
{
    struct schema s;
    char sql[64];
    int rc = sqlite3_exec(db, "PRAGMA user_version", on_user_version, NULL, NULL);
    if (rc != SQLITE_OK || command.inherited != 0 || (rc = read_schema(&s)) != SQLITE_OK) {
        return rc;
    }
    command.inherited = NOTED | s.triggers | s.views;
    return exec(db,
                sqlite3_snprintf(sizeof sql, sql, "PRAGMA user_version = %u", command.inherited));
}

static int on_view(void *cmd, int n, char **values, char **columns)
{
    (void)n, (void)columns;
    /* A name with quotes of its own is not found as one token. */
    return strpbrk(values[0], "'\"`") != NULL || has_word(cmd, values[0]) ||
           (values[1] != NULL && has_word(values[1], values[0]));
}

/* Returns whether @cmd or a trigger names a view. */
static bool may_use_view(const char *cmd)
{
    static const char sql[] =
        "SELECT v.name, t.sql FROM sqlite_schema AS v"
        " LEFT JOIN sqlite_schema AS t ON t.type = 'trigger' WHERE v.type = 'view'";
    return sqlite3_exec(db, sql, on_view, (void *)(uintptr_t)cmd, NULL) != SQLITE_OK;
}

unsigned sql_version_for(const char *cmd, size_t len)
{
    cmd += sqlite3_stricmp(cmd, "JSON") == 0 && len > sizeof "JSON" ? sizeof "JSON" : 0;
    sqlite3_progress_handler(db, 0, NULL, NULL);
    if (!schema.is_read && read_schema(&schema) != SQLITE_OK) {
        return 1;
    }
    const bool inherits = schema.triggers != 0 || (schema.views != 0 && may_use_view(cmd)) ||
                          (schema.others != 0 && has_word(cmd, "ALTER"));
    const bool adds = strcasestr(cmd, "CREATE") != NULL && calls_in(cmd, NULL) != 0 &&
                      (has_word(cmd, "TRIGGER") || has_word(cmd, "VIEW"));
    return inherits || adds ? 2 : 1;
}

/* ---- judging --------------------------------------------------------------------------------- */

static int refuse_any(unsigned functions)
{
    return functions == 0 ? SQLITE_OK
                          : refuse("%s() depends on the processor, so only a query may use it",
                                   names[ffs((int)functions) - 1]);
}

int check_function(const char *name)
{
    const unsigned function = function_named((struct token){name, strlen(name)});
    statement.calls |= function;
    return refuse_any(function & ~command.inherited);
}

int check_statement(const char *sql, const char *end)
{
    /* The authorizer is not shown the calls in a new trigger or view. */
    const unsigned judged = statement.makes_trigger                            ? ~0u
                            : statement.makes_view && statement.updates_schema ? command.inherited
                                                                               : statement.calls;
    if (command.version < 2 || (judged == 0 && statement.table == NULL)) {
        return SQLITE_OK;
    }
    statement.own_calls = calls_in(sql, end);
    return refuse_any(statement.own_calls & judged);
}

int check_instruction(const char *call)
{
    const unsigned function = function_named((struct token){call, strcspn(call, "(")});
    return refuse_any(command.version < 2 ? function : function & statement.own_calls);
}
