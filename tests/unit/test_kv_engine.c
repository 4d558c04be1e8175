/* SPDX-License-Identifier: Apache-2.0 */

/* The arena engine: against a model, against bad input, and in a window that is rolled back. */

#include "test_kv_util.h"
#include "unit.h"

#include "guard/arena/memory/arena.h" /* where an arena's bytes are */

/* 1: there is such a key, and its value is in @room. */
static int read_value(const struct kv_engine *engine, struct kv_slice key, void *room, size_t *len)
{
    void *e = (void *)(uintptr_t)engine;
    const struct kv_store *store = kv_store_arena(e);
    struct kv_lookup at;
    int rc = store->check(e);
    if (rc != 0 || (rc = store->find(e, key, &at)) != 0 || !at.exists) {
        return rc;
    }
    *len = at.pair.value.len;
    rc = store->copy(e, &at, room);
    return rc != 0 ? rc : 1;
}

/* The first test: the library asks its process once what the kernel can do. */
TEST(test_guard_pages_are_no_limit)
{
    fflush(NULL);
    pid_t pid = fork();
    assert_true(pid >= 0);
    if (pid == 0) {
        struct kv_engine *e = NULL;
        struct kv_slice got;
        char key[16];
        setenv("RGUARD_FORCE", "no-madv-guard", 1);
        bool good = kv_engine_open(&(struct kv_engine_limits){.samples = KV_NARROW_KEYS}, &e) == 0;
        for (unsigned i = 0; good && i < KV_NARROW_KEYS; i++) {
            snprintf(key, sizeof key, "%u", i);
            good = set(e, text(key), text(key)) == KV_OK;
        }
        for (unsigned i = 0; good && i < KV_NARROW_KEYS; i++) {
            snprintf(key, sizeof key, "%u", i);
            good = kv_engine_get(e, key, strlen(key), &got) && got.len == strlen(key) &&
                   memcmp(got.data, key, got.len) == 0;
        }
        _exit(good ? 0 : 1);
    }
    int status = 0;
    assert_int_equal(waitpid(pid, &status, 0), pid);
    assert_int_equal(status, 0);
}

TEST(test_commands)
{
    struct kv_engine *e = open_engine();
    struct kv_engine_stats stats;
    assert_int_equal(set(e, text("a"), text("1")), KV_OK);
    assert_int_equal(set(e, text("b"), text("two")), KV_OK);
    assert_int_equal(set(e, text("a"), text("longer than before")), KV_OK);
    assert_int_equal(set(e, text(""), text("")), KV_OK);
    expect(e, "a", "longer than before");
    expect(e, "b", "two");
    expect(e, "", "");
    expect(e, "c", NULL);
    const struct kv_slice keys[] = {text("a"), text("nope"), text("b"), text("a")};
    assert_int_equal(kv_result_count(apply(e, KV_OP_DEL, keys, 4)), 2);
    expect(e, "a", NULL);
    stats = kv_store_arena(e)->stats(e);
    assert_int_equal(stats.keys, 1);
    assert_int_equal(stats.bytes, 0);
    assert_int_equal(stats.pages, 0);
    assert_int_equal(set(e, text("x"), text("y")), KV_OK);
    expect_honest_digest(e);
    assert_int_equal(kv_result_code(apply(e, KV_OP_FLUSH, NULL, 0)), KV_OK);
    assert_int_equal(kv_engine_digest(e), 0);
    expect_honest_digest(e);
    expect(e, "x", NULL);
    stats = kv_store_arena(e)->stats(e);
    assert_int_equal(stats.keys, 0);
    kv_engine_close(e);
}

#define MODEL_KEYS 50

/* Random commands against a plain array; digest and snapshot on the way. */
TEST(test_against_a_model)
{
    struct kv_engine *e = open_engine();
    struct kv_engine *copy = open_engine();
    static char values[MODEL_KEYS][9000];
    static char value[9000];
    uint64_t seed = 5;
    for (int round = 0; round < 4000; round++) {
        char key[16];
        uint64_t k = next_random(&seed) % MODEL_KEYS, what = next_random(&seed) % 100;
        snprintf(key, sizeof key, "key%u", (unsigned)k);
        if (what < 70) {
            size_t len = 1 + next_random(&seed) % (next_random(&seed) % 10 == 0 ? 8998 : 60);
            memset(value, 'a' + (int)(next_random(&seed) % 26), len);
            value[len] = '\0';
            memcpy(values[k], value, len + 1);
            assert_int_equal(set(e, text(key), text(value)), KV_OK);
        } else if (what < 99) {
            assert_int_equal(del(e, key), values[k][0] != '\0');
            values[k][0] = '\0';
        } else if (round % 7 == 0) {
            apply(e, KV_OP_FLUSH, NULL, 0);
            memset(values, 0, sizeof values);
        }
        if (round % 200 == 0) {
            void *data = NULL;
            size_t len = 0;
            expect_honest_digest(e);
            assert_int_equal(kv_engine_snapshot(e, &data, &len), 0);
            assert_int_equal(len % 8, 0);
            assert_int_equal(kv_engine_restore(copy, data, len), 0);
            free(data);
            assert_int_equal(kv_engine_digest(copy), kv_engine_digest(e));
            expect_honest_digest(copy);
        }
    }
    for (unsigned k = 0; k < MODEL_KEYS; k++) {
        char key[16];
        snprintf(key, sizeof key, "key%u", k);
        expect(e, key, values[k][0] != '\0' ? values[k] : NULL);
    }
    kv_engine_close(copy);
    kv_engine_close(e);
}

/* Equal content, different past. */
TEST(test_digest_is_of_content)
{
    struct kv_engine *a = open_engine();
    struct kv_engine *b = open_engine();
    set(a, text("k"), text("v"));
    set(a, text("l"), text("w"));
    set(b, text("l"), text("w2"));
    set(b, text("gone"), text("x"));
    set(b, text("k"), text("v"));
    del(b, "gone");
    assert_int_not_equal(kv_engine_digest(a), kv_engine_digest(b));
    set(b, text("l"), text("w"));
    assert_int_equal(kv_engine_digest(a), kv_engine_digest(b));
    set(a, text("kv"), text(""));
    set(b, text("k"), text("v")); /* "k" + "v" is not "kv" + "" */
    assert_int_not_equal(kv_engine_digest(a), kv_engine_digest(b));
    kv_engine_close(b);
    kv_engine_close(a);
}

TEST(test_limits_refuse)
{
    const struct kv_engine_limits limits = {.keys = 4, .pages = 3};
    struct kv_engine *e = NULL;
    char two_pages[4097] = "";
    struct kv_slice big = {two_pages, sizeof two_pages};
    assert_int_equal(kv_engine_open(&limits, &e), 0);
    assert_int_equal(set(e, text("a"), big), KV_OK);
    assert_int_equal(set(e, text("b"), big), KV_FULL);
    assert_int_equal(set(e, text("b"), text("x")), KV_OK);
    assert_int_equal(set(e, text("c"), text("x")), KV_FULL);
    assert_int_equal(set(e, text("a"), big), KV_OK); /* in place of itself */
    assert_int_equal(set(e, text("c"), text("")), KV_OK);
    assert_int_equal(set(e, text("d"), text("")), KV_OK);
    assert_int_equal(set(e, text("e"), text("")), KV_TOO_MANY_KEYS);
    assert_int_equal(set(e, text("a"), text("x")), KV_OK);
    assert_int_equal(set(e, text("d"), text("x")), KV_OK);
    expect(e, "e", NULL);
    expect_honest_digest(e);
    kv_engine_close(e);
}

static void expect_malformed(struct kv_engine *e, const void *cmd, size_t len)
{
    void *copy = malloc(len != 0 ? len : 1);
    void *result = NULL;
    memcpy(copy, cmd, len);
    assert_int_equal(kv_engine_apply(e, 1, copy, len, &result), 0);
    assert_int_equal(kv_result_code(result), KV_MALFORMED);
    free(copy);
}

TEST(test_malformed_commands)
{
    struct kv_engine *e = open_engine();
    const struct kv_slice args[] = {text("key"), text("value")};
    size_t len;
    unsigned char *cmd = encode(KV_OP_SET, args, 2, &len);
    uint64_t seed = 3;
    set(e, text("k"), text("v"));
    uint64_t before = kv_engine_digest(e);
    for (size_t cut = 0; cut < 24; cut++) { /* 24: the first byte of padding */
        expect_malformed(e, cmd, cut);
    }
    for (size_t i = 0; i < 8 + 4; i++) { /* headers: no value but the right one */
        unsigned char whole = cmd[i];
        for (int bit = 0; bit < 8; bit++) {
            cmd[i] = whole ^ (unsigned char)(1 << bit);
            expect_malformed(e, cmd, len);
        }
        cmd[i] = whole;
    }
    free(cmd);
    char long_key[KV_MAX_KEY + 1] = "";
    const struct kv_slice too_long[] = {{long_key, sizeof long_key}, text("v")};
    cmd = encode(KV_OP_SET, too_long, 2, &len);
    expect_malformed(e, cmd, len);
    free(cmd);
    assert_int_equal(kv_engine_digest(e), before);
    unsigned malformed = 0;
    for (int round = 0; round < 20000; round++) {
        unsigned char garbage[64];
        void *result = NULL;
        for (size_t i = 0; i < sizeof garbage; i++) {
            garbage[i] = (unsigned char)next_random(&seed);
        }
        garbage[0] = 1 + garbage[0] % 2;
        garbage[1] = 0;
        garbage[2] = garbage[2] % 3;
        garbage[3] = 0;
        garbage[4] = sizeof garbage;
        memset(garbage + 5, 0, 3);
        garbage[9] = garbage[10] = garbage[11] = 0;
        assert_int_equal(kv_engine_apply(e, 1, garbage, sizeof garbage, &result), 0);
        malformed += kv_result_code(result) == KV_MALFORMED;
        expect_honest_digest(e);
    }
    assert_true(malformed > 10000 && malformed < 20000); /* some are commands, by chance */
    kv_engine_close(e);
}

TEST(test_a_bad_snapshot_changes_nothing)
{
    struct kv_engine *from = open_engine();
    struct kv_engine *e = open_engine();
    void *data = NULL;
    size_t len = 0;
    set(from, text("a"), text("some value"));
    set(from, text("b"), text("another"));
    set(e, text("mine"), text("kept"));
    assert_int_equal(kv_engine_snapshot(from, &data, &len), 0);
    for (size_t cut = 1; cut < len; cut++) {
        unsigned char *part = malloc(cut);
        memcpy(part, data, cut);
        assert_int_not_equal(kv_engine_restore(e, part, cut), 0);
        free(part);
    }
    unsigned char *bytes = data;
    size_t used = 32 + 2 * 8 + 1 + 10 + 1 + 7; /* behind it there is padding, which means nothing */
    for (size_t bit = 0; bit < used * 8; bit++) {
        bytes[bit / 8] ^= (unsigned char)(1u << bit % 8);
        if (kv_engine_restore(e, data, len) == 0) {
            fail_msg("bit %zu was believed", bit);
        }
        bytes[bit / 8] ^= (unsigned char)(1u << bit % 8);
        expect(e, "mine", "kept");
    }
    assert_int_equal(kv_engine_restore(e, data, len), 0);
    expect(e, "mine", NULL);
    expect(e, "a", "some value");
    assert_int_equal(kv_engine_restore(e, NULL, 0), 0);
    expect(e, "a", NULL);
    assert_int_equal(kv_engine_digest(e), 0);
    free(data);
    kv_engine_close(e);
    kv_engine_close(from);
}

/* A bit that flips in memory: the two digests part, and no snapshot carries it away. */
TEST(test_a_flip_shows)
{
    struct kv_engine *e = open_engine();
    struct kv_slice value = {0};
    void *data = NULL;
    size_t len = 0;
    set(e, text("k"), text("value"));
    assert_true(kv_engine_get(e, "k", 1, &value));
    unsigned char *stored = (unsigned char *)(uintptr_t)value.data;
    stored[2] ^= 1;
    assert_int_not_equal(kv_engine_digest(e), kv_engine_digest_memory(e));
    assert_int_equal(kv_engine_snapshot(e, &data, &len), RGUARD_ECHECKSUM);
    del(e, "k"); /* the difference stays: what was applied since is not proven right */
    assert_int_not_equal(kv_engine_digest(e), 0);
    kv_engine_close(e);
}

/* ---- in a window: each in a process of its own, because cmocka keeps SIGSEGV ----------------- */

struct entry
{
    struct kv_engine *engine;
    void *cmd;
    size_t len;
    void *result;
};

static int run_entry(void *user)
{
    struct entry *entry = user;
    return kv_engine_apply(entry->engine, 7, entry->cmd, entry->len, &entry->result);
}

enum outcome { ROLLED_BACK = 0, COMMITTED = 1, DAMAGED = 2, WRONG = 3 };

/* cmocka's asserts would go on with the next test, in the child as well. */
static bool holds(const struct kv_engine *e, const char *key, const char *value)
{
    struct kv_slice got = {0};
    return kv_engine_get(e, key, strlen(key), &got) && got.len == strlen(value) &&
           memcmp(got.data, value, got.len) == 0;
}

/* SET b in a window while @spec is armed on kv/apply. */
static int apply_with_fault(const char *spec, const char *off, uint32_t kind)
{
    struct kv_engine *e = NULL;
    rguard_window *w = NULL;
    struct rguard_violation v = {0};
    const struct kv_slice args[] = {text("b"), text("new")};
    struct rguard_window_options options = {.size = sizeof options};
    if (off != NULL) {
        setenv("RGUARD_TEST_OFF", off, 1);
    }
    if (rguard_guard_init(NULL) != 0 || kv_engine_open(NULL, &e) != 0) {
        return WRONG;
    }
    options.arenas = kv_engine_arenas(e, &options.n_arenas);
    for (unsigned i = 0; i < 600; i++) { /* b is none of the values that keep a guard page */
        set(e, (struct kv_slice){&i, sizeof i}, text("1"));
    }
    set(e, text("b"), text("old"));
    uint64_t before = kv_engine_digest(e);
    if (rguard_window_create(&options, &w) != 0 || rguard_fp_set("kv/apply", spec, NULL) != 0) {
        return WRONG;
    }
    struct entry entry = {.engine = e};
    entry.cmd = encode(KV_OP_SET, args, 2, &entry.len);
    int rc = rguard_window_run(w, 3, 7, run_entry, &entry, &v);
    if (rc == 0) {
        return kv_engine_digest(e) == kv_engine_digest_memory(e) ? COMMITTED : DAMAGED;
    }
    if (rc != RGUARD_EVIOLATION || v.kind != kind || v.class_ != RGUARD_CLASS_PRECISE ||
        v.index != 7 || kv_engine_digest(e) != before || kv_engine_digest_memory(e) != before) {
        return DAMAGED;
    }
    if (!holds(e, "b", "old")) {
        return DAMAGED;
    }
    rguard_fp_off_all();
    rc = rguard_window_run(w, 3, 7, run_entry, &entry, &v); /* the same entry again */
    return rc == 0 && holds(e, "b", "new") && kv_engine_digest(e) == kv_engine_digest_memory(e)
               ? ROLLED_BACK
               : WRONG;
}

/* SET in a window while the engine errs as @deed says: 0 when that is found as @kind and @class_. */
static int err_in_window(const char *deed, const char *detect, uint32_t kind, uint32_t class_)
{
    struct kv_engine_limits limits = {.detect = kv_detect_parse(detect)};
    struct rguard_window_options options = {.size = sizeof options};
    struct rguard_violation v = {0};
    struct kv_engine *e = NULL;
    rguard_window *w = NULL;
    char spec[64];
    const struct kv_slice args[] = {text("b"), text("new")};
    snprintf(spec, sizeof spec, "1*return(%s)", deed);
    if (rguard_guard_init(NULL) != 0 || kv_engine_open(&limits, &e) != 0) {
        return 1;
    }
    options.arenas = kv_engine_arenas(e, &options.n_arenas);
    if (rguard_window_create(&options, &w) != 0) {
        return 2;
    }
    struct entry entry = {.engine = e};
    entry.cmd = encode(KV_OP_SET, args, 2, &entry.len);
    for (int i = 0; i < 3; i++) { /* in order first: no false alarm, whatever is detected */
        if (rguard_window_run(w, 3, 6, run_entry, &entry, &v) != 0) {
            return 3;
        }
    }
    if (rguard_fp_set("kv/stray", spec, NULL) != 0 ||
        rguard_window_run(w, 3, 7, run_entry, &entry, &v) != RGUARD_EVIOLATION) {
        return 4;
    }
    return v.kind == kind && v.class_ == class_ ? 0 : 5;
}

TEST(test_the_engine_errs_and_it_is_found)
{
    struct rguard_guard_caps caps = {.size = sizeof caps};
    assert_int_equal(rguard_guard_caps(&caps), 0);
    bool audits = caps.userfaultfd_wp && caps.pagemap_scan;
    static const struct
    {
        const char *deed, *detect;
        uint32_t kind, class_;
    } cases[] = {
        {"oob_read", NULL, RGUARD_V_SLOT_GUARD, RGUARD_CLASS_PRECISE},
        {"use_after_free", "quarantine", RGUARD_V_USE_AFTER_FREE, RGUARD_CLASS_PRECISE},
        {"canary_smash", NULL, RGUARD_V_CANARY, RGUARD_CLASS_IMPRECISE},
        {"sealed_write", "audit,seal", RGUARD_V_SEALED_WRITE, RGUARD_CLASS_PRECISE},
        {"undeclared_write", "quarantine,audit", RGUARD_V_UNDECLARED_WRITE, RGUARD_CLASS_IMPRECISE},
        {"stack_overflow", NULL, RGUARD_V_STACK_OVERFLOW, RGUARD_CLASS_IMPRECISE},
        {"wild_pointer", "seal,nonsense", RGUARD_V_WILD, RGUARD_CLASS_IMPRECISE},
    };
#ifdef __SANITIZE_ADDRESS__
    skip();
#endif
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        int status = 0;
        fflush(NULL);
        pid_t pid = fork();
        if (pid == 0) {
            static const int signals[] = {SIGSEGV, SIGBUS, SIGILL, SIGFPE, SIGABRT};
            for (size_t k = 0; k < sizeof signals / sizeof signals[0]; k++) {
                signal(signals[k], SIG_DFL);
            }
            _exit(err_in_window(cases[i].deed, cases[i].detect, cases[i].kind, cases[i].class_));
        }
        assert_int_equal(waitpid(pid, &status, 0), pid);
        bool unseen = strcmp(cases[i].deed, "undeclared_write") == 0 && !audits;
        if (!WIFEXITED(status) || WEXITSTATUS(status) != (unseen ? 4 : 0)) {
            fail_msg("%s: status %d", cases[i].deed, status);
        }
    }
}

/* DEL and FLUSH touch the most; an abort must bring all of it back. */
static int run_and_cancel(void *user)
{
    int rc = run_entry(user);
    return rc != 0 ? rc : -ECANCELED;
}

static int cancel_every_command(const char *off)
{
    struct rguard_window_options options = {.size = sizeof options};
    struct rguard_violation v;
    struct kv_engine *e = NULL;
    rguard_window *w = NULL;
    const struct kv_slice args[] = {text("1"), text("2"), text("3")};
    struct
    {
        enum kv_op op;
        unsigned n;
    } commands[] = {{KV_OP_FLUSH, 0}, {KV_OP_DEL, 3}, {KV_OP_SET, 2}};
    if (off != NULL) {
        setenv("RGUARD_TEST_OFF", off, 1);
    }
    if (kv_engine_open(NULL, &e) != 0) {
        return WRONG;
    }
    options.arenas = kv_engine_arenas(e, &options.n_arenas);
    if (rguard_window_create(&options, &w) != 0) {
        return WRONG;
    }
    for (unsigned i = 0; i < 500; i++) {
        char key[16];
        snprintf(key, sizeof key, "%u", i);
        set(e, text(key), text(key));
    }
    uint64_t before = kv_engine_digest(e);
    for (size_t i = 0; i < sizeof commands / sizeof commands[0]; i++) {
        struct entry entry = {.engine = e};
        struct kv_engine_stats stats;
        entry.cmd = encode(commands[i].op, args, commands[i].n, &entry.len);
        int rc = rguard_window_run(w, 1, 1, run_and_cancel, &entry, &v);
        stats = kv_store_arena(e)->stats(e);
        if (rc != -ECANCELED || kv_engine_digest(e) != before ||
            kv_engine_digest_memory(e) != before || stats.keys != 500 || !holds(e, "1", "1")) {
            return DAMAGED;
        }
        free(entry.cmd);
    }
    rguard_window_destroy(w);
    kv_engine_close(e);
    return ROLLED_BACK;
}

/* What the child exits with, or 100 + the signal. */
static int outcome_of(pid_t pid)
{
    int status = 0;
    assert_true(pid > 0);
    assert_int_equal(waitpid(pid, &status, 0), pid);
    return WIFEXITED(status) ? WEXITSTATUS(status) : 100 + WTERMSIG(status);
}

/* @spec NULL: the commands are cancelled instead. */
static int in_child(const char *spec, const char *off, uint32_t kind)
{
    fflush(NULL);
    pid_t pid = fork();
    if (pid == 0) {
        _exit(spec != NULL ? apply_with_fault(spec, off, kind) : cancel_every_command(off));
    }
    return outcome_of(pid);
}

static int child_of(int (*body)(void), const char *off)
{
    fflush(NULL);
    pid_t pid = fork();
    if (pid == 0) {
        signal(SIGSEGV, SIG_DFL);
        if (off != NULL) {
            setenv("RGUARD_TEST_OFF", off, 1);
        }
        _exit(body());
    }
    return outcome_of(pid);
}

/* ---- damage that was not stopped: it is read by nobody ------------------------------------------- */

#define FLIP_KEYS 5u /* k0 to k4; k5 to k9 are not there */

/* Whatever is answered is right. @return how many answers were refused, -1: one was wrong. */
static int ask_everything(struct kv_engine *e, const void *snapshot, size_t size)
{
    static unsigned char room[KV_SHORT_VALUE];
    struct kv_engine_stats stats;
    void *data = NULL;
    size_t len = 0;
    int refused = 0;
    for (unsigned i = 0; i < 2 * FLIP_KEYS; i++) {
        const char key[] = {'k', (char)('0' + i)};
        int rc = read_value(e, (struct kv_slice){key, sizeof key}, room, &len);
        bool right =
            i < FLIP_KEYS ? rc == 1 && len == i && memcmp(room, "value", len) == 0 : rc == 0;
        if (!right && rc != RGUARD_ECHECKSUM) {
            return -1;
        }
        refused += !right;
    }
    stats = kv_store_arena(e)->stats(e);
    int rc = kv_store_arena(e)->check(e);
    refused += rc != 0;
    bool right = rc != 0 || stats.keys == FLIP_KEYS;
    rc = kv_engine_snapshot(e, &data, &len);
    refused += rc != 0;
    right = right && (rc == RGUARD_ECHECKSUM ||
                      (rc == 0 && len == size && memcmp(data, snapshot, size) == 0));
    free(data);
    return right ? refused : -1;
}

__attribute__((no_sanitize("address"))) static void flip(unsigned char *p, unsigned bit)
{
    *(volatile unsigned char *)p ^= (unsigned char)(1u << bit);
}

/* Every bit of both arenas in turn: nodes, keys, values, links, counters. */
static int flip_every_bit(void)
{
    const struct kv_engine_limits limits = {
        .buckets = 2, .samples = 2, .node_bytes = 1u << 16, .value_bytes = 1u << 20};
    struct kv_engine *e = NULL;
    void *snapshot = NULL;
    size_t n_arenas, size = 0;
    int noticed = 0;
    if (kv_engine_open(&limits, &e) != 0) {
        return WRONG;
    }
    for (unsigned i = 0; i < FLIP_KEYS; i++) {
        const char key[] = {'k', (char)('0' + i)};
        set(e, (struct kv_slice){key, sizeof key}, (struct kv_slice){"value", i});
    }
    if (kv_engine_snapshot(e, &snapshot, &size) != 0 || ask_everything(e, snapshot, size) != 0) {
        return WRONG;
    }
    rguard_arena *nodes = kv_engine_arenas(e, &n_arenas)[0];
    for (size_t at = 0; at < nodes->used_pages * (size_t)4096 * 8; at++) {
        flip(nodes->body + at / 8, at % 8);
        int refused = ask_everything(e, snapshot, size);
        flip(nodes->body + at / 8, at % 8);
        if (refused < 0) {
            return DAMAGED;
        }
        noticed += refused > 0;
    }
    for (unsigned i = 1; i < FLIP_KEYS; i++) {
        const char key[] = {'k', (char)('0' + i)};
        struct kv_slice value;
        (void)kv_engine_get(e, key, sizeof key, &value);
        for (unsigned bit = 0; bit < 8 * i; bit++) {
            flip((unsigned char *)(uintptr_t)value.data + bit / 8, bit % 8);
            int refused = ask_everything(e, snapshot, size);
            flip((unsigned char *)(uintptr_t)value.data + bit / 8, bit % 8);
            if (refused != 2) { /* this key, and the snapshot */
                return DAMAGED;
            }
        }
    }
    free(snapshot);
    kv_engine_close(e);
    /* two segments of two buckets; of each node link, sums, lengths and key; two addresses of values, and two
     * values; the root */
    return noticed == 8 * (6 * 8 + (int)FLIP_KEYS * (20 + 2) + 2 * 8 + 3 + 4 + 64) ? ROLLED_BACK
                                                                                   : WRONG;
}

struct question
{
    const struct kv_engine *engine;
    const char *key;
    unsigned char room[KV_SHORT_VALUE];
    size_t len;
};

static int ask(void *user)
{
    struct question *q = user;
    return read_value(q->engine, text(q->key), q->room, &q->len);
}

/* @site damages what SET b stores, in a window that commits. Then b is read, and written again. */
static int damage_then_use(const char *site)
{
    static struct question q = {.key = "b"};
    struct rguard_window_options options = {.size = sizeof options};
    const struct kv_slice args[] = {text("b"), text("new")};
    const struct kv_engine_limits limits = {.buckets = 1};
    struct rguard_violation v = {0};
    struct kv_engine *e = NULL;
    rguard_window *w = NULL;
    if (rguard_guard_init(NULL) != 0 || kv_engine_open(&limits, &e) != 0) {
        return WRONG;
    }
    options.arenas = kv_engine_arenas(e, &options.n_arenas);
    if (rguard_window_create(&options, &w) != 0 || rguard_fp_set(site, "1*bitflip(1)", NULL) != 0) {
        return WRONG;
    }
    struct entry entry = {.engine = e};
    entry.cmd = encode(KV_OP_SET, args, 2, &entry.len);
    if (rguard_window_run(w, 3, 7, run_entry, &entry, &v) != 0) {
        return WRONG;
    }
    q.engine = e;
    if (rguard_window_read(w, 3, 7, ask, &q, &v) != RGUARD_EVIOLATION || v.kind != RGUARD_V_VALUE ||
        v.class_ != RGUARD_CLASS_IMPRECISE) {
        return DAMAGED;
    }
    /* Who writes b has to find it first; of the old value he needs nothing. */
    bool found = strcmp(site, "kv/node") == 0;
    int rc = rguard_window_run(w, 3, 8, run_entry, &entry, &v);
    return rc == (found ? RGUARD_EVIOLATION : 0) && (!found || v.kind == RGUARD_V_VALUE)
               ? ROLLED_BACK
               : WRONG;
}

static int use_damaged_value(void)
{
    return damage_then_use("kv/apply");
}

static int use_damaged_key(void)
{
    return damage_then_use("kv/node");
}

TEST(test_no_damage_is_read)
{
    static int (*const cases[])(void) = {use_damaged_value, use_damaged_key, flip_every_bit};
    size_t n = sizeof cases / sizeof cases[0];
#ifdef __SANITIZE_ADDRESS__
    n--; /* ASan ends the process where a length is damaged */
#endif
    for (size_t i = 0; i < n; i++) {
        assert_int_equal(child_of(cases[i], NULL), ROLLED_BACK);
#ifdef RGUARD_TESTING
        assert_int_not_equal(child_of(cases[i], "expect"), ROLLED_BACK);
#endif
    }
}

TEST(test_an_overrun_is_rolled_back)
{
#ifdef __SANITIZE_ADDRESS__
    skip(); /* ASan reports first and ends the process */
#endif
    assert_int_equal(in_child("overrun(1)", NULL, RGUARD_V_SLOT_GUARD), ROLLED_BACK);
    assert_int_equal(in_child("overrun(64)", NULL, RGUARD_V_SLOT_GUARD), ROLLED_BACK);
}

/* Overruns a value outside the sample by one byte, reloads, and repeats the index. */
static int overrun_outside_the_sample(void)
{
    struct rguard_window_options options = {.size = sizeof options};
    const struct kv_slice args[] = {text("b"), text("new")};
    struct rguard_violation first = {0}, second = {0};
    struct kv_engine *e = NULL;
    rguard_window *w = NULL;
    void *data;
    size_t len;
    if (rguard_guard_init(NULL) != 0 ||
        kv_engine_open(&(struct kv_engine_limits){.samples = 1}, &e) != 0) {
        return WRONG;
    }
    set(e, text("a"), text("keeps its guard page"));
    set(e, text("b"), text("old"));
    options.arenas = kv_engine_arenas(e, &options.n_arenas);
    if (rguard_window_create(&options, &w) != 0 || kv_engine_snapshot(e, &data, &len) != 0 ||
        rguard_fp_set("kv/apply", "overrun(1)", NULL) != 0) {
        return WRONG;
    }
    struct entry entry = {.engine = e};
    entry.cmd = encode(KV_OP_SET, args, 2, &entry.len);
    kv_store_arena(e)->sample(e, 0);
    if (rguard_window_run(w, 3, 7, run_entry, &entry, &first) != RGUARD_EVIOLATION ||
        kv_engine_restore(e, data, len) != 0) {
        return DAMAGED;
    }
    entry.cmd = encode(KV_OP_SET, (struct kv_slice[]){text("c"), text("new")}, 2, &entry.len);
    (void)rguard_window_run(w, 3, 7, run_entry, &entry, &second);
    return first.kind == RGUARD_V_CANARY && second.kind == RGUARD_V_SLOT_GUARD ? ROLLED_BACK
                                                                               : WRONG;
}

TEST(test_an_overrun_outside_the_sample_meets_a_canary_and_then_a_guard)
{
#ifdef __SANITIZE_ADDRESS__
    skip(); /* ASan reports first and ends the process */
#endif
    assert_int_equal(child_of(overrun_outside_the_sample, NULL), ROLLED_BACK);
}

TEST(test_a_double_free_is_rolled_back)
{
    assert_int_equal(in_child("double_free", NULL, RGUARD_V_DOUBLE_FREE), ROLLED_BACK);
}

TEST(test_a_flip_is_stored_and_digested)
{
    assert_int_equal(in_child("bitflip", NULL, RGUARD_V_NONE), COMMITTED);
}

/* Without its detector each fault goes through. */
TEST(test_detectors_off)
{
#ifdef RGUARD_TESTING
    assert_int_not_equal(in_child("overrun(1)", "guard_pages", RGUARD_V_SLOT_GUARD), ROLLED_BACK);
    assert_int_not_equal(in_child("double_free", "double_free", RGUARD_V_DOUBLE_FREE), ROLLED_BACK);
    assert_int_not_equal(in_child(NULL, "undo", RGUARD_V_NONE), ROLLED_BACK);
#else
    skip();
#endif
}

TEST(test_every_command_can_be_undone)
{
    assert_int_equal(in_child(NULL, NULL, RGUARD_V_NONE), ROLLED_BACK);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
