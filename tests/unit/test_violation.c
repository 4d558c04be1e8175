/* SPDX-License-Identifier: Apache-2.0 */
#include "test_guard_util.h"
#include "unit.h"

#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <raftguard/crc32c.h>

static struct rguard_violation sample(void)
{
    struct rguard_violation v = {.kind = RGUARD_V_SLOT_GUARD,
                                 .class_ = RGUARD_CLASS_PRECISE,
                                 .access = RGUARD_ACCESS_WRITE,
                                 .arena_id = 2,
                                 .arena = "kv.values",
                                 .offset = 8192,
                                 .slot_offset = 0,
                                 .address = 0x7f0000002000u,
                                 .pc = 0x55u,
                                 .signo = SIGSEGV,
                                 .si_code = 1,
                                 .term = 3,
                                 .index = 4711,
                                 .monotonic_ns = 12,
                                 .tid = 99,
                                 .n_frames = 2,
                                 .frames = {0x55u, 0x66u}};
    return v;
}

TEST(test_text)
{
    struct rguard_violation v = sample();
    char buf[512];
    const char *want =
        "violation=slot_guard class=precise arena=kv.values offset=8192 past_end=0 access=write "
        "address=0x7f0000002000 pc=0x55 signo=11 term=3 index=4711 tid=99 repeat=0";
    assert_int_equal(rguard_violation_text(&v, buf, sizeof buf), strlen(want));
    assert_string_equal(buf, want);
    char small[10];
    assert_int_equal(rguard_violation_text(&v, small, sizeof small), strlen(want));
    assert_string_equal(small, "violation");
    assert_int_equal(rguard_violation_text(&v, NULL, 0), strlen(want));
    assert_int_equal(rguard_violation_text(NULL, buf, sizeof buf), -EINVAL);
    assert_int_equal(rguard_violation_text(&v, NULL, 5), -EINVAL);
}

TEST(test_json)
{
    struct rguard_violation v = sample();
    char buf[1024];
    const char *want =
        "{\"kind\":\"slot_guard\",\"class\":\"precise\",\"arena\":\"kv.values\",\"arena_id\":2,"
        "\"offset\":8192,\"past_end\":0,\"access\":\"write\",\"address\":\"0x7f0000002000\","
        "\"pc\":\"0x55\",\"signo\":11,\"si_code\":1,\"term\":3,\"index\":4711,\"monotonic_ns\":12,"
        "\"tid\":99,\"repeat\":0,\"frames\":[\"0x55\",\"0x66\"]}";
    assert_int_equal(rguard_violation_json(&v, buf, sizeof buf), strlen(want));
    assert_string_equal(buf, want);
    for (size_t cap = 0; cap < sizeof buf; cap += 7) { /* never past the end, always terminated */
        memset(buf, 'x', sizeof buf);
        assert_int_equal(rguard_violation_json(&v, buf, cap), strlen(want));
        if (cap > 0) {
            assert_true(strlen(buf) < cap);
        }
        assert_int_equal(buf[cap], 'x');
    }
}

TEST(test_hostile_fields_stay_on_their_line)
{
    struct rguard_violation v = sample();
    memset(v.arena, '\n', sizeof v.arena); /* not even terminated */
    v.arena[1] = '"';
    v.arena[2] = '\\';
    v.kind = 77;
    v.class_ = 88;
    v.access = 99;
    v.n_frames = UINT32_MAX;
    char buf[2048];
    assert_true(rguard_violation_text(&v, buf, sizeof buf) > 0);
    assert_null(strchr(buf, '\n'));
    assert_non_null(strstr(buf, "violation=? class=?"));
    assert_true(rguard_violation_json(&v, buf, sizeof buf) > 0);
    assert_null(strchr(buf, '\n'));
    assert_null(strchr(buf, '\\'));
}

TEST(test_names)
{
    assert_string_equal(rguard_violation_kind_name(RGUARD_V_DOUBLE_FREE), "double_free");
    assert_string_equal(rguard_violation_kind_name(1000), "?");
    assert_string_equal(rguard_violation_class_name(RGUARD_CLASS_FATAL), "fatal");
    assert_string_equal(rguard_violation_class_name(6), "?");
}

TEST(test_ring_keeps_the_newest_64_in_order)
{
    struct rguard_violation v;
    uint64_t lost = 0;
    forget_violations();
    assert_int_equal(rguard_violation_next(&v, &lost), 0);
    uint64_t before = lost;
    for (uint64_t i = 0; i < 100; i++) {
        struct rguard_violation r = sample();
        r.index = i;
        rguard__record(&r);
    }
    for (uint64_t i = 36; i < 100; i++) {
        assert_int_equal(rguard_violation_next(&v, &lost), 1);
        assert_int_equal(v.index, i);
    }
    assert_int_equal(lost - before, 36);
    assert_int_equal(rguard_violation_next(&v, &lost), 0);
    assert_int_equal(lost - before, 36);
}

#define RECORDS 20000u

static void *flood(void *arg)
{
    for (uint64_t i = 0; i < RECORDS; i++) {
        struct rguard_violation r;
        memset(&r, 0, sizeof r);
        r.term = (uintptr_t)arg;
        r.index = i;
        r.frames[RGUARD_VIOLATION_FRAMES - 1] = i;
        rguard__record(&r);
    }
    return NULL;
}

TEST(test_ring_under_two_writers_never_gives_a_torn_or_repeated_record)
{
    struct rguard_violation v;
    uint64_t lost0 = 0;
    rguard_violation_next(&v, &lost0);
    pthread_t threads[2];
    for (uintptr_t i = 0; i < 2; i++) {
        assert_int_equal(pthread_create(&threads[i], NULL, flood, (void *)i), 0);
    }
    uint64_t next[2] = {0, 0};
    uint64_t taken = 0;
    uint64_t lost = lost0;
    bool joined = false;
    for (;;) {
        if (rguard_violation_next(&v, &lost) == 1) {
            assert_true(v.term < 2);
            assert_int_equal(v.frames[RGUARD_VIOLATION_FRAMES - 1], v.index);
            assert_true(v.index >= next[v.term]);
            next[v.term] = v.index + 1;
            taken++;
        } else if (joined) {
            break;
        } else if (taken + (lost - lost0) >= 2 * RECORDS) {
            pthread_join(threads[0], NULL);
            pthread_join(threads[1], NULL);
            joined = true;
        }
    }
    assert_int_equal(taken + (lost - lost0), 2 * RECORDS);
}

TEST(test_crash_file_is_read_or_refused)
{
    char dir[] = "/tmp/rguard-crash-XXXXXX";
    assert_non_null(mkdtemp(dir));
    char path[64];
    snprintf(path, sizeof path, "%s/crash", dir);
    struct rguard_violation v;
    assert_int_equal(rguard_crash_read(path, &v), -ENOENT);
    assert_int_equal(rguard_crash_read(NULL, &v), -EINVAL);

    struct rguard__crash crash;
    memset(&crash, 0, sizeof crash);
    crash.magic = RGUARD__CRASH_MAGIC;
    crash.version = RGUARD__CRASH_VERSION;
    crash.size = RGUARD__CRASH_BYTES;
    crash.v = sample();
    crash.crc = rguard_crc32c(0, &crash, offsetof(struct rguard__crash, crc));
    int fd = open(path, O_RDWR | O_CREAT, 0600);
    assert_true(fd >= 0);
    assert_int_equal(write(fd, &crash, RGUARD__CRASH_BYTES), RGUARD__CRASH_BYTES);
    assert_int_equal(rguard_crash_read(path, &v), 0);
    assert_int_equal(v.index, 4711);

    for (size_t at = 0; at < offsetof(struct rguard__crash, flags); at += 5) {
        uint8_t byte = ((uint8_t *)&crash)[at] ^ 0x10;
        assert_int_equal(pwrite(fd, &byte, 1, (off_t)at), 1);
        assert_int_equal(rguard_crash_read(path, &v), RGUARD_ECHECKSUM);
        assert_int_equal(pwrite(fd, (uint8_t *)&crash + at, 1, (off_t)at), 1);
    }
    assert_int_equal(ftruncate(fd, 100), 0);
    assert_int_equal(rguard_crash_read(path, &v), RGUARD_ECHECKSUM);
    assert_int_equal(ftruncate(fd, 0), 0);
    assert_int_equal(rguard_crash_read(path, &v), RGUARD_ECHECKSUM);
    close(fd);
    unlink(path);
    rmdir(dir);
}

TEST(test_report_and_json_tell_about_the_slot)
{
    struct rguard_violation v = sample();
    char buf[4096];
    assert_int_equal(rguard_violation_report(NULL, buf, sizeof buf), -EINVAL);
    v.frames[0] = (uintptr_t)rguard_violation_report + 4;
    v.n_frames = 1;
    v.alloc_tid = 12;
    v.n_alloc_frames = 1;
    v.alloc_frames[0] = 0x1234;
    v.free_tid = 13;
    v.n_free_frames = RGUARD_SLOT_FRAMES + 5; /* hostile */
    v.pages = 3;
    memset(v.what, 'x', sizeof v.what); /* not terminated */
    int need = rguard_violation_report(&v, buf, sizeof buf);
    assert_int_equal(need, strlen(buf));
    assert_non_null(strstr(buf, "violation="));
    assert_non_null(strstr(buf, "rguard_violation_report+0x4"));
    assert_non_null(strstr(buf, "slot allocated by thread 12:\n    #0 0x1234\n"));
    assert_non_null(strstr(buf, "slot freed by thread 13:"));
    assert_non_null(strstr(buf, "pages: 3"));
    assert_int_equal(rguard_violation_report(&v, NULL, 0), need);
    need = rguard_violation_json(&v, buf, sizeof buf);
    assert_int_equal(need, strlen(buf));
    assert_non_null(strstr(buf, "\"allocated\":{\"tid\":12,\"frames\":[\"0x1234\"]}"));
    assert_non_null(strstr(buf, "\"pages\":3,\"what\":\"xxxxxxxxxxxxxxxxxxxx\""));
    assert_string_equal(buf + need - 1, "}");
}

/* perf list, bpftrace and systemtap read this note. */
TEST(test_the_probe_is_in_the_program)
{
#if __has_include(<sys/sdt.h>)
    char out[64] = "";
    FILE *f = popen("readelf -n /proc/$PPID/exe 2>/dev/null | grep -c 'Provider: raftguard'", "r");
    assert_non_null(f);
    assert_non_null(fgets(out, sizeof out, f));
    pclose(f);
    assert_true(atoi(out) >= 1);
#else
    print_message("# built without sys/sdt.h (systemtap-sdt-dev)\n");
    skip();
#endif
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
