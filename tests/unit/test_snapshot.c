/* SPDX-License-Identifier: Apache-2.0 */
/* Snapshot files in a real directory next to a real log: what is put is what is loaded, damage of
 * any bit of it is found, an older one takes its place, and log and snapshot are made to fit. */
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <sys/stat.h>

#include "shell.h"
#include "unit.h"

#include <raftguard/failpoint.h>

#define CONFIGURATION_INDEX 2u
#define DATA                "forty bytes of a state machine, no less."

struct store
{
    struct shell s;
    char dir[128];
    unsigned put_done;
    int put_status;
    struct raft_snapshot *got;
};

/* ---- life ------------------------------------------------------------------------------------ */

static int setup(void **state)
{
    struct store *t = calloc(1, sizeof *t);
    const char *tmp = getenv("TMPDIR");
    *state = t;
    if (tmp == NULL) { /* a thousand durable writes: a disk in memory spares the others the wait */
        tmp = access("/dev/shm", W_OK) == 0 ? "/dev/shm" : "/tmp";
    }
    snprintf(t->dir, sizeof t->dir, "%s/rguard-snapshot-XXXXXX", tmp);
    if (mkdtemp(t->dir) == NULL) {
        return -1;
    }
    shell_init(&t->s, 1, 3);
    rguard__io_init(&t->s.rep);
    shell_open(&t->s, t->dir, "sync");
    return 0;
}

static int each_file(struct store *t, int (*fn)(struct store *t, const char *name))
{
    DIR *d = opendir(t->dir);
    int n = 0;
    for (struct dirent *e = readdir(d); e != NULL; e = readdir(d)) {
        if (e->d_name[0] != '.') {
            n += fn(t, e->d_name);
        }
    }
    closedir(d);
    return n;
}

static int remove_file(struct store *t, const char *name)
{
    char path[512];
    snprintf(path, sizeof path, "%s/%s", t->dir, name);
    return unlink(path) == 0 || rmdir(path) == 0;
}

static int teardown(void **state)
{
    struct store *t = *state;
    shell_fini(&t->s);
    each_file(t, remove_file);
    int rv = rmdir(t->dir);
    rguard__snapshot_free(t->got);
    free(t);
    return rv;
}

/* ---- put, get, load -------------------------------------------------------------------------- */

static void on_put(struct raft_io_snapshot_put *req, int status)
{
    struct store *t = req->data;
    t->put_done++;
    t->put_status = status;
}

/* Puts @n_bufs buffers with the same @text in them and waits for it. */
static int put(struct store *t, uint64_t index, uint64_t term, unsigned trailing, const char *text,
               unsigned n_bufs)
{
    struct raft_io_snapshot_put req = {.data = t};
    struct raft_buffer bufs[3];
    struct raft_snapshot s = {.index = index,
                              .term = term,
                              .configuration = t->s.raft.configuration,
                              .configuration_index = CONFIGURATION_INDEX,
                              .bufs = bufs,
                              .n_bufs = n_bufs};
    for (unsigned i = 0; i < n_bufs; i++) {
        bufs[i] = (struct raft_buffer){(void *)(uintptr_t)text, strlen(text)};
    }
    unsigned before = t->put_done;
    assert_int_equal(rguard__snapshot_put(&t->s.rep.libraft.io, trailing, &req, &s, on_put), 0);
    assert_int_equal(t->put_done, before); /* heartbeats go on meanwhile */
    fake_channel_run(&t->s.net);
    assert_int_equal(t->put_done, before + 1);
    return t->put_status;
}

static int get(struct store *t)
{
    struct rguard_snapshot_note note;
    rguard__snapshot_free(t->got);
    (void)rguard__snapshot_newest(t->s.rep.node.disk, &t->s.rep.node.member, &t->got, &note);
    return t->got != NULL ? 0 : RAFT_IOERR;
}

/* @return index of the snapshot that a start would use, 0 without one, negative on error. */
static int64_t load(struct store *t)
{
    struct raft_snapshot *s = NULL;
    int rv = rguard__snapshot_load(&t->s.rep.storage, 0, &s);
    int64_t index = rv != 0 ? rv : s != NULL ? (int64_t)s->index : 0;
    assert_true(rv == 0 || s == NULL);
    rguard__snapshot_free(s);
    return index;
}

static void assert_snapshot(const struct store *t, uint64_t index, uint64_t term, const char *data)
{
    const struct raft_snapshot *s = t->got;
    struct rguard_snapshot_reader r;
    char bytes[256];
    assert_non_null(s);
    assert_int_equal(s->index, index);
    assert_int_equal(s->term, term);
    assert_int_equal(s->configuration_index, CONFIGURATION_INDEX);
    assert_int_equal(s->configuration.n, 3);
    assert_int_equal(s->configuration.servers[2].id, 3);
    assert_string_equal(s->configuration.servers[2].address, "127.0.0.1:9003");
    assert_int_equal(s->configuration.servers[2].role, RAFT_VOTER);
    assert_int_equal(s->n_bufs, 1);
    assert_int_equal(s->bufs[0].len, strlen(data));
    assert_int_equal(rguard__reader_open(&r, t->s.rep.node.disk, index, term), 0);
    assert_int_equal(rguard__reader_read(&r, bytes, strlen(data)), 0);
    rguard__reader_close(&r);
    assert_memory_equal(bytes, data, strlen(data));
}

TEST_WITH(test_nothing_there, setup, teardown)
{
    struct store *t = *state;
    assert_int_equal(load(t), 0);
    assert_int_equal(get(t), RAFT_IOERR);
    assert_null(t->got);
}

/* Release 0.1 reads a snapshot as a whole file, and later ones go by the length in its trailer. */
TEST_WITH(test_the_recorded_digest_is_no_part_of_the_contents, setup, teardown)
{
    struct store *t = *state;
    struct rguard_disk *d = t->s.rep.node.disk;
    static const uint8_t data[4096];
    const struct raft_snapshot s = {
        .index = 7, .term = 1, .configuration = t->s.raft.configuration};
    /* Among these lengths are those that leave the last block too little space for the record. */
    for (size_t len = 3800; len <= 4000; len++) {
        struct rguard_snapshot_writer w;
        struct rguard_snapshot_reader r;
        void *contents[2];
        size_t bytes[2];
        for (uint64_t is_known = 0; is_known < 2; is_known++) {
            assert_int_equal(rguard__writer_begin(&w, d, &s, 0, (struct rguard_form){0, 0}), 0);
            w.head.recorded =
                (struct rguard_recorded){.digest = len, .version = 3, .is_known = is_known};
            assert_int_equal(rguard__writer_end(&w, rguard__writer_add(&w, data, len)), 0);
            assert_int_equal(rguard__reader_open(&r, d, s.index, s.term), 0);
            assert_int_equal(r.head.recorded.is_known, is_known);
            assert_int_equal(r.head.recorded.digest, is_known * len);
            assert_int_equal(r.head.recorded.version, is_known * 3);
            rguard__reader_close(&r);
            assert_int_equal(
                rguard__disk_read_file(d, "snapshot-00000000000000000007-00000000000000000001",
                                       8192, &contents[is_known], &bytes[is_known]),
                0);
        }
        assert_int_equal(bytes[0], bytes[1]);
        assert_memory_equal(contents[0], contents[1], bytes[0]);
        free(contents[0]);
        free(contents[1]);
    }
}

TEST_WITH(test_round_trip, setup, teardown)
{
    struct store *t = *state;
    assert_int_equal(put(t, 77, 5, 0, DATA, 1), 0);
    assert_int_equal(get(t), 0);
    assert_snapshot(t, 77, 5, DATA);
    assert_int_equal(load(t), 77);
    assert_int_equal(put(t, 78, 5, 0, DATA, 3), 0);
    assert_int_equal(get(t), 0);
    assert_snapshot(t, 78, 5, DATA DATA DATA);
    assert_int_equal(put(t, 79, 6, 0, "", 1), 0);
    assert_int_equal(get(t), 0);
    assert_snapshot(t, 79, 6, "");
    assert_int_equal(put(t, 80, 6, 0, DATA, 0), 0); /* no buffer at all */
    assert_int_equal(get(t), 0);
    assert_snapshot(t, 80, 6, "");
}

static int is_snapshot(struct store *t, const char *name)
{
    (void)t;
    return strstr(name, "snapshot-") != NULL;
}

static void name_of(char name[64], uint64_t index, uint64_t term)
{
    snprintf(name, 64, "snapshot-%020" PRIu64 "-%020" PRIu64, index, term);
}

static void path_of(struct store *t, char path[256], uint64_t index, uint64_t term)
{
    char name[64];
    name_of(name, index, term);
    snprintf(path, 256, "%s/%s", t->dir, name);
}

TEST_WITH(test_two_are_kept, setup, teardown)
{
    struct store *t = *state;
    char path[256];
    for (uint64_t i = 1; i <= 5; i++) {
        assert_int_equal(put(t, i * 1000000000000u, i, 0, DATA, 1), 0);
        assert_int_equal(each_file(t, is_snapshot), i < 2 ? 1 : 2);
        assert_int_equal(load(t), i * 1000000000000u);
    }
    path_of(t, path, 4000000000000u, 4);
    assert_int_equal(access(path, F_OK), 0);
}

static uint64_t one_mebibyte(struct rguard_disk *disk)
{
    (void)disk;
    return 1u << 20;
}

TEST_WITH(test_one_is_kept_on_a_nearly_full_disk, setup, teardown)
{
    struct store *t = *state;
    static struct rguard_disk_ops nearly_full;
    nearly_full = *t->s.rep.node.disk->ops;
    nearly_full.free_bytes = one_mebibyte;
    t->s.rep.node.disk->ops = &nearly_full;
    assert_int_equal(put(t, 5, 2, 10, DATA, 1), 0);
    assert_int_equal(put(t, 9, 2, 10, DATA, 1), 0);
    assert_int_equal(each_file(t, is_snapshot), 1);
    assert_int_equal(load(t), 9);
}

/* ---- damage ---------------------------------------------------------------------------------- */

static void flip(const char *path, off_t byte, unsigned bit)
{
    uint8_t b;
    int fd = open(path, O_RDWR | O_CLOEXEC);
    assert_true(fd >= 0);
    assert_int_equal(pread(fd, &b, 1, byte), 1);
    b ^= (uint8_t)(1u << bit);
    assert_int_equal(pwrite(fd, &b, 1, byte), 1);
    close(fd);
}

TEST_WITH(test_damaged_newest_falls_back, setup, teardown)
{
    struct store *t = *state;
    char newest[256], older[256];
    put(t, 100, 2, 10, "the older one", 1);
    put(t, 200, 3, 10, DATA, 1);
    path_of(t, older, 100, 2);
    path_of(t, newest, 200, 3);
    flip(newest, 70, 3);
    assert_int_equal(load(t), 100);
    assert_non_null(strstr(t->s.log, "snapshot-00000000000000000200-"));
    assert_non_null(strstr(t->s.log, "an older snapshot is used"));
    assert_int_equal(access(newest, F_OK), 0); /* evidence: kept */
    assert_int_equal(get(t), 0);
    assert_snapshot(t, 100, 2, "the older one");
    flip(older, 70, 3);
    assert_true(load(t) < 0); /* two, and neither is intact: that is not an empty node */
    assert_int_equal(get(t), RAFT_IOERR);
    flip(newest, 70, 3);
    assert_int_equal(load(t), 200);
}

/* Flips every bit of what was written, and a few of the padding after it, which proves nothing. */
TEST_WITH(test_every_bit_on_disk, setup, teardown)
{
    struct store *t = *state;
    char path[256];
    struct stat st;
    size_t contents = 64 + rguard__conf_size(&t->s.raft.configuration) + strlen(DATA);
    assert_int_equal(put(t, 9, 2, 10, DATA, 1), 0);
    path_of(t, path, 9, 2);
    assert_int_equal(stat(path, &st), 0);
    for (size_t bit = 0; bit < contents * 8; bit++) {
        flip(path, (off_t)(bit / 8), bit % 8);
        assert_true(load(t) < 0);
        flip(path, (off_t)(bit / 8), bit % 8);
    }
    for (off_t byte = (off_t)contents; byte < st.st_size; byte += 61) {
        flip(path, byte, 5);
        int64_t index = load(t);
        assert_true(index < 0 || index == 9);
        flip(path, byte, 5);
    }
    for (off_t byte = st.st_size - 8; byte < st.st_size; byte++) { /* how long it says it is */
        for (unsigned bit = 0; bit < 8; bit++) {
            flip(path, byte, bit);
            assert_true(load(t) < 0);
            flip(path, byte, bit);
        }
    }
    assert_int_equal(load(t), 9);
}

/* Flips bits in a file whose outer checksum was made to match, to show that the snapshot's own
 * three checksums hold too. Each try is a durable write, so it takes every bit of the header and
 * one bit of each later byte. */
TEST_WITH(test_every_bit_of_the_contents, setup, teardown)
{
    struct store *t = *state;
    char name[64];
    void *data;
    size_t len;
    put(t, 9, 2, 10, DATA, 1);
    name_of(name, 9, 2);
    struct rguard_disk *d = t->s.rep.node.disk;
    assert_int_equal(rguard__disk_read_file(d, name, 1u << 20, &data, &len), 0);
    struct iovec iov = {data, len};
    for (size_t bit = 0; bit < len * 8; bit += bit < 64 * 8 ? 1 : 9) {
        ((uint8_t *)data)[bit / 8] ^= (uint8_t)(1u << (bit % 8));
        assert_int_equal(rguard__disk_write_file(d, name, &iov, 1), 0);
        assert_true(load(t) < 0);
        ((uint8_t *)data)[bit / 8] ^= (uint8_t)(1u << (bit % 8));
    }
    for (size_t cut = 0; cut < len; cut += 3) {
        iov.iov_len = cut;
        assert_int_equal(rguard__disk_write_file(d, name, &iov, 1), 0);
        assert_true(load(t) < 0);
    }
    iov.iov_len = len;
    assert_int_equal(rguard__disk_write_file(d, name, &iov, 1), 0);
    assert_int_equal(load(t), 9);
    free(data);
}

static void copy_as(struct store *t, const char *from, const char *to)
{
    char a[512], b[512], bytes[16384];
    snprintf(a, sizeof a, "%s/%s", t->dir, from);
    snprintf(b, sizeof b, "%s/%s", t->dir, to);
    int in = open(a, O_RDONLY | O_CLOEXEC), out = open(b, O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
    ssize_t n = read(in, bytes, sizeof bytes);
    assert_true(n > 0);
    assert_int_equal(write(out, bytes, (size_t)n), n);
    close(in);
    close(out);
}

/* A snapshot is what its name says, or it is damaged; what is not named like one is not looked at.
 */
TEST_WITH(test_other_names, setup, teardown)
{
    struct store *t = *state;
    char name[64];
    name_of(name, 9, 2);
    put(t, 9, 2, 10, DATA, 1);
    copy_as(t, name, "tmp-snapshot-00000000000000000099-00000000000000000002");
    copy_as(t, name, "snapshot-00000000000000000099-00000000000000000002.bak");
    copy_as(t, name, "snapshot-99-2");
    copy_as(t, name, "snapshot-+0000000000000000099-00000000000000000002");
    copy_as(t, name, "snapshot-");
    assert_int_equal(load(t), 9);
    assert_string_equal(t->s.log, "");
    copy_as(t, name, "snapshot-00000000000000000098-00000000000000000002");
    assert_int_equal(load(t), 9);
    assert_non_null(strstr(t->s.log, "snapshot-00000000000000000098-"));
}

/* What a crash in the middle of put leaves behind does not get in the way of the next one. */
TEST_WITH(test_leftover_is_overwritten, setup, teardown)
{
    struct store *t = *state;
    char path[512];
    snprintf(path, sizeof path, "%s/tmp-snapshot-%020u-%020u", t->dir, 9u, 2u);
    int fd = open(path, O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
    assert_int_equal(write(fd, "half of a snap", 14), 14);
    close(fd);
    assert_int_equal(load(t), 0);
    assert_int_equal(put(t, 9, 2, 10, DATA, 1), 0);
    assert_int_equal(load(t), 9);
    assert_int_not_equal(access(path, F_OK), 0);
}

TEST_WITH(test_put_that_fails, setup, teardown)
{
    struct store *t = *state;
    char path[512];
    put(t, 5, 2, 10, DATA, 1);
    snprintf(path, sizeof path, "%s/tmp-snapshot-%020u-%020u", t->dir, 9u, 2u);
    assert_int_equal(mkdir(path, 0700), 0);
    assert_int_equal(put(t, 9, 2, 10, DATA, 1), RAFT_IOERR);
    assert_non_null(strstr(t->s.log, "snapshot at index 9 not stored"));
    assert_int_equal(load(t), 5);
    assert_int_equal(rmdir(path), 0);
    assert_int_equal(put(t, 9, 2, 10, DATA, 1), 0);
}

static int lack_space_once(void *calls, const struct rguard_load *what, uint64_t *digest)
{
    (void)what;
    *digest = 0;
    return ++*(int *)calls == 1 ? -ENOSPC : 0;
}

TEST_WITH(test_the_data_is_freed_for_the_check_and_not_written_again, setup, teardown)
{
    struct store *t = *state;
    int calls = 0;
    assert_int_equal(put(t, 5, 2, 10, DATA, 1), 0);
    t->s.rep.apply.engine.user = &calls;
    t->s.rep.apply.engine.digest_snapshot = lack_space_once;
    struct raft_io_snapshot_put req = {.data = t};
    struct raft_buffer data = {strdup(DATA), strlen(DATA)};
    const struct raft_snapshot s = {.index = 9,
                                    .term = 2,
                                    .configuration = t->s.raft.configuration,
                                    .configuration_index = CONFIGURATION_INDEX,
                                    .bufs = &data,
                                    .n_bufs = 1};
    assert_int_equal(rguard__snapshot_put(&t->s.rep.libraft.io, 10, &req, &s, on_put), 0);
    fake_channel_run(&t->s.net);
    assert_null(data.base);
    assert_int_equal(t->put_status, RAFT_IOERR);
    assert_int_equal(load(t), 5);
}

/* If no worker is available, the call fails at once and no callback follows. */
TEST_WITH(test_no_worker, setup, teardown)
{
    struct store *t = *state;
    struct raft_io_snapshot_put put_req = {.data = t};
    struct raft_snapshot s = {.index = 1, .term = 1};
    t->s.net.n_work = FAKE_WORK;
    assert_int_equal(rguard__snapshot_put(&t->s.rep.libraft.io, 0, &put_req, &s, on_put),
                     RAFT_NOMEM);
    assert_int_equal(rguard__snapshot_put(&t->s.rep.libraft.io, 1, &put_req, &s, on_put), 0);
    assert_int_equal(t->put_done, 0);
    rguard__snapshot_refused(&t->s.rep);
    assert_int_equal(t->put_done, 1);
    assert_int_equal(t->put_status, RAFT_IOERR);
    t->s.net.n_work = 0;
}

/* ---- log and snapshot ------------------------------------------------------------------------ */

static void append(struct store *t, uint64_t from, uint64_t to, uint64_t term)
{
    for (uint64_t i = from; i <= to; i++) {
        struct rguard_wal_record rec = {
            .index = i, .term = term, .type = RAFT_BARRIER, .len = 8, .data = "barrier."};
        assert_int_equal(rguard_wal_append(t->s.rep.node.wal, &rec, 1, NULL, NULL), 0);
    }
    assert_int_equal(rguard_wal_flush(t->s.rep.node.wal), 0);
}

static uint64_t first(struct store *t)
{
    return rguard_wal_first_index(t->s.rep.node.wal);
}

static uint64_t last(struct store *t)
{
    return rguard_wal_last_index(t->s.rep.node.wal);
}

/* What libraft is given at a start: the index of the snapshot, where the log begins, how long it
 * is. */
struct loaded
{
    int rv;
    uint64_t snapshot, start;
    size_t n;
};

static struct loaded start(struct store *t)
{
    struct raft_io *io = &t->s.rep.libraft.io;
    raft_term term;
    raft_id vote;
    struct raft_snapshot *s = NULL;
    raft_index from = 0;
    struct raft_entry *entries = NULL;
    size_t n = 0;
    struct loaded l = {.rv = io->load(io, &term, &vote, &s, &from, &entries, &n)};
    if (l.rv == 0) {
        l.snapshot = s != NULL ? s->index : 0;
        l.start = from;
        l.n = n;
        for (size_t i = 0; i < n; i++) {
            raft_free(entries[i].batch);
        }
        raft_free(entries);
        rguard__snapshot_free(s);
    }
    return l;
}

static void assert_start(struct store *t, uint64_t snapshot, uint64_t from, size_t n)
{
    struct loaded l = start(t);
    assert_int_equal(l.rv, 0);
    assert_int_equal(l.snapshot, snapshot);
    assert_int_equal(l.start, from);
    assert_int_equal(l.n, n);
}

TEST_WITH(test_log_reaches_back_to_the_older_one, setup, teardown)
{
    struct store *t = *state;
    char newest[256];
    t->s.rep.node.opt.snapshot_trailing = 10;
    append(t, 1, 100, 2);
    put(t, 40, 2, 10, DATA, 1);
    assert_int_equal(first(t), 1); /* one snapshot is no reason to forget anything */
    put(t, 80, 2, 10, DATA, 1);
    assert_int_equal(first(t), 31);
    assert_start(t, 80, 71, 30); /* libraft needs no more */
    path_of(t, newest, 80, 2);
    flip(newest, 70, 0);
    assert_start(t, 40, 31, 70);
    flip(newest, 70, 0);
    put(t, 95, 2, 10, DATA, 1);
    assert_int_equal(first(t), 71);
    assert_start(t, 95, 86, 15);
}

TEST_WITH(test_short_log_is_not_trimmed, setup, teardown)
{
    struct store *t = *state;
    t->s.rep.node.opt.snapshot_trailing = 10;
    append(t, 1, 30, 2);
    put(t, 8, 2, 10, DATA, 1);
    put(t, 20, 2, 10, DATA, 1);
    assert_int_equal(first(t), 1); /* 8 - 10 */
}

/* With zero trailing entries, the snapshot came from the leader and replaces the log. */
TEST_WITH(test_installed_snapshot_replaces_the_log, setup, teardown)
{
    struct store *t = *state;
    append(t, 1, 30, 2);
    assert_int_equal(put(t, 500, 7, 0, DATA, 1), 0);
    assert_int_equal(first(t), 0);
    assert_int_equal(last(t), 500);
    assert_start(t, 500, 501, 0);
    append(t, 501, 510, 7);
    assert_start(t, 500, 501, 10);
}

/* A crash between an installed snapshot and the reset of the log that it replaces. */
TEST_WITH(test_log_of_another_history_is_dropped, setup, teardown)
{
    struct store *t = *state;
    append(t, 1, 30, 2);
    put(t, 20, 5, 10, DATA, 1); /* index 20 has term 2 in the log */
    assert_start(t, 20, 21, 0);
    assert_int_equal(last(t), 20);
}

TEST_WITH(test_log_that_ends_before_the_snapshot, setup, teardown)
{
    struct store *t = *state;
    append(t, 1, 30, 2);
    put(t, 45, 2, 10, DATA, 1);
    assert_start(t, 45, 46, 0);
    assert_int_equal(last(t), 45);
}

/* Entries that are neither in the snapshot nor in the log are missing: never to be papered over. */
TEST_WITH(test_gaps_are_corrupt, setup, teardown)
{
    struct store *t = *state;
    char path[256];
    put(t, 500, 7, 0, DATA, 1);
    append(t, 501, 510, 7);
    path_of(t, path, 500, 7);
    assert_int_equal(unlink(path), 0);
    assert_int_equal(start(t).rv, RAFT_CORRUPT); /* no snapshot, and a log that begins at 501 */
    put(t, 300, 6, 1000, DATA, 1);
    assert_int_equal(start(t).rv, RAFT_CORRUPT); /* 301 to 500 are nowhere */
    append(t, 511, 511, 7);
    assert_int_equal(first(t), 501); /* and nothing was cut */
}

TEST_WITH(test_only_a_damaged_snapshot, setup, teardown)
{
    struct store *t = *state;
    char path[256];
    append(t, 1, 30, 2);
    put(t, 20, 2, 5, DATA, 1);
    path_of(t, path, 20, 2);
    flip(path, 3, 3);
    assert_start(t, 0, 1, 30); /* the log has everything */
}

static unsigned unlinked, unlinked_for_good;
static const struct rguard_disk_ops *below;

static int counted_unlink(struct rguard_disk *d, const char *name)
{
    unlinked++;
    return below->unlink(d, name);
}

static int counted_sync_dir(struct rguard_disk *d)
{
    unlinked_for_good = unlinked;
    return below->sync_dir(d);
}

/* Dropped snapshots hold a state that is known to be wrong. The next start must not find them,
 * whatever happened in between. */
TEST_WITH(test_dropped_ones_do_not_come_back, setup, teardown)
{
    struct store *t = *state;
    put(t, 3, 1, 10, DATA, 1);
    put(t, 5, 1, 10, DATA, 1);
    below = t->s.rep.node.disk->ops;
    struct rguard_disk_ops counted = *below;
    counted.unlink = counted_unlink;
    counted.sync_dir = counted_sync_dir;
    t->s.rep.node.disk->ops = &counted;
    rguard__snapshot_drop_after(&t->s.rep.storage, 3);
    t->s.rep.node.disk->ops = below;
    assert_int_equal(unlinked, 1);
    assert_int_equal(unlinked_for_good, 1);
    assert_int_equal(get(t), 0);
    assert_int_equal(t->got->index, 3);
}

/* ---- an install that fails ------------------------------------------------------------------- */

struct failing
{
    struct store *t;
    unsigned trailing;
    bool log_fails; /* instead of the file */
    bool closing;
};

static void fail_to_put(void *user)
{
    struct failing *f = user;
    char path[512];
    snprintf(path, sizeof path, "%s/tmp-snapshot-%020u-%020u", f->t->dir, 9u, 2u);
    if (f->closing) {
        f->t->s.rep.node.state.phase = RGUARD_PHASE_CLOSED;
    }
    if (f->log_fails ? rguard_fp_set("wal/write", "errno(EIO)", NULL) != 0
                     : mkdir(path, 0700) != 0 && errno != EEXIST) {
        _exit(2);
    }
    _exit(put(f->t, 9, 2, f->trailing, DATA, 1) == RAFT_IOERR ? 0 : 1);
}

/* Trailing 0: libraft 0.15 has emptied its log for a snapshot that is nowhere, and would go on
 * behind it: after a restart the shifted log matched, and acknowledged writes were gone. One of its
 * own is tried again later, and a node that closes does not go on. */
TEST_WITH(test_install_that_fails_ends_the_process, setup, teardown)
{
    static const char why[] = "a snapshot that replaces the log could not be stored";
    struct failing f = {.t = *state};
    char text[1024];
    append(f.t, 1, 5, 2);
    assert_true(died_of(forked(fail_to_put, &f, text, sizeof text), SIGABRT));
    assert_non_null(strstr(text, why));
    f.log_fails = true; /* the file is there, but the log cannot be made to begin behind it */
    assert_true(died_of(forked(fail_to_put, &f, text, sizeof text), SIGABRT));
    assert_non_null(strstr(text, why));
}

TEST_WITH(test_other_failures_do_not, setup, teardown)
{
    struct failing f = {.t = *state, .trailing = 1};
    char text[1024];
    append(f.t, 1, 5, 2);
    assert_int_equal(forked(fail_to_put, &f, text, sizeof text), 0);
    assert_non_null(strstr(text, "snapshot at index 9 not stored"));
    f = (struct failing){.t = *state, .closing = true};
    assert_int_equal(forked(fail_to_put, &f, text, sizeof text), 0);
    assert_int_equal(last(f.t), 5); /* the log is what it was */
    assert_int_equal(load(f.t), 0);
}

/* The header is written last, and the checksum in the file's trailer has to follow. */
TEST_WITH(test_the_trailer_of_a_long_file_covers_its_header, setup, teardown)
{
    static char text[300001];
    struct store *t = *state;
    void *bytes;
    size_t len;
    memset(text, 'x', sizeof text - 1);
    assert_int_equal(put(t, 10, 2, 5, text, 3), 0);
    assert_int_equal(rguard__disk_read_file(t->s.rep.node.disk,
                                            "snapshot-00000000000000000010-00000000000000000002",
                                            1u << 20, &bytes, &len),
                     0);
    free(bytes);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
