/* SPDX-License-Identifier: Apache-2.0 */
/* Tests failpoints in durable writes. The disk must hold what a faulty device would have left,
 * the writer must get the result that it would have given, and the next open must find the
 * fault. */
#include "tests/lib/wal/fixture.h"
#include "unit.h"

#include <raftguard/failpoint.h>

/* Appends ten records, then one more under @program, and dies without closing. The child exits
 * with the negated status of that append, or with 99 if its callback never ran. */
static int append_and_die(struct fixture *f, const char *name, const char *program)
{
    pid_t child = fork();
    if (child == 0) {
        struct rguard_wal_options o = small(f);
        struct rguard_wal_report r = {.size = sizeof r};
        struct outcome last = {0, 0};
        uint8_t *data = NULL;
        rguard_wal *w = NULL;
        if (rguard_wal_open(f->dir, &o, &w, &r) != 0) {
            _exit(98);
        }
        append_range(w, 1, 10, 1, 50, 2);
        if (rguard_fp_set(name, program, NULL) != 0) {
            _exit(97);
        }
        if (queue_record(w, 11, 1, 9000, &data, &last) != 0) {
            _exit(96);
        }
        for (int i = 0; i < 20000 && last.calls == 0; i++) {
            (void)rguard_wal_process(w);
            poll(NULL, 0, 1);
        }
        _exit(last.calls == 1 ? -last.status & 127 : 99);
    }
    int status;
    assert_int_equal(waitpid(child, &status, 0), child);
    assert_true(WIFEXITED(status) || WTERMSIG(status) == SIGKILL);
    return WIFEXITED(status) ? WEXITSTATUS(status) : -WTERMSIG(status);
}

/* What the next open finds: eleven records; ten; ten and a torn eleventh; or damage. */
enum found { WHOLE, CUT, TORN, FOUND };

TEST(every_injected_write_fault_is_found)
{
    static const struct
    {
        const char *program;
        int told;
        enum found found;
    } rows[] = {
        {"off", 0, WHOLE},
        {"errno(ENOSPC)", ENOSPC, CUT},
        {"1*lost", 0, CUT},
        {"1*short(4096)", EIO, CUT},
        {"1*torn(4096)", 0, CUT},
        {"1*torn(512)+kill", -SIGKILL, TORN}, /* the part is there before the process ends */
        {"1*bitflip(64)", 0, FOUND},
        {"1*garbage", 0, FOUND},
        {"1*misdirect(65536)", 0, FOUND},
    };
    for (size_t i = 0; i < sizeof rows / sizeof *rows; i++) {
        void *fixture = NULL;
        struct rguard_wal_report r = {.size = sizeof r};
        rguard_wal *w = NULL;
        setup(&fixture);
        struct fixture *f = fixture;
        struct rguard_wal_options o = small(f);
        int told = append_and_die(f, "wal/batch", rows[i].program);
        int rc = rguard_wal_open(f->dir, &o, &w, &r);
        uint64_t last = rc == 0 ? rguard_wal_last_index(w) : 0;
        bool right = rows[i].found == WHOLE ? rc == 0 && last == 11
                     : rows[i].found == CUT ? rc == 0 && last == 10
                     : rows[i].found == TORN
                         ? rc == 0 && last == 10 && r.verdict == RGUARD_WAL_TORN_TAIL
                         : rc != 0 || last == 10;
        if (told != rows[i].told || !right) {
            fail_msg("%s: told %d; opened %s, last %llu", rows[i].program, told,
                     rguard_err_name(rc), (unsigned long long)last);
        }
        if (rc == 0) {
            check_range(w, 1, 10, 1, 50);
            assert_int_equal(rguard_wal_close(w), 0);
        }
        teardown(&fixture);
    }
}

static void set_vote_and_die(const struct fixture *f, const char *program)
{
    pid_t child = fork();
    if (child == 0) {
        struct rguard_wal_options o = small(f);
        struct rguard_wal_report r = {.size = sizeof r};
        struct rguard_fp_stat stat = {.size = sizeof stat};
        rguard_wal *w = NULL;
        _exit(rguard_wal_open(f->dir, &o, &w, &r) == 0 &&
                      rguard_fp_set("wal/meta.slot", program, NULL) == 0 &&
                      rguard_wal_meta_set(w, 7, 2) == 0 &&
                      rguard_fp_stat("wal/meta.slot", &stat) == 0 && stat.fired == 1
                  ? 0
                  : 1);
    }
    int status;
    assert_int_equal(waitpid(child, &status, 0), child);
    assert_int_equal(status, 0);
}

/* Of the two copies of term and vote one may be lost, torn or rotten: the other one is read. */
TEST(one_bad_copy_of_the_vote_is_survived)
{
    static const char *const programs[] = {"1*lost",    "1*torn(16)", "1*bitflip(3)", "1*zero",
                                           "1*garbage", "@at(2)lost", "@at(2)garbage"};
    for (size_t i = 0; i < sizeof programs / sizeof *programs; i++) {
        void *fixture = NULL;
        struct rguard_wal_report r = {.size = sizeof r};
        rguard_wal *w = NULL;
        uint64_t term, vote;
        setup(&fixture);
        struct fixture *f = fixture;
        struct rguard_wal_options o = small(f);
        set_vote_and_die(f, programs[i]);
        assert_int_equal(rguard_wal_open(f->dir, &o, &w, &r), 0);
        rguard_wal_meta_get(w, &term, &vote);
        if (term != 7 || vote != 2) {
            fail_msg("%s: term %llu, vote %llu", programs[i], (unsigned long long)term,
                     (unsigned long long)vote);
        }
        assert_int_equal(rguard_wal_close(w), 0);
        teardown(&fixture);
    }
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
