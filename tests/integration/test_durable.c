/* SPDX-License-Identifier: Apache-2.0 */
/* An engine without arenas whose state outlives its process: a count of the entries that it was
 * given, in memory that the test shares with one child after another. */
#include <stdint.h>

#include <raftguard/raftlog.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>
#include <uv.h>

#include "ports.h"
#include "sh.h"
#include "unit.h"

#define REFUSED 3

static struct database
{
    struct rguard_mark mark;
    uint64_t count;
    unsigned restores;
} *db;

/* One life of the process. */
static struct life
{
    unsigned writes, snapshot_every;
    const char *call; /* of the engine, in which @deed is done once */
    void (*deed)(void);
    bool no_rollback;
    int founding;
} life;

static uint64_t uncommitted;
static rguard_replica *replica;
static char home[64], dir[96], address[32];

/* ---- the engine ------------------------------------------------------------------------------ */

static void in(const char *call)
{
    if (life.call != NULL && strcmp(life.call, call) == 0) {
        life.call = NULL;
        life.deed();
    }
}

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)cmd, (void)len, (void)result;
    uncommitted++;
    in("apply");
    return 0;
}

static void rollback(void *user)
{
    (void)user;
    uncommitted = 0;
}

static int commit(void *user, const struct rguard_mark *mark)
{
    in("commit");
    db->count += uncommitted;
    db->mark = *mark;
    rollback(user);
    return 0;
}

static int durable(void *user, struct rguard_mark *mark)
{
    (void)user;
    in("durable");
    *mark = db->mark;
    return mark->index == 0 && db->count == 0 ? RGUARD_EEMPTY : 0;
}

static uint64_t digest(void *user)
{
    (void)user;
    in("digest");
    return db->count;
}

static int snapshot(void *user, void **data, size_t *len)
{
    (void)user;
    in("snapshot");
    *len = sizeof db->count;
    *data = memcpy(malloc(*len), &db->count, *len);
    return 0;
}

/* In place, and the old applied position stays. */
static int restore(void *user, const void *data, size_t len)
{
    (void)user;
    db->restores++;
    db->count = 0;
    in("restore");
    if (len > 0) {
        memcpy(&db->count, data, sizeof db->count);
    }
    return 0;
}

static void be_killed(void)
{
    raise(SIGKILL);
}

static void err_in_time(void)
{
    rguard_window_raise(RGUARD_V_INJECTED);
}

static void find_damage_then_die_in_restore(void)
{
    life.call = "restore";
    life.deed = be_killed;
    rguard_window_raise(RGUARD_V_VALUE);
}

static void store_wildly(void)
{
    char *volatile nowhere = (char *)16;
    *nowhere = 1;
}

static void give_up(void)
{
    abort();
}

/* ---- its process ----------------------------------------------------------------------------- */

static void to_log(void *user, int level, const char *line)
{
    (void)user, (void)level;
    dprintf(STDERR_FILENO, "log: %s\n", line);
}

static void answered(void *user, int status, void *result, uint64_t index)
{
    (void)status, (void)result, (void)index;
    *(bool *)user = true;
}

static int look(void *user)
{
    (void)user;
    in("read");
    return 0;
}

static void work(uv_loop_t *loop)
{
    for (unsigned i = 0; i < life.writes; i++) {
        bool done = false;
        while (rguard_propose(replica, "+", 1, answered, &done) != 0) {
            uv_run(loop, UV_RUN_ONCE);
        }
        while (!done) {
            uv_run(loop, UV_RUN_ONCE);
        }
    }
    while (life.snapshot_every != 0 && sh_count_names(dir, "snapshot-") == 0) {
        uv_run(loop, UV_RUN_ONCE);
    }
    (void)rguard_replica_read(replica, look, NULL);
}

static int live(void)
{
    struct raft raft;
    char why[512] = "a read before the start";
    const struct rguard_engine engine = {.size = sizeof engine,
                                         .apply = apply,
                                         .commit = commit,
                                         .rollback = life.no_rollback ? NULL : rollback,
                                         .durable = durable,
                                         .digest = digest,
                                         .snapshot = snapshot,
                                         .restore = restore};
    const struct rguard_replica_options options = {.size = sizeof options,
                                                   .raft = &raft,
                                                   .loop = uv_default_loop(),
                                                   .dir = dir,
                                                   .id = 1,
                                                   .address = address,
                                                   .peers = &(struct rguard_peer){1, address},
                                                   .n_peers = 1,
                                                   .engine = &engine,
                                                   .snapshot_threshold = life.snapshot_every,
                                                   .wal_segment_bytes = 1 << 20,
                                                   .max_entry_bytes = 1 << 16,
                                                   .policy = RGUARD_POLICY_REWIND,
                                                   .founding = life.founding,
                                                   .log = to_log};
    if (rguard_replica_open(&options, &replica, why, sizeof why) != 0 ||
        rguard_replica_read(replica, look, NULL) != RGUARD_ESTATE ||
        rguard_replica_start(replica, why, sizeof why) != 0) {
        to_log(NULL, 0, why);
        return REFUSED;
    }
    work(options.loop);
    _exit(0); /* nothing is closed, and a worker may still read what is on this stack */
}

/* How it has ended; what it has said is in sh_output. */
static int run(struct life next)
{
    pid_t pid = fork();
    if (pid == 0) {
        life = next;
        alarm(SH_PATIENCE_S);
        signal(SIGSEGV, SIG_DFL); /* was cmocka's */
        _exit(chdir(home) == 0 && freopen("said", "w", stderr) != NULL ? live() : 1);
    }
    int code = sh_wait(pid);
    (void)sh_read(home, "said");
    return code;
}

#define RUN(code, ...) sh_exited(run((struct life){__VA_ARGS__}), code)

static void shell(const char *command)
{
    sh_exited(sh_run("cd %s && %s", home, command), 0);
}

static void empty_directory(void)
{
    shell("rm -rf 1 && mkdir 1");
}

static int begin(void **state)
{
    (void)state;
    sh_make_dir(home, sizeof home);
    snprintf(dir, sizeof dir, "%s/1", home);
    snprintf(address, sizeof address, "127.0.0.1:%u", free_port());
    empty_directory();
    *db = (struct database){.count = 0};
    return 0;
}

static int end(void **state)
{
    (void)state;
    return sh_remove_dir(home);
}

/* ---- cases ----------------------------------------------------------------------------------- */

TEST_WITH(test_nothing_is_applied_twice, begin, end)
{
    RUN(0, .writes = 5);
    RUN(0, .writes = 25, .snapshot_every = 10);
    RUN(0, .writes = 5);
    assert_int_equal(db->count, 35);
    assert_int_equal(db->restores, 1);
}

TEST_WITH(test_commits_that_were_not_synced, begin, end)
{
    RUN(0, .writes = 2);
    const struct database synced = *db;
    RUN(0, .writes = 3);
    *db = synced;
    RUN(0, .writes = 25, .snapshot_every = 10);
    sh_printed("is kept");
    assert_int_equal(db->count, 30);
    *db = synced;
    RUN(0, .writes = 1);
    sh_printed("the snapshot is newer");
    assert_int_equal(db->count, 31);
}

TEST_WITH(test_ahead_of_the_log, begin, end)
{
    RUN(0, .writes = 2);
    shell("cp -a 1 old");
    RUN(0, .writes = 9);
    shell("rm -r 1 && cp -a old 1");
    RUN(REFUSED, .writes = 1);
    sh_printed("--founding from-state");
    empty_directory();
    RUN(0, .writes = 1, .founding = RGUARD_FOUNDING_FROM_STATE);
    assert_int_equal(db->count, 12);
}

TEST_WITH(test_a_foreign_state_is_left_alone, begin, end)
{
    RUN(0, .writes = 2);
    const struct database stranger = *db;
    empty_directory();
    RUN(REFUSED, .writes = 1);
    sh_printed("does not belong to");
    assert_int_equal(db->count, 2);
    *db = (struct database){.count = 0};
    RUN(0, .writes = 5);
    *db = stranger;
    RUN(REFUSED, .writes = 1);
    assert_int_equal(db->count, 2);
}

TEST_WITH(test_the_durable_file_is_damaged, begin, end)
{
    RUN(0, .writes = 5);
    shell("printf spoilt | dd of=1/durable conv=notrunc");
    db->mark.origin++; /* a foreign state */
    RUN(REFUSED, .writes = 1);
    db->mark.origin--;
    db->count = 99; /* it may have been given up */
    RUN(0, .writes = 1);
    assert_int_equal(db->count, 6);
    RUN(0, .writes = 1);
    sh_printed("is kept");
}

TEST_WITH(test_killed_in_a_restore, begin, end)
{
    RUN(128 + SIGKILL, .writes = 5, .call = "read", .deed = find_damage_then_die_in_restore);
    RUN(0, .writes = 1);
    assert_int_equal(db->count, 6);
}

TEST_WITH(test_a_transaction_is_rolled_back, begin, end)
{
    RUN(0, .writes = 3, .call = "apply", .deed = err_in_time);
    sh_printed("violation=injected class=precise");
    assert_int_equal(db->count, 3);
    assert_int_equal(db->restores, 1);
}

TEST_WITH(test_a_fault_in_any_call_is_named, begin, end)
{
    /* An entry that has failed in apply() must succeed before it fails in commit(), or it would be
     * given up. */
    static const char *const calls[] = {"restore", "durable", "digest",  "apply",
                                        "read",    "commit",  "snapshot"};
    char crash[128];
    struct rguard_violation v;
    snprintf(crash, sizeof crash, "%s/crash", dir);
    for (size_t i = 0; i < sizeof calls / sizeof calls[0]; i++) {
        RUN(128 + SIGSEGV, .writes = 3, .call = calls[i], .deed = store_wildly, .no_rollback = true,
            .snapshot_every = strcmp(calls[i], "snapshot") == 0);
        sh_printed("raftguard: fatal fault (wild) in store_wildly");
        sh_printed(" through a null pointer");
        assert_int_equal(rguard_crash_read(crash, &v), 0);
        assert_int_equal(v.address, 16);
    }
    RUN(128 + SIGABRT, .writes = 1, .call = "apply", .deed = give_up);
    sh_printed("log: the last run ended by: violation=wild class=fatal");
    sh_printed("repeat=0 in store_wildly");
    sh_printed(" (a null pointer dereference)");
    sh_printed("abort < give_up");
}

TEST_WITH(test_a_wild_store_costs_the_state, begin, end)
{
#ifdef __SANITIZE_ADDRESS__
    skip(); /* no fault ends just a window */
#endif
    RUN(0, .writes = 2);
    RUN(128 + SIGABRT, .writes = 1, .call = "apply", .deed = store_wildly);
    sh_printed("repeat=0 (a null pointer dereference)");
    sh_printed("log: that was in store_wildly");
    RUN(0, .writes = 1);
    sh_printed("it had been given up");
    assert_int_equal(db->count, 4);
}

int main(void)
{
    db = mmap(NULL, sizeof *db, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    return run_all_tests(NULL, NULL);
}
