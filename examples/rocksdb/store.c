/* SPDX-License-Identifier: Apache-2.0 */
/* The engine. RocksDB's own log is off: after a crash, the Raft log has what was not flushed. */
#include "store.h"

#include <dirent.h>
#include <raftguard/crc32c.h>
#include <rocksdb/c.h>

const char *store_dir;
static char db_dir[4096], checkpoint_dir[4096];
static rocksdb_t *db;
static rocksdb_options_t *options;
static rocksdb_readoptions_t *reading;
static rocksdb_writeoptions_t *writing;
static rocksdb_writebatch_wi_t *batch; /* This is the open transaction, which reads see. */
static uint64_t sum;                   /* This digest is the sum of the hashes of all pairs. */

/* Logs and frees an error of RocksDB, if there is one. All errors but damage mean "not now". */
static int status_of(char *error)
{
    if (error == NULL) {
        return 0;
    }
    const int rv = strstr(error, "Corruption") != NULL ? RGUARD_ECHECKSUM : -EAGAIN;
    rguard_log_stderr(NULL, RGUARD_LOG_ERROR, error);
    free(error);
    return rv;
}

static int get(const char *key, char **value)
{
    char *error = NULL;
    *value = rocksdb_writebatch_wi_get_from_batch_and_db(batch, db, reading, key, strlen(key),
                                                         &(size_t){0}, &error);
    return status_of(error);
}

char *store_get(const char *key)
{
    char *value;
    if (get(key, &value) != 0) {
        abort(); /* The replica restarts, and rebuilds the database. */
    }
    return value;
}

/* The engine's own records have keys with a space, which no client's key has. */
static int get_record(const char *key, void *record, size_t len)
{
    char *value;
    const int rv = get(key, &value);
    const bool is_found = value != NULL && memcpy(record, value, len) != NULL;
    free(value);
    return rv != 0 || is_found ? rv : -ENOENT;
}

static uint64_t hash(const char *key, const char *value)
{
    return rguard_crc32c(rguard_crc32c(0, key, strlen(key) + 1), value, strlen(value));
}

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    char *words = calloc(len + 1, 1), *rest;
    if (words == NULL) {
        return -ENOMEM;
    }
    const char *key = strtok_r(memcpy(words, cmd, len), " ", &rest), *value;
    for (; key && (value = strtok_r(NULL, " ", &rest)); key = strtok_r(NULL, " ", &rest)) {
        char *old = store_get(key);
        sum += hash(key, value) - (old != NULL ? hash(key, old) : 0);
        free(old);
        rocksdb_writebatch_wi_put(batch, key, strlen(key), value, strlen(value) + 1);
    }
    free(words);
    return 0;
}

static int commit(void *user, const struct rguard_mark *mark)
{
    char *error = NULL;
    rocksdb_writebatch_wi_put(batch, " digest", 7, (const char *)&sum, sizeof sum);
    rocksdb_writebatch_wi_put(batch, " position", 9, (const char *)mark, sizeof *mark);
    rocksdb_write_writebatch_wi(db, writing, batch, &error);
    rocksdb_writebatch_wi_clear(batch);
    return status_of(error);
}

static uint64_t digest(void *user)
{
    return sum;
}

static int put_seat(void *user, uint32_t seat, const void *record)
{
    char key[16];
    snprintf(key, sizeof key, " %u", seat);
    rocksdb_writebatch_wi_put(batch, key, strlen(key), record, RGUARD_SEAT_BYTES);
    return 0;
}

static int get_seat(void *user, uint32_t seat, void *record)
{
    char key[16];
    snprintf(key, sizeof key, " %u", seat);
    return get_record(key, record, RGUARD_SEAT_BYTES);
}

/* Moves the files of the directory @from into @to, or deletes them if that is NULL. */
static int move_files(const char *from, const char *to)
{
    DIR *dir = opendir(from);
    int rv = dir != NULL ? 0 : -errno;
    for (const struct dirent *f; dir != NULL && rv == 0 && (f = readdir(dir)) != NULL;) {
        char old[8192], new[8192];
        snprintf(old, sizeof old, "%s/%s", from, f->d_name);
        snprintf(new, sizeof new, "%s/%s", to != NULL ? to : "", f->d_name);
        rv = f->d_name[0] == '.' || (to != NULL ? rename(old, new) : remove(old)) == 0 ? 0 : -errno;
    }
    return dir == NULL || closedir(dir) == 0 ? rv : -errno;
}

/* A worker flushes most of the memtable, while entries are applied. view_open() sees any error. */
static void view_prepare(void *user)
{
    char *error = NULL;
    rocksdb_flushoptions_t *waiting = rocksdb_flushoptions_create();
    rocksdb_flush(db, waiting, &error);
    rocksdb_flushoptions_destroy(waiting);
    free(error);
}

static void view_close(void *user, void *view)
{
    move_files(checkpoint_dir, NULL);
    remove(checkpoint_dir);
}

/* A checkpoint is always of the present state, so it cannot be left to view_files(). */
static int view_open(void *user, uint64_t index, void **view)
{
    char *error = NULL;
    view_close(user, NULL); /* A crash may have left one. */
    rocksdb_checkpoint_t *checkpoint = rocksdb_checkpoint_object_create(db, &error);
    rocksdb_checkpoint_create(checkpoint, checkpoint_dir, 0, &error);
    rocksdb_checkpoint_object_destroy(checkpoint);
    return status_of(error);
}

static int view_files(void *user, void *view, const char *dir)
{
    return move_files(checkpoint_dir, dir);
}

void store_close(void)
{
    if (db != NULL) {
        rocksdb_close(db);
    }
    db = NULL;
}

static int open_database(void)
{
    char *error = NULL;
    sum = 0;
    db = rocksdb_open(options, db_dir, &error);
    const int rv = db != NULL ? get_record(" digest", &sum, sizeof sum) : status_of(error);
    return rv == -ENOENT ? 0 : rv;
}

/* This need not be atomic, because the replica never keeps a state that is half loaded. */
static int load(void *user, const struct rguard_load *what)
{
    store_close();
    int rv = move_files(db_dir, NULL);
    rv = rv == 0 && what->dir != NULL ? move_files(what->dir, db_dir) : rv;
    return rv == 0 ? open_database() : rv;
}

/* The database is opened here, because a new replica's directory must be empty before. One that
 * is damaged is emptied, and the replica rebuilds it. An abort() here would repeat at each start. */
static int durable(void *user, struct rguard_mark *mark)
{
    snprintf(db_dir, sizeof db_dir, "%s/db", store_dir);
    snprintf(checkpoint_dir, sizeof checkpoint_dir, "%s/checkpoint", store_dir);
    options = rocksdb_options_create();
    rocksdb_options_set_create_if_missing(options, 1);
    rocksdb_options_optimize_for_point_lookup(options, 8); /* This adds Bloom filters. */
    rocksdb_options_set_level0_file_num_compaction_trigger(options, 8); /* A snapshot adds two. */
    reading = rocksdb_readoptions_create();
    writing = rocksdb_writeoptions_create();
    rocksdb_writeoptions_disable_WAL(writing, 1);
    batch = rocksdb_writebatch_wi_create(0, 1);
    const bool is_known = open_database() == 0 && get_record(" position", mark, sizeof *mark) == 0;
    return is_known ? 0 : load(user, &(struct rguard_load){.dir = NULL});
}

/* clang-format off */
const struct rguard_engine store_engine = {
    .size = sizeof store_engine, .apply = apply, .commit = commit, .digest = digest,
    .durable = durable, .put_seat = put_seat, .get_seat = get_seat, .load = load,
    .view_prepare = view_prepare, .view_open = view_open, .view_files = view_files,
    .view_close = view_close, .immutable_files = "*.sst *.blob"};
