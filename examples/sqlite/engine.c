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
 * A log must always replay to the same state. So a rule that changes what a command does holds only
 * for the commands of a new version (engine.h). */
#include "parts.h"

#include "cache.h"
#include "quota.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

/* A database that is loaded has room to grow by at least this many bytes. */
#define MIN_ROOM (8 << 20)

sqlite3 *db;
static const char *initial_schema;

static void close_database(sqlite3 *d);
static int open_database(const struct rguard_load *what, int (*status)(int rc), sqlite3 **out,
                         uint64_t *sum);

int status_of(int rc)
{
    return rc == SQLITE_OK ? 0 : rc == SQLITE_NOMEM ? -ENOMEM : RGUARD_ECORRUPT;
}

/* A snapshot that is loaded has passed its checks. So what SQLite does not call damage is a limit of this build. */
static int status_of_load(int rc)
{
    return rc == SQLITE_ERROR                            ? RGUARD_EUNSUPPORTED
           : rc == SQLITE_FULL || rc == SQLITE_TOOBIG    ? -EFBIG
           : rc == SQLITE_CORRUPT || rc == SQLITE_NOTADB ? RGUARD_ECORRUPT
           : rc == SQLITE_OK || rc == SQLITE_NOMEM       ? status_of(rc)
                                                         : -EAGAIN;
}

int exec(sqlite3 *d, const char *sql)
{
    return sql != NULL ? sqlite3_exec(d, sql, NULL, NULL, NULL) : SQLITE_NOMEM;
}

/* ---- the callbacks --------------------------------------------------------------------------- */

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index;
    return run_write(cmd, len, result);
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

/* Replaces the database. It may run on a worker thread, but never beside a command or a query.
 * It is safe with any bytes: the read of the whole snapshot fails if its checksum does, before SQLite sees it. */
static int load(void *user, const struct rguard_load *what)
{
    (void)user;
    sqlite3 *fresh = NULL;
    uint64_t sum = 0;
    int err = open_database(what, status_of_load, &fresh, &sum);
    err = err == 0 ? status_of_load(restrict_database(fresh)) : err;
    if (err != 0) {
        close_database(fresh);
        return err;
    }
    forget_database(sum);
    close_database(db);
    db = fresh;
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
    const int err = open_database(what, status_of, &copy, sum);
    close_database(copy);
    return err;
}

const struct rguard_engine sql_engine = {.size = sizeof sql_engine,
                                         .apply = apply,
                                         .snapshot = snapshot,
                                         .load = load,
                                         .digest = digest,
                                         .version = SQL_VERSION,
                                         .flags = RGUARD_ENGINE_LOAD_UNVERIFIED,
                                         .digest_snapshot = digest_snapshot};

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

/* The database stays where it is. */
int reconnect(void)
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
 * computes its digest. @status translates SQLite's errors. The caller closes *@out, also after an error. */
static int open_database(const struct rguard_load *what, int (*status)(int rc), sqlite3 **out,
                         uint64_t *sum)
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
    return status(rc == SQLITE_OK ? sum_rows(*out, sum) : rc);
}

int sql_open(const char *schema)
{
    if (sql_memory_init() != SQLITE_OK || stop_the_clock() != SQLITE_OK) {
        return RGUARD_ESTATE;
    }
    initial_schema = schema;
    return load(NULL, &(struct rguard_load){.size = sizeof(struct rguard_load)});
}
