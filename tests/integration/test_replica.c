/* SPDX-License-Identifier: Apache-2.0 */
/* Three real replicas in one process: election, replication, restart, snapshots, and the way of one
 * fault. */
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include <raftguard/failpoint.h>
#include <raftguard/wal.h>

#include "cluster.h"
#include "sh.h"
#include "unit.h"

/* The cluster outlives a test that fails, so that tear_down() can close its replicas. */
static struct cluster cluster;

static void up_all(struct cluster *c)
{
    for (unsigned i = 0; i < c->n; i++) {
        cluster_up(c, i);
    }
}

static void down_all(struct cluster *c)
{
    for (unsigned i = 0; i < c->n; i++) {
        cluster_down(c, i);
    }
}

static void start_all(struct cluster *c, unsigned n)
{
    cluster_init(c, n);
    up_all(c);
    (void)cluster_await_leader(c);
}

static void start_three(unsigned election_ms)
{
    cluster_init(&cluster, 3);
    cluster.election_ms = election_ms;
    cluster_found(&cluster);
}

static int tear_down(void **state)
{
    (void)state;
    rguard_fp_off_all();
    if (cluster.n > 0) {
        cluster_destroy(&cluster);
        cluster.n = 0;
    }
    return 0;
}

TEST_WITH(test_replicates_and_restarts, NULL, tear_down)
{
    start_all(&cluster, 3);
    cluster_commit(&cluster, 300, 7);
    AWAIT(&cluster, cluster_has_converged(&cluster));
    uint64_t digest = cluster_info(&cluster, 0).digest;
    down_all(&cluster);
    up_all(&cluster);
    AWAIT(&cluster, cluster_has_converged(&cluster));
    assert_true(cluster_info(&cluster, 1).digest == digest);
    cluster_commit(&cluster, 10, 8);
}

static int meet_damage(void *user)
{
    (void)user;
    return rguard_window_raise(RGUARD_V_VALUE);
}

/* Told that its command is given up, the engine looks at its state, and finds it damaged. */
static void read_when_cancelled(void *user, int status, void *result, uint64_t index)
{
    struct cluster *c = user;
    (void)result;
    (void)index;
    if (status != 0) {
        c->lost++;
        c->read_status = rguard_replica_read(c->nodes[0].rep, meet_damage, NULL);
    }
}

/* Without its followers the leader cannot commit the commands before it has closed. */
TEST_WITH(test_damage_is_met_while_closing, NULL, tear_down)
{
    start_three(CLUSTER_NEVER_MS);
    assert_int_equal(cluster_write(&cluster, 20, 1), 20);
    cluster_down(&cluster, 1);
    cluster_down(&cluster, 2);
    assert_int_equal(cluster_propose(&cluster, 0, 3, 1, read_when_cancelled, &cluster), 3);
    cluster_down(&cluster, 0);
    assert_int_equal(cluster.lost, 3);
    assert_int_equal(cluster.read_status, RGUARD_EVIOLATION);
}

static unsigned old_leader;

static bool another_leads(struct cluster *c)
{
    int l = cluster_leader(c);
    return l >= 0 && l != (int)old_leader;
}

/* No election timeout ends, so only a handover can explain a new leader. */
TEST_WITH(test_clean_close_hands_over, NULL, tear_down)
{
    start_three(CLUSTER_NEVER_MS);
    cluster_commit(&cluster, 10, 3);
    old_leader = cluster_await_leader(&cluster);
    cluster_down(&cluster, old_leader);
    AWAIT(&cluster, another_leads(&cluster));
    assert_int_equal(cluster_info(&cluster, (unsigned)cluster_leader(&cluster)).elections_by_notice,
                     1);
    cluster_commit(&cluster, 10, 3);
}

/* Arms a site that all nodes of this process share; the first apply of the next entry is the
 * leader's. */
static void fault_on_leader(const char *site, const char *program, unsigned violations)
{
    start_three(CLUSTER_NEVER_MS);
    cluster_commit(&cluster, 50, 5);
    AWAIT(&cluster, cluster_has_converged(&cluster));
    old_leader = (unsigned)cluster_leader(&cluster);
    assert_int_equal(rguard_fp_set(site, program, NULL), 0);
    cluster_write(&cluster, 1, 9);
    AWAIT(&cluster, another_leads(&cluster));
    AWAIT(&cluster, cluster_has_converged(&cluster));
    struct rguard_replica_info info = cluster_info(&cluster, old_leader);
    assert_int_equal(info.violations, violations);
    assert_int_equal(info.rewinds, violations);
    assert_int_equal(info.notices_sent, 1);
    assert_int_equal(info.ladder, RGUARD_LADDER_SERVING);
    cluster_commit(&cluster, 20, 5);
    AWAIT(&cluster, cluster_has_converged(&cluster));
}

TEST_WITH(test_overrun_on_leader, NULL, tear_down)
{
#ifdef __SANITIZE_ADDRESS__
    skip(); /* ASan reports the store before it traps, and ends the process: asan-ci/ judges that */
#endif
    fault_on_leader("test/apply", "1*overrun(8)", 1);
}

TEST_WITH(test_double_free_on_leader, NULL, tear_down)
{
    fault_on_leader("test/apply", "1*double_free", 1);
}

/* Nobody has to be asked, and no leader's silence waited for. */
TEST_WITH(test_alone_it_leads_again_at_once, NULL, tear_down)
{
    cluster_init(&cluster, 1);
    cluster.election_ms = CLUSTER_NEVER_MS;
    cluster.heartbeat_ms = 50;
    cluster_up(&cluster, 0);
    AWAIT(&cluster, cluster_has_leader(&cluster));
    assert_int_equal(cluster_write(&cluster, 5, 5), 5);
    assert_int_equal(rguard_fp_set("test/apply", "1*double_free", NULL), 0);
    cluster_write(&cluster, 1, 9);
    assert_int_equal(cluster_info(&cluster, 0).rewinds, 1);
    AWAIT(&cluster, cluster_has_leader(&cluster));
    assert_int_equal(cluster_write(&cluster, 5, 5), 5);
}

TEST_WITH(test_rollback_site, NULL, tear_down)
{
    fault_on_leader("raftlog/rollback", "1*return(1)", 1);
}

TEST_WITH(test_reelect_site, NULL, tear_down)
{
    fault_on_leader("raftlog/reelect", "1*return(1)", 0);
}

/* A lagging follower is brought back by a snapshot; a restart loads snapshot and log. */
TEST_WITH(test_snapshots, NULL, tear_down)
{
    cluster_init(&cluster, 3);
    cluster.snapshot_threshold = 50;
    cluster.snapshot_trailing = 10;
    up_all(&cluster);
    unsigned lagging = (cluster_await_leader(&cluster) + 1) % 3;
    cluster_down(&cluster, lagging);
    cluster_run(&cluster,
                2 * cluster.election_ms); /* for a peer that is there the log would be kept */
    cluster_commit(&cluster, 400, 2);
    cluster_commit_snapshots(&cluster, 2);
    cluster_up(&cluster, lagging);
    AWAIT(&cluster, cluster_has_converged(&cluster));
    assert_true(cluster.nodes[lagging].engine.restored >= 1);
    cluster_commit_snapshots(&cluster, 2);
    down_all(&cluster);
    up_all(&cluster);
    for (unsigned i = 0; i < 3; i++) {
        assert_int_equal(cluster.nodes[i].engine.restored, 1);
    }
    AWAIT(&cluster, cluster_has_converged(&cluster));
}

static void on_read(void *user, int status)
{
    struct cluster *c = user;
    c->read_done = true;
    c->read_status = status;
}

static bool read_done(struct cluster *c)
{
    return c->read_done;
}

TEST_WITH(test_reads, NULL, tear_down)
{
    start_three(1500);
    unsigned l = (unsigned)cluster_leader(&cluster);
    assert_int_equal(rguard_read_barrier(cluster.nodes[(l + 1) % 3].rep, on_read, &cluster),
                     RGUARD_ENOTLEADER);
    assert_int_equal(rguard_read_barrier(cluster.nodes[l].rep, on_read, &cluster), 0);
    AWAIT(&cluster, read_done(&cluster));
    assert_int_equal(cluster.read_status, 0);
    /* Alone, a leader cannot answer. */
    cluster_down(&cluster, (l + 1) % 3);
    cluster_down(&cluster, (l + 2) % 3);
    cluster.read_done = false;
    if (rguard_read_barrier(cluster.nodes[l].rep, on_read, &cluster) == 0) {
        AWAIT(&cluster, read_done(&cluster));
        assert_int_not_equal(cluster.read_status, 0);
    }
}

static int failed_write_child(const char *site)
{
    start_all(&cluster, 3);
    cluster_commit(&cluster, 10, 1);
    char config[96]; /* the election writes metadata, the proposals append */
    snprintf(config, sizeof config, "%s=1*errno(EIO);raftlog/reelect=1*return(1)", site);
    if (rguard_fp_configure(config, NULL) != 0) {
        return 3;
    }
    cluster_commit(&cluster, 10, 1);
    cluster_run(&cluster, 30000);
    return 0; /* not reached: the replica whose write failed ends the process */
}

/* D1, D2: a replica whose log failed does not go on as if nothing had happened. */
static void failed_write(const char *site)
{
    char dir[] = "/tmp/rguard-failed-XXXXXX";
    int status;
    assert_non_null(mkdtemp(dir)); /* what the child cannot clean up is removed with it */
    pid_t pid = fork();
    if (pid == 0) {
        setenv("TMPDIR", dir, 1);
        if (getenv("RGUARD_TEST_VERBOSE") == NULL) {
            close(STDERR_FILENO);
        }
        signal(SIGABRT, SIG_DFL);
        _exit(failed_write_child(site));
    }
    assert_int_equal(waitpid(pid, &status, 0), pid);
    assert_int_equal(sh_remove_dir(dir), 0);
    if (!WIFSIGNALED(status) || WTERMSIG(status) != SIGABRT) {
        fail_msg("%s: child ended with status 0x%x", site, (unsigned)status);
    }
}

TEST_WITH(test_failed_append_ends_the_process, NULL, tear_down)
{
    failed_write("wal/append");
}

TEST_WITH(test_failed_write_ends_the_process, NULL, tear_down)
{
    failed_write("wal/write");
}

TEST_WITH(test_failed_metadata_ends_the_process, NULL, tear_down)
{
    failed_write("wal/meta");
}

/* ---- an engine that cannot ------------------------------------------------------------------- */

static void on_refused(void *user, int status, void *result, uint64_t index)
{
    (void)user;
    (void)status;
    (void)result;
    (void)index;
}

static bool is_poisoned(struct cluster *c, unsigned i)
{
    return cluster_info(c, i).ladder == RGUARD_LADDER_POISONED;
}

static bool majority_is_poisoned(struct cluster *c)
{
    return is_poisoned(c, 0) + is_poisoned(c, 1) + is_poisoned(c, 2) >= 2;
}

/* Nobody leads, nobody campaigns, nothing is served, and the entry is still in the log. */
static void assert_silence(struct cluster *c)
{
    struct rguard_replica_info before[3];
    for (unsigned i = 0; i < 3; i++) {
        before[i] = cluster_info(c, i);
    }
    cluster_run(c, 1000);
    assert_int_equal(cluster_leader(c), -1);
    for (unsigned i = 0; i < 3; i++) {
        struct rguard_replica_info after = cluster_info(c, i);
        assert_int_equal(after.term, before[i].term);
        assert_int_equal(after.last_index, before[i].last_index);
        if (is_poisoned(c, i)) {
            assert_int_equal(after.role, RGUARD_ROLE_CONTAINED);
            assert_true(after.last_index > after.applied_index);
            assert_int_equal(cluster_propose(c, i, 1, 1, on_refused, NULL), 0);
        }
    }
}

/* One life of the process: until the first refusal of some replica's engine ends it, or two of the
 * three have refused twice. */
static void refusing_child(struct cluster *c, bool propose)
{
    if (getenv("RGUARD_TEST_VERBOSE") == NULL) {
        close(STDERR_FILENO);
    }
    signal(SIGABRT, SIG_DFL);
    cluster_new_loop(c);
    up_all(c);
    if (propose) {
        cluster_commit(c, 5, 1);
        rguard_propose(c->nodes[cluster_await_leader(c)].rep, "bad", 3, on_refused, NULL);
    }
    AWAIT(c, majority_is_poisoned(c));
    assert_silence(c);
    down_all(c);
    _exit(0);
}

/* Every replica's engine refuses the same entry: each ends its process once, and no more. Then
 * there is silence, with the log intact, and the replicas can be closed. */
TEST_WITH(test_shared_engine_bug_ends_in_silence, NULL, tear_down)
{
    int status = 0, deaths = 0;
    cluster_init(&cluster, 3);
    for (;; deaths++) {
        fflush(NULL);
        pid_t pid = fork();
        if (pid == 0) {
            refusing_child(&cluster, deaths == 0);
        }
        assert_int_equal(waitpid(pid, &status, 0), pid);
        if (!WIFSIGNALED(status) || WTERMSIG(status) != SIGABRT || deaths == 3) {
            break;
        }
    }
    assert_int_equal(status, 0);
    assert_in_range(deaths, 1, 3);
}

/* ---- what a crash leaves, what a callback does ----------------------------------------------- */

/* Killed after term 1 was written and before the first entry was. */
TEST_WITH(test_bootstrap_cut_short, NULL, tear_down)
{
    struct rguard_wal_options options = {.size = sizeof options, .node_id = 1};
    struct rguard_wal_report report = {.size = sizeof report};
    rguard_wal *wal;
    cluster_init(&cluster, 1);
    assert_int_equal(rguard_wal_open(cluster.nodes[0].dir, &options, &wal, &report), 0);
    assert_int_equal(rguard_wal_meta_set(wal, 1, 0), 0);
    assert_int_equal(rguard_wal_close(wal), 0);
    cluster_up(&cluster, 0);
    AWAIT(&cluster, cluster_has_leader(&cluster));
    assert_int_equal(cluster_write(&cluster, 5, 1), 5);
}

/* The bytes of node 1's log from @at on, @n of them, are overwritten with zeros. */
static void damage_log(struct cluster *c, long at, size_t n)
{
    char path[256];
    static const char zeros[512];
    snprintf(path, sizeof path, "%s/00000000000000000001.wal", c->nodes[0].dir);
    FILE *f = fopen(path, "r+");
    assert_non_null(f);
    assert_int_equal(fseek(f, at, SEEK_SET), 0);
    assert_int_equal(fwrite(zeros, 1, n, f), n);
    const int closed = fclose(f);
    assert_int_equal(closed, 0);
}

static int try_open(struct cluster *c, char *err, size_t cap)
{
    struct test_node *node = &c->nodes[0];
    struct rguard_engine engine = node->engine.engine;
    engine.n_arenas = 0; /* they are gone, and not needed for a log that is refused */
    struct rguard_replica_options o = {.size = sizeof o,
                                       .raft = &node->raft,
                                       .loop = &c->loop,
                                       .dir = node->dir,
                                       .id = 1,
                                       .address = node->address,
                                       .peers = c->peers,
                                       .n_peers = 1,
                                       .engine = &engine};
    return rguard_replica_open(&o, &node->rep, err, cap);
}

/* A batch whose header is gone is repaired from what its successor has of it. Where a record is
 * missing the log stays as it is, and the node away. */
TEST_WITH(test_damage_without_loss_is_repaired, NULL, tear_down)
{
    struct rguard_wal_options options = {.size = sizeof options, .read_only = true};
    struct rguard_wal_report report = {.size = sizeof report};
    rguard_wal *wal;
    uint64_t last;
    char err[512] = "";
    cluster_init(&cluster, 1);
    cluster_up(&cluster, 0);
    AWAIT(&cluster, cluster_has_leader(&cluster));
    assert_int_equal(cluster_write(&cluster, 5, 1), 5);
    cluster_down(&cluster, 0);
    damage_log(&cluster, 4096, 512);
    assert_int_equal(rguard_wal_open(cluster.nodes[0].dir, &options, &wal, &report),
                     RGUARD_ECORRUPT);
    cluster_up(&cluster, 0);
    AWAIT(&cluster, cluster_has_leader(&cluster));
    assert_int_equal(cluster_write(&cluster, 5, 1), 5);
    cluster_down(&cluster, 0);
    last = report.last_index;
    assert_int_equal(rguard_wal_open(cluster.nodes[0].dir, &options, &wal, &report), 0);
    assert_int_equal(report.verdict, RGUARD_WAL_CLEAN_END);
    assert_in_range(report.last_index, last + 5, last + 20);
    assert_int_equal(rguard_wal_close(wal), 0);
    damage_log(&cluster, 4096 + 512, 512); /* the data */
    assert_int_equal(try_open(&cluster, err, sizeof err), RGUARD_ECORRUPT);
    assert_non_null(strstr(err, "`rguard-wal repair` fixes it or says what to do"));
}

/* Flips a bit of the data of record @index, which no other record may have. */
static void flip_record(struct cluster *c, uint64_t index)
{
    struct rguard_wal_options o = {.size = sizeof o, .read_only = true};
    struct rguard_wal_record rec;
    static char file[8u << 20];
    uint8_t data[4096];
    rguard_wal *wal;
    char path[256];
    assert_int_equal(rguard_wal_open(c->nodes[0].dir, &o, &wal, NULL), 0);
    assert_int_equal(rguard_wal_read(wal, index, &rec, data, sizeof data), 0);
    assert_int_equal(rguard_wal_close(wal), 0);
    snprintf(path, sizeof path, "%s/00000000000000000001.wal", c->nodes[0].dir);
    int fd = open(path, O_RDWR);
    ssize_t n = pread(fd, file, sizeof file, 0);
    char *at = n > 0 ? memmem(file, (size_t)n, data, rec.len) : NULL;
    assert_non_null(at);
    *at ^= 1;
    assert_int_equal(pwrite(fd, at, 1, at - file), 1);
    close(fd);
}

/* It refuses what a snapshot does not cover, and loses nothing of what came behind one that
 * does. */
TEST_WITH(test_damage_before_a_snapshot_is_repaired, NULL, tear_down)
{
    char err[512] = "";
    cluster_init(&cluster, 1);
    cluster.snapshot_threshold = 30;
    cluster.snapshot_trailing = 5;
    cluster_up(&cluster, 0);
    AWAIT(&cluster, cluster_has_leader(&cluster));
    for (uint64_t i = 0; i < 100; i++) {
        assert_int_equal(cluster_write(&cluster, 1, i), 1);
    }
    uint64_t digest = cluster_info(&cluster, 0).digest;
    cluster_down(&cluster, 0);
    /* Where the snapshots fall depends on the disk's speed, but the log always begins before one. */
    const struct rguard_wal_options o = {.size = sizeof o, .read_only = true};
    rguard_wal *wal;
    assert_int_equal(rguard_wal_open(cluster.nodes[0].dir, &o, &wal, NULL), 0);
    const uint64_t first = rguard_wal_first_index(wal);
    assert_int_equal(rguard_wal_close(wal), 0);
    flip_record(&cluster, first + 2);
    cluster.snapshot_threshold = 1000; /* No snapshot is to cover what follows. */
    cluster_up(&cluster, 0);
    AWAIT(&cluster, cluster_has_leader(&cluster));
    assert_int_equal(cluster_info(&cluster, 0).digest, digest);
    assert_int_equal(cluster_write(&cluster, 1, 100), 1);
    const uint64_t last = cluster_info(&cluster, 0).applied_index;
    assert_int_equal(cluster_write(&cluster, 5, 1), 5);
    cluster_down(&cluster, 0);
    flip_record(&cluster, last);
    assert_int_equal(try_open(&cluster, err, sizeof err), RGUARD_ECORRUPT);
}

struct again
{
    rguard_replica *rep;
    unsigned answered, tried;
    int refusal;
};

/* A client library that repeats at once what was lost. */
static void on_lost(void *user, int status, void *result, uint64_t index)
{
    struct again *a = user;
    (void)result;
    (void)index;
    a->answered++;
    if (status != 0 && a->tried < 4) {
        uint64_t value = 9;
        a->tried++;
        a->refusal = rguard_propose(a->rep, &value, sizeof value, on_lost, a);
    }
}

/* The quorum is gone and the leader steps down: libraft fails its requests while it still calls
 * itself the leader, but has freed what a leader needs. */
TEST_WITH(test_proposal_from_a_callback, NULL, tear_down)
{
    start_three(1000);
    cluster_commit(&cluster, 10, 1);
    const unsigned l = cluster_await_leader(&cluster);
    struct again a = {.rep = cluster.nodes[l].rep};
    cluster_down(&cluster, (l + 1) % 3);
    cluster_down(&cluster, (l + 2) % 3);
    assert_int_equal(cluster_propose(&cluster, l, 5, 1, on_lost, &a), 5);
    AWAIT(&cluster, a.answered >= 5);
    assert_int_equal(a.answered, 5);
    assert_int_equal(a.tried, 4);
    assert_int_equal(a.refusal, RGUARD_ENOTLEADER);
}

TEST_WITH(test_bad_options, NULL, tear_down)
{
    char err[256];
    rguard_replica *rep = NULL;
    start_all(&cluster, 1);
    struct rguard_engine engine = cluster.nodes[0].engine.engine;
    engine.n_arenas = 0;
    cluster_down(&cluster, 0);
    struct rguard_replica_options o = {.size = sizeof o,
                                       .raft = &cluster.nodes[0].raft,
                                       .loop = &cluster.loop,
                                       .dir = cluster.nodes[0].dir,
                                       .id = 2,
                                       .address = cluster.nodes[0].address,
                                       .engine = &engine};
    engine.digest = NULL;
    assert_int_equal(rguard_replica_open(&o, &rep, err, sizeof err), RGUARD_EFOREIGN);
    assert_non_null(strstr(err, "1"));
    o.id = 1;
    o.address = "10.0.0.1:7000";
    assert_int_equal(rguard_replica_open(&o, &rep, err, sizeof err), RGUARD_EREFUSED);
    o.address = "127.0.0.1:nonsense";
    assert_int_equal(rguard_replica_open(&o, &rep, err, sizeof err), -EINVAL);
    o.address = cluster.nodes[0].address;
    o.heartbeat_ms = 1000; /* as long as the election timeout that is the default */
    assert_int_equal(rguard_replica_open(&o, &rep, err, sizeof err), -EINVAL);
    o.heartbeat_ms = 0;
    o.policy = 7;
    assert_int_equal(rguard_replica_open(&o, &rep, err, sizeof err), -EINVAL);
    assert_non_null(strstr(err, "policy"));
    o.policy = RGUARD_POLICY_REWIND;
    o.dir = "/nonexistent/raftguard";
    assert_int_equal(rguard_replica_open(&o, &rep, err, sizeof err), -ENOENT);
    assert_null(rep);
}

static int never_applied(void *user, uint64_t index, const void *cmd, size_t len, void **result)
{
    (void)user, (void)index, (void)cmd, (void)len, (void)result;
    return -EINVAL;
}

static void make_file(const char *dir, const char *name)
{
    char path[256];
    snprintf(path, sizeof path, "%s/%s", dir, name);
    int fd = open(path, O_WRONLY | O_CREAT | O_EXCL, 0600);
    assert_true(fd >= 0);
    close(fd);
}

/* A new node does not begin among somebody's files. What a first start that was cut short leaves is
 * nobody's, and beside a log anything may lie. */
TEST_WITH(test_a_new_node_needs_an_empty_directory, NULL, tear_down)
{
    char err[256], path[256];
    rguard_replica *rep = NULL;
    cluster_init(&cluster, 1);
    const char *dir = cluster.nodes[0].dir;
    snprintf(path, sizeof path, "%s/lost+found", dir);
    assert_int_equal(mkdir(path, 0700), 0);
    make_file(dir, "lock");
    make_file(dir, "tmp-meta");
    make_file(dir, "passwd");
    struct rguard_engine engine = {.size = sizeof engine, .apply = never_applied};
    struct rguard_replica_options o = {.size = sizeof o,
                                       .raft = &cluster.nodes[0].raft,
                                       .loop = &cluster.loop,
                                       .dir = dir,
                                       .id = 1,
                                       .address = cluster.nodes[0].address,
                                       .engine = &engine};
    assert_int_equal(rguard_replica_open(&o, &rep, err, sizeof err), RGUARD_EFOREIGN);
    assert_non_null(strstr(err, "other files (passwd): a new node needs an empty directory"));
    snprintf(path, sizeof path, "%s/meta", dir);
    assert_int_equal(access(path, F_OK), -1);
    snprintf(path, sizeof path, "%s/passwd", dir);
    assert_int_equal(unlink(path), 0);
    cluster_up(&cluster, 0);
    cluster_down(&cluster, 0);
    make_file(dir, "passwd");
    cluster_up(&cluster, 0);
}

TEST_WITH(test_a_member_that_has_lost_its_log_knows_its_own_files, NULL, tear_down)
{
    start_all(&cluster, 3);
    cluster_down(&cluster, 2);
    sh_exited(sh_run("cd %s && rm -f meta *.wal && touch rejected-12 withheld-7 recomputed-1201",
                     cluster.nodes[2].dir),
              0);
    cluster_up(&cluster, 2);
    sh_exited(sh_run("cd %s && ls meta rejected-12 && ! ls withheld-7", cluster.nodes[2].dir), 0);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
