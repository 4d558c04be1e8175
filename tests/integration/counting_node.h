/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_COUNTING_NODE_H
#define RGUARD_TEST_COUNTING_NODE_H

/* The nodes of test_founding_data.c and test_existing_data.c. Each is a child process. Its engine is a count in a file, together with the applied position, and a snapshot is a copy of that file. */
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
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>
#include <uv.h>

#include "sh.h"

#define NODES   3
#define REFUSED 3
#define KILLED  (128 + SIGKILL)
#define DATA    1000 /* This is the count in a database that has existing data. */

/* Fails the test, and shows what the nodes have logged, unless @condition holds. */
#define REQUIRE(condition) \
    sh_exited((condition) ? 0 : 1 + sh_run("tail -n 99 %s/log*; echo line %d", home, __LINE__), 0)

#define AWAIT(condition)                                                              \
    for (const time_t limit = time(NULL) + SH_PATIENCE_S; !(condition); usleep(5000)) \
    REQUIRE(time(NULL) < limit)

/* The folder has the directories 1, 2 and 3, and the databases and logs of the nodes. */
static char home[64];
static int ports[NODES];
static pid_t pids[NODES]; /* A node that does not run has 0. */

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
    /* The process is killed at this failpoint. */
    const char *kill_at;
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
    } of[NODES];
} *shared;

static int self;
static struct database db;
static rguard_replica *replica;

/* ---- the engine ------------------------------------------------------------------------------ */

static inline const char *path_of(int node)
{
    static char path[PATH_MAX];
    snprintf(path, sizeof path, "%s/db%d", home, node + 1);
    return path;
}

static inline struct database read_database(const char *path)
{
    struct database d = {.count = 0};
    FILE *f = fopen(path, "r");
    if (f != NULL && (fread(&d, sizeof d, 1, f) != 1 || fclose(f) != 0)) {
        abort();
    }
    return d;
}

static inline int write_database(const char *path, struct database d)
{
    char draft[PATH_MAX + 8];
    snprintf(draft, sizeof draft, "%s.new", path);
    FILE *f = fopen(draft, "w");
    const bool written = f != NULL && fwrite(&d, sizeof d, 1, f) == 1;
    return f != NULL && fclose(f) == 0 && written && rename(draft, path) == 0 ? 0 : -EIO;
}

static inline int apply(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)cmd, (void)len, (void)result;
    db.count++;
    return 0;
}

static inline uint64_t digest(void *user)
{
    (void)user;
    return db.count + run.seed;
}

static inline int commit(void *user, const struct rguard_mark *mark)
{
    (void)user;
    db.mark = *mark;
    return run.forgetful ? 0 : write_database(path_of(self), db);
}

static inline int durable(void *user, struct rguard_mark *mark)
{
    (void)user;
    *mark = db.mark;
    return db.mark.index == 0 && db.count != 0 && !run.silent ? -ENOTEMPTY : 0;
}

static inline int view_open(void *user, uint64_t index, void **view)
{
    (void)user, (void)index;
    *view = malloc(sizeof db);
    return *view != NULL && memcpy(*view, &db, sizeof db) != NULL ? 0 : -ENOMEM;
}

static inline int view_files(void *user, void *view, const char *dir)
{
    char path[PATH_MAX];
    (void)user;
    snprintf(path, sizeof path, "%s/db", dir);
    return write_database(path, *(struct database *)view);
}

static inline void view_close(void *user, void *view)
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
static inline int load(void *user, const struct rguard_load *what)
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

static inline void to_log(void *user, int level, const char *line)
{
    (void)user, (void)level;
    dprintf(STDERR_FILENO, "%s\n", line);
}

static inline void answered(void *counter, int status)
{
    busy = false;
    atomic_fetch_sub((atomic_uint *)counter, status == 0);
}

static inline void applied(void *counter, int status, void *result, uint64_t index)
{
    (void)result, (void)index;
    answered(counter, status);
}

static inline void barrier_applied(struct raft_barrier *request, int status)
{
    (void)request;
    answered(&shared->barriers, status);
}

static inline int show_count(void *user)
{
    (void)user;
    shared->of[self].count = db.count;
    return 0;
}

static inline void tick(uv_timer_t *timer)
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

static inline int live(void)
{
    char why[512], dir[96], addresses[NODES][32];
    struct rguard_peer peers[NODES] = {{.id = 0}};
    for (int i = 0; i < NODES; i++) {
        snprintf(addresses[i], sizeof addresses[i], "127.0.0.1:%d", ports[i]);
        peers[i] = (struct rguard_peer){(uint64_t)i + 1, addresses[i]};
    }
    snprintf(dir, sizeof dir, "%s/%d", home, self + 1);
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
                                                   .n_peers = run.alone ? 1 : NODES,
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

static inline void start(int node, struct run settings)
{
    char log[PATH_MAX];
    snprintf(log, sizeof log, "%s/log%d", home, node + 1);
    shared->of[node] = (struct status){.count = 0};
    pids[node] = fork();
    if (pids[node] == 0) {
        self = node;
        run = settings;
        signal(SIGSEGV, SIG_DFL); /* This removes cmocka's handler. */
        _exit(freopen(log, "a", stderr) != NULL ? live() : 1);
    }
}

#define START(node, ...) start(node, (struct run){__VA_ARGS__})
#define SOURCE           .founding = RGUARD_FOUNDING_FROM_STATE
#define WAITS            .founding = RGUARD_FOUNDING_NEVER
#define PLAIN            .founding = RGUARD_FOUNDING_AUTO

/* ---- the test's side ------------------------------------------------------------------------- */

static inline void shell(const char *command)
{
    sh_exited(sh_run("cd %s && %s", home, command), 0);
}

static inline void kill_node(int node)
{
    kill(pids[node], SIGKILL);
    waitpid(pids[node], NULL, 0);
    pids[node] = 0;
}

static inline void await_exit(int node, int code)
{
    const int got = sh_wait(pids[node]);
    pids[node] = got < 0 ? pids[node] : 0;
    REQUIRE(got == code);
}

/* Returns how many lines in the node's log contain both @one and @other. */
static inline int logged(int node, const char *one, const char *other)
{
    sh_run("grep -sF \"%s\" %s/log%d | grep -cF \"%s\"", one, home, node + 1, other);
    return atoi(sh_output);
}

static inline int end(void **state)
{
    (void)state;
    for (int i = 0; i < NODES; i++) {
        if (pids[i] > 0) {
            kill_node(i);
        }
    }
    return sh_remove_dir(home);
}

static inline int begin(void **state)
{
    (void)state;
    sh_make_dir(home, sizeof home);
    sh_free_ports(ports, NODES);
    shell("mkdir -p 1 2 3");
    memset(shared, 0, sizeof *shared);
    return 0;
}

static inline void give(int node, struct database d)
{
    assert_int_equal(write_database(path_of(node), d), 0);
}

static inline void give_data(int node)
{
    give(node, (struct database){.count = DATA});
}

static inline uint64_t stored_count(int node)
{
    return read_database(path_of(node)).count;
}

static inline bool all_have(uint64_t least)
{
    const struct status *first = NULL;
    for (int i = 0; i < NODES; i++) {
        const struct status *s = &shared->of[i];
        if (pids[i] == 0) {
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
static inline void write_on(uint64_t before, unsigned n)
{
    shared->writes = n;
    AWAIT(shared->writes == 0 && all_have(before + n));
}

/* Lets the nodes 2 and 3 run for several election timeouts. */
static inline void let_time_pass(void)
{
    const uint64_t second = shared->of[1].ticks + 200, third = shared->of[2].ticks + 200;
    AWAIT(shared->of[1].ticks > second && shared->of[2].ticks > third);
}

static inline void require_refusal(int node, const char *words)
{
    await_exit(node, REFUSED);
    REQUIRE(logged(node, words, "RGUARD_FOUNDING_FROM_STATE") > 0);
}

/* Maps the memory that the test shares with its nodes. main() calls this first. */
static inline void map_shared(void)
{
    shared = mmap(NULL, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
}

#define CASE(name) cmocka_unit_test_setup_teardown(name, begin, end)

#endif
