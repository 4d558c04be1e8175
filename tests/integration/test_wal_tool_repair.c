/* SPDX-License-Identifier: Apache-2.0 */
/* rguard-wal repairs a damaged log, or says why it cannot. */
#include "unit.h"
#include "wal_tool.h"

TEST_WITH(repair_of_a_corrupt_log, setup, NULL)
{
    expect(0, run("$W fill $D --records 1000 --size 512 --seed 7"));
    expect(0, run("$W export $D --to 496 > $D.before"));
    damage(500);
    remember();
    expect(3, run("$W repair $D"));
    assert_non_null(strstr(output, "a cut would drop: records 497 to 1000"));
    assert_non_null(strstr(output, "--drop-tail --accept-data-loss"));
    expect_untouched();
    expect(3, run("$W repair $D --drop-tail"));
    assert_non_null(strstr(output, "refused"));
    assert_non_null(strstr(output, "records 497 to 1000"));
    expect(3, run("$W repair $D --drop-tail --json 2>/dev/null"));
    assert_int_equal(value(output, "lost_first_index"), 497);
    assert_int_equal(value(output, "lost_last_index"), 1000);
    assert_int_equal(value(output, "last_index"), 496);
    assert_non_null(strstr(output, "\"changed\": false"));
    expect_untouched();
    expect(0, run("$W repair $D --drop-tail --accept-data-loss"));
    assert_non_null(strstr(output, "dropped: records 497 to 1000"));
    assert_non_null(strstr(output, "/quarantine-"));
    expect(0, run("$W verify $D"));
    assert_non_null(strstr(output, "records 1 to 496"));
    expect(0, run("$W export $D > $D.after && cmp $D.before $D.after"));
    expect(0, run("cksum $D/quarantine-* > $D.q"));
    expect(0, run("test -s $(ls $D/quarantine-*)"));
    expect(0, run("$W fill $D --records 4"));
    expect(0, run("$W verify $D"));
    assert_non_null(strstr(output, "records 1 to 500"));
    expect(0, run("cksum $D/quarantine-* | diff - $D.q"));
    expect(0, run("$W repair $D --drop-tail"));
    assert_non_null(strstr(output, "nothing to cut"));
    expect(0, run("rm $D.*"));
}

/* Where no record is missing the log is made whole, and no cut is spoken of; a log in which both is
 * the case is mended as far as that goes, and the records that are left are counted. */
TEST_WITH(repair_mends_what_needs_no_record, setup, NULL)
{
    const char *again = "`rguard-wal export ... --from 501 --to 1000` save them first";
    expect(0, run("$W fill $D --records 1000 --size 512 --seed 7; cp -r $D $D.2"));
    zero_sector(4096 + 12288 * 52); /* a header; the next batch has a copy */
    remember();
    expect(3, run("$W verify $D"));
    assert_non_null(strstr(output, "makes the log intact: no record is missing"));
    assert_null(strstr(output, "drop"));
    expect(3, run("$W verify $D --json 2>/dev/null"));
    assert_non_null(strstr(output, "\"what_to_do\": [\n  \"`rguard-wal repair"));
    expect_untouched();
    expect(0, run("cp -r $D $D.3; $W repair $D"));
    assert_non_null(strstr(output, "repaired: " SEGMENT " offset 643072, 512 bytes: "));
    assert_non_null(strstr(output, "no record was missing: the log is intact up to record 1000"));
    assert_null(strstr(output, "cut"));
    expect(0, run("$W verify $D && cmp $D/" SEGMENT " $D.2/" SEGMENT));
    expect(0, run("$W repair $D.3 --drop-tail --accept-data-loss --json")); /* nothing to cut */
    assert_int_equal(value(output, "lost_records"), 0);
    assert_non_null(strstr(strstr(output, "\"mended\": ["), "\"offset\": 643072"));
    expect(0, run("cmp $D.3/" SEGMENT " $D.2/" SEGMENT "; rm -r $D.3"));
    damage(500);
    zero_sector(4096 + 12288 * 52);
    expect(3, run("$W verify $D"));
    assert_non_null(strstr(output, "repairs the extents where no record is missing"));
    expect(3, run("$W repair $D"));
    assert_non_null(strstr(output, "repaired: " SEGMENT " offset 643072, "));
    assert_non_null(strstr(output, "drop: records 497 to 1000, 503 of them intact; `rguard-wal"));
    assert_non_null(strstr(output, "--from 497 --to 499`"));
    assert_non_null(strstr(output, again));
    assert_non_null(strstr(output, "a member of a cluster repairs itself from its peers"));
    expect(0, run("$W export $D --from 501 > $D.after"));
    remember();
    expect(3, run("$W verify $D")); /* says the same of what is left */
    assert_non_null(strstr(output, again));
    expect(3, run("$W repair $D --json 2>/dev/null"));
    assert_int_equal(value(output, "intact_records"), 503);
    assert_non_null(strstr(output, "\"changed\": false"));
    expect_untouched();
    expect(0, run("rm -r $D.*"));
}

TEST_WITH(repair_of_tails, setup, NULL)
{
    expect(0, run("$W fill $D --records 32 --size 512 --no-close"));
    flip(16384 + 5000, 2);
    remember();
    expect(2, run("$W repair $D"));
    assert_non_null(strstr(output, "records 17 to 32"));
    expect_untouched();
    expect(2, run("$W repair $D --json"));
    assert_non_null(strstr(output, "see what `rguard-wal repair` says\"")); /* message's end */
    expect(0, run("$W repair $D --drop-tail --json"));
    assert_null(strstr(output, "nothing was changed"));
    assert_non_null(strstr(output, "\"quarantine\": \"quarantine-"));
    assert_int_equal(value(output, "lost_first_index"), 17);
    expect(0, run("$W verify $D"));
    assert_non_null(strstr(output, "records 1 to 16"));
    expect(0, run("rm -r $D; $W fill $D --records 32 --size 512 --no-close"));
    zero_sector(16384 + 8192);
    remember();
    expect(1, run("$W repair $D"));
    assert_non_null(strstr(output, SEGMENT " offset 16384, records 17 to 32: "));
    expect_untouched();
    expect(0, run("$W repair $D --drop-tail"));
    expect(0, run("$W verify $D"));
    assert_non_null(strstr(output, "records 1 to 16"));
}

TEST_WITH(repair_where_it_cannot_be, setup, NULL)
{
    expect(0, run("$W fill $D --records 1000 --size 512"));
    remember();
    expect(0, run("$W repair $D"));
    assert_non_null(strstr(output, "nothing to cut"));
    damage(500);
    remember();
    expect(4, run("(ulimit -f 8; trap '' XFSZ; $W repair $D --drop-tail --accept-data-loss)"));
    expect(0, run("cd $D && cksum $(cat ../names) | diff - ../sums"));
    expect(3, run("$W verify $D"));
    expect(4, run("$W repair $D/nothing"));
    expect(0, run("mkdir $D.2; touch $D.2/precious"));
    expect(5, run("$W repair $D.2 --drop-tail --accept-data-loss"));
    expect(0, run("test \"$(ls -A $D.2)\" = precious"));
    expect(0, run("rm -rf $D; $W fill $D --records 20 && rm $D/meta && cksum $D/* > $D.sums"));
    expect(3, run("$W repair $D --drop-tail --accept-data-loss")); /* no vote can be made up */
    assert_non_null(strstr(output, "what to do: no cut can repair this"));
    expect(3, run("$W verify $D"));
    assert_non_null(strstr(output, "what to do: no cut can repair this"));
    assert_null(strstr(output, "rguard-wal repair"));
    expect(0, run("cksum $D/* | diff - $D.sums; rm $D.sums"));
}

int main(void)
{
    return run_all_tests(group_setup, group_teardown);
}
