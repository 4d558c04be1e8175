/* SPDX-License-Identifier: Apache-2.0 */
#ifndef SQL_CACHE_H
#define SQL_CACHE_H

#include <sqlite3.h>

/* If the first statement of *@sql was put with the same @rules, takes it out of the cache and
 * advances *@sql to the next. Otherwise it returns NULL. */
sqlite3_stmt *sql_cache_take(const char **sql, int rules);

/* Takes over @s, which has run without an error, and keeps or finalizes it. @rules is any number
 * that stands for what the authorizer has allowed. @last is true if no text followed @s. */
void sql_cache_put(sqlite3_stmt *s, int rules, bool last);

/* Finalizes all statements. Call it when the schema or a setting of the connection changes, and
 * before the connection closes. */
void sql_cache_clear(void);

#endif
