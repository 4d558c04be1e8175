/* SPDX-License-Identifier: Apache-2.0 */
/* A follower is killed, or loses power, at each step of receiving a snapshot with linked files. It
 * is a process of its own, and the other members run in this one. */
#include "files_cluster.h"
#include "unit.h"

#include <spawn.h>
#include <sys/syscall.h>

/* The follower notes what it has synced, as hard links in the folder "synced": a file's contents
 * under "<inode>-<size>", and a name under "<inode>-<name>". */
static bool notes_syncs;

static void synced_path(char path[512], const struct stat *st, const char *name)
{
    char size[24];
    snprintf(size, sizeof size, "%ju", (uintmax_t)st->st_size);
    snprintf(path, 512, "%s/synced/%ju-%.200s", c.dir, (uintmax_t)st->st_ino,
             name != NULL ? name : size);
}

static void each_snapshot_file(void (*visit)(const char *path, const struct stat *st))
{
    char pattern[256];
    struct stat st;
    glob_t g;
    snprintf(pattern, sizeof pattern, "%s/{linked,snapshot}-*", c.nodes[AWAY].dir);
    if (glob(pattern, GLOB_BRACE, NULL, &g) != 0) {
        return;
    }
    for (size_t i = 0; i < g.gl_pathc; i++) {
        if (stat(g.gl_pathv[i], &st) == 0) {
            visit(g.gl_pathv[i], &st);
        }
    }
    globfree(&g);
}

static void note(const char *path, const struct stat *st, const char *name)
{
    char to[512];
    synced_path(to, st, name);
    if (linkat(AT_FDCWD, path, AT_FDCWD, to, AT_SYMLINK_FOLLOW) != 0 && errno != EEXIST &&
        errno != ENOENT) {
        abort();
    }
}

static void note_name(const char *path, const struct stat *st)
{
    note(path, st, strrchr(path, '/') + 1);
}

static void note_both(const char *path, const struct stat *st)
{
    note(path, st, NULL);
    note_name(path, st);
}

int fsync(int fd)
{
    char path[32];
    struct stat st, dir;
    if (notes_syncs && fstat(fd, &st) == 0 && stat(c.nodes[AWAY].dir, &dir) == 0) {
        snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
        if (S_ISREG(st.st_mode)) {
            note(path, &st, NULL);
        } else if (st.st_ino == dir.st_ino) {
            RGUARD_FP_POINT("test/sync_dir", "before the follower syncs its directory");
            each_snapshot_file(note_name);
        }
    }
    return (int)syscall(SYS_fsync, fd);
}

/* The worst that a power cut can do is to keep a snapshot's name, and nothing else that is not
 * synced. */
static void lose_unsynced(const char *path, const struct stat *st)
{
    char contents[512], name[512];
    synced_path(contents, st, NULL);
    synced_path(name, st, strrchr(path, '/') + 1);
    if (access(contents, F_OK) != 0) {
        assert_int_equal(truncate(path, 0), 0);
    }
    if (access(name, F_OK) != 0 && strstr(strrchr(path, '/'), "linked-") != NULL) {
        assert_int_equal(unlink(path), 0);
    }
}

/* Takes {directory, three addresses, count, failpoint, its program}, and runs until it has that count. */
static int be_follower(char **args)
{
    t.groups = 1;
    t.chunk = 1 << 16;
    notes_syncs = true;
    alarm(SH_PATIENCE_S);
    snprintf(c.dir, sizeof c.dir, "%s", args[0]);
    snprintf(c.nodes[AWAY].dir, sizeof c.nodes[AWAY].dir, "%s/%d", args[0], AWAY + 1);
    snprintf(c.nodes[AWAY].address, sizeof c.nodes[AWAY].address, "%s", args[1 + AWAY]);
    for (unsigned i = 0; i < NODES; i++) {
        c.peers[i] = (struct rguard_peer){i + 1, args[1 + i]};
    }
    c.n = NODES;
    c.nodes[AWAY].cluster = &c;
    cluster_new_loop(&c);
    each_snapshot_file(note_both);
    up(AWAY);
    assert_int_equal(rguard_fp_set(args[5], args[6], NULL), 0);
    while (rguard__installing(rep(AWAY)->raft) || rguard__stores_snapshot(rep(AWAY)->raft) ||
           t.engines[0][AWAY].count != strtoull(args[4], NULL, 10)) {
        uv_run(&c.loop, UV_RUN_ONCE);
    }
    _exit(0);
}

/* Returns true if the follower was killed at that @hit of @site, and false if it has caught up. */
static bool dies_at(const char *site, unsigned hit)
{
    char self[] = "/proc/self/exe", count[24], name[40], program[32];
    char *args[] = {
        self,    c.dir, c.nodes[0].address, c.nodes[1].address, c.nodes[2].address, count, name,
        program, NULL};
    pid_t pid;
    int status;
    snprintf(count, sizeof count, "%ju", (uintmax_t)t.engines[0][0].count);
    snprintf(name, sizeof name, "%s", site);
    snprintf(program, sizeof program, "@at(%u)kill", hit);
    assert_int_equal(posix_spawn(&pid, self, NULL, NULL, args, environ), 0);
    AWAIT(&c, waitpid(pid, &status, WNOHANG) != 0);
    assert_true(status == 0 || died_of(status, SIGKILL));
    return status != 0;
}

/* Starts the follower without sending it anything. It must have the state of @before or the
 * leader's, and only the files of its snapshots, in which two files are alike. */
static uint64_t check_survivor(uint64_t before)
{
    t.most = 0;
    come_back();
    const uint64_t count = t.engines[0][AWAY].count;
    assert_true(count == before || count == t.engines[0][0].count);
    assert_int_equal(names(AWAY, "tmp-*") + names(AWAY, "quarantine*"), 0);
    assert_int_equal(names(AWAY, "linked-*"), names(AWAY, "snapshot-*") * (LINKED - 1));
    down(AWAY);
    t.most = UINT64_MAX;
    return count;
}

static void die_at_every_step(bool cuts_power)
{
    static const char *const sites[] = {
        "raftlog/snapshot.receive", "raftlog/link",  "raftlog/link.name", "raftlog/link.write",
        "raftlog/link.sync",        "wal/file.sync", "wal/file.rename",   "raftlog/link.sweep",
        "raftlog/snapshot.trim",    "test/sync_dir"};
    uint64_t count = t.engines[0][0].count;
    assert_int_equal(sh_run("mkdir %s/synced", c.dir), 0);
    rep(0)->node.env.chunk_bytes = 1 << 16;
    for (size_t i = 0; i < sizeof sites / sizeof *sites; i++) {
        unsigned hit = 0;
        for (bool died = true; died;) {
            if (count == t.engines[0][0].count) {
                miss(2);
            }
            hit = hit > 0 ? 2 * hit : 1; /* Later hits repeat the step for another file. */
            died = dies_at(sites[i], hit);
            if (cuts_power) {
                each_snapshot_file(lose_unsynced);
            }
            count = check_survivor(count);
        }
        assert_true(hit > 1);
    }
    come_back();
    finish();
}

TEST_WITH(test_a_kill_at_every_step, setup, teardown)
{
    die_at_every_step(false);
}

TEST_WITH(test_a_power_cut_at_every_step, setup, teardown)
{
    die_at_every_step(true);
}

int main(int argc, char **argv)
{
    return argc == 8 ? be_follower(argv + 1) : run_all_tests(NULL, NULL);
}
