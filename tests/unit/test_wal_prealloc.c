/* SPDX-License-Identifier: Apache-2.0 */
/* Tests the preallocator: segments are made in the background, waited for in the queue and
 * recycled, also on a full disk. */
#include "tests/lib/wal/fault_disk.h"
#include "unit.h"
#include "wal/log/truncate.h"

#include <sched.h>
#include <signal.h>
#include <sys/inotify.h>
#include <sys/mount.h>
#include <sys/resource.h>

/* ---- making ---- */

/* A log gets its next segment ready, so that the switch finds it. */
TEST_EACH_BACK_END(a_spare_is_preallocated_in_the_background)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = small(f);
    rguard_wal *w = must_open(f, &o);
    append_range(w, 1, 6, 1, 5000, 1); /* 52 of 256 KiB: not yet */
    run_until_idle(w);
    assert_int_equal(count_segments(f->dir), 1);
    append_range(w, 7, 20, 1, 5000, 1);
    run_until_idle(w);
    assert_int_equal(count_segments(f->dir), 2);
    assert_int_equal(rguard_wal_close(w), 0);
    w = must_open(f, &o); /* an empty spare is a normal sight */
    append_range(w, 21, 33, 1, 5000, 1);
    assert_int_equal(stats(w).segments, 1);
    assert_int_equal(stats(w).segment_waits, 0);
    check_range(w, 1, 33, 1, 5000);
    append_range(w, 34, 35, 1, 400000, 1); /* does not fit into a spare of the usual size */
    assert_int_equal(stats(w).segment_waits, 2);
    append_range(w, 36, 40, 1, 5000, 1);
    assert_int_equal(rguard_wal_close(w), 0);
    w = must_open(f, &o);
    check_range(w, 1, 33, 1, 5000);
    check_range(w, 34, 35, 1, 400000);
    check_range(w, 36, 40, 1, 5000);
    assert_int_equal(rguard_wal_close(w), 0);
}

/* The same calls leave the same bytes, with any back end and however fast the worker is. */
TEST_EACH_BACK_END(every_back_end_leaves_the_same_bytes)
{
    struct fixture *f = *state;
    uint32_t sums[2];
    for (int i = 0; i < 2; i++) {
        struct fixture run = {.backend = i == 0 ? "sync" : f->backend};
        make_dir(run.dir);
        struct rguard_wal_options o = small(&run);
        o.seed = 11;
        o.mark_idle_ms = 100000;
        rguard_wal *w = must_open(&run, &o);
        append_range(w, 1, 100, 1, 5000, 1);
        append_range(w, 101, 102, 1, 300000, 1);
        assert_int_equal(rguard_wal_truncate_suffix(w, 90), 0);
        append_range(w, 90, 120, 2, 5000, 3);
        assert_int_equal(rguard_wal_truncate_prefix(w, 60), 0);
        append_range(w, 121, 130, 2, 5000, 3);
        assert_int_equal(rguard_wal_close(w), 0);
        sums[i] = dir_sum(run.dir);
        sh_remove_dir(run.dir);
    }
    assert_int_equal(sums[0], sums[1]);
}

/* A batch that finds no segment waits in the queue; nothing blocks, and nothing is lost. */
TEST_EACH_BACK_END(a_batch_waits_for_its_segment_in_the_queue)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = small(f);
    struct fault_disk *x = fault_disk(f);
    struct outcome out = {0, -1};
    uint8_t *data[40];
    rguard_wal *w = open_on(x, &o);
    x->hold = true; /* The worker is very slow. */
    for (uint64_t i = 1; i <= 40; i++) {
        assert_int_equal(queue_record(w, i, 1, 8000, &data[i - 1], &out), 0);
        for (int ms = 0; i <= 20 && out.calls < (int)i; ms++) {
            assert_true(ms < 20000);
            assert_int_equal(rguard_wal_process(w), 0);
            poll(NULL, 0, 1);
        }
    }
    assert_int_equal(out.calls, 20); /* 20 of 12 KiB each fit */
    assert_int_equal(rguard_wal_process(w), 0);
    for (int k = 0; k < 5; k++) {
        assert_int_equal(rguard_wal_process(w), 0);
        assert_int_equal(rguard_wal_timeout_ms(w), -1); /* The worker will wake us. */
    }
    assert_int_equal(out.calls, 20);
    assert_int_equal(stats(w).segment_waits, 1);
    assert_int_equal(rguard_wal_last_index(w), 40);
    check_range(w, 1, 20, 1, 8000);
    x->hold = false;
    assert_int_equal(rguard_wal_flush(w), 0);
    assert_int_equal(out.calls, 40);
    assert_int_equal(out.status, 0);
    check_range(w, 1, 40, 1, 8000);
    assert_int_equal(rguard_wal_close(w), 0);
    for (int i = 0; i < 40; i++) {
        free(data[i]);
    }
}

/* A worker thread blocks all signals but those that its own faults raise. */
TEST_EACH_BACK_END(workers_take_no_signals)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = small(f);
    int workers = 0;
    rguard_wal *w = must_open(f, &o);
    append_range(w, 1, 20, 1, 5000, 1);
    run_until_idle(w);
    DIR *d = opendir("/proc/self/task");
    struct dirent *entry;
    assert_non_null(d);
    while ((entry = readdir(d)) != NULL) {
        char path[300], line[200];
        unsigned long long blocked = 0;
        bool ours = false;
        (void)snprintf(path, sizeof path, "/proc/self/task/%s/status", entry->d_name);
        FILE *status = fopen(path, "r");
        while (status != NULL && fgets(line, sizeof line, status) != NULL) {
            ours = ours || strcmp(line, "Name:\trguard-disk\n") == 0;
            (void)sscanf(line, "SigBlk: %llx", &blocked);
        }
        if (status != NULL) {
            (void)fclose(status);
        }
        for (int sig = 1; ours && sig < 32; sig++) {
            bool own = sig == SIGSEGV || sig == SIGBUS || sig == SIGILL || sig == SIGFPE ||
                       sig == SIGABRT || sig == SIGKILL || sig == SIGSTOP;
            assert_int_equal((blocked >> (sig - 1)) & 1, !own);
        }
        workers += ours;
    }
    closedir(d);
    /* Background work; and the writer. */
    int want = strcmp(f->backend, "thread") == 0 ? 2 : strcmp(f->backend, "uring") == 0;
    assert_int_equal(workers, want);
    assert_int_equal(rguard_wal_close(w), 0);
}

/* ---- recycling ---- */

TEST_EACH_BACK_END_WITH(freed_segments_come_back, setup_in_memory)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = small(f);
    struct rguard_wal_report r = {.size = sizeof r};
    rguard_wal *w = must_open(f, &o);
    uint64_t term = 1;
    for (uint64_t last = 0; last < 400; last += 100, term++) {
        append_range(w, last + 1, last + 100, term, 5000, 1); /* three segments and a bit */
        assert_int_equal(rguard_wal_truncate_prefix(w, last + 90), 0);
        run_until_idle(w);
        assert_true(count_segments(f->dir) <= 6); /* The log itself has had five, and a spare. */
    }
    assert_true(stats(w).recycled >= 4);
    assert_int_equal(stats(w).segment_failures, 0);
    check_range(w, 391, 400, 4, 5000);
    assert_int_equal(rguard_wal_close(w), 0);
    assert_true(count_segments(f->dir) <= 3);
    assert_false(exists(f->dir, FIRST_SEGMENT));
    assert_int_equal(rguard_wal_open(f->dir, &o, &w, &r), 0);
    assert_int_equal(r.verdict, RGUARD_WAL_CLEAN_END);
    assert_int_equal(r.first_index, 391);
    assert_int_equal(r.warnings, 0);
    assert_int_equal(rguard_wal_close(w), 0);
}

/* A file that an earlier process has written is zeroed, because its contents are not known. */
TEST_EACH_BACK_END(a_recycled_spare_holds_nothing_but_its_headers)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = small(f);
    static uint8_t all[256 * 1024];
    char name[64];
    rguard_wal *w = must_open(f, &o);
    append_range(w, 1, 100, 1, 5000, 1);
    assert_int_equal(rguard_wal_close(w), 0);
    w = must_open(f, &o);
    assert_int_equal(rguard_wal_truncate_prefix(w, 100), 0);
    append_range(w, 101, 140, 1, 5000, 1);
    run_until_idle(w);
    assert_true(stats(w).recycled >= 1);
    uint64_t spare = w->segments.v[w->segments.n - 1].sequence + 1;
    (void)snprintf(name, sizeof name, "%020llu.wal", (unsigned long long)spare);
    peek(f->dir, name, 0, all, sizeof all);
    for (size_t i = 4096; i < sizeof all - 4096; i++) {
        assert_int_equal(all[i], 0);
    }
    assert_memory_equal(all, all + sizeof all - 4096, 4096);
    assert_int_equal(rguard_wal_close(w), 0);
}

/* A file of another size is of no use as a segment of the usual one. */
TEST_EACH_BACK_END(a_freed_file_of_another_size_is_removed)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = small(f);
    rguard_wal *w = must_open(f, &o);
    append_range(w, 1, 2, 1, 700000, 1);
    append_range(w, 3, 10, 1, 5000, 1);
    append_range(w, 11, 12, 1, 400000, 1);
    assert_int_equal(rguard_wal_truncate_prefix(w, 12), 0);
    append_range(w, 13, 100, 1, 5000, 1);
    run_until_idle(w);
    check_range(w, 13, 100, 1, 5000);
    assert_int_equal(stats(w).segment_failures, 0);
    assert_int_equal(rguard_wal_close(w), 0);
    w = must_open(f, &o);
    check_range(w, 13, 100, 1, 5000);
    assert_int_equal(rguard_wal_close(w), 0);
}

/* ---- no space ---- */

TEST_EACH_BACK_END(appends_use_preallocated_space_on_a_full_disk)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = small(f);
    struct fault_disk *x = fault_disk(f);
    struct outcome out[4] = {{0, 0}};
    uint8_t *data[4];
    o.mark_idle_ms = 100000; /* it would take a block */
    rguard_wal *w = open_on(x, &o);
    x->full = true;
    append_range(w, 1, 20, 1, 8000, 1); /* 240 of 248 KiB */
    run_until_idle(w);
    assert_true(stats(w).segment_failures >= 1);
    assert_int_equal(stats(w).segment_error, -ENOSPC);
    assert_int_equal(count_segments(f->dir), 1); /* nothing half made stays */
    assert_int_equal(stats(w).segment_waits, 0);
    append_range(w, 21, 21, 1, 3000, 1);
    for (int round = 0; round < 2; round++) {
        for (int i = 0; i < 4; i++) {
            out[i].calls = 0;
            assert_int_equal(queue_record(w, 22 + (uint64_t)i, 1, 8000, &data[i], &out[i]), 0);
        }
        assert_int_equal(rguard_wal_last_index(w), 25);
        assert_int_equal(rguard_wal_flush(w), round == 0 ? -ENOSPC : 0);
        for (int i = 0; i < 4; i++) {
            assert_int_equal(out[i].calls, 1);
            assert_int_equal(out[i].status, round == 0 ? -ENOSPC : 0);
            free(data[i]);
        }
        assert_int_equal(rguard_wal_poisoned(w), 0);
        assert_int_equal(rguard_wal_last_index(w), round == 0 ? 21 : 25);
        assert_int_equal(stats(w).in_flight_records, 0);
        x->full = false; /* somebody has cleaned up */
    }
    assert_int_equal(stats(w).segment_error, 0);
    check_range(w, 1, 20, 1, 8000);
    check_range(w, 22, 25, 1, 8000);
    assert_int_equal(rguard_wal_close(w), 0);
    w = must_open(f, &o);
    check_record(w, 21, 1, 3000);
    check_range(w, 22, 25, 1, 8000);
    assert_int_equal(rguard_wal_close(w), 0);
}

/* A request cannot be refused once half of it is durable, or readers have seen its truncation. */
TEST_EACH_BACK_END(a_full_disk_poisons_a_half_done_request)
{
    struct fixture *f = *state;
    struct rguard_wal_options o = small(f);
    o.mark_idle_ms = 100000;
    for (int kind = 0; kind < 2; kind++) {
        struct fault_disk *x = fault_disk(f);
        struct outcome out = {0, 0};
        uint8_t *data = malloc(60 * 8000);
        struct rguard_wal_record r[60];
        rguard_wal *w = open_on(x, &o);
        uint64_t last = rguard_wal_last_index(w);
        for (uint64_t i = 0; i < 60; i++) {
            contents(last + 1 + i, 1, data + i * 8000, 8000);
            r[i] = (struct rguard_wal_record){
                .index = last + 1 + i, .term = 1, .len = 8000, .data = data + i * 8000};
        }
        if (kind == 0) {
            x->full = true;
            assert_int_equal(rguard_wal_append(w, r, 60, note, &out), 0); /* two batches */
        } else {
            assert_int_equal(rguard_wal_append(w, r, 1, NULL, NULL), 0);
            assert_int_equal(rguard_wal_flush(w), 0);
            run_until_idle(w);
            x->full = true;
            while (out.status == 0) {
                assert_int_equal(rguard_wal_append(w, r + 1, 1, note, &out), 0);
                (void)rguard_wal_flush(w);
                r[1].index += out.status == 0;
            }
            assert_int_equal(out.status, -ENOSPC);
            assert_int_equal(rguard_wal_poisoned(w), 0);
            /* 12 KiB did not fit, 4 KiB may; fill up. */
            while (w->end < rguard__wal_segment_limit(&w->segments.v[w->segments.n - 1])) {
                append_range(w, r[1].index, r[1].index, 1, 10, 1);
                r[1].index++;
            }
            assert_int_equal(rguard_wal_truncate_suffix(w, rguard_wal_last_index(w)), 0);
        }
        assert_int_equal(rguard_wal_flush(w), RGUARD_EPOISONED);
        assert_int_equal(rguard_wal_poisoned(w), -ENOSPC);
        assert_int_not_equal(rguard_wal_close(w), 0);
        w = must_open(f, &o);
        check_range(w, 1, rguard_wal_last_index(w) < 20 ? rguard_wal_last_index(w) : 20, 1, 8000);
        assert_int_equal(rguard_wal_close(w), 0);
        free(data);
    }
}

/* A file size limit stands for the full disk here; no rights are needed for it. */
static int full_by_limit(struct fixture *f)
{
    struct rguard_wal_options o = small(f);
    struct rguard_wal_report r = {.size = sizeof r};
    struct rlimit limit = {300 * 1024, 300 * 1024};
    struct outcome out = {0, 0};
    uint8_t *data;
    rguard_wal *w = NULL;
    setrlimit(RLIMIT_FSIZE, &limit);
    w = must_open(f, &o);
    append_range(w, 1, 20, 1, 1000, 1);
    assert_int_equal(queue_record(w, 21, 1, 500000, &data, &out), 0); /* needs a larger file */
    int rc = rguard_wal_flush(w);
    free(data);
    if (out.calls != 1 || rc != out.status || (rc != -ENOSPC && rc != -EFBIG)) {
        return 1;
    }
    append_range(w, 21, 25, 1, 1000, 1); /* the log is as it was */
    if (rguard_wal_poisoned(w) != 0 || rguard_wal_close(w) != 0) {
        return 2;
    }
    w = must_open(f, &o);
    check_range(w, 1, 25, 1, 1000);
    (void)rguard_wal_close(w);
    empty_dir(f->dir);
    limit.rlim_cur = 100 * 1024;
    setrlimit(RLIMIT_FSIZE, &limit);
    rc = rguard_wal_open(f->dir, &o, &w, &r);
    return (rc == -ENOSPC || rc == -EFBIG) && strstr(r.message, "cannot create") != NULL ? 0 : 3;
}

static int full_tmpfs(struct fixture *f)
{
    struct rguard_wal_options o = small(f);
    struct outcome out = {0, 0};
    uint8_t *data;
    if (unshare(CLONE_NEWNS) != 0 || mount("none", "/", NULL, MS_REC | MS_PRIVATE, NULL) != 0 ||
        mount("none", f->dir, "tmpfs", 0, "size=700k") != 0) {
        return 77;
    }
    rguard_wal *w = must_open(f, &o);
    uint64_t last = 0;
    while (out.status == 0) {
        int rc = queue_record(w, last + 1, 1, 8000, &data, &out);
        (void)rguard_wal_flush(w);
        free(data);
        if (rc != 0 || last > 1000) {
            return 3;
        }
        last += out.status == 0;
    }
    if (out.status != -ENOSPC || rguard_wal_poisoned(w) != 0 || rguard_wal_last_index(w) != last ||
        stats(w).segment_error != -ENOSPC) {
        return 4;
    }
    check_range(w, 1, last, 1, 8000);
    if (rguard_wal_truncate_prefix(w, last - 5) != 0) { /* Compaction frees space. */
        return 5;
    }
    append_range(w, last + 1, last + 15, 1, 8000, 1);
    if (stats(w).recycled == 0 || rguard_wal_close(w) != 0) {
        return 6;
    }
    w = must_open(f, &o);
    check_range(w, last - 4, last + 15, 1, 8000);
    rguard_wal_close(w);
    umount(f->dir);
    return 0;
}

TEST_EACH_BACK_END(a_full_disk_is_reported_as_such)
{
    assert_int_equal(in_child(full_by_limit, *state), 0);
    int rc = in_child(full_tmpfs, *state);
    if (rc == 77) {
        print_message("this machine allows no mount namespace\n");
        skip();
    }
    assert_int_equal(rc, 0);
}

static off_t spare_bytes_after(const struct fixture *f, rguard_wal *w, uint64_t from, uint64_t to)
{
    struct stat st;
    append_range(w, from, to, 1, 60000, 1);
    for (int i = 0; i < 100; i++) {
        assert_int_equal(rguard_wal_process(w), 0);
    }
    assert_int_equal(stat(PATH(f->dir, NTH_SEGMENT(2)), &st), 0);
    return st.st_size;
}

/* With a frozen clock, only the growth of the log drives the zeroing. */
TEST(zeros_keep_pace_with_the_log)
{
    struct fixture f = {.backend = "sync"};
    make_dir(f.dir);
    struct rguard_wal_options o = small(&f);
    struct fault_disk *x = fault_disk(&f);
    struct rguard_disk_ops ops = *x->base.ops;
    ops.now_ms = frozen_clock;
    x->base.ops = &ops;
    o.segment_bytes = 4 << 20;
    rguard_wal *w = open_on(x, &o);
    assert_in_range(spare_bytes_after(&f, w, 1, 20), 1, 1 << 20);
    assert_int_equal(spare_bytes_after(&f, w, 21, 52), 4 << 20);
    assert_int_equal(rguard_wal_close(w), 0);
    sh_remove_dir(f.dir);
}

enum other_user { NOBODY, A_READER, A_LINK };

static bool shrinks_as_it_goes(const struct fixture *f, enum other_user other)
{
    char path[256], second[256];
    struct rguard_disk *d;
    struct inotify_event event = {.mask = 0};
    snprintf(path, sizeof path, "%s/large", f->dir);
    snprintf(second, sizeof second, "%s/backup", f->dir);
    close(creat(path, 0600));
    assert_int_equal(truncate(path, 9 << 20), 0);
    assert_true(other != A_LINK || link(path, second) == 0);
    int reader = open(other == A_READER ? path : f->dir, O_RDONLY);
    int watch = inotify_init1(IN_NONBLOCK);
    assert_true(inotify_add_watch(watch, path, IN_MODIFY) >= 0);
    assert_int_equal(rguard__disk_open(f->dir, "sync", &d), 0);
    assert_int_equal(d->ops->unlink_slowly(d, "large"), 0);
    assert_int_equal(d->ops->unlink_slowly(d, "large"), -ENOENT);
    bool shrank = read(watch, &event, sizeof event) > 0 && event.mask == IN_MODIFY;
    d->ops->destroy(d);
    close(watch);
    close(reader);
    return shrank;
}

TEST_EACH_BACK_END(a_large_file_is_freed_in_pieces_unless_it_is_in_use)
{
    assert_true(shrinks_as_it_goes(*state, NOBODY));
    assert_false(shrinks_as_it_goes(*state, A_READER));
    assert_false(shrinks_as_it_goes(*state, A_LINK));
}

TEST_EACH_BACK_END(compaction_waits_only_for_what_it_needs)
{
    struct rguard_wal_options o = small(*state);
    struct outcome out = {0, 0};
    uint8_t *data[3];
    rguard_wal *w = must_open(*state, &o);
    append_range(w, 1, 120, 1, 5000, 10);
    assert_int_equal(queue_record(w, 121, 1, 5000, &data[0], NULL), 0);
    assert_int_equal(rguard_wal_process(w), 0);
    assert_int_equal(queue_record(w, 122, 1, 5000, &data[1], &out), 0);
    assert_int_equal(rguard__wal_compact(w, 120), 0);
    assert_int_equal(out.calls, 0);
    assert_int_equal(rguard__wal_compact(w, 122), 0);
    assert_int_equal(out.calls, 1);
    append_range(w, 123, 130, 1, 5000, 10);
    assert_int_equal(rguard_wal_truncate_suffix(w, 128), 0);
    assert_int_equal(queue_record(w, 128, 1, 5000, &data[2], &out), 0);
    assert_int_equal(rguard__wal_compact(w, 124), 0);
    assert_int_equal(out.calls, 2);
    assert_int_equal(rguard_wal_close(w), 0);
    w = must_open(*state, &o);
    assert_int_equal(rguard_wal_first_index(w), 125);
    check_range(w, 125, 128, 1, 5000);
    assert_int_equal(rguard_wal_close(w), 0);
    for (int i = 0; i < 3; i++) {
        free(data[i]);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
