/* SPDX-License-Identifier: Apache-2.0 */
/* Tests a vote whose two copies are written at the same time. It must be durable when the call
 * returns, whatever else the disk is doing, and outlive the loss of either copy. */
#include "tests/lib/wal/fixture.h"
#include "unit.h"
#include "wal/log/log.h"
#include "wal/log/meta.h"

#include <raftguard/failpoint.h>

/* These bits say what is in flight when the vote is cast. */
enum { BATCH = 1, MARK = 2 };

static struct rguard_disk_ops real_ops, faulty_ops;

static int write_all_but_marks(struct rguard_disk *d, struct rguard_file *f, const void *buf,
                               size_t len, uint64_t offset)
{
    return offset >= WAL_META_BYTES ? -ENOSPC : real_ops.write(d, f, buf, len, offset);
}

static void fail_marks(rguard_wal *w)
{
    faulty_ops = real_ops = *w->disk->ops;
    faulty_ops.write = write_all_but_marks;
    w->disk->ops = &faulty_ops;
}

/* Casts a vote with @busy in flight and the failpoint @program, and returns whether all went well. */
static bool cast_vote(const struct fixture *f, unsigned busy, const char *program, bool marks_fail)
{
    struct rguard_wal_options o = small(f);
    struct outcome batch = {0, 0};
    uint8_t *data = NULL;
    o.mark_idle_ms = 3600000;
    rguard_wal *w = must_open(f, &o);
    append_range(w, 1, 3, 1, 50, 1);
    while (worker_is_busy(w)) {
        w->disk->ops->process(w->disk, 1);
    }
    if (marks_fail) {
        fail_marks(w);
    }
    if ((busy & MARK) != 0) {
        w->high_water.due_ms = 0;
        rguard__wal_high_water_step(w);
    }
    if ((busy & BATCH) != 0 && queue_record(w, 4, 1, 50, &data, &batch) == 0) {
        rguard__wal_submit(w, false);
    }
    return busy == (w->in_flight ? BATCH : 0u) + (w->high_water.running ? MARK : 0u) &&
           rguard_fp_set("wal/meta.slot", program, NULL) == 0 &&
           rguard__wal_meta_set_parallel(w, 7, 2) == 0 && batch.calls == 0 &&
           ((busy & BATCH) == 0 || (rguard_wal_flush(w) == 0 && batch.calls == 1));
}

/* Runs cast_vote() in a process that dies, and tells whether the next one finds the vote. */
static bool vote_is_kept(const char *backend, unsigned busy, const char *program, bool marks_fail)
{
    void *fixture = (void *)(uintptr_t)backend;
    uint64_t term, vote;
    int status;
    setup(&fixture);
    const pid_t child = fork();
    if (child == 0) {
        _exit(cast_vote(fixture, busy, program, marks_fail) ? 0 : 1);
    }
    assert_int_equal(waitpid(child, &status, 0), child);
    assert_int_equal(status, 0);
    const struct rguard_wal_options o = small(fixture);
    rguard_wal *w = must_open(fixture, &o);
    rguard_wal_meta_get(w, &term, &vote);
    assert_int_equal(rguard_wal_last_index(w), (busy & BATCH) != 0 ? 4 : 3);
    assert_int_equal(rguard_wal_close(w), 0);
    teardown(&fixture);
    return term == 7 && vote == 2;
}

TEST(either_copy_may_be_lost_whatever_is_in_flight)
{
    static const char *const backends[] = {NULL, "thread", "sync"};
    for (size_t i = 0; i < sizeof backends / sizeof *backends; i++) {
        for (unsigned busy = 0; busy <= (BATCH | MARK); busy++) {
            assert_true(vote_is_kept(backends[i], busy, "@at(1)lost", false));
            assert_true(vote_is_kept(backends[i], busy, "@at(2)garbage", false));
        }
    }
}

/* A failed high-water mark is made up for by a new generation of the metadata. */
TEST(a_failed_mark_does_not_overwrite_the_vote)
{
    assert_true(vote_is_kept("sync", MARK, "off", true));
}

TEST_WITH(the_failure_of_either_copy_poisons_the_log, setup, teardown)
{
    static const char *const programs[] = {"@at(1)errno(EIO)", "@at(2)errno(EIO)"};
    const struct rguard_wal_options o = small(*state);
    for (size_t i = 0; i < 2; i++) {
        rguard_wal *w = must_open(*state, &o);
        while (worker_is_busy(w)) {
            w->disk->ops->process(w->disk, 1);
        }
        assert_int_equal(rguard_fp_set("wal/meta.slot", programs[i], NULL), 0);
        assert_int_equal(rguard__wal_meta_set_parallel(w, 7 + i, 2), -EIO);
        assert_int_equal(rguard_wal_poisoned(w), -EIO);
        rguard_fp_off_all();
        (void)rguard_wal_close(w);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
