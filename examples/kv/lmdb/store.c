/* SPDX-License-Identifier: Apache-2.0 */

/* The engine on LMDB; docs/disk-engines.md walks through it.
 *
 *     batch    begin ........................................... root and mark, commit (no sync)
 *     entry      | begin, put, commit | begin, put, FAULT, abort | begin, put, commit |
 *
 *     name in LMDB                       record
 *     'k' key, or 'h' SHA-256(key)       {crc32c u32, key length u32, key, value}
 *     'r'                                the same, with a struct root for a value
 *
 * Invariants:
 *  - Pairs, counters and the mark reach the file in one transaction.
 *  - What an entry changes lies in its transaction, or in an arena and is declared.
 *  - A file that a loss of power may have torn is never opened. */

#include "examples/kv/data/store.h"
#include "examples/kv/arena/snapshot.h"
#include "examples/kv/data/stray.h"
#include "examples/kv/support/log.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <lmdb.h>
#include <openssl/sha.h>
#include <raftguard/crc32c.h>
#include <raftguard/failpoint.h>
#include <raftguard/testing.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>
#include <uv.h>

#define MAP_BYTES   ((size_t)1 << 37) /* address space, not disk */
#define ARENA_BYTES ((size_t)1 << 28) /* likewise */
#define NAME_BYTES  511u              /* LMDB's longest key; it has no empty one */
#define PAGE        4096u
#define BATCH_BYTES (2u << 20) /* of pages, roughly */
#define BATCH_NS    50000000u
#define SCRUB_BYTES (32u << 10) /* a step */
#define WORD_BYTES  36u         /* of a boot id */

struct counters
{
    struct kv_engine_stats stats;
    uint64_t digest;
};

struct root
{
    struct rguard_mark mark;
    struct counters counters;
};

struct name
{
    size_t len;
    unsigned char bytes[NAME_BYTES];
};

struct pair
{
    struct kv_slice key, value;
};

enum { COUNTERS, VALUES, SETTINGS, N_ARENAS };

struct db
{
    char path[PATH_MAX];
    int state_fd;
    MDB_env *env;
    MDB_dbi dbi, seats;     /* apart, for FLUSHALL keeps the answers to clients */
    MDB_txn *batch, *entry; /* the second is nested in the first, which is always open */
    size_t batch_bytes, batch_changes;
    uint64_t batch_began_ns;
    struct root root; /* as of the last commit */

    rguard_arena *arenas[N_ARENAS];
    struct counters *counters;       /* in an arena, */
    struct kv_engine_limits *limits; /* and so are these */

    MDB_txn *view;
    struct counters viewed;
    struct name scrub_from;
};

static const struct name first_name = {1, "a"}, root_name = {1, "r"};

/* LMDB's result as one of ours. Damage ends the window that is running. */
static int checked(int rc)
{
    if (rc == MDB_CORRUPTED || rc == MDB_PAGE_NOTFOUND) {
        (void)rguard_window_raise(RGUARD_V_VALUE);
        return RGUARD_ECHECKSUM;
    }
    return rc >= 0 ? -rc : rc == MDB_NOTFOUND ? -ENOENT : rc == MDB_MAP_FULL ? -ENOSPC : -EIO;
}

/* ---- records --------------------------------------------------------------------------------- */

static struct name name_of(struct kv_slice key)
{
    struct name name = {1 + key.len, "k"};
    if (name.len <= NAME_BYTES) {
        memcpy(name.bytes + 1, key.data, key.len);
        return name;
    }
    name = (struct name){1 + SHA256_DIGEST_LENGTH, "h"};
    RGUARD_ASSERT(SHA256(key.data, key.len, name.bytes + 1) != NULL);
    return name;
}

/* LMDB has no checksums of its own. */
static uint32_t sum_of(const struct name *name, struct pair p)
{
    uint32_t sum = rguard_crc32c((uint32_t)p.key.len, name->bytes, name->len);
    return rguard_crc32c(rguard_crc32c(sum, p.key.data, p.key.len), p.value.data, p.value.len);
}

static int put(struct db *db, MDB_txn *txn, struct name name, struct pair p, uint32_t sum)
{
    const uint32_t head[2] = {sum, (uint32_t)p.key.len};
    MDB_val key = {name.len, name.bytes};
    MDB_val record = {.mv_size = sizeof head + p.key.len + p.value.len};
    int rc = checked(mdb_put(txn, db->dbi, &key, &record, MDB_RESERVE));
    if (rc != 0) {
        return rc;
    }
    void *at = mempcpy(record.mv_data, head, sizeof head);
    memcpy(mempcpy(at, p.key.data, p.key.len), p.value.data, p.value.len);
    db->batch_bytes += PAGE + record.mv_size;
    db->batch_changes++;
    return 0;
}

static int unpack(const struct name *name, MDB_val record, struct pair *p)
{
    uint32_t head[2];
    const size_t len = record.mv_size - sizeof head;
    if (len > KV_MAX_KEY + KV_MAX_VALUE) {
        return checked(MDB_CORRUPTED);
    }
    memcpy(head, record.mv_data, sizeof head);
    if (head[1] > len) {
        return checked(MDB_CORRUPTED);
    }
    const char *key = (const char *)record.mv_data + sizeof head;
    *p = (struct pair){{key, head[1]}, {key + head[1], len - head[1]}};
    return sum_of(name, *p) == head[0] || RGUARD_TEST_OFF("lmdb_sum") ? 0 : checked(MDB_CORRUPTED);
}

/* -ENOENT: there is none. @p is valid until the next change. */
static int get(const struct db *db, MDB_txn *txn, struct name name, struct pair *p)
{
    MDB_val key = {name.len, name.bytes}, record;
    int rc = checked(mdb_get(txn, db->dbi, &key, &record));
    return rc != 0 ? rc : unpack(&name, record, p);
}

/* Visits the pairs from *@at on. What is not 0 ends the walk, with *@at at that pair. */
static int walk(const struct db *db, MDB_txn *txn, struct name *at,
                int (*visit)(void *user, struct pair p), void *user)
{
    MDB_cursor *cursor = NULL;
    MDB_val name = {at->len, at->bytes}, record;
    int rc = checked(mdb_cursor_open(txn, db->dbi, &cursor));
    for (MDB_cursor_op op = MDB_SET_RANGE; rc == 0; op = MDB_NEXT) {
        struct pair p;
        rc = mdb_cursor_get(cursor, &name, &record, op);
        if (rc != 0 || name.mv_size > NAME_BYTES) {
            rc = rc == MDB_NOTFOUND ? 0 : checked(rc != 0 ? rc : MDB_CORRUPTED);
            break;
        }
        at->len = name.mv_size;
        memmove(at->bytes, name.mv_data, at->len);
        rc = unpack(at, record, &p);
        if (rc == 0 && at->bytes[0] != root_name.bytes[0]) {
            rc = visit(user, p);
        }
    }
    mdb_cursor_close(cursor);
    return rc;
}

/* @sign: 1 for a pair that comes, -1 for one that goes. */
static void count(struct counters *c, struct pair p, int sign)
{
    const uint64_t times = (uint64_t)sign;
    c->stats.keys += times;
    c->stats.bytes += times * (p.key.len + p.value.len);
    c->stats.pages += times * kv_pages(p.value.len);
    c->digest += times * kv_share(p.key, p.value);
}

/* ---- an entry: apply, then commit or rollback ------------------------------------------------ */

/* The value passes through a guarded slot, where an engine would compress or merge it: an overrun
 * is stopped there, and would not be in LMDB's pages. */
static int store_pair(struct db *db, const struct name *name, struct pair p)
{
    const uint32_t sum = sum_of(name, p);
    void *slot = NULL;
    if (p.value.len == 0) {
        return put(db, db->entry, *name, p, sum);
    }
    int rc = rguard_alloc(db->arenas[VALUES], p.value.len, &slot);
    if (rc != 0) {
        return rc;
    }
    p.value.data = memcpy(slot, p.value.data, p.value.len);
    const struct kv_stray victims = {.nodes = db->arenas[COUNTERS],
                                     .values = db->arenas[VALUES],
                                     .value = slot,
                                     .value_len = p.value.len,
                                     .sealed = (volatile char *)db->limits,
                                     .elsewhere = (volatile char *)db->limits};
    kv_stray_in_value(db->arenas[VALUES], slot, p.value.len);
    rc = put(db, db->entry, *name, p, sum);
    kv_stray(&victims);
    return rc != 0 ? rc : rguard_free(db->arenas[VALUES], slot);
}

static int apply_set(struct db *db, enum kv_op op, struct pair p, void **result)
{
    const struct name name = name_of(p.key);
    struct counters next = *db->counters;
    struct pair old;
    int rc = get(db, db->entry, name, &old);
    if (rc == 0) {
        count(&next, old, -1);
    } else if (rc != -ENOENT) {
        return rc;
    }
    p.value.len = kv_stray_length(p.value.len);
    count(&next, p, 1);
    const enum kv_result_code code = kv_fits(db->limits, op, rc != 0, &next.stats);
    *result = (void *)(uintptr_t)code;
    if (code != KV_OK) {
        return 0;
    }
    *db->counters = next;
    return store_pair(db, &name, p);
}

static int apply_incr(struct db *db, struct kv_slice key, void **result)
{
    struct pair old;
    int rc = get(db, db->entry, name_of(key), &old);
    if (rc != 0 && rc != -ENOENT) {
        return rc;
    }
    const struct kv_increment next = kv_increment(rc == 0 ? &old.value : NULL);
    *result = next.result;
    if (next.len == 0) {
        return 0;
    }
    rc = apply_set(db, KV_OP_SET_WIDE, (struct pair){key, {next.text, next.len}}, result);
    *result = kv_result_code(*result) == KV_OK ? next.result : *result;
    return rc;
}

static int apply_del(struct db *db, const void *cmd, unsigned n, void **result)
{
    uintptr_t removed = 0;
    size_t cursor = KV_COMMAND_HEADER;
    for (unsigned i = 0; i < n; i++) {
        struct name name = name_of(kv_command_next(cmd, &cursor));
        MDB_val key = {name.len, name.bytes};
        struct pair old;
        int rc = get(db, db->entry, name, &old);
        if (rc == 0) {
            count(db->counters, old, -1);
            rc = checked(mdb_del(db->entry, db->dbi, &key, NULL));
            removed++;
        }
        if (rc != 0 && rc != -ENOENT) {
            return rc;
        }
    }
    db->batch_bytes += removed * PAGE;
    db->batch_changes += removed;
    *result = (void *)(removed << 8 | KV_COUNT);
    return 0;
}

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    struct db *db = user;
    enum kv_op op;
    unsigned n = 0;
    size_t cursor = KV_COMMAND_HEADER;
    (void)index;
    if (kv_command_check(cmd, len, &op, &n) != 0) {
        *result = (void *)(uintptr_t)KV_MALFORMED;
        return 0;
    }
    int rc = db->batch != NULL ? checked(mdb_txn_begin(db->env, db->batch, 0, &db->entry)) : -EIO;
    if (rc != 0 || (rc = rguard_touch(db->counters, sizeof *db->counters)) != 0) {
        return rc;
    }
    if (op == KV_OP_DEL) {
        return apply_del(db, cmd, n, result);
    }
    if (op == KV_OP_FLUSH) {
        *db->counters = (struct counters){.digest = 0};
        *result = (void *)(uintptr_t)KV_OK;
        return checked(mdb_drop(db->entry, db->dbi, 0));
    }
    const struct kv_slice key = kv_command_next(cmd, &cursor);
    if (op == KV_OP_INCR) {
        return apply_incr(db, key, result);
    }
    return apply_set(db, op, (struct pair){key, kv_command_next(cmd, &cursor)}, result);
}

static int begin_batch(struct db *db)
{
    db->batch_bytes = db->batch_changes = 0;
    db->batch_began_ns = uv_hrtime();
    int rc = mdb_txn_begin(db->env, NULL, 0, &db->batch);
    if (rc != 0 || (rc = mdb_dbi_open(db->batch, "pairs", MDB_CREATE, &db->dbi)) != 0) {
        return checked(rc);
    }
    return checked(mdb_dbi_open(db->batch, "seats", MDB_CREATE, &db->seats));
}

static void abort_batch(struct db *db)
{
    mdb_txn_abort(db->batch);
    db->batch = db->entry = NULL;
}

/* A commit that meets a full disk loses the batch. So the file is given its blocks first: for the
 * records, for a path through the tree to each, and for the list of free pages. Without them the
 * batch stays in memory; the log has its entries, and soon takes no more. */
static bool has_room(const struct db *db)
{
    MDB_envinfo info;
    MDB_stat tree;
    struct stat file;
    struct statvfs disk;
    int fd;
    if (mdb_env_info(db->env, &info) != 0 || mdb_stat(db->batch, db->dbi, &tree) != 0 ||
        mdb_env_get_fd(db->env, &fd) != 0 || fstat(fd, &file) != 0 || fstatvfs(fd, &disk) != 0 ||
        disk.f_blocks == 0 || RGUARD_TEST_OFF("lmdb_room")) {
        return true;
    }
    const size_t records = db->batch_bytes - db->batch_changes * PAGE;
    const size_t paths = MIN(db->batch_changes * (tree.ms_depth + 1), info.me_last_pgno);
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

/* Writes the batch and begins the next. After an error there is none, and all that follows fails. */
static int flush(struct db *db)
{
    const struct pair root = {{"", 0}, {&db->root, sizeof db->root}};
    int rc = put(db, db->batch, root_name, root, sum_of(&root_name, root));
    if (rc != 0) {
        abort_batch(db);
        return rc;
    }
    rc = checked(mdb_txn_commit(db->batch));
    db->batch = NULL;
    return rc != 0 ? rc : begin_batch(db);
}

static int commit(void *user, const struct rguard_mark *mark)
{
    struct db *db = user;
    const bool loaded = db->root.mark.index == 0;
    int rc = db->entry != NULL ? checked(mdb_txn_commit(db->entry)) : 0;
    db->entry = NULL;
    if (rc != 0 || db->batch == NULL) {
        return rc != 0 ? rc : -EIO;
    }
    db->root = (struct root){*mark, *db->counters};
    const bool due = db->batch_bytes >= BATCH_BYTES || uv_hrtime() - db->batch_began_ns >= BATCH_NS;
    return (loaded || due) && has_room(db) ? flush(db) : 0;
}

static void rollback(void *user)
{
    struct db *db = user;
    mdb_txn_abort(db->entry);
    db->entry = NULL;
}

static int durable(void *user, struct rguard_mark *mark)
{
    *mark = ((const struct db *)user)->root.mark;
    return 0;
}

static int put_seat(void *user, uint32_t seat, const void *record)
{
    struct db *db = user;
    MDB_val key = {sizeof seat, &seat}, value = {RGUARD_SEAT_BYTES, (void *)(uintptr_t)record};
    MDB_txn *txn = db->entry != NULL ? db->entry : db->batch; /* a malformed command has none */
    return checked(mdb_put(txn, db->seats, &key, &value, 0));
}

static int get_seat(void *user, uint32_t seat, void *record)
{
    const struct db *db = user;
    MDB_val key = {sizeof seat, &seat}, value;
    if (mdb_get(db->batch, db->seats, &key, &value) != 0 || value.mv_size != RGUARD_SEAT_BYTES) {
        return -ENOENT;
    }
    memcpy(record, value.mv_data, value.mv_size);
    return 0;
}

static uint64_t digest(void *user)
{
    return ((const struct db *)user)->counters->digest;
}

/* ---- reads ----------------------------------------------------------------------------------- */

static int read_value(void *user, struct kv_slice key, void *room, size_t *len)
{
    const struct db *db = user;
    struct pair p;
    RGUARD_FP_POINT("kv/read", "a read, before it looks into the table");
    int rc = get(db, db->batch, name_of(key), &p);
    if (rc != 0) {
        return rc == -ENOENT ? 0 : rc;
    }
    if (room != NULL) {
        memcpy(room, p.value.data, p.value.len);
        *len = p.value.len;
    }
    return 1;
}

static int read_stats(void *user, struct kv_engine_stats *stats)
{
    *stats = ((const struct db *)user)->counters->stats;
    return 0;
}

static bool needs_wide(void *user, uint64_t pending)
{
    const struct db *db = user;
    return kv_needs_wide(db->limits, &db->counters->stats, pending);
}

static int add_share(void *user, struct pair p)
{
    *(uint64_t *)user += kv_share(p.key, p.value);
    return 0;
}

static uint64_t digest_anew(void *user)
{
    const struct db *db = user;
    struct name from = first_name;
    uint64_t sum = 0;
    (void)walk(db, db->batch, &from, add_share, &sum); /* what is missed is a difference, too */
    return sum;
}

static int spend(void *user, struct pair p)
{
    size_t *spent = user;
    const bool enough = *spent >= SCRUB_BYTES;
    *spent += 64 + p.key.len + p.value.len;
    return enough;
}

/* For failpoint kv/rest: the value at @name changes in the database, and its sum does not. */
static int rot(struct db *db, const struct name *name)
{
    unsigned char key[KV_MAX_KEY], value[PAGE];
    struct pair p;
    if (get(db, db->batch, *name, &p) != 0 || p.value.len == 0 || p.value.len > sizeof value) {
        return 0;
    }
    const uint32_t sum = sum_of(name, p);
    p.key.data = memcpy(key, p.key.data, p.key.len);
    p.value.data = memcpy(value, p.value.data, p.value.len);
    kv_stray_at_rest(value, p.value.len);
    return sum_of(name, p) != sum ? put(db, db->batch, *name, p, sum) : 0;
}

static int scrub(void *user)
{
    struct db *db = user;
    size_t spent = 0;
    int rc = walk(db, db->batch, &db->scrub_from, spend, &spent);
    if (rc != 0) {
        return rc < 0 ? rc : 0;
    }
    db->scrub_from = first_name;
    spent = SCRUB_BYTES;
    return rguard_fp_armed() != 0 && walk(db, db->batch, &db->scrub_from, spend, &spent) > 0
               ? rot(db, &db->scrub_from)
               : 0;
}

/* ---- a snapshot is taken; snapshot.c has the format ------------------------------------------ */

struct writing
{
    rguard_stream *out;
    struct counters counters;
};

static int view_open(void *user, uint64_t index, void **view)
{
    struct db *db = user;
    (void)index;
    (void)view;
    int rc = has_room(db) ? flush(db) : -ENOSPC;
    db->viewed = db->root.counters;
    return rc != 0 ? rc : checked(mdb_txn_begin(db->env, NULL, MDB_RDONLY, &db->view));
}

static int write_pair(void *user, struct pair p)
{
    struct writing *w = user;
    const uint32_t lengths[2] = {(uint32_t)p.key.len, (uint32_t)p.value.len};
    count(&w->counters, p, 1);
    (void)rguard_stream_write(w->out, lengths, sizeof lengths); /* an error stays */
    (void)rguard_stream_write(w->out, p.key.data, p.key.len);
    return rguard_stream_write(w->out, p.value.data, p.value.len);
}

static uint64_t unpadded(const struct counters *c)
{
    return KV_SNAPSHOT_HEADER + c->stats.bytes + c->stats.keys * KV_PAIR_BYTES;
}

/* On a worker. */
static int view_write(void *user, void *view, rguard_stream *out)
{
    const struct db *db = user;
    const struct counters *c = &db->viewed;
    const uint64_t zeros = 0, padding = -unpadded(c) % 8;
    const uint64_t header[4] = {KV_SNAPSHOT_MAGIC, c->stats.keys, unpadded(c) + padding, c->digest};
    struct writing w = {.out = out};
    struct name from = first_name;
    (void)view;
    (void)rguard_stream_write(out, header, sizeof header);
    int rc = walk(db, db->view, &from, write_pair, &w);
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

/* LMDB would meet the end of such a file by SIGBUS. One whose last pages were freed before they were
 * written looks the same, which costs only a load. */
static bool is_cut(const struct db *db)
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
        (rc = mdb_env_set_maxdbs(db->env, 2)) != 0 ||
        (rc = mdb_env_open(db->env, db->path, MDB_NOSUBDIR | MDB_NOSYNC | MDB_NOTLS, 0600)) != 0) {
        return checked(rc);
    }
    return is_cut(db) ? RGUARD_ECHECKSUM : begin_batch(db);
}

static int open_new_file(struct db *db)
{
    abort_batch(db);
    mdb_env_close(db->env);
    db->env = NULL;
    db->root = (struct root){.mark.index = 0};
    return unlink(db->path) == 0 || errno == ENOENT ? open_file(db) : -errno;
}

/* Uses nothing of what is in the arenas. */
static int lay_out(struct db *db)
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
    db->limits = limits;
    *db->limits = (struct kv_engine_limits){
        .keys = KV_NARROW_KEYS, .pages = KV_NARROW_PAGES, .bytes = KV_MAX_BYTES};
    db->counters = counters;
    *db->counters = db->root.counters;
    db->scrub_from = first_name;
    return rguard_seal(db->arenas[SETTINGS]);
}

static int load_pair(struct db *db, rguard_stream *in, char *room)
{
    uint32_t lengths[2];
    int rc = rguard_stream_read(in, lengths, sizeof lengths);
    if (rc != 0 || lengths[0] > KV_MAX_KEY || lengths[1] > KV_MAX_VALUE) {
        return rc != 0 ? rc : RGUARD_EPROTO;
    }
    rc = rguard_stream_read(in, room, lengths[0] + lengths[1]);
    if (rc != 0) {
        return rc;
    }
    const struct pair p = {{room, lengths[0]}, {room + lengths[0], lengths[1]}};
    const struct name name = name_of(p.key);
    count(&db->root.counters, p, 1);
    rc = put(db, db->batch, name, p, sum_of(&name, p));
    if (rc != 0 || db->batch_bytes < BATCH_BYTES) {
        return rc;
    }
    return has_room(db) ? flush(db) : -ENOSPC;
}

static int load_pairs(struct db *db, const struct rguard_load *what)
{
    uint64_t header[4];
    int rc = rguard_stream_read(what->stream, header, sizeof header);
    if (rc != 0 || header[0] != KV_SNAPSHOT_MAGIC || header[2] != what->bytes) {
        return rc != 0 ? rc : RGUARD_EPROTO;
    }
    char *room = malloc(KV_MAX_KEY + KV_MAX_VALUE);
    rc = room != NULL ? 0 : -ENOMEM;
    for (uint64_t i = 0; i < header[1] && rc == 0; i++) {
        rc = load_pair(db, what->stream, room);
    }
    free(room);
    if (rc != 0) {
        return rc;
    }
    if (db->root.counters.digest != header[3]) {
        return RGUARD_ECHECKSUM;
    }
    return has_room(db) ? flush(db) : -ENOSPC;
}

/* A write transaction belongs to its thread: the loop gives up its batch, and takes a new one. */
static int load_begin(void *user, const struct rguard_load *what)
{
    (void)what;
    abort_batch(user);
    return 0;
}

/* Perhaps on a worker. */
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

/* Without a batch, the commit that follows fails. */
static void load_end(void *user, int status)
{
    if (status == 0 && lay_out(user) == 0) {
        (void)begin_batch(user);
    }
}

/* ---- start and end --------------------------------------------------------------------------- */

/* Without syncs, LMDB's file survives the end of a process but not that of the kernel. So one word
 * in the file "state" says what it is worth:
 *
 *     closed                 it was synced, and not written since
 *     the id of this boot    the kernel has all writes, unless the disk has failed: it is checked
 *     anything else          nothing */
static const char closed[WORD_BYTES] = "closed", doubted[WORD_BYTES] = "doubted";

static int set_state(const struct db *db, const char word[WORD_BYTES])
{
    errno = EIO;
    return pwrite(db->state_fd, word, WORD_BYTES, 0) == WORD_BYTES && fsync(db->state_fd) == 0
               ? 0
               : -errno;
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

static bool open_old_file(struct db *db, const char *state, const char *boot)
{
    struct pair root;
    const bool synced = memcmp(state, closed, WORD_BYTES) == 0;
    const bool cached =
        memcmp(state, boot, WORD_BYTES) == 0 && memcmp(boot, doubted, WORD_BYTES) != 0;
    if (!(synced || cached || RGUARD_TEST_OFF("lmdb_boot")) || open_file(db) != 0 ||
        get(db, db->batch, root_name, &root) != 0 || root.value.len != sizeof db->root) {
        return false;
    }
    memcpy(&db->root, root.value.data, sizeof db->root);
    return synced || digest_anew(db) == db->root.counters.digest;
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
    int rc = set_state(db, doubted); /* a damaged file may crash LMDB, but only once */
    if (rc == 0 && !open_old_file(db, state, boot)) {
        if (state[0] != '\0') {
            kv_log(RGUARD_LOG_WARN, "%s may be torn or damaged: it is made anew", db->path);
        }
        rc = open_new_file(db);
    }
    return rc != 0 || (rc = set_state(db, boot)) != 0 ? rc : lay_out(db);
}

static void close_db(void *user)
{
    struct db *db = user;
    if (db->batch != NULL && (!has_room(db) || flush(db) == 0)) {
        (void)set_state(db, mdb_env_sync(db->env, 1) == 0 ? closed : doubted);
    }
    abort_batch(db);
    mdb_env_close(db->env);
    if (db->state_fd >= 0) {
        close(db->state_fd);
    }
    for (int i = 0; i < N_ARENAS; i++) {
        rguard_arena_destroy(db->arenas[i]);
    }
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
    return rc != 0 ? rc : lay_out(db);
}

int kv_store_lmdb(unsigned detect, struct kv_store *out)
{
    struct db *db = calloc(1, sizeof *db);
    if (db == NULL) {
        return -ENOMEM;
    }
    db->state_fd = -1;
    int rc = make_arenas(db, detect);
    if (rc != 0) {
        close_db(db);
        return rc;
    }
    const struct rguard_engine engine = {
        .size = sizeof engine,
        .user = db,
        .arenas = db->arenas,
        .n_arenas = detect & KV_DETECT_SEAL ? SETTINGS : N_ARENAS, /* a window unseals its own */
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
    *out = (struct kv_store){.name = "lmdb",
                             .engine = engine,
                             .attach = attach,
                             .close = close_db,
                             .read = read_value,
                             .stats = read_stats,
                             .digest_memory = digest_anew,
                             .needs_wide = needs_wide,
                             .scrub = scrub};
    return 0;
}
