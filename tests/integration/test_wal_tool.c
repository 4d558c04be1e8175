/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-wal fills, verifies and dumps a log, and refuses bad usage. */
#include "unit.h"
#include "wal_tool.h"

TEST_WITH(fill_verify_dump, setup, NULL)
{
    expect(0, run("$W fill $D --records 1000 --size 512 --seed 7"));
    expect(0, run("$W verify $D"));
    assert_non_null(strstr(output, "clean_end: records 1 to 1000"));
    assert_non_null(strstr(output, "closed cleanly"));
    expect(0, run("$W verify $D --json"));
    assert_int_equal(value(output, "last_index"), 1000);
    assert_int_equal(value(output, "code"), 0);
    expect(0, run("$W dump $D --json"));
    const char *records = strstr(output, "\"records\": [");
    assert_non_null(records);
    for (uint64_t i = 1; i <= 1000; i++) {
        records = strstr(records, "{\"index\": ");
        assert_non_null(records);
        assert_int_equal(value(records, "index"), i);
        assert_int_equal(value(records, "term"), 1);
        assert_int_equal(value(records, "len"), 512);
        records++;
    }
    assert_null(strstr(records, "{\"index\": "));
    expect(0, run("$W dump $D"));
    assert_int_equal(count(" term 1 type 1 len 512 crc "), 1000);
}

/* One harmless finding of every kind that a flip makes, each with its place. */
TEST_WITH(harmless_findings_are_named, setup, NULL)
{
    static const struct
    {
        const char *file;
        unsigned offset, told;
    } places[] = {{SEGMENT, 40, 0},
                  {SEGMENT, 4096 + 4090, 4096},
                  {SEGMENT, 262144 + 7, 262144},
                  {SEGMENT, 8388608 - 4000, 8388608 - 4096},
                  {"meta", 2 * 4096 + 20, 2 * 4096}};
    char text[128];
    for (size_t i = 0; i < sizeof places / sizeof places[0]; i++) {
        expect(0, run("rm -rf $D; $W fill $D --records 10 --size 10"));
        expect(0, run("printf x | dd of=$D/%s bs=1 seek=%u conv=notrunc", places[i].file,
                      places[i].offset));
        remember();
        expect(0, run("$W verify $D"));
        (void)snprintf(text, sizeof text, ": %s offset %u: ", places[i].file, places[i].told);
        assert_non_null(strstr(output, text));
        assert_int_equal(count("(harmless)"), 1);
        expect(0, run("$W verify $D --json 2>/dev/null"));
        const char *list = strstr(output, "\"harmless\": [");
        assert_non_null(list);
        assert_int_equal(value(list, "offset"), places[i].told);
        assert_int_equal(value(output, "warnings"), 1);
        expect_untouched();
    }
    expect(0, run("rm -rf $D; $W fill $D --records 20 --size 10 --batch 1"));
    for (unsigned i = 1; i <= 20; i++) {
        flip(4096 * i + 4090, 3);
    }
    expect(0, run("$W verify $D"));
    assert_int_equal(count("(harmless)"), 16);
    assert_non_null(strstr(output, "4 more harmless findings"));
}

TEST_WITH(json_is_json, setup, NULL)
{
    if (run("python3 -c pass") != 0) {
        skip();
    }
    expect(0, run("$W fill $D --records 20 --size 10 --batch 1"));
    flip(4096 + 4090, 3);
    flip(8192 + 4090, 3);
    expect(0, run("$W verify $D --json 2>/dev/null | python3 -c 'import json,sys; "
                  "d=json.load(sys.stdin); assert len(d[\"harmless\"]) == 2'"));
    expect(0, run("rm -r $D; $W fill $D --records 10 --no-close"));
    flip(5000, 1);
    expect(0, run("$W dump $D --json 2>/dev/null | python3 -c 'import json,sys; "
                  "d=json.load(sys.stdin); assert d[\"code\"] == 2 and d[\"records\"] == []'"));
    expect(0, run("cd %s && mkdir 'a\"b' && { $W verify 'a\"b' --json 2>/dev/null | "
                  "python3 -c 'import json,sys; assert json.load(sys.stdin)[\"code\"] == 5'; }",
                  root));
}

/* Also what could not be looked at, or begun, is one object, with the exit code and the reason. */
TEST_WITH(every_answer_is_an_object, setup, NULL)
{
    static const struct
    {
        const char *command, *told;
        int code;
    } asked[] = {
        {"verify $D/nothing", "\"verdict\": \"error\"", 4},
        {"dump $D/precious", "\"verdict\": \"error\"", 4},
        {"repair $D/nothing", "\"verdict\": \"error\"", 4},
        {"repair $D", "\"verdict\": \"foreign\"", 5},
        {"fill $D", "\"message\": \"not empty, and not a log without a node id\"", 5},
        {"fill $D/nothing/deeper", "\"message\": \"No such file or directory\"", 4},
    };
    expect(0, run("mkdir $D; touch $D/precious"));
    for (size_t i = 0; i < sizeof asked / sizeof asked[0]; i++) {
        expect(asked[i].code, run("$W %s --json 2>/dev/null", asked[i].command));
        assert_int_equal(output[0], '{');
        assert_int_equal(value(output, "code"), asked[i].code);
        assert_non_null(strstr(output, asked[i].told));
        assert_null(strstr(output, "\"message\": \"\""));
    }
}

TEST_WITH(the_same_seed_makes_the_same_bytes, setup, NULL)
{
    expect(0, run("$W fill $D --records 300 --size 1000 --seed 42 --batch 7"));
    expect(0, run("RGUARD_WAL_BACKEND=sync $W fill $D.2 --records 300 --size 1000 --seed 42 "
                  "--batch 7"));
    expect(0, run("diff -r $D $D.2"));
    expect(0, run("rm -r $D.2; $W fill $D.2 --records 300 --size 1000 --seed 43 --batch 7"));
    expect(1, run("diff -rq $D $D.2"));
    expect(0, run("$W fill $D --records 5"));
    expect(0, run("$W verify $D"));
    assert_non_null(strstr(output, "records 1 to 305"));
}

TEST_WITH(one_flipped_bit_is_found_and_nothing_is_touched, setup, NULL)
{
    expect(0, run("$W fill $D --records 1000 --size 512 --seed 7"));
    expect(0, run("$W dump $D --json"));
    uint64_t offset = value(strstr(output, "{\"index\": 500,"), "offset");
    flip(offset + 100, 5);
    remember();
    expect(3, run("$W verify $D"));
    assert_non_null(strstr(output, SEGMENT));
    assert_non_null(strstr(output, "records 497 to 512"));
    expect(3, run("$W verify $D --json"));
    assert_int_equal(value(output, "damage_first_index"), 497);
    expect(3, run("$W dump $D --json"));
    assert_int_equal(count("\"len\": 512, \"crc\": "), 1000 - 16 + 1); /* and what is damaged */
    expect(3, run("$W fill $D"));
    expect_untouched();
}

/* ---- where the log cannot be had ---- */

TEST_WITH(a_missing_segment_is_named, setup, NULL)
{
    expect(0, run("$W fill $D --records 3000 --size 4000 --batch 64")); /* 12 MB, 8 MiB to a file */
    expect(0, run("rm $D/" SEGMENT));
    remember();
    expect(3, run("$W verify $D"));
    assert_non_null(strstr(output, SEGMENT));
    expect(3, run("$W verify $D --json 2>/dev/null"));
    assert_int_equal(value(output, "code"), 3);
    expect(3, run("$W fill $D"));
    expect_untouched();
}

/* As somebody who may read, but not write: root may do everything, so it becomes nobody. */
TEST_WITH(a_directory_that_cannot_be_written, setup, NULL)
{
    const char *as = geteuid() == 0 ? "setpriv --reuid=65534 --clear-groups" : "";
    expect(0, run("$W fill $D --records 20"));
    expect(0, run("chmod 755 %s; chmod 644 $D/*; chmod 555 $D", root));
    if (run("%s $W --version", as) != 0) {
        (void)run("chmod 755 $D");
        skip();
    }
    remember();
    expect(0, run("%s $W verify $D", as));
    expect(0, run("%s $W dump $D", as));
    expect(0, run("%s $W export $D", as));
    expect(4, run("%s $W fill $D", as));
    damage(10);
    remember();
    expect(4, run("%s $W repair $D --drop-tail --accept-data-loss", as));
    assert_non_null(strstr(output, "Permission denied"));
    expect_untouched();
    expect(0, run("chmod 000 $D/" SEGMENT));
    expect(4, run("%s $W verify $D", as));
    expect(0, run("chmod 755 $D"));
}

/* ---- damage: naming all of it ---- */

TEST_WITH(verify_names_everything_that_is_damaged, setup, NULL)
{
    expect(0, run("$W fill $D --records 1000 --size 512 --seed 7"));
    expect(0, run("$W dump $D --json"));
    uint64_t crc = value(strstr(output, "{\"index\": 200,"), "crc");
    damage(500);
    damage(200);
    remember();
    expect(3, run("$W verify $D"));
    assert_non_null(strstr(output, "payload damaged: record 200\n"));
    assert_non_null(strstr(output, "payload damaged: record 500\n"));
    assert_non_null(strstr(output, "rguard-wal repair"));
    expect(3, run("$W verify $D --json 2>/dev/null"));
    assert_int_equal(count("\"damaged_bytes\": "), 2);
    const char *fault = strstr(output, "\"faults\": [");
    assert_non_null(fault);
    assert_int_equal(value(fault, "first_index"), 200);
    assert_int_equal(value(strstr(fault, "{\"index\": 200,"), "crc"),
                     crc); /* what a peer must give */
    expect_untouched();
}

/* A file that has lost its end: what is intact of the batch that it ends in is offered, and exported,
 * whether more was lost behind that batch or not. */
TEST_WITH(a_file_that_was_cut, setup, NULL)
{
    expect(0, run("$W fill $D --records 200 --size 512; $W export $D > $D.all; cp -r $D $D.2"));
    expect(0, run("truncate -s 155000 $D/" SEGMENT));
    expect(3, run("$W verify $D"));
    assert_non_null(strstr(output, "drop: records 193 to 200, 5 of them intact; `rguard-wal"));
    assert_non_null(strstr(output, " --from 193 --to 197` saves them first"));
    expect(0, run("$W export $D --from 193 --to 197 > $D.part"));
    expect(0, run("sed -n 193,197p $D.all | cmp - $D.part"));
    expect(0, run("truncate -s 95000 $D.2/" SEGMENT));
    expect(3, run("$W verify $D.2"));
    assert_non_null(strstr(output, "drop: records from 113 on, 7 of them intact; `rguard-wal"));
    expect(0, run("$W export $D.2 --to 119 > $D.part; sed -n 1,119p $D.all | cmp - $D.part"));
    expect(0, run("$W repair $D.2 --drop-tail --accept-data-loss --json 2>/dev/null"));
    assert_int_equal(value(output, "lost_first_index"), 113);
    assert_int_equal(value(output, "lost_last_index"), 0);
    assert_int_equal(value(output, "last_index"), 112);
    assert_non_null(strstr(output, "\"message\": \"dropped: records from 113 on\""));
    expect(0, run("$W verify $D.2; rm -r $D.*"));
}

TEST_WITH(tails, setup, NULL)
{
    expect(0, run("$W fill $D --records 32 --size 512 --no-close")); /* 12 KiB at 4096 and 16384 */
    expect(0, run("$W verify $D"));
    zero_sector(16384 + 8192);
    expect(1, run("$W verify $D"));
    assert_non_null(strstr(output, "torn_tail: records 1 to 16"));
    assert_non_null(strstr(output, SEGMENT " offset 16384, records 17 to 32: "));
    assert_non_null(strstr(output, "the next open drops it"));
    expect(0, run("$W fill $D --records 1")); /* opens it, which drops the tail */
    expect(0, run("$W verify $D"));
    assert_non_null(strstr(output, "records 1 to 17"));
    expect(0, run("rm -r $D; $W fill $D --records 32 --size 512 --no-close"));
    flip(16384 + 5000, 2);
    expect(2, run("$W verify $D"));
    assert_non_null(strstr(output, "records 17 to 32"));
    expect(2, run("$W dump $D"));
}

TEST_WITH(foreign_directories, setup, NULL)
{
    expect(0, run("mkdir $D"));
    expect(5, run("$W verify $D"));
    expect(0, run("touch $D/metadata1"));
    expect(5, run("$W verify $D"));
    expect(5, run("$W dump $D --json"));
    expect(5, run("$W fill $D"));
    expect(0, run("rm $D/*; touch $D/precious"));
    expect(5, run("$W fill $D"));
    expect(0, run("test \"$(ls -A $D)\" = precious"));
    expect(4, run("$W verify $D/nothing"));
    assert_non_null(strstr(output, "No such file"));
    expect(4, run("$W verify $W"));
    expect(4, run("$W fill $D/nothing/deeper"));
}

TEST_WITH(bad_usage, setup, NULL)
{
    static const char *const bad[] = {"",
                                      "verify",
                                      "verify $D $D",
                                      "frobnicate $D",
                                      "verify",
                                      "verify $D --all",
                                      "fill $D --records",
                                      "fill $D --records 0",
                                      "fill",
                                      "fill $D --size x",
                                      "fill $D --records -1",
                                      "fill $D --size 9999999999",
                                      "dump $D -x",
                                      "verify $D --seed 3",
                                      "fill $D --batch 60000 --size 8000000",
                                      "repair $D --accept-data-loss",
                                      "repair $D --from 3",
                                      "export $D --drop-tail",
                                      "export $D --from x",
                                      "verify $D --out f",
                                      "-qh",
                                      "verify $D --json=3",
                                      "verify ''",
                                      "export $D --out ''",
                                      "import $D --out f",
                                      "export $D --binary --json"};
    for (size_t i = 0; i < sizeof bad / sizeof bad[0]; i++) {
        expect(64, run("$W %s", bad[i]));
        assert_int_equal(strncmp(output, "rguard-wal: ", 12), 0);
        assert_int_equal(count("\n"), 1);
        assert_null(strstr(output, tool)); /* what is wrong is not the program */
    }
    expect(64, run("$W fill $D --records x"));
    assert_non_null(strstr(output, "--records x: not a number from 1 to 1000000000"));
    expect(64, run("$W -qh"));
    assert_non_null(strstr(output, "rguard-wal: -q: no such option"));
    expect(64, run("$W verify $D --seed 3"));
    assert_non_null(strstr(output, "verify --seed: no option of this command"));
    expect(0, run("$W --help"));
    assert_non_null(strstr(output, "usage:"));
    expect(0, run("$W --version"));
    assert_non_null(strstr(output, "rguard-wal 0."));
    expect(0, run("test ! -e $D"));
    expect(78, run("RGUARD_FAILPOINTS='wal/write=frob' $W fill $D"));
    expect(0, run("test ! -e $D"));
    expect(4, run("$W --help > /dev/full")); /* what nobody has read was not said */
}

TEST_WITH(failures_while_filling, setup, NULL)
{
    expect(4, run("RGUARD_FAILPOINTS='wal/write=errno(EIO)' $W fill $D"));
    assert_non_null(strstr(output, "Input/output error"));
    assert_non_null(strstr(output, "`rguard-wal verify` says what is there"));
    expect(0, run("rm -rf $D; $W fill $D --records 100")); /* 64 KiB of blocks */
    expect(4, run("(ulimit -f 8; $W fill $D.2)"));
    assert_non_null(strstr(output, "cannot create the log"));
    expect(0, run("test ! -e $D.2"));
    expect(4, run("RGUARD_FAILPOINTS='wal/append=errno(ENOSPC)' $W fill $D"));
    assert_non_null(strstr(output, "No space left"));
    assert_non_null(strstr(output, "the log ends with record 100"));
    expect(0, run("$W verify $D"));
}

static void wait_ms(long ms)
{
    struct timespec ts = {ms / 1000, ms % 1000 * 1000000};
    nanosleep(&ts, NULL);
}

static pid_t start_fill(const char *records)
{
    pid_t pid = fork();
    if (pid == 0) {
        execl(tool, tool, "fill", getenv("D"), "--records", records, "--batch", "1", "--size",
              "3000", (char *)NULL);
        _exit(127);
    }
    for (int i = 0; i < 500 && run("$W verify $D") != 0; i++) {
        wait_ms(10);
    }
    return pid;
}

TEST_WITH(a_log_in_use_is_read_without_harm, setup, NULL)
{
    int status;
    pid_t pid = start_fill("1000000");
    uint64_t last = 0;
    for (int i = 0; i < 15; i++) {
        expect(0, run("$W verify $D --json"));
        assert_true(value(output, "last_index") >= last);
        last = value(output, "last_index");
        expect(4, run("$W fill $D --records 1"));
        assert_non_null(strstr(output, "in use"));
        expect(4, run("$W repair $D --drop-tail --accept-data-loss"));
        assert_non_null(strstr(output, "in use"));
        expect(0, run("$W export $D --to 3"));
    }
    kill(pid, SIGINT);
    assert_int_equal(waitpid(pid, &status, 0), pid);
    assert_true(WIFEXITED(status));
    assert_int_equal(WEXITSTATUS(status), 130);
    assert_true(last > 0);
    expect(0, run("$W verify $D"));
    assert_non_null(strstr(output, "closed cleanly"));
}

TEST_WITH(a_killed_writer_leaves_a_good_log, setup, NULL)
{
    int status;
    pid_t pid = start_fill("1000000");
    kill(pid, SIGKILL);
    assert_int_equal(waitpid(pid, &status, 0), pid);
    assert_in_range(run("$W verify $D"), 0, 1);
    expect(0, run("$W fill $D --records 3"));
    expect(0, run("$W verify $D"));
}

int main(void)
{
    return run_all_tests(group_setup, group_teardown);
}
