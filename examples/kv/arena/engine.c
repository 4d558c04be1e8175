/* SPDX-License-Identifier: Apache-2.0 */

/* The arena engine: what raftguard calls, on the table of table.c.
 *
 * Invariants:
 *  - All state, the counters and the digest included, lives in the two arenas, and every write to memory that
 *    existed before the window is declared with rguard_touch() first. So an aborted window leaves exactly the state
 *    before it, and nothing outside the arenas needs to be put back.
 *  - Every value of a command is first stored at a guard page, so that a store past its end is stopped and rolled
 *    back, whatever the state holds. It is the table's affair whether it stays there.
 *  - Whether a command fits is decided by counting, never by asking an allocator: replicas with a different past
 *    refuse the same commands.
 *
 * apply runs inside the replica's window: no malloc, no lock, no I/O (guard.h). */

#include "engine.h"
#include "examples/kv/data/stray.h"
#include "snapshot.h"

#include <errno.h>
#include <raftguard/failpoint.h>
#include <raftguard/raftlog.h>
#include <raftguard/testing.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>

#define BUCKETS    (1u << 13)
#define SAMPLES    512u
#define NODE_SCRUB (16u << 20) /* bytes a second: some 100,000 small pairs */
#define PAGE       4096u

/* Address space, not memory, and several times what the limits allow: slots of one size are never cut up for
 * another. ASan's shadow of an arena is real memory, and that build is for short runs. */
#ifdef __SANITIZE_ADDRESS__
#define ARENA_BYTES ((size_t)160 << 20)
#else
#define ARENA_BYTES ((size_t)12 << 30)
#endif

struct kv_engine
{
    rguard_arena *arenas[2];
    struct kv_table table;
    struct kv_snapshot frozen;
    struct kv_engine_limits limits;
    rguard_arena *settings_arena;      /* with detector seal: NULL otherwise */
    struct kv_engine_limits *settings; /* the limits; in that arena, or &limits */
    uint64_t at_rest;                  /* what kv_engine_at_rest() saw the last time */
};

#define NODES(e)  ((e)->arenas[0])
#define VALUES(e) ((e)->arenas[1])

/* ---- life ------------------------------------------------------------------------------------ */

unsigned kv_detect_parse(const char *list)
{
    static const char *const names[] = {"quarantine", "audit", "seal"};
    unsigned bits = 0;
    while (list != NULL && *list != '\0') {
        size_t n = strcspn(list, ",");
        for (unsigned i = 0; i < 3; i++) {
            bits |= strlen(names[i]) == n && memcmp(names[i], list, n) == 0 ? 1u << i : 0;
        }
        list += n + (list[n] == ',');
    }
    return bits;
}

/* Writing outside windows is meant: set-up, restore. No more than a count where nothing is sealed. */
static int set_up(struct kv_engine *e, bool begin)
{
    int rc = begin ? rguard_unseal(NODES(e)) : rguard_seal(NODES(e));
    if (rc != 0) {
        return rc;
    }
    return begin ? rguard_unseal(VALUES(e)) : rguard_seal(VALUES(e));
}

/* The limits move into an arena that is read-only from then on. */
static int seal_settings(struct kv_engine *e)
{
    const struct rguard_arena_options o = {.size = sizeof o,
                                           .name = "kv.settings",
                                           .bytes = PAGE,
                                           .slots = RGUARD_SLOTS_PACKED,
                                           .seal = RGUARD_SEAL_MPROTECT};
    void *slot = NULL;
    e->settings = &e->limits;
    if (!(e->limits.detect & KV_DETECT_SEAL)) {
        return 0;
    }
    int rc = rguard_arena_create(&o, &e->settings_arena);
    if (rc != 0) {
        return rc;
    }
    rc = rguard_unseal(e->settings_arena);
    if (rc != 0) {
        return rc;
    }
    rc = rguard_alloc(e->settings_arena, sizeof e->limits, &slot);
    if (rc != 0) {
        return rc;
    }
    e->settings = slot;
    *e->settings = e->limits;
    return rguard_seal(e->settings_arena);
}

static int make_table(struct kv_engine *e)
{
    e->table = (struct kv_table){.nodes = NODES(e),
                                 .values = VALUES(e),
                                 .segment = e->limits.buckets,
                                 .samples = e->limits.samples,
                                 .unguarded = e->limits.unguarded};
    int rc = set_up(e, true);
    if (rc == 0) {
        rc = kv_table_lay_out(&e->table, 0);
    }
    (void)set_up(e, false);
    return rc;
}

/* Under ulimit -v: two arenas, their images, and as much for all the rest. Never less than the limits need. */
static size_t arena_bytes(void)
{
    struct rlimit limit = {.rlim_cur = RLIM_INFINITY};
    (void)getrlimit(RLIMIT_AS, &limit);
    return limit.rlim_cur / 5 < ARENA_BYTES ? ARENA_BYTES / 3 : ARENA_BYTES;
}

int kv_engine_open(const struct kv_engine_limits *limits, struct kv_engine **out)
{
    struct kv_engine *e = calloc(1, sizeof *e);
    if (e == NULL) {
        return -ENOMEM;
    }
    e->limits = limits != NULL ? *limits : (struct kv_engine_limits){0};
#define DEFAULT(field, value) e->limits.field = e->limits.field != 0 ? e->limits.field : (value)
    DEFAULT(keys, KV_NARROW_KEYS);
    DEFAULT(pages, KV_NARROW_PAGES);
    DEFAULT(bytes, KV_MAX_BYTES);
    DEFAULT(samples, e->limits.detect & KV_DETECT_QUARANTINE ? KV_NARROW_KEYS : SAMPLES);
    DEFAULT(buckets, BUCKETS);
    DEFAULT(node_bytes, arena_bytes());
    DEFAULT(value_bytes, arena_bytes());
#undef DEFAULT
    const int seal = e->limits.detect & KV_DETECT_AUDIT ? RGUARD_SEAL_AUDIT : RGUARD_SEAL_CANARY;
    const struct rguard_arena_options nodes = {.size = sizeof nodes,
                                               .name = "kv.nodes",
                                               .bytes = e->limits.node_bytes,
                                               .slots = RGUARD_SLOTS_PACKED,
                                               .seal = seal,
                                               .scrub_bytes_per_second = NODE_SCRUB};
    const struct rguard_arena_options values = {.size = sizeof values,
                                                .name = "kv.values",
                                                .bytes = e->limits.value_bytes,
                                                .slots = e->limits.detect & KV_DETECT_QUARANTINE
                                                             ? RGUARD_SLOTS_QUARANTINED
                                                             : RGUARD_SLOTS_GUARDED,
                                                .seal = seal};
    int rc = rguard_arena_create(&nodes, &NODES(e));
    if (rc != 0 || (rc = rguard_arena_create(&values, &VALUES(e))) != 0 ||
        (rc = seal_settings(e)) != 0 || (rc = make_table(e)) != 0) {
        kv_engine_close(e);
        return rc;
    }
    *out = e;
    return 0;
}

void kv_engine_close(struct kv_engine *e)
{
    if (e != NULL) {
        kv_snapshot_thaw(&e->frozen);
        rguard_arena_destroy(e->settings_arena);
        rguard_arena_destroy(VALUES(e));
        rguard_arena_destroy(NODES(e));
        free(e);
    }
}

rguard_arena **kv_engine_arenas(struct kv_engine *e, size_t *n)
{
    *n = 2;
    return e->arenas;
}

/* ---- commands -------------------------------------------------------------------------------- */

/* A new slot that holds @value; NULL in *@out for an empty one. */
static int store_value(struct kv_engine *e, struct kv_slice value, unsigned char **out)
{
    void *slot = NULL;
    int rc = RGUARD_FP_NEGERR("kv/store", "there is no slot for a value");
    *out = NULL;
    if (rc != 0 || value.len == 0) {
        return rc;
    }
    rc = rguard_alloc(VALUES(e), value.len, &slot);
    if (rc != 0) {
        return rc;
    }
    memcpy(slot, value.data, value.len);
    if (RGUARD_TEST_OFF("kv_value") && value.len > 2000) {
        ((char *)slot)[value.len - 1] = 0; /* a planted bug that every replica shares */
    }
    *out = slot;
    return 0;
}

enum kv_result_code kv_fits(const struct kv_engine_limits *limits, enum kv_op op, bool new_key,
                            const struct kv_engine_stats *after)
{
    if (op == KV_OP_SET && new_key && after->keys > limits->keys) {
        return KV_TOO_MANY_KEYS;
    }
    if (op == KV_OP_SET && after->pages > limits->pages) {
        return KV_FULL;
    }
    const uint64_t bytes = after->bytes + after->keys * KV_PAIR_BYTES;
    return after->keys > KV_MAX_KEYS || bytes > limits->bytes ? KV_TOO_LARGE : KV_OK;
}

static enum kv_result_code fits(const struct kv_engine *e, enum kv_op op, const struct kv_node *old,
                                size_t key_len, size_t value_len)
{
    const struct kv_root *r = e->table.root;
    const size_t old_len = old != NULL ? old->value_len : 0;
    const struct kv_engine_stats after = {
        .keys = r->keys + (old == NULL),
        .bytes = r->bytes + (old == NULL ? key_len : 0) + value_len - old_len,
        .pages = r->pages + kv_pages(value_len) - kv_pages(old_len)};
    return kv_fits(e->settings, op, old == NULL, &after);
}

bool kv_needs_wide(const struct kv_engine_limits *limits, const struct kv_engine_stats *now,
                   uint64_t pending)
{
    return now->keys + pending > limits->keys / 2 || now->pages + pending > limits->pages / 2;
}

bool kv_engine_needs_wide(const struct kv_engine *e, uint64_t pending)
{
    const struct kv_root *r = e->table.root;
    return kv_needs_wide(&e->limits, &(struct kv_engine_stats){r->keys, r->bytes, r->pages},
                         pending);
}

static void stray(struct kv_engine *e, unsigned char *value, size_t len)
{
    const struct kv_stray s = {.nodes = NODES(e),
                               .values = VALUES(e),
                               .value = value,
                               .value_len = len,
                               .sealed = (volatile char *)e->settings,
                               .elsewhere = (volatile char *)&e->table.directory[1]};
    kv_stray_in_value(VALUES(e), value, len);
    kv_stray(&s);
}

static int apply_set(struct kv_engine *e, enum kv_op op, struct kv_slice key, struct kv_slice value,
                     void **result)
{
    unsigned char *slot = NULL;
    struct kv_place at;
    int rc = kv_table_find(&e->table, key, &at);
    value.len = kv_stray_length(value.len);
    if (rc != 0) {
        return rc;
    }
    enum kv_result_code code = fits(e, op, at.node, key.len, value.len);
    *result = (void *)(uintptr_t)code;
    if (code != KV_OK) {
        return 0;
    }
    if (!e->limits.unguarded || kv_table_keeps_apart(&e->table, &at, value.len)) {
        rc = store_value(e, value, &slot);
    }
    if (rc != 0) {
        return rc;
    }
    stray(e, slot, value.len);
    return kv_table_put(&e->table, &at, key, value, slot);
}

static int apply_incr(struct kv_engine *e, struct kv_slice key, void **result)
{
    struct kv_place at;
    struct kv_slice old = {NULL, 0};
    int rc = kv_table_find(&e->table, key, &at);
    if (rc == 0 && at.node != NULL) {
        old = kv_node_value(at.node);
        rc = rguard_expect(old.data, old.len, at.node->value_sum);
    }
    if (rc != 0) {
        return rc;
    }
    const struct kv_increment next = kv_increment(at.node != NULL ? &old : NULL);
    *result = next.result;
    if (next.len == 0) {
        return 0;
    }
    rc = apply_set(e, KV_OP_SET_WIDE, key, (struct kv_slice){next.text, next.len}, result);
    *result = kv_result_code(*result) == KV_OK ? next.result : *result;
    return rc;
}

static int apply_del(struct kv_engine *e, const void *cmd, unsigned n, void **result)
{
    uintptr_t removed = 0;
    size_t cursor = KV_COMMAND_HEADER;
    for (unsigned i = 0; i < n; i++) {
        struct kv_place at;
        int rc = kv_table_find(&e->table, kv_command_next(cmd, &cursor), &at);
        if (rc == 0 && at.node != NULL) {
            rc = kv_table_remove(&e->table, &at);
            removed++;
        }
        if (rc != 0) {
            return rc;
        }
    }
    *result = (void *)(removed << 8 | KV_COUNT);
    return 0;
}

int kv_engine_apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    struct kv_engine *e = user;
    enum kv_op op;
    unsigned n = 0;
    size_t cursor = KV_COMMAND_HEADER;
    (void)index;
    if (kv_command_check(cmd, len, &op, &n) != 0) {
        *result = (void *)(uintptr_t)KV_MALFORMED; /* every replica says so: nothing diverges */
        return 0;
    }
    int rc = kv_table_check(&e->table);
    if (rc != 0) {
        return rc;
    }
    if (op == KV_OP_INCR) {
        return apply_incr(e, kv_command_next(cmd, &cursor), result);
    }
    if (op == KV_OP_SET || op == KV_OP_SET_WIDE) {
        struct kv_slice key = kv_command_next(cmd, &cursor);
        return apply_set(e, op, key, kv_command_next(cmd, &cursor), result);
    }
    *result = (void *)(uintptr_t)KV_OK;
    return op == KV_OP_DEL ? apply_del(e, cmd, n, result) : kv_table_clear(&e->table);
}

/* ---- reads ----------------------------------------------------------------------------------- */

static int look_up(const struct kv_engine *e, struct kv_slice key, const struct kv_node **out)
{
    struct kv_place at = {.node = NULL};
    RGUARD_FP_POINT("kv/read", "a read, before it looks into the table");
    int rc = kv_table_check(&e->table);
    if (rc != 0) {
        return rc;
    }
    rc = kv_table_find(&e->table, key, &at);
    *out = at.node;
    return rc;
}

bool kv_engine_get(const struct kv_engine *e, const void *key, size_t len, struct kv_slice *value)
{
    const struct kv_node *n;
    if (look_up(e, (struct kv_slice){key, len}, &n) != 0 || n == NULL) {
        return false;
    }
    *value = kv_node_value(n);
    return true;
}

int kv_engine_read(const struct kv_engine *e, struct kv_slice key, void *room, size_t *len)
{
    const struct kv_node *n;
    int rc = look_up(e, key, &n);
    if (rc != 0 || n == NULL || room == NULL) {
        return rc != 0 ? rc : n != NULL;
    }
    struct kv_slice value = kv_node_value(n);
    if (RGUARD_FP_IF("kv/misread", "a read goes past the end of its value") && value.len > 0) {
        (void)((const volatile unsigned char *)value.data)[value.len];
    }
    memcpy(room, value.data, value.len);
    *len = value.len;
    rc = rguard_expect(room, value.len, n->value_sum);
    return rc != 0 ? rc : 1;
}

uint64_t kv_engine_digest(void *user)
{
    return ((struct kv_engine *)user)->table.root->digest;
}

static int add_share(const struct kv_node *n, void *user)
{
    *(uint64_t *)user += kv_share(kv_node_key(n), kv_node_value(n));
    return 0;
}

uint64_t kv_engine_digest_memory(const struct kv_engine *e)
{
    uint64_t sum = 0;
    (void)kv_table_walk(&e->table, add_share,
                        &sum); /* what was lost on the way is a difference, too */
    return sum;
}

/* A value with a page of its own if there is one: no neighbour's write takes that page's digest away. */
static int find_quiet(const struct kv_node *n, void *user)
{
    *(struct kv_slice *)user = kv_node_value(n);
    return n->apart;
}

void kv_engine_at_rest(struct kv_engine *e)
{
    struct kv_slice value = {NULL, 0};
    uint64_t before = e->at_rest;
    if (rguard_fp_armed() != 0) {
        (void)kv_table_walk(&e->table, find_quiet, &value);
    }
    e->at_rest = kv_share((struct kv_slice){&value.data, sizeof value.data}, value);
    if (value.len > 0 && e->at_rest == before) {
        kv_stray_at_rest((void *)(uintptr_t)value.data, value.len);
    }
}

int kv_engine_stats(const struct kv_engine *e, struct kv_engine_stats *stats)
{
    const struct kv_root *r = e->table.root;
    *stats = (struct kv_engine_stats){r->keys, r->bytes, r->pages};
    return kv_table_check(&e->table);
}

/* ---- whole states ---------------------------------------------------------------------------- */

int kv_engine_snapshot(void *user, void **data, size_t *len)
{
    return kv_snapshot_take(&((struct kv_engine *)user)->table, data, len);
}

int kv_engine_freeze(void *user, size_t *len)
{
    struct kv_engine *e = user;
    int rc = kv_snapshot_freeze(&e->frozen, &e->table);
    *len = e->frozen.size;
    return rc;
}

int kv_engine_read_frozen(void *user, void *buf, size_t len)
{
    return kv_snapshot_read(&((struct kv_engine *)user)->frozen, buf, len);
}

void kv_engine_thaw(void *user)
{
    kv_snapshot_thaw(&((struct kv_engine *)user)->frozen);
}

static int restore_none(void *user, uint64_t keys)
{
    struct kv_engine *e = user;
    int rc = rguard_arena_reset(VALUES(e));
    return rc != 0 || (rc = rguard_arena_reset(NODES(e))) != 0 ? rc
                                                               : kv_table_lay_out(&e->table, keys);
}

static int restore_pair(void *user, struct kv_slice key, struct kv_slice value)
{
    struct kv_engine *e = user;
    struct kv_place at;
    unsigned char *slot = NULL;
    int rc = kv_table_find(&e->table, key, &at);
    if (rc != 0 || at.node != NULL) {
        return rc != 0 ? rc : RGUARD_EPROTO; /* a key is there twice */
    }
    if (kv_table_keeps_apart(&e->table, &at, value.len)) {
        rc = store_value(e, value, &slot);
    }
    return rc != 0 ? rc : kv_table_put(&e->table, &at, key, value, slot);
}

static int restore(struct kv_engine *e, struct kv_source from)
{
    RGUARD_FP_POINT("kv/restore", "before a snapshot replaces everything");
    int rc = set_up(e, true);
    if (rc != 0) {
        return rc;
    }
    rc = kv_snapshot_parse(from, &(struct kv_sink){e, restore_none, restore_pair});
    (void)set_up(e, false);
    return rc;
}

int kv_engine_restore(void *user, const void *data, size_t len)
{
    const struct kv_source from = {.bytes = data, .left = len};
    int rc = kv_snapshot_parse(from, NULL); /* before the present state is thrown away */
    return rc != 0 ? rc : restore(user, from);
}

int kv_engine_load(void *user, const struct rguard_load *what)
{
    return restore(user, (struct kv_source){.stream = what->stream, .left = what->bytes});
}
