/* SPDX-License-Identifier: Apache-2.0 */
/* A ledger that forgets rguard_touch(), in each way and under each option, and what it is told.
 *
 *     test_forgotten MISTAKE WORDS    is that ledger, on three replicas; has() shows the words
 *     test_forgotten                  runs it, and reads what it prints */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "cluster.h"
#include "ports.h"
#include "sh.h"
#include "unit.h"

#define WRITES   6u
#define PATIENCE 20000u

/* ---- the ledger ------------------------------------------------------------------------------ */

struct account
{
    uint64_t number, sum;
};

static struct ledger
{
    struct rguard_engine engine;
    rguard_arena *arena;
    uint64_t *entries; /* always declared, and all that the digest knows */
    struct account *neighbour, *account;
    bool has_failed;
} ledgers[3];

static const char *mistake, *words;

static bool is(const char *name)
{
    return strcmp(mistake, name) == 0;
}

static bool has(const char *word)
{
    return strstr(words, word) != NULL;
}

static void credit(struct ledger *l)
{
    struct account *a = l->account, next = {a->number, a->sum + ((uint64_t)1 << 32) + 1};
    struct account *to = rguard_writable(l->arena, a);
    volatile size_t all = sizeof next;
    if (is("right") || is("outside") || (is("rare") && *l->entries != 3)) {
        rguard_touch(&a->sum, sizeof a->sum);
    } else if (is("field") || is("memcpy")) {
        rguard_touch(&a->number, sizeof a->number);
    } else if (is("short")) {
        rguard_touch(&a->sum, sizeof a->sum / 2);
    } else if (is("neighbour")) {
        rguard_touch(l->neighbour, sizeof *a);
        *(volatile uint64_t *)rguard_writable(l->arena, l->neighbour) = 1;
    } else if (is("pointer")) {
        rguard_touch(&l->account, sizeof(void *));
    }
    if (is("memcpy")) {
        memcpy(to, &next, all); /* the copy */
    } else {
        *(volatile uint64_t *)&to->sum = next.sum; /* the store */
    }
    if (is("late")) {
        rguard_touch(a, sizeof *a);
    }
}

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    struct ledger *l = user;
    void *note;
    (void)index, (void)cmd, (void)len, (void)result;
    rguard_touch(l->entries, sizeof *l->entries);
    ++*(uint64_t *)rguard_writable(l->arena, l->entries);
    if (!is("rare") || *l->entries <= 3) {
        credit(l);
    }
    if (rguard_alloc(l->arena, 200, &note) != 0) {
        return -ENOMEM;
    }
    memset(rguard_writable(l->arena, note), 1, 200);
    if (l == &ledgers[0] && *l->entries == WRITES && !l->has_failed) {
        l->has_failed = true;
        if (has("fault")) {
            rguard_free(l->arena, note);
        } else if (has("damage")) {
            rguard_window_raise(RGUARD_V_CANARY);
        }
    }
    return rguard_free(l->arena, note);
}

static void *zeroed(rguard_arena *arena, size_t len)
{
    void *p;
    assert_int_equal(rguard_alloc(arena, len, &p), 0);
    memset(rguard_writable(arena, p), 0, len);
    return p;
}

static int no_snapshot(void *user, void **data, size_t *len)
{
    (void)user, (void)data, (void)len;
    return -EAGAIN;
}

static int make_empty(void *user, const void *data, size_t len)
{
    struct ledger *l = user;
    (void)data, (void)len;
    assert_int_equal(rguard_unseal(l->arena), 0);
    assert_int_equal(rguard_arena_reset(l->arena), 0);
    l->entries = zeroed(l->arena, 1000); /* another size, so another page */
    l->neighbour = zeroed(l->arena, sizeof *l->neighbour);
    l->account = zeroed(l->arena, sizeof *l->account);
    return rguard_seal(l->arena);
}

static uint64_t digest(void *user)
{
    return *((struct ledger *)user)->entries;
}

/* ---- its cluster ----------------------------------------------------------------------------- */

static void on_log(void *user, int level, const char *line)
{
    if (level >= RGUARD_LOG_WARN) {
        fprintf(stderr, "node %d: %s\n", (int)((struct ledger *)user - ledgers) + 1, line);
    }
}

static void start(struct cluster *c, unsigned i)
{
    struct ledger *l = &ledgers[i];
    struct test_node *node = &c->nodes[i];
    const struct rguard_arena_options memory = {
        .size = sizeof memory,
        .name = "ledger",
        .bytes = 1 << 20,
        .slots = has("quarantine") ? RGUARD_SLOTS_QUARANTINED : RGUARD_SLOTS_PACKED,
        .seal = has("audit")   ? RGUARD_SEAL_AUDIT
                : has("alias") ? RGUARD_SEAL_ALIAS
                : has("pkey")  ? RGUARD_SEAL_PKEY
                               : RGUARD_SEAL_CANARY};
    assert_int_equal(rguard_arena_create(&memory, &l->arena), 0);
    assert_int_equal(make_empty(l, NULL, 0), 0);
    l->engine = (struct rguard_engine){.size = sizeof l->engine,
                                       .user = l,
                                       .apply = apply,
                                       .snapshot = has("minimal") ? NULL : no_snapshot,
                                       .restore = has("minimal") ? NULL : make_empty,
                                       .digest = has("digest") ? digest : NULL,
                                       .arenas = &l->arena,
                                       .n_arenas = 1};
    const struct rguard_replica_options o = {
        .size = sizeof o,
        .raft = &node->raft,
        .loop = &c->loop,
        .dir = node->dir,
        .id = i + 1,
        .address = node->address,
        .peers = c->peers,
        .n_peers = c->n,
        .engine = &l->engine,
        .election_ms = c->election_ms,
        .heartbeat_ms = c->heartbeat_ms,
        .image_every = has("images"),
        .policy = has("abort") ? RGUARD_POLICY_ABORT : RGUARD_POLICY_REWIND,
        .log = on_log,
        .log_user = l};
    assert_int_equal(rguard_replica_open(&o, &node->rep, NULL, 0), 0);
    node->up = true;
    (void)rguard_replica_start(node->rep, NULL, 0);
}

static unsigned stopped(struct cluster *c)
{
    unsigned n = 0;
    for (unsigned i = 0; i < c->n; i++) {
        n += cluster_info(c, i).ladder == RGUARD_LADDER_POISONED;
    }
    return n;
}

static bool all_stopped(struct cluster *c)
{
    return stopped(c) == c->n;
}

static bool at_rest(struct cluster *c)
{
    return stopped(c) > c->n / 2 || cluster_has_converged(c);
}

static int run_ledger(void)
{
    static struct cluster c;
    cluster_init(&c, has("alone") ? 1 : 3);
    if (has("abort")) { /* the same again after a restart */
        snprintf(c.nodes[0].dir, sizeof c.nodes[0].dir, "%s/kept", getenv("TMPDIR"));
        snprintf(c.nodes[0].address, sizeof c.nodes[0].address, "%s", getenv("ADDRESS"));
    }
    for (unsigned i = 0; i < c.n; i++) {
        start(&c, i);
    }
    while (cluster_until(&c, at_rest, PATIENCE) && stopped(&c) == 0) {
        for (unsigned i = 0; i < (has("two") ? 2 : c.n) && has("scrub"); i++) {
            (void)rguard_replica_scrub(c.nodes[i].rep, 0);
            ledgers[i].neighbour->sum += is("outside") ? 7 : has("flips");
            (void)rguard_replica_scrub(c.nodes[i].rep, 0);
        }
        /* A rebuild may take several turns of the loop, and the count is too low until it ends. */
        if (!cluster_until(&c, at_rest, PATIENCE) || stopped(&c) > 0 ||
            *ledgers[0].entries >= WRITES) {
            break;
        }
        cluster_write(&c, 1, 1);
        cluster_run(&c, has("images") ? 30 : 0);
    }
    if (stopped(&c) > 0) {
        (void)cluster_until(&c, all_stopped, PATIENCE);
    }
    printf("stopped %u, sum %u, reloads %u\n", stopped(&c), (uint32_t)ledgers[0].account->sum,
           (unsigned)cluster_info(&c, 0).reloads);
    cluster_destroy(&c);
    return 0;
}

/* ---- what it is told ------------------------------------------------------------------------- */

static const char *const mistakes[] = {"missing", "field",  "short",  "neighbour",
                                       "late",    "memcpy", "pointer"};
#define N_MISTAKES (sizeof mistakes / sizeof mistakes[0])

static const char *self;
static char dir[64];

static void expect(const char *env, const char *made, const char *with, const char *told)
{
    (void)sh_run("ulimit -c 0; TMPDIR=%s %s %s %s %s", dir, env, self, made, with);
    sh_printed(told);
}

static void need_audit(void)
{
    struct rguard_guard_caps caps = {.size = sizeof caps};
    if (rguard_guard_caps(&caps) != 0 || !caps.userfaultfd_wp || !caps.pagemap_scan) {
        skip();
    }
}

TEST(strict_mode_shows_the_line)
{
    for (size_t i = 0; i < N_MISTAKES; i++) {
        char line[64];
        sh_run("grep -n '; /. the %s' %s", strcmp(mistakes[i], "memcpy") == 0 ? "copy" : "store",
               __FILE__);
        snprintf(line, sizeof line, "test_forgotten.c:%d", atoi(sh_output));
        expect("RGUARD_STRICT=1", mistakes[i], "alone", "(16 bytes) in arena ledger");
        sh_printed("call rguard_touch(slot, 16) before it");
        assert_null(strstr(sh_output, "stopped"));
#if defined(__x86_64__) && !defined(__SANITIZE_ADDRESS__)
        sh_printed(line);
#endif
    }
}

TEST(strict_mode_takes_every_arena)
{
    static const char *const arenas[] = {"alone,quarantine", "alone,alias", "alone,pkey",
                                         "alone,audit"};
    for (size_t i = 0; i < sizeof arenas / sizeof arenas[0]; i++) {
        expect("RGUARD_STRICT=1", "right", arenas[i], "stopped 0, sum 6, reloads 0");
        expect("RGUARD_STRICT=1", "short", arenas[i], "undeclared write to byte 12 of the slot");
    }
    expect("RGUARD_STRICT=1 RGUARD_FORCE=no-madv-guard", "right", arenas[0], "stopped 0, sum 6");
}

TEST(no_rewind_leaves_a_wrong_sum)
{
    for (size_t i = 0; i < N_MISTAKES; i++) {
        expect("", mistakes[i], "alone,fault,digest", "stopped 0, sum 6");
        sh_printed("call rguard_touch(slot, 16) before it");
    }
    expect("", "missing", "fault,digest", "stopped 0, sum 6, reloads 1");
    expect("", "right", "alone,fault,digest", "stopped 0, sum 6, reloads 0");
    expect("RGUARD_TEST_OFF=examine", "missing", "alone,fault,digest", "sum 7");
}

TEST(no_rewind_without_a_digest)
{
    expect("RGUARD_TEST_OFF=examine", "missing", "alone,fault", "stopped 0, sum 6, reloads 1");
    sh_printed("the engine has no digest()");
    expect("RGUARD_TEST_OFF=examine,rewind_proof", "missing", "alone,fault", "sum 7");
}

TEST(an_engine_of_apply_alone_is_rewound)
{
    expect("", "right", "alone,fault,minimal", "stopped 0, sum 6, reloads 0");
}

TEST(no_image_leaves_a_wrong_sum)
{
    expect("", "rare", "alone,damage,digest,images", "stopped 0, sum 3");
    expect("", "right", "alone,damage,digest,images", "from the image");
    expect("RGUARD_TEST_OFF=image_proof", "rare", "alone,damage,digest,images", "sum 2");
}

TEST(the_scrubber_stops_all_at_its_first_finding)
{
    expect("", "missing", "scrub,digest", "stopped 3");
    sh_printed("reloads 0");
    sh_printed("undeclared write to byte 8 of the slot");
    expect("", "right", "alone,scrub,digest", "stopped 0, sum 6, reloads 0");
    expect("", "right", "alone,scrub,flips", "stopped 0, sum 6, reloads 7");
}

TEST(writes_outside_apply_end_the_reloads)
{
    expect("", "outside", "alone,scrub", "stopped 1");
    sh_printed("in arena ledger, or one of the 1 after it, has changed undeclared");
}

TEST(an_audit_stops_all)
{
    need_audit();
    expect("", "missing", "audit,digest", "stopped 3");
    sh_printed("undeclared write to byte 8 of the slot");
}

TEST(the_last_one_stops_with_its_peers)
{
    expect("", "missing", "scrub,two", "node 3: poisoned: two peers have stopped");
}

TEST(policy_abort_ends_one_process_only)
{
    char env[64];
    snprintf(env, sizeof env, "ADDRESS=127.0.0.1:%u", free_port());
    sh_exited(sh_run("mkdir %s/kept", dir), 0);
    expect(env, "missing", "alone,scrub,abort", "policy is abort");
    sh_printed("call rguard_touch() before each write");
    expect(env, "missing", "alone,scrub,abort", "stopped 1");
    sh_printed("undeclared write to byte 8 of the slot");
    expect(env, "right", "alone,scrub,abort", "stopped 0, sum 6");
}

int main(int argc, char **argv)
{
    if (argc == 3) {
        mistake = argv[1];
        words = argv[2];
        return run_ledger();
    }
    self = argv[0];
    sh_make_dir(dir, sizeof dir);
    int failed = run_all_tests(NULL, NULL);
    return sh_remove_dir(dir) != 0 ? 1 : failed;
}
