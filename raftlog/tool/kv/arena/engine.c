/* SPDX-License-Identifier: Apache-2.0 */

/* The arena engine: the callbacks that raftguard calls, on top of the hash table in table.c.
 *
 * Invariants:
 *  - All state, the counters and the digest included, lives in the two arenas, and every write to
 *    memory that existed before the window is declared with rguard_touch() first. So an aborted
 *    window leaves exactly the state before it, and nothing outside the arenas needs to be put
 *    back.
 *  - A value that is put as guarded is first stored at a guard page, so that a store past its end
 *    is stopped and rolled back. The table decides whether it stays there. Under heavy load only a
 *    sample goes that way, and the others are copied once, into their nodes. Which way a value goes
 *    changes no result, and does not depend on whether a failpoint is armed.
 *
 * apply runs inside the replica's window: no malloc, no lock, no I/O (guard.h). */

#include "engine.h"
#include "guard/support/testing.h"
#include "guard/support/words.h"
#include "prefault.h"
#include "raftlog/tool/kv/data/address_space.h"
#include "raftlog/tool/kv/data/faults.h"
#include "snapshot.h"

#include <errno.h>
#include <raftguard/failpoint.h>
#include <raftguard/raftlog.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>

#define BUCKETS (1u << 13)
#define SAMPLES 512u
/* The scrubber checks this many bytes of nodes a second, which is some 100,000 small pairs. */
#define NODE_SCRUB (16u << 20)
#define PAGE       4096u

/* An arena is address space, not memory. It is several times what the limits allow, because slots
 * of one size are never split for another. ASan's shadow of an arena is real memory, so that build,
 * which is for short runs, gets less. */
#ifdef __SANITIZE_ADDRESS__
#define ARENA_BYTES ((size_t)160 << 20)
#else
#define ARENA_BYTES KV_SPACE((size_t)12 << 30)
#endif

struct kv_engine
{
    struct kv_store store;
    rguard_arena *arenas[2];
    struct kv_table table;
    struct kv_snapshot frozen;   /* This is the snapshot that is being read in slices, if any. */
    struct kv_prefault prefault; /* This is in use while a snapshot is loaded. */
    struct kv_engine_limits limits;
    rguard_arena *settings_arena; /* This is NULL without KV_DETECT_SEAL. */
    /* This points to the limits in use: in settings_arena, or to the field limits. */
    struct kv_engine_limits *settings;
    uint64_t index; /* The last call of apply had this index. */
    /* This many more values may pass a guard page at which they do not stay. */
    uint64_t passes_left;
    uint64_t after_scrub; /* This is a hash of the value that kv_engine_after_scrub() last chose. */
};

#define NODES(e)    ((e)->arenas[0])
#define VALUES(e)   ((e)->arenas[1])
#define TABLE(user) (&((struct kv_engine *)(user))->table)

static int make_store(struct kv_engine *e);

/* ---- opening and closing --------------------------------------------------------------------- */

unsigned kv_detect_parse(const char *list)
{
    return (rguard__lists(list, "quarantine on") ? KV_DETECT_QUARANTINE : 0) |
           (rguard__lists(list, "audit on") ? KV_DETECT_AUDIT : 0) |
           (rguard__lists(list, "seal on") ? KV_DETECT_SEAL : 0);
}

/* Unseals both arenas if @begin, or seals them again, around writes outside a window: set-up and
 * restore. Where nothing is write-protected, this only changes a counter. */
static int set_writable(struct kv_engine *e, bool begin)
{
    int rc = begin ? rguard_unseal(NODES(e)) : rguard_seal(NODES(e));
    if (rc != 0) {
        return rc;
    }
    return begin ? rguard_unseal(VALUES(e)) : rguard_seal(VALUES(e));
}

/* With KV_DETECT_SEAL, moves the limits into an arena that is read-only from then on. */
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
    int rc = set_writable(e, true);
    if (rc == 0) {
        rc = kv_table_init(&e->table, 0);
    }
    (void)set_writable(e, false);
    return rc;
}

/* Returns the size of each arena. ulimit -v must allow five times that: two arenas, their images,
 * and as much for all the rest. Under a lower limit a third is taken, which is still enough for the
 * store's limits. */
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
    e->passes_left = UINT64_MAX;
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
        (rc = seal_settings(e)) != 0 || (rc = make_table(e)) != 0 || (rc = make_store(e)) != 0) {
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
        kv_workspace_free(e->store.workspace);
        free(e);
    }
}

rguard_arena **kv_engine_arenas(struct kv_engine *e, size_t *n)
{
    *n = 2;
    return e->arenas;
}

/* ---- writes ---------------------------------------------------------------------------------- */

/* Copies @value into a new guarded slot. *@out is NULL for an empty value. */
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
        ((char *)slot)[value.len - 1] = 0; /* This planted bug hits every replica alike. */
    }
    *out = slot;
    return 0;
}

static void inject_faults(struct kv_engine *e, unsigned char *value, size_t len)
{
    const struct kv_fault_targets s = {.nodes = NODES(e),
                                       .values = VALUES(e),
                                       .value = value,
                                       .value_len = len,
                                       .sealed = (volatile char *)e->settings,
                                       .elsewhere = (volatile char *)&e->table.directory[1]};
    kv_inject_in_value(VALUES(e), value, len);
    kv_inject_fault(&s);
}

static void sample(void *user, uint64_t values)
{
    struct kv_engine *e = user;
    e->passes_left = e->limits.detect == 0 ? values : UINT64_MAX;
}

/* Returns whether a small value of @len bytes for @at gets a guard page, and counts it. */
static bool takes_guard(struct kv_engine *e, const struct kv_lookup *at, size_t len)
{
    if (e->passes_left == 0) {
        return kv_table_keeps_guarded(&e->table, at, len);
    }
    e->passes_left--;
    return true;
}

/* Copies a small value straight into its node. */
static int put_packed(struct kv_engine *e, struct kv_lookup *at, const struct kv_pair *p)
{
    const int rc = kv_table_put(&e->table, at, p, NULL);
    if (rc == 0) {
        const bool exposed = p->value.len > 0 && !e->limits.unguarded;
        inject_faults(e, exposed ? (void *)(uintptr_t)kv_node_pair(at->node).value.data : NULL,
                      p->value.len);
    }
    return rc;
}

static int put(void *user, struct kv_lookup *at, const struct kv_pair *p, bool guarded)
{
    struct kv_engine *e = user;
    unsigned char *slot = NULL;
    if (p->value.len < KV_LARGE &&
        (!guarded || e->limits.unguarded || !takes_guard(e, at, p->value.len))) {
        return put_packed(e, at, p);
    }
    int rc = store_value(e, p->value, &slot);
    if (rc != 0) {
        return rc;
    }
    inject_faults(e, slot, p->value.len);
    return kv_table_put(&e->table, at, p, slot);
}

static int remove_pair(void *user, const struct kv_lookup *at)
{
    return kv_table_remove(TABLE(user), at);
}

static int clear(void *user)
{
    return kv_table_clear(TABLE(user));
}

static bool has_garbage(void *user)
{
    return kv_table_has_garbage(TABLE(user));
}

static int free_garbage(void *user)
{
    return kv_table_free_garbage(TABLE(user));
}

int kv_engine_apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    struct kv_engine *e = user;
    if (index <= e->index) {
        e->passes_left =
            UINT64_MAX; /* Entries are repeated after a fault, which may strike again. */
    }
    e->index = index;
    return kv_apply(kv_store_arena(user), cmd, len, result);
}

static void prefetch(void *user, const void *cmd, size_t len)
{
    size_t cursor = KV_COMMAND_HEADER;
    enum kv_op op;
    unsigned n;
    if (kv_command_check(cmd, len, &op, &n) == 0 && n > 0 && kv_table_check(TABLE(user)) == 0) {
        kv_table_expect(TABLE(user), kv_command_next(cmd, &cursor));
    }
}

/* ---- reads ----------------------------------------------------------------------------------- */

static int check(void *user)
{
    return kv_table_check(TABLE(user));
}

static struct kv_engine_stats stats(void *user)
{
    return kv_table_stats(TABLE(user));
}

static int find(void *user, struct kv_slice key, struct kv_lookup *at)
{
    return kv_table_find(TABLE(user), key, at);
}

static int copy(void *user, const struct kv_lookup *at, void *to)
{
    const struct kv_slice value = at->pair.value;
    (void)user;
    if (RGUARD_FP_IF("kv/misread", "a read goes past the end of its value") && value.len > 0) {
        (void)((const volatile unsigned char *)value.data)[value.len];
    }
    return rguard_expect(memcpy(to, value.data, value.len), value.len, at->node->value_sum);
}

static int scan(void *user, uint64_t *cursor, kv_scan_cb visit, void *visitor)
{
    return kv_table_scan(TABLE(user), cursor, visit, visitor);
}

bool kv_engine_get(const struct kv_engine *e, const void *key, size_t len, struct kv_slice *value)
{
    struct kv_lookup at;
    if (kv_table_check(&e->table) != 0 ||
        kv_table_find(&e->table, (struct kv_slice){key, len}, &at) != 0 || !at.exists) {
        return false;
    }
    *value = at.pair.value;
    return true;
}

uint64_t kv_engine_digest(void *user)
{
    return ((struct kv_engine *)user)->table.root->digest;
}

static int add_share(const struct kv_node *n, void *user)
{
    const struct kv_pair p = kv_node_pair(n);
    *(uint64_t *)user += kv_pair_digest(&p);
    return 0;
}

uint64_t kv_engine_digest_memory(const struct kv_engine *e)
{
    uint64_t sum = 0;
    (void)kv_table_walk(&e->table, add_share, &sum); /* A walk that fails gives a wrong sum. */
    return sum;
}

/* Stops the walk at a value that has a page of its own, if there is one. No write to a neighbour
 * invalidates the scrubber's digest of such a page. */
static int find_idle_value(const struct kv_node *n, void *user)
{
    *(struct kv_slice *)user = kv_node_pair(n).value;
    return n->guarded;
}

void kv_engine_after_scrub(void *user)
{
    struct kv_engine *e = user;
    struct kv_slice value = {NULL, 0};
    uint64_t before = e->after_scrub;
    if (rguard_fp_armed() != 0) {
        (void)kv_table_walk(&e->table, find_idle_value, &value);
    }
    e->after_scrub = kv_pair_digest(&(struct kv_pair){{&value.data, sizeof value.data}, value, 0});
    if (value.len > 0 && e->after_scrub == before) {
        kv_inject_idle_damage((void *)(uintptr_t)value.data, value.len);
    }
}

/* ---- snapshots ------------------------------------------------------------------------------- */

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

/* Empties both arenas, and makes a table with buckets for @keys. */
static int restore_none(void *user, uint64_t keys)
{
    struct kv_engine *e = user;
    int rc = rguard_arena_reset(VALUES(e));
    if (rc != 0 || (rc = rguard_arena_reset(NODES(e))) != 0) {
        return rc;
    }
    rc = kv_table_init(&e->table, keys);
    const uintptr_t begin = (uintptr_t)e->table.root; /* The root is the arena's first slot. */
    e->prefault = (struct kv_prefault){.begin = begin, .end = begin + e->limits.node_bytes};
    return rc;
}

static int restore_pair(struct kv_engine *e, const struct kv_pair *p, struct kv_node **out)
{
    struct kv_lookup at;
    unsigned char *slot = NULL;
    int rc = kv_table_find(&e->table, p->key, &at);
    if (rc != 0 || at.node != NULL) {
        return rc != 0 ? rc : RGUARD_EPROTO; /* The snapshot has a key twice. */
    }
    if (kv_table_keeps_guarded(&e->table, &at, p->value.len)) {
        rc = store_value(e, p->value, &slot);
    }
    rc = rc != 0 ? rc : kv_table_store(&e->table, &at, p, slot);
    *out = at.node;
    return rc;
}

static int restore_pairs(void *user, const struct kv_pair *p, size_t n)
{
    struct kv_node *nodes[KV_BATCH];
    size_t stored = 0;
    int rc = 0;
    kv_table_prefetch(TABLE(user), p, n);
    while (stored < n && (rc = restore_pair(user, &p[stored], &nodes[stored])) == 0) {
        stored++;
    }
    kv_table_add_to_digest(TABLE(user), nodes, stored);
    if (stored > 0) {
        kv_prefault_reached(&((struct kv_engine *)user)->prefault, nodes[stored - 1]);
    }
    return rc;
}

static int restore(struct kv_engine *e, struct kv_source from)
{
    RGUARD_FP_POINT("kv/restore", "before a snapshot replaces everything");
    int rc = set_writable(e, true);
    if (rc != 0) {
        return rc;
    }
    rc = kv_snapshot_parse(from, &(struct kv_sink){e, restore_none, restore_pairs});
    kv_prefault_wait(&e->prefault);
    (void)set_writable(e, false);
    return rc;
}

int kv_engine_restore(void *user, const void *data, size_t len)
{
    const struct kv_source from = {.bytes = data, .left = len};
    /* Check the snapshot before the present state is thrown away. */
    int rc = kv_snapshot_parse(from, NULL);
    return rc != 0 ? rc : restore(user, from);
}

int kv_engine_load(void *user, const struct rguard_load *what)
{
    return restore(user, (struct kv_source){.stream = what->stream, .left = what->bytes});
}

/* ---- as a store ------------------------------------------------------------------------------ */

static void close_store(void *user)
{
    kv_engine_close(user);
}

static uint64_t digest_memory(void *user)
{
    return kv_engine_digest_memory(user);
}

static int make_store(struct kv_engine *e)
{
    struct rguard_engine engine = {
        .size = sizeof engine,
        .user = e,
        .apply = kv_engine_apply,
        .digest = kv_engine_digest,
        .snapshot = kv_engine_snapshot,
        .restore = kv_engine_restore,
        .load = kv_engine_load,
        .freeze = kv_engine_freeze,
        .read_frozen = kv_engine_read_frozen,
        .thaw = kv_engine_thaw,
        .flags = RGUARD_ENGINE_LOAD_UNVERIFIED | RGUARD_ENGINE_LOAD_MEANWHILE,
        .prefetch = prefetch};
    engine.arenas = kv_engine_arenas(e, &engine.n_arenas);
    e->store = (struct kv_store){.name = "arena",
                                 .engine = engine,
                                 .limits = e->settings,
                                 .workspace = kv_workspace_new(),
                                 .close = close_store,
                                 .check = check,
                                 .stats = stats,
                                 .find = find,
                                 .copy = copy,
                                 .scan = scan,
                                 .put = put,
                                 .sample = sample,
                                 .remove = remove_pair,
                                 .clear = clear,
                                 .has_garbage = has_garbage,
                                 .free_garbage = free_garbage,
                                 .digest_memory = digest_memory,
                                 .after_scrub = kv_engine_after_scrub};
    return e->store.workspace != NULL ? 0 : -ENOMEM;
}

struct kv_store *kv_store_arena(struct kv_engine *e)
{
    return &e->store;
}
