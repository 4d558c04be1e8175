/* SPDX-License-Identifier: Apache-2.0 */
/* One process writes: whatever becomes of the file `lock`, and of the children of the one that did. */
#include "tests/lib/wal/fault_disk.h"
#include "unit.h"

#include <signal.h>
#include <sys/file.h>

static int try_open(const struct fixture *f)
{
    struct rguard_wal_options o = small(f);
    rguard_wal *w = NULL;
    int rc = rguard_wal_open(f->dir, &o, &w, NULL);
    return rc == 0 ? rguard_wal_close(w) : rc;
}

static void remove_lock(const struct fixture *f)
{
    assert_int_equal(unlink(PATH(f->dir, "lock")), 0);
}

TEST_EACH_BACK_END(a_lock_file_that_is_removed_changes_nothing)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = small(f);
    rguard_wal *w = must_open(f, &o);
    assert_int_equal(try_open(f), RGUARD_ELOCKED);
    remove_lock(f);
    assert_int_equal(try_open(f), RGUARD_ELOCKED);
    assert_int_equal(rguard_wal_drop_tail(f->dir, false, false, NULL), RGUARD_ELOCKED);
    assert_int_equal(rguard_wal_close(w), 0);
    assert_int_equal(try_open(f), 0);
}

/* The first releases lock nothing but the file. */
TEST_EACH_BACK_END(the_file_alone_keeps_others_out)
{
    struct fixture *f = *state;
    assert_int_equal(try_open(f), 0);
    int fd = open(PATH(f->dir, "lock"), O_RDWR);
    assert_int_equal(flock(fd, LOCK_EX | LOCK_NB), 0);
    assert_int_equal(try_open(f), RGUARD_ELOCKED);
    close(fd);
    assert_int_equal(try_open(f), 0);
}

/* Opens the log, leaves a child behind and dies; the pipe says who the child is. */
static pid_t die_with_a_child(const struct fixture *f)
{
    int ends[2];
    pid_t child = -1;
    assert_int_equal(pipe(ends), 0);
    pid_t owner = fork();
    if (owner == 0) {
        struct rguard_wal_options o = small(f);
        (void)must_open(f, &o);
        child = fork();
        if (child == 0) {
            child = getpid();
            (void)!write(ends[1], &child, sizeof child);
            pause();
            _exit(0);
        }
        pause();
    }
    assert_int_equal(read(ends[0], &child, sizeof child), sizeof child);
    assert_int_equal(try_open(f), RGUARD_ELOCKED);
    kill(owner, SIGKILL);
    waitpid(owner, NULL, 0);
    close(ends[0]);
    close(ends[1]);
    return child;
}

TEST_EACH_BACK_END(a_child_that_outlives_its_parent_holds_nothing)
{
    struct fixture *f = *state;
    pid_t child = die_with_a_child(f);
    int rc = try_open(f);
    kill(child, SIGKILL);
    assert_int_equal(rc, 0);
}

/* The numbers of the descriptors that a child has closed are soon somebody else's. */
static int drop_in_a_child(struct fixture *f)
{
    struct wal_lock *lock;
    int fds[8];
    assert_int_equal(rguard__wal_take_lock(f->dir, &lock), 0);
    pid_t child = fork();
    if (child != 0) {
        int status = -1;
        waitpid(child, &status, 0);
        int rc = rguard__wal_take_lock(f->dir, &lock) == RGUARD_ELOCKED ? 0 : 10;
        return WIFEXITED(status) ? WEXITSTATUS(status) + rc : 255;
    }
    for (size_t i = 0; i < 8; i++) {
        fds[i] = open("/dev/null", O_RDONLY);
    }
    rguard__wal_drop_lock(lock);
    for (size_t i = 0; i < 8; i++) {
        if (fcntl(fds[i], F_GETFD) < 0) {
            _exit(1);
        }
    }
    _exit(0);
}

TEST_WITH(a_child_closes_nothing_twice, setup, teardown)
{
    assert_int_equal(in_child(drop_in_a_child, *state), 0);
}

/* Drops a lock while a child that has run no fork handler shares its files, and takes it again. */
static int take_again_beside_a_child(struct fixture *f)
{
    struct wal_lock *lock;
    assert_int_equal(rguard__wal_take_lock(f->dir, &lock), 0);
    const pid_t child = _Fork();
    while (child == 0) {
        pause();
    }
    assert_true(child > 0);
    rguard__wal_drop_lock(lock);
    const int rc = rguard__wal_take_lock(f->dir, &lock);
    kill(child, SIGKILL);
    waitpid(child, NULL, 0);
    rguard__wal_drop_lock(rc == 0 ? lock : NULL);
    return rc;
}

TEST_EACH_BACK_END(a_dropped_lock_is_free_whoever_shares_its_files)
{
    assert_int_equal(take_again_beside_a_child(*state), 0);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
