/* SPDX-License-Identifier: Apache-2.0 */
/* The engine on SQLite, in memory. Its blocks are values that SQLite has copied out of a row.
 *
 * SQLite asks malloc() for more than it was asked for: it rounds a length up to 8, and keeps that
 * length in 8 bytes before the block. No allocator sees an access to those bytes. */
#include "engine.h"

#include <err.h>
#include <errno.h>
#include <sqlite3.h>
#include <stdlib.h>
#include <string.h>

static sqlite3 *db;
static sqlite3_stmt *put, *get;

static void must(bool done)
{
    if (!done) {
        errx(1, "SQLite: %s", sqlite3_errmsg(db));
    }
}

static int snapshot(void *user, void **data, size_t *len)
{
    (void)user;
    sqlite3_int64 bytes;
    void *image = sqlite3_serialize(db, "main", &bytes, 0);
    must(image != NULL);
    *len = (size_t)bytes;
    *data = malloc(*len);
    if (*data != NULL) {
        memcpy(*data, image, *len);
    }
    sqlite3_free(image);
    return *data != NULL ? 0 : -ENOMEM;
}

/* Every run of `make detect` begins with an empty directory, so no snapshot is ever loaded. */
static int restore(void *user, const void *data, size_t len)
{
    (void)user, (void)data;
    must(sqlite3_exec(db, "DELETE FROM pairs", NULL, NULL, NULL) == SQLITE_OK);
    return len == 0 ? 0 : RGUARD_EUNSUPPORTED;
}

void engine_open(struct rguard_engine *engine)
{
    must(sqlite3_open(":memory:", &db) == SQLITE_OK);
    must(sqlite3_exec(db, "CREATE TABLE pairs (key TEXT PRIMARY KEY, value TEXT)", NULL, NULL,
                      NULL) == SQLITE_OK);
    must(sqlite3_prepare_v2(db, "REPLACE INTO pairs VALUES (?, ?)", -1, &put, NULL) == SQLITE_OK);
    must(sqlite3_prepare_v2(db, "SELECT value FROM pairs WHERE key = ?", -1, &get, NULL) ==
         SQLITE_OK);
    engine->snapshot = snapshot;
    engine->restore = restore;
}

void engine_close(void)
{
    sqlite3_finalize(put);
    sqlite3_finalize(get);
    must(sqlite3_close(db) == SQLITE_OK);
}

void engine_put(const char *key, const char *value)
{
    must(sqlite3_bind_text(put, 1, key, -1, SQLITE_TRANSIENT) == SQLITE_OK);
    must(sqlite3_bind_text(put, 2, value, -1, SQLITE_TRANSIENT) == SQLITE_OK);
    must(sqlite3_step(put) == SQLITE_DONE);
    must(sqlite3_reset(put) == SQLITE_OK);
}

char *engine_block(const char *key)
{
    must(sqlite3_bind_text(get, 1, key, -1, SQLITE_TRANSIENT) == SQLITE_OK);
    must(sqlite3_step(get) == SQLITE_ROW);
    char *block = sqlite3_mprintf("%s", sqlite3_column_text(get, 0));
    must(sqlite3_reset(get) == SQLITE_OK && block != NULL);
    if (sqlite3_msize(block) != (strlen(block) + 8) / 8 * 8) {
        errx(1, "this SQLite pads a block otherwise than matrix.py assumes");
    }
    return block;
}

void engine_release(const char *key, char *block)
{
    (void)key;
    sqlite3_free(block);
}

void *engine_alloc(size_t len)
{
    return sqlite3_malloc64(len);
}

void engine_free(void *pointer)
{
    sqlite3_free(pointer);
}
