/* SPDX-License-Identifier: Apache-2.0 */

/* The arena engine with many keys: growth, memory, limits, and snapshots of a table that goes on changing. */

#include "test_kv_util.h"

#include "raftlog/tool/kv/server/context.h"
#include "unit.h"

#include <sys/mman.h>
#include <unistd.h>

static unsigned char bytes[20000];

static struct kv_engine *open_with(struct kv_engine_limits limits)
{
    struct kv_engine *e = NULL;
    limits.node_bytes = limits.value_bytes = 64u << 20;
    assert_int_equal(kv_engine_open(&limits, &e), 0);
    return e;
}

static enum kv_result_code set_as(struct kv_engine *e, enum kv_op op, uint64_t key, size_t len)
{
    const struct kv_slice args[] = {{&key, sizeof key}, {bytes, len}};
    return kv_result_code(apply(e, op, args, 2));
}

static struct rguard_arena_stats arena_stats(struct kv_engine *e, size_t which)
{
    struct rguard_arena_stats stats = {.size = sizeof stats};
    size_t n;
    assert_int_equal(rguard_arena_stats(kv_engine_arenas(e, &n)[which], &stats), 0);
    return stats;
}

TEST(test_memory_follows_the_bytes)
{
    enum { KEYS = 150000, VALUE = 64 };
    struct kv_engine *e = open_with((struct kv_engine_limits){0});
    struct kv_slice value;
    for (uint64_t key = 0; key < KEYS; key++) {
        memcpy(bytes, &key, sizeof key);
        assert_int_equal(set_as(e, KV_OP_SET_WIDE, key, VALUE), KV_OK);
    }
    for (uint64_t key = 0; key < KEYS; key++) {
        assert_true(kv_engine_get(e, &key, sizeof key, &value));
        assert_memory_equal(value.data, &key, sizeof key);
    }
    expect_honest_digest(e);
    assert_int_equal(arena_stats(e, 1).live_slots, 512 + KEYS / 1024);
    uint64_t used =
        arena_stats(e, 0).used_bytes + arena_stats(e, 1).used_bytes / 2; /* half is guards */
    assert_in_range(used, 0, KEYS * ((8 + VALUE) * 3 / 2 + 64));
    assert_int_equal(set_as(e, KV_OP_SET_WIDE, KEYS, 16384), KV_OK); /* large */
    assert_int_equal(arena_stats(e, 1).live_slots, 512 + KEYS / 1024 + 1);
    apply(e, KV_OP_FLUSH, NULL, 0);
    while (kv_store_arena(e)->has_garbage(e)) {
        apply(e, KV_OP_DEL, NULL, 0);
    }
    assert_int_equal(arena_stats(e, 0).live_slots, 3); /* root, directory, one segment */
    assert_int_equal(arena_stats(e, 1).live_slots, 0);
    kv_engine_close(e);
}

/* Returns whether the page that lies 6 MiB after the last node is in memory. */
static bool is_faulted_in_ahead(struct kv_engine *e, uint64_t keys)
{
    uintptr_t last = 0;
    unsigned char resident;
    for (uint64_t key = 0; key < keys; key++) {
        struct kv_slice value;
        assert_true(kv_engine_get(e, &key, sizeof key, &value));
        last = (uintptr_t)value.data > last ? (uintptr_t)value.data : last;
    }
    const uintptr_t at = last + (6u << 20);
    assert_int_equal(mincore((void *)(at & ~(uintptr_t)(getpagesize() - 1)), 1, &resident), 0);
    return resident % 2 != 0;
}

TEST(test_a_large_load_has_its_pages_faulted_in_ahead)
{
    enum { KEYS = 3600, VALUE = 10000 };
    const struct kv_engine_limits limits = {.unguarded = true};
    struct kv_engine *e = open_with(limits), *copy = open_with(limits);
    void *data;
    size_t len;
    for (uint64_t key = 0; key < KEYS; key++) {
        memcpy(bytes, &key, sizeof key);
        assert_int_equal(set_as(e, KV_OP_SET_WIDE, key, VALUE), KV_OK);
    }
    assert_int_equal(kv_engine_snapshot(e, &data, &len), 0);
    assert_int_equal(kv_engine_restore(copy, data, len), 0);
    assert_int_equal(kv_engine_digest_memory(copy), kv_engine_digest(e));
    assert_true(is_faulted_in_ahead(copy, KEYS));
    free(data);
    kv_engine_close(copy);
    kv_engine_close(e);
}

/* Fills and clears a table. Returns the most nodes that one entry has freed. */
static uint64_t most_freed_at_once(void)
{
    struct kv_engine *e = open_with((struct kv_engine_limits){0});
    uint64_t most = 0;
    for (uint64_t key = 0; key < 20000; key++) {
        assert_int_equal(set_as(e, KV_OP_SET_WIDE, key, 0), KV_OK);
    }
    for (enum kv_op op = KV_OP_FLUSH; arena_stats(e, 0).live_slots > 3; op = KV_OP_DEL) {
        const uint64_t before = arena_stats(e, 0).live_slots;
        apply(e, op, NULL, 0);
        const uint64_t after = arena_stats(e, 0).live_slots;
        assert_true(after < before || op == KV_OP_FLUSH);
        most = after + most < before ? before - after : most;
        assert_int_equal(kv_engine_digest(e), 0);
    }
    kv_engine_close(e);
    return most;
}

TEST(test_a_large_table_is_freed_in_slices)
{
    assert_in_range(most_freed_at_once(), 1, 2100);
}

/* A replica whose leader has no garbage is sent no entries that free it. */
TEST(test_writes_alone_keep_garbage_down)
{
    enum { KEYS = 200 };
    struct kv_engine *e = open_with((struct kv_engine_limits){.buckets = 32});
    for (uint64_t i = 1; i <= 20 * KEYS; i++) {
        assert_int_equal(set_as(e, KV_OP_SET_WIDE, i, 1), KV_OK);
        if (i % KEYS == 0) {
            apply(e, KV_OP_FLUSH, NULL, 0);
            assert_true(kv_store_arena(e)->has_garbage(e));
        }
    }
    assert_in_range(arena_stats(e, 0).live_slots, KEYS, 2 * KEYS);
    kv_engine_close(e);
}

/* The snapshot goes on in the detached table, while entries free that, or clear the next one. */
TEST(test_a_snapshot_outlasts_a_flush)
{
    const struct kv_engine_limits limits = {.buckets = 128};
    for (unsigned slices = 0; slices < 4; slices++) {
        struct kv_engine *e = open_with(limits), *copy = open_with(limits);
        size_t size;
        for (uint64_t key = 0; key < 4000; key++) {
            assert_int_equal(set_as(e, KV_OP_SET_WIDE, key, 1), KV_OK);
        }
        const uint64_t digest = kv_engine_digest(e);
        assert_int_equal(kv_engine_freeze(e, &size), 0);
        char *data = malloc(size);
        assert_int_equal(kv_engine_read_frozen(e, data, 999), 0);
        apply(e, KV_OP_FLUSH, NULL, 0);
        for (unsigned i = 0; i < slices; i++) {
            apply(e, KV_OP_DEL, NULL, 0);
        }
        for (uint64_t key = 0; key < 200; key++) {
            assert_int_equal(set_as(e, KV_OP_SET_WIDE, key, 2), KV_OK);
        }
        apply(e, KV_OP_FLUSH, NULL, 0);
        assert_int_equal(kv_engine_read_frozen(e, data + 999, size - 999), 0);
        kv_engine_thaw(e);
        assert_int_equal(kv_engine_restore(copy, data, size), 0);
        assert_int_equal(kv_engine_digest_memory(copy), digest);
        free(data);
        kv_engine_close(copy);
        kv_engine_close(e);
    }
}

TEST(test_only_the_set_of_old_logs_has_the_narrow_limits)
{
    struct kv_engine *e = open_with((struct kv_engine_limits){.keys = 4, .bytes = 6 * 20});
    for (uint64_t key = 0; key < 5; key++) {
        assert_int_equal(set_as(e, KV_OP_SET, key, 4), key < 4 ? KV_OK : KV_TOO_MANY_KEYS);
    }
    for (uint64_t key = 4; key < 7; key++) {
        assert_int_equal(set_as(e, KV_OP_SET_WIDE, key, 4), key < 6 ? KV_OK : KV_TOO_LARGE);
    }
    assert_int_equal(set_as(e, KV_OP_SET_WIDE, 0, 5), KV_TOO_LARGE);
    assert_int_equal(set_as(e, KV_OP_SET_WIDE, 0, 4), KV_OK);
    kv_engine_close(e);
}

/* ---- random commands, each undone once before it counts ---------------------------------------- */

static void change(struct kv_engine *e, rguard_window *w, uint64_t *seed)
{
    const uint64_t key = next_random(seed) % 300, what = next_random(seed) % 1000;
    const size_t len = what % 50 == 0 ? sizeof bytes : next_random(seed) % 12;
    const struct kv_slice args[] = {{&key, sizeof key}, {bytes, len}};
    const unsigned n = what < 800 ? 2 : what < 998 ? 1 : 0;
    const enum kv_op op = n == 2 ? KV_OP_SET : n == 1 ? KV_OP_DEL : KV_OP_FLUSH;
    const uint64_t before = kv_engine_digest(e);
    memcpy(bytes, seed, sizeof *seed);
    assert_int_equal(rguard_window_begin(w, 1, 1), 0);
    apply(e, op, args, n);
    assert_int_equal(rguard_window_abort(w), 0);
    assert_int_equal(kv_engine_digest_memory(e), before);
    apply(e, op, args, n);
}

/* How many of the snapshots were not the state at which they were begun. */
static unsigned freeze_and_change(unsigned snapshots)
{
    const struct kv_engine_limits limits = {.buckets = 32, .samples = 10};
    struct kv_engine *e = open_with(limits), *copy = open_with(limits);
    struct rguard_window_options options = {.size = sizeof options};
    rguard_window *w;
    uint64_t seed = 11;
    unsigned wrong = 0;
    options.arenas = kv_engine_arenas(e, &options.n_arenas);
    assert_int_equal(rguard_window_create(&options, &w), 0);
    while (snapshots-- > 0) {
        const uint64_t digest = kv_engine_digest(e);
        size_t size, len;
        int rc = kv_engine_freeze(e, &size);
        char *data = malloc(size);
        for (size_t at = 0; at < size && rc == 0; at += len) {
            for (unsigned i = 0; i < 5; i++) {
                change(e, w, &seed);
            }
            len = 1 + next_random(&seed) % (size - at);
            rc = kv_engine_read_frozen(e, data + at, len);
        }
        kv_engine_thaw(e);
        wrong += rc != 0 || kv_engine_restore(copy, data, size) != 0 ||
                 kv_engine_digest_memory(copy) != digest;
        free(data);
    }
    rguard_window_destroy(w);
    kv_engine_close(copy);
    kv_engine_close(e);
    return wrong;
}

TEST(test_a_frozen_table_is_read_as_it_was)
{
    assert_int_equal(freeze_and_change(100), 0);
}

/* Still there, or overwritten since, so that only the digest knows. */
TEST(test_no_slices_of_damage)
{
    for (int overwritten = 0; overwritten < 2; overwritten++) {
        struct kv_engine *e = open_with((struct kv_engine_limits){0});
        struct kv_slice value;
        size_t size;
        set(e, text("key"), text("value")); /* no padding follows */
        assert_true(kv_engine_get(e, "key", 3, &value));
        *(char *)(uintptr_t)value.data ^= 1;
        if (overwritten) {
            set(e, text("key"), text("other"));
        }
        assert_int_equal(kv_engine_freeze(e, &size), 0);
        assert_int_equal(kv_engine_read_frozen(e, bytes, size), RGUARD_ECHECKSUM);
        kv_engine_close(e);
    }
}

/* The first byte of the reply. */
static char run(struct kv_engine *e, const struct kv_slice *argv, unsigned argc)
{
    struct resp_out entry = {0};
    void *result;
    kv_begin(&entry, 0);
    kv_add_step(&entry, argv, argc);
    kv_stamp(&(struct kv_context){0}, entry.data, 1);
    assert_int_equal(kv_engine_apply(e, 1, entry.data, entry.len, &result), 0);
    resp_out_free(&entry);
    return kv_result_answer(result)->bytes[0];
}

TEST(test_a_full_store_takes_all_or_nothing)
{
    struct kv_engine *e = open_with((struct kv_engine_limits){.bytes = 2 + KV_PAIR_BYTES});
    const struct kv_slice a = text("a"), b = text("b");
    set(e, a, a);
    assert_int_equal(run(e, (struct kv_slice[]){text("MSET"), a, b, b, b}, 5), '-');
    assert_int_equal(run(e, (struct kv_slice[]){text("RENAME"), a, text("aa")}, 3), '-');
    assert_int_equal(run(e, (struct kv_slice[]){text("RENAME"), a, b}, 3), '+');
    expect(e, "b", "a");
    kv_engine_close(e);
}

/* Applies an EXEC of @lines, which end with NULL, with no flags but @flags and KV_EXEC. Returns its
 * reply, valid until the next one. */
static struct kv_slice exec(struct kv_engine *e, unsigned flags, int64_t now,
                            const char *const *lines)
{
    struct resp_out entry = {0};
    void *result;
    kv_begin(&entry, 0);
    ((struct kv_transaction *)entry.data)->flags = (uint8_t)(KV_EXEC | flags);
    for (; *lines != NULL; lines++) {
        struct kv_slice argv[8];
        unsigned argc = 0;
        for (const char *at = *lines; *at != '\0'; at += *at == ' ') {
            argv[argc] = (struct kv_slice){at, strcspn(at, " ")};
            at += argv[argc++].len;
        }
        kv_add_step(&entry, argv, argc);
    }
    kv_stamp(&(struct kv_context){0}, entry.data, now);
    assert_int_equal(kv_engine_apply(e, 1, entry.data, entry.len, &result), 0);
    resp_out_free(&entry);
    return (struct kv_slice){kv_store_arena(e)->workspace->reply, kv_result_answer(result)->len};
}

TEST(test_a_full_store_discards_a_transaction)
{
    static const char oom[] = "-EXECABORT Transaction discarded because of: OOM ";
    const char *const grows[] = {"FLUSHALL", "SET b 1", "SET c 1", "SET d 1", NULL};
    struct kv_engine *e = open_with((struct kv_engine_limits){.bytes = 2 * (2 + KV_PAIR_BYTES)});
    set(e, text("a"), text("1"));
    const uint64_t digest = kv_engine_digest(e);
    assert_memory_equal(exec(e, KV_ATOMIC, 1, grows).data, oom, strlen(oom));
    assert_int_equal(kv_engine_digest(e), digest);
    (void)exec(e, KV_ATOMIC, 1, (const char *[]){"SET b 1", "DEL a", "SET c 2", NULL});
    expect(e, "c", "2");
    (void)exec(e, 0, 1, grows); /* An entry of release 0.2 keeps what fitted. */
    expect(e, "c", "1");
    expect(e, "d", NULL);
    kv_engine_close(e);
}

/* Without KV_ATOMIC each look at a value counts as work, and the steps before the limit stay. */
TEST(test_an_exec_of_old_logs_stops_halfway_at_the_limit_on_work)
{
    const char *lines[44] = {"INCR first", "SETRANGE k 2000000 x", [42] = "INCR last"};
    for (size_t i = 2; i < 42; i++) {
        lines[i] = "STRLEN k";
    }
    struct kv_engine *e = open_engine();
    (void)exec(e, 0, 1, lines);
    expect(e, "first", "1");
    expect(e, "last", NULL);
    (void)exec(e, KV_ATOMIC, 1, lines);
    expect(e, "first", "2");
    expect(e, "last", "1");
    kv_engine_close(e);
}

TEST(test_the_commands_of_old_logs_are_not_revised)
{
    const char *const lines[] = {"INCRBYFLOAT f -1e-30", "COPY f g DB 0", NULL};
    struct kv_engine *e = open_engine();
    (void)exec(e, KV_ATOMIC, 1, lines);
    expect(e, "f", "-0.00000000000000000");
    expect(e, "g", NULL);
    (void)exec(e, KV_ATOMIC | KV_REVISED, 1, lines);
    expect(e, "g", "0");
    kv_engine_close(e);
}

TEST(test_the_short_incr_of_old_logs_counts_up_to_16_digits)
{
    const struct kv_slice n = text("n");
    struct kv_engine *e = open_engine();
    assert_int_equal(kv_result_count(apply(e, KV_OP_INCR, &n, 1)), 1);
    set(e, n, text("9999999999999998"));
    assert_int_equal(kv_result_count(apply(e, KV_OP_INCR, &n, 1)), 9999999999999999);
    assert_int_equal(kv_result_code(apply(e, KV_OP_INCR, &n, 1)), KV_NO_NUMBER);
    expect(e, "n", "9999999999999999");
    kv_engine_close(e);
}

TEST(test_the_stage_answers_as_the_store_does)
{
    static const char *const forms[] = {"SET # 12",
                                        "SET # abcdefgh PX 2",
                                        "SET # 7 GET KEEPTTL",
                                        "APPEND # 3",
                                        "APPEND # 456789",
                                        "SETRANGE # 1 x",
                                        "SETRANGE # 40 y",
                                        "GETRANGE # 1 50",
                                        "GETRANGE none 0 1",
                                        "MGET # #",
                                        "DEL # #",
                                        "GETDEL #",
                                        "INCR #",
                                        "RENAME # #",
                                        "RENAMENX # #",
                                        "COPY # # REPLACE",
                                        "MSET # 1 # 22",
                                        "MSETNX # 1 # 2",
                                        "PEXPIRE # 1",
                                        "PEXPIRE # 0",
                                        "PERSIST #",
                                        "PTTL #",
                                        "SET #  GET",
                                        "DBSIZE",
                                        "FLUSHALL"};
    struct kv_engine *staged = open_engine(), *direct = open_engine();
    uint64_t seed = 1;
    for (int64_t now = 1; now < 3000; now++) {
        char words[12][32];
        const char *lines[13] = {NULL};
        for (uint64_t i = next_random(&seed) % 12 + 1; i-- > 0;) {
            lines[i] = strcpy(words[i], forms[next_random(&seed) % (sizeof forms / sizeof *forms)]);
            for (char *key; (key = strchr(words[i], '#')) != NULL;) {
                *key = (char)('a' + next_random(&seed) % 5);
            }
        }
        const struct kv_slice got = exec(staged, KV_ATOMIC, now, lines);
        const struct kv_slice wanted = exec(direct, 0, now, lines);
        assert_int_equal(got.len, wanted.len);
        assert_memory_equal(got.data, wanted.data, got.len);
        assert_int_equal(kv_engine_digest(staged), kv_engine_digest(direct));
    }
    expect_honest_digest(staged);
    kv_engine_close(direct);
    kv_engine_close(staged);
}

/* This is the hash as release 0.1 has it. Peers and snapshots rely on its results. */
static uint64_t plain_hash(uint64_t h, const void *data, size_t len)
{
    uint64_t word = len * 0x9e3779b97f4a7c15ULL;
    for (size_t at = 0;; at += sizeof word) {
        h ^= word;
        h = (h ^ h >> 32) * 0xd6e8feb86659fd93ULL;
        h = (h ^ h >> 32) * 0xd6e8feb86659fd93ULL;
        h ^= h >> 32;
        if (at >= len) {
            return h;
        }
        word = 0;
        memcpy(&word, (const char *)data + at, len - at < sizeof word ? len - at : sizeof word);
    }
}

TEST(test_the_digest_of_pairs_is_that_of_earlier_releases)
{
    struct kv_pair p[KV_BATCH];
    uint64_t seed = 1;
    for (size_t i = 0; i < 200; i++) {
        bytes[i] = (unsigned char)next_random(&seed);
    }
    for (size_t round = 0; round < 500; round++) {
        const size_t n = round % KV_BATCH + 1;
        uint64_t sum = 0;
        for (size_t i = 0; i < n; i++) {
            p[i] = (struct kv_pair){{bytes + i, next_random(&seed) % 30},
                                    {bytes + 50 + i, next_random(&seed) % 100},
                                    (int64_t)(next_random(&seed) % 3)};
            uint64_t h = plain_hash(1, p[i].key.data, p[i].key.len);
            assert_int_equal(kv_hash(p[i].key), h);
            h = plain_hash(h, p[i].value.data, p[i].value.len);
            h = p[i].deadline != 0 ? plain_hash(h, &p[i].deadline, sizeof p[i].deadline) : h;
            assert_int_equal(kv_pair_digest(&p[i]), h);
            sum += h;
        }
        assert_int_equal(kv_pairs_digest(p, n), sum);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
