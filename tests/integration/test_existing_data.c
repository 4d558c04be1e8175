/* SPDX-License-Identifier: Apache-2.0 */
/* States that a directory has not made itself: data from which a cluster is founded, data that a
 * first start must not destroy, and checkpoints that bear their maker's applied position.
 *
 * Each node is a child process. Its engine is a count in a file, together with the applied
 * position, and a snapshot is a copy of that file. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <errno.h>
#include <limits.h>
#include <raft.h>
#include <raftguard/failpoint.h>
#include <raftguard/raftlog.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>
#include <uv.h>

#include "lab.h"

#define REFUSED 3
#define KILLED  (128 + SIGKILL)
#define DATA    1000 /* This is the count in a database that has existing data. */

#define AWAIT(condition)                                                        \
    for (const double end = lab_now() + LAB_TIMEOUT_S; !(condition); lab_nap()) \
    REQUIRE(lab_now() < end)

struct database
{
    struct rguard_mark mark;
    uint64_t count;
};

/* These settings are for one run of a node's process. */
static struct run
{
    int founding;
    unsigned snapshot_every;
    /* The digest of the empty state is @seed. */
    uint64_t seed;
    /* These name a test switch, and a failpoint at which the process is killed. */
    const char *off, *kill_at;
    /* A silent engine does not report content that has no applied position. A forgetful one loses
     * its commits with the process. */
    bool alone, silent, forgetful, in_memory, killed_after_load, never_campaigns;
    /* With @spoils_loads, a load at the start fails halfway, and the empty state cannot be loaded.
     * With @faults, the process gets a fatal fault once the count is not 0. With @overruns, the
     * end of a view damages the heap. */
    bool spoils_loads, faults, overruns;
} run;

/* The test and its nodes share this. The leader takes one request at a time from the counters. */
static struct shared
{
    atomic_uint writes, barriers;
    struct status
    {
        _Atomic uint64_t count, applied, standing, role, ticks;
    } of[LAB_NODES];
} *shared;

static int self;
static struct database db;
static rguard_replica *replica;

/* ---- the engine ------------------------------------------------------------------------------ */

static const char *path_of(int node)
{
    static char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/db%d", lab.dir, node + 1);
    return path;
}

static struct database read_database(const char *path)
{
    struct database d = {.count = 0};
    FILE *f = fopen(path, "r");
    if (f != NULL && (fread(&d, sizeof d, 1, f) != 1 || fclose(f) != 0)) {
        abort();
    }
    return d;
}

static int write_database(const char *path, struct database d)
{
    char draft[PATH_MAX + 8];
    snprintf(draft, sizeof draft, "%s.new", path);
    FILE *f = fopen(draft, "w");
    const bool written = f != NULL && fwrite(&d, sizeof d, 1, f) == 1;
    return f != NULL && fclose(f) == 0 && written && rename(draft, path) == 0 ? 0 : -EIO;
}

static int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)cmd, (void)len, (void)result;
    db.count++;
    return 0;
}

static uint64_t digest(void *user)
{
    (void)user;
    return db.count + run.seed;
}

static int commit(void *user, const struct rguard_mark *mark)
{
    (void)user;
    db.mark = *mark;
    return run.forgetful ? 0 : write_database(path_of(self), db);
}

static int durable(void *user, struct rguard_mark *mark)
{
    (void)user;
    *mark = db.mark;
    return db.mark.index == 0 && db.count != 0 && !run.silent ? -ENOTEMPTY : 0;
}

static int view_open(void *user, uint64_t index, void **view)
{
    (void)user, (void)index;
    *view = malloc(sizeof db);
    return *view != NULL && memcpy(*view, &db, sizeof db) != NULL ? 0 : -ENOMEM;
}

static int view_files(void *user, void *view, const char *dir)
{
    char path[PATH_MAX];
    (void)user;
    snprintf(path, sizeof path, "%s/db", dir);
    return write_database(path, *(struct database *)view);
}

static void view_close(void *user, void *view)
{
    (void)user;
    free(view);
    if (run.overruns) {
        static volatile char *volatile block;
        static volatile size_t bytes = 53;
        block = malloc(bytes);
        block[bytes] = 1;
    }
}

/* The files take the database's place as they are, with the applied position that they have. */
static int load(void *user, const struct rguard_load *what)
{
    char path[PATH_MAX];
    (void)user;
    if (run.spoils_loads && what->reason == RGUARD_LOAD_START) {
        db.count = 5 * DATA;
        return what->dir != NULL ? RGUARD_EPROTO : RGUARD_ENOTSUP;
    }
    snprintf(path, sizeof path, "%s/db", what->dir != NULL ? what->dir : "");
    db = what->dir != NULL ? read_database(path) : (struct database){.count = 0};
    int rv = run.in_memory ? 0 : write_database(path_of(self), db);
    if (run.killed_after_load && what->reason == RGUARD_LOAD_LEADER) {
        raise(SIGKILL);
    }
    return rv;
}

/* ---- a node ---------------------------------------------------------------------------------- */

static struct raft raft;
static bool busy;

static void to_log(void *user, int level, const char *line)
{
    (void)user, (void)level;
    dprintf(STDERR_FILENO, "%s\n", line);
}

static void answered(void *counter, int status)
{
    busy = false;
    atomic_fetch_sub((atomic_uint *)counter, status == 0);
}

static void applied(void *counter, int status, void *result, uint64_t index)
{
    (void)result, (void)index;
    answered(counter, status);
}

static void barrier_applied(struct raft_barrier *request, int status)
{
    (void)request;
    answered(&shared->barriers, status);
}

static int show_count(void *user)
{
    (void)user;
    shared->of[self].count = db.count;
    return 0;
}

static void tick(uv_timer_t *timer)
{
    struct rguard_replica_info info = {.size = sizeof info};
    struct status *s = &shared->of[self];
    (void)timer;
    (void)rguard_replica_info(replica, &info);
    (void)rguard_replica_read(replica, show_count, NULL);
    s->role = (uint64_t)info.role;
    s->standing = info.standing;
    s->applied = info.applied_index;
    s->ticks++;
    if (run.faults && db.count != 0) {
        *(volatile char *)mmap(NULL, 1, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0) = 1;
    }
    if (!busy && shared->writes > 0) {
        busy = rguard_propose(replica, "+", 1, applied, &shared->writes) == 0;
    } else if (!busy && shared->barriers > 0) {
        static struct raft_barrier request;
        busy = raft_barrier(&raft, &request, barrier_applied) == 0;
    }
}

static int live(void)
{
    char why[512], dir[96], addresses[LAB_NODES][32];
    struct rguard_peer peers[LAB_NODES] = {{.id = 0}};
    for (int i = 0; i < LAB_NODES; i++) {
        snprintf(addresses[i], sizeof addresses[i], "127.0.0.1:%d", lab.nodes[i].port);
        peers[i] = (struct rguard_peer){(uint64_t)i + 1, addresses[i]};
    }
    snprintf(dir, sizeof dir, "%s/%d", lab.dir, self + 1);
    const struct rguard_engine engine = {.size = sizeof engine,
                                         .apply = apply,
                                         .digest = digest,
                                         .commit = run.in_memory ? NULL : commit,
                                         .durable = run.in_memory ? NULL : durable,
                                         .view_open = view_open,
                                         .view_files = view_files,
                                         .view_close = view_close,
                                         .load = load};
    const struct rguard_replica_options options = {.size = sizeof options,
                                                   .raft = &raft,
                                                   .loop = uv_default_loop(),
                                                   .dir = dir,
                                                   .id = peers[self].id,
                                                   .address = peers[self].address,
                                                   .peers = run.alone ? &peers[self] : peers,
                                                   .n_peers = run.alone ? 1 : LAB_NODES,
                                                   .engine = &engine,
                                                   .election_ms = run.never_campaigns ? 600000 : 80,
                                                   .heartbeat_ms = 10,
                                                   .snapshot_threshold = run.snapshot_every,
                                                   .snapshot_trailing = 1,
                                                   .wal_segment_bytes = 1 << 20,
                                                   .max_entry_bytes = 1 << 16,
                                                   .founding = run.founding,
                                                   .policy = RGUARD_POLICY_ALWAYS_ABORT,
                                                   .log = to_log};
    db = read_database(path_of(self));
    if (run.kill_at != NULL && rguard_fp_set(run.kill_at, "kill", NULL) != 0) {
        return 1;
    }
    if (rguard_replica_open(&options, &replica, why, sizeof why) != 0 ||
        rguard_replica_start(replica, why, sizeof why) != 0) {
        to_log(NULL, 0, why);
        return REFUSED;
    }
    uv_timer_t timer;
    uv_timer_init(options.loop, &timer);
    uv_timer_start(&timer, tick, 0, 2);
    return uv_run(options.loop, UV_RUN_DEFAULT);
}

static void start(int node, struct run settings)
{
    char log[PATH_MAX];
    snprintf(log, sizeof log, "%s/log%d", lab.dir, node + 1);
    shared->of[node] = (struct status){.count = 0};
    lab.nodes[node].pid = fork();
    if (lab.nodes[node].pid == 0) {
        self = node;
        run = settings;
        signal(SIGSEGV, SIG_DFL); /* This removes cmocka's handler. */
        if (run.off != NULL) {
            setenv("RGUARD_TEST_OFF", run.off, 1);
        }
        _exit(freopen(log, "a", stderr) != NULL ? live() : 1);
    }
}

#define START(node, ...) start(node, (struct run){__VA_ARGS__})
#define SOURCE           .founding = RGUARD_FOUNDING_FROM_STATE
#define WAITS            .founding = RGUARD_FOUNDING_NEVER
#define PLAIN            .founding = RGUARD_FOUNDING_AUTO

/* ---- the test's side ------------------------------------------------------------------------- */

static int begin(void **state)
{
    (void)state;
    lab_make(&lab, "guarded");
    lab_expect(&lab, 0, "", "mkdir -p 1 2 3");
    memset(shared, 0, sizeof *shared);
    return 0;
}

static void begin_anew(void)
{
    lab_tear_down(NULL);
    begin(NULL);
}

static void give(int node, struct database d)
{
    assert_int_equal(write_database(path_of(node), d), 0);
}

static void give_data(int node)
{
    give(node, (struct database){.count = DATA});
}

static uint64_t stored_count(int node)
{
    return read_database(path_of(node)).count;
}

static bool all_have(uint64_t least)
{
    const struct status *first = NULL;
    for (int i = 0; i < LAB_NODES; i++) {
        const struct status *s = &shared->of[i];
        if (lab.nodes[i].pid == 0) {
            continue;
        }
        first = first != NULL ? first : s;
        if (s->count < least || s->count != first->count || s->applied != first->applied ||
            s->standing != RGUARD_STANDING_MEMBER) {
            return false;
        }
    }
    return true;
}

/* Makes @n writes, and waits until all running nodes have them on top of @before. A write that a
 * change of leader cuts off is repeated, so the count may be higher. */
static void write_on(uint64_t before, unsigned n)
{
    shared->writes = n;
    AWAIT(shared->writes == 0 && all_have(before + n));
}

/* Lets the nodes 2 and 3 run for several election timeouts. */
static void let_time_pass(void)
{
    const uint64_t second = shared->of[1].ticks + 200, third = shared->of[2].ticks + 200;
    AWAIT(shared->of[1].ticks > second && shared->of[2].ticks > third);
}

static void require_refusal(int node, const char *words)
{
    lab_await_exit(&lab, node, REFUSED);
    REQUIRE(lab_count_in_log(&lab, node, words, "RGUARD_FOUNDING_FROM_STATE") > 0);
}

/* ---- founding -------------------------------------------------------------------------------- */

static void test_the_others_receive_the_data(void **state)
{
    (void)state;
    give_data(1);
    START(0, WAITS);
    START(1, SOURCE);
    lab_await_log(&lab, 1, "peer 3", "has not answered yet");
    START(2, PLAIN);
    write_on(DATA, 3);
    lab_kill(&lab, 1);
    write_on(DATA + 3, 3);
    START(1, SOURCE);
    write_on(DATA + 6, 1);
    REQUIRE(lab_count_in_log(&lab, 1, "has a cluster already", "none is founded") == 1);
    REQUIRE(lab_count_in_log(&lab, 1, "the engine's state", "is replaced") == 0);
}

static void test_data_in_memory_outlives_its_process(void **state)
{
    (void)state;
    give_data(0);
    START(0, SOURCE, .alone = true, .in_memory = true);
    write_on(DATA, 2);
    lab_kill(&lab, 0);
    give(0, (struct database){.count = 0});
    START(0, PLAIN, .alone = true, .in_memory = true);
    write_on(DATA + 2, 1);

    /* The option does not replace the cluster's data even if only its snapshot is left. */
    lab_kill(&lab, 0);
    lab_expect(&lab, 0, "", "rm 1/meta 1/*.wal");
    START(0, SOURCE, .alone = true, .in_memory = true);
    write_on(DATA, 1);
}

/* Starts a founding whose source never leads, and kills that once the others have bootstrapped. */
static void lose_the_source(const char *off)
{
    give_data(0);
    START(0, SOURCE, .never_campaigns = true);
    START(1, PLAIN, .off = off);
    START(2, PLAIN, .off = off);
    lab_await_log(&lab, 1, "recovered in", "");
    lab_await_log(&lab, 2, "recovered in", "");
    lab_kill(&lab, 0);
}

static void test_nobody_leads_without_the_data(void **state)
{
    (void)state;
    lose_the_source(NULL);
    shared->writes = 1;
    let_time_pass();
    REQUIRE(shared->writes == 1);
    START(0, PLAIN);
    write_on(DATA, 1);

    begin_anew();
    lose_the_source("founding_floor");
    write_on(0, 1);
    REQUIRE(shared->of[1].count < DATA);
}

/* The data bears the position of an earlier cluster, and the source's commits are lost. */
static void test_the_source_is_killed_at_each_step(void **state)
{
    static const char *const steps[] = {"raftlog/found.save", "raftlog/found.saved",
                                        "raftlog/found.done"};
    (void)state;
    give(0, (struct database){{77, 5, 123, 456}, DATA});
    START(1, PLAIN, .never_campaigns = true);
    START(2, WAITS);
    for (size_t i = 0; i < sizeof steps / sizeof steps[0]; i++) {
        START(0, SOURCE, .forgetful = true, .kill_at = steps[i]);
        lab_await_exit(&lab, 0, KILLED);
        REQUIRE(stored_count(0) == DATA);
    }
    START(0, PLAIN);
    write_on(DATA, 1);
}

static void test_the_others_are_killed_before_their_first_entry(void **state)
{
    (void)state;
    give_data(0);
    START(0, SOURCE);
    START(1, WAITS, .kill_at = "raftlog/found.accept");
    START(2, WAITS, .kill_at = "raftlog/found.accept");
    lab_await_exit(&lab, 1, KILLED);
    lab_await_exit(&lab, 2, KILLED);
    START(1, WAITS);
    START(2, WAITS);
    write_on(DATA, 1);
}

static void test_an_unfinished_founding_is_given_up(void **state)
{
    (void)state;
    give_data(0);
    START(0, SOURCE, .alone = true, .kill_at = "raftlog/found.saved");
    lab_await_exit(&lab, 0, KILLED);
    lab_expect(&lab, 0, "", "cp -a 1 unfinished");
    START(0, PLAIN, .alone = true);
    require_refusal(0, "the engine has data");
    REQUIRE(stored_count(0) == DATA);
    give(0, (struct database){.count = 0});
    START(0, PLAIN, .alone = true);
    write_on(0, 1);
    REQUIRE(shared->of[0].count == 1);

    lab_kill(&lab, 0);
    lab_expect(&lab, 0, "", "rm -r 1 db1 && mv unfinished 1");
    START(0, PLAIN, .alone = true, .off = "founding_leftover");
    write_on(DATA, 1);
}

static void test_two_nodes_claim_the_data(void **state)
{
    (void)state;
    give_data(0);
    give(1, (struct database){.count = 5 * DATA});
    START(0, SOURCE);
    START(1, SOURCE);
    START(2, WAITS);
    lab_await_log(&lab, 0, "peer 2", "offers a state too");
    lab_await_log(&lab, 1, "peer 1", "offers a state too");
    let_time_pass();
    for (int i = 0; i < LAB_NODES; i++) {
        REQUIRE(shared->of[i].standing == RGUARD_STANDING_ASKING);
    }
    REQUIRE(stored_count(0) == DATA && stored_count(1) == 5 * DATA);
    lab_kill(&lab, 1);
    give(1, (struct database){.count = 0});
    START(1, WAITS);
    write_on(DATA, 1);
    REQUIRE(shared->of[1].count < 2 * DATA);

    begin_anew();
    START(0, SOURCE, .off = "founding_rival");
    START(1, SOURCE);
    START(2, WAITS);
    lab_await_log(&lab, 0, "founded a cluster", "");
}

static void test_a_cluster_exists_already(void **state)
{
    (void)state;
    START(1, PLAIN);
    START(2, PLAIN);
    write_on(0, 1);
    give_data(0);
    START(0, SOURCE);
    lab_await_log(&lab, 0, "no cluster is founded", "has a cluster already");
    let_time_pass();
    REQUIRE(shared->of[0].standing == RGUARD_STANDING_ASKING && stored_count(0) == DATA);
    lab_kill(&lab, 0);
    START(0, SOURCE, .off = "founding_late");
    lab_await_log(&lab, 0, "founded a cluster", "");
}

/* Leaves the directory with a cluster that began empty and has one write, and brings other data. */
static void use_the_directory(bool in_memory)
{
    START(0, PLAIN, .alone = true, .in_memory = in_memory);
    write_on(0, 1);
    lab_kill(&lab, 0);
    give_data(0);
}

static void test_a_used_directory_does_not_empty_the_database(void **state)
{
    (void)state;
    /* A founding that was given up does not count. */
    START(0, SOURCE, .alone = true, .forgetful = true, .kill_at = "raftlog/found.saved");
    lab_await_exit(&lab, 0, KILLED);
    use_the_directory(false);
    for (int try = 0; try < 2; try++) {
        START(0, SOURCE, .alone = true, .silent = try == 1);
        require_refusal(0, "was not founded from");
        REQUIRE(stored_count(0) == DATA);
    }
    START(0, SOURCE, .alone = true, .off = "founding_used");
    write_on(1, 1);
    REQUIRE(stored_count(0) < DATA);

    /* The directory's own database starts with the option. */
    lab_kill(&lab, 0);
    START(0, SOURCE, .alone = true);
    write_on(2, 1);
}

static void test_no_log_is_replayed_on_data_in_memory(void **state)
{
    (void)state;
    use_the_directory(true);
    START(0, SOURCE, .alone = true, .in_memory = true);
    require_refusal(0, "was not founded from");
    START(0, SOURCE, .alone = true, .in_memory = true, .off = "founding_used");
    write_on(DATA + 1, 1);
}

static void test_the_founder_may_lose_its_commits(void **state)
{
    (void)state;
    give_data(0);
    START(0, SOURCE, .alone = true, .forgetful = true);
    write_on(DATA, 1);
    lab_kill(&lab, 0);
    START(0, SOURCE, .alone = true);
    write_on(DATA + 1, 1);
}

/* The founder refuses its snapshot and re-syncs. All nodes have the option at their next start. */
static void test_a_resync_keeps_no_part_of_a_snapshot(void **state)
{
    (void)state;
    give_data(0);
    START(0, SOURCE, .in_memory = true);
    START(1, WAITS, .in_memory = true);
    START(2, WAITS, .in_memory = true);
    write_on(DATA, 1);
    for (int i = 0; i < LAB_NODES; i++) {
        lab_kill(&lab, i);
        START(i, SOURCE, .in_memory = true, .spoils_loads = i == 0);
    }
    lab_await_exit(&lab, 0, 128 + SIGABRT);
    REQUIRE(lab_count_in_log(&lab, 0, "holds a part of a snapshot", "") > 0);
    START(0, SOURCE, .in_memory = true);
    write_on(DATA + 1, 1);

    lab_kill(&lab, 0);
    START(0, SOURCE, .in_memory = true, .spoils_loads = true, .off = "snapshot_part");
    write_on(DATA + 2, 1);
    REQUIRE(lab_count_in_log(&lab, 0, "re-sync:", "given up") == 2);
}

/* Runs in a new image of this program, on the guarded heap, and founds a cluster of one. */
static int overrun_and_found(const char *dir, const char *port)
{
    snprintf(lab.dir, sizeof lab.dir, "%s", dir);
    lab.nodes[0].port = (int)strtol(port, NULL, 10);
    run = (struct run){SOURCE, .alone = true, .overruns = true, .kill_at = "raftlog/found.saved"};
    return live();
}

static void test_no_cluster_is_founded_on_a_damaged_heap(void **state)
{
    static const char *const offs[] = {"", "heap_founding,heap_sweep"};
    char program[PATH_MAX], heap[PATH_MAX + 32], command[3 * PATH_MAX];
    (void)state;
    assert_non_null(realpath("/proc/self/exe", program));
    snprintf(heap, sizeof heap, "%.*s/../../librguard-heap.so",
             (int)(strrchr(program, '/') - program), program);
    if (access(heap, R_OK) != 0) {
        skip(); /* A build with a sanitizer has no guarded heap. */
    }
    give_data(0);
    for (int i = 0; i < 2; i++) {
        snprintf(command, sizeof command, "RGUARD_TEST_OFF=%s LD_PRELOAD=%s %s %s %d; test $? = %d",
                 offs[i], heap, program, lab.dir, lab.nodes[0].port,
                 i == 0 ? 128 + SIGABRT : KILLED);
        lab_expect(&lab, 0, "", command);
        lab_expect(&lab, i == 0, "", "ls 1 | grep -q ^snapshot");
    }
}

/* ---- a first start without the option -------------------------------------------------------- */

static void test_content_is_refused_at_every_try(void **state)
{
    (void)state;
    give_data(0);
    for (int try = 0; try < 2; try++) {
        START(0, PLAIN, .alone = try == 1);
        require_refusal(0, "the engine has data");
        REQUIRE(stored_count(0) == DATA && lab_count_in_log(&lab, 0, "a copy stays", "") == 0);
    }
    START(0, PLAIN, .alone = true, .off = "durable_content,founding_compare");
    write_on(0, 1);
    REQUIRE(stored_count(0) == 1);
}

static void test_content_that_only_the_digest_shows(void **state)
{
    (void)state;
    give_data(0);
    START(0, PLAIN, .silent = true, .seed = 7, .kill_at = "raftlog/found.compare");
    lab_await_exit(&lab, 0, KILLED);
    for (int try = 0; try < 2; try++) {
        START(0, PLAIN, .silent = true, .seed = 7);
        require_refusal(0, "the engine has data");
        REQUIRE(stored_count(0) == DATA);
    }
    START(0, SOURCE, .silent = true, .seed = 7, .alone = true);
    write_on(DATA, 1);
}

static void test_a_second_refusal_spares_the_copy(void **state)
{
    (void)state;
    give_data(0);
    START(0, PLAIN, .silent = true, .seed = 7);
    require_refusal(0, "the engine has data");

    /* The engine has lost all, or half, of what was loaded back. */
    for (unsigned try = 0; try < 4; try++) {
        const uint64_t left = try / 2 * DATA / 2;
        give(0, (struct database){.count = left});
        START(0, .founding = try % 2 ? RGUARD_FOUNDING_FROM_STATE : RGUARD_FOUNDING_AUTO,
              .silent = true, .seed = 7, .alone = true);
        lab_await_exit(&lab, 0, REFUSED);
        REQUIRE(stored_count(0) == left);
    }
    REQUIRE(lab_count_in_log(&lab, 0, "differs from its copy", "") == 4);
    lab_expect(&lab, 0, "", "cd 1 && for f in quarantine-snap*; do mv $f ${f#quarantine-}; done");
    START(0, PLAIN, .silent = true, .seed = 7);
    lab_await_exit(&lab, 0, REFUSED);
    REQUIRE(stored_count(0) == DATA);

    give(0, (struct database){.count = 0});
    START(0, PLAIN, .silent = true, .seed = 7, .alone = true, .off = "founding_copy");
    write_on(0, 1);
}

/* Has a fatal fault end the node, and makes the file "durable" unreadable for the next start. */
static void fault_and_hide_the_file(void)
{
    lab_kill(&lab, 0);
    START(0, PLAIN, .alone = true, .faults = true);
    lab_await_exit(&lab, 0, 128 + SIGSEGV);
    lab_expect(&lab, 0, "", "mv 1/durable . && ln -s durable 1/durable");
}

static void test_a_read_error_does_not_end_the_distrust(void **state)
{
    (void)state;
    START(0, PLAIN, .alone = true);
    write_on(0, 1);
    fault_and_hide_the_file();
    START(0, PLAIN, .alone = true);
    lab_await_exit(&lab, 0, REFUSED);
    lab_expect(&lab, 0, "", "rm 1/durable && mv durable 1");
    START(0, PLAIN, .alone = true);
    write_on(1, 1);
    REQUIRE(lab_count_in_log(&lab, 0, "is replaced", "it had been given up") == 1);

    fault_and_hide_the_file();
    START(0, PLAIN, .alone = true, .off = "durable_unread");
    write_on(2, 1);
}

static void test_an_empty_or_half_loaded_state_is_replaced(void **state)
{
    (void)state;
    START(0, PLAIN, .silent = true, .seed = 7, .alone = true);
    write_on(0, 2);
    lab_kill(&lab, 0);
    give(0, (struct database){.count = DATA});
    START(0, PLAIN, .seed = 7, .alone = true);
    write_on(2, 1);
    REQUIRE(shared->of[0].count == 3);
    lab_expect(&lab, 0, "", "! ls 1 | grep snapshot");
}

/* ---- checkpoints ----------------------------------------------------------------------------- */

/* Has node 3 load a leader's checkpoint, and kills it before it commits. The snapshot ends with a
 * barrier, which the leader's engine never sees. */
static void kill_after_a_checkpoint(const char *off)
{
    for (int i = 0; i < LAB_NODES; i++) {
        START(i, PLAIN, .snapshot_every = 8, .off = off);
    }
    write_on(0, 1);
    lab_kill(&lab, 2);
    write_on(1, 2);
    /* A leader keeps no entries for a peer that it has never heard. */
    for (int i = 0; i < 2; i++) {
        lab_kill(&lab, i);
        START(i, PLAIN, .snapshot_every = 8, .off = off);
    }
    shared->barriers = 20;
    AWAIT(shared->barriers == 0);
    START(2, PLAIN, .killed_after_load = true);
    lab_await_exit(&lab, 2, KILLED);
}

static void test_a_checkpoint_bears_the_senders_position(void **state)
{
    (void)state;
    kill_after_a_checkpoint(NULL);
    const struct database loaded = read_database(path_of(2));
    START(2, PLAIN, .off = "durable_loaded");
    require_refusal(2, "does not belong to");

    /* The same sender's own database is at another entry, and is truly foreign. */
    write_on(3, 1);
    const struct database foreign = read_database(path_of(0));
    give(2, foreign);
    START(2, PLAIN);
    require_refusal(2, "does not belong to");
    const struct database after = read_database(path_of(2));
    assert_memory_equal(&after, &foreign, sizeof after);

    give(2, loaded);
    START(2, PLAIN, .forgetful = true);
    write_on(4, 1);
    lab_kill(&lab, 2);
    START(2, PLAIN);
    write_on(5, 1);
}

static void test_a_checkpoint_needs_the_position_of_its_entry(void **state)
{
    (void)state;
    kill_after_a_checkpoint("durable_exact");
    START(2, PLAIN);
    require_refusal(2, "does not belong to");

    /* Release 0.2 makes such checkpoints. An empty database is the way out. */
    give(2, (struct database){.count = 0});
    START(2, PLAIN);
    write_on(3, 1);
}

int main(int argc, char **argv)
{
#define CASE(name) cmocka_unit_test_setup_teardown(name, begin, lab_tear_down)
    const struct CMUnitTest tests[] = {
        CASE(test_the_others_receive_the_data),
        CASE(test_data_in_memory_outlives_its_process),
        CASE(test_nobody_leads_without_the_data),
        CASE(test_the_source_is_killed_at_each_step),
        CASE(test_the_others_are_killed_before_their_first_entry),
        CASE(test_an_unfinished_founding_is_given_up),
        CASE(test_two_nodes_claim_the_data),
        CASE(test_a_cluster_exists_already),
        CASE(test_a_used_directory_does_not_empty_the_database),
        CASE(test_no_log_is_replayed_on_data_in_memory),
        CASE(test_the_founder_may_lose_its_commits),
        CASE(test_a_resync_keeps_no_part_of_a_snapshot),
        CASE(test_no_cluster_is_founded_on_a_damaged_heap),
        CASE(test_content_is_refused_at_every_try),
        CASE(test_content_that_only_the_digest_shows),
        CASE(test_a_second_refusal_spares_the_copy),
        CASE(test_a_read_error_does_not_end_the_distrust),
        CASE(test_an_empty_or_half_loaded_state_is_replaced),
        CASE(test_a_checkpoint_bears_the_senders_position),
        CASE(test_a_checkpoint_needs_the_position_of_its_entry),
    };
    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (argc == 3) {
        return overrun_and_found(argv[1], argv[2]);
    }
    return cmocka_run_group_tests(tests, lab_set_up, NULL);
}
