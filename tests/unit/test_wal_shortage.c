/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the log during shortages: of descriptors, memory and disk space, and with closed
 * standard streams. */
#include "tests/lib/wal/fault_disk.h"

#include "unit.h"
#include "wal/disk/posix.h"

#include <pthread.h>
#include <signal.h>
#include <sys/resource.h>

#define SECOND "00000000000000000002.wal"

/* ---- waiting ---- */

TEST_EACH_BACK_END(a_shortage_of_descriptors_is_waited_out)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = small(f);
    struct fault_disk *x = fault_disk(f);
    struct outcome out = {0, -1};
    uint8_t *data;
    rguard_wal *w = open_on(x, &o);
    x->no_open = "00000000000000000002.wal";
    append_range(w, 1, 30, 1, 5000, 1);
    assert_int_equal(queue_record(w, 31, 1, 20000, &data, &out), 0);
    int steps = 0;
    for (uint64_t end = rguard__wal_now_ms(w) + 200; rguard__wal_now_ms(w) < end; steps++) {
        int timeout = rguard_wal_timeout_ms(w); /* -1: x has work, and no way to wake us */
        (void)poll(NULL, 0, timeout < 0 ? 0 : timeout);
        assert_int_equal(rguard_wal_process(w), 0);
    }
    assert_in_range(steps, 2, 100); /* it tries again, and does not spin */
    assert_int_equal(out.calls, 0);
    assert_int_equal(rguard_wal_poisoned(w), 0);
    assert_true(stats(w).segment_failures >= 2);
    assert_int_equal(stats(w).segment_error, -EMFILE);
    assert_int_equal(stats(w).segment_waits, 1);
    x->no_open = NULL;
    assert_int_equal(rguard_wal_flush(w), 0);
    assert_int_equal(out.calls, 1);
    assert_int_equal(out.status, 0);
    assert_int_equal(stats(w).segment_error, 0);
    free(data);
    assert_int_equal(rguard_wal_close(w), 0);
    w = must_open(f, &o);
    check_range(w, 1, 30, 1, 5000);
    check_record(w, 31, 1, 20000);
    assert_int_equal(rguard_wal_close(w), 0);
}

/* Where nothing has been submitted, a flush tries again, in order. */
TEST_EACH_BACK_END(a_flush_retries_during_a_shortage)
{
    struct fixture *f = *state;
    static const int shortages[] = {-ENOMEM, -ENFILE, -EMFILE};
    struct rguard_wal_options o = small(f);
    struct fault_disk *x = fault_disk(f);
    rguard_wal *w = open_on(x, &o);
    for (uint64_t i = 0; i < 3; i++) {
        x->shortages = 3;
        x->shortage_error = shortages[i];
        append_range(w, 1 + 3 * i, 3 + 3 * i, 1, 500, 3);
        assert_int_equal(stats(w).segment_failures, 3 * (i + 1));
        assert_int_equal(stats(w).segment_error, 0);
    }
    x->shortages = 3;
    append_range(w, 10, 10, 1, 300000, 1); /* for the file of the next segment */
    assert_int_equal(rguard_wal_close(w), 0);
    w = must_open(f, &o);
    check_range(w, 1, 9, 1, 500);
    check_record(w, 10, 1, 300000);
    assert_int_equal(rguard_wal_close(w), 0);
}

/* The caller of a flush may itself hold the resource. So the append is refused in the end, and
 * the log goes on. */
TEST_EACH_BACK_END(a_flush_does_not_wait_for_ever)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = small(f);
    struct fault_disk *x = fault_disk(f);
    struct rguard_disk_ops ops = fault_ops;
    struct outcome out = {0, 0};
    uint8_t *data;
    ops.now_ms = frozen_clock; /* its waits take none */
    x->base.ops = &ops;
    rguard_wal *w = open_on(x, &o);
    x->shortages = 1000000;
    x->shortage_error = -ENOMEM;
    assert_int_equal(queue_record(w, 1, 1, 500, &data, &out), 0);
    assert_int_equal(rguard_wal_flush(w), -ENOMEM);
    free(data);
    assert_int_equal(out.calls, 1);
    assert_int_equal(out.status, -ENOMEM);
    assert_int_equal(rguard_wal_poisoned(w), 0);
    x->shortages = 0;
    append_range(w, 1, 3, 1, 500, 1);
    assert_int_equal(rguard_wal_close(w), 0);
}

/* An append may wait, for example while a snapshot is stored that will free space. */
TEST_EACH_BACK_END(an_append_may_wait_for_disk_space)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = small(f);
    struct fault_disk *x = fault_disk(f);
    struct outcome out = {0, -1};
    uint8_t *data;
    rguard_wal *w = open_on(x, &o);
    append_range(w, 1, 3, 1, 500, 1);
    x->full = true;
    rguard_wal_wait_for_room(w, true);
    assert_int_equal(queue_record(w, 4, 1, 300000, &data, &out), 0);
    for (uint64_t end = rguard__wal_now_ms(w) + 300; rguard__wal_now_ms(w) < end;) {
        assert_int_equal(rguard_wal_process(w), 0);
        (void)poll(NULL, 0, 5);
    }
    assert_int_equal(out.calls, 0);
    x->full = false;
    assert_int_equal(rguard_wal_flush(w), 0);
    assert_int_equal(out.status, 0);
    free(data);
    x->full = true;
    rguard_wal_wait_for_room(w, false);
    out = (struct outcome){0, 0};
    assert_int_equal(queue_record(w, 5, 1, 600000, &data, &out), 0);
    assert_int_equal(rguard_wal_flush(w), -ENOSPC);
    assert_int_equal(out.status, -ENOSPC);
    free(data);
    x->full = false;
    assert_int_equal(rguard_wal_close(w), 0);
}

/* rguard_wal_yield() gives up the disk space of the spare segment. */
TEST_EACH_BACK_END(yield_releases_the_spare_segment)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = small(f);
    rguard_wal *w = must_open(f, &o);
    append_range(w, 1, 12, 1, 5000, 1); /* more than a quarter of the first segment */
    for (int i = 0; i < 20000 && !exists(f->dir, SECOND); i++) {
        assert_int_equal(rguard_wal_process(w), 0);
        (void)poll(NULL, 0, 1);
    }
    rguard_wal_yield(w);
    for (int i = 0; i < 20000 && exists(f->dir, SECOND); i++) {
        assert_int_equal(rguard_wal_process(w), 0);
        (void)poll(NULL, 0, 1);
    }
    assert_false(exists(f->dir, SECOND));
    append_range(w, 13, 60, 1, 5000, 1); /* which makes them again */
    check_range(w, 1, 60, 1, 5000);
    assert_int_equal(rguard_wal_close(w), 0);
}

static uint64_t passing_time(struct rguard_disk *d)
{
    static uint64_t now_ms;
    (void)d;
    return now_ms += 10;
}

/* A shortage that never ends must become an error, or the process would seem to be running. */
TEST_EACH_BACK_END(an_endless_shortage_is_an_error)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = small(f);
    struct fault_disk *x = fault_disk(f);
    struct rguard_disk_ops ops = fault_ops;
    struct outcome out = {0, 0};
    uint8_t *data;
    int steps = 0;
    ops.now_ms = passing_time;
    x->base.ops = &ops;
    rguard_wal *w = open_on(x, &o);
    append_range(w, 1, 3, 1, 500, 1);
    x->shortages = 1000000;
    x->shortage_error = -EMFILE;
    assert_int_equal(queue_record(w, 4, 1, 500, &data, &out), 0);
    while (out.calls == 0 && steps++ < 100000) {
        assert_int_equal(rguard_wal_process(w), 0);
        assert_int_equal(rguard_wal_truncate_prefix(w, 2), out.calls == 0 ? RGUARD_EBUSY : 0);
    }
    free(data);
    assert_int_equal(out.status, -EMFILE);
    assert_true(steps > 1000);
    x->shortages = 0;
    assert_int_equal(rguard_wal_close(w), 0);
}

/* On this thread only, as if the kernel had no memory for an entry of the ring. */
static void *start_without_memory(void *arg)
{
    static alignas(4096) uint8_t twos[4096];
    void **with = arg;
    struct rguard_disk *d = with[0];
    memset(twos, 2, sizeof twos);
    if (!refuse_call(SYS_io_uring_enter, EAGAIN)) {
        return "no seccomp";
    }
    for (int i = 0; i < 20; i++) { /* more than the ring has entries */
        if (d->ops->write_start(d, with[1], twos, sizeof twos, 0, note, NULL) != -ENOMEM) {
            return "started";
        }
    }
    return NULL;
}

/* What could not be submitted is not submitted later either, and the ring stays good. */
TEST_ON_URING(a_ring_survives_a_shortage_of_memory)
{
    struct fixture *f = *state;
    static alignas(4096) uint8_t ones[4096], found[8192];
    struct rguard_disk *d = NULL;
    struct rguard_file *file = NULL;
    struct outcome out = {0, -1};
    pthread_t thread;
    void *failed;
    if (rguard__disk_open(f->dir, "uring", &d) != 0) {
        skip();
    }
    assert_int_equal(d->ops->open(d, "x", O_RDWR | O_CREAT, &file), 0);
    assert_int_equal(d->ops->write(d, file, found, sizeof found, 0), 0);
    void *with[] = {d, file};
    assert_int_equal(pthread_create(&thread, NULL, start_without_memory, with), 0);
    assert_int_equal(pthread_join(thread, &failed), 0);
    if (failed != NULL) {
        print_message("%s\n", (const char *)failed);
    }
    assert_null(failed);
    memset(ones, 1, sizeof ones);
    assert_int_equal(d->ops->write_start(d, file, ones, sizeof ones, 4096, note, &out), 0);
    assert_int_equal(d->ops->process(d, 1), 1);
    assert_int_equal(out.status, 0);
    assert_int_equal(d->ops->read(d, file, found, sizeof found, 0), sizeof found);
    assert_int_equal(found[0], 0);
    assert_int_equal(found[4096], 1);
    d->ops->close(d, file);
    d->ops->destroy(d);
}

/* ---- descriptors in reserve ---- */

static void use_up_descriptors(void)
{
    struct rlimit limit = {100, 100};
    setrlimit(RLIMIT_NOFILE, &limit);
    while (dup(STDERR_FILENO) >= 0) {
    }
}

static int count_name(void *user, const char *name)
{
    (void)name;
    ++*(int *)user;
    return 0;
}

static void *write_files(void *arg)
{
    void **with = arg;
    struct rguard_disk *d = with[0];
    uint8_t byte = 1;
    struct iovec iov = {&byte, 1};
    for (int i = 0; i < 50; i++) {
        void *back;
        size_t len;
        int names = 0;
        if (rguard__disk_write_file(d, with[1], &iov, 1) != 0 ||
            rguard__disk_read_file(d, with[1], 1, &back, &len) != 0) {
            return "no file";
        }
        free(back);
        if (d->ops->list(d, count_name, &names) != 0 || names < 3) {
            return "no list";
        }
    }
    return NULL;
}

static int without_descriptors(struct fixture *f)
{
    struct rguard_wal_options o = small(f);
    struct rguard_disk *d;
    pthread_t thread[3];
    void *with[3][2] = {{NULL, "a"}, {NULL, "b"}, {NULL, "c"}};
    rguard_wal *w = must_open(f, &o);
    assert_int_equal(rguard__disk_open(f->dir, f->backend, &d), 0);
    use_up_descriptors();
    for (size_t i = 0; i < 3; i++) {
        with[i][0] = d;
        assert_int_equal(pthread_create(&thread[i], NULL, write_files, with[i]), 0);
    }
    append_range(w, 1, 200, 1, 5000, 1); /* over five segments */
    check_range(w, 1, 200, 1, 5000);
    for (size_t i = 0; i < 3; i++) {
        void *failed;
        assert_int_equal(pthread_join(thread[i], &failed), 0);
        if (failed != NULL) {
            return 1;
        }
    }
    /* A descriptor that one disk gave up and the other took stays free until the first opens a
     * file again. */
    append_range(w, 201, 300, 1, 5000, 1);
    run_until_idle(w);
    if (stats(w).segment_failures != 0) {
        return 2;
    }
    struct disk_posix *p = (struct disk_posix *)d;
    for (size_t i = 0; i < DISK_RESERVE; i++) {
        /* One may be with the other disk, which opened a file when this one gave it up. */
        if (p->reserve[i] >= 0 && fcntl(p->reserve[i], F_GETFD) != FD_CLOEXEC) {
            return 3;
        }
    }
    if (dup(STDERR_FILENO) >= 0) {
        return 4; /* one got lost */
    }
    d->ops->destroy(d);
    return rguard_wal_close(w);
}

TEST_EACH_BACK_END(a_disk_has_descriptors_in_reserve)
{
    assert_int_equal(in_child(without_descriptors, *state), 0);
}

/* ---- standard streams ---- */

static bool streams_are_closed(void)
{
    return fcntl(0, F_GETFD) < 0 && fcntl(1, F_GETFD) < 0 && fcntl(2, F_GETFD) < 0;
}

static int without_streams(struct fixture *f)
{
    struct rguard_wal_options o = small(f);
    close(0);
    close(1);
    close(2);
    rguard_wal *w = NULL;
    if (rguard_wal_open(f->dir, &o, &w, NULL) != 0 || !streams_are_closed()) {
        return 1;
    }
    append_range(w, 1, 100, 1, 5000, 1);
    check_range(w, 1, 100, 1, 5000);
    return streams_are_closed() ? rguard_wal_close(w) : 2;
}

TEST_EACH_BACK_END(no_file_becomes_a_standard_stream)
{
    assert_int_equal(in_child(without_streams, *state), 0);
}

/* ---- file size limit ---- */

static void limit_files(rlim_t bytes)
{
    struct rlimit limit = {bytes, RLIM_INFINITY};
    setrlimit(RLIMIT_FSIZE, &limit);
}

/* SIGXFSZ would end the child. */
static int beyond_the_limit(struct fixture *f)
{
    struct rguard_wal_options o = small(f);
    struct rguard_wal_report r = {.size = sizeof r};
    struct outcome out = {0, 0};
    uint8_t *data;
    rguard_wal *w = must_open(f, &o);
    append_range(w, 1, 4, 1, 5000, 1);
    limit_files(16384); /* the log is in the middle of a segment that is longer */
    assert_int_equal(queue_record(w, 5, 1, 5000, &data, &out), 0);
    if (rguard_wal_flush(w) != -EFBIG || out.status != -EFBIG || rguard_wal_poisoned(w) != 0) {
        return 1;
    }
    free(data);
    limit_files(300 * 1024);
    append_range(w, 5, 6, 1, 5000, 1);
    assert_int_equal(queue_record(w, 7, 1, 500000, &data, &out), 0);
    if (rguard_wal_flush(w) != -EFBIG || stats(w).segment_error != -EFBIG) {
        return 2;
    }
    free(data);
    append_range(w, 7, 100, 1, 5000, 1);
    if (rguard_wal_close(w) != 0) {
        return 3;
    }
    empty_dir(f->dir);
    limit_files(100 * 1024);
    return rguard_wal_open(f->dir, &o, &w, &r) == -EFBIG ? 0 : 4;
}

TEST_EACH_BACK_END(a_file_size_limit_is_an_error)
{
    /* The switch is "file_limit". */
    assert_int_equal(in_child(beyond_the_limit, *state), 0);
}

/* ---- a log that somebody deletes to free space ---- */

TEST_EACH_BACK_END(no_record_in_a_deleted_segment_is_acknowledged)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = small(f);
    struct outcome out = {0, -1};
    uint8_t *data;
    rguard_wal *w = must_open(f, &o);
    append_range(w, 1, 1, 1, 100, 1);
    assert_int_equal(unlink(PATH(f->dir, NTH_SEGMENT(1))), 0);
    assert_int_equal(queue_record(w, 2, 1, 100, &data, &out), 0);
    assert_int_not_equal(rguard_wal_flush(w), 0);
    assert_int_equal(out.calls, 1);
    assert_int_equal(out.status, -ENOENT);
    free(data);
    (void)rguard_wal_close(w);
}

/* ---- what killed processes leave ---- */

#define SNAPSHOT "tmp-snapshot-00000000000000000012-00000000000000000003"

static const char *const left[] = {SNAPSHOT, "tmp-poison", "tmp-owed", "tmp-durable",
                                   "tmp-addresses"};
static const char *const others[] = {"tmp-notes", "tmp-snapshot-12-3", SNAPSHOT ".old",
                                     "snapshot-00000000000000000012-00000000000000000003"};

static void make_file(const struct fixture *f, const char *name)
{
    int fd = open(PATH(f->dir, name), O_WRONLY | O_CREAT, 0600);
    assert_int_equal(write(fd, "x", 1), 1);
    close(fd);
}

TEST_EACH_BACK_END(temporary_files_are_removed)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = small(f);
    struct rguard_wal_report r = {.size = sizeof r};
    assert_int_equal(rguard_wal_close(must_open(f, &o)), 0);
    for (size_t i = 0; i < sizeof left / sizeof left[0]; i++) {
        make_file(f, left[i]);
    }
    for (size_t i = 0; i < 4; i++) {
        make_file(f, others[i]);
    }
    uint32_t before = dir_sum(f->dir);
    o.read_only = true;
    assert_int_equal(rguard_wal_close(must_open(f, &o)), 0);
    o.read_only = false;
    o.node_id = 8;
    rguard_wal *w;
    assert_int_equal(rguard_wal_open(f->dir, &o, &w, &r), RGUARD_EFOREIGN);
    assert_int_equal(dir_sum(f->dir), before);
    o.node_id = 7;
    assert_int_equal(rguard_wal_close(must_open(f, &o)), 0);
    for (size_t i = 0; i < sizeof left / sizeof left[0]; i++) {
        assert_false(exists(f->dir, left[i]));
    }
    for (size_t i = 0; i < 4; i++) {
        assert_true(exists(f->dir, others[i]));
    }
}

TEST_WITH(temporary_files_are_removed_before_a_quarantine, setup, teardown)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = small(f);
    struct rguard_wal_report r = {.size = sizeof r};
    rguard_wal *w = must_open(f, &o);
    append_range(w, 1, 4, 1, 5000, 1);
    assert_int_equal(rguard_wal_close(w), 0);
    flip(f->dir, FIRST_SEGMENT, 4096 + 3000, 1);
    make_file(f, SNAPSHOT);
    assert_int_equal(rguard_wal_drop_tail(f->dir, true, true, &r), 0);
    assert_int_equal(r.verdict, RGUARD_WAL_CORRUPT);
    assert_true(exists(f->dir, SNAPSHOT)); /* a dry run */
    assert_int_equal(rguard_wal_drop_tail(f->dir, true, false, &r), 0);
    assert_false(exists(f->dir, SNAPSHOT));
}

/* Some file systems report no size, such as ramfs and many in user space. They are not full. */
TEST_EACH_BACK_END(a_file_system_without_a_size_is_not_full)
{
    struct fixture *f = *state;
    struct rguard_disk *d;
    assert_int_equal(rguard__disk_open("/proc", f->backend, &d), 0);
    assert_true(d->ops->free_bytes(d) == UINT64_MAX);
    d->ops->destroy(d);
}

TEST_EACH_BACK_END(temporary_files_are_removed_before_the_log_needs_space)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = small(f);
    struct fault_disk *x = fault_disk(f);
    make_file(f, SNAPSHOT);
    x->full = true;
    x->large_file = SNAPSHOT;
    rguard_wal *w = open_on(x, &o);
    append_range(w, 1, 3, 1, 500, 1);
    assert_int_equal(rguard_wal_close(w), 0);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
