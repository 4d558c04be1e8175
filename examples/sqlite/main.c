/* SPDX-License-Identifier: Apache-2.0 */
/* One node of a replicated SQLite. The test library supplies the command line, the socket for
 * clients and the failpoints; this file says what clients may ask. No policy is chosen here, because
 * with the guarded heap a memory fault restarts the process by default. */
#include <limits.h>
#include <raftguard/test_node.h>

#include "engine.h"

static void reply_value(rguard_test_reply *out, sqlite3_value *v)
{
    if (v == NULL || sqlite3_value_type(v) == SQLITE_NULL) {
        rguard_test_reply_bytes(out, NULL, 0);
    } else if (sqlite3_value_type(v) == SQLITE_INTEGER) {
        rguard_test_reply_integer(out, sqlite3_value_int64(v));
    } else {
        const void *bytes = sqlite3_value_blob(v);
        rguard_test_reply_bytes(out, bytes != NULL ? bytes : "", (size_t)sqlite3_value_bytes(v));
    }
}

static void answer_status(const void *result, rguard_test_reply *out)
{
    const struct sql_answer *a = result;
    rguard_test_reply_status(out, a->error[0] != '\0' ? a->error : NULL);
}

static void answer_first_value(const void *result, rguard_test_reply *out)
{
    const struct sql_answer *a = result;
    if (a->error[0] != '\0') {
        answer_status(a, out);
    } else {
        reply_value(out, a->n_values > 0 ? a->values[0] : NULL);
    }
}

/* Answers with an array of rows, or with the number of changes if the statement has no columns. */
static void answer_rows(const void *result, rguard_test_reply *out)
{
    const struct sql_answer *a = result;
    if (a->error[0] != '\0') {
        answer_status(a, out);
    } else if (a->columns == 0) {
        rguard_test_reply_integer(out, a->changes);
    } else {
        rguard_test_reply_array(out, a->n_values / a->columns);
        for (size_t i = 0; i < a->n_values; i++) {
            if (i % a->columns == 0) {
                rguard_test_reply_array(out, a->columns);
            }
            reply_value(out, a->values[i]);
        }
    }
}

static int query(void *user, const void *command, size_t len, void **result)
{
    (void)user;
    return sql_query(command, len, rguard_test_client_gone, result);
}

static const struct rguard_test_verb verbs[] = {
    {"EXECUTE", "script [parameter ...]", 1, UINT_MAX, NULL, NULL, answer_rows},
    {"QUERY", "script [parameter ...]", 1, UINT_MAX, NULL, query, answer_rows},
    {"SET", "key value", 2, 2, "REPLACE INTO kv VALUES(?, ?)", NULL, answer_status},
    {"GET", "key", 1, 1, "SELECT value FROM kv WHERE key = ?", query, answer_first_value}};

static int open_database(void *user, struct rguard_replica_options *options)
{
    (void)user, (void)options;
    return sql_open("CREATE TABLE kv(key TEXT PRIMARY KEY, value TEXT) WITHOUT ROWID");
}

static void *allocate(size_t bytes)
{
    return sqlite3_malloc64(bytes);
}

int main(int argc, char **argv)
{
    const struct rguard_test_node node = {.size = sizeof node,
                                          .engine = &sql_engine,
                                          .configure = open_database,
                                          .allocate = allocate,
                                          .release = sqlite3_free,
                                          .verbs = verbs,
                                          .n_verbs = sizeof verbs / sizeof *verbs,
                                          .version_suffix = SQL_VERSION_SUFFIX};
    return rguard_test_node_main(&node, argc, argv);
}
