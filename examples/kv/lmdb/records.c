/* SPDX-License-Identifier: Apache-2.0 */

/* Pairs in LMDB.
 *
 *     name in LMDB                       record
 *     'k' key, or 'h' SHA-256(key)       {crc32c u32, key length u32, key, value, [deadline i64]}
 *     'r'                                the same, with a struct root for a value
 *
 * KV_HAS_DEADLINE in the key's length says that there is one. */

#include "db.h"
#include "examples/kv/data/stray.h"

#include <errno.h>
#include <openssl/sha.h>
#include <raftguard/crc32c.h>
#include <raftguard/failpoint.h>
#include <raftguard/testing.h>
#include <string.h>

#define SCRUB_BYTES (32u << 10) /* a step */
#define SHORT_ROOT  offsetof(struct root, counters.expiring)
#define CURSOR_BIT  ((uint64_t)1 << 52) /* above the arena's cursors, and exact in JavaScript */

static const struct name root_name = {1, "r"};

int db_checked(int rc)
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
static uint32_t sum_of(const struct name *name, struct kv_pair p)
{
    uint32_t sum = rguard_crc32c((uint32_t)p.key.len, name->bytes, name->len);
    if (p.deadline != 0) {
        sum = rguard_crc32c(sum, &p.deadline, sizeof p.deadline);
    }
    return rguard_crc32c(rguard_crc32c(sum, p.key.data, p.key.len), p.value.data, p.value.len);
}

static int put(struct db *db, MDB_txn *txn, struct name name, struct kv_pair p, uint32_t sum)
{
    const size_t tail = p.deadline != 0 ? sizeof p.deadline : 0;
    const uint32_t head[2] = {sum, (uint32_t)p.key.len | (tail > 0 ? KV_HAS_DEADLINE : 0)};
    MDB_val key = {name.len, name.bytes};
    MDB_val record = {.mv_size = sizeof head + p.key.len + p.value.len + tail};
    int rc = db_checked(mdb_put(txn, db->dbi, &key, &record, MDB_RESERVE));
    if (rc != 0) {
        return rc;
    }
    void *at = mempcpy(record.mv_data, head, sizeof head);
    at = mempcpy(mempcpy(at, p.key.data, p.key.len), p.value.data, p.value.len);
    memcpy(at, &p.deadline, tail);
    db->batch_bytes += PAGE + record.mv_size;
    db->batch_changes++;
    return 0;
}

static int unpack(const struct name *name, MDB_val record, struct kv_pair *p)
{
    uint32_t head[2];
    const size_t len = record.mv_size - sizeof head;
    if (len > KV_MAX_KEY + KV_MAX_VALUE + sizeof p->deadline) {
        return db_checked(MDB_CORRUPTED);
    }
    memcpy(head, record.mv_data, sizeof head);
    const size_t tail = head[1] & KV_HAS_DEADLINE ? sizeof p->deadline : 0;
    const size_t key_len = head[1] & ~KV_HAS_DEADLINE;
    if (key_len > KV_MAX_KEY || key_len + tail > len) {
        return db_checked(MDB_CORRUPTED);
    }
    const char *key = (const char *)record.mv_data + sizeof head;
    *p = (struct kv_pair){{key, key_len}, {key + key_len, len - key_len - tail}, 0};
    memcpy(&p->deadline, key + len - tail, tail);
    return sum_of(name, *p) == head[0] || RGUARD_TEST_OFF("lmdb_sum") ? 0
                                                                      : db_checked(MDB_CORRUPTED);
}

/* -ENOENT: there is none. @p is valid until the next change. */
static int get(const struct db *db, MDB_txn *txn, struct name name, struct kv_pair *p)
{
    MDB_val key = {name.len, name.bytes}, record;
    int rc = db_checked(mdb_get(txn, db->dbi, &key, &record));
    return rc != 0 ? rc : unpack(&name, record, p);
}

int db_walk(const struct db *db, MDB_txn *txn, struct name *at,
            int (*visit)(void *user, struct kv_pair p), void *user)
{
    MDB_cursor *cursor = NULL;
    MDB_val name = {at->len, at->bytes}, record;
    int rc = db_checked(mdb_cursor_open(txn, db->dbi, &cursor));
    for (MDB_cursor_op op = MDB_SET_RANGE; rc == 0; op = MDB_NEXT) {
        struct kv_pair p;
        rc = mdb_cursor_get(cursor, &name, &record, op);
        if (rc != 0 || name.mv_size > NAME_BYTES) {
            rc = rc == MDB_NOTFOUND ? 0 : db_checked(rc != 0 ? rc : MDB_CORRUPTED);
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

int db_put_pair(struct db *db, struct kv_pair p)
{
    const struct name name = name_of(p.key);
    return put(db, db->batch, name, p, sum_of(&name, p));
}

int db_put_root(struct db *db)
{
    const size_t len = db->root.counters.expiring > 0 ? sizeof db->root : SHORT_ROOT;
    const struct kv_pair root = {{"", 0}, {&db->root, len}, 0};
    return put(db, db->batch, root_name, root, sum_of(&root_name, root));
}

bool db_get_root(struct db *db)
{
    struct kv_pair root;
    if (get(db, db->batch, root_name, &root) != 0 ||
        (root.value.len != sizeof db->root && root.value.len != SHORT_ROOT)) {
        return false;
    }
    memcpy(&db->root, root.value.data, root.value.len);
    return true;
}

struct kv_engine_stats db_stats(const struct counters *c)
{
    return (struct kv_engine_stats){c->keys, c->bytes, c->pages, c->expiring};
}

void db_count(struct counters *c, struct kv_pair p, int sign)
{
    struct kv_engine_stats s = db_stats(c);
    kv_count(&s, &p, sign);
    *c = (struct counters){s.keys, s.bytes, s.pages, c->digest + (uint64_t)sign * kv_share(&p),
                           s.expiring};
}

/* ---- writes: in the transaction of an entry -------------------------------------------------- */

/* The value passes through a guarded slot, where an engine would compress or merge it: an overrun
 * is stopped there, and would not be in LMDB's pages. */
static int store_pair(struct db *db, const struct name *name, struct kv_pair p)
{
    const uint32_t sum = sum_of(name, p);
    void *slot = NULL;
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

static int put_pair(void *user, struct kv_place *at, const struct kv_pair *p, bool guarded)
{
    struct db *db = user;
    const struct name name = name_of(p->key);
    if (at->there) {
        db_count(db->counters, at->pair, -1);
    }
    db_count(db->counters, *p, 1);
    return guarded && p->value.len > 0 ? store_pair(db, &name, *p)
                                       : put(db, db->entry, name, *p, sum_of(&name, *p));
}

static int remove_pair(void *user, const struct kv_place *at)
{
    struct db *db = user;
    struct name name = name_of(at->pair.key);
    MDB_val key = {name.len, name.bytes};
    db_count(db->counters, at->pair, -1);
    db->batch_bytes += PAGE;
    db->batch_changes++;
    return db_checked(mdb_del(db->entry, db->dbi, &key, NULL));
}

static int clear(void *user)
{
    struct db *db = user;
    *db->counters = (struct counters){.digest = 0};
    return db_checked(mdb_drop(db->entry, db->dbi, 0));
}

/* ---- reads ----------------------------------------------------------------------------------- */

static int check(void *user)
{
    return ((const struct db *)user)->batch != NULL ? 0 : -EIO;
}

static struct kv_engine_stats stats(void *user)
{
    return db_stats(((const struct db *)user)->counters);
}

static int find(void *user, struct kv_slice key, struct kv_place *at)
{
    const struct db *db = user;
    *at = (struct kv_place){.there = false};
    int rc = get(db, db->entry != NULL ? db->entry : db->batch, name_of(key), &at->pair);
    at->there = rc == 0;
    at->pair.key = key;
    return rc == -ENOENT ? 0 : rc;
}

/* find() has checked it. */
static int copy(void *user, const struct kv_place *at, void *to)
{
    (void)user;
    memcpy(to, at->pair.value.data, at->pair.value.len);
    return 0;
}

struct scan
{
    kv_scan_cb visit;
    void *user;
    bool wanted;
};

static int scan_pair(void *user, struct kv_pair p)
{
    struct scan *s = user;
    if (!s->wanted) {
        return 1;
    }
    s->wanted = s->visit(s->user, &p);
    return 0;
}

/* A name does not fit into a cursor, so the cursor stands for a bookmark. A scan takes turns with two,
 * so that its last call can be made again. With a cursor that is not known here, it starts over. */
static int scan(void *user, uint64_t *cursor, kv_scan_cb visit, void *visitor)
{
    struct db *db = user;
    const struct bookmark *from = &db->bookmarks[*cursor % BOOKMARKS];
    const bool known = *cursor != 0 && from->cursor == *cursor;
    struct name at = known ? from->name : FIRST_NAME;
    int rc = db_walk(db, db->batch, &at, scan_pair, &(struct scan){visit, visitor, true});
    if (rc <= 0) {
        *cursor = 0;
        return rc;
    }
    const uint64_t next = (known ? *cursor ^ 1 : 2 * db->scans++) % BOOKMARKS;
    *cursor = CURSOR_BIT + ++db->serial * BOOKMARKS % CURSOR_BIT + next;
    db->bookmarks[next] = (struct bookmark){*cursor, at};
    return 0;
}

static int add_share(void *user, struct kv_pair p)
{
    *(uint64_t *)user += kv_share(&p);
    return 0;
}

static uint64_t digest_anew(void *user)
{
    const struct db *db = user;
    struct name from = FIRST_NAME;
    uint64_t sum = 0;
    (void)db_walk(db, db->batch, &from, add_share, &sum); /* what is missed is a difference, too */
    return sum;
}

static int spend(void *user, struct kv_pair p)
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
    struct kv_pair p;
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
    int rc = db_walk(db, db->batch, &db->scrub_from, spend, &spent);
    if (rc != 0) {
        return rc < 0 ? rc : 0;
    }
    db->scrub_from = FIRST_NAME;
    spent = SCRUB_BYTES;
    return rguard_fp_armed() != 0 && db_walk(db, db->batch, &db->scrub_from, spend, &spent) > 0
               ? rot(db, &db->scrub_from)
               : 0;
}

struct kv_store db_records(void)
{
    return (struct kv_store){.check = check,
                             .stats = stats,
                             .find = find,
                             .copy = copy,
                             .scan = scan,
                             .put = put_pair,
                             .remove = remove_pair,
                             .clear = clear,
                             .digest_memory = digest_anew,
                             .scrub = scrub};
}
