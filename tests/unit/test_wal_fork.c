/* SPDX-License-Identifier: Apache-2.0 */
/* A program opens the log and then forks, as daemon() does. Every record that anybody has got acknowledged stays. */
#include "tests/lib/wal/fixture.h"
#include "unit.h"

#include <raftguard/failpoint.h>

#include <limits.h>
#include <signal.h>
#include <sys/stat.h>

/* The child appends so many records, which fill several segments. */
enum { RECORDS = 40, BYTES = 20000 };

/* This happens between the fork and the child's first write. */
enum between {
    PARENT_ENDS,
    PARENT_STAYS,
    PARENT_WRITES,
    OTHER_OPENS,
    OTHER_WRITES,
    OLD_RELEASE_WRITES, /* It leaves the file `lock` as it was. */
    BETWEENS
};
/* The log is in this state before the parent opens it. */
enum past { NEW, CLOSED, KILLED, TORN, PASTS };

/* Writes what the child may, and returns the result of its first append. */
static int write_in_child(rguard_wal *w)
{
    const uint64_t first = rguard_wal_last_index(w) + 1;
    struct outcome o = {0, -1};
    uint8_t *data;
    const int rc = queue_record(w, first, 1, BYTES, &data, &o);
    if (rc != 0) {
        const bool refuses_all = rguard_wal_meta_set(w, 9, 1) == rc && rguard_wal_flush(w) == rc &&
                                 rguard_wal_truncate_suffix(w, 1) == rc &&
                                 rguard_wal_process(w) == rc && rguard_wal_close(w) == rc;
        return refuses_all ? rc : -EINVAL;
    }
    append_range(w, first + 1, first + RECORDS - 1, 1, BYTES, 3);
    return o.status != 0 ? o.status : rguard_wal_close(w);
}

/* Opens the log and forks. The child writes once @go is readable, and puts its result into @said. */
[[noreturn]] static void be_parent(const struct fixture *f, enum between between, int go, int said)
{
    const struct rguard_wal_options o = small(f);
    rguard_wal *w = must_open(f, &o);
    int rc = 0;
    if (fork() == 0) {
        alarm(60);
        (void)!write(said, &rc, sizeof rc);
        rc = chdir("/") == 0 && read(go, &rc, 1) == 1 ? write_in_child(w) : -EIO;
        _exit(write(said, &rc, sizeof rc) != sizeof rc);
    }
    if (between == PARENT_WRITES) {
        append_range(w, rguard_wal_last_index(w) + 1, rguard_wal_last_index(w) + 1, 1, BYTES, 1);
    }
    (void)!write(said, &rc, sizeof rc);
    if (between == PARENT_STAYS) {
        pause();
    }
    _exit(0);
}

/* Opens the log, appends @n records, and ends as @past says. */
static void use(const struct fixture *f, uint64_t n, enum past past)
{
    const pid_t pid = fork();
    if (pid == 0) {
        const struct rguard_wal_options o = small(f);
        rguard_wal *w = must_open(f, &o);
        append_range(w, rguard_wal_last_index(w) + 1, rguard_wal_last_index(w) + n, 1, BYTES, 2);
        if (past == TORN && rguard_fp_set("wal/batch", "1*torn(512)+kill", NULL) == 0) {
            append_range(w, n + 1, n + 1, 1, BYTES, 1);
        }
        _exit(past == CLOSED && rguard_wal_close(w) != 0);
    }
    int status;
    assert_int_equal(waitpid(pid, &status, 0), pid);
    assert_int_equal(status, past == TORN ? SIGKILL : 0);
}

static void use_as_other(const struct fixture *f, enum between between)
{
    char lock[PATH_MAX];
    struct stat before;
    snprintf(lock, sizeof lock, "%s/lock", f->dir);
    assert_int_equal(stat(lock, &before), 0);
    use(f, between != OTHER_OPENS, KILLED);
    if (between == OLD_RELEASE_WRITES) {
        const struct timespec times[] = {before.st_atim, before.st_mtim};
        assert_int_equal(utimensat(AT_FDCWD, lock, times, 0), 0);
    }
}

/* Returns the result of the child's first append. */
static int run_parent_and_child(const struct fixture *f, enum between between)
{
    int go[2], said[2], rc;
    assert_true(pipe(go) == 0 && pipe(said) == 0);
    const pid_t parent = fork();
    if (parent == 0) {
        be_parent(f, between, go[0], said[1]);
    }
    close(said[1]);
    /* The parent is ready, and so is the child, which shares the lock until it first runs. */
    assert_int_equal(read(said[0], &rc, sizeof rc), sizeof rc);
    assert_int_equal(read(said[0], &rc, sizeof rc), sizeof rc);
    if (between >= OTHER_OPENS) {
        assert_int_equal(waitpid(parent, NULL, 0), parent);
        use_as_other(f, between);
    }
    assert_int_equal(write(go[1], "", 1), 1);
    assert_int_equal(read(said[0], &rc, sizeof rc), sizeof rc);
    if (between < OTHER_OPENS) {
        kill(parent, SIGKILL);
        assert_int_equal(waitpid(parent, NULL, 0), parent);
    }
    close(go[0]), close(go[1]), close(said[0]);
    return rc;
}

static void try_one(const struct fixture *f, enum past past, enum between between)
{
    const struct rguard_wal_options o = small(f);
    /* The segment of a torn log is a third full, so the open begins to prepare the next one. */
    uint64_t acknowledged = past == TORN ? 4 : past != NEW ? 11 : 0;
    empty_dir(f->dir);
    if (past != NEW) {
        use(f, acknowledged, past);
    }
    assert_int_equal(run_parent_and_child(f, between), between == PARENT_ENDS ? 0 : RGUARD_ELOCKED);
    acknowledged += between == PARENT_ENDS ? RECORDS : 0;
    acknowledged += between == PARENT_WRITES || between >= OTHER_WRITES;
    rguard_wal *w = must_open(f, &o);
    assert_int_equal(rguard_wal_last_index(w), acknowledged);
    check_range(w, 1, acknowledged, 1, BYTES);
    assert_int_equal(rguard_wal_close(w), 0);
}

TEST_EACH_BACK_END(a_child_whose_parent_has_ended_goes_on)
{
    for (enum past past = 0; past < PASTS; past++) {
        try_one(*state, past, PARENT_ENDS);
    }
}

TEST_EACH_BACK_END(a_child_writes_nothing_once_another_process_has_used_the_log)
{
    for (enum between between = PARENT_STAYS; between < BETWEENS; between++) {
        try_one(*state, CLOSED, between);
    }
    /* This log is marked as open already, so only the batch shows the other writer. */
    try_one(*state, KILLED, OLD_RELEASE_WRITES);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
