/* SPDX-License-Identifier: Apache-2.0 */

/* The engine on LMDB: raftguard's callbacks for an engine that keeps its state on disk.
 * docs/guide/disk-engines.md walks through it.
 *
 *     batch    begin ........................................... root and mark, commit (no sync)
 *     entry      | begin, put, commit | begin, put, FAULT, abort | begin, put, commit |
 *
 * Invariants:
 *  - Pairs, counters and the applied position (mark) reach the file in one transaction.
 *  - What an entry changes lies in its transaction, or in an arena and is declared.
 *  - A file that a loss of power may have torn is never opened. */

#include "db.h"
#include "raftlog/tool/kv/data/address_space.h"
#include "raftlog/tool/kv/support/log.h"

#include <errno.h>
#include <fcntl.h>
#include <raftguard/failpoint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>
#include <uv.h>

#define MAP_BYTES   KV_SPACE((size_t)1 << 37) /* This is address space, not disk space. */
#define ARENA_BYTES ((size_t)1 << 30)         /* This is address space, not memory. */
/* A batch is written when it has changed about this many bytes of pages. */
#define BATCH_BYTES (2u << 20)
/* A batch is also written by the first entry after it has reached this age. */
#define BATCH_NS   50000000u
#define WORD_BYTES 36u /* The word in the file "state" is as long as a boot id. */

static void distrust_file(const struct db *db);

/* ---- an entry: apply, then commit or rollback ------------------------------------------------ */

/* Applies an entry in a nested transaction, which commit() or rollback() ends. */
static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    struct db *db = user;
    (void)index;
    int rc =
        db->batch != NULL ? db_checked(mdb_txn_begin(db->env, db->batch, 0, &db->entry)) : -EIO;
    if (rc != 0 || (rc = rguard_touch(db->counters, sizeof *db->counters)) != 0) {
        return rc;
    }
    db->scrubbed_in_entry = db->scrubbed;
    db->deferred.len = 0;
    return kv_apply(&db->store, cmd, len, result);
}

static int begin_batch(struct db *db)
{
    db->batch_bytes = db->batch_changes = 0;
    db->batch_began_ns = uv_hrtime();
    int rc = mdb_txn_begin(db->env, NULL, 0, &db->batch);
    if (rc != 0 || (rc = mdb_dbi_open(db->batch, "pairs", MDB_CREATE, &db->dbi)) != 0 ||
        (rc = mdb_dbi_open(db->batch, "sums", MDB_CREATE, &db->sums)) != 0) {
        return db_checked(rc);
    }
    return db_checked(mdb_dbi_open(db->batch, "seats", MDB_CREATE, &db->sessions));
}

static void abort_batch(struct db *db)
{
    mdb_txn_abort(db->batch);
    db->batch = db->entry = NULL;
}

/* Allocates the blocks that the batch will need, and returns false if the disk is too full. A
 * commit that meets a full disk would lose the batch. The estimate covers the records, a path
 * through both trees to each, and the list of free pages. Without the blocks the batch stays in
 * memory: the Raft log has its entries, and soon refuses new ones. */
static bool reserve_disk_space(const struct db *db)
{
    MDB_envinfo info;
    MDB_stat tree;
    struct stat file;
    struct statvfs disk;
    int fd;
    if (mdb_env_info(db->env, &info) != 0 || mdb_stat(db->batch, db->dbi, &tree) != 0 ||
        mdb_env_get_fd(db->env, &fd) != 0 || fstat(fd, &file) != 0 || fstatvfs(fd, &disk) != 0 ||
        disk.f_blocks == 0) {
        return true;
    }
    const size_t records = db->batch_bytes - db->batch_changes * PAGE;
    const size_t paths = MIN(db->batch_changes * 2 * (tree.ms_depth + 1), info.me_last_pgno);
    const size_t used = (info.me_last_pgno + 1) * tree.ms_psize;
    const size_t more = 3 * records + (paths + 16) * tree.ms_psize + used / 256;
    const size_t has = (size_t)file.st_blocks * 512;
    if (used + more <= has) {
        return true;
    }
    return used + more - has <= disk.f_bavail * disk.f_frsize &&
           (fallocate(fd, FALLOC_FL_KEEP_SIZE, (off_t)used, (off_t)more) == 0 ||
            (errno != ENOSPC && errno != EDQUOT));
}

/* Ends a commit that had the result @rc, and returns that. Damage or an I/O error marks the file as
 * untrusted. */
static int end_commit(struct db *db, int rc)
{
    db->committing = false;
    if (rc == -EIO || rc == RGUARD_ECHECKSUM) {
        distrust_file(db);
    }
    return rc;
}

/* Writes the batch and begins the next. After an error no batch is open, and all later calls
 * fail. */
static int flush(struct db *db)
{
    db->committing = true;
    int rc = db_put_root(db);
    if (rc != 0) {
        abort_batch(db);
        return end_commit(db, rc);
    }
    rc = end_commit(db, db_checked(mdb_txn_commit(db->batch)));
    db->batch = NULL;
    return rc != 0 ? rc : begin_batch(db);
}

/* Keeps the entry's changes, and writes the batch if it is due or if a snapshot was just loaded. */
static int commit(void *user, const struct rguard_mark *mark)
{
    struct db *db = user;
    const bool loaded = db->root.mark.index == 0;
    int rc = 0;
    if (db->entry != NULL) {
        db->scrubbed = db->scrubbed_in_entry;
        db->committing = true;
        rc = db_checked(mdb_txn_commit(db->entry));
        rc = end_commit(db, rc != 0 ? rc : db_flush_index(db, db->batch));
    }
    db->entry = NULL;
    if (rc != 0 || db->batch == NULL) {
        return rc != 0 ? rc : -EIO;
    }
    db->root = (struct root){*mark, *db->counters};
    const bool due = db->batch_bytes >= BATCH_BYTES || uv_hrtime() - db->batch_began_ns >= BATCH_NS;
    return (loaded || due) && reserve_disk_space(db) ? flush(db) : 0;
}

static void rollback(void *user)
{
    struct db *db = user;
    mdb_txn_abort(db->entry);
    db->entry = NULL;
}

/* Tells raftguard the applied position of the stored state, so that replay begins after it. */
static int durable(void *user, struct rguard_mark *mark)
{
    *mark = ((const struct db *)user)->root.mark;
    return 0;
}

/* Stores the record of a client session (seat) in the entry's transaction. */
static int put_seat(void *user, uint32_t seat, const void *record)
{
    struct db *db = user;
    MDB_val key = {sizeof seat, &seat}, value = {RGUARD_SEAT_BYTES, (void *)(uintptr_t)record};
    return db_checked(mdb_put(db->entry, db->sessions, &key, &value, 0));
}

static int get_seat(void *user, uint32_t seat, void *record)
{
    const struct db *db = user;
    MDB_val key = {sizeof seat, &seat}, value;
    if (mdb_get(db->batch, db->sessions, &key, &value) != 0 || value.mv_size != RGUARD_SEAT_BYTES) {
        return -ENOENT;
    }
    memcpy(record, value.mv_data, value.mv_size);
    return 0;
}

static uint64_t digest(void *user)
{
    return ((const struct db *)user)->counters->digest;
}

/* ---- a snapshot is taken; data/pairs.c has the format ---------------------------------------- */

struct writing
{
    rguard_stream *out;
    struct counters counters;
};

/* Writes the batch, and opens a read transaction from which the snapshot will be written. */
static int view_open(void *user, uint64_t index, void **view)
{
    struct db *db = user;
    (void)index;
    (void)view;
    int rc = reserve_disk_space(db) ? flush(db) : -ENOSPC;
    db->viewed = db->root.counters;
    return rc != 0 ? rc : db_checked(mdb_txn_begin(db->env, NULL, MDB_RDONLY, &db->view));
}

static int write_pair(void *user, struct kv_pair p)
{
    struct writing *w = user;
    struct kv_pair_head head;
    const size_t head_len = kv_pair_head(&p, &head);
    db_count(&w->counters, p, 1);
    /* The last write reports any error. */
    (void)rguard_stream_write(w->out, &head, head_len);
    (void)rguard_stream_write(w->out, p.key.data, p.key.len);
    return rguard_stream_write(w->out, p.value.data, p.value.len);
}

/* Writes the snapshot, on a worker thread. It fails unless the pairs add up to the counters. */
static int view_write(void *user, void *view, rguard_stream *out)
{
    const struct db *db = user;
    const struct counters *c = &db->viewed;
    const uint64_t zeros = 0, padding = -c->bytes % 8;
    const struct kv_engine_stats stats = db_stats(c);
    const struct kv_snapshot_head header = kv_snapshot_head(&stats, c->digest);
    struct writing w = {.out = out};
    struct name from = FIRST_NAME;
    (void)view;
    (void)rguard_stream_write(out, &header, sizeof header);
    int rc = db_walk(db, db->view, &from, write_pair, &w);
    if (rc != 0) {
        return rc;
    }
    return memcmp(&w.counters, c, sizeof *c) == 0 ? rguard_stream_write(out, &zeros, padding)
                                                  : RGUARD_ECHECKSUM;
}

static void view_close(void *user, void *view)
{
    (void)view;
    mdb_txn_abort(((struct db *)user)->view);
}

/* ---- a snapshot is loaded: into a new file, for the old one may be damaged ------------------- */

/* Returns whether the file ends before its last page, which LMDB would meet as SIGBUS. A file whose
 * last pages were freed before they were written looks the same, which only costs a reload. */
static bool is_truncated(const struct db *db)
{
    MDB_envinfo info;
    MDB_stat tree;
    struct stat file;
    return mdb_env_info(db->env, &info) != 0 || mdb_env_stat(db->env, &tree) != 0 ||
           stat(db->path, &file) != 0 || (size_t)file.st_size / tree.ms_psize <= info.me_last_pgno;
}

static int open_file(struct db *db)
{
    int rc = mdb_env_create(&db->env);
    if (rc != 0 || (rc = mdb_env_set_mapsize(db->env, MAP_BYTES)) != 0 ||
        (rc = mdb_env_set_maxdbs(db->env, 3)) != 0 ||
        (rc = mdb_env_open(db->env, db->path, MDB_NOSUBDIR | MDB_NOSYNC | MDB_NOTLS, 0600)) != 0) {
        return db_checked(rc);
    }
    return is_truncated(db) ? RGUARD_ECHECKSUM : begin_batch(db);
}

static int open_new_file(struct db *db)
{
    abort_batch(db);
    mdb_env_close(db->env);
    db->env = NULL;
    db->root = (struct root){.mark.index = 0};
    return unlink(db->path) == 0 || errno == ENOENT ? open_file(db) : -errno;
}

/* Empties the arenas and rebuilds the limits and counters in them. It reads nothing from them, as
 * they may be damaged. */
static int reset_arenas(struct db *db)
{
    void *counters = NULL, *limits = NULL;
    int rc = 0;
    for (int i = 0; i < N_ARENAS && rc == 0; i++) {
        rc = rguard_arena_reset(db->arenas[i]);
    }
    if (rc != 0 || (rc = rguard_unseal(db->arenas[SETTINGS])) != 0 ||
        (rc = rguard_alloc(db->arenas[SETTINGS], sizeof *db->limits, &limits)) != 0 ||
        (rc = rguard_alloc(db->arenas[COUNTERS], sizeof *db->counters, &counters)) != 0) {
        return rc;
    }
    db->store.limits = db->limits = limits;
    *db->limits = (struct kv_engine_limits){
        .keys = KV_NARROW_KEYS, .pages = KV_NARROW_PAGES, .bytes = KV_MAX_BYTES};
    db->counters = counters;
    *db->counters = db->root.counters;
    db_restart_scrub(db);
    return rguard_seal(db->arenas[SETTINGS]);
}

static int load_pair(struct db *db, const struct kv_pair *p)
{
    db_count(&db->root.counters, *p, 1);
    int rc = db_put_pair(db, *p);
    if (rc != 0 || db->batch_bytes < BATCH_BYTES) {
        return rc;
    }
    return reserve_disk_space(db) ? flush(db) : -ENOSPC;
}

static int load_batch(void *user, const struct kv_pair *p, size_t n)
{
    int rc = 0;
    for (size_t i = 0; i < n && rc == 0; i++) {
        rc = load_pair(user, &p[i]);
    }
    return rc;
}

static int load_pairs(struct db *db, const struct rguard_load *what)
{
    const struct kv_source from = {.stream = what->stream, .left = what->bytes};
    int rc = kv_snapshot_parse(from, &(struct kv_sink){.user = db, .pairs = load_batch});
    if (rc != 0) {
        return rc;
    }
    return reserve_disk_space(db) ? flush(db) : -ENOSPC;
}

/* An LMDB write transaction belongs to its thread. So the loop aborts its batch before the load,
 * and load_end() begins a new one. */
static int load_begin(void *user, const struct rguard_load *what)
{
    (void)what;
    abort_batch(user);
    return 0;
}

/* Replaces the database by the snapshot. This may run on a worker thread. */
static int load(void *user, const struct rguard_load *what)
{
    struct db *db = user;
    RGUARD_FP_POINT("kv/restore", "before a snapshot replaces everything");
    int rc = open_new_file(db);
    if (rc == 0 && what->bytes > 0) {
        rc = load_pairs(db, what);
    }
    abort_batch(db);
    return rc;
}

/* If this fails, no batch is open, so the commit() that follows reports the error. */
static void load_end(void *user, int status)
{
    if (status == 0 && reset_arenas(user) == 0) {
        (void)begin_batch(user);
    }
}

/* ---- start and end --------------------------------------------------------------------------- */

/* Without syncs, LMDB's file survives the end of a process but not that of the kernel. So one word
 * in the file "state" says whether the database can be trusted:
 *
 *     closed                 yes: it was synced, and not written since
 *     the id of this boot    after a check: the kernel has all writes, unless the disk has failed
 *     anything else          no */
static const char closed[WORD_BYTES] = "closed", doubted[WORD_BYTES] = "doubted";

static int set_state(const struct db *db, const char word[WORD_BYTES])
{
    errno = EIO;
    return pwrite(db->state_fd, word, WORD_BYTES, 0) == WORD_BYTES && fsync(db->state_fd) == 0
               ? 0
               : -errno;
}

/* Makes the next start discard the file. Some damage to a page's header troubles only a write, so
 * the check at the start would pass and the replay would fail in the same place for ever. A signal
 * handler may call this. */
static void distrust_file(const struct db *db)
{
    (void)!pwrite(db->state_fd, doubted, WORD_BYTES, 0);
}

/* A fatal fault during an entry or a commit may come from a damaged file. */
static void on_violation(void *user, const struct rguard_violation *v)
{
    const struct db *db = user;
    if (v->class_ == RGUARD_CLASS_FATAL && (db->entry != NULL || db->committing)) {
        distrust_file(db);
    }
}

static void this_boot(char word[WORD_BYTES])
{
    int fd = open("/proc/sys/kernel/random/boot_id", O_RDONLY | O_CLOEXEC);
    if (fd < 0 || read(fd, word, WORD_BYTES) != WORD_BYTES) {
        memcpy(word, doubted, WORD_BYTES);
    }
    if (fd >= 0) {
        close(fd);
    }
}

/* Opens the existing file if the word @state allows it, and returns whether the file can be
 * used. */
static bool open_old_file(struct db *db, const char *state, const char *boot)
{
    const bool synced = memcmp(state, closed, WORD_BYTES) == 0;
    const bool cached =
        memcmp(state, boot, WORD_BYTES) == 0 && memcmp(boot, doubted, WORD_BYTES) != 0;
    bool indexed = false;
    if (!(synced || cached) || open_file(db) != 0 || !db_get_root(db, &indexed)) {
        return false;
    }
    if (indexed) {
        return synced || db_verify(db) == 0;
    }
    kv_log(RGUARD_LOG_INFO, "%s has no current checksum index: it is read once to build one",
           db->path);
    return db_reindex(db) == 0 && (!reserve_disk_space(db) || flush(db) == 0);
}

static int attach(void *user, const char *dir)
{
    struct db *db = user;
    char state[WORD_BYTES] = "", boot[WORD_BYTES];
    if (strlen(dir) + sizeof "/lmdb/data-lock" > sizeof db->path) {
        return -ENAMETOOLONG;
    }
    char *file = db->path + sprintf(db->path, "%s/lmdb/", dir);
    if (mkdir(db->path, 0700) != 0 && errno != EEXIST) {
        return -errno;
    }
    strcpy(file, "state");
    db->state_fd = open(db->path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    if (db->state_fd < 0 || read(db->state_fd, state, sizeof state) < 0) {
        return -errno;
    }
    strcpy(file, "data");
    this_boot(boot);
    int rc = rguard_guard_hook_add(on_violation, db);
    if (rc != 0) {
        return rc;
    }
    /* If a damaged file crashes LMDB now, the next start discards it. */
    rc = set_state(db, doubted);
    if (rc == 0 && !open_old_file(db, state, boot)) {
        if (state[0] != '\0') {
            kv_log(RGUARD_LOG_WARN, "%s may be torn or damaged: it is made anew", db->path);
        }
        rc = open_new_file(db);
    }
    return rc != 0 || (rc = set_state(db, boot)) != 0 ? rc : reset_arenas(db);
}

static void close_db(void *user)
{
    struct db *db = user;
    if (db->batch != NULL && (!reserve_disk_space(db) || flush(db) == 0)) {
        (void)set_state(db, mdb_env_sync(db->env, 1) == 0 ? closed : doubted);
    }
    abort_batch(db);
    mdb_env_close(db->env);
    if (db->state_fd >= 0) {
        rguard_guard_hook_remove(on_violation, db);
        close(db->state_fd);
    }
    for (int i = 0; i < N_ARENAS; i++) {
        rguard_arena_destroy(db->arenas[i]);
    }
    kv_workspace_free(db->store.workspace);
    free(db);
}

static int make_arenas(struct db *db, unsigned detect)
{
    const int seal = detect & KV_DETECT_AUDIT ? RGUARD_SEAL_AUDIT : RGUARD_SEAL_CANARY;
    struct rguard_arena_options options[N_ARENAS] = {
        [COUNTERS] = {.name = "kv.counters", .bytes = 1u << 20, .seal = seal},
        [VALUES] = {.name = "kv.values",
                    .bytes = ARENA_BYTES,
                    .slots = detect & KV_DETECT_QUARANTINE ? RGUARD_SLOTS_QUARANTINED
                                                           : RGUARD_SLOTS_GUARDED,
                    .seal = seal},
        [SETTINGS] = {.name = "kv.settings",
                      .bytes = PAGE,
                      .seal = detect & KV_DETECT_SEAL ? RGUARD_SEAL_MPROTECT : seal}};
    int rc = 0;
    for (int i = 0; i < N_ARENAS && rc == 0; i++) {
        options[i].size = sizeof options[i];
        rc = rguard_arena_create(&options[i], &db->arenas[i]);
    }
    return rc != 0 ? rc : reset_arenas(db);
}

int kv_store_lmdb(unsigned detect, struct kv_store **out)
{
    struct db *db = calloc(1, sizeof *db);
    if (db == NULL) {
        return -ENOMEM;
    }
    db->state_fd = -1;
    db->store = db_records();
    db->store.workspace = kv_workspace_new();
    int rc = db->store.workspace != NULL ? make_arenas(db, detect) : -ENOMEM;
    if (rc != 0 || (rc = uv_random(NULL, NULL, &db->serial, sizeof db->serial, 0, NULL)) != 0) {
        close_db(db);
        return rc;
    }
    const struct rguard_engine engine = {
        .size = sizeof engine,
        .user = db,
        .arenas = db->arenas,
        /* A window unseals the arenas listed here, so sealed settings are left out. */
        .n_arenas = detect & KV_DETECT_SEAL ? SETTINGS : N_ARENAS,
        .apply = apply,
        .commit = commit,
        .rollback = rollback,
        .durable = durable,
        .put_seat = put_seat,
        .get_seat = get_seat,
        .digest = digest,
        .view_open = view_open,
        .view_write = view_write,
        .view_close = view_close,
        .load_begin = load_begin,
        .load = load,
        .load_end = load_end};
    db->store.name = "lmdb";
    db->store.engine = engine;
    db->store.attach = attach;
    db->store.close = close_db;
    *out = &db->store;
    return 0;
}
