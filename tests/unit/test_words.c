/* SPDX-License-Identifier: Apache-2.0 */
/* The parser for the words and lists in variables and flags. */

#include "guard/support/words.h"
#include "unit.h"

TEST(a_switch_has_the_usual_spellings)
{
    static const char *const on[] = {"1", "true", "YES", " On\r\n"};
    static const char *const off[] = {"0", "False", "no ", "\tOFF"};
    static const char *const neither[] = {NULL, "", " ", "or", "o", "onn", "2", "on,off", "o n"};
    for (size_t i = 0; i < 4; i++) {
        assert_int_equal(rguard__choice(on[i], "off or on"), 1);
        assert_int_equal(rguard__choice(off[i], "off or on"), 0);
        assert_int_equal(rguard__choice(on[i], "auto or never"), 0);
        assert_int_equal(rguard__choice(off[i], "auto or never"), 1);
        assert_int_equal(rguard__choice(on[i], "vote or wait"), -1);
    }
    for (size_t i = 0; i < sizeof neither / sizeof neither[0]; i++) {
        assert_int_equal(rguard__choice(neither[i], "off or on"), -1);
    }
    assert_int_equal(rguard__choice("Reject", "stop, tolerate or reject"), 2);
}

TEST(a_list_may_have_blanks)
{
    assert_true(rguard__lists(",seal , AUDIT,", "audit"));
    assert_true(rguard__lists("seal audit", "audit"));
    assert_false(rguard__lists("audits,aud", "audit"));
    assert_false(rguard__lists(NULL, "audit"));
}

TEST(a_number_has_a_limit)
{
    uint64_t n = 0;
    assert_true(rguard__word_number(rguard__word(" 18446744073709551615 "), UINT64_MAX, &n));
    assert_false(rguard__word_number(rguard__word("18446744073709551616"), UINT64_MAX, &n));
    assert_false(rguard__word_number(rguard__word("7"), 6, &n));
    assert_false(rguard__word_number(rguard__word("-1"), UINT64_MAX, &n));
    assert_false(rguard__word_number(rguard__word(""), UINT64_MAX, &n));
    assert_true(n == UINT64_MAX);
}

int main(void)
{
    return run_all_tests(NULL, NULL);
}
