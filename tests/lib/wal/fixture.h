/* SPDX-License-Identifier: Apache-2.0 */
#ifndef RGUARD_TEST_WAL_FIXTURE_H
#define RGUARD_TEST_WAL_FIXTURE_H

/* The groups test_wal*.c share these helpers: temporary directories, records whose contents follow
 * from their index and term, and logs that are written and read back in one call. */
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <raftguard/crc32c.h>
#include <raftguard/wal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "sh.h"
#include "tests/lib/unit.h"
#include "wal/log/log.h"

#define UNUSED __attribute__((unused))

#define FIRST_SEGMENT "00000000000000000001.wal"

struct fixture
{
    char dir[128];
    const char *backend; /* NULL lets the log choose. */
};

/* These macros format a path or a segment name that lives to the end of the enclosing block. */
#define PATH(dir, name) print_into((char[512]){0}, "%s/%s", dir, name)
#define NTH_SEGMENT(n)  print_into((char[512]){0}, "%020u.wal", (unsigned)(n))

UNUSED static const char *print_into(char text[512], const char *format, ...)
{
    va_list args;
    va_start(args, format);
    (void)vsnprintf(text, 512, format, args);
    va_end(args);
    return text;
}

/* A test group sets this to work in /dev/shm, if it opens thousands of damaged copies and does
 * not depend on a real disk. */
UNUSED static bool in_memory;

UNUSED static void make_dir(char dir[128])
{
    const char *tmp = getenv("RGUARD_TEST_DIR"); /* This selects the file system under test. */
    tmp = tmp != NULL ? tmp : getenv("TMPDIR");
    if (in_memory && access("/dev/shm", W_OK) == 0) {
        tmp = "/dev/shm";
    }
    (void)snprintf(dir, 128, "%s/rguard-wal-XXXXXX", tmp != NULL ? tmp : "/tmp");
    assert_non_null(mkdtemp(dir));
}

UNUSED static int setup(void **state)
{
    struct fixture *f = calloc(1, sizeof *f);
    f->backend = *state; /* cmocka's initial state names the back end. */
    make_dir(f->dir);
    *state = f;
    return 0;
}

UNUSED static int teardown(void **state)
{
    struct fixture *f = *state;
    sh_remove_dir(f->dir);
    free(f);
    return 0;
}

UNUSED static struct rguard_wal_options small(const struct fixture *f)
{
    struct rguard_wal_options o = {
        .size = sizeof o, .node_id = 7, .segment_bytes = 256 * 1024, .backend = f->backend};
    return o;
}

UNUSED static rguard_wal *must_open(const struct fixture *f, const struct rguard_wal_options *o)
{
    struct rguard_wal_report r = {.size = sizeof r};
    rguard_wal *w = NULL;
    int rc = rguard_wal_open(f->dir, o, &w, &r);
    if (rc != 0) {
        fail_msg("open: %s: %s", rguard_err_name(rc), r.message);
    }
    return w;
}

/* Fills @buf with the contents of record @index of @term. No byte of it is zero. */
UNUSED static void contents(uint64_t index, uint64_t term, uint8_t *buf, size_t len)
{
    uint64_t x = index * 0x9e3779b97f4a7c15ULL + term;
    for (size_t i = 0; i < len; i++) {
        x = x * 6364136223846793005ULL + 1442695040888963407ULL;
        buf[i] = (uint8_t)(x >> 56) | 1u;
    }
}

struct outcome
{
    int calls;
    int status; /* The status of the last callback. */
};

UNUSED static void note(void *user, int status)
{
    struct outcome *o = user;
    o->calls++;
    o->status = status;
}

/* Queues one record; its bytes live in *data, which the caller keeps and frees. */
UNUSED static int queue_record(rguard_wal *w, uint64_t index, uint64_t term, uint32_t len,
                               uint8_t **data, struct outcome *o)
{
    *data = malloc(len + 1);
    contents(index, term, *data, len);
    struct rguard_wal_record r = {
        .index = index, .term = term, .type = 1, .len = len, .data = *data};
    return rguard_wal_append(w, &r, 1, o != NULL ? note : NULL, o);
}

/* Appends records @from..@to, @per_batch to a batch, and waits for each batch. */
UNUSED static void append_range(rguard_wal *w, uint64_t from, uint64_t to, uint64_t term,
                                uint32_t len, size_t per_batch)
{
    while (from <= to) {
        uint8_t *data[64];
        struct outcome o = {0, -1};
        size_t n = 0;
        for (; n < per_batch && n < 64 && from <= to; n++, from++) {
            assert_int_equal(queue_record(w, from, term, len, &data[n], &o), 0);
        }
        assert_int_equal(rguard_wal_flush(w), 0);
        assert_int_equal(o.calls, (int)n);
        assert_int_equal(o.status, 0);
        for (size_t i = 0; i < n; i++) {
            free(data[i]);
        }
    }
}

UNUSED static void check_record(rguard_wal *w, uint64_t index, uint64_t term, uint32_t len)
{
    struct rguard_wal_record r;
    uint8_t *want = malloc(len + 1);
    uint8_t *got = malloc(len + 1);
    contents(index, term, want, len);
    int rc = rguard_wal_read(w, index, &r, got, len);
    if (rc != 0) {
        fail_msg("read %llu: %s", (unsigned long long)index, rguard_err_name(rc));
    }
    assert_int_equal(r.index, index);
    assert_int_equal(r.term, term);
    assert_int_equal(r.len, len);
    assert_int_equal(r.crc, rguard_crc32c(0, want, len));
    assert_memory_equal(got, want, len);
    free(want);
    free(got);
}

UNUSED static void check_range(rguard_wal *w, uint64_t from, uint64_t to, uint64_t term,
                               uint32_t len)
{
    for (uint64_t i = from; i <= to; i++) {
        check_record(w, i, term, len);
    }
}

/* Copies a directory. The copy of an open log is what SIGKILL would leave: nothing in flight,
 * and no CLOSE. */
UNUSED static void copy_dir(const char *from, const char *to)
{
    DIR *d = opendir(from);
    struct dirent *entry;
    assert_non_null(d);
    while ((entry = readdir(d)) != NULL) {
        char src[512], dst[512];
        struct stat st;
        (void)snprintf(src, sizeof src, "%s/%s", from, entry->d_name);
        (void)snprintf(dst, sizeof dst, "%s/%s", to, entry->d_name);
        if (stat(src, &st) != 0 || !S_ISREG(st.st_mode)) {
            continue;
        }
        uint8_t *buf = malloc((size_t)st.st_size + 1);
        int in = open(src, O_RDONLY), out = open(dst, O_WRONLY | O_CREAT | O_TRUNC, 0600);
        assert_int_equal(pread(in, buf, (size_t)st.st_size, 0), st.st_size);
        assert_int_equal(pwrite(out, buf, (size_t)st.st_size, 0), st.st_size);
        close(in);
        close(out);
        free(buf);
    }
    closedir(d);
}

/* Returns a checksum over all files in @dir except `lock`. */
UNUSED static uint32_t dir_sum(const char *dir)
{
    DIR *d = opendir(dir);
    struct dirent *entry;
    uint32_t sum = 0;
    while ((entry = readdir(d)) != NULL) {
        struct stat st;
        if (strcmp(entry->d_name, "lock") == 0 || stat(PATH(dir, entry->d_name), &st) != 0 ||
            !S_ISREG(st.st_mode)) {
            continue;
        }
        uint8_t *buf = malloc((size_t)st.st_size + 1);
        int fd = open(PATH(dir, entry->d_name), O_RDONLY);
        assert_int_equal(pread(fd, buf, (size_t)st.st_size, 0), st.st_size);
        close(fd);
        sum += rguard_crc32c(rguard_crc32c(0, entry->d_name, strlen(entry->d_name)), buf,
                             (size_t)st.st_size);
        free(buf);
    }
    closedir(d);
    return sum;
}

UNUSED static void patch(const char *dir, const char *name, uint64_t offset, const void *data,
                         size_t len)
{
    int fd = open(PATH(dir, name), O_WRONLY);
    assert_true(fd >= 0);
    assert_int_equal(pwrite(fd, data, len, (off_t)offset), len);
    close(fd);
}

UNUSED static void peek(const char *dir, const char *name, uint64_t offset, void *data, size_t len)
{
    int fd = open(PATH(dir, name), O_RDONLY);
    assert_true(fd >= 0);
    assert_int_equal(pread(fd, data, len, (off_t)offset), len);
    close(fd);
}

UNUSED static void flip(const char *dir, const char *name, uint64_t offset, unsigned bit)
{
    uint8_t byte;
    peek(dir, name, offset, &byte, 1);
    byte ^= (uint8_t)(1u << bit);
    patch(dir, name, offset, &byte, 1);
}

/* Drives the log as an event loop does, until @o has @calls calls or nothing more is to be done. */
UNUSED static void loop(rguard_wal *w, const struct outcome *o, int calls)
{
    for (int steps = 0; steps < 20000 && o->calls < calls; steps++) {
        struct pollfd p = {.fd = rguard_wal_fd(w), .events = POLLIN};
        int timeout = rguard_wal_timeout_ms(w);
        assert_true(timeout >= -1 && timeout <= 1000);
        int rc = poll(&p, 1, timeout < 0 ? 2000 : timeout);
        assert_true(rc > 0 || timeout >= 0 || errno == EINTR); /* At -1 only the fd wakes us. */
        assert_int_equal(rguard_wal_process(w), 0);
    }
    assert_int_equal(o->calls, calls);
}

UNUSED static int count_segments(const char *dir)
{
    DIR *d = opendir(dir);
    struct dirent *entry;
    int n = 0;
    while ((entry = readdir(d)) != NULL) {
        n += strlen(entry->d_name) == 24;
    }
    closedir(d);
    return n;
}

/* Runs the event loop until nothing is left to do but a retry at some later time. */
UNUSED static void run_until_idle(rguard_wal *w)
{
    for (int steps = 0; steps < 20000; steps++) {
        struct pollfd p = {.fd = rguard_wal_fd(w), .events = POLLIN};
        int timeout = rguard_wal_timeout_ms(w);
        bool rest = timeout < 0 || timeout > 100;
        int n = poll(&p, 1, rest ? 30 : timeout);
        /* A slow write or sync causes no event either, so the log is idle only if none is pending. */
        if (n == 0 && rest && !w->in_flight && !worker_is_busy(w)) {
            return;
        }
        assert_int_equal(rguard_wal_process(w), 0);
    }
    fail_msg("the log does not become idle");
}

UNUSED static bool exists(const char *dir, const char *name)
{
    return access(PATH(dir, name), F_OK) == 0;
}

UNUSED static void touch(const char *dir, const char *name)
{
    close(open(PATH(dir, name), O_WRONLY | O_CREAT, 0600));
}

UNUSED static void zero(const char *dir, const char *name, uint64_t offset, size_t len)
{
    uint8_t *zeros = calloc(1, len + 1);
    patch(dir, name, offset, zeros, len);
    free(zeros);
}

UNUSED static struct rguard_wal_stats stats(const rguard_wal *w)
{
    struct rguard_wal_stats s = {.size = sizeof s};
    assert_int_equal(rguard_wal_stats(w, &s), 0);
    return s;
}

UNUSED static void await_mark(rguard_wal *w)
{
    while (stats(w).marks == 0) {
        poll(NULL, 0, 1);
        assert_int_equal(rguard_wal_process(w), 0);
    }
}

UNUSED static void empty_dir(const char *dir)
{
    sh_remove_dir(dir);
    assert_int_equal(mkdir(dir, 0700), 0);
}

/* Closes @w, and then restores @dir to what it was before the close. */
UNUSED static void close_as_if_killed(const char *dir, rguard_wal *w)
{
    char before[128];
    make_dir(before);
    copy_dir(dir, before);
    assert_int_equal(rguard_wal_close(w), 0);
    empty_dir(dir);
    copy_dir(before, dir);
    sh_remove_dir(before);
}

/* Runs @fn in a child process with the detector @off switched off, and returns its result. */
UNUSED static int in_child_without(const char *off, int (*fn)(struct fixture *f), struct fixture *f)
{
    pid_t pid = fork();
    if (pid == 0) {
        if (off[0] != '\0') {
            setenv("RGUARD_TEST_OFF", off, 1);
        }
        _exit(fn(f));
    }
    int status = -1;
    waitpid(pid, &status, 0);
    return WIFEXITED(status) ? WEXITSTATUS(status) : 255;
}

UNUSED static int in_child(int (*fn)(struct fixture *f), struct fixture *f)
{
    return in_child_without("", fn, f);
}

/* Sets a test up in /dev/shm, in a group whose other tests need a real disk. */
UNUSED static int setup_in_memory(void **state)
{
    in_memory = true;
    int rc = setup(state);
    in_memory = false;
    return rc;
}

/* Adds the case "@name (@back_end)". Its @before must call setup(), which reads the back end. */
#define ADD_ON(back_end, name, before, after) \
    ADD_TEST(#name " (" back_end ")", name, before, after, back_end)

/* Defines a case for each back end. */
#define TEST_EACH_BACK_END(name) TEST_EACH_BACK_END_WITH(name, setup)
#define TEST_EACH_BACK_END_WITH(name, before)                    \
    TEST_ADDED_BY(name, ADD_ON("uring", name, before, teardown); \
                  ADD_ON("thread", name, before, teardown);      \
                  ADD_ON("sync", name, before, teardown))

/* Defines a case for io_uring alone. */
#define TEST_ON_URING(name) TEST_ADDED_BY(name, ADD_TEST(#name, name, setup, teardown, "uring"))

#endif
