/* SPDX-License-Identifier: Apache-2.0 */
/* What kernels, containers and file systems differ in. */
#include "tests/lib/wal/fault_disk.h"

#include "ports.h"
#include "sh.h"

#include <raftguard/raftlog.h>
#include <uv.h>

#include <sched.h>
#include <signal.h>
#include <sys/mount.h>
#include <sys/statvfs.h>

#include "common.h"
#include "unit.h"

/* ---- files ---- */

/* How many files of the log are open; -1: a write to one of them need not wait for its device. */
static int open_files(const char *dir)
{
    DIR *d = opendir("/proc/self/fd");
    struct dirent *entry;
    int n = 0;
    assert_non_null(d);
    while (n >= 0 && (entry = readdir(d)) != NULL) {
        char path[512] = {0};
        struct stat st;
        int fd = atoi(entry->d_name);
        if (readlinkat(dirfd(d), entry->d_name, path, sizeof path - 1) > 0 &&
            strncmp(path, dir, strlen(dir)) == 0 && fstat(fd, &st) == 0 && S_ISREG(st.st_mode)) {
            n = (fcntl(fd, F_GETFL) & O_NONBLOCK) != 0 ? -1 : n + 1;
        }
    }
    closedir(d);
    return n;
}

/* io_uring takes O_NONBLOCK of a file for leave to fail with -EAGAIN, under kernels before 6.5. */
TEST_EACH_BACK_END(writes_wait_for_the_device)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = small(f);
    rguard_wal *w = must_open(f, &o);
    append_range(w, 1, 100, 1, 5000, 1); /* over two segments */
    assert_in_range(open_files(f->dir), 3, 5);
    assert_int_equal(rguard_wal_close(w), 0);
    w = must_open(f, &o);
    check_range(w, 1, 100, 1, 5000);
    assert_in_range(open_files(f->dir), 3, 5);
    assert_int_equal(rguard_wal_close(w), 0);
}

static int open_fifo(struct fixture *f)
{
    struct rguard_disk *d;
    struct rguard_file *file;
    if (mkfifo(PATH(f->dir, FIRST_SEGMENT), 0600) != 0 ||
        rguard__disk_open(f->dir, f->backend, &d) != 0) {
        return 1;
    }
    alarm(10);
    return d->ops->open(d, FIRST_SEGMENT, O_RDONLY, &file) == -EINVAL ? 0 : 2;
}

TEST_EACH_BACK_END(a_fifo_does_not_hold_up_the_open)
{
    assert_int_equal(in_child(open_fifo, *state), 0);
}

/* ---- event loops ---- */

/* libuv sets O_NONBLOCK on whatever it is given to watch. */
TEST_EACH_BACK_END(a_flush_waits_on_a_descriptor_that_does_not_block)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = small(f);
    rguard_wal *w = must_open(f, &o);
    assert_int_equal(fcntl(rguard_wal_fd(w), F_SETFL, O_NONBLOCK), 0);
    append_range(w, 1, 100, 1, 5000, 1);
    check_range(w, 1, 100, 1, 5000);
    assert_int_equal(rguard_wal_close(w), 0);
}

/* ---- io_uring ---- */

/* As containers do: by not letting anybody make a ring, or use one. */
static const struct refusal
{
    int call, err, told; /* 0: err */
} refusals[] = {
    {SYS_io_uring_setup, EPERM, 0},       {SYS_io_uring_setup, EACCES, 0},
    {SYS_io_uring_setup, ENOSYS, 0},      {SYS_io_uring_setup, ENOMEM, 0},
    {SYS_io_uring_setup, EINVAL, ENOSYS}, {SYS_io_uring_enter, EPERM, 0},
    {SYS_io_uring_enter, EACCES, 0},      {SYS_io_uring_enter, ENOSYS, 0},
    {SYS_io_uring_enter, 0, EIO},
};

static const struct refusal *refusal;

static int log_without_io_uring(struct fixture *f)
{
    struct rguard_wal_options o = small(f);
    rguard_wal *w = NULL;
    int told = -(refusal->told != 0 ? refusal->told : refusal->err);
    unsetenv("RGUARD_WAL_BACKEND");
    if (!refuse_call(refusal->call, refusal->err)) {
        return 77;
    }
    if (rguard_wal_open(f->dir, &o, &w, NULL) != 0) {
        return 1;
    }
    if (strcmp(rguard_wal_backend(w), "thread") != 0 || rguard_wal_uring_error(w) != told ||
        rguard_wal_uring_error(NULL) != told) {
        return 2;
    }
    append_range(w, rguard_wal_last_index(w) + 1, rguard_wal_last_index(w) + 5, 1, 99, 1);
    if (rguard_wal_close(w) != 0) {
        return 3;
    }
    o.backend = "thread"; /* asked for by name: nothing was refused */
    if (rguard_wal_open(f->dir, &o, &w, NULL) != 0 || rguard_wal_uring_error(w) != 0 ||
        rguard_wal_close(w) != 0) {
        return 4;
    }
    o.backend = "uring"; /* nor is another taken instead */
    return rguard_wal_open(f->dir, &o, &w, NULL) == told ? 0 : 5;
}

TEST_WITH(a_thread_writes_where_io_uring_is_refused, setup, teardown)
{
    for (size_t i = 0; i < sizeof refusals / sizeof refusals[0]; i++) {
        refusal = &refusals[i];
        int rc = in_child(log_without_io_uring, *state);
        if (rc == 77) {
            print_message("no seccomp filter can be set\n");
            skip();
        }
        if (rc != 0) {
            fail_msg("%s refused with %s: %d",
                     refusal->call == SYS_io_uring_setup ? "setup" : "enter",
                     strerror(refusal->err), rc);
        }
    }
}

/* What is wrong with the directory is not put down to the ring. */
TEST_WITH(a_missing_directory_is_no_refusal, setup, teardown)
{
    const struct fixture *f = *state;
    struct rguard_wal_report r = {.size = sizeof r};
    rguard_wal *w = NULL;
    assert_int_equal(rguard_wal_open(PATH(f->dir, "missing"), NULL, &w, &r), -ENOENT);
    assert_non_null(strstr(r.message, PATH(f->dir, "missing")));
}

/* ---- what a replica says of it ---- */

static char said[1024];

static void hear(void *user, int level, const char *line)
{
    (void)user;
    (void)level;
    (void)snprintf(said + strlen(said), sizeof said - strlen(said), "%s\n", line);
}

static bool replica_logs(const struct fixture *f, const char *backend, const char *line)
{
    static struct raft raft;
    char address[32];
    uv_loop_t loop;
    (void)snprintf(address, sizeof address, "127.0.0.1:%u", free_port());
    const struct rguard_peer self = {7, address};
    struct rguard_engine engine = {.size = sizeof engine, .apply = no_apply};
    struct rguard_replica_options o = {.size = sizeof o,
                                       .raft = &raft,
                                       .loop = &loop,
                                       .dir = f->dir,
                                       .id = self.id,
                                       .address = self.address,
                                       .peers = &self,
                                       .n_peers = 1,
                                       .engine = &engine,
                                       .wal_backend = backend,
                                       .log = hear};
    rguard_replica *rep;
    said[0] = '\0';
    if (uv_loop_init(&loop) != 0 || rguard_replica_open(&o, &rep, NULL, 0) != 0) {
        return false;
    }
    rguard_replica_close(rep, NULL, NULL);
    uv_run(&loop, UV_RUN_DEFAULT);
    return uv_loop_close(&loop) == 0 && strstr(said, line) != NULL;
}

static int replica_without_io_uring(struct fixture *f)
{
    unsetenv("RGUARD_WAL_BACKEND");
    if (!replica_logs(f, "uring", "log: back end uring\n") ||
        !replica_logs(f, "thread", "log: back end thread, as asked for\n")) {
        return 1;
    }
    /* From 1.45 on libuv has a ring too, and aborts if it can set that up but not enter it. */
    if (!refuse_call(uv_version() < 0x012d00 ? SYS_io_uring_enter : SYS_io_uring_setup, EPERM)) {
        return 77;
    }
    return replica_logs(f, NULL,
                        "log: back end thread, because io_uring is refused: "
                        "Operation not permitted\n")
               ? 0
               : 2;
}

TEST_WITH(a_replica_logs_its_back_end, setup, teardown)
{
    int rc = in_child(replica_without_io_uring, *state);
    if (rc == 77) {
        print_message("no seccomp filter can be set\n");
        skip();
    }
    assert_int_equal(rc, 0);
}

/* ---- a full disk ---- */

#define MOST_TO_FILL (1024u * 1024u * 1024u)

/* A btrfs that only this process sees, with compression, which copy on write comes with. */
static bool mount_btrfs(const char *dir)
{
    char command[512];
    (void)snprintf(command, sizeof command,
                   "cd %s && truncate -s 128M image && mkfs.btrfs -q image 2>&1 >/dev/null && "
                   "mount -o loop image . 2>&1 && chattr +c %s",
                   dir, dir);
    return unshare(CLONE_NEWNS) == 0 && mount(NULL, "/", NULL, MS_REC | MS_PRIVATE, NULL) == 0 &&
           system(command) == 0;
}

static int unmount(void **state)
{
    const struct fixture *f = *state;
    (void)umount2(f->dir, MNT_DETACH);
    return teardown(state);
}

static void fill(const char *path)
{
    static uint8_t noise[1024 * 1024];
    int fd = open(path, O_WRONLY | O_CREAT | O_DSYNC, 0600);
    assert_true(fd >= 0);
    contents(1, 1, noise, sizeof noise);
    for (size_t step = sizeof noise; step >= 4096; step /= 4) {
        while (write(fd, noise, step) == (ssize_t)step) {
        }
    }
    assert_int_equal(write(fd, noise, 4096), -1);
    assert_int_equal(errno, ENOSPC);
    close(fd);
}

/* Appends until one is refused; every one before is durable. */
static uint64_t append_until_refused(rguard_wal *w, uint64_t from)
{
    for (;; from++) {
        struct outcome out = {0, 1};
        uint8_t *data;
        assert_int_equal(queue_record(w, from, 1, 3000, &data, &out), 0);
        int rc = rguard_wal_flush(w);
        free(data);
        if (rguard_wal_poisoned(w) != 0) {
            fail_msg("append %u: the log is poisoned: %s", (unsigned)from,
                     rguard_strerror(rguard_wal_poisoned(w)));
        }
        assert_int_equal(out.status, rc);
        if (rc != 0) {
            assert_int_equal(rc, -ENOSPC);
            return from;
        }
    }
}

/* The space for appends was allocated with the segment, also on a copy-on-write file system
 * (btrfs). The test runs in RGUARD_TEST_DIR, or else on a btrfs made for it. */
TEST_ADDED_BY(preallocated_space_survives_a_full_disk,
              ADD_ON("uring", preallocated_space_survives_a_full_disk, setup, unmount);
              ADD_ON("thread", preallocated_space_survives_a_full_disk, setup, unmount))
{
    struct fixture *f = *state;
    struct rguard_wal_options o = small(f);
    struct statvfs st;
    char noise[256];
    if (getenv("RGUARD_TEST_DIR") == NULL && !mount_btrfs(f->dir)) {
        print_message("no btrfs can be made and mounted here\n");
        skip();
    }
    assert_int_equal(statvfs(f->dir, &st), 0);
    if (st.f_bavail * st.f_frsize > MOST_TO_FILL) {
        print_message("the file system of RGUARD_TEST_DIR is too large to be filled\n");
        skip();
    }
    rguard_wal *w = must_open(f, &o);
    append_range(w, 1, 50, 1, 3000, 1);
    run_until_idle(w); /* the next segment is there */
    (void)snprintf(noise, sizeof noise, "%s/noise", f->dir);
    fill(noise);
    uint64_t next = append_until_refused(w, 51);
    assert_in_range(next, 51 + 50, 51 + 200); /* what is left of this segment, and the next one */
    assert_int_equal(rguard_wal_meta_set(w, 2, 1), 0);
    assert_int_equal(unlink(noise), 0);
    append_range(w, next, next + 100, 2, 3000, 1);
    assert_int_equal(rguard_wal_close(w), 0);
    w = must_open(f, &o);
    check_range(w, 1, next - 1, 1, 3000);
    check_range(w, next, next + 100, 2, 3000);
    assert_int_equal(rguard_wal_close(w), 0);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
