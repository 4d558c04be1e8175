/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-wal exports the records of a log, and a repair takes them back. */
#include "unit.h"
#include "wal_tool.h"

/* What --binary writes before the data of each record. */
struct frame
{
    char magic[4];
    uint32_t header_crc;
    uint64_t index, term;
    uint32_t type, len, crc, reserved;
};

/* Puts the records of the file @name, each checked, into a new log. */
static void import(const char *name, uint64_t first, uint64_t last)
{
    char path[512];
    struct rguard_wal_options o = {.size = sizeof o};
    struct frame f;
    rguard_wal *w = NULL;
    (void)snprintf(path, sizeof path, "%s/d.2", root);
    assert_int_equal(mkdir(path, 0700), 0);
    assert_int_equal(rguard_wal_open(path, &o, &w, NULL), 0);
    assert_int_equal(rguard_wal_reset(w, first - 1, 1), 0);
    (void)snprintf(path, sizeof path, "%s/%s", root, name);
    FILE *in = fopen(path, "r");
    assert_non_null(in);
    for (uint64_t i = first; i <= last; i++) {
        uint8_t data[4096];
        assert_int_equal(fread(&f, sizeof f, 1, in), 1);
        uint32_t crc = f.header_crc;
        f.header_crc = 0;
        assert_memory_equal(f.magic, "RGRX", 4);
        assert_int_equal(rguard_crc32c(0, &f, sizeof f), crc);
        assert_int_equal(f.index, i);
        assert_true(f.len <= sizeof data);
        assert_int_equal(fread(data, 1, f.len, in), f.len);
        assert_int_equal(rguard_crc32c(0, data, f.len), f.crc);
        struct rguard_wal_record r = {
            .index = i, .term = f.term, .type = f.type, .len = f.len, .data = data};
        assert_int_equal(rguard_wal_append(w, &r, 1, NULL, NULL), 0);
        assert_int_equal(rguard_wal_flush(w), 0);
    }
    assert_int_equal(fread(&f, 1, 1, in), 0);
    (void)fclose(in);
    assert_int_equal(rguard_wal_close(w), 0);
}

TEST_WITH(exported_records_make_the_same_log, setup, NULL)
{
    expect(0, run("$W fill $D --records 200 --size 700 --seed 3"));
    remember();
    expect(0, run("$W export $D --from 50 --to 120 --binary > $D.bin"));
    import("d.bin", 50, 120);
    expect(0, run("$W export $D.2 --binary --out $D.bin2 && cmp $D.bin $D.bin2"));
    expect(0, run("$W export $D --from 50 --to 120 > $D.1.json"));
    expect(0, run("$W export $D.2 --json > $D.2.json && cmp $D.1.json $D.2.json"));
    expect(0, run("cat $D.1.json"));
    assert_int_equal(count("{\"index\": "), 71);
    uint64_t crc = value(strstr(output, "{\"index\": 77,"), "crc");
    expect(0, run("$W dump $D --json"));
    assert_int_equal(value(strstr(output, "{\"index\": 77,"), "crc"), crc);
    expect(0, run("$W export $D --to 1; $W export $D --from 200"));
    assert_int_equal(count("{\"index\": "), 2);
    expect_untouched();
    expect(0, run("rm -rf $D.*"));
}

/* What was saved before a cut goes back behind it, in both forms. */
TEST_WITH(an_export_is_private, setup, NULL)
{
    expect(0, run("umask 0; $W fill $D --records 3; touch $D.old $D.old.part"));
    expect(0, run("umask 0; $W export $D --out $D.new && $W export $D --binary --out $D.old"));
    expect(0, run("stat -c %%a $D.new $D.old"));
    assert_int_equal(count("600\n"), 2);
    expect(0, run("rm -rf $D.*"));
}

TEST_WITH(what_was_exported_goes_back, setup, NULL)
{
    expect(0, run("$W fill $D --records 200 --size 512; $W export $D > $D.all"));
    expect(0, run("truncate -s 155000 $D/" SEGMENT));
    expect(3, run("$W verify $D"));
    assert_non_null(strstr(output, "`rguard-wal import` then puts back records 193 to 197"));
    expect(0, run("$W export $D --from 193 --to 197 > $D.json"));
    expect(0, run("$W export $D --from 193 --to 197 --binary > $D.bin"));
    expect(0, run("$W repair $D --drop-tail --accept-data-loss && cp -r $D $D.2"));
    expect(0, run("$W import $D < $D.json"));
    assert_non_null(strstr(output, "appended: records 193 to 197; closed"));
    expect(0, run("$W import $D.2 --in $D.bin --json"));
    assert_int_equal(value(output, "last_index"), 197);
    expect(0, run("$W verify $D && $W verify $D.2 && head -n 197 $D.all > $D.want"));
    expect(0, run("$W export $D | cmp - $D.want && $W export $D.2 | cmp - $D.want"));
    expect(4, run("$W import $D < $D.json")); /* a second time */
    assert_non_null(strstr(output, "does not continue the log; the log ends with record 197"));
    expect(0, run("rm -r $D.*"));
}

static void meta_term_1(const char *name)
{
    char path[512];
    rguard_wal *w = NULL;
    (void)snprintf(path, sizeof path, "%s/%s", root, name);
    assert_int_equal(rguard_wal_open(path, NULL, &w, NULL), 0);
    assert_int_equal(rguard_wal_meta_set(w, 1, 0), 0);
    assert_int_equal(rguard_wal_close(w), 0);
}

TEST_WITH(import_takes_nothing_else, setup, NULL)
{
    expect(0, run("$W fill $D --records 100 --size 30000; $W export $D > $D.all"));
    expect(0, run("$W fill $D.2 --records 1; mkdir $D.empty"));
    expect(4, run("$W import $D.2 < /dev/null"));
    expect(4, run("$W import $D.2 --in $D"));
    assert_non_null(strstr(output, "Is a directory"));
    expect(4, run("$W import $D.2 --in $D/nothing"));
    expect(5, run("$W import $D.empty < $D.all"));
    expect(0, run("test -z \"$(ls -A $D.empty)\""));
    /* Several flushes, then a record of which a digit is another one. */
    expect(4, run("sed -n '2,90p; 91s/.\"}$/x\"}/p; 92p' $D.all | $W import $D.2"));
    assert_non_null(strstr(output, "not as export wrote it; the log ends with record 90"));
    expect(0, run("sed -n 2,90p $D.all > $D.want; $W export $D.2 --from 2 | cmp - $D.want"));
    meta_term_1("d.2");
    expect(4, run("sed -n '91s/\"term\": 1/\"term\": 2/p' $D.all | $W import $D.2"));
    assert_non_null(strstr(output, "a term that this log has not seen"));
    expect(0, run("sed -n 91p $D.all | $W import $D.2"));
    damage(50);
    expect(3, run("$W import $D < $D.all"));
    expect(0, run("rm -r $D.*"));
}

TEST_WITH(export_says_what_it_cannot_give, setup, NULL)
{
    expect(0, run("mkdir $D; $W fill $D --records 20 --size 5000"));
    remember();
    expect(64, run("$W export $D --from 5 --to 21"));
    assert_non_null(strstr(output, "--to 21: the log has records 1 to 20"));
    expect(64, run("$W export $D --from 9 --to 8"));
    expect(64, run("$W export $D --from 0 --to 8"));
    expect(64, run("$W export $D --json --binary"));
    expect(4, run("$W export $D > /dev/full"));
    assert_int_equal(count("rguard-wal: "), 1); /* said once */
    assert_non_null(strstr(output, "No space left"));
    expect(4, run("(ulimit -f 8; $W export $D --out $D.out)"));
    assert_non_null(strstr(output, "File too large"));
    expect(4, run("$W export $D --out $D/nothing/out"));
    expect(4, run("$W export $D/nothing"));
    expect(0, run("test ! -e $D.out && test ! -e $D.out.part"));
    expect_untouched();
    expect(0, run("mkdir $D.2"));
    expect(5, run("$W export $D.2"));
    expect(0, run("test -z \"$(ls -A $D.2)\""));
}

/* What is no file is written to, not replaced; a link stays one. */
TEST_WITH(export_into_what_is_there, setup, NULL)
{
    expect(0, run("$W fill $D --records 20; $W export $D > $D.all"));
    expect(0, run("mkfifo $D.fifo; cat $D.fifo > $D.1 & $W export $D --out $D.fifo; wait"));
    expect(0, run("test -p $D.fifo && cmp $D.all $D.1"));
    expect(0, run("$W export $D --out /dev/stdout | cmp - $D.all"));
    expect(0, run("echo old > $D.target; ln -s $D.target $D.link; $W export $D --out $D.link"));
    expect(0, run("test -L $D.link && cmp $D.target $D.all && test ! -e $D.target.part"));
    expect(4, run("$W export $D --out $D"));
    assert_non_null(strstr(output, "Is a directory"));
    if (run("mknod $D.full c 1 7 && echo > $D.full") != 0 && run("test -c $D.full") == 0) {
        expect(4, run("$W export $D --out $D.full"));
        assert_non_null(strstr(output, "No space left"));
        expect(0, run("test -c $D.full"));
    }
    expect(0, run("rm -f $D.*"));
}

TEST_WITH(export_gives_what_is_intact, setup, NULL)
{
    expect(0, run("$W fill $D --records 100 --size 512"));
    expect(0, run("$W export $D > $D.all"));
    damage(50);
    remember();
    expect(3, run("$W export $D"));
    assert_non_null(strstr(output, "record 50: damaged"));
    assert_int_equal(count("{\"index\": "), 0);
    expect(3, run("$W export $D --from 40 --to 50 --out $D.out"));
    expect(0, run("test ! -e $D.out"));
    expect(0, run("$W export $D --to 49 > $D.part; $W export $D --from 51 >> $D.part"));
    expect(0, run("sed '50d' $D.all | cmp - $D.part"));
    expect_untouched();
    expect(0, run("rm $D.*"));
}

/* Also where the log itself is beyond repair, with a warning. */
TEST_WITH(export_gives_what_verify_lists, setup, NULL)
{
    expect(0, run("$W fill $D --records 5000 --size 4000 --batch 64; $W export $D > $D.all"));
    expect(0, run("$W fill $D.2 --records 5 --seed 2; mv $D/meta $D.meta"));
    remember();
    expect(3, run("$W verify $D"));
    assert_non_null(strstr(output, "corrupt: records 1 to 5000"));
    assert_non_null(strstr(output, "5000 records are intact: `rguard-wal export "));
    expect(0, run("$W export $D 2>&1 >$D.out"));
    assert_non_null(strstr(output, "warning: intact records of a damaged log: meta is missing"));
    expect_untouched();
    expect(0, run("cmp $D.all $D.out; cp $D.2/meta $D"));
    expect(5, run("$W verify $D"));
    expect(0, run("$W export $D 2>&1 >$D.out"));
    assert_non_null(strstr(output, "that of another log"));
    expect(0, run("cmp $D.all $D.out; mv $D.meta $D/meta; rm $D/" SEGMENT));
    expect(3, run("$W verify $D"));
    assert_non_null(strstr(output, "corrupt: records 1985 to 5000"));
    expect(0, run("$W export $D >$D.out; tail -n +1985 $D.all | cmp - $D.out; rm -r $D.*"));
}

int main(void)
{
    return run_all_tests(group_setup, group_teardown);
}
