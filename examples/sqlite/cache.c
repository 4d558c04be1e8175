/* SPDX-License-Identifier: Apache-2.0 */
/* Keeps the prepared statements that were used last.
 *
 * Invariant: a statement from the cache has the same program as one that is prepared now, and has
 * counted no steps. Replicas may thus differ in what they have cached. */
#include "cache.h"

#include <string.h>

#define CAPACITY 32

/* The entries are in the order of their last use, the oldest first. */
static struct entry
{
    sqlite3_stmt *statement;
    const char *text;
    /* This many bytes of the text must match. For the last statement of a script they include the
     * NUL, because no semicolon need have ended it. */
    size_t len;
    int rules;
} entries[CAPACITY];
static size_t n_entries;

static sqlite3_stmt *remove_entry(size_t i)
{
    sqlite3_stmt *s = entries[i].statement;
    memmove(&entries[i], &entries[i + 1], (--n_entries - i) * sizeof *entries);
    return s;
}

sqlite3_stmt *sql_cache_take(const char **sql, int rules)
{
    for (size_t i = n_entries; i-- > 0;) {
        const struct entry *e = &entries[i];
        if (e->rules == rules && strncmp(*sql, e->text, e->len) == 0) {
            *sql += e->len - (e->text[e->len - 1] == '\0');
            return remove_entry(i);
        }
    }
    return NULL;
}

void sql_cache_put(sqlite3_stmt *s, int rules, bool last)
{
    const char *text = sqlite3_sql(s);
    /* SQLite prepares a statement again if its plan depends on a parameter, as with LIKE. */
    if (text == NULL || sqlite3_reset(s) != SQLITE_OK || sqlite3_clear_bindings(s) != SQLITE_OK ||
        sqlite3_stmt_status(s, SQLITE_STMTSTATUS_REPREPARE, false) > 0) {
        sqlite3_finalize(s);
        return;
    }
    /* SQLite calls the progress handler by this counter, which sqlite3_reset() leaves alone. */
    sqlite3_stmt_status(s, SQLITE_STMTSTATUS_VM_STEP, true);
    if (n_entries == CAPACITY) {
        sqlite3_finalize(remove_entry(0));
    }
    entries[n_entries++] = (struct entry){s, text, strlen(text) + last, rules};
}

void sql_cache_clear(void)
{
    while (n_entries > 0) {
        sqlite3_finalize(entries[--n_entries].statement);
    }
}
