/* SPDX-License-Identifier: Apache-2.0 */
/* The engine on RocksDB. It is durable, and its snapshots are RocksDB's checkpoints. Its blocks are
 * the values that rocksdb_get() returns.
 *
 *     db/           the database
 *     checkpoint/   a checkpoint, from view_open() until view_files() has moved its files
 *     staged/       a database that is being put together or taken apart
 *
 * RocksDB's own log is off, because the Raft log does its job. So a crash takes the database back
 * to its last flush, or to the checkpoint that it was loaded from. Each entry is one batch, which
 * also has the applied position and the digest. The memtable is tiny, so that flushes and
 * compactions run all the time. */
#include "rocksdb.h"

#include <raftguard/crc32c.h>

#include <dirent.h>
#include <err.h>
#include <errno.h>
#include <fcntl.h>
#include <rocksdb/c.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define MEMTABLE_BYTES (256u << 10)

/* This record is stored under the empty key. */
struct root
{
    struct rguard_mark mark;
    uint64_t digest;
};

void (*rocks_compacting)(const char *value);

static rocksdb_t *db;
static rocksdb_options_t *options;
static rocksdb_compactionfilter_t *filter;
static rocksdb_readoptions_t *reading;
static rocksdb_writeoptions_t *writing;
static rocksdb_writebatch_t *batch;
static struct root committed;
/* This digest includes the open batch. */
static uint64_t pending_digest;

static void must(const char *error)
{
    if (error != NULL) {
        errx(1, "RocksDB: %s", error);
    }
}

static char *get(const char *key, size_t *len)
{
    char *error = NULL, *value = rocksdb_get(db, reading, key, strlen(key), len, &error);
    must(error);
    return value;
}

/* ---- entries --------------------------------------------------------------------------------- */

static uint64_t hash(const char *key, const char *value, size_t len)
{
    return value != NULL ? rguard_crc32c(rguard_crc32c(0, key, strlen(key)), value, len) : 0;
}

void engine_put(const char *key, const char *value)
{
    size_t len = strlen(value) + 1, old_len;
    char *old = get(key, &old_len);
    pending_digest += hash(key, value, len) - hash(key, old, old_len);
    rocksdb_free(old);
    rocksdb_writebatch_put(batch, key, strlen(key), value, len);
}

char *engine_block(const char *key)
{
    size_t len;
    return get(key, &len);
}

void engine_release(const char *key, char *block)
{
    (void)key;
    rocksdb_free(block);
}

void *engine_alloc(size_t len)
{
    return malloc(len);
}

void engine_free(void *pointer)
{
    rocksdb_free(pointer);
}

static int commit(void *user, const struct rguard_mark *mark)
{
    (void)user;
    char *error = NULL;
    committed = (struct root){*mark, pending_digest};
    rocksdb_writebatch_put(batch, "", 0, (const char *)&committed, sizeof committed);
    rocksdb_write(db, writing, batch, &error);
    must(error);
    rocksdb_writebatch_clear(batch);
    return 0;
}

static void rollback(void *user)
{
    (void)user;
    rocksdb_writebatch_clear(batch);
    pending_digest = committed.digest;
}

static int durable(void *user, struct rguard_mark *mark)
{
    (void)user;
    *mark = committed.mark;
    return 0;
}

static uint64_t digest(void *user)
{
    (void)user;
    return pending_digest;
}

void rocks_dump(FILE *out)
{
    char *error = NULL;
    rocksdb_iterator_t *at = rocksdb_create_iterator(db, reading);
    for (rocksdb_iter_seek_to_first(at); rocksdb_iter_valid(at); rocksdb_iter_next(at)) {
        size_t key_len, len;
        const char *key = rocksdb_iter_key(at, &key_len), *value = rocksdb_iter_value(at, &len);
        if (key_len != 0) {
            fprintf(out, "%.*s %.*s\n", (int)key_len, key, (int)len, value);
        }
    }
    rocksdb_iter_get_error(at, &error);
    must(error);
    rocksdb_iter_destroy(at);
}

/* ---- checkpoints ----------------------------------------------------------------------------- */

/* Moves the files of the directory @from into the directory @to. With NULL it deletes them. */
static int move_files(const char *from, const char *to)
{
    DIR *dir = opendir(from);
    if (dir == NULL) {
        return -errno;
    }
    int rv = 0;
    for (const struct dirent *file; rv == 0 && (file = readdir(dir)) != NULL;) {
        if (file->d_name[0] == '.') {
            continue;
        }
        char path[PATH_MAX];
        snprintf(path, sizeof path, "%s/%s", to != NULL ? to : "", file->d_name);
        rv = to != NULL ? renameat(dirfd(dir), file->d_name, AT_FDCWD, path)
                        : unlinkat(dirfd(dir), file->d_name, 0);
        rv = rv == 0 ? 0 : -errno;
    }
    closedir(dir);
    return rv;
}

static void remove_directory(const char *path)
{
    int rv = move_files(path, NULL);
    if (rv != -ENOENT && (rv != 0 || rmdir(path) != 0)) {
        err(1, "cannot remove %s", path);
    }
}

/* RocksDB cannot copy a pinned state, so the checkpoint is made here, between two entries. */
static int view_open(void *user, uint64_t index, void **view)
{
    (void)user, (void)index, (void)view;
    char *error = NULL;
    remove_directory("checkpoint");
    rocksdb_checkpoint_t *checkpoint = rocksdb_checkpoint_object_create(db, &error);
    must(error);
    rocksdb_checkpoint_create(checkpoint, "checkpoint", 0, &error);
    must(error);
    rocksdb_checkpoint_object_destroy(checkpoint);
    return 0;
}

static int view_files(void *user, void *view, const char *dir)
{
    (void)user, (void)view;
    return move_files("checkpoint", dir);
}

static void view_close(void *user, void *view)
{
    (void)user, (void)view;
    remove_directory("checkpoint");
}

static void open_database(void)
{
    char *error = NULL;
    db = rocksdb_open(options, "db", &error);
    must(error);
    size_t len;
    char *root = get("", &len);
    must(root == NULL || len == sizeof committed ? NULL : "the root record is damaged");
    committed = (struct root){0};
    if (root != NULL) {
        memcpy(&committed, root, sizeof committed);
    }
    rocksdb_free(root);
    rollback(NULL);
}

/* Wherever this is interrupted, db/ is a whole database or is missing. The checkpoint is opened as
 * it is, so it still has the applied position of the node that made it. */
static int load(void *user, const struct rguard_load *what)
{
    (void)user;
    if (what->dir == NULL && committed.mark.index == 0) {
        return 0;
    }
    rocksdb_close(db);
    remove_directory("staged");
    int rv = rename("db", "staged") == 0 ? move_files("staged", NULL) : -errno;
    rv = rv == 0 && what->dir != NULL ? move_files(what->dir, "staged") : rv;
    rv = rv == 0 && rename("staged", "db") != 0 ? -errno : rv;
    open_database();
    return rv;
}

/* ---- opening and closing --------------------------------------------------------------------- */

/* This compaction filter keeps every pair. */
static unsigned char keep(void *state, int level, const char *key, size_t key_len,
                          const char *value, size_t len, char **new_value, size_t *new_len,
                          unsigned char *changed)
{
    (void)state, (void)level, (void)key, (void)len, (void)new_value, (void)new_len, (void)changed;
    if (key_len != 0 && rocks_compacting != NULL) {
        rocks_compacting(value);
    }
    return 0;
}

static const char *filter_name(void *state)
{
    (void)state;
    return "keep";
}

static void filter_destroy(void *state)
{
    (void)state;
}

void engine_open(struct rguard_engine *engine)
{
    filter = rocksdb_compactionfilter_create(NULL, filter_destroy, keep, filter_name);
    options = rocksdb_options_create();
    rocksdb_options_set_create_if_missing(options, 1);
    rocksdb_options_set_write_buffer_size(options, MEMTABLE_BYTES);
    rocksdb_options_set_level0_file_num_compaction_trigger(options, 2);
    rocksdb_options_set_max_file_opening_threads(options, 1);
    rocksdb_options_set_compaction_filter(options, filter);
    reading = rocksdb_readoptions_create();
    writing = rocksdb_writeoptions_create();
    rocksdb_writeoptions_disable_WAL(writing, 1);
    batch = rocksdb_writebatch_create();
    open_database();
    engine->digest = digest;
    engine->commit = commit;
    engine->rollback = rollback;
    engine->durable = durable;
    engine->view_open = view_open;
    engine->view_files = view_files;
    engine->view_close = view_close;
    engine->load = load;
}

void engine_close(void)
{
    rocksdb_close(db);
    rocksdb_writebatch_destroy(batch);
    rocksdb_writeoptions_destroy(writing);
    rocksdb_readoptions_destroy(reading);
    rocksdb_options_destroy(options);
    rocksdb_compactionfilter_destroy(filter);
}
