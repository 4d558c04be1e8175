/* SPDX-License-Identifier: Apache-2.0 */

/* The records of the LMDB store: their format, their checksum index, and the scrub.
 *
 *     name in LMDB                       record
 *     'k' key, or 'h' SHA-256(key)       {crc32c u32, key length u32, key, value, [deadline i64]}
 *     'r'                                the same, with a struct root for a value
 *
 * KV_HAS_DEADLINE in the key's length says that the record has a deadline.
 *
 * A record's checksum says nothing about the way to it. A flipped bit in a name, a page header or a
 * branch page can hide a record, or lead to an older copy in a free page. So a second tree, the
 * checksum index, holds each name again with the checksum of its current record:
 *
 *     'K' key, 'H' SHA-256(key), 'R'     crc32c u32
 *
 * The trees share no page, and the capital letter keeps a page of one from passing for the other's.
 *
 * Invariants:
 *  - Both trees change in the same batch, and agree again once an entry is committed.
 *  - A lookup or a walk reports a record, or its absence, only if both trees agree. */

#include "db.h"
#include "guard/support/testing.h"
#include "raftlog/tool/kv/data/faults.h"

#include <errno.h>
#include <openssl/sha.h>
#include <raftguard/crc32c.h>
#include <raftguard/failpoint.h>
#include <string.h>
#include <sys/param.h>

#define SCRUB_BYTES (32u << 10) /* One step of the scrub checks about this many bytes. */
#define LOOKUP_COST 128u        /* The scrub counts so many bytes for finding a pair. */
#define NODE_BYTES  16u         /* An entry of the index needs about so many besides its name. */
#define SHORT_ROOT  offsetof(struct root, counters.expiring)
/* Every SCAN cursor has this bit. It sets them apart from the arena engine's, and is low enough for
 * JavaScript's numbers. */
#define CURSOR_BIT ((uint64_t)1 << 52)

static const struct name root_name = {1, "r"};

int db_checked(int rc)
{
    if (rc == MDB_CORRUPTED || rc == MDB_PAGE_NOTFOUND || rc == MDB_CURSOR_FULL ||
        rc == MDB_PAGE_FULL || rc == MDB_INCOMPATIBLE) {
        (void)rguard_window_raise(RGUARD_V_VALUE);
        return RGUARD_ECHECKSUM;
    }
    return rc >= 0 ? -rc : rc == MDB_NOTFOUND ? -ENOENT : rc == MDB_MAP_FULL ? -ENOSPC : -EIO;
}

/* ---- the checksum index ---------------------------------------------------------------------- */

/* Returns the index's key for @name. Its bytes are in @buffer. */
static MDB_val index_key(const struct name *name, unsigned char buffer[NAME_BYTES])
{
    memcpy(buffer, name->bytes, name->len);
    buffer[0] = name->bytes[0] ^ ('a' ^ 'A');
    return (MDB_val){name->len, buffer};
}

static int index_put(struct db *db, MDB_txn *txn, const struct name *name, uint32_t sum)
{
    unsigned char buffer[NAME_BYTES];
    MDB_val key = index_key(name, buffer), value = {sizeof sum, &sum};
    db->batch_bytes += NODE_BYTES + name->len;
    return db_checked(mdb_put(txn, db->sums, &key, &value, 0));
}

int db_flush_index(struct db *db, MDB_txn *txn)
{
    const int rc = db->deferred.len > 0 ? index_put(db, txn, &db->deferred, db->deferred_sum) : 0;
    db->deferred.len = 0;
    return rc;
}

/* Changes the index for an entry. A nested transaction copies every page that it changes, so the
 * last change waits until the entry is committed, and then goes straight into the batch. */
static int index_put_later(struct db *db, const struct name *name, uint32_t sum)
{
    const int rc = db_flush_index(db, db->entry);
    memcpy(db->deferred.bytes, name->bytes, name->len);
    db->deferred.len = name->len;
    db->deferred_sum = sum;
    return rc;
}

static bool is_sum_of(MDB_val sum, const MDB_val *record)
{
    return sum.mv_size == sizeof(uint32_t) &&
           memcmp(sum.mv_data, record->mv_data, sum.mv_size) == 0;
}

/* Returns whether the index says the same about @name. @record is NULL if none was found. */
static bool index_agrees(const struct db *db, MDB_txn *txn, const struct name *name,
                         const MDB_val *record)
{
    unsigned char buffer[NAME_BYTES];
    uint32_t deferred = db->deferred_sum;
    MDB_val key = index_key(name, buffer), sum = {sizeof deferred, &deferred};
    const bool is_deferred = txn == db->entry && name->len == db->deferred.len &&
                             memcmp(name->bytes, db->deferred.bytes, name->len) == 0;
    const int rc = is_deferred ? 0 : mdb_get(txn, db->sums, &key, &sum);
    return record == NULL ? rc == MDB_NOTFOUND : rc == 0 && is_sum_of(sum, record);
}

/* Moves @index as the cursor on the records has moved, by @op, and returns whether it arrives at
 * the same place: at @name and @record, or at the end if @record is NULL. */
static bool index_follows(MDB_cursor *index, MDB_cursor_op op, const struct name *from,
                          const struct name *name, const MDB_val *record)
{
    unsigned char buffer[2][NAME_BYTES];
    MDB_val key = op == MDB_SET_RANGE ? index_key(from, buffer[0]) : (MDB_val){0}, sum;
    const int rc = mdb_cursor_get(index, &key, &sum, op);
    if (rc != 0 || name == NULL || record == NULL) {
        return rc == MDB_NOTFOUND && record == NULL;
    }
    const MDB_val wanted = index_key(name, buffer[1]);
    return key.mv_size == wanted.mv_size && memcmp(key.mv_data, wanted.mv_data, key.mv_size) == 0 &&
           is_sum_of(sum, record);
}

/* Treats a disagreement between the two trees as damage. */
static int require_agreement(bool agrees)
{
    return agrees || RGUARD_TEST_OFF("lmdb_index") ? 0 : db_checked(MDB_CORRUPTED);
}

/* ---- records --------------------------------------------------------------------------------- */

/* Returns the LMDB key for a client's @key. A key that is too long for LMDB is hashed. */
static struct name name_of(struct kv_slice key)
{
    struct name name = {1 + key.len, "k"};
    if (name.len <= NAME_BYTES) {
        memcpy(name.bytes + 1, key.data, key.len);
        return name;
    }
    name = (struct name){1 + SHA256_DIGEST_LENGTH, "h"};
    const bool hashed = SHA256(key.data, key.len, name.bytes + 1) != NULL;
    RGUARD_ASSERT(hashed);
    return name;
}

/* Returns the checksum of a record, which covers its name too. LMDB has no checksums of its own. */
static uint32_t sum_of(const struct name *name, struct kv_pair p)
{
    uint32_t sum = rguard_crc32c((uint32_t)p.key.len, name->bytes, name->len);
    if (p.deadline != 0) {
        sum = rguard_crc32c(sum, &p.deadline, sizeof p.deadline);
    }
    return rguard_crc32c(rguard_crc32c(sum, p.key.data, p.key.len), p.value.data, p.value.len);
}

/* Writes a record with the checksum @sum, and its entry in the index. */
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
    return txn == db->entry ? index_put_later(db, &name, sum) : index_put(db, txn, &name, sum);
}

/* Checks @record against its checksum, and points @p into it. */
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

/* Looks up @name in both trees. Returns -ENOENT if it does not exist. @p is valid until the next
 * change. */
static int get(const struct db *db, MDB_txn *txn, struct name name, struct kv_pair *p)
{
    MDB_val key = {name.len, name.bytes}, record;
    int rc = db_checked(mdb_get(txn, db->dbi, &key, &record));
    if (rc == -ENOENT) {
        rc = require_agreement(index_agrees(db, txn, &name, NULL));
        return rc != 0 ? rc : -ENOENT;
    }
    if (rc != 0 || (rc = unpack(&name, record, p)) != 0) {
        return rc;
    }
    return require_agreement(index_agrees(db, txn, &name, &record));
}

/* Moves @cursor by @op, and @index with it unless that is NULL. Sets *@at and *@p to the record
 * that it finds, or returns -ENOENT at the end. */
static int step(MDB_cursor *cursor, MDB_cursor *index, MDB_cursor_op op, struct name *at,
                struct kv_pair *p)
{
    MDB_val key = {at->len, at->bytes}, record;
    struct name found;
    int rc = db_checked(mdb_cursor_get(cursor, &key, &record, op));
    if (rc == -ENOENT) {
        rc = require_agreement(index == NULL || index_follows(index, op, at, NULL, NULL));
        return rc != 0 ? rc : -ENOENT;
    }
    if (rc != 0 || key.mv_size == 0 || key.mv_size > NAME_BYTES) {
        return rc != 0 ? rc : db_checked(MDB_CORRUPTED);
    }
    found.len = key.mv_size;
    memcpy(found.bytes, key.mv_data, found.len);
    if ((rc = unpack(&found, record, p)) != 0 ||
        (rc = require_agreement(index == NULL || index_follows(index, op, at, &found, &record))) !=
            0) {
        return rc;
    }
    at->len = found.len;
    memcpy(at->bytes, found.bytes, found.len);
    return 0;
}

static int walk(const struct db *db, MDB_txn *txn, MDB_cursor *index, struct name *at,
                int (*visit)(void *user, struct kv_pair p), void *user)
{
    MDB_cursor *cursor = NULL;
    int rc = db_checked(mdb_cursor_open(txn, db->dbi, &cursor));
    for (MDB_cursor_op op = MDB_SET_RANGE; rc == 0; op = MDB_NEXT) {
        struct kv_pair p = {.deadline = 0};
        rc = step(cursor, index, op, at, &p);
        if (rc == -ENOENT) {
            rc = 0;
            break;
        }
        if (rc == 0 && at->bytes[0] != root_name.bytes[0]) {
            rc = visit(user, p);
        }
    }
    mdb_cursor_close(cursor);
    return rc;
}

int db_walk(const struct db *db, MDB_txn *txn, struct name *at,
            int (*visit)(void *user, struct kv_pair p), void *user)
{
    MDB_cursor *index = NULL;
    int rc = db_checked(mdb_cursor_open(txn, db->sums, &index));
    if (rc == 0) {
        rc = walk(db, txn, index, at, visit, user);
    }
    mdb_cursor_close(index);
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

/* A database that 0.2 has written has no index or a stale one. Each write changes the root, so an
 * index that agrees about the root is current. */
bool db_get_root(struct db *db, bool *indexed)
{
    struct name name = root_name;
    MDB_val key = {name.len, name.bytes}, record;
    struct kv_pair root;
    if (mdb_get(db->batch, db->dbi, &key, &record) != 0 || unpack(&name, record, &root) != 0 ||
        (root.value.len != sizeof db->root && root.value.len != SHORT_ROOT)) {
        return false;
    }
    memcpy(&db->root, root.value.data, root.value.len);
    *indexed = index_agrees(db, db->batch, &name, &record);
    return true;
}

struct kv_engine_stats db_stats(const struct counters *c)
{
    return (struct kv_engine_stats){c->keys, c->bytes, c->pages, c->expiring};
}

/* @share is what the digest changes by. */
static void add(struct counters *c, struct kv_pair p, int sign, uint64_t share)
{
    struct kv_engine_stats s = db_stats(c);
    kv_count(&s, &p, sign);
    *c = (struct counters){s.keys, s.bytes, s.pages, c->digest + share, s.expiring};
}

void db_count(struct counters *c, struct kv_pair p, int sign)
{
    add(c, p, sign, (uint64_t)sign * kv_pair_digest(&p));
}

/* ---- checks of a whole file ------------------------------------------------------------------ */

/* The state of a walk that adds up pairs. */
struct check
{
    struct db *db;
    struct name at;
    struct counters counters;
    size_t spent; /* The scrub counts the bytes of its step here. */
};

static int count_pair(void *user, struct kv_pair p)
{
    db_count(&((struct check *)user)->counters, p, 1);
    return 0;
}

static int index_pair(void *user, struct kv_pair p)
{
    struct check *c = user;
    db_count(&c->counters, p, 1);
    return index_put(c->db, c->db->batch, &c->at, sum_of(&c->at, p));
}

static int require_equal(const struct counters *a, const struct counters *b)
{
    return memcmp(a, b, sizeof *a) == 0 ? 0 : db_checked(MDB_CORRUPTED);
}

int db_verify(struct db *db)
{
    struct check c = {.at = FIRST_NAME};
    int rc = db_walk(db, db->batch, &c.at, count_pair, &c);
    return rc != 0 ? rc : require_equal(&c.counters, &db->root.counters);
}

int db_reindex(struct db *db)
{
    struct check c = {.db = db, .at = FIRST_NAME};
    int rc = db_checked(mdb_drop(db->batch, db->sums, 0));
    if (rc != 0 || (rc = walk(db, db->batch, NULL, &c.at, index_pair, &c)) != 0 ||
        (rc = require_equal(&c.counters, &db->root.counters)) != 0) {
        return rc;
    }
    return db_put_root(db);
}

/* ---- writes: in the transaction of an entry -------------------------------------------------- */

static bool is_before(const struct name *a, const struct name *b)
{
    const int order = memcmp(a->bytes, b->bytes, MIN(a->len, b->len));
    return order != 0 ? order < 0 : a->len < b->len;
}

/* Counts a pair that is added (@sign 1) or removed (-1). If the scrub has passed @name, the scrub's
 * totals change too. */
static void account(struct db *db, const struct name *name, struct kv_pair p, int sign)
{
    const uint64_t before = db->counters->digest;
    db_count(db->counters, p, sign);
    if (is_before(name, &db->scrub_from)) {
        add(&db->scrubbed_in_entry, p, sign, db->counters->digest - before);
    }
}

/* Stores @p by way of a guarded slot, where a real engine would compress or merge the value. An
 * overrun is stopped there, which it would not be in LMDB's pages. */
static int store_pair(struct db *db, const struct name *name, struct kv_pair p)
{
    const uint32_t sum = sum_of(name, p);
    void *slot = NULL;
    int rc = rguard_alloc(db->arenas[VALUES], p.value.len, &slot);
    if (rc != 0) {
        return rc;
    }
    p.value.data = memcpy(slot, p.value.data, p.value.len);
    const struct kv_fault_targets targets = {.nodes = db->arenas[COUNTERS],
                                             .values = db->arenas[VALUES],
                                             .value = slot,
                                             .value_len = p.value.len,
                                             .sealed = (volatile char *)db->limits,
                                             .elsewhere = (volatile char *)db->limits};
    kv_inject_in_value(db->arenas[VALUES], slot, p.value.len);
    rc = put(db, db->entry, *name, p, sum);
    kv_inject_fault(&targets);
    return rc != 0 ? rc : rguard_free(db->arenas[VALUES], slot);
}

static int put_pair(void *user, struct kv_lookup *at, const struct kv_pair *p, bool guarded)
{
    struct db *db = user;
    const struct name name = name_of(p->key);
    if (at->exists) {
        account(db, &name, at->pair, -1);
    }
    account(db, &name, *p, 1);
    return guarded && p->value.len > 0 ? store_pair(db, &name, *p)
                                       : put(db, db->entry, name, *p, sum_of(&name, *p));
}

static int remove_pair(void *user, const struct kv_lookup *at)
{
    struct db *db = user;
    struct name name = name_of(at->pair.key);
    unsigned char buffer[NAME_BYTES];
    MDB_val key = {name.len, name.bytes}, in_index = index_key(&name, buffer);
    account(db, &name, at->pair, -1);
    db->batch_bytes += PAGE;
    db->batch_changes++;
    int rc = db_flush_index(db, db->entry);
    if (rc != 0) {
        return rc;
    }
    rc = mdb_del(db->entry, db->dbi, &key, NULL);
    return db_checked(rc != 0 ? rc : mdb_del(db->entry, db->sums, &in_index, NULL));
}

static int clear(void *user)
{
    struct db *db = user;
    *db->counters = db->scrubbed_in_entry = (struct counters){.digest = 0};
    db->deferred.len = 0;
    int rc = mdb_drop(db->entry, db->dbi, 0);
    return db_checked(rc != 0 ? rc : mdb_drop(db->entry, db->sums, 0));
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

static int find(void *user, struct kv_slice key, struct kv_lookup *at)
{
    const struct db *db = user;
    *at = (struct kv_lookup){.exists = false};
    int rc = get(db, db->entry != NULL ? db->entry : db->batch, name_of(key), &at->pair);
    at->exists = rc == 0;
    at->pair.key = key;
    return rc == -ENOENT ? 0 : rc;
}

/* find() has already checked the value. */
static int copy(void *user, const struct kv_lookup *at, void *to)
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

/* A name does not fit into a cursor, so the cursor refers to a bookmark. A scan alternates between
 * two bookmarks, so that a client can repeat its last call. An unknown cursor starts the scan
 * over. */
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

static int add_digest(void *user, struct kv_pair p)
{
    *(uint64_t *)user += kv_pair_digest(&p);
    return 0;
}

static uint64_t recompute_digest(void *user)
{
    const struct db *db = user;
    struct name from = FIRST_NAME;
    uint64_t sum = 0;
    /* A walk that fails gives a wrong sum, which the caller notices. */
    (void)db_walk(db, db->batch, &from, add_digest, &sum);
    return sum;
}

/* ---- the scrub ------------------------------------------------------------------------------- */

/* A walk does not read the keys of branch pages, so each pair is also looked up from the top. */
static int scrub_pair(void *user, struct kv_pair p)
{
    struct check *c = user;
    if (c->spent >= SCRUB_BYTES) {
        return 1;
    }
    c->spent += LOOKUP_COST + p.key.len + p.value.len;
    db_count(&c->counters, p, 1);
    int rc = RGUARD_TEST_OFF("lmdb_scrub_lookup") ? 0 : get(c->db, c->db->batch, c->at, &p);
    return rc == -ENOENT ? db_checked(MDB_CORRUPTED) : rc;
}

void db_restart_scrub(struct db *db)
{
    db->scrub_from = FIRST_NAME;
    db->scrubbed = (struct counters){.digest = 0};
}

/* Runs the failpoint kv/rest: the value at @name changes in the database, and its checksum does
 * not. */
static int inject_damage(struct db *db, const struct name *name)
{
    unsigned char key[KV_MAX_KEY], value[PAGE];
    struct kv_pair p;
    if (get(db, db->batch, *name, &p) != 0 || p.value.len == 0 || p.value.len > sizeof value) {
        return 0;
    }
    const uint32_t sum = sum_of(name, p);
    p.key.data = memcpy(key, p.key.data, p.key.len);
    p.value.data = memcpy(value, p.value.data, p.value.len);
    kv_inject_idle_damage(value, p.value.len);
    return sum_of(name, p) != sum ? put(db, db->batch, *name, p, sum) : 0;
}

/* Checks the next SCRUB_BYTES of pairs. At the end of a pass, the pairs that it has seen must add
 * up to the counters and the digest. */
static int scrub(void *user)
{
    struct db *db = user;
    struct check c = {.db = db, .at = db->scrub_from, .counters = db->scrubbed};
    int rc = check(db);
    if (rc != 0 || (rc = db_walk(db, db->batch, &c.at, scrub_pair, &c)) < 0) {
        return rc;
    }
    if (rc > 0) {
        db->scrub_from = c.at;
        db->scrubbed = c.counters;
        return 0;
    }
    db_restart_scrub(db);
    if (!RGUARD_TEST_OFF("lmdb_scrub_totals") &&
        (rc = require_equal(&c.counters, db->counters)) != 0) {
        return rc;
    }
    c = (struct check){.at = FIRST_NAME, .spent = SCRUB_BYTES}; /* This stops at the first pair. */
    return rguard_fp_armed() != 0 && db_walk(db, db->batch, &c.at, scrub_pair, &c) > 0
               ? inject_damage(db, &c.at)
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
                             .digest_memory = recompute_digest,
                             .scrub = scrub};
}
